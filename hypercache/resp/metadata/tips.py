"""Command tips for COMMAND: request and response policies, and nondeterministic output.

The policies tell Redis Cluster clients which nodes to query and how to combine the replies. On the cluster port each node reports
only its own share (`Session.clustered`), so such commands go to all nodes.
"""

from __future__ import annotations

from typing import Final

_BY_POLICIES: Final = {
    ("all_nodes", ""): "slowlog|get",
    ("all_nodes", "agg_sum"): "slowlog|len",
    ("all_nodes", "all_succeeded"): "config|set latency|reset script|flush script|load slowlog|reset",
    ("all_nodes", "special"): "latency|doctor latency|graph latency|histogram latency|history latency|latest",
    ("all_shards", ""): "keys randomkey",
    ("all_shards", "agg_logical_and"): "script|exists",
    ("all_shards", "agg_min"): "wait",
    ("all_shards", "agg_sum"): "dbsize",
    ("all_shards", "all_succeeded"): (
        "flushall flushdb function|delete function|flush function|load function|restore memory|purge ping"
    ),
    ("all_shards", "one_succeeded"): "function|kill script|kill",
    ("all_shards", "special"): "function|stats info memory|doctor memory|malloc-stats memory|stats",
    ("multi_shard", ""): "mget",
    ("multi_shard", "agg_min"): "msetnx",
    ("multi_shard", "agg_sum"): "del exists touch unlink",
    ("multi_shard", "all_succeeded"): "mset",
    ("special", ""): "scan",
}
"""Redis 7 command names by request policy and response policy."""

_NAMES: Final = ("request_policy", "response_policy")
_NONDETERMINISTIC: Final = """
client|info client|list cluster|bumpepoch cluster|count-failure-reports cluster|getkeysinslot cluster|info cluster|links
cluster|nodes cluster|replicas cluster|shards cluster|slaves cluster|slots dump function|stats hrandfield hscan info lastsave
latency|doctor latency|histogram latency|history latency|latest memory|doctor memory|malloc-stats memory|stats object|encoding
migrate object|freq object|idletime object|refcount pttl randomkey scan slowlog|get slowlog|len spop srandmember sscan time ttl xadd
xautoclaim xclaim xinfo|consumers xpending xtrim zrandmember zscan
"""
_UNORDERED: Final = (
    "command command|docs command|info command|list function|list hgetall hkeys hvals keys module|list sdiff sinter smembers sunion"
)
"""Commands with nondeterministic output, and commands with nondeterministic output order."""

_POLICY_TIPS: Final = {
    name: [f"{kind}:{policy}" for kind, policy in zip(_NAMES, policies, strict=True) if policy]
    for policies, names in _BY_POLICIES.items()
    for name in names.split()
}
_OUTPUT_TIPS: Final = {
    **dict.fromkeys(_NONDETERMINISTIC.split(), "nondeterministic_output"),
    **dict.fromkeys(_UNORDERED.split(), "nondeterministic_output_order"),
}
TIPS: Final = {
    name: tuple([tip.encode() for tip in (*_POLICY_TIPS.get(name, ()), _OUTPUT_TIPS.get(name, "")) if tip])
    for name in {**_POLICY_TIPS, **_OUTPUT_TIPS}
}
"""Tips by command name."""

"""What clients read from COMMAND besides: how to ask for a command that is not of one slot, and whose replies differ.

Those of Redis Cluster are to know which nodes to ask, and what to make of the replies. What is a node's own share at one port is
to be asked of all there (`Session.clustered`).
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
"""By whom to ask, and what to make of the replies, the names of Redis 7's commands."""

_NAMES: Final = ("request_policy", "response_policy")
_DIFFERING: Final = """
client|info client|list cluster|bumpepoch cluster|count-failure-reports cluster|getkeysinslot cluster|info cluster|links
cluster|nodes cluster|replicas cluster|shards cluster|slaves cluster|slots dump function|stats hrandfield hscan info lastsave
latency|doctor latency|histogram latency|history latency|latest memory|doctor memory|malloc-stats memory|stats object|encoding
migrate object|freq object|idletime object|refcount pttl randomkey scan slowlog|get slowlog|len spop srandmember sscan time ttl xadd
xautoclaim xclaim xinfo|consumers xpending xtrim zrandmember zscan
"""
_REORDERED: Final = (
    "command command|docs command|info command|list function|list hgetall hkeys hvals keys module|list sdiff sinter smembers sunion"
)
"""Whose replies differ from time to time, and whose are in any order."""

_ASKED: Final = {
    name: [f"{kind}:{policy}" for kind, policy in zip(_NAMES, policies, strict=True) if policy]
    for policies, names in _BY_POLICIES.items()
    for name in names.split()
}
_VARYING: Final = {
    **dict.fromkeys(_DIFFERING.split(), "nondeterministic_output"),
    **dict.fromkeys(_REORDERED.split(), "nondeterministic_output_order"),
}
TIPS: Final = {
    name: tuple([tip.encode() for tip in (*_ASKED.get(name, ()), _VARYING.get(name, "")) if tip]) for name in {**_ASKED, **_VARYING}
}
"""What COMMAND says of it, by name."""

"""Which commands have each trait."""

import pytest

from hypercache.resp import built_in_commands
from hypercache.resp.metadata import traits

COMMANDS = [each for entry in built_in_commands().commands.values() for each in (entry, *entry.subcommands.values())]
EXPECTED = {
    "ALLOW_SUBSCRIBED": "ping subscribe ssubscribe unsubscribe sunsubscribe psubscribe punsubscribe quit reset",
    "ALLOW_PAUSED": "auth client|pause client|unpause replconf sentinel|ckquorum",
    "DISCOVERY": (
        "ping subscribe psubscribe unsubscribe punsubscribe client|setinfo client|setname "
        "sentinel|get-master-addr-by-name sentinel|master sentinel|masters sentinel|replicas sentinel|slaves "
        "sentinel|sentinels"
    ),
    "PROBE": "ping info",
    "COUNTS_AS_WRITE": "pfcount publish spublish",
    "READS_STORE": "cluster|countkeysinslot cluster|getkeysinslot hypercache.snapshot|open hypercache.snapshot|read",
    "RUNS_IN_MULTI": "exec discard multi watch quit reset",
    "READS_ALL_STORES": "psync sync",
    "NO_MULTI": "replconf",
    "RUNS_TRANSACTION": "exec",
    "IS_BATCH": "hypercache.batch",
    "JOINS_BATCH": "select script|load",
    "SELECTS_STORE": "select",
    "SKIP_SLOWLOG": "exec auth",
    "AUDITED": "migrate swapdb script|flush script|kill "
    + " ".join(f"function|{name}" for name in ("load", "delete", "flush", "restore", "kill")),
    "SKIP_AUDIT": "replconf role hypercache.snapshot|read",
    "SKIP_COMMIT": "lolwut hypercache.copied hypercache.durable hypercache.fsync hypercache.received hypercache.continuity",
    "WAITS": "wait waitaof",
    "ASKS_REMOTE": " ".join(f"hypercache.remote|{name}" for name in ("add", "status", "count", "promote", "resume", "remove")),
    "SEES_QUEUES": "exists type hypercache.batch",
    "MAY_PUBLISH": "spublish hypercache.batch hypercache.dryrun",
    "FOLLOWS_WRITES": (
        "lpush rpush lpushx rpushx linsert lmove lmovem rpoplpush zadd zincrby xadd publish spublish exec hypercache.batch"
    ),
    "NEEDS_PRIMARY": "hypercache.dryrun",
    "IGNORES_VALUE": (
        "del exists expire expireat expiretime persist pexpire pexpireat pexpiretime pttl rename renamenx touch ttl type unlink"
    ),
    "USES_STRING_RANGE": "append bitfield bitfield_ro getbit getrange setbit setrange strlen substr",
    "IS_SHARE_QUERY": "",
    "RESTORES_DUMP": "restore hypercache.restoreparts",
}


@pytest.mark.parametrize("trait", [name for name in vars(traits) if name.isupper()])
def test_trait_is_declared_by_exactly_its_commands(trait):
    assert {entry.name for entry in COMMANDS if getattr(traits, trait) in entry.traits} == set(EXPECTED[trait].split())


def test_only_the_shard_variant_of_publish_has_a_key():
    assert {entry.name: entry.has_keys for entry in COMMANDS if entry.channels == "publish"} == {"publish": False, "spublish": True}


def test_only_the_wrapper_of_scripts_is_an_internal_script_command():
    assert [entry.name for entry in COMMANDS if entry.runs_script and entry.between_nodes] == ["hypercache.as"]

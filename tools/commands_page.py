#!/usr/bin/env python3
"""Generates docs/reference/commands.md from the command table and the notes in this file."""

import re
import tomllib
from pathlib import Path
from typing import TYPE_CHECKING, Any

from hypercache.resp import built_in_commands
from hypercache.resp.acl.catalogue import ABSENT

if TYPE_CHECKING:
    from hypercache.resp.table import Command

EXPECTED_FAILURES = Path(__file__).with_name("differences.toml")
PAGE = Path(__file__).parents[1] / "docs" / "reference" / "commands.md"

GROUPS = {
    "string": "Strings",
    "bitmap": "Bitmaps",
    "generic": "Keys",
    "hash": "Hashes",
    "list": "Lists",
    "set": "Sets",
    "sorted-set": "Sorted sets",
    "stream": "Streams",
    "geo": "Geospatial",
    "hyperloglog": "HyperLogLogs",
    "pubsub": "Pub/sub",
    "transactions": "Transactions",
    "scripting": "Scripts and functions",
    "connection": "Connection",
    "cluster": "Cluster",
    "server": "Server",
}

DIFFERENCES = {
    "acl|deluser": "closes the users' connections on all nodes",
    "acl|log": "lists the denials on [all members](../guide/clients.md#client-commands)",
    "acl|setuser": "applies to [all nodes](../guide/users.md) and is not allowed in a transaction",
    "bitop": "also has the operations DIFF, DIFF1, ANDOR and ONE",
    "client|capa": "records `redirect` for CLIENT LIST, but no client is redirected, because every node accepts writes",
    "client|list": "and CLIENT KILL have the filters of Valkey 9, and [cover all members](../guide/clients.md#client-commands)",
    "client|pause": "lets AUTH and SENTINEL CKQUORUM run; `raft` stores keep expiring keys",
    "client|tracking": "works for [keys on any node](../guide/clients.md#client-side-caching)",
    "cluster|addslots": "is refused, because slots are assigned automatically",
    "cluster|info": "and the other CLUSTER commands need the [Redis Cluster port](../guide/clients.md#the-two-client-ports)",
    "commandlog|get": "lists the [slow and large commands](../guide/latency.md#slow-and-large-commands) that this node ran",
    "config|rewrite": "is refused; a node never edits its configuration file",
    "config|set": "changes [parameters that concern data](../guide/configuration.md#config-get-and-config-set) on all nodes",
    "eval": "runs on LuaJIT; see [Lua scripts](../guide/scripting.md)",
    "flushall": "empties the `quorum` and `async` stores, or the selected `raft` store. ASYNC and SYNC both return immediately",
    "geosearch": "and GEORADIUS may order equally distant results differently from Redis when COUNT is given",
    "hexpire": "and the other field expiry commands follow Redis 8.8, so options may come before or after the fields",
    "hlen": "never counts expired fields; Redis counts them until it removes them",
    "hotkeys|start": "tracks the commands that this node runs, and [slows it down](../guide/latency.md#hot-keys) while it does",
    "hrandfield": "with a negative count returns at most 2^24 fields; SRANDMEMBER and ZRANDMEMBER have the same limit",
    "hsetex": "also has Valkey's NX and XX, which concern the key",
    "latency|latest": "has an event for [each kind of work](../guide/latency.md#pauses) that can pause a node",
    "memory|usage": "is an [estimate](../internals/memory.md#memory-usage), and SAMPLES has no effect",
    "migrate": "finds its keys on any node, and resends a key that changes during the transfer",
    "module|list": "has the modules that [plug-ins](../guide/plugins.md) declare, and MODULE LOAD is refused. "
    "[`BF.*`, `CF.*`](../guide/filters.md), [`JSON.*`](../guide/json.md) and [`FT.*`](../guide/search.md) are bundled",
    "monitor": "shows the commands of this node's clients",
    "msetex": "needs one slot if it has NX or XX",
    "object|encoding": "names the encoding that Redis would choose for a new value with the same content",
    "object|freq": "needs an LFU policy, as in Redis",
    "publish": "reaches and counts the subscribers on all nodes. "
    "Messages [keep their order](../guide/clients.md#order-of-messages). "
    "It refuses a message that would pass for one of [Sentinel's events](client-compatibility.md#sentinel)",
    "restore": (
        "reads the dumps of Redis up to 8.10 and of Valkey 9, and those of "
        "[later versions](data-transfer.md#rdb-versions-of-an-import) if it knows their type"
    ),
    "role": "returns master, because every node accepts writes, [except to Sentinel clients](../guide/high-availability.md#roles)",
    "hscan": "and the scans of sets ignore COUNT only for up to 128 members whose OBJECT ENCODING is compact",
    "scan": "cursors are valid on any node, except in `raft` stores",
    "script|debug": "accepts only NO; there is no debugger",
    "script|load": "makes the script available on all nodes",
    "sentinel|masters": "lists the stores: every node is a [Sentinel](../guide/high-availability.md#sentinel) on its client port",
    "set": "has the conditions IFEQ, IFNE, IFDEQ and IFDNE. Digests are those of Redis",
    "slowlog|get": "lists the commands that this node ran",
    "subscribe": "is confirmed when [all nodes know](../guide/clients.md#changes-that-concern-all-nodes) the subscription",
    "swapdb": "needs two `quorum` or `async` stores without a storage tier or loader. In a cluster both must be "
    "[unsharded](../guide/stores.md#sharded-and-unsharded-stores), as they are by default; "
    "the Redis Cluster port refuses it",
    "wait": "returns the [number of replicas in sync](store-commands.md#wait). Only an `async` store needs it",
    "waitaof": "covers all earlier writes to the store, and [starts an fsync](../guide/persistence.md#waiting-for-the-disk) itself",
    "watch": (
        "survives a failover, but may then abort EXEC for a key that has stayed missing. "
        "That can also happen if a store has more than 32 MiB of watched missing keys. "
        "In a `raft` store, it misses writes that commit during EXEC itself and restore both the value and the TTL"
    ),
    "xadd": "and XTRIM have KEEPREF, DELREF and ACKED",
    "xreadgroup": "has CLAIM. Entries that are equally idle are claimed in the order of their ids",
    "xinfo|consumers": (
        "may show a longer `idle` after a failover or restart, because a read that finds nothing is not a write. "
        "DUMP omits `inactive`, so that Redis 7.0 can restore the stream"
    ),
    "zscan": "also has Valkey's NOSCORES",
}

MISSING = {
    "Nodes have their own [replication](../internals/replication.md) and failure detection": ("FAILOVER RESTORE-ASKING"),
    'Disabled by default; `resp.debug_command = "local"` enables a safe subset for tests': "DEBUG",
}


HEAD = """
# Commands

HyperCache implements the commands of Redis 7.4, and some of Redis 8 and Valkey 9. Any node or proxy accepts any
command, and the tables show where it runs. "One slot" means that the keys must share a hash slot (use a `{hash tag}`), or the
command fails with `-CROSSSLOT` on a [sharded store](../guide/stores.md#sharded-and-unsharded-stores).
Differences from Redis are listed below each table.

[Client compatibility](client-compatibility.md) has the differences that concern more than one command.

## HyperCache's own commands

| commands | use |
|---|---|
| HYPERCACHE.STORE | [create and change stores](store-commands.md) |
| HYPERCACHE.FETCH, HYPERCACHE.RELEASE, `SET … IFLEASE` | [fill leases](../guide/caching.md#fill-leases) |
| HYPERCACHE.TAG, the option TAGS of SET and RESTORE | [invalidation by tags](../guide/caching.md#tags) |
| HYPERCACHE.NODE | [add and remove nodes](../guide/operating.md#add-and-remove-nodes) |
| HYPERCACHE.CLUSTER | [the topology at any port](client-compatibility.md#cluster-commands) |
| HYPERCACHE.CONFIG | [cluster-wide parameters](../guide/configuration.md#cluster-wide-values-and-the-settings) |
| HYPERCACHE.TRACE | [tracing](../guide/tracing.md) |
| HYPERCACHE.REMOTE | [standby clusters](../guide/standby.md#commands) |
| HYPERCACHE.IMPORT | [the guards of a migration](../guide/migrating.md#if-a-step-goes-wrong) |
| HYPERCACHE.SNAPSHOT, HYPERCACHE.RESTOREPARTS | [backup and restore](../internals/durability.md#backups) |
| HYPERCACHE.METADATA | [plug-in metadata](../internals/control-plane.md#plug-in-metadata) |
"""


TESTS = """
## Redis test suites

The [test suites](../internals/testing.md#the-redis-and-redis-py-suites) of Redis 8.0, Valkey 9 and redis-py pass on one node,
except for the [missing search features](../guide/search.md#missing-features) and these differences.
`tools/differences.toml` names every test.
"""


def runs_on(entry: Command) -> str:
    """Return where in a cluster a command runs."""
    if entry.everywhere or entry.shares is not None:
        return "all nodes"
    if entry.answers_later:
        return "the client's node"
    if not entry.has_keys:
        return "any node" if entry.cluster_wide else "the client's node"
    if entry.joiner is not None:
        return "each key's primary"
    return "the primary, one slot" if entry.only_key == 0 else "the key's primary"


def leaves(entry: Command) -> list[Command]:
    """Return a command, or its subcommands."""
    return [each for each in entry.subcommands.values() if not each.name.endswith("|help")] or [entry]


def display_name(entry: Command) -> str:
    """Return a command's name as it is typed."""
    return entry.name.upper().replace("|", " ")


def sample_of(difference: dict[str, Any]) -> str:
    """Return the shortest name of the tests that fail because of a difference, and whether there are more."""
    names = [name for suite in ("tests", "redis", "valkey") for name in difference.get(suite, ())]
    shortest = min(names, key=lambda name: (name.startswith("/"), len(name)))
    # A regular expression stands for several tests, and is shown up to its first operator.
    shown = re.split(r"[(|$]|\.\*", shortest.lstrip("/^"))[0] + "…" if shortest.startswith("/") else shortest
    suite = "Valkey: " if difference.keys() == {"reason", "valkey"} else ""
    return f"{suite}`{shown.rpartition('::')[2]}`{' and others' if len(names) > 1 else ''}"


def page() -> str:
    """Return the page."""
    table = built_in_commands().commands.values()
    commands = sorted(
        (leaf for each in table if not each.name.startswith("hypercache.") for leaf in leaves(each)), key=display_name
    )
    assert sorted(" ".join(MISSING.values()).lower().split()) == [*ABSENT], "MISSING must match the ACL catalogue"
    assert {each.name.upper() for each in table}.isdisjoint(" ".join(MISSING.values()).split()), (
        "an implemented command is listed as missing"
    )
    assert DIFFERENCES.keys() <= {entry.name for entry in commands}, "DIFFERENCES names an unknown command"
    assert {entry.group for entry in commands} <= GROUPS.keys(), "a group has no title"
    lines = [*HEAD.strip().splitlines(), ""]
    for group, title in GROUPS.items():
        found = [entry for entry in commands if entry.group == group]
        lines += [f"## {title}", "", "| runs on | commands |", "|---|---|"]
        for where in sorted({runs_on(entry) for entry in found}):
            lines.append(f"| {where} | {', '.join(display_name(entry) for entry in found if runs_on(entry) == where)} |")
        lines.append("")
        differing = [f"- {display_name(entry)} {DIFFERENCES[entry.name]}." for entry in found if entry.name in DIFFERENCES]
        lines += [*differing, ""] if differing else []
    lines += ["## Unsupported commands", "", "| commands | reason |", "|---|---|"]
    lines += [f"| {', '.join(names.split())} | {reason} |" for reason, names in MISSING.items()]
    lines += ["", *TESTS.strip().splitlines(), "", "| difference and reason | tests |", "|---|---|"]
    lines += [f"| {each['reason']} | {sample_of(each)} |" for each in tomllib.loads(EXPECTED_FAILURES.read_text())["difference"]]
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")

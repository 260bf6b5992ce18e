#!/usr/bin/env python3
"""Writes docs/reference/commands.md from the table of commands, and from what is said here of those that differ or are missing."""

from __future__ import annotations

import tomllib
from pathlib import Path
from typing import TYPE_CHECKING

from hypercache.resp import built_in_commands
from hypercache.resp.acl.catalogue import ABSENT

if TYPE_CHECKING:
    from hypercache.resp.table import Command

UNLIKE = Path(__file__).with_name("differences.toml")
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
    "geo": "Places",
    "hyperloglog": "HyperLogLogs",
    "pubsub": "Publish and subscribe",
    "transactions": "Transactions",
    "scripting": "Scripts and functions",
    "connection": "Connection",
    "cluster": "Cluster",
    "server": "Server",
}

DIFFERENCES = {
    "acl|deluser": "ends the connections of the users at all nodes",
    "acl|log": "has what the node itself refused, and scripts that it ran",
    "acl|setuser": "is for all nodes ([users](../guide/users.md)); it cannot be part of a transaction",
    "client|pause": "holds back the clients of the node asked; stores of level quorum and raft remove expired keys meanwhile",
    "client|tracking": "works wherever the keys are ([client-side caching](../guide/tracking.md))",
    "cluster|addslots": "is refused: nodes divide the slots themselves",
    "config|rewrite": "is refused: the configuration file is the operator's, comments and all",
    "dbsize": "counts the keys of all nodes",
    "flushall": "empties the stores on all nodes; ASYNC and SYNC are alike, and take no time",
    "flushdb": "empties the store on all nodes",
    "geosearch": "sorts equally far places as they were found; with COUNT, Redis may have them in any order. So does GEORADIUS",
    "hlen": "does not count fields that have expired, as Redis does until it removes them",
    "keys": "finds those of all nodes",
    "latency|latest": "tells of commands and of keys that expire",
    "migrate": "finds its keys on whichever node they are; one that changes on its way is sent again",
    "module|list": "has none: plug-ins are written in Python ([plug-ins](../guide/plugins.md)), and MODULE LOAD is refused",
    "monitor": "shows the commands of clients of the node that was asked",
    "object|freq": "counts while an LFU policy is set, as in Redis",
    "psubscribe": "hears what is published at any node",
    "publish": "tells subscribers at all nodes, and counts them",
    "role": "answers master always: every node takes reads and writes",
    "scan": "goes over all nodes; a cursor is good at any of them",
    "script|debug": "takes NO alone: there is no debugger",
    "slowlog|get": "has the commands that the node itself ran",
    "subscribe": "hears what is published at any node",
    "swapdb": "works on a node by itself, for stores of level async; in a cluster and before a storage tier it is refused",
    "wait": "asks all nodes, and waits for copies of all that was written to the store (`ring.md`)",
}

MISSING = {
    "Nodes have their own [replication](../internals/replication.md) and failure detection": (
        "FAILOVER PSYNC REPLCONF REPLICAOF SLAVEOF SYNC RESTORE-ASKING SENTINEL"
    ),
    'Tests alone need it: `resp.debug_command = "local"` has the harmless part of it': "DEBUG",
}


HEAD = """
# Commands

Commands take the arguments, and give the answers and errors, of Redis 7, those on fields that expire of Redis 8; what differs is
said below. Any node, and any proxy, takes any of them. In a cluster the node runs it that the tables name. Several keys that must
share a slot, and do not, are refused with CROSSSLOT, as Redis Cluster does: `{braces}` in their names bring them together.
HyperCache's own commands are in [stores](../guide/stores.md) and [tracing](../guide/tracing.md).
"""


TESTS = """

## Redis' own tests

Those of Redis 7.0 and of redis-py pass against a node ([testing](../internals/testing.md)), but for these:
"""


def place(entry: Command) -> str:
    """Return where in a cluster a command runs."""
    if entry.everywhere or entry.shares is not None:
        return "all nodes"
    if entry.answers_later:
        return "the node asked"
    if entry.has_keys:
        several = entry.only_key == 0
        return (
            "the node of each key"
            if entry.joiner is not None
            else "the node of the keys, which share a slot"
            if several
            else "the node of the key"
        )
    return "any node" if entry.cluster_wide else "the node asked"


def leaves(entry: Command) -> list[Command]:
    """Return a command, or its subcommands."""
    return [each for each in entry.subcommands.values() if not each.name.endswith("|help")] or [entry]


def shown(entry: Command) -> str:
    """Return a command's name as it is typed."""
    return entry.name.upper().replace("|", " ")


def page() -> str:
    """Return the page."""
    table = built_in_commands().commands.values()
    commands = sorted((leaf for each in table if not each.name.startswith("hypercache.") for leaf in leaves(each)), key=shown)
    assert sorted(" ".join(MISSING.values()).lower().split()) == [*ABSENT], "rules for users may name what is missing, and no more"
    assert {each.name.upper() for each in table}.isdisjoint(" ".join(MISSING.values()).split()), (
        "a command is both here and missing"
    )
    assert DIFFERENCES.keys() <= {entry.name for entry in commands}, "a difference is of no command"
    assert {entry.group for entry in commands} <= GROUPS.keys(), "a group has no title"
    lines = [*HEAD.strip().splitlines(), ""]
    for group, title in GROUPS.items():
        found = [entry for entry in commands if entry.group == group]
        lines += [f"## {title}", "", "| runs at | commands |", "|---|---|"]
        for where in sorted({place(entry) for entry in found}):
            lines.append(f"| {where} | {', '.join(shown(entry) for entry in found if place(entry) == where)} |")
        lines.append("")
        differing = [f"- {shown(entry)} {DIFFERENCES[entry.name]}." for entry in found if entry.name in DIFFERENCES]
        lines += [*differing, ""] if differing else []
    lines += ["## Not here", "", "| commands | why |", "|---|---|"]
    lines += [f"| {', '.join(names.split())} | {reason} |" for reason, names in MISSING.items()]
    lines += ["", *TESTS.strip().splitlines(), "", "| tests | why |", "|---|---|"]
    for each in tomllib.loads(UNLIKE.read_text())["difference"]:
        lines.append(f"| {', '.join(each['tests'])} | {each['reason']} |")
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")

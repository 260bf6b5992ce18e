"""The table of the built-in commands."""

from collections.abc import Iterable
from functools import cache
from importlib import import_module
from typing import Final

from hypercache.resp.table import Command, CommandTable

_COMMAND_MODULES: Final = (
    "commands.server.connection",
    "acl.commands",
    "commands.server.client",
    "stats.slowlog_monitor",
    "commands.server.role",
    "commands.server.replication",
    "stats.latency",
    "stats.hot_keys",
    "commands.server.memory",
    "commands.keys.migrate",
    "commands.server.server",
    "commands.keys.keys",
    "commands.keys.keyspace",
    "commands.keys.expiry",
    "commands.keys.tags",
    "commands.types.strings",
    "commands.types.fill_leases",
    "commands.types.hashes",
    "commands.types.hash_expiry",
    "commands.types.lists",
    "commands.types.sets",
    "commands.types.sorted_sets",
    "commands.types.zset_algebra",
    "commands.types.geo",
    "commands.types.hyperloglog",
    "commands.keys.dump",
    "commands.keys.sort",
    "commands.streams.entries",
    "commands.streams.reads",
    "commands.streams.groups",
    "commands.streams.deletion",
    "commands.streams.info",
    "commands.types.bitmaps",
    "commands.types.bitfield",
    "commands.types.lcs",
    "commands.server.transactions",
    "lua.busy_primaries",
    "lua.eval",
    "lua.functions",
    "execution.run_as",
    "execution._dry_runs",
    "execution.batch",
    "execution._put_back",
    "execution.remote_blocking",
    "pubsub.commands",
    "stats.tracing",
    "commands.cluster.snapshot",
    "commands.cluster.stores",
    "commands.cluster.metadata",
    "commands.cluster.nodes",
    "commands.cluster.remote",
    "commands.cluster.continuity",
    "commands.cluster._imports",
    "commands.cluster.config",
    "commands.cluster.report",
    "commands.cluster.cluster",
    "commands.cluster.sentinel",
    "commands.cluster.wait",
    "commands.server.save",
)
"""The modules that declare commands."""


def built_in_commands(added: Iterable[Command] = ()) -> CommandTable:
    """Return a new table of all built-in commands, and of any others (`CommandTable.extended`)."""
    return _declared().extended(added)


@cache
def _declared() -> CommandTable:
    return CommandTable.of(*(import_module(f"{__package__}.{name}") for name in _COMMAND_MODULES))

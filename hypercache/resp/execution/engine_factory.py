"""Creates a connection's engine: the compiled engine, which hands the commands that it does not run to the Python engine."""

from typing import TYPE_CHECKING, Any

from hypercache.core import _compiled
from hypercache.resp.acl._audit import is_audited
from hypercache.resp.execution._limits import FORWARD_REPLIES_SLICE_BYTES, REPLIES_PER_READ_MAX_BYTES
from hypercache.resp.execution.call import explain
from hypercache.resp.execution.engine import Engine

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.context import ServerContext
    from hypercache.resp.parser import RequestParser
    from hypercache.resp.session import Session
    from hypercache.resp.table import CommandTable


def engine_for(
    session: Session,
    table: CommandTable,
    parser: RequestParser,
    on_ready: Callable[[], None] = lambda: None,
    *,
    shares_memory: bool = False,
) -> Any:
    """Return the engine for a connection. It has the interface of `Engine`, which documents the parameters."""
    engine = Engine(session, table, parser, on_ready)
    engine.shares_memory = shares_memory
    server = session.server
    if server.core is None:
        server.core = _core_for(server)
        server.choose_engine()
    replies_max = FORWARD_REPLIES_SLICE_BYTES if session.forwarded else REPLIES_PER_READ_MAX_BYTES
    compiled = _compiled.Engine(server.core, session, engine, parser, replies_max)
    compiled.shares_memory = shares_memory
    return compiled


def _core_for(server: ServerContext) -> Any:
    """Create the state shared by a node's compiled engines."""
    compiled = dict(server.table.commands)
    if server.local.fill_leases is None:
        compiled.pop("hypercache.fetch", None)
    core = _compiled.SharedState(server, server.keyspace, getattr(server.keyspace, "memory", None), explain)
    entries = [each for entry in server.table.commands.values() for each in (entry, *entry.subcommands.values())]
    # Only the Python engine reports commands to the audit log.
    audited = {each.name for each in entries if is_audited(each)} if server.users.audit.on_event else set()
    direct = frozenset(each.name for each in entries if each.direct) - audited
    quiet = frozenset(each.name for each in entries if each.direct == "quiet")
    core.serve(compiled, [each for each in server.table.commands.values() if each.name not in audited], direct, quiet)
    server.channels.fan_out = core.fan_out
    return core

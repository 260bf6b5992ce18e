"""Reports the server's role and identity to clients: ROLE, the matching INFO fields, LOLWUT and MODULE."""

from functools import cache, partial
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError
from hypercache.resp.metadata.traits import SKIP_AUDIT, SKIP_COMMIT
from hypercache.resp.replies import EMPTY_ARRAY, array, bulk, bulks, described, integer, text, verbatim
from hypercache.resp.table import Command, command, container

if TYPE_CHECKING:
    from hypercache.resp.session import Session

_GROUP: Final = "server"


_command = partial(command, group=_GROUP)


@_command(
    "role",
    1,
    "noscript loading stale fast",
    "Returns the replication role.",
    group="server",
    since="2.8.12",
    belongs="admin dangerous",
    traits={SKIP_AUDIT},
    direct="quiet",
    complexity="O(N) for N members",
)
def role(session: Session, args: list[bytes]) -> bytes:
    """Reply with ``master``, because every node accepts writes, unless the client expects the actual role."""
    sentinel = session.server.sentinel
    master = sentinel.master_of(session)
    if master is not None:
        state = b"connected" if master.is_up else b"connect"
        return array([bulk(b"slave"), text(master.host), integer(master.port), bulk(state), integer(0)])
    listed = sentinel.replicas_of(session) if sentinel.shows_actual_role and not session.clustered else ()
    replicas = [bulks([each.host.encode(), b"%d" % each.port, b"0"]) for each in listed]
    return array([bulk(b"master"), integer(0), array(replicas)])


def role_fields(session: Session) -> dict[str, str | int]:
    """Return the fields of INFO's replication section that differ from those of a master without replicas."""
    sentinel = session.server.sentinel
    master = sentinel.master_of(session)
    if master is not None:
        link = "up" if master.is_up else "down"
        about_master: dict[str, str | int] = {"master_host": master.host, "master_port": master.port, "master_link_status": link}
        return {"role": "slave", **about_master, "master_sync_in_progress": 0, "slave_repl_offset": 0, "slave_read_only": 0}
    lines = [f"ip={each.host},port={each.port},state=online,offset=0,lag=0" for each in sentinel.replicas_of(session)]
    return {"connected_slaves": len(lines), **{f"slave{i}": line for i, line in enumerate(lines)}} if lines else {}


@_command(
    "lolwut",
    -1,
    "readonly fast",
    "Returns the Redis version.",
    since="5.0.0",
    syntax="[VERSION:#version]",
    direct="quiet",
    complexity="O(1)",
    traits={SKIP_COMMIT},
)
def lolwut(session: Session, args: list[bytes]) -> bytes:
    """Reply with the version and no artwork, as Redis 7 does."""
    return verbatim(session.resp, f"Redis ver. {session.server.redis_version}\n")


def _refuses_module(name: str, arity: int, summary: str, since: str = "4.0.0", **more: Any) -> Command:
    """Build a MODULE subcommand that always fails. Plug-ins are installed with the node."""

    @command(f"module|{name}", arity, "admin noscript no_async_loading", summary, group=_GROUP, since=since, **more)
    def refuse(session: Session, args: list[bytes]) -> bytes:
        raise CommandError("ERR MODULE command not allowed. Install plug-ins on the node instead.")

    return refuse


@_command(
    "module|list",
    2,
    "admin noscript",
    "Returns all loaded modules.",
    since="4.0.0",
    tips="nondeterministic_output_order",
    direct="quiet",
    complexity="O(1)",
)
def module_list(session: Session, args: list[bytes]) -> bytes:
    """Reply with the modules that plug-ins declare."""
    return modules_reply(session)


def modules_reply(session: Session) -> bytes:
    """Encode the modules for MODULE LIST and HELLO."""
    return _encoded_modules(session.resp, tuple(session.server.config.modules.items()))


@cache
def _encoded_modules(resp: int, modules: tuple[tuple[str, int], ...]) -> bytes:
    """Cached, because every client starts with HELLO. A node's modules never change."""
    return array([described(resp, {"name": name, "ver": version, "path": "", "args": EMPTY_ARRAY}) for name, version in modules])


module = container(
    "module",
    "A container for module commands.",
    (
        module_list,
        _refuses_module("load", -3, "Loads a module.", syntax="path [arg...]", complexity="O(1)"),
        _refuses_module(
            "loadex",
            -3,
            "Loads a module using extended parameters.",
            "7.0.0",
            syntax="path [CONFIG:configs={name value}++] [ARGS:args={arg}...]",
            complexity="O(1)",
        ),
        _refuses_module("unload", 3, "Unloads a module.", syntax="name", complexity="O(1)"),
    ),
    group=_GROUP,
    since="4.0.0",
    usage=("LIST", "    Return a list of loaded modules."),
    usage_since="5.0.0",
)

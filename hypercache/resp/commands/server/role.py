"""ROLE, LOLWUT and MODULE, for compatibility with Redis tools."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError
from hypercache.resp.replies import EMPTY_ARRAY, array, bulk, integer, verbatim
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
    direct="quiet",
)
def role(session: Session, args: list[bytes]) -> bytes:
    """Reply as a master without replicas, because every node accepts reads and writes and routes them."""
    return array([bulk(b"master"), integer(0), EMPTY_ARRAY])


@_command("lolwut", -1, "readonly fast", "Returns the Redis version.", since="5.0.0", syntax="[VERSION:#version]", direct="quiet")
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
)
def module_list(session: Session, args: list[bytes]) -> bytes:
    """Reply with an empty list, so that clients assume no Redis module features."""
    return EMPTY_ARRAY


module = container(
    "module",
    "A container for module commands.",
    (
        module_list,
        _refuses_module("load", -3, "Loads a module.", syntax="path [arg...]"),
        _refuses_module(
            "loadex",
            -3,
            "Loads a module using extended parameters.",
            "7.0.0",
            syntax="path [CONFIG:configs={name value}++] [ARGS:args={arg}...]",
        ),
        _refuses_module("unload", 3, "Unloads a module.", syntax="name"),
    ),
    group=_GROUP,
    since="4.0.0",
    usage=("LIST", "    Return a list of loaded modules: none."),
    usage_since="5.0.0",
)

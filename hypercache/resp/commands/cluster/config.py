"""HYPERCACHE.CONFIG: lists and removes the cluster-wide values from CONFIG SET."""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.execution.confirmation import confirmed
from hypercache.resp.replies import integer, mapping, text
from hypercache.resp.table import command, container

if TYPE_CHECKING:
    from hypercache.resp.contracts import Overrides
    from hypercache.resp.session import Session

_GROUP: Final = "server"
_ADMIN: Final = "admin noscript loading stale"

_command = partial(command, group=_GROUP, since="7.0.0")


def _overrides(session: Session) -> Overrides:
    overrides = session.server.cluster.overrides
    if overrides is None:
        raise CommandError("ERR this server has no cluster-wide parameters")
    return overrides


@_command(
    "hypercache.config|list",
    2,
    _ADMIN,
    "Lists the parameters that override the settings of all nodes.",
    complexity="O(N) for N parameters",
)
def list_(session: Session, args: list[bytes]) -> bytes:
    return mapping(session.resp, [(text(name), text(value)) for name, value in _overrides(session).all().items()])


@_command(
    "hypercache.config|reset",
    -3,
    _ADMIN,
    "Returns parameters to the settings of each node.",
    syntax="parameter...",
    complexity="O(N) for N parameters",
)
def reset(session: Session, args: list[bytes]) -> bytes | None:
    """Remove overrides and reply with their number: ``RESET parameter [parameter …]``."""
    return confirmed(session, integer(_overrides(session).reset([arg.decode("utf-8", "replace") for arg in args[2:]])))


config = container(
    "hypercache.config",
    "A container for commands about cluster-wide parameters.",
    (list_, reset),
    flags=_ADMIN,
    group=_GROUP,
    since="7.0.0",
    usage=(
        "LIST",
        "    Return the values from CONFIG SET that override the settings of all nodes.",
        "RESET <parameter> [<parameter> ...]",
        "    Remove those values, so that each node uses its own settings again.",
    ),
)

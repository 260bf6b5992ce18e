"""HYPERCACHE.REMOTE: add, inspect, promote and remove standby clusters."""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.resp.arguments import SYNTAX_ERROR
from hypercache.resp.commands.cluster.stores import numbered_or_named
from hypercache.resp.execution.call import explain
from hypercache.resp.metadata.traits import ASKS_REMOTE
from hypercache.resp.remotes import NO_SUCH_REMOTE
from hypercache.resp.replies import OK, array, described
from hypercache.resp.table import command, container

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred

    from hypercache.resp.remotes import RemoteReport, Remotes
    from hypercache.resp.session import Session

_GROUP: Final = "server"
_ADMIN: Final = "admin noscript loading stale"
_ROUND_TRIPS: Final = "A few round trips to the other cluster"

_command = partial(command, group=_GROUP, since="7.0.0", traits=(ASKS_REMOTE,))


def _text(argument: bytes) -> str:
    return argument.decode("utf-8", "replace")


def _reply_later(
    session: Session, args: list[bytes], start: Callable[[Remotes], Deferred[Any]], encode: Callable[[Any], bytes]
) -> None:
    server = session.server
    entry, remotes, router = server.table.resolve(args), server.cluster.remotes, server.router
    assert entry is not None, "it is running"

    def failed(failure: Any) -> bytes:
        return explain(session, entry, failure.value)

    def run(remotes: Remotes, done: Callable[[bytes], None]) -> None:
        start(remotes).addCallback(encode).addErrback(failed).addCallback(done)

    if remotes is not None:
        session.later = partial(run, remotes)
    elif router is not None and router.relays:
        session.later = partial(router.run_on_any, session, entry, args)
    else:
        raise CommandError("ERR this node is not in the Raft group, which records the remotes")


def _ok(_: None) -> bytes:
    return OK


@_command(
    "hypercache.remote|add",
    -4,
    _ADMIN,
    "Makes another cluster a standby of this one.",
    syntax="name address... [STORES:store...]",
    complexity=_ROUND_TRIPS + "; data is copied in the background",
)
def add(session: Session, args: list[bytes]) -> None:
    """Make another cluster a standby, or change the addresses of a remote that exists."""
    end = next((index for index in range(3, len(args)) if args[index].upper() == b"STORES"), len(args))
    if end in (3, len(args) - 1):
        raise CommandError(SYNTAX_ERROR)
    addresses = [each.strip() for argument in args[3:end] for each in _text(argument).split(",") if each.strip()]
    stores = [numbered_or_named(session, each) for each in args[end + 1 :]]
    _reply_later(session, args, lambda remotes: remotes.add(_text(args[2]), addresses, stores), _ok)


@_command(
    "hypercache.remote|status",
    -2,
    "noscript loading stale",
    "Returns the state and the lag of each remote and store.",
    syntax="[name]",
    complexity="O(N) for N nodes",
)
def status(session: Session, args: list[bytes]) -> None:
    """Report on all remotes, or on one."""
    if len(args) > 3:
        raise CommandError(SYNTAX_ERROR)

    def encode(reports: list[RemoteReport]) -> bytes:
        if len(args) == 3 and not (reports := [each for each in reports if each.name == _text(args[2])]):
            raise CommandError(f"ERR {NO_SUCH_REMOTE}")
        rows = ({name.replace("_", "-"): value for name, value in msgspec.structs.asdict(each).items()} for each in reports)
        return array([described(session.resp, each) for each in rows])

    _reply_later(session, args, lambda remotes: remotes.status(), encode)


@_command("hypercache.remote|promote", -3, _ADMIN, "Makes this standby the source.", syntax="name [FORCE]", complexity=_ROUND_TRIPS)
def promote(session: Session, args: list[bytes]) -> None:
    """Swap the roles or, with FORCE, become the source without asking it."""
    name, options = _text(args[2]), [each.upper() for each in args[3:]]

    def encode(result: tuple[int, int]) -> bytes:
        return described(session.resp, {"complete-ms": result[0], "syncing-slots": result[1]})

    if not options:
        _reply_later(session, args, lambda remotes: remotes.promote(name), _ok)
    elif options == [b"FORCE"]:
        _reply_later(session, args, lambda remotes: remotes.force(name), encode)
    else:
        raise CommandError(SYNTAX_ERROR)


@_command("hypercache.remote|resume", -3, _ADMIN, "Continues a held remote.", syntax="name [FORCE]", complexity=_ROUND_TRIPS)
def resume(session: Session, args: list[bytes]) -> None:
    """Make the standby equal to the source, even if that deletes keys."""
    if [each.upper() for each in args[3:]] not in ([], [b"FORCE"]):
        raise CommandError(SYNTAX_ERROR)
    _reply_later(session, args, lambda remotes: remotes.resume(_text(args[2]), is_forced=len(args) > 3), _ok)


@_command("hypercache.remote|count", 3, _ADMIN, "Counts the keys of both clusters.", syntax="name", complexity=_ROUND_TRIPS)
def count(session: Session, args: list[bytes]) -> None:
    """Reply with the number of keys in the stores of the pair, by role."""
    _reply_later(session, args, lambda remotes: remotes.key_counts(_text(args[2])), partial(described, session.resp))


@_command("hypercache.remote|remove", 3, _ADMIN, "Ends the replication with a remote.", syntax="name", complexity=_ROUND_TRIPS)
def remove(session: Session, args: list[bytes]) -> None:
    """Forget a remote here and, if it can be reached, there."""
    _reply_later(session, args, lambda remotes: remotes.remove(_text(args[2])), _ok)


remote = container(
    "hypercache.remote",
    "A container for commands about standby clusters.",
    (add, status, count, promote, resume, remove),
    flags=_ADMIN,
    group=_GROUP,
    since="7.0.0",
    cluster_wide=True,
    usage=(
        "ADD <name> <address> [<address> ...] [STORES <store> [<store> ...]]",
        "    Make another cluster a read-only standby. For a remote that exists, change its addresses.",
        "STATUS [<name>]",
        "    Return the role, the state and the lag of each remote and store.",
        "COUNT <name>",
        "    Return the number of keys at the source and at the standby.",
        "PROMOTE <name> [FORCE]",
        "    At the standby: swap the roles. FORCE does not wait for the source, and loses the writes within the lag.",
        "RESUME <name> [FORCE]",
        "    Continue a held remote by making the standby equal to the source. FORCE also erases the only copy of a former source.",
        "REMOVE <name>",
        "    End the replication, and leave both copies writable.",
    ),
)

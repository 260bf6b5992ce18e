"""Runs a forwarded script or asynchronous plug-in command with the permissions of the client's user.

The commands that they call are not known in advance. All other commands are checked on the client's node.
"""

from copy import copy
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.metadata.traits import IS_SHARE_QUERY
from hypercache.resp.placement import key_positions
from hypercache.resp.table import Command, command

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.session import Session

_AS: Final = "hypercache.as"
AS_ASYNC: Final = b"hypercache.asuser"
"""Precedes a forwarded asynchronous command: ``name rules command argument …``. It is no command itself."""


def as_user(session: Session, entry: Command, request: list[bytes]) -> list[bytes]:
    """Wrap a restricted user's script or asynchronous command for forwarding. Other requests are returned unchanged."""
    account = session.account
    if account.permissions is None or not (entry.runs_script or entry.is_async) or IS_SHARE_QUERY in entry.traits:
        return request
    if entry.is_async:
        return [AS_ASYNC, account.name.encode(), account.user.format(), *request]
    keys = [request[i] for i in key_positions(entry, request)]
    return [_AS.encode(), account.name.encode(), account.user.format(), b"%d" % len(keys), *keys, *request]


def unwrap_async(session: Session, request: list[bytes]) -> tuple[Command | None, list[bytes]]:
    """Return the command and the request for an `AS_ASYNC` request of a batch. The command runs as the user, and to completion."""
    entry = session.server.table.resolve(request[3:]) if len(request) > 3 else None
    if entry is None or not entry.is_async:
        return None, request[3:] or request
    account, function = session.server.users.remote_account(request[1], request[2]), entry.function

    def run(own: Session, args: list[bytes]) -> bytes | None:
        before, own.account = own.account, account
        try:
            return function(own, args)
        finally:
            own.account = before

    entry = copy(entry)
    entry.function = run
    return entry, request[3:]


def _keys_of(request: Sequence[bytes]) -> Sequence[int]:
    count = int(request[3]) if request[3].isdigit() else 0
    return range(4, 4 + count) if count < len(request) - 4 else ()


def unwrap_request(request: list[bytes]) -> list[bytes]:
    """Unwrap a forwarded request."""
    return request[4 + len(_keys_of(request)) :] if request[0] == _AS.encode() else request


@command(
    _AS,
    -5,
    "noscript write stale",
    "Runs a forwarded script with its user's permissions.",
    find_keys=_keys_of,
    group="scripting",
    runs_script=True,
    between_nodes=True,
)
def as_(session: Session, args: list[bytes]) -> bytes | None:
    """Run a request as a user: ``name rules numkeys key … command argument …``."""
    request = unwrap_request(args)
    entry = session.server.table.resolve(request)
    if entry is None or not entry.runs_script or entry.between_nodes or not entry.accepts(len(request)):
        raise CommandError("ERR not a script command")
    before, session.account = session.account, session.server.users.remote_account(args[1], args[2])
    try:
        reply = entry.function(session, request)
    except CommandError:
        session.account = before
        raise
    start, session.later = session.later, None
    if reply is not None or start is None:
        session.account = before
        return reply

    def begin(done: Callable[[bytes], None]) -> None:
        start(restoring(done))

    def restoring(done: Callable[[bytes], None]) -> Callable[[bytes], None]:
        def on_reply(reply: bytes) -> None:
            session.account = before
            done(reply)

        return on_reply

    session.later = begin
    return None

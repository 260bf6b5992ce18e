"""Runs a forwarded script with the permissions of the client's user.

A script's commands are not known in advance. All other commands are checked on the node that the client is connected to.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.placement import key_positions
from hypercache.resp.table import Command, command

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.session import Session

_AS: Final = "hypercache.as"


def as_user(session: Session, entry: Command, request: list[bytes]) -> list[bytes]:
    """Wrap a restricted user's script request for forwarding. Other requests are returned unchanged."""
    account = session.account
    if account.permissions is None or not entry.runs_script:
        return request
    keys = [request[i] for i in key_positions(entry, request)]
    return [_AS.encode(), account.name.encode(), account.user.format(), b"%d" % len(keys), *keys, *request]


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

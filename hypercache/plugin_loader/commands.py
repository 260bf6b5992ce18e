"""Validates the return values of plug-in commands. An invalid reply would hang the client or break its connection."""

from __future__ import annotations

import inspect
from typing import TYPE_CHECKING, Final

import msgspec
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from hypercache.errors import CommandError
from hypercache.resp.replies import Pieces

if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

_log = Logger()
_TYPE_BYTES: Final = b"+-:$*_#,(!=%|~>"
"""The first byte of each RESP2 and RESP3 reply."""


def checked_command(command: Command) -> Command:
    """Return a command that answers with an error if its function returns anything but an encoded reply."""
    subcommands = {name: checked_command(each) for name, each in command.subcommands.items()}
    return msgspec.structs.replace(command, function=_checked(command), subcommands=subcommands)


def _checked(command: Command) -> Callable[[Session, list[bytes]], Any]:
    function: Callable[[Session, list[bytes]], object] = command.function
    was_logged = False

    def run(session: Session, args: list[bytes]) -> object:
        nonlocal was_logged
        reply = function(session, args)
        if isinstance(reply, bytes | bytearray | memoryview):
            reply = bytes(reply)
            # An empty reply is for a command that has pushed its reply, or closes the connection.
            if (reply.endswith(b"\r\n") and reply[0] in _TYPE_BYTES) or (not reply and (command.channels or session.closing)):
                return reply
        elif reply is None:
            if session.later is not None:
                return None
        elif isinstance(reply, list) and reply and all(type(each) is bytes for each in reply):
            if reply[0][:1] in _TYPE_BYTES and reply[-1].endswith(b"\n"):
                return Pieces(reply)
        elif inspect.iscoroutine(reply):
            reply.close()
        session.later = None
        problem = f"plug-in command '{command.name}' returned {_describe(reply)}"
        if not was_logged:
            was_logged = True
            _log.error("{problem}; it must return a reply encoded with hypercache.resp.replies", problem=problem)
        raise CommandError(f"ERR {problem} instead of an encoded reply")

    return run


def _describe(reply: object) -> str:
    if reply is None:
        return "None"
    if isinstance(reply, Deferred) or inspect.iscoroutine(reply):
        return f"a {type(reply).__name__} (commands are synchronous)"
    return "bytes that are not RESP" if type(reply) is bytes else f"a value of type {type(reply).__name__}"

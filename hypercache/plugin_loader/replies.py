"""Checks what plug-in commands return."""

from __future__ import annotations

import inspect
from typing import Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from hypercache.errors import CommandError
from hypercache.resp.replies import Pieces

_log = Logger()

TYPE_BYTES: Final = b"+-:$*_#,(!=%|~>"
"""The first byte of each RESP2 and RESP3 reply."""

FAILURES: Final = (Exception, SystemExit)
"""The exceptions of a plug-in that fail only its command."""


class ReplyCheck:
    """Checks the replies of one command, and logs the first invalid one."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._was_logged = False

    def __call__(self, reply: object) -> bytes | Pieces:
        """Return the reply. Raises CommandError if it does not look like an encoded one."""
        if isinstance(reply, bytes | bytearray | memoryview):
            reply = bytes(reply)
            if reply.endswith(b"\r\n") and reply[0] in TYPE_BYTES:
                return reply
        elif isinstance(reply, list) and reply and all(type(each) is bytes for each in reply):
            # The last piece of an `ArrayBuilder` may be empty.
            if reply[0][:1] in TYPE_BYTES and next(filter(None, reversed(reply)), b"").endswith(b"\n"):
                return Pieces(reply)
        elif inspect.iscoroutine(reply):
            reply.close()
        problem = f"plug-in command '{self._name}' returned {describe(reply)}"
        if not self._was_logged:
            self._was_logged = True
            _log.error("{problem}; it must return a reply encoded with hypercache.resp.replies", problem=problem)
        raise CommandError(f"ERR {problem} instead of an encoded reply")


def describe(reply: object) -> str:
    """Describe an invalid result for an error message."""
    if reply is None:
        return "None"
    if isinstance(reply, Deferred) or inspect.iscoroutine(reply):
        return f"a {type(reply).__name__} (commands are synchronous)"
    return "bytes that are not RESP" if type(reply) is bytes else f"a value of type {type(reply).__name__}"

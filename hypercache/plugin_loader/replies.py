"""Checks what plug-in commands return."""

import inspect
from typing import Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from hypercache.errors import CommandError, MalformedMessageError
from hypercache.resp.replies import Pieces
from hypercache.resp.reply_scanner import reply_end

_log = Logger()

TYPE_BYTES: Final = b"+-:$*_#,(!=%|~>"
"""The first byte of each RESP2 and RESP3 reply."""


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
            if _is_one_reply(reply):
                return Pieces(reply)
        elif inspect.iscoroutine(reply):
            reply.close()
        problem = f"plug-in command '{self._name}' returned {describe(reply)}"
        if not self._was_logged:
            self._was_logged = True
            _log.error("{problem}; it must return a reply encoded with hypercache.resp.replies", problem=problem)
        raise CommandError(f"ERR {problem} instead of an encoded reply")


def _is_one_reply(pieces: list[bytes]) -> bool:
    """Return whether a list has the pieces of one reply. With several replies, the client would misread all later ones."""
    if type(pieces) is Pieces:
        # It is long, and from an encoder. The last piece of an `ArrayBuilder` may be empty.
        return pieces[0][:1] in TYPE_BYTES and next(filter(None, reversed(pieces)), b"").endswith(b"\n")
    data = b"".join(pieces)
    try:
        return reply_end(data, 0) == len(data)
    except MalformedMessageError:
        return False


def describe(reply: object) -> str:
    """Describe an invalid result for an error message."""
    if reply is None:
        return "None"
    if isinstance(reply, Deferred) or inspect.iscoroutine(reply):
        return f"a {type(reply).__name__} (to wait, write a generator that yields Deferreds)"
    return "bytes that are not RESP" if type(reply) is bytes else f"a value of type {type(reply).__name__}"

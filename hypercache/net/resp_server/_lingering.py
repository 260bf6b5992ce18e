"""Lingering close of a client's socket.

The kernel resets a closed socket that has unread input or receives more, and a reset discards the output that the peer has not
acknowledged. So the socket stays open, with its input discarded, until the peer has everything.
"""

import socket
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.main import CONNECTION_DONE, CONNECTION_LOST

from hypercache.net._limits import READ_CHUNK_BYTES
from hypercache.net.reactor.close import hang_up

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.reactor.direct_send import DirectSend

_POLL_SECONDS: Final = 0.05
_INPUT_MAX_SECONDS: Final = 2.0
"""How long a client may keep sending after the last reply. Many clients read only once they have sent their whole pipeline."""


class LingeringClose:
    """Discards a socket's input from now on, below TLS. Its owner must abort the connection if the peer stops reading."""

    def __init__(self, connection: DirectSend, unsent_bytes: Callable[[DirectSend], int]) -> None:
        self._unsent_bytes = unsent_bytes
        self._connection: Any = connection
        self._timer: Any = None
        self._has_input = self._has_sent_eof = False
        self._input_seconds = 0.0
        connection.doRead = self._discard_input  # type: ignore[method-assign, assignment]
        connection.resumeProducing()

    def close(self) -> None:
        """Send EOF after the output, and close the socket once that can lose nothing."""
        self._timer = self._connection.reactor.callLater(_POLL_SECONDS, self._poll)
        if self._connection.is_drained and not self._has_sent_eof:
            self._has_sent_eof = True
            with suppress(OSError):
                self._connection.socket.shutdown(socket.SHUT_WR)
            # If the peer's EOF came first, read it again.
            self._connection.resumeProducing()

    def end(self) -> None:
        """Release the closed connection."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._connection = self._timer = None

    def _poll(self) -> None:
        connection = self._connection
        self._input_seconds += _POLL_SECONDS
        is_sending = self._has_input and self._input_seconds < _INPUT_MAX_SECONDS
        self._has_input = False
        # The FIN counts as one byte. A Unix socket puts its output directly into the peer's buffer.
        is_delivered = connection.socket.family == socket.AF_UNIX or self._unsent_bytes(connection) <= 1
        if self._has_sent_eof and is_delivered and not is_sending:
            hang_up(connection)
        else:
            self.close()

    def _discard_input(self) -> Exception | None:
        try:
            self._has_input = bool(self._connection.socket.recv(READ_CHUNK_BYTES))
        except BlockingIOError:
            return None
        except OSError:
            return CONNECTION_LOST
        if not self._has_input:
            if self._has_sent_eof:
                return CONNECTION_DONE
            # The peer may have closed only its own direction.
            self._connection.stopReading()
        return None

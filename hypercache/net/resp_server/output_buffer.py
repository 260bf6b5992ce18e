"""The replies to one client: written at once while it reads, held back while it does not, given up where it never does."""

from __future__ import annotations

import fcntl
import struct
import termios
from collections import deque
from typing import TYPE_CHECKING, Any

from twisted.internet.interfaces import IPushProducer
from zope.interface import implementer

from hypercache.limits import LARGE_REPLY_BYTES, OUTPUT_PIECE_BYTES, OUTPUT_TURN_BYTES, OUTPUT_TURN_PAUSE_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.resp_server.protocol import ClientLimits


@implementer(IPushProducer)
class Replies:
    """What one client is yet to be sent.

    Long replies go to the transport in pieces: each piece that goes out shows that the client reads, however slowly.

    Args:
        on_room: called after each piece that went out.
        on_cut: called with the reason where the client must be cut.

    Attributes:
        waiting_bytes: how much waits because the transport takes no more.
        blocked: the transport takes no more.
    """

    __slots__ = (
        "_at",
        "_clock",
        "_closing",
        "_limits",
        "_on_cut",
        "_on_room",
        "_patience",
        "_stall",
        "_transport",
        "_turn",
        "_unsent",
        "_waiting",
        "blocked",
        "waiting_bytes",
    )

    def __init__(
        self, transport: Any, *, clock: Any, limits: ClientLimits, on_room: Callable[[], None], on_cut: Callable[[str], None]
    ) -> None:
        self._transport = transport
        self._clock = clock
        self._limits = limits
        self._on_room = on_room
        self._on_cut = on_cut
        self._waiting: deque[bytes] = deque()
        # How much of the first that waits has gone out.
        self._at = 0
        self.waiting_bytes = 0
        self.blocked = False
        self._closing = False
        self._stall: Any = None
        self._turn: Any = None
        self._unsent = -1
        # Seconds, where these are fewer than usual.
        self._patience: float | None = None
        transport.registerProducer(self, True)

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def crowded(self) -> bool:
        """Whether so much waits that nothing more should be read."""
        return self.waiting_bytes > self._limits.output_pause

    @property
    def is_idle(self) -> bool:
        """Whether everything went out, so that whoever writes next may do so to the socket itself."""
        return not (self.blocked or self._waiting or self._closing) and getattr(self._transport, "is_drained", False)

    def write(self, replies: bytes | list[bytes]) -> None:
        """Write the replies to one read, or keep what the transport has no room for. Long ones may come in pieces.

        Where others wait already and the sum exceeds the limit, the client is cut. A single reply may exceed it: a client that
        asks for a large value gets it.
        """
        others_wait = bool(self._waiting)
        if isinstance(replies, bytes):
            if not self.blocked and not others_wait and len(replies) <= OUTPUT_PIECE_BYTES:
                self._transport.write(replies)
                return
            replies = [replies]
        self._waiting += replies
        self.waiting_bytes += sum(map(len, replies))
        if others_wait and self.waiting_bytes > self._limits.output_max:
            self._on_cut(f"over {self._limits.output_max} bytes of replies wait for it")
        else:
            self._pump()

    def close(self) -> None:
        """Close the connection when everything went out."""
        if not self._closing:
            self._closing = True
            self._watch()
        if not self._waiting:
            # First, or it is never closed: a transport with a producer waits for that producer's last word.
            self._transport.unregisterProducer()
            self._transport.loseConnection()

    def hurry(self, seconds: float) -> None:
        """Cut the client from now on when it reads nothing for so many seconds of what waits."""
        self._patience = seconds
        if self._stall is not None:
            self._rest()
            self._watch()

    def drop(self) -> None:
        """Forget everything: the connection is gone, or is cut."""
        self._waiting.clear()
        self.waiting_bytes = 0
        self._rest()
        if self._turn is not None and self._turn.active():
            self._turn.cancel()

    def end(self) -> None:
        """Let go of the connection, which is gone: what refers to itself stays until somebody looks for such things."""
        self.drop()
        self._transport = None
        self._on_room, self._on_cut = _nothing, _nothing

    def _pump(self) -> None:
        """Hand over piece by piece until the transport is full, or others must have their turn."""
        waiting = self._waiting
        left = OUTPUT_TURN_BYTES
        while waiting and not self.blocked:
            if left <= 0:
                # A client that reads as fast as it is written to would keep the loop.
                self.blocked = True
                self._turn = self._clock.callLater(OUTPUT_TURN_PAUSE_SECONDS, self.resumeProducing)
                break
            piece = self._next_piece()
            self.waiting_bytes -= len(piece)
            left -= len(piece)
            self._transport.write(piece)

    def _next_piece(self) -> bytes:
        """Take the next piece of what waits."""
        waiting = self._waiting
        parts: list[bytes] = []
        room = OUTPUT_PIECE_BYTES
        while waiting and room:
            first, at = waiting[0], self._at
            if min(len(first), OUTPUT_PIECE_BYTES - room) > LARGE_REPLY_BYTES:
                # Long messages may wait for many clients: together, each of these would have a copy.
                break
            if len(first) - at <= room:
                waiting.popleft()
                self._at = 0
                parts.append(first[at:] if at else first)
            else:
                self._at = at + room
                parts.append(first[at : self._at])
            room -= len(parts[-1])
        return parts[0] if len(parts) == 1 else b"".join(parts)

    # IPushProducer, towards the transport

    def pauseProducing(self) -> None:
        """Hold replies back: the transport's buffer is full."""
        self.blocked = True
        self._watch()

    def resumeProducing(self) -> None:
        """Go on: the transport's buffer is empty."""
        self.blocked = False
        self._rest()
        if self._closing:
            self._watch()
        self._pump()
        self._on_room()

    def stopProducing(self) -> None:
        """Nothing more can be sent."""

    # A client that reads nothing

    def _watch(self) -> None:
        if self._stall is None:
            self._unsent = _unsent_bytes(self._transport)
            self._stall = self._clock.callLater(self._stall_seconds, self._look)

    def _rest(self) -> None:
        if self._stall is not None:
            self._stall.cancel()
            self._stall = None

    def _look(self) -> None:
        self._stall = None
        before = self._unsent
        unsent = _unsent_bytes(self._transport)
        if 0 <= unsent < before:
            # A slow reader takes long until the kernel has room for the next piece, but it reads.
            self._watch()
        else:
            self._on_cut(f"it read nothing for {self._stall_seconds:g} seconds while replies waited")

    @property
    def _stall_seconds(self) -> float:
        return self._limits.output_stall if self._patience is None else min(self._patience, self._limits.output_stall)


def _nothing(*_: object) -> None:
    """Nobody is there any more."""


def _unsent_bytes(transport: Any) -> int:
    """Return how much the kernel holds for a client that has not confirmed it; -1 where there is no telling."""
    socket = getattr(transport, "socket", None)
    if socket is None:
        return -1
    try:
        return int(struct.unpack("i", fcntl.ioctl(socket.fileno(), termios.TIOCOUTQ, b"\0" * 4))[0])
    except OSError:
        return -1

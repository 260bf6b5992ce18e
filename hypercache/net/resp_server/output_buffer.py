"""Client output buffer, with back pressure, a size limit and a stall timeout."""

import fcntl
import struct
import termios
from collections import deque
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.internet.interfaces import IPushProducer
from zope.interface import implementer

from hypercache.limits import LARGE_REPLY_BYTES, OUTPUT_PIECE_BYTES
from hypercache.net._limits import OUTPUT_TURN_BYTES, OUTPUT_TURN_PAUSE_SECONDS
from hypercache.net.reactor.direct_send import socket_under
from hypercache.net.resp_server._lingering import LingeringClose

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.resp_server.factory import ClientLimits


class Hold(msgspec.Struct):
    """The output that was written after one call of `OutputBuffer.hold` and before the next."""

    replies: list[bytes]
    released: bool = False


@implementer(IPushProducer)
class OutputBuffer:
    """The unsent replies of one client.

    Large replies go to the transport in chunks. Each chunk that drains shows that the client is reading, however slowly.

    Args:
        on_writable: called each time the transport drains.
        on_cut: called with the reason if the client must be disconnected.

    Attributes:
        waiting_bytes: the bytes buffered because the transport is full or the output is held.
        blocked: the transport is full.
        is_closed: `close` has passed all output to the transport. Later writes are discarded.
    """

    __slots__ = (
        "_clock",
        "_closing",
        "_held",
        "_limits",
        "_lingering",
        "_next_quota",
        "_offset",
        "_on_disconnect",
        "_on_writable",
        "_stall_override",
        "_stall_timer",
        "_transport",
        "_unsent",
        "_waiting",
        "blocked",
        "is_closed",
        "waiting_bytes",
    )

    def __init__(
        self,
        transport: Any,
        *,
        clock: IReactorTime,
        limits: ClientLimits,
        on_writable: Callable[[], None],
        on_cut: Callable[[str], None],
    ) -> None:
        self._transport = transport
        self._clock = clock
        self._limits = limits
        self._on_writable = on_writable
        self._on_disconnect = on_cut
        self._waiting: deque[bytes] = deque()
        self._held: deque[Hold] | None = None  # in order; None if no output is held
        # The bytes of the first buffered reply that are already written.
        self._offset = 0
        self.waiting_bytes = 0
        self.blocked = False
        self._closing = self.is_closed = False
        self._lingering: LingeringClose | None = None
        self._stall_timer: Any = None
        self._next_quota: Any = None
        self._unsent = -1
        # A shorter stall timeout in seconds, set by `hurry`.
        self._stall_override: float | None = None
        transport.registerProducer(self, True)

    def __len__(self) -> int:
        return len(self._waiting) + len(self._held or ())

    @property
    def is_idle(self) -> bool:
        """Whether everything has been sent, so that the next reply may be written directly to the socket."""
        return not (self.blocked or self._waiting or self._held or self._closing) and getattr(self._transport, "is_drained", False)

    def write(self, replies: bytes | list[bytes]) -> None:
        """Write the replies to one read, and buffer those that do not fit. A large reply may be passed as a list of chunks.

        If replies are already buffered and the total exceeds the limit, the client is disconnected. A single reply may exceed the
        limit, so that a client can always read a large value.
        """
        if self.is_closed:
            return
        has_backlog = bool(self.waiting_bytes)
        if isinstance(replies, bytes):
            if not (self.blocked or has_backlog or self._held) and len(replies) <= OUTPUT_PIECE_BYTES:
                self._transport.write(replies)
                return
            replies = [replies]
        (self._held[-1].replies if self._held else self._waiting).extend(replies)
        self.waiting_bytes += sum(map(len, replies))
        if has_backlog and self.waiting_bytes > self._limits.output_max:
            self._on_disconnect(f"over {self._limits.output_max} bytes of replies are pending")
        else:
            self._pump()

    def hold(self) -> Hold:
        """Buffer all later writes until this hold and the earlier ones are released."""
        if self._held is None:
            self._held = deque()
        self._held.append(Hold([]))
        return self._held[-1]

    def release(self, hold: Hold) -> None:
        """End a hold, and write the output that no other hold covers."""
        hold.released = True
        while self._held and self._held[0].released:
            self._waiting += self._held.popleft().replies
        self._held = self._held or None
        self._pump()

    def rewrite(self, hold: Hold, change: Callable[[bytes], bytes]) -> None:
        """Change the output that was written since a hold began."""
        is_later = False
        for each in self._held or ():
            is_later = is_later or each is hold
            if is_later:
                output = change(b"".join(each.replies))
                self.waiting_bytes += len(output) - sum(map(len, each.replies))
                each.replies = [output] if output else []

    def close(self) -> None:
        """Close the connection once the buffer is empty."""
        socket = socket_under(self._transport)
        if not self._closing:
            self._closing = True
            self._start_stall_timer()
            if socket is not None:
                self._lingering = LingeringClose(socket, _unsent_bytes)
        if self or self.is_closed:
            return
        self.is_closed = True
        # Unregister first: a transport does not close while it has a producer.
        self._transport.unregisterProducer()
        if self._transport is not socket:
            # TLS sends its close_notify, and leaves the socket open.
            self._transport.loseConnection()
        if self._lingering is not None:
            self._lingering.close()

    def hurry(self, seconds: float) -> None:
        """Shorten the stall timeout to ``seconds``."""
        self._stall_override = seconds
        if self._stall_timer is not None:
            self._stop_stall_timer()
            self._start_stall_timer()

    def drop(self) -> None:
        """Discard the buffer and cancel the timers, because the connection is lost or being aborted."""
        self._waiting.clear()
        self._held = None
        self.waiting_bytes = 0
        self._stop_stall_timer()
        if self._next_quota is not None and self._next_quota.active():
            self._next_quota.cancel()

    def end(self) -> None:
        """Release the closed connection. Breaking the reference cycles frees it without a garbage collection."""
        self.drop()
        if self._lingering is not None:
            self._lingering.end()
        self._transport = None
        self._on_writable, self._on_disconnect = _nothing, _nothing

    def _pump(self) -> None:
        """Write chunks until the transport is full or this iteration's quota is used up."""
        waiting = self._waiting
        quota = OUTPUT_TURN_BYTES
        while waiting and not self.blocked:
            if quota <= 0:
                # Yield, or a client that reads as fast as the node writes would monopolise the event loop.
                self.blocked = True
                self._next_quota = self._clock.callLater(OUTPUT_TURN_PAUSE_SECONDS, self.resumeProducing)
                break
            chunk = self._next_chunk()
            self.waiting_bytes -= len(chunk)
            quota -= len(chunk)
            self._transport.write(chunk)

    def _next_chunk(self) -> bytes:
        """Remove and return the next chunk of buffered data."""
        waiting = self._waiting
        parts: list[bytes] = []
        free_bytes = OUTPUT_PIECE_BYTES
        while waiting and free_bytes:
            first, offset = waiting[0], self._offset
            if min(len(first), OUTPUT_PIECE_BYTES - free_bytes) > LARGE_REPLY_BYTES:
                # A large message may be shared by many clients, and joining it would make a copy for each.
                break
            if len(first) - offset <= free_bytes:
                waiting.popleft()
                self._offset = 0
                parts.append(first[offset:] if offset else first)
            else:
                self._offset = offset + free_bytes
                parts.append(first[offset : self._offset])
            free_bytes -= len(parts[-1])
        # This also copies a part that is a memoryview, and does not copy a single one that is bytes.
        return b"".join(parts)

    # IPushProducer, called by the transport

    def pauseProducing(self) -> None:
        """Start buffering, because the transport's buffer is full."""
        self.blocked = True
        self._start_stall_timer()

    def resumeProducing(self) -> None:
        """Resume writing, because the transport's buffer is empty."""
        self.blocked = False
        self._stop_stall_timer()
        if self._closing:
            self._start_stall_timer()
        self._pump()
        self._on_writable()

    def stopProducing(self) -> None:
        """Do nothing; the protocol cleans up when the connection closes."""

    # Stall detection

    def _start_stall_timer(self) -> None:
        if self._stall_timer is None:
            self._unsent = _unsent_bytes(self._transport)
            self._stall_timer = self._clock.callLater(self._stall_seconds, self._check_stall)

    def _stop_stall_timer(self) -> None:
        if self._stall_timer is not None:
            self._stall_timer.cancel()
            self._stall_timer = None

    def _check_stall(self) -> None:
        self._stall_timer = None
        before = self._unsent
        unsent = _unsent_bytes(self._transport)
        if 0 <= unsent < before:
            # The kernel's send queue shrank, so the client is reading, although too slowly to make space for a chunk yet.
            self._start_stall_timer()
        else:
            self._on_disconnect(f"it read nothing for {self._stall_seconds:g} seconds while replies waited")

    @property
    def _stall_seconds(self) -> float:
        return self._limits.output_stall if self._stall_override is None else min(self._stall_override, self._limits.output_stall)


def _nothing(*_: object) -> None:
    """Do nothing; replaces the callbacks after the connection is closed."""


def _unsent_bytes(transport: Any) -> int:
    """Return the unacknowledged bytes in the kernel's send queue; -1 if unknown."""
    socket = getattr(transport, "socket", None)
    if socket is None:
        return -1
    try:
        return int(struct.unpack("i", fcntl.ioctl(socket.fileno(), termios.TIOCOUTQ, b"\0" * 4))[0])
    except OSError:
        return -1

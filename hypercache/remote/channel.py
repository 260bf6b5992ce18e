"""Requests of any size over a link, in order. A link's own fragments would let a small request overtake a large one."""

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary

import msgspec
from twisted.internet.defer import CancelledError, Deferred, maybeDeferred

from hypercache.errors import HyperCacheError, RemoteError
from hypercache.remote._limits import (
    REMOTE_PIECE_BYTES,
    REMOTE_PIECES_PER_STEP_COUNT,
    REMOTE_REQUEST_MAX_BYTES,
    REMOTE_VALUE_MAX_BYTES,
)
from hypercache.remote.messages import Refusal, Result
from hypercache.resp.remotes import FULL
from hypercache.wire.messages import GenericError, RemoteRequest, RemoteResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.net.peers.factory import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.remote._buffers import Buffers
    from hypercache.replication.sync.rate_limit import RateLimit

NO_MEMORY: Final = "the other cluster lacks the free memory for a request; raise its memory.limit"

_FIRST: Final = 1
_LAST: Final = 2
_ALONE: Final = 4
_FIXED_BYTES: Final = 64
_LARGEST_BYTES: Final = REMOTE_REQUEST_MAX_BYTES + REMOTE_VALUE_MAX_BYTES
_PATIENCE_SECONDS: Final = 3600.0
"""A full window can take minutes on a slow link. Callers have timeouts of their own, or watch the link's silence."""

_RESULTS: Final = msgspec.msgpack.Decoder(Result)
_CONTINUE: Final = RemoteResponse(b"")


class Channel:
    """The sending end. At most ``window_bytes`` wait for a response, and ``pace`` limits the bandwidth."""

    def __init__(self, link: PeerLink, clock: IReactorTime, window_bytes: int, pace: RateLimit | None = None) -> None:
        self.link = link
        self._clock = clock
        self._window_bytes = window_bytes
        self._pace = pace
        self._piece_bytes = min(REMOTE_PIECE_BYTES, link.longest[RemoteRequest.TYPE] - _FIXED_BYTES)
        self._queue: deque[tuple[bytes | Buffers, Deferred[Any]]] = deque()
        self._offset = 0  # in the first request of the queue
        self._unanswered_bytes = 0
        self._timer: Any = None

    @property
    def is_busy(self) -> bool:
        """Whether a request waits to be sent."""
        return bool(self._queue)

    def request(self, data: bytes | Buffers, *, may_overtake: bool = False) -> Deferred[Any]:
        """Send an encoded request. The Deferred fails with RemoteError. Cancelling it drops what is not sent yet."""
        result: Deferred[Any] = Deferred()
        if may_overtake and len(data) <= self._piece_bytes:
            self._send(_ALONE, data[:], result)
        else:
            self._queue.append((data, result))
            if self._timer is None:
                self._send_some()
        return result

    def _send_some(self) -> None:
        self._timer, count = None, 0
        while self._queue and self._unanswered_bytes < self._window_bytes and self._timer is None:
            data, result = self._queue[0]
            seconds = 0.0 if self._pace is None else self._pace.wait(self._clock.seconds())
            if result.called:
                self._queue.popleft()
                self._offset = 0
            elif seconds or count == REMOTE_PIECES_PER_STEP_COUNT:
                self._timer = self._clock.callLater(seconds, self._send_some)
            else:
                start, end, count = self._offset, self._offset + self._piece_bytes, count + 1
                self._offset = end if end < len(data) else 0
                if not self._offset:
                    self._queue.popleft()
                self._send((0 if start else _FIRST) | (0 if self._offset else _LAST), data[start:end], result)

    def _send(self, place: int, piece: bytes, result: Deferred[Any]) -> None:
        if self._pace is not None:
            self._pace.spend(len(piece))
        try:
            self.link.ask(RemoteRequest(place, piece), partial(self._on_response, len(piece), result), timeout=_PATIENCE_SECONDS)
        except HyperCacheError as error:
            _settle(result, error)
        else:
            self._unanswered_bytes += len(piece)

    def _on_response(self, size: int, result: Deferred[Any], number: int, response: object) -> None:
        self._unanswered_bytes -= size
        if response != _CONTINUE:
            _settle(result, response)
        if self._queue and self._timer is None:
            self._send_some()


def _settle(result: Deferred[Any], response: object) -> None:
    if result.called:
        return
    if not isinstance(response, RemoteResponse):
        result.errback(RemoteError(response.message if isinstance(response, GenericError) else str(response)))
        return
    try:
        decoded = _RESULTS.decode(response.result)
    except msgspec.MsgspecError as error:
        decoded = Refusal(f"malformed response: {error}", "offline")
    if isinstance(decoded, Refusal):
        result.errback(RemoteError(decoded.reason, decoded.state))
    else:
        result.callback(decoded)


class Responder:
    """The receiving end of all links of a port.

    Args:
        serve: returns a result or its Deferred, or raises RemoteError.
        limit: returns the size of the largest request.
    """

    def __init__(
        self, requests: Any, serve: Callable[[PeerLink, Any], Any], limit: Callable[[], int] = lambda: _LARGEST_BYTES
    ) -> None:
        self._limit = limit
        self._decoder = msgspec.msgpack.Decoder(requests)
        self._serve = serve
        self._buffers: WeakKeyDictionary[PeerLink, bytearray] = WeakKeyDictionary()

    @property
    def held_bytes(self) -> int:
        """The size of the incomplete requests."""
        return sum(map(len, self._buffers.values()))

    def handle(self, context: PeerContext, message: RemoteRequest) -> RemoteResponse | Deferred[RemoteResponse]:
        """Handle one piece."""
        link = context.link
        # One buffer grows piece by piece. Joining the pieces at the end would stall the node, and need the memory twice.
        begun = None if message.place == _ALONE else self._buffers.pop(link, None)
        data = bytearray() if message.place & (_FIRST | _ALONE) else begun
        # The pieces that follow a refused one have no buffer.
        if data is None or len(data) + len(message.piece) > self._limit():
            reason = f"the other cluster accepts no request above {self._limit():,} bytes; check its memory.maxmemory"
            return RemoteResponse(msgspec.msgpack.encode(Refusal(reason, FULL)))
        # Decoding copies the request. One that has a single piece always runs, so that a full standby can be promoted.
        if data and not link.factory.memory.fits(len(data) + 2 * len(message.piece)):
            return RemoteResponse(msgspec.msgpack.encode(Refusal(NO_MEMORY, FULL)))
        data += message.piece
        if not message.place & (_LAST | _ALONE):
            self._buffers[link] = data
            return _CONTINUE
        served = maybeDeferred(self._decode_and_serve, link, data).addErrback(_refusal_of)
        return served.addCallback(lambda result: RemoteResponse(msgspec.msgpack.encode(result)))

    def _decode_and_serve(self, link: PeerLink, data: bytearray) -> Any:
        try:
            request = self._decoder.decode(data)
        except msgspec.MsgspecError as error:
            raise RemoteError(f"malformed request: {error}") from None
        data.clear()
        return self._serve(link, request)


def _refusal_of(failure: Failure) -> Refusal:
    if failure.check(CancelledError):
        return Refusal("a node is stopping", "offline")
    failure.trap(RemoteError)
    assert isinstance(failure.value, RemoteError)
    return Refusal(str(failure.value), failure.value.state)

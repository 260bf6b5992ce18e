"""The control channel between the supervisor and one worker: requests and responses in MessagePack over a socket pair.

It does not depend on the cluster's links, so supervision and metrics also work while no node can be reached.
"""

import inspect
from typing import TYPE_CHECKING, Any, Final

import msgspec
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.logger import Logger
from twisted.protocols.basic import Int32StringReceiver

from hypercache.errors import BusyError, DeadlineError, LinkLostError, RequestError
from hypercache.roles.workers._limits import WORKER_REQUEST_SECONDS, WORKER_REQUESTS_MAX_COUNT

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.interfaces import IDelayedCall, IReactorTime
    from twisted.python.failure import Failure

_log = Logger()
_NO_RESPONSE: Final = 0


class _Request(msgspec.Struct, tag=0, array_like=True):
    number: int  # `_NO_RESPONSE` for a notification
    topic: str
    arguments: dict[str, Any]


class _Response(msgspec.Struct, tag=1, array_like=True):
    number: int
    failure: str
    result: Any


_DECODER: Final = msgspec.msgpack.Decoder(_Request | _Response)


class Channel(Int32StringReceiver):
    """One end of a channel. ``topics`` has the function or coroutine function that answers each topic."""

    # Both ends are trusted, and the limits of the client port apply to what they carry.
    MAX_LENGTH = (1 << 32) - 1

    def __init__(self, topics: Mapping[str, Callable[..., Any]], clock: IReactorTime, lost: Callable[[], None]) -> None:
        self._topics = topics
        self._clock = clock
        self._lost = lost
        self._last_number = 0
        # A request that has timed out stays until its response, so that the limit also bounds the output to a frozen process.
        self._pending: dict[int, tuple[Deferred[Any], IDelayedCall]] = {}

    async def request(self, topic: str, timeout: float = WORKER_REQUEST_SECONDS, **arguments: Any) -> Any:
        """Return the other end's result. Raises RequestError if there is none within ``timeout`` seconds."""
        if not self.connected:
            raise LinkLostError("it has exited")
        if len(self._pending) >= WORKER_REQUESTS_MAX_COUNT:
            raise BusyError("it has too many pending requests")
        self._last_number += 1
        result: Deferred[Any] = Deferred()
        self._pending[self._last_number] = (
            result,
            self._clock.callLater(timeout, result.errback, DeadlineError("it does not respond")),
        )
        self._send(_Request(self._last_number, topic, arguments))
        return await result

    def notify(self, topic: str, **arguments: Any) -> None:
        """Send a request that gets no response."""
        self._send(_Request(_NO_RESPONSE, topic, arguments))

    def close(self) -> None:
        """Close the channel at once."""
        if self.connected:
            transport: Any = self.transport
            transport.abortConnection()

    def stringReceived(self, string: bytes) -> None:
        """Handle a request or a response."""
        message = _DECODER.decode(string)
        if isinstance(message, _Request):
            ensureDeferred(self._respond(message))
            return
        result, timer = self._pending.pop(message.number)
        if timer.active():
            timer.cancel()
            if message.failure:
                result.errback(RequestError(message.failure))
            else:
                result.callback(message.result)

    def connectionLost(self, reason: Failure) -> None:  # type: ignore[override]
        """Fail the pending requests."""
        self.connected = 0
        pending, self._pending = self._pending, {}
        for result, timer in pending.values():
            if timer.active():
                timer.cancel()
                result.errback(LinkLostError("it has exited"))
        self._lost()

    async def _respond(self, request: _Request) -> None:
        result, failure = None, ""
        try:
            result = self._topics[request.topic](**request.arguments)
            if inspect.isawaitable(result):
                result = await result
        except RequestError as error:
            result, failure = None, str(error)
        except Exception:  # noqa: BLE001 - the other end must get a response
            _log.failure("the request {topic} between the processes of this proxy failed", topic=request.topic)
            result, failure = None, "internal error, see the proxy's log"
        if request.number != _NO_RESPONSE:
            self._send(_Response(request.number, failure, result))

    def _send(self, message: _Request | _Response) -> None:
        if self.connected:
            self.sendString(msgspec.msgpack.encode(message))

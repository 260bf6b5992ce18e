"""Requests that were sent on a link and await a response.

Each request has a number. Protocol version 0x02 carries the number, so responses may arrive in any order. A base peer (version 0x01
only) responds in request order. Callbacks receive the number, so one callback can serve many requests. Each request completes
exactly once, with a response or an error.

Numbers are 32-bit and per node, so a replaced link cannot confuse them. They wrap around, and skip those in use. One timeout
closes the link of a base peer.
"""

from collections import deque
from collections.abc import Callable
from itertools import repeat
from math import inf
from typing import TYPE_CHECKING, Any, Final

import msgspec
from twisted.logger import Logger

from hypercache.errors import BusyError, DeadlineError, InternalError, LinkLostError, RefusedError, RequestError
from hypercache.net.histogram import Latency
from hypercache.net.peers.handler_errors import exception_for
from hypercache.wire import ErrorCode, Message
from hypercache.wire.messages import GenericError

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

Sink = Callable[[int, Message | RequestError], None]
"""Response callback. Receives the request number and either the response (possibly a GenericError) or a RequestError."""

NUMBER_MAX: Final = (1 << 32) - 1

_log = Logger()


class RequestNumbers:
    """Allocates request numbers. All links of a node share one allocator, so that a request can move to another link.

    Numbers wrap around after `NUMBER_MAX`; 0 is never used.

    Attributes:
        next: the next number, unless the allocation wraps around.
    """

    __slots__ = ("next",)

    def __init__(self) -> None:
        self.next = 1

    def take(self, count: int) -> int:
        """Allocate ``count`` consecutive numbers and return the first."""
        first = self.next
        if first + count - 1 > NUMBER_MAX:
            first = 1
        self.next = first + count
        return first


class RequestBatch(msgspec.Struct):
    """Consecutively numbered requests with the same response type and callback."""

    answer_type: int
    sink: Sink
    deadline: float
    first: int
    count: int
    round_trips: Latency | None
    started: float
    answered: int = 0


class PendingRequests:
    """The pending requests of one link.

    Attributes:
        in_order: the peer responds in request order and does not use request numbers.
        now: reactor time of the read that is being dispatched.
        numbered: pending requests by number. Never replaced, because `hypercache/core/peers/sender.pxi` holds a reference.
        earliest: a lower bound on all deadlines.
    """

    __slots__ = ("_batches", "_closed_reason", "_waiting", "earliest", "in_order", "now", "numbered")

    def __init__(self) -> None:
        self.in_order = True
        self.now = 0.0
        self._batches: deque[RequestBatch] = deque()
        self.numbered: dict[int, RequestBatch] = {}
        # The number of pending requests in `_batches`.
        self._waiting = 0
        self.earliest = inf
        # Why no more responses will arrive; empty while the link is open.
        self._closed_reason = ""

    def __len__(self) -> int:
        return len(self.numbered) + self._waiting

    def expect(
        self,
        first: int,
        response_type: int,
        sink: Sink,
        deadline: float,
        count: int = 1,
        *,
        round_trips: Latency | None = None,
        started: float = 0.0,
    ) -> None:
        """Register ``sink`` for the responses to a batch of requests. Call this before sending them.

        Args:
            first: the number of the first request; the rest follow consecutively.
            response_type: the message type of the responses.
            sink: the response callback.
            deadline: when the requests time out, in reactor time.
            count: the number of requests, at least 1.
            round_trips: records the time until the last response.
            started: when the requests were sent, in reactor time.

        Raises:
            LinkLostError: the link is closed.
            BusyError: the numbers have wrapped around, and one of them is still pending.
        """
        if self._closed_reason:
            raise LinkLostError(self._closed_reason)
        assert count > 0
        last = first + count - 1
        if not self.in_order and not self.numbered.keys().isdisjoint(range(first, last + 1)):
            raise BusyError(f"a request numbered {first} to {last} is not answered yet")
        batch = RequestBatch(response_type, sink, deadline, first, count, round_trips, started)
        if deadline < self.earliest:
            self.earliest = deadline
        if self.in_order:
            self._batches.append(batch)
            self._waiting += count
        elif count == 1:
            self.numbered[first] = batch
        else:
            self.numbered.update(zip(range(first, last + 1), repeat(batch)))

    def forget(self, number: int) -> None:
        """Remove a numbered request that could not be sent, without calling its callback."""
        self.numbered.pop(number, None)

    def expects(self, number: int) -> bool:
        """Return whether a numbered request is pending."""
        return number in self.numbered

    def prolong(self, number: int, deadline: float) -> None:
        """Extend the deadline (in reactor time) of a request whose response has started to arrive."""
        batch = self.numbered.get(number)
        if batch is not None and batch.deadline < deadline:
            batch.deadline = deadline

    def refuse(self, number: int, error: RequestError) -> None:
        """Fail a numbered request with ``error``."""
        batch = self.numbered.pop(number, None)
        if batch is not None:
            _deliver(batch.sink, number, error)

    def refuse_all(self, response_type: int, error: RequestError) -> None:
        """Fail the numbered requests that expect a type of response. The link stays open."""
        for number in [number for number, batch in self.numbered.items() if batch.answer_type == response_type]:
            self.refuse(number, error)

    def answer(self, number: int, message: Message, retry_after_ms: int | None = None) -> bool:
        """Deliver the response to a numbered request. Return whether it matched a pending request.

        Args:
            number: the request number.
            message: the response. If it is neither of the expected type nor a GenericError, the request stays pending.
            retry_after_ms: the retry delay that came with a GenericError. If set, the callback receives a RefusedError.
        """
        batch = self.numbered.get(number)
        if batch is None or (message.TYPE not in (batch.answer_type, 0xFF)):
            return False
        del self.numbered[number]
        batch.answered += 1
        if batch.answered == batch.count and batch.round_trips is not None:
            batch.round_trips.record(self.now - batch.started, batch.count)
        if retry_after_ms is not None and isinstance(message, GenericError):
            _deliver(batch.sink, number, RefusedError(message.error_code, message.message, retry_after_ms / 1000))
        else:
            _deliver(batch.sink, number, message)
        return True

    def awaits(self, response_type: int) -> bool:
        """Return whether the oldest in-order request expects a response of this type."""
        return bool(self._batches) and self._batches[0].answer_type == response_type

    def deliver_in_order(self, message: Message, response_type: int) -> bool:
        """Deliver a response or an error from a peer that responds in order.

        Args:
            message: the response.
            response_type: its type; 0 for an error, which matches any request.

        Returns:
            Whether it matched the oldest pending request.
        """
        batches = self._batches
        if not batches:
            return False
        batch = batches[0]
        if response_type and batch.answer_type != response_type:
            return False
        number = batch.first + batch.answered
        batch.answered += 1
        self._waiting -= 1
        if batch.answered == batch.count:
            batches.popleft()
            if batch.round_trips is not None:
                batch.round_trips.record(self.now - batch.started, batch.count)
        _deliver(batch.sink, number, message)
        return True

    def expire(self, now: float) -> int:
        """Fail the requests whose deadline has passed, and return their count.

        Before the earliest deadline this costs one comparison; after it, one scan of all pending requests.

        An in-order request cannot be failed on its own, because its late response would be matched to the next request. One timeout
        therefore fails them all: the overdue ones with DeadlineError, the rest with LinkLostError. For such a peer the caller must
        close the link if the result is not 0.
        """
        if now < self.earliest:
            return 0
        error = DeadlineError("the request timed out")
        expired = [number for number, batch in self.numbered.items() if batch.deadline <= now]
        overdue = sum(batch.count - batch.answered for batch in self._batches if batch.deadline <= now)
        self.earliest = min((batch.deadline for batch in self.numbered.values() if batch.deadline > now), default=inf)
        if overdue:
            reason = "a request timed out, and its late response would be matched to another request"
            lost = LinkLostError(reason)
            self._fail_all(reason, lambda batch: error if batch.deadline <= now else lost)
            return overdue + len(expired)
        self.earliest = min(self.earliest, min((batch.deadline for batch in self._batches), default=inf))
        for number in expired:
            batch = self.numbered.pop(number, None)
            # An earlier callback may have closed the link, which fails all remaining requests.
            if batch is not None:
                _deliver(batch.sink, number, error)
        return len(expired)

    def fail(self, error: RequestError) -> None:
        """Fail all pending requests and reject new ones, because the link is lost."""
        self._fail_all(str(error), lambda batch: error)

    def _fail_all(self, reason: str, error_for: Callable[[RequestBatch], RequestError]) -> None:
        self._closed_reason = self._closed_reason or reason
        numbered = self.numbered.copy()
        self.numbered.clear()
        batches, self._batches = self._batches, deque()
        self._waiting = 0
        self.earliest = inf
        for number, batch in numbered.items():
            _deliver(batch.sink, number, error_for(batch))
        for batch in batches:
            error = error_for(batch)
            for number in range(batch.first + batch.answered, batch.first + batch.count):
                _deliver(batch.sink, number, error)


def sink_of(deferred: Deferred[Any], request: Message) -> Sink:
    """Return a callback that fires a Deferred with the response or the RequestError.

    GenericError becomes RefusedError or a subclass, such as one of the request's ``ERRORS``.
    """
    errors, expected = request.ERRORS, request.RESPONSE or Message

    def sink(number: int, received: Message | RequestError) -> None:
        if type(received) is GenericError:
            deferred.errback(exception_for(received, errors))
        elif isinstance(received, expected):
            deferred.callback(received)
        elif isinstance(received, Message):
            text = f"the handler responded with {type(received).__name__} instead of {expected.__name__}"
            deferred.errback(InternalError(ErrorCode.INTERNAL_ERROR, text))
        else:
            deferred.errback(received)

    return sink


def _deliver(sink: Sink, number: int, result: Message | RequestError) -> None:
    try:
        sink(number, result)
    except Exception:  # noqa: BLE001 - a failing callback must not affect the responses that follow
        report_sink()


def report_sink() -> None:
    """Log the exception that a response callback has just raised."""
    _log.failure("a response callback failed")

"""Rate limit layer: a token bucket per link for incoming frames.

`hypercache.net.layers.costs` defines the cost of each frame. These frames are free:

- responses and errors, because this side requested them;
- link control: the handshake, Goodbye, WindowUpdate, StreamReset and keep-alives;
- Raft messages between members, because the cluster cannot serve clients without consensus.

There are two policies for frames over the limit.

*pause*: reading stops, and the frames already read wait in order until there are tokens. Nothing is lost, and TCP back pressure
slows the peer down. Raft messages, responses, errors, WindowUpdate and keep-alives overtake the waiting frames, because they are
not ordered relative to requests. Goodbye and StreamReset are free but keep their position, or the peer's last requests would be
lost.

*reject*: the frame is rejected with a retry-after delay.
"""

from collections import deque
from math import isfinite
from typing import TYPE_CHECKING, Any, Final

from zope.interface import implementer

from hypercache.errors import ConfigurationError, WireError
from hypercache.interfaces import IFrameLayerFactory
from hypercache.limits import RATE_BURST_COUNT
from hypercache.net.layers.costs import cost_table
from hypercache.net.layers.stack import FrameLayer, RefusedFrame
from hypercache.token_bucket import NANOSECONDS, TokenBucket
from hypercache.wire.codes import ErrorCode
from hypercache.wire.extension import REPLY
from hypercache.wire.messages import SCHEMA

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.net.layers.costs import Costs, CostTable
    from hypercache.net.layers.stack import LinkView
    from hypercache.wire.schema import Schema

ORDER: Final = 90
PAUSE: Final = "pause"
REJECT: Final = "reject"

_NANOSECONDS_PER_MS: Final = 1_000_000
_RETRY_AFTER_MAX_MS: Final = (1 << 32) - 1


@implementer(IFrameLayerFactory)
class RateFactory:
    """Creates the rate limit layer for each link.

    ``costs`` are entries for `cost_table`. ``count`` is called with the number of delayed or rejected frames. Raises
    ConfigurationError, naming the entry, for an invalid rate or cost.
    """

    name = "rate"
    order = ORDER
    capability = 0
    base_peers = True

    def __init__(
        self,
        per_second: float,
        *,
        count: Callable[[int], None],
        burst: int = RATE_BURST_COUNT,
        policy: str = PAUSE,
        costs: Iterable[str] = (),
        schema: Schema = SCHEMA,
    ) -> None:
        if not isfinite(per_second) or per_second <= 0:
            raise ConfigurationError(f"rate.per_second = {per_second} is not a valid rate")
        if policy not in (PAUSE, REJECT):
            raise ConfigurationError(f"rate.policy = {policy!r}: must be one of {PAUSE}, {REJECT}")
        self._per_second = per_second
        self._burst = burst
        self._table = cost_table(costs, schema, burst)
        self._layer_class: type[PausingLayer | RejectingLayer] = PausingLayer if policy == PAUSE else RejectingLayer
        self._count = count

    def layer(self, link: LinkView) -> PausingLayer | RejectingLayer:
        """Return the layer for a link, with a full bucket."""
        return self._layer_class(link, TokenBucket(self._per_second, self._burst, link.clock.seconds()), self._table, self._count)


class _RateLayer(FrameLayer):
    """Base of both policies. If the bucket covers a whole read, its frames pass without per-frame checks."""

    def __init__(self, link: LinkView, bucket: TokenBucket, table: CostTable, count: Callable[[int], None]) -> None:
        self._link = link
        self._bucket = bucket
        self._reply = REPLY if link.extended else 0
        self._member, self._non_member = (
            (table.member, table.non_member) if link.extended else (table.base_member, table.base_non_member)
        )
        self._count = count

    def receive(self, frames: list[Any]) -> None:
        """Pass up the frames that are within the limit."""
        costs = self._costs()
        tokens, reply = costs.tokens, self._reply
        total = 0
        for frame in frames:
            # Frames that a lower layer rejected are free.
            if frame.__class__ is tuple:
                payload = frame[1]
                if not (reply and payload and payload[0] & reply):
                    total += tokens[frame[0]]
        self._bucket.refill(self._link.clock.seconds())
        if self._bucket.take(total):
            self.above.receive(frames)
        else:
            self._limit(frames, costs)

    def _costs(self) -> Costs:
        return self._member if self._link.is_member() else self._non_member

    def _limit(self, frames: list[Any], costs: Costs) -> None:
        """Apply the policy to a read that costs more than the available tokens."""
        raise NotImplementedError

    def _is_response(self, frame: tuple[int, bytes]) -> bool:
        return bool(self._reply and frame[1] and frame[1][0] & self._reply)

    def _cost(self, frame: Any, costs: Costs) -> int:
        return costs.tokens[frame[0]] if frame.__class__ is tuple and not self._is_response(frame) else 0


class PausingLayer(_RateLayer):
    """Delays frames and pauses reading until there are enough tokens."""

    def __init__(self, link: LinkView, bucket: TokenBucket, table: CostTable, count: Callable[[int], None]) -> None:
        super().__init__(link, bucket, table, count)
        self._waiting: deque[Any] = deque()
        self._timer: Any = None
        self._closed = False

    def receive(self, frames: list[Any]) -> None:
        """Pass up the frames that are within the limit. Frames read during a pause join the queue."""
        if not self._waiting:
            super().receive(frames)
            return
        ahead = self._queue(frames, self._costs())
        if ahead:
            self.above.receive(ahead)

    def close(self) -> None:
        """Drop the delayed frames and cancel the timer."""
        self._closed = True
        self._waiting.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _limit(self, frames: list[Any], costs: Costs) -> None:
        paid = 0
        while self._bucket.take(self._cost(frames[paid], costs)):
            paid += 1
        ahead = frames[:paid] + self._queue(frames[paid:], costs)
        self._link.pause()
        self._schedule(costs)
        if ahead:
            self.above.receive(ahead)

    def _queue(self, frames: list[Any], costs: Costs) -> list[Any]:
        """Queue frames, and return those that may overtake the queue."""
        ahead: list[Any] = []
        before = len(self._waiting)
        for frame in frames:
            overtakes = frame.__class__ is tuple and (frame[0] in costs.overtaking or self._is_response(frame))
            (ahead if overtakes else self._waiting).append(frame)
        self._count(len(self._waiting) - before)
        return ahead

    def _schedule(self, costs: Costs) -> None:
        if self._waiting and not self._closed:
            delay = self._bucket.wait(self._cost(self._waiting[0], costs)) / NANOSECONDS
            self._timer = self._link.clock.callLater(delay, self._release)

    def _release(self) -> None:
        """Pass up the queued frames for which there are now tokens."""
        self._timer = None
        costs, waiting = self._costs(), self._waiting
        self._bucket.refill(self._link.clock.seconds())
        ready = []
        while waiting and self._bucket.take(self._cost(waiting[0], costs)):
            ready.append(waiting.popleft())
        self._schedule(costs)
        try:
            if ready:
                self.above.receive(ready)
        except WireError as error:
            self._link.fail(error)
        finally:
            if not waiting and not self._closed:
                self._link.resume()


class RejectingLayer(_RateLayer):
    """Rejects frames for which there are not enough tokens."""

    def _limit(self, frames: list[Any], costs: Costs) -> None:
        bucket = self._bucket
        result: list[Any] = []
        refused = 0
        for frame in frames:
            cost = self._cost(frame, costs)
            if bucket.take(cost):
                result.append(frame)
                continue
            refused += 1
            retry_after_ms = min(-(-bucket.wait(cost) // _NANOSECONDS_PER_MS), _RETRY_AFTER_MAX_MS)
            result.append(RefusedFrame(frame, ErrorCode.RATE_LIMITED, "the rate limit of this link is exceeded", retry_after_ms))
        self._count(refused)
        self.above.receive(result)

"""How a worker's commands and invalidations reach the other workers, through the supervisor."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import ensureDeferred

from hypercache.errors import DeadlineError, RequestError
from hypercache.roles.workers._limits import WORKER_INVALIDATIONS_MAX_BYTES, WORKER_RELAY_SECONDS
from hypercache.roles.workers.connections import worker_of

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.pubsub.tracking import Tracking
    from hypercache.roles.workers.channel import Channel

    Done = Callable[[list[bytes], str], None]


class Others:
    """Runs commands on the other workers (`hypercache.resp.contracts.OtherWorkers`)."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    def run(self, request: list[bytes], done: Done) -> None:
        """Run a command on the other workers."""
        ensureDeferred(self._relay("run", done, [], request=request))

    def configure(self, arguments: list[bytes], done: Done) -> None:
        """Apply the arguments of CONFIG SET to all processes, including future ones."""
        ensureDeferred(self._relay("configure", done, [], arguments=arguments))

    def reset_stats(self, done: Done) -> None:
        """Run CONFIG RESETSTAT on the other workers and on the proxy's totals."""
        ensureDeferred(self._relay("reset_stats", done, []))

    def has_client(self, client_id: int, done: Callable[[bool, str], None]) -> None:
        """Find out whether a client of another worker is connected."""
        ensureDeferred(self._relay("has_client", done, False, client_id=client_id))

    async def _relay(self, topic: str, done: Callable[[Any, str], None], default: object, **arguments: Any) -> None:
        try:
            result, failure = await self._channel.request(topic, WORKER_RELAY_SECONDS, **arguments)
        except RequestError as error:
            result, failure = default, f"the proxy's supervisor: {error}"
        done(result, failure)


class _Batch:
    """The invalidations for the clients of one worker."""

    def __init__(self) -> None:
        self.messages: dict[int, list[Sequence[bytes] | None]] = {}  # by client id
        self.senders: dict[Tracking, None] = {}
        self.size = 0


class Redirects:
    """Sends invalidations to redirect targets on other workers (`hypercache.resp.pubsub.tracking.RemoteTargets`).

    One batch per worker is in flight. If the next exceeds `WORKER_INVALIDATIONS_MAX_BYTES`, its targets are disconnected.
    """

    def __init__(self, number: int, count: int, channel: Channel, clock: IReactorTime) -> None:
        self._others = frozenset(range(1, count + 1)) - {number}
        self._channel = channel
        self._clock = clock
        self._queued: dict[int, _Batch] = {}
        self._sending: set[int] = set()

    def is_remote(self, client_id: int) -> bool:
        """Return whether a client id belongs to another worker."""
        return client_id > 0 and worker_of(client_id) in self._others

    def send(self, tracking: Tracking, keys: Sequence[bytes] | None) -> None:
        """Queue an invalidation for a client's redirect target."""
        worker = worker_of(tracking.redirect)
        batch = self._queued.get(worker) or self._queued.setdefault(worker, _Batch())
        batch.senders[tracking] = None
        batch.messages.setdefault(tracking.redirect, []).append(keys)
        batch.size += 1 + sum(map(len, keys or ()))
        if batch.size > WORKER_INVALIDATIONS_MAX_BYTES:
            batch.messages, batch.size = {client_id: [()] for client_id in batch.messages}, 0
        if worker not in self._sending:
            self._sending.add(worker)
            self._clock.callLater(0, lambda: ensureDeferred(self._send_batches(worker)))

    async def _send_batches(self, worker: int) -> None:
        while (batch := self._queued.pop(worker, None)) is not None:
            try:
                gone = await self._channel.request("invalidate", WORKER_RELAY_SECONDS, worker=worker, messages=batch.messages)
            except DeadlineError:
                # The batch is still on its way.
                continue
            except RequestError:
                gone = list(batch.messages)
            for tracking in batch.senders:
                if tracking.redirect in gone:
                    tracking.lose_target()
        self._sending.discard(worker)

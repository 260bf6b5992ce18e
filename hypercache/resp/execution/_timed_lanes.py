"""Wakes the lanes of wait queues that the passing of time can serve, such as those of XREADGROUP with CLAIM."""

from typing import TYPE_CHECKING, Final

from hypercache.resp.execution._limits import BLOCKED_SLICE_SECONDS
from hypercache.resp.execution.remote_blocking import kind_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.context import ServerContext
    from hypercache.resp.execution.blocking import Place
    from hypercache.resp.execution.wait_queue import Lane
    from hypercache.resp.execution.waiters import BlockedClient

_POLL_SECONDS: Final = 0.1
"""The time from one wake-up of a lane to its next check. A lane whose key is on another node is woken this often."""


def _is_timed(client: BlockedClient) -> bool:
    ready_at = client.blocks.ready_at
    return ready_at is not None and ready_at(None, client.group, 0) is not None


class TimedLanes:
    """Keeps one timer for each lane whose command declares `Blocks.ready_at`, until the lane is empty."""

    def __init__(
        self, server: ServerContext, clock: IReactorTime, is_local: Callable[[Place], bool], wake: Callable[[Place, Lane], None]
    ) -> None:
        self._server = server
        self._clock = clock
        self._is_local = is_local
        self._wake = wake
        self._lanes: set[Lane] = set()

    def add(self, store_key: Place, lane: Lane, client: BlockedClient) -> None:
        """Start the timer of a client's lane, if it needs one and has none."""
        if lane not in self._lanes and _is_timed(client):
            self._lanes.add(lane)
            self._clock.callLater(0 if self._is_local(store_key) else _POLL_SECONDS, self._check, store_key, lane, client)

    def is_due(self, store_key: Place, client: BlockedClient) -> bool:
        """Return whether enough time has passed for a client to get something from a local key."""
        return _is_timed(client) and self._seconds_left(store_key, client) <= 0

    def _seconds_left(self, store_key: Place, client: BlockedClient) -> float:
        ready_at, (store, key), now_ms = client.blocks.ready_at, store_key, self._server.keyspace.now_ms
        assert ready_at is not None, "only timed clients come here"
        when_ms = ready_at(store.peek(key) if kind_of(store, key) == client.kind else None, client.group, now_ms)
        return ((when_ms or now_ms) - now_ms) / 1000

    def _check(self, store_key: Place, lane: Lane, client: BlockedClient) -> None:
        if not (lane.waiting or lane.serving):
            self._lanes.remove(lane)
            return
        server, seconds = self._server, _POLL_SECONDS
        if not server.scheduler.suspended:
            server.keyspace.advance(server.microseconds() // 1000)
            left = self._seconds_left(store_key, client) if self._is_local(store_key) else 0
            if left > 0:
                # A write, such as XCLAIM with IDLE, may bring the time forward.
                seconds = min(left, BLOCKED_SLICE_SECONDS)
            elif lane.waiting:
                self._wake(store_key, lane)
        self._clock.callLater(seconds, self._check, store_key, lane, client)

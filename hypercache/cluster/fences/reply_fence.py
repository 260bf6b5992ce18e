"""Keeps a node from acknowledging writes that a failover has discarded while they ran (consistency.md, rule 6).

`ViewMonitor` guards the start of commands. This fence guards the replies of commands on ``async`` stores
that were in progress during a stall or a long script. They are confirmed in three steps:

1. After a stall, the replicas acknowledge the changes.
2. The node reads the Raft log linearizably.
3. The replies are sent unless the node was marked down since the commands began. Otherwise their outcome is unknown.

The order matters. A replica that knows of a failover acknowledges writes but discards them. The later read proves that none knew.
"""

from typing import TYPE_CHECKING, Final

from twisted.internet.defer import CancelledError, Deferred, ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from hypercache.cluster._limits import REPLY_ACKS_SECONDS, STALL_CONFIRM_RETRY_SECONDS, STALL_CONFIRM_SECONDS
from hypercache.errors import HyperCacheError
from hypercache.levels import RAFT, level_of
from hypercache.limits import BUSY_TIMEOUT_SECONDS, REPLY_DELAY_MS
from hypercache.serving import Event
from hypercache.serving.reasons import CUT_OFF

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.links.busy_connections import BusyConnections
    from hypercache.cluster.serving.view_monitor import Log, ViewMonitor
    from hypercache.replication.ring_view import RingView
    from hypercache.resp.session import Session

_log = Logger()
_POLL_SECONDS: Final = 0.005


class ReplyFence:
    """Confirms replies after a stall or a long script (`hypercache.resp.contracts.ReplyFence`).

    Args:
        watch_acks: sends all changes so far, and returns a function that tells whether the replicas have them.
        wall: returns Unix seconds.
    """

    def __init__(
        self,
        log: Log,
        ring: RingView,
        stalls: ViewMonitor,
        busy: BusyConnections,
        *,
        watch_acks: Callable[[], Callable[[], bool]],
        clock: IReactorTime,
        wall: Callable[[], float],
    ) -> None:
        self._log = log
        self._ring = ring
        self._stalls = stalls
        self._serving = stalls.serving
        self._busy = busy
        self._watch_acks = watch_acks
        self._clock = clock
        self._wall = wall
        # The replies for the next confirmation: when their commands began, and the callback.
        self._waiting: list[tuple[float, Callable[[bool], None]]] = []
        self._task: Deferred[None] | None = None

    @property
    def is_confirming(self) -> bool:
        """Whether replies are waiting."""
        return self._task is not None

    def script_ended(self, seconds: float) -> None:
        """Note the end of a script that was suspended for ``seconds``. Its writes were not replicated meanwhile."""
        if seconds > self._stalls.seconds:
            self._serving.record(Event.LONG_SCRIPT_ENDED, self._clock.seconds())

    def is_in_doubt(self, session: Session, since_ms: int) -> bool:
        """Return whether the replies to commands that began at a time, in Unix milliseconds, must be confirmed."""
        if (level_of(session.store) == RAFT and session.selected_ms < since_ms) or not self._ring.view.other_nodes():
            return False
        since = self._clock_time(since_ms)
        interrupted_at = max(self._stalls.stalled_at, self._serving.last(Event.LONG_SCRIPT_ENDED))
        # A node that was cut off before has run no data command.
        return since <= self._serving.since(CUT_OFF) and interrupted_at > since + REPLY_DELAY_MS / 1000

    def confirm(self, since_ms: int, done: Callable[[bool], None]) -> None:
        """Call ``done`` later, with whether the replies to commands that began at a time may be sent."""
        # Sending the changes may take long too.
        self._busy.refill()
        self._waiting.append((self._clock_time(since_ms), done))
        if self._task is None:
            self._task = ensureDeferred(self._confirm_all())
            self._task.addErrback(lambda failure: failure.trap(CancelledError))

    def stop(self) -> None:
        """Cancel the confirmation that is under way. Its replies are never sent."""
        if self._task is not None:
            self._task.cancel()

    def _clock_time(self, unix_ms: int) -> float:
        now: float = self._clock.seconds()
        return now - (self._wall() - unix_ms / 1000)

    async def _confirm_all(self) -> None:
        try:
            # The caller is in the middle of a command.
            await deferLater(self._clock, 0)
            while self._waiting:
                waiting, self._waiting = self._waiting, []
                if self._stalls.stalled_at > min(since for since, _ in waiting):
                    await self._wait_for_acks()
                is_current = await self._read()
                for since, done in waiting:
                    try:
                        done(is_current and self._serving.last(Event.REPLACED) < since)
                    except Exception:  # noqa: BLE001 - one connection's error must not leave the others without replies
                        _log.failure("sending confirmed replies failed")
        finally:
            self._task = None

    async def _wait_for_acks(self) -> None:
        """Wait for the replicas, but only until a failover that the stall has started would be committed."""
        began, are_acknowledged = self._clock.seconds(), self._watch_acks()
        while not are_acknowledged() and not self._has_waited(began, REPLY_ACKS_SECONDS):
            await deferLater(self._clock, _POLL_SECONDS)

    async def _read(self) -> bool:
        """Read the Raft log. Return False if that is not possible, because there is no leader."""
        began = self._clock.seconds()
        while not self._has_waited(began, STALL_CONFIRM_SECONDS + self._busy.grace_period()):
            try:
                await self._log.read()
            except HyperCacheError:
                await deferLater(self._clock, STALL_CONFIRM_RETRY_SECONDS)
            else:
                return True
        return False

    def _has_waited(self, began: float, seconds: float) -> bool:
        """Return whether this node has run for ``seconds`` since a time. A further stall restarts the wait, within a limit."""
        now: float = self._clock.seconds()
        return now >= min(max(began, self._stalls.stalled_at), began + BUSY_TIMEOUT_SECONDS) + seconds

"""Linearizable reads: each obtains a read index and waits until it is applied locally (dissertation, section 6.4)."""

from collections import deque
from typing import TYPE_CHECKING

import msgspec
from twisted.internet.defer import Deferred, fail

from hypercache.errors import BusyError, NotLeaderError
from hypercache.limits import RAFT_READS_MAX_COUNT
from hypercache.raft.sessions import sequence_of

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.raft import Raft, ReadState


class _PendingRead(msgspec.Struct):
    """A pending read and its deadline in ticks."""

    ready: Deferred[None]
    deadline: int


class Reads:
    """The pending reads of a node.

    Reads that arrive during a ReadIndex round share the next one. ``boot`` prevents a response to an earlier boot from confirming a
    read. A read times out after ``timeout`` ticks, and a round is considered lost after ``resend`` ticks.
    """

    def __init__(self, raft: Raft, boot: int, *, timeout: int, resend: int) -> None:
        self._raft = raft
        self._timeout = timeout
        self._resend = resend
        self._ticks = 0
        self._contexts = sequence_of(boot, 0)
        self._count = 0
        # The round in flight: its context (0 if none), the tick at which it is considered lost, and its reads.
        self._round = 0
        self._lost = 0
        self._requested: list[_PendingRead] = []
        self._gathered: list[_PendingRead] = []
        # A round was refused. An immediate retry would be refused too, so wait for the next tick.
        self._refused = False
        # Reads whose index is known but not applied yet.
        self._indexed: deque[tuple[int, list[_PendingRead]]] = deque()

    def read(self) -> Deferred[None]:
        """Wait until the local state machine may be read. The Deferred may fail with BusyError or NotLeaderError."""
        if self._count >= RAFT_READS_MAX_COUNT:
            return fail(BusyError("too many reads are pending"))
        waiting = _PendingRead(Deferred(), self._ticks + self._timeout)
        self._gathered.append(waiting)
        self._count += 1
        return waiting.ready

    @property
    def wanted(self) -> bool:
        """Whether a round should begin."""
        return bool(self._gathered) and not self._round and not self._refused

    def begin(self) -> None:
        """Start a round for all queued reads, if there is a leader."""
        self._contexts += 1
        try:
            self._raft.read_index(self._contexts)
        except NotLeaderError, BusyError:
            return
        self._round = self._contexts
        self._lost = self._ticks + self._resend
        self._requested, self._gathered = self._gathered, []

    def indexed(self, states: Iterable[ReadState]) -> None:
        """Handle the results of rounds."""
        for state in states:
            if state.context != self._round:
                continue
            if state.index:
                self._indexed.append((state.index, self._requested))
                self._requested = []
            else:
                self._refused = True
            self._resend_reads()

    def applied(self, index: int) -> None:
        """Release the reads whose index has been applied."""
        indexed = self._indexed
        while indexed and indexed[0][0] <= index:
            waiting = indexed.popleft()[1]
            self._count -= len(waiting)
            for each in waiting:
                each.ready.callback(None)

    def tick(self) -> None:
        """Advance by one tick: retry a lost round, and fail the reads that timed out."""
        self._ticks += 1
        self._refused = False
        if self._round and self._lost <= self._ticks:
            self._resend_reads()
        if self._gathered and self._gathered[0].deadline <= self._ticks:
            expired = [each for each in self._gathered if each.deadline <= self._ticks]
            self._gathered = self._gathered[len(expired) :]
            self._give_up(expired)
        if self._indexed and self._indexed[0][1][0].deadline <= self._ticks:
            self._give_up(self._indexed.popleft()[1])

    def leader_changed(self) -> None:
        """Retry the current round with the new leader."""
        self._refused = False
        if self._round:
            self._resend_reads()

    def stop(self) -> None:
        """Fail all pending reads."""
        self._resend_reads()
        expired, self._gathered = self._gathered, []
        self._give_up(expired)
        while self._indexed:
            self._give_up(self._indexed.popleft()[1])

    def _resend_reads(self) -> None:
        self._round = 0
        self._gathered = self._requested + self._gathered
        self._requested = []

    def _give_up(self, expired: list[_PendingRead]) -> None:
        self._count -= len(expired)
        for each in expired:
            each.ready.errback(NotLeaderError(0))

"""This node's part in the failover records of the cluster state (`hypercache.cluster_state.failovers`).

`hypercache.replication.sync.failover.Failover` knows only the failovers that this boot took part in. The records cover the others.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Literal

from hypercache.cluster_state.commands import ConfirmFailover
from hypercache.cluster_state.failovers import is_undecided, may_serve
from hypercache.cluster_state.state import ControlState
from hypercache.listeners import Listeners
from hypercache.replication.sync.failover import Outcome

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster_state.state import FailoverRecord, LogPosition, PastFailover
    from hypercache.replication._local_log import LocalLog
    from hypercache.replication.sync.failover import Failover

    # The position up to which the log is durable; False if it is not, and None until that is known.
    _SyncResult = LogPosition | Literal[False] | None


class RecordedFailovers:
    """Reads the records, and reports to them. ``boot`` is this node's, and ``state`` returns the applied cluster state."""

    def __init__(
        self,
        own_id: int,
        boot: int,
        failover: Failover,
        state: Callable[[], ControlState],
        log: LocalLog | None,
        *,
        clock: IReactorTime,
    ) -> None:
        self.report_due: Listeners[[]] = Listeners()  # notified when `next_report` may have a new result
        self._own_id = own_id
        self._boot = boot
        self._failover = failover
        self._state = state
        self._log = log
        self._clock = clock
        # By failed member, the result of a sync of the log that began in the ring version `_synced_in`.
        self._synced: dict[int, _SyncResult] = {}
        self._synced_in = 0
        failover.finished.append(lambda node_id, in_sync: self._report_soon())

    @property
    def records(self) -> Mapping[int, FailoverRecord]:
        """The records by failed member."""
        return self._state().failovers

    @property
    def past(self) -> Mapping[int, PastFailover]:
        """By failed node, the failovers whose records have ended."""
        return self._state().past_failovers

    @property
    def cache_nodes(self) -> int:
        """The number of cache nodes in the cluster."""
        return sum(member.may_vote for member in self._state().members.values())

    def outcomes(self, sender: int, replicas: int) -> dict[int, Outcome]:
        """Return, by failed node, what the state says about its writes that a member sends to a store with this many replicas."""
        state = self._state()
        found = {each.node_id: Outcome.IN_SYNC for each in self.past.values() if each.covers(sender, replicas)}
        for record in self.records.values():
            if record.covers(replicas):
                found[record.node_id] = Outcome.IN_SYNC
            elif is_undecided(state, record) and (self._own_id not in record.awaited or record.node_id in self._failover.failed):
                found[record.node_id] = Outcome.PENDING
        return found

    def has_failed(self) -> bool:
        """Return True if there is a record of this node."""
        return self._own_id in self.records

    def has_log(self) -> bool:
        """Return True if the log has all that this node has confirmed. A new log, or an older copy of it, does not."""
        confirmed = [position for record in self.records.values() for node, position in record.logged if node == self._own_id]
        ends = self._log_ends()
        return bool(confirmed) and all(any(end.includes(position) for end in ends) for position in confirmed)

    def holds_back(self, node_id: int) -> bool:
        """Return True if this node must get in sync from its log before it exchanges data with a failed member.

        Only a primary that is in sync discards stale writes. The leader keeps the member down meanwhile.
        """
        state = self._state()
        record, own = state.failovers.get(node_id), state.members.get(self._own_id)
        if record is None or own is None or may_serve(state, node_id):
            return False
        if own.boot != self._boot:
            # The replayed log may end before the confirmations.
            return len(self._log_ends()) > 1
        return not own.may_be_primary and record.is_agreed and own.node_id in dict(record.logged) and self.has_log()

    def next_report(self) -> ConfirmFailover | None:
        """Return a report that the records lack from this node, which must be in sync."""
        own = self._own_id
        for node_id, record in sorted(self.records.items()):
            outcome, is_awaited = self._failover.outcome_of(node_id, record.version), own in record.awaited
            if is_awaited and outcome is Outcome.UNKNOWN and is_undecided(self._state(), record):
                return ConfirmFailover(node_id, record.version, own, self._boot, declines=True)
            if is_awaited and outcome is not Outcome.IN_SYNC:
                continue
            if is_awaited or (record.is_agreed and own not in dict(record.logged)):
                logged = self._sync_log(node_id)
                if logged or (is_awaited and logged is not None):
                    return ConfirmFailover(node_id, record.version, own, self._boot, logged or None)
        return None

    def _log_ends(self) -> Sequence[LogPosition]:
        return () if self._log is None else self._log.log_ends()

    def _sync_log(self, node_id: int) -> _SyncResult:
        """Make a failed member's history durable here, unless that has begun."""
        if self._log is None or not self._log_ends():
            return False
        version = self._state().ring_version
        if version != self._synced_in:
            self._synced, self._synced_in = {}, version
        if node_id not in self._synced:
            self._synced[node_id] = None
            self._log.sync(partial(self._on_synced, self._synced, node_id))
        return self._synced[node_id]

    def _on_synced(self, results: dict[int, _SyncResult], node_id: int, is_durable: bool) -> None:
        results[node_id] = is_durable and self._log_ends()[-1]
        self._report_soon()

    def _report_soon(self) -> None:
        self._clock.callLater(0, self.report_due)

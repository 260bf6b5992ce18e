"""A primary of the standby. It applies its part of each unit at once, and acknowledges it when it is committed."""

from collections import deque
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, succeed

from hypercache._tasks import Task, scheduler_of
from hypercache.changes import apply
from hypercache.changes._large_values import LargeValues
from hypercache.changes.message_builder import FLUSH_COMMAND
from hypercache.changes.record_batches import count_in_batch
from hypercache.changes.stamps import ttl_of
from hypercache.changes.unit_applier import apply_unit, check_unit
from hypercache.changes.units import Part as Change
from hypercache.cluster_state.remotes import covers, hold_reason, store_identity
from hypercache.cluster_state.state import Role
from hypercache.errors import RemoteError
from hypercache.remote._limits import REMOTE_REPLICAS_SECONDS
from hypercache.remote.channel import NO_MEMORY
from hypercache.remote.local_cluster import require_pair
from hypercache.remote.messages import Finding, Receipt, stamp_bytes
from hypercache.remote.standby.findings import answer_query, note_conflicts
from hypercache.resp.remotes import FULL, HELD
from hypercache.wire import Extension, More, Operation
from hypercache.wire.messages import DONE, ReplicateData

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hypercache.cluster_state.state import Remote
    from hypercache.external_replicas.outbound.feed import Scripts
    from hypercache.remote.local_cluster import LocalCluster
    from hypercache.remote.messages import Part, Section, Unit
    from hypercache.replication.service import Replication
    from hypercache.store import Store

_VIEW_CHECK_SECONDS: Final = 0.02
"""A primary that must confirm its view checks this often whether it has."""

_UNSERVED: Final = "slots of the standby are being handed over or flushed"
_OUT_OF_MEMORY: Final = "the standby is out of memory; raise its memory.maxmemory, or add nodes to it"


def accepting_remote(cluster: LocalCluster, unit: Unit) -> Remote:
    """Return the remote that a unit is from. Raises RemoteError unless this node may apply it."""
    if not cluster.is_current:
        raise RemoteError("a node of the standby is not in sync with its cluster")
    state = cluster.state()
    remote = require_pair(next((each for each in state.remotes.values() if each.pair_id == unit.pair_id), None), unit.pair_id)
    if remote.role is not Role.STANDBY or remote.epoch != unit.epoch:
        raise RemoteError("the roles of the clusters are changing")
    if reason := hold_reason(state, remote):
        raise RemoteError(reason, HELD)
    return remote


class Receiver:
    """Applies parts.

    A node that has stalled must confirm its view. Parts wait for that, as commands do. If they were refused, the source would send
    their values again, which may cause the next stall.

    Attributes:
        partial_ms: the latest `Unit.cut_ms` of a partial unit that was applied here.
    """

    def __init__(
        self,
        cluster: LocalCluster,
        replication: Replication,
        applier: apply.Applier,
        scripts: Scripts,
        *,
        skew_max_seconds: float,
        fits: Callable[[int], bool],
    ) -> None:
        self.partial_ms = 0
        self._cluster = cluster
        self._replication = replication
        self._applier = applier
        self._scripts = scripts
        self._fits = fits  # whether the process may allocate some bytes
        self._skew_max_ms = skew_max_seconds * 1000
        self._source = 0, 0, 0  # the pair, the epoch and `Remote.resumes`. Within those, the source's ring version only increases
        self._ring_version = 0  # the source's highest so far. A replaced primary has a lower one
        self._positions: dict[int, tuple[int, int]] = {}  # by source node: its session, and the last unit with a part for this node
        self._inherited: dict[str, int] = {}  # by store, its stamp before the first part in the standby's ring version
        cluster.ring.changed.subscribe(lambda old, new: self._inherited.clear())
        # With the time of arrival and the steps that decode large values. The senders' windows limit it.
        self._waiting: deque[tuple[Part, float, Iterator[None], Deferred[Any]]] = deque()
        self._task = Task(scheduler_of(cluster.clock), "standby", self._apply_waiting)

    def receive(self, part: Part) -> Deferred[Receipt]:
        """Apply a part. The Deferred fails with RemoteError."""
        turn: Deferred[Any] = Deferred()
        values = LargeValues(self._cluster.keyspace.free_later)
        changes = [(section, list(_changes_of(section, values))) for section in part.unit.sections]
        turn.addCallback(lambda _: self._apply(part, changes))
        self._waiting.append((part, self._cluster.clock.seconds(), self._within_budget(values), turn))
        if len(self._waiting) == 1:
            self._task.run_now()
        return turn

    def _within_budget(self, values: LargeValues) -> Iterator[None]:
        for size in values.steps() or ():
            if not self._fits(size):
                raise RemoteError(NO_MEMORY, FULL)
            yield

    def _apply_waiting(self) -> None:
        while self._waiting:
            part, arrived_at, steps, turn = self._waiting[0]
            try:
                is_decoded = self._task.exhaust(steps)
            except RemoteError as error:
                # The traceback refers to the values.
                turn.errback(error.with_traceback(None))
                self._waiting.popleft()
                continue
            if not is_decoded:
                self._task.schedule()
                return
            if self._scripts.suspended:
                self._scripts.after(self._task.run_now)
                return
            if any(map(self._is_unserved, part.unit.sections)) and self._may_wait(part.ring_version, arrived_at):
                self._task.schedule(_VIEW_CHECK_SECONDS)
                return
            turn.callback(None)
            self._waiting.popleft()

    def _is_unserved(self, section: Section) -> bool:
        placement = self._cluster.placement
        return bool(placement.unserved(section.store, placement.assigned(section.store)))

    def _may_wait(self, ring_version: int, since: float) -> bool:
        cluster = self._cluster
        is_overdue = cluster.clock.seconds() > since + REMOTE_REPLICAS_SECONDS
        return cluster.is_current and cluster.ring.view.version == ring_version and not is_overdue

    def _apply(self, part: Part, changes: list[tuple[Section, list[Change]]]) -> Deferred[Receipt]:
        unit, keyspace, now_ms = part.unit, self._cluster.keyspace, self._cluster.now_ms()
        keyspace.advance(now_ms)
        self._check(part)
        self._require(check_unit(self._applier, [each for _, some in changes for each in some], now_ms, is_from_source=True))
        findings = [self._apply_section(section, some, unit) for section, some in changes]
        if unit.is_partial:
            self.partial_ms = max(self.partial_ms, unit.cut_ms)
        self._replication.changes.dispatch_if_changed()
        if any(map(self._has_hidden_records, unit.sections)):
            # The part has brought that flush itself. Its changes are sent again with the query, which does no harm.
            raise RemoteError(_UNSERVED)
        self._positions[unit.node_id] = unit.session, unit.number
        receipt = Receipt(findings=findings)
        return self._when_committed().addCallback(lambda _: receipt) if unit.sections else succeed(receipt)

    def _check(self, part: Part) -> None:
        cluster, unit, state = self._cluster, part.unit, self._cluster.state()
        remote = accepting_remote(cluster, unit)
        if unit.cut_ms > cluster.now_ms() + self._skew_max_ms:
            # It may delete keys that have expired early. The source would notice the skew only in the receipt.
            raise RemoteError("the source's clock is ahead of the standby's by more than replication.clock_skew_max")
        source = unit.pair_id, unit.epoch, remote.resumes
        if source == self._source and unit.ring_version < self._ring_version:
            raise RemoteError("the source's ring is changing")
        if (source, unit.ring_version) != (self._source, self._ring_version):
            self._source, self._ring_version, self._positions = source, unit.ring_version, {}
        position = self._positions.get(unit.node_id, (0, 0))
        is_next = position == (unit.session, part.previous) if part.previous else position[0] < unit.session
        if not is_next or part.ring_version != cluster.ring.view.version:
            raise RemoteError("the standby's ring is changing")
        for each in unit.sections:
            if not covers(state, remote, each.store) or store_identity(state, each.store) != each.identity:
                raise RemoteError(f"the standby lacks the definition of store '{each.store}'")
            if self._has_hidden_records(each) or self._is_unserved(each):
                raise RemoteError(_UNSERVED)
            if cluster.placement.lacks_replicas(each.store):
                raise RemoteError("too few replicas of the standby are in sync")

    def _has_hidden_records(self, section: Section) -> bool:
        """Return True if a section has a query that would miss the records which have survived a lazy flush."""
        store = self._cluster.keyspace.stores.get(section.store)
        return section.query is not None and store is not None and store.settles

    def _require(self, response: object) -> None:
        if response is apply.FULL:
            raise RemoteError(_OUT_OF_MEMORY, FULL)
        if response is not DONE:
            raise RemoteError("the standby cannot apply a change; check that it has the source's plug-ins")

    def _apply_section(self, section: Section, changes: list[Change], unit: Unit) -> Finding:
        finding, store = Finding(section.store), self._cluster.keyspace.stores.get(section.store)
        if store is not None:
            floor, dropped = store.floor, self._latest_unknown_deletion(store)
            with store.relaying() as applied:
                response = apply_unit(self._applier, changes, store.now_ms)
            if store.floor != floor:
                self._replication.replicator.send_flush(store)
            if dropped and (old := [key for key in applied if 0 < store.table.stamp_of(key) <= dropped]):
                # The source may send a record again after it has discarded the key's deletion.
                self._replication.replicator.overwrite(store.name, old)
            self._require(response)
            if len(applied) < sum(map(count_in_batch, section.batches)) + len(section.large):
                note_conflicts(store, section, applied, finding)
            finding.floor = stamp_bytes(store.floor) if store.floor else b""
        if section.query is not None:
            answer_query(store, section.query, unit.cut_ms, finding)
        return finding

    def _latest_unknown_deletion(self, store: Store) -> int:
        """Return the stamp up to which a replica may have tombstones that this node has dropped, or has missed."""
        return 0 if store.alone else max(store.latest_dropped_tombstone, self._inherited.setdefault(store.name, store.stamp))

    def _when_committed(self) -> Deferred[None]:
        """Fire when this node's changes so far are committed. Until then a takeover can discard them."""
        result: Deferred[None] = Deferred()
        eviction = self._replication.replicator.remote_eviction
        refusals = eviction.refusals

        def on_commit(is_committed: bool) -> None:
            if is_committed:
                result.callback(None)
            elif eviction.refusals != refusals:
                result.errback(RemoteError(_OUT_OF_MEMORY, FULL))
            else:
                result.errback(RemoteError("a replica at the standby does not acknowledge"))

        self._replication.committer.after_commit(on_commit)
        return result


def _changes_of(section: Section, values: LargeValues) -> Iterator[Change]:
    """Yield a section's records as the changes of a member's unit."""
    name = section.store
    if section.floor:
        yield Change(ReplicateData(Operation.APPLY, 0, name, b"", FLUSH_COMMAND), Extension(stamp=int.from_bytes(section.floor)))
    for batch in section.batches:
        yield Change(ReplicateData(Operation.RECORDS, 0, name, b"", batch), Extension())
    for each in section.large:
        stamp = int.from_bytes(each.stamp)
        ttl = ttl_of(each.deadline, stamp)
        if each.base:
            extension = Extension(stamp=stamp, more=More(follows=int.from_bytes(each.base)))
            yield Change(ReplicateData(Operation.APPLY, ttl, name, each.key, each.data), extension)
        else:
            operation, value = (Operation.SET_TYPED, values.add(each.data)) if each.is_typed else (Operation.SET, each.data)
            yield Change(ReplicateData(operation, ttl, name, each.key, value), Extension(stamp=stamp))

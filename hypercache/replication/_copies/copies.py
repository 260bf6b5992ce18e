"""Keeps the histories of this node's copies up to date: it passes the node's events to the rule (docs/internals/copies.md).

A node gets in sync by attaching its copies. Its report of that counts only in the ring version that it names.
"""

from functools import reduce
from operator import or_
from typing import TYPE_CHECKING

from twisted.logger import Logger

from hypercache.cluster_state.old_logs import old_quorum
from hypercache.cluster_state.sharding import is_ring_store
from hypercache.listeners import Listeners
from hypercache.releases import COPY_HISTORIES_LEVEL
from hypercache.replication._copies.epochs import Epochs
from hypercache.replication._copies.placement import Placement
from hypercache.replication._copies.reports import Reports
from hypercache.replication._copies.rule import Copy, Role
from hypercache.replication._copies.saved import CopyFiles, save_tables
from hypercache.replication._copies.starting_data import StartingData
from hypercache.replication._copies.step_downs import StepDowns
from hypercache.replication._copies.store_copies import StoreCopies
from hypercache.replication._copies.table import OTHER_STORES, SlotCopies, encode
from hypercache.replication.sync._screening import is_replaceable
from hypercache.slots import ALL_SLOTS, without
from hypercache.store import DEFAULT_STORE

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster_state.state import ControlState
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.replication.sync.failover import Failover
    from hypercache.replication.sync.groups import SyncGroups
    from hypercache.replication.sync.handover import Handover
    from hypercache.replication.sync.job import SyncJob
    from hypercache.ring import View
    from hypercache.store import Store

_log = Logger()


class Copies:
    """The histories of this node's copies. All slot sets are bit sets (`hypercache.slots.slots_in`).

    Args:
        state: returns the applied cluster state.
        level: the feature level that the data directory records.

    Attributes:
        stores: the copies by store, or under `OTHER_STORES`. It is empty until the histories begin (`_begin`). The stores of a
            separate sync group share one entry while their copies are equal.
        is_settled: whether this node is in sync, and all its copies are attached; also true until the histories begin.
        began_empty: whether this boot has started without any data or history.
        changed: called after the copies or the ring have changed.
        elected: called with a store, the slots that this node begins to serve without an agreed history, and those of them of
            which no reachable copy had any history.
        half_replaced: called when this node has dropped keys before their primary's versions have arrived.
        unclean: called with a store and slots whose transactions may be torn, after an election or a merge was logged.
    """

    def __init__(
        self,
        anti_entropy: AntiEntropy,
        groups: SyncGroups,
        failover: Failover,
        *,
        state: Callable[[], ControlState],
        boot: int,
        level: int,
        clock: IReactorTime,
    ) -> None:
        self.stores: dict[str, StoreCopies] = {}
        self._sharing: dict[str, str] = {}  # by store, the other store whose entry it uses
        self._sharing_checked: tuple[object, ...] = ()
        self.is_settled = True
        self.began_empty = False
        self.changed: Listeners[[]] = Listeners()
        self.elected: Listeners[[str, int, int]] = Listeners()
        self.half_replaced: Listeners[[]] = Listeners()
        self.unclean: Listeners[[str, int]] = Listeners()
        self.reports = Reports(anti_entropy.replicator, self._encode, clock=clock)
        self.step_downs = StepDowns(failover.boot_of)
        self._anti_entropy = anti_entropy
        self._ring = ring = anti_entropy.replicator.ring
        self._groups = groups
        self._failover = failover
        self._state = state
        self._boot = boot
        self._is_former_self: Callable[[], bool] = bool
        self._startup = StartingData(anti_entropy.keyspace, level)
        self._committed = ring.view
        self._failing: dict[int, View] = {}  # `Failover.pending_views`
        self._agreed = 0  # the last epoch of the latest failover that has ended in agreement
        self._invalid: dict[SyncJob, int] = {}  # by running job, the slots whose comparison proves nothing
        self._logged: set[str] = set()  # the entries of `stores` with an election in the log, until this node serves all its slots
        self._published: tuple[object, ...] = ()
        self._encoded = b""
        self._is_refreshing = self._is_due = self._has_elected = False
        ring.changed.subscribe(lambda old, new: self.refresh())
        groups.changed.subscribe(self.refresh)
        groups.handed_over.subscribe(self._on_handed_over)
        failover.begun.subscribe(lambda node_id: self.refresh())
        # The groups begin to serve in their own callback.
        failover.finished.insert(0, self._on_failover)
        anti_entropy.completed.subscribe(self._on_compared)
        self.reports.received.subscribe(self._on_report)

    def load(self, files: CopyFiles, *, has_queue: bool) -> None:
        """Note the data that the stores have loaded. With ``has_queue``, the data comes from the storage tier's queue."""
        self._startup.load(files, has_queue=has_queue)

    def follow_raise(self, before: ControlState, after: ControlState) -> None:
        """Pass each change of the cluster state to `StartingData.follow_raise`, also in a replay."""
        self._startup.follow_raise(before, after, self._ring.view.own_id)

    def ignore_while(self, is_former_self: Callable[[], bool]) -> None:
        """Ignore the replayed states in which an earlier node with this id and boot number was in sync. Its data is gone."""
        self._is_former_self = is_former_self

    # Queries

    def replaced_by(self, node_id: int, store: Store) -> int:
        """Return the slots of a store in which this node must drop what a member lacks, because that is their primary."""
        report = self.reports.by_node.get(node_id)
        if self.is_settled or report is None or not is_replaceable(store):
            return 0
        return self.of(store.name).replaced_by(node_id, report.copies.of(store.name))

    def of(self, store: str) -> StoreCopies:
        """Return the copies of a store. `stores` must not be empty."""
        return self.stores[self.entry_of(store)]

    def entry_of(self, store: str) -> str:
        """Return the entry of `stores` that stands for a store."""
        return store if store in self.stores else self._sharing.get(store, OTHER_STORES)

    @property
    def listed(self) -> list[str]:
        """`OTHER_STORES`, and the stores that it does not stand for."""
        return [*self.stores, *self._sharing]

    def slots_with(self, store: str, version: int) -> int:
        """Return the slots of a store whose history here contains a ring version."""
        return self.of(store).table.where(lambda copy: version in copy.history) if self.stores else 0

    def has_failed(self) -> bool:
        """Return True if this node has been in sync, and has not caught up since."""
        own = self._state().members.get(self._ring.view.own_id)
        return own is not None and bool(own.synced_until)

    def copying(self, store: str) -> int:
        """Return the detached slots of a store that this node, while it is in sync, receives for a plan."""
        committed = self._ring.view
        if self.is_settled or committed.own_id not in committed.live:
            return 0
        copies = self.of(store)
        return without(copies.with_role(Role.DETACHED) & copies.placement.held, copies.placement.view.has(copies.placement.count))

    def is_unattached(self) -> bool:
        """Return True if this node may have writes that the primaries would discard."""
        return any(each.unattached for each in self.stores.values())

    def is_complete(self) -> bool:
        """Return True if this node serves all slots whose primary it is. Catch-up covers the others."""
        return bool(self.stores) and not any(each.unserved for each in self.stores.values())

    def unmet(self, group: str) -> int:
        """Return the slots that the stores of a sync group must compare with their primaries."""
        return reduce(or_, (each.unattached & each.placement.comparable for _, each in self._of_group(group)), 0)

    def unready(self, group: str, node_id: int) -> int:
        """Return the slots that it is too early to compare with a member, because that would not attach them."""
        report = self.reports.by_node.get(node_id)
        if not self.stores or report is None:
            return ALL_SLOTS
        found = 0
        for name, each in self._of_group(group):
            served = SlotCopies(report.copies.select(name, _is_primary)).where(_is_primary)
            found |= without(each.unattached & each.placement.comparable, served)
        return found

    def not_awaited(self, node_id: int, store: str, slots: int) -> int:
        """Return those of a store's slots in which a handover needs nothing from a member."""
        if node_id in self._failing:
            return 0
        report, handover = self.reports.by_node.get(node_id), self._groups.of(store).handover
        if report is None or report.is_settled or report.version < self._committed.version:
            return 0
        if not self.stores or self._is_failover_due(node_id) or (node_id in self.step_downs and handover.needs_response(node_id)):
            return 0
        others = [each.copies.of(store) for each in self.reports.reachable()]
        return self.of(store).not_awaited(report.copies.of(store), others, slots)

    def names_of(self, entry: str) -> list[str]:
        """Return the stores that an entry of `stores` stands for."""
        if entry:
            return [entry, *(name for name, shared in self._sharing.items() if shared == entry)]
        return [name for name in self._anti_entropy.store_names() if not self.entry_of(name)]

    def _of_group(self, group: str) -> list[tuple[str, StoreCopies]]:
        return [(name, each) for name, each in self.stores.items() if self._groups.of(name) is self._groups.of(group)]

    # Events

    def update(self, store: str, slots: int, change: Callable[[Copy], Copy]) -> None:
        """Change the copies of some slots of a store."""
        self._unshare(self.entry_of(store))
        self.of(store).update(slots, change)
        self.refresh(is_urgent=False)

    def close(self, store: str, slots: int, epoch: int) -> None:
        """Make the attached copies of some slots of a store replace every copy that has no write after an epoch."""
        epochs = Epochs.of(1, epoch)
        if self.stores and (slots := slots & self.of(store).table.where(lambda copy: copy.lacks_end_of(epochs))):
            self._split_off((store,))
            self.update(store, slots, lambda copy: copy.with_closed(epochs))

    def _on_failover(self, node_id: int, is_agreed: bool) -> None:
        view = self._failing.pop(node_id, None)
        if view is None:
            return
        self._agreed = max(self._agreed, view.version) if is_agreed else self._agreed
        for name, each in self.stores.items():
            before = Placement(view, name, each.placement.count)
            # It also ends the handovers that were waiting for that node.
            slots = before.served_by(node_id) | each.pending.get(node_id, 0)
            if is_agreed:
                each.failed_over(node_id, slots, without(slots, self._in_failover(name, each)), self._agreed)
            else:
                each.update(slots, Copy.detached)
        self.refresh()

    def _on_handed_over(self, handover: Handover, node_id: int, slots: int) -> None:
        for name, each in self.stores.items():
            if self._groups.of(name).handover is handover:
                each.settle(node_id, slots)

    def _on_compared(self, job: SyncJob) -> None:
        report, invalid = self.reports.by_node.get(job.node_id), self._invalid.pop(job, 0)
        if report is None or not job.slot_set:
            return
        slots, omitted = without(job.slot_set, invalid), set(self._anti_entropy.store_names()).difference(job.stores)
        self._split_off(report.copies.names)
        for name, each in self.stores.items():
            if omitted.isdisjoint(self.names_of(name)):
                excused = reduce(or_, (job.excused.get(store, 0) for store in self.names_of(name)), 0)
                each.compared(job.node_id, report.copies.of(name), without(slots, excused))
        self.refresh(is_urgent=False)

    def _on_report(self, node_id: int) -> None:
        if (report := self.reports.by_node.get(node_id)) is not None:
            self._split_off(report.copies.names)
            for name, each in self.stores.items():
                each.primary_reported(report.copies.select(name, _is_primary))
        self.refresh(is_urgent=False)
        self._groups.recheck()

    def _invalidate(self, slots: int) -> None:
        running = (job for jobs in self._anti_entropy.jobs.values() for job in jobs)
        self._invalid = {job: self._invalid.get(job, 0) | slots for job in running}

    # Following the ring

    def refresh(self, *, is_urgent: bool = True) -> None:
        """Bring the copies up to date with the cluster state and the handovers, and publish them if they have changed."""
        self._is_due = True
        if self._is_refreshing:
            return
        self._is_refreshing = True
        try:
            while self._is_due:
                self._is_due = False
                if not self._is_former_self() and (self.stores or self._begin()):
                    self._follow_ring()
                    self._serve()
                    self._publish(is_urgent=is_urgent)
        finally:
            self._is_refreshing = False

    def _begin(self) -> bool:
        """Begin the histories if the cluster has recorded this boot, and has the feature level. Return whether it has."""
        state, committed = self._state(), self._ring.view
        own = state.members.get(committed.own_id)
        if own is None or own.boot != self._boot or self._failover.boot_of(own.node_id) != self._boot:
            self._startup.save_empty_history(state)
            return False
        if state.feature_level < COPY_HISTORIES_LEVEL:
            # An old log is being replayed, in which an earlier node had this id and boot number.
            return False
        if old_quorum.stores(state):
            # The raise that marks them as unmerged is due.
            return False
        self._committed = committed
        self.step_downs.follow(committed)
        tables = self._startup.load_tables(state, own, committed.version)
        self.stores = {name: StoreCopies(table, self._placement(name)) for name, table in tables.items()}
        self._add_entries()
        for name, each in self.stores.items():
            if own.node_id in committed.live:
                each.begin_in_sync()
            else:
                self._startup.begin(each, self.names_of(name), state, own)
        self._startup.release()
        self.began_empty = not _has_history(each.table for each in self.stores.values())
        for node_id in list(self.reports.by_node):
            self._on_report(node_id)
        return True

    def _placement(self, name: str) -> Placement:
        return Placement(self._committed, name, self._state().replicas_of(name))

    def _add_entries(self) -> None:
        """Give each store with a placement or a sync group of its own an entry, and drop the entries that say nothing more."""
        state, shared = self._state(), self.stores[OTHER_STORES]
        named = (name for name in state.stores if state.replicas_of(name) != state.replicas)
        special = {*named, *self._ring.view.stores, *self._groups.separate_stores}
        self._split_off(special)
        for name in self.stores.keys() - {OTHER_STORES}:
            if not is_ring_store(state, name) or (name not in special and self.stores[name].table.entries == shared.table.entries):
                del self.stores[name]

    def _split_off(self, names: Iterable[str]) -> None:
        """Give those of some stores an entry that have none. A member has one if their history differs there."""
        self._check_sharing()
        added = {name for name in names if name and not self.entry_of(name) and is_ring_store(self._state(), name)}
        for name in sorted(added) if self.stores else ():
            shared = self.stores[OTHER_STORES]
            each = self.stores[name] = StoreCopies(shared.table, self._placement(name))
            each.pending = dict(shared.pending)
            each.update(ALL_SLOTS ^ each.placement.held, Copy.detached)
            each.update(ALL_SLOTS ^ each.placement.owned, Copy.demoted)

    def _inputs_of(self, name: str) -> tuple[object, ...]:
        """Return what the events of a store's copies depend on. It is equal for the stores that may share an entry."""
        view = self._ring.view.stores.get(name)
        if view is None or name not in self._groups.separate_stores:
            return (name,)
        reported = (each.copies.position_of(name) for each in self.reports.by_node.values())
        return view, self._groups.of(name).ring, *reported

    def _share_entries(self) -> None:
        """Merge the equal entries that get the same events, so that the work of an event does not grow with the stores."""
        found: dict[object, str] = {}
        merged: dict[str, str] = {}
        for name, each in self.stores.items():
            key = self._inputs_of(name), each.placement.view, each.table.packed, *each.pending.items()
            if (entry := found.setdefault(key, name)) != name:
                merged[name] = entry
        if merged:
            self._sharing = {name: merged.get(entry, entry) for name, entry in self._sharing.items()} | merged
            self.stores = {name: each for name, each in self.stores.items() if name not in merged}

    def _check_sharing(self) -> None:
        """End the sharing of the entries whose stores no longer get the same events."""
        current = self._ring.view, self._groups.is_current, *(each.copies for each in self.reports.by_node.values())
        if current == self._sharing_checked:
            return
        self._sharing_checked, inputs = current, {name: self._inputs_of(name) for name in self.listed}
        for entry in {entry for name, entry in self._sharing.items() if inputs[name] != inputs[entry]}:
            self._unshare(entry)

    def _unshare(self, entry: str) -> None:
        """Give each store that uses another's entry one of its own, until `_share_entries` finds them equal."""
        for name in [name for name, shared in self._sharing.items() if shared == entry]:
            self.stores[name] = self.stores[self._sharing.pop(name)].clone()

    def _follow_ring(self) -> None:
        self._add_entries()
        self._share_entries()
        self.step_downs.follow(self._ring.view)
        self._failing |= self._failover.pending_views()
        if self._ring.view is not self._committed:
            self._committed = self._ring.view
            for name, each in self.stores.items():
                self._invalidate(each.ring_changed(self._placement(name)))
                each.forget(ALL_SLOTS ^ reduce(or_, map(self._anti_entropy.slots_of, self.names_of(name)), 0))

    def _serve(self) -> None:
        """Serve the slots whose handover or failover has ended."""
        if not self._groups.is_current:
            return
        for name, each in self.stores.items():
            if each.unserved:
                self._check_old_primaries(each)
            self._excuse(name)
        for name, each in self.stores.items():
            awaited = self._groups.of(name).handover.awaited
            slots = 0 if awaited and each.placement.view.unsharded else without(each.unserved, awaited)
            if slots and (slots := without(slots, self._in_failover(name, each))):
                self._log_election(name, each, *each.serve(slots))
            if not each.unserved:
                self._logged.discard(name)

    def _in_failover(self, name: str, copies: StoreCopies) -> int:
        count = copies.placement.count
        return reduce(or_, (Placement(view, name, count).served_by(node_id) for node_id, view in self._failing.items()), 0)

    def _check_old_primaries(self, copies: StoreCopies) -> None:
        for node_id in copies.pending.keys() - self._failing.keys() - self._committed.live:
            if self._failover.has_restarted(node_id) and not self._is_failover_due(node_id):
                copies.give_up_on(node_id)

    def _is_failover_due(self, node_id: int) -> bool:
        """Return True if an old primary has restarted, and its failover begins when the cluster has recorded that."""
        return node_id in self.step_downs and self._failover.can_replace(node_id) and self._failover.has_restarted(node_id)

    def _excuse(self, group: str) -> None:
        """Stop waiting for the members whose copies have nothing that counts."""
        handover = self._groups.of(group).handover
        for node_id, awaited in handover.by_source().items():
            slots = awaited
            for name, _ in self._of_group(group):
                slots = self.not_awaited(node_id, name, slots)
            handover.excuse(node_id, slots)

    def _log_election(self, entry: str, copies: StoreCopies, elected: int, empty: int) -> None:
        if not elected:
            return
        self._has_elected = True
        if copies.placement.has_replicas and entry not in self._logged:
            self._logged.add(entry)
            names = self.names_of(entry)
            stores = f"store {DEFAULT_STORE if DEFAULT_STORE in names else entry}" if entry else "the sharded stores"
            if entry and len(names) > 1:
                stores += f" and {len(names) - 1} more"
            _log.warn(
                "this node serves slots of {stores} of which no replica was in sync; any other copies are merged by stamp",
                stores=stores,
            )
        for name in self.names_of(entry):
            self.unclean(name, elected)
            self.elected(name, elected, empty)

    def _publish(self, *, is_urgent: bool) -> None:
        committed = self._committed
        tables = (each.table for each in self.stores.values())
        current = (committed, *tables)
        if current == self._published:
            return
        self._published, self._encoded = current, b""
        if self._startup.files is not None:
            save_tables(self._startup.files, self._state(), self._encode())
        self.is_settled = committed.own_id in committed.live and not self.is_unattached()
        self.reports.publish(is_settled=self.is_settled, is_news=self._has_elected, is_urgent=is_urgent or self._has_elected)
        self._has_elected = False
        self._groups.recheck()
        self.changed()

    def _encode(self) -> bytes:
        self._encoded = self._encoded or encode({name: self.of(name).table for name in self.listed})
        return self._encoded


def _has_history(tables: Iterable[SlotCopies]) -> bool:
    return any(copy.history for table in tables for copy in table.entries)


def _is_primary(copy: Copy) -> bool:
    return copy.role is Role.PRIMARY

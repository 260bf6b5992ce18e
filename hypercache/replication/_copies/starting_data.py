"""Decides with which histories a boot begins."""

from functools import reduce
from operator import or_
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from hypercache.cluster_state.old_logs.old_quorum import unmerged_at
from hypercache.releases import COPY_HISTORIES_LEVEL
from hypercache.replication._copies.epochs import Epochs
from hypercache.replication._copies.rule import UNKNOWN_EPOCH, Copy
from hypercache.replication._copies.saved import CopyFiles, load_tables, save_tables
from hypercache.replication._copies.table import OTHER_STORES, SlotCopies, encode
from hypercache.slots import ALL_SLOTS

if TYPE_CHECKING:
    from hypercache.cluster_state.state import ControlState, FailoverRecord, Member
    from hypercache.replication._copies.store_copies import StoreCopies
    from hypercache.store import Keyspace

_FAILED_EPOCH: Final = 1
"""Stands for the data of the members that were out of sync at the raise to level 6. The real epochs of such a cluster are later."""


class StartingData:
    """The origin of the data that this boot has when its histories begin. ``level`` is the data directory's feature level.

    Attributes:
        files: where the histories are saved; None until `load`.
    """

    def __init__(self, keyspace: Keyspace, level: int) -> None:
        self.files: CopyFiles | None = None
        self._keyspace = keyspace
        self._level = level
        self._has_queue = False
        self._failovers: list[FailoverRecord] = []  # those of all these members, if this node's log has the agreed end of each
        self._unknown: dict[str, int] = {}  # by store, the slots that had data and no history at the start

    def load(self, files: CopyFiles, *, has_queue: bool) -> None:
        """Implement `Copies.load`."""
        self.files, self._has_queue = files, has_queue
        keyspace = self._keyspace
        self._unknown = {store.name: store.nonempty_slots() for store in (keyspace.undefined | keyspace.stores).values()}

    def follow_raise(self, before: ControlState, after: ControlState, own_id: int) -> None:
        """Keep the failover records that the raise to level 6 drops. They prove that the failed members' later writes are stale."""
        is_raise = max(self._level, before.feature_level) < COPY_HISTORIES_LEVEL <= after.feature_level
        # A snapshot may skip later failures.
        if not is_raise or before.ring_version != after.ring_version:
            return
        records = [before.failovers[node_id] for node_id in after.absences if node_id in before.failovers]
        if len(records) == len(after.absences) and all(each.is_agreed and own_id in dict(each.logged) for each in records):
            self._failovers = records

    def save_empty_history(self, state: ControlState) -> None:
        """Save that this boot has started empty. Otherwise the next one would merge its writes, as data of an earlier release."""
        is_empty = not any(self._unknown.values()) and state.feature_level >= COPY_HISTORIES_LEVEL
        if is_empty and self.files is not None and not self.files.saved_copies():
            save_tables(self.files, state, encode({OTHER_STORES: SlotCopies()}))

    def load_tables(self, state: ControlState, own: Member, version: int) -> dict[str, SlotCopies]:
        """Return the saved tables that are still valid, and always one for `OTHER_STORES`. ``version`` is the committed ring's."""
        tables = {OTHER_STORES: SlotCopies()}
        saved = {} if self.files is None else load_tables(self.files, state, version)
        tables |= saved
        has_history = any(copy.history for table in saved.values() for copy in table.entries)
        for name in unmerged_at(state, own.node_id):
            # No failover of the other stores has covered its writes. With intact files, an empty slot is a copy too.
            slots = ALL_SLOTS if has_history else self._unknown.get(name, 0)
            tables[name] = SlotCopies().updated(slots, lambda _: Copy(Epochs.of(UNKNOWN_EPOCH)))
        if saved and own.synced_until:
            # The tables cover all data. Where they have no history, an earlier boot has written to an empty copy on its own.
            self._unknown = {}
        return tables

    def begin(self, copies: StoreCopies, stores: list[str], state: ControlState, own: Member) -> None:
        """Begin the history that some stores share, on a node that is not in sync. Call it after `load_tables`."""
        # The queue has only writes that this node has made as a primary. A node that has missed the raise of the feature level
        # could save no history. In both cases, a failover after its last epoch in sync covers its data.
        has_missed_raise = self._level < COPY_HISTORIES_LEVEL
        epoch = own.synced_until - 1 if (self._has_queue or has_missed_raise) and own.synced_until else UNKNOWN_EPOCH
        if has_missed_raise and own.node_id in state.absences and not state.absences[own.node_id].index:
            epoch = _FAILED_EPOCH
        with_data = reduce(or_, (self._unknown.get(name, 0) for name in stores), 0)
        unknown = with_data & copies.table.where(lambda copy: not copy.history)
        copies.update(ALL_SLOTS, Copy.loaded)
        copies.begin_loaded(unknown, epoch)
        # With fewer absent members than replicas, each slot has had a source. A node without any data may have lost its files.
        if (
            self._failovers
            and any(self._unknown.values())
            and all(each.absent < copies.placement.count for each in self._failovers)
        ):
            copies.update(
                copies.placement.view.has(copies.placement.count), lambda copy: replace(copy, closed=Epochs.of(_FAILED_EPOCH))
            )

    def release(self) -> None:
        """Forget which slots had data, once all histories have begun."""
        self._unknown = {}

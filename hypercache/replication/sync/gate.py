"""Decides which changes of a member this node applies, and prepares its copies for them."""

from typing import TYPE_CHECKING

from hypercache.changes.apply import RETRY_LATER
from hypercache.changes.record_codec import stamp_in
from hypercache.changes.units import FORGET
from hypercache.replication.old_members import is_old

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hypercache.changes.dispatcher import Changes
    from hypercache.changes.units import Part, UnitHead
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication._dropped_stores import DroppedStores
    from hypercache.replication.old_members import OldMembers
    from hypercache.replication.stream.epochs import Epochs
    from hypercache.replication.sync.catch_up import CatchUp
    from hypercache.replication.sync.record_packer import PackedRecords
    from hypercache.store import Keyspace, Store
    from hypercache.wire.messages import ReplicateData, ReplicateResponse


class Gate:
    """A node takes units of open epochs, and the records that it pulls (`hypercache.replication.stream.handler.ChangeFilter`)."""

    def __init__(
        self, keyspace: Keyspace, changes: Changes, epochs: Epochs, catch_up: CatchUp, dropped: DroppedStores, old: OldMembers
    ) -> None:
        self._keyspace = keyspace
        self._changes = changes
        self._epochs = epochs
        self._catch_up = catch_up
        self._dropped = dropped
        self._old = old

    def refusal(self, link: PeerLink, head: UnitHead, epoch: int | None, parts: Sequence[Part]) -> ReplicateResponse | None:
        """Return the refusal of a unit, or None if it may be applied."""
        if not head.previous:
            if epoch is None:
                epoch = self._old.epoch_of(link, ((message, extension.stamp) for message, extension in parts))
            if (refusal := self._epochs.refusal(link, epoch)) is not None:
                return refusal
        if not self._dropped.accepts(link, (part.message.store for part in parts)):
            return RETRY_LATER
        if self._changes.script_suspended() and any(part.message.operation == FORGET for part in parts):
            return RETRY_LATER
        if parts and not self._catch_up.takes_units:
            return RETRY_LATER
        if parts:
            self._catch_up.spoil(link.node_id)
        return None

    def accepts_single(self, link: PeerLink, message: ReplicateData, stamp: int) -> bool:
        """Return whether a change outside a unit may be applied. A pull brings large values in this way."""
        is_change = is_old(link) and self._epochs.refusal(link, self._old.epoch_of(link, [(message, stamp)])) is None
        return self._accepts(link, message.store, None, [(message.key, stamp)], is_due=is_change)

    def accepts_records(self, link: PeerLink, message: PackedRecords, version: int | None) -> bool:
        """Return whether the records of a pull, which was requested in a ring version, may be applied."""
        is_pushed = self._old.takes_records(link, message.store, (key for key, _ in _versions_of(message)))
        return self._accepts(link, message.store, version, _versions_of(message), is_due=is_pushed)

    def _accepts(
        self, link: PeerLink, name: str, version: int | None, versions: Iterable[tuple[bytes, int]], *, is_due: bool
    ) -> bool:
        if not ((is_due or self._catch_up.takes_records(link, name, version)) and self._dropped.accepts(link, (name,))):
            return False
        self._catch_up.spoil(link.node_id)
        store = self._keyspace.stores.get(name)
        if store is None or self._catch_up.is_merging:
            return True
        dropped = store.latest_dropped_tombstone if self._catch_up.is_replacing else 0
        if not (dropped or store.has_recent_removals):
            return True
        if self._changes.script_suspended():
            return False
        stale = [key for key, stamp in versions if self._may_be_kept_out(store, key, stamp, link.node_id, dropped)]
        if stale:
            self._changes.forget_keys(store, stale)
        return True

    def _may_be_kept_out(self, store: Store, key: bytes, stamp: int, sender: int, dropped: int) -> bool:
        """Return whether a pulled record may lose against a deletion that no comparison lists.

        That is a recent removal, or a tombstone up to the stamp ``dropped`` that only the log still has.
        """
        if own := store.tombstone(key):
            # One that the sender has just made has only overtaken the record.
            return own > stamp and not self._catch_up.is_new_at_source(sender, store.name, own)
        return stamp < dropped and not store.last_stamp(key)


def _versions_of(message: PackedRecords) -> Iterable[tuple[bytes, int]]:
    """Yield the (key, stamp) pairs of a batch. It is decoded only when the first is needed."""
    for each in message.records:
        yield each.key, stamp_in(each)

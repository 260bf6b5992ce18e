"""Relocations: RENAME and MOVE of a large value, and SWAPDB, as operations that replicas and the log repeat on their own copies.

A receiver repeats an operation only on exactly the versions that it applied to here, so equal stamps still mean equal values.
docs/internals/replication.md describes the fallbacks.
"""

from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from hypercache.levels import RAFT, level_of
from hypercache.limits import CLOCK_SKEW_MAX_SECONDS
from hypercache.slots import slot_of
from hypercache.store.rdb_snapshot import follow_exchange
from hypercache.store.replica import MS_SHIFT
from hypercache.store.table import ORIGIN_BITS, ORIGIN_MASK
from hypercache.values.tags import with_tags

if TYPE_CHECKING:
    from collections.abc import Collection

    from hypercache.store.replica import Arrival
    from hypercache.store.store import Store

_SHORT_LIVED_MS: Final = int(CLOCK_SKEW_MAX_SECONDS * 1000)
"""A replica may already have removed a record that expires this soon after a swap."""


class Move(NamedTuple):
    """The record of ``key`` at the stamp ``follows`` has become that of ``new_key``, with a new stamp and a deadline."""

    source: Store
    key: bytes
    follows: int
    target: Store
    new_key: bytes
    stamp: int
    deadline: int
    is_local: bool = False  # whether a command on this node has made it

    @property
    def is_journaled(self) -> bool:
        """Whether the source's journals have a change of the key from before the move. Valid during `Listener.value_moving`."""
        return self.key in (self.source.dirty or ()) or self.key in (self.source.received or ())

    def run(self) -> None:
        """Repeat the move. The source must be at ``follows``. It leaves no tombstone, because its deletion follows."""
        source, target = self.source, self.target
        value = source.table.get(self.key)
        if target is not source:
            target.share_snapshots_of(source)
        target.observe(self.stamp)
        # A value that has expired is stored too, because a new deadline may follow.
        target.table.put(self.new_key, with_tags(value, source.table.tags(self.key)), self.deadline, self.stamp)
        target._tombstones.discard(slot_of(self.new_key), self.new_key)
        if type(value) is not bytes:
            target.watch_fields(self.new_key, value)
        _announce(self)
        source.table.delete(self.key)
        for store, key in ((source, self.key), (target, self.new_key)):
            if store.received is not None:
                store.received[key] = 0


class Swap(NamedTuple):
    """Two stores exchange their records. Both get ``floor``, and each record gets the next clock value and keeps its origin."""

    stores: tuple[Store, Store]
    floor: int
    outdated: tuple[Collection[bytes], Collection[bytes]] = ((), ())  # of each store, the keys to remove first
    is_local: bool = False

    def other(self, store: Store) -> Store:
        """Return the store with which one of the two is swapped."""
        return self.stores[store is self.stores[0]]

    def restamped(self, stamp: int) -> int:
        """Return the stamp that a record has after the swap; 0 for none."""
        return stamp and self.floor + 1 + (stamp & ORIGIN_MASK)

    def checksum(self, store: Store, floor: int, without: Collection[bytes] = (), total: int | None = None) -> int:
        """Sum the clocks of a store's records above a floor. The swap would hide a version that differs between two nodes.

        ``total`` is the result for all keys, if it is known.
        """
        table, above, until_ms = store.table, floor >> ORIGIN_BITS, (self.floor >> MS_SHIFT) + _SHORT_LIVED_MS
        total = table.sum_clocks(above, until_ms) if total is None else total
        for key in without:
            clock = table.stamp_of(key) >> ORIGIN_BITS
            if clock > above and not 0 < (table.deadline(key) or 0) <= until_ms:
                total -= clock
        return total & ORIGIN_MASK

    def run(self) -> None:
        """Swap the stores, and report that to their listener."""
        listener = self.stores[0].relocations
        if listener is None:
            self.run_silently()
        else:
            listener.swap(self)

    def run_silently(self) -> None:
        """Swap the stores, which visits each record once."""
        for store, keys in zip(self.stores, self.outdated, strict=True):
            for key in keys:
                store.table.delete(key)
        _exchange_records(*self.stores)
        for store in self.stores:
            store.floor = self.floor
            store.table.restamp((self.floor >> ORIGIN_BITS) + 1)


class Listener(Protocol):
    """Passes relocations on (`hypercache.changes.dispatcher.Changes`)."""

    def value_moving(self, move: Move) -> None:
        """Handle a move. Both keys exist, and the source has its operation log. Both are then journaled as usual."""

    def value_arrived(self, store: Store, key: bytes, arrival: Arrival) -> None:
        """Handle a value that is about to be stored, and is then journaled as usual."""

    def swap(self, swap: Swap) -> None:
        """Call `Swap.run_silently`. No keys are journaled."""


def is_swap_floor(floor: int) -> bool:
    """Return whether a floor comes from a swap. That of a flush has the id of a node."""
    return floor & ORIGIN_MASK == ORIGIN_MASK


def received_move(
    store: Store, key: bytes, follows: int, target: Store, new_key: bytes, *, stamp: int, deadline: int
) -> Move | None:
    """Return another node's move of a key of this store, or None if it must send the value."""
    is_valid = (store, key) != (target, new_key) and _are_relocatable(store, target)
    return Move(store, key, follows, target, new_key, stamp, deadline) if is_valid else None


def received_swap(store: Store, other: Store, floor: int, outdated: tuple[Collection[bytes], Collection[bytes]]) -> Swap | None:
    """Return another node's swap, or None if it must send the records."""
    is_valid = store is not other and is_swap_floor(floor) and _are_relocatable(store, other)
    return Swap((store, other), floor, outdated) if is_valid else None


def note_move(store: Store, key: bytes, target: Store, new_key: bytes) -> None:
    """Record that a command has put a key's value under another key, and is about to delete the first."""
    if not (_relocates(store, target) and store.is_large(key)):
        return
    table, retimed_from = store.table, (store.dirty or {}).get(key, 0)
    follows = table.stamp_of(key)
    if retimed_from > 0 and not store.operation_log.leads_to(key, follows):
        store.operation_log.note(key, retimed_from, follows, ())
    _, deadline, stamp = target.table.record(new_key) or (None, 0, 0)
    _announce(Move(store, key, follows, target, new_key, stamp, deadline, is_local=True))


def exchange(store: Store, other: Store) -> None:
    """Swap the content of two stores. Each keeps its name and limits. This node must be the primary of all their slots.

    With journaling, each record gets a new stamp. It is journaled too, unless the swap is a relocation.
    """
    both = (store, other)
    for each in both:
        if each.before_flush is not None:
            each.before_flush(each)
    if _relocates(store, other):
        Swap(both, max(each.next_stamp() for each in both) | ORIGIN_MASK, is_local=True).run()
        return
    _exchange_records(store, other)
    for each in both:
        if each.dirty is not None:
            each.floor = each.next_stamp()
            for key in list(each.keys()):
                each.table.retime(key, each.table.deadline(key) or 0, each.next_stamp())
                each.dirty[key] = 0


def rewrite_above(store: Store, floor: int) -> None:
    """Give the records of this node's primary slots stamps above a swap's floor and records, so that the swap deletes nothing."""
    store.observe(floor + 1)
    owned, stamp_of = store.owned, store.table.stamp_of
    for key in [key for key in store.keys() if stamp_of(key) <= floor and (owned is None or owned[slot_of(key)])]:  # noqa: SIM118
        store.supersede(key, floor + 1)


def _are_relocatable(*stores: Store) -> bool:
    """Return whether records may be relocated. Version vectors, a Raft log and a storage tier need each record."""
    return all(level_of(each) != RAFT and each.conflict_resolver is each.backing is None for each in stores)


def _relocates(store: Store, other: Store) -> bool:
    return store.relocations is not None and _are_relocatable(store, other)


def _announce(move: Move) -> None:
    if _relocates(move.source, move.target):
        assert move.source.relocations is not None
        move.source.relocations.value_moving(move)
        move.target.operation_log.begin_at(move.new_key, move.stamp)


def _exchange_records(store: Store, other: Store) -> None:
    store.share_snapshots_of(other)
    other.share_snapshots_of(store)
    store.table.exchange(other.table)
    follow_exchange(store, other)
    store._due, other._due = other._due, store._due
    store._digests, other._digests = other._digests, store._digests
    for each in (store, other):
        each.exchanges += 1
        each.leases.clear()
        if each._missing is not None:
            each._missing.discard_if(each.contains)
        each._joint_digests.clear()
        if each.operation_log:
            each.operation_log.clear()
        each.invalidated = None

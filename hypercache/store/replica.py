"""Applies changes from other nodes to a store. The later stamp wins, regardless of arrival order.

A *stamp* is one int, ``hlc << 64 | origin``, so stamps compare as (hlc, origin). A *deadline* is Unix milliseconds, 0 for none.
"""

from collections.abc import Callable
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

import msgspec

from hypercache.core._compiled import replay_commands
from hypercache.slots import slot_of
from hypercache.store import field_expiry
from hypercache.store._limits import PATCHED_STRING_MIN_BYTES
from hypercache.store.table import ORIGIN_BITS, ORIGIN_MASK, STAMP_STEP
from hypercache.store.tagging import last_invalidation
from hypercache.values import Encoded, decoded_or_opaque, encoded, measured
from hypercache.values._decoded_ahead import DecodedAhead
from hypercache.values.overlays import StringOverlay
from hypercache.values.registry import is_plugin_code
from hypercache.values.tags import split_tags, with_tags

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from hypercache.store.store import Store


__all__ = [
    "MS_SHIFT",
    "ORIGIN_BITS",
    "ORIGIN_MASK",
    "REVISIONS_COUNT",
    "STAMP_STEP",
    "Backing",
    "Record",
    "is_same_write",
]

REVISIONS_COUNT: Final = 1 << 32
"""Range of stamps that count as revisions of one write.

An eviction to the storage tier uses the record's stamp plus one, the reloaded record one more, and so on. Any later write is later
than all of these: node ids are random 64-bit numbers, so the stamps of two writes are further apart.
"""

MS_SHIFT: Final = 80
"""Right shift that converts a stamp to Unix milliseconds."""

Replay = Callable[[bytes, Any, bytes], Any]
"""Runs commands on a key's value, possibly in place. Returns the result, or None if they cannot run."""

TierRecord = tuple[bytes, bytes | None, int, int]
"""A key, its value or None for a tombstone, its deadline and its stamp."""


class Backing(Protocol):
    """The store's interface to its storage tier."""

    solo: bool  # no other node holds this data, so evictions are not replicated

    def keeps(self, slot: int, key: bytes) -> bool:
        """Return True if a record must stay in memory because the storage tier has not acknowledged it."""
        ...

    def load(self, keys: Sequence[bytes], done: Callable[[bool], None]) -> None:
        """Load the missing ones of some keys from the storage tier, and call ``done`` after this method has returned.

        During ``done(True)`` none of the keys is evicted, so one that is still missing does not exist. ``done(False)`` means that
        the tier cannot be read or that memory is full.
        """
        ...

    def read_slots(self, slots: Sequence[int], done: Callable[[Sequence[TierRecord] | None], None]) -> None:
        """Read all records and tombstones of some slots without applying them. ``done`` gets None if the tier cannot be read."""
        ...


class Record(msgspec.Struct, frozen=True, eq=False):
    """View of a stored record. It is valid only until the record changes, so read `value` at once if it is needed later."""

    held: Any
    deadline: int  # Unix milliseconds; 0 for none
    stamp: int

    @property
    def value(self) -> bytes:
        """The serialized value (`hypercache.values.encoded`). Slow for a large value."""
        return self.held if type(self.held) is bytes else encoded(self.held)

    @property
    def size(self) -> int:
        """Approximate size of the value in bytes, in constant time."""
        return len(self.held) if type(self.held) in (bytes, Encoded) else measured(self.held)

    def __eq__(self, other: object) -> bool:
        """Compare value, deadline and stamp."""
        if not isinstance(other, Record):
            return NotImplemented
        return (self.value, self.deadline, self.stamp) == (other.value, other.deadline, other.stamp)

    __hash__ = None  # type: ignore[assignment]


def is_later(store: Store, key: bytes, stamp: int) -> bool:
    """Return True if ``stamp`` is later than the key's record, tombstone and floor."""
    current = store.table.stamp_of(key)
    if stamp <= store.floor:
        return False
    tombstones = store._tombstones
    if current or not (tombstones.count or tombstones.removals):
        return stamp > current
    return stamp > tombstones.get(slot_of(key), key)


def apply_put(store: Store, key: bytes, value: Any, deadline: int, stamp: int, *, relay: bool = False) -> bool:
    """Apply a record from another node if it is newer than the local state. Returns whether it was applied.

    A record that has expired by `Store.removal_ms` leaves a tombstone. ``relay`` replicates the record to this node's peers.
    """
    if not store.is_later(key, stamp):
        return False
    put_received(store, key, value, deadline, stamp)
    if store.received is not None:
        store.received[key] = 0
    if relay and store.dirty is not None:
        store.dirty[key] = 0
    return True


def apply_reload(store: Store, key: bytes, value: Any, deadline: int, stamp: int) -> bool:
    """Apply a record loaded from the storage tier. Returns whether it was applied.

    Only the slot's primary replicates it. The slot may have moved while the record was being read.

    It never replaces a record, a deletion or a floor (consistency.md, rule 11), but an eviction does not count as a deletion.
    An expired record is ignored, and one with a tag that was invalidated after it was written is deleted.
    """
    if deadline and deadline <= store.now_ms and not store.importing:
        return False
    tombstones = store._tombstones
    if tombstones.evicted and key in tombstones.evicted and stamp > store.floor:
        mark = tombstones.get(slot_of(key), key)
        if is_same_write(stamp, mark):
            stamp = mark + 1
    if is_same_write(stamp, store.table.stamp_of(key)) or not store.is_later(key, stamp):
        return False
    is_primary = store.is_primary_of(key)
    if (invalidated := last_invalidation(store, value)) > stamp:
        store.apply_delete(key, invalidated, relay=is_primary)
        return False
    put_received(store, key, value, deadline, stamp)
    if store.dirty is not None and is_primary:
        store.dirty[key] = 0
    return True


def apply_delete(store: Store, key: bytes, stamp: int, *, relay: bool = False, evicted: bool = False) -> bool:
    """Apply a deletion from another node if it is newer than the local state. Returns whether it was applied.

    ``relay`` replicates it to this node's peers. ``evicted`` means that the storage tier still has the record.
    """
    if not store.is_later(key, stamp):
        return False
    store.observe(stamp)
    bury(store, key, stamp, evicted=evicted)
    if store.received is not None:
        store.received[key] = 0
    if relay and store.dirty is not None:
        store.dirty[key] = 0
    return True


def add_tombstone(store: Store, key: bytes, stamp: int) -> None:
    """Record a deletion that has already happened on this node. A WATCH that began since then stays valid."""
    store._tombstones.bury(slot_of(key), key, stamp)
    if store.received is not None:
        store.received[key] = 0


def apply_deadline(store: Store, key: bytes, deadline: int, stamp: int, follows: int, *, relay: bool = False) -> bool | None:
    """Apply a deadline change from another node.

    ``follows`` is the stamp of the changed record, 0 if unknown. ``relay`` replicates the change to this node's peers. Returns
    True if it was applied, False if the local state is newer, and None if the local record is not its base, so that the sender
    must send the full record (consistency.md, rule 8).
    """
    if not store.is_later(key, stamp):
        return False
    current = store.table.stamp_of(key)
    if not current or (follows and current != follows):
        return None
    store.observe(stamp)
    if deadline and deadline <= store.removal_ms:
        bury(store, key, stamp)
    else:
        store.table.retime(key, deadline, stamp)
    if store.received is not None:
        store.received.setdefault(key, current)
        if store.is_large(key):
            store.operation_log.note(key, current, stamp, ())
    if relay and store.dirty is not None:
        store.dirty.setdefault(key, current)
    return True


def apply_commands(
    store: Store, key: bytes, commands: bytes, deadline: int, stamp: int, follows: int, replay: Replay, done: int | None = None
) -> bool | None:
    """Apply a delta from another node.

    Args:
        store: the store.
        key: the key.
        commands: concatenated RESP commands; empty if only the deadline changed.
        deadline: Unix milliseconds; 0 for none.
        stamp: the change's stamp.
        follows: the stamp of the base record.
        replay: runs the commands on a value (`hypercache.raft_stores.command_replay.Replayer.replay`).
        done: the size of the leading commands that the compiled core has already run on the value; None if it has not tried.

    Returns:
        True if it was applied, False if the local state is newer, or None if the full value is needed because the local record
        is not the base or the commands cannot run.
    """
    if not store.is_later(key, stamp):
        return False
    if store.table.stamp_of(key) != follows:
        return None
    if done is None and (done := replay_commands(store, key, commands, deadline, stamp, follows)) is None:
        return True
    value, rest = store.table.get(key), commands[done:]
    if rest and type(value) is bytes and len(value) >= PATCHED_STRING_MIN_BYTES:
        value = replay(key, StringOverlay(value), rest)
        if value is not None:
            value = _patched(store, key, value.detach())
    elif rest:
        value = replay(key, field_expiry.copy_on_write(store, key, value), rest)
    elif commands:
        # They have left a collection empty.
        return None
    if value is None:
        return None
    if type(value) is not bytes:
        field_expiry.watch_fields(store, key, value)
    if store.received is not None:
        # The disk log then needs only the commands too.
        store.operation_log.note_encoded(key, follows, stamp, commands)
    return store.apply_put(key, with_tags(value, store.table.tags(key)), deadline, stamp)


def apply_flush(store: Store, stamp: int) -> None:
    """Drop all records at or below ``stamp``, and refuse such records from now on.

    The flush is lazy and takes constant time. Newer records are restored on access or by `maintain`; until then `len`
    omits them.
    """
    if stamp <= store.floor:
        return
    store.observe(stamp)
    store.floor = stamp
    store.table.sift(stamp)
    if store.table.awaits_commit and store.table.commits is not None:
        store.table.commits.note_flush()
    # A record may survive the flush although the base of its deltas does not.
    store.operation_log.clear()
    store.leases.clear()


@contextmanager
def relaying(store: Store) -> Iterator[dict[bytes, int]]:
    """Replicate the records and deltas that are applied within the block like local changes. The result has their keys.

    A store without replicas keeps no tombstones of them. Its journal has their stamps instead, because a deletion that is logged
    with a new stamp would hide the sender's next write of that key.
    """
    applied: dict[bytes, int] = {}
    received, store.received = store.received, applied
    try:
        yield applied
    finally:
        store.received = received
        if store.dirty is not None:
            store.dirty.update(applied)
        if store.alone and store.tombstones:
            if store.dirty is not None:
                store.dirty.update({key: -store.tombstone(key) for key in applied})
            store._tombstones.clear()


class Arrival(NamedTuple):
    """A large value that is not a plain string, as another node has serialized it."""

    data: bytes
    deadline: int
    stamp: int


def put_received(store: Store, key: bytes, value: Any, deadline: int, stamp: int) -> None:
    """Store a remote record. One that has expired by `Store.removal_ms` leaves only a tombstone."""
    if type(value) is DecodedAhead:
        value = _taken(store, key, value, deadline, stamp)
    if type(value) is Encoded:
        value, tag_list = split_tags(value)
        if type(value) is Encoded:
            value = decoded_or_opaque(value) if value and is_plugin_code(value[0]) else store.table.decode(value)
            field_expiry.watch_fields(store, key, value)
        value = with_tags(value, tag_list)
    store.table.observe(stamp)
    if deadline and deadline <= store.removal_ms:
        bury(store, key, stamp)
        return
    store.table.put(key, value, deadline, stamp)
    if store._tombstones.count or store._tombstones.removals:
        store._tombstones.discard(slot_of(key), key)


def _taken(store: Store, key: bytes, ahead: DecodedAhead, deadline: int, stamp: int) -> Any:
    """Return the decoded value with its tags or, if decoding has failed, the `Encoded`."""
    tag_list = ahead.tag_list
    value = ahead.take()
    if value is None:
        return Encoded(ahead.data)
    field_expiry.watch_fields(store, key, value)
    if store.relocations is not None:
        store.relocations.value_arrived(store, key, Arrival(ahead.data, deadline, stamp))
    return with_tags(value, tag_list)


def bury(store: Store, key: bytes, stamp: int, *, evicted: bool = False) -> None:
    had_deadline = store.table.forgets_volatile and bool(store.table.deadline(key))
    store.table.delete(key)
    store.leases.discard(key)
    if store._missing is not None:
        # Replication sends only the deletion of a key that was created and deleted on another node.
        store._missing.discard(key)
    if not evicted:
        note_removal(store, key, stamp, had_deadline=had_deadline)
    elif stamp & ORIGIN_MASK == ORIGIN_MASK:
        # The primary has forgotten the record's stamp. A later one would hide the record in the storage tier.
        store._tombstones.discard(slot_of(key), key)
    else:
        store._tombstones.bury(slot_of(key), key, stamp, evicted=True)


def note_removal(store: Store, key: bytes, stamp: int, *, had_deadline: bool) -> None:
    """Give a removed key a tombstone, unless the store is a full cache that could have evicted it."""
    table, tombstones = store.table, store._tombstones
    if table.forgets_any or (table.forgets_volatile and had_deadline):
        tombstones.discard(slot_of(key), key)
        tombstones.add_removal(key, stamp)
    else:
        tombstones.bury(slot_of(key), key, stamp)


def keep_removals(store: Store, after: int, is_wanted: Callable[[int], bool]) -> None:
    """Turn recent removals into tombstones: those with a stamp later than ``after`` for which ``is_wanted`` holds."""
    for key, stamp in store._tombstones.removals_after(after):
        if is_wanted(stamp):
            store._tombstones.bury(slot_of(key), key, stamp)


def _patched(store: Store, key: bytes, patches: Sequence[tuple[int, bytes]]) -> bytes:
    """Apply (offset, data) pairs to a string, in place unless it is shared. Returns the result, which must be stored."""
    if all(store.table.patch(key, *each) >= 0 for each in patches):
        value: bytes = store.table.get(key)
        return value
    overlay = StringOverlay(store.table.get(key))
    for each in patches:
        overlay.patch(*each)
    return overlay.copied()


def is_same_write(earlier: int, later: int) -> bool:
    """Say whether two stamps are of one write, evicted and brought back in between (`REVISIONS_COUNT`)."""
    return 0 <= later - earlier < REVISIONS_COUNT and earlier >> ORIGIN_BITS == later >> ORIGIN_BITS

"""Applies changes from other nodes to a store. The later stamp wins, regardless of arrival order.

A *stamp* is one int, ``hlc << 64 | origin``, so stamps compare as (hlc, origin). A *deadline* is Unix milliseconds, 0 for none.
"""

from __future__ import annotations

from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, Protocol

import msgspec

from hypercache.core import COMPILED
from hypercache.slots import slot_of
from hypercache.store.table import ORIGIN_BITS, ORIGIN_MASK, STAMP_STEP, Table
from hypercache.values import Encoded, encoded, measured

if TYPE_CHECKING:
    import random
    from collections.abc import Iterator

    from hypercache.store.histories import Histories
    from hypercache.store.missing_keys import MissingKeys
    from hypercache.store.tombstones import Tombstones

__all__ = [
    "MS_SHIFT",
    "ORIGIN_BITS",
    "ORIGIN_MASK",
    "REVISIONS_COUNT",
    "STAMP_STEP",
    "Backing",
    "Record",
    "Replica",
    "is_same_write",
]

REVISIONS_COUNT: Final = 1 << 32
"""Range of stamps that count as revisions of one write.

An eviction to the storage tier uses the record's stamp plus one, the reloaded record one more, and so on. Any later write is later
than all of these: node ids are random 64-bit numbers, so the stamps of two writes are further apart.
"""

MS_SHIFT: Final = 80
"""Right shift that converts a stamp to Unix milliseconds."""


def new_table(origin: int, rng: random.Random, memory: Any = None) -> Any:
    """Return an empty table, compiled if the core is available."""
    if COMPILED:
        from hypercache.core._compiled import Table as CompiledTable

        return CompiledTable(origin, rng, memory)
    return Table(origin, rng, memory)


def new_memory() -> Any:
    """Return the memory counter shared by a node's tables, or None without the compiled core."""
    if not COMPILED:
        return None
    from hypercache.core._compiled import Memory

    return Memory()


def table_property(name: str, doc: str) -> Any:
    """Return a store property that is stored on the table, because compiled commands need it."""

    def write(store: Any, value: Any) -> None:
        setattr(store.table, name, value)

    return property(attrgetter(f"table.{name}"), write, doc=doc)


class Backing(Protocol):
    """The store's interface to its storage tier."""

    solo: bool  # no other node holds this data, so evictions are not replicated

    def keeps(self, slot: int, key: bytes) -> bool:
        """Return True if a record must stay in memory because the storage tier has not acknowledged it."""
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
        return len(self.held) if type(self.held) is bytes else measured(self.held)

    def __eq__(self, other: object) -> bool:
        """Compare value, deadline and stamp."""
        if not isinstance(other, Record):
            return NotImplemented
        return (self.value, self.deadline, self.stamp) == (other.value, other.deadline, other.stamp)

    __hash__ = None  # type: ignore[assignment]


class Replica:
    """Base class of `hypercache.store.Store` that holds the table and applies replicated changes."""

    __slots__ = (
        "_backing",
        "_events",
        "_expires_alone",
        "_histories",
        "_missing",
        "_rng",
        "_tombstones",
        "floor",
        "forgets",
        "keeps_expired",
        "table",
    )

    now_ms = table_property("now_ms", "The time of the current batch, Unix milliseconds; `advance` sets it.")
    dirty = table_property("dirty", "The journal of keys to replicate.")
    received = table_property("received", "The keys that changes from other nodes changed.")
    invalidated = table_property("invalidated", "The keys that have expired, or that a log has changed.")
    owned = table_property("owned", "1 for each slot whose primary this node is; None for all.")
    alone = table_property("alone", "Whether the store has no replicas, and so keeps no tombstones.")
    expired = table_property("expired", "How many keys have expired.")

    def __init__(self, origin: int, rng: random.Random, tombstones: Tombstones, memory: Any = None) -> None:
        self.table: Table = new_table(origin, rng, memory)
        self.table.tombstones = tombstones
        self.floor = 0
        self._events: Any = None
        self.forgets = True
        # Set while clients are paused: expired keys are reported as missing, but not removed.
        self.keeps_expired = False
        self._rng = rng
        self._expires_alone = True
        self._backing: Backing | None = None
        # Version vectors; None in a last-writer-wins store.
        self._histories: Histories | None = None
        self._tombstones = tombstones
        # None until a missing key is watched.
        self._missing: MissingKeys | None = None

    @property
    def count(self) -> int:
        """Number of records, including expired ones that have not been removed yet."""
        return self.table.count

    @property
    def volatile(self) -> int:
        """Number of records with a deadline."""
        return self.table.volatile

    @property
    def soonest(self) -> int:
        """Lower bound of all deadlines, in Unix milliseconds."""
        return self.table.soonest

    def observe(self, stamp: int) -> None:
        """Make all future stamps exceed ``stamp``."""
        self.table.observe(stamp)

    def next_stamp(self) -> int:
        """Return a new local stamp, later than all stamps seen so far."""
        return self.table.next_stamp()

    def peek(self, key: bytes) -> Any:
        """Return the value of a live key, or None, without counting an access."""
        return None if self._expires_now(key) else self.table.get(key)

    def record(self, key: bytes) -> Record | None:
        """Return the live record of a key, or None.

        If keys expire only by a write (see `expires_alone`), an expired record is returned unchanged until that write.
        """
        if self._expires_alone and self._expires_now(key):
            return None
        found = self.table.record(key)
        if found is None:
            return None
        value, deadline, stamp = found
        return Record(value, deadline, stamp)

    def tombstone(self, key: bytes) -> int:
        """Return the stamp of a key's deletion, or of its slot's floor if that covers it; 0 if none is known."""
        tombstones = self._tombstones
        if not tombstones.count and not tombstones.floors:
            return 0
        slot = slot_of(key)
        stamp = tombstones.get(slot, key)
        if not stamp and slot in tombstones.floors and self.table.deadline(key) is None:
            stamp = tombstones.floors[slot]
        return stamp if stamp > self.floor else 0

    def is_evicted(self, key: bytes) -> bool:
        """Return True if the key's tombstone marks an eviction: the storage tier still has the record."""
        return key in self._tombstones.evicted

    def buried(self) -> Iterator[tuple[bytes, int]]:
        """Yield each tombstone as (key, stamp). If the store changes during iteration, some changes are missed."""
        for slot in self._tombstones.slots():
            yield from [(key, stamp) for key, stamp in self._tombstones.of_slot(slot).items() if stamp > self.floor]

    @property
    def stamp(self) -> int:
        """The latest stamp that this node has issued or seen."""
        return self.table.stamp

    def slot_keys(self, slot: int) -> list[bytes]:
        """Return the keys of a slot, including those with tombstones."""
        keys = self.table.keys(slot)
        if self._tombstones.count:
            floor = self.floor
            keys += [key for key, stamp in self._tombstones.of_slot(slot).items() if stamp > floor]
        return keys

    def is_later(self, key: bytes, stamp: int) -> bool:
        """Return True if ``stamp`` is later than the key's record, tombstone and floors."""
        current = self.table.stamp_of(key)
        if stamp <= self.floor:
            return False
        tombstones = self._tombstones
        if current or not (tombstones.count or tombstones.floors):
            return stamp > current
        slot = slot_of(key)
        return stamp > tombstones.get(slot, key) and stamp > tombstones.floors.get(slot, 0)

    def apply_put(self, key: bytes, value: Any, deadline: int, stamp: int, *, relay: bool = False) -> bool:
        """Apply a record from another node if it is newer than the local state. Returns whether it was applied.

        If nodes expire keys independently, an expired record leaves a tombstone. ``relay`` replicates the record to this node's
        peers.
        """
        if not self.is_later(key, stamp):
            return False
        self._take(key, value, deadline, stamp)
        if self.received is not None:
            self.received[key] = 0
        if relay and self.dirty is not None:
            self.dirty[key] = 0
        return True

    def apply_reload(self, key: bytes, value: Any, deadline: int, stamp: int) -> bool:
        """Apply a record loaded from the storage tier and replicate it. Returns whether it was applied.

        It never replaces a record, a deletion or a floor (consistency.md, rule 11), but an eviction does not count as a deletion.
        An expired record is ignored.
        """
        if deadline and deadline <= self.now_ms and self._expires_alone:
            return False
        tombstones = self._tombstones
        if tombstones.evicted and key in tombstones.evicted and stamp > self.floor:
            mark = tombstones.get(slot_of(key), key)
            if is_same_write(stamp, mark):
                stamp = mark + 1
        if is_same_write(stamp, self.table.stamp_of(key)) or not self.is_later(key, stamp):
            return False
        self._take(key, value, deadline, stamp)
        if self.dirty is not None:
            self.dirty[key] = 0
        return True

    def apply_delete(self, key: bytes, stamp: int, *, relay: bool = False, evicted: bool = False) -> bool:
        """Apply a deletion from another node if it is newer than the local state. Returns whether it was applied.

        ``relay`` replicates it to this node's peers. ``evicted`` means that the storage tier still has the record.
        """
        if not self.is_later(key, stamp):
            return False
        self.observe(stamp)
        self._bury(key, stamp, evicted=evicted)
        if self.received is not None:
            self.received[key] = 0
        if relay and self.dirty is not None:
            self.dirty[key] = 0
        return True

    def add_tombstone(self, key: bytes, stamp: int) -> None:
        """Record a deletion that has already happened on this node. A WATCH that began since then stays valid."""
        self._tombstones.bury(slot_of(key), key, stamp)
        if self.received is not None:
            self.received[key] = 0

    def apply_deadline(self, key: bytes, deadline: int, stamp: int, follows: int, *, relay: bool = False) -> bool | None:
        """Apply a deadline change from another node.

        ``follows`` is the stamp of the changed record, 0 if unknown. ``relay`` replicates the change to this node's peers. Returns
        True if it was applied, False if the local state is newer, and None if the local record is not its base, so that the sender
        must send the full record (consistency.md, rule 8).
        """
        if not self.is_later(key, stamp):
            return False
        current = self.table.stamp_of(key)
        if not current or (follows and current != follows):
            return None
        self.observe(stamp)
        if deadline and deadline <= self.now_ms and self._expires_alone:
            self._bury(key, stamp)
        else:
            self.table.retime(key, deadline, stamp)
        if self.received is not None:
            self.received.setdefault(key, current)
        if relay and self.dirty is not None:
            self.dirty.setdefault(key, current)
        return True

    def apply_flush(self, stamp: int) -> None:
        """Drop all records at or below ``stamp``, and refuse such records from now on.

        The flush is lazy and takes constant time. Newer records are restored on access or by `maintain`; until then `len`
        omits them.
        """
        if stamp <= self.floor:
            return
        self.observe(stamp)
        self.floor = stamp
        self.table.sift(stamp)

    # Internals

    def _succeed(self, key: bytes) -> None:
        """Record the version vector of the local write that is about to replace the key with the next stamp."""
        histories = self._histories
        assert histories is not None, "only stores that keep vectors ask for it"
        slot = slot_of(key)
        current = self.table.stamp_of(key) or self._tombstones.get(slot, key)
        histories.succeed(slot, key, current, self.table.stamp + STAMP_STEP, self.now_ms)

    def _take(self, key: bytes, value: Any, deadline: int, stamp: int) -> None:
        """Store a remote record. If nodes expire keys independently, an expired record leaves only a tombstone."""
        if type(value) is Encoded:
            value = self.table.decode(value)
            self._watch_fields(key, value)
        self.table.observe(stamp)
        if deadline and deadline <= self.now_ms and self._expires_alone:
            self._bury(key, stamp)
            return
        self.table.put(key, value, deadline, stamp)
        if self._tombstones.count:
            self._tombstones.discard(slot_of(key), key)

    def _watch_fields(self, key: bytes, value: Any) -> None:
        """Hook called for each stored non-string value; see `hypercache.store.field_expiry`."""

    def _bury(self, key: bytes, stamp: int, *, evicted: bool = False) -> None:
        self.table.delete(key)
        if self._missing is not None:
            # Replication sends only the deletion of a key that was created and deleted on another node.
            self._missing.discard(key)
        self._tombstones.bury(slot_of(key), key, stamp, evicted=evicted)

    def _expires_now(self, key: bytes) -> bool:
        """Return True if the key has expired and this node may expire it, removing it as a side effect."""
        table = self.table
        if table.soonest > table.now_ms:
            return False
        deadline = table.deadline(key)
        return deadline is not None and deadline != 0 and deadline <= table.now_ms and self._drop_expired(key)

    def _drop_expired(self, key: bytes) -> bool:
        """Remove an expired key. Returns False if only its primary may do that."""
        if self.keeps_expired:
            return True
        if not self._expires_alone:
            if self.owned is not None and not self.owned[slot_of(key)]:
                return False
            self._delete(key)
        else:
            stamp = self.table.stamp_of(key)
            self.table.delete(key)
            self._remember_expired(key, stamp)
        self.expired += 1
        self._notify_expired(key)
        return True

    def _notify_expired(self, key: bytes) -> None:
        """Report an expired key. Of all its replicas, only the primary publishes the keyspace event."""
        if self.table.invalidated is not None:
            self.table.invalidated[key] = 0
        if self._events is not None and (self.owned is None or self.owned[slot_of(key)]):
            self._events.happened(self, "x", "expired", key)

    def _remember_expired(self, key: bytes, stamp: int) -> None:
        """Keep the record's stamp as a tombstone, so that an older copy on another node cannot resurrect the key."""
        if self.dirty is not None and not self.alone:
            self._tombstones.bury(slot_of(key), key, stamp)

    def _evict(self, key: bytes) -> None:
        """Evict an existing key. With a storage tier, this does not count as a deletion."""
        backing = self._backing
        if backing is None:
            self._delete(key)
            return
        mark = self.table.stamp_of(key) + 1
        self.table.delete(key)
        if self.dirty is not None and not backing.solo:
            self._tombstones.bury(slot_of(key), key, mark, evicted=True)
            self.dirty[key] = 0

    def _delete(self, key: bytes) -> None:
        """Delete an existing key with a new stamp, and journal the deletion."""
        if self._histories is not None and self.dirty is not None:
            self._succeed(key)
        self.table.delete(key)
        if self.dirty is not None:
            stamp = self.table.next_stamp()
            if not self.alone:
                self._tombstones.bury(slot_of(key), key, stamp)
            self.dirty[key] = 0


def is_same_write(earlier: int, later: int) -> bool:
    """Say whether two stamps are of one write, evicted and brought back in between (`REVISIONS_COUNT`)."""
    return 0 <= later - earlier < REVISIONS_COUNT and earlier >> ORIGIN_BITS == later >> ORIGIN_BITS

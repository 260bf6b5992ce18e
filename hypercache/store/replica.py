"""What a store does with changes from other nodes: the later stamp wins, whatever the order in which they come.

A *stamp* is one int, ``hlc << 64 | origin``: comparing two compares (hlc, origin). A *deadline* is Unix milliseconds, 0 for none.
"""

from __future__ import annotations

from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, Protocol

import msgspec

from hypercache.core import COMPILED
from hypercache.slots import slot_of
from hypercache.store.table import ORIGIN_BITS, ORIGIN_MASK, STAMP_STEP
from hypercache.values import Encoded, encoded, measured

if TYPE_CHECKING:
    import random
    from collections.abc import Iterator

    from hypercache.store.histories import Histories
    from hypercache.store.missing_keys import MissingKeys
    from hypercache.store.table import Table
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
"""An eviction that leaves the record in the storage tier has the record's stamp plus one, the record that comes back from there
one more, and so on: all of these are one write, and any later one is later than all of them. The stamps of two writes are further
apart, for the ids of nodes are drawn from 64 bits."""

MS_SHIFT: Final = 80
"""From a stamp to its milliseconds."""


def new_table(origin: int, rng: random.Random, memory: Any = None) -> Any:
    """Return an empty table: the compiled one where it is there."""
    if COMPILED:
        from hypercache.core._compiled import Table
    else:
        from hypercache.store.table import Table
    return Table(origin, rng, memory)


def new_memory() -> Any:
    """Return what counts the memory of all tables of a node; None where their sum must be asked for."""
    if not COMPILED:
        return None
    from hypercache.core._compiled import Memory

    return Memory()


def held_by_table(name: str, doc: str) -> Any:
    """Return an attribute of a store that its table has, since compiled commands need it."""

    def write(store: Any, value: Any) -> None:
        setattr(store.table, name, value)

    return property(attrgetter(f"table.{name}"), write, doc=doc)


class Backing(Protocol):
    """The storage tier behind one store, as the store sees it."""

    solo: bool  # no other node holds any of this: nobody needs to hear of evictions

    def keeps(self, slot: int, key: bytes) -> bool:
        """Say whether a record must stay in memory: the storage tier has not acknowledged it."""
        ...


class Record(msgspec.Struct, frozen=True, eq=False):
    """What a store holds under one key, until it changes: who needs the value later takes it at once."""

    held: Any
    deadline: int  # Unix milliseconds; 0 for none
    stamp: int

    @property
    def value(self) -> bytes:
        """The value as it is told and written down (`hypercache.values.encoded`): of a long one that takes time."""
        return self.held if type(self.held) is bytes else encoded(self.held)

    @property
    def size(self) -> int:
        """About how long the value is, in bytes; that takes no time."""
        return len(self.held) if type(self.held) is bytes else measured(self.held)

    def __eq__(self, other: object) -> bool:
        """Say whether both hold the same, under the same stamp."""
        if not isinstance(other, Record):
            return NotImplemented
        return (self.value, self.deadline, self.stamp) == (other.value, other.deadline, other.stamp)

    __hash__ = None  # type: ignore[assignment]


class Replica:
    """Records that have a place among those of other nodes; the base of `hypercache.store.Store`, which documents it."""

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

    now_ms = held_by_table("now_ms", "The time of the current batch, Unix milliseconds; `advance` sets it.")
    dirty = held_by_table("dirty", "The journal of keys that peers must hear of.")
    received = held_by_table("received", "The keys that changes from other nodes changed.")
    lapsed = held_by_table("lapsed", "The keys that have expired, or that a log has changed.")
    owned = held_by_table("owned", "1 for each slot whose primary this node is; None for all.")
    alone = held_by_table("alone", "No other node holds any of this: nothing is remembered of deleted keys.")
    expired = held_by_table("expired", "How many keys have expired.")

    def __init__(self, origin: int, rng: random.Random, buried: Tombstones, memory: Any = None) -> None:
        self.table: Table = new_table(origin, rng, memory)
        self.table.tombstones = buried
        self.floor = 0
        self._events: Any = None
        self.forgets = True
        # While clients are paused nothing goes: who looks for a key finds that it has expired.
        self.keeps_expired = False
        self._rng = rng
        self._expires_alone = True
        self._backing: Backing | None = None
        # None where the later stamp decides by itself.
        self._histories: Histories | None = None
        self._tombstones = buried
        # None until a missing key is watched.
        self._missing: MissingKeys | None = None

    @property
    def count(self) -> int:
        """How many records there are, those included whose deadline has passed since."""
        return self.table.count

    @property
    def volatile(self) -> int:
        """How many records have a deadline."""
        return self.table.volatile

    @property
    def soonest(self) -> int:
        """No deadline is earlier, Unix milliseconds."""
        return self.table.soonest

    def observe(self, stamp: int) -> None:
        """Make every later stamp exceed ``stamp``."""
        self.table.observe(stamp)

    def next_stamp(self) -> int:
        """Return a new stamp of this node, later than all it has seen."""
        return self.table.next_stamp()

    def peek(self, key: bytes) -> Any:
        """Return the value of a live key without counting it as used, else None."""
        return None if self._expires_now(key) else self.table.get(key)

    def record(self, key: bytes) -> Record | None:
        """Return the live record of a key, None where there is none.

        Where keys expire by a write alone (`expires_alone`) it stays what it is until that write: to look changes nothing.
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
        buried = self._tombstones
        if not buried.count and not buried.floors:
            return 0
        slot = slot_of(key)
        stamp = buried.get(slot, key)
        if not stamp and slot in buried.floors and self.table.deadline(key) is None:
            stamp = buried.floors[slot]
        return stamp if stamp > self.floor else 0

    def is_evicted(self, key: bytes) -> bool:
        """Say whether what is remembered of a key that is not held is no deletion: the storage tier has it."""
        return key in self._tombstones.evicted

    def buried(self) -> Iterator[tuple[bytes, int]]:
        """Yield the keys that were deleted, and the stamps; the store may change meanwhile, and then some of that is missing."""
        for slot in self._tombstones.slots():
            yield from [(key, stamp) for key, stamp in self._tombstones.of_slot(slot).items() if stamp > self.floor]

    @property
    def stamp(self) -> int:
        """The latest stamp that this node has given or seen."""
        return self.table.stamp

    def slot_keys(self, slot: int) -> list[bytes]:
        """Return the keys of a slot, the deleted ones that are remembered too."""
        keys = self.table.keys(slot)
        if self._tombstones.count:
            floor = self.floor
            keys += [key for key, stamp in self._tombstones.of_slot(slot).items() if stamp > floor]
        return keys

    def apply_put(self, key: bytes, value: Any, deadline: int, stamp: int, *, relay: bool = False) -> bool:
        """Take a record from another node, unless the one held here is as late or later.

        An expired one leaves a tombstone, where nodes expire keys by themselves. ``relay`` tells this node's own peers. Returns
        whether it was taken.
        """
        if not self._is_later(key, stamp):
            return False
        self._take(key, value, deadline, stamp)
        if self.received is not None:
            self.received[key] = 0
        if relay and self.dirty is not None:
            self.dirty[key] = 0
        return True

    def apply_reload(self, key: bytes, value: Any, deadline: int, stamp: int) -> bool:
        """Take a record from the storage tier, and tell the other nodes that hold the slot.

        It never replaces a record, a deletion or a floor (consistency.md, rule 11), but an eviction does not count as a deletion.
        An expired record is not taken. Returns whether it was taken.
        """
        if deadline and deadline <= self.now_ms and self._expires_alone:
            return False
        buried = self._tombstones
        if buried.evicted and key in buried.evicted and stamp > self.floor:
            mark = buried.get(slot_of(key), key)
            if is_same_write(stamp, mark):
                stamp = mark + 1
        if is_same_write(stamp, self.table.stamp_of(key)) or not self._is_later(key, stamp):
            return False
        self._take(key, value, deadline, stamp)
        if self.dirty is not None:
            self.dirty[key] = 0
        return True

    def apply_delete(self, key: bytes, stamp: int, *, relay: bool = False, evicted: bool = False) -> bool:
        """Take a deletion from another node, unless what is held here is as late or later.

        ``relay`` tells this node's own peers. ``evicted`` says that the storage tier still has the record. Returns whether it was
        taken.
        """
        if not self._is_later(key, stamp):
            return False
        self.observe(stamp)
        self._bury(key, stamp, evicted=evicted)
        if self.received is not None:
            self.received[key] = 0
        if relay and self.dirty is not None:
            self.dirty[key] = 0
        return True

    def apply_deadline(self, key: bytes, deadline: int, stamp: int, follows: int, *, relay: bool = False) -> bool | None:
        """Take a change of deadline from another node.

        ``follows`` is the stamp of the changed record, 0 if the sender cannot say. ``relay`` tells this node's own peers. Returns
        True if it was taken, and False if what is held here is later. None means that another record is held here, so that the
        sender must send the whole (consistency.md, rule 8).
        """
        if not self._is_later(key, stamp):
            return False
        held = self.table.stamp_of(key)
        if not held or (follows and held != follows):
            return None
        self.observe(stamp)
        if deadline and deadline <= self.now_ms and self._expires_alone:
            self._bury(key, stamp)
        else:
            self.table.retime(key, deadline, stamp)
        if self.received is not None:
            self.received.setdefault(key, held)
        if relay and self.dirty is not None:
            self.dirty.setdefault(key, held)
        return True

    def apply_flush(self, stamp: int) -> None:
        """Drop every record at or under ``stamp`` and refuse such from now on.

        It takes no time: what is later comes back when it is asked for or by `tend`. Until then `len` does not count it.
        """
        if stamp <= self.floor:
            return
        self.observe(stamp)
        self.floor = stamp
        self.table.sift(stamp)

    # Inside

    def _succeed(self, key: bytes) -> None:
        """Take note of what a write of this node, which gets the next stamp, has seen: what it replaces."""
        histories = self._histories
        assert histories is not None, "only stores that keep vectors ask for it"
        slot = slot_of(key)
        held = self.table.stamp_of(key) or self._tombstones.get(slot, key)
        histories.succeed(slot, key, held, self.table.stamp + STAMP_STEP, self.now_ms)

    def _is_later(self, key: bytes, stamp: int) -> bool:
        """Say whether a change under ``stamp`` comes after all that is known of the key."""
        held = self.table.stamp_of(key)
        if stamp <= self.floor:
            return False
        buried = self._tombstones
        if held or not (buried.count or buried.floors):
            return stamp > held
        slot = slot_of(key)
        return stamp > buried.get(slot, key) and stamp > buried.floors.get(slot, 0)

    def _take(self, key: bytes, value: Any, deadline: int, stamp: int) -> None:
        """Take a record that another node wrote; where nodes expire keys alone, one that has expired leaves a tombstone."""
        if type(value) is Encoded:
            value = self.table.decode(value)
            self._watch_parts(key, value)
        self.table.observe(stamp)
        if deadline and deadline <= self.now_ms and self._expires_alone:
            self._bury(key, stamp)
            return
        self.table.put(key, value, deadline, stamp)
        if self._tombstones.count:
            self._tombstones.discard(slot_of(key), key)

    def _watch_parts(self, key: bytes, value: Any) -> None:
        """Take note of a value that is no string (`hypercache.store.field_expiry`)."""

    def _bury(self, key: bytes, stamp: int, *, evicted: bool = False) -> None:
        self.table.delete(key)
        if self._missing is not None:
            # Replication sends only the deletion of a key that was created and deleted on another node.
            self._missing.discard(key)
        self._tombstones.bury(slot_of(key), key, stamp, evicted=evicted)

    def _expires_now(self, key: bytes) -> bool:
        """Drop the key and say True where its deadline has passed, and it may go."""
        table = self.table
        if table.soonest > table.now_ms:
            return False
        deadline = table.deadline(key)
        return deadline is not None and deadline != 0 and deadline <= table.now_ms and self._drop_expired(key)

    def _drop_expired(self, key: bytes) -> bool:
        """Drop a key whose deadline has passed; False where that is for another node to decide."""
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
        self._tell_expired(key)
        return True

    def _tell_expired(self, key: bytes) -> None:
        """Say that a key has expired: of all nodes that hold a copy, one does."""
        if self.table.lapsed is not None:
            self.table.lapsed[key] = 0
        if self._events is not None and (self.owned is None or self.owned[slot_of(key)]):
            self._events.happened(self, "x", "expired", key)

    def _remember_expired(self, key: bytes, stamp: int) -> None:
        """Keep the record's own stamp as a tombstone, so that an older copy elsewhere does not come back."""
        if self.dirty is not None and not self.alone:
            self._tombstones.bury(slot_of(key), key, stamp)

    def _evict(self, key: bytes) -> None:
        """Drop a key that is held; where the storage tier has it, that is no deletion."""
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
        """Delete a key that is held, under a new stamp, and note it."""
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

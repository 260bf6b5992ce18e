"""The records of a store in plain Python: what the compiled table does, said shortly.

`hypercache.core` has the same table compiled. Whatever holds for one holds for the other, memory and speed aside. Policies are no
part of it: who may evict, what is remembered of deletions, whose change wins (`hypercache.store.store`).

A *stamp* is one int, ``clock << 64 | origin``: its order is that of (clock, origin). A *deadline* is Unix milliseconds, 0 for none.
"""

from __future__ import annotations

from collections import defaultdict
from heapq import heapify, heappop, heappush
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, Final

from xxhash import xxh64_intdigest

from hypercache.slots import SLOTS, slot_of
from hypercache.values import decoded, measured, type_of

if TYPE_CHECKING:
    import random
    from collections.abc import Iterator, Sequence

    from hypercache.store.missing_keys import MissingKeys

    Row = tuple[bytes, Any, int, int]

ORIGIN_BITS: Final = 64
STAMP_STEP: Final = 1 << ORIGIN_BITS
ORIGIN_MASK: Final = STAMP_STEP - 1
CLOCK_SHIFT: Final = 16
"""From milliseconds to a stamp's clock."""

NEVER: Final = (1 << 63) - 1
TICK_MS: Final = 64
"""The unit of `Table.idle_ticks`."""

MS_PER_MINUTE: Final = 60_000
RECORD_BYTES: Final = 400
"""About what Python takes for a record beside its key and its value."""

TABLE_BYTES: Final = 10_000
"""And for a table that is empty."""

DEADLINES_SLACK_COUNT: Final = 1024
_RECORDS: Final = ("_slots", "_uses", "_all", "_expiring", "_deadlines", "used_bytes")

USES_FIRST: Final = 5
"""A new key's count of uses: not the first to go before it had a chance (as Redis has it)."""

USES_MAX: Final = 255
USES_FACTOR: Final = 10


class Use:
    """When a record was last used, in milliseconds, and how often; and what it took of memory when it was put there, in bytes."""

    __slots__ = ("last_ms", "size", "times")

    def __init__(self, now_ms: int) -> None:
        self.last_ms = now_ms
        self.size = 0
        self.times = USES_FIRST


class Pool:
    """Keys that can be drawn from by chance, however many there are."""

    __slots__ = ("_keys", "_places", "_random")

    def __init__(self, rng: random.Random) -> None:
        self._keys: list[bytes] = []
        self._places: dict[bytes, int] = {}
        self._random = rng

    def __len__(self) -> int:
        return len(self._keys)

    def add(self, key: bytes) -> None:
        """Add a key that is not there."""
        self._places[key] = len(self._keys)
        self._keys.append(key)

    def remove(self, key: bytes) -> None:
        """Remove a key: the last one takes its place."""
        place, last = self._places.pop(key), self._keys.pop()
        if last != key:
            self._keys[place] = last
            self._places[last] = place

    def draw(self, count: int, owned: Sequence[int] | None) -> list[bytes]:
        """Return so many keys, or all where there are fewer, of the slots that are ``owned``."""
        keys = self._keys
        drawn = [keys[at] for at in self._random.sample(range(len(keys)), min(count, len(keys)))]
        if owned is None or not drawn or all(owned[slot_of(key)] for key in drawn):
            return drawn
        first = self._random.randrange(len(keys))
        around = chain(range(first, len(keys)), range(first))
        return list(islice((keys[at] for at in around if owned is None or owned[slot_of(keys[at])]), count))


class Frozen:
    """The records of a table as of one moment."""

    def __init__(self, rows: list[Row]) -> None:
        self._rows = rows
        self.count = len(rows)

    def take(self, limit: int = 256) -> list[Row]:
        """Return key, value, deadline and stamp of the next records, about so many; none at the end."""
        rows = self._rows[-limit:]
        del self._rows[-limit:]
        return rows

    def records(self) -> Iterator[tuple[bytes, Any, int]]:
        """Yield key, value and deadline of each, once."""
        while rows := self.take():
            for key, value, deadline, _ in rows:
                yield key, value, deadline


class Table:
    """Records under their keys."""

    def __init__(self, origin: int, rng: random.Random, memory: object = None) -> None:
        self.now_ms = 0  # the time of what is done, Unix milliseconds
        self.stamp = origin  # the latest stamp that was made or seen here
        self.counts_uses = False  # whether a record's uses are counted, and not its last use alone noted
        self.used_bytes = TABLE_BYTES  # about what the records take of memory
        self.copies = 0  # how many frozen copies share values with it; here none does
        # `dirty`, `received`, `lapsed`, `owned`, `tombstones`, `alone`, `direct`, `guarded`, `logged`, `hits`, `misses`, `expired`,
        # `evicted`, `policy`, `samples`, `limit`: what compiled commands need of a store (`hypercache.store.Store`).
        self.dirty: dict[bytes, int] | None = None
        self.received: dict[bytes, int] | None = None
        self.lapsed: dict[bytes, int] | None = None
        self.owned: Sequence[int] | None = None
        self.tombstones: Any = None
        self.alone = self.direct = self.guarded = self.logged = False
        self.hits = self.misses = self.expired = self.evicted = 0
        self.policy, self.samples, self.limit = 0, 5, 0
        self._missing: MissingKeys | None = None
        self._origin = origin
        self._random = rng
        self._slots: defaultdict[int, dict[bytes, tuple[Any, int, int]]] = defaultdict(dict)
        self._uses: dict[bytes, Use] = {}
        self._versions: defaultdict[int, int] = defaultdict(int)
        self._all, self._expiring = Pool(self._random), Pool(self._random)
        # The soonest first; what is no longer its key's deadline counts for nothing.
        self._deadlines: list[tuple[int, bytes]] = []

    def report_writes(self, missing: MissingKeys) -> None:
        """Call ``missing.discard`` with each key that is written in one of ``missing.slots``."""
        self._missing = missing

    # Time and stamps

    def advance(self, now_ms: int) -> None:
        """Set the time of what follows; stamps follow it and never go back."""
        self.now_ms = now_ms
        self.stamp = max(self.stamp, now_ms << CLOCK_SHIFT + ORIGIN_BITS | self._origin)

    def observe(self, stamp: int) -> None:
        """Make every later stamp exceed this one."""
        self.stamp = max(self.stamp, stamp & ~ORIGIN_MASK | self._origin)

    def turn_back(self, stamp: int) -> None:
        """Make later stamps go on from this one, though there were higher ones."""
        self.stamp = stamp & ~ORIGIN_MASK | self._origin

    def next_stamp(self) -> int:
        """Return a new stamp."""
        self.stamp += STAMP_STEP
        return self.stamp

    @property
    def settles(self) -> bool:
        """Whether a flush has left something that is yet to be brought back."""
        return False

    # One record

    @property
    def count(self) -> int:
        """How many records there are."""
        return len(self._all)

    @property
    def volatile(self) -> int:
        """How many records have a deadline."""
        return len(self._expiring)

    def get(self, key: bytes) -> Any:
        """Return a value, None where the key is not held."""
        return self._slots[slot_of(key)].get(key, (None,))[0]

    def record(self, key: bytes) -> tuple[Any, int, int] | None:
        """Return value, deadline and stamp, None where the key is not held."""
        return self._slots[slot_of(key)].get(key)

    def stamp_of(self, key: bytes) -> int:
        """Return a record's stamp, 0 where the key is not held."""
        record = self.record(key)
        return 0 if record is None else record[2]

    def deadline(self, key: bytes) -> int | None:
        """Return a record's deadline (0: none), None where the key is not held."""
        record = self.record(key)
        return None if record is None else record[1]

    def size_of(self, key: bytes) -> int:
        """Return about what a record takes of memory, in bytes, 0 where the key is not held."""
        use = self._uses.get(key)
        return 0 if use is None else use.size

    def put(self, key: bytes, value: Any, deadline: int, stamp: int) -> bool:
        """Set a record; return whether the key is new."""
        slot = slot_of(key)
        if self._missing is not None and self._missing.slots[slot]:
            self._missing.discard(key)
        new = key not in self._uses
        if new:
            self._uses[key] = Use(self.now_ms)
            self._all.add(key)
        else:
            self.use(key)
            self.used_bytes -= self.size_of(key)
        self._set(slot, key, (value, deadline, stamp))
        # It is measured once: a value may change in place.
        self._uses[key].size = RECORD_BYTES + len(key) + (len(value) if type(value) is bytes else measured(value))
        self.used_bytes += self.size_of(key)
        return new

    def patch(self, key: bytes, at: int, piece: bytes) -> int:
        """Write a piece into a long string where it lies; return how long that is then, or -1 where it cannot be done, as here."""
        return -1

    def retime(self, key: bytes, deadline: int, stamp: int) -> None:
        """Give a record that is held another deadline, and the stamp of that change."""
        slot = slot_of(key)
        self._set(slot, key, (self._slots[slot][key][0], deadline, stamp))

    def _set(self, slot: int, key: bytes, record: tuple[Any, int, int]) -> None:
        before, deadline = self._slots[slot].get(key, (None, 0, 0))[1], record[1]
        self._slots[slot][key] = record
        self._versions[slot] += 1
        if deadline != before:
            if not before:
                self._expiring.add(key)
            elif not deadline:
                self._expiring.remove(key)
            if deadline:
                heappush(self._deadlines, (deadline, key))
            if len(self._deadlines) > 2 * len(self._expiring) + DEADLINES_SLACK_COUNT:
                self._deadlines = [(row[2], row[0]) for row in self._rows() if row[2]]
                heapify(self._deadlines)

    def delete(self, key: bytes) -> bool:
        """Remove a record; return whether the key was held."""
        use = self._uses.pop(key, None)
        if use is None:
            return False
        slot = slot_of(key)
        self.used_bytes -= use.size
        records = self._slots[slot]
        if records.pop(key)[1]:
            self._expiring.remove(key)
        if not records:
            # An emptied dictionary keeps its room.
            del self._slots[slot]
        self._all.remove(key)
        self._versions[slot] += 1
        return True

    # Use

    def use(self, key: bytes) -> None:
        """Count a record as used."""
        use = self._uses.get(key)
        if use is not None:
            if self.counts_uses:
                times = self.frequency(key)
                rare = times > USES_FIRST and self._random.random() * ((times - USES_FIRST) * USES_FACTOR + 1) >= 1
                use.times = min(USES_MAX, times + (not rare))
            use.last_ms = self.now_ms

    def idle_ticks(self, key: bytes) -> int:
        """Return the time since a record was last used, in units of 64 ms."""
        use = self._uses.get(key)
        return 0 if use is None else max(0, self.now_ms // TICK_MS - use.last_ms // TICK_MS)

    def frequency(self, key: bytes) -> int:
        """Return how often a record is used, 0 to 255, on a logarithmic scale; each minute without a use takes one away."""
        use = self._uses.get(key)
        if use is None:
            return 0
        return max(0, use.times - max(0, self.now_ms // MS_PER_MINUTE - use.last_ms // MS_PER_MINUTE))

    def place_of(self, key: bytes) -> int:
        """Return the address of a record; 0 where the key is not held."""
        return id(self._uses[key]) if key in self._uses else 0

    def set_use(self, key: bytes, idle_ticks: int, frequency: int) -> None:
        """Have a record be as one that was last used so long ago, or, where uses are counted, so often."""
        use = self._uses.get(key)
        if use is not None and self.counts_uses:
            use.last_ms, use.times = self.now_ms, frequency
        elif use is not None:
            use.last_ms = self.now_ms - idle_ticks * TICK_MS

    # Slots

    def slots(self, sure: bool = True) -> bytearray:
        """Return a byte for each slot: 1 if it has records. Unless ``sure``, slots that a flush emptied may have a 1, too."""
        return bytearray(bool(self._slots.get(slot)) for slot in range(SLOTS))

    def count_in(self, slot: int) -> int:
        """Return how many records a slot holds."""
        return len(self._slots[slot])

    def volatile_in(self, slot: int) -> int:
        """Return how many records of a slot have a deadline."""
        return sum(deadline != 0 for _, deadline, _ in self._slots[slot].values())

    def decode(self, value: bytes) -> Any:
        """Return an `Encoded` value in a form that `put` accepts. Raises MalformedMessageError if it is damaged."""
        return decoded(value)

    def count_among(self, owned: Sequence[int]) -> int:
        """Return how many records the slots hold that have a 1 there."""
        return sum(len(records) for slot, records in self._slots.items() if owned[slot])

    @property
    def changes(self) -> int:
        """A number that is another one after each change of any slot."""
        return sum(self._versions.values())

    def version(self, slot: int) -> int:
        """Return a number that is another one after each change of a slot."""
        return self._versions[slot]

    def keys(self, slot: int, now_ms: int = 0) -> list[bytes]:
        """Return the keys of a slot; with a time, those alone whose deadline has not passed by then."""
        return [key for key, (_, deadline, _) in self._slots[slot].items() if not (now_ms and deadline and deadline <= now_ms)]

    def stamps(self, slot: int) -> list[tuple[int, int]]:
        """Return xxh64 of each key of a slot, and its stamp."""
        return [(xxh64_intdigest(key), stamp) for key, (_, _, stamp) in self._slots[slot].items()]

    def digest(self, slot: int, now_ms: int) -> tuple[int, int, int]:
        """Return a slot's sum of xxh64(stamp and key), and from when until when it holds. ``now_ms`` 0 includes expired keys."""
        total, since, until = 0, 0, NEVER
        for key, (_, deadline, stamp) in self._slots[slot].items():
            if now_ms and deadline and deadline <= now_ms:
                since = max(since, deadline)
                continue
            if now_ms and deadline:
                until = min(until, deadline)
            total += xxh64_intdigest(stamp.to_bytes(16, "big") + key)
        return total & ORIGIN_MASK, since, until

    # Chance

    def sample(self, count: int, expiring: bool = False, owned: Sequence[int] | None = None) -> list[bytes]:
        """Return ``count`` random keys, each with about the same probability, or all if there are fewer.

        ``expiring`` draws only from keys with a deadline. ``owned`` has 1 for each slot to draw from; None is for all.
        """
        return (self._expiring if expiring else self._all).draw(count, owned)

    # Expiry

    @property
    def soonest(self) -> int:
        """No deadline is earlier."""
        return self._deadlines[0][0] if self._deadlines else NEVER

    def expire(self, limit: int, named: bool) -> tuple[int, int, list[tuple[bytes, int]] | None]:
        """Remove up to ``limit`` expired records.

        Returns how many were looked at, how many were removed, and with ``named`` the key and stamp of each. If none was looked at,
        nothing is due.
        """
        deadlines = self._deadlines
        late: list[tuple[bytes, int]] = []
        while deadlines and deadlines[0][0] <= self.now_ms and len(late) < limit:
            deadline, key = heappop(deadlines)
            if self.deadline(key) == deadline:
                late.append((key, self.stamp_of(key)))
                self.delete(key)
        return len(late), len(late), late if named else None

    def due(self, limit: int, owned: Sequence[int] | None = None) -> list[bytes]:
        """Return keys whose deadline has passed, of the slots that are ``owned``; they stay."""
        deadlines = self._deadlines
        while deadlines and self.deadline(deadlines[0][1]) != deadlines[0][0]:
            heappop(deadlines)
        if self.soonest > self.now_ms:
            return []
        late = (row[0] for row in self._rows() if row[2] and row[2] <= self.now_ms)
        return list(islice((key for key in late if owned is None or owned[slot_of(key)]), limit))

    # All of it

    def _rows(self) -> Iterator[Row]:
        return ((key, *record) for _, records in sorted(self._slots.items()) for key, record in records.items())

    def freeze(self) -> Frozen:
        """Return a copy of the records as of now."""
        return Frozen([(key, type_of(value).copy(value), *rest) for key, value, *rest in self._rows()])

    def empty(self) -> None:
        """Remove all records."""
        self.adopt(Table(self._origin, self._random))

    def sift(self, floor: int) -> None:
        """Remove all records whose stamp is not above ``floor``."""
        for key in [row[0] for row in self._rows() if row[3] <= floor]:
            self.delete(key)

    def adopt(self, other: Table) -> None:
        """Take the records of another table in the place of one's own."""
        for name in _RECORDS:
            setattr(self, name, getattr(other, name))
        for slot in range(SLOTS):
            self._versions[slot] += 1

    def exchange(self, other: Table) -> None:
        """Exchange the records of two tables, with all that is known of them."""
        for name in (*_RECORDS, "_versions"):
            held = getattr(self, name)
            setattr(self, name, getattr(other, name))
            setattr(other, name, held)
        self.observe(other.stamp)
        other.observe(self.stamp)

    def drop(self, slot: int) -> None:
        """Remove the records of a slot."""
        for key in self.keys(slot):
            self.delete(key)

    def release(self, limit: int) -> bool:
        """Free some of what was removed; False where there is nothing to do: here Python sees to that."""
        return False

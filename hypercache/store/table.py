"""Pure Python record table: a compact reference implementation of the compiled table in `hypercache.core`.

The two behave identically, apart from memory use and speed. Policy (eviction rights, tombstones, conflict resolution) is in
`hypercache.store.store`.

A *stamp* is one int, ``clock << 64 | origin``, so stamps compare as (clock, origin). A *deadline* is Unix milliseconds, 0 for none.
"""

from __future__ import annotations

from collections import defaultdict
from heapq import heapify, heappop, heappush
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, Final

from xxhash import xxh64_intdigest

from hypercache.core import COMPILED
from hypercache.slots import SLOTS, slot_of
from hypercache.store.eviction import S3FIFO_CODE
from hypercache.store.s3fifo import S3Fifo
from hypercache.store.tag_index import TagIndex
from hypercache.values import decoded, measured, type_of
from hypercache.values.tags import Tagged, with_tags

if TYPE_CHECKING:
    import random
    from collections.abc import Iterator, Sequence

    from hypercache.store.changed_keys import ChangedKeys
    from hypercache.store.fill_leases import FillLeases
    from hypercache.store.missing_keys import MissingKeys

    Row = tuple[bytes, Any, int, int]

ORIGIN_BITS: Final = 64
STAMP_STEP: Final = 1 << ORIGIN_BITS
ORIGIN_MASK: Final = STAMP_STEP - 1
CLOCK_SHIFT: Final = 16
"""Left shift that converts milliseconds to a stamp's clock."""

NEVER: Final = (1 << 63) - 1
TICK_MS: Final = 64
"""The unit of `Table.idle_ticks`."""

MS_PER_MINUTE: Final = 60_000
RECORD_BYTES: Final = 400
"""Approximate Python overhead per record, excluding its key and value."""

TABLE_BYTES: Final = 10_000
"""Approximate size of an empty table."""

DEADLINES_SLACK_COUNT: Final = 1024
_RECORDS: Final = ("_slots", "_uses", "_all", "_expiring", "_deadlines", "_s3fifo", "_tagged", "used_bytes")

USES_FIRST: Final = 5
"""Initial LFU counter. As in Redis, it keeps a new key from being evicted at once."""

USES_MAX: Final = 255
USES_FACTOR: Final = 10


class Use:
    """Per-record metadata: last access time in milliseconds, LFU counter, S3-FIFO state, and size in bytes when stored."""

    __slots__ = ("last_ms", "size", "state", "times")

    def __init__(self, now_ms: int) -> None:
        self.last_ms = now_ms
        self.size = self.state = 0
        self.times = USES_FIRST


class Pool:
    """Set of keys with constant-time random sampling."""

    __slots__ = ("_indexes", "_keys", "_random")

    def __init__(self, rng: random.Random) -> None:
        self._keys: list[bytes] = []
        self._indexes: dict[bytes, int] = {}
        self._random = rng

    def __len__(self) -> int:
        return len(self._keys)

    @property
    def keys(self) -> Sequence[bytes]:
        """A live view of the keys."""
        return self._keys

    def add(self, key: bytes) -> None:
        """Add a key that is not in the set."""
        self._indexes[key] = len(self._keys)
        self._keys.append(key)

    def remove(self, key: bytes) -> None:
        """Remove a key by moving the last key into its position."""
        index, last = self._indexes.pop(key), self._keys.pop()
        if last != key:
            self._keys[index] = last
            self._indexes[last] = index

    def draw(self, count: int, owned: Sequence[int] | None) -> list[bytes]:
        """Return up to ``count`` random keys of the ``owned`` slots."""
        keys = self._keys
        sampled = [keys[i] for i in self._random.sample(range(len(keys)), min(count, len(keys)))]
        if owned is None or not sampled or all(owned[slot_of(key)] for key in sampled):
            return sampled
        first = self._random.randrange(len(keys))
        around = chain(range(first, len(keys)), range(first))
        return list(islice((keys[i] for i in around if owned is None or owned[slot_of(keys[i])]), count))


class Frozen:
    """Point-in-time snapshot of a table."""

    def __init__(self, rows: list[Row]) -> None:
        self._rows = rows
        self.count = len(rows)
        self.saved_bytes = 0  # unknown

    def take(self, limit: int = 256) -> list[Row]:
        """Remove and return about ``limit`` records as (key, value, deadline, stamp). Returns an empty list at the end."""
        rows = self._rows[-limit:]
        del self._rows[-limit:]
        return rows

    def records(self) -> Iterator[tuple[bytes, Any, int]]:
        """Consume the snapshot, yielding (key, value, deadline)."""
        while rows := self.take():
            for key, value, deadline, _ in rows:
                yield key, value, deadline


class Table:
    """Maps keys to records."""

    def __init__(self, origin: int, rng: random.Random, memory: object = None) -> None:
        self.now_ms = 0  # the current time, Unix milliseconds
        self.stamp = origin  # the latest stamp issued or seen
        self.counts_uses = False  # whether LFU counters are updated in addition to the access time
        self.used_bytes = TABLE_BYTES  # approximate memory use of the records
        self.copies = 0  # number of snapshots and frozen values that share values with the table. `freeze` shares none
        # Store state that compiled commands need, from `dirty` to `limit`. See `hypercache.store.Store`.
        self.dirty: dict[bytes, int] | None = None
        self.received: dict[bytes, int] | None = None
        self.invalidated: dict[bytes, int] | None = None
        self.owned: Sequence[int] | None = None
        self.tombstones: Any = None
        # Whether a removed key with a deadline, or any removed key, leaves no tombstone (`Store.is_full_cache`).
        self.forgets_volatile = self.forgets_any = False
        self.alone = self.direct = self.guarded = self.logged = self.readable = self.notifies = self.backed = self.importing = False
        # Whether removing a field of a hash with field TTLs must keep the order of the others. The compiled class for those hashes
        # does not. A Raft store requires it: the order determines the digests in its log, which must be equal in all releases.
        self.keeps_field_order = False
        self.source_needs = self.refresh_window_ms = self.event_classes = self.ttl_ms = self.overhead = 0
        self.origin: Any = None
        self.pinned: dict[bytes, int] | None = None
        self.hits = self.misses = self.expired = self.evicted = 0
        self.evictions_left = 0  # until `Keyspace` compares the stores again; positive only for the store that it chose
        self.policy, self.samples, self.limit = 0, 5, 0
        self.changed_keys: ChangedKeys | None = None  # None unless a plug-in has subscribed
        self.feed_keys: tuple[ChangedKeys, ...] | None = None  # one for each outbound feed; None if there are none
        self._missing: MissingKeys | None = None
        self._leases: FillLeases | None = None
        self._origin = origin
        self._random = rng
        self._slots: defaultdict[int, dict[bytes, tuple[Any, int, int]]] = defaultdict(dict)
        self._uses: dict[bytes, Use] = {}
        self._versions: defaultdict[int, int] = defaultdict(int)
        self._all, self._expiring = Pool(self._random), Pool(self._random)
        self._s3fifo = S3Fifo(self._uses, self._all.keys)
        # Min-heap. Entries that no longer match their key's deadline are ignored.
        self._deadlines: list[tuple[int, bytes]] = []
        self._tagged: TagIndex | None = None

    def report_writes(self, missing: MissingKeys) -> None:
        """Call ``missing.discard`` with each key that is written in one of ``missing.slots``."""
        self._missing = missing

    def track_leases(self, leases: FillLeases | None) -> None:
        """Call ``leases.discard`` with each key that is set or gets a new deadline in one of ``leases.slots``. None stops that."""
        self._leases = leases

    # Time and stamps

    def advance(self, now_ms: int) -> None:
        """Set the current time. Stamps follow it but never decrease."""
        self.now_ms = now_ms
        self.stamp = max(self.stamp, now_ms << CLOCK_SHIFT + ORIGIN_BITS | self._origin)

    def observe(self, stamp: int) -> None:
        """Make all future stamps exceed this one."""
        self.stamp = max(self.stamp, stamp & ~ORIGIN_MASK | self._origin)

    def rewind_clock(self, stamp: int) -> None:
        """Continue from this stamp, even though higher ones were issued."""
        self.stamp = stamp & ~ORIGIN_MASK | self._origin

    def next_stamp(self) -> int:
        """Return a new stamp."""
        self.stamp += STAMP_STEP
        return self.stamp

    @property
    def settles(self) -> bool:
        """Whether a lazy flush has surviving records still to restore."""
        return False

    # Single records

    @property
    def count(self) -> int:
        """Number of records."""
        return len(self._all)

    @property
    def volatile(self) -> int:
        """Number of records with a deadline."""
        return len(self._expiring)

    def get(self, key: bytes) -> Any:
        """Return a value, or None if the key is missing."""
        return self._slots[slot_of(key)].get(key, (None,))[0]

    def record(self, key: bytes) -> tuple[Any, int, int] | None:
        """Return (value, deadline, stamp), or None if the key is missing. A value with tags is a `Tagged`."""
        record = self._slots[slot_of(key)].get(key)
        return record if record is None or self._tagged is None else (with_tags(record[0], self.tags(key)), *record[1:])

    def packed_record(self, key: bytes) -> tuple[Any, int, int] | None:
        """Like `record`. Only the compiled table keeps values packed, and returns those as `Encoded`."""
        return self.record(key)

    def tags(self, key: bytes) -> bytes:
        """Return a record's tag list (`hypercache.values.tags`); empty if the key is missing."""
        return b"" if self._tagged is None else self._tagged.tags_of(key)

    def swap_tag_entries(self, first: bytes, second: bytes) -> None:
        """Swap the entries of two keys in the tag index, if they have the same tags."""
        if self.tags(first) and self.tags(first) == self.tags(second):
            self.tag_index.swap(first, second)

    @property
    def tag_index(self) -> TagIndex:
        """The tag index, which is created on first use. Its memory is part of `used_bytes`."""
        if self._tagged is None:
            self._tagged = TagIndex(self._random.getrandbits(53))
        return self._tagged

    def _set_tags(self, key: bytes, tag_list: bytes, *, modifies: bool = False) -> None:
        index = self.tag_index
        self.used_bytes -= index.used_bytes
        index.set(key, tag_list, modifies=modifies)
        self.used_bytes += index.used_bytes

    def stamp_of(self, key: bytes) -> int:
        """Return a record's stamp, or 0 if the key is missing."""
        record = self.record(key)
        return 0 if record is None else record[2]

    def deadline(self, key: bytes) -> int | None:
        """Return a record's deadline (0 for none), or None if the key is missing."""
        record = self.record(key)
        return None if record is None else record[1]

    def size_of(self, key: bytes) -> int:
        """Return a record's approximate memory use in bytes, or 0 if the key is missing."""
        use = self._uses.get(key)
        return 0 if use is None else use.size

    def put(self, key: bytes, value: Any, deadline: int, stamp: int, modifies: bool = False) -> bool:
        """Set a record; return whether the key is new.

        A `Tagged` value sets the tags. Any other value removes them, unless the write ``modifies`` the previous value.
        """
        deadline = int(deadline)  # as in the compiled table: a plug-in may pass a float, which the log cannot encode
        if type(value) is Tagged:
            self._set_tags(key, value.tags, modifies=modifies)
            value = value.value
        elif not modifies and self.tags(key):
            self._set_tags(key, b"")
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
        # The size is stored, because the value may later change in place.
        value_bytes = len(value) if type(value) is bytes else measured(value)
        self._uses[key].size = RECORD_BYTES + len(key) + value_bytes + len(self.tags(key))
        self._set(slot, key, (value, deadline, stamp))
        self.used_bytes += self.size_of(key)
        if new and self.policy == S3FIFO_CODE:
            self._s3fifo.admit(self, key)
        return new

    def patch(self, key: bytes, at: int, piece: bytes) -> int:
        """Overwrite part of a large string in place. Returns its new length, or -1 if unsupported, as it always is here."""
        return -1

    def retime(self, key: bytes, deadline: int, stamp: int) -> None:
        """Set the deadline and stamp of an existing record."""
        slot = slot_of(key)
        self._set(slot, key, (self._slots[slot][key][0], int(deadline), stamp))

    def _set(self, slot: int, key: bytes, record: tuple[Any, int, int]) -> None:
        if self._leases is not None and self._leases.slots[slot]:
            self._leases.discard(key)
        before, deadline = self._slots[slot].get(key, (None, 0, 0))[1], record[1]
        self._slots[slot][key] = record
        for recorder in self._recorders():
            recorder.add(key, self.size_of(key))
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
        """Remove a record. Returns whether it existed."""
        use = self._uses.pop(key, None)
        if use is None:
            return False
        slot = slot_of(key)
        self.used_bytes -= use.size
        if self.tags(key):
            self._set_tags(key, b"")
        records = self._slots[slot]
        if records.pop(key)[1]:
            self._expiring.remove(key)
        if not records:
            # An emptied dict keeps its memory.
            del self._slots[slot]
        self._all.remove(key)
        for recorder in self._recorders():
            recorder.add(key, use.size)
        self._versions[slot] += 1
        return True

    # Access tracking

    def use(self, key: bytes) -> None:
        """Count an access to a record."""
        use = self._uses.get(key)
        if use is not None:
            if self.policy == S3FIFO_CODE:
                self._s3fifo.hit(use)
            elif self.counts_uses:
                times = self.frequency(key)
                rare = times > USES_FIRST and self._random.random() * ((times - USES_FIRST) * USES_FACTOR + 1) >= 1
                use.times = min(USES_MAX, times + (not rare))
            use.last_ms = self.now_ms

    def idle_ticks(self, key: bytes) -> int:
        """Return the time since the record's last access, in units of 64 ms."""
        use = self._uses.get(key)
        return 0 if use is None else max(0, self.now_ms // TICK_MS - use.last_ms // TICK_MS)

    def frequency(self, key: bytes) -> int:
        """Return the logarithmic LFU counter, 0 to 255. It decays by one per idle minute."""
        use = self._uses.get(key)
        if use is None:
            return 0
        return max(0, use.times - max(0, self.now_ms // MS_PER_MINUTE - use.last_ms // MS_PER_MINUTE))

    def address_of(self, key: bytes) -> int:
        """Return the address of a record, or 0 if the key is missing."""
        return id(self._uses[key]) if key in self._uses else 0

    def set_use(self, key: bytes, idle_ticks: int, frequency: int) -> None:
        """Set a record's LFU counter if accesses are counted, otherwise its idle time."""
        use = self._uses.get(key)
        if use is not None and self.counts_uses:
            use.last_ms, use.times = self.now_ms, frequency
        elif use is not None:
            use.last_ms = self.now_ms - idle_ticks * TICK_MS

    def await_reader(self, key: bytes) -> None:
        """Do not count the first access to a new record as a hit, because the reader's miss has caused the insertion."""
        if self.policy == S3FIFO_CODE and key in self._uses:
            self._s3fifo.await_reader(self._uses[key])

    def victim(self, slots: Sequence[int] | None) -> bytes | None:
        """Return the key that ``s3fifo`` evicts next from the slots marked 1 (None: all), or None if they have no records.

        The caller deletes the key. If it does not, the key stays in the main part.
        """
        return self._s3fifo.victim(self, slots)

    # Slots

    def slots(self, sure: bool = True) -> bytearray:
        """Return a byte for each slot: 1 if it has records. Unless ``sure``, slots that a flush emptied may have a 1, too."""
        return bytearray(bool(self._slots.get(slot)) for slot in range(SLOTS))

    def count_in(self, slot: int) -> int:
        """Return the number of records in a slot."""
        return len(self._slots[slot])

    def volatile_in(self, slot: int) -> int:
        """Return the number of records with a deadline in a slot."""
        return sum(deadline != 0 for _, deadline, _ in self._slots[slot].values())

    def decode(self, value: bytes) -> Any:
        """Return an `Encoded` value in a form that `put` accepts. Raises MalformedMessageError if it is damaged."""
        return decoded(value)

    def count_among(self, owned: Sequence[int]) -> int:
        """Return the number of records in the slots marked 1."""
        return sum(len(records) for slot, records in self._slots.items() if owned[slot])

    @property
    def changes(self) -> int:
        """A counter that changes whenever any slot changes."""
        return sum(self._versions.values())

    def version(self, slot: int) -> int:
        """Return a counter that changes whenever the slot changes."""
        return self._versions[slot]

    def keys(self, slot: int, now_ms: int = 0) -> list[bytes]:
        """Return the keys of a slot. With ``now_ms``, keys that have expired by then are omitted."""
        return [key for key, (_, deadline, _) in self._slots[slot].items() if not (now_ms and deadline and deadline <= now_ms)]

    def stamps(self, slot: int) -> list[tuple[int, int]]:
        """Return xxh64 of each key of a slot, and its stamp."""
        return [(xxh64_intdigest(key), stamp) for key, (_, _, stamp) in self._slots[slot].items()]

    def digest(self, slot: int, now_ms: int) -> tuple[int, int, int]:
        """Return a slot's sum of xxh64(stamp and key) and the time range in which it is valid.

        ``now_ms`` 0 includes expired keys.
        """
        total, since, until = 0, 0, NEVER
        for key, (_, deadline, stamp) in self._slots[slot].items():
            if now_ms and deadline and deadline <= now_ms:
                since = max(since, deadline)
                continue
            if now_ms and deadline:
                until = min(until, deadline)
            total += xxh64_intdigest(stamp.to_bytes(16, "big") + key)
        return total & ORIGIN_MASK, since, until

    # Random sampling

    def sample(self, count: int, expiring: bool = False, owned: Sequence[int] | None = None) -> list[bytes]:
        """Return ``count`` random keys, each with about the same probability, or all if there are fewer.

        ``expiring`` draws only from keys with a deadline. ``owned`` has 1 for each slot to draw from; None is for all.
        """
        return (self._expiring if expiring else self._all).draw(count, owned)

    # Expiry

    @property
    def soonest(self) -> int:
        """Lower bound of all deadlines."""
        return self._deadlines[0][0] if self._deadlines else NEVER

    def expire(self, limit: int, named: bool) -> tuple[int, int, list[tuple[bytes, int]] | None]:
        """Remove up to ``limit`` expired records.

        Returns the number checked, the number removed and, with ``named``, the key and stamp of each. If none was checked, nothing
        is due.
        """
        deadlines = self._deadlines
        expired: list[tuple[bytes, int]] = []
        while deadlines and deadlines[0][0] <= self.now_ms and len(expired) < limit:
            deadline, key = heappop(deadlines)
            if self.deadline(key) == deadline:
                expired.append((key, self.stamp_of(key)))
                self.delete(key)
        return len(expired), len(expired), expired if named else None

    def due(self, limit: int, owned: Sequence[int] | None = None) -> list[bytes]:
        """Return expired keys of the ``owned`` slots without removing them."""
        deadlines = self._deadlines
        while deadlines and self.deadline(deadlines[0][1]) != deadlines[0][0]:
            heappop(deadlines)
        if self.soonest > self.now_ms:
            return []
        expired = (row[0] for row in self._rows() if row[2] and row[2] <= self.now_ms)
        return list(islice((key for key in expired if owned is None or owned[slot_of(key)]), limit))

    # Whole table

    def _rows(self) -> Iterator[Row]:
        return ((key, *record) for _, records in sorted(self._slots.items()) for key, record in records.items())

    def _recorders(self) -> tuple[ChangedKeys, ...]:
        feeds = self.feed_keys or ()
        return feeds if self.changed_keys is None else (self.changed_keys, *feeds)

    def _note_all_changed(self, *, by_floor: bool = False) -> None:
        for recorder in self._recorders():
            if not (by_floor and recorder.ignores_floors):
                recorder.lose()

    def freeze(self) -> Frozen:
        """Return a snapshot of the records."""
        return Frozen([(key, with_tags(type_of(value).copy(value), self.tags(key)), *rest) for key, value, *rest in self._rows()])

    def empty(self) -> None:
        """Remove all records."""
        self.adopt(Table(self._origin, self._random))

    def sift(self, floor: int) -> None:
        """Remove all records whose stamp is not above ``floor``."""
        self._note_all_changed(by_floor=True)
        for key in [row[0] for row in self._rows() if row[3] <= floor]:
            self.delete(key)

    def adopt(self, other: Table) -> None:
        """Replace the records with those of another table."""
        self._note_all_changed()
        for name in _RECORDS:
            setattr(self, name, getattr(other, name))
        for slot in range(SLOTS):
            self._versions[slot] += 1

    def exchange(self, other: Table) -> None:
        """Swap the records of two tables, including their metadata."""
        self._note_all_changed()
        other._note_all_changed()
        for name in (*_RECORDS, "_versions"):
            mine = getattr(self, name)
            setattr(self, name, getattr(other, name))
            setattr(other, name, mine)
        self.observe(other.stamp)
        other.observe(self.stamp)

    def sum_clocks(self, above: int, until_ms: int) -> int:
        """Return the sum modulo 2^64 of the records' clocks above a limit, without the records that expire by ``until_ms``."""
        clocks = (stamp >> ORIGIN_BITS for _, _, deadline, stamp in self._rows() if not 0 < deadline <= until_ms)
        return sum(clock for clock in clocks if clock > above) & ORIGIN_MASK

    def restamp(self, clock: int) -> None:
        """Set the clock of every record's stamp. Open snapshots stay valid."""
        self._note_all_changed()
        self.observe(clock << ORIGIN_BITS)
        for key, _, deadline, stamp in list(self._rows()):
            self.retime(key, deadline, clock << ORIGIN_BITS | stamp & ORIGIN_MASK)

    def drop(self, slot: int) -> None:
        """Remove the records of a slot."""
        for key in self.keys(slot):
            self.delete(key)

    def free_later(self, value: object) -> None:
        """Take a reference to a large value that may be the last one. Only the compiled table frees it in steps."""

    def release(self, limit: int) -> bool:
        """Do one step of background freeing. Returns False if there is nothing to do. Python frees removed records at once."""
        return self._s3fifo.trim(self, limit, is_active=self.policy == S3FIFO_CODE)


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

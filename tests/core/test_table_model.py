"""The table behaves like a dict under random operations."""

import random
import sys
from typing import Any, Final, NamedTuple

import pytest
from xxhash import xxh64_intdigest

from hypercache.core._compiled import Defragmentation, stop_draining
from hypercache.slots import SLOTS, slot_of
from hypercache.store.table import NEVER, ORIGIN_BITS, ORIGIN_MASK, STAMP_STEP, TICK_MS
from hypercache.values.tags import Tagged, pack_tags, unpack_tags, with_tags
from tests.core.tables import CLOCK_SHIFT, NOW_MS, ORIGIN, new_table, rows_of, settle, take_all
from tests.store.counters import Counter

SEEDS: Final = range(10)
STEPS_COUNT: Final = 1200
KEYS: Final = {
    "few": [b"", b"a", b"{", b"{}", b"\0", b"k" * 300],
    "one slot": [b"%d{x}" % number for number in range(3600)],
    "some slots": [b"%d{%d}" % (number, number % 3) for number in range(700)],
    "many slots": [b"%d" % number for number in range(400)],
}
# Sizes around the allocator's rounding steps and its largest size class.
SIZES: Final = [0, 0, 3, 3, 4, 5, 20, 21, 30, 100, 1000, 130_990, 131_050, 131_072, 135_100, 262_100, 262_120, 262_144]
TAGS: Final = [b"", b"a", b"ab", b"b", b"t" * 256]
OBJECTS: Final = [Counter(most) for most in range(3)]


class Expected(NamedTuple):
    """A record of the model."""

    value: Any
    tags: bytes
    deadline: int
    stamp: int
    used_ms: int

    @property
    def record(self) -> tuple[Any, int, int]:
        return with_tags(self.value, self.tags), self.deadline, self.stamp


class Pair:
    """A table with its snapshots, and a dict, driven by the same operations."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.table = new_table()
        self.model: dict[bytes, Expected] = {}
        self.keys = KEYS[rng.choice(list(KEYS))]
        self.now_ms = NOW_MS
        self.clock = NOW_MS << CLOCK_SHIFT
        self.defragmentation: Any = None
        # Per snapshot: the expected rows, the snapshot, and the rows read so far.
        self.copies: list[tuple[list[Any], Any, list[Any]]] = []

    def key(self) -> bytes:
        return self.rng.choice(self.keys)

    def deadline(self) -> int:
        return self.rng.choice([0, 0, 0, self.now_ms + self.rng.randrange(1, 5000), self.now_ms, -5, -(1 << 63), (1 << 63) - 1])

    def stamp(self) -> int:
        """Return a new stamp, sometimes with another node's origin."""
        self.clock += 1
        assert self.table.next_stamp() == self.clock << ORIGIN_BITS | ORIGIN
        return self.table.stamp + self.rng.choice([0, 0, 1, (1 << ORIGIN_BITS) - 8])

    def rows(self) -> list[Any]:
        return [(key, *self.model[key].record) for key in sorted(self.model)]

    def expired(self, now_ms: int) -> list[bytes]:
        return sorted(key for key, each in self.model.items() if now_ms and each.deadline and each.deadline <= now_ms)

    def put(self, key: bytes, value: Any, deadline: int, stamp: int, modifies: bool = False) -> None:
        old = self.model.get(key)
        assert self.table.put(key, value, deadline, stamp, modifies) == (old is None)
        value, tags = (value.value, value.tags) if type(value) is Tagged else (value, old.tags if old and modifies else b"")
        self.model[key] = Expected(value, tags, deadline, stamp, self.now_ms)

    def delete(self, key: bytes) -> None:
        assert self.table.delete(key) == (self.model.pop(key, None) is not None)

    # Operations. The number in each name is its weight.

    def put_100(self) -> None:
        value = self.rng.choice(OBJECTS) if self.rng.random() < 0.1 else self.rng.randbytes(1) * self.rng.choice(SIZES)
        self.put(self.key(), value, self.deadline(), self.stamp())

    def put_tagged_60(self) -> None:
        value = self.rng.choice([b"v", b"v" * 300_000, *OBJECTS])
        if self.rng.random() < 0.7:
            value = Tagged(value, pack_tags(self.rng.sample(TAGS, self.rng.randint(1, 3))))
        self.put(self.key(), value, self.deadline(), self.stamp(), self.rng.random() < 0.5)

    def swap_tag_entries_10(self) -> None:
        first, second = self.rng.sample(self.keys, 2)
        if first in self.model:
            self.put(second, *self.model[first].record)
        self.table.swap_tag_entries(first, second)

    def put_many_1(self) -> None:
        """Write enough keys to split a leaf."""
        for key in self.keys:
            self.put(key, b"many", 0, self.table.stamp)

    def put_back_10(self) -> None:
        key = self.key()
        value = self.table.get(key)
        assert value == (self.model[key].value if key in self.model else None)
        self.put(key, value or b"", self.deadline(), self.stamp())

    def delete_20(self) -> None:
        self.delete(self.key())

    def delete_many_1(self) -> None:
        for key in self.keys[:: self.rng.choice([1, 2, 3])]:
            self.delete(key)

    def look_20(self) -> None:
        key, table = self.key(), self.table
        found = table.get(key), table.record(key), table.stamp_of(key), table.deadline(key), table.idle_ticks(key)
        table.use(key)
        if (each := self.model.get(key)) is None:
            assert found == (None, None, 0, None, 0)
            return
        idle_ticks = max(0, self.now_ms // TICK_MS - each.used_ms // TICK_MS)
        assert found == (each.value, each.record, each.stamp, each.deadline, idle_ticks)
        self.model[key] = each._replace(used_ms=self.now_ms)

    def retime_20(self) -> None:
        if (key := self.key()) in self.model:
            deadline, stamp = self.deadline(), self.stamp()
            self.table.retime(key, deadline, stamp)
            self.model[key] = self.model[key]._replace(deadline=deadline, stamp=stamp)

    def advance_5(self) -> None:
        self.now_ms += self.rng.randrange(-100, 900)
        self.table.advance(self.now_ms)
        self.clock = max(self.clock, self.now_ms << CLOCK_SHIFT)

    def observe_2(self) -> None:
        seen = self.clock + self.rng.randrange(-5, 5)
        self.table.observe(seen << ORIGIN_BITS | 10)
        self.clock = max(self.clock, seen)

    def expire_3(self) -> None:
        gone = []
        while (found := self.table.expire(100, True))[0]:
            gone += found[2] or ()
        assert sorted(gone) == [(key, self.model.pop(key).stamp) for key in self.expired(self.now_ms)]

    def due_2(self) -> None:
        assert sorted(self.table.due(1 << 30)) == self.expired(self.now_ms)

    def drop_2(self) -> None:
        slot = slot_of(self.key())
        self.table.drop(slot)
        self.model = {key: each for key, each in self.model.items() if slot_of(key) != slot}

    def empty_1(self) -> None:
        self.table.empty()
        self.model = {}

    def sift_2(self) -> None:
        floor = self.table.stamp - self.rng.randrange(2000) * STAMP_STEP
        self.table.sift(floor)
        self.model = {key: each for key, each in self.model.items() if each.stamp > floor}

    def adopt_1(self) -> None:
        other, self.model = new_table(), {}
        for number, key in enumerate(self.keys[::3]):
            self.model[key] = Expected(b"adopted", b"" if number % 7 else pack_tags(TAGS[:2]), number % 5, 0, NOW_MS)
            other.put(key, *self.model[key].record)
        self.table.adopt(other)

    def freeze_5(self) -> None:
        if len(self.copies) < 3:
            self.copies.append((self.rows(), self.table.freeze(), []))

    def take_40(self) -> None:
        if not self.copies:
            return
        copy = self.rng.choice(self.copies)
        expected, frozen, got = copy
        rows = frozen.take(self.rng.choice([1, 50, 500]))
        got += rows
        if not rows:
            assert sorted(got) == expected
        if not rows or self.rng.random() < 0.02:
            self.copies.remove(copy)

    def release_20(self) -> None:
        self.table.release(self.rng.choice([1, 100, 10_000]))

    def defragment_20(self) -> None:
        self.defragmentation = self.defragmentation or Defragmentation(self.table)
        if not self.defragmentation.step(self.rng.choice([1, 100, 10_000])):
            self.defragmentation = None
            stop_draining(1 << 30)

    def compare_3(self) -> None:
        slot = slot_of(self.key())
        held = {key: each for key, each in self.model.items() if slot_of(key) == slot}
        assert self.table.count_in(slot) == len(held)
        for now_ms in (0, self.now_ms):
            live = sorted(held.keys() - self.expired(now_ms))
            assert sorted(self.table.keys(slot, now_ms)) == live
            total = sum(xxh64_intdigest(held[key].stamp.to_bytes(16) + key) for key in live) & ORIGIN_MASK
            deadlines = [each.deadline for each in held.values() if now_ms and each.deadline]
            since = max([0, *(each for each in deadlines if each <= now_ms)])
            until = min([NEVER, *(each for each in deadlines if each > now_ms)])
            assert self.table.digest(slot, now_ms) == (total, since, until)
        assert sorted(self.table.stamps(slot)) == sorted((xxh64_intdigest(key), each.stamp) for key, each in held.items())

    def compare_all_1(self) -> None:
        table, rows, used = self.table, self.rows(), set(map(slot_of, self.model))
        assert table.slots() == bytes(slot in used for slot in range(SLOTS))
        assert rows_of(table) == rows
        tagged = {tag: [row[0] for row in rows if tag in unpack_tags(self.model[row[0]].tags)] for tag in TAGS}
        index = table.tag_index
        assert {tag: sorted(index.scan(tag, 1 << 32, 1 << 30, index.sequence)[1]) for tag in TAGS} == tagged
        assert (index.tag_count, index.entry_count) == (sum(map(bool, tagged.values())), sum(map(len, tagged.values())))
        assert (table.count, table.volatile) == (len(rows), sum(bool(row[2]) for row in rows))
        assert table.soonest <= min((row[2] for row in rows if row[2]), default=1 << 63)
        for expiring, there in ((False, table.count), (True, table.volatile)):
            drawn = table.sample(5, expiring)
            assert len(drawn) == len(set(drawn)) == min(5, there)
            assert all(self.model[key].deadline if expiring else key in self.model for key in drawn)

    def end(self) -> None:
        """Compare the remaining snapshots and records, then check that emptying frees all memory."""
        while self.copies:
            expected, frozen, got = self.copies.pop()
            assert sorted(got + take_all(frozen)) == expected
            del expected, frozen, got
        self.compare_all_1()
        self.empty_1()
        settle([self.table])
        assert self.table.used_bytes == 0


DEEDS: Final = {name: int(name.rpartition("_")[2]) for name in vars(Pair) if name[-1].isdigit()}


@pytest.mark.medium
@pytest.mark.parametrize("seed", SEEDS)
def test_the_table_gives_the_results_of_the_model(seed: int) -> None:
    rng = random.Random(seed)
    before = [sys.getrefcount(each) for each in OBJECTS]
    pair = Pair(rng)
    pair.copies.append(([], pair.table.freeze(), []))
    for deed in rng.choices(list(DEEDS), list(DEEDS.values()), k=STEPS_COUNT):
        getattr(pair, deed)()
    pair.end()
    del pair
    assert [sys.getrefcount(each) for each in OBJECTS] == before

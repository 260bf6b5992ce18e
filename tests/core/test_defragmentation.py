"""Defragmentation empties sparse slabs, and changes nothing that commands can see."""

import random
import sys
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.core import _compiled
from hypercache.slots import slot_of
from hypercache.store.defragmenter import slab_usage
from hypercache.store.tombstones import Tombstones
from hypercache.values import encoded
from hypercache.values.expiring_hashes import ExpiringHash
from hypercache.values.hashes import Hash
from hypercache.values.lists import List
from hypercache.values.sets import Set
from hypercache.values.sorted_sets import SortedSet
from hypercache.values.tags import Tagged, pack_tags
from tests.core.tables import NOW_MS, TAG, fill, new_table, rows_of, take_all
from tests.isolation import check_in_new_process

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.core._compiled import Table


COUNT = 20_000
COLLECTIONS = (Hash, Set, SortedSet, List)


def defragment(table: Table, limit: int = 256, between: Callable[[], object] = lambda: None) -> Any:
    """Run a whole pass, and return it."""
    work = _compiled.Defragmentation(table)
    while work.step(limit):
        between()
    _compiled.stop_draining(1 << 30)
    return work


def member(number: int) -> bytes:
    return b"%060d" % number


def add(value: Any, kind: type, number: int) -> None:
    if kind is List:
        value.push([member(number)], left=False)
    else:
        value.put(member(number), *{Hash: [b"%d" % number], Set: [], SortedSet: [float(number % 50)]}[kind])


def collection(kind: type, count: int) -> Any:
    value = kind()
    for number in range(count):
        add(value, kind, number)
    return value


def thinned(value_of: Callable[[int], Any], count: int = COUNT, *, deadline: int = 0, tag: bytes = b"") -> Table:
    """Return a table from which 90 % of the keys were deleted."""
    table = new_table()
    for number in range(count):
        table.put(b"%d%b" % (number, tag), value_of(number), deadline, table.next_stamp())
    for number in range(count):
        if number % 10:
            table.delete(b"%d%b" % (number, tag))
    return table


def with_many_collections(kind: type) -> Table:
    value = collection(kind, 130)
    return thinned(lambda _: value, 500)


def with_thinned_collection(kind: type, count: int = COUNT) -> Table:
    table = new_table()
    table.put(b"k", collection(kind, count), 0, 1)
    value = table.get(b"k")
    for number in range(count):
        if number % 10:
            value.discard(member(number))
    table.put(b"k", value, 0, 2)
    return table


def with_thinned_field_ttls() -> Table:
    table = new_table()
    value = ExpiringHash(
        [(member(number), b"") for number in range(COUNT)], {member(number): 1 + number for number in range(COUNT)}
    )
    assert value.soonest == 1
    for number in range(COUNT):
        if number % 10:
            value.discard(member(number))
    table.put(b"k", value, 0, 1)
    return table


def serialized(table: Table) -> list[Any]:
    return [(key, encoded(value), *rest) for key, value, *rest in rows_of(table)]


SHAPES: dict[str, Callable[[], Table]] = {
    "strings": lambda: thinned(lambda number: b"%0100d" % number),
    "deadlines": lambda: thinned(lambda number: b"%0100d" % number, deadline=NOW_MS + 1),
    "one slot": lambda: thinned(lambda number: b"%0100d" % number, tag=TAG),
    "long strings": lambda: thinned(lambda number: b"%020000d" % number, 1000),
    "tags": lambda: thinned(lambda number: Tagged(b"v", pack_tags([b"all", member(number)]))),
    "field TTLs": with_thinned_field_ttls,
    "small hashes": lambda: thinned(lambda number: Hash([(member(number), b"v")])),
    **{f"many of {kind.__name__}": partial(with_many_collections, kind) for kind in COLLECTIONS},
    **{f"members of {kind.__name__}": partial(with_thinned_collection, kind) for kind in (Hash, Set, SortedSet)},
}


def check_pass(shape: str) -> None:
    table = SHAPES[shape]()
    rows, used, before = serialized(table), table.used_bytes, slab_usage()
    work = defragment(table)
    _compiled.take_idle_bytes()
    assert slab_usage().reclaimable <= before.reclaimable // 10, shape
    assert slab_usage().active < before.active // 2, shape
    assert work.key_hits + work.key_misses == table.count, shape
    assert (serialized(table), table.used_bytes, slab_usage().allocated) == (rows, used, before.allocated), shape
    assert defragment(table).hits <= work.hits // 10, shape


def check_passes() -> None:
    for shape in SHAPES:
        check_pass(shape)


@pytest.mark.slow
def test_one_pass_empties_the_sparse_slabs_and_keeps_the_data() -> None:
    check_in_new_process(check_passes)


def test_moving_needs_no_additional_slab() -> None:
    table = SHAPES["strings"]()
    sizes = [slab_usage().active]
    assert defragment(table, between=lambda: sizes.append(slab_usage().active)).hits
    assert sizes == sorted(sizes, reverse=True)


@pytest.mark.parametrize("shape", ["one slot", "tags", "long strings", "members of Hash", "members of SortedSet", "many of List"])
def test_a_step_is_limited(shape: str) -> None:
    work = _compiled.Defragmentation(SHAPES[shape]())
    visited = moved = 0
    while work.step(50):
        assert work.hits + work.misses - visited <= 60
        assert shape != "long strings" or work.key_hits - moved <= 1
        visited, moved = work.hits + work.misses, work.key_hits
    _compiled.stop_draining(1 << 30)
    assert work.hits


@pytest.mark.medium
def test_the_tag_index_follows_moved_records() -> None:
    table = SHAPES["tags"]()
    index = table.tag_index
    before = index.scan(b"all", 1 << 32, COUNT, index.sequence)
    assert defragment(table).key_hits
    # Reuse the old blocks, so that a stale pointer would show.
    other = SHAPES["tags"]()
    assert index.scan(b"all", 1 << 32, COUNT, index.sequence) == before
    for number in range(0, COUNT, 10):
        assert index.scan(member(number), 1, 1, index.sequence) == (0, [b"%d" % number])
        table.delete(b"%d" % number)
    assert (table.used_bytes, other.count) == (0, COUNT // 10)


def test_tombstones_are_moved_too() -> None:
    table = new_table()
    table.tombstones = buried = Tombstones(COUNT)
    keys = [b"%060d{%d}" % (number, number % 50) for number in range(COUNT)]
    for stamp, key in enumerate(keys, 1):
        buried.bury(slot_of(key), key, stamp)
    for key in set(keys) - set(keys[::10]):
        buried.discard(slot_of(key), key)
    assert defragment(table, 7).hits > COUNT // 20
    assert [buried.get(slot_of(key), key) for key in keys[::10]] == list(range(1, COUNT, 10))


def test_a_snapshot_reads_moved_records_once() -> None:
    table = SHAPES["strings"]()
    expected = rows_of(table)
    snapshot = table.freeze()
    rows, keys = [], iter([row[0] for row in expected])

    def read_and_write() -> None:
        rows.extend(snapshot.take(10))
        table.put(next(keys), b"new" * 33, 0, table.next_stamp())

    assert defragment(table, 64, read_and_write).key_hits
    assert sorted(rows + take_all(snapshot)) == expected


def test_chunks_that_a_copy_shares_are_not_moved() -> None:
    table = thinned(lambda _: collection(List, 200), 600)
    copies = [(value.copied(), encoded(value)) for value in (table.get(b"%d" % number) for number in range(0, 600, 20))]
    assert defragment(table).key_hits
    fill(table, 600, collection(List, 150))
    assert all(encoded(copy) == expected for copy, expected in copies)


@pytest.mark.parametrize("kind", COLLECTIONS)
def test_a_collection_may_change_between_steps(kind: type) -> None:
    rng, table = random.Random(1), new_table()
    model = collection(kind, 200)
    keys = fill(table, 10, model)
    value = table.get(keys[0])
    # Growing the collections in turn interleaves their blocks.
    for number in range(200, 3000):
        for each in (model, *map(table.get, keys)):
            add(each, kind, number)
    del each
    for key in keys[1:]:
        table.delete(key)

    def change() -> None:
        number, adds = rng.randrange(4000), rng.random() < 0.3
        for each in (model, value):
            if adds:
                add(each, kind, number)
            elif kind is List:
                each.take(3, left=number % 2 == 0)
            else:
                each.discard(member(number))

    assert defragment(table, 3, change).hits > 10
    for _ in range(300):
        change()
    if kind is SortedSet:
        assert [value.rank(each) for each in model] == [model.rank(each) for each in model]
    assert all(each in value for each in model)
    assert sorted(value) == sorted(model)
    assert kind not in (List, SortedSet) or encoded(value) == encoded(model)


@pytest.mark.parametrize("successor", [None, b"text", collection(List, 200), collection(SortedSet, 200), collection(Set, 200)])
def test_a_collection_may_be_replaced_between_steps(successor: Any) -> None:
    table = with_thinned_collection(Hash, 5000)
    work, value = _compiled.Defragmentation(table), table.get(b"k")
    references = sys.getrefcount(value)
    assert work.step(100)
    assert sys.getrefcount(value) == references
    del value
    table.delete(b"k")
    if successor is not None:
        table.put(b"k", successor, 0, 3)
    while work.step(100):
        pass
    _compiled.stop_draining(1 << 30)
    assert [row[1] for row in serialized(table)] == ([] if successor is None else [encoded(successor)])


def test_blocks_of_every_size_keep_their_content() -> None:
    table, value = new_table(), collection(Hash, 200)
    table.put(b"k", value, 0, 1)
    value = table.get(b"k")
    sizes = [(base << shift) + more for shift in range(15) for base in (16, 17, 31) for more in (-16, -15, 0)]
    for step, size in enumerate([*sizes, *reversed(sizes)]):
        fields = {b"%03d" % number: bytes([step % 64 + number]) * size for number in range(3)}
        for field, text in fields.items():
            value.put(field, text)
        assert {field: value[field] for field in fields} == fields

"""In-place updates and lazy freeing of large strings."""

import pytest

from hypercache.store.store import Store
from hypercache.values import free_step, type_of
from hypercache.values.encoding_limits import Packing
from hypercache.values.hashes import Hash
from hypercache.values.lists import List
from hypercache.values.sets import Set
from hypercache.values.sorted_sets import SortedSet
from hypercache.values.streams import Pending, Stream
from tests.store.stores import make

LONG = 3 << 20
MIB = 1 << 20


def with_long_string() -> tuple[Store, int]:
    """Return a store and the address of its large string."""
    store = make(replicating=True)
    store.put(b"a", bytes(LONG), 0)
    return store, id(store.peek(b"a"))


def test_patch_does_not_copy_the_string() -> None:
    store, place = with_long_string()
    before = store.stamp
    for at, piece in ((5, b"abc"), (LONG - 2, b"wxyz")):
        store.patch(b"a", at, piece, (b"SETRANGE",))
    value = store.peek(b"a")
    assert value == bytes(5) + b"abc" + bytes(LONG - 10) + b"wxyz"
    assert id(value) == place
    assert store.dirty == {b"a": 0}
    assert store.stamp > before


@pytest.mark.parametrize("holder", ["a client", "a copy of the store"])
def test_patch_leaves_shared_references_unchanged(holder: str) -> None:
    store, _ = with_long_string()
    held = store.peek(b"a") if holder == "a client" else store.freeze()
    assert store.patch(b"a", 0, b"new", (b"SETRANGE",)) == LONG
    assert store.get(b"a") == b"new" + bytes(LONG - 3)
    assert (held if isinstance(held, bytes) else next(iter(held.records()))[1]) == bytes(LONG)


def test_only_the_first_patch_during_a_snapshot_copies_the_string() -> None:
    store, _ = with_long_string()
    frozen = store.freeze()
    store.patch(b"a", 0, b"one", (b"SETRANGE",))
    address = id(store.peek(b"a"))
    store.patch(b"a", 3, b"two", (b"SETRANGE",))
    assert (id(store.peek(b"a")), store.peek(b"a")[:6]) == (address, b"onetwo")
    assert list(frozen.records()) == [(b"a", bytes(LONG), 0)]


@pytest.mark.parametrize("old", [None, b"", b"short", b"x" * LONG])
@pytest.mark.parametrize("at", [0, 3, 40, 8 << 20])
def test_patch_writes_at_the_offset_for_any_old_value(old: bytes | None, at: int) -> None:
    store = make()
    if old is not None:
        store.put(b"a", old, 0)
    value = bytearray(old or b"")
    value.extend(bytes(max(0, at - len(value))))
    value[at : at + 5] = b"piece"
    assert store.patch(b"a", at, b"piece", (b"SETRANGE",)) == len(value)
    assert store.get(b"a") == value


def test_patch_invalidates_the_cached_hash() -> None:
    store, _ = with_long_string()
    assert hash(store.peek(b"a")) == hash(bytes(LONG))
    store.patch(b"a", 0, b"new", (b"SETRANGE",))
    assert hash(store.peek(b"a")) == hash(b"new" + bytes(LONG - 3))


@pytest.mark.parametrize("how", ["deleted", "replaced", "flushed", "expired"])
def test_very_large_string_is_freed_incrementally(how: str) -> None:
    store = make()
    store.put(b"a", bytes(64 * MIB), store.now_ms + 5 if how == "expired" else 0)
    used = store.used_bytes()
    if how == "replaced":
        store.put(b"a", b"")
    elif how == "flushed":
        store.flush()
    elif how == "expired":
        store.advance(store.now_ms + 10)
        store.expire_due()
    else:
        store.delete(b"a")
    steps = 0
    while store.release_one():
        steps += 1
    assert steps >= 16
    assert store.used_bytes() < used - 64 * MIB


def members(count: int) -> list[bytes]:
    return [b"%d" % number for number in range(count)]


@pytest.mark.parametrize(
    "value",
    [
        Set(members(10_000)),
        List(members(10_000)),
        Hash((each, each) for each in members(10_000)),
        SortedSet((each, float(each)) for each in members(10_000)),
    ],
    ids=lambda value: type_of(value).name,
)
def test_large_collection_is_freed_incrementally(value: Set | List | Hash | SortedSet) -> None:
    steps = 0
    while free_step(value):
        steps += 1
        assert steps < 1000
    assert steps >= 5
    assert len(value) == 0


def test_stream_is_freed_a_few_nodes_and_pending_entries_at_a_time() -> None:
    stream, packing = Stream(), Packing()
    group = stream.create_group(b"g", (0, 0), 0)
    group.consumer(b"c", 0)
    for number in range(1, 6001):
        stream.add((number, 0), (b"f", b"v"), packing)
        group.deliver((number, 0), b"c", Pending(b"c", 0, 1))
    shared, left = stream.nodes[-1], (len(stream.nodes), len(group.pending))
    while free_step(stream):
        before, left = left, (len(stream.nodes), len(group.pending))
        assert before[0] - left[0] <= 10
        assert before[1] - left[1] <= 2000
    assert (left, len(shared.ids)) == ((0, 0), 100)


def test_slot_queries_do_not_resurrect_flushed_keys() -> None:
    store = make()
    for number in range(5000):
        store.put(b"%d" % number, b"v")
    stamp = store.next_stamp()
    store.put(b"later", b"v")
    store.apply_flush(stamp)
    assert store.nonempty_slots()
    store.scan(0, 1)
    store.count_among(bytes([1]) * 16384)
    assert store.settles
    assert store.scan(0, 10) == (0, [b"later"])
    while store.release_one():
        pass
    assert not store.settles
    assert store.count_among(bytes([1]) * 16384) == 1

"""Backfill of storage nodes after a slot takeover or when a storage node joins."""

from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import Deferred, fail
from twisted.internet.task import deferLater

from hypercache.errors import BackendUnavailableError, LinkLostError
from hypercache.resp.replies import OK
from hypercache.slots import SLOTS, slot_of
from hypercache.storage_tier import StoredRecord
from hypercache.storage_tier._limits import STORAGE_WARM_UP_COUNT
from hypercache.storage_tier.read_through import UNREADABLE
from tests.storage_tier.nodes import NOW_MS, StorageNode, ThreadlessReactor
from tests.storage_tier.tier_nodes import TierNode

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

MS = 1 << 80
OTHER = 1 << 50
"""Origin ID of another node."""


@pytest.fixture
def reactor() -> ThreadlessReactor:
    return ThreadlessReactor()


@pytest.fixture
def start(tmp_path: Path, reactor: ThreadlessReactor) -> Iterator[Callable[..., TierNode]]:
    nodes: list[TierNode] = []

    def make(*overrides: str) -> TierNode:
        nodes.append(TierNode(tmp_path / f"node{len(nodes)}", reactor, *overrides))
        return nodes[-1]

    yield make
    for node in nodes:
        node.stop()


def stamp(milliseconds: int) -> int:
    return (NOW_MS + milliseconds) * MS | OTHER


def keep(storage: StorageNode, key: bytes, value: bytes | None, at: int) -> None:
    storage.backend.write([StoredRecord("default", key, value, 0, at)])


def values(storage: StorageNode) -> dict[bytes, bytes | None]:
    return {key: record.value for (name, key), record in storage.backend.records.items() if name == "default"}


def test_new_primary_backfills_changes_lost_with_the_old_primary_queue(
    start: Callable[..., TierNode], reactor: ThreadlessReactor
) -> None:
    storage = StorageNode(reactor)
    node = start("memory.maxmemory=1", "memory.policy=lru")
    node.know(100, storage)
    for number in range(600):
        key = b"%d" % number
        node.store.apply_put(key, b"old", 0, stamp(-9))
        if number % 3:
            keep(storage, key, b"old", stamp(-9))
    node.store.apply_put(b"1", b"new", 0, stamp(-5))
    node.store.apply_delete(b"2", stamp(-5))
    # Both were evicted by their primary. This storage node has key 4; only another one has key 3.
    for key in (b"3", b"4"):
        node.store.apply_delete(key, stamp(-9) + 1, evicted=True)
    for _ in range(100):
        reactor.turn(0.01)
    assert node.tier.backfill.added == 0, "it serves nothing of that"
    node.own(1)
    assert node.tier.backfill.unsettled > 0
    assert not node.store.evict_one(), "nothing may go that perhaps nobody else has"
    node.level()
    expected: dict[bytes, bytes | None] = {b"%d" % number: b"old" for number in range(600)}
    del expected[b"3"]
    assert values(storage) == expected | {b"1": b"new", b"2": None}
    assert storage.backend.records["default", b"1"].stamp == stamp(-5)
    assert node.tier.backfill.added == 201
    assert node.store.evict_one()


def test_newer_version_from_a_storage_node_is_applied(start: Callable[..., TierNode], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    node = start()
    node.know(100, storage)
    for key in (b"a", b"b"):
        node.store.apply_put(key, b"old", 0, stamp(-9))
    keep(storage, b"a", b"new", stamp(-5))
    keep(storage, b"b", None, stamp(-5))
    node.own(1)
    node.level()
    assert (node.get(b"a"), node.get(b"b")) == (b"new", None)
    assert values(storage) == {b"a": b"new", b"b": None}


def test_regained_slot_is_compared_again(start: Callable[..., TierNode], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    node = start()
    node.know(100, storage)
    node.own(1)
    node.level()
    node.own(0)
    node.store.apply_put(b"k", b"v", 0, stamp(-1))
    node.own(1)
    node.level()
    assert values(storage) == {b"k": b"v"}


def test_new_storage_node_gets_records_that_are_not_in_memory(start: Callable[..., TierNode], reactor: ThreadlessReactor) -> None:
    first, second = StorageNode(reactor), StorageNode(reactor)
    node = start()
    node.know(100, first)
    node.own(1)
    for number in range(20):
        node.put(b"%d" % number, b"v")
    node.level()
    for number in range(300):
        keep(first, b"{t}%d" % number, b"cold" if number % 7 else None, stamp(-9))
    node.know(101, second)
    node.level()
    assert values(second) == values(first)
    assert len(values(second)) == 320
    assert len(node.store) == 20
    # A reconnect does not repeat the backfill.
    added = node.tier.backfill.added
    node.links[101] = second.link(101)
    for _ in range(300):
        reactor.turn(0.5)
    assert node.tier.backfill.added == added
    # The new storage node can serve reads alone.
    node.links[100].usable = False
    assert node.get(b"{t}1") == b"cold"


def test_record_being_copied_between_storage_nodes_is_readable(start: Callable[..., TierNode], reactor: ThreadlessReactor) -> None:
    first, second = StorageNode(reactor), StorageNode(reactor)
    node = start()
    node.know(100, first)
    node.own(1)
    node.level()
    keep(first, b"k", b"cold", stamp(-9))
    second.backend.fault_of = {b"k": BackendUnavailableError("busy")}
    node.know(101, second)
    node.until(lambda: node.tier.queue.is_pending("default", b"k"))
    assert node.get(b"k") == b"cold"
    # A deletion during the copy takes effect.
    node.delete(b"k")
    assert node.get(b"k") is None
    second.backend.fault_of = {}
    node.level()
    assert values(first) == values(second) == {b"k": None}


def test_storage_node_on_a_complete_backend_needs_no_backfill(start: Callable[..., TierNode], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    node = start()
    node.know(100, storage)
    node.own(1)
    for number in range(20):
        node.put(b"%d" % number, b"v")
    node.level()
    node.know(101, storage, since=2)
    node.level()
    assert node.tier.backfill.added == 0


def test_storage_node_being_backfilled_is_not_trusted_alone(start: Callable[..., TierNode], reactor: ThreadlessReactor) -> None:
    first, second = StorageNode(reactor), StorageNode(reactor)
    node = start()
    node.know(100, first)
    node.own(1)
    node.level()
    keep(first, b"k", b"new", stamp(-5))
    node.links[100].usable = False
    keep(second, b"k", b"old", stamp(-9))
    node.know(101, second)
    assert node.get(b"k") == UNREADABLE
    for _ in range(200):
        reactor.turn(0.5)
    assert node.tier.backfill.unfilled > 0, "what the other one alone may have is not known"
    assert node.get(b"k") == UNREADABLE
    # Slots that this node takes over are still written to it.
    node.own(0)
    node.store.apply_put(b"taken over", b"v", 0, stamp(-3))
    node.own(1)
    node.until(lambda: b"taken over" in values(second))
    node.links[100].usable = True
    node.level()
    node.links[100].usable = False
    assert node.get(b"k") == b"new"


@pytest.mark.parametrize("lost", ["its backend", "its membership"])
def test_storage_node_that_lost_data_is_backfilled_again(
    lost: str, start: Callable[..., TierNode], reactor: ThreadlessReactor
) -> None:
    storage = StorageNode(reactor)
    node = start()
    node.know(100, storage)
    node.own(1)
    node.put(b"k", b"v")
    node.level()
    # The storage node loses data without reporting it.
    if lost == "its backend":
        storage.backend.records.clear()
        storage.backend.known_floors.clear()
        node.links[100] = storage.link(100)
    else:
        del storage.backend.records["default", b"k"]
        node.know(100, storage, since=2)
    node.until(lambda: values(storage) == {b"k": b"v"}, seconds=5)
    node.level()


def test_backfill_pauses_on_a_long_queue_and_resumes_after_an_error(
    start: Callable[..., TierNode], reactor: ThreadlessReactor
) -> None:
    storage = StorageNode(reactor)
    node = start("storage.queue=1000")
    node.know(100, storage)
    for number in range(3000):
        node.store.apply_put(b"%d" % number, b"v", 0, stamp(-9))
    node.own(1)
    longest = 0

    def is_in_sync() -> bool:
        nonlocal longest
        longest = max(longest, len(node.tier.queue.pending) + len(node.tier.queue._buffered))
        return node.is_in_sync()

    node.until(lambda: node.tier.backfill.added > 500)
    storage.backend.fault = BackendUnavailableError("down")
    for _ in range(300):
        reactor.turn(0.01)
    assert not node.is_in_sync()
    storage.backend.fault = None
    node.until(is_in_sync)
    assert len(values(storage)) == 3000
    assert longest < 1000


def test_backfill_completes_from_a_slow_and_flaky_source(
    start: Callable[..., TierNode], reactor: ThreadlessReactor, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = StorageNode(reactor), StorageNode(reactor)
    node = start("storage.timeout=2")
    node.know(100, first)
    node.own(1)
    node.level()
    for number in range(300):
        keep(first, b"%d" % number, b"v", stamp(-9))
    handle, asked = first.serving.handle, 0

    def poorly(context: Any, message: Any) -> Deferred[Any]:
        nonlocal asked
        asked += 1
        if not asked % 30:
            return fail(LinkLostError("cut"))
        return deferLater(reactor, 3, handle, context, message)

    monkeypatch.setattr(first.serving, "handle", poorly)
    node.know(101, second)
    node.until(lambda: node.tier.backfill.unfilled == 0 and len(values(second)) == 300, seconds=2000)


def test_copy_between_storage_nodes_leaves_queue_capacity_free(
    start: Callable[..., TierNode], reactor: ThreadlessReactor, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = StorageNode(reactor), StorageNode(reactor)
    write = second.backend.write

    def slow_write(records: list[StoredRecord]) -> Deferred[None]:
        done: Deferred[None] = Deferred()
        reactor.callLater(1.0, lambda: write(records).chainDeferred(done))
        return done

    monkeypatch.setattr(second.backend, "write", slow_write)
    node = start("storage.queue=200", "storage.batch=50")
    node.know(100, first)
    node.own(1)
    node.level()
    for number in range(700):
        keep(first, b"{t}%d" % number, b"v", stamp(-9))
    node.know(101, second)
    longest = 0

    def is_filled() -> bool:
        nonlocal longest
        longest = max(longest, len(node.tier.queue.pending) + len(node.tier.queue._buffered))
        return len(values(second)) == 700

    node.until(is_filled)
    assert 100 < longest <= 100 + STORAGE_WARM_UP_COUNT


def test_newly_owned_empty_slots_are_warmed_up_from_storage(start: Callable[..., TierNode], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    for number in range(50):
        keep(storage, b"{t}%d" % number, b"v", stamp(-9))
    node = start()
    node.know(100, storage)
    owned = bytearray(SLOTS)
    for key in (b"{t}", b"{u}"):
        owned[slot_of(key)] = 1
    node.keyspace.own_slots(lambda store: owned)
    node.tier.owned_changed()
    node.until(lambda: len(node.store) == 50)
    node.level()
    assert node.tier.backfill.added == 0
    assert node.tier.warm_up.keys == 50


def test_empty_slot_is_not_warmed_up_from_an_incomplete_storage_node(
    start: Callable[..., TierNode], reactor: ThreadlessReactor
) -> None:
    whole, behind = StorageNode(reactor), StorageNode(reactor)
    first = start()
    first.know(100, whole)
    first.own(1)
    first.level()
    keys = [b"{%d}" % number for number in range(20)]
    for key in keys:
        keep(whole, key, b"new", stamp(-5))
        keep(behind, key, b"old", stamp(-9))
    node = start()
    node.know(100, whole)
    node.know(101, behind)
    node.links[100].usable = False
    node.own(1)
    for _ in range(300):
        reactor.turn(0.01)
    assert len(node.store) == 0
    node.links[100].usable = True
    node.level()
    node.until(lambda: not node.tier.warm_up.running)
    assert [node.store.get(key) for key in keys] == [b"new"] * 20


def test_tombstones_are_kept_until_the_tier_has_them(start: Callable[..., TierNode], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    node = start()
    node.know(100, storage)
    node.store.apply_put(b"other", b"v", 0, stamp(-9))
    node.own(1)
    assert node.tier.stored_until(node.store) == 0, "what it took over was not compared yet"
    node.level()
    storage.backend.fault = BackendUnavailableError("down")
    node.put(b"k", b"v")
    node.keyspace.advance(NOW_MS + 1000)
    node.put(b"l", b"v")
    node.changes.drain()
    record = node.store.record(b"k")
    assert record is not None
    until = node.tier.stored_until(node.store)
    assert until is not None
    assert until < record.stamp
    for _ in range(50):
        reactor.turn(0.01)
    assert node.tier.stored_until(node.store) == until
    storage.backend.fault = None
    node.level()
    until = node.tier.stored_until(node.store)
    assert until is not None
    assert until > record.stamp


def test_floors_and_backfill_markers_persist_in_the_backend(start: Callable[..., TierNode], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    node = start()
    node.know(100, storage)
    node.own(1)
    node.put(b"k", b"v")
    node.changes.drain()
    node.store.flush()
    node.level()
    other = start()
    other.know(100, storage)
    other.own(1)
    other.level()
    # The floor is fetched before the first read.
    keep(storage, b"late", b"v", stamp(-1000))
    storage.backend.known_floors = dict(storage.backend.known_floors)
    assert other.get(b"k") is None
    assert other.store.floor == node.store.floor
    assert storage.backend.records["hypercache tier", b"filled:%016x" % 100].value is not None


@pytest.mark.medium
def test_node_reads_back_more_data_than_fits_in_memory(start: Callable[..., TierNode], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    node = start("memory.maxmemory=600000", "memory.policy=lru", "storage.queue=200")
    node.know(100, storage)
    node.own(1)
    node.level()
    told: list[list[Any]] = []
    for number in range(2000):
        told.append(node.put(b"%d" % number, b"%d" % number + b"x" * 1000))
        if not number % 50:
            node.until(lambda: all(told))
    node.until(lambda: all(told))
    assert all(each == [OK] for each in told)
    assert node.keyspace.peak_bytes < 680_000
    assert node.store.evicted > 1000
    node.level()
    assert len(values(storage)) == 2000
    assert None not in values(storage).values()
    for number in range(0, 2000, 7):
        found = node.get(b"%d" % number)
        assert found == b"%d" % number + b"x" * 1000
    # Reads queue no changes.
    assert not node.tier.queue.pending

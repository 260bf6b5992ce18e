"""Back pressure: writes wait for a slow storage tier, and fail with a reason only if it makes no progress."""

from typing import TYPE_CHECKING

import pytest

from hypercache.errors import BackendUnavailableError
from hypercache.resp.execution.local_run import NOT_YET
from hypercache.resp.replies import OK, error
from hypercache.slots import SLOTS, slot_of
from hypercache.storage_tier import StoredRecord
from hypercache.storage_tier.write_behind._limits import (
    STORAGE_WAITING_MAX_BYTES,
    STORAGE_WAITING_MAX_COUNT,
    STORAGE_WAITING_MAX_SECONDS,
)
from hypercache.storage_tier.write_behind.blocked_writes import BlockedWrites
from hypercache.storage_tier.write_behind.service import NOT_DURABLE, REFUSED
from tests.storage_tier.nodes import NOW_MS, StorageNode, ThreadlessReactor
from tests.storage_tier.tier_nodes import TierNode

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

VALUE = b"x" * 1000
MEMORY = ("memory.maxmemory=600000", "memory.policy=lru")


@pytest.fixture
def reactor() -> ThreadlessReactor:
    return ThreadlessReactor()


@pytest.fixture
def storage(reactor: ThreadlessReactor) -> StorageNode:
    return StorageNode(reactor)


@pytest.fixture
def start(tmp_path: Path, reactor: ThreadlessReactor, storage: StorageNode) -> Iterator[Callable[..., TierNode]]:
    """Return a function that starts a node, in sync with its storage node."""
    nodes: list[TierNode] = []

    def make(*overrides: str) -> TierNode:
        node = TierNode(tmp_path / "node", reactor, *overrides)
        nodes.append(node)
        node.know(100, storage)
        node.own(1)
        node.level()
        return node

    yield make
    for node in nodes:
        node.stop()


def sets(count: int, name: bytes = b"k") -> list[list[bytes]]:
    # Use one slot, because each slot has its own memory overhead.
    return [[b"set", b"{slot}%b%d" % (name, number), VALUE] for number in range(count)]


def test_one_pipeline_may_write_more_than_fits_in_memory(start: Callable[..., TierNode], storage: StorageNode) -> None:
    node = start(*MEMORY)
    told = node.run(*sets(1500))
    assert told == []
    assert len(node.tier.queue.room) == 1
    node.until(lambda: told)
    assert told == [OK] * 1500
    # The limit, plus the headroom for local writes, plus the writes of one iteration.
    assert node.keyspace.peak_bytes < 680_000
    node.level()
    assert len(storage.backend.records) > 1500
    assert not node.store._pinned


@pytest.mark.slow
@pytest.mark.parametrize("max_frame", [1 << 20, 50_000], ids=["in one frame", "in many"])
def test_one_pipeline_may_read_more_than_fits_in_memory(
    start: Callable[..., TierNode], storage: StorageNode, max_frame: int
) -> None:
    node = start(*MEMORY)
    node.replies(*sets(1500))
    node.level()
    storage.serving._max_frame = max_frame
    # The second pass starts with memory full from the first.
    for _ in range(2):
        assert node.replies(*([b"get", key] for _, key, _ in sets(1500))) == [VALUE] * 1500
    assert node.keyspace.peak_bytes < 680_000
    assert not node.store._pinned


def test_keys_of_later_reads_are_evicted_for_the_current_read(start: Callable[..., TierNode]) -> None:
    node = start(*MEMORY)
    value, names = VALUE * 95, [b"{slot}%d" % number for number in range(8)]
    node.replies(*([b"set", name, value] for name in names))
    node.level()
    for name in names:
        node.replies([b"get", name])
    # The first read needs memory that is occupied by the keys of the following reads.
    names.sort(key=lambda name: node.store.peek(name) is not None)
    assert node.keyspace.used_bytes() > 7 * 95_000
    assert node.replies(*([b"get", name] for name in names)) == [value] * 8


def test_background_fetch_proceeds_while_clients_fill_memory(start: Callable[..., TierNode], storage: StorageNode) -> None:
    node = start("memory.maxmemory=600000")
    names = [b"{slot}%d" % number for number in range(4)]
    storage.backend.write([StoredRecord("default", name, VALUE * 250, 0, NOW_MS << 80) for name in names])
    # Eviction is off, so memory is full after the first three keys.
    told = node.run(*([b"get", name] for name in names[:3]))
    fetched: list[None] = []
    node.tier.read_through.fetch(node.store, names[3:]).addCallback(fetched.append)
    node.until(lambda: told and fetched)
    assert told == [VALUE * 250] * 3
    assert node.store.get(names[3]) == VALUE * 250


@pytest.mark.slow
def test_writes_are_not_rejected_while_a_slow_tier_makes_progress(
    start: Callable[..., TierNode], storage: StorageNode, reactor: ThreadlessReactor
) -> None:
    node = start(*MEMORY, "storage.timeout=5")
    storage.backend.held = []
    replies = [node.run(*sets(100, b"%d:" % client)) for client in range(160)]

    def release_one() -> bool:
        # A batch takes three iterations, which is more than half of the timeout.
        reactor.advance(1)
        held = storage.backend.held
        if held:
            held.pop(0)()
        return all(replies)

    began = reactor.seconds()
    node.until(release_one)
    assert replies == [[OK] * 100] * 160
    assert reactor.seconds() - began > 20
    storage.backend.release()


@pytest.mark.medium
def test_stalled_tier_rejects_writes_with_the_reason(
    start: Callable[..., TierNode], storage: StorageNode, reactor: ThreadlessReactor
) -> None:
    node = start(*MEMORY, "storage.timeout=10")
    storage.backend.fault = BackendUnavailableError("down")
    told = node.run(*sets(900))
    began = reactor.seconds()
    node.until(lambda: told)
    assert 10 <= reactor.seconds() - began < 11
    kept = told.count(OK)
    assert 100 < kept < 600
    assert set(told[kept:]) == {
        error("OOM memory is full, and the storage tier has accepted nothing for 10 seconds: storage node 100 says: retry later")
    }
    # Further writes fail immediately.
    began = reactor.seconds()
    told = node.run(*sets(2, b"l"))
    node.until(lambda: told)
    assert reactor.seconds() - began < 0.1
    # Reads still work and return the earlier writes.
    assert node.run([b"get", b"{slot}k0"]) == [VALUE]
    storage.backend.fault = None
    node.level()
    told = node.run(*sets(900, b"late"))
    node.until(lambda: told)
    assert told == [OK] * 900


def test_a_tier_that_cannot_be_reached_is_named_as_the_reason(start: Callable[..., TierNode]) -> None:
    node = start(*MEMORY)
    node.links[100].cut()
    told = node.run(*sets(900))
    node.until(lambda: told)
    assert told[-1].endswith(b": storage node 100 cannot be reached\r\n")


def test_writes_wait_while_the_queue_is_full(
    start: Callable[..., TierNode], storage: StorageNode, reactor: ThreadlessReactor
) -> None:
    node = start("storage.queue=10", "storage.timeout=3")
    storage.backend.held = []
    first = node.run(*sets(10))
    node.until(lambda: first)
    # Reads still work.
    assert node.run([b"get", b"{slot}k1"]) == [VALUE]
    told = node.run([b"set", b"l", b"v"])
    reactor.advance(1)
    node.changes.drain()
    assert told == []
    storage.backend.release()
    node.until(lambda: told)
    assert told == [OK]


def test_forwarded_commands_are_returned_unrun_before_the_sender_times_out(
    start: Callable[..., TierNode], storage: StorageNode, reactor: ThreadlessReactor
) -> None:
    node = start(*MEMORY, "storage.timeout=30")
    told = node.run([b"set", b"here", b"v"])
    node.level()
    storage.backend.held = []
    told = node.run(*sets(900), [b"get", b"here"], until=reactor.seconds() + 1)
    node.until(lambda: told)
    kept = told.count(OK)
    assert 100 < kept < 600
    # A read after a write that has not run must not run either.
    assert told[kept:] == [error(NOT_YET)] * (901 - kept)
    assert not node.store._pinned
    storage.backend.release()
    told = node.run(*sets(900)[kept:])
    node.until(lambda: told)
    assert told == [OK] * (900 - kept)


def test_without_eviction_a_full_memory_refuses_at_once(start: Callable[..., TierNode], storage: StorageNode) -> None:
    node = start("memory.maxmemory=600000")
    storage.backend.held = []
    told = node.run(*sets(900))
    node.until(lambda: told)
    assert told[-1] == b"-OOM command not allowed when used memory > 'maxmemory'.\r\n"
    storage.backend.release()


@pytest.mark.medium
def test_replica_data_leaves_memory_for_primary_writes(start: Callable[..., TierNode]) -> None:
    node = start(*MEMORY)
    owned = bytearray(SLOTS)
    owned[slot_of(b"{slot}")] = 1
    node.keyspace.own_slots(lambda store: owned)
    node.tier.owned_changed()
    copies = 0
    while node.keyspace.make_room(node.store):
        node.store.apply_put(b"{copy}%d" % copies, VALUE, 0, (NOW_MS << 80) + copies)
        copies += 1
    told = node.run(*sets(300))
    node.until(lambda: told)
    assert told == [OK] * 300
    assert node.keyspace.peak_bytes < 680_000
    told = node.run(*([b"get", key] for _, key, _ in sets(300)))
    node.until(lambda: told)
    assert told == [VALUE] * 300
    assert node.store.count_in_slot(slot_of(b"{copy}")) == copies


def test_writes_are_rejected_before_running_while_the_queue_disk_fails(
    start: Callable[..., TierNode], monkeypatch: pytest.MonkeyPatch
) -> None:
    node = start()
    working = node.tier.queue._file.change

    def failing(*args: object) -> None:
        raise BackendUnavailableError("the disk is full")

    monkeypatch.setattr(node.tier.queue._file, "change", failing)
    first = node.put(b"k", b"v")
    node.until(lambda: first)
    assert first == [error(NOT_DURABLE)]
    told = node.run([b"set", b"k", b"refused"], [b"get", b"k"])
    node.until(lambda: told)
    assert told == [error(REFUSED), b"v"]
    monkeypatch.setattr(node.tier.queue._file, "change", working)
    node.level()
    told = node.put(b"k", b"later")
    node.until(lambda: told)
    assert told == [OK]


class Waiters:
    """Blocked writes, with free capacity controlled by the test."""

    def __init__(self, reactor: ThreadlessReactor, timeout: float = 5.0) -> None:
        self.reactor = reactor
        self.room = BlockedWrites(timeout=timeout, trouble=lambda: "why", clock=reactor)
        self.open = 0
        self.told: list[str | None] = []

    def has_room(self) -> bool:
        return self.open > 0

    def wait(self, size: int = 0) -> None:
        def done(line: str | None) -> None:
            self.open -= line is None
            self.told.append(line)

        self.room.wait(self.has_room, done, size=size)


def test_blocked_writes_are_limited_by_count(reactor: ThreadlessReactor) -> None:
    waiters = Waiters(reactor)
    for _ in range(STORAGE_WAITING_MAX_COUNT + 1):
        waiters.wait()
    reactor.advance(0)
    assert waiters.told == ["OOM too many commands are waiting for the storage tier"]
    waiters.open = 3
    waiters.room.poll()
    assert waiters.told[1:] == [None] * 3
    assert len(waiters.room) == STORAGE_WAITING_MAX_COUNT - 3


def test_blocked_writes_are_limited_by_bytes_but_one_batch_always_fits(reactor: ThreadlessReactor) -> None:
    waiters = Waiters(reactor)
    waiters.wait(STORAGE_WAITING_MAX_BYTES + 1)
    waiters.wait(1)
    reactor.advance(0)
    assert len(waiters.told) == len(waiters.room) == 1
    waiters.open = 1
    waiters.room.poll()
    waiters.wait(STORAGE_WAITING_MAX_BYTES - 1)
    waiters.wait(1)
    reactor.advance(0)
    assert len(waiters.room) == 2


def test_blocked_write_times_out_if_no_memory_is_freed(reactor: ThreadlessReactor) -> None:
    waiters = Waiters(reactor)
    waiters.wait()
    for _ in range(int(STORAGE_WAITING_MAX_SECONDS)):
        assert waiters.told == []
        waiters.room.poll()
        reactor.pump([0.1] * 10)
    reactor.pump([0.1] * 5)
    assert waiters.told == ["OOM the storage tier is too slow: 60 seconds of waiting freed no memory"]


def test_memory_freed_elsewhere_is_noticed_soon(reactor: ThreadlessReactor) -> None:
    waiters = Waiters(reactor)
    waiters.wait()
    waiters.open = 1
    reactor.pump([0.05] * 3)
    assert waiters.told == [None]

"""Write-behind guarantees under node crashes, storage outages and rejected records."""

import random
from typing import TYPE_CHECKING

import pytest
from twisted.logger import capturedLogs, formatEvent

from hypercache.errors import BackendRefusedError, BackendUnavailableError
from hypercache.storage_tier.write_behind._limits import STORAGE_REFUSED_SECONDS
from hypercache.storage_tier.write_behind.rejected import NO_STAMP
from hypercache.storage_tier.write_behind.service import NOT_DURABLE
from tests.storage_tier.nodes import NOW_MS, Node, StorageNode, ThreadlessReactor

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path


@pytest.fixture
def reactor() -> ThreadlessReactor:
    return ThreadlessReactor()


@pytest.fixture
def start(tmp_path: Path, reactor: ThreadlessReactor) -> Iterator[Callable[..., Node]]:
    nodes: list[Node] = []

    def make(*storage: StorageNode, queue: int = 1000) -> Node:
        nodes.append(Node(tmp_path / "queue", reactor, *storage, queue=queue))
        return nodes[-1]

    yield make
    for node in nodes:
        if node.queue._thread is not None:
            node.kill()


def wait_for(node: Node, told: list[str | None]) -> None:
    node.until(lambda: told)


def values(storage: StorageNode) -> dict[bytes, bytes | None]:
    return {key: record.value for (store, key), record in storage.backend.records.items() if store == "default"}


def test_writes_reach_every_storage_node_and_leave_the_queue(start: Callable[..., Node], reactor: ThreadlessReactor) -> None:
    one, other = StorageNode(reactor), StorageNode(reactor)
    node = start(one, other)
    node.put(b"a", b"1", NOW_MS + 50_000)
    node.put(b"b", b"2")
    node.delete(b"b")
    node.level()
    for storage in (one, other):
        assert values(storage) == {b"a": b"1", b"b": None}
        assert storage.backend.records["default", b"a"].deadline == NOW_MS + 50_000
        record = node.store.record(b"a")
        assert record is not None
        assert storage.backend.records["default", b"a"].stamp == record.stamp
        assert storage.backend.records["default", b"b"].stamp == node.store.tombstone(b"b")
    node.until(lambda: not node.queue._index.dropped and not node.queue._committing)
    node.kill()
    assert node.queue._file.open() == []
    node.queue._file.close()


def test_write_reply_waits_only_for_the_local_disk(start: Callable[..., Node], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    node = start(storage)
    node.links[100].cut()
    told = node.put(b"a", b"1")
    assert told == []
    node.until(lambda: told)
    assert told == [None]
    assert node.queue.is_pending("default", b"a")
    # Reads do not wait.
    assert node.held("get", b"a") == [None]


def test_acknowledged_writes_survive_a_crash_during_a_storage_outage(
    start: Callable[..., Node], reactor: ThreadlessReactor
) -> None:
    storage = StorageNode(reactor)
    storage.backend.fault = BackendUnavailableError("down")
    node = start(storage)
    told = [node.put(b"k%d" % number, b"v%d" % number) for number in range(50)]
    told.append(node.delete(b"k0"))
    node.until(lambda: all(told))
    assert all(each == [None] for each in told)
    deleted = node.store.tombstone(b"k0")
    node.kill()
    assert storage.backend.records == {}
    again = start(storage)
    # The queued records are restored to the store at startup.
    assert again.store.get(b"k49") == b"v49"
    assert again.store.get(b"k0") is None
    assert again.store.tombstone(b"k0") == deleted
    storage.backend.fault = None
    again.level()
    assert values(storage) == {b"k0": None, **{b"k%d" % number: b"v%d" % number for number in range(1, 50)}}


def test_frequently_changed_key_is_queued_once(start: Callable[..., Node], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    node = start(storage)
    node.links[100].cut()
    for number in range(200):
        told = node.put(b"k", b"%d" % number)
        wait_for(node, told)
    assert len(node.queue.pending) == 1
    node.until(lambda: not node.queue._index.dropped and not node.queue._committing)
    node.kill()
    (queued,) = node.queue._file.open()
    assert queued.record.value == b"199"
    node.queue._file.close()


def test_offline_storage_node_catches_up_without_delaying_others(start: Callable[..., Node], reactor: ThreadlessReactor) -> None:
    here, away = StorageNode(reactor), StorageNode(reactor)
    node = start(here, away)
    node.links[101].cut()
    for number in range(30):
        node.put(b"%d" % number, b"v")
    node.until(lambda: len(values(here)) == 30)
    assert len(node.queue.pending) == 30
    node.links[101] = away.link(101)
    node.queue.go()
    node.level()
    assert len(values(away)) == 30


def test_queue_stops_waiting_for_a_removed_storage_node(start: Callable[..., Node], reactor: ThreadlessReactor) -> None:
    here, gone = StorageNode(reactor), StorageNode(reactor)
    node = start(here, gone)
    node.links[101].cut()
    node.put(b"k", b"v")
    node.until(lambda: values(here))
    assert node.queue.pending
    node.queue.members([100])
    node.level()


def test_without_any_storage_node_everything_waits(start: Callable[..., Node]) -> None:
    node = start()
    told = node.put(b"k", b"v")
    node.until(lambda: told)
    assert node.queue.is_pending("default", b"k")


def test_flush_reaches_storage_in_order_with_writes(start: Callable[..., Node], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    node = start(storage)
    node.put(b"before", b"v")
    node.store.flush()
    node.changes.drain()
    told = node.put(b"after", b"v")
    node.until(lambda: told)
    node.level()
    floors = storage.backend.known_floors
    assert floors == {"default": node.store.floor}
    assert (
        storage.backend.records["default", b"before"].stamp < floors["default"] < storage.backend.records["default", b"after"].stamp
    )
    # A queued flush survives a crash.
    storage.backend.fault = BackendUnavailableError("down")
    node.store.flush()
    told = node.held("flushall")
    node.until(lambda: told)
    floor = node.store.floor
    node.kill()
    assert start(storage).store.floor == floor


def test_disk_error_is_reported_to_the_client_and_retried(
    start: Callable[..., Node], reactor: ThreadlessReactor, monkeypatch: pytest.MonkeyPatch
) -> None:
    storage = StorageNode(reactor)
    node = start(storage)
    working = node.queue._file.change

    def failing(*args: object) -> None:
        raise BackendUnavailableError("the disk is full")

    monkeypatch.setattr(node.queue._file, "change", failing)
    told = node.put(b"k", b"v")
    node.until(lambda: told)
    assert told == [NOT_DURABLE]
    assert node.queue.disk_watch.fault == "cannot be written"
    monkeypatch.setattr(node.queue._file, "change", working)
    node.level()
    assert values(storage) == {b"k": b"v"}
    node.until(lambda: not node.queue.disk_watch.fault)
    node.level()
    assert node.queue._file.read(0, 10, 1000) == [], "the commits that test the disk leave nothing"


@pytest.mark.parametrize("seed", range(6))
def test_storage_converges_to_acknowledged_writes_after_random_failures(
    seed: int, start: Callable[..., Node], reactor: ThreadlessReactor
) -> None:
    rng = random.Random(seed)
    both = [StorageNode(reactor), StorageNode(reactor)]
    node = start(*both)
    expected: dict[bytes, bytes | None] = {}
    for step in range(120):
        key = b"k%d" % rng.randrange(20)
        choice = rng.random()
        if choice < 0.05:
            node.kill()
            node = start(*both)
        elif choice < 0.2:
            which = rng.randrange(2)
            node.links[100 + which].cut()
            node.links[100 + which] = both[which].link(100 + which)
            node.queue.go()
        elif choice < 0.3:
            storage = rng.choice(both)
            storage.backend.fault = None if storage.backend.fault else BackendUnavailableError("down")
        elif choice < 0.45:
            told = node.delete(key)
            wait_for(node, told)
            if told == [None]:
                expected[key] = None
        else:
            value = b"%d" % step
            told = node.put(key, value)
            wait_for(node, told)
            expected[key] = value
    for storage in both:
        storage.backend.fault = None
    node.level()
    for storage in both:
        found = values(storage)
        assert {key: found.get(key) for key in expected} == expected


@pytest.mark.parametrize(
    "fault", [BackendRefusedError("too long"), BackendUnavailableError("no answer"), ValueError("a plug-in's")]
)
def test_rejected_record_is_isolated_and_delivered_once_accepted(
    start: Callable[..., Node], reactor: ThreadlessReactor, fault: Exception
) -> None:
    storage, other = StorageNode(reactor), StorageNode(reactor)
    node = start(storage, other)
    storage.backend.fault_of = {b"7": fault, b"31": fault}
    with capturedLogs() as events:
        for number in range(50):
            node.put(b"%d" % number, b"v")
        node.until(lambda: len(values(storage)) == 48 and not node.queue._index.names)
    assert values(other) == {b"%d" % number: b"v" for number in range(50)}
    assert values(storage) == {key: value for key, value in values(other).items() if key not in storage.backend.fault_of}
    lines = [formatEvent(event) for event in events]
    assert [line for line in lines if "rejected a record" in line] == [f"the backend rejected a record: b'7' in default: {fault}"]
    assert len(node.queue.rejected) == storage.intake.refused == 2
    # A rejected record must not be evicted from memory.
    assert node.queue.is_pending("default", b"7")
    assert not node.queue.is_pending("default", b"8")
    # No tombstone waits for it, because it cannot expire.
    assert node.queue.oldest_stamp() == NO_STAMP
    # A newer version is sent immediately; the other record is retried later.
    storage.backend.fault_of = {b"7": fault}
    node.put(b"7", b"later")
    node.until(lambda: not node.queue._index.names)
    assert len(node.queue.rejected) == 2
    storage.backend.fault_of = {}
    reactor.advance(STORAGE_REFUSED_SECONDS)
    node.level()
    assert values(storage)[b"7"] == b"later"
    assert values(storage)[b"31"] == b"v"
    assert not node.queue.rejected


@pytest.mark.medium
def test_write_failing_at_the_end_of_an_outage_is_not_a_rejection(
    start: Callable[..., Node], reactor: ThreadlessReactor, monkeypatch: pytest.MonkeyPatch
) -> None:
    storage = StorageNode(reactor)
    node = start(storage)
    storage.backend.fault = BackendUnavailableError("loading the dataset")
    write = storage.backend.write

    def write_and_recover(records):
        written = write(records)
        storage.backend.fault = None
        return written

    monkeypatch.setattr(storage.backend, "write", write_and_recover)
    node.put(b"k", b"v")
    node.level()
    assert values(storage) == {b"k": b"v"}
    assert storage.intake.refused == 0


@pytest.mark.medium
def test_rejected_record_survives_a_crash(start: Callable[..., Node], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    node = start(storage)
    storage.backend.fault_of = {b"bad": BackendRefusedError("too long")}
    for key in (b"bad", b"good"):
        told = node.put(key, b"v")
        wait_for(node, told)
    node.until(lambda: b"good" in values(storage) and len(node.queue.rejected))
    node.kill()
    storage.backend.fault_of = {}
    again = start(storage)
    assert again.store.get(b"bad") == b"v"
    again.level()
    assert values(storage)[b"bad"] == b"v"


@pytest.mark.slow
def test_backend_that_rejects_everything_is_treated_as_unavailable(start: Callable[..., Node], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    node = start(storage)
    storage.backend.fault = BackendRefusedError("no rights")
    for number in range(30):
        node.put(b"%d" % number, b"v")
    node.until(lambda: node.queue.senders[100].failures > 3)
    assert not node.queue.rejected
    storage.backend.fault = None
    node.level()
    assert len(values(storage)) == 30

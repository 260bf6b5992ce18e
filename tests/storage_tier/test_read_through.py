"""Read-through from storage nodes: coalescing, races with local writes, and errors."""

from typing import TYPE_CHECKING, Any

import pytest
from twisted.logger import capturedLogs, formatEvent

from hypercache.errors import BackendRefusedError, BackendUnavailableError
from hypercache.slots import slot_of
from hypercache.storage_tier import StoredRecord
from hypercache.storage_tier.read_through import UNREADABLE
from hypercache.storage_tier.server.reads import UNAVAILABLE, ReadHandler
from hypercache.wire.messages import Command, CommandReply, GenericError
from tests.storage_tier.nodes import NOW_MS, Context, Node, StorageNode, ThreadlessReactor
from tests.store.stores import POLICIES

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

MS = 1 << 80
OLD = (NOW_MS - 1000) * MS


@pytest.fixture
def reactor() -> ThreadlessReactor:
    return ThreadlessReactor()


@pytest.fixture
def one(reactor: ThreadlessReactor) -> StorageNode:
    return StorageNode(reactor)


@pytest.fixture
def other(reactor: ThreadlessReactor) -> StorageNode:
    return StorageNode(reactor)


@pytest.fixture
def node(tmp_path: Path, reactor: ThreadlessReactor, one: StorageNode, other: StorageNode) -> Iterator[Node]:
    node = Node(tmp_path / "queue", reactor, one, other)
    know_floors(node)
    yield node
    node.kill()


def keep(storage: StorageNode, key: bytes, value: bytes | None, stamp: int = OLD, deadline: int = 0) -> None:
    storage.backend.write([StoredRecord("default", key, value, deadline, stamp)])


def know_floors(node: Node) -> None:
    """Fetch the default store's floor from each storage node, as a node does once per link."""
    told: list[Any] = []
    for link in node.links.values():
        asking = node.reading._floor_of(link, node.store)
        assert asking is not None
        asking.addCallback(told.append)
    node.until(lambda: len(told) == len(node.links))


def wait_for(node: Node, answers: list[Any]) -> None:
    node.until(lambda: answers)


def got(node: Node, *keys: bytes) -> list[str | None]:
    told = node.get(*keys)
    node.until(lambda: told)
    return told


def test_a_missing_key_is_fetched_under_its_own_stamp_and_deadline(node: Node, one: StorageNode) -> None:
    keep(one, b"k", b"v", deadline=NOW_MS + 5000)
    assert got(node, b"k") == [None]
    record = node.store.record(b"k")
    assert record is not None
    assert (record.value, record.deadline, record.stamp) == (b"v", NOW_MS + 5000, OLD)
    # The key is now local, so it is not fetched again.
    assert node.get(b"k") == [None]
    assert len(one.backend.reads) == 1
    # A fetched record is not written back.
    node.changes.drain()
    assert not node.queue.is_pending("default", b"k")


def test_later_stamp_wins_between_two_storage_nodes(node: Node, one: StorageNode, other: StorageNode) -> None:
    keep(one, b"k", b"old")
    keep(other, b"k", b"new", OLD + 1)
    keep(one, b"d", b"old")
    keep(other, b"d", None, OLD + 1)
    assert got(node, b"k", b"d") == [None]
    assert node.store.get(b"k") == b"new"
    assert node.store.get(b"d") is None
    assert node.store.tombstone(b"d") == OLD + 1


def test_concurrent_reads_of_a_key_share_one_request(node: Node, one: StorageNode, other: StorageNode) -> None:
    keep(one, b"k", b"v")
    one.backend.held = []
    told = [node.get(b"k") for _ in range(20)] + [node.get(b"k", b"l")]
    node.until(lambda: one.backend.held)
    told += [node.get(b"k", b"l"), node.get(b"l", b"m")]
    node.until(lambda: one.backend.held and len(one.backend.held) == 2)
    assert told == [[]] * 23
    one.backend.release()
    node.until(lambda: all(told))
    assert told == [[None]] * 23
    # Keys missed in the same iteration are fetched in one request.
    assert one.backend.reads == [[b"k", b"l"], [b"m"]]


def test_fetched_record_never_overrides_a_concurrent_change(node: Node, one: StorageNode) -> None:
    for key in (b"written", b"deleted", b"flushed"):
        keep(one, key, b"old")
    one.backend.held = []
    told = [node.get(key) for key in (b"written", b"deleted", b"flushed")]
    node.until(lambda: one.backend.held)
    node.store.flush()
    node.store.put(b"written", b"new")
    node.store.put(b"deleted", b"new")
    node.store.delete(b"deleted")
    one.backend.release()
    node.until(lambda: all(told))
    assert node.store.get(b"written") == b"new"
    assert node.store.get(b"deleted") is None
    assert node.store.get(b"flushed") is None


def test_concurrent_deletion_wins_even_without_tombstones(node: Node, one: StorageNode) -> None:
    node.keyspace.alone = True
    keep(one, b"k", b"old")
    one.backend.held = []
    told = node.get(b"k")
    node.until(lambda: one.backend.held)
    node.store.put(b"k", b"new")
    node.store.delete(b"k")
    one.backend.release()
    node.until(lambda: told)
    assert node.store.get(b"k") is None


def test_key_with_a_queued_deletion_is_not_fetched(node: Node, one: StorageNode, other: StorageNode) -> None:
    for storage in (one, other):
        storage.backend.fault = BackendUnavailableError("down")
    node.put(b"k", b"v")
    node.delete(b"k")
    assert node.get(b"k") == [None]
    assert one.backend.reads == other.backend.reads == []


def test_expired_record_is_not_restored(node: Node, one: StorageNode) -> None:
    keep(one, b"k", b"v", deadline=NOW_MS)
    assert got(node, b"k") == [None]
    assert node.store.get(b"k") is None


def test_read_succeeds_with_one_storage_node_and_fails_with_none(node: Node, one: StorageNode, other: StorageNode) -> None:
    keep(one, b"k", b"v")
    other.backend.fault = BackendUnavailableError("down")
    assert got(node, b"k") == [None]
    assert node.store.get(b"k") == b"v"
    one.backend.fault = BackendUnavailableError("down")
    assert got(node, b"l") == [UNREADABLE]
    node.links[100].cut()
    node.links[101].cut()
    assert got(node, b"m") == [UNREADABLE]
    # A local key needs no storage node.
    assert node.get(b"k") == [None]
    # A key whose fetch failed is fetched again.
    one.backend.fault = None
    node.links[100] = one.link()
    assert got(node, b"m") == [None]


def test_response_larger_than_a_frame_is_fetched_in_batches(tmp_path: Path, reactor: ThreadlessReactor) -> None:
    small = StorageNode(reactor, max_frame=10_000)
    node = Node(tmp_path / "small", reactor, small)
    keys = [b"%d" % number for number in range(20)]
    for key in keys:
        keep(small, key, b"v" * 3000)
    assert got(node, *keys) == [None]
    assert all(node.store.get(key) == b"v" * 3000 for key in keys)
    node.kill()


def test_value_larger_than_a_frame_is_fetched_and_scanned_separately(tmp_path: Path, reactor: ThreadlessReactor) -> None:
    small = StorageNode(reactor, max_frame=10_000)
    node = Node(tmp_path / "small", reactor, small)
    value = b"0123456789" * 100_000
    kept = {b"{t}1": b"v", b"{t}long": value, b"{t}z": b"v"}
    for key in kept:
        keep(small, key, kept[key])
    assert got(node, *kept) == [None]
    assert {key: node.store.get(key) for key in kept} == kept
    node.store.discard_all()
    brought(node, [b"{t}"], 256)
    assert {key: node.store.get(key) for key in kept} == kept
    node.kill()


def test_one_value_may_take_longer_than_the_timeout(
    node: Node, one: StorageNode, other: StorageNode, reactor: ThreadlessReactor
) -> None:
    keep(one, b"long", b"v")
    one.backend.held, other.backend.held = [], []
    told = node.get(b"long")
    node.until(lambda: one.backend.held)
    # The timeout is 5 seconds.
    reactor.pump([1.0] * 15)
    assert told == []
    one.backend.release()
    other.backend.release()
    node.until(lambda: told)
    assert told == [None]
    assert node.store.get(b"long") == b"v"
    one.backend.held, other.backend.held = [], []
    told = node.get(b"short", b"shorter")
    reactor.pump([1.0] * 6)
    assert told == [UNREADABLE]


def brought(node: Node, tags: list[bytes], count: int) -> int:
    """Load slots from storage and return the number of scan rounds."""
    places = [(slot_of(tag), b"") for tag in tags]
    for times in range(1, 100):
        told: list[Any] = []
        node.reading.scan(node.store, places, count).addCallback(told.append)
        wait_for(node, told)
        places, _ = told[0]
        if not places:
            return times
    raise AssertionError("there is always more")


def test_slots_larger_than_a_frame_are_scanned_in_pages(tmp_path: Path, reactor: ThreadlessReactor) -> None:
    small = StorageNode(reactor, max_frame=10_000)
    node = Node(tmp_path / "small", reactor, small)
    keys = [b"{%d}%d" % (slot, number) for slot in range(5) for number in range(7)]
    for key in keys:
        keep(small, key, b"v" * 3000)
    assert brought(node, [b"{%d}" % slot for slot in range(5)], 256) < 7
    assert all(node.store.get(key) == b"v" * 3000 for key in keys)
    node.kill()


def test_scan_loads_records_and_tombstones_above_the_floor(node: Node, one: StorageNode, other: StorageNode) -> None:
    for number in range(25):
        for storage in (one, other):
            keep(storage, b"{t}%d" % number, None if number % 5 == 0 else b"v", OLD + number)
            storage.backend.known_floors["default"] = OLD + 2
    # Floors are fetched again over new links.
    node.links = {node_id: storage.link(node_id) for node_id, storage in node.storage.items()}
    brought(node, [b"{t}"], 7)
    assert node.store.floor == OLD + 2
    found = {number: node.store.get(b"{t}%d" % number) for number in range(25)}
    assert found == {number: None if number < 3 or number % 5 == 0 else b"v" for number in range(25)}
    assert node.store.tombstone(b"{t}20") == OLD + 20


def serve(storage: StorageNode, commands: bytes, *, member: bool = True) -> Any:
    context: Any = Context(member)
    answers: list[Any] = []
    answer = storage.serving.handle(context, Command(2, 0, "", commands))
    if isinstance(answer, GenericError | CommandReply):
        return answer
    answer.addCallback(answers.append)
    return answers[0]


def test_storage_node_serves_fetches_and_rejects_other_requests(one: StorageNode) -> None:
    keep(one, b"k", b"v")
    answer = serve(one, b"*3\r\n$16\r\nHYPERCACHE.FETCH\r\n$1\r\nk\r\n$1\r\nx\r\n*2\r\n$3\r\nGET\r\n$1\r\nk\r\n")
    head = OLD.to_bytes(16, "big") + bytes(8) + b"\0"
    assert answer.replies == b"*2\r\n$26\r\n" + head + b"v\r\n$-1\r\n-ERR a storage node runs no GET\r\n"
    for bad in (b"*1\r\n$16\r\nHYPERCACHE.FETCH\r\n", b"*4\r\n$16\r\nHYPERCACHE.PARTS\r\n$1\r\n5\r\n$1\r\nx\r\n$0\r\n\r\n"):
        assert serve(one, bad).replies.startswith(b"-ERR")
    assert isinstance(serve(one, b"*1\r\n$4\r\nPI"), GenericError)
    assert isinstance(serve(one, b"*2\r\n$16\r\nHYPERCACHE.FETCH\r\n$1\r\nk\r\n", member=False), GenericError)
    assert isinstance(one.serving, ReadHandler)


def test_backend_read_error_says_whether_to_retry(one: StorageNode) -> None:
    fetch = b"*2\r\n$16\r\nHYPERCACHE.FETCH\r\n$1\r\nk\r\n"
    one.backend.fault = BackendUnavailableError("down")
    assert serve(one, fetch).replies == b"-" + UNAVAILABLE.encode() + b"\r\n"
    one.backend.fault = BackendRefusedError("no rights")
    assert serve(one, fetch).replies.startswith(b"-ERR")


@pytest.mark.parametrize("fault", [BackendUnavailableError("away"), BackendRefusedError("no rights")])
def test_long_tier_outage_logs_few_lines(
    node: Node, one: StorageNode, other: StorageNode, reactor: ThreadlessReactor, fault: Exception
) -> None:
    one.backend.fault = other.backend.fault = fault
    with capturedLogs() as events:
        for number in range(300):
            assert got(node, b"%d" % number) == [UNREADABLE]
            if not number % 10:
                node.put(b"w%d" % number, b"v")
            reactor.turn(0.1)
        one.backend.fault = other.backend.fault = None
        node.level()
        assert got(node, b"k") == [None]
    # The cache node logs its reads and its writes to each of 2 storage nodes; each storage node logs reads and writes. Each of the
    # 7 logs one line at the start of the outage and one at the end.
    lines = [formatEvent(event) for event in events]
    assert len(lines) == 14, "\n".join(lines)
    assert sum("again" in line for line in lines) == 7


def test_s3fifo_does_not_count_the_read_that_fetched_a_key_as_a_hit(node: Node, one: StorageNode) -> None:
    node.store.policy = POLICIES["s3fifo"]
    keys = [b"%d" % number for number in range(50)]
    for key in keys:
        keep(one, key, b"v")
        got(node, key)
        assert node.store.get(key) == b"v"
    assert node.store.victims(3) == keys[40:43]

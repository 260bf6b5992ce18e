"""Write-behind of small changes to large values: little is written per change, and no acknowledged write is lost."""

import random
from typing import TYPE_CHECKING

import pytest

from hypercache.errors import BackendUnavailableError
from hypercache.raft_stores.applier import Applier
from hypercache.storage_tier.write_behind._limits import STORAGE_LONG_MIN_SECONDS
from hypercache.values import Encoded, decoded, encoded
from tests.harness.frozen import Encodings
from tests.json_documents.clients import JSONClient
from tests.storage_tier.nodes import COMMANDS, NOW_MS, Node, StorageNode, ThreadlessReactor
from tests.storage_tier.write_behind.test_service import reactor, start, wait_for

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["reactor", "start"]

LONG = 4000


def broken(command: str, failure: Exception) -> None:
    raise failure


APPLIER = Applier(broken)


def run(node: Node, *request: object) -> list[str | None]:
    """Run a write command as a client would. Return the list that receives its outcome (see `Node.put`)."""
    arguments = [each if isinstance(each, bytes) else str(each).encode() for each in request]
    node.keyspace.advance(NOW_MS + int(node.reactor.seconds() * 1000))
    APPLIER.begin(1)
    (reply,) = APPLIER.run(node.store, 2, [arguments])
    assert not reply.startswith(b"-"), reply
    return node.held("set", *arguments[1:])


def fill(node: Node) -> None:
    """Create a large list that has just been delivered to the storage nodes."""
    wait_for(node, run(node, "rpush", "list", *range(LONG)))
    wait_for(node, run(node, "rpush", "list", LONG))
    node.level()


def held_by(node: Node, key: bytes = b"list") -> bytes | None:
    value = node.store.peek(key)
    return None if value is None else encoded(value)


def kept_by(storage: StorageNode, key: bytes = b"list") -> bytes | None:
    record = storage.backend.records.get(("default", key))
    return None if record is None else record.value


def written_to(storage: StorageNode) -> list[int]:
    """Return a list that receives the size of each value written to the backend."""
    sizes: list[int] = []
    write = storage.backend.write

    def noted(records: object) -> object:
        sizes.extend(len(record.value or b"") for record in records)  # type: ignore[attr-defined]
        return write(records)  # type: ignore[arg-type]

    storage.backend.write = noted  # type: ignore[method-assign,assignment]
    return sizes


@pytest.mark.medium
def test_frequently_changed_large_list_is_written_at_intervals(start: Callable[..., Node], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    node = start(storage)
    fill(node)
    added = []
    change = node.queue._file.change
    node.queue._file.change = lambda new, dropped: (added.extend(new), change(new, dropped))  # type: ignore[method-assign,func-returns-value]
    sizes = written_to(storage)
    for number in range(1000):
        told = run(node, "rpush", "list", number)
        node.until(lambda: told)  # noqa: B023
        reactor.turn(0.005)
    seconds = 5 / STORAGE_LONG_MIN_SECONDS
    assert len(sizes) <= seconds + 2
    # One full value per delivery, at most one more for each, and deltas of about 100 bytes.
    assert sum(len(queued.record.value or b"") for queued in added) < (2 * seconds + 3) * max(sizes) + 1000 * 100
    node.level()
    assert kept_by(storage) == held_by(node)
    # Nothing remains in the queue.
    reactor.settle(node.queue._thread)
    assert not node.queue._file.find(range(node.queue._index.number + 1))


def test_insertions_into_a_json_document_are_queued_as_deltas(start: Callable[..., Node], reactor: ThreadlessReactor) -> None:
    storage, client = StorageNode(reactor), JSONClient()
    node = start(storage)
    client.session.store = node.store

    def write(*request: str) -> None:
        arguments = [each.encode() for each in request]
        client.server.table.find(arguments[0]).function(client.session, arguments)
        told = node.held("set", b"doc")
        node.until(lambda: told)
        reactor.turn(0.005)

    write("JSON.SET", "doc", "$", '[[],"%s"]' % ("x" * 100_000))
    added = []
    change = node.queue._file.change
    node.queue._file.change = lambda new, dropped: (added.extend(new), change(new, dropped))  # type: ignore[method-assign,func-returns-value]
    for _ in range(50):
        write("JSON.ARRAPPEND", "doc", "$[0]", "1")
    assert sum(len(queued.record.value or b"") < 200 for queued in added) >= 40
    node.level()
    assert kept_by(storage, b"doc") == held_by(node, b"doc")


def test_rarely_changed_value_is_delivered_immediately(start: Callable[..., Node], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    node = start(storage)
    fill(node)
    for _ in range(3):
        reactor.pump([STORAGE_LONG_MIN_SECONDS] * 2)
        wait_for(node, run(node, "rpush", "list", "x"))
        began = reactor.seconds()
        node.level()
        assert reactor.seconds() - began < 0.1
        assert kept_by(storage) == held_by(node)


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(12))
def test_storage_converges_to_acknowledged_writes_after_random_failures(
    seed: int, start: Callable[..., Node], reactor: ThreadlessReactor
) -> None:
    rng = random.Random(seed)
    storage = StorageNode(reactor)
    node = start(storage)
    keys = ("list", "hash", "string")
    for step in range(150):
        key, choice = rng.choice(keys), rng.random()
        if choice < 0.06:
            expected = {name: held_by(node, name.encode()) for name in keys}
            node.kill()
            node = start(storage)
            storage.backend.fault = None
            node.keyspace.advance(NOW_MS + int(reactor.seconds() * 1000))
            for name in keys:
                # Read through the keys that only the storage node has.
                wait_for(node, node.get(name.encode()))
            assert {name: held_by(node, name.encode()) for name in keys} == expected
        elif choice < 0.1:
            storage.backend.fault = None if storage.backend.fault else BackendUnavailableError("down")
        elif choice < 0.14:
            storage.backend.fault = None
            wait_for(node, node.delete(key.encode()))
        elif choice < 0.2:
            reactor.pump([0.1] * rng.randrange(20))
        else:
            storage.backend.fault = None
            wait_for(node, node.get(key.encode()))
            value = node.store.peek(key.encode())
            if value is None:
                first = {"list": ("rpush", *range(LONG)), "hash": ("hset", *range(LONG)), "string": ("set", "v" * 20_000)}[key]
                request = (first[0], key, *first[1:])
            else:
                change = {"list": ("lpush", step), "hash": ("hset", step, step), "string": ("append", step)}[key]
                request = rng.choice([(change[0], key, *change[1:]), ("pexpire", key, 1_000_000 + step), ("persist", key)])
            wait_for(node, run(node, *request))
    storage.backend.fault = None
    node.level()
    assert {key: kept_by(storage, key.encode()) for key in keys} == {key: held_by(node, key.encode()) for key in keys}


def test_value_that_expired_before_delivery_is_not_resurrected(start: Callable[..., Node], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    node = start(storage)
    fill(node)
    wait_for(node, run(node, "rpush", "list", "x"))
    wait_for(node, run(node, "pexpire", "list", 100))
    assert kept_by(storage) is not None
    assert storage.backend.records["default", b"list"].deadline == 0
    reactor.pump([0.1] * 2)
    node.keyspace.advance(NOW_MS + int(reactor.seconds() * 1000))
    assert node.store.get(b"list") is None
    node.level()
    record = storage.backend.records["default", b"list"]
    assert 0 < record.deadline < NOW_MS + reactor.seconds() * 1000
    assert record.value is not None
    assert len(decoded(record.value)) == LONG + 2


def test_temporary_disk_failure_loses_no_delta(start: Callable[..., Node], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    node = start(storage)
    fill(node)
    change = node.queue._file.change

    def failing(*_: object) -> None:
        raise BackendUnavailableError("the disk is full")

    for number in range(10):
        node.queue._file.change = failing if number % 3 else change  # type: ignore[method-assign]
        wait_for(node, run(node, "rpush", "list", number))
    node.queue._file.change = change  # type: ignore[method-assign]
    wait_for(node, run(node, "rpush", "list", "last"))
    reactor.turn(0.1)
    expected = held_by(node)
    node.kill()
    node = start(storage)
    assert held_by(node) == expected
    node.level()
    assert kept_by(storage) == expected


def test_waiting_for_delivery_flushes_delayed_values(start: Callable[..., Node], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    node = start(storage)
    fill(node)
    wait_for(node, run(node, "rpush", "list", "x"))
    assert kept_by(storage) != held_by(node)
    brought: list[None] = []
    node.queue.when_delivered(100).addCallback(brought.append)
    began = reactor.seconds()
    node.until(lambda: brought)
    assert reactor.seconds() - began < STORAGE_LONG_MIN_SECONDS / 2
    assert kept_by(storage) == held_by(node)


def test_delayed_value_does_not_block_writes_on_a_full_queue(start: Callable[..., Node], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    node = start(storage, queue=1)
    fill(node)
    wait_for(node, run(node, "rpush", "list", "x"))
    assert node.queue.full
    told: list[str | None] = []
    began = reactor.seconds()
    node.reading.pressure.wait(node.store, COMMANDS["set"], 1, 0.0, told.append, fetches=False)
    node.until(lambda: told)
    assert told == [None]
    assert reactor.seconds() - began < STORAGE_LONG_MIN_SECONDS / 2


def test_delta_base_stays_queued_even_if_delivered_meanwhile(start: Callable[..., Node], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    node = start(storage)
    fill(node)
    reactor.pump([STORAGE_LONG_MIN_SECONDS] * 2)
    storage.backend.held = []
    wait_for(node, run(node, "rpush", "list", "x"))
    node.until(lambda: storage.backend.held)
    told = run(node, "rpush", "list", "y")
    storage.backend.release()
    wait_for(node, told)
    reactor.settle(node.queue._thread)
    expected = held_by(node)
    node.kill()
    node = start(storage)
    assert held_by(node) == expected


def test_a_value_that_is_encoded_in_steps_keeps_its_type_in_the_queue_file(
    start: Callable[..., Node], reactor: ThreadlessReactor, monkeypatch: pytest.MonkeyPatch
) -> None:
    encodings, storage = Encodings(monkeypatch), StorageNode(reactor)
    node = start(storage)
    wait_for(node, run(node, "rpush", "list", *range(LONG)))
    node.level()
    assert (type(kept_by(storage)), kept_by(storage)) == (Encoded, held_by(node))
    assert (encodings.begun, encodings.at_once) == (1, [])

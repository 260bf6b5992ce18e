"""Socketless cache node and storage nodes. Messages are delivered in the next reactor iteration."""

import random
from functools import partial
from queue import SimpleQueue
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, fail, maybeDeferred
from twisted.internet.task import Clock, deferLater

from hypercache.changes.dispatcher import Changes
from hypercache.config import load_settings
from hypercache.errors import DeadlineError, LinkLostError
from hypercache.resp import built_in_commands
from hypercache.slots import slot_of
from hypercache.storage_tier import StoredRecord
from hypercache.storage_tier.client import StorageClient
from hypercache.storage_tier.read_through import ReadThrough
from hypercache.storage_tier.records import latest
from hypercache.storage_tier.server.reads import ReadHandler
from hypercache.storage_tier.server.units import UnitHandler
from hypercache.storage_tier.server.writes import WriteHandler
from hypercache.storage_tier.write_behind.queue import QueueFile
from hypercache.storage_tier.write_behind.service import WriteBehind
from hypercache.store import Keyspace
from hypercache.wire.extension import decode_extended, request_head
from hypercache.wire.messages import ReplicateData

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from hypercache.persistence.io_worker import JournalThread
    from hypercache.store import Store

THREAD_SECONDS = 60.0
NOW_MS = 1_800_000_000_000
COMMANDS = built_in_commands().commands


class MemoryBackend:
    """In-memory backend. Fails while ``fault`` is set and blocks while ``held`` is set."""

    def __init__(self) -> None:
        self.records: dict[tuple[str, bytes], StoredRecord] = {}
        self.known_floors: dict[str, int] = {}
        self.fault: Exception | None = None
        # Error raised by any write that contains the key.
        self.fault_of: dict[bytes, Exception] = {}
        self.held: list[Callable[[], None]] | None = None
        self.writes: list[int] = []
        self.reads: list[list[bytes]] = []
        # Keys by slot, rebuilt whenever the record count differs from `_listed`.
        self._slots: dict[tuple[str, int], list[bytes]] = {}
        self._listed = 0

    def _do(self, work: Callable[[], Any]) -> Deferred[Any]:
        done: Deferred[Any] = Deferred()

        def now() -> None:
            if self.fault is not None:
                done.errback(self.fault)
                return
            try:
                result = work()
            except Exception as error:
                done.errback(error)
            else:
                done.callback(result)

        if self.held is None:
            now()
        else:
            self.held.append(now)
        return done

    def release(self) -> None:
        held, self.held = self.held or [], None
        for each in held:
            each()

    def write(self, records: Sequence[StoredRecord]) -> Deferred[None]:
        def work() -> None:
            for record in records:
                if record.key in self.fault_of:
                    raise self.fault_of[record.key]
            self.writes.append(len(records))
            kept = [self.records[r.store, r.key] for r in records if (r.store, r.key) in self.records]
            for record in latest([*kept, *records]):
                self.records[record.store, record.key] = record

        return self._do(work)

    def _get(self, store: str, key: bytes) -> StoredRecord | None:
        record = self.records.get((store, key))
        return record if record is not None and record.stamp > self.known_floors.get(store, 0) else None

    def read(self, store: str, keys: Sequence[bytes]) -> Deferred[list[StoredRecord | None]]:
        self.reads.append(list(keys))
        return self._do(lambda: [self._get(store, key) for key in keys])

    def scan(self, store: str, places: Sequence[tuple[int, bytes]], count: int) -> Deferred[list[tuple[bytes, list[StoredRecord]]]]:
        return self._do(lambda: [self._part(store, slot, cursor, count) for slot, cursor in places])

    def _part(self, store: str, slot: int, cursor: bytes, count: int) -> tuple[bytes, list[StoredRecord]]:
        if self._listed != len(self.records):
            self._listed, self._slots = len(self.records), {}
            for name, key in self.records:
                self._slots.setdefault((name, slot_of(key)), []).append(key)
        there = sorted(key for key in self._slots.get((store, slot), ()) if key > cursor)
        found = [record for key in there[:count] if (record := self._get(store, key)) is not None]
        return (there[count - 1] if len(there) > count else b""), found

    def set_floor(self, store: str, stamp: int) -> Deferred[None]:
        def work() -> None:
            self.known_floors[store] = max(stamp, self.known_floors.get(store, 0))

        return self._do(work)

    def floors(self) -> Deferred[dict[str, int]]:
        return self._do(lambda: dict(self.known_floors))


class Context:
    """Fake message context."""

    def __init__(self, member: bool = True) -> None:
        self.member = member


class StorageNode:
    """The handlers of a storage node over a backend."""

    def __init__(self, clock: Clock, max_frame: int = 1 << 20) -> None:
        self.clock = clock
        self.backend = MemoryBackend()
        self.intake = WriteHandler(self.backend, node_id=100, batch=100, wall=lambda: NOW_MS / 1000 + clock.seconds(), clock=clock)
        self.units = UnitHandler(self.intake)
        self.serving = ReadHandler(self.backend, max_frame, node_id=100, wall=lambda: NOW_MS / 1000, clock=clock)
        self.links: list[Link] = []

    def link(self, node_id: int = 100) -> Link:
        made = Link(self, node_id)
        self.links.append(made)
        return made


class RequestNumbers:
    def __init__(self) -> None:
        self._next = 1

    def take(self, count: int) -> int:
        first, self._next = self._next, self._next + count
        return first


class Link:
    """A link from a node to a storage node."""

    def __init__(self, to: StorageNode, node_id: int) -> None:
        self._to = to
        self.node_id = node_id
        self.usable = self.connected_now = self.member = self.extended = True
        self.longest = {ReplicateData.TYPE: 1 << 20}
        self.outgoing = SimpleNamespace(patient=0)
        self.factory = self
        self.numbers = RequestNumbers()
        self._open: dict[int, Any] = {}

    def request_batch(self, kind: int, answer: int, first: int, payloads: list[bytes], sink: Any, stream: Any = None) -> None:
        if not self.usable:
            raise LinkLostError("no link")
        for number in range(first, first + len(payloads)):
            self._open[number] = sink
        self._to.clock.callLater(0.001, self._deliver, first, payloads)

    def ask(self, message: ReplicateData, sink: Any, *, timeout: float) -> None:
        number = self.numbers.take(1)
        self.request_batch(message.TYPE, message.ANSWER, number, [request_head(number) + message.encode_payload()], sink)

    def _deliver(self, first: int, payloads: list[bytes]) -> None:
        if not self.usable:
            return
        for number, payload in enumerate(payloads, first):
            extension, body = decode_extended(payload, 1 << 26)
            message = ReplicateData.decode_payload(body)
            context: Any = SimpleNamespace(link=self, extension=extension, now_ms=NOW_MS, stream=None)
            answering: Deferred[Any] = maybeDeferred(self._to.units.handle, context, message)
            answering.addCallback(partial(self._answer, number))
        self._to.intake.schedule_flush()

    def _answer(self, number: int, answer: Any) -> None:
        sink = self._open.pop(number, None)
        if sink is not None:
            sink(number, answer)

    def request(self, message: Any, *, timeout: float | None = None) -> Deferred[Any]:
        if not self.usable:
            return fail(LinkLostError("no link"))
        context: Any = Context()
        asking = deferLater(self._to.clock, 0.001, self._to.serving.handle, context, message)
        return asking if timeout is None else asking.addTimeout(timeout, self._to.clock, onTimeoutCancel=_too_late)

    def cut(self) -> None:
        self.usable = self.connected_now = False
        waiting, self._open = self._open, {}
        for number, sink in waiting.items():
            sink(number, LinkLostError("cut"))


def _too_late(result: Any, timeout: float) -> None:
    raise DeadlineError(f"no answer within {timeout:g} s")


class ThreadlessReactor(Clock):
    """Fake reactor that runs callbacks from threads only on request, so that disk latency takes no simulated time."""

    def __init__(self) -> None:
        super().__init__()
        self._told: SimpleQueue[tuple[Any, Any, Any]] = SimpleQueue()

    def callFromThread(self, function: Any, *args: Any, **kwargs: Any) -> None:
        self._told.put((function, args, kwargs))

    def turn(self, seconds: float = 0.001) -> None:
        while not self._told.empty():
            self._take()
        self.advance(seconds)

    def settle(self, thread: JournalThread | None) -> None:
        """Wait until a thread is idle and its callbacks have run, without advancing the clock."""
        while thread is not None and not thread.idle:
            self._take()

    def _take(self) -> None:
        function, args, kwargs = self._told.get(timeout=THREAD_SECONDS)
        function(*args, **kwargs)


class Node:
    """Cache node whose store is backed by the storage tier."""

    def __init__(self, directory: Path, reactor: ThreadlessReactor, *storage: StorageNode, queue: int = 1000) -> None:
        self.reactor = reactor
        self.keyspace = Keyspace(origin=7, rng=random.Random(1))
        self.keyspace.advance(NOW_MS)
        self.changes = Changes(self.keyspace, reactor)
        settings = load_settings("", [f"storage.queue={queue}", "storage.batch=10"]).storage
        self.links: dict[int, Any] = {}
        self.queue = WriteBehind(QueueFile(directory), self.keyspace, self.changes, settings, link_to=self.links.get, clock=reactor)
        self.reading = ReadThrough(
            lambda: [link for link in self.links.values() if link.usable],
            self.queue,
            self.keyspace,
            StorageClient(5.0),
            StorageClient(60.0),
            clock=reactor,
        )
        self.queue.start()
        self.storage = dict(enumerate(storage, 100))
        for number, each in self.storage.items():
            self.links[number] = each.link(number)
        self.queue.members(self.storage)

    @property
    def store(self) -> Store:
        store = self.keyspace.by_name("default")
        assert store is not None
        return store

    def put(self, key: bytes, value: bytes, deadline: int = 0) -> list[str | None]:
        """Set a key. Return the list that receives the outcome: None for success, or an error line."""
        self.store.put(key, value, deadline)
        return self.held("set", key, value)

    def delete(self, key: bytes) -> list[str | None]:
        refused = self.prepared("del", key)
        self.until(lambda: refused)
        if refused != [None]:
            return refused
        self.store.delete(key)
        return self.held("del", key)

    def held(self, name: str, *arguments: bytes) -> list[str | None]:
        answers: list[str | None] = []
        if not self.queue.hold([COMMANDS[name]], [[name.encode(), *arguments]], answers.append):
            answers.append(None)
        return answers

    def get(self, *keys: bytes) -> list[str | None]:
        return self.prepared("mget" if len(keys) > 1 else "get", *keys)

    def prepared(self, name: str, *keys: bytes) -> list[str | None]:
        """Fetch keys as a command would. Return the list that receives the outcome."""
        answers: list[str | None] = []
        if not self.reading.prepare(self.store, [COMMANDS[name]], [[name.encode(), *keys]], answers.append):
            answers.append(None)
        return answers

    def until(self, condition: Callable[[], object], turns: int = 20_000) -> None:
        for _ in range(turns):
            if condition():
                return
            self.reactor.settle(self.queue._thread)
            self.reactor.turn()
        raise AssertionError("it did not come true")

    def level(self) -> None:
        self.until(lambda: not self.queue.pending and not self.queue._buffered)

    def kill(self) -> None:
        """Simulate a crash: stop writing and sending, and release the queue file."""
        thread, self.queue._thread = self.queue._thread, None
        assert thread is not None
        thread.stop()
        self.queue._file.close()
        for sender in self.queue.senders.values():
            sender.stop()
        for link in self.links.values():
            link.usable = False

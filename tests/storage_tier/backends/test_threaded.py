"""Threaded wrapper for blocking storage engines: batching, limits, errors and shutdown."""

import threading
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.defer import Deferred, gatherResults

from hypercache.errors import BackendRefusedError, BackendUnavailableError
from hypercache.storage_tier import StoredRecord
from hypercache.storage_tier._limits import STORAGE_FETCH_MAX_COUNT, STORAGE_FETCHES_MAX_COUNT
from hypercache.storage_tier.backends._limits import STORAGE_WRITES_MAX_BYTES, STORAGE_WRITES_MAX_COUNT
from hypercache.storage_tier.backends.threaded import ThreadedBackend

if TYPE_CHECKING:
    from collections.abc import Sequence


class Held:
    """Fake engine whose writes block until released. Reads block too if ``reading`` is set."""

    name = "held"

    def __init__(self) -> None:
        self.go = threading.Semaphore(0)
        self.reading: threading.Semaphore | None = None
        self.log: list[Any] = []
        self.refused: set[bytes] = set()
        self.fault: Exception | None = None

    def open(self) -> None:
        if self.fault is not None:
            raise self.fault

    def close(self) -> None:
        self.log.append("closed")

    def write(self, records: list[StoredRecord]) -> None:
        self.go.acquire()
        if self.fault is not None:
            raise self.fault
        if any(record.key in self.refused for record in records):
            raise BackendRefusedError("not that one")
        self.log.append([record.key for record in records])

    def set_floor(self, store: str, stamp: int) -> None:
        self.log.append(("floor", store, stamp))

    def collect(self, before_ms: int, count: int) -> int:
        return 0

    def read(self, store: str, keys: Sequence[bytes]) -> list[StoredRecord | None]:
        if self.reading is not None:
            self.reading.acquire()
        if self.fault is not None:
            raise self.fault
        if self.refused.intersection(keys):
            raise BackendRefusedError("not that one")
        self.log.append((store, *keys))
        return [StoredRecord(store, key, key, 0, 1) if key != b"missing" else None for key in keys]

    def scan(self, store: str, places: Sequence[tuple[int, bytes]], count: int) -> list[tuple[bytes, list[StoredRecord]]]:
        return [(b"", []) for _ in places]

    def floors(self) -> dict[str, int]:
        return {}

    def health(self) -> dict[str, str | int]:
        return {}


def one(key: bytes, value: bytes = b"v") -> list[StoredRecord]:
    return [StoredRecord("s", key, value, 0, 1)]


async def opened() -> tuple[Held, ThreadedBackend]:
    engine = Held()
    backend = ThreadedBackend(engine, reactor)
    await backend.open()
    return engine, backend


@pytest_twisted.ensureDeferred
async def test_batches_that_come_during_a_write_share_the_next_one() -> None:
    engine, backend = await opened()
    writes = [backend.write(one(b"%d" % number)) for number in range(5)]
    # Reads do not wait for writes.
    assert await backend.read("s", [b"missing"]) == [None]
    assert not any(write.called for write in writes)
    engine.log.clear()
    engine.go.release()
    await writes[0]
    assert not writes[1].called
    engine.go.release()
    await gatherResults(writes[1:])
    assert engine.log == [[b"0"], [b"1", b"2", b"3", b"4"]]
    await backend.close()


@pytest_twisted.ensureDeferred
async def test_rejected_batch_does_not_fail_other_batches() -> None:
    engine, backend = await opened()
    engine.refused = {b"bad"}
    writes = [backend.write(one(key)) for key in (b"0", b"1", b"bad", b"2")]
    for _ in range(5):
        engine.go.release()
    await gatherResults([writes[0], writes[1], writes[3]])
    with pytest.raises(BackendRefusedError):
        await writes[2]
    assert engine.log == [[b"0"], [b"1"], [b"2"]]
    assert backend.waiting_count == 0
    await backend.close()


@pytest_twisted.ensureDeferred
async def test_reads_submitted_during_a_read_share_the_next_one() -> None:
    engine, backend = await opened()
    engine.reading = threading.Semaphore(0)
    asked = [("s", [b"0"]), ("s", [b"1", b"missing"]), ("s", [b"2"]), ("other", [b"3"]), ("s", [b"4"])]
    reads = [backend.read(store, keys) for store, keys in asked]
    engine.reading.release(len(asked))
    answers = await gatherResults(reads)
    assert [[record and record.key for record in answer] for answer in answers] == [[b"0"], [b"1", None], [b"2"], [b"3"], [b"4"]]
    assert engine.log == [("s", b"0"), ("s", b"1", b"missing", b"2"), ("other", b"3"), ("s", b"4")]
    engine.fault = BackendUnavailableError("away")
    for read in [backend.read("s", [b"%d" % number]) for number in range(3)]:
        engine.reading.release()
        with pytest.raises(BackendUnavailableError, match="away"):
            await read
    await backend.close()


@pytest_twisted.ensureDeferred
async def test_unreadable_key_does_not_fail_other_reads() -> None:
    engine, backend = await opened()
    engine.refused = {b"bad"}
    engine.reading = threading.Semaphore(0)
    reads = [backend.read("s", [key]) for key in (b"0", b"1", b"bad", b"2")]
    engine.reading.release(5)
    await gatherResults([reads[0], reads[1], reads[3]])
    with pytest.raises(BackendRefusedError):
        await reads[2]
    assert engine.log == [("s", b"0"), ("s", b"1"), ("s", b"2")]
    engine.reading.release()
    await backend.read("s", [b"later"])
    # During shutdown the merged read is not split, so all its callers get the error.
    reads = [backend.read("s", [key]) for key in (b"3", b"bad", b"4")]
    closing = backend.close()
    engine.reading.release(2)
    await reads[0]
    for read in reads[1:]:
        with pytest.raises(BackendRefusedError):
            await read
    await closing


@pytest_twisted.ensureDeferred
async def test_pending_reads_are_limited_and_run_in_batches() -> None:
    engine, backend = await opened()
    engine.reading = threading.Semaphore(0)
    many = [b"k"] * STORAGE_FETCH_MAX_COUNT
    reads = [backend.read("s", many) for _ in range(STORAGE_FETCHES_MAX_COUNT // len(many))]
    with pytest.raises(BackendUnavailableError, match="already"):
        await backend.read("s", [b"k"])
    engine.reading.release(len(reads))
    await gatherResults(reads)
    assert [len(keys) for _, *keys in engine.log] == [len(many)] * len(reads)
    engine.reading.release()
    await backend.read("s", [b"k"])
    await backend.close()


@pytest_twisted.ensureDeferred
async def test_temporary_error_fails_all_merged_writes_at_once() -> None:
    engine, backend = await opened()
    engine.fault = BackendUnavailableError("away")
    writes: list[Deferred[None]] = [backend.write(one(b"%d" % number)) for number in range(3)]
    for _ in range(2):
        engine.go.release()
    for write in writes:
        with pytest.raises(BackendUnavailableError, match="away"):
            await write
    engine.fault = None
    engine.go.release()
    await backend.write(one(b"later"))
    await backend.close()


@pytest_twisted.ensureDeferred
async def test_pending_writes_are_limited_by_count_and_bytes() -> None:
    engine, backend = await opened()
    many = backend.write([*one(b"k")] * STORAGE_WRITES_MAX_COUNT)
    with pytest.raises(BackendUnavailableError, match="wait"):
        await backend.write(one(b"k"))
    engine.go.release()
    await many
    large = backend.write(one(b"k", bytes(STORAGE_WRITES_MAX_BYTES)))
    with pytest.raises(BackendUnavailableError, match="wait"):
        await backend.write(one(b"k"))
    engine.go.release()
    await large
    engine.go.release()
    await backend.write(one(b"k"))
    await backend.close()


@pytest_twisted.ensureDeferred
async def test_close_completes_pending_requests() -> None:
    engine, backend = await opened()
    engine.reading = threading.Semaphore(0)
    reads = [backend.read("s", [b"r%d" % number]) for number in range(3)]
    writes = [backend.write(one(b"%d" % number)) for number in range(3)]
    closing = backend.close()
    with pytest.raises(BackendUnavailableError, match="not open"):
        await backend.read("s", [b"k"])
    engine.reading.release(2)
    await gatherResults(reads)
    for _ in range(2):
        engine.go.release()
    await gatherResults([*writes, closing])
    assert engine.log == [("s", b"r0"), ("s", b"r1", b"r2"), [b"0"], [b"1", b"2"], "closed"]
    await backend.close()


@pytest_twisted.ensureDeferred
async def test_failed_open_can_be_retried() -> None:
    engine = Held()
    backend = ThreadedBackend(engine, reactor)
    engine.fault = BackendUnavailableError("away")
    with pytest.raises(BackendUnavailableError):
        await backend.open()
    engine.fault = None
    await backend.open()
    assert await backend.health() == {}
    await backend.close()

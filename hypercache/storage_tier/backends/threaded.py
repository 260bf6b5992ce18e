"""Adapter that runs a blocking storage engine in a writer thread and a reader thread.

Writes that arrive during a write are merged into the next one (group commit), because a commit costs about the same for one batch
as for twenty. Reads are merged in the same way to share a round trip.
"""

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.python.failure import Failure
from zope.interface import implementer

from hypercache.errors import BackendError, BackendUnavailableError, BusyError
from hypercache.interfaces import IStorageBackend
from hypercache.persistence.io_worker import JournalThread
from hypercache.storage_tier._limits import STORAGE_FETCH_MAX_COUNT, STORAGE_FETCHES_MAX_COUNT
from hypercache.storage_tier.backends._limits import STORAGE_WRITES_MAX_BYTES, STORAGE_WRITES_MAX_COUNT
from hypercache.storage_tier.backends._read_budget import ReadTooLargeError
from hypercache.storage_tier.records import HEAD_BYTES, StoredRecord, latest

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.memory_share import MemoryShare
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.storage_tier.backends.blocking_api import StorageEngine

    _PendingRead = tuple[str, Sequence[bytes], Deferred[list[StoredRecord | None]]]


@implementer(IStorageBackend)
class ThreadedBackend:
    """Implements `IStorageBackend` on a `hypercache.storage_tier.backends.blocking_api.StorageEngine`."""

    def __init__(self, engine: StorageEngine, reactor: IReactor) -> None:
        self.name = engine.name
        self._engine = engine
        self._reactor = reactor
        self._writer: JournalThread | None = None
        self._reader: JournalThread | None = None
        # Writes submitted while a write is in progress.
        self._buffered: list[tuple[Sequence[StoredRecord], Deferred[None]]] = []
        self._writing = False
        # Reads submitted while a read is in progress.
        self._pending_reads: deque[_PendingRead] = deque()
        self._pending_read_keys = 0
        self._reading = False
        self._waiting_bytes = 0
        # Records submitted but not yet committed. Writes are rejected at `STORAGE_WRITES_MAX_COUNT` records or
        # `STORAGE_WRITES_MAX_BYTES` bytes.
        self.waiting_count = 0
        self.commits = 0  # batches committed

    def limit_memory(self, memory: MemoryShare) -> None:
        """Keep the engine within the free memory of the process."""
        self._engine.limit_memory(memory)

    def open(self) -> Deferred[None]:
        """Start the threads and open the engine."""
        self._writer = JournalThread(self._reactor, f"{self.name}-writer")
        self._reader = JournalThread(self._reactor, f"{self.name}-reader")
        opening = self._run(self._writer, self._engine.open)
        opening.addErrback(self._on_open_failed)
        return opening

    def close(self) -> Deferred[None]:
        """Finish pending work, close the engine and stop the threads."""
        writer, reader = self._writer, self._reader
        if writer is None or reader is None:
            return succeed(None)
        self._writer = self._reader = None
        # Drain the reader first, so that the engine is not closed during a read.
        while self._pending_reads:
            self._start_read(reader)
        closing = self._run(reader, lambda: None)
        closing.addCallback(lambda _: self._close_writer(writer))
        closing.addBoth(self._stop_threads, writer, reader)
        return closing

    def write(self, records: Sequence[StoredRecord]) -> Deferred[None]:
        """Store records, in one commit with other pending writes."""
        if self._writer is None:
            return fail(_not_open(self.name))
        if self.waiting_count >= STORAGE_WRITES_MAX_COUNT or self._waiting_bytes >= STORAGE_WRITES_MAX_BYTES:
            return fail(BackendUnavailableError(f"{self.waiting_count} records are already waiting for {self.name}"))
        done: Deferred[None] = Deferred()
        self.waiting_count += len(records)
        self._waiting_bytes += _bytes_of(records)
        self._buffered.append((records, done))
        if not self._writing:
            self._start_write(self._writer)
        return done

    def read(self, store: str, keys: Sequence[bytes]) -> Deferred[list[StoredRecord | None]]:
        """Look up keys, in one batch with other pending reads."""
        if self._reader is None:
            return fail(_not_open(self.name))
        if self._pending_read_keys >= STORAGE_FETCHES_MAX_COUNT:
            return fail(BackendUnavailableError(f"{self._pending_read_keys} keys are already waiting to be read from {self.name}"))
        done: Deferred[list[StoredRecord | None]] = Deferred()
        self._pending_read_keys += len(keys)
        self._pending_reads.append((store, keys, done))
        if not self._reading:
            self._start_read(self._reader)
        return done

    def scan(self, store: str, places: Sequence[tuple[int, bytes]], count: int) -> Deferred[list[tuple[bytes, list[StoredRecord]]]]:
        """Return a page of each slot."""
        return self._run(self._reader, partial(self._engine.scan, store, list(places), count))

    def floors(self) -> Deferred[dict[str, int]]:
        """Return the floor of each store."""
        return self._run(self._reader, self._engine.floors)

    def health(self) -> Deferred[dict[str, str | int]]:
        """Return status fields for operators."""
        return self._run(self._reader, self._engine.health)

    def set_floor(self, store: str, stamp: int) -> Deferred[None]:
        """Raise a store's floor."""
        return self._run(self._writer, partial(self._engine.set_floor, store, stamp))

    def collect(self, before_ms: int, count: int) -> Deferred[int]:
        """Delete a batch of expired and flushed records."""
        return self._run(self._writer, partial(self._engine.collect, before_ms, count))

    # Internals

    def _run(self, thread: JournalThread | None, work: Callable[[], Any]) -> Deferred[Any]:
        if thread is None:
            return fail(_not_open(self.name))
        done: Deferred[Any] = Deferred()
        try:
            thread.run(work, partial(_fire, done))
        except BusyError as error:
            return fail(BackendUnavailableError(f"{self.name}: {error}"))
        return done

    def _start_read(self, reader: JournalThread) -> None:
        """Start the oldest pending read, merged with the following ones of the same store up to the size limit."""
        reads = [self._pending_reads.popleft()]
        store, first, _ = reads[0]
        count = len(first)
        while (
            self._pending_reads
            and self._pending_reads[0][0] == store
            and count + len(self._pending_reads[0][1]) <= STORAGE_FETCH_MAX_COUNT
        ):
            reads.append(self._pending_reads.popleft())
            count += len(reads[-1][1])
        self._reading = True
        self._read_batch(reader, reads)

    def _read_batch(self, reader: JournalThread, reads: list[_PendingRead]) -> None:
        keys = [key for _, batch_keys, _ in reads for key in batch_keys]
        self._run(reader, partial(self._engine.read, reads[0][0], keys)).addBoth(self._on_read, reader, reads)

    def _on_read(self, result: Any, reader: JournalThread, reads: list[_PendingRead]) -> None:
        if isinstance(result, Failure) and len(reads) > 1 and not _is_retryable(result) and self._reader is not None:
            # A single read may have caused the failure: retry each one separately.
            for each in reads:
                self._read_batch(reader, [each])
            return
        self._reading = False
        if self._pending_reads:
            self._start_read(reader)
        offset = 0
        for _, keys, done in reads:
            self._pending_read_keys -= len(keys)
            if isinstance(result, Failure):
                done.errback(result)
            else:
                done.callback(result[offset : offset + len(keys)])
            offset += len(keys)

    def _start_write(self, writer: JournalThread) -> None:
        batches, self._buffered = self._buffered, []
        self._writing = True
        records = latest(record for batch, _ in batches for record in batch)
        work = partial(self._engine.write, records) if records else lambda: None
        self._run(writer, work).addBoth(self._on_written, writer, batches)

    def _on_written(self, result: Any, writer: JournalThread, batches: list[tuple[Sequence[StoredRecord], Deferred[None]]]) -> None:
        failed = isinstance(result, Failure)
        if failed and len(batches) > 1 and not _is_retryable(result):
            # A single batch may have caused the failure: retry each one separately.
            for batch, done in batches:
                self._run(writer, partial(self._engine.write, latest(batch))).addBoth(self._complete_write, batch, done)
        else:
            for batch, done in batches:
                self._complete_write(result, batch, done)
        self._writing = False
        if self._buffered:
            self._start_write(writer)

    def _complete_write(self, result: Any, batch: Sequence[StoredRecord], done: Deferred[None]) -> None:
        self.waiting_count -= len(batch)
        self._waiting_bytes -= _bytes_of(batch)
        if isinstance(result, Failure):
            done.errback(result)
        else:
            self.commits += 1
            done.callback(None)

    def _close_writer(self, writer: JournalThread) -> Deferred[None]:
        if not self._writing:
            return self._run(writer, self._engine.close)
        # Close the engine after the current write and the pending ones.
        last: Deferred[None] = Deferred()
        self._buffered.append(((), last))
        last.addErrback(lambda _: None)
        return last.addCallback(lambda _: self._run(writer, self._engine.close))

    def _on_open_failed(self, failure: Failure) -> Failure:
        writer, reader = self._writer, self._reader
        self._writer = self._reader = None
        if writer is not None and reader is not None:
            self._stop_threads(None, writer, reader)
        return failure

    def _stop_threads(self, result: Any, writer: JournalThread, reader: JournalThread) -> Any:
        writer.stop()
        reader.stop()
        return result


def _fire(done: Deferred[Any], result: Any, error: BaseException | None) -> None:
    if error is None:
        done.callback(result)
    elif isinstance(error, ReadTooLargeError):
        # Its traceback holds the values that were loaded.
        done.errback(Failure(error.with_traceback(None)))
    else:
        done.errback(Failure(error))


def _not_open(name: str) -> BackendUnavailableError:
    return BackendUnavailableError(f"the backend {name} is not open")


def _is_retryable(failure: Failure) -> bool:
    return isinstance(failure.value, BackendError) and failure.value.retryable


def _bytes_of(records: Sequence[StoredRecord]) -> int:
    return sum(HEAD_BYTES + len(record.key) + (len(record.value) if record.value is not None else 0) for record in records)

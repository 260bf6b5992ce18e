"""A backend whose library blocks: its calls run in two threads, one that writes and one that reads.

What is written while a write is under way becomes one write: a commit costs the same for one batch as for twenty. So does a round
trip, and what is read while a read is under way becomes one read: the more is asked, the less each key costs.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.python.failure import Failure
from zope.interface import implementer

from hypercache.errors import BackendError, BackendUnavailableError, BusyError
from hypercache.interfaces import IStorageBackend
from hypercache.limits import STORAGE_FETCH_MAX_COUNT, STORAGE_FETCHES_MAX_COUNT, STORAGE_WRITES_MAX_BYTES, STORAGE_WRITES_MAX_COUNT
from hypercache.persistence.io_worker import JournalThread
from hypercache.storage_tier.records import HEAD_BYTES, StoredRecord, latest

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.storage_tier.backends.blocking_api import StorageEngine

    _Asked = tuple[str, Sequence[bytes], Deferred[list[StoredRecord | None]]]


@implementer(IStorageBackend)
class ThreadedBackend:
    """Runs a `hypercache.storage_tier.backends.blocking_api.StorageEngine`."""

    def __init__(self, engine: StorageEngine, reactor: Any) -> None:
        self.name = engine.name
        self._engine = engine
        self._reactor = reactor
        self._writer: JournalThread | None = None
        self._reader: JournalThread | None = None
        # Handed in while a write is under way.
        self._gathered: list[tuple[Sequence[StoredRecord], Deferred[None]]] = []
        self._writing = False
        # Asked for while a read is under way.
        self._asked: deque[_Asked] = deque()
        self._asked_count = 0
        self._reading = False
        self._waiting_bytes = 0
        # Records that are handed in and not yet kept; at `STORAGE_WRITES_MAX_COUNT` of them, or `STORAGE_WRITES_MAX_BYTES` of
        # theirs, nothing more is taken.
        self.waiting_count = 0
        self.commits = 0  # writes that the engine has made

    def open(self) -> Deferred[None]:
        """Start the threads and open the engine."""
        self._writer = JournalThread(self._reactor, f"{self.name}-writer")
        self._reader = JournalThread(self._reactor, f"{self.name}-reader")
        opening = self._run(self._writer, self._engine.open)
        opening.addErrback(self._not_opened)
        return opening

    def close(self) -> Deferred[None]:
        """Finish what was asked, close the engine and end the threads."""
        writer, reader = self._writer, self._reader
        if writer is None or reader is None:
            return succeed(None)
        self._writer = self._reader = None
        # The reader first: what it was asked is answered before the engine is closed under it.
        while self._asked:
            self._read_asked(reader)
        closing = self._run(reader, lambda: None)
        closing.addCallback(lambda _: self._close_writer(writer))
        closing.addBoth(self._end_threads, writer, reader)
        return closing

    def write(self, records: Sequence[StoredRecord]) -> Deferred[None]:
        """Keep records, together with what else is waiting."""
        if self._writer is None:
            return fail(_not_open(self.name))
        if self.waiting_count >= STORAGE_WRITES_MAX_COUNT or self._waiting_bytes >= STORAGE_WRITES_MAX_BYTES:
            return fail(BackendUnavailableError(f"{self.waiting_count} records wait for {self.name} already"))
        done: Deferred[None] = Deferred()
        self.waiting_count += len(records)
        self._waiting_bytes += _bytes_of(records)
        self._gathered.append((records, done))
        if not self._writing:
            self._write_gathered(self._writer)
        return done

    def read(self, store: str, keys: Sequence[bytes]) -> Deferred[list[StoredRecord | None]]:
        """Look keys up, together with what else is waiting."""
        if self._reader is None:
            return fail(_not_open(self.name))
        if self._asked_count >= STORAGE_FETCHES_MAX_COUNT:
            return fail(BackendUnavailableError(f"{self._asked_count} keys are to be read from {self.name} already"))
        done: Deferred[list[StoredRecord | None]] = Deferred()
        self._asked_count += len(keys)
        self._asked.append((store, keys, done))
        if not self._reading:
            self._read_asked(self._reader)
        return done

    def scan(self, store: str, places: Sequence[tuple[int, bytes]], count: int) -> Deferred[list[tuple[bytes, list[StoredRecord]]]]:
        """List parts of slots."""
        return self._run(self._reader, partial(self._engine.scan, store, list(places), count))

    def floors(self) -> Deferred[dict[str, int]]:
        """Tell the floors."""
        return self._run(self._reader, self._engine.floors)

    def health(self) -> Deferred[dict[str, str | int]]:
        """Tell what operators see."""
        return self._run(self._reader, self._engine.health)

    def set_floor(self, store: str, stamp: int) -> Deferred[None]:
        """Have nothing at or under a stamp exist in a store."""
        return self._run(self._writer, partial(self._engine.set_floor, store, stamp))

    def collect(self, before_ms: int, count: int) -> Deferred[int]:
        """Drop a part of what nobody needs."""
        return self._run(self._writer, partial(self._engine.collect, before_ms, count))

    # Inside

    def _run(self, thread: JournalThread | None, work: Callable[[], Any]) -> Deferred[Any]:
        if thread is None:
            return fail(_not_open(self.name))
        done: Deferred[Any] = Deferred()
        try:
            thread.run(work, partial(_tell, done))
        except BusyError as error:
            return fail(BackendUnavailableError(f"{self.name}: {error}"))
        return done

    def _read_asked(self, reader: JournalThread) -> None:
        """Read what was asked for first, and what follows of the same store, no more at once than one request may ask for."""
        asked = [self._asked.popleft()]
        store, first, _ = asked[0]
        count = len(first)
        while self._asked and self._asked[0][0] == store and count + len(self._asked[0][1]) <= STORAGE_FETCH_MAX_COUNT:
            asked.append(self._asked.popleft())
            count += len(asked[-1][1])
        self._reading = True
        self._read_together(reader, asked)

    def _read_together(self, reader: JournalThread, asked: list[_Asked]) -> None:
        keys = [key for _, some, _ in asked for key in some]
        self._run(reader, partial(self._engine.read, asked[0][0], keys)).addBoth(self._answer, reader, asked)

    def _answer(self, result: Any, reader: JournalThread, asked: list[_Asked]) -> None:
        if isinstance(result, Failure) and len(asked) > 1 and not _is_retryable(result) and self._reader is not None:
            # One of them may be at fault: each stands for itself.
            for each in asked:
                self._read_together(reader, [each])
            return
        self._reading = False
        if self._asked:
            self._read_asked(reader)
        at = 0
        for _, keys, done in asked:
            self._asked_count -= len(keys)
            if isinstance(result, Failure):
                done.errback(result)
            else:
                done.callback(result[at : at + len(keys)])
            at += len(keys)

    def _write_gathered(self, writer: JournalThread) -> None:
        batches, self._gathered = self._gathered, []
        self._writing = True
        records = latest(record for batch, _ in batches for record in batch)
        work = partial(self._engine.write, records) if records else lambda: None
        self._run(writer, work).addBoth(self._written, writer, batches)

    def _written(self, result: Any, writer: JournalThread, batches: list[tuple[Sequence[StoredRecord], Deferred[None]]]) -> None:
        failed = isinstance(result, Failure)
        if failed and len(batches) > 1 and not _is_retryable(result):
            # One of them may be at fault: each stands for itself.
            for batch, done in batches:
                self._run(writer, partial(self._engine.write, latest(batch))).addBoth(self._settle, batch, done)
        else:
            for batch, done in batches:
                self._settle(result, batch, done)
        self._writing = False
        if self._gathered:
            self._write_gathered(writer)

    def _settle(self, result: Any, batch: Sequence[StoredRecord], done: Deferred[None]) -> None:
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
        # What is gathered is written behind what is under way, and the engine is closed behind both.
        last: Deferred[None] = Deferred()
        self._gathered.append(((), last))
        last.addErrback(lambda _: None)
        return last.addCallback(lambda _: self._run(writer, self._engine.close))

    def _not_opened(self, failure: Failure) -> Failure:
        writer, reader = self._writer, self._reader
        self._writer = self._reader = None
        if writer is not None and reader is not None:
            self._end_threads(None, writer, reader)
        return failure

    def _end_threads(self, result: Any, writer: JournalThread, reader: JournalThread) -> Any:
        writer.stop()
        reader.stop()
        return result


def _tell(done: Deferred[Any], result: Any, fault: BaseException | None) -> None:
    if fault is None:
        done.callback(result)
    else:
        done.errback(Failure(fault))


def _not_open(name: str) -> BackendUnavailableError:
    return BackendUnavailableError(f"the backend {name} is not open")


def _is_retryable(failure: Failure) -> bool:
    return isinstance(failure.value, BackendError) and failure.value.retryable


def _bytes_of(records: Sequence[StoredRecord]) -> int:
    return sum(HEAD_BYTES + len(record.key) + (len(record.value) if record.value is not None else 0) for record in records)

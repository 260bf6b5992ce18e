"""Disk I/O off the event loop (`hypercache.raft_driver.contracts.Journal`).

A thread can do any work, but passing the GIL back and forth costs more than a small write. So the loop itself does small writes to
the page cache, and the kernel syncs them asynchronously (`hypercache.persistence.aio_fsync`).
"""

import os
import threading
from collections import deque
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any, Protocol

from twisted.internet.interfaces import IReactorFromThreads, IReadDescriptor
from twisted.logger import Logger
from zope.interface import implementer

from hypercache.errors import BusyError, StorageError
from hypercache.persistence._limits import RAFT_JOURNAL_JOBS_MAX_COUNT
from hypercache.persistence.aio_fsync import KernelSync

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.python.failure import Failure

    from hypercache.net.reactor.interfaces import IReactor

    Done = Callable[[Any, BaseException | None], None]


class Storage(Protocol):
    """The target of journal writes, such as `hypercache.raft_driver.contracts.Storage`, whose batches are Raft `Ready`s."""

    def write(self, batch: Any, /) -> None:
        """Write a batch and make it durable."""

    def append(self, batch: Any, /) -> int | None:
        """Write a batch to the page cache and return the descriptor to sync. Return None if `write` must be used instead."""

    def synced(self, error: BaseException | None) -> None:
        """Handle the result of syncing an appended batch."""


class JournalThread:
    """Runs blocking jobs in order on one thread, and calls their callbacks on the event loop."""

    _log = Logger()

    def __init__(self, reactor: IReactorFromThreads, name: str = "journal") -> None:
        self._reactor = reactor
        self._jobs: SimpleQueue[tuple[Callable[[], Any], Done] | None] = SimpleQueue()
        # Finished jobs whose callbacks are pending. The first one wakes the loop, which handles all of them.
        self._finished: deque[tuple[Done, Any, BaseException | None]] = deque()
        self._lock = threading.Lock()
        self._waking = False
        self._pending = 0
        self._stopped = False
        self._thread = threading.Thread(target=self._work, name=name, daemon=True)
        self._thread.start()

    def run(self, work: Callable[[], Any], done: Done) -> None:
        """Queue a job. ``done`` is called on the loop with its result or exception.

        Raises BusyError if `RAFT_JOURNAL_JOBS_MAX_COUNT` jobs are waiting or the thread is stopped.
        """
        if self._stopped or self._pending >= RAFT_JOURNAL_JOBS_MAX_COUNT:
            raise BusyError("the journal is stopped" if self._stopped else f"{self._pending} jobs wait for the disk")
        self._pending += 1
        self._jobs.put((work, done))

    @property
    def idle(self) -> bool:
        """Whether all jobs have finished and their callbacks have run."""
        return not self._pending

    def write(self, storage: Storage, batch: Any, done: Done) -> None:
        """Queue ``storage.write(batch)`` like `run`."""
        self.run(partial(storage.write, batch), done)

    def stop(self) -> None:
        """Wait for the running job, then drop the remaining jobs and callbacks."""
        self._stopped = True
        self._jobs.put(None)
        self._thread.join()

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None and not self._stopped:
            work, done = job
            result, failure = None, None
            try:
                result = work()
            except BaseException as error:  # noqa: BLE001 - passed to the callback
                failure = error
            with self._lock:
                self._finished.append((done, result, failure))
                wake, self._waking = not self._waking, True
            if wake and not self._stopped:
                self._reactor.callFromThread(self._notify)
            # Release the references while waiting for the next job.
            del job, work, done, result, failure

    def _notify(self) -> None:
        with self._lock:
            finished = list(self._finished)
            self._finished.clear()
            self._waking = False
        for done, result, failure in finished:
            self._pending -= 1
            if self._stopped:
                return
            try:
                done(result, failure)
            except Exception:  # noqa: BLE001 - the remaining callbacks must still run
                self._log.failure("a disk I/O callback failed")


@implementer(IReadDescriptor)
class KernelJournal:
    """Journal that syncs small writes through kernel AIO and runs other jobs on a thread, one at a time and in order."""

    _log = Logger()

    def __init__(self, reactor: IReactor, sync: KernelSync, name: str = "journal") -> None:
        self._reactor = reactor
        self._sync = sync
        self._thread = JournalThread(reactor, name)
        # Storage and callback of the write that the kernel is syncing.
        self._syncing: tuple[Storage, Done] | None = None
        # Jobs waiting for that sync.
        self._deferred_jobs: list[tuple[Callable[[], Any], Done]] = []
        self._stopped = False
        # Set if AIO turns out to be unsupported.
        self._unsupported = False
        reactor.addReader(self)

    def run(self, work: Callable[[], Any], done: Done) -> None:
        """Queue a job. ``done`` is called on the loop with its result or exception.

        Raises BusyError if `RAFT_JOURNAL_JOBS_MAX_COUNT` jobs are waiting or the journal is stopped.
        """
        if self._syncing is None:
            self._thread.run(work, done)
        elif len(self._deferred_jobs) >= RAFT_JOURNAL_JOBS_MAX_COUNT:
            raise BusyError(f"{len(self._deferred_jobs)} jobs wait for the disk")
        else:
            self._deferred_jobs.append((work, done))

    def write(self, storage: Storage, batch: Any, done: Done) -> None:
        """Queue ``storage.write(batch)`` like `run`, bypassing the thread if the batch is small and the journal is idle."""
        if self._syncing is not None or self._unsupported or self._stopped or not self._thread.idle:
            self.run(partial(storage.write, batch), done)
            return
        try:
            descriptor = storage.append(batch)
        except Exception as error:  # noqa: BLE001 - passed to the callback, asynchronously
            self._reactor.callLater(0, self._notify, done, error)
            return
        if descriptor is None:
            self._thread.write(storage, batch, done)
            return
        try:
            self._sync.start(descriptor)
        except OSError as error:
            # The file system or the kernel does not support it: fall back to the thread.
            self._unsupported = True
            self._log.warn("asynchronous fsync is unavailable ({reason}); using a thread", reason=error)
            self._thread.run(partial(os.fdatasync, descriptor), lambda _, failure: self._synced(storage, done, failure))
        else:
            self._syncing = storage, done

    def _synced(self, storage: Storage, done: Done, failure: BaseException | None) -> None:
        try:
            storage.synced(failure)
        except StorageError as error:
            failure = error
        self._notify(done, failure)

    def _notify(self, done: Done, failure: BaseException | None) -> None:
        if self._stopped:
            return
        try:
            done(None, failure)
        except Exception:  # noqa: BLE001 - see `JournalThread`
            self._log.failure("a disk I/O callback failed")

    def stop(self) -> None:
        """Wait for the running job, then drop the remaining jobs and callbacks."""
        self._stopped = True
        self._reactor.removeReader(self)
        if self._syncing is not None:
            self._syncing = None
            with suppress(OSError):
                self._sync.end()
        self._thread.stop()
        self._deferred_jobs.clear()
        self._sync.close()

    # IReadDescriptor

    def fileno(self) -> int:
        """Return the eventfd that signals a completed sync."""
        return self._sync.eventfd

    def doRead(self) -> None:
        """Report the completed sync and start the jobs that waited for it."""
        if self._syncing is None:
            return
        storage, done = self._syncing
        self._syncing = None
        failure: OSError | None = None
        try:
            self._sync.end()
        except OSError as error:
            failure = error
        jobs, self._deferred_jobs = self._deferred_jobs, []
        for work, callback in jobs:
            self._thread.run(work, callback)
        self._synced(storage, done, failure)

    def logPrefix(self) -> str:
        """Return the name in log lines."""
        return "KernelJournal"

    def connectionLost(self, reason: Failure) -> None:
        """Do nothing: the reactor is stopping."""


def make_journal(reactor: IReactor) -> JournalThread | KernelJournal:
    """Return a `KernelJournal` if the platform supports it, otherwise a `JournalThread`."""
    try:
        sync = KernelSync()
    except OSError:
        return JournalThread(reactor)
    return KernelJournal(reactor, sync)

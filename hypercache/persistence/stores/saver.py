"""Schedules store snapshots: on request, after enough changes, or to compact the log (docs/internals/durability.md)."""

from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final

import msgspec
from twisted.logger import Logger

from hypercache._tasks import Task, scheduler_of
from hypercache.changes.dispatcher import Sink
from hypercache.errors import ConfigurationError
from hypercache.persistence.stores._high_water_mark import NO_FILES
from hypercache.persistence.stores._limits import PERSIST_REST_SECONDS
from hypercache.persistence.stores.snapshot import SnapshotFile, frozen_chunks, snapshot_error

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.outbox import Change
    from hypercache.persistence.disk import Disk
    from hypercache.persistence.io_worker import JournalThread
    from hypercache.persistence.manifest import Manifest
    from hypercache.persistence.stores.log import StoreLog
    from hypercache.persistence.stores.segments import StoreSegments
    from hypercache.store import Store

    Saved = Callable[[str | None], None]

_log = Logger()
_RETRY_SECONDS: Final = 5.0
_BACKUP_GROWTH_FACTOR: Final = 2


class SavePoint(msgspec.Struct, frozen=True):
    """A snapshot is due once this many seconds have passed and this many keys have changed since the last one."""

    seconds: int
    changes: int


def save_points(texts: Iterable[str]) -> tuple[SavePoint, ...]:
    """Parse ``persistence.snapshot_after``. Raises ConfigurationError for an invalid entry."""
    points = []
    for each in texts:
        words = each.split()
        if len(words) != 2 or not all(word.isdecimal() and int(word) for word in words):
            raise ConfigurationError(
                f'persistence.snapshot_after: {each!r} must be seconds and a number of changes, as in "300 100"'
            )
        points.append(SavePoint(int(words[0]), int(words[1])))
    return tuple(points)


class Saver(Sink):
    """Writes snapshots, one at a time, and removes the log segments that they replace."""

    is_direct = True
    needs_swapped_keys = False

    def __init__(
        self,
        disk: Disk,
        node_id: int,
        boot: int,
        *,
        stores: Callable[[], Iterable[Store]],
        journal: JournalThread,
        clock: IReactorTime,
        wall: Callable[[], float],
        timer: Callable[[], float],
        now_hlc: Callable[[], int],
        number: int,
        in_script: Callable[[], bool],
        feature_level: Callable[[], int],
        log: StoreLog | None = None,
        segments: StoreSegments | None = None,
        manifest: Manifest | None = None,
    ) -> None:
        self._disk = disk
        self._node_id = node_id
        self._boot = boot
        self._stores = stores
        self.standings = b""  # the standings, which each snapshot includes
        self._journal = journal
        self._task = Task(scheduler_of(clock, timer), "snapshot", self._run_slice)
        self._wall = wall
        self._timer = timer  # monotonic clock, in seconds
        self._now_hlc = now_hlc
        self._number = number
        self._in_script = in_script  # whether the stores may hold half of a suspended script's writes
        self._feature_level = feature_level
        self._waits_for_script = False
        self._log = log  # the log to compact, if any
        self._segments = segments
        self._manifest = manifest
        self._callbacks: list[Saved] = []
        self._next_callbacks: list[Saved] = []
        self._hurried = False
        self._cancelled = ""  # the reason given to `cancel`
        self._file: SnapshotFile | None = None
        self._chunks: Iterator[bytes | None] = iter(())
        self._changes_before = self._drops_before = 0
        self._began_at = self._ended_at = 0.0
        self._started_ms = self._started_hlc = 0
        self.position = NO_FILES  # of the newest file, if there is no log
        self.changes = 0  # keys changed since the last snapshot or startup
        self.drops = 0  # slots dropped since then, whose keys are still on disk
        self.running = self.scheduled = False  # `scheduled`: whether another snapshot follows the running one
        self.saves = 0
        self.lacked_bytes = 0  # what the cancelled snapshots since the last complete one have held together
        self.saved_ms = 0  # start of the last snapshot, in Unix milliseconds
        self.size = 0  # size of the last snapshot in bytes; 0 for none
        self.last_error: str | None = None  # why the last snapshot failed, or None
        self.last_seconds = -1.0  # duration of the last snapshot; -1 for none

    # Sink

    def read_journals(self, store: Store) -> bool:
        """Count local and replicated changes."""
        if self._waits_for_script:
            return False
        self.changes += len(store.dirty or ()) + len(store.received or ())
        return True

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Count local changes."""
        self.changes += len(whole) + len(deadlines)

    def received(self, store: Store, keys: Collection[bytes]) -> None:
        """Count replicated changes."""
        self.changes += len(keys)

    def flushed(self, store: Store, floor: int) -> None:
        """Count a flush."""
        self.changes += 1

    def dropped(self, store: Store, slot: int) -> None:
        """Count a dropped slot."""
        self.changes += 1
        self.drops += 1

    def on_iteration_end(self) -> None:
        """Begin a snapshot that has waited for a script to end."""
        if self._waits_for_script:
            self._begin(self._number)

    # Scheduling

    @property
    def seconds_running(self) -> float:
        """How long the current snapshot has been running, or -1."""
        return self._timer() - self._began_at if self.running else -1.0

    def save(self, done: Saved | None = None, *, hurried: bool = False) -> None:
        """Start a snapshot, or schedule one if another is running.

        The callback gets None on success, or the error message. ``hurried`` skips the pauses between slices.
        """
        if self.running:
            self.scheduled = True
            if done is not None:
                self._next_callbacks.append(done)
            return
        self.running = True
        self._hurried = hurried or self.lacked_bytes > 0
        if done is not None:
            self._callbacks.append(done)
        self._began_at = self._timer()
        self._task.run_now()

    @property
    def held_bytes(self) -> int:
        """The memory of the old records that only the running snapshot needs."""
        return 0 if self._file is None else sum([store.snapshot_bytes() for store in self._stores()])

    def cancel(self, reason: str) -> None:
        """Free those records at once, and let the snapshot fail at its next step. The next one makes no pauses."""
        self.lacked_bytes += self.held_bytes
        self._chunks, self._cancelled = iter(()), reason

    def hurry(self) -> None:
        """Finish the running snapshot without pauses."""
        self._hurried = True

    def is_due(self, points: Iterable[SavePoint], last_ms: int) -> bool:
        """Return whether a save point has been reached."""
        since = self._wall() - max(self.saved_ms, last_ms) / 1000
        return (
            self._may_try
            and not self._has_backups
            and any(self.changes >= point.changes and since >= point.seconds for point in points)
        )

    def has_outgrown(self, min_bytes: int, growth_percent: int) -> bool:
        """Return whether the log needs compaction: it has reached both a minimum size and a percentage of the snapshot size.

        So does a log with keys of dropped slots, because loading them takes memory. During a backup, only a log of twice
        the size does.
        """
        log_bytes = self._segments.size if self._segments is not None else 0
        threshold = max(min_bytes, self.size * growth_percent // 100) if min_bytes else inf
        if self._has_backups:
            return self._may_try and log_bytes >= _BACKUP_GROWTH_FACTOR * threshold
        return self._may_try and (log_bytes >= threshold or self.drops > 0)

    @property
    def _has_backups(self) -> bool:
        """Whether a snapshot would move the rest of a backup into memory."""
        return any(store.open_snapshots() for store in self._stores())

    @property
    def _may_try(self) -> bool:
        return not self.running and (self.last_error is None or self._timer() >= self._ended_at + _RETRY_SECONDS)

    # Writing

    def _run_slice(self) -> None:
        if self._file is None:
            self._settle()
        else:
            self._encode(self._file)

    def _rest(self) -> None:
        self._task.schedule(0.0 if self._hurried else PERSIST_REST_SECONDS)

    def _settle(self) -> None:
        """Start once the stores have incrementally finished their lazy flushes, and the scans for their backups.

        Freezing them would do that in one blocking step.
        """
        for store in [each for each in self._stores() if each.settles or each.open_snapshots()]:
            while (store.settles and store.release_one()) or any(each.detach_step() for each in store.open_snapshots()):
                if self._task.is_slice_over():
                    self._rest()
                    return
        if self._log is not None:
            self._log.rotate(self._on_rotated)
        else:
            self._begin(self._number)

    def _on_rotated(self, number: int, failure: str) -> None:
        if number:
            self._begin(number)
        else:
            self._end(failure)

    def _begin(self, number: int) -> None:
        self._number = number
        self._waits_for_script = self._in_script()
        if self._waits_for_script:
            return
        self._started_ms = int(self._wall() * 1000)
        self._changes_before, self._drops_before = self.changes, self.drops
        self._cancelled = ""
        self._chunks = frozen_chunks(self._stores(), self.standings, self._feature_level())
        if self._log is not None:
            self._log.note_snapshot()
        followed = self._log is not None
        self._file = SnapshotFile(self._disk, self._node_id, self._boot, number, followed=followed, manifest=self._manifest)
        self._started_hlc = self._now_hlc()
        self._journal.run(partial(self._file.begin, self._started_hlc), self._on_written)

    def _on_written(self, _: object, error: BaseException | None) -> None:
        if error is not None:
            self._abort(error)
        else:
            self._task.schedule()

    def _encode(self, file: SnapshotFile) -> None:
        """Encode for one time slice, or until there is data to write."""
        if self._cancelled:
            self._abort(MemoryError(self._cancelled))
            return
        for chunk in self._chunks:
            if chunk is not None:
                self._journal.run(partial(file.add, chunk), self._on_written)
                return
            if self._task.is_slice_over():
                self._rest()
                return
        self._journal.run(partial(file.finish, self._now_hlc()), self._finished)

    def _finished(self, _: object, error: BaseException | None) -> None:
        file = self._file
        if error is not None or file is None:
            self._abort(error)
            return
        self.saves += 1
        self.lacked_bytes = 0
        self.saved_ms = self._started_ms
        self.position = self._boot, self._number, self._started_hlc
        self.size = file.size
        self.changes -= self._changes_before
        self.drops -= self._drops_before
        if self._log is not None:
            self._log.drop_before(self._number)
        self._end(None)

    def _abort(self, error: BaseException | None) -> None:
        """Remove the partial file. The previous snapshot remains."""
        failure = snapshot_error(self._disk, error) if isinstance(error, OSError) else error
        file, self._chunks = self._file, iter(())
        assert file is not None, "a snapshot is under way"
        self._journal.run(file.abandon, lambda _, __: self._end(str(failure)))

    def _end(self, failure: str | None) -> None:
        self._file = None
        self.running = False
        self.last_error = failure
        self._ended_at = self._timer()
        self.last_seconds = self._ended_at - self._began_at
        if failure is not None:
            _log.error("cannot write a snapshot of the stores: {reason}", reason=failure)
        callbacks, self._callbacks, self._next_callbacks = self._callbacks, self._next_callbacks, []
        again, self.scheduled = self.scheduled, False
        if again:
            self.save(hurried=self._hurried)
        for each in callbacks:
            each(failure)

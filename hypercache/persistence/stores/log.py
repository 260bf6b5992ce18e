"""The log of a node's own stores, as it is fed: what changed in a turn is written at once (docs/internals/durability.md).

It holds keys, not values: what is written is what a key is when its turn comes, so that a slow disk costs memory by keys alone. One
thing happens at a time: a batch is written, or a file is made durable, or the next one is begun; what changes meanwhile waits.
"""

from __future__ import annotations

import sys
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from twisted.logger import Logger

from hypercache.changes.acked_stamps import AcknowledgedStamps
from hypercache.changes.dispatcher import Changes, Sink
from hypercache.changes.outbox import Change, Outbox
from hypercache.errors import DiskFullError, NoFileError
from hypercache.limits import AMENDED_VALUE_MIN_BYTES, PERSIST_BATCH_BYTES, PERSIST_RETRY_SECONDS, PERSIST_SYNC_SECONDS
from hypercache.persistence.stores.records import Batch
from hypercache.persistence.stores.segments import ALWAYS, EVERYSEC, StoreSegments

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

    from hypercache.persistence.io_worker import JournalThread, KernelJournal
    from hypercache.persistence.stores.synced_epochs import StoreLevels
    from hypercache.store import Store
    from hypercache.store.replica import Record

_log = Logger()
NOT_KEPT: Final = "MISCONF the log of the stores cannot be written, the disk is full: whether this command will last is not known"
"""The error line to a write that has run, and is in memory: it is written when there is room, if the node lives until then."""

_FOLLOWED_BYTES: Final = 1024
"""Of a longer value a change of the deadline alone is written, of a shorter one the whole."""


class _Pending:
    """What is to be written of one store."""

    __slots__ = ("corrected", "flushed", "keys", "store")

    def __init__(self, store: Store) -> None:
        self.store = store
        self.keys: Outbox[None] = Outbox(sys.maxsize)
        self.flushed = False
        # The stamp above which none counts that was written before; 0 where all do.
        self.corrected = 0


class StoreLog(Sink):
    """Writes what changes, in the order in which it changed."""

    def __init__(
        self,
        segments: StoreSegments,
        journal: JournalThread | KernelJournal,
        changes: Changes,
        *,
        stores: Callable[[], Iterable[Store]],
        levels: StoreLevels,
        fsync: int,
        clock: Any,
        now_hlc: Callable[[], int],
        failed: Callable[[BaseException], None],
    ) -> None:
        self._segments = segments
        self._stores = stores
        self._levels = levels
        # The last store of each name that the log tells of, by the entry that made it.
        self._latest = {store.name: store.created for store in stores()}
        self._journal = journal
        self._changes = changes
        self._fsync = fsync
        self._clock = clock
        self._now_hlc = now_hlc
        self._failed = failed  # called where the disk has failed, and the process must end
        self._pending: dict[str, _Pending] = {}
        self._waiting: list[Callable[[str | None], None]] = []
        # What is being written: its batches, the one that is next, and who waits for all of them.
        self._batches: Iterator[bytes] = iter(())
        self._batch: bytes | None = None
        self._awaited: list[Callable[[str | None], None]] = []
        self._turns: list[Callable[[int, str], None]] = []
        self._busy = False
        self._sync_timer: Any = None
        self._sync_due = False
        self._stopped: Callable[[], None] | None = None
        self._retry_due = False
        # What the files have of long values.
        self._acknowledged = AcknowledgedStamps()
        # When another file is asked for again.
        self._file_at = 0.0
        self.full = False  # whether the disk is full: nothing is written until there is room
        # What is wrong with the log; empty where nothing is. Where the system denies the next file the present one goes on.
        self.fault = ""
        self.delayed = self.batches = 0  # `delayed`: how often a batch was ready while the file was being made durable

    @property
    def pending_keys(self) -> int:
        """How many keys wait to be written."""
        return sum(len(each.keys) for each in self._pending.values())

    @property
    def unwritten(self) -> bool:
        """Whether something that was told is not written, or under `ALWAYS` not durable."""
        return bool(self._busy or self._pending or self._batch or self._awaited or self._waiting)

    @property
    def is_syncing(self) -> bool:
        """Whether the disk is being waited for."""
        return self._busy

    # What changes

    def flushed(self, store: Store, floor: int) -> None:
        """Take note of a flush: what was noted before is under the floor, or is written behind it."""
        self._pending_of(store).flushed = True

    def correcting(self, store: Store, limit: int) -> None:
        """Take note that the clock was ahead: what was written under later stamps must not win over what is written from now on."""
        self._pending_of(store).corrected = limit

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Take note of keys that were changed here."""
        self._pending_of(store).keys.add(None, whole, deadlines)

    def received(self, store: Store, keys: Collection[bytes]) -> None:
        """Take note of keys that were changed from elsewhere."""
        self._pending_of(store).keys.add_copies(None, keys)

    def turned(self) -> None:
        """Write what the turn has brought, unless something is being written."""
        if not self._busy:
            self._go_on()
        elif self._pending and self._fsync != ALWAYS:
            self.delayed += 1

    def _pending_of(self, store: Store) -> _Pending:
        pending = self._pending.get(store.name)
        if pending is None or pending.store is not store:
            pending = self._pending[store.name] = _Pending(store)
        return pending

    # Who waits

    def wait(self, done: Callable[[str | None], None]) -> None:
        """Call ``done`` when all that has changed by now is durable, or with the error line where the disk is full."""
        if self.full:
            self._clock.callLater(0, done, NOT_KEPT)
        else:
            self._waiting.append(done)
            self._changes.poke()

    def turn_over(self, done: Callable[[int, str], None]) -> None:
        """Begin a new segment as soon as may be.

        ``done``: called with its number, when all that had changed before is in those before it; with 0 and the reason where there
        can be none now.
        """
        self._turns.append(done)
        if not self._busy:
            self._go_on()

    def drop_before(self, number: int) -> None:
        """Remove the segments before the one of that number."""
        self._journal.run(partial(self._segments.drop_before, number), self._dropped)

    def _dropped(self, _: object, error: BaseException | None) -> None:
        if error is not None:
            self._failed(error)

    def stop(self, done: Callable[[], None]) -> None:
        """Write all that is left, end the log, and call ``done``; nothing may change any more."""
        self._stopped = done
        if not self._busy:
            self._go_on()

    # Writing

    def _told(self, generation: dict[str, _Pending], levels: dict[str, dict[int, int]]) -> Iterator[bytes]:
        """Return the batches that tell what has changed."""
        stores = {store.name: store for store in self._stores()}
        batch = Batch()
        for name in generation.keys() | levels.keys():
            store = generation[name].store if name in generation else stores.get(name)
            # After a start the log of the control plane tells of earlier ones again.
            if store is not None and store.created > self._latest.get(name, 0):
                self._latest[name] = store.created
                batch.begun(name.encode(), store.created, store.stamp)
        told = {stores[name]: changed for name, changed in levels.items() if name in stores}
        return _batches(batch, list(generation.values()), told, self._acknowledged)

    def _go_on(self) -> None:
        """Do the next thing until one has to be waited for."""
        while not self._busy:
            if self._batch is None:
                self._batch = next(self._batches, None)
            if self._batch is not None:
                if self.full and not self._retry_due:
                    self._refuse_turns()
                    if self._stopped is not None:
                        self._end()
                    return
                self._retry_due = False
                self._write(self._batch)
                continue
            awaited, self._awaited = self._awaited, []
            for done in awaited:
                done(None)
            # Under `ALWAYS` they come in the batches that follow, which are more than one thing alone could wait for.
            self._changes.drain(halves=False)
            levels = self._levels.changed()
            if self._pending or self._waiting or levels:
                generation, self._pending = self._pending, {}
                self._awaited, self._waiting = self._waiting, []
                self._batches = self._told(generation, levels)
            elif self._turns:
                self._begin_segment()
            elif self._stopped is not None:
                self._end()
                return
            elif self._sync_due:
                self._sync()
            else:
                return

    def _write(self, batch: bytes) -> None:
        segments = self._segments
        if not segments.has_room(len(batch)) and self._clock.seconds() >= self._file_at:
            self._busy = True
            self._journal.run(partial(segments.begin, self._now_hlc()), self._begun)
        elif self._fsync == ALWAYS:
            self._busy = True
            self._journal.write(segments, batch, self._written)
        else:
            error: BaseException | None = None
            try:
                segments.append_unsynced(batch)
            except Exception as fault:  # noqa: BLE001 - judged where those of the journal are
                error = fault
            self._settle(error)

    def _written(self, _: object, error: BaseException | None) -> None:
        self._busy = False
        self._settle(error)
        self._go_on()

    def _settle(self, error: BaseException | None) -> None:
        """Take note of how the writing of a batch went."""
        if error is None:
            self.batches += 1
            self._batch = None
            if self.full:
                self.full = False
                self.fault = ""
                _log.info("the log of the stores is written again")
            if self._fsync == EVERYSEC and self._sync_timer is None:
                self._sync_timer = self._clock.callLater(PERSIST_SYNC_SECONDS, self._sync_later)
        elif isinstance(error, DiskFullError):
            self._fill_up(error)
        else:
            self._fail(error)

    def _begun(self, _: object, error: BaseException | None) -> None:
        self._busy = False
        if isinstance(error, NoFileError):
            self._go_without(error)
        elif isinstance(error, DiskFullError):
            self._fill_up(error)
        elif error is not None:
            self._fail(error)
        else:
            self._has_file()
        # There may be room now, here or in the present one; whether for the batch, too, will show.
        self._retry_due = self.full and (error is None or isinstance(error, NoFileError))
        self._go_on()

    def _go_without(self, error: NoFileError) -> None:
        """Write on into the present file, and ask for another one after a while."""
        if not self.fault:
            _log.error("{reason}; the log goes on in the file before, and this is tried again", reason=error)
        self.fault = str(error)
        self._file_at = self._clock.seconds() + PERSIST_RETRY_SECONDS

    def _has_file(self) -> None:
        if self.fault and not self.full:
            self.fault = ""
            _log.info("the log of the stores has another file")

    def _fill_up(self, error: DiskFullError) -> None:
        """Refuse who waits, and try the same batch again after a while."""
        if not self.full:
            _log.error("{reason}; what changes is kept in memory until there is room", reason=error)
        self.full = True
        self.fault = str(error)
        refused = self._awaited + self._waiting
        self._awaited, self._waiting = [], []
        self._clock.callLater(PERSIST_RETRY_SECONDS, self._try_again)
        for done in refused:
            done(NOT_KEPT)

    def _try_again(self) -> None:
        self._retry_due = True
        if not self._busy:
            self._go_on()

    def _begin_segment(self) -> None:
        self._busy = True
        turns, self._turns = self._turns, []

        def begun(number: int, error: BaseException | None) -> None:
            self._busy = False
            if isinstance(error, NoFileError):
                self._go_without(error)
            elif error is None:
                self._has_file()
            elif not isinstance(error, DiskFullError):
                self._fail(error)
                return
            for done in turns:
                done(number or 0, "" if error is None else str(error))
            self._go_on()

        self._journal.run(partial(self._segments.begin, self._now_hlc()), begun)

    def _refuse_turns(self) -> None:
        turns, self._turns = self._turns, []
        for done in turns:
            done(0, self.fault)

    # What makes it durable

    def _sync_later(self) -> None:
        self._sync_timer = None
        self._sync_due = True
        if not self._busy:
            self._go_on()

    def _sync(self) -> None:
        self._sync_due = False
        if not self._segments.is_synced:
            self._busy = True
            self._journal.run(self._segments.sync, self._synced)

    def _synced(self, _: object, error: BaseException | None) -> None:
        self._busy = False
        if error is not None:
            self._fail(error)
        else:
            self._go_on()

    def _end(self) -> None:
        self._busy = True
        stopped, self._stopped = self._stopped, None
        if self._sync_timer is not None:
            self._sync_timer.cancel()
            self._sync_timer = None

        def ended(_: object, error: BaseException | None) -> None:
            if error is not None:
                _log.error("the log of the stores was not ended as meant: {reason}", reason=error)
            if stopped is not None:
                stopped()

        self._journal.run(partial(self._segments.close, self._now_hlc(), whole=self._batch is None), ended)

    def _fail(self, error: BaseException) -> None:
        # Nothing is written any more.
        self._busy = True
        self._failed(error)


def _batches(
    batch: Batch, generation: list[_Pending], levels: dict[Store, dict[int, int]], acknowledged: AcknowledgedStamps
) -> Iterator[bytes]:
    """Yield the batches that tell what has changed; each record as it is when its batch is made.

    That a slot is in sync comes behind the records, and that it is not before them: a part of all that claims nothing too much.
    """
    for store, changed in levels.items():
        lost = {slot: 0 for slot, level in changed.items() if not level}
        if lost:
            batch.levels(store.name.encode(), lost, store.stamp)
    for pending in generation:
        store = pending.store
        name = store.name.encode()
        if pending.corrected:
            batch.corrected(name, pending.corrected)
        if pending.flushed and store.floor:
            batch.flush(name, store.floor)
        changes = iter(pending.keys.pop_group()[1].items() if pending.keys else ())
        while True:
            left = batch.put_held(store, name, changes)
            if left is not None:
                _add(batch, store, name, *left, acknowledged)
            if batch.size >= PERSIST_BATCH_BYTES:
                yield batch.take()
            elif left is None:
                break
    for store, changed in levels.items():
        reached = {slot: level for slot, level in changed.items() if level}
        if reached:
            batch.levels(store.name.encode(), reached, store.stamp)
    if batch.count:
        yield batch.take()


def _add(batch: Batch, store: Store, name: bytes, key: bytes, change: Change, acknowledged: AcknowledgedStamps) -> None:
    record = store.record(key)
    if record is not None:
        stamp = record.stamp
        long = record.size >= AMENDED_VALUE_MIN_BYTES and store.arbiter is None
        if change.follows and change.stamp == stamp and record.size > _FOLLOWED_BYTES:
            batch.expire(name, key, record.deadline, stamp, change.follows)
        elif not long or not _amend(batch, store, name, key, record, acknowledged.of(store.name, key)):
            batch.put(name, key, record.value, record.deadline, stamp, store.vector_of(key, stamp))
        if long:
            acknowledged.told(store.name, key, stamp, whole=True)
        return
    stamp = store.tombstone(key)
    if not stamp and not change.follows and change.floor == store.floor:
        # Gone without a trace (it was evicted): what the log has of it must not come back.
        stamp = change.stamp
    if stamp:
        batch.delete(name, key, stamp, store.vector_of(key, stamp))


def _amend(batch: Batch, store: Store, name: bytes, key: bytes, record: Record, stands: int) -> bool:
    """Add the commands that made a long value of the one that the files have; False where these are not known, or no shorter.

    Each has a record of its own: a snapshot may have the value as it was between two of them.
    """
    steps = store.operation_log.steps(key, stands, record.stamp) if stands else None
    if steps is None or sum([each.size for each in steps]) >= record.size:
        return False
    for each in steps:
        batch.amend(name, key, record.deadline, each)
    return True

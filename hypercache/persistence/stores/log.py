"""Writer of the store log (docs/internals/durability.md).

The writer queues keys, not values, and reads each value when it builds a batch. A batch has all waiting changes, read between two
commands, and recovery applies all of it or nothing. So the log never has half a transaction.

The event loop appends each batch itself, before any output that reflects it (`hypercache/core/engine/output_gate.pxi`). Appending
does not wait for the operations that wait for the disk, of which one runs at a time: a sync, a rotation or the removal of segments.
"""

import sys
from functools import partial
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

from twisted.logger import Logger

from hypercache.changes.acked_stamps import AcknowledgedStamps
from hypercache.changes.dispatcher import Changes, Sink
from hypercache.changes.outbox import Change, Outbox
from hypercache.errors import DiskFullError, StorageError
from hypercache.limits import DELTA_VALUE_MIN_BYTES, PERSIST_DEADLINE_ONLY_MIN_BYTES
from hypercache.listeners import Listeners
from hypercache.persistence._disk_watch import FULL, DiskWatch
from hypercache.persistence.stores._limits import (
    PERSIST_ARRIVALS_MAX_BYTES,
    PERSIST_BATCH_BYTES,
    PERSIST_RELOCATIONS_MAX_BYTES,
    PERSIST_RETRY_SECONDS,
    PERSIST_SYNC_SECONDS,
)
from hypercache.persistence.stores.records import Batch, Buffers, batch_of_journals
from hypercache.persistence.stores.segments import ALWAYS, EVERYSEC, StoreSegments, Sync

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.core._compiled import OutputGate
    from hypercache.persistence.disk import AppendFile
    from hypercache.persistence.io_worker import JournalThread, KernelJournal
    from hypercache.store import Store
    from hypercache.store._relocation import Move, Swap
    from hypercache.store.operation_log import Delta
    from hypercache.store.replica import Arrival, Record

_log = Logger()
NOT_KEPT: Final = "MISCONF the log of the stores cannot be written, the disk is full: this command may not be durable"
"""Error reply for a write that has run in memory. It reaches the disk once there is space, if the node survives."""
_NOT_SYNCED: Final = "MISCONF the log of the stores cannot be written, the disk does not respond: this command may not be durable"


class _Pending:
    """The unwritten changes of one store."""

    __slots__ = ("arrivals", "arrivals_bytes", "flushed", "keys", "placed", "store")

    def __init__(self, store: Store) -> None:
        self.store = store
        self.keys: Outbox[None] = Outbox(sys.maxsize)
        self.flushed = False
        self.placed: dict[bytes, int] = {}  # the keys that `StoreLog._head` has a move to, with its stamp
        self.arrivals: dict[bytes, Arrival] = {}
        self.arrivals_bytes = 0  # including those that were replaced


class StoreLog(Sink):
    """Appends the stores' changes to the log in order."""

    is_direct = True

    def __init__(
        self,
        segments: StoreSegments,
        journal: JournalThread | KernelJournal,
        changes: Changes,
        *,
        gate: OutputGate,
        stores: Callable[[], Iterable[Store]],
        fsync: int,
        clock: IReactorTime,
        now_hlc: Callable[[], int],
        failed: Callable[[BaseException], None],
    ) -> None:
        self._segments = segments
        self._gate = gate
        self._stores = stores
        # By store name, the creation index of the latest incarnation in the log.
        self._latest = {store.name: store.created for store in stores()}
        self._journal = journal
        self._changes = changes
        self._fsync = fsync
        self._clock = clock
        self._now_hlc = now_hlc
        self._failed = failed  # called on a disk failure, after which the process must exit
        self._pending: dict[str, _Pending] = {}
        self._head = Batch()  # the start of the next batch: relocations and removals, and the changes before them
        self._standings = b""  # the standings that follow the pending changes; empty if the log has them
        self._waiting: list[Callable[[str | None], None]] = []
        # The batch that the disk has yet to accept, and the callbacks that wait for it or for an earlier one.
        self._batch: bytes | Buffers | None = None
        self._awaited: list[Callable[[str | None], None]] = []
        # The callbacks that wait for the next sync, and for the running one.
        self._sync_waiters: list[Callable[[str | None], None]] = []
        self._syncing_waiters: list[Callable[[str | None], None]] = []
        self._rotation_waiters: list[Callable[[int, str], None]] = []
        self._obsolete_before = 0  # the segments before this number are to be removed; 0 for none
        self._busy = False
        self._is_ended = False  # whether the log is closed or has failed
        self._sync_timer: Any = None
        self._sync_due = False
        self._stopped: Callable[[], None] | None = None
        self._may_write_parts = False  # until the disk has refused a part of the current batch
        # The stamps of large values in the log, on which deltas can build.
        self._acknowledged = AcknowledgedStamps()
        # Earliest time for the next attempt to create a segment.
        self._next_segment_at = 0.0
        self.full = False  # whether the disk is full, so that writing is suspended
        self.on_full_changed: Listeners[[]] = Listeners()
        # The current error, or empty. If creating a segment is denied, writing continues in the current one.
        self.fault = ""
        self.disk_watch = DiskWatch(clock, self._probe_disk, lambda: segments.unsynced_bytes)
        self.batches = 0

    @property
    def pending_keys(self) -> int:
        """The number of keys waiting to be written."""
        return sum(len(each.keys) for each in self._pending.values())

    @property
    def unwritten(self) -> bool:
        """Whether a change is still unwritten or, under `ALWAYS`, not yet durable."""
        has_changes = self._pending or self._standings or self._batch is not None
        is_unsynced = self._fsync == ALWAYS and not self._segments.is_synced
        return bool(has_changes or is_unsynced or self._awaited or self._waiting)

    @property
    def is_syncing(self) -> bool:
        """Whether a disk operation is in progress."""
        return self._busy

    # Sink

    def flushed(self, store: Store, floor: int) -> None:
        """Queue a flush. Keys queued earlier are either below the floor or written after it."""
        self._pending_of(store).flushed = True

    def value_moving(self, move: Move) -> None:
        """Begin the next batch with a move, unless the log needs the whole value anyway."""
        source, target, key = self._pending_of(move.source), self._pending_of(move.target), move.key
        store, name = move.source, move.source.name
        is_unwritten = move.is_journaled or key in source.keys.keys_of(None)
        base = self._acknowledged.of(name, key) if is_unwritten else move.follows
        deltas = [] if base == move.follows else store.operation_log.deltas(key, base, move.follows, merged=True)
        if deltas is None or self._head.size > PERSIST_RELOCATIONS_MAX_BYTES:
            return
        self._add_incarnations(self._head, (store, move.target))
        for each in deltas:
            self._head.put_delta(name.encode(), key, 0, each)
        self._head.move(move)
        self._acknowledged.forget(name, key)
        self._acknowledged.record_sent(move.target.name, move.new_key, move.stamp, is_full_value=True)
        target.placed[move.new_key] = move.stamp

    def value_arrived(self, store: Store, key: bytes, arrival: Arrival) -> None:
        """Keep the serialized form until the next batch."""
        pending = self._pending_of(store)
        if pending.arrivals_bytes < PERSIST_ARRIVALS_MAX_BYTES:
            pending.arrivals[key] = arrival
            pending.arrivals_bytes += len(arrival.data)

    def swapping(self, swap: Swap) -> bool:
        """Begin the next batch with the waiting changes of two stores, and their swap."""
        if self._head.size > PERSIST_RELOCATIONS_MAX_BYTES:
            return False
        generation = [self._pending_of(store) for store in swap.stores]
        self._add_incarnations(self._head, swap.stores)
        _add_changes(self._head, generation, self._acknowledged)
        self._head.swap(swap)
        self._acknowledged.follow_swap(swap)
        for store in swap.stores:
            self._pending[store.name] = _Pending(store)
        return True

    def read_journals(self, store: Store) -> bool:
        """Write the journaled keys at once if nothing else is due and the compiled core can encode them."""
        if self.unwritten or self._is_ended or self._fsync == ALWAYS or store.created > self._latest.get(store.name, 0):
            return False
        batch = batch_of_journals(store, self._acknowledged)
        if batch:
            self._write(batch)
            if not self._busy and self._is_segment_due():
                self._rotate()
        return batch is not None

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Queue locally changed keys."""
        self._pending_of(store).keys.add(None, whole, deadlines)

    def received(self, store: Store, keys: Collection[bytes]) -> None:
        """Queue keys replicated from other nodes."""
        self._pending_of(store).keys.add_copies(None, keys)

    def dropped(self, store: Store, slot: int) -> None:
        """Begin the next batch with the waiting changes and the drop. A restart must not bring back the keys of the slot."""
        self._add_incarnations(self._head, (store,))
        _add_changes(self._head, [self._pending_of(store)], self._acknowledged)
        self._pending[store.name] = _Pending(store)
        self._acknowledged.stamps.clear()
        self._head.drop_slot(store.name.encode(), slot, store.next_stamp())

    def forgot(self, store: Store, keys: Collection[bytes] | None) -> None:
        """Begin the next batch with the removal. The primary's records follow it, and may have earlier stamps."""
        pending, name = self._pending_of(store), store.name.encode()
        self._add_incarnations(self._head, (store,))
        if keys is None:
            self._pending[store.name] = _Pending(store)
            self._acknowledged.stamps.clear()
            self._head.reset(name, store.floor, store.next_stamp())
            return
        if pending.keys.has_any(None, dict.fromkeys(keys)):
            # A waiting change of such a key must not be logged as a deletion afterwards.
            _add_changes(self._head, [pending], self._acknowledged)
            self._pending[store.name] = _Pending(store)
        for key in keys:
            self._acknowledged.forget(store.name, key)
            self._head.forget(name, key, store.stamp)

    def on_iteration_end(self) -> None:
        """Write this reactor iteration's changes."""
        self._advance()

    def _pending_of(self, store: Store) -> _Pending:
        self._gate.has_pending = True
        pending = self._pending.get(store.name)
        if pending is None or pending.store is not store:
            pending = self._pending[store.name] = _Pending(store)
        return pending

    # The output gate

    def write_changes(self) -> None:
        """Write the changes so far, unless the log `is_stalled`. No command may be running. It calls no waiting callback."""
        self._append()
        self._changes.schedule_dispatch()

    def is_stalled(self) -> bool:
        """Return whether changes cannot be written now."""
        return self.full or self._changes.script_suspended()

    # Waiting and control

    def wait(self, done: Callable[[str | None], None]) -> None:
        """Call ``done`` when all changes so far are written (under `ALWAYS`, durable), or with an error if the disk is full."""
        if self.full:
            self._clock.callLater(0, done, NOT_KEPT)
        else:
            self._waiting.append(done)
            self._changes.schedule_dispatch()

    def add_standings(self, encoded: bytes) -> None:
        """Queue the standings (`Batch.standings`). They are written with the changes so far, or after them."""
        self._standings = encoded
        self._changes.schedule_dispatch()

    def sync(self, done: Callable[[str | None], None]) -> None:
        """Like `wait`, but make the changes durable under any fsync policy."""

        def written(error: str | None) -> None:
            if error is not None or self._fsync == ALWAYS:
                done(error)
            else:
                # `_advance` is the caller, and starts the sync.
                self._sync_waiters.append(done)

        self.wait(written)

    def abandon_waiters(self) -> None:
        """Fail the callbacks of `wait` that have not run yet. The changes are still written."""
        waiters = self._syncing_waiters + self._sync_waiters + self._take_waiters()
        self._syncing_waiters, self._sync_waiters = [], []
        self._refuse(waiters, _NOT_SYNCED)

    def rotate(self, done: Callable[[int, str], None]) -> None:
        """Rotate to a new segment as soon as possible.

        ``done`` gets the new segment's number once all earlier changes are in the previous segments, or 0 and the reason if
        rotation fails.
        """
        self._rotation_waiters.append(done)
        self._advance()

    def note_loaded(self, large_keys: Mapping[str, Iterable[bytes]]) -> None:
        """Let deltas build on the values that were just recovered. If there are too many, the largest are remembered."""
        loaded = ((store.table.size_of(key), store, key) for store in self._stores() for key in large_keys.get(store.name, ()))
        for size, store, key in sorted(loaded, key=itemgetter(0)):
            if size:
                self._acknowledged.record_sent(store.name, key, store.table.stamp_of(key), is_full_value=True)

    def note_snapshot(self) -> None:
        """Forget the logged versions of large values that a snapshot taken now would lack, for example after an eviction."""
        stores = {store.name: store for store in self._stores()}
        for (name, key), logged in list(self._acknowledged.stamps.items()):
            stamp = stores[name].table.stamp_of(key) if name in stores else 0
            if not stamp or (stamp != logged and not stores[name].operation_log.leads_to(key, stamp)):
                self._acknowledged.forget(name, key)

    def drop_before(self, number: int) -> None:
        """Remove the segments before ``number``."""
        self._obsolete_before = number
        self._advance()

    def stop(self, done: Callable[[], None]) -> None:
        """Write the remaining changes, close the log and call ``done``. No changes may follow."""
        self._stopped = done
        self.disk_watch.stop()
        self._advance()

    # Writing

    def _encode_changes(self, generation: list[_Pending], standings: bytes) -> Batch:
        """Return the batch for a set of changes."""
        batch, self._head = self._head, Batch()
        self._add_incarnations(batch, (pending.store for pending in generation))
        _add_changes(batch, generation, self._acknowledged, self._write_part)
        if standings:
            batch.standings(standings)
        return batch

    def _write_part(self, frames: Buffers) -> bool:
        """Write the start of a large batch. After a stall of the disk, a batch can have a copy of all the data."""
        self._may_write_parts = self._may_write_parts and self._segments.append_part(frames)
        return self._may_write_parts

    def _add_incarnations(self, batch: Batch, stores: Iterable[Store]) -> None:
        """Mark the creation of the stores that are new to the log."""
        for store in stores:
            # After a restart, replaying the cluster state recreates earlier incarnations: ignore those.
            if store.created > self._latest.get(store.name, 0):
                self._latest[store.name] = store.created
                batch.begun(store.name.encode(), store.created, store.stamp)

    def _begin_batch(self) -> None:
        """Encode the changes that can be written now."""
        if self._changes.has_changed():
            self._changes.drain()
        # A suspended script's flushes are queued, as are keys that it has changed again or that were drained before.
        if self._changes.script_suspended() or not (self._pending or self._waiting or self._standings):
            return
        generation, standings = list(self._pending.values()), self._standings
        self._pending, self._standings = {}, b""
        self._awaited, self._waiting = self._awaited + self._waiting, []
        self._may_write_parts = True
        try:
            batch = self._encode_changes(generation, standings)
        except StorageError as error:
            self._fail(error)
            return
        if batch.count:
            self._batch = batch.take_buffers()

    def _append(self) -> None:
        """Write the changes that can be written now."""
        if self._is_ended or self.full:
            return
        self._begin_batch()
        if self._batch is not None:
            self._write(self._batch)
        self._gate.has_pending = bool(self._pending) or self._batch is not None

    def _advance(self) -> None:
        """Write the changes, call the callbacks that have waited for that, and start the next operation."""
        while not self._is_ended:
            self._append()
            written, self._awaited = self._awaited, []
            if self._fsync == ALWAYS:
                self._sync_waiters += written
                written = []
            if not self._busy and self._segments.is_synced:
                written += self._sync_waiters
                self._sync_waiters, self._sync_due = [], False
            if not written:
                break
            for done in written:
                done(None)
        if self.full:
            self._fail_rotations()
        if self._busy or self._is_ended:
            return
        if self._obsolete_before:
            self._drop_segments()
        elif self._rotation_waiters or self._is_segment_due():
            self._rotate()
        elif self._sync_waiters or (self._sync_due and self._stopped is None):
            self._sync()
        elif self._stopped is not None:
            self._end()

    def _write(self, batch: bytes | Buffers) -> None:
        """Append a batch. Even a large one is written here, because replies wait for it."""
        self._batch = batch
        try:
            self._segments.append_unsynced(batch)
        except DiskFullError as error:
            self._on_disk_full(error)
            return
        except Exception as error:  # noqa: BLE001 - handled like an error from the journal
            self._fail(error)
            return
        self.batches += 1
        self._batch = None
        if self._fsync == ALWAYS:
            self._sync_due = True
        elif self._fsync == EVERYSEC and self._sync_timer is None:
            self._sync_timer = self._clock.callLater(PERSIST_SYNC_SECONDS, self._sync_later)

    def _begin_operation(self) -> None:
        self._busy = True
        self.disk_watch.began()

    def _end_operation(self) -> None:
        self.disk_watch.ended()
        self._busy = False

    def _probe_disk(self) -> None:
        """Write an empty batch, and sync it."""
        if not (self._busy or self._is_ended or self.full):
            self._sync_due = True
            self._write(b"")
            self._advance()

    # A full disk

    def _on_disk_full(self, error: DiskFullError) -> None:
        """Fail the waiters, and retry the same batch later."""
        self.fault = str(error)
        self._clock.callLater(PERSIST_RETRY_SECONDS, self._try_again)
        if not self.full:
            _log.error("{reason}; writes are refused until there is space", reason=error)
            self._set_full(is_full=True)
            # The caller may be the gate.
            self._clock.callLater(0, self._refuse, self._take_waiters(), NOT_KEPT)

    def _set_full(self, *, is_full: bool) -> None:
        self.full = self._gate.has_pending = is_full
        self._gate.is_stalled = self.is_stalled()
        self.on_full_changed()
        self.disk_watch.set_refusal(FULL if is_full else "")

    def _take_waiters(self) -> list[Callable[[str | None], None]]:
        waiters = self._awaited + self._waiting
        self._awaited, self._waiting = [], []
        return waiters

    def _refuse(self, waiters: list[Callable[[str | None], None]], error: str) -> None:
        for done in waiters:
            done(error)

    def _try_again(self) -> None:
        if self._is_ended or self._batch is None:
            return
        self._write(self._batch)
        if self._batch is None:
            self.fault = ""
            _log.info("the log of the stores is writable again")
            self._set_full(is_full=False)
        self._advance()

    # Segments

    def _is_segment_due(self) -> bool:
        """Return whether the last segment has reached its size. It keeps growing until the next one is ready."""
        return not (self._segments.has_room(1) or self.full or self._stopped or self._clock.seconds() < self._next_segment_at)

    def _rotate(self) -> None:
        self._begin_operation()
        self._journal.run(self._segments.prepare, self._prepared)

    def _prepared(self, file: AppendFile, error: BaseException | None) -> None:
        self._append()
        if self._is_ended:
            return
        waiters, self._rotation_waiters = self._rotation_waiters, []
        if error is None and self.full:
            # The refused batch may have its start in the current segment.
            file.close()
            error = DiskFullError(self.fault)
        if error is None:
            try:
                number = self._segments.switch(file, self._now_hlc())
            except Exception as fault:  # noqa: BLE001 - handled like an error from the journal
                error = fault
            else:
                self._journal.run(self._segments.confirm, partial(self._rotated, waiters, number))
                return
        self._rotated(waiters, 0, None, error)

    def _rotated(self, waiters: list[Callable[[int, str], None]], number: int, _: object, error: BaseException | None) -> None:
        self._end_operation()
        if isinstance(error, DiskFullError):
            self._on_segment_denied(error)
        elif error is not None:
            self._fail(error)
            return
        elif self.fault and not self.full:
            self.fault = ""
            _log.info("the log of the stores has a new segment")
        for done in waiters:
            done(number, "" if error is None else str(error))
        self._advance()

    def _on_segment_denied(self, error: StorageError) -> None:
        """Keep writing to the current segment, and retry creating a new one later."""
        if not self.fault:
            _log.error("{reason}; the log continues in the current segment; will retry", reason=error)
        self.fault = str(error)
        self._next_segment_at = self._clock.seconds() + PERSIST_RETRY_SECONDS

    def _fail_rotations(self) -> None:
        rotation_waiters, self._rotation_waiters = self._rotation_waiters, []
        for done in rotation_waiters:
            done(0, self.fault)

    def _drop_segments(self) -> None:
        number, self._obsolete_before = self._obsolete_before, 0
        self._busy = True
        self._journal.run(partial(self._segments.drop_before, number), self._dropped)

    def _dropped(self, _: object, error: BaseException | None) -> None:
        if error is not None:
            self._fail(error)
            return
        self._busy = False
        self._advance()

    # Syncing

    def _sync_later(self) -> None:
        self._sync_timer = None
        self._sync_due = True
        self._advance()

    def _sync(self) -> None:
        self._sync_due = False
        self._syncing_waiters, self._sync_waiters = self._sync_waiters, []
        self._begin_operation()
        sync = self._segments.begin_sync()
        self._journal.write(sync, None, partial(self._synced, sync))

    def _synced(self, sync: Sync, _: object, error: BaseException | None) -> None:
        if error is not None:
            self._fail(error)
            return
        self._segments.end_sync(sync)
        waiters, self._syncing_waiters = self._syncing_waiters, []
        for done in waiters:
            done(None)
        self._end_operation()
        self._advance()

    def _end(self) -> None:
        self._busy = self._is_ended = True
        stopped, self._stopped = self._stopped, None
        if self._sync_timer is not None:
            self._sync_timer.cancel()
            self._sync_timer = None

        def ended(_: object, error: BaseException | None) -> None:
            if error is not None:
                _log.error("the log of the stores was not closed cleanly: {reason}", reason=error)
                self.fault = str(error)
            if stopped is not None:
                stopped()

        self._journal.run(partial(self._segments.close, self._now_hlc(), whole=self._batch is None and not self._pending), ended)

    def _fail(self, error: BaseException) -> None:
        self._busy = self._is_ended = True
        self._failed(error)


def _add_changes(
    batch: Batch,
    generation: list[_Pending],
    acknowledged: AcknowledgedStamps,
    write_part: Callable[[Buffers], bool] | None = None,
) -> None:
    """Add the current records of changed keys."""
    for pending in generation:
        store = pending.store
        name = store.name.encode()
        if pending.flushed and store.floor:
            batch.flush(name, store.floor)
        changes = iter(pending.keys.pop_group()[1].items() if pending.keys else ())
        while True:
            before = batch.size
            special = batch.put_changed(store, name, changes, acknowledged)
            if special is None and batch.size - before < PERSIST_BATCH_BYTES:
                break
            if write_part is not None:
                batch.spill(write_part)
            if special is not None:
                _add(batch, pending, name, *special, acknowledged)


def _add(batch: Batch, pending: _Pending, name: bytes, key: bytes, change: Change, acknowledged: AcknowledgedStamps) -> None:
    store = pending.store
    record = store.record(key)
    if record is not None:
        stamp = record.stamp
        if pending.placed.get(key) == stamp:
            return
        # A merged delta applies only to its base, so every logged version that a chain passes through must be recorded.
        large = record.size >= DELTA_VALUE_MIN_BYTES or store.operation_log.leads_to(key, stamp)
        # A flush may have removed the base of a deadline change, but not its result.
        if change.follows > store.floor and change.stamp == stamp and record.size > PERSIST_DEADLINE_ONLY_MIN_BYTES:
            batch.expire(name, key, record.deadline, stamp, change.follows)
        elif not large or not _add_large(batch, pending, name, key, record, acknowledged.of(store.name, key)):
            batch.put(name, key, record.value, record.deadline, stamp, store.vector_of(key, stamp))
        if large:
            acknowledged.record_sent(store.name, key, stamp, is_full_value=True)
        return
    stamp = store.tombstone(key)
    if not stamp and change.floor == store.floor:
        # The key left no tombstone (it was evicted or has expired), but its logged version must not be restored.
        stamp = change.stamp
    if stamp:
        batch.delete(name, key, stamp, store.vector_of(key, stamp))
    elif not change.stamp:
        # A received deletion whose tombstone is gone already. A new stamp could hide the primary's next write of the key.
        batch.forget(name, key, store.stamp)


def _add_large(batch: Batch, pending: _Pending, name: bytes, key: bytes, record: Record, logged_stamp: int) -> bool:
    """Log a large value without serializing it. Return False if that is not possible.

    It is logged as the commands since its logged version, or since the version that has arrived from another node.
    """
    store, arrival = pending.store, pending.arrivals.get(key)
    if store.conflict_resolver is not None:
        return False
    deltas = _deltas_since(store, key, record, logged_stamp)
    if deltas is None and arrival is not None:
        deltas = [] if arrival.stamp == record.stamp else _deltas_since(store, key, record, arrival.stamp)
        if deltas is not None:
            batch.put_received(name, key, *arrival)
    for each in deltas or ():
        batch.put_delta(name, key, record.deadline, each)
    return deltas is not None


def _deltas_since(store: Store, key: bytes, record: Record, stamp: int) -> list[Delta] | None:
    """Return the commands that lead from a stamp to a record, or None if they are unknown or too large."""
    deltas = store.operation_log.deltas(key, stamp, record.stamp, merged=True) if stamp else None
    return None if deltas is None or sum([len(commands) for _, _, commands in deltas]) >= record.size else deltas

"""Write-behind service: delivers every acknowledged write to the storage tier, across crashes and outages.

Changes are appended to a queue on this node's disk, and replies wait only for that (at most one sync per reactor iteration).
Senders deliver the queue to every storage node, and a change is removed once all have it. After a restart the queue is first
replayed into the stores, because the storage tier may not have those changes yet.

For a large value with small changes, the queue holds the value plus deltas, and storage nodes periodically get the full value
(`hypercache.storage_tier.write_behind.deltas`).

Storage nodes get only whole transactions: a commit has whole ones, and a sender's unit ends with a commit. If a commit holds back a
large value and has other keys too, no unit may end until the full value is queued.

They also get only committed changes (`hypercache.storage_tier.write_behind._release`).
"""

from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol

from msgspec.structs import replace
from twisted.internet.defer import Deferred, fail
from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from hypercache._tasks import WorkQueue, scheduler_of
from hypercache.changes._encoding_steps import encoding_steps
from hypercache.changes.dispatcher import Changes, Sink
from hypercache.errors import BackendUnavailableError, BusyError
from hypercache.limits import STORAGE_RETRY_SECONDS
from hypercache.net.outage_log import Outage
from hypercache.persistence._disk_watch import DiskWatch
from hypercache.persistence.io_worker import JournalThread
from hypercache.storage_tier._limits import STORAGE_BATCH_MAX_BYTES
from hypercache.storage_tier.records import StoredRecord
from hypercache.storage_tier.write_behind._release import Release
from hypercache.storage_tier.write_behind._replica_gate import ReplicaGate, Standing
from hypercache.storage_tier.write_behind.blocked_writes import BlockedWrites
from hypercache.storage_tier.write_behind.delta_merge import merge_deltas
from hypercache.storage_tier.write_behind.deltas import LargeValues
from hypercache.storage_tier.write_behind.queue import Kind, QueuedChange, QueueFile
from hypercache.storage_tier.write_behind.queue_index import QueueIndex
from hypercache.storage_tier.write_behind.rejected import RejectedChanges
from hypercache.storage_tier.write_behind.sender import Sender
from hypercache.store._frozen_record import frozen_among

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

    from hypercache.changes.outbox import Change
    from hypercache.config import StorageSettings
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.resp.table import Command
    from hypercache.store import Keyspace, Store

    Name = tuple[str, bytes, bool]
    Done = Callable[[str | None], None]

_log = Logger()
NOT_DURABLE: Final = "MISCONF the queue for the storage tier cannot be written: this command may not be durable"
"""Error reply for a write that has run but could not be made durable."""

REFUSED: Final = "MISCONF the queue for the storage tier cannot be written: the command was not run"
"""Error reply for a write that arrives while the queue is known to be failing."""


class QueueJournal(Protocol):
    """Runs the blocking operations on the queue's file, in order."""

    def run(self, work: Callable[[], Any], done: Callable[[Any, BaseException | None], None]) -> None:
        """Queue a job. ``done`` gets its result or exception. Raises BusyError if too many jobs wait."""

    def stop(self) -> None:
        """Drop the remaining jobs."""


class WriteBehind(Sink):
    """Queues the changes of this node's stores until the storage tier has them. Without a ``gate``, it waits for no replica."""

    needs_swapped_keys = False

    def __init__(
        self,
        file: QueueFile,
        keyspace: Keyspace,
        changes: Changes,
        settings: StorageSettings,
        *,
        link_to: Callable[[int], PeerLink | None],
        clock: IReactor,
        is_backed: Callable[[Store], bool] = lambda store: True,
        make_journal: Callable[[], QueueJournal] | None = None,
        gate: ReplicaGate | None = None,
    ) -> None:
        self._file = file
        self._keyspace = keyspace
        self._changes = changes
        self._settings = settings
        self._link_to = link_to
        self._clock = clock
        self._is_backed = is_backed
        self._make_journal = make_journal or partial(JournalThread, clock, "storage-queue")
        self._thread: QueueJournal | None = None
        self.senders: dict[int, Sender] = {}  # by storage node
        self.rejected = RejectedChanges(self._retry_rejected, clock=clock)  # changes that a storage node rejected individually
        self._index = QueueIndex(self.rejected)
        self.pending = self._index.pending  # by store and key, the number of the unacknowledged change
        self._large_values = LargeValues(self._send_large, clock=clock)
        self.room = BlockedWrites(timeout=settings.timeout, trouble=self.trouble, clock=clock)
        # `solo`: this node has the only copy of its data. `failing`: the last commit failed and is being retried.
        self.solo = self.failing = False
        works = "the queue for the storage tier can be written again"
        self._outage = Outage(_log, clock, "the queue for the storage tier cannot be written", works)
        # By store, the keys and stamps loaded from the tier in this reactor iteration. They are not written back.
        self._reloaded: dict[str, dict[bytes, int]] = {}
        # By storage node, the Deferreds that wait for it to acknowledge a given number.
        self._delivery_waiters: dict[int, list[tuple[int, Deferred[None]]]] = {}
        # The last number that is on disk.
        self._written = 0
        # The held-back large values that no unit may end without, the timer that queues them, and whether the next commit must.
        self._awaited: set[Name] = set()
        self._awaited_timer: Any = None
        self._awaited_due = False
        # Queued records that are not in this node's memory: copies between storage nodes, and released changes of dropped keys.
        self._in_transit: set[Name] = set()
        # Records, deltas (written after the records) and waiters of the next commit; then the state of the running commit.
        self._buffered: dict[Name, QueuedChange] = {}
        self._deltas: dict[Name, QueuedChange] = {}
        self._commit_waiters: list[Done] = []
        self._encoder = WorkQueue(scheduler_of(clock), "storage-tier")
        self._committing = False
        self._running_commit_waiters: list[Done] = []
        self._running_commit: list[QueuedChange] = []
        self.disk_watch = DiskWatch(clock, self._probe_disk, lambda: sum(len(x.record.value or b"") for x in self._running_commit))
        self._is_probe_due = False
        self._gate = gate
        self._release = None if gate is None else Release(gate, self._index, keyspace, self._in_transit)
        self._is_unparking = False

    # Start and stop

    def start(self) -> None:
        """Open the queue and replay it into the stores. Blocks, so call it before the ports open.

        Raises BackendRefusedError if the queue cannot be opened or is corrupt.
        """
        queue = self._file.open()
        self._index.restore(queue)
        found: dict[Name, list[QueuedChange]] = {}
        for queued in queue:
            if queued.kind is Kind.DELTA:
                found.setdefault(queued.name, []).append(queued)
            else:
                found[queued.name] = [queued]
        for name, changes in found.items():
            record, kind = merge_deltas(changes), changes[-1].kind
            self._restore(record, kind)
            if kind > Kind.FLOOR:
                self._large_values.send_soon(name, record.stamp)
        self._written = self._index.number
        self._end_unit(self._large_values.lagging)
        self._thread = self._make_journal()
        self._changes.add(self, received=False)
        if self._gate is not None and self._release is not None:
            self._release.add(queue)
            self._gate.returned.subscribe(partial(self._discard_found, self._release.find_stale))
            self._gate.superseded.subscribe(partial(self._discard_found, self._release.find_former))
            # A command or an entry of the Raft log may be in progress.
            self._gate.changed.subscribe(lambda: self._clock.callLater(0, self._follow_gate))

    def stop(self) -> Deferred[None]:
        """Commit the buffered changes and close the queue. Its contents are sent after the next start."""
        for sender in self.senders.values():
            sender.stop()
        self.rejected.stop()
        self._large_values.stop()
        if self._awaited_timer is not None:
            self._awaited_timer.cancel()
            self._awaited_timer = None
        self.room.close()
        self.disk_watch.stop()
        done: Deferred[None] = Deferred()
        if self._thread is None:
            done.callback(None)
            return done
        self._changes.drain()
        if self._changes.script_suspended():
            # The script was abandoned. No buffered change has been acknowledged.
            self._close(done)
        else:
            self._wait_for_commit(lambda _: self._close(done))
        return done

    def members(self, storage_nodes: Iterable[int]) -> None:
        """Set the storage nodes to which changes are sent."""
        wanted = set(storage_nodes)
        for node_id in self.senders.keys() - wanted:
            self.senders.pop(node_id).stop()
            for _, brought in self._delivery_waiters.pop(node_id, ()):
                brought.errback(BackendUnavailableError("the storage node is no longer a member"))
        for node_id in wanted - self.senders.keys():
            self.senders[node_id] = Sender(
                node_id,
                link=partial(self._link_to, node_id),
                read=self._read,
                batch=self._settings.batch,
                taken=self._on_acknowledged,
                progressed=self.room.poll,
                refused=self._index.refused,
                clock=self._clock,
            )
        self._on_acknowledged()
        self.go()

    def go(self) -> None:
        """Wake all senders, after a commit or when a storage node becomes reachable."""
        for sender in self.senders.values():
            sender.go()

    def maintain(self) -> None:
        """Release changes, and resume sending to the reachable storage nodes. Call this periodically."""
        if self._gate is not None:
            self._gate.maintain()
        self._follow_gate()
        if self._release is not None:
            self._release.advance()

    # Queries

    def is_pending(self, store: str, key: bytes) -> bool:
        """Return whether a key has a change that a storage node may lack. Such a key must not be evicted (rule 11)."""
        name = (store, key, False)
        return name in self.pending or name in self._buffered

    def has_change(self, store: Store, key: bytes) -> bool:
        """Return whether the current version of a key is pending, or still in the store's journal."""
        name = (store.name, key, False)
        if key in (store.dirty or ()) or name in self._buffered or name in self._deltas:
            return True
        return name in self.pending and not (self._release is not None and self._release.is_overwritten(store, key))

    def has_newer(self, store: str, key: bytes) -> bool:
        """Return whether the local state of a key is newer than the storage tier's. If so, a missing key was deleted."""
        return self.is_pending(store, key) and (store, key, False) not in self._in_transit

    def catch_up(self) -> None:
        """Collect the changes made so far in this reactor iteration, and schedule their commit for its end."""
        self._changes.drain()
        self._changes.schedule_dispatch()

    @property
    def length(self) -> int:
        """The number of changes that the storage tier has not acknowledged."""
        return len(self.pending) + len(self._buffered)

    @property
    def moving(self) -> int:
        """The number of pending changes, not counting rejected and parked ones."""
        return self.length - len(self.rejected) - len(self._index.parked)

    @property
    def held(self) -> int:
        """The number of pending changes that are not released yet."""
        return 0 if self._release is None else len(self._release.held)

    @property
    def is_paused(self) -> bool:
        """Whether no change is released now, because other nodes may have taken over this node's slots."""
        return self._gate is not None and self._gate.standing is Standing.UNCERTAIN

    @property
    def full(self) -> bool:
        """Whether the queue is at its limit, so that writes must wait. Parked changes must not block the other slots."""
        return self.length - len(self._index.parked) >= self._settings.queue

    def trouble(self) -> str:
        """Return a message for operators on why the storage tier is not accepting all changes."""
        if not self.senders:
            return "no storage node is a member of the cluster"
        troubles = [trouble for sender in self.senders.values() if (trouble := sender.trouble)]
        if self.rejected:
            troubles.append(f"{len(self.rejected)} records were rejected; see its log")
        if self.is_paused:
            troubles.append("this node holds its changes back until it is in sync with a majority of the nodes")
        elif self.held and not troubles:
            troubles.append("it does not answer, or a replica has not acknowledged the changes")
        return "; ".join(troubles) or "it does not answer"

    def oldest_stamp(self) -> int:
        """Return a lower limit for the stamps of changes that a storage node may lack."""
        buffered = (queued.record.stamp for queued in self._buffered.values())
        return min([self._index.oldest_stamp(), *buffered, *self._large_values.lagging.values()])

    def reloaded(self, store: str, key: bytes, stamp: int) -> None:
        """Note a record loaded from the tier, so that it is not written back."""
        self._reloaded.setdefault(store, {})[key] = stamp
        self._changes.schedule_dispatch()

    def flush_large_values(self) -> None:
        """Send the held-back large values now if nothing else can be sent. Called while commands are blocked."""
        if self._large_values.lagging and (self._awaited or self.moving <= len(self._large_values.lagging)):
            self._send_all_large()

    def later(self, done: Done, line: str | None) -> None:
        """Call ``done`` in the next reactor iteration, so that it never runs before the caller has returned."""
        self._clock.callLater(0, done, line)

    # Sink

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Buffer the current state of the locally changed keys."""
        if not self._is_backed(store):
            return
        reloaded = self._reloaded.pop(store.name, {})
        for changes in (whole, deadlines):
            for key, change in changes.items():
                record = store.record(key)
                if record is not None:
                    if reloaded and reloaded.get(key) == record.stamp:
                        continue
                    queued = self._large_values.change_for(store, key, record)
                elif store.is_evicted(key):
                    continue
                else:
                    self._large_values.forget((store.name, key, False))
                    queued = QueuedChange(0, StoredRecord(store.name, key, None, 0, store.tombstone(key) or change.stamp))
                if queued is not None:
                    self._in_transit.discard(queued.name)
                    self._buffer(queued)

    def flushed(self, store: Store, floor: int) -> None:
        """Buffer a floor, which supersedes the changes at or below it. Only a primary can tell when it is committed."""
        if floor and self._is_backed(store) and (store.owned is None or any(store.owned)):
            self._buffer(QueuedChange(0, StoredRecord(store.name, b"", None, 0, floor), Kind.FLOOR))
            self._changes.schedule_dispatch()

    def forgot(self, store: Store, keys: Collection[bytes] | None) -> None:
        """Remove the held changes of dropped keys, or all of a store whose flush is discarded. The primary queues what counts."""
        if self._release is None:
            return
        if keys is None:
            names = {name for name in self.pending if name[0] == store.name and not name[2]}
        else:
            names = {(store.name, key, False) for key in keys}
        for buffer in (self._buffered, self._deltas):
            found = {name for name in buffer if name[0] == store.name} if keys is None else names & buffer.keys()
            for name in found - self._in_transit:
                del buffer[name]
                self._large_values.forget(name)
        for name in self._release.find_dropped(store.name, keys):
            self._discard(name)
        # A released change stays queued, and must not make its missing key count as deleted.
        self._in_transit.update(names & self.pending.keys())

    def add(self, record: StoredRecord) -> None:
        """Queue a record that the tier lacks, unless a change of that key is already pending."""
        if not self.is_pending(record.store, record.key):
            store, name = self._keyspace.by_name(record.store), (record.store, record.key, False)
            if record.value is not None and (store is None or store.record(record.key) is None):
                self._in_transit.add(name)
            self._buffer(QueuedChange(0, record))
            self._changes.schedule_dispatch()

    def when_delivered(self, node_id: int) -> Deferred[None]:
        """Return a Deferred that fires when a storage node has all changes queued so far, or fails if the node leaves."""
        if node_id not in self.senders:
            return fail(BackendUnavailableError("the storage node is not a member"))
        self._changes.drain()
        self._send_all_large()
        done: Deferred[None] = Deferred()
        # The buffered changes will get the next numbers.
        self._delivery_waiters.setdefault(node_id, []).append((self._index.number + len(self._buffered), done))
        self._clock.callLater(0, self._commit)
        self._notify_delivered()
        self.senders[node_id].go()
        return done

    def received(self, store: Store, keys: Collection[bytes]) -> None:
        """Ignore replicated changes: the originating node sends them to the tier."""

    def on_iteration_end(self) -> None:
        """Commit the buffered changes."""
        self._commit()

    # Guard

    def hold(self, entries: Sequence[Command], requests: Sequence[list[bytes]], done: Done) -> bool:
        """Hold the replies to writes until they are on disk (`hypercache.resp.contracts.Guard`)."""
        if not any("write" in entry.flags for entry in entries):
            return False
        self._changes.drain()
        if not self._buffered and not self._deltas and not self._committing:
            return False
        self._wait_for_commit(done)
        return True

    def _wait_for_commit(self, done: Done) -> None:
        if not self._buffered and not self._deltas and self._committing:
            self._running_commit_waiters.append(done)
            return
        self._commit_waiters.append(done)
        # Commit at the end of the reactor iteration, together with its other writes.
        self._clock.callLater(0, self._commit)

    # Internals

    def _buffer(self, queued: QueuedChange) -> None:
        """Buffer a change for the next commit."""
        name = queued.name
        if queued.kind is Kind.DELTA:
            self._index.keep(name)
            self._deltas[name] = _merge_deltas(self._deltas.get(name), queued)
        else:
            self._buffered[name] = queued
            self._deltas.pop(name, None)

    def _restore(self, record: StoredRecord, kind: Kind) -> None:
        store = self._keyspace.by_name(record.store, create=True)
        if store is None:
            return
        if kind is Kind.FLOOR:
            store.apply_flush(record.stamp)
        elif record.value is None:
            store.apply_delete(record.key, record.stamp)
        else:
            store.apply_put(record.key, record.value, record.deadline, record.stamp)

    def abandon_waiters(self) -> None:
        """Fail the replies that wait for a commit. The changes are still committed."""
        waiters = self._running_commit_waiters + self._commit_waiters
        self._running_commit_waiters, self._commit_waiters = [], []
        for done in waiters:
            done(NOT_DURABLE)

    def _probe_disk(self) -> None:
        self._is_probe_due = True
        self._commit()

    def _commit(self) -> None:
        index = self._index
        # The buffer may have a part of a suspended script: a flush, keys drained before it was suspended, or records of a backfill.
        if self._committing or self._thread is None or self._changes.script_suspended():
            return
        if self._buffered or self._deltas:
            self._changes.drain()
        if self._awaited_due:
            # Only now, or newer deltas would hold them back again.
            for name in self._awaited.union(self._deltas, self._buffered).intersection(self._large_values.lagging):
                self._send_large(name)
        if not (self._buffered or self._deltas or index.dropped or self._commit_waiters or self._is_probe_due):
            return
        buffered, self._buffered = self._buffered, {}
        deltas, self._deltas = self._deltas, {}
        added = index.add((*buffered.values(), *deltas.values()))
        if self._release is not None:
            self._release.add(added)
        self._end_unit([queued.name for queued in added if queued.kind > Kind.FLOOR] if len(added) > 1 else ())
        dropped, index.dropped = index.dropped, []
        self._committing, self._running_commit_waiters, self._commit_waiters = True, self._commit_waiters, []
        self._running_commit, number = added, index.number
        # A commit without changes would not reach the disk.
        work = self._file.probe if self._is_probe_due and not (added or dropped) else partial(self._file.change, added, dropped)

        def write() -> None:
            self.disk_watch.began()
            self._run(work).addBoth(self._committed, buffered, deltas, dropped, number)

        if frozen := frozen_among(queued.record.value for queued in added):
            self._encoder.add(encoding_steps(frozen), write)
        else:
            write()

    def _end_unit(self, held: Iterable[Name]) -> None:
        """Let a unit end here, unless it would lack large values. ``held`` are those that transactions may just have changed."""
        lagging = self._large_values.lagging
        self._awaited = {name for name in (*self._awaited, *held) if name in lagging}
        if not self._awaited:
            self._index.end_unit()
            self._awaited_due = False
            if self._awaited_timer is not None:
                self._awaited_timer.cancel()
                self._awaited_timer = None
        elif self._awaited_timer is None and not self._awaited_due:
            self._awaited_timer = self._clock.callLater(self._large_values.last_due(self._awaited), self._on_awaited_due)

    def _on_awaited_due(self) -> None:
        self._awaited_timer, self._awaited_due = None, True
        self._commit()

    def _committed(
        self, result: Any, buffered: dict[Name, QueuedChange], deltas: dict[Name, QueuedChange], dropped: list[int], number: int
    ) -> None:
        self._committing = False
        waiters, self._running_commit_waiters = self._running_commit_waiters, []
        self.failing = self._is_probe_due = isinstance(result, Failure)
        self._running_commit = []
        self.disk_watch.ended()
        self.disk_watch.set_refusal("cannot be written" if self.failing else "")
        if isinstance(result, Failure):
            self._outage.failed(result.getErrorMessage(), LogLevel.error)
            # Retry the failed changes, except those superseded since.
            for name, queued in deltas.items():
                if name not in self._buffered:
                    later = self._deltas.get(name)
                    self._deltas[name] = queued if later is None else _merge_deltas(queued, later)
            self._buffered = {**buffered, **self._buffered}
            self._index.dropped += dropped
            for done in waiters:
                done(NOT_DURABLE)
            self._clock.callLater(STORAGE_RETRY_SECONDS, self._commit)
            return
        self._outage.worked()
        self._written = number
        if self._index.discarded:
            self._index.discarded.difference_update(dropped)
        for done in waiters:
            done(None)
        self.go()
        self._commit()

    def _read(self, after: int) -> Deferred[tuple[list[QueuedChange], int]] | None:
        release = self._release
        ends = self._index.unit_ends(
            after, self._settings.batch, self._written if release is None else release.readable(self._written)
        )
        if not ends:
            return None
        reading = self._run(partial(self._file.read_units, after, ends, STORAGE_BATCH_MAX_BYTES))
        return reading if release is None else release.screen(reading, after)

    def _follow_gate(self) -> None:
        """Send what the node's standing allows now."""
        gate = self._gate
        is_in_sync = gate is not None and gate.standing is Standing.IN_SYNC
        if is_in_sync and self._thread is not None and self._index.parked and not self._is_unparking:
            self._is_unparking = True
            self._run(partial(self._file.find, list(self._index.parked))).addBoth(self._unpark)
        self.go()

    def _unpark(self, found: list[QueuedChange] | Failure) -> None:
        """Queue the parked changes again. After a disk error, the next `maintain` retries."""
        self._is_unparking = False
        for queued in () if isinstance(found, Failure) else found:
            if queued.number in self._index.parked:
                self._buffered.setdefault(queued.name, queued)
        self._commit()

    def _discard_found(self, find: Callable[[], list[Name]]) -> None:
        """Remove changes that were discarded or overwritten while this node was not in sync."""
        self._changes.drain()
        for name in find():
            # A buffered change is the later version, and may build on the entry.
            if name not in self._buffered and name not in self._deltas:
                self._discard(name)
        self._changes.schedule_dispatch()

    def _discard(self, name: Name) -> None:
        assert self._release is not None
        del self._release.held[name]
        self._index.discard(name)
        self._large_values.forget(name)

    def _on_acknowledged(self) -> None:
        """Release the changes that all storage nodes have. The next commit deletes them from disk."""
        self._notify_delivered()
        if not self.senders:
            return
        for name in self._index.acknowledged(min(sender.position for sender in self.senders.values())):
            self._in_transit.discard(name)
            self._large_values.acknowledged(name)
            if self._release is not None:
                self._release.held.pop(name, None)
        if self._index.dropped:
            self._commit()
        if len(self.room):
            self.flush_large_values()
        self.room.poll()

    def _retry_rejected(self, numbers: list[int]) -> None:
        def found(some: list[QueuedChange]) -> None:
            for queued in some:
                if queued.number in self.rejected:
                    self._buffered.setdefault(queued.name, queued)
            self._commit()

        # On a disk error, the next retry round tries again.
        self._run(partial(self._file.find, numbers)).addCallbacks(found, lambda _: None)

    def _send_all_large(self) -> None:
        self._awaited_due = bool(self._large_values.lagging)
        for name in list(self._large_values.lagging):
            self._send_large(name)

    def _send_large(self, name: Name) -> None:
        """Queue the current full value of a large key."""
        self._changes.drain()
        lagging = self._large_values.lagging.get(name)
        if lagging is None:
            return
        store = self._keyspace.by_name(name[0])
        record = None
        # A key that is still in the journal was written by a script that has not ended.
        if store is not None and store.is_primary_of(name[1]) and name[1] not in (store.dirty or ()):
            record = store.record(name[1])
        if store is not None and record is not None and record.stamp >= lagging:
            self._buffer(self._large_values.full_change(store, name[1], record))
            self._changes.schedule_dispatch()
            return
        # The key has expired, is being changed or its slot has moved, so only the queue has the acknowledged value.
        self._large_values.postpone(name)
        if self._committing or name in self._deltas or name in self._buffered:
            return
        numbers = self._index.numbers_of(name)

        def found(changes: list[QueuedChange]) -> None:
            if name in self.pending and self._index.numbers_of(name) == numbers and name not in self._deltas:
                self._large_values.forget(name)
                self._buffered.setdefault(name, QueuedChange(0, merge_deltas(changes)))
                self._commit()

        finding = self._run(partial(self._file.find, numbers))
        finding.addCallbacks(found, lambda _: None).addErrback(partial(_log.failure, "cannot send a large value"))

    def _notify_delivered(self) -> None:
        for node_id, waiting in list(self._delivery_waiters.items()):
            sender = self.senders.get(node_id)
            position = sender.position if sender is not None else -1
            self._delivery_waiters[node_id] = [each for each in waiting if each[0] > position]
            for number, done in waiting:
                if number <= position:
                    done.callback(None)

    def _run(self, work: Callable[[], Any]) -> Deferred[Any]:
        if self._thread is None:
            return fail(BackendUnavailableError("the queue for the storage tier is closed"))
        done: Deferred[Any] = Deferred()

        def on_done(result: Any, fault: BaseException | None) -> None:
            if fault is None:
                done.callback(result)
            else:
                done.errback(Failure(fault))

        try:
            self._thread.run(work, on_done)
        except BusyError as error:
            return fail(error)
        return done

    def _close(self, done: Deferred[None]) -> None:
        def closed(result: Any) -> None:
            thread, self._thread = self._thread, None
            if thread is not None:
                thread.stop()
            done.callback(None)

        self._run(self._file.close).addBoth(closed)


def _merge_deltas(first: QueuedChange | None, then: QueuedChange) -> QueuedChange:
    """Concatenate two consecutive deltas of a key."""
    if first is None:
        return then
    commands = (first.record.value or b"") + (then.record.value or b"")
    return QueuedChange(0, replace(then.record, value=commands), Kind.DELTA, first.follows)

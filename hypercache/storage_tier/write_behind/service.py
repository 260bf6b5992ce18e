"""From a node's stores to the storage tier: nothing acknowledged is lost, whoever is down meanwhile.

What changes goes into a queue on this node's disk, and the replies wait for that alone (one sync for all of a turn and more). From
there senders bring it to every storage node; what all of them have leaves the queue. After a restart what the queue holds is put
back into the stores first: the storage tier may not have it yet.

Of a long value that changes in small steps the queue has the value and the steps, and storage nodes get the whole now and then
(`hypercache.storage_tier.write_behind.deltas`).
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace
from twisted.internet.defer import Deferred, fail
from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from hypercache.changes.dispatcher import Changes, Sink
from hypercache.errors import BackendUnavailableError, BusyError
from hypercache.limits import STORAGE_BATCH_MAX_BYTES, STORAGE_RETRY_SECONDS
from hypercache.net.outage_log import Outage
from hypercache.persistence.io_worker import JournalThread
from hypercache.storage_tier.records import StoredRecord
from hypercache.storage_tier.write_behind.blocked_writes import Room
from hypercache.storage_tier.write_behind.delta_merge import folded
from hypercache.storage_tier.write_behind.deltas import LongValues
from hypercache.storage_tier.write_behind.queue import Kind, Queued, QueueFile
from hypercache.storage_tier.write_behind.queue_index import Ledger
from hypercache.storage_tier.write_behind.rejected import SetAside
from hypercache.storage_tier.write_behind.sender import Sender

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

    from hypercache.changes.outbox import Change
    from hypercache.config import StorageSettings
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp.table import Command
    from hypercache.store import Keyspace, Store

    Name = tuple[str, bytes, bool]
    Done = Callable[[str | None], None]

_log = Logger()
NOT_KEPT: Final = "MISCONF the queue for the storage tier cannot be written: whether this command will last is not known"
"""The error line to a write that has run, and whose reply would promise too much."""

REFUSED: Final = "MISCONF the queue for the storage tier cannot be written: the command was not run"
"""The error line to a write that comes when that is known."""


class WriteBehind(Sink):
    """Keeps the changes of this node's stores until the storage tier has them."""

    def __init__(
        self,
        file: QueueFile,
        keyspace: Keyspace,
        changes: Changes,
        settings: StorageSettings,
        *,
        link_to: Callable[[int], PeerLink | None],
        clock: Any,
        kept_there: Callable[[Store], bool] = lambda store: True,
    ) -> None:
        self._file = file
        self._keyspace = keyspace
        self._changes = changes
        self._settings = settings
        self._link_to = link_to
        self._clock = clock
        self._kept_there = kept_there
        self._thread: JournalThread | None = None
        self.senders: dict[int, Sender] = {}  # by storage node
        self.aside = SetAside(self._bring_again, clock=clock)  # those of them that a storage node refuses while it takes others
        self._ledger = Ledger(self.aside)
        self.pending = self._ledger.pending  # by store and key, the number of the change that some storage node has not taken
        self._long = LongValues(self._bring, clock=clock)
        self.room = Room(timeout=settings.timeout, trouble=self.trouble, clock=clock)
        # `solo`: no other node holds any of this; `failing`: the disk did not take the last change; it is tried again.
        self.solo = self.failing = False
        works = "the queue for the storage tier can be written again"
        self._outage = Outage(_log, clock, "the queue for the storage tier cannot be written", works)
        # By store: what came back from the tier in this turn, and under which stamp; it is not brought there again.
        self._reloaded: dict[str, dict[bytes, int]] = {}
        # By storage node: who waits until it has everything up to a number.
        self._awaited: dict[int, list[tuple[int, Deferred[None]]]] = {}
        # The last number that is on disk.
        self._written = 0
        # What goes from one storage node to another, and is in no memory here.
        self._passing: set[Name] = set()
        # What the next commit takes, steps behind the others, and who waits for it; what the one under way has.
        self._gathered: dict[Name, Queued] = {}
        self._steps: dict[Name, Queued] = {}
        self._held: list[Done] = []
        self._committing = False
        self._committing_held: list[Done] = []

    # Start and stop

    def start(self) -> None:
        """Open the queue and put what it holds into the stores; before the ports are open, and blocking.

        Raises BackendRefusedError where it cannot be opened, or is damaged.
        """
        queue = self._file.open()
        self._ledger.restored(queue)
        found: dict[Name, list[Queued]] = {}
        for queued in queue:
            if queued.kind is Kind.STEPS:
                found.setdefault(queued.name, []).append(queued)
            else:
                found[queued.name] = [queued]
        for name, changes in found.items():
            record, kind = folded(changes), changes[-1].kind
            self._restore(record, kind)
            if kind > Kind.FLOOR:
                self._long.lags(name, record.stamp)
        self._written = self._ledger.number
        self._thread = JournalThread(self._clock, "storage-queue")
        self._changes.add(self, received=False)

    def stop(self) -> Deferred[None]:
        """Write what is gathered and close the queue; what it holds is brought after the next start."""
        for sender in self.senders.values():
            sender.stop()
        self.aside.stop()
        self._long.stop()
        self.room.close()
        done: Deferred[None] = Deferred()
        if self._thread is None:
            done.callback(None)
            return done
        self._changes.drain()
        self._hold(lambda _: self._close(done))
        return done

    def members(self, storage_nodes: Iterable[int]) -> None:
        """Bring changes to these nodes, and to no other any more."""
        wanted = set(storage_nodes)
        for node_id in self.senders.keys() - wanted:
            self.senders.pop(node_id).stop()
            for _, brought in self._awaited.pop(node_id, ()):
                brought.errback(BackendUnavailableError("the storage node is no member any more"))
        for node_id in wanted - self.senders.keys():
            self.senders[node_id] = Sender(
                node_id,
                link=partial(self._link_to, node_id),
                read=self._read,
                written=lambda: self._written,
                taken=self._taken,
                refused=self._ledger.refused,
                clock=self._clock,
            )
        self._taken()
        self.go()

    def go(self) -> None:
        """A storage node can be reached again, or there is more to bring."""
        for sender in self.senders.values():
            sender.go()

    # What is known

    def is_pending(self, store: str, key: bytes) -> bool:
        """Whether a key has changed in a way that some storage node may not know: it must not be evicted (rule 11)."""
        name = (store, key, False)
        return name in self.pending or name in self._gathered

    def knows_better(self, store: str, key: bytes) -> bool:
        """Whether this node has changed a key since the storage tier heard of it: where it is not here, there is none."""
        return self.is_pending(store, key) and (store, key, False) not in self._passing

    def catch_up(self) -> None:
        """Take note of what has changed so far in this turn; at its end it is on its way."""
        self._changes.drain()
        self._changes.poke()

    @property
    def length(self) -> int:
        """How many changes are on their way to the storage tier."""
        return len(self.pending) + len(self._gathered)

    @property
    def moving(self) -> int:
        """How many of them storage nodes may take soon: they refuse the others."""
        return self.length - len(self.aside)

    @property
    def full(self) -> bool:
        """Whether writes are to be refused until the storage tier has taken some."""
        return self.length >= self._settings.queue

    def trouble(self) -> str:
        """Say for operators why the storage tier does not take everything."""
        if not self.senders:
            return "no storage node is a member of the cluster"
        troubles = [trouble for sender in self.senders.values() if (trouble := sender.trouble)]
        if self.aside:
            troubles.append(f"{len(self.aside)} records are refused, which its log names")
        return "; ".join(troubles) or "it does not answer"

    def oldest_stamp(self) -> int:
        """Return a stamp: what is earlier is no change that some storage node may not have."""
        gathered = (queued.record.stamp for queued in self._gathered.values())
        return min([self._ledger.oldest_stamp(), *gathered, *self._long.lagging.values()])

    def reloaded(self, store: str, key: bytes, stamp: int) -> None:
        """Hear that a record came from the tier: as long as it is that, it is no change."""
        self._reloaded.setdefault(store, {})[key] = stamp
        self._changes.poke()

    def hurry(self) -> None:
        """Somebody waits for room: where all that is pending is to be brought later, it is brought now."""
        if self._long.lagging and self.moving <= len(self._long.lagging):
            self._bring_all()

    def later(self, done: Done, line: str | None) -> None:
        """Call ``done``, later: nobody is answered before his call has returned."""
        self._clock.callLater(0, done, line)

    # Sink

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Gather what was changed here, as it is now."""
        if not self._kept_there(store):
            return
        reloaded = self._reloaded.pop(store.name, {})
        for changes in (whole, deadlines):
            for key, change in changes.items():
                record = store.record(key)
                if record is not None:
                    if reloaded and reloaded.get(key) == record.stamp:
                        continue
                    told = self._long.told(store, key, record)
                elif store.is_evicted(key):
                    continue
                else:
                    self._long.forget((store.name, key, False))
                    told = Queued(0, StoredRecord(store.name, key, None, 0, store.tombstone(key) or change.stamp))
                if told is not None:
                    self._passing.discard(told.name)
                    self._gather(told)

    def flushed(self, store: Store, floor: int) -> None:
        """Gather the floor; what was changed before, and is at or under it, need not be brought any more."""
        if floor and self._kept_there(store):
            self._gather(Queued(0, StoredRecord(store.name, b"", None, 0, floor), Kind.FLOOR))

    def add(self, record: StoredRecord) -> None:
        """Have the tier get a record that it lacks, unless a change of the key is on its way there."""
        if not self.is_pending(record.store, record.key):
            store, name = self._keyspace.by_name(record.store), (record.store, record.key, False)
            if record.value is not None and (store is None or store.record(record.key) is None):
                self._passing.add(name)
            self._gather(Queued(0, record))
            self._changes.poke()

    def brought(self, node_id: int) -> Deferred[None]:
        """Return a Deferred that fires when a storage node has all that was added so far; it fails where that node leaves."""
        if node_id not in self.senders:
            return fail(BackendUnavailableError("the storage node is no member"))
        self._changes.drain()
        self._bring_all()
        done: Deferred[None] = Deferred()
        # What is gathered gets the next numbers.
        self._awaited.setdefault(node_id, []).append((self._ledger.number + len(self._gathered), done))
        self._clock.callLater(0, self._commit)
        self._tell_brought()
        self.senders[node_id].go()
        return done

    def received(self, store: Store, keys: Collection[bytes]) -> None:
        """The node where that was changed brings it."""

    def turned(self) -> None:
        """Commit what was gathered."""
        self._commit()

    # Guard

    def hold(self, entries: Sequence[Command], requests: Sequence[list[bytes]], done: Done) -> bool:
        """Hold the replies to writes until the disk has them (`hypercache.resp.contracts.Guard`)."""
        if not any("write" in entry.flags for entry in entries):
            return False
        self._changes.drain()
        if not self._gathered and not self._steps and not self._committing:
            return False
        self._hold(done)
        return True

    def _hold(self, done: Done) -> None:
        if not self._gathered and not self._steps and self._committing:
            self._committing_held.append(done)
            return
        self._held.append(done)
        # At the end of the turn, with what else the turn brings.
        self._clock.callLater(0, self._commit)

    # Inside

    def _gather(self, queued: Queued) -> None:
        """Have the next commit take a change."""
        name = queued.name
        if queued.kind is Kind.STEPS:
            self._ledger.keep(name)
            self._steps[name] = _joined(self._steps.get(name), queued)
        else:
            self._gathered[name] = queued
            self._steps.pop(name, None)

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

    def _commit(self) -> None:
        ledger = self._ledger
        if self._committing or self._thread is None or not (self._gathered or self._steps or ledger.dropped or self._held):
            return
        gathered, self._gathered = self._gathered, {}
        steps, self._steps = self._steps, {}
        added = ledger.add((*gathered.values(), *steps.values()))
        dropped, ledger.dropped = ledger.dropped, []
        self._committing, self._committing_held, self._held = True, self._held, []
        self._run(partial(self._file.change, added, dropped)).addBoth(self._committed, gathered, steps, dropped, ledger.number)

    def _committed(
        self, result: Any, gathered: dict[Name, Queued], steps: dict[Name, Queued], dropped: list[int], number: int
    ) -> None:
        self._committing = False
        held, self._committing_held = self._committing_held, []
        self.failing = isinstance(result, Failure)
        if isinstance(result, Failure):
            self._outage.failed(result.getErrorMessage(), LogLevel.error)
            # Again, but for what has changed since.
            for name, queued in steps.items():
                if name not in self._gathered:
                    later = self._steps.get(name)
                    self._steps[name] = queued if later is None else _joined(queued, later)
            self._gathered = {**gathered, **self._gathered}
            self._ledger.dropped += dropped
            for done in held:
                done(NOT_KEPT)
            self._clock.callLater(STORAGE_RETRY_SECONDS, self._commit)
            return
        self._outage.worked()
        self._written = number
        for done in held:
            done(None)
        self.go()
        self._commit()

    def _read(self, after: int) -> Deferred[list[Queued]]:
        return self._run(partial(self._file.read, after, self._settings.batch, STORAGE_BATCH_MAX_BYTES))

    def _taken(self) -> None:
        """Let go of what every storage node has; the next commit drops it from the disk."""
        self._tell_brought()
        if not self.senders:
            return
        for name in self._ledger.taken(min(sender.position for sender in self.senders.values())):
            self._passing.discard(name)
            self._long.taken(name)
        if self._ledger.dropped:
            self._commit()
        if len(self.room):
            self.hurry()
        self.room.look()

    def _bring_again(self, numbers: list[int]) -> None:
        def found(some: list[Queued]) -> None:
            for queued in some:
                if queued.number in self.aside:
                    self._gathered.setdefault(queued.name, queued)
            self._commit()

        # Where the disk fails, the next time will do.
        self._run(partial(self._file.find, numbers)).addCallbacks(found, lambda _: None)

    def _bring_all(self) -> None:
        for name in list(self._long.lagging):
            self._bring(name)

    def _bring(self, name: Name) -> None:
        """Have storage nodes get a long value as it is now."""
        self._changes.drain()
        lagging = self._long.lagging.get(name)
        if lagging is None:
            return
        store = self._keyspace.by_name(name[0])
        record = store.record(name[1]) if store is not None else None
        if store is not None and record is not None and record.stamp >= lagging:
            self._gather(self._long.whole(store, name[1], record))
            self._changes.poke()
            return
        # It has expired, or its slot has gone: the queue alone has what was acknowledged.
        self._long.put_off(name)
        if self._committing or name in self._steps or name in self._gathered:
            return
        numbers = self._ledger.numbers_of(name)

        def found(changes: list[Queued]) -> None:
            if name in self.pending and self._ledger.numbers_of(name) == numbers and name not in self._steps:
                self._long.forget(name)
                self._gathered.setdefault(name, Queued(0, folded(changes)))
                self._commit()

        finding = self._run(partial(self._file.find, numbers))
        finding.addCallbacks(found, lambda _: None).addErrback(partial(_log.failure, "a long value cannot be brought"))

    def _tell_brought(self) -> None:
        for node_id, waiting in list(self._awaited.items()):
            sender = self.senders.get(node_id)
            position = sender.position if sender is not None else -1
            self._awaited[node_id] = [each for each in waiting if each[0] > position]
            for number, done in waiting:
                if number <= position:
                    done.callback(None)

    def _run(self, work: Callable[[], Any]) -> Deferred[Any]:
        if self._thread is None:
            return fail(BackendUnavailableError("the queue for the storage tier is closed"))
        done: Deferred[Any] = Deferred()

        def tell(result: Any, fault: BaseException | None) -> None:
            if fault is None:
                done.callback(result)
            else:
                done.errback(Failure(fault))

        try:
            self._thread.run(work, tell)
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


def _joined(first: Queued | None, then: Queued) -> Queued:
    """Return steps of a key, and those that follow them, as one change."""
    if first is None:
        return then
    commands = (first.record.value or b"") + (then.record.value or b"")
    return Queued(0, replace(then.record, value=commands), Kind.STEPS, first.follows)

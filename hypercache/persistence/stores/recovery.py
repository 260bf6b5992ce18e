"""Incremental recovery of the stores from their snapshot and log (docs/internals/durability.md).

The records of an unknown named store are kept until that store is defined or dropped.
"""

from collections import deque
from io import BytesIO
from typing import TYPE_CHECKING, Any, Final, Protocol

import msgspec
from msgspec.structs import replace

from hypercache.changes._relocation_codec import MOVE, SWAP, other_store_in
from hypercache.changes.message_builder import FLUSH_COMMAND
from hypercache.changes.record_codec import SETS, value_set
from hypercache.changes.stamps import deadline_of
from hypercache.core import _compiled
from hypercache.core._compiled import load_records, whole_batches
from hypercache.errors import ConfigurationError, DiskFullError, LogDamagedError, MalformedMessageError
from hypercache.limits import DELTA_VALUE_MIN_BYTES
from hypercache.persistence.disk import SECTOR_BYTES
from hypercache.persistence.raft.records import BATCH_END_BYTES, BadRecord
from hypercache.persistence.segments import segment_name, segment_numbers
from hypercache.persistence.stores._high_water_mark import NO_FILES
from hypercache.persistence.stores._limits import PERSIST_JOINED_MAX_BYTES, PERSIST_READ_BYTES, PERSIST_WHOLE_BYTES
from hypercache.persistence.stores.records import (
    BASE,
    END,
    FORGET_COMMAND,
    FORMAT,
    KINDS,
    SEGMENT,
    SNAPSHOT,
    ReadBatch,
    StoreReader,
    begun_in,
    dropped_slot_in,
    is_correction,
    is_synced_epochs,
    reset_floor_in,
    standings_in,
)
from hypercache.persistence.stores.segments import ALWAYS, PART_NAME, snapshot_name, snapshot_numbers
from hypercache.persistence.torn_tail import content_end, has_batch_end, is_batch_end, is_unsynced
from hypercache.slots import SLOTS
from hypercache.store._relocation import Move, Swap
from hypercache.values._decoded_ahead import DecodedAhead, is_collection, is_slow_to_decode
from hypercache.wire import Operation
from hypercache.wire.messages import LogBatch, ReplicateData, StoreFile

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable, Iterator, Mapping

    from hypercache.persistence.disk import Disk
    from hypercache.persistence.manifest import Manifest
    from hypercache.store.replica import Replay
    from hypercache.wire.events import Extended
    from hypercache.wire.extension import More, Part


_STEP_COUNT: Final = 1024
_COMPILED_STEP_COUNT: Final = 8192
_NOT_REPLAYED: Final = "a logged command cannot be replayed"
_SET: Final = int(Operation.SET)
_DELETE: Final = int(Operation.DELETE)
_EXPIRE: Final = int(Operation.EXPIRE)
_APPLY: Final = int(Operation.APPLY)


class RecoverableStore(Protocol):
    """The subset of `hypercache.store.Store` that recovery uses. Its clock is frozen meanwhile, so nothing expires.

    The compiled core writes to the table directly, with the same effect as these methods.
    """

    table: Any
    floor: int
    received: dict[bytes, int] | None
    created: int

    def discard_all(self) -> None:
        """Reset the store to its initial, empty state."""

    def is_later(self, key: bytes, stamp: int) -> bool:
        """Return whether a stamp is later than the local version."""

    def apply_put(self, key: bytes, value: bytes, deadline: int, stamp: int) -> bool:
        """Apply a record unless the local version is at least as new."""

    def apply_delete(self, key: bytes, stamp: int) -> bool:
        """Apply a deletion unless the local version is at least as new."""

    def apply_deadline(self, key: bytes, deadline: int, stamp: int, follows: int) -> bool | None:
        """Apply a TTL change. Return None if its base record is missing."""

    def apply_commands(self, key: bytes, commands: bytes, deadline: int, stamp: int, follows: int, replay: Replay) -> bool | None:
        """Apply a delta to a large value. Return None if its base record is missing."""

    def restore_vector(self, key: bytes, stamp: int, vector: Mapping[int, int]) -> None:
        """Restore the version vector of a record or tombstone."""

    def apply_flush(self, stamp: int) -> None:
        """Drop everything at or below a stamp."""

    def slot_keys(self, slot: int) -> list[bytes]:
        """Return the keys of a slot, including those with tombstones."""

    def forget_keys(self, keys: Iterable[bytes], until: int) -> None:
        """Remove records and tombstones up to a stamp, and leave no trace of them."""

    def reset(self, floor: int, until: int) -> None:
        """Empty the store and lower its floor, unless the floor is later than a stamp."""

    def rewind_stamps(self, limit: int) -> None:
        """Lower all stamps above a limit."""


class RecoverableStores(Protocol):
    """Provides the stores to recover into."""

    def fill(self, name: str) -> RecoverableStore | None:
        """Return a store by name, creating it if needed, or None if no more stores are allowed."""


class StoreRecovery:
    """Loads a directory into the stores. The disk is not changed before `repair`.

    Raises LogDamagedError if the data is corrupt or incomplete, ConfigurationError if it belongs to another node, and OSError if it
    cannot be read.
    """

    def __init__(
        self, disk: Disk, node_id: int, boot: int, stores: RecoverableStores, replay: Replay, manifest: Manifest | None = None
    ) -> None:
        self._disk = disk
        self._node_id = node_id
        self._boot = boot
        self._stores = stores
        self._replay = replay
        self._manifest = manifest
        self._by_name: dict[str, RecoverableStore] = {}
        # The newest snapshot's number, the files that it makes obsolete, and a segment whose header was never written.
        self._base = 0
        self._leftovers: list[str] = []
        self._headerless: list[str] = []
        # Repair of the last segment: its name, the offset to truncate at, and the value of a batch end marker to append, if any.
        self._cut: tuple[str, int, int | None] | None = None
        self._last: StoreFile | None = None
        self._ended = False
        self._parts: _Parts | None = None
        # `orphans`: changes whose base record was missing, so that the key was removed. `dropped`: records of stores that could
        # not be created.
        self.records = self.orphans = self.dropped = 0
        self.bytes_read = self.bytes_total = 0
        self.last_change = 0  # the highest stamp of a record
        self._last_begun = 0  # the clock reading at the start of the newest file, as a stamp
        # The snapshot's size, and its start time in Unix milliseconds; 0 if there is none.
        self.snapshot_bytes = self.saved_ms = 0
        self.segments: list[tuple[int, int]] = []  # number and size of each live segment, ascending
        self.next_number = 1
        self.position = NO_FILES  # of the newest file
        self.complete = False  # set at the end: whether all previously acknowledged writes are certain to be here
        self.standings = b""  # the last standings (`Batch.standings`)
        self.large_keys: dict[str, set[bytes]] = {}  # by store, the keys that have had a large collection
        self.cut_bytes = 0  # size of the torn tail of the last segment
        self.cuts_whole_batch = False  # whether that tail has the end of a batch, which may have been acknowledged

    @property
    def stamp(self) -> int:
        """The upper limit of all stamps and clock readings found."""
        return max(self.last_change, self._last_begun)

    def steps(self) -> Iterator[None]:
        """Run the recovery. The caller may pause at each yield."""
        disk = self._disk
        names = disk.names()
        snapshots = snapshot_numbers(names)
        numbers = segment_numbers(names)
        base = self._base = snapshots[-1] if snapshots else 0
        if self._manifest is not None:
            self._manifest.require(disk, since=base)
        self._leftovers += [snapshot_name(number) for number in snapshots[:-1]]
        if PART_NAME in names:
            self._leftovers.append(PART_NAME)
        if numbers and not self._has_header(numbers[-1]):
            self._headerless.append(segment_name(numbers.pop()))
        retained = [number for number in numbers if number >= base]
        self._leftovers += [segment_name(number) for number in numbers if number < base]
        expected = base or 1
        for number in retained:
            if number != expected:
                raise self._damaged(segment_name(expected), 0, f"the segment is missing, and segment {number} is there")
            expected += 1
        self.bytes_total = sum(disk.size(segment_name(number)) for number in retained)
        if base:
            self.snapshot_bytes = disk.size(snapshot_name(base))
            self.bytes_total += self.snapshot_bytes
            yield from self._read_snapshot(base, followed=bool(retained))
        for number in retained:
            yield from self._read_segment(number, last=number == retained[-1])
        self.next_number = expected
        if self._last is not None:
            self.position = (self._last.boot, *self.segments[-1])
        self.complete = self._is_complete()

    def repair(self) -> None:
        """Durably remove obsolete files and truncate a torn tail.

        Raises DiskFullError if the manifest cannot be updated for that, and OSError on a disk error.
        """
        # A killed process may have left unsynced directory entries and data.
        self._disk.sync()
        if self.segments:
            last = self._disk.open(segment_name(self.segments[-1][0]))
            last.sync()
            last.close()
        self._remove(self._leftovers)
        if not self._update_manifest() and (self._cut is not None or self._headerless):
            raise DiskFullError(f"{self._disk.path}: cannot repair the log after a crash: the disk is full, or read-only")
        self._remove(self._headerless)
        if self._cut is not None:
            name, end, begin = self._cut
            file = self._disk.open(name)
            file.truncate(end)
            file.sync()
            if begin is not None:
                file.append(LogBatch(begin).encode_frame())
                file.sync()
            file.close()

    def _remove(self, names: list[str]) -> None:
        for name in names:
            self._disk.remove(name)
        if names:
            self._disk.sync()

    def _update_manifest(self) -> bool:
        """Record the files and their sizes after the repair in the manifest. Return whether that succeeded."""
        if self._manifest is None:
            return True
        snapshot = {snapshot_name(self._base): self.snapshot_bytes} if self._base else {}
        log = {segment_name(number): size for number, size in self.segments}
        if self._cut is not None:
            log[self._cut[0]] = self._cut[1]
        return self._manifest.keep(snapshot=snapshot, log=log)

    # Files

    def _read_snapshot(self, number: int, *, followed: bool) -> Iterator[None]:
        name = snapshot_name(number)
        head, ended, done = None, False, False
        reader = StoreReader(self._disk, name)
        try:
            for offset, found in reader:
                _require(not done, offset, "something follows the end of the snapshot")
                if isinstance(found, list):
                    _require(head is not None, offset, "it does not begin as a snapshot")
                    yield from self._apply(offset, found, first=None)
                elif isinstance(found, LogBatch):
                    done = ended
                    if head is not None and not ended:
                        yield from self._load_batches(reader, 0, 0)
                elif head is None:
                    head = self._head(name, found, (SNAPSHOT, BASE), number)
                    yield from self._load_batches(reader, 0, 0)
                else:
                    ended = found.kind == END
                self.bytes_read = reader.offset
        except BadRecord as bad_record:
            raise self._damaged(name, bad_record.offset, bad_record.reason) from None
        if head is None or not done:
            raise self._damaged(name, self.snapshot_bytes, "the end of the snapshot is missing")
        if head.kind == BASE and not followed:
            raise self._damaged(segment_name(number), 0, "the log that follows the snapshot is missing")
        self.bytes_read = self.snapshot_bytes
        self.saved_ms = head.hlc >> 16
        self.position = head.boot, number, head.hlc

    def _has_header(self, number: int) -> bool:
        """Return whether the last segment's header was written. If not, a crash interrupted its creation."""
        name = segment_name(number)
        marks = 0
        try:
            for _, found in StoreReader(self._disk, name):
                marks += not isinstance(found, list)
                if marks == 2:
                    return True
            bad_record = BadRecord(0, "")
        except BadRecord as raised:
            bad_record = raised.detached()
        self._require_torn(name, 0, bad_record)
        return False

    def _read_segment(self, number: int, *, last: bool) -> Iterator[None]:
        name = segment_name(number)
        size = self._disk.size(name)
        base = self.bytes_read
        # The end of the last complete batch, and the offset up to which the file is known to be durable.
        end = durable = 0
        head: StoreFile | None = None
        batch = ReadBatch(self._disk, name)
        self._ended = False
        bad_record: BadRecord | None = None
        reader = StoreReader(self._disk, name)
        try:
            for offset, found in reader:
                if isinstance(found, list):
                    _require(head is not None, offset, "it does not begin as a segment")
                    _require(not self._ended, offset, "a record follows the end of the log")
                    batch.add(offset, found)
                elif isinstance(found, StoreFile):
                    if head is None:
                        head = self._last = self._head(name, found, (SEGMENT,), number)
                    else:
                        _require(found.kind == END, offset, "a file header inside a file")
                        self._ended = True
                else:
                    _require(durable <= found.begin <= end, offset, f"a batch says that {found.begin} bytes of {end} are durable")
                    durable = found.begin
                    yield from self._apply_batch(batch.take(offset))
                    if head is not None and not self._ended:
                        durable = yield from self._load_batches(reader, base, durable)
                    end = reader.offset
                    self.bytes_read = base + end
        except BadRecord as raised:
            bad_record = raised.detached()
        self.segments.append((number, end))
        if bad_record is None and end == size and head is not None:
            self.bytes_read = base + size
            return
        if not last:
            raise self._damaged(
                name,
                bad_record.offset if bad_record else size,
                bad_record.reason if bad_record else "the end of a batch is missing",
            )
        self.cut_bytes = size - end
        if bad_record is not None:
            self.cut_bytes = self._require_torn(name, end, bad_record) - end
            if is_batch_end(self._disk.read(name, bad_record.offset, BATCH_END_BYTES)):
                # Only the last batch's end marker is damaged. It carries no data, so the batch is complete.
                yield from self._apply_batch(batch.take(bad_record.offset))
                end, self.cut_bytes = bad_record.offset, 0
                self._cut = (name, end, durable)
                self.segments[-1] = (number, end + BATCH_END_BYTES)
        if self._cut is None:
            self._cut = (name, end, None)
        self.bytes_read = base + size

    def _head(self, name: str, head: StoreFile, kinds: tuple[int, ...], number: int) -> StoreFile:
        """Validate a file's header against its name and this node."""
        if head.node_id != self._node_id:
            raise ConfigurationError(
                f"{self._disk.path}/{name} is of node {head.node_id}, and this is node {self._node_id}; "
                "give each node a --data-dir of its own"
            )
        if head.format != FORMAT:
            raise ConfigurationError(f"{self._disk.path}/{name} has format {head.format}, and this version reads {FORMAT}")
        if head.kind not in kinds or head.number != number:
            raise BadRecord(0, f"it does not begin as {name} does", checksum_ok=True)
        self._last_begun = max(self._last_begun, head.hlc << 64)
        return head

    def _require_torn(self, name: str, begin: int, bad_record: BadRecord) -> int:
        """Return where the file's content ends if the bad record was never durable. Otherwise raise LogDamagedError.

        ``begin`` is the offset of the record's batch, which may be too large to read at once.
        """
        start, end = max(begin, bad_record.offset // SECTOR_BYTES * SECTOR_BYTES), self._content_end(name, begin)
        tail = self._disk.read(name, start, max(0, end - start) + 2 * SECTOR_BYTES)
        if bad_record.checksum_ok or not is_unsynced(tail, start, bad_record.offset - start, KINDS):
            raise self._damaged(name, bad_record.offset, bad_record.reason)
        self.cuts_whole_batch |= has_batch_end(tail, bad_record.offset - start)
        return end

    def _content_end(self, name: str, begin: int) -> int:
        """Return the offset of a file's trailing zeros, but at least ``begin``. They can be many megabytes."""
        for offset in reversed(range(begin, self._disk.size(name), PERSIST_READ_BYTES)):
            if size := content_end(self._disk.read(name, offset, PERSIST_READ_BYTES)):
                return offset + size
        return begin

    def _is_complete(self) -> bool:
        last = self._last
        if last is None:
            # An empty log is complete only at the first start.
            return self._boot == 1
        return last.boot == self._boot - 1 and (last.fsync == ALWAYS or self._ended)

    def _damaged(self, name: str, offset: int, reason: str) -> LogDamagedError:
        away = "it" if self._manifest is None else f"it and {self._manifest.path}"
        advice = f"restore the directory from a copy, or, if other nodes or an origin have the data, move {away} away"
        if self._manifest is not None:
            advice = self._manifest.advice or advice
        return LogDamagedError(f"{self._disk.path}/{name}", offset, f"{reason}; {advice}")

    # Records

    def _load_batches(self, reader: StoreReader, base: int, durable: int) -> Generator[None, None, int]:
        """Let the compiled core load the following batches, as long as they are complete and valid.

        ``base`` is the total size of the preceding files. ``durable`` and the return value are the durable offset according to the
        last batch.
        """
        while True:
            stop, durable = whole_batches(reader.data, reader.at, reader.offset - reader.at, durable)
            if stop == reader.at:
                if len(reader.data) - reader.at < PERSIST_WHOLE_BYTES and reader.read_on(PERSIST_WHOLE_BYTES):
                    continue
                break
            while reader.at < stop:
                reader.at, count, stamp = load_records(
                    self._by_name, reader.data, reader.at, stop, _COMPILED_STEP_COUNT, self._replay
                )
                _require(count >= 0, reader.offset, _NOT_REPLAYED)
                self._forget_received()
                self.records += count
                self.last_change = max(self.last_change, stamp)
                self.bytes_read = base + reader.offset
                if count < _COMPILED_STEP_COUNT and reader.at < stop:
                    # The core cannot handle the next record.
                    offset, found = reader.offset, reader.take()
                    assert isinstance(found, list), "marks are taken with their batch"
                    yield from self._apply(offset, found, first=None)
                else:
                    yield
        return durable

    def _apply_batch(self, batch: Iterable[tuple[int, list[Extended]]]) -> Iterator[None]:
        first = 0
        for offset, run in batch:
            yield from self._apply(offset, run, first)
            first += len(run)

    def _apply(self, offset: int, run: list[Extended], first: int | None) -> Iterator[None]:
        """Apply a run of records to their stores.

        ``offset`` is the run's file offset. ``first`` is the required index of its first record in the batch; None for any.
        """
        for index, event in enumerate(run):
            extension = event.extension
            message: ReplicateData = event.message  # type: ignore[assignment]
            stamp = extension.stamp
            if not stamp or (first is not None and extension.exchange != first + index):
                raise BadRecord(offset, f"record {index} of the run is out of sequence", checksum_ok=True)
            if stamp > self.last_change:
                self.last_change = stamp
            store = self._by_name.get(message.store)
            if store is None:
                store = self._find(message.store)
                if store is None:
                    self.dropped += 1
                    continue
            operation = message.operation
            if operation == _SET and extension.more is None:
                store.apply_put(message.key, message.value, deadline_of(message.ttl, stamp), stamp)
            elif operation == _DELETE and extension.more is None:
                store.apply_delete(message.key, stamp)
            else:
                try:
                    yield from self._apply_rare(offset, store, message, stamp, extension.more)
                except MalformedMessageError as error:
                    raise BadRecord(offset, str(error), checksum_ok=True) from None
            if not index % _STEP_COUNT:
                self._forget_received()
                yield
        self.records += len(run)
        self._forget_received()
        yield

    def _apply_rare(
        self, offset: int, store: RecoverableStore, message: ReplicateData, stamp: int, more: More | None
    ) -> Iterator[None]:
        operation, key = message.operation, message.key
        sets = operation in SETS and (more is None or more.part is not None or more.version_vector is not None)
        if operation == _APPLY and more is not None and more.follows:
            local_stamp = store.table.stamp_of(key)
            if store.apply_commands(key, message.value, deadline_of(message.ttl, stamp), stamp, more.follows, self._replay) is None:
                _require(local_stamp != more.follows, offset, _NOT_REPLAYED)
                self._remove_orphan(store, message)
        elif operation == _APPLY:
            self._apply_command(offset, store, message, stamp)
        elif operation == SWAP or (operation == MOVE and more is not None):
            self._relocate(store, message, stamp, 0 if more is None else more.follows)
        elif operation == _EXPIRE and more is not None and more.follows:
            # One record may stand for several deadline changes, and a snapshot may have the version between two of them.
            follows = max(more.follows, store.table.stamp_of(key))
            if store.apply_deadline(key, deadline_of(message.ttl, stamp), stamp, follows) is None:
                self._remove_orphan(store, message)
        elif sets and more is not None and more.part is not None:
            yield from self._add_chunk(offset, store, message, stamp, more.part)
        elif sets:
            store.apply_put(key, value_set(message), deadline_of(message.ttl, stamp), stamp)
        elif operation == _DELETE:
            store.apply_delete(key, stamp)
        else:
            raise BadRecord(offset, f"operation {operation} is not valid in a store's log", checksum_ok=True)
        if more is not None and more.version_vector is not None:
            store.restore_vector(key, stamp, more.version_vector)
        if store.table.size_of(key) >= DELTA_VALUE_MIN_BYTES:
            self.large_keys.setdefault(message.store, set()).add(key)

    def _relocate(self, store: Any, message: ReplicateData, stamp: int, follows: int) -> None:
        """Repeat a move or a swap, unless the snapshot has its result."""
        name, key = other_store_in(message)
        other: Any = self._find(name)
        if message.operation == MOVE:
            if not store.is_later(message.key, stamp):
                return
            if other is not None and follows and other.table.stamp_of(key) == follows:
                Move(other, key, follows, store, message.key, stamp, deadline_of(message.ttl, stamp)).run()
            else:
                self._remove_orphan(store, message)
        elif other is None:
            self.dropped += 1
            store.apply_flush(stamp)
        elif max(store.floor, other.floor) < stamp:
            swap = Swap((store, other), stamp)
            swap.run_silently()
            large = self.large_keys
            large[name], large[message.store] = large.get(message.store, set()), large.get(name, set())
            self.last_change = max(self.last_change, swap.restamped(stamp))

    def _remove_orphan(self, store: RecoverableStore, message: ReplicateData) -> None:
        """Remove the outdated version of a key whose change lacks its base.

        It leaves no tombstone, which would keep the other replicas from restoring the key, or delete it there too.
        """
        self.orphans += 1
        store.table.delete(message.key)

    def _apply_command(self, offset: int, store: RecoverableStore, message: ReplicateData, stamp: int) -> None:
        value = message.value
        if value == FLUSH_COMMAND:
            store.apply_flush(stamp)
            return
        if is_correction(value):
            store.rewind_stamps(stamp)
            return
        if (created := begun_in(value)) is not None:
            if 0 < store.created < created:
                store.discard_all()
            store.created = max(store.created, created)
        elif value == FORGET_COMMAND:
            store.forget_keys((message.key,), stamp)
        elif (slot := dropped_slot_in(value)) is not None and slot < SLOTS:
            store.forget_keys(store.slot_keys(slot), stamp)
        elif (floor := reset_floor_in(value)) is not None:
            store.reset(floor, stamp)
        elif (standings := standings_in(value)) is not None:
            self.standings = standings
            self.records -= 1
        elif not is_synced_epochs(value):
            raise BadRecord(offset, "a command that is not valid in a store's log", checksum_ok=True)

    def _add_chunk(self, offset: int, store: RecoverableStore, message: ReplicateData, stamp: int, part: Part) -> Iterator[None]:
        """Reassemble a value from consecutive chunks."""
        parts = self._parts
        if not part.offset:
            parts = self._parts = _Parts(message.key, stamp)
        if (
            parts is None
            or (parts.key, parts.stamp, parts.size) != (message.key, stamp, part.offset)
            or part.offset + len(message.value) > part.total
        ):
            raise BadRecord(offset, "a chunk of a value is out of sequence", checksum_ok=True)
        parts.chunks.append(message.value)
        parts.size += len(message.value)
        if parts.size == part.total:
            self._parts = None
            value = yield from parts.value(is_string=message.operation == _SET)
            store.apply_put(parts.key, value_set(replace(message, value=value)), deadline_of(message.ttl, stamp), stamp)

    def _find(self, name: str) -> RecoverableStore | None:
        store = self._stores.fill(name)
        if store is not None:
            self._by_name[name] = store
        return store

    def _forget_received(self) -> None:
        """Recovered keys must not be reported to the sinks as changes."""
        for store in self._by_name.values():
            if store.received:
                store.received.clear()


def _require(condition: bool, offset: int, reason: str) -> None:
    """Reject a record that has a valid checksum but is out of place."""
    if not condition:
        raise BadRecord(offset, reason, checksum_ok=True)


class _Parts(msgspec.Struct):
    """A partially reassembled value."""

    key: bytes
    stamp: int
    size: int = 0
    chunks: deque[bytes] = msgspec.field(default_factory=deque)

    def value(self, *, is_string: bool) -> Generator[None, None, Any]:
        """Return the complete value, or its `DecodedAhead`. It frees the chunks as it goes, so that it is not in memory twice."""
        chunks = self.chunks
        if not is_string and self.size > PERSIST_JOINED_MAX_BYTES and is_collection(chunks[0]):
            data = chunks.popleft()
        else:
            joined = BytesIO()
            while chunks:
                joined.write(chunks.popleft())
                yield
            data = joined.getvalue()
            if is_string or not is_slow_to_decode(data):
                return data
        ahead = DecodedAhead(data, free=lambda _: None)
        for _ in ahead.steps(_compiled, chunks):
            yield
        return ahead

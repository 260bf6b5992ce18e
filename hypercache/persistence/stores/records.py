"""Encoding and decoding of store log records, which are stamped wire frames (docs/internals/durability.md).

Each record is a ReplicateData in a version 0x02 frame, as sent to a peer. Its number is its index in the batch. A LogBatch ends
each batch, and a StoreFile starts each file.

One APPLY has all of a batch's commands for a key. It applies only to the version that it builds on. So commands from before the
latest snapshot get a record each, because the snapshot may have the value as it was between two of them. Recovery skips a
relocation if the snapshot has its result.
"""

import struct
from collections import deque
from itertools import groupby
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from hypercache.changes._relocation_codec import move_message, swap_message
from hypercache.changes.message_builder import FLUSH_COMMAND
from hypercache.changes.record_codec import set_message
from hypercache.changes.stamps import halves, ttl_of
from hypercache.core._compiled import frames_of_copy, frames_of_journals, frames_of_keys
from hypercache.core.checksum import crc32, crc32_of_all
from hypercache.errors import MalformedMessageError
from hypercache.limits import HEADER_BYTES, PERSIST_PART_BYTES
from hypercache.persistence.raft.records import BadRecord
from hypercache.persistence.stores._limits import (
    PERSIST_BATCH_BYTES,
    PERSIST_HELD_MAX_BYTES,
    PERSIST_READ_BYTES,
    PERSIST_RECORD_MAX_BYTES,
)
from hypercache.values import Encoded
from hypercache.wire import Operation
from hypercache.wire.events import Extended
from hypercache.wire.extension import Extension, More, Part, decode_extended, encode_extension
from hypercache.wire.header import BASE_VERSION, EXTENDED_VERSION, HEADER, MAGIC_NUMBER
from hypercache.wire.message import declare
from hypercache.wire.messages import LogBatch, ReplicateData, StoreFile

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hypercache.changes.acked_stamps import AcknowledgedStamps
    from hypercache.changes.outbox import Change
    from hypercache.persistence.disk import Disk
    from hypercache.store import Store
    from hypercache.store._relocation import Move, Swap
    from hypercache.store.operation_log import Delta
    from hypercache.store.table import Frozen, Row
    from hypercache.values._pieces import Piece


FORMAT: Final = 1
SEGMENT: Final = 1
SNAPSHOT: Final = 2
BASE: Final = 3
END: Final = 4
"""Values of `StoreFile.kind`."""

_BEGUN: Final = b"*2\r\n$16\r\nHYPERCACHE.BEGUN\r\n$8\r\n"
_LEVELS: Final = b"*2\r\n$17\r\nHYPERCACHE.LEVELS\r\n"
_STANDINGS: Final = b"*2\r\n$17\r\nHYPERCACHE.COPIES\r\n"
_CORRECTED: Final = b"*1\r\n$20\r\nHYPERCACHE.CORRECTED\r\n"
FORGET_COMMAND: Final = b"*1\r\n$17\r\nHYPERCACHE.FORGET\r\n"
_RESET: Final = b"*2\r\n$16\r\nHYPERCACHE.RESET\r\n$16\r\n"
_DROPPED: Final = b"*2\r\n$18\r\nHYPERCACHE.DROPPED\r\n$2\r\n"
_NUMBER: Final = struct.Struct(">Q")
_END: Final = b"\r\n"

Mark = LogBatch | StoreFile
_MARKS: Final[dict[int, type[Mark]]] = {cls.TYPE: cls for cls in (LogBatch, StoreFile)}
KINDS: Final = frozenset(((EXTENDED_VERSION, ReplicateData.TYPE), *((BASE_VERSION, kind) for kind in _MARKS)))
"""Version and type of every frame that may be in a file."""

# The extension (flags, number, clock, origin), then the fixed part of a ReplicateData.
_HEAD: Final = struct.Struct(">BIQQBBIIQ")
_NUMBERED_STAMPED: Final = 9
_SET: Final = int(Operation.SET)
_DELETE: Final = int(Operation.DELETE)
_EXPIRE: Final = int(Operation.EXPIRE)
_APPLY: Final = int(Operation.APPLY)


declare(ReplicateData)
_LAYOUT: Final = ReplicateData.LAYOUT


class Buffers:
    """The frames of a batch with large values. They are written one buffer after another, because joining them takes longer."""

    __slots__ = ("_size", "buffers")

    def __init__(self, pieces: list[bytes]) -> None:
        self._size = sum(map(len, pieces))
        self.buffers: list[bytes] = []
        for is_large, run in groupby(pieces, lambda each: len(each) > PERSIST_BATCH_BYTES):
            some = list(run)
            self.buffers += some if is_large else [b"".join(some)]

    def __len__(self) -> int:
        return self._size


class Batch:
    """Builder for the frames of one batch."""

    __slots__ = ("_pieces", "count", "size")

    def __init__(self) -> None:
        self._pieces: list[bytes] = []
        self.count = self.size = 0  # number of records, and their size in bytes

    def take(self) -> bytes:
        """Return the frames and reset the builder."""
        self.count = 0
        return self.take_frames()

    def take_buffers(self) -> bytes | Buffers:
        """Like `take`, without copying large values."""
        if self.size <= PERSIST_BATCH_BYTES:
            return self.take()
        pieces, self._pieces, self.count, self.size = self._pieces, [], 0, 0
        return Buffers(pieces)

    def spill(self, write: Callable[[Buffers], bool]) -> None:
        """Pass on the frames so far if they are large, unless ``write`` returns False. The batch continues."""
        if self.size > PERSIST_HELD_MAX_BYTES and write(Buffers(self._pieces)):
            self._pieces, self.size = [], 0

    def take_frames(self) -> bytes:
        """Return the frames so far. The batch continues."""
        data = b"".join(self._pieces)
        self._pieces, self.size = [], 0
        return data

    def put(self, store: bytes, key: bytes, value: bytes, deadline: int, stamp: int, vector: dict[int, int] | None = None) -> None:
        """Add a record, with its version vector if it has one. Values over `PERSIST_PART_BYTES` are split into chunks."""
        ttl = ttl_of(deadline, stamp)
        if len(value) > PERSIST_PART_BYTES or vector is not None or type(value) is not bytes:
            self._put_parts(set_message(store.decode(), key, value, ttl), stamp, vector)
        else:
            self._add(_SET, ttl, store, key, value, stamp)

    def put_received(self, store: bytes, key: bytes, data: bytes, deadline: int, stamp: int) -> None:
        """Like `put`, for the bytes of an `Encoded`."""
        self._put_parts(replace(set_message(store.decode(), key, Encoded(), ttl_of(deadline, stamp)), value=data), stamp, None)

    def put_pieces(
        self,
        store: bytes,
        key: bytes,
        pieces: Iterator[Piece],
        deadline: int,
        stamp: int,
        vector: dict[int, int] | None,
        *,
        is_string: bool,
        states_total: bool,
    ) -> Iterator[None]:
        """Like `put`, for a value in pieces. It yields after each piece and each chunk, and the caller may then `take_frames`.

        A chunk states the size that is encoded so far, which exceeds its own end unless it is the last.
        With ``states_total`` that is the whole size, so the whole encoding is in memory before the first chunk is added.
        """
        message = set_message(store.decode(), key, b"" if is_string else Encoded(), ttl_of(deadline, stamp))
        chunks: deque[Any] = deque()
        first, offset, size = self.count, 0, 0

        def add_chunk() -> None:
            nonlocal offset
            chunk: Any = memoryview(chunks.popleft())
            part = Part(first, offset, size) if len(chunk) < size else None
            more = More(vector, part=part) if part or vector is not None else None
            self._add_extended(replace(message, value=chunk), stamp, more)
            offset += len(chunk)

        for piece in pieces:
            size += len(piece)
            if is_string:
                # It is a view of the string, and needs no copy.
                chunks.append(piece)
            elif chunks and len(chunks[-1]) < PERSIST_BATCH_BYTES:
                chunks[-1] += piece
            elif piece:
                chunks.append(bytearray(piece))
            if len(chunks) > 1 and not states_total:
                add_chunk()
            yield None
        while chunks:
            add_chunk()
            yield None

    def put_frozen(self, store: bytes, copy: Frozen, limit: int) -> list[Row] | None:
        """Add about ``limit`` records from a frozen table, or fewer if the batch fills up.

        Returns the records that the caller must add individually, or None at the end.
        """
        # Ask for at least one byte, because an empty result means the end.
        frames, count, rows = frames_of_copy(copy, store, self.count, max(1, PERSIST_BATCH_BYTES - self.size), limit)
        self._add_frames(frames, count)
        return rows if rows or count else None

    def put_changed(
        self, store: Store, name: bytes, changes: Iterator[tuple[bytes, Change]], logged: AcknowledgedStamps | None = None
    ) -> tuple[bytes, Change] | None:
        """Add the current records of changed keys, until `PERSIST_BATCH_BYTES` are added.

        ``logged`` has the versions of large values on which deltas can build. Returns the first key that the caller must handle
        itself, with its change, or None.
        """
        if store.has_vectors:
            return next(changes, None)
        frames, count, left = frames_of_keys(store, name, self.count, PERSIST_BATCH_BYTES, changes, logged)
        self._add_frames(frames, count)
        return left

    def delete(self, store: bytes, key: bytes, stamp: int, vector: dict[int, int] | None = None) -> None:
        """Add a tombstone, with its version vector if it has one."""
        if vector is not None:
            self._add_extended(ReplicateData(_DELETE, 0, store.decode(), key, b""), stamp, More(vector))
        else:
            self._add(_DELETE, 0, store, key, b"", stamp)

    def expire(self, store: bytes, key: bytes, deadline: int, stamp: int, follows: int) -> None:
        """Add a TTL change of the record whose stamp is ``follows``."""
        message = ReplicateData(_EXPIRE, ttl_of(deadline, stamp), store.decode(), key, b"")
        self._add_extended(message, stamp, More(follows=follows))

    def put_delta(self, store: bytes, key: bytes, deadline: int, delta: Delta) -> None:
        """Add a delta: commands that changed a large value."""
        follows, stamp, commands = delta
        message = ReplicateData(_APPLY, ttl_of(deadline, stamp), store.decode(), key, commands)
        self._add_extended(message, stamp, More(follows=follows))

    def move(self, move: Move) -> None:
        """Add the move of a value. The log must have its source at `Move.follows`."""
        self._add_extended(move_message(move), move.stamp, More(follows=move.follows))

    def swap(self, swap: Swap) -> None:
        """Add the swap of two stores. The log must have their current records."""
        for store, keys in zip(swap.stores, swap.outdated, strict=True):
            for key in keys:
                self.delete(store.name.encode(), key, swap.floor)
        self._add_extended(swap_message(swap), swap.floor, None)

    def begun(self, store: bytes, created: int, stamp: int) -> None:
        """Add a marker that the store was created at log index ``created``. It voids the records of earlier incarnations."""
        self._add(_APPLY, 0, store, b"", _BEGUN + _NUMBER.pack(created) + _END, stamp)

    def standings(self, encoded: bytes) -> None:
        """Add the node's standings in all stores (`hypercache.replication.sync.standings`). They replace the earlier ones."""
        self._add(_APPLY, 0, b"default", b"", b"%s$%d\r\n%s\r\n" % (_STANDINGS, len(encoded), encoded), 1)

    def forget(self, store: bytes, key: bytes, until: int) -> None:
        """Add `Store.forget_keys` for one key, from feature level 7 on."""
        self._add(_APPLY, 0, store, key, FORGET_COMMAND, until)

    def drop_slot(self, store: bytes, slot: int, until: int) -> None:
        """Add `Store.forget_keys` for all keys of a slot, from feature level 8 on."""
        self._add(_APPLY, 0, store, b"", _DROPPED + slot.to_bytes(2) + _END, until)

    def reset(self, store: bytes, floor: int, until: int) -> None:
        """Add `Store.reset`, from feature level 7 on."""
        self._add(_APPLY, 0, store, b"", _RESET + floor.to_bytes(16) + _END, until)

    def flush(self, store: bytes, floor: int) -> None:
        """Add a flush: records at or below the floor are deleted."""
        self._add(_APPLY, 0, store, b"", FLUSH_COMMAND, floor)

    def _add(self, operation: int, ttl: int, store: bytes, key: bytes, value: bytes, stamp: int) -> None:
        # Hand-coded because every client write passes here; the generic encoder takes twice as long.
        head = _HEAD.pack(_NUMBERED_STAMPED, self.count, *halves(stamp), operation, len(store), len(key), len(value), ttl)
        payload = b"".join((head, store, key, value))
        size = len(payload)
        self._pieces += (HEADER.pack(MAGIC_NUMBER, EXTENDED_VERSION, ReplicateData.TYPE, size, crc32(payload)), payload)
        self.count += 1
        self.size += size + HEADER_BYTES

    def _add_frames(self, frames: bytes, count: int) -> None:
        self._pieces.append(frames)
        self.count += count
        self.size += len(frames)

    def _add_extended(self, message: ReplicateData, stamp: int, more: More | None) -> None:
        head = encode_extension(Extension(self.count, stamp=stamp, more=more), b"")
        pieces = (head, *message.encode_pieces())
        size = sum(map(len, pieces))
        self._pieces += (HEADER.pack(MAGIC_NUMBER, EXTENDED_VERSION, ReplicateData.TYPE, size, crc32_of_all(pieces)), *pieces)
        self.count += 1
        self.size += size + HEADER_BYTES

    def _put_parts(self, message: ReplicateData, stamp: int, vector: dict[int, int] | None) -> None:
        first, size = self.count, len(message.value)
        if size <= PERSIST_PART_BYTES:
            self._add_extended(message, stamp, None if vector is None else More(vector))
            return
        view: Any = memoryview(message.value)
        for offset in range(0, size, PERSIST_PART_BYTES):
            part = replace(message, value=view[offset : offset + PERSIST_PART_BYTES])
            self._add_extended(part, stamp, More(vector, part=Part(first, offset, size)))


def batch_of_journals(store: Store, logged: AcknowledgedStamps) -> bytes | None:
    """Return the batch for the keys in a store's journals, or None if it takes a `Batch`. ``logged`` is as for `put_changed`."""
    return None if store.has_vectors else frames_of_journals(store, store.name.encode(), logged)


def begun_in(value: bytes) -> int | None:
    """Return the creation index if the value is a store creation marker (`Batch.begun`), otherwise None."""
    if not value.startswith(_BEGUN) or len(value) != len(_BEGUN) + _NUMBER.size + len(_END):
        return None
    return int(_NUMBER.unpack_from(value, len(_BEGUN))[0])


def reset_floor_in(value: bytes) -> int | None:
    """Return the floor if the value is a reset (`Batch.reset`), otherwise None."""
    return int.from_bytes(value[len(_RESET) : -len(_END)]) if value.startswith(_RESET) else None


def dropped_slot_in(value: bytes) -> int | None:
    """Return the slot if the value is a drop (`Batch.drop_slot`), otherwise None."""
    return int.from_bytes(value[len(_DROPPED) : -len(_END)]) if value.startswith(_DROPPED) else None


def is_correction(value: bytes) -> bool:
    """Return whether the value is the marker of releases up to 0.7.0 that no earlier record may keep a later stamp."""
    return value == _CORRECTED


def standings_in(value: bytes) -> bytes | None:
    """Return the encoded standings if the value is such a marker (`Batch.standings`), otherwise None."""
    return value[value.index(_END, len(_STANDINGS)) + len(_END) : -len(_END)] if value.startswith(_STANDINGS) else None


def is_synced_epochs(value: bytes) -> bool:
    """Return whether the value is a marker that releases up to 0.7.0 have written for `quorum` stores. Recovery skips it."""
    return value.startswith(_LEVELS)


class StoreReader:
    """Incremental reader of a store file. Yields runs of records and the markers between them."""

    def __init__(self, disk: Disk, name: str, offset: int = 0) -> None:
        self._disk = disk
        self._name = name
        self._base = offset
        self.data = b""  # the buffered part of the file
        self.at = 0  # position of the next frame in `data`; a caller that consumes frames itself may advance it

    @property
    def offset(self) -> int:
        """The file offset of the next frame."""
        return self._base + self.at

    def __iter__(self) -> Iterator[tuple[int, list[Extended] | Mark]]:
        """Yield each run of records or marker, with its file offset.

        Raises `BadRecord` at the first invalid record.
        """
        while True:
            offset, needed = self.offset, self._needed()
            if len(self.data) - self.at >= needed:
                run: list[Extended] = []
                if _LAYOUT is not None:
                    # The scan consumes nothing if the next frame is a marker.
                    self.at = _LAYOUT.scan(self.data, self.at, PERSIST_RECORD_MAX_BYTES, run.append, Extended, Extension)
                yield offset, run or self.take()
            elif not self.read_on(needed):
                if self.at < len(self.data):
                    raise BadRecord(offset, "the last record is cut short")
                return

    def take(self) -> list[Extended] | Mark:
        """Consume one fully buffered frame. Raises `BadRecord` if it is invalid."""
        _, version, kind, length, checksum = HEADER.unpack_from(self.data, self.at)
        stop = self.at + HEADER_BYTES + length
        payload = self.data[self.at + HEADER_BYTES : stop]
        if crc32(payload) != checksum:
            raise BadRecord(self.offset, "the checksum of a record is wrong")
        found = _decoded(version, kind, payload, self.offset)
        self.at = stop
        return found

    def read_on(self, needed: int) -> bool:
        """Buffer at least ``needed`` bytes from `at` on, or the rest of the file. Return False at the end of the file."""
        rest = self.data[self.at :]
        piece = self._disk.read(self._name, self.offset + len(rest), max(PERSIST_READ_BYTES, needed - len(rest)))
        self.data, self._base, self.at = rest + piece, self.offset, 0
        return bool(piece)

    def _needed(self) -> int:
        """Return the size of the next frame, or the header size if the header is incomplete."""
        if len(self.data) - self.at < HEADER_BYTES:
            return HEADER_BYTES
        magic, version, kind, length, _ = HEADER.unpack_from(self.data, self.at)
        if magic != MAGIC_NUMBER or (version, kind) not in KINDS or not 0 < length <= PERSIST_RECORD_MAX_BYTES:
            raise BadRecord(self.offset, "no valid store record at this offset")
        return HEADER_BYTES + int(length)


class ReadBatch:
    """The runs of records since the last batch end in a file. They may be applied only once the next end has been read."""

    def __init__(self, disk: Disk, name: str) -> None:
        self._disk = disk
        self._name = name
        self._runs: list[tuple[int, list[Extended]]] = []  # the first ones, with their offsets
        self._rest = 0  # the offset of the first run that is not kept; 0 for none

    def add(self, offset: int, run: list[Extended]) -> None:
        """Add the next run."""
        if self._runs and offset - self._runs[0][0] > PERSIST_HELD_MAX_BYTES:
            self._rest = self._rest or offset
        else:
            self._runs.append((offset, run))

    def take(self, end: int) -> Iterator[tuple[int, list[Extended]]]:
        """Yield all runs, which end at a file offset, and begin a new batch."""
        runs, rest, self._runs, self._rest = self._runs, self._rest, [], 0
        yield from runs
        if rest:
            reader = StoreReader(self._disk, self._name, rest)
            for offset, found in reader:
                if isinstance(found, list):
                    yield offset, found
                if reader.offset >= end:
                    return


def _decoded(version: int, kind: int, payload: bytes, offset: int) -> list[Extended] | Mark:
    try:
        if version == EXTENDED_VERSION:
            extension, body = decode_extended(payload, PERSIST_RECORD_MAX_BYTES, bare=True)
            return [Extended(ReplicateData.decode_payload(body), extension)]
        cls = _MARKS[kind]
        mark, end = cls.read_entry(payload, 0)
    except MalformedMessageError as error:
        raise BadRecord(offset, f"a record is malformed ({error})", checksum_ok=True) from None
    if end != len(payload):
        raise BadRecord(offset, f"a {cls.__name__} of {len(payload)} bytes should have {end}", checksum_ok=True)
    return mark

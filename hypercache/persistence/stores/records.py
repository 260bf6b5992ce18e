"""Encoding and decoding of store log records, which are stamped wire frames (docs/internals/durability.md).

Every record is a ReplicateData in a version 0x02 frame, as a peer would be sent it; its number is its place in the batch that it
was written in. A LogBatch ends each batch, a StoreFile begins each file.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from hypercache.changes.message_builder import FLUSH_COMMAND
from hypercache.changes.record_codec import set_message
from hypercache.changes.stamps import halves, ttl_of
from hypercache.core import COMPILED
from hypercache.core.checksum import crc32
from hypercache.errors import MalformedMessageError
from hypercache.limits import HEADER_BYTES, PERSIST_BATCH_BYTES, PERSIST_PART_BYTES, PERSIST_READ_BYTES, PERSIST_RECORD_MAX_BYTES
from hypercache.persistence.raft.records import Fault
from hypercache.resp.replies import bulks
from hypercache.wire import Operation
from hypercache.wire.events import Extended
from hypercache.wire.extension import Extension, More, Part, decode_extended, encode_extension
from hypercache.wire.header import BASE_VERSION, EXTENDED_VERSION, HEADER, MAGIC_NUMBER
from hypercache.wire.messages import LogBatch, ReplicateData, StoreFile
from hypercache.wire.schema import declare

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from hypercache.changes.outbox import Change
    from hypercache.persistence.disk import Disk
    from hypercache.store import Store
    from hypercache.store.operation_log import LoggedOperation
    from hypercache.store.table import Frozen, Row

if COMPILED:
    from hypercache.core._compiled import frames_of_copy, frames_of_keys
else:
    frames_of_copy = frames_of_keys = None

FORMAT: Final = 1
SEGMENT: Final = 1
SNAPSHOT: Final = 2
BASE: Final = 3
END: Final = 4
"""What a StoreFile is: see there."""

_BEGUN: Final = b"*2\r\n$16\r\nHYPERCACHE.BEGUN\r\n$8\r\n"
_LEVELS: Final = b"*2\r\n$17\r\nHYPERCACHE.LEVELS\r\n"
_CORRECTED: Final = b"*1\r\n$20\r\nHYPERCACHE.CORRECTED\r\n"
_NUMBER: Final = struct.Struct(">Q")
_LEVEL: Final = struct.Struct(">HQ")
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


class Batch:
    """Frames of one batch, as they are made."""

    __slots__ = ("_pieces", "count", "size")

    def __init__(self) -> None:
        self._pieces: list[bytes] = []
        self.count = self.size = 0  # `size`: how long they are, in bytes; `count`: how many records they hold

    def take(self) -> bytes:
        """Return the frames, and begin anew."""
        data = b"".join(self._pieces)
        self._pieces = []
        self.count = self.size = 0
        return data

    def put(self, store: bytes, key: bytes, value: bytes, deadline: int, stamp: int, vector: dict[int, int] | None = None) -> None:
        """Add a record, with what it has seen where its stamp does not say that; a value over `PERSIST_PART_BYTES` in parts."""
        ttl = ttl_of(deadline, stamp)
        if len(value) > PERSIST_PART_BYTES:
            self._put_parts(set_message(store.decode(), key, value, ttl), stamp, vector)
        elif vector is not None or type(value) is not bytes:
            self._add_extended(set_message(store.decode(), key, value, ttl), stamp, More(vector) if vector is not None else None)
        else:
            self._add(_SET, ttl, store, key, value, stamp)

    def put_copied(self, store: bytes, copy: Frozen, limit: int) -> list[Row] | None:
        """Add the next records of a frozen copy, about so many, or until the batch is full.

        Returns those that must be put one by one; None at the end.
        """
        if frames_of_copy is None:
            return copy.take(limit) or None
        # One at least: none is the end.
        frames, count, rows = frames_of_copy(copy, store, self.count, max(1, PERSIST_BATCH_BYTES - self.size), limit)
        self._add_frames(frames, count)
        return rows if rows or count else None

    def put_held(self, store: Store, name: bytes, changes: Iterator[tuple[bytes, Change]]) -> tuple[bytes, Change] | None:
        """Add the records of changed keys as they are now, until the batch is full.

        Returns the first key that must be looked at by itself, with its change; None where there is none.
        """
        if frames_of_keys is None or store.has_vectors:
            return next(changes, None)
        left: tuple[bytes, Change] | None
        frames, count, left = frames_of_keys(store.table, name, self.count, PERSIST_BATCH_BYTES - self.size, changes)
        self._add_frames(frames, count)
        return left

    def delete(self, store: bytes, key: bytes, stamp: int, vector: dict[int, int] | None = None) -> None:
        """Add a deletion, with what it has seen where its stamp does not say that."""
        if vector is not None:
            self._add_extended(ReplicateData(_DELETE, 0, store.decode(), key, b""), stamp, More(vector))
        else:
            self._add(_DELETE, 0, store, key, b"", stamp)

    def expire(self, store: bytes, key: bytes, deadline: int, stamp: int, follows: int) -> None:
        """Add a change of deadline of the record whose stamp is ``follows``."""
        message = ReplicateData(_EXPIRE, ttl_of(deadline, stamp), store.decode(), key, b"")
        self._add_extended(message, stamp, More(follows=follows))

    def amend(self, store: bytes, key: bytes, deadline: int, change: LoggedOperation) -> None:
        """Add a command that changed a long value."""
        message = ReplicateData(_APPLY, ttl_of(deadline, change.stamp), store.decode(), key, bulks(change.command))
        self._add_extended(message, change.stamp, More(follows=change.follows))

    def begun(self, store: bytes, created: int, stamp: int) -> None:
        """Add that the store is the one that an entry of the control plane made: what was written before of another one is void."""
        self._add(_APPLY, 0, store, b"", _BEGUN + _NUMBER.pack(created) + _END, stamp)

    def levels(self, store: bytes, levels: Mapping[int, int], stamp: int) -> None:
        """Add the synced epochs of slots with their primaries; 0 where nothing is proved any more."""
        packed = b"".join([_LEVEL.pack(slot, level) for slot, level in levels.items()])
        self._add(_APPLY, 0, store, b"", b"%s$%d\r\n%s\r\n" % (_LEVELS, len(packed), packed), stamp)

    def corrected(self, store: bytes, limit: int) -> None:
        """Add that no stamp above this one counts that was written before: the clock was ahead."""
        self._add(_APPLY, 0, store, b"", _CORRECTED, limit)

    def flush(self, store: bytes, floor: int) -> None:
        """Add a floor: what is at or under it does not exist."""
        self._add(_APPLY, 0, store, b"", FLUSH_COMMAND, floor)

    def _add(self, operation: int, ttl: int, store: bytes, key: bytes, value: bytes, stamp: int) -> None:
        # Spelt out, since each write of a client comes this way: by the declaration it takes twice the time.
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
        payload = b"".join((head, *message.encode_pieces()))
        self._pieces += (HEADER.pack(MAGIC_NUMBER, EXTENDED_VERSION, ReplicateData.TYPE, len(payload), crc32(payload)), payload)
        self.count += 1
        self.size += len(payload) + HEADER_BYTES

    def _put_parts(self, message: ReplicateData, stamp: int, vector: dict[int, int] | None) -> None:
        first, size = self.count, len(message.value)
        # Not copied before it must be: that takes long.
        whole: Any = memoryview(message.value)
        for offset in range(0, size, PERSIST_PART_BYTES):
            part = replace(message, value=whole[offset : offset + PERSIST_PART_BYTES])
            self._add_extended(part, stamp, More(vector, part=Part(first, offset, size)))


def begun_in(value: bytes) -> int | None:
    """Return the entry that made a store, where a record tells of that (`Batch.begun`)."""
    if not value.startswith(_BEGUN) or len(value) != len(_BEGUN) + _NUMBER.size + len(_END):
        return None
    return int(_NUMBER.unpack_from(value, len(_BEGUN))[0])


def is_correction(value: bytes) -> bool:
    """Say whether a record tells that stamps before it were too far ahead (`Batch.corrected`)."""
    return value == _CORRECTED


def levels_in(value: bytes) -> dict[int, int] | None:
    """Return the synced epochs of slots, where a record tells of that (`Batch.levels`)."""
    if not value.startswith(_LEVELS):
        return None
    packed = value[value.index(_END, len(_LEVELS)) + len(_END) : -len(_END)]
    return None if len(packed) % _LEVEL.size else dict(_LEVEL.iter_unpack(packed))


class StoreReader:
    """Reads what a file holds, piece by piece: records, a run of them at a time, and the marks between them."""

    def __init__(self, disk: Disk, name: str) -> None:
        self._disk = disk
        self._name = name
        self._base = 0
        self.data = b""  # a piece of the file
        self.at = 0  # where in it the next frame begins; who reads may take some of them by itself, and move this

    @property
    def offset(self) -> int:
        """Where in the file the next frame begins."""
        return self._base + self.at

    def __iter__(self) -> Iterator[tuple[int, list[Extended] | Mark]]:
        """Yield what the file holds, and where each begins. It holds one piece of the file, and one record, at a time.

        Raises Fault where what comes next is no record.
        """
        while True:
            offset, needed = self.offset, self._needed()
            if len(self.data) - self.at >= needed:
                run: list[Extended] = []
                if _LAYOUT is not None:
                    # It takes none where a mark comes first.
                    self.at = _LAYOUT.scan(self.data, self.at, PERSIST_RECORD_MAX_BYTES, run.append, Extended, Extension)
                yield offset, run or self.take()
            elif not self.read_on(needed):
                if self.at < len(self.data):
                    raise Fault(offset, "the last record is cut short")
                return

    def take(self) -> list[Extended] | Mark:
        """Take one frame, which is there as a whole. Raises Fault where it is no record."""
        _, version, kind, length, checksum = HEADER.unpack_from(self.data, self.at)
        stop = self.at + HEADER_BYTES + length
        payload = self.data[self.at + HEADER_BYTES : stop]
        if crc32(payload) != checksum:
            raise Fault(self.offset, "the checksum of a record is wrong")
        found = _decoded(version, kind, payload, self.offset)
        self.at = stop
        return found

    def read_on(self, needed: int) -> bool:
        """Have so many bytes from `at` on in `data`, or all up to the end of the file; False where nothing was left to read."""
        rest = self.data[self.at :]
        piece = self._disk.read(self._name, self.offset + len(rest), max(PERSIST_READ_BYTES, needed - len(rest)))
        self.data, self._base, self.at = rest + piece, self.offset, 0
        return bool(piece)

    def _needed(self) -> int:
        """Return how long the next frame is, or, where that is not known yet, its header."""
        if len(self.data) - self.at < HEADER_BYTES:
            return HEADER_BYTES
        magic, version, kind, length, _ = HEADER.unpack_from(self.data, self.at)
        if magic != MAGIC_NUMBER or (version, kind) not in KINDS or not 0 < length <= PERSIST_RECORD_MAX_BYTES:
            raise Fault(self.offset, "no record of a store begins here")
        return HEADER_BYTES + int(length)


def _decoded(version: int, kind: int, payload: bytes, offset: int) -> list[Extended] | Mark:
    try:
        if version == EXTENDED_VERSION:
            extension, body = decode_extended(payload, PERSIST_RECORD_MAX_BYTES, bare=True)
            return [Extended(ReplicateData.decode_payload(body), extension)]
        cls = _MARKS[kind]
        mark, end = cls.read_entry(payload, 0)
    except MalformedMessageError as error:
        raise Fault(offset, f"a record is malformed ({error})", sound=True) from None
    if end != len(payload):
        raise Fault(offset, f"a {cls.__name__} of {len(payload)} bytes should have {end}", sound=True)
    return mark

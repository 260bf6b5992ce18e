"""Raft log records: wire frames with strict decoding (docs/internals/durability.md)."""

from typing import TYPE_CHECKING, Final

from hypercache.core.checksum import crc32
from hypercache.errors import LogDamagedError, MalformedMessageError
from hypercache.limits import HEADER_BYTES, MIB
from hypercache.persistence._limits import RAFT_RECORD_BYTES
from hypercache.raft.log import ENTRY_OVERHEAD_BYTES
from hypercache.wire.header import BASE_VERSION, HEADER, MAGIC_NUMBER
from hypercache.wire.messages import AppendEntries, LogBatch, LogEntry, LogSegment, LogState

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from hypercache.persistence.disk import Disk

Record = LogSegment | LogState | LogBatch | AppendEntries

RECORD_TYPES: Final[dict[int, type[Record]]] = {cls.TYPE: cls for cls in (LogSegment, LogState, LogBatch, AppendEntries)}
BATCH_END_BYTES: Final = len(LogBatch(0).encode_frame())
ADVICE: Final = (
    "move raft and raft.json out of the data directory, and start the node with --join HOST:PORT of another member, so that it "
    "rejoins. If the other members have no majority, run hypercache recover on one of them first"
)
"""For a member of a cluster. With an older log, it would forget its votes and acknowledgements."""

_SINGLE_ADVICE: Final = (
    "restore the data directory from a backup, or move raft and raft.json out of it, which loses the raft stores, the users and "
    "the definitions of all stores"
)
_READ_BYTES: Final = 1 * MIB


class BadRecord(Exception):  # noqa: N818 - the reader decides whether this is an error or a torn tail
    """The data at an offset is not a valid record."""

    def __init__(self, offset: int, reason: str, *, checksum_ok: bool = False) -> None:
        super().__init__(reason)
        self.offset = offset  # file offset in bytes
        self.reason = reason
        self.checksum_ok = checksum_ok  # whether the checksum is valid, which rules out a torn write

    def detached(self) -> BadRecord:
        """Return a copy without the traceback, to keep after the ``except`` block.

        The traceback would form a cycle with the reader's frame, which would keep everything that was read in memory.
        """
        return BadRecord(self.offset, self.reason, checksum_ok=self.checksum_ok)


def damaged(disk: Disk, name: str, offset: int, reason: str) -> LogDamagedError:
    """Return the error for a corrupt file."""
    return LogDamagedError(f"{disk.path}/{name}", offset, f"{reason}; {ADVICE}")


def for_single_node(error: LogDamagedError) -> LogDamagedError:
    """Return an error with the advice for a node that never had another member."""
    return LogDamagedError(error.path, error.offset, error.reason.replace(ADVICE, _SINGLE_ADVICE))


def entry_frames(term: int, prev_index: int, prev_term: int, commit: int, entries: Sequence[LogEntry]) -> list[bytes]:
    """Encode entries as records of at most `RAFT_RECORD_BYTES`. A larger entry gets its own record."""
    size = 0
    for entry in entries:
        size += len(entry.data)
    if size + ENTRY_OVERHEAD_BYTES * len(entries) <= RAFT_RECORD_BYTES:
        return [AppendEntries(term, 0, prev_index, prev_term, commit, tuple(entries)).encode_frame()]
    frames: list[bytes] = []
    start = size = 0
    for index, entry in enumerate(entries):
        needed = len(entry.data) + ENTRY_OVERHEAD_BYTES
        if size and size + needed > RAFT_RECORD_BYTES:
            frames.append(AppendEntries(term, 0, prev_index, prev_term, commit, tuple(entries[start:index])).encode_frame())
            prev_index += index - start
            prev_term = entries[index - 1].term
            start, size = index, 0
        size += needed
    frames.append(AppendEntries(term, 0, prev_index, prev_term, commit, tuple(entries[start:])).encode_frame())
    return frames


def read_records(disk: Disk, name: str) -> Iterator[tuple[int, Record]]:
    """Yield the offset and content of each record in a file, reading it incrementally.

    Raises `BadRecord` at the first invalid record.
    """
    data, pos, base = b"", 0, 0
    while True:
        needed = HEADER_BYTES
        if len(data) - pos >= HEADER_BYTES:
            magic, version, kind, length, checksum = HEADER.unpack_from(data, pos)
            if magic != MAGIC_NUMBER or version != BASE_VERSION or kind not in RECORD_TYPES or not length:
                raise BadRecord(base + pos, "no valid log record at this offset")
            needed += length
            if len(data) - pos >= needed:
                payload = data[pos + HEADER_BYTES : pos + needed]
                if crc32(payload) != checksum:
                    raise BadRecord(base + pos, "the checksum of a record is wrong")
                yield base + pos, _decode(kind, payload, base + pos)
                pos += needed
                continue
        data, base, pos = data[pos:], base + pos, 0
        block = disk.read(name, base + len(data), max(_READ_BYTES, needed - len(data)))
        if not block:
            if data:
                raise BadRecord(base, "the last record is cut short")
            return
        data += block


def _decode(kind: int, payload: bytes, offset: int) -> Record:
    cls = RECORD_TYPES[kind]
    try:
        record, end = cls.read_entry(payload, 0)
    except MalformedMessageError as error:
        raise BadRecord(offset, f"a record is malformed ({error})", checksum_ok=True) from None
    if end != len(payload):
        raise BadRecord(offset, f"a {cls.__name__} of {len(payload)} bytes should have {end}", checksum_ok=True)
    return record

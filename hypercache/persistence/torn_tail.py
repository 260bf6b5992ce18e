"""Distinguishes a torn write at the end of a log from corruption (docs/internals/durability.md).

Data is appended in batches, each ended by a LogBatch marker. A batch is appended only after the previous one is durable, so a crash
can tear only the last. Sector writes are atomic, so the missing data is either truncated or whole sectors of zeros. A batch that is
present from start to end without such a hole was written completely, and may have been acknowledged.
"""

from typing import Final

from hypercache.core.checksum import crc32
from hypercache.limits import HEADER_BYTES
from hypercache.persistence.disk import SECTOR_BYTES
from hypercache.persistence.raft.records import BATCH_END_BYTES, RECORD_TYPES
from hypercache.wire.header import BASE_VERSION, HEADER, MAGIC_NUMBER
from hypercache.wire.messages import LogBatch

_ZEROS: Final = bytes(1 << 16)
_BATCH_END_HEAD: Final = LogBatch(0).encode_frame()[: HEADER_BYTES - 4]
AMBIGUOUS: Final = bytes(SECTOR_BYTES // 2 - 1)
"""A batch that contains this run of zeros could have an all-zero sector, perhaps after one flipped bit."""


def is_torn(data: bytes, begin: int, bad: int) -> bool:
    """Return whether the log's last batch was never durable, so that its bad part may be truncated.

    ``data`` is the file's content from ``begin``, the batch's offset. ``bad`` is the position in ``data`` of the first unreadable
    record.
    """
    end = content_end(data)
    if end <= bad:
        return True
    batch_end = 0
    for found, claimed in _batch_ends(data, begin, bad):
        if claimed > begin:
            return False
        batch_end = found + BATCH_END_BYTES
    if batch_end:
        return end <= batch_end and _has_hole(data, begin, bad, batch_end)
    if len(data) - bad < HEADER_BYTES:
        return True
    magic, version, kind, length, _ = HEADER.unpack_from(data, bad)
    if magic != MAGIC_NUMBER or version != BASE_VERSION or kind not in RECORD_TYPES:
        return end <= bad + HEADER_BYTES or _has_hole(data, begin, bad, bad + HEADER_BYTES)
    stop: int = bad + HEADER_BYTES + length
    # The end marker carries no data: if only it is damaged, the batch is complete.
    return kind == LogBatch.TYPE or end <= stop or _has_hole(data, begin, bad, stop)


def is_unsynced(data: bytes, begin: int, bad: int, kinds: frozenset[tuple[int, int]]) -> bool:
    """Like `is_torn`, for a log in which several batches may be appended between syncs.

    Each batch's end marker records the offset up to which the file was durable at that time.
    """
    end = content_end(data)
    if end <= bad:
        return True
    later = _durable_ends(data, bad)
    if any(claimed > begin + bad for _, claimed in later):
        return False
    if len(data) - bad < HEADER_BYTES:
        return True
    magic, version, kind, length, _ = HEADER.unpack_from(data, bad)
    known = magic == MAGIC_NUMBER and (version, kind) in kinds
    stop: int = bad + HEADER_BYTES + (length if known else 0)
    if later:
        return _has_hole(data, begin, bad, min(stop, later[0][0]))
    # With no later batch, an incomplete record was still being written. An end marker carries no data.
    return end <= stop or (known and kind == LogBatch.TYPE) or _has_hole(data, begin, bad, stop)


def content_end(data: bytes) -> int:
    """Return the offset of the trailing zeros. Compares whole blocks, because a segment may have tens of megabytes of them."""
    end = len(data)
    while end >= len(_ZEROS) and data[end - len(_ZEROS) : end] == _ZEROS:
        end -= len(_ZEROS)
    start = max(0, end - len(_ZEROS))
    return start + len(data[start:end].rstrip(b"\0"))


def is_batch_end(data: bytes) -> bool:
    """Return whether the data starts like a batch end marker, even one whose head or whose payload is damaged."""
    checksum, payload = data[len(_BATCH_END_HEAD) : HEADER_BYTES], data[HEADER_BYTES:BATCH_END_BYTES]
    return data.startswith(_BATCH_END_HEAD) or (len(data) >= BATCH_END_BYTES and crc32(payload) == int.from_bytes(checksum, "big"))


def has_batch_end(data: bytes, pos: int) -> bool:
    """Return whether a batch ends after a position. Behind a torn record, that takes a power loss."""
    return bool(_durable_ends(data, pos))


def _batch_ends(data: bytes, begin: int, pos: int) -> list[tuple[int, int]]:
    """Return the position of each end marker from ``pos`` on, and the batch start that it names.

    A real marker names this batch's start or a later one, before its own position. Any other match is user data.
    """
    ends = []
    while (pos := data.find(_BATCH_END_HEAD, pos)) >= 0:
        payload = data[pos + HEADER_BYTES : pos + BATCH_END_BYTES]
        checksum = int.from_bytes(data[pos + HEADER_BYTES - 4 : pos + HEADER_BYTES], "big")
        claimed = int.from_bytes(payload, "big")
        if len(payload) == BATCH_END_BYTES - HEADER_BYTES and crc32(payload) == checksum and begin <= claimed <= begin + pos:
            ends.append((pos, claimed))
        pos += 1
    return ends


def _durable_ends(data: bytes, pos: int) -> list[tuple[int, int]]:
    """Return the position of each end marker from ``pos`` on, and the durable offset that it records."""
    found = []
    while (pos := data.find(_BATCH_END_HEAD, pos)) >= 0:
        payload = data[pos + HEADER_BYTES : pos + BATCH_END_BYTES]
        checksum = int.from_bytes(data[pos + HEADER_BYTES - 4 : pos + HEADER_BYTES], "big")
        if len(payload) == BATCH_END_BYTES - HEADER_BYTES and crc32(payload) == checksum:
            found.append((pos, int.from_bytes(payload, "big")))
        pos += 1
    return found


def _has_hole(data: bytes, begin: int, start: int, stop: int) -> bool:
    """Return whether any sector between two positions is all zeros, as far as it belongs to this batch."""
    sector = (begin + start) // SECTOR_BYTES * SECTOR_BYTES - begin
    while sector < stop:
        part = data[max(sector, 0) : sector + SECTOR_BYTES]
        if part and not part.strip(b"\0"):
            return True
        sector += SECTOR_BYTES
    return False

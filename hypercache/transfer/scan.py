"""Reads all keys of the selected store from a running server."""

from itertools import chain
from typing import TYPE_CHECKING, Final

from hypercache.errors import TransferError
from hypercache.transfer._limits import RECOPY_BATCH_BYTES, RECOPY_BATCH_COUNT
from hypercache.transfer.connection import ConnectionLostError, ReplyError, pack
from hypercache.transfer.documents import is_binary_document, text_dump
from hypercache.transfer.loader import now_ms
from hypercache.transfer.rdb_file import Key, Library
from hypercache.transfer.retry import TEMPORARY, call, check_available
from hypercache.values.rdb import restore_libraries

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from hypercache.transfer.connection import Connection
    from hypercache.transfer.report import Report

_SCAN_COUNT: Final = 500
_FOOTER_BYTES: Final = 10
_BATCH_GROWTH: Final = 4


def scan_keys(server: Connection) -> Iterator[list[bytes]]:
    """Yield the key names in batches."""
    cursor = None
    while cursor != b"0":
        cursor, keys = call(server, "SCAN", cursor or b"0", "COUNT", _SCAN_COUNT)
        yield keys


class DeadlineReader:
    """Reads deadlines with PEXPIRETIME. Before Redis 7 it uses PTTL, which is off by the latency and the clock skew."""

    def __init__(self, server: Connection) -> None:
        # A node of a Redis Cluster may reply with MOVED.
        self._is_absolute = not str(server.attempt("PEXPIRETIME", "")).startswith(("ERR", "NOPERM"))

    def request(self, key: bytes) -> bytes:
        """Return the command that reads a key's deadline."""
        return pack(b"PEXPIRETIME" if self._is_absolute else b"PTTL", key)

    def deadline(self, reply: int) -> int:
        """Return the deadline in that command's reply; 0 for none."""
        return 0 if reply < 0 else reply if self._is_absolute else reply + now_ms()


class BatchLimit:
    """Limits a pipeline of DUMP commands. The server buffers its replies, and may evict keys to make room for them."""

    def __init__(self) -> None:
        self.count = _BATCH_GROWTH  # the number of keys in the next batch

    def split(self, keys: Sequence[bytes]) -> Iterator[Sequence[bytes]]:
        """Yield batches. Call `record` after each."""
        start = 0
        while batch := keys[start : start + self.count]:
            start += len(batch)
            yield batch

    def record(self, dumps: Iterable[bytes | None]) -> None:
        """Adapt `count` to the payloads of a batch. It rises gradually, because a few keys say little about the others."""
        sizes = [len(each or b"") for each in dumps]
        fitting = RECOPY_BATCH_BYTES * len(sizes) // sum(sizes) if any(sizes) else RECOPY_BATCH_COUNT
        self.count = max(1, min(fitting, max(self.count, _BATCH_GROWTH * len(sizes)), RECOPY_BATCH_COUNT))


def read_dumps(server: Connection, keys: Sequence[bytes], deadlines: DeadlineReader) -> list[tuple[bytes, int, bytes | None]]:
    """Return each key with its deadline and its DUMP payload, which is None if the key does not exist.

    A JSON document in a binary encoding is read again as text, which every target reads, unless the server refuses that.
    Raises ConnectionLostError for a temporary error or a slot that has moved, and TransferError for any other.
    """
    server.send(b"".join([pack(b"DUMP", key) + deadlines.request(key) for key in keys]))
    replies = server.replies(2 * len(keys))
    if error := next((each for each in replies if isinstance(each, ReplyError)), None):
        text = f"{server.name} refused to read a key: {error}"
        raise ConnectionLostError(text, server) if str(error).startswith(("MOVED", "ASK", *TEMPORARY)) else TransferError(text)
    dumps = replies[::2]
    if documents := [i for i, dump in enumerate(dumps) if dump and is_binary_document(dump)]:
        server.send(b"".join([pack(b"JSON.GET", keys[i]) for i in documents]))
        for i, reply in zip(documents, server.replies(len(documents)), strict=True):
            dumps[i] = text_dump(reply) if isinstance(reply, bytes) else dumps[i]
    found = zip(keys, dumps, replies[1::2], strict=True)
    return [(key, deadlines.deadline(ttl), None if ttl == -2 else dump) for key, dump, ttl in found]


def scan_dumps(server: Connection) -> Iterator[tuple[bytes, int, bytes]]:
    """Yield each key with its deadline and its DUMP payload. Works with any Redis 2.8 or later."""
    return existing_dumps(server, scan_keys(server))


def existing_dumps(server: Connection, groups: Iterable[Sequence[bytes]]) -> Iterator[tuple[bytes, int, bytes]]:
    """Yield those of some keys that exist, as `scan_dumps` does."""
    deadlines, limit = DeadlineReader(server), BatchLimit()
    for keys in chain.from_iterable(map(limit.split, groups)):
        dumps = read_dumps(server, keys, deadlines)
        limit.record(dump for _, _, dump in dumps)
        yield from ((key, deadline, dump) for key, deadline, dump in dumps if dump is not None)


def key_entry(key: bytes, deadline: int, dump: bytes) -> Key:
    """Convert a DUMP payload, which ends with its version (2 bytes) and a checksum (8), for `Loader.load`."""
    return Key(key, deadline, dump[:-_FOOTER_BYTES], int.from_bytes(dump[-_FOOTER_BYTES:-8], "little"))


def read_libraries(server: Connection, report: Report) -> list[Library]:
    """Return the function libraries. If the user may not read them, report that."""
    reply = server.attempt("FUNCTION", "DUMP")
    check_available(server, reply)
    if not isinstance(reply, ReplyError):
        return [Library(code) for code in restore_libraries(reply)]
    if "unknown" not in str(reply):
        report.omit(f"the functions could not be read: {reply}", b"FUNCTION DUMP")
    return []

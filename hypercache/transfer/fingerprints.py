"""Reads the type, the deadline and a digest of a key, which do not depend on how a server encodes the value.

A reader is a generator that yields commands and receives their replies, so that the readers of many keys can share a pipeline.
Values are read in pages, and no page is kept.
"""

from collections.abc import Callable, Generator
from contextlib import suppress
from itertools import count
from typing import Any, Final, TypeVar

import msgspec
from xxhash import xxh3_128_intdigest

from hypercache.errors import CommandError, MalformedMessageError
from hypercache.limits import KIB
from hypercache.resp.commands.types import hll
from hypercache.transfer.connection import Argument
from hypercache.transfer.documents import DOCUMENT_TYPE, is_binary_document
from hypercache.transfer.loader import now_ms
from hypercache.values import rdb
from hypercache.values.rdb_modules import NO_CONVERTERS, Converters

_Result = TypeVar("_Result")
Reader = Generator[tuple[Argument, ...], Any, _Result]

_PAGE_COUNT: Final = 256
_PAGE_BYTES: Final = 128 * KIB
_SEQUENCE_END: Final = 1 << 64


class Fingerprint(msgspec.Struct, frozen=True):
    """What a server has for a key."""

    type: str = "none"
    deadline: int = 0  # Unix milliseconds; 0 for none
    digest: int = 0


class UnknownCommandError(Exception):
    """Thrown into a reader if the server is too old for its command."""


def read_fingerprint(key: bytes, converters: Converters = NO_CONVERTERS) -> Reader[Fingerprint]:
    """Read a key. If it changes meanwhile, the result may mix its versions."""
    kind = (yield "TYPE", key).decode()
    if kind == "none":
        return Fingerprint()
    try:
        deadline = max(0, (yield "PEXPIRETIME", key))
    except UnknownCommandError:
        ttl = yield "PTTL", key
        deadline = 0 if ttl < 0 else now_ms() + ttl
    reader = _READERS[kind](key) if kind in _READERS else (_document if kind == DOCUMENT_TYPE else _dump)(key, converters)
    digest = yield from reader
    # A replica or a paused server keeps a hash whose fields have all expired.
    return Fingerprint(kind, deadline, digest) if digest or kind != "hash" else Fingerprint()


def _digest(*parts: object) -> int:
    return xxh3_128_intdigest(msgspec.msgpack.encode(parts))


def _string(key: bytes) -> Reader[int]:
    digest = 0
    for start in count(0, _PAGE_BYTES):
        page = yield "GETRANGE", key, start, start + _PAGE_BYTES - 1
        if not start and page.startswith(b"HYLL") and len(page) < _PAGE_BYTES:
            # Equal HyperLogLogs differ in their encoding and their cached cardinality.
            with suppress(CommandError):
                hll.check(page)
                return _digest(hll.registers_of(page))
        digest += _digest(start, page)
        if len(page) < _PAGE_BYTES:
            break
    return digest


def _list(key: bytes) -> Reader[int]:
    digest = 0
    for start in count(0, _PAGE_COUNT):
        page = yield "LRANGE", key, start, start + _PAGE_COUNT - 1
        digest += _digest(start, page)
        if len(page) < _PAGE_COUNT:
            break
    return digest


def _sorted_set(key: bytes) -> Reader[int]:
    digest = 0
    for start in count(0, _PAGE_COUNT):
        page = yield "ZRANGE", key, start, start + _PAGE_COUNT - 1, "WITHSCORES"
        # Adding 0.0 turns -0 into 0, as some encodings do.
        digest += _digest(start, page[::2], [float(score) + 0.0 for score in page[1::2]])
        if len(page) < 2 * _PAGE_COUNT:
            break
    return digest


def _set(key: bytes) -> Reader[int]:
    digest, cursor = 0, None
    while cursor != b"0":
        cursor, page = yield "SSCAN", key, cursor or 0, "COUNT", _PAGE_COUNT
        digest += sum(map(xxh3_128_intdigest, page))
    return digest


def _hash(key: bytes) -> Reader[int]:
    digest, cursor = 0, None
    while cursor != b"0":
        cursor, page = yield "HSCAN", key, cursor or 0, "COUNT", _PAGE_COUNT
        fields = page[::2]
        deadlines = [-1] * len(fields)
        if fields:
            with suppress(UnknownCommandError):
                deadlines = yield "HPEXPIRETIME", key, "FIELDS", len(fields), *fields
        digest += sum(_digest(*each) for each in zip(fields, page[1::2], deadlines, strict=False) if each[2] != -2)
    return digest


def _stream(key: bytes) -> Reader[int]:
    digest = _digest(_field((yield "XINFO", "STREAM", key), b"last-generated-id"))
    start = b"-"
    while start:
        page = yield "XRANGE", key, start, "+", "COUNT", _PAGE_COUNT
        digest, start = digest + _digest(page), _next_start(page)
    for group in (yield "XINFO", "GROUPS", key):
        name, start = _field(group, b"name"), b"-"
        digest += _digest(name, _field(group, b"last-delivered-id"))
        while start:
            page = yield "XPENDING", key, name, start, "+", _PAGE_COUNT
            # Redis does not replicate every change of a delivery time or count, so only the ID and the consumer matter.
            digest, start = digest + _digest(name, [row[:2] for row in page]), _next_start(page)
    return digest


def _field(pairs: list[Any], name: bytes) -> Any:
    return pairs[2 * pairs[::2].index(name) + 1]


def _next_start(page: list[Any]) -> bytes:
    """Return the stream ID that follows a page; empty at the end. Exclusive ranges would require Redis 6.2."""
    if len(page) < _PAGE_COUNT:
        return b""
    milliseconds, sequence = map(int, page[-1][0].split(b"-"))
    following = divmod(milliseconds * _SEQUENCE_END + sequence + 1, _SEQUENCE_END)
    return b"%d-%d" % following if following[0] < _SEQUENCE_END else b""


def _document(key: bytes, converters: Converters) -> Reader[int]:
    """Ignore the order of members, which Redis changes when it deletes one. Before Redis 8, ``@read`` lacks JSON.GET."""
    data, text = rdb.without_footer((yield "DUMP", key) or b""), None
    if is_binary_document(data):
        # What clients get is also a check of the import's decoder.
        with suppress(UnknownCommandError):
            text = yield "JSON.GET", key
    with suppress(MalformedMessageError, msgspec.DecodeError, RecursionError):
        if text is None and converters.reads(data):
            text = bytes(converters.decode(data))
        if text is not None:
            return xxh3_128_intdigest(msgspec.json.encode(msgspec.json.decode(text), order="sorted"))
    return xxh3_128_intdigest(data)


def _dump(key: bytes, converters: Converters) -> Reader[int]:
    data = rdb.without_footer((yield "DUMP", key) or b"")
    if converters.reads(data):
        # Redis compresses strings, and has several encodings for some types.
        with suppress(MalformedMessageError):
            data = b"".join(rdb.encode_value(converters.decode(data)))
    return xxh3_128_intdigest(data)


_READERS: Final[dict[str, Callable[[bytes], Reader[int]]]] = {
    "string": _string,
    "list": _list,
    "zset": _sorted_set,
    "set": _set,
    "hash": _hash,
    "stream": _stream,
}

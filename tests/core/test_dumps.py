"""The compiled codecs of the DUMP format agree with `hypercache.values.rdb`, also on damaged input."""

import io
import math
import random
import struct
import tracemalloc
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.task import Clock

from hypercache.core import dumps
from hypercache.core._compiled import rdb_decode, rdb_encode, rdb_stream_node
from hypercache.errors import MalformedMessageError, TransferError
from hypercache.resp.execution.blocking import WaitQueues
from hypercache.resp.replies import bulk
from hypercache.transfer import rdb_file
from hypercache.transfer.connection import CommandParser
from hypercache.values import encoded, rdb
from hypercache.values.listpack import listpack
from hypercache.values.rdb import encode_length, encode_string
from tests.core.tables import new_table
from tests.resp.exchange import EngineClient

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence


NUMBERS = [0, 12, *(number for bits in (7, 12, 15, 23, 31, 63) for number in (-(1 << bits), (1 << bits) - 1))]
ELEMENTS: list[bytes | int] = [b"", b"a", b"b", b"c" * 64, *NUMBERS]
SCORED: list[bytes | int] = [b"b", 1, b"a", 1, 7, b"-0", b"c", b"2.5", b"d", b"-inf", b"e", b"1e+100", b"f", b"0.30000000000000004"]
LONG = [b"x" * size for size in (63, 64, 125, 126, 255, 256, 4095, 4096, 16383, 16384, 65536)]
MANY = [b"%d" % number for number in range(300)]
# Raw, integers of 1, 2 and 4 bytes, and LZF with a short and a long back reference.
STRINGS = [b"\0", b"\1a", b"\xc0\xff", b"\xc1\x7f\xff", b"\xc2\xff\xff\xff\x80", b"\xc3\x08\x13\x01ab\x20\x01\xe0\x05\x00"]


def counted(kind: int, elements: Sequence[bytes]) -> bytes:
    return bytes((kind,)) + encode_length(len(elements)) + b"".join(elements)


def compressed(text: bytes) -> bytes:
    runs = [text[at : at + 32] for at in range(0, len(text), 32)]
    data = b"".join(bytes((len(run) - 1,)) + run for run in runs)
    return b"\xc3" + encode_length(len(data)) + encode_length(len(text)) + data


def ziplist(elements: Sequence[bytes | int]) -> bytes:
    body = last = b""
    for each in elements:
        if isinstance(each, bytes):
            data = encode_string(each)
        elif 0 <= each <= 12:
            data = bytes((0xF1 + each,))
        else:
            size = next(size for size in (1, 2, 3, 4, 8) if -(1 << 8 * size - 1) <= each < 1 << 8 * size - 1)
            data = bytes(({1: 0xFE, 2: 0xC0, 3: 0xF0, 4: 0xD0, 8: 0xE0}[size],)) + each.to_bytes(size, "little", signed=True)
        last = (bytes((len(last),)) if len(last) < 254 else struct.pack("<BI", 254, len(last))) + data
        body += last
    return encode_string(struct.pack("<IIH", len(body) + 11, len(body) + 10 - len(last), len(elements)) + body + b"\xff")


def plain(kind: int, members: Sequence[bytes]) -> bytes:
    """Return a list, set, hash or sorted set without a compact encoding."""
    return counted(kind, [encode_string(each) + {4: b"\1v", 5: struct.pack("<d", len(each))}.get(kind, b"") for each in members])


SMALL = {
    **{f"string {number}": b"\0" + string for number, string in enumerate(STRINGS)},
    "list": counted(1, STRINGS * 2),
    "set": counted(2, STRINGS),
    "hash": counted(4, [field + value for field, value in zip(STRINGS, reversed(STRINGS), strict=True)]),
    "sorted set": counted(
        5, [each + struct.pack("<d", score) for each, score in zip(STRINGS, (1, -0.0, 0, math.inf, 1, -2.5), strict=True)]
    ),
    **{f"intset {code}": b"\x0b" + encode_string(struct.pack(f"<II3{code}", struct.calcsize(code), 3, -9, 0, 1)) for code in "hiq"},
    "list in a ziplist": b"\x0a" + ziplist(ELEMENTS),
    "sorted set in a ziplist": b"\x0c" + ziplist(SCORED),
    "hash in a ziplist": b"\x0d" + ziplist(ELEMENTS),
    "list in ziplists": counted(14, [ziplist([b"a", 1]), ziplist([]), ziplist([2])]),
    "hash in a listpack": b"\x10" + compressed(listpack(ELEMENTS)),
    "sorted set in a listpack": b"\x11" + encode_string(listpack(SCORED)),
    "list in listpacks": counted(18, [b"\2" + compressed(listpack([b"a", 1])), b"\1\5plain", b"\2" + encode_string(listpack([2]))]),
    "set in a listpack": b"\x14" + encode_string(listpack(ELEMENTS)),
}
VALUES = {
    **SMALL,
    **{f"type {kind} with {count} members": plain(kind, MANY[:count]) for kind in (1, 2, 4, 5) for count in (15, 16, 128, 129)},
    **{f"type {kind} with long members": plain(kind, LONG) for kind in (1, 2, 4, 5)},
    **{f"set of {size} bytes": plain(2, [b"x" * size]) for size in range(4088, 4094)},
    "descending sorted set": plain(5, MANY[::-1]),
    "unordered sorted set": plain(5, sorted(MANY)),
    "long ziplist": b"\x0a" + ziplist([*LONG, 1]),
    "long listpack": b"\x14" + encode_string(listpack([*LONG, 1])),
}
INVALID = {
    **{f"empty type {kind}": plain(kind, []) for kind in (1, 2, 4, 5)},
    **{f"type {kind} with a duplicate in {count}": plain(kind, [*MANY[:count], b"0"]) for kind in (2, 4, 5) for count in (9, 300)},
    "NaN": counted(5, [b"\1a" + struct.pack("<d", math.nan)]),
    "NaN as text": b"\x11" + encode_string(listpack([b"a", b"nan"])),
    "field without a value": b"\x10" + encode_string(listpack([b"a"])),
    "huge count": b"\1" + encode_length(0xFFFFFFFF) + b"\1a",
    "huge compressed string": b"\0\xc3\2" + encode_length(0xFFFFFFFF) + b"\0a",
}


def stream(first: tuple[int, int], count: int, packed: bytes) -> bytes:
    """Return a stream with one node and no groups."""
    return b"\x0f\1" + encode_string(struct.pack(">QQ", *first)) + packed + encode_length(count) + bytes(3)


# The first entry's fields; an entry with those; a deleted one; one with other fields; one with a lower sequence number.
ENTRIES: list[bytes | int] = [3, 1, 2, b"f", 7, 0, 2, 0, 0, b"a", -1, 5, 3, 0, 1, b"", b"", 5, 0, 1, 0, 1, b"g", b"b", 6]
ENTRIES += [2, 1 << 40, -5, b"c" * 64, 1 << 62, 5]
STREAMS = {
    "stream": stream((9, 5), 3, encode_string(listpack(ENTRIES))),
    "compressed stream": stream((1 << 63, (1 << 64) - 2), 3, compressed(listpack(ENTRIES))),
}


def payload(value: bytes) -> bytes:
    return rdb.with_footer([value], dumps.crc64)


def stored(value: Any) -> Any:
    table = new_table()
    table.put(b"k", value, 0, table.next_stamp())
    return table.get(b"k")


def damaged(data: bytes) -> Iterator[bytes]:
    rng = random.Random(data)
    yield data + b"\0"
    for at, byte in enumerate(data):
        yield data[:at]
        for other in (0, 0x80, 0xF0, 0xFF, byte + 1, byte - 1, rng.randrange(256)):
            yield data[:at] + bytes((other & 255,)) + data[at + 1 :]


@pytest.fixture(scope="module")
def client() -> EngineClient:
    return EngineClient()


@pytest.mark.parametrize("name", VALUES)
def test_core_decodes_and_encodes_as_python_does(client: EngineClient, name: str) -> None:
    data = payload(VALUES[name])
    expected = rdb.restore(data)
    value = stored(rdb_decode(data))
    assert (type(value), encoded(value)) == (type(stored(expected)), encoded(expected))
    assert (rdb_encode(value) is None) == (type(value) is type(expected))
    assert client.run("RESTORE", "k", 0, data, "REPLACE") == b"+OK\r\n"
    assert client.run("DUMP", "k") == bulk(rdb.dump(expected, dumps.crc64))


@pytest.mark.parametrize("name", INVALID)
def test_invalid_value_is_refused_and_the_key_is_kept(client: EngineClient, name: str) -> None:
    client.run("SET", "k", "old")
    assert client.run("RESTORE", "k", 0, payload(INVALID[name]), "REPLACE") == b"-ERR Bad data format\r\n"
    assert client.run("GET", "k") == bulk(b"old")


@pytest.mark.parametrize("name", STREAMS)
def test_core_decodes_the_nodes_of_a_stream_as_python_does(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    data = payload(STREAMS[name])
    expected = rdb.restore(data)
    monkeypatch.delattr(rdb.Reader, "stream_node")
    assert len(expected) == 3
    assert dumps.restore(data) == expected


@pytest.mark.parametrize("first", [(9, 4), ((1 << 64) - 2, 5)])
def test_core_declines_stream_ids_that_wrap_around(first: tuple[int, int]) -> None:
    assert rdb_stream_node(stream(first, 3, encode_string(listpack(ENTRIES))), 2) is None


@pytest.mark.parametrize("name", SMALL | STREAMS)
def test_damaged_value_gives_the_same_result_or_error(name: str) -> None:
    def outcome(restore: Any, data: bytes) -> bytes | str:
        try:
            return encoded(restore(data))
        except MalformedMessageError as error:
            return str(error)

    for data in map(payload, damaged((SMALL | STREAMS)[name])):
        assert outcome(dumps.restore, data) == outcome(rdb.restore, data), data


@pytest.mark.parametrize("kind", [1, 2, 4, 5])
def test_dump_and_restore_make_no_object_per_member(client: EngineClient, kind: int) -> None:
    data = payload(plain(kind, [b"%d" % number for number in range(20_000)]))
    tracemalloc.start()
    try:
        # FREQ selects the Python command.
        assert client.run("RESTORE", "k", 0, data, "REPLACE", "FREQ", 1) == b"+OK\r\n"
        assert client.run("DUMP", "k") == bulk(data)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 6 * len(data)


def test_restore_serves_a_blocked_client() -> None:
    client = EngineClient()
    client.server.waiting = WaitQueues(client.server, Clock())
    assert not client.run("BLPOP", "k", 0)
    client.connect()
    client.run("RESTORE", "k", 0, payload(plain(1, [b"a", b"b"])))
    assert client.run("LLEN", "k") == b":1\r\n"


def file_entries(body: bytes, step: int) -> list[rdb_file.Entry]:
    file = io.BytesIO(rdb_file.RDB_HEADER + body + b"\xff" + bytes(8))
    return list(rdb_file.RdbReader(lambda _: file.read(step), "f").entries(now_ms=0))


def keys_in(body: bytes, step: int = 1 << 20) -> list[tuple[bytes, int, bytes]] | str:
    """Return the name, deadline and dump of each collection in a file, whichever way it was read, or the error."""
    try:
        entries = file_entries(body, step)
    except TransferError as error:
        return str(error)
    keys = []
    for entry in entries:
        if isinstance(entry, rdb_file.Key) and entry.value[0]:
            keys.append((entry.name, entry.deadline, entry.dump()))
        elif isinstance(entry, rdb_file.KeyCommands):
            for name, key, deadline, *rest in CommandParser().parse(entry.commands):
                if name == b"RESTORE":
                    assert rest[1:] == ([b"REPLACE", b"ABSTTL"] if int(deadline) else [b"REPLACE"])
                    keys.append((key, int(deadline), rest[0]))
    return keys


def body_of(values: dict[str, bytes]) -> bytes:
    return b"".join(rdb.file_entry(name.encode(), len(name) % 2 * 5000, [value[:1], value[1:]]) for name, value in values.items())


def test_core_converts_all_small_collections_of_a_file() -> None:
    (batch,) = file_entries(body_of(SMALL), 1 << 20)
    assert isinstance(batch, rdb_file.KeyCommands)
    assert batch.count == len(SMALL)


@pytest.mark.parametrize("step", [7, 1000, 1 << 20])
def test_collections_of_a_file_do_not_depend_on_how_it_arrives(step: int) -> None:
    expected = [(name.encode(), len(name) % 2 * 5000, payload(value)) for name, value in VALUES.items() if value[0]]
    assert keys_in(body_of(VALUES), step) == expected


@pytest.mark.parametrize("name", ["list", "hash", "sorted set", "intset h", "list in listpacks"])
def test_damaged_file_gives_the_same_keys_or_error(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    bodies = list(damaged(body_of({"k": SMALL[name]})))
    found = list(map(keys_in, bodies))
    monkeypatch.setattr(rdb_file, "rdb_commands", lambda _data, position, *_: (b"", position, 0, 0))
    monkeypatch.setattr(rdb_file, "rdb_skip_elements", lambda _data, position, *_: (position, 0))
    assert found == list(map(keys_in, bodies))

"""DUMP and RESTORE between HyperCache and redis-server, in both directions."""

import struct
from itertools import chain
from typing import TYPE_CHECKING

import pytest

from hypercache.core import dumps
from hypercache.core.dumps import crc64
from hypercache.store.eviction import LeastFrequentlyUsed
from hypercache.values.listpack import listpack, read_listpack
from hypercache.values.rdb import encode_string, is_valid_dump, restore, with_footer
from tests.resp.commands.types.test_strings_against_redis import Pair

if TYPE_CHECKING:
    from collections.abc import Iterator

LONG = "x" * 5000
NUMBERS = ["0", "127", "128", "-1", "-4096", "4095", "-4097", "40000", "-9000000", "2147483648", "9223372036854775807"]
TEXTS = ["", "a", "b" * 63, "c" * 64, "d" * 4095, "e" * 4096, "01", "1.5", *NUMBERS]
VALUES: dict[str, list[list[str]]] = {
    "number": [["set", "K", "12345"]],
    "small number": [["set", "K", "-7"]],
    "text": [["set", "K", "hello"]],
    "compressed": [["set", "K", LONG + "abc" * 500]],
    "empty": [["set", "K", ""]],
    "small hash": [["hset", "K", *[part for text in TEXTS[:3] + NUMBERS for part in (text, text)]]],
    "large hash": [["hset", "K", *[part for text in TEXTS for part in (text, text)]]],
    "list": [["rpush", "K", *TEXTS]],
    "long list": [["rpush", "K", *map(str, range(5000))]],
    "integers": [["sadd", "K", *NUMBERS]],
    "small integers": [["sadd", "K", "1", "2", "300"]],
    "set": [["sadd", "K", *TEXTS]],
    "small sorted set": [["zadd", "K", "1", "a", "-2.5", "b", "inf", "c", "3", "4"]],
    "large sorted set": [["zadd", "K", *[part for place, text in enumerate(TEXTS) for part in (f"{place}.1", text)]]],
    "stream": [["xadd", "K", f"{number}-1", "field", str(number), "other", LONG[:number]] for number in range(1, 250)]
    + [["xadd", "K", "999-0", "different", "1"], ["xdel", "K", "7-1", "8-1"], ["xtrim", "K", "maxlen", "200"]],
    "group": [
        ["xadd", "K", "1-1", "a", "b"],
        ["xadd", "K", "2-1", "a", "b"],
        ["xgroup", "create", "K", "g", "0"],
        ["xreadgroup", "group", "g", "alice", "count", "1", "streams", "K", ">"],
        ["xgroup", "createconsumer", "K", "g", "bob"],
    ],
}
READS = (
    ["get", "K"],
    ["hgetall", "K"],
    ["lrange", "K", "0", "-1"],
    ["sort", "K", "alpha"],
    ["zrange", "K", "0", "-1", "withscores"],
    ["xrange", "K", "-", "+"],
    ["xinfo", "groups", "K"],
    ["xpending", "K", "g"],
    ["type", "K"],
)


@pytest.fixture
def pair(redis_port: int) -> Iterator[Pair]:
    pair = Pair(redis_port, 2)
    pair.clear()
    yield pair
    pair.clear()
    pair.redis.close()


def content(reply: bytes) -> bytes:
    return reply[reply.index(b"\n") + 1 : -2]


def shown(pair: Pair) -> list[tuple[list[bytes], list[bytes]]]:
    return [(sorted(expected.split(b"\r\n")), sorted(got.split(b"\r\n"))) for expected, got in (pair.both(*read) for read in READS)]


@pytest.mark.parametrize("name", VALUES)
def test_a_value_moves_both_ways(pair: Pair, name: str) -> None:
    for args in VALUES[name]:
        pair.both(*args)
    theirs, ours = pair.redis.run("dump", "K"), pair.ours.run("dump", "K")
    assert pair.redis.run("restore", "K", 0, content(ours), "replace") == b"+OK\r\n"
    assert pair.ours.run("restore", "K", 0, content(theirs), "replace") == b"+OK\r\n"
    for expected, got in shown(pair):
        assert expected == got


def test_a_damaged_dump_is_refused(pair: Pair) -> None:
    pair.both("rpush", "K", "a", "b")
    dumped = content(pair.ours.run("dump", "K"))
    for damaged in (b"", b"x", dumped[:-1], dumped[:3] + b"?" + dumped[4:], dumped[:-10] + b"\xff\xff" + dumped[-8:]):
        expected, got = pair.both("restore", "L", 0, damaged)
        assert expected == got
        assert got.startswith(b"-ERR")
    bad = b"\x2a\x01a" + dumped[-10:-8]
    assert pair.ours.run("restore", "L", 0, bad + crc64(bad).to_bytes(8, "little")) == b"-ERR Bad data format\r\n"


def part(text: bytes) -> bytes:
    return bytes((len(text),)) + text


def integers(*numbers: int) -> bytes:
    return part(struct.pack(f"<II{len(numbers)}h", 2, len(numbers), *numbers))


def ziplist(*texts: bytes) -> bytes:
    before = chain((0,), (len(text) + 2 for text in texts))
    entries = [bytes((length, len(text))) + text for length, text in zip(before, texts, strict=False)]
    body = b"".join(entries)
    return part(struct.pack("<IIH", len(body) + 11, 10 + len(body) - len(entries[-1]), len(texts)) + body + b"\xff")


def miscounted(elements: list[bytes | int]) -> bytes:
    packed = listpack(elements)
    return part(packed[:4] + b"\x09\x00" + packed[6:])


def group(name: bytes, pending: int = 0, *consumers: tuple[bytes, int]) -> bytes:
    """Encode a consumer group with `pending` copies of one pending entry; each consumer is (name, copies held)."""
    entry, seen = struct.pack(">QQ", 1, 1), bytes(8)
    held = b"".join(part(each) + seen + bytes((count,)) + entry * count for each, count in consumers)
    return part(name) + b"\x01\x01\x01" + bytes((pending,)) + (entry + seen + b"\x01") * pending + bytes((len(consumers),)) + held


def stream(*groups: bytes) -> bytes:
    entries = listpack([1, 0, 1, b"f", 0, 2, 0, 0, b"v", 4])
    node = b"\x01" + part(struct.pack(">QQ", 1, 1)) + part(entries)
    return b"\x13" + node + b"\x01\x01\x01\x01\x01\x00\x00\x01" + bytes((len(groups),)) + b"".join(groups)


SCORES = struct.pack("<d", 1), struct.pack("<d", 2)
TWICE: dict[str, tuple[bytes, bytes]] = {
    "set": (b"\x02\x02\x01a\x01b", b"\x02\x02\x01a\x01a"),
    "set of integers": (b"\x02\x02\x012\x011", b"\x02\x02\x011\x011"),
    "intset": (b"\x0b" + integers(1, 2), b"\x0b" + integers(1, 1)),
    "intset out of order": (b"\x0b" + integers(-3, 2), b"\x0b" + integers(2, -3)),
    "hash": (b"\x04\x02\x01a\x01b\x01b\x01b", b"\x04\x02\x01a\x01b\x01a\x01c"),
    "zipmap": (b"\x09" + part(b"\x02\x01a\x01\x00x\x01b\x01\x00x\xff"), b"\x09" + part(b"\x02\x01a\x01\x00x\x01a\x01\x00x\xff")),
    "zipmap of another length": (b"\x09" + part(b"\x01\x01a\x01\x00x\xff"), b"\x09" + part(b"\x02\x01a\x01\x00x\xff")),
    "hash in a ziplist": (b"\x0d" + ziplist(b"a", b"x", b"b", b"x"), b"\x0d" + ziplist(b"a", b"x", b"a", b"y")),
    "hash in a listpack": (b"\x10" + part(listpack([b"a", 1, b"b", 1])), b"\x10" + part(listpack([5, 1, b"5", 2]))),
    "hash in a listpack of another length": (b"\x10" + part(listpack([b"a", 1])), b"\x10" + miscounted([b"a", 1])),
    "sorted set of old": (b"\x03\x02\x01a\x012\x01b\x011", b"\x03\x02\x01a\x011\x01a\x012"),
    "sorted set": (b"\x05\x02\x01a%s\x01b%s" % SCORES[::-1], b"\x05\x02\x01a%s\x01a%s" % SCORES),
    "sorted set in a ziplist": (b"\x0c" + ziplist(b"b", b"2", b"a", b"1"), b"\x0c" + ziplist(b"a", b"1", b"a", b"2")),
    "sorted set in a listpack": (b"\x11" + part(listpack([b"b", 2, b"a", 1])), b"\x11" + part(listpack([b"a", 1, b"a", 2]))),
    "list in unknown parts": (b"\x12\x01\x02" + part(listpack([b"a"])), b"\x12\x01\x03" + part(listpack([b"a"]))),
    "groups": (stream(group(b"a"), group(b"b")), stream(group(b"a"), group(b"a"))),
    "consumers": (stream(group(b"a", 0, (b"x", 0), (b"y", 0))), stream(group(b"a", 0, (b"x", 0), (b"x", 0)))),
    "pending": (stream(group(b"a", 1, (b"x", 1))), stream(group(b"a", 2, (b"x", 1)))),
    "pending at nobody": (stream(group(b"a", 1, (b"x", 1))), stream(group(b"a", 1, (b"x", 0)))),
}
"""Per encoding: a valid payload, and one with a duplicate, misordered or missing element."""


@pytest.mark.parametrize("name", TWICE)
def test_dump_with_duplicate_or_misordered_elements_is_refused(pair: Pair, name: str) -> None:
    # Without this, Redis accepts some of them and creates hashes with duplicate fields.
    pair.redis.run("config", "set", "sanitize-dump-payload", "yes")
    try:
        for body, reply in zip(TWICE[name], (b"+OK\r\n", b"-ERR Bad data format\r\n"), strict=True):
            data = body + b"\x0a\x00"
            assert pair.both("restore", "K", 0, data + crc64(data).to_bytes(8, "little"), "replace") == (reply, reply)
        for expected, got in shown(pair):
            assert expected == got
    finally:
        pair.redis.run("config", "set", "sanitize-dump-payload", "no")


def test_invalid_dumps_that_cannot_be_sent_to_redis_are_refused(pair: Pair) -> None:
    # A set in the listpack encoding of later releases, and a payload that causes a double free in redis-server 7.0.
    packed = b"\x14" + part(listpack([b"a", 1])), b"\x14" + part(listpack([b"1", 1]))
    pending = stream(group(b"a", 1, (b"x", 1))), stream(group(b"a", 1, (b"x", 2)))
    for sound, broken in (packed, pending):
        for body, reply in ((sound, b"+OK\r\n"), (broken, b"-ERR Bad data format\r\n")):
            data = body + b"\x0b\x00"
            assert pair.ours.run("restore", "K", 0, data + crc64(data).to_bytes(8, "little"), "replace") == reply


@pytest.mark.parametrize(
    "args",
    [
        "0",
        "-1",
        "x",
        "100000",
        "0 replace",
        "0 bad",
        "0 idletime 5",
        "0 idletime -1",
        "0 freq 256",
        "0 freq 1 idletime 1",
        "5 absttl",
    ],
)
def test_restore_options_match_redis(pair: Pair, args: str) -> None:
    pair.both("set", "K", "v")
    lifetime, *options = args.split()
    dumped = content(pair.redis.run("dump", "K"))
    for key in ("K", "L"):
        expected, got = pair.both("restore", key, lifetime, dumped, *options)
        assert expected == got
    assert pair.both("get", "L")[0] == pair.both("get", "L")[1]


def test_restore_sets_idletime_and_freq(pair: Pair) -> None:
    pair.both("set", "K", "v")
    dumped = content(pair.redis.run("dump", "K"))
    pair.both("restore", "L", 0, dumped, "IDLETIME", 1000)
    assert pair.both("object", "idletime", "L") == (b":1000\r\n", b":1000\r\n")
    pair.redis.run("config", "set", "maxmemory-policy", "allkeys-lfu")
    pair.ours.keyspace.policy = LeastFrequentlyUsed("lfu")
    try:
        pair.both("restore", "M", 0, dumped, "FREQ", 100)
        assert pair.both("object", "freq", "M") == (b":100\r\n", b":100\r\n")
    finally:
        pair.redis.run("config", "set", "maxmemory-policy", "noeviction")


def test_the_checksum_is_crc64_jones() -> None:
    data, expected = bytes(number * 7 & 255 for number in range(1000)), 0
    for size, byte in enumerate(data):
        assert crc64(data[:size]) == expected
        expected ^= byte
        for _ in range(8):
            expected = expected >> 1 ^ 0x95AC9329AC4BC9B5 * (expected & 1)
    assert crc64(b"123456789") == 0xE9C6D914C4B8D9CA


OLD = {
    "zipmap": "09 11 02 04 6e 61 6d 65 03 00 62 6f 62 01 61 01 00 31 ff",
    "ziplist": "0a 12 12 00 00 00 0e 00 00 00 02 00 00 01 61 03 c0 39 30 ff",
}
"""Encodings that Redis has not written since 2.6 and 3.0."""


@pytest.mark.parametrize("name", OLD)
def test_legacy_encodings_are_restored(name: str) -> None:
    data = bytes.fromhex(OLD[name]) + b"\x06\x00"
    dumped = data + crc64(data).to_bytes(8, "little")
    assert is_valid_dump(dumped, crc64)
    value = restore(dumped)
    assert (dict(value) if name == "zipmap" else list(value)) == (
        {b"name": b"bob", b"a": b"1"} if name == "zipmap" else [b"a", b"12345"]
    )


def test_listpack_encodes_strings_of_any_size() -> None:
    """Some sizes put a percent sign into the entry's header or backlen, which are cached as a format."""
    elements = [b"%" * size for size in (*range(300), 4095, 4096, 0x2525)]
    assert read_listpack(listpack(elements)) == elements


@pytest.mark.parametrize("backlen", [b"\x7f\xff", b"\0\xff\xff"])
def test_listpack_entry_of_16383_bytes_is_restored_with_either_backlen(backlen: bytes) -> None:
    elements = [b"x" * 16378, b"y"]
    rest = listpack(elements)[4:].replace(b"x\x7f\xff", b"x" + backlen)
    value = b"\x12\1\2" + encode_string((len(rest) + 4).to_bytes(4, "little") + rest)
    assert list(dumps.restore(with_footer([value], crc64))) == elements

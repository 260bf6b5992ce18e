"""HSCAN, SSCAN and ZSCAN ignore COUNT only where Redis has a compact encoding."""

import random

import pytest

from hypercache.resp.reply_scanner import elements, text_of
from tests.resp.exchange import EngineClient

KINDS = pytest.mark.parametrize("kind", "hsz")


def add(client: EngineClient, kind: str, member: bytes, score: int = 0) -> None:
    client.run(*{"h": ("hset", "k", member, "v"), "s": ("sadd", "k", member), "z": ("zadd", "k", score, member)}[kind])


def page(client: EngineClient, kind: str, cursor: int, *options: str | int) -> tuple[int, list[bytes]]:
    following, found = elements(client.run(f"{kind}scan", "k", cursor, *options))
    return int(text_of(following)), [text_of(each) for each in elements(found)][:: 1 if kind == "s" else 2]


def page_sizes(client: EngineClient, kind: str, *options: str | int) -> list[int]:
    cursor, sizes = 0, []
    while cursor or not sizes:
        cursor, found = page(client, kind, cursor, *options)
        assert cursor < 1 << 31
        sizes.append(len(found))
    return sizes


@KINDS
@pytest.mark.parametrize(
    ("count", "longest", "sizes"), [(25, 64, [25]), (25, 65, [10, 10, 5]), (25, 9000, [10, 10, 5]), (10, 65, [10])]
)
def test_a_long_member_makes_count_apply(kind: str, count: int, longest: int, sizes: list[int]) -> None:
    client = EngineClient()
    for number in range(count):
        add(client, kind, b"%d" % number if number else b"m" * longest)
    assert page_sizes(client, kind) == page_sizes(client, kind, "count", 10) == sizes


@pytest.mark.parametrize("size", [65, 100_000])
@pytest.mark.parametrize("has_ttl", [False, True])
def test_a_long_value_makes_count_apply(size: int, has_ttl: bool) -> None:
    client = EngineClient()
    for number in range(30):
        client.run("hset", "k", number, "v" * size)
    if has_ttl:
        client.run("hexpire", "k", 99, "fields", 1, 0)
    assert page_sizes(client, "h", "count", 10) == [10, 10, 10]


@KINDS
def test_the_limits_of_the_encodings_decide(kind: str) -> None:
    client = EngineClient()
    for number in range(20):
        add(client, kind, b"m%d" % number)
    setattr(client.server.packing, f"{ {'h': 'hash', 's': 'set', 'z': 'zset'}[kind] }_max_listpack_entries", 19)
    assert page_sizes(client, kind) == [10, 10]


@KINDS
@pytest.mark.parametrize(("size", "change"), [(40, 0), (120, 9), (135, -3), (200, -4), (100, 150)])
def test_a_scan_misses_no_member_while_the_collection_changes(kind: str, size: int, change: int) -> None:
    rng, client = random.Random(size), EngineClient()
    members = [b"m" * 65, *(b"m%d" % number for number in range(size))]
    for member in members:
        add(client, kind, member, rng.randrange(999))
    lasting, seen, cursor = set(members), set(), 0
    for step in range(200):
        cursor, found = page(client, kind, cursor, "count", 5 if change < 99 or step < 9 else 500)
        seen.update(found)
        if not cursor:
            break
        for number in range(max(change, 1)):
            members.append(b"n%d-%d" % (step, number))
            add(client, kind, members[-1], rng.randrange(999))
        for _ in range(max(-change, 0) + 1 if len(members) > 20 else 0):
            lasting.discard(gone := members.pop(rng.randrange(1, len(members))))
            client.run({"h": "hdel", "s": "srem", "z": "zrem"}[kind], "k", gone)
        add(client, kind, rng.choice(members), rng.randrange(999))
    assert (cursor, lasting - seen) == (0, set())

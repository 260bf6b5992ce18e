"""MEMORY USAGE is within 25 % of what a key has allocated, for every type and encoding."""

import gc
import tracemalloc
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.store.defragmenter import slab_usage
from tests.filters import clients as filters
from tests.isolation import check_in_new_process
from tests.json_documents import clients as documents
from tests.resp.exchange import EngineClient

if TYPE_CHECKING:
    from collections.abc import Iterable


TABLE = documents.TABLE.extended(filters.COMMANDS)
KEYS_COUNT = 20


def names(count: int) -> list[str]:
    return [f"name:{number:05}" for number in range(count)]


def pairs(count: int) -> list[str]:
    return [text for name in names(count) for text in (name, name.upper())]


def scored(count: int) -> list[Any]:
    return [each for number, name in enumerate(names(count)) for each in (number * 7919 % 1000, name)]


def expiring(count: int, expiring_count: int) -> list[tuple[Any, ...]]:
    return [("HSET", "K", *pairs(count)), ("HEXPIRE", "K", 1000, "FIELDS", expiring_count, *names(expiring_count))]


def entries(count: int, *row: str) -> list[tuple[Any, ...]]:
    return [("XADD", "K", f"{1_800_000_000_000 + number}-0", *row) for number in range(count)]


GROUP = ("XGROUP", "CREATE", "K", "g", "0", "MKSTREAM")
CASES: dict[str, list[tuple[Any, ...]]] = {
    "short string": [("SET", "K", "v", "EX", 100)],
    "long string": [("SET", "K", "v" * 300_000)],
    "tags": [("SET", "K", "v", "TAGS", 2, "all", "K")],
    "small hash": [("HSET", "K", *pairs(5))],
    "large hash": [("HSET", "K", *pairs(300))],
    "hash with a long value": [("HSET", "K", "f", "v" * 5000)],
    "small hash with TTLs": expiring(2, 1),
    "large hash with TTLs": expiring(300, 300),
    "large hash with one TTL": expiring(300, 1),
    "scanned hash with one TTL": [*expiring(300, 1), ("HSCAN", "K", 0)],
    "small set": [("SADD", "K", *names(5))],
    "integer set": [("SADD", "K", *range(100))],
    "large set": [("SADD", "K", *names(300))],
    "small list": [("RPUSH", "K", *names(5))],
    "large list": [("RPUSH", "K", *names(1000))],
    "small sorted set": [("ZADD", "K", *scored(5))],
    "large sorted set": [("ZADD", "K", *scored(1000))],
    "thinned sorted set": [("ZADD", "K", *scored(1000)), ("ZREM", "K", *names(700))],
    "HyperLogLog": [("PFADD", "K", *names(50))],
    "empty stream": [GROUP],
    "short stream": entries(1, "field", "value"),
    "stream": entries(150, "field", "value"),
    "stream of single bytes": entries(150, "a", "1", "b", "2"),
    "pending entries": [*entries(150, "field", "value"), GROUP, ("XREADGROUP", "GROUP", "g", "c", "STREAMS", "K", ">")],
    "consumers": [GROUP, *[("XGROUP", "CREATECONSUMER", "K", "g", name) for name in names(20)]],
    "JSON": [("JSON.SET", "K", "$", '{"name":"value"}')],
    "Bloom filter": [("BF.ADD", "K", "a")],
}


def allocated_bytes() -> int:
    """Return the memory of the core's blocks and of the traced Python objects, which are rounded up to 16 bytes."""
    gc.collect()
    return slab_usage().allocated + sum((trace.size + 15) & ~15 for trace in tracemalloc.take_snapshot().traces)


def reported_and_allocated_bytes(case: str) -> tuple[int, float]:
    """Write many keys, and return the MEMORY USAGE of one and the memory that each has allocated."""
    client = EngineClient(table=TABLE)

    def write(numbers: Iterable[int]) -> None:
        for number in numbers:
            for words in CASES[case]:
                assert not client.run(*[f"{{one slot}}{number:03}" if word == "K" else word for word in words]).startswith(b"-")

    client.server.monitor.slow.threshold = -1
    count = KEYS_COUNT if sum(map(len, CASES[case])) > 100 or case == "long string" else 20 * KEYS_COUNT
    write(range(3))
    tracemalloc.start()
    try:
        before = allocated_bytes()
        write(range(3, 3 + count))
        each = (allocated_bytes() - before) / count
    finally:
        tracemalloc.stop()
    return int(client.run("MEMORY", "USAGE", "{one slot}005")[1:]), each


def check_cases() -> None:
    for case in CASES:
        reported, allocated = reported_and_allocated_bytes(case)
        assert reported == pytest.approx(allocated, rel=0.25), (case, reported, allocated)


@pytest.mark.slow
def test_memory_usage_is_close_to_the_allocated_memory() -> None:
    check_in_new_process(check_cases)

"""Redis as people run it: with a bound for what it takes at once, and as a cache that drops what is old."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

import pytest
import redis

from hypercache.storage_tier import StoredRecord
from hypercache.storage_tier.backends.redis_backend import RedisEngine
from tests.conftest import free_port
from tests.storage_tier.servers import redis_server

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

MIB = 1 << 20


@pytest.fixture
def small_url(tmp_path: Path) -> Iterator[str]:
    """Return the URL of a server that takes 1 MiB at once, the least that can be set."""
    server = redis_server("redis-server", free_port(), tmp_path, "--proto-max-bulk-len", "1mb")
    yield f"redis://127.0.0.1:{server.port}"
    server.stop()


@contextlib.contextmanager
def engine_at(url: str) -> Iterator[RedisEngine]:
    engine = RedisEngine(url, timeout_seconds=20.0, retention_ms=1000)
    engine.open()
    try:
        yield engine
    finally:
        engine.close()


def record(key: bytes, value: bytes | None = b"v", stamp: int = 5) -> StoredRecord:
    return StoredRecord("s", key, value, 0, stamp)


def test_values_longer_than_the_server_takes_at_once_fit_and_leave_nothing_behind(small_url: str) -> None:
    with engine_at(small_url) as engine, redis.Redis.from_url(small_url) as client:
        records = [record(b"%d" % number, bytes(size)) for number, size in enumerate((MIB - 1, MIB, MIB + 1, 9 * MIB))]
        engine.write(records)
        keys = [each.key for each in records]
        assert engine.read("s", keys) == records
        # Parts whose writer has died go by themselves.
        assert client.keys("hcu*") == []
        assert len(client.keys("hcp:*")) == 4
        engine.write(
            [record(b"0", b"short", 6), record(b"1", None, 6), record(b"2", bytes(2 * MIB), 6), record(b"3", bytes(MIB), 4)]
        )
        assert engine.read("s", keys) == [
            record(b"0", b"short", 6),
            record(b"1", None, 6),
            record(b"2", bytes(2 * MIB), 6),
            records[3],
        ]
        assert len(client.keys("hcp:*")) == 2
        engine.set_floor("s", 9)
        while engine.collect(0, 100):
            pass
        assert client.keys("hc[pu]*") == []


@pytest.mark.parametrize(
    ("policy", "memory", "warns"), [("allkeys-lru", "50mb", True), ("noeviction", "50mb", False), ("volatile-ttl", "0", False)]
)
def test_a_server_that_drops_what_is_old_is_warned_of(small_url: str, policy: str, memory: str, *, warns: bool) -> None:
    with engine_at(small_url) as engine, redis.Redis.from_url(small_url) as client:
        client.config_set("maxmemory", memory)
        client.config_set("maxmemory-policy", policy)
        warning = str(engine.health().get("warning", ""))
        assert (f"maxmemory-policy is {policy}" in warning and "CONFIG SET maxmemory-policy noeviction" in warning) == warns
        assert bool(warning) == warns


def test_a_cluster_is_looked_at_on_every_server(redis_cluster_url: str) -> None:
    with engine_at(redis_cluster_url) as engine:
        assert "warning" not in engine.health()
        last = engine._client.get_primaries()[-1]
        try:
            engine._client.config_set("maxmemory", "50mb", target_nodes=last)
            engine._client.config_set("maxmemory-policy", "allkeys-lfu", target_nodes=last)
            assert "allkeys-lfu" in str(engine.health()["warning"])
        finally:
            engine._client.config_set("maxmemory", "0", target_nodes=last)


def test_a_connection_that_was_lost_is_made_anew_without_a_failure(small_url: str) -> None:
    with engine_at(small_url) as engine, redis.Redis.from_url(small_url) as client:
        engine.write([record(b"k")])
        # As a restart does.
        client.client_kill_filter(skipme=True, _type="normal")
        engine.write([record(b"k", b"again", 6)])
        client.client_kill_filter(skipme=True, _type="normal")
        assert engine.read("s", [b"k"]) == [record(b"k", b"again", 6)]

"""Redis backend with a bulk length limit, eviction policies and lost connections."""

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
    """Return the URL of a server with the minimum `proto-max-bulk-len`, 1 MiB."""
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


def test_values_above_the_bulk_limit_are_chunked_and_cleaned_up(small_url: str) -> None:
    with engine_at(small_url) as engine, redis.Redis.from_url(small_url) as client:
        records = [record(b"%d" % number, bytes(size)) for number, size in enumerate((MIB - 1, MIB, MIB + 1, 9 * MIB))]
        engine.write(records)
        keys = [each.key for each in records]
        assert engine.read("s", keys) == records
        # No upload chunks remain. Those of a crashed writer expire by themselves.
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
def test_evicting_server_causes_a_warning(small_url: str, policy: str, memory: str, *, warns: bool) -> None:
    with engine_at(small_url) as engine, redis.Redis.from_url(small_url) as client:
        client.config_set("maxmemory", memory)
        client.config_set("maxmemory-policy", policy)
        warning = str(engine.health().get("warning", ""))
        assert (f"maxmemory-policy is {policy}" in warning and "CONFIG SET maxmemory-policy noeviction" in warning) == warns
        assert bool(warning) == warns


@pytest.mark.medium
def test_health_checks_every_cluster_primary(redis_cluster_url: str) -> None:
    with engine_at(redis_cluster_url) as engine:
        assert "warning" not in engine.health()
        last = engine._client.get_primaries()[-1]
        try:
            engine._client.config_set("maxmemory", "50mb", target_nodes=last)
            engine._client.config_set("maxmemory-policy", "allkeys-lfu", target_nodes=last)
            assert "allkeys-lfu" in str(engine.health()["warning"])
        finally:
            engine._client.config_set("maxmemory", "0", target_nodes=last)


def test_lost_connection_reconnects_without_an_error(small_url: str) -> None:
    with engine_at(small_url) as engine, redis.Redis.from_url(small_url) as client:
        engine.write([record(b"k")])
        # Drop the connections, as a restart would.
        client.client_kill_filter(skipme=True, _type="normal")
        engine.write([record(b"k", b"again", 6)])
        client.client_kill_filter(skipme=True, _type="normal")
        assert engine.read("s", [b"k"]) == [record(b"k", b"again", 6)]

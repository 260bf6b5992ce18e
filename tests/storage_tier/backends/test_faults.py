"""Backends under server crashes, full disks and killed processes."""

import signal
import subprocess
import sys
import time
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import reactor

from hypercache.config import load_settings
from hypercache.errors import BackendRefusedError, BackendUnavailableError
from hypercache.storage_tier import StoredRecord
from hypercache.storage_tier.backends.lmdb_backend import LMDBEngine
from hypercache.storage_tier.backends.registry import backend_named
from hypercache.storage_tier.backends.threaded import ThreadedBackend
from tests.conftest import free_port
from tests.storage_tier.backends.test_contract import backend_at
from tests.storage_tier.servers import Postgres, redis_server

if TYPE_CHECKING:
    from pathlib import Path

VALUE = b"v" * 1000

WRITER = """
import sys
from pathlib import Path
from hypercache.storage_tier import StoredRecord
from hypercache.storage_tier.backends.lmdb_backend import LMDBEngine
engine = LMDBEngine(Path(sys.argv[1]), map_bytes=1 << 16)
engine.open()
number = 0
while True:
    engine.write([StoredRecord("s", b"%d" % at, b"v" * 100, 0, at + 1) for at in range(number, number + 10)])
    number += 10
    print(number, flush=True)
"""


async def dies_and_returns(backend: Any, server: Any) -> None:
    record = StoredRecord("s", b"k", b"v", 0, 5 << 80)
    await backend.open()
    await backend.write([record])
    server.kill()
    with pytest.raises(BackendUnavailableError):
        await backend.write([record])
    with pytest.raises(BackendUnavailableError):
        await backend.read("s", [b"k"])
    with pytest.raises(BackendUnavailableError):
        await backend.health()
    server.start()
    deadline = time.monotonic() + 30
    while True:
        # The server accepts connections before it is ready.
        try:
            await backend.write([StoredRecord("s", b"k2", b"v", 0, 5 << 80)])
            break
        except BackendUnavailableError:
            assert time.monotonic() < deadline
    assert (await backend.read("s", [b"k2"]))[0] is not None
    await backend.close()


@pytest.mark.trial
@pytest_twisted.ensureDeferred
async def test_redis_backend_recovers_after_a_server_crash(tmp_path: Path) -> None:
    server = redis_server("redis-server", free_port(), tmp_path, "--appendonly", "yes", "--appendfsync", "always")
    backend = backend_at("backend=redis", f"url=redis://127.0.0.1:{server.port}", "timeout=2")
    try:
        await dies_and_returns(backend, server)
    finally:
        server.stop()


@pytest.mark.trial
@pytest_twisted.ensureDeferred
async def test_postgres_backend_recovers_after_a_server_crash() -> None:
    server = Postgres()
    backend = backend_at("backend=postgres", f"url={server.url}", "timeout=2")
    try:
        await dies_and_returns(backend, server)
    finally:
        server.stop()


@pytest_twisted.ensureDeferred
async def test_foreign_value_in_redis_is_a_permanent_error(redis_url: str) -> None:
    import redis

    backend = backend_at("backend=redis", f"url={redis_url}")
    await backend.open()
    await backend.write([StoredRecord("foreign", b"k", b"v", 0, 1)])
    with redis.Redis.from_url(redis_url) as client:
        (name,) = client.keys("hc:*foreign:k")
        client.set(name, "short")
        with pytest.raises(BackendRefusedError):
            await backend.read("foreign", [b"k"])
        client.delete(name)
        client.rpush(name, "a list")
        with pytest.raises(BackendRefusedError):
            await backend.write([StoredRecord("foreign", b"k", b"v", 0, 2)])
    await backend.close()


@pytest_twisted.ensureDeferred
async def test_redis_expires_a_record_after_its_deadline_plus_the_tombstone_ttl(redis_url: str) -> None:
    import redis

    backend = backend_named(
        load_settings("", ["storage.backend=redis", f"storage.url={redis_url}", "replication.tombstone_ttl=100"]), {}, reactor
    )
    await backend.open()
    now_ms = int(time.time() * 1000)
    await backend.write(
        [
            StoredRecord("ttl", b"expires", b"v", now_ms + 50_000, now_ms << 80),
            StoredRecord("ttl", b"stays", b"v", 0, now_ms << 80),
            StoredRecord("ttl", b"deleted", None, 0, now_ms << 80),
        ]
    )
    with redis.Redis.from_url(redis_url) as client:
        lives = {name.rpartition(b":")[2]: client.pttl(name) for name in client.keys("hc:*:ttl:*")}
    assert 145_000 < lives.pop(b"expires") <= 150_000
    assert lives == {b"stays": -1, b"deleted": -1}
    await backend.close()


@pytest_twisted.ensureDeferred
async def test_lmdb_map_grows_up_to_its_limit(tmp_path: Path) -> None:
    backend = ThreadedBackend(LMDBEngine(tmp_path, map_bytes=1 << 16, map_max_bytes=1 << 21), reactor)
    await backend.open()
    kept = 0
    with pytest.raises(BackendUnavailableError, match="limit"):
        for kept in range(0, 10_000, 100):
            await backend.write([StoredRecord("s", b"%d" % number, VALUE, 0, 1) for number in range(kept, kept + 100)])
    assert kept > 600
    found = await backend.read("s", [b"%d" % number for number in range(kept + 100)])
    assert all(record is not None and record.value == VALUE for record in found[:kept])
    assert found[kept:] == [None] * 100
    assert (await backend.health())["map_bytes"] == 1 << 21
    # Deleting records frees space.
    await backend.set_floor("s", 1)
    while await backend.collect(0, 100):
        pass
    await backend.write([StoredRecord("s", b"again", VALUE, 0, 2)])
    await backend.close()


@pytest.mark.trial
def test_lmdb_keeps_all_that_it_acknowledged_when_its_process_is_killed(tmp_path: Path) -> None:
    with subprocess.Popen([sys.executable, "-c", WRITER, str(tmp_path / "kept")], stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        acknowledged = 0
        while acknowledged < 500:
            acknowledged = int(process.stdout.readline())
        process.send_signal(signal.SIGKILL)
        # The last line may be torn, and is then a smaller number.
        acknowledged = max([acknowledged, *map(int, process.stdout.read().split())])
    engine = LMDBEngine(tmp_path / "kept")
    engine.open()
    found = engine.read("s", [b"%d" % number for number in range(acknowledged)])
    assert all(record is not None and record.value == b"v" * 100 for record in found)
    engine.close()


@pytest.mark.trial
def test_lmdb_opens_in_milliseconds_at_any_size(tmp_path: Path) -> None:
    engine = LMDBEngine(tmp_path)
    engine.open()
    for start in range(0, 100_000, 10_000):
        engine.write([StoredRecord("s", b"%d" % number, b"v" * 100, 0, 1) for number in range(start, start + 10_000)])
    engine.close()
    shortest = float("inf")
    for _ in range(5):
        begin = time.perf_counter()
        engine.open()
        shortest = min(shortest, time.perf_counter() - begin)
        engine.close()
    assert shortest < 0.02

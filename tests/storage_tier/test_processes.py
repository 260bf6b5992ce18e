"""Cache nodes and storage nodes as real processes, over each backend."""

import contextlib
from http.client import HTTPConnection
from typing import TYPE_CHECKING

import pytest

from tests.conftest import PATIENCE_SECONDS, free_port, wait_until
from tests.harness.processes import ProcessCluster
from tests.storage_tier.servers import redis_server
from tests.storage_tier.tiers import StorageProcess, client_of, forget, is_brought, reads, restarted

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    import redis

pytestmark = pytest.mark.process
KINDS = ("lmdb", "redis", "postgres")
COUNT = 500


@pytest.fixture
def tier(tmp_path: Path) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path, "persistence.mode=storage") as cluster:
        yield cluster


@pytest.fixture(params=KINDS)
def backend(request: pytest.FixtureRequest) -> tuple[str, ...]:
    if request.param == "lmdb":
        return ()
    url = request.getfixturevalue(f"{request.param}_url")
    return (f"storage.backend={request.param}", f"storage.url={url}")


def written(client: redis.Redis, prefix: str) -> None:
    with client.pipeline(transaction=False) as pipe:
        for number in range(COUNT):
            pipe.set(f"{prefix}{number}", f"v{number}", ex=1000 if number % 2 else None)
        assert all(pipe.execute())
    assert client.delete(f"{prefix}0") == 1


def all_there(client: redis.Redis, prefix: str) -> bool:
    found = client.mget([f"{prefix}{number}" for number in range(COUNT)])
    return found == [None, *(b"v%d" % number for number in range(1, COUNT))]


@pytest.mark.trial
def test_writes_are_read_back_from_storage_after_a_restart(tier: ProcessCluster, backend: tuple[str, ...]) -> None:
    node = tier.add()
    tier.add(*backend, role="storage")
    prefix = f"{backend[0] if backend else 'lmdb'}:"
    with client_of(node) as client:
        wait_until(lambda: client.set(f"{prefix}first", "v"), what="a first write")
        written(client, prefix)
    wait_until(is_brought(node), what="everything in the storage tier")
    node.kill()
    forget(node)
    with client_of(restarted(node)) as client:
        wait_until(lambda: reads(client, f"{prefix}1") == b"v1", what="a key that is read through")
        assert 0 < client.ttl(f"{prefix}1") <= 1000
        assert all_there(client, prefix)
        # A deleted key stays deleted and can be written again.
        assert client.set(f"{prefix}0", "again", nx=True)
        assert client.incrby(f"{prefix}n", 5) == 5


@pytest.mark.trial
def test_storage_outage_loses_no_acknowledged_write(tier: ProcessCluster) -> None:
    node = tier.add()
    storage = tier.add(role="storage")
    with client_of(node) as client:
        wait_until(lambda: client.set("first", "v"), what="a first write")
        wait_until(is_brought(node), what="the first write in the storage tier")
        storage.kill()
        written(client, "k")
    # The cache node dies too, with all writes still in its queue.
    node.kill()
    with client_of(restarted(node)) as client:
        assert all_there(client, "k")
    restarted(storage)
    wait_until(is_brought(node), what="everything in the storage tier")
    node.kill()
    forget(node)
    with client_of(restarted(node)) as client:
        wait_until(lambda: reads(client, "k1") == b"v1", what="a key that is read through")
        assert all_there(client, "k")


@pytest.mark.trial
def test_empty_node_is_warmed_up_from_storage(tier: ProcessCluster) -> None:
    node = tier.add()
    tier.add(role="storage")
    with client_of(node) as client:
        wait_until(lambda: client.set("first", "v"), what="a first write")
        written(client, "k")
    wait_until(is_brought(node), what="everything in the storage tier")
    node.kill()
    forget(node)
    with client_of(restarted(node)) as client:
        # The keys are loaded without being read.
        wait_until(lambda: client.dbsize() == COUNT, what="a store that is filled")
        assert all_there(client, "k")


def storage_alone(directory: Path, *overrides: str) -> tuple[StorageProcess, int]:
    """Start a storage node without reachable peers. Return it and its admin port."""
    admin = free_port()
    options = [part for override in overrides for part in ("--set", override)]
    return StorageProcess(directory, "--listen", "0", "--admin", str(admin), "--join", f"127.0.0.1:{free_port()}", *options), admin


@pytest.mark.medium
def test_storage_node_reports_an_unreachable_server_and_starts_when_it_appears(tmp_path: Path) -> None:
    port = free_port()
    node, admin = storage_alone(tmp_path / "node", "storage.backend=redis", f"storage.url=redis://127.0.0.1:{port}")

    def health() -> tuple[int, str]:
        connection = HTTPConnection("127.0.0.1", admin, timeout=PATIENCE_SECONDS)
        with contextlib.suppress(OSError), contextlib.closing(connection):
            connection.request("GET", "/health")
            answer = connection.getresponse()
            return answer.status, answer.read().decode()
        return 0, ""

    try:
        wait_until(lambda: "Connection refused" in health()[1], what="a reason at /health")
        assert health()[0] == 503
        server = redis_server("redis-server", port, tmp_path, "--maxmemory", "50mb", "--maxmemory-policy", "allkeys-lru")
        try:
            node.wait_ready()
            wait_until(lambda: health()[0] == 200, what="a node that serves")
            assert "the backend may lose records: maxmemory-policy is allkeys-lru" in node.log.read_text()
            node.terminate()
        finally:
            server.stop()
    finally:
        node.kill()


@pytest.mark.medium
def test_storage_node_with_a_wrong_database_exits_with_the_reason(tmp_path: Path, postgres_url: str) -> None:
    node, _ = storage_alone(tmp_path / "node", "storage.backend=postgres", f"storage.url={postgres_url}x")
    assert node.process.wait(PATIENCE_SECONDS) == 1
    assert "cannot start: postgres: connection failed" in node.log.read_text()
    assert 'database "postgresx" does not exist' in node.log.read_text()

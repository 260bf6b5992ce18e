"""No acknowledged write is lost when cache nodes, storage nodes or backend servers die."""

import random
import resource
import threading
from typing import TYPE_CHECKING

import pytest
import redis

from hypercache.storage_tier.write_behind.service import NOT_DURABLE
from tests.conftest import NodeProcess, free_port, wait_until
from tests.harness.processes import ProcessCluster
from tests.storage_tier.servers import Postgres, redis_server
from tests.storage_tier.tiers import client_of, figure, forget, is_brought, reads, restarted, wait_for_members

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.trial
COUNT = 1500
LARGE = b"x" * 1000


@pytest.fixture
def tier(tmp_path: Path) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path, "persistence.mode=storage") as cluster:
        yield cluster


def fill(client: redis.Redis, count: int, value: bytes = b"") -> None:
    for first in range(0, count, 500):
        with client.pipeline(transaction=False) as pipe:
            for number in range(first, min(first + 500, count)):
                pipe.set(f"k{number}", b"%d" % number + value)
            assert all(pipe.execute())


def wrong(client: redis.Redis, count: int, value: bytes = b"") -> set[str]:
    """Read the keys and return the results that differ from the written values."""
    found: list[object] = []
    for first in range(0, count, 500):
        with client.pipeline(transaction=False) as pipe:
            for number in range(first, min(first + 500, count)):
                pipe.get(f"k{number}")
            found += pipe.execute(raise_on_error=False)
    return {str(each)[:60] for number, each in enumerate(found) if each != b"%d" % number + value}


def wait_for_tier(*nodes: NodeProcess) -> None:
    for node in nodes:
        wait_until(is_brought(node), what="everything in the storage tier")


def id_of(node: NodeProcess) -> bytes:
    with client_of(node) as client:
        listed = client.execute_command("HYPERCACHE.NODE", "LIST")
    assert isinstance(listed, list)
    own: bytes = next(each[b"id"] for each in listed if each[b"self"])
    return own


def test_slots_without_a_live_replica_fail_and_are_restored_from_storage(tier: ProcessCluster) -> None:
    nodes = [tier.add("replication.replicas=1") for _ in range(3)]
    tier.add(role="storage")
    wait_for_members(nodes[0], 3)
    wait_for_tier(*nodes)
    victim, victim_id = nodes[2], id_of(nodes[2])
    with client_of(nodes[0]) as client:

        def is_refused() -> bool:
            return any("waits for node" in line for line in wrong(client, 100))

        fill(client, COUNT)
        wait_for_tier(*nodes)
        victim.kill()
        wait_until(is_refused, what="slots that are refused")
        # The node restarts with only its identity.
        forget(victim)
        restarted(victim)
        wait_until(lambda: not wrong(client, COUNT), what="all keys after the node's return")
        # The node dies permanently. Its queue may have acknowledged writes, so only its removal gives its slots to other nodes.
        victim.kill()
        wait_until(is_refused, what="slots that are refused again")
        assert client.execute_command("HYPERCACHE.NODE", "REMOVE", victim_id) == b"OK"
        wait_until(lambda: not wrong(client, COUNT), what="all keys at other nodes")
        wait_for_members(nodes[0], 2)
        assert client.set("k0", "again")
    with client_of(nodes[1]) as client:
        assert client.get("k0") == b"again"


def test_replicas_deliver_writes_lost_with_a_node_queue(tier: ProcessCluster) -> None:
    nodes = [tier.add() for _ in range(3)]
    storage = tier.add(role="storage")
    wait_for_members(nodes[0], 3)
    with client_of(nodes[0]) as client, client_of(nodes[1]) as other:
        fill(client, 100)
        wait_for_tier(*nodes)
        storage.kill()
        fill(client, COUNT)
        assert client.delete("k7") == 1
        # Wait for the writes to reach the replicas.
        with client_of(nodes[2]) as victim:
            wait_until(lambda: not victim.info("replication")["hypercache_outbox_keys"], what="level replicas")
        victim_id = id_of(nodes[2])
        nodes[2].kill()
        wait_until(lambda: "k7" not in str(wrong(other, COUNT)) and len(wrong(other, COUNT)) == 1, what="keys at other nodes")
        assert other.execute_command("HYPERCACHE.NODE", "REMOVE", victim_id) == b"OK"
        restarted(storage)
        wait_for_members(nodes[1], 2)
        wait_for_tier(*nodes[:2])
    # After this restart, only the storage tier has the data.
    for node in nodes[:2]:
        node.kill()
        forget(node)
    for node in nodes[:2]:
        node.start()
    for node in nodes[:2]:
        node.wait_ready()
    with client_of(nodes[0]) as client:
        wait_until(lambda: wrong(client, COUNT) == {"None"}, what="all keys from storage")
        assert client.get("k7") is None


def test_data_larger_than_memory_is_readable_on_any_node_and_after_a_failure(tier: ProcessCluster) -> None:
    # Tolerate slow machines: writes are rejected only if the tier makes no progress for a minute.
    patience = ("storage.timeout=60", "cluster.forward_timeout=60")
    options = ("memory.maxmemory=3000000", "memory.policy=lru", "replication.replicas=2", *patience)
    nodes = [tier.add(*options) for _ in range(3)]
    tier.add(role="storage")
    wait_for_members(nodes[0], 3)
    count = 6000
    with client_of(nodes[0]) as client, client_of(nodes[1]) as other:
        fill(client, count, LARGE)
        wait_for_tier(*nodes)
        assert client.info("stats")["evicted_keys"] > 0
        assert client.info("memory")["used_memory"] < 3_300_000
        assert not wrong(other, count, LARGE)
        nodes[2].kill()
        wait_until(lambda: not wrong(client, 500, LARGE), what="keys after a death")
        assert not wrong(client, count, LARGE)


class Load:
    """Clients that write increasing numbers and track which were acknowledged."""

    def __init__(self, node: NodeProcess, keys: int = 40) -> None:
        self._node = node
        self._stop = threading.Event()
        self.tried = dict.fromkeys(range(keys), 0)
        self.acknowledged = dict.fromkeys(range(keys), 0)
        self._threads = [threading.Thread(target=self._run, args=(which,)) for which in range(2)]
        for thread in self._threads:
            thread.start()

    def _run(self, which: int) -> None:
        rng = random.Random(which)
        while not self._stop.is_set():
            key = rng.randrange(which, len(self.tried), 2)
            number = self.tried[key] = self.tried[key] + 1
            try:
                with redis.Redis(port=self._node.resp_port, socket_timeout=5, socket_connect_timeout=1) as client:
                    while not self._stop.is_set():
                        client.set(f"load{key}", number)
                        self.acknowledged[key] = number
                        key = rng.randrange(which, len(self.tried), 2)
                        number = self.tried[key] = self.tried[key] + 1
            except redis.RedisError:
                self._stop.wait(0.05)

    def stop(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def lost(self, client: redis.Redis) -> list[tuple[int, object, int, int]]:
        """Return the keys whose value is not between the last acknowledged and the last attempted write."""
        found = [client.get(f"load{key}") for key in self.tried]
        return [
            (key, value, self.acknowledged[key], self.tried[key])
            for key, value in enumerate(found)
            if not self.acknowledged[key] <= int(value or 0) <= self.tried[key]
        ]


@pytest.mark.parametrize(
    "victims", [pytest.param("node", marks=pytest.mark.long), pytest.param("storage", marks=pytest.mark.long), "both"]
)
def test_kills_under_load_lose_nothing_that_was_acknowledged(victims: str, tier: ProcessCluster) -> None:
    node = tier.add()
    storage = tier.add(role="storage")
    wait_for_tier(node)
    load = Load(node)
    rng = random.Random(victims)
    wait_for_load = threading.Event()
    try:
        for round_number in range(3):
            wait_for_load.wait(0.5 + rng.random())
            # Kill the storage node first, so that the queue is not empty when the cache node dies.
            if victims != "node":
                storage.kill()
                wait_for_load.wait(0.5)
            if victims != "storage":
                node.kill()
                restarted(node)
            if victims != "node":
                restarted(storage)
            assert sum(load.acknowledged.values()) > round_number
    finally:
        load.stop()
    with client_of(node) as client:
        assert load.lost(client) == []
    wait_for_tier(node)
    node.kill()
    forget(node)
    with client_of(restarted(node)) as client:
        wait_until(lambda: reads(client, "load0") is not None, what="a key that is read through")
        assert load.lost(client) == []
    assert sum(load.acknowledged.values()) > 100


@pytest.mark.parametrize("kind", [pytest.param("redis", marks=pytest.mark.long), "postgres"])
def test_backend_server_outage_loses_nothing(kind: str, tier: ProcessCluster, tmp_path: Path) -> None:
    if kind == "redis":
        (tmp_path / "server").mkdir()
        server = redis_server("redis-server", free_port(), tmp_path / "server", "--appendonly", "yes", "--appendfsync", "always")
        url = f"redis://127.0.0.1:{server.port}"
    else:
        postgres = server = Postgres()
        url = postgres.url
    try:
        node = tier.add()
        tier.add(f"storage.backend={kind}", f"storage.url={url}", "storage.timeout=2", role="storage")
        wait_for_tier(node)
        with client_of(node) as client:
            fill(client, 100)
            wait_for_tier(node)
            server.kill()
            fill(client, COUNT)
            assert client.delete("k1") == 1
            assert figure(node, "storage_queue_keys") > 0
            assert reads(client, "absent") is None
            with pytest.raises(redis.ResponseError, match="the storage tier cannot be read now"):
                client.get("absent")
            server.start()
            wait_for_tier(node)
        node.kill()
        forget(node)
        with client_of(restarted(node)) as client:
            wait_until(lambda: wrong(client, COUNT) == {"None"}, what="all keys from storage")
            assert client.get("k1") is None
    finally:
        server.stop()


def test_full_disk_fails_writes_and_loses_nothing(tier: ProcessCluster) -> None:
    node = tier.add()
    storage = tier.add(role="storage")
    wait_for_tier(node)
    storage.kill()
    unlimited = resource.RLIM_INFINITY
    kept, refused = set(), set()
    with client_of(node) as client:
        # Simulate a full disk with a file size limit.
        resource.prlimit(node.process.pid, resource.RLIMIT_FSIZE, (4 << 20, unlimited))
        for number in range(1000):
            try:
                client.set(f"k{number}", b"%d" % number + LARGE * 30)
                kept.add(number)
            except redis.ResponseError as error:
                refused.add(str(error))
                break
        assert 20 < len(kept) < 200
        assert refused == {NOT_DURABLE}
        # Keys in memory are still readable.
        assert client.get("k0") == b"0" + LARGE * 30
        resource.prlimit(node.process.pid, resource.RLIMIT_FSIZE, (unlimited, unlimited))
        wait_until(lambda: client.set("late", "v") if not refusing(client) else None, what="a disk with room")
    node.kill()
    with client_of(restarted(node)) as client:
        assert all(client.get(f"k{number}") == b"%d" % number + LARGE * 30 for number in kept)


def refusing(client: redis.Redis) -> bool:
    try:
        client.set("probe", "v")
    except redis.ResponseError:
        return True
    return False

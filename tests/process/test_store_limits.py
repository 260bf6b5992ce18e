"""Changed limits of stores, through a proxy and across restarts."""

from typing import TYPE_CHECKING

import pytest

from tests.conftest import wait_until

if TYPE_CHECKING:
    from tests.harness.processes import ProcessCluster

pytestmark = [pytest.mark.process, pytest.mark.trial]

STORE = "HYPERCACHE.STORE"
KEYS_COUNT = 2000


@pytest.mark.parametrize("size", [1, 3])
def test_limits_survive_a_restart_and_past_ones_evict_nothing(cluster: ProcessCluster, size: int) -> None:
    settings = ("persistence.mode=log",)
    nodes = cluster.form(*settings) if size == 3 else [cluster.add(*settings)]
    proxy = cluster.add(role="proxy")
    names = ("default", "db5", "named", "raft")
    assert cluster.ask(1, STORE, "CREATE", "quorum", "LEVEL", "quorum") == b"OK"
    assert cluster.ask(1, STORE, "CREATE", "raft", "LEVEL", "raft") == b"OK"
    assert cluster.ask(1, STORE, "CREATE", "named") == b"OK"
    for name in names:
        assert cluster.ask(proxy.number, STORE, "SET", name, "MAXMEMORY", "20kb", "EVICTION", "lru") == b"OK"
        assert cluster.ask(proxy.number, STORE, "SET", name, "MAXMEMORY", "8mb", "TTL", 900_000) == b"OK"
        assert 8 << 20 in cluster.ask(proxy.number, STORE, "INFO", name)
        with proxy.client(name) as client, client.pipeline(transaction=False) as pipeline:
            for key in range(KEYS_COUNT):
                pipeline.set(key, "v" * 100)
            pipeline.execute()
    numbers = [node.number for node in nodes]
    cluster.stop(*numbers)
    cluster.start(*numbers)
    cluster.wait_ready(*numbers)
    for name in names:
        with nodes[-1].client(name) as client:
            client.set("new", 1)
            assert 0 < client.ttl("new") <= 900
            assert client.dbsize() == KEYS_COUNT + 1
            assert client.execute_command(STORE, "SET", name, "MAXMEMORY", "50kb")
            wait_until(lambda client=client: 0 < client.dbsize() < KEYS_COUNT // 2)

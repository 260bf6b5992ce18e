"""WAITAOF, database rules and the command logs on three nodes with a log, and on a proxy with a near cache."""

from typing import TYPE_CHECKING

import pytest
import redis

from tests.harness.processes import ProcessCluster
from tests.process.test_cluster_wide import KEYS, client_of

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = [pytest.mark.process, pytest.mark.trial]

DATABASES = {"async": 1, "quorum": 2, "raft": 3}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.form("cluster.sharding=on", "persistence.mode=log", "persistence.fsync=no")
        cluster.wait(lambda: b"cluster_size:3" in cluster.ask(3, "HYPERCACHE.CLUSTER", "INFO"))
        cluster.add("proxy.near_cache=1mb", role="proxy")
        for level in ("quorum", "raft"):
            assert cluster.ask(3, "HYPERCACHE.STORE", "CREATE", level, "LEVEL", level) == b"OK"
            assert cluster.ask(3, "HYPERCACHE.STORE", "MAP", DATABASES[level], level) == b"OK"
        yield cluster


@pytest.mark.parametrize("level", DATABASES)
def test_waitaof_confirms_writes_on_every_node_although_the_logs_never_sync_by_themselves(
    cluster: ProcessCluster, level: str
) -> None:
    for node in cluster.members[:3]:
        with client_of(node, db=DATABASES[level]) as client:
            for key in KEYS:
                client.set(key, "value")
            local, replicas = client.waitaof(1, 2, 0)
            assert local == 1
            assert replicas >= 1 if level == "raft" else replicas == 2


@pytest.mark.parametrize("level", DATABASES)
def test_database_rules_apply_on_every_node_and_proxy(cluster: ProcessCluster, clients: list[redis.Redis], level: str) -> None:
    number = DATABASES[level]
    clients[0].mset(dict.fromkeys(KEYS, "secret"))
    clients[3].execute_command("ACL", "SETUSER", level, "on", "nopass", "~*", "+@all", f"db={number}")
    for member, admin in zip(cluster.members, clients, strict=True):
        with client_of(member, username=level, password="x", single_connection_client=True) as client:
            for key in KEYS[:6]:
                # This fills the near cache.
                assert admin.get(key) == b"secret"
                with pytest.raises(redis.exceptions.NoPermissionError, match="database"):
                    client.get(key)
            client.execute_command("SELECT", number if level == "async" else level)
            for key in KEYS[:6]:
                assert client.set(key, "own")
                assert client.eval("return redis.call('get', KEYS[1])", 1, key) == b"own"
                with pytest.raises(redis.ResponseError, match="No permissions to access database"):
                    client.eval("redis.call('select', 0) return redis.call('get', KEYS[1])", 1, key)
            for denied in (("SELECT", 0), ("SELECT", "default"), ("FLUSHALL",), ("COPY", KEYS[0], KEYS[0], "DB", 0)):
                with pytest.raises(redis.exceptions.NoPermissionError, match="database"):
                    client.execute_command(*denied)


def test_forwarded_command_is_recorded_once_by_the_node_that_runs_it(clients: list[redis.Redis]) -> None:
    *nodes, proxy = clients
    proxy.set("large", b"x" * (2 << 20))
    nodes[0].get("large")
    for kind in ("large-request", "large-reply"):
        assert sum(node.execute_command("COMMANDLOG", "LEN", kind) for node in nodes) == 1
    for node in nodes:
        node.execute_command("HOTKEYS", "START", "METRICS", 1, "NET")
    for node in nodes:
        node.set("hot", "value")
    assert [node.execute_command("HOTKEYS", "STOP") for node in nodes] == [b"OK"] * 3
    rankings = [node.execute_command("HOTKEYS", "GET")[0][-1] for node in nodes]
    assert sorted(rankings) == [[], [], [b"hot", 3 * 38]]

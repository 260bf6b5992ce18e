"""Large values, transactions and scripts on real nodes that are stopped or killed right after the reply."""

from contextlib import nullcontext
from typing import TYPE_CHECKING, Any

import pytest
import redis

from hypercache.slots import slot_of
from tests.conftest import wait_until
from tests.harness.processes import Member, ProcessCluster
from tests.process.test_planned_events import LEVELS

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = [pytest.mark.process, pytest.mark.trial]
FILL = "for n = 1, tonumber(ARGV[1]) do redis.call('set', KEYS[1] .. n, n) end"


def primary_of(nodes: list[Member], key: str) -> Member:
    with nodes[0].client() as client:
        ranges = client.execute_command("HYPERCACHE.CLUSTER", "SLOTS")
    port = next(each[2][1] for each in ranges if each[0] <= slot_of(key.encode()) <= each[1])
    return next(node for node in nodes if port in (node.resp_port, node.cluster_clients_port))


def once_served(node: Member, read: Callable[[Any], Any]) -> Any:
    """Return the result of a read, retried until a failover has ended."""
    results = []

    def attempt() -> bool:
        try:
            with node.client() as client:
                results.append(read(client))
        except redis.RedisError:
            return False
        return True

    wait_until(attempt, what="the failover")
    return results[0]


def transaction(client: Any) -> None:
    pipeline = client.pipeline()
    for number in range(2560):
        pipeline.set(f"{{t}}{number}", bytes(8192))
    pipeline.execute()


@pytest.mark.parametrize(("write", "count"), [(transaction, 2560), (lambda client: client.eval(FILL, 1, "{t}", 150_000), 150_000)])
def test_a_large_transaction_is_whole_or_absent_after_a_kill(
    cluster: ProcessCluster, write: Callable[[Any], Any], count: int
) -> None:
    nodes = cluster.form()
    with nodes[0].client() as client:
        client.execute_command("HYPERCACHE.STORE", "SET", "default", "SHARDING", "off")
    primary = primary_of(nodes, "{t}")
    with primary.client() as client:
        write(client)
        client.ping()
        primary.kill()
    survivor = next(node for node in nodes if node is not primary)
    assert once_served(survivor, lambda client: client.dbsize()) in (0, count)


@pytest.mark.parametrize(("stop", "fsync"), [(Member.terminate, "everysec"), (Member.kill, "always")])
def test_a_very_large_value_survives_an_immediate_restart(
    cluster: ProcessCluster, stop: Callable[[Member], Any], fsync: str
) -> None:
    nodes = cluster.form("persistence.mode=log", f"persistence.fsync={fsync}")
    primary = primary_of(nodes, "large")
    with primary.client() as client:
        assert client.set("large", b"v" * 200_000_000)
        stop(primary)
    primary.start()
    wait_until(primary.is_ready)
    assert once_served(primary, lambda client: client.strlen("large")) == 200_000_000


@pytest.mark.parametrize("level", ["quorum", "raft"])
def test_100_mb_in_a_strong_store_are_stored_or_refused_before_they_run(cluster: ProcessCluster, level: str) -> None:
    nodes = cluster.form()
    with nodes[0].client() as client:
        client.execute_command("HYPERCACHE.STORE", "CREATE", level, "LEVEL", level)
    with nodes[1].client(LEVELS.index(level)) as client:
        pipeline = client.pipeline()
        for number in range(100):
            pipeline.set(f"{{t}}{number}", bytes(1_000_000))
        for write in (lambda: client.set("large", bytes(100_000_000)), pipeline.execute):
            with pytest.raises(redis.ResponseError, match="raft") if level == "raft" else nullcontext():
                write()
        assert client.dbsize() == (0 if level == "raft" else 101)

"""Real nodes through rolling restarts, joins, removals and replacements: no key is lost and no client gets an error."""

import shutil
import threading
from collections import Counter
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

import pytest
import redis

from tests.conftest import PATIENCE_SECONDS, READY, wait_until
from tests.harness.processes import Member, ProcessCluster

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = [pytest.mark.process, pytest.mark.trial]
LEVELS = ("async", "quorum", "raft")
SLOW_COPYING = "replication.rebalance_rate=1mb"


def form_with_keys(cluster: ProcessCluster, *settings: str, keys: int) -> list[Member]:
    nodes = cluster.form(*settings)
    with nodes[0].client() as client:
        for first in range(0, keys, 1000):
            client.mset({f"key:{number}": "v" * 100 for number in range(first, min(keys, first + 1000))})
    return nodes


def key_counts(nodes: list[Member]) -> list[int]:
    counts = []
    for node in nodes:
        with node.client() as client:
            counts.append(client.dbsize())
    return counts  # type: ignore[return-value]


@contextmanager
def without_errors(cluster: ProcessCluster) -> Iterator[None]:
    """Write and read stores of every level through every node; fail on an error reply or a lost increment."""
    with cluster.members[0].client() as client:
        for level in LEVELS[1:]:
            client.execute_command("HYPERCACHE.STORE", "CREATE", level, "LEVEL", level)
    errors: list[str] = []
    acknowledged: Counter[tuple[int, str]] = Counter()
    done = threading.Event()

    @contextmanager
    def recorded(index: int, store: int) -> Iterator[None]:
        """Record an error reply to the SELECT of a new connection."""
        try:
            yield
        except redis.ResponseError as error:
            errors.append(f"{LEVELS[store]} at node {index + 1}: {type(error).__name__}: {error}")

    def work(index: int, store: int) -> None:
        keys = [f"{index}:{number}" for number in range(8)]
        while not done.wait(0.05):
            if index >= len(cluster.members):
                continue
            # A node that stops closes its connections. The client returns as soon as the port is open, before the node is ready.
            with (
                suppress(redis.ConnectionError),
                recorded(index, store),
                cluster.members[index].client(store) as client,
            ):
                while not done.wait(0.001):
                    pipeline = client.pipeline(transaction=False)
                    for key in keys:
                        pipeline.incr(key)
                    replies = pipeline.get(keys[0]).dbsize().execute(raise_on_error=False)
                    errors.extend(f"{LEVELS[store]} at node {index + 1}: {each}" for each in replies if isinstance(each, Exception))
                    for key, reply in zip(keys, replies, strict=False):
                        if isinstance(reply, int):
                            if reply <= acknowledged[store, key]:
                                errors.append(f"{LEVELS[store]}: {key} went from {acknowledged[store, key]} to {reply}")
                            acknowledged[store, key] = reply

    workers = [threading.Thread(target=work, args=(index, store)) for index in range(4) for store in range(len(LEVELS))]
    for worker in workers:
        worker.start()
    try:
        wait_until(lambda: errors or len(acknowledged) >= 8 * 3 * len(LEVELS), what="load on every node")
        yield
    finally:
        done.set()
        for worker in workers:
            worker.join()
    assert not errors, Counter(errors)


def test_a_rolling_restart_that_follows_readiness_loses_no_key(cluster: ProcessCluster) -> None:
    nodes = form_with_keys(cluster, SLOW_COPYING, "persistence.mode=none", keys=20_000)
    for node in nodes:
        node.terminate()
        assert "last complete copy" not in node.log.read_text()
        node.start()
        wait_until(lambda node=node: READY.search(node.log.read_text()) or node.is_ready(), what="readiness")  # type: ignore[misc]
    assert key_counts(nodes) == [20_000] * 3


def test_the_last_complete_copy_waits_for_the_other_replicas(cluster: ProcessCluster) -> None:
    *restarted, last = nodes = form_with_keys(cluster, SLOW_COPYING, "persistence.mode=none", keys=20_000)
    cluster.kill(1, 2)
    cluster.start(1, 2)
    wait_until(lambda: all(node.page("/health/live") for node in restarted), what="two empty nodes")
    last.terminate()
    assert "holds the last complete copy" in last.log.read_text()
    assert "other nodes have caught up" in last.log.read_text()
    last.start()
    cluster.wait_ready(1, 2, 3)
    assert key_counts(nodes) == [20_000] * 3


def test_a_restart_of_all_nodes_keeps_all_keys_by_default(cluster: ProcessCluster) -> None:
    nodes = form_with_keys(cluster, keys=1000)
    cluster.stop(1, 2, 3)
    cluster.start(1, 2, 3)
    cluster.wait_ready(1, 2, 3)
    assert key_counts(nodes) == [1000] * 3


def test_a_cluster_stops_at_once_and_starts_one_node_at_a_time(cluster: ProcessCluster) -> None:
    nodes = form_with_keys(cluster, "persistence.mode=none", keys=100)
    first, second, third = nodes

    def reports(verdict: str, text: str) -> bool:
        health = first.page("/cluster")["health"]
        return health["verdict"] == verdict and text in str(health)

    cluster.stop(1, 2, 3)
    first.start()
    first.wait_ready()
    assert not first.is_ready()
    second.start()
    wait_until(lambda: reports("unavailable", "node-3 may have acknowledged writes"), what="a report of the waiting slots")
    with first.client() as client, pytest.raises(redis.exceptions.ClusterDownError, match="waits for node-3"):
        client.get("key:1")
    # With the last holder, no further copy can return. So the slots are served, and the loss is reported.
    third.start()
    cluster.wait_ready(1, 2, 3)
    wait_until(lambda: reports("degraded", "all copies of 16,384 slots were lost"), what="a report of the lost slots")
    assert key_counts(nodes) == [0] * 3


def test_a_rolling_restart_returns_no_errors(cluster: ProcessCluster) -> None:
    nodes = cluster.form()
    with without_errors(cluster):
        for node in nodes:
            node.terminate()
            node.start()
            node.wait_ready()


def test_a_join_a_leader_transfer_and_removals_return_no_errors(cluster: ProcessCluster) -> None:
    one, two, three = cluster.form()
    with without_errors(cluster):
        four = cluster.add()
        with one.client() as client:
            client.execute_command("HYPERCACHE.NODE", "TRANSFER", 2)
        wait_until(lambda: three.page("/status")["leader"] == 2, what="the transfer")
        # The leader is removed through another node, then a follower through itself.
        for removed, asked in ((two, four), (three, three)):
            with asked.client() as client:
                assert client.execute_command("HYPERCACHE.NODE", "REMOVE", removed.number)
            removed.process.wait(PATIENCE_SECONDS)
        wait_until(lambda: len(one.page("/status")["members"]) == 2, what="two members")


def test_the_removal_of_a_proxy_returns_no_errors(cluster: ProcessCluster) -> None:
    one, _, _ = cluster.form()
    proxy = cluster.add(role="proxy")
    with without_errors(cluster), one.client() as client:
        assert client.execute_command("HYPERCACHE.NODE", "REMOVE", 4)
        proxy.process.wait(PATIENCE_SECONDS)


def test_a_replaced_first_node_joins_its_cluster(cluster: ProcessCluster) -> None:
    first, *_ = nodes = form_with_keys(cluster, "cluster.id=77", "persistence.mode=log", keys=300)
    first.kill()
    shutil.rmtree(first.directory / "data")
    first.start()
    first.wait_ready()
    assert "founded cluster" not in first.log.read_text()
    wait_until(first.is_ready, what="readiness")
    assert key_counts(nodes) == [300] * 3


def test_a_first_node_that_founded_its_cluster_again_stops_serving_when_members_reach_it(cluster: ProcessCluster) -> None:
    first, *others = form_with_keys(cluster, "cluster.id=77", keys=300)
    first.kill()
    shutil.rmtree(first.directory / "data")
    cluster.pause(2, 3)
    first.start()
    first.wait_ready()
    cluster.resume(2, 3)
    wait_until(lambda: not first.is_ready(), what="the discovery of the fork")
    assert "founded a second cluster" in first.page("/health/ready")["reason"]
    for command in (("GET", "key:1"), ("SET", "key:1", "v"), ("DBSIZE",), ("EVAL", "return redis.call('GET', 'key:1')", 0)):
        with first.client() as client, pytest.raises(redis.exceptions.ClusterDownError, match="founded a second cluster"):
            client.execute_command(*command)
    wait_until(lambda: "is down" in others[0].log.read_text() + others[1].log.read_text(), what="a failover")
    assert key_counts(others) == [300] * 2

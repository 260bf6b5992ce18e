"""Unsharded stores on three real nodes and a proxy, in every persistence mode."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from threading import Event
from typing import TYPE_CHECKING, Any

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.conftest import PATIENCE_SECONDS, NodeProcess, wait_until
from tests.harness.processes import ProcessCluster

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.process, pytest.mark.trial]


def start_with_proxy(directory: Path, stack: ExitStack, settings: list[str], *, tls: bool, sharded: bool = True) -> ProcessCluster:
    """Start three nodes, a storage node if they need one, and a proxy with a near cache."""
    cluster = stack.enter_context(ProcessCluster(directory, tls=tls, sharded=sharded))
    for _ in range(3):
        cluster.add(*settings, "resp_cluster.listen=0")
    if "persistence.mode=storage" in settings:
        cluster.add(role="storage")
    cluster.add("proxy.near_cache=1mb", role="proxy")
    return cluster


def client_of(member: NodeProcess) -> redis.Redis:
    return redis.Redis(port=member.resp_port, socket_timeout=PATIENCE_SECONDS, retry=Retry(NoBackoff(), 0), protocol=2)


def is_unsharded(member: NodeProcess) -> bool:
    with client_of(member) as client:
        info = client.execute_command("HYPERCACHE.STORE", "INFO", "default")
    return bool(info[info.index(b"unsharded") + 1])


def transfer(member: NodeProcess, stop: Event) -> int:
    """Move 1 from one key to another until stopped, and return how often. Any error ends it."""
    count = 0
    with client_of(member) as client:
        while not stop.wait(0.005):
            debit, credit = client.pipeline().decr("debit").incr("credit").execute()
            assert debit == -credit
            count += 1
    return count


@pytest.mark.parametrize(
    ("mode", "fsync", "tls"),
    [
        ("none", "no", True),
        ("snapshot", "no", False),
        ("log", "everysec", False),
        ("log", "always", False),
        ("storage", "no", False),
    ],
)
def test_restarts_cause_no_error_and_lose_nothing(tmp_path: Path, stack: ExitStack, mode: str, fsync: str, tls: bool) -> None:
    cluster = start_with_proxy(tmp_path, stack, [f"persistence.mode={mode}", f"persistence.fsync={fsync}"], tls=tls, sharded=False)
    proxy: Any = stack.enter_context(client_of(cluster.proxies[0]))
    assert is_unsharded(cluster.proxies[0])
    count = 0
    for node in cluster.nodes:
        stop = Event()
        with ThreadPoolExecutor(3) as pool:
            loads = [pool.submit(transfer, each, stop) for each in (cluster.proxies[0], *cluster.nodes) if each is not node]
            try:
                wait_until(lambda: int(proxy.get("credit") or 0) > count + 10 or any(each.done() for each in loads))  # noqa: B023
                node.terminate()
                node.start()
                node.wait_ready()
            finally:
                stop.set()
        count += sum(each.result() for each in loads)
        assert proxy.mget("debit", "credit") == [b"%d" % -count, b"%d" % count]
    assert all(map(is_unsharded, cluster.nodes))
    if mode == "none":
        return
    cluster.stop(1, 2, 3)
    cluster.start(1, 2, 3)
    for node in cluster.nodes:
        node.wait_ready()
    with client_of(cluster.nodes[1]) as client:
        assert client.pipeline().decr("debit").incr("credit").execute() == [-count - 1, count + 1]


def test_a_new_cluster_is_unsharded_from_its_first_command_and_while_it_grows(tmp_path: Path, stack: ExitStack) -> None:
    cluster = stack.enter_context(ProcessCluster(tmp_path, sharded=False))
    for count in range(1, 5):
        node = cluster.add()
        with client_of(node) as client:
            assert client.pipeline().decr("debit").incr("credit").execute() == [-count, count]
        wait_until(partial(is_unsharded, node))
    wait_until(lambda: "SHARDING on would use all" in cluster.node(1).log.read_text())
    # One plan per new node, and none for the layout.
    wait_until(lambda: cluster.node(1).log.read_text().count("rebalancing finished") == 3)

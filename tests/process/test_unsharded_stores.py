"""Unsharded stores on three real nodes and a proxy, in every persistence mode."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from threading import Event
from typing import TYPE_CHECKING, Any

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.certificates import CLUSTER, TestAuthority
from tests.conftest import PATIENCE_SECONDS, NodeProcess, free_port, wait_until
from tests.process.test_proxy import ProxyProcess
from tests.storage_tier.tiers import StorageProcess

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = [pytest.mark.process, pytest.mark.trial]


class Cluster:
    """Three nodes that keep their ports across restarts, and a proxy with a near cache."""

    def __init__(self, directory: Path, stack: ExitStack, settings: list[str], *, tls: bool) -> None:
        self._directory = directory
        self._stack = stack
        self._authority = TestAuthority(directory) if tls else None
        self._members: list[NodeProcess] = []
        self.nodes = [self._start(NodeProcess, settings) for _ in range(3)]
        if "persistence.mode=storage" in settings:
            self._start(StorageProcess, [])
        self.proxy = self._start(ProxyProcess, ["proxy.near_cache=1mb"])

    def _start(self, kind: type[NodeProcess], settings: list[str]) -> NodeProcess:
        number = len(self._members) + 1
        options = ["--listen", str(free_port()), "--admin", "off", *(("--join", self._members[0].cluster) if self._members else ())]
        if kind is not StorageProcess:
            options += ["--resp", str(free_port())]
            settings = [*settings, "resp_cluster.listen=0"] if kind is NodeProcess else settings
        if self._authority is not None:
            files = self._authority.node(number)
            settings = [
                *settings,
                f"node.id={number}",
                f"cluster.id={CLUSTER}",
                f"cluster_tls.certificate={files.certificate}",
                f"cluster_tls.key={files.key}",
                f"cluster_tls.ca={files.ca}",
            ]
        member = kind(self._directory / str(number), *options, *(part for each in settings for part in ("--set", each)))
        self._stack.callback(member.kill)
        self._members.append(member.wait_ready())
        return member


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


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as opened:
        yield opened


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
    cluster = Cluster(tmp_path, stack, [f"persistence.mode={mode}", f"persistence.fsync={fsync}"], tls=tls)
    proxy: Any = stack.enter_context(client_of(cluster.proxy))
    assert not is_unsharded(cluster.proxy)
    count = 0
    for node in cluster.nodes:
        stop = Event()
        with ThreadPoolExecutor(3) as pool:
            # The first of these transactions unshards the store.
            loads = [pool.submit(transfer, each, stop) for each in (cluster.proxy, *cluster.nodes) if each is not node]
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
    for node in cluster.nodes:
        node.process.terminate()
    for node in cluster.nodes:
        node.process.wait(PATIENCE_SECONDS)
    for node in cluster.nodes:
        node.start()
    for node in cluster.nodes:
        node.wait_ready()
    with client_of(cluster.nodes[1]) as client:
        assert client.pipeline().decr("debit").incr("credit").execute() == [-count - 1, count + 1]

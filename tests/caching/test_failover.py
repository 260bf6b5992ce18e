"""The library in a cluster that loses a node."""

import multiprocessing
import random
import time
from collections import Counter
from contextlib import ExitStack, closing
from typing import TYPE_CHECKING, Any

import pytest
import redis

from hypercache.caching.limits import LOCAL_STALENESS_SECONDS
from hypercache.limits import LINK_SILENCE_SECONDS
from tests.caching.failover_workers import KEYS_COUNT, History, Worker
from tests.caching.support import Application, copy_locally, is_local_hit
from tests.conftest import PATIENCE_SECONDS, free_port, wait_until
from tests.harness.processes import Member, ProcessCluster

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.trial, pytest.mark.process, pytest.mark.ecosystem, pytest.mark.alone]

IN_TRANSIT_SECONDS = 0.1
"""An invalidation this shortly before the fault may not have been replicated."""
RETURN_SECONDS = 0.25
"""The time between a function's last statement and its return, on a busy machine."""
QUIET_ROUNDS = 4


def form(cluster: ProcessCluster) -> list[Member]:
    nodes = [cluster.add(f"resp_cluster.listen={free_port()}") for _ in range(3)]
    wait_until(lambda: all(len(node.page("/status")["voters"]) == 3 for node in nodes), what="three voters")
    for node in nodes:
        with node.client() as client:
            wait_until(lambda client=client: has_even_shares(client), what="a share of the slots for each")
    return nodes


def has_even_shares(client: redis.Redis) -> bool:
    counts: Counter[int] = Counter()
    for first, last, primary, *_ in client.execute_command("HYPERCACHE.CLUSTER", "SLOTS"):
        counts[primary[1]] += last - first + 1
    # The shares depend on the random node ids: 5,461 with a standard deviation of about 400.
    return len(counts) == 3 and min(counts.values()) > 3000


class Workload:
    """Two writers, and readers of every style on every route."""

    def __init__(self, cleanup: ExitStack, seed: int, victim: Member, others: list[Member], proxy: Member) -> None:
        context = multiprocessing.get_context("spawn")
        node, through_proxy = (f"redis://127.0.0.1:{each.resp_at}" for each in (others[0], proxy))
        cluster = f"cluster://127.0.0.1:{others[1].cluster_clients_port}"
        sentinel = f"redis+sentinel://{','.join(f'127.0.0.1:{each.resp_at}' for each in (victim, *others))}/mymaster"
        jobs = [
            (sentinel, Worker.write, range(0, KEYS_COUNT, 2)),
            (cluster, Worker.write, range(1, KEYS_COUNT, 2)),
            (node, Worker.read, "threads", 100),
            (through_proxy, Worker.read, "asyncio", 100),
            (sentinel, Worker.read, "threads", 100),
            (cluster, Worker.read, "batch", 100),
            (cluster, Worker.read, "asyncio", 0),
            (node, Worker.read, "batch", 0),
        ]
        self._acknowledged, self._stop, self._results = context.RawArray("q", KEYS_COUNT), context.RawValue("b"), context.Queue()
        self._shared = context.RawArray("q", KEYS_COUNT), self._acknowledged, context.Barrier(len(jobs)), self._stop, self._results
        self._processes = []
        for number, (route, job, *arguments) in enumerate(jobs):
            process = context.Process(target=job, args=(Worker(route, seed * 100 + number, *self._shared), *arguments))
            process.start()
            cleanup.callback(process.join)
            cleanup.callback(process.kill)
            self._processes.append(process)

    def run(self, rounds: int) -> float:
        """Wait until each key has been invalidated this many times more, and return the time."""
        goals = [version + rounds for version in self._acknowledged]
        wait_until(
            lambda: self._is_running() and all(map(int.__ge__, self._acknowledged, goals, strict=False)), what="invalidations"
        )
        return time.monotonic()

    def _is_running(self) -> bool:
        assert all(process.is_alive() for process in self._processes), "a call has raised an exception"
        return True

    def finish(self) -> list[tuple[int, History]]:
        self._stop.value = 1
        return [self._results.get(timeout=PATIENCE_SECONDS) for _ in self._processes]


def outdated_reads(histories: list[tuple[int, History]], failover: tuple[float, float]) -> list[Any]:
    """Return the calls that got an older value than docs/guide/caching.md allows."""
    invalidations = [each for _, history in histories for each in history.invalidations]
    durable = [each for each in invalidations if not abs(each[2] - failover[0]) < IN_TRANSIT_SECONDS]
    outdated = []
    for local, history in histories:
        for (key, version), starts in history.reads.items():
            replaced_at = min((at for number, newer, at in durable if number == key and newer > version), default=float("inf"))
            allowed_until = replaced_at + (LOCAL_STALENESS_SECONDS if local else 0)
            # Without the server, a call may join a computation of its process that is running.
            running_until = max((end for *row, end in history.computations if row == [key, version]), default=0) + RETURN_SECONDS
            outdated += [
                (key, version, local, round(start - replaced_at, 3), round(start - failover[0], 3))
                for start in starts
                if start > allowed_until and not (failover[0] <= start <= min(running_until, failover[1]))
            ]
    return outdated


def assert_one_computation_per_invalidation(histories: list[tuple[int, History]], began: float, ended: float) -> None:
    computed = Counter(key for _, history in histories for key, _, at in history.computations if began < at < ended)
    invalidated = Counter(key for _, history in histories for key, _, at in history.invalidations if began < at < ended)
    # One computation may belong to an invalidation whose reply is outside the period, at each of its ends.
    assert {key: count for key, count in computed.items() if count > invalidated[key] + 2} == {}
    assert 0.8 * invalidated.total() < computed.total() <= invalidated.total() + KEYS_COUNT / 4


@pytest.mark.parametrize(
    ("fault", "seed"),
    [
        ("kill", 1),
        ("pause", 2),
        *(pytest.param(each, number, marks=pytest.mark.long) for number in range(3, 7) for each in ("kill", "pause")),
    ],
)
def test_values_stay_within_their_bounds_and_are_computed_once_through_a_failover(tmp_path: Path, fault: str, seed: int) -> None:
    with ProcessCluster(tmp_path) as cluster, ExitStack() as cleanup:
        victim, *others = random.Random(seed).sample(form(cluster), 3)
        workload = Workload(cleanup, seed, victim, others, cluster.add("proxy.near_cache=1mb", role="proxy"))
        before = workload.run(2), workload.run(QUIET_ROUNDS)
        getattr(cluster, fault)(victim.number)
        failed_at = time.monotonic()
        workload.run(3)
        if fault == "pause":
            cluster.resume(victim.number)
            with others[0].client() as client:
                wait_until(lambda: has_even_shares(client), what="the node's return")
        after = workload.run(6), workload.run(QUIET_ROUNDS)
        histories = workload.finish()
    assert outdated_reads(histories, (min(before[1], failed_at), after[0])) == []
    for period in (before, after):
        assert_one_computation_per_invalidation(histories, *period)
    assert [history.last_local_hit > after[0] for local, history in histories if local] == [True] * 4


@pytest.mark.parametrize("side", ["majority", "cut off"])
def test_partition_empties_the_local_tier(tmp_path: Path, side: str) -> None:
    with ProcessCluster(tmp_path, relayed=True) as cluster:
        nodes = form(cluster)
        with closing(Application(nodes[0].resp_at, is_async=False)) as app, nodes[1].client() as writer:
            function = app.cached(app.connect(socket_timeout=0.5), ttl=600, local=100)(lambda number: number)
            for number in range(20):
                copy_locally(function, number)
            assert writer.dbsize() == 20
            cluster.partition(*(([3], [1, 2]) if side == "majority" else ([1], [2, 3])))
            wait_until(lambda: not is_local_hit(function, 0), LINK_SILENCE_SECONDS + LOCAL_STALENESS_SECONDS)
            assert not any(is_local_hit(function, number) for number in range(1, 20))


def test_cluster_client_skips_only_the_frozen_node_and_reads_a_batch_with_one_write_per_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ProcessCluster(tmp_path) as cluster, closing(Application(0, form(cluster)[0].cluster_clients_port, is_async=False)) as app:
        client, writes, send = app.connect("RedisCluster", socket_timeout=0.2), [], redis.Connection.send_packed_command
        batch = app.cached_batch(client, ttl=600, name="f")(lambda number: dict.fromkeys(number, "stored"))
        one = app.cached(client, ttl=600, name="f")(lambda number: "computed")
        batch(range(50))
        with monkeypatch.context() as patch:
            patch.setattr(redis.Connection, "send_packed_command", lambda *args: writes.append(args[0].port) or send(*args))
            assert (len(batch(range(50))), len(writes), len(set(writes))) == (50, 3, 3)
        ports = [client.get_node_from_key(one.key(number)).port for number in range(50)]
        frozen = cluster.node(3).cluster_clients_port
        cluster.pause(3)
        assert one(ports.index(frozen)) == "computed"
        assert {one(number) for number, port in enumerate(ports) if port != frozen} == {"stored"}
        wait_until(lambda: one(ports.index(frozen)) == "stored", what="the failover")

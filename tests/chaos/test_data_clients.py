"""Redis Cluster clients against real nodes during rebalancing, in both routing modes."""

import asyncio
import random
import re
import subprocess
import threading
from typing import TYPE_CHECKING, Final

import pytest
from redis.cluster import ClusterNode, RedisCluster

from tests.chaos.cluster import SOON_SECONDS, ChaosCluster, eventually
from tests.chaos.data_nemesis import DataNemesis
from tests.conftest import program

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from tests.chaos.cluster import ChaosNode

pytestmark = pytest.mark.trial

KEYS_COUNT: Final = 300
BENCHMARK_COUNT: Final = 3000


class Worker(threading.Thread):
    """Increments keys with redis-py's RedisCluster until it is stopped.

    Attributes:
        counts: the number of increments of each key.
        wrong: the errors.
    """

    def __init__(self, nodes: list[ChaosNode]) -> None:
        super().__init__(daemon=True)
        self.counts = [0] * KEYS_COUNT
        self.wrong: list[str] = []
        self._begin_at = nodes
        self._stopping = threading.Event()

    def run(self) -> None:
        client = RedisCluster(startup_nodes=[ClusterNode("127.0.0.1", node.cluster_clients_at) for node in self._begin_at])
        rng = random.Random(1)
        try:
            while not self._stopping.is_set() and not self.wrong:
                number = rng.randrange(KEYS_COUNT)
                self.counts[number] += 1
                found = client.incr(f"count:{number}")
                if found != self.counts[number]:
                    self.wrong.append(f"count:{number} stands at {found} instead of {self.counts[number]}")
        except Exception as error:
            self.wrong.append(f"{type(error).__name__}: {error}")
        finally:
            client.close()

    async def stop(self) -> None:
        self._stopping.set()
        await asyncio.to_thread(self.join, 20.0)
        assert not self.is_alive()


async def ran(*command: str, given: str = "", seconds: float = 60.0) -> str:
    """Run a program; return what it printed."""

    def run() -> str:
        done = subprocess.run(command, input=given, capture_output=True, text=True, timeout=seconds, check=False)
        assert done.returncode == 0, f"{command}: {done.stdout[-2000:]}{done.stderr[-2000:]}"
        return done.stdout + done.stderr

    return await asyncio.to_thread(run)


def in_cluster(tmp_path: Path, seed: int, test: Callable[[ChaosCluster, DataNemesis], object]) -> None:
    rng = random.Random(seed)

    async def run() -> None:
        async with ChaosCluster(tmp_path, rng, ()) as cluster:
            nemesis = DataNemesis(cluster, rng)
            try:
                await cluster.found(3)
                await nemesis.settled(3)
                going: object = test(cluster, nemesis)
                assert asyncio.iscoroutine(going)
                await going
            except BaseException as error:
                told = "\n".join(nemesis.events)
                raise AssertionError(f"{error!r}\n{told}\n{cluster.logs()}") from error

    asyncio.run(run())


def test_cluster_clients_count_correctly_during_rebalancing(tmp_path: Path, seed: int) -> None:
    cli, benchmark = program("redis-cli", "redis-tools"), program("redis-benchmark", "redis-tools")

    async def test(cluster: ChaosCluster, nemesis: DataNemesis) -> None:
        worker = Worker(cluster.nodes)
        worker.start()
        await eventually(lambda: sum(worker.counts) > 50, SOON_SECONDS, "the first counts")
        await nemesis.add()
        commands = "\n".join(f"set cli:{number} {number}\nget cli:{number}" for number in range(50))
        asked, measured, _ = await asyncio.gather(
            ran(cli, "-c", "-p", str(cluster.nodes[1].cluster_clients_at), given=commands),
            ran(
                benchmark,
                "--cluster",
                "-p",
                str(cluster.nodes[2].cluster_clients_at),
                "-t",
                "set,get",
                "-n",
                str(BENCHMARK_COUNT),
                "-q",
            ),
            nemesis.drain(),
        )
        values = [line for line in asked.splitlines() if not line.startswith("->")]
        assert values == [line for number in range(50) for line in ("OK", str(number))], values[:10]
        assert len(re.findall(r"[SG]ET: [\d.]+ requests per second", measured)) == 2, measured
        assert "Error" not in measured, measured
        counted = sum(worker.counts)
        await eventually(lambda: worker.wrong or sum(worker.counts) > counted + 50, SOON_SECONDS, "counts afterwards")
        await worker.stop()
        assert not worker.wrong, worker.wrong

    in_cluster(tmp_path, seed, test)

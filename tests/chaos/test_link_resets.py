"""Three real nodes whose links are reset while redis-py clients with default settings count and take jobs."""

import asyncio
import random
import threading
from typing import TYPE_CHECKING, Final

import pytest
import redis

from tests.chaos.cluster import SOON_SECONDS, ChaosCluster, eventually
from tests.chaos.wires import Weather

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.trial

JOBS_COUNT: Final = 50_000
RESETS_COUNT: Final = 8
CALLS_PER_RESET_COUNT: Final = 10
PAUSE_SECONDS: Final = 0.003


def test_each_increment_and_each_job_counts_once(tmp_path: Path) -> None:
    counts: list[int] = []
    jobs: list[int] = []
    calls: dict[int, int] = {}  # by port, since the last reset
    done = threading.Event()

    def work(port: int) -> None:
        with redis.Redis(port=port) as client:
            client_id = client.client_id()
            while not done.wait(PAUSE_SECONDS):
                counts.append(client.incr("{a}counter"))
                jobs.append(int(client.rpop("{a}jobs")))
                calls[port] += 1
            assert client.client_id() == client_id

    async def run() -> None:
        async with ChaosCluster(tmp_path, random.Random(1)) as cluster:
            await cluster.found(3)
            await cluster.settled()

            async def is_balanced() -> bool:
                reports = [await node.status() for node in cluster.nodes]
                return all(each and len(each["ring"]) == 3 and all(m["level"] for m in each["members"]) for each in reports)

            await eventually(is_balanced, SOON_SECONDS, "a ring of three")
            with redis.Redis(port=cluster.nodes[0].resp_at) as client:
                await asyncio.to_thread(client.lpush, "{a}jobs", *range(JOBS_COUNT))
                # With latency, a reset finds requests and replies in flight.
                cluster.wires.set(cluster.ways({0}) + cluster.ways({1}), Weather(delay=0.005))
                calls.update({node.resp_at: 0 for node in cluster.nodes})
                workers = asyncio.gather(*(asyncio.to_thread(work, node.resp_at) for node in cluster.nodes))
                try:
                    for _ in range(RESETS_COUNT):
                        calls.update(dict.fromkeys(calls, 0))
                        while min(calls.values()) < CALLS_PER_RESET_COUNT and not workers.done():
                            await asyncio.sleep(0.05)
                        for lane in list(cluster.wires.lanes):
                            lane.cut()
                finally:
                    done.set()
                    await workers
                assert sorted(counts) == list(range(1, len(counts) + 1))
                assert sorted(jobs) == list(range(len(jobs)))
                assert int(await asyncio.to_thread(client.get, "{a}counter")) == len(counts)
                assert await asyncio.to_thread(client.llen, "{a}jobs") == JOBS_COUNT - len(jobs)

    asyncio.run(run())

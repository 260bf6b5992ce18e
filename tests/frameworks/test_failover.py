"""Celery, RQ, BullMQ and Django, configured with three Sentinel addresses, survive the loss of each node in turn."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import random
import subprocess
import time
from typing import TYPE_CHECKING, NamedTuple

import pytest
from redis.asyncio import Redis

from hypercache.cluster._limits import SUSPICION_SAMPLES_MIN_COUNT
from hypercache.limits import HEARTBEAT_INTERVAL_SECONDS
from tests.chaos.cluster import SOON_SECONDS, ChaosCluster, eventually
from tests.frameworks.faults import is_down, kill, partition, recovered, sigstop
from tests.frameworks.installed import HERE, PACKAGES, PYTHON, needs_node_js, needs_python

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

pytestmark = [pytest.mark.ecosystem, needs_python, needs_node_js]

FRAMEWORKS = ("celery", "rq", "bullmq", "django")
RESUME_SECONDS = 3.0
CALIBRATION_SECONDS = (SUSPICION_SAMPLES_MIN_COUNT + 2) * HEARTBEAT_INTERVAL_SECONDS
"""A node that has just started suspects others later, until it has measured their heartbeats."""

CELERY_OPTIONS = ("--without-heartbeat", "--without-gossip", "--without-mingle")
"""These features open further connections and add 1 s to each reconnect."""

PROGRAMS = {
    "celery": (PYTHON, "-m", "celery", "-A", "failover_apps", "worker", "--pool=solo", *CELERY_OPTIONS),
    "rq": (PYTHON, HERE / "failover_apps.py", "rq"),
    "producers": (PYTHON, HERE / "failover_apps.py", "producers"),
    "bullmq": ("node", HERE / "failover_apps.js"),
}


class Event(NamedTuple):
    """A line of the applications' log (failover_apps.py)."""

    time: float
    framework: str
    kind: str
    detail: str


class Applications:
    """The workers and producers of all frameworks."""

    def __init__(self, directory: Path, cluster: ChaosCluster) -> None:
        self._directory = directory
        self._events: list[Event] = []
        (directory / "events").touch()
        self._file = (directory / "events").open()
        self._unfinished = ""
        sentinels = ",".join(f"127.0.0.1:{node.resp_at}" for node in cluster.nodes)
        environment = {
            **os.environ,
            "SENTINELS": sentinels,
            "PYTHONPATH": str(HERE),
            "NODE_PATH": str(PACKAGES),
            "C_FORCE_ROOT": "1",
        }
        self._processes = {}
        for name, command in PROGRAMS.items():
            with (directory / f"{name}.log").open("w") as log:
                self._processes[name] = subprocess.Popen(command, cwd=directory, env=environment, stdout=log, stderr=log)

    def close(self) -> None:
        self._file.close()
        for process in self._processes.values():
            process.kill()
            process.wait()

    def events(self, kind: str, framework: str = "") -> list[Event]:
        """Return the events of a kind so far. Fails if a process has exited."""
        for name, process in self._processes.items():
            assert process.poll() is None, f"{name} has exited:\n{(self._directory / f'{name}.log').read_text()[-4000:]}"
        # A line that crosses a page of the file can be read before it is complete.
        *lines, self._unfinished = (self._unfinished + self._file.read()).split("\n")
        self._events += [Event(*json.loads(line)) for line in lines]
        return [each for each in self._events if each.kind == kind and framework in ("", each.framework)]

    def jobs(self, kind: str, framework: str) -> set[str]:
        return {each.detail for each in self.events(kind, framework)}

    async def resumed(self, since: float, *, confirmed: bool = True) -> dict[str, float]:
        """Wait until each framework has run a job that was sent, and ``confirmed``, after a time. Return how long that took."""

        def took(framework: str) -> float:
            sent = {each.detail for each in self.events("sent", framework) if each.time > since}
            fresh = sent & self.jobs("confirmed", framework) if confirmed else sent
            return next((each.time - since for each in self.events("done", framework) if each.detail in fresh), 0.0)

        return {name: await eventually(lambda name=name: took(name), SOON_SECONDS, f"a job of {name}") for name in FRAMEWORKS}

    async def between_celery_jobs(self) -> None:
        """Wait until Celery has just run a job. As on Redis, it loses one if the broker fails right after BRPOP."""
        count = len(self.events("done", "celery"))
        await eventually(lambda: len(self.events("done", "celery")) > count, SOON_SECONDS, "a job of celery", every=0.005)


@contextlib.asynccontextmanager
async def running(directory: Path) -> AsyncIterator[tuple[ChaosCluster, Applications]]:
    async with ChaosCluster(directory, random.Random(1), sharded=False) as cluster:
        await cluster.found(3)
        await recovered(cluster)
        with contextlib.closing(Applications(directory, cluster)) as applications:
            await applications.resumed(time.time())
            yield cluster, applications


async def check_jobs(cluster: ChaosCluster, applications: Applications, kind: str) -> None:
    """Check that the jobs with an event of this kind are all in the parked queues, and are all run by the workers."""
    promised = {framework: applications.jobs(kind, framework) for framework in FRAMEWORKS}
    async with Redis(port=cluster.nodes[0].resp_at, decode_responses=True) as client:
        parked = {
            "celery": [json.loads(message)["headers"]["id"] for message in await client.lrange("parked", 0, -1)],
            "rq": await client.lrange("rq:queue:parked", 0, -1),
            "bullmq": await client.lrange("bull:parked:wait", 0, -1),
            "django": await client.lrange("ledger", 0, -1),
        }
    assert {name: jobs.difference(parked[name]) for name, jobs in promised.items()} == {name: set() for name in FRAMEWORKS}
    for name, jobs in promised.items():
        await eventually(
            lambda name=name, jobs=jobs: jobs <= applications.jobs("done", name), SOON_SECONDS, f"the run of all jobs of {name}"
        )
    assert applications.events("wrong") == []


@pytest.mark.alone
@pytest.mark.parametrize("fault", [kill, sigstop, partition], ids=lambda fault: fault.__name__)
def test_applications_survive_the_loss_of_each_node(tmp_path, fault):
    async def run() -> None:
        outages = {}
        async with running(tmp_path) as (cluster, applications):
            for node in cluster.nodes:
                await applications.resumed(time.time() + CALIBRATION_SECONDS)
                await applications.between_celery_jobs()
                async with fault(cluster, node):
                    outages[node.number] = await applications.resumed(time.time() + 0.02)
                    await eventually(lambda node=node: is_down(cluster, node), SOON_SECONDS, "the detection of the fault", 0.2)
                    await applications.resumed(time.time())
                await recovered(cluster)
                await applications.resumed(time.time())
            print(f"seconds until service resumed, by node: {outages}")
            await check_jobs(cluster, applications, "confirmed")
            assert applications.events("reply") == []
        assert max(max(each.values()) for each in outages.values()) <= RESUME_SECONDS

    asyncio.run(run())


def test_a_rolling_restart_causes_no_error_reply_and_loses_nothing(tmp_path):
    async def run() -> None:
        async with running(tmp_path) as (cluster, applications):
            for node in cluster.nodes:
                await node.stop()
                await cluster.restart(node)
                await recovered(cluster)
                await applications.resumed(time.time())
            await check_jobs(cluster, applications, "sent")
            assert applications.events("reply") == []

    asyncio.run(run())

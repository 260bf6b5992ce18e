"""A primary takes no data for the blocked clients of a node or proxy that has stopped responding."""

import random
from collections import Counter
from typing import Any

import pytest

from hypercache.resp.execution._limits import BLOCKED_PRIORITY_SECONDS
from tests.blocking.routes import SETTLE_SECONDS, Route, served
from tests.conftest import seeds

pytestmark = pytest.mark.medium

# The command of the worker, the one that adds a job, and one that replies with a true value only while the job is untouched.
JOBS = [
    ("BLPOP @a 0", "RPUSH @a v", "LLEN @a"),
    ("BLMPOP 0 1 @b LEFT", "RPUSH @b v", "LLEN @b"),
    ("BLMOVE @c @taken LEFT LEFT 0", "RPUSH @c v", "LLEN @c"),
    ("BZPOPMIN @d 0", "ZADD @d 1 v", "ZCARD @d"),
    ("XREADGROUP GROUP g c BLOCK 0 STREAMS @s >", "XADD @s * f v", "XREADGROUP GROUP g d STREAMS @s >"),
    ("PLUG.TAKE @e 1 0", "INCR @e", "INCRBY @e 0"),
]
FAULTS = ["freeze", "partition", "no input", "no output"]


def silence(route: Route, fault: str) -> None:
    cluster = route.cluster
    others = [each for each in cluster.world.machines if each != route.via]
    if fault == "freeze":
        cluster.pause(route.via)
    elif fault == "no input":
        cluster.partition(others, [route.via], one_way=True)
    else:
        cluster.partition([route.via], others, one_way=fault == "no output")


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize(
    "name",
    [
        "unsharded proxy",
        *(pytest.param(each, marks=pytest.mark.slow) for each in ("unsharded node", "sharded node", "quorum node")),
    ],
)
def test_a_job_survives_the_death_of_a_silent_node_whose_client_waited_for_it(name: str, fault: str) -> None:
    route = Route(name)
    route.ask("XGROUP CREATE @s g $ MKSTREAM")
    route.block(*(waits for waits, _, _ in JOBS))
    silence(route, fault)
    for _, adds, _ in JOBS:
        assert route.writer.ask(*route.words(adds))
    route.cluster.run(0.1)
    route.cluster.kill(route.via)
    route.cluster.run(3.0)
    assert [shows for _, _, shows in JOBS if not route.ask(shows)] == []


@pytest.mark.parametrize(("waits", "adds"), [each[:2] for each in (JOBS[0], *JOBS[-2:])])
def test_a_silent_node_delays_only_the_first_job(waits: str, adds: str) -> None:
    route = Route("unsharded proxy")
    route.ask("XGROUP CREATE @s g $ MKSTREAM")
    route.block(*[waits] * 3)
    clients = route.block(*[waits] * 2, via=route.primary % 3 + 1)
    route.cluster.pause(route.via)
    route.ask(adds)
    route.cluster.run(BLOCKED_PRIORITY_SECONDS)
    assert served(clients) == [0]
    route.ask(adds)
    assert served(clients) == [0, 1]


@pytest.mark.parametrize("seed", seeds(1, 6, pytest.mark.slow))
def test_each_job_that_is_pushed_during_a_fault_is_delivered_once(seed: int) -> None:
    route, rng = Route("unsharded proxy"), random.Random(seed)
    cluster, pushed = route.cluster, 0
    workers: list[Any] = []
    for _ in range(4):
        for via in rng.sample((1, 2, 3, route.via, route.via), 5):
            workers += [route.connect(via)]
            workers[-1].send(*route.words("BLPOP @k 0"))
            cluster.run(SETTLE_SECONDS)
        silence(route, rng.choice(FAULTS))
        for _ in range(5):
            cluster.run(rng.random() * 0.2)
            pushed += 1
            assert route.writer.ask(*route.words(f"RPUSH @k {pushed}"))
        if is_killed := rng.random() < 0.5:
            cluster.kill(route.via)
        else:
            cluster.resume(route.via)
        cluster.heal()
        if is_killed:
            route.via = cluster.add_proxy()
        cluster.run(4.0)
    delivered = [reply[1] for worker in workers for reply in worker.replies]
    assert Counter(map(int, delivered + route.ask("LRANGE @k 0 -1"))) == Counter(range(1, pushed + 1))

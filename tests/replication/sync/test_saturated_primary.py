"""A catch-up ends while clients write faster than the returning node receives."""

from itertools import count
from typing import Any

import pytest

from hypercache.replication.sync.catch_up import CatchUp
from tests.harness.simulated import SimulatedCluster

KEYS_COUNT = 2000
WRITES_PER_STEP = 40


@pytest.mark.parametrize("returning", ["primary", "replica"])
@pytest.mark.parametrize("command", ["SET", "DEL and SET"])
def test_a_catch_up_ends_in_one_pass_although_its_outbox_keeps_overflowing(monkeypatch, returning: str, command: str) -> None:
    cluster = SimulatedCluster(3, "cluster.sharding=off", "replication.outbox=150", "replication.window=2")
    number = next(each for each in cluster.running() if (each == cluster.primary()) is (returning == "primary"))
    other = max(set(cluster.running()) - {number})
    cluster.kill(number)
    cluster.run(2.0)
    client, numbers = cluster.client(cluster.primary() if returning == "replica" else other), count()
    primary: Any = cluster.node(cluster.primary()).sharding.replication

    def write() -> None:
        written = [next(numbers) for _ in range(WRITES_PER_STEP)]
        deletions = [("DEL", f"key{(each + KEYS_COUNT // 2) % KEYS_COUNT}") for each in written] if command != "SET" else []
        client.send_all(*deletions, *[("SET", f"key{each % KEYS_COUNT}", each) for each in written])

    for _ in range(KEYS_COUNT // WRITES_PER_STEP):
        write()
        cluster.run(0.01)
    compared, job_done = [], CatchUp._job_done
    monkeypatch.setattr(CatchUp, "_job_done", lambda self, job, in_sync: (compared.append(job), job_done(self, job, in_sync)))
    cluster.slow_down(0.05, [number], cluster.running())
    cluster.start(number)
    outbox = primary.replicator.feeds[number].outbox
    overflows = outbox.overflows

    def has_caught_up() -> bool:
        write()
        return cluster.is_ready(number) and (returning == "replica" or cluster.serving() == [number])

    cluster.wait(has_caught_up, step=0.01)
    assert outbox.overflows > overflows + 10
    slot_sets = [job.slot_set for job in compared if "default" in job.stores]
    assert sum(slot_sets).bit_count() == sum(each.bit_count() for each in slot_sets) > 0

    def contents() -> set[tuple[Any, ...]]:
        stores = (cluster.node(each).keyspace.stores["default"] for each in cluster.running())
        return {tuple((key, store.peek(key)) for key in sorted(store.keys())) for store in stores}

    cluster.wait(lambda: len(contents()) == 1, step=0.5)

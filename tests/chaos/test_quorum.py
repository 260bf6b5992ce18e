"""Quorum stores on real nodes: linearizable per key, with no acknowledged write lost in failures or partitions."""

import asyncio
import random
import time
from typing import TYPE_CHECKING, Final

import pytest

from hypercache.testing.checker.histories import Outcome
from hypercache.testing.checker.linearizability import find_violation
from tests.chaos.clients import Connection, Load, LostError, each_of, lost_or_doubled
from tests.chaos.cluster import SOON_SECONDS, ChaosCluster, eventually
from tests.chaos.data_nemesis import DataNemesis
from tests.chaos.wires import BLOCKED

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.trial

SIZE: Final = 4
STORE: Final = "sure"
LONG_SECONDS: Final = 600.0
OFFLINE_SECONDS: Final = 4.0
SERVED_SECONDS: Final = 30.0
HARMS: Final = (
    "kill a node", "pause a node", "cut off a node", "cut the cluster in two", "a node hears nobody", "nobody hears a node",
)  # fmt: skip
MOVES: Final = ("add a node", "drain a node", "give a node its weight back")


class QuorumNemesis:
    """Injects one fault at a time and waits for full recovery, because data that a majority loses is gone."""

    def __init__(self, cluster: ChaosCluster, load: Load, rng: random.Random) -> None:
        self.data = DataNemesis(cluster, rng)
        self._cluster = cluster
        self._load = load
        self._rng = rng

    async def strike(self, name: str) -> None:
        self.data.note(name)
        if name == "a node hears nobody":
            await self._drop_traffic(to=False, back=True)
        elif name == "nobody hears a node":
            await self._drop_traffic(to=True, back=False)
        else:
            await {**self.data.harms, **self.data.moves}[name]()
        await self._load.progress()
        self.data.note("served again")
        await self.data.settled()

    async def _drop_traffic(self, *, to: bool, back: bool) -> None:
        number = self._rng.choice(self._cluster.serving).number
        self._cluster.wires.set(self._cluster.ways({number}, to=to, back=back), BLOCKED)
        self.data.note(f"node {number}")
        await asyncio.sleep(self._rng.uniform(1.0, OFFLINE_SECONDS))
        self._cluster.wires.heal()


async def made(cluster: ChaosCluster, name: str) -> None:
    """Create a quorum store, and wait until every node has it."""
    connection = Connection(cluster.nodes[0].resp_at)
    await connection.open()
    reply = await connection.ask("HYPERCACHE.STORE", "CREATE", name, "LEVEL", "quorum")
    assert reply == b"OK", reply
    connection.close()

    async def is_known() -> bool:
        for node in cluster.nodes:
            each = Connection(node.resp_at, name)
            try:
                await each.open()
            except LostError:
                return False
            each.close()
        return True

    await eventually(is_known, SOON_SECONDS, "the store at every node")


async def read_all(load: Load) -> None:
    """Read every key at every node, retrying until all respond."""
    deadline = time.monotonic() + SERVED_SECONDS
    while True:
        try:
            await load.read_all()
        except AssertionError, LostError:
            if time.monotonic() > deadline:
                raise
            await asyncio.sleep(0.2)
        else:
            return


def judge(load: Load) -> str:
    """Check the history and return a summary."""
    operations = load.history.operations()
    violation = find_violation(operations)
    assert violation is None, violation
    final = next(each.result for each in reversed(operations) if each.key == b"log" and each.call == ("get",))
    assert not (wrong := lost_or_doubled(operations, final or b"")), wrong[:5]
    assert not load.surprises, load.surprises[:5]
    counts = ", ".join(f"{each_of(operations, outcome)} {outcome.name}" for outcome in Outcome)
    return f"{len(operations)} operations: {counts}"


@pytest.mark.parametrize("seconds", [0.0, pytest.param(LONG_SECONDS, marks=pytest.mark.long)])
def test_quorum_store_is_linearizable_and_loses_nothing_under_rebalancing_and_faults(
    tmp_path: Path, seconds: float, seed: int
) -> None:
    rng = random.Random(seed)

    async def run() -> None:
        async with ChaosCluster(tmp_path, rng) as cluster:
            nemesis: QuorumNemesis | None = None
            try:
                await cluster.found(SIZE)
                await DataNemesis(cluster, rng).settled(SIZE)
                await made(cluster, STORE)
                load = Load([node.resp_at for node in cluster.nodes], STORE, rng)
                nemesis = QuorumNemesis(cluster, load, rng)
                load.start()
                await load.progress()
                deadline = time.monotonic() + seconds
                for step in (*MOVES, *HARMS):
                    await nemesis.strike(step)
                while time.monotonic() < deadline:
                    await nemesis.strike(rng.choice((*MOVES, *HARMS)))
                await load.stop()
                await read_all(load)
                nemesis.data.note(judge(load))
            except BaseException as error:
                told = "\n".join(nemesis.data.events) if nemesis is not None else ""
                raise AssertionError(f"--seed {seed}: {error!r}\n{told}\n{cluster.logs()}") from error
            (tmp_path / "events").write_text("\n".join(nemesis.data.events))

    asyncio.run(run())

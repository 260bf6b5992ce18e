"""Three real nodes under two faults at a time, with every data type, large values and transactions, and slow commands.

No transaction is torn, none that was confirmed is lost, none that was discarded returns, and two nodes serve without the third.
"""

import asyncio
import random
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Final

import pytest

from tests.chaos.clients import MANY_SECONDS, Connection
from tests.chaos.cluster import ChaosCluster, ChaosNode, eventually
from tests.chaos.data_nemesis import OFFLINE_SECONDS, PLAN_SECONDS, DataNemesis
from tests.chaos.mixed_load import Shape, Writer
from tests.chaos.wires import BLOCKED, FAIR

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence
    from pathlib import Path

pytestmark = pytest.mark.trial

FAULTS: Final = ("kill", "stop", "pause", "cut")
SETTINGS: Final = ("persistence.mode=log", "persistence.fsync=always", "resp.debug_command=yes", "replication.repair_interval=2")
PART_BYTES: Final = 8000


def shapes(size: int, slow_seconds: float) -> list[Shape]:
    """Return the writers' shapes. ``size`` is that of the largest value, and of the largest transaction, in bytes."""
    pause = size / 20_000_000
    return [
        *(Shape(level, level) for level in ("async", "quorum", "raft")),
        Shape("large value", part_bytes=size, pause=pause),
        Shape("large transaction", parts=size // PART_BYTES, part_bytes=PART_BYTES, pause=pause),
        Shape("slow", slow_seconds=slow_seconds, pause=1.5 * slow_seconds),
    ]


async def ask(node: ChaosNode, *command: object) -> Any:
    connection = Connection(node.resp_at)
    await connection.open()
    try:
        reply = await connection.ask(*command, seconds=MANY_SECONDS)
    finally:
        connection.close()
    assert not isinstance(reply, Exception), f"{command}: {reply}"
    return reply


class Trial:
    """A cluster, its writers and its faults."""

    def __init__(self, cluster: ChaosCluster, rng: random.Random) -> None:
        self.nemesis = DataNemesis(cluster, rng)
        self._cluster = cluster
        self._rng = rng
        self._writers: list[Writer] = []

    async def run(self, load: Sequence[Shape], pairs: Sequence[tuple[str, str]]) -> None:
        nodes = self._cluster.nodes
        await self._cluster.found(3)
        await self.nemesis.settled(3)
        await ask(nodes[0], "HYPERCACHE.STORE", "SET", "default", "SHARDING", "off")
        for level in ("quorum", "raft"):
            await ask(nodes[0], "HYPERCACHE.STORE", "CREATE", level, "LEVEL", level)
        self._writers = [Writer(shape, [node.resp_at for node in nodes], self._rng) for shape in load]
        stop = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            for writer in self._writers:
                tasks.create_task(writer.run(stop))
            for pair in pairs:
                await self._recovered()
                await self._double_fault(*pair)
            await self._recovered()
            stop.set()
        await self.nemesis.settled(3)
        for writer in self._writers:
            copies = [await writer.audit_copy(node.resp_at) for node in nodes]
            assert copies[0] == copies[1] == copies[2], f"{writer.shape.name}: the nodes differ"
        self.nemesis.note(self.summary())

    def summary(self) -> str:
        return "".join(
            f"\n{each.shape.name}: {len(each.acknowledged)} acknowledged, {len(each.confirmed)} confirmed, "
            f"{len(each.discarded)} discarded; errors: {dict(each.errors)}"
            for each in self._writers
        )

    async def _recovered(self) -> None:
        """Wait until every writer has another confirmed transaction, and all nodes are in sync."""
        before = [(each, len(each.confirmed)) for each in self._writers]
        await eventually(lambda: all(len(each.confirmed) > count for each, count in before), PLAN_SECONDS, "confirmed writes")
        await self.nemesis.settled(3)

    async def _double_fault(self, first: str, second: str) -> None:
        """Inject two faults, one of them at the primary. The second begins before, during or after the first one's failover."""
        nodes, rng = self._cluster.nodes, self._rng
        port = int((await ask(nodes[0], "SENTINEL", "get-master-addr-by-name", "mymaster"))[1])
        victims = [next(node for node in nodes if node.resp_at == port), rng.choice([n for n in nodes if n.resp_at != port])]
        if rng.random() < 0.25:
            victims.reverse()
        async with self._fault(first, victims[0]):
            await asyncio.sleep(rng.uniform(0.0, OFFLINE_SECONDS))
            async with self._fault(second, victims[1]):
                await asyncio.sleep(rng.uniform(0.0, OFFLINE_SECONDS))
            for level in ("async", "quorum", "raft"):
                await self._served(level, [node for node in nodes if node is not victims[0]])
            self.nemesis.note("two nodes serve")

    async def _served(self, level: str, nodes: Sequence[ChaosNode]) -> None:
        """Wait until each of some nodes accepts a write to a store."""
        for node in nodes:
            probe = Writer(Shape(f"probe {self._rng.random()}", level), [node.resp_at], self._rng)
            stop = asyncio.Event()
            async with asyncio.TaskGroup() as tasks:
                running = tasks.create_task(probe.run(stop))
                await eventually(lambda probe=probe: probe.acknowledged, PLAN_SECONDS, f"{level} at node {node.number}")  # type: ignore[misc]
                running.cancel()

    @asynccontextmanager
    async def _fault(self, kind: str, node: ChaosNode) -> AsyncIterator[None]:
        cluster = self._cluster
        self.nemesis.note(f"{kind} node {node.number}")
        ways = cluster.ways({node.number})
        if kind == "kill":
            node.kill()
        elif kind == "stop":
            await node.stop()
        elif kind == "pause":
            node.pause()
        else:
            # A path that the first fault has cut must stay cut.
            ways = [way for way in ways if not cluster.wires.between(*way).blocked]
            cluster.wires.set(ways, BLOCKED)
        yield
        if kind == "pause":
            node.resume()
        elif kind == "cut":
            cluster.wires.set(ways, FAIR)
        else:
            await cluster.restart(node)
        self.nemesis.note(f"node {node.number} is back")


def run_trial(tmp_path: Path, seed: int, load: Sequence[Shape], pairs: Sequence[tuple[str, str]]) -> None:
    rng = random.Random(seed)

    async def run() -> None:
        async with ChaosCluster(tmp_path, rng, SETTINGS) as cluster:
            trial = Trial(cluster, rng)
            try:
                await trial.run(load, pairs)
            except Exception as error:
                events = "\n".join(trial.nemesis.events)
                raise AssertionError(f"seed {seed}: {error!r}\n{events}{trial.summary()}\n{cluster.logs()}") from error
            (tmp_path / "events").write_text("\n".join(trial.nemesis.events))

    asyncio.run(run())


def test_transactions_of_all_types_and_sizes_survive_two_faults_at_a_time(tmp_path: Path, seed: int) -> None:
    run_trial(tmp_path, seed, shapes(20_000_000, 3.0), [("kill", random.Random(seed).choice(FAULTS))])


@pytest.mark.long
@pytest.mark.parametrize("first", FAULTS)
def test_transactions_of_100_mb_survive_every_pair_of_faults(tmp_path: Path, seed: int, first: str) -> None:
    run_trial(tmp_path, seed, shapes(100_000_000, 6.0), [(first, second) for second in FAULTS])

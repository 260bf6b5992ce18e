"""Nemesis for a cluster with data: joins, drains and removals; kills, pauses and partitions."""

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final

from tests.chaos.clients import Connection, LostError
from tests.chaos.cluster import SOON_SECONDS, eventually
from tests.chaos.data_copies import agreed
from tests.chaos.wires import BLOCKED

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable

    from tests.chaos.cluster import ChaosCluster, ChaosNode

PLAN_SECONDS: Final = 90.0
OFFLINE_SECONDS: Final = 4.0
"""Comfortably longer than the failure detection time."""


class DataNemesis:
    """Rebalances a cluster and injects faults.

    Args:
        cluster: the cluster.
        rng: chooses victims and durations.

    Attributes:
        events: its actions, with their times.
        leaving: the client ports of the removed nodes.
        moves: actions that move data without a fault.
        harms: faults, injected one at a time.
    """

    def __init__(self, cluster: ChaosCluster, rng: random.Random) -> None:
        self.events: list[str] = []
        self.leaving: set[int] = set()
        self._cluster = cluster
        self._rng = rng
        self._began = time.monotonic()
        self.moves: dict[str, Callable[[], Awaitable[None]]] = {
            "add a node": self.add,
            "drain a node": self.drain,
            "give a node its weight back": self.weigh,
            "remove a node": self.remove,
        }
        self.harms: dict[str, Callable[[], Awaitable[None]]] = {
            "kill a node": self.kill,
            "pause a node": self.pause,
            "cut off a node": self.cut,
            "cut the cluster in two": self.halve,
            "restart a node": self.restart,
        }

    def note(self, event: str) -> None:
        """Record an event."""
        self.events.append(f"{time.monotonic() - self._began:.2f} s: {event}")

    async def settled(self, size: int = 1, seconds: float = PLAN_SECONDS) -> dict[str, Any]:
        """Wait until no plan is pending and the ring has at least `size` members, all up and in sync.

        Returns:
            The status report.
        """

        async def is_settled() -> dict[str, Any] | None:
            report = await agreed(self._cluster)
            return report if report is not None and len(report["ring"]) >= size else None

        report: dict[str, Any] = await eventually(is_settled, seconds, "a ring at rest", 0.2)
        self.note(f"at rest, with {len(report['ring'])} nodes in the ring")
        return report

    # Rebalancing

    async def add(self) -> None:
        """Have a node join, and wait until it has its share."""
        node = await self._cluster.add()
        self.note(f"added node {node.number}")
        await self._until_in_ring(node, True)

    async def drain(self) -> None:
        """Drain a node."""
        node = self._rng.choice(await self._in_ring(True))
        await self._say("DRAIN", str(await id_of(node)), of=node)
        self.note(f"drains node {node.number}")
        await self._until_in_ring(node, False)

    async def weigh(self) -> None:
        """Give a drained node its share back."""
        for node in await self._in_ring(False):
            await self._say("WEIGHT", str(await id_of(node)), "128", of=node)
            self.note(f"weighs node {node.number} again")
            await self._until_in_ring(node, True)

    async def remove(self) -> None:
        """Remove a node, and wait until it exits."""
        node = self._rng.choice(await self._in_ring(True))
        self.leaving.add(node.resp_at)
        await self._say("REMOVE", str(await id_of(node)), of=node)
        self.note(f"removes node {node.number}")
        await eventually(lambda: not node.is_alive, PLAN_SECONDS, f"the end of node {node.number}")

    # Faults

    async def kill(self) -> None:
        """Kill a node, and restart it after the others have detected the failure."""
        node = self._rng.choice(self._cluster.serving)
        node.kill()
        self.note(f"killed node {node.number}")
        await asyncio.sleep(OFFLINE_SECONDS)
        await self._cluster.restart(node)
        self.note(f"started node {node.number} again")

    async def pause(self) -> None:
        """Stop a node for long enough that the others suspect it."""
        node = self._rng.choice(self._cluster.serving)
        node.pause()
        self.note(f"paused node {node.number}")
        await asyncio.sleep(self._rng.uniform(1.0, OFFLINE_SECONDS))
        node.resume()
        self.note(f"node {node.number} goes on")

    async def cut(self) -> None:
        """Isolate one node."""
        await self._cut(set(self._rng.sample([node.number for node in self._cluster.serving], 1)))

    async def halve(self) -> None:
        """Partition the cluster into halves."""
        numbers = [node.number for node in self._cluster.serving]
        await self._cut(set(self._rng.sample(numbers, len(numbers) // 2)))

    async def restart(self) -> None:
        """Restart a node gracefully."""
        node = self._rng.choice(self._cluster.serving)
        await node.stop()
        self.note(f"stopped node {node.number}")
        await self._cluster.restart(node)

    # Helpers

    async def _cut(self, some: set[int]) -> None:
        self._cluster.wires.set(self._cluster.ways(some), BLOCKED)
        self.note(f"cut off {sorted(some)}")
        await asyncio.sleep(self._rng.uniform(1.0, OFFLINE_SECONDS))
        self._cluster.wires.heal()
        self.note("healed")

    async def _in_ring(self, wanted: bool) -> list[ChaosNode]:
        """Return the nodes that hold slots, or those that hold none."""
        report = await self.settled()
        ring = {each["id"] for each in report["ring"]}
        return [node for node in self._cluster.serving if (await id_of(node) in ring) == wanted]

    async def _until_in_ring(self, node: ChaosNode, wanted: bool) -> None:
        node_id = await id_of(node)

        async def is_so() -> bool:
            report = await agreed(self._cluster)
            return report is not None and (node_id in {each["id"] for each in report["ring"]}) == wanted

        await eventually(is_so, PLAN_SECONDS, f"node {node.number} {'in' if wanted else 'out of'} the ring", 0.1)
        self.note("carried out")

    async def _say(self, *words: str, of: ChaosNode) -> None:
        """Send a HYPERCACHE.NODE command about node `of` to another node."""
        others = [node for node in self._cluster.serving if node is not of]
        connection = Connection(self._rng.choice(others).resp_at)
        await connection.open()
        try:
            reply = await connection.ask("HYPERCACHE.NODE", *words, seconds=PLAN_SECONDS)
        except LostError as lost:
            raise AssertionError(f"{words}: {lost}") from lost
        finally:
            connection.close()
        assert reply == b"OK", f"{words}: {reply}"


async def id_of(node: ChaosNode) -> int:
    """Return a node's id."""
    report = await eventually(node.status, SOON_SECONDS, f"a status of node {node.number}")
    return int(report["node"]["id"])

"""The ways in which a node is lost, each as a block at whose end it returns."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from redis.asyncio import Redis

from tests.chaos.cluster import SOON_SECONDS, ChaosCluster, ChaosNode, eventually
from tests.chaos.wires import BLOCKED

if TYPE_CHECKING:
    from collections.abc import AsyncIterator


@contextlib.asynccontextmanager
async def kill(cluster: ChaosCluster, node: ChaosNode) -> AsyncIterator[None]:
    node.kill()
    yield
    await cluster.restart(node)


@contextlib.asynccontextmanager
async def sigstop(cluster: ChaosCluster, node: ChaosNode) -> AsyncIterator[None]:
    node.pause()
    yield
    node.resume()


@contextlib.asynccontextmanager
async def partition(cluster: ChaosCluster, node: ChaosNode) -> AsyncIterator[None]:
    """Cut a node off from the others. Clients still reach it."""
    cluster.wires.set(cluster.ways({node.number}), BLOCKED)
    yield
    cluster.wires.heal()


async def is_down(cluster: ChaosCluster, node: ChaosNode) -> bool:
    report = await cluster.nodes[node.number - 1].status()
    return report is not None and any(each["name"] == f"n{node.number}" and each["state"] == "down" for each in report["members"])


async def recovered(cluster: ChaosCluster) -> None:
    """Wait until all nodes are in sync, and name the same primary."""

    async def is_recovered() -> bool:
        primaries = set()
        for node in cluster.nodes:
            async with Redis(port=node.resp_at, protocol=3) as client:
                members = await client.execute_command("HYPERCACHE.NODE", "LIST")
                if not all(member[b"level"] and member[b"slots"] for member in members):
                    return False
                primaries.add(str(await client.execute_command("SENTINEL", "get-master-addr-by-name", "mymaster")))
        return len(primaries) == 1

    await cluster.settled()
    await eventually(is_recovered, SOON_SECONDS, "recovery", every=0.1)

"""Job queues at every level while their nodes are killed: no acknowledged job is lost or delivered twice."""

import asyncio
import random
import time
from typing import TYPE_CHECKING, Final

import pytest

from hypercache.slots import slot_of
from tests.chaos.clients import Connection
from tests.chaos.cluster import ChaosCluster
from tests.chaos.data_copies import node_ids, table_of
from tests.chaos.data_nemesis import DataNemesis
from tests.chaos.queue_load import TAG, Queue, QueueLoad

if TYPE_CHECKING:
    from pathlib import Path

    from tests.chaos.cluster import ChaosNode

pytestmark = pytest.mark.trial

SIZE: Final = 3
LEVELS: Final = ("async", "quorum", "raft")
KINDS: Final = ("reliable", "plain", "stream")
OFFLINE_SECONDS: Final = 6.0
LONG_SECONDS: Final = 400.0
SERVED_SECONDS: Final = 30.0


async def made(cluster: ChaosCluster) -> list[Queue]:
    """Return queues of each kind in a new store of each level."""
    connection = Connection(cluster.nodes[0].resp_at)
    await connection.open()
    for level in LEVELS:
        reply = await connection.ask("HYPERCACHE.STORE", "CREATE", f"jobs-{level}", "LEVEL", level)
        assert reply == b"OK", reply
    connection.close()
    return [Queue(kind, f"jobs-{level}", strict=level != "async") for level in LEVELS for kind in KINDS]


async def primary(cluster: ChaosCluster, nemesis: DataNemesis) -> ChaosNode:
    """Return the primary of the async and quorum queues when all nodes are up."""
    report = await nemesis.settled(SIZE)
    return (await node_ids(cluster))[table_of(report).lists[slot_of(TAG.encode())][0]]


@pytest.mark.parametrize("seconds", [0.0, pytest.param(LONG_SECONDS, marks=pytest.mark.long)])
def test_queues_keep_their_delivery_guarantees_while_nodes_die(tmp_path: Path, seconds: float, seed: int) -> None:
    rng = random.Random(seed)

    async def run() -> None:
        async with ChaosCluster(tmp_path, rng) as cluster:
            nemesis = DataNemesis(cluster, rng)
            load: QueueLoad | None = None

            async def kill(node: ChaosNode) -> None:
                assert load is not None
                await asyncio.sleep(rng.random())
                node.kill()
                nemesis.note(f"killed node {node.number}, port {node.resp_at}")

                async def start() -> None:
                    await asyncio.sleep(rng.uniform(0.0, OFFLINE_SECONDS))
                    await cluster.restart(node)
                    nemesis.note("started it again")

                async def serve() -> None:
                    await load.progress(SERVED_SECONDS)
                    nemesis.note("all are served")

                await asyncio.gather(start(), serve())
                await serve()
                await nemesis.settled(SIZE)

            try:
                await cluster.found(SIZE)
                await nemesis.settled(SIZE)
                load = QueueLoad([node.resp_at for node in cluster.nodes], await made(cluster), rng)
                await load.start()
                await load.progress(SERVED_SECONDS)
                await kill(await primary(cluster, nemesis))
                await kill(await cluster.leader())
                await kill(await primary(cluster, nemesis))
                deadline = time.monotonic() + seconds
                while time.monotonic() < deadline:
                    await kill(rng.choice(cluster.nodes))
                await load.stop(SERVED_SECONDS)
                assert not (wrong := load.wrong()), "\n".join(wrong[:20])
            except BaseException as error:
                told = "\n".join([*nemesis.events, load.counts() if load is not None else ""])
                raise AssertionError(f"--seed {seed}: {error}\n{told}\n{cluster.logs()}") from error
            print(f"--seed {seed}", *nemesis.events, load.counts(), sep="\n")

    asyncio.run(run())

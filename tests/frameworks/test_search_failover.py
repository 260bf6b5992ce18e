"""The libraries for search find their documents and indexes after a node is killed, with the same client objects."""

from __future__ import annotations

import asyncio
import contextlib
import random
import subprocess
from typing import TYPE_CHECKING

import pytest
from redis.asyncio import Redis

from tests.chaos.cluster import SOON_SECONDS, ChaosCluster, ChaosNode, eventually
from tests.frameworks.faults import is_down, recovered
from tests.frameworks.installed import SEARCH_CASES, SEARCH_WITHOUT_SENTINEL, needs, search_command

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

pytestmark = [pytest.mark.ecosystem, needs(*SEARCH_CASES)]

RUN_SECONDS = 240
NEED_AN_UNSHARDED_STORE = ("langgraph_", "langchainVectorStore", "langchainFluentVectorStore")
"""The prefixes of the cases that use transactions across slots."""


@contextlib.asynccontextmanager
async def between_writes_and_reads(url: str, skipped: tuple[str, ...] = ()) -> AsyncIterator[None]:
    """Run the first half of all cases before the block, and the second half after it."""
    processes = []
    try:
        for environment, names in SEARCH_CASES.items():
            cases = ",".join(name for name in names if not name.startswith(skipped))
            pipes = dict.fromkeys(("stdin", "stdout"), subprocess.PIPE)
            if cases:
                processes.append(await asyncio.create_subprocess_exec(*search_command(environment), url, cases, **pipes))
        for process in processes:
            assert await asyncio.wait_for(process.stdout.readline(), RUN_SECONDS) == b"stored\n"
        yield
        await asyncio.wait_for(asyncio.gather(*(process.communicate(b"\n") for process in processes)), RUN_SECONDS)
        assert [process.returncode for process in processes] == [0] * len(processes)
    finally:
        for process in processes:
            if process.returncode is None:
                process.kill()
                await process.wait()


async def replicated(cluster: ChaosCluster) -> None:
    """Wait until the replicas have all writes. An async store may lose the last ones in a failover."""

    async def is_replicated() -> bool:
        for node in cluster.nodes:
            async with Redis(port=node.resp_at) as client:
                if (await client.info("replication"))["hypercache_level_members"] < len(cluster.nodes) - 1:
                    return False
        return True

    await eventually(is_replicated, SOON_SECONDS, "replication")


async def primary_port(node: ChaosNode) -> int:
    async with Redis(port=node.resp_at) as client:
        return int((await client.execute_command("SENTINEL", "get-master-addr-by-name", "mymaster"))[1])


@pytest.mark.parametrize("size", [3, 4])
def test_libraries_follow_a_failover_through_sentinel(tmp_path, size):
    async def run() -> None:
        async with ChaosCluster(tmp_path, random.Random(1), sharded=False) as cluster:
            await cluster.found(size)
            await recovered(cluster)
            url = "sentinel://" + ",".join(f"127.0.0.1:{node.resp_at}" for node in cluster.nodes)
            async with between_writes_and_reads(url, SEARCH_WITHOUT_SENTINEL):
                port = await primary_port(cluster.nodes[0])
                primary, *others = sorted(cluster.nodes, key=lambda node: node.resp_at != port)
                await replicated(cluster)
                primary.kill()

                async def has_new_primary() -> bool:
                    return port not in [await primary_port(node) for node in others]

                await eventually(has_new_primary, SOON_SECONDS, "a new primary")

    asyncio.run(run())


@pytest.mark.parametrize("is_killed", [False, True], ids=["all_nodes_up", "one_node_killed"])
def test_libraries_work_on_a_sharded_store_with_more_nodes_than_replicas(tmp_path, is_killed):
    async def run() -> None:
        async with ChaosCluster(tmp_path, random.Random(1)) as cluster:
            await cluster.found(4)
            await recovered(cluster)
            async with between_writes_and_reads(f"redis://127.0.0.1:{cluster.nodes[0].resp_at}/0", NEED_AN_UNSHARDED_STORE):
                if is_killed:
                    await replicated(cluster)
                    cluster.nodes[1].kill()
                    await eventually(lambda: is_down(cluster, cluster.nodes[1]), SOON_SECONDS, "the detection of the fault", 0.2)

    asyncio.run(run())

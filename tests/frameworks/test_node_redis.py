"""node-redis follows a failover. Unlike the other Sentinel clients, it relies on events other than ``+switch-master``."""

from __future__ import annotations

import asyncio
import json
import os
import random
import subprocess
import time

import pytest
from redis.asyncio import Redis

from tests.chaos.cluster import SOON_SECONDS, ChaosCluster, eventually
from tests.frameworks.faults import is_down, partition, recovered, sigstop
from tests.frameworks.installed import HERE, PACKAGES, needs_node_js

pytestmark = [pytest.mark.ecosystem, needs_node_js]

TIMEOUTS = {"sentinelClientOptions": {"pingInterval": 300, "socket": {"socketTimeout": 1000}}}


@pytest.mark.parametrize(
    ("fault", "primary_is_first", "options"),
    [(sigstop, False, {}), (sigstop, True, TIMEOUTS), (partition, True, {})],
    ids=["frozen", "frozen and its Sentinel", "cut off and its Sentinel"],
)
def test_node_redis_writes_again_after_the_loss_of_the_primary(tmp_path, fault, primary_is_first, options):
    output = tmp_path / "writes"

    async def written_after(moment: float) -> None:
        await eventually(lambda: any(float(line) > moment for line in output.read_text().split()), SOON_SECONDS, "a write")

    async def run() -> None:
        async with ChaosCluster(tmp_path, random.Random(1), sharded=False) as cluster:
            await cluster.found(3)
            await recovered(cluster)
            async with Redis(port=cluster.nodes[0].resp_at, protocol=3) as client:
                await client.execute_command("HYPERCACHE.STORE", "SET", "default", "SHARDING", "off")
                _, port = await client.execute_command("SENTINEL", "get-master-addr-by-name", "mymaster")
            (primary,) = (node for node in cluster.nodes if node.resp_at == int(port))
            nodes = sorted(cluster.nodes, key=lambda node: (node is primary) != primary_is_first)
            roots = {"sentinelRootNodes": [{"host": "127.0.0.1", "port": node.resp_at} for node in nodes]}
            command = "node", HERE / "node_redis_app.js", json.dumps(roots | options)
            with output.open("w") as file:
                process = subprocess.Popen(command, env={**os.environ, "NODE_PATH": str(PACKAGES)}, stdout=file)
            try:
                await written_after(time.time())
                async with fault(cluster, primary):
                    # Until then, a primary that is cut off may still accept writes.
                    await eventually(lambda: is_down(cluster, primary), SOON_SECONDS, "the detection of the fault", 0.2)
                    await written_after(time.time())
            finally:
                process.kill()
                process.wait()

    asyncio.run(run())

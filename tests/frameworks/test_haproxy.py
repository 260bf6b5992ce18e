"""A client with one address survives the loss of each node behind HAProxy, as etc/haproxy.cfg configures it."""

from __future__ import annotations

import asyncio
import contextlib
import random

import pytest
import redis
from redis.asyncio import Redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

from tests.chaos.cluster import SOON_SECONDS, ChaosCluster, eventually
from tests.frameworks.balancer import haproxy
from tests.frameworks.faults import is_down, kill, partition, recovered, sigstop

pytestmark = pytest.mark.ecosystem


def test_clients_of_haproxy_survive_the_loss_of_each_node(tmp_path):
    async def count(client: Redis) -> bool:
        """Run a transaction across slots. The client has no timeout, so HAProxy must close its connection to a failed node."""
        try:
            one, other = await asyncio.wait_for(client.pipeline().incr("one").incr("other").execute(), SOON_SECONDS)
        except redis.ConnectionError:
            return False
        except redis.ResponseError as error:
            if "UNKNOWN " not in str(error):
                raise
            return False
        assert one == other
        return True

    async def run() -> None:
        async with contextlib.AsyncExitStack() as stack:
            cluster = await stack.enter_async_context(ChaosCluster(tmp_path, random.Random(1), sharded=False))
            await cluster.found(3)
            await recovered(cluster)
            port = stack.enter_context(haproxy(tmp_path, [node.resp_at for node in cluster.nodes]))
            for node, fault in zip(cluster.nodes, (kill, sigstop, partition), strict=True):
                async with contextlib.AsyncExitStack() as clients:

                    async def connect(node=node, clients=clients) -> Redis | None:
                        """Return a new client if HAProxy has given it the node that is about to fail."""
                        client = await clients.enter_async_context(
                            Redis(port=port, socket_timeout=None, retry=Retry(NoBackoff(), 0))
                        )
                        with contextlib.suppress(redis.ConnectionError):
                            return client if (await client.info("server"))["tcp_port"] == node.resp_at else None

                    client = await eventually(connect, SOON_SECONDS, "a connection to the node")
                    assert await count(client)
                    async with fault(cluster, node):
                        await eventually(lambda node=node: is_down(cluster, node), SOON_SECONDS, "the detection of the fault", 0.2)
                        await eventually(lambda client=client: count(client), SOON_SECONDS, "a transaction")
                        assert (await client.info("server"))["tcp_port"] != node.resp_at
                await recovered(cluster)

    asyncio.run(run())

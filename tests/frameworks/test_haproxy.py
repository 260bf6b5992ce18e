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

from tests.certificates import TestAuthority
from tests.chaos.cluster import SOON_SECONDS, ChaosCluster, eventually
from tests.conftest import wait_until
from tests.frameworks.balancer import haproxy
from tests.frameworks.faults import is_down, kill, partition, recovered, sigstop
from tests.harness.processes import ProcessCluster

pytestmark = pytest.mark.ecosystem


def test_clients_of_haproxy_survive_the_loss_of_each_node(tmp_path):
    async def count(client: Redis) -> bool:
        """Run a transaction across slots. After an error or a timeout, the client reconnects."""
        try:
            one, other = await asyncio.wait_for(client.pipeline().incr("one").incr("other").execute(), SOON_SECONDS)
        except redis.ConnectionError, redis.TimeoutError:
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
                        client = await clients.enter_async_context(Redis(port=port, socket_timeout=10, retry=Retry(NoBackoff(), 0)))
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


def test_a_slow_command_closes_no_connection_so_no_write_is_resent(tmp_path):
    with ProcessCluster(tmp_path, "resp.debug_command=local") as cluster:
        node = cluster.add()
        with haproxy(tmp_path, [node.resp_at] * 3) as port, redis.Redis(port=port, socket_timeout=None) as client:

            def is_up() -> bool:
                with contextlib.suppress(redis.ConnectionError):
                    return client.ping()
                return False

            wait_until(is_up)
            own = client.client_id()
            replies = client.pipeline(transaction=False).incr("n").execute_command("DEBUG", "SLEEP", 3).client_id().execute()
            assert (replies[0], replies[2]) == (1, own)


def test_the_check_works_with_tls_and_a_password_with_spaces(tmp_path, start_node):
    files, password = TestAuthority(tmp_path).server("localhost"), 'open "sesame" $5 \\n #1'
    settings = (f"resp.password={password}", f"resp_tls.certificate={files.certificate}", f"resp_tls.key={files.key}")
    node = start_node(*(f"--set={each}" for each in settings))
    options = {"password": password, "ssl": True, "ssl_ca_certs": str(files.ca)}
    with redis.Redis("localhost", node.resp_port, **options) as admin:
        admin.execute_command("ACL", "SETUSER", "haproxy", "on", f">{password}", "+sentinel|ckquorum")
        variables = {"CHECK_CA": str(files.ca), "CHECK_HOST": "localhost", "CHECK_PASSWORD": password}
        with haproxy(tmp_path, [node.resp_port] * 3, **variables) as port, redis.Redis("localhost", port, **options) as client:
            # HAProxy takes a node for healthy until its first checks have failed.
            wait_until(lambda: admin.info("commandstats").get("cmdstat_sentinel|ckquorum", {}).get("calls", 0) > 9)
            assert client.set("greeting", "hello")

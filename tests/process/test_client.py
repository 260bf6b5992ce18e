"""The client with real servers: three nodes, a node with TLS and users, Redis, Redis Cluster."""

import json
import subprocess
import sys
import time
from typing import TYPE_CHECKING

import pytest
import pytest_twisted
import redis
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater

from hypercache.client import Client
from hypercache.errors import CommandError, ConflictError, LinkLostError, UnreachableError
from tests.certificates import TestAuthority
from tests.conftest import PATIENCE_SECONDS, NodeProcess, free_port, wait_until
from tests.storage_tier.servers import redis_cluster

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator
    from pathlib import Path

pytestmark = [pytest.mark.process, pytest.mark.slow]
OPTIONS = ("--resp", "0", "--listen", "0", "--admin", "off", "--set=cluster.sharding=on")
KEYS = [f"key:{number}" for number in range(100)]


def start_three(directory: Path) -> list[NodeProcess]:
    """Start three nodes that share the slots."""
    nodes: list[NodeProcess] = []
    for number in range(3):
        join = ("--join", nodes[0].cluster) if nodes else ()
        nodes.append(NodeProcess(directory / f"node{number}", *OPTIONS, *join).wait_ready())
    for node in nodes:
        with redis.Redis(port=node.resp_port) as asking:
            wait_until(
                lambda asking=asking: b"cluster_size:3" in asking.execute_command("HYPERCACHE.CLUSTER", "INFO"),
                what="a share for each",
            )
    return nodes


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[NodeProcess]]:
    nodes = start_three(tmp_path_factory.mktemp("three"))
    yield nodes
    for node in nodes:
        node.kill()


@pytest.fixture(scope="module")
def cluster_of_redis(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with redis_cluster(tmp_path_factory.mktemp("redis")) as url:
        yield int(url.rpartition(":")[2])


@pytest_twisted.async_yield_fixture(params=["three nodes", "their ports for cluster clients", "redis", "a cluster of redis"])
async def client(request: pytest.FixtureRequest) -> AsyncIterator[Client]:
    """A client of each kind of server."""
    if request.param == "redis":
        port = request.getfixturevalue("redis_port")
    elif request.param == "a cluster of redis":
        port = request.getfixturevalue("cluster_of_redis")
    else:
        node = request.getfixturevalue("three")[0]
        port = node.resp_port if request.param == "three nodes" else node.cluster_clients_port
    client = Client(f"localhost:{port}", timeout=PATIENCE_SECONDS)
    yield client
    await client.close()


async def until(condition: Callable[[], bool], what: str) -> None:
    from twisted.internet import reactor

    deadline = time.monotonic() + PATIENCE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, what
        await deferLater(reactor, 0.01)


@pytest_twisted.ensureDeferred
async def test_commands_reach_their_keys_on_every_server_type(client: Client) -> None:
    assert all(await gatherResults([client.set(key, key) for key in KEYS]))
    assert await gatherResults([client.get(key) for key in KEYS]) == [key.encode() for key in KEYS]
    assert await client.delete(KEYS[0]) == 1
    assert await client.get(KEYS[0]) is None
    assert await client.set(KEYS[0], "new", ttl=60, if_new=True)
    assert not await client.set(KEYS[0], "newer", if_new=True)
    assert 0 < await client.execute("TTL", KEYS[0]) <= 60
    with pytest.raises(CommandError, match="not an integer"):
        await client.execute("INCR", KEYS[0])
    assert await client.execute("EVAL", "return redis.call('GET', KEYS[1])", 1, KEYS[1]) == KEYS[1].encode()


@pytest_twisted.ensureDeferred
async def test_blocking_command_does_not_delay_others(client: Client) -> None:
    waiting = client.execute("BLPOP", "{queue}1", "{queue}2", 0)
    assert await client.set("greeting", "hello")
    assert not waiting.called
    await client.execute("RPUSH", "{queue}2", "job")
    assert await waiting == [b"{queue}2", b"job"]
    assert await client.execute("BLPOP", "{queue}1", 0.01) is None


@pytest_twisted.ensureDeferred
async def test_transaction_is_atomic(client: Client) -> None:
    await client.set("{stock}apples", 3)
    for number in range(5):
        async with client.transaction() as transaction:
            transaction.set("{stock}a", number)
            total = transaction.execute("INCRBY", "{stock}total", 1)
        assert await total == number + 1
    async with client.transaction("{stock}apples") as transaction:
        left = int(await transaction.read("GET", "{stock}apples"))
        transaction.set("{stock}apples", left - 1)
    with pytest.raises(ConflictError):
        async with client.transaction("{stock}apples") as transaction:
            await client.execute("INCR", "{stock}apples")
            transaction.set("{stock}apples", 0)
    assert await client.get("{stock}apples") == b"3"
    await client.delete("{stock}total")


@pytest_twisted.ensureDeferred
async def test_published_messages_are_received(client: Client) -> None:
    heard: list[tuple[str, bytes]] = []
    await client.subscribe("news", lambda *message: heard.append(message))
    await client.psubscribe("ne*", lambda *message: heard.append(message))
    await client.execute("PUBLISH", "news", "hello")
    await until(lambda: len(heard) == 2, "the message, twice")
    assert heard == [("news", b"hello")] * 2


@pytest_twisted.ensureDeferred
async def test_near_cache_serves_reads_until_another_client_writes(three: list[NodeProcess], redis_port: int) -> None:
    for port in (three[0].resp_port, redis_port):
        async with Client(f"localhost:{port}", near_cache=1000, timeout=PATIENCE_SECONDS) as near:
            await gatherResults([near.set(key, "old") for key in KEYS])
            assert await gatherResults([near.get(key) for key in KEYS]) == [b"old"] * len(KEYS)
            assert all(near.get(key).called for key in KEYS)
            with redis.Redis(port=port) as other:
                for key in KEYS:
                    other.set(key, "new")

            def knows_all(near: Client = near) -> bool:
                read = gatherResults([near.get(key) for key in KEYS])
                values: list[object] = []
                read.addCallback(values.extend)
                return values == [b"new"] * len(KEYS)

            await until(knows_all, "word of what others wrote")


@pytest_twisted.ensureDeferred
async def test_over_tls_with_a_certificate_a_user_and_a_store(tmp_path: Path) -> None:
    authority = TestAuthority(tmp_path / "certificates")
    files, own = authority.node(1), authority.client()
    settings = {
        "resp_tls.certificate": files.certificate,
        "resp_tls.key": files.key,
        "resp_tls.ca": files.ca,
        "resp_tls.clients": "require",
        "resp.password": "secret",
        "cluster.id": 77,
        "node.id": 1,
    }
    node = NodeProcess(
        tmp_path / "node", *OPTIONS, *(part for name, value in settings.items() for part in ("--set", f"{name}={value}"))
    )
    try:
        port = node.wait_ready().resp_port
        shown = {"ca": str(files.ca), "certificate": str(own.certificate), "key": str(own.key)}
        async with Client(f"rediss://:secret@localhost:{port}/2", name="mine", timeout=PATIENCE_SECONDS, **shown) as client:
            assert await client.set("greeting", "hello")
            assert b"name=mine" in await client.execute("CLIENT", "INFO")
            assert b" db=2 " in await client.execute("CLIENT", "INFO")
        for wrong, cause in (
            ({**shown, "password": "wrong"}, "WRONGPASS"),
            (shown, "NOAUTH"),
            ({"ca": shown["ca"], "password": "secret"}, "certificate"),
            ({"password": "secret"}, "TLS|lost"),
        ):
            async with Client(f"localhost:{port}", timeout=PATIENCE_SECONDS, **wrong) as refused:
                with pytest.raises((CommandError, UnreachableError), match=cause):
                    await refused.get("greeting")
    finally:
        node.kill()


IN_ASYNCIO = """
import asyncio, json, sys
from twisted.internet import asyncioreactor

async def main():
    loop = asyncio.get_running_loop()
    asyncioreactor.install(loop)
    from hypercache.client import Client
    client = Client(sys.argv[1], timeout=180)
    await client.set("asyncio", 1).asFuture(loop)
    values = await asyncio.gather(*(client.execute("INCR", "asyncio").asFuture(loop) for _ in range(3)))
    await client.close().asFuture(loop)
    print(json.dumps(values))

asyncio.run(main())
"""


def test_it_runs_in_asyncio(three: list[NodeProcess]) -> None:
    command = [sys.executable, "-c", IN_ASYNCIO, f"localhost:{three[0].resp_port}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == [2, 3, 4]


@pytest_twisted.ensureDeferred
async def test_refused_connection_raises_unreachable() -> None:
    async with Client(f"localhost:{free_port()}") as client:
        with pytest.raises(UnreachableError, match="refused"):
            await client.get("greeting")


@pytest.mark.trial
@pytest_twisted.ensureDeferred
async def test_killed_node_fails_no_read(tmp_path: Path) -> None:
    """Traffic continues after the seed node dies. Commands with an unknown outcome are reported as such."""
    nodes = start_three(tmp_path)
    with redis.Redis(port=nodes[0].resp_port) as asking:
        # A quorum store loses nothing when a node dies, so any error in the counts is the client's.
        asking.execute_command("HYPERCACHE.STORE", "CREATE", "exact", "LEVEL", "quorum")
    counters = [f"counter:{number}" for number in range(30)]
    counted, unknown = dict.fromkeys(counters, 0), dict.fromkeys(counters, 0)
    errors: set[str] = set()
    is_over = False

    async def read_and_write(client: Client, key: str) -> int:
        rounds = 0
        while not is_over:
            try:
                assert await client.set(key, rounds)
            except LinkLostError as error:
                errors.add(str(error).lower())
                continue
            assert await client.get(key) == str(rounds).encode()
            rounds += 1
        return rounds

    async def count(client: Client, key: str) -> None:
        while not is_over:
            try:
                await client.execute("INCR", key)
                counted[key] += 1
            except (LinkLostError, CommandError) as error:
                unknown[key] += 1
                errors.add(str(error).lower())

    try:
        async with Client(nodes[0].resp, database="exact", timeout=PATIENCE_SECONDS) as client:
            running = [
                *(Deferred.fromCoroutine(read_and_write(client, key)) for key in KEYS[:30]),
                *(Deferred.fromCoroutine(count(client, key)) for key in counters),
            ]
            await until(lambda: sum(counted.values()) > 1000, "traffic")
            nodes[0].kill()
            seen = sum(counted.values())
            await until(lambda: sum(counted.values()) > seen + 5000, "traffic without the node")
            is_over = True
            await gatherResults(running, consumeErrors=True)
            assert all("unknown" in error for error in errors), errors
            for key in counters:
                assert counted[key] <= int(await client.get(key)) <= counted[key] + unknown[key]
            assert await client.execute("DBSIZE") == 60
    finally:
        for node in nodes:
            node.kill()

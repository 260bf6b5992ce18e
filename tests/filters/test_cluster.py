"""Filters as deployed: three nodes with persistence and a proxy, used with redis-py."""

import asyncio
import random
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import pytest
import redis

from tests.chaos.cluster import ChaosCluster, eventually

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.chaos.cluster import ChaosNode

pytestmark = pytest.mark.trial

WRITERS_COUNT: Final = 2
ADDS_COUNT: Final = 30
SECONDS: Final = 30.0


def connect(node: ChaosNode, store: str, protocol: int = 2) -> Any:
    return redis.Redis(port=node.resp_at, db=store, protocol=protocol, single_connection_client=True, socket_timeout=SECONDS)


async def until_true(check: Callable[[], Any], what: str) -> None:
    def attempt() -> Any:
        try:
            return check()
        except redis.RedisError:
            return False

    await eventually(lambda: asyncio.to_thread(attempt), SECONDS, what, 0.2)


def fill(nodes: list[ChaosNode], level: str) -> list[str]:
    """Add to a Bloom filter for 10 million items and to a cuckoo filter, through all nodes at once."""
    client = connect(nodes[0], level)
    assert client.bf().create("{f}bloom", 0.01, 10**7)
    assert client.cf().create("{f}cuckoo", 64, expansion=2)
    assert client.expire("{f}bloom", 1000)

    def write(number: int) -> list[str]:
        own = connect(nodes[number % len(nodes)], level, 2 + number % 2)
        items = [f"{number}:{i}" for i in range(ADDS_COUNT)]
        for item in items:
            assert own.bf().add("{f}bloom", item)
        assert all(own.cf().insert("{f}cuckoo", items[2:]))
        own.execute_command("MULTI")
        own.execute_command("CF.ADD", "{f}cuckoo", items[0])
        assert own.execute_command("EXEC") == [1]
        assert own.eval("return redis.call('CF.ADD', KEYS[1], ARGV[1])", 1, "{f}cuckoo", items[1]) == 1
        return items

    with ThreadPoolExecutor(WRITERS_COUNT * len(nodes)) as pool:
        return [item for items in pool.map(write, range(WRITERS_COUNT * len(nodes))) for item in items]


def has_all(node: ChaosNode, level: str, items: list[str]) -> bool:
    client = connect(node, level)
    counts = client.bf().info("{f}bloom").insertedNum, client.cf().info("{f}cuckoo").insertedNum
    found = client.bf().mexists("{f}bloom", *items) + client.cf().mexists("{f}cuckoo", *items)
    return counts == (len(items), len(items)) and all(found) and client.ttl("{f}bloom") > 0


def hypercache(node: ChaosNode, *arguments: str) -> None:
    command = [str(Path(sys.executable).with_name("hypercache")), *arguments, "--url", f"redis://127.0.0.1:{node.resp_at}"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize(
    ("level", "first_has_plugins"),
    [("async", True), ("quorum", True), ("raft", True), ("raft", False)],
    ids=["async", "quorum", "raft", "member without plug-ins"],
)
def test_filters_survive_concurrent_writers_crashes_and_a_restore(tmp_path: Path, level: str, first_has_plugins: bool) -> None:
    async def run() -> None:
        async with ChaosCluster(tmp_path, random.Random(1), ("persistence.mode=log", "persistence.fsync=always")) as cluster:
            without = ('plugins.disabled=["bundled_bloom", "bundled_cuckoo"]',)
            cluster.own_settings = lambda number: () if first_has_plugins or number else without
            await cluster.found(3)
            await cluster.settled()
            first, one, two = cluster.nodes
            await asyncio.to_thread(connect(one, "0").execute_command, "HYPERCACHE.STORE", "CREATE", level, "LEVEL", level)
            proxy = await (await cluster.accompany("proxy")).ready()
            await until_true(lambda: connect(proxy, level).set("{f}probe", 1), "the store")
            writers = [first, one, two, proxy] if first_has_plugins else [one, two]
            items = await asyncio.to_thread(fill, writers, level)
            assert await asyncio.to_thread(has_all, two, level, items)
            backup = str(tmp_path / "backup")
            await asyncio.to_thread(hypercache, two, "backup", backup)

            one.kill()
            await until_true(lambda: has_all(two, level, items), "the filters after a crash")
            for node in (first, two, proxy):
                node.kill()
            await asyncio.gather(*map(cluster.restart, cluster.nodes))
            await until_true(lambda: has_all(one, level, items), "the filters after a restart")

            await until_true(lambda: connect(one, level).flushdb(), "the flush")
            await asyncio.to_thread(hypercache, one, "restore", backup)
            assert await asyncio.to_thread(has_all, two, level, items)
            assert "Traceback" not in "".join(path.read_text() for path in tmp_path.glob("*/log*"))

    asyncio.run(run())

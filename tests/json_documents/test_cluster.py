"""Documents as deployed: three nodes with persistence and a proxy, used with redis-py."""

import asyncio
import json
import random
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any, Final

import pytest

from tests.chaos.cluster import ChaosCluster
from tests.filters.test_cluster import connect, hypercache, until_true

if TYPE_CHECKING:
    from pathlib import Path

    from tests.chaos.cluster import ChaosNode

pytestmark = pytest.mark.trial

LEVELS: Final = ("async", "quorum", "raft")
WRITES_COUNT: Final = 10
KEYS: Final = [f"small:{number}" for number in range(8)]
PADDING: Final = "x" * (1 << 20)


def fill(nodes: list[ChaosNode], level: str) -> None:
    """Change the start of a large document through all nodes at once."""
    client = connect(nodes[0], level)
    assert client.json().set("doc", "$", {"count": 0, "items": [], "seen": {}, "padding": PADDING})
    assert client.expire("doc", 1000)
    assert client.json().mset([(key, "$", {"key": key}) for key in KEYS])

    def write(number: int) -> None:
        own = connect(nodes[number], level, 2 + number % 2)
        for i in range(WRITES_COUNT):
            own.execute_command("MULTI")
            own.execute_command("JSON.NUMINCRBY", "doc", "$.count", 1)
            own.execute_command("JSON.ARRAPPEND", "doc", "$.items", i)
            own.execute_command("EXEC")
        assert own.eval("return redis.call('JSON.MERGE', KEYS[1], '$.seen', ARGV[1])", 1, "doc", json.dumps({number: True}))
        assert own.json().mget(KEYS, "$.key") == [[key] for key in KEYS]
        # In the format of Redis, the type name is packed into a number.
        assert b"ReJSON-RL" not in (payload := own.dump(KEYS[number]))
        assert own.restore(KEYS[number], 0, payload, replace=True)
        assert {b"ReJSON", b"bf"} <= {each[b"name"] for each in own.module_list()}

    with ThreadPoolExecutor(len(nodes)) as pool:
        list(pool.map(write, range(len(nodes))))


def has_all(node: ChaosNode, writers_count: int) -> bool:
    expected = [writers_count * WRITES_COUNT, sorted(list(range(WRITES_COUNT)) * writers_count), writers_count, PADDING]

    def is_complete(client: Any) -> bool:
        doc = client.json().get("doc")
        found = doc and [doc["count"], sorted(doc["items"]), len(doc["seen"]), doc["padding"]]
        return found == expected and client.ttl("doc") > 0 and client.json().mget(KEYS, ".key") == KEYS

    return all(is_complete(connect(node, level)) for level in LEVELS)


def test_documents_survive_concurrent_writers_crashes_and_a_restore(tmp_path: Path) -> None:
    async def run() -> None:
        settings = ("persistence.mode=log", "persistence.fsync=always")
        async with ChaosCluster(tmp_path, random.Random(1), settings) as cluster:
            await cluster.found(3)
            await cluster.settled()
            first, one, two = cluster.nodes
            proxy = await (await cluster.accompany("proxy")).ready()
            for level in LEVELS:
                await asyncio.to_thread(connect(one, "0").execute_command, "HYPERCACHE.STORE", "CREATE", level, "LEVEL", level)
                await until_true(lambda level=level: connect(proxy, level).set("probe", 1), "the store")
                await asyncio.to_thread(fill, [first, one, two, proxy], level)
            assert await asyncio.to_thread(has_all, two, 4)
            backup = str(tmp_path / "backup")
            await asyncio.to_thread(hypercache, two, "backup", backup)

            one.kill()
            await until_true(lambda: has_all(two, 4), "the documents after a crash")
            for node in (first, two, proxy):
                node.kill()
            await asyncio.gather(*map(cluster.restart, cluster.nodes))
            await until_true(lambda: has_all(one, 4), "the documents after a restart")

            for level in LEVELS:
                await until_true(lambda level=level: connect(one, level).flushdb(), "the flush")
            await asyncio.to_thread(hypercache, one, "restore", backup)
            assert await asyncio.to_thread(has_all, two, 4)
            assert "Traceback" not in "".join(path.read_text() for path in tmp_path.glob("*/log*"))

    asyncio.run(run())

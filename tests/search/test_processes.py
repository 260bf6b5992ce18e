"""Search as deployed: three nodes with persistence and a proxy, used with redis-py."""

import asyncio
import random
from typing import TYPE_CHECKING, Any

import pytest
import redis
from redis.commands.search.field import NumericField, TagField
from redis.commands.search.index_definition import IndexDefinition
from redis.commands.search.query import Query

from tests.chaos.cluster import ChaosCluster
from tests.filters.test_cluster import connect, hypercache, until_true
from tests.harness.processes import ProcessCluster
from tests.search.model import Model
from tests.search.nodes import check, fill

if TYPE_CHECKING:
    from pathlib import Path

    from tests.chaos.cluster import ChaosNode

pytestmark = pytest.mark.trial


class RawClient:
    """A `tests.harness.cluster.Client` that raises error replies."""

    def __init__(self, node: ChaosNode, store: str) -> None:
        self._client = connect(node, store)
        self._client.response_callbacks.clear()

    def ask(self, *command: Any) -> Any:
        return self._client.execute_command(*command)

    def close(self) -> None:
        self._client.close()


def use_redis_py(client: Any) -> None:
    index = client.ft("users")
    index.create_index([TagField("team"), NumericField("age")], definition=IndexDefinition(prefix=["user:"]))
    for number in range(20):
        client.hset(f"user:{number}", mapping={"team": "ab"[number % 2], "age": number})
    result = index.search(Query("@team:{a}").sort_by("age", asc=False).paging(1, 2))
    assert (result.total, [(each.id, each.age) for each in result.docs]) == (10, [("user:16", "16"), ("user:14", "14")])
    assert index.info()["num_docs"] == 20
    index.dropindex(delete_documents=True)
    assert not any(client.exists(f"user:{number}") for number in range(20))


def use_acls(client: RawClient) -> None:
    client.ask("ACL", "SETUSER", "user", "on", ">secret", "~own:*", "+@all")
    client.ask("AUTH", "user", "secret")
    for command in ("FT.SEARCH idx *", "FT.SEARCH idx @no:x", "FT.INFO idx", "FT.DROPINDEX idx DD", "FT.CREATE all SCHEMA t TAG"):
        with pytest.raises(redis.exceptions.NoPermissionError):
            client.ask(*command.split())
    assert client.ask("FT.CREATE", "own", "PREFIX", 1, "own:", "SCHEMA", "t", "TAG") == b"OK"
    assert (client.ask("FT._LIST"), client.ask("FT.SEARCH", "own", "*")) == ([b"own"], [0])


@pytest.mark.parametrize("level", ["async", "quorum", "raft"])
def test_indexes_survive_crashes_and_a_restore(tmp_path: Path, level: str) -> None:
    model = Model(random.Random(level), is_json=level != "async")

    async def compare(node: ChaosNode, changes: int = 0) -> None:
        await until_true(lambda: RawClient(node, level).ask("FT.SEARCH", "idx", "*"), "the index")
        await asyncio.to_thread(lambda: check(RawClient(node, level), model, 20, changes))

    async def run() -> None:
        async with ChaosCluster(tmp_path, random.Random(1), ("persistence.mode=log", "persistence.fsync=always")) as cluster:
            await cluster.found(3)
            await cluster.settled()
            first, second, third = cluster.nodes
            await asyncio.to_thread(connect(first, "0").execute_command, "HYPERCACHE.STORE", "CREATE", level, "LEVEL", level)
            proxy = await (await cluster.accompany("proxy")).ready()
            await until_true(lambda: connect(proxy, level).set("probe", 1), "the store")
            await asyncio.to_thread(lambda: fill(RawClient(proxy, level), model))
            await asyncio.to_thread(lambda: use_redis_py(connect(proxy, level)))
            await asyncio.to_thread(lambda: use_acls(RawClient(proxy, level)))
            for node in (second, third, proxy):
                await compare(node, changes=1)
            backup = str(tmp_path / "backup")
            await asyncio.to_thread(hypercache, third, "backup", backup)

            first.kill()
            await compare(third)
            for node in (second, third, proxy):
                node.kill()
            await asyncio.gather(*map(cluster.restart, cluster.nodes))
            await compare(first)

            await until_true(lambda: connect(first, level).flushdb(), "the flush")
            await asyncio.to_thread(hypercache, first, "restore", backup)
            await compare(second, changes=1)
            assert "Traceback" not in "".join(path.read_text() for path in tmp_path.glob("*/log*"))

    asyncio.run(run())


def test_redis_cluster_client(tmp_path: Path) -> None:
    async def run() -> None:
        async with ChaosCluster(tmp_path, random.Random(1), ()) as cluster:
            await cluster.found(3)
            await cluster.settled()
            await asyncio.to_thread(lambda: use_redis_py(redis.RedisCluster("127.0.0.1", cluster.nodes[0].cluster_clients_at)))

    asyncio.run(run())


def test_restarted_node_takes_its_slots_back_only_with_a_complete_index(tmp_path: Path) -> None:
    count = 30_000
    with ProcessCluster(tmp_path, "persistence.mode=log") as cluster:
        cluster.form()
        cluster.wait(lambda: all(map(cluster.is_ready, (1, 2, 3))))
        with cluster.node(1).client(protocol=2) as client:
            client.execute_command("FT.CREATE", "idx", "SCHEMA", "t", "TEXT")
            pipeline = client.pipeline(transaction=False)
            for number in range(count):
                pipeline.hset(f"doc:{number}", "t", " ".join(f"w{number}x{word}" for word in range(20)))
            pipeline.execute()

            def scanned() -> float:
                info = client.execute_command("FT.INFO", "idx")
                return float(info[info.index(b"percent_indexed") + 1])

            cluster.stop(3)
            cluster.start(3)
            seen = []
            cluster.wait(lambda: seen.append(scanned()) or cluster.is_ready(3))
            assert {*seen, scanned()} == {1.0}
            assert client.execute_command("FT.SEARCH", "idx", "*", "LIMIT", 0, 0) == [count]

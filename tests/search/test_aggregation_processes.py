"""Aggregations and cursors as deployed: three nodes, a proxy with two workers, and a Redis Cluster client."""

import asyncio
import random
from typing import TYPE_CHECKING, Any

import pytest
import redis
from redis.commands.search import reducers
from redis.commands.search.aggregation import AggregateRequest

from tests.chaos.cluster import ChaosCluster
from tests.filters.test_cluster import connect, until_true
from tests.search.aggregation_model import Model
from tests.search.nodes import apply, pairs
from tests.search.test_aggregation_scan import read_all
from tests.search.test_processes import RawClient

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.trial


def compare(clients: list[Any], model: Model) -> None:
    for _ in range(8):
        command, total, rows = model.aggregation()
        reply = clients[0].ask(*command)
        assert (reply[0], list(map(pairs, reply[1:]))) == (total, rows), command
        assert read_all(clients, command, 5) == rows, command
    # A raft store accepts requests of 8 MiB.
    large = ["FT.AGGREGATE", "idx", "*", "APPLY", "$p", "AS", "p", "LIMIT", 0, 12, "PARAMS", 2, "p", bytes(2**20)]
    assert read_all(clients, large, 2) == [{b"p": bytes(2**20)}] * 12


def use_redis_py(client: Any, model: Model) -> None:
    index = client.ft("idx")
    assert index.aggregate(AggregateRequest("*").group_by([], reducers.count().alias("c"))).rows == [
        [b"c", b"%d" % len(model.documents)]
    ]
    result = index.aggregate(AggregateRequest("*").load("@__key").cursor(count=7))
    rows = result.rows
    while result.cursor.cid:
        result = index.aggregate(result.cursor)
        rows += result.rows
    assert [key.decode() for _, key in rows] == sorted(model.documents)


def test_cursors_work_through_any_node_and_worker(tmp_path: Path) -> None:
    async def run() -> None:
        async with ChaosCluster(tmp_path, random.Random(1), ()) as cluster:
            await cluster.found(3)
            await cluster.settled()
            first = cluster.nodes[0]
            proxy = await (await cluster.accompany("proxy", "proxy.workers=2")).ready()
            for level in ("quorum", "raft"):
                await asyncio.to_thread(connect(first, "0").execute_command, "HYPERCACHE.STORE", "CREATE", level, "LEVEL", level)
            for store in ("quorum", "raft", "0"):
                model = Model(random.Random(store), is_json=store == "quorum")
                for node in (*cluster.nodes, proxy):
                    await until_true(lambda node=node, store=store: connect(node, store).set("probe", 1), "the store")
                clients = [RawClient(node, store) for node in ([proxy] if store == "raft" else [*[proxy] * 4, *cluster.nodes])]
                await asyncio.to_thread(apply, clients[0], [model.definition(), *model.write(100)])
                await asyncio.to_thread(compare, clients, model)
            await asyncio.to_thread(lambda: use_redis_py(redis.RedisCluster("127.0.0.1", first.cluster_clients_at), model))
            assert "Traceback" not in "".join(path.read_text() for path in tmp_path.glob("*/log*"))

    asyncio.run(run())

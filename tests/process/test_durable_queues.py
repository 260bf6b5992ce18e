"""Database 0 as a raft store on three real nodes and a proxy."""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import pytest
import redis

from tests.conftest import PATIENCE_SECONDS, wait_until
from tests.frameworks.installed import HERE, PACKAGES, PYTHON, needs_node_js
from tests.harness.processes import Member, ProcessCluster

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.process, pytest.mark.trial]
TAKE = "local n = redis.call('hget', 'h', 'n') + 1 redis.call('hset', 'h', 'n', n) redis.call('publish', 'c', n) return n"


def mapped(cluster: ProcessCluster) -> list[Member]:
    """Return three nodes and a proxy, after mapping database 0 through the proxy."""
    cluster.form()
    with cluster.add(role="proxy").client() as client:
        client.execute_command("HYPERCACHE.STORE", "CREATE", "jobs", "LEVEL", "raft")
        client.execute_command("HYPERCACHE.STORE", "MAP", 0, "jobs")
    return cluster.members


def test_concurrent_scripts_and_transactions_on_a_large_hash_lose_no_update(cluster: ProcessCluster) -> None:
    clients: list[Any] = [node.client() for node in mapped(cluster)]
    clients[0].hset("h", mapping={"n": 0, "m": 0} | dict.fromkeys(map(str, range(20_000)), 0))
    subscriber = clients[1].pubsub(ignore_subscribe_messages=True)
    subscriber.subscribe("c")
    wait_until(lambda: all(client.pubsub_numsub("c")[0][1] for client in clients[:3]), what="the subscription")

    def add_one(pipeline: Any) -> None:
        count = int(pipeline.hget("h", "m"))
        pipeline.multi()
        pipeline.hset("h", "m", count + 1)

    def work(client: Any) -> None:
        for _ in range(40):
            client.eval(TAKE, 0)
            client.transaction(add_one, "h")

    with ThreadPoolExecutor(5) as pool:
        popped = pool.submit(clients[3].blpop, ["a", "b"], PATIENCE_SECONDS)
        list(pool.map(work, clients))
        clients[2].eval("redis.call('rpush', 'b', 'job')", 0)
        assert popped.result() == (b"b", b"job")
    assert [client.hmget("h", "n", "m") for client in clients] == [[b"160", b"160"]] * 4
    clients[1].publish("c", 161)
    messages = subscriber.listen()
    assert sorted(int(next(messages)["data"]) for _ in range(161)) == list(range(1, 162))
    for each in (subscriber, *clients):
        each.close()


def test_no_write_goes_to_the_former_database_while_all_nodes_restart(cluster: ProcessCluster) -> None:
    nodes = mapped(cluster)[:3]
    cluster.kill(1, 2, 3)
    cluster.start(1, 2, 3)
    counts: list[Any] = []

    def push() -> bool:
        for node in nodes:
            with suppress(redis.RedisError), node.client() as client:
                counts.append(client.rpush("queue", "job"))
        return len(counts) >= 30

    wait_until(push, what="30 jobs")
    assert counts == sorted(set(counts))
    with nodes[0].client("jobs") as client:
        assert client.llen("queue") == counts[-1]


@pytest.mark.ecosystem
@needs_node_js
@pytest.mark.parametrize(("name", "member"), [("celery", 1), ("rq", 3), ("bullmq", 2)])
def test_a_job_queue_runs_unchanged(cluster: ProcessCluster, name: str, member: int, tmp_path: Path) -> None:
    url = f"redis://127.0.0.1:{mapped(cluster)[member].resp_at}/0"
    program = ["node", HERE / "cases.js"] if name == "bullmq" else [PYTHON, HERE / "cases.py"]
    subprocess.run([*program, url, name, ""], cwd=tmp_path, env={**os.environ, "NODE_PATH": str(PACKAGES)}, timeout=120, check=True)
    with cluster.nodes[0].client("default") as client:
        assert client.dbsize() == 0

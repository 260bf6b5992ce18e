"""Tags on three nodes with TLS and persistence, behind a proxy with a near cache."""

import contextlib
from typing import TYPE_CHECKING

import pytest
import redis

from tests.conftest import wait_until
from tests.process.test_unsharded_stores import client_of, start_with_proxy
from tests.transfer.data import hypercache

if TYPE_CHECKING:
    from pathlib import Path

    from tests.conftest import NodeProcess
    from tests.harness.processes import ProcessCluster

pytestmark = [pytest.mark.process, pytest.mark.trial]

COUNT = 300
STORES = ("default", "quorum", "raft")


def run(member: NodeProcess, store: str, *requests: tuple[object, ...]) -> list[object]:
    """Run commands in a store, and repeat them while the cluster is not ready."""
    replies: list[object] = []

    def attempt() -> bool:
        with contextlib.suppress(redis.RedisError), client_of(member) as client:
            client.execute_command("SELECT", store)
            pipeline = client.pipeline(transaction=False)
            for request in requests:
                pipeline.execute_command(*request)
            replies.extend(pipeline.execute())
        return bool(replies)

    wait_until(attempt, seconds=30, what=f"{requests[0][:3]} in {store}")
    return replies


def fill(member: NodeProcess, store: str) -> None:
    """Write strings and large hashes that have the tag ``all`` and one of ``t0`` to ``t4``."""
    requests: list[tuple[object, ...]] = [("SET", f"k{i}", i, "TAGS", 2, "all", f"t{i % 5}") for i in range(10, COUNT)]
    for i in range(10):
        requests += [("HSET", f"k{i}", *range(4000)), ("HYPERCACHE.TAG", "ADD", f"k{i}", "all", f"t{i % 5}")]
    run(member, store, *requests)
    run(member, store, *[("HSET", f"k{i}", "later", 1) for i in range(10)], ("SET", "untagged", 1))


def invalidate(member: NodeProcess, store: str, *arguments: object) -> object:
    return run(member, store, ("HYPERCACHE.TAG", "INVALIDATE", *arguments))[0]


def entries(member: NodeProcess) -> int:
    with client_of(member) as client:
        return int(client.info("memory")["number_of_tag_entries"])


def test_tags_survive_a_kill_a_restart_and_a_backup(tmp_path: Path, stack: contextlib.ExitStack) -> None:
    cluster = start_with_proxy(tmp_path, stack, ["persistence.mode=log", "persistence.fsync=always"], tls=True)
    first, second, third = nodes = cluster.nodes
    for store in STORES:
        if store != "default":
            run(first, "default", ("HYPERCACHE.STORE", "CREATE", store, "LEVEL", store))
        fill(second, store)
    wait_until(lambda: [entries(node) for node in nodes] == [6 * COUNT] * 3, what="an index on each replica")
    for store in STORES:
        assert run(cluster.proxies[0], store, ("GET", "k10"), ("GET", "k10")) == [b"10"] * 2
        assert run(cluster.proxies[0], store, ("HYPERCACHE.TAG", "INVALIDATE", "t0"), ("GET", "k10")) == [COUNT // 5, None]
        assert invalidate(third, store, "t1", "STALE", 600_000) == COUNT // 5
        assert all(0 < ttl <= 600 for ttl in run(first, store, ("TTL", "k1"), ("TTL", "k11")))
    script = "redis.call('INCR', KEYS[1]) return redis.call('HYPERCACHE.TAG', 'LIST', KEYS[1])"
    assert run(first, "raft", ("EVAL", script, 1, "k12")) == [[b"all", b"t2"]]

    third.kill()
    for store in STORES:
        invalidate(first, store, "t1")
        assert run(second, store, ("DBSIZE",)) == [3 * COUNT // 5 + 1]
    third.start()
    third.wait_ready()
    wait_until(lambda: [entries(node) for node in nodes] == [18 * COUNT // 5] * 3, what="the returning node")

    # One node restarts from a snapshot, and the others from their logs.
    run(first, "default", ("SAVE",))
    cluster.kill(1, 2, 3)
    cluster.start(1, 2, 3)
    for node in nodes:
        node.wait_ready()
    for store in STORES:
        assert run(third, store, ("HYPERCACHE.TAG", "LIST", "k2"), ("HYPERCACHE.TAG", "LIST", "k13")) == [
            [b"all", b"t2"],
            [b"all", b"t3"],
        ]
        assert run(third, store, ("DBSIZE",)) == [3 * COUNT // 5 + 1]
    hypercache(first.resp_port, "backup", tmp_path / "backup")
    for store in STORES:
        invalidate(second, store, "all")
        assert run(first, store, ("KEYS", "*")) == [[b"untagged"]]
    wait_until(lambda: not any(map(entries, nodes)), what="empty indexes")
    hypercache(first.resp_port, "restore", tmp_path / "backup", "--merge")
    wait_until(lambda: [entries(node) for node in nodes] == [18 * COUNT // 5] * 3, what="the restored tags")


def test_an_invalidation_covers_keys_that_only_the_storage_tier_has(cluster: ProcessCluster) -> None:
    node = cluster.add("persistence.mode=storage")
    cluster.add(role="storage")
    fill(node, "default")
    node.terminate()
    node.start()
    node.wait_ready()
    invalidate(node, "default", "t0")
    assert run(node, "default", ("EXISTS", "k0", "k10"), ("HYPERCACHE.TAG", "LIST", "k1")) == [0, [b"all", b"t1"]]

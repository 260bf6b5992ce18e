"""Import mode in a cluster of real processes."""

import signal
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import pytest
import redis

from hypercache.transfer._limits import IMPORT_FLUSHED_SECONDS
from hypercache.transfer.connection import pack
from tests.conftest import wait_until
from tests.harness.processes import Member, ProcessCluster
from tests.process.test_planned_events import LEVELS
from tests.transfer.data import connect, hypercache
from tests.transfer.test_unfinished import is_mode_on, signalled

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.process, pytest.mark.trial]
KEYS = [f"{{{number}}}" for number in range(12)]


def importer(node: Member, store: int) -> Any:
    run = connect(node.resp_at, store).execute_command
    run("CLIENT", "IMPORT-SOURCE", "ON")
    return run


def serves(node: Member) -> bool:
    with suppress(redis.RedisError):
        return all(node.client(store).exists(*KEYS) == 0 for store in range(3))
    return False


def increment(node: Member, expected: int) -> None:
    wait_until(lambda: serves(node), what="all stores")
    for store in range(3):
        run, other = importer(node, store), node.client(store)
        for key in KEYS:
            assert (other.get(key), other.hget(f"{key}h", "f")) == (None, None)
            assert (int(run("GET", key)), run("INCR", key)) == (expected - 1, expected)
            run("MULTI")
            run("HINCRBY", f"{key}h", "f", 1)
            assert run("EXEC") == [expected]
        assert len(run("KEYS", "*}")) == len(KEYS)
        assert other.keys("*}") == []
        run("WAIT", 2, 200)


def test_expired_keys_outlast_forwarding_a_failover_and_a_restart(cluster: ProcessCluster) -> None:
    nodes = cluster.form("persistence.mode=log")
    proxy = cluster.add("proxy.near_cache=1mb", "proxy.filters=true", role="proxy")
    for level in LEVELS[1:]:
        proxy.client().execute_command("HYPERCACHE.STORE", "CREATE", level, "LEVEL", level)
    proxy.client().config_set("import-mode", "yes")
    assert "no importer is connected" in str(nodes[0].page("/cluster")["health"])
    for store in range(3):
        run = importer(proxy, store)
        for key in KEYS:
            run("SET", key, 0, "PX", 1)
            run("HSETEX", f"{key}h", "PXAT", 9, "FIELDS", 1, "f", 0)
    assert "an import is running" in str(hypercache(proxy.resp_at, "status")["health"])
    increment(proxy, 1)
    increment(nodes[1], 2)
    nodes[0].kill()
    increment(nodes[2], 3)
    for node in nodes[1:]:
        node.terminate()
    cluster.start(1, 2, 3)
    cluster.wait_ready(1, 2, 3)
    increment(nodes[0], 4)
    importer(nodes[0], 1)("FLUSHDB")
    assert nodes[0].client(1).dbsize() == 0
    nodes[1].client().config_set("import-mode", "no")
    wait_until(lambda: not any(nodes[0].client(store).dbsize() for store in range(3)), what="expiry")
    assert "import mode" not in str(nodes[0].page("/cluster")["health"])


def test_a_new_node_accepts_the_mode_at_once(cluster: ProcessCluster) -> None:
    assert cluster.add().client().config_set("import-mode", "yes")


def test_leader_ends_the_mode_of_a_killed_import_only_when_no_member_has_an_importer(
    cluster: ProcessCluster, tmp_path: Path
) -> None:
    nodes, proxy = cluster.form(), cluster.add(role="proxy")
    for level in LEVELS[1:]:
        proxy.client().execute_command("HYPERCACHE.STORE", "CREATE", level, "LEVEL", level)
    (tmp_path / "a.aof").write_bytes(pack("SET", "key", "value"))
    result = signalled(proxy.resp_at, tmp_path / "a.aof", signal.SIGKILL)
    assert result.returncode == -signal.SIGKILL, result.stderr
    with connect(proxy.resp_at) as other:
        other.execute_command("CLIENT", "IMPORT-SOURCE", "ON")
        nodes[1].client().flushall()
        time.sleep(2 * IMPORT_FLUSHED_SECONDS)  # lets the importer's presence last
        assert is_mode_on(nodes[2].resp_at)
    wait_until(lambda: not any(is_mode_on(each.resp_at) for each in cluster.members), what="the end of import mode")

"""A real node that returns from a partition, a freeze or a restart does not damage the data of the others."""

import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import TYPE_CHECKING, Any

import pytest

from tests.chaos.wires import FAIR
from tests.conftest import PATIENCE_SECONDS, wait_until
from tests.harness.processes import ProcessCluster

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from pathlib import Path

pytestmark = [pytest.mark.process, pytest.mark.trial]
Command = tuple[object, ...]
NODES = (1, 2, 3)
KEYS = [f"key:{number}" for number in range(60)]
ACCOUNTS = ("a", "b", "c")
PATIENCE_MS = int(PATIENCE_SECONDS * 1000)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path, "node.id={number}", relayed=True) as cluster:
        yield cluster


def form(cluster: ProcessCluster, *settings: str) -> None:
    cluster.form(*settings)
    settle(cluster)


def status(cluster: ProcessCluster, number: int) -> Any:
    return cluster.node(number).page("/status")


def others(number: int) -> list[int]:
    return [each for each in NODES if each != number]


def wait_in_sync(cluster: ProcessCluster, *numbers: int) -> None:
    """Wait until these nodes are ready, and agree that they are the only ones in sync."""

    def agrees(number: int) -> bool:
        page = status(cluster, number)
        in_sync = {each["id"] for each in page["members"] if each["committed_state"] == "up" and each["level"] and each["slots"]}
        return in_sync == set(numbers) and page["plan"] is None

    wait_until(lambda: all(cluster.is_ready(each) and agrees(each) for each in numbers), what=f"nodes {numbers} in sync")


def settle(cluster: ProcessCluster) -> None:
    cluster.heal()
    wait_in_sync(cluster, *NODES)


def wait_cut_off(cluster: ProcessCluster, number: int) -> None:
    wait_until(lambda: (page := status(cluster, number)) and page.get("majority") is False, what="a node without a majority")


def cut_off(cluster: ProcessCluster, number: int) -> None:
    cluster.partition([number], others(number))
    wait_in_sync(cluster, *others(number))
    wait_until(lambda: not status(cluster, number)["majority"], what="a node without a majority")


def run(cluster: ProcessCluster, number: int, commands: Iterable[Command], db: int = 0) -> list[Any]:
    with closing(cluster.client(number)) as client:
        assert client.ask("SELECT", db) == b"OK"
        return [client.ask(*command) for command in commands]


def confirm(cluster: ProcessCluster, number: int, commands: Iterable[Command], replicas: int = 2) -> list[Any]:
    # The first WAIT may report a failover with 0. The second counts the replicas if the writes have survived.
    wait = ("WAIT", replicas, PATIENCE_MS)
    *replies, _, confirmed = run(cluster, number, [*commands, wait, wait])
    assert confirmed == replicas
    return replies


def assert_unconfirmed(cluster: ProcessCluster, primary: int, commands: Iterable[Command]) -> None:
    """Check that the last command runs at a primary that has just lost its replicas, and is not acknowledged."""
    assert str(run(cluster, primary, commands)[-1]).startswith("UNKNOWN the replicas have not confirmed")


def for_keys(name: str, *arguments: object, keys: Iterable[str] = KEYS) -> list[Command]:
    return [(name, key, *arguments) for key in keys]


def assert_copies(cluster: ProcessCluster, reads: list[Command], expected: object) -> None:
    """Check the reply of each node's own copy to each read."""
    for number in NODES:
        assert run(cluster, number, [("READONLY",), *reads]) == [b"OK", *[expected] * len(reads)], f"node {number}"


def fill(cluster: ProcessCluster, number: int, prefix: str, count: int) -> list[str]:
    keys = [f"{prefix}:{each}" for each in range(count)]
    with cluster.node(number).client() as client:
        for first in range(0, count, 500):
            client.mset(dict.fromkeys(keys[first : first + 500], "v" * 100))
    return keys


def create_store(cluster: ProcessCluster, level: str) -> None:
    """Create the store `named` as database 0."""
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "named", "LEVEL", level) == b"OK"
    assert cluster.ask(1, "HYPERCACHE.STORE", "MAP", 0, "named") == b"OK"


def form_bank(cluster: ProcessCluster, *settings: str, db1_sharding: str = "on") -> int:
    """Start three nodes with three accounts of 100 in an unsharded store, and return its primary."""
    form(cluster, *settings)
    for store, sharding in (("default", "off"), ("db1", db1_sharding)):
        assert cluster.ask(1, "HYPERCACHE.STORE", "SET", store, "SHARDING", sharding) == b"OK"
    assert set(confirm(cluster, 1, for_keys("SET", 100, keys=ACCOUNTS))) == {b"OK"}
    port = int(cluster.ask(1, "SENTINEL", "get-master-addr-by-name", "mymaster")[1])
    return next(node.number for node in cluster.nodes if node.resp_at == port)


def transfer(source: str, target: str, amount: int) -> list[Command]:
    return [("MULTI",), ("DECRBY", source, amount), ("INCRBY", target, amount), ("EXEC",)]


def test_a_node_that_has_restarted_empty_overwrites_no_key(cluster: ProcessCluster) -> None:
    form(cluster, "persistence.mode=none")
    queues, jobs = [f"jobs:{key}" for key in KEYS], [b"%d" % each for each in range(1000)]
    confirm(cluster, 1, for_keys("SET", 1000) + for_keys("RPUSH", *jobs, keys=queues))
    cut_off(cluster, 3)
    cluster.kill(3)
    cluster.start(3)
    wait_cut_off(cluster, 3)
    assert isinstance(run(cluster, 3, [("INCR", KEYS[0])])[0], Exception)
    settle(cluster)
    assert_copies(cluster, for_keys("GET"), b"1000")
    assert_copies(cluster, for_keys("LRANGE", 0, -1, keys=queues), jobs)


@pytest.mark.parametrize("cut", [1, 3])
def test_a_partition_during_a_handover_loses_no_confirmed_write(cluster: ProcessCluster, cut: int) -> None:
    form(cluster)
    tagged = [f"{{{key}}}:jobs" for key in KEYS]
    confirm(cluster, 1, for_keys("RPUSH", "first", keys=tagged))
    cluster.kill(2)
    wait_in_sync(cluster, 1, 3)
    cluster.start(2)
    wait_until(lambda: any("(2) is in sync (boot 2)" in cluster.node(each).log.read_text() for each in NODES), what="the mark")
    cut_off(cluster, cut)
    wait_cut_off(cluster, cut)
    assert set(confirm(cluster, 2, for_keys("RPUSH", "confirmed", keys=tagged), replicas=1)) == {2}
    assert isinstance(run(cluster, cut, [("RPUSH", tagged[0], "stale")])[0], Exception)
    settle(cluster)
    assert_copies(cluster, for_keys("LRANGE", 0, -1, keys=tagged), [b"first", b"confirmed"])


@pytest.mark.parametrize("is_killed", [False, True])
def test_an_outage_of_all_links_tears_no_transaction(cluster: ProcessCluster, is_killed: bool) -> None:
    primary = form_bank(cluster, "persistence.mode=log" if is_killed else "persistence.mode=none")
    second, third = others(primary)
    cluster.partition(NODES, NODES)
    assert_unconfirmed(cluster, primary, transfer("a", "b", 30))
    if is_killed:
        assert cluster.ask(primary, "SAVE") == b"OK"
        cluster.kill(primary)
    for number in (second, third):
        wait_cut_off(cluster, number)
    # `heal` would also deliver the transfer.
    assert cluster._relays is not None
    cluster._relays.set([(second, third), (third, second)], FAIR)
    wait_in_sync(cluster, second, third)
    assert confirm(cluster, second, transfer("b", "c", 5), replicas=1)[-1] == [95, 105]
    if is_killed:
        cluster.start(primary)
    settle(cluster)
    assert_copies(cluster, [("MGET", *ACCOUNTS)], [b"100", b"95", b"105"])


def test_a_node_that_is_cut_off_refuses_to_flush_an_unsharded_store(cluster: ProcessCluster) -> None:
    replica = others(form_bank(cluster))[-1]
    cut_off(cluster, replica)
    wait_cut_off(cluster, replica)
    for flush, db in (("FLUSHDB", 0), ("FLUSHALL", 0), ("FLUSHALL", 1)):
        (reply,) = run(cluster, replica, [(flush,)], db)
        assert str(reply).startswith(("CLUSTERDOWN", "the connection is closed"))
    settle(cluster)
    assert_copies(cluster, for_keys("GET", keys=ACCOUNTS), b"100")


def test_a_flush_is_discarded_with_its_transaction(cluster: ProcessCluster) -> None:
    primary = form_bank(cluster)
    cluster.partition([primary], others(primary))
    assert_unconfirmed(cluster, primary, [("MULTI",), ("FLUSHDB",), ("SET", "a", 300), ("EXEC",)])
    wait_in_sync(cluster, *others(primary))
    assert confirm(cluster, others(primary)[0], [("SET", "after", 100)], replicas=1) == [b"OK"]
    settle(cluster)
    assert_copies(cluster, for_keys("GET", keys=[*ACCOUNTS, "after"]), b"100")


def test_a_flush_of_a_dropped_store_erases_no_key_of_a_new_store_with_its_name(cluster: ProcessCluster) -> None:
    form(cluster)
    create_store(cluster, "async")
    confirm(cluster, 1, for_keys("SET", "old"))
    wait_until(lambda: set(run(cluster, 3, for_keys("GET"))) == {b"old"}, what="the store at node 3")
    cut_off(cluster, 3)
    assert cluster.ask(1, "HYPERCACHE.STORE", "UNMAP", 0) == b"OK"
    assert cluster.ask(1, "HYPERCACHE.STORE", "DROP", "named") == b"OK"
    create_store(cluster, "quorum")
    assert set(run(cluster, 1, for_keys("SET", "new"))) == {b"OK"}
    wait_cut_off(cluster, 3)
    assert isinstance(run(cluster, 3, [("FLUSHDB",)])[0], Exception)
    settle(cluster)
    assert_copies(cluster, for_keys("GET"), b"new")


def test_a_frozen_node_of_a_full_cache_revives_no_key_and_displaces_no_recent_ones(cluster: ProcessCluster) -> None:
    form(cluster, "memory.maxmemory=8mb", "memory.policy=lru")
    fill(cluster, 1, "old", 80_000)
    sessions = [f"session:{number}" for number in range(300)]
    confirm(cluster, 1, for_keys("SET", "valid", keys=sessions))
    cluster.pause(3)
    wait_in_sync(cluster, 1, 2)
    assert cluster.ask(1, "DEL", *sessions) > 0.9 * len(sessions)
    recent = fill(cluster, 1, "new", 240_000)[-20_000:]
    cached = cluster.ask(1, "EXISTS", *recent)
    assert cached > 0.5 * len(recent)
    cluster.resume(3)
    settle(cluster)
    assert_copies(cluster, for_keys("GET", keys=sessions), None)
    assert cluster.ask(1, "EXISTS", *recent) > 0.95 * cached


@pytest.mark.alone
def test_a_discarded_swap_does_not_stall_the_other_nodes(cluster: ProcessCluster) -> None:
    primary = form_bank(cluster, db1_sharding="off")
    keys = fill(cluster, primary, "key", 100_000)
    confirm(cluster, primary, [("SET", "a", 100)])
    cluster.partition([primary], others(primary))
    assert_unconfirmed(cluster, primary, [("SWAPDB", 0, 1)])
    wait_in_sync(cluster, *others(primary))
    assert confirm(cluster, others(primary)[0], [("INCR", "a")], replicas=1) == [101]
    clients, pauses = [cluster.client(number) for number in others(primary)], []
    with ThreadPoolExecutor(1) as pool:
        settled = pool.submit(settle, cluster)

        def probe() -> bool:
            began = time.monotonic()
            assert {client.ask("PING") for client in clients} == {b"PONG"}
            pauses.append(time.monotonic() - began)
            return settled.done()

        wait_until(probe, what="the return of the primary")
        settled.result()
    assert max(pauses) < 0.5
    assert_copies(cluster, [("EXISTS", *keys)], len(keys))
    assert_copies(cluster, [("MGET", *ACCOUNTS)], [b"101", b"100", b"100"])
    assert [run(cluster, number, [("DBSIZE",)], db=1) for number in NODES] == [[0]] * 3


def test_a_returning_node_restores_the_majority_of_a_ring_that_has_shrunk(cluster: ProcessCluster) -> None:
    form(cluster, "raft.out_after=5")
    create_store(cluster, "quorum")
    assert set(run(cluster, 1, for_keys("INCR"))) == {1}
    cluster.kill(3)
    wait_until(lambda: len(status(cluster, 1)["ring"]) == 2, what="a ring of two nodes")
    wait_in_sync(cluster, 1, 2)
    assert set(run(cluster, 1, for_keys("INCR"))) == {2}
    cluster.kill(2)
    cluster.start(3)
    wait_in_sync(cluster, 1, 3)
    assert [set(run(cluster, number, for_keys("INCR"))) for number in (1, 3)] == [{3}, {4}]


def test_a_raft_write_at_a_node_with_an_old_directory_gets_no_other_reply(cluster: ProcessCluster, tmp_path: Path) -> None:
    form(cluster)
    create_store(cluster, "raft")
    node, keys = cluster.node(3), KEYS[:8]
    assert cluster.ask(1, "SET", "theirs", 0) == b"OK"
    wait_until(lambda: cluster.ask(3, "GET", "theirs") == b"0", what="the store at node 3")
    cluster.stop(3)
    shutil.copytree(node.directory / "data", tmp_path / "copy")
    cluster.start(3)
    settle(cluster)
    assert run(cluster, 3, [("INCR", "theirs")] * 20) == list(range(1, 21))
    cluster.kill(3)
    shutil.rmtree(node.directory / "data")
    (tmp_path / "copy").rename(node.directory / "data")
    cluster.partition([3], [1, 2])
    cluster.start(3)
    wait_until(lambda: status(cluster, 3) and cluster.ask(3, "PING") == b"PONG", what="a node that has loaded its data")
    writers = {key: cluster.client(3) for key in keys}
    assert {each.ask("PING") for each in writers.values()} == {b"PONG"}
    for key, writer in writers.items():
        writer.send("SET", key, "mine")
    # CLIENT LIST would wait for the users too. This reply follows the read of the writes.
    assert cluster.ask(3, "PING") == b"PONG"
    cluster.heal()
    for key, writer in writers.items():
        if not str(reply := writer.receive()).startswith(("UNKNOWN", "the connection is closed")):
            assert (reply, cluster.ask(1, "GET", key)) == (b"OK", b"mine")
    assert node.process.wait(PATIENCE_SECONDS) != 0
    assert "Start the node again" in node.log.read_text()
    cluster.start(3)
    settle(cluster)
    assert cluster.ask(3, "INCR", "theirs") == 21

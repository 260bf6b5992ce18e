"""Real processes stay within ``memory.limit``, as the kernel's `VmHWM` shows. ``pytest -s`` prints the peaks."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING

import pytest
import redis

from hypercache.admin._memory import maxmemory_for
from hypercache.limits import MIB
from tests.conftest import wait_until
from tests.harness.processes import Member, ProcessCluster
from tests.process.memory_load import Connection, peak_mib, reset_peak, well_behaved_client, write

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

pytestmark = [pytest.mark.process, pytest.mark.trial, pytest.mark.timeout(600)]
LIMIT_MIB = 400
LIMITED = (f"memory.limit={LIMIT_MIB}mb", "memory.maxmemory=300mb", "memory.policy=lru", "persistence.mode=log")


def assert_within_limit(members: list[Member], limit_mib: int = LIMIT_MIB) -> None:
    peaks = [peak_mib(each) for each in members]
    print("peak resident MiB:", *peaks)
    assert max(peaks) < limit_mib


def info(member: Member, field: str) -> int:
    with member.client() as client:
        return client.info()[field]


@pytest.fixture(scope="module")
def full(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    """Yield three full nodes with TLS and a log, whose ``maxmemory`` is too high. Database 1 evicts nothing."""
    with ProcessCluster(tmp_path_factory.mktemp("full"), *LIMITED, "resp.stores=1=kept", tls=True) as cluster:
        nodes = cluster.form()
        with nodes[0].client() as client:
            client.execute_command("HYPERCACHE.STORE", "CREATE", "kept", "EVICTION", "none")
        write(nodes[0], "old:", 300, 1000)
        assert_within_limit(nodes)
        yield cluster


def stay_full(cluster: ProcessCluster) -> None:
    write(cluster.node(1), "new:", 250, 1000)


def catch_up(cluster: ProcessCluster) -> None:
    cluster.stop(3)
    write(cluster.node(1), "new:", 300, 1000)
    cluster.start(3)
    write(cluster.node(1), "newer:", 200, 1000)
    wait_until(cluster.node(3).is_ready, 120)


def shift_sizes(cluster: ProcessCluster) -> None:
    for size in (10_000, 200, 100_000, 1_000_000, 3000):
        write(cluster.node(1), f"{size}:", 300, size)


def stall_subscribers(cluster: ProcessCluster) -> None:
    with ExitStack() as stack:
        for number in range(5):
            for node in cluster.nodes:
                stack.enter_context(Connection(node)).run([[b"SUBSCRIBE", b"all", b"%d" % number]])
        write(cluster.node(1), "all", 200, 10_000, b"PUBLISH")
        assert all(info(node, "evicted_clients") == 5 for node in cluster.nodes)


def stall_backup(cluster: ProcessCluster) -> None:
    with cluster.node(2).client(single_connection_client=True) as client:

        def opens() -> bool:
            with suppress(redis.ResponseError):
                return client.execute_command("HYPERCACHE.SNAPSHOT", "OPEN")
            return False

        wait_until(opens, what="the end of a save")
        write(cluster.node(1), "new:", 600, 1000)
        with pytest.raises(redis.ResponseError, match="backup was ended"):
            client.execute_command("HYPERCACHE.SNAPSHOT", "READ")


def read_slowly(cluster: ProcessCluster) -> None:
    write(cluster.node(1), "large:", 3, 100_000)
    with ExitStack() as stack:
        readers = [stack.enter_context(Connection(node)) for node in cluster.nodes for _ in range(5)]
        for reader in readers:
            reader.send([b"GET", b"large:%d" % (number % 30)] for number in range(2000))
        write(cluster.node(1), "new:", 20, 1000)
        for reader in readers:
            assert all(each is None or len(each) == 100_000 for each in reader.replies(2000))


@pytest.mark.parametrize("load", [stay_full, catch_up, shift_sizes, stall_subscribers, stall_backup, read_slowly])
def test_full_nodes_stay_within_their_limit(full: ProcessCluster, load: Callable[[ProcessCluster], None]) -> None:
    for node in full.nodes:
        reset_peak(node)
    with well_behaved_client(full.node(2), reader=full.node(1)):
        load(full)
    assert_within_limit(full.nodes)
    assert min(info(node, "used_memory") for node in full.nodes) > 150 * MIB


def test_the_sizing_rule_holds_at_its_smallest_limit(tmp_path: Path) -> None:
    settings = ("memory.limit=256mb", f"memory.maxmemory={maxmemory_for(256 * MIB)}", "memory.policy=lru", "persistence.mode=log")
    with ProcessCluster(tmp_path, *settings, tls=True) as cluster:
        nodes = cluster.form()
        write(nodes[0], "old:", 100, 1000)
        cluster.stop(3)
        write(nodes[0], "small:", 80, 200)
        cluster.start(3)
        write(nodes[1], "large:", 100, 100_000)
        wait_until(nodes[2].is_ready, 120)
        assert_within_limit(nodes, 256)
        assert [info(node, "maxmemory_effective") for node in nodes] == [64 * MIB] * 3


@pytest.mark.parametrize("limit", ["memory.limit=256mb", "memory.maxmemory_clients=100mb"])
def test_late_readers_of_small_data_are_paused_or_evicted(tmp_path: Path, limit: str) -> None:
    with ProcessCluster(tmp_path, limit) as cluster, ExitStack() as stack:
        members = [*cluster.form(), cluster.add(role="proxy")]
        write(members[0], "large:", 3, 100_000)
        for member in (members[0], members[3]):
            readers = [stack.enter_context(Connection(member)) for _ in range(20)]
            for reader in readers:
                reader.send([b"GET", b"large:%d" % (number % 30)] for number in range(1000))
            wait_until(lambda: info(member, "mem_clients_normal") > 30 * MIB, 20)  # noqa: B023
            if "clients" in limit:
                wait_until(lambda: info(member, "evicted_clients"), 20)  # noqa: B023
            complete = 0
            for reader in readers:
                with suppress(ConnectionError):
                    complete += all(len(each) == 100_000 for each in reader.replies(1000))
            assert complete + info(member, "evicted_clients") == 20
            assert (complete == 20) == limit.startswith("memory.limit")
        assert_within_limit(members, 256 if limit.startswith("memory.limit") else 350)


@pytest.mark.parametrize("lowered", ["memory.maxmemory=80mb", "memory.limit=256mb"])
def test_nodes_evict_while_they_load(tmp_path: Path, lowered: str) -> None:
    with ProcessCluster(tmp_path, "memory.policy=lru", "persistence.mode=log") as cluster:
        nodes = cluster.form()
        with nodes[0].client() as client:
            client.execute_command("HYPERCACHE.STORE", "SET", "db1", "EVICTION", "none")
        with well_behaved_client(nodes[0], reader=nodes[1]):
            write(nodes[0], "", 300, 10_000)
        with nodes[0].client(db=1) as client:
            kept = client.dbsize()
        cluster.stop(1, 2, 3)
        for node in nodes:
            node._options += (f"--set={lowered}",)
        cluster.start(1, 2, 3)
        wait_until(lambda: all(node.is_ready() for node in nodes), 120)
        assert_within_limit(nodes, 256)
        with nodes[0].client(db=1) as client, nodes[0].client() as cache:
            assert client.dbsize() == kept
            assert cache.dbsize() > 4000


def test_full_nodes_without_eviction_refuse_writes_and_lose_none(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, "memory.limit=256mb", "persistence.mode=log") as cluster:
        nodes, confirmed = cluster.form(), 0
        with Connection(nodes[0]) as connection:
            for first in range(0, 30_000, 100):
                replies = connection.run([[b"SET", b"%d" % number, bytes(10_000)] for number in range(first, first + 100)])
                assert all(each == b"OK" or str(each).startswith("OOM") for each in replies)
                confirmed += replies.count(b"OK")
        assert 7000 < confirmed < 16_000
        assert nodes[0].page("/cluster")["health"]["verdict"] == "degraded"
        assert_within_limit(nodes, 256)
        for number in (1, 2, 3):
            cluster.stop(number)
            if number == 2:
                shutil.rmtree(nodes[1].directory / "data" / "stores")
                (nodes[1].directory / "data" / "stores.json").unlink()
            cluster.start(number)
            wait_until(cluster.node(number).is_ready, 120)
        assert_within_limit(nodes, 256)
        with nodes[1].client() as client:
            assert client.dbsize() == confirmed


def test_a_member_that_does_not_read_cannot_fill_the_others(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, "memory.limit=200mb") as cluster:
        nodes = cluster.form()
        with Connection(nodes[2]) as subscriber:
            subscriber.run([[b"SUBSCRIBE", b"all"]])
            cluster.pause(3)
            write(nodes[0], "all", 400, 100_000, b"PUBLISH")
        assert_within_limit(nodes[:2], 200)


def test_bursts_of_large_values_wait_their_turn_and_leave_most_keys(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, *LIMITED, "memory.maxmemory=172mb", tls=True) as cluster, ThreadPoolExecutor(12) as threads:
        nodes, value = cluster.form(), bytes(16 * MIB)
        write(nodes[0], "old:", 90, 1000)

        def overwrite(number: int) -> None:
            with nodes[number % 3].client() as client:
                assert all(client.set(f"large:{(number + step) % 3}", value) for step in range(4))

        list(threads.map(overwrite, range(12)))
        assert_within_limit(nodes)
        with nodes[0].client() as client:
            print("keys:", client.dbsize())
            assert client.dbsize() > 70_000


def test_a_proxy_refuses_a_reply_that_it_cannot_hold(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path) as cluster, ThreadPoolExecutor(20) as threads:
        node, proxy = cluster.add(), cluster.add("memory.limit=200mb", role="proxy")
        with node.client() as client:
            client.mset({"huge": bytes(100 * MIB), "large": bytes(10 * MIB)})

        def read(key: str) -> int:
            with proxy.client() as client:
                return len(client.get(key))

        with pytest.raises(redis.ResponseError, match="does not fit into the free memory"):
            read("huge")
        with suppress(redis.ConnectionError):
            list(threads.map(read, ["large"] * 20))
        assert_within_limit([proxy], 200)


def test_the_raft_log_gives_way_to_the_keys(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, "memory.limit=320mb", "memory.maxmemory=112mb", "resp.stores=0=logged") as cluster:
        nodes = cluster.form()
        with nodes[0].client(db=1) as client:
            client.execute_command("HYPERCACHE.STORE", "CREATE", "logged", "LEVEL", "raft")
        write(nodes[0], "", 100, 10_000)
        write(nodes[1], "", 100, 10_000)
        assert_within_limit(nodes, 320)


HUGE = {
    "value": lambda: [[b"SET", b"k", bytes(300 * MIB)]],
    "arguments": lambda: [[b"RPUSH", b"k", *[bytes(1000)] * 300_000]],
    "transaction": lambda: [[b"MULTI"], *([b"SET", b"{k}%d" % number, bytes(10_000)] for number in range(20_000)), [b"EXEC"]],
    "list reply": lambda: [[b"LRANGE", b"list", b"0", b"-1"]],
    "hash reply": lambda: [[b"HGETALL", b"hash"]],
    "script reply": lambda: [[b"EVAL", b"return redis.call('LRANGE', KEYS[1], 0, -1)", b"1", b"list"]],
    "sparse string": lambda: [[b"SETRANGE", b"k", b"400000000", b"x"]],
    "bitmap": lambda: [[b"SETBIT", b"k", b"4000000000", b"1"]],
    "writing script": lambda: [[b"EVAL", b"for i = 1, 1e5 do redis.call('set', i, string.rep('x', 1e4)) end", b"0"]],
    "script": lambda: [[b"EVAL", b"local t = {} for i = 1, 1e9 do t[i] = string.rep('x', 1000) .. i end", b"0"]],
}


@pytest.mark.parametrize("request_name", HUGE)
def test_one_request_that_cannot_fit_fails_alone(tmp_path: Path, request_name: str) -> None:
    with ProcessCluster(tmp_path, "memory.limit=300mb") as cluster:
        node, commands = cluster.add(), HUGE[request_name]()
        with Connection(node) as connection:
            for first in range(0, 120_000, 1000):
                pairs = (word for number in range(first, first + 1000) for word in (b"%d" % number, bytes(1000)))
                connection.run([[b"HSET", b"hash", *pairs] if "hash" in request_name else [b"RPUSH", b"list", *pairs]])
            with suppress(ConnectionError):
                assert isinstance(connection.run(commands)[-1], Exception)
        assert_within_limit([node], 300)
        with node.client() as client:
            assert client.flushall()
            assert client.set("after", 1)

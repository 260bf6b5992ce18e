"""Slow commands on three real nodes and a proxy: they cause no failover, and a node that was replaced never replies OK."""

import shutil
import struct
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count, product
from typing import TYPE_CHECKING, Any

import pytest
import redis

from hypercache.core.dumps import crc64
from hypercache.slots import slot_of
from tests.conftest import PATIENCE_SECONDS, NodeProcess, wait_until
from tests.harness.processes import ProcessCluster
from tests.process.test_unsharded_stores import client_of, start_with_proxy

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = [pytest.mark.process, pytest.mark.trial]

SLOW_SCRIPT = """
redis.log(redis.LOG_WARNING, 'the script runs')
local began = redis.call('time')[1]
redis.call('set', KEYS[1], 'v')
while redis.call('time')[1] - began <= tonumber(ARGV[1]) do end
return 'done'
"""
DEBUG = "resp.debug_command=yes"


def start(directory: Path, stack: ExitStack, *settings: str, tls: bool = True) -> ProcessCluster:
    cluster = start_with_proxy(directory, stack, [DEBUG, *settings], tls=tls)
    for node in cluster.nodes:
        wait_until(lambda node=node: len(set(primaries_known_to(node).values())) == len(cluster.nodes))
    return cluster


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with ExitStack() as stack:
        yield start(tmp_path_factory.mktemp("busy"), stack)


@pytest.fixture
def cluster(shared: ProcessCluster) -> Iterator[ProcessCluster]:
    """Yield a cluster in which no node may be marked down."""
    before = failovers(shared)
    yield shared
    assert failovers(shared) == before
    for node in shared.members:
        assert "Traceback" not in node.log.read_text()


def failovers(cluster: ProcessCluster) -> int:
    return sum(node.log.read_text().count(" is down (") for node in cluster.nodes)


def primaries_known_to(node: NodeProcess) -> dict[int, int]:
    """Return the Redis Cluster port of each slot's primary in the sharded stores."""
    with redis.Redis(port=node.cluster_clients_port, protocol=2) as client:
        ranges = client.execute_command("CLUSTER", "SLOTS")
    return {slot: primary[1] for first, last, primary, *_ in ranges for slot in range(first, last + 1)}


def key_of(node: NodeProcess, prefix: str) -> str:
    """Return a key with a hash tag whose primary is a node."""
    primaries, port = primaries_known_to(node), node.cluster_clients_port
    return next(key for number in count() if primaries[slot_of((key := f"{{{prefix}{number}}}k").encode())] == port)


def run(member: NodeProcess, *commands: tuple[Any, ...], transaction: bool = False, store: str = "0") -> list[Any]:
    with client_of(member) as client:
        client.execute_command("SELECT", store)
        pipeline = client.pipeline(transaction=transaction)
        for command in commands:
            pipeline.execute_command(*command)
        return pipeline.execute()


def sorted_set_dump(members: int) -> bytes:
    body = b"\x05\x80" + struct.pack(">I", members) + b"".join(b"\x07%07d%b" % (n, struct.pack("<d", n)) for n in range(members))
    body += b"\x09\x00"
    return body + struct.pack("<Q", crc64(body))


def test_a_command_of_10_seconds_succeeds_and_other_clients_wait_for_it(cluster: ProcessCluster) -> None:
    primary, other, _ = cluster.nodes
    key = key_of(primary, "sleep")
    with ThreadPoolExecutor(5) as pool:
        slow = pool.submit(run, primary, ("DEBUG", "SLEEP", 10), ("SET", key, "v"), transaction=True)

        def count_until_done(member: NodeProcess) -> int:
            with client_of(member) as client:
                return sum(1 for _ in iter(lambda: client.incr(f"{key}n") and slow.done(), True)) + 1

        def count_keys_until_done() -> set[int]:
            with client_of(other) as client:
                return {client.dbsize() for _ in iter(slow.done, True)}

        sizes = pool.submit(count_keys_until_done)
        counters = [pool.submit(count_until_done, member) for member in (primary, other, cluster.proxies[0])]
        assert slow.result() == [b"OK", True]
        total = sum(each.result() for each in counters)
        assert sizes.result()
    for node in cluster.nodes:
        assert run(node, ("MGET", key, f"{key}n")) == [[b"v", b"%d" % total]]


def test_a_large_sorted_set_is_restored_through_another_node(cluster: ProcessCluster) -> None:
    key = key_of(cluster.nodes[1], "restore")
    assert run(cluster.nodes[2], ("RESTORE", key, 0, sorted_set_dump(1_000_000)), ("WAIT", 2, 0)) == [b"OK", 2]
    for node in cluster.nodes:
        assert run(node, ("READONLY",), ("ZCARD", key))[1] == 1_000_000
    run(cluster.nodes[1], ("UNLINK", key))


@pytest.mark.parametrize("level", ["quorum", "raft"])
def test_a_slow_command_succeeds_at_the_other_levels(cluster: ProcessCluster, level: str) -> None:
    run(cluster.nodes[0], ("HYPERCACHE.STORE", "CREATE", level, "LEVEL", level))
    for node in cluster.nodes:
        assert run(node, ("DEBUG", "SLEEP", 3), ("INCR", "{s}n"), transaction=True, store=level)[0] == b"OK"
    assert run(cluster.nodes[0], ("GET", "{s}n"), store=level) == [b"3"]


@pytest.mark.parametrize("through", ["node", "proxy"])
def test_a_script_of_9_seconds_succeeds_through_another_member(cluster: ProcessCluster, through: str) -> None:
    with client_of(cluster.nodes[0]) as client:
        client.execute_command("HYPERCACHE.STORE", "SET", "db1", "SHARDING", "off")
    before = [node.log.read_text().count("the script runs") for node in cluster.nodes]
    run(cluster.proxies[0], ("EVAL", SLOW_SCRIPT, 1, "probe", -1), store="1")
    others = [node for node, ran in zip(cluster.nodes, before, strict=True) if node.log.read_text().count("the script runs") == ran]
    member = others[0] if through == "node" else cluster.proxies[0]
    assert run(member, ("EVAL", SLOW_SCRIPT, 1, through, 9), ("GET", through), store="1") == [b"done", b"v"]


def test_a_node_that_hangs_is_replaced_and_does_not_reply_ok(tmp_path: Path, stack: ExitStack) -> None:
    cluster = start(tmp_path, stack, "cluster.busy_timeout=3", tls=False)
    primary = cluster.nodes[2]
    key = key_of(primary, "hang")
    assert run(primary, ("DEBUG", "SLEEP", 3), ("SET", key, "kept"), transaction=True) == [b"OK", True]
    assert not failovers(cluster)
    with pytest.raises(redis.ResponseError, match="UNKNOWN the replicas have not confirmed"):
        run(primary, ("SET", key, "before"), ("DEBUG", "SLEEP", 9), ("SET", key, "after"))
    assert failovers(cluster) == 1


def mount_own_disk(image: Path, directory: Path, stack: ExitStack) -> None:
    directory.mkdir(parents=True)
    for command in (["truncate", "--size=1G", image], ["mkfs.ext4", "-q", image], ["mount", "-o", "loop", image, directory]):
        if not shutil.which(command[0]) or subprocess.run(command, capture_output=True, check=False).returncode:
            pytest.skip(f"a disk image cannot be mounted without root and loop devices: {command[0]} has failed")
    stack.callback(subprocess.run, ["umount", "--lazy", directory], check=True)


def test_a_node_that_a_frozen_disk_blocks_is_not_busy_and_names_the_file(tmp_path: Path, stack: ExitStack) -> None:
    disk = tmp_path / "node3" / "data"
    mount_own_disk(tmp_path / "image", disk, stack)
    settings = ("cluster.busy_timeout=3600", "cluster.sharding=on", "persistence.mode=log", "resp_cluster.listen=0")
    cluster = stack.enter_context(ProcessCluster(tmp_path))
    other, _, primary = (cluster.add(*settings) for _ in range(3))
    wait_until(lambda: len(set(primaries_known_to(other).values())) == 3)
    key = key_of(primary, "disk")
    subprocess.run(["fsfreeze", "--freeze", disk], check=True)
    try:
        assert run(other, ("SET", key_of(other, "replicated"), "v")) == [True]
        wait_until(lambda: f"the disk of {disk}/" in primary.log.read_text())
        wait_until(lambda: failovers(cluster))
        assert run(other, ("SET", key, "kept")) == [True]
    finally:
        subprocess.run(["fsfreeze", "--unfreeze", disk], check=True)
    wait_until(lambda: len(set(primaries_known_to(other).values())) == 3)
    assert run(primary, ("GET", key)) == [b"kept"]


@pytest.mark.parametrize("work", ["command", "script"])
def test_a_freeze_during_slow_work_causes_a_failover_and_no_ok(tmp_path: Path, stack: ExitStack, work: str) -> None:
    cluster = start(tmp_path, stack, "cluster.busy_timeout=600", "cluster.sharding=on")
    primary, other, _ = cluster.nodes
    key = key_of(primary, "freeze")
    commands = [("EVAL", SLOW_SCRIPT, 1, key, 3)]
    if work == "command":
        commands = [("EVAL", SLOW_SCRIPT, 1, key, -1), ("DEBUG", "SLEEP", 3)]
    with ThreadPoolExecutor() as pool:
        slow = pool.submit(run, primary, *commands, transaction=work == "command")
        wait_until(lambda: "the script runs" in primary.log.read_text())
        primary.pause()
        try:
            wait_until(lambda: failovers(cluster))
            assert run(other, ("GET", key)) == [None]
        finally:
            primary.resume()
        with pytest.raises(redis.ResponseError, match="UNKNOWN the replicas have not confirmed"):
            slow.result(PATIENCE_SECONDS)


def test_scripts_wait_while_both_other_voters_are_busy(tmp_path: Path) -> None:
    script = ("EVAL", "return redis.call('INCR', KEYS[1])", 1, "n")
    with ExitStack() as stack, ThreadPoolExecutor(6) as pool:
        cluster = start(tmp_path, stack, tls=False)
        assert run(cluster.nodes[0], script) == [1]
        calls = [run(node, ("INFO", "commandstats"))[0].get("cmdstat_incr") for node in cluster.nodes]
        (primary,) = (node for node, each in zip(cluster.nodes, calls, strict=True) if each)
        slow = [pool.submit(run, node, ("DEBUG", "SLEEP", 5)) for node in cluster.nodes if node is not primary]

        def count_until_done(member: NodeProcess, transaction: bool) -> int:
            return sum(1 for _ in iter(lambda: run(member, script, transaction=transaction) and slow[0].done(), True)) + 1

        counters = [pool.submit(count_until_done, *each) for each in product((primary, cluster.proxies[0]), (False, True))]
        assert sum(each.result() for each in counters) + 1 == int(run(primary, ("GET", "n"))[0])
        assert failovers(cluster) == 0

"""Three nodes keep a flat RSS while a data set of constant size changes: all data types, at every consistency level."""

import sys
from typing import TYPE_CHECKING, Any

import psutil
import pytest
import redis

from tests.conftest import PATIENCE_SECONDS, NodeProcess, wait_until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

pytestmark = [pytest.mark.trial, pytest.mark.process]

LEVELS = ("async", "quorum", "raft")
SIZES = (5, 30)
"""Elements per collection: one that is packed, and one that is replicated as commands because it is over 8 KiB."""
FILLER = "x" * 300
WARM_UP_ROUNDS = 120
MEASURED_ROUNDS = 80
GROWTH_MAX_BYTES = 4 << 20
SETTINGS = (
    "persistence.mode=log",
    "persistence.rewrite_after=1mb",
    "raft.snapshot_after=256kb",
    "raft.segment=256kb",
    "raft.keep=100",
)
"""The logs are compacted many times during the run."""
TWISTD = """
import runpy, sys, types, hypercache
# Importing this module would load the core, which reads the limit.
limits = runpy.run_path(f"{hypercache.__path__[0]}/core/_limits.py") | {"OPERATION_LOG_MAX_BYTES": 1 << 17}
sys.modules["hypercache.core._limits"] = types.SimpleNamespace(**limits)
from twisted.scripts.twistd import run
run()
"""
"""The operation log grows up to a limit. This lower one is reached during the warm-up."""
SCRIPT = "redis.call('HSET', KEYS[1], 'script', ARGV[1]) return redis.call('HLEN', KEYS[1])"


def changes(step: int, tag: str, size: int) -> Iterator[tuple[Any, ...]]:
    """Yield commands that add one element to a value of each type and remove the oldest."""
    new, old = f"{step:08}{FILLER}", f"{step - size:08}{FILLER}"
    yield "SET", f"string{tag}", new, "PX", 50
    yield "SETRANGE", f"long{tag}", size * 300, new
    yield "SETBIT", f"bits{tag}", size * 2400, step % 2
    yield "PFADD", f"hll{tag}", step % 100
    yield "HSET", f"hash{tag}", new, step
    yield "HDEL", f"hash{tag}", old
    yield "HSETEX", f"expiring{tag}", "PX", 60_000, "FIELDS", 1, step % size, new
    yield "SADD", f"set{tag}", new
    yield "SREM", f"set{tag}", old
    yield "ZADD", f"zset{tag}", step, new
    yield "ZREM", f"zset{tag}", old
    yield "GEOADD", f"geo{tag}", step % 90, 10, f"{step % size}{FILLER}"
    yield "RPUSH", f"list{tag}", new
    yield "LTRIM", f"list{tag}", -size, -1
    yield "XADD", f"stream{tag}", "MAXLEN", "~", size, "*", "field", new
    yield "EVAL", SCRIPT, 1, f"hash{tag}", step
    yield "COPY", f"zset{tag}", f"copy{tag}", "REPLACE"
    yield "DEL", f"copy{tag}"
    yield "LRANGE", f"list{tag}", 0, 4


def run_rounds(clients: list[redis.Redis], steps: range) -> None:
    for step in steps:
        pipeline = clients[step % len(clients)].pipeline(transaction=False)
        for level in LEVELS:
            pipeline.execute_command("SELECT", level)
            for key, size in enumerate(SIZES):
                for command in changes(step, f"{{{key}}}", size):
                    pipeline.execute_command(*command)
        pipeline.execute()


def start_cluster(start_node: Callable[..., NodeProcess]) -> tuple[list[NodeProcess], list[redis.Redis]]:
    options = [part for setting in SETTINGS for part in ("--set", setting)]
    nodes = [start_node(*options)]
    nodes += [start_node(*options, "--join", f"127.0.0.1:{nodes[0].cluster_port}") for _ in range(2)]
    clients = [redis.Redis(port=node.resp_port, socket_timeout=PATIENCE_SECONDS) for node in nodes]
    wait_until(lambda: clients[0].set("k", "v") and clients[0].wait(2, 100) == 2, what="two replicas")
    for level in LEVELS:
        clients[0].execute_command("HYPERCACHE.STORE", "CREATE", level, "LEVEL", level)
    return nodes, clients


def test_rss_stays_flat(start_node: Callable[..., NodeProcess], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(NodeProcess, "twistd", (sys.executable, "-c", TWISTD))
    nodes, clients = start_cluster(start_node)
    processes = [psutil.Process(node.process.pid) for node in nodes]
    run_rounds(clients, range(WARM_UP_ROUNDS))
    before = [process.memory_info().rss for process in processes]
    run_rounds(clients, range(WARM_UP_ROUNDS, WARM_UP_ROUNDS + MEASURED_ROUNDS))
    growth = [process.memory_info().rss - rss for process, rss in zip(processes, before, strict=True)]
    assert max(growth) < GROWTH_MAX_BYTES, f"RSS grew by {growth} bytes"
    for client in clients:
        for level in LEVELS:
            client.execute_command("SELECT", level)
            assert client.scard("set{1}") == SIZES[1]
        client.close()

"""A Valkey server as the replica of one node and of three, beside Valkey as its primary.

The three nodes have a sharded store without persistence. Most of the lag is the 20 ms that a feed waits after each first change. A
shorter wait costs more CPU time.
"""

import time
from contextlib import ExitStack, contextmanager
from statistics import median
from typing import TYPE_CHECKING, Any

import redis

from benchmarks import load
from benchmarks.clusters import cluster
from benchmarks.lag import lag_p99_ms
from benchmarks.processes import Server, redis_server, wait_for, wait_until_idle
from benchmarks.report import Row
from benchmarks.setups import installed_peers

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

ROUNDS_COUNT = 3
_OPTIONS = ("--repl-diskless-sync-delay", "0")


class _Primary:
    """A primary's processes, and the Valkey server that can follow it."""

    def __init__(self, servers: list[Server], replica: Server) -> None:
        self.servers = servers
        self.replica = redis.Redis(port=replica.port)
        self.client = redis.Redis(port=servers[0].port)

    @contextmanager
    def followed(self) -> Iterator[float]:
        """Attach the replica. Yield the seconds that its full copy has taken."""
        began = time.perf_counter()
        self.replica.replicaof("127.0.0.1", self.servers[0].port)
        self._wait(lambda: self.replica.info("replication")["master_link_status"] == "up")
        seconds = time.perf_counter() - began
        self.client.set("online", began)
        self._wait(lambda: self.replica.get("online") == self.client.get("online"))
        yield seconds
        self.replica.replicaof("NO", "ONE")
        self.replica.flushall()

    def _wait(self, condition: Callable[[], bool]) -> None:
        def is_met() -> bool:
            try:
                return condition()
            except redis.BusyLoadingError:
                return False

        wait_for(is_met, "the replica")

    def set_microseconds(self, count: int) -> float:
        """Return the CPU time of all the primary's processes per SET, at depth 16."""
        return load.set_microseconds(self.servers, count)

    def push_bytes(self, length: int) -> int:
        """Return by how much one RPUSH to the list ``long`` advances the replica's offset, with an acknowledgement request."""
        before = self.replica.info("replication")["master_repl_offset"]
        self.client.rpush("long", "element")
        self._wait(lambda: self.replica.llen("long") > length)
        return int(self.replica.info("replication")["master_repl_offset"] - before)


def run(rounds: int, quick: bool) -> list[Row]:
    """Run the benchmark."""
    return [row for size in (1, 3) for row in _compare(size, rounds, 0.02 if quick else 1.0)]


def _compare(size: int, rounds: int, scale: float) -> list[Row]:
    program, label = next(iter(installed_peers().values())), "one node" if size == 1 else f"{size} nodes"
    keys, sets, length = int(2_000_000 * scale), int(1_600_000 * scale), int(1_000_000 * scale)
    with ExitStack() as stack:
        peer, *replicas = [stack.enter_context(redis_server(*_OPTIONS, program=program, pin=False)) for _ in range(3)]
        nodes = stack.enter_context(cluster(size, "cluster.sharding=on")).nodes
        primaries = _Primary(nodes, replicas[0]), _Primary([peer], replicas[1])
        # The feeds of a replica that has gone are kept for a minute, so all runs without one come first.
        alone = [[each.set_microseconds(sets) for each in primaries] for _ in range(rounds + 1)][1:]
        with primaries[0].followed(), primaries[1].followed():
            followed = [[each.set_microseconds(sets) for each in primaries] for _ in range(rounds)]
            lags = [
                [lag_p99_ms(each.servers[0].port, each.replica, max(0.5, 5 * scale)) for each in primaries] for _ in range(rounds)
            ]
        for each in primaries:
            each.client.flushall()
            for start in range(0, length, 10_000):
                each.client.rpush("long", *range(start, start + 10_000))
        with primaries[0].followed(), primaries[1].followed():
            pushes = [[each.push_bytes(length) for each in primaries]]
        for each in primaries:
            each.client.flushall()
            load.ask(each.servers[0], "SET KEY VALUE", keys, keys=keys)
            wait_until_idle(each.servers)
        copies = [[_copy_seconds(each) for each in primaries] for _ in range(rounds)]
    added = [after - before for after, before in zip(_medians(followed), _medians(alone), strict=True)]
    copy, lag, push = _medians(copies), _medians(lags), _medians(pushes)
    return [
        Row(f"{label}: full copy of {keys:,} keys, s", copy[0], copy[1], copy[0] / copy[1], 2.0, at_most=True),
        Row(f"{label}: added CPU time per SET, µs (ratio to 2 µs)", added[0], added[1], added[0] / 2, 1.0, at_most=True),
        Row(f"{label}: p99 lag at 20,000 writes/s, ms (ratio to 50 ms)", lag[0], lag[1], lag[0] / 50, 1.0, at_most=True),
        Row(f"{label}: RPUSH to a long list, bytes (ratio to 200)", push[0], push[1], push[0] / 200, 1.0, at_most=True),
    ]


def _copy_seconds(primary: _Primary) -> float:
    with primary.followed() as seconds:
        return seconds


def _medians(rounds: list[list[Any]]) -> list[float]:
    return [median(each) for each in zip(*rounds, strict=True)]

"""Rebalancing under steady traffic: a fourth node joins three with a million keys, then leaves. Reports time, latency and loss.

The traffic is 500 requests per second, of which 20 % are writes.
"""

import contextlib
import socket
import time
from threading import Thread
from typing import TYPE_CHECKING

import redis

from benchmarks.clusters import Cluster, cluster
from benchmarks.report import Row
from benchmarks.steady import Traffic, Waits

if TYPE_CHECKING:
    from benchmarks.processes import Server

WANTED_P99 = 3.0
_NODES = 3
_KEYS = 1_000_000
_VALUE_BYTES = 100
_BATCH = 10_000
_RATE = 500.0
_CONNECTIONS = 12
_QUIET_SECONDS = 10.0
_MIB = 1 << 20


def run(rounds: int, quick: bool) -> list[Row]:
    """Run the benchmark once; ``rounds`` is ignored."""
    values = {b"key:%012d" % number: b"%0100d" % number for number in range(_KEYS // (10 if quick else 1))}
    with cluster(_NODES) as nodes:
        _load(nodes, values)
        return _Moves(nodes, values, 3.0 if quick else _QUIET_SECONDS).rows()


class _Moves:
    """The join and the leave, and their effect on clients."""

    def __init__(self, nodes: Cluster, values: dict[bytes, bytes], quiet_seconds: float) -> None:
        self._nodes = nodes
        self._values = values
        self._quiet_seconds = quiet_seconds
        self._missing = 0

    def rows(self) -> list[Row]:
        """Add and remove the node, and return the results."""
        nodes, keys = self._nodes, len(self._values)
        stay = list(nodes.nodes)
        held = [node.rss_bytes() for node in stay]
        traffic = Traffic([node.port for node in stay], self._values, rate=_RATE, connections=_CONNECTIONS)
        try:
            quiet = self._quiet(traffic)
            newcomer = nodes.add()
            traffic.waits()
            joined = self._until_settled(_NODES + 1, nodes.nodes)
            join = traffic.waits()
            between = self._quiet(traffic)
            share = newcomer.rss_bytes()
            _leave(newcomer)
            left = self._until_settled(_NODES, stay)
            leave = traffic.waits()
        finally:
            traffic.end()
        most = max(after.rss_bytes() / before for after, before in zip(stay, held, strict=True))
        missing = _missing(stay[0], self._values, traffic.uncertain)
        if traffic.refused:
            print("refused:", *set(traffic.refused), sep="\n  ")
        return [
            Row(f"{keys:,} keys, three copies: a fourth node joins, seconds (and keys/s)", joined, keys / joined, 1.0, None),
            Row("  it leaves again, seconds (and keys/s)", left, keys / left, 1.0, None),
            *_waits("join", join, quiet),
            *_waits("leave", leave, between),
            Row("keys lost, or not what was written", missing, 0.0, float(missing), 0.0, at_most=True),
            Row(
                "reads that found something else (of requests)",
                traffic.lost,
                join.count + leave.count,
                float(traffic.lost),
                0.0,
                True,
            ),
            Row("requests refused (of requests)", traffic.refusals, join.count + leave.count, float(traffic.refusals), 0.0, True),
            Row("memory of a node that stays, MiB, before and after", most * max(held) / _MIB, max(held) / _MIB, most, None),
            Row("  of the newcomer, against one that stays", share / _MIB, max(held) / _MIB, share / max(held), None),
        ]

    def _quiet(self, traffic: Traffic) -> Waits:
        """Return the baseline latency without rebalancing."""
        time.sleep(1.0)
        traffic.waits()
        time.sleep(self._quiet_seconds)
        return traffic.waits()

    def _until_settled(self, count: int, nodes: list[Server]) -> float:
        """Return the seconds until a ring of ``count`` nodes is active."""
        began = time.perf_counter()
        self._nodes.settle(count, nodes)
        return time.perf_counter() - began


def _leave(node: Server) -> None:
    """Remove a node from the cluster permanently."""
    asking = socket.create_connection(("127.0.0.1", node.port))
    asking.sendall(b"HYPERCACHE.NODE LEAVE\r\n")

    def read() -> None:
        # The node stops after leaving, which closes this connection.
        with contextlib.suppress(ConnectionError), asking:
            while asking.recv(4096):
                pass

    Thread(target=read, daemon=True).start()


def _waits(what: str, moving: Waits, quiet: Waits) -> list[Row]:
    return [
        Row(f"p50 of traffic during the {what}, ms", moving.median_ms, quiet.median_ms, moving.median_ms / quiet.median_ms, None),
        Row(f"p99 of traffic during the {what}, ms", moving.p99_ms, quiet.p99_ms, moving.p99_ms / quiet.p99_ms, WANTED_P99, True),
        Row(
            f"longest of traffic during the {what}, ms",
            moving.longest_ms,
            quiet.longest_ms,
            moving.longest_ms / quiet.longest_ms,
            None,
        ),
    ]


def _load(nodes: Cluster, values: dict[bytes, bytes]) -> None:
    """Write all keys and wait until they are replicated."""
    with redis.Redis(port=nodes.nodes[0].port) as client:
        found = iter(values.items())
        for _ in range(0, len(values), _BATCH):
            with client.pipeline(transaction=False) as pipe:
                for _, (key, value) in zip(range(_BATCH), found, strict=False):
                    pipe.set(key, value)
                pipe.execute()
    for node in nodes.nodes:
        with redis.Redis(port=node.port) as client:
            client.execute_command("WAIT", _NODES - 1, 60_000)


def _missing(node: Server, values: dict[bytes, bytes], uncertain: set[bytes]) -> int:
    """Return the number of keys that are missing or have a wrong value."""
    missing = 0
    keys = list(values)
    with redis.Redis(port=node.port) as client:
        for start in range(0, len(keys), _BATCH):
            batch = keys[start : start + _BATCH]
            with client.pipeline(transaction=False) as pipe:
                for key in batch:
                    pipe.get(key)
                replies = pipe.execute()
            missing += sum(
                reply is None or (reply != values[key] and key not in uncertain) for key, reply in zip(batch, replies, strict=True)
            )
    return missing

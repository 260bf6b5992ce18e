"""Three nodes compared with one: the cost of forwarding and of reads at a replica, and the total throughput for cluster clients.

With fewer cores than processes, requests per second mostly reflect scheduling, and CPU time gives the cost of a command. The row
`nodes with a core each` is derived from CPU time: the throughput of three nodes with one core each, relative to one node.
"""

import re
import subprocess
from statistics import median
from typing import TYPE_CHECKING

import msgspec
import redis

from benchmarks.clusters import cluster
from benchmarks.load import Access, ask
from benchmarks.processes import cpu_seconds, node, wait_until_idle
from benchmarks.report import Row
from benchmarks.requests import KEYS_COUNT

if TYPE_CHECKING:
    from collections.abc import Sequence

    from benchmarks.processes import Server

_NODES = 3
_COMMANDS = ("SET", "GET")
_REQUESTS = {1: 30_000, 16: 120_000, 100: 200_000}
_DEPTH = 16
_KEYS = "100000"
_CLIENTS = "50"
_RATE = re.compile(r"(?:SET|GET): ([\d.]+) requests per second")
_ONE_COPY = ("replication.replicas=1",)
# By pipeline depth. Each run takes about a second, so that the idle CPU use of the nodes hardly counts.
_REPLICA_READS = {1: 100_000, 16: 1_000_000}


class _Cost(msgspec.Struct, frozen=True):
    """The cost of a command in one run.

    Attributes:
        rate: requests per second.
        entry: CPU microseconds per request at the node that the clients connect to.
        others: the same for the other nodes together.
    """

    rate: float
    entry: float
    others: float

    @property
    def total(self) -> float:
        """CPU microseconds per request, for all nodes together."""
        return self.entry + self.others


class _Target(msgspec.Struct, frozen=True):
    """The system under test.

    Attributes:
        nodes: all nodes. Clients connect to the first.
        direct: whether clients instead send each key to its primary.
    """

    nodes: Sequence[Server]
    direct: bool = False


class _Runs:
    """Runs redis-benchmark."""

    def __init__(self, rounds: int, quick: bool) -> None:
        self._rounds = rounds
        self._quick = quick

    def compare(self, ours: _Target, peer: _Target, depth: int) -> dict[str, tuple[_Cost, _Cost]]:
        """Measure two targets alternately at pipeline depth ``depth``. Return the medians per command."""
        requests = _REQUESTS[depth] // (10 if self._quick else 1)
        found: dict[str, list[tuple[_Cost, _Cost]]] = {}
        for _ in range(self._rounds):
            for command in _COMMANDS:
                costs = _measure(ours, command, depth, requests), _measure(peer, command, depth, requests)
                found.setdefault(command, []).append(costs)
        return {command: (_median([a for a, _ in costs]), _median([b for _, b in costs])) for command, costs in found.items()}


def _measure(target: _Target, command: str, depth: int, requests: int) -> _Cost:
    entry, others = target.nodes[0], target.nodes[1:]
    port = entry.redis_cluster_port if target.direct else entry.port
    words = ["redis-benchmark", "-p", str(port), "-t", command.lower(), "-c", _CLIENTS, "-r", _KEYS, "-d", "64"]
    words += ["-P", str(depth), "-n", str(requests), "-q", *(("--cluster",) if target.direct else ())]
    before = [cpu_seconds([entry]), cpu_seconds(others)]
    output = subprocess.run(words, capture_output=True, text=True, check=True).stdout
    wait_until_idle(target.nodes)
    own, rest = (
        (after - each) / requests * 1e6 for after, each in zip((cpu_seconds([entry]), cpu_seconds(others)), before, strict=True)
    )
    rates = _RATE.findall(output)
    if not rates:
        raise SystemExit(f"redis-benchmark has measured nothing: {output[-200:]}")
    return _Cost(float(rates[-1]), own, rest)


def _median(costs: Sequence[_Cost]) -> _Cost:
    return _Cost(*(median(values) for values in zip(*((each.rate, each.entry, each.others) for each in costs), strict=True)))


def run(rounds: int, quick: bool) -> list[Row]:
    """Run the benchmark."""
    runs = _Runs(rounds, quick)
    with cluster(1) as only:
        one = _Target(only.nodes)
        with node("--listen", "off") as server:
            rows = _without_ring(runs, one, _Target([server]))
        with cluster(_NODES, *_ONE_COPY) as three:
            for depth in _REQUESTS:
                rows += _forwarded(runs, _Target(three.nodes), one, depth)
            rows += _together(runs, _Target(three.nodes, direct=True), one, "one copy of each key")
        with cluster(_NODES) as three:
            rows += _forwarded(runs, _Target(three.nodes), one, _DEPTH, ", three copies")
            rows += _together(runs, _Target(three.nodes, direct=True), one, "three copies")
    return rows + replica_reads(rounds, quick)


def replica_reads(rounds: int, quick: bool) -> list[Row]:
    """Return the CPU time per GET at a replica of an unsharded store, against that at its primary. All three nodes count."""
    rows = []
    with cluster(_NODES, "cluster.sharding=off") as three:
        with redis.Redis(port=three.nodes[0].port) as client:
            port = int(client.execute_command("SENTINEL", "get-master-addr-by-name", "default")[1])
        primary, replica, _ = sorted(three.nodes, key=lambda each: each.port != port)

        def cost(server: Server, login: str, request: str, depth: int, count: int) -> float:
            others = [each for each in three.nodes if each is not server]
            return ask(server, request, count, depth=depth, access=Access(login=login), others=others).cpu_seconds / count * 1e6

        cost(primary, "", "SET KEY VALUE", _DEPTH, KEYS_COUNT)
        wait_until_idle(three.nodes)
        ways = (primary, ""), (replica, "READONLY"), (replica, "")
        for depth, count in _REPLICA_READS.items():
            costs = [[cost(*way, "GET KEY", depth, count // (10 if quick else 1)) for way in ways] for _ in range(rounds)]
            at_primary, local, forwarded = map(median, zip(*costs, strict=True))
            rows += [
                _costs(f"GET -P {depth} at a replica, READONLY: CPU µs (primary/replica)", local, at_primary),
                _costs("  forwarded, without READONLY", forwarded, at_primary),
            ]
    return rows


def _without_ring(runs: _Runs, one: _Target, alone: _Target) -> list[Row]:
    """Return the overhead of a one-node cluster over a node without a cluster port."""
    return [
        _costs(f"{command} -P {_DEPTH}, cluster of one: CPU µs (no cluster/one)", ours.total, peer.total)
        for command, (ours, peer) in runs.compare(one, alone, _DEPTH).items()
    ]


def _forwarded(runs: _Runs, three: _Target, one: _Target, depth: int, how: str = "") -> list[Row]:
    """Return the costs when clients use one of three nodes, which forwards two thirds of the commands."""
    rows = []
    for command, (ours, peer) in runs.compare(three, one, depth).items():
        rows += [
            Row(f"{command} -P {depth}, one node of three{how}: requests/s", ours.rate, peer.rate, ours.rate / peer.rate, None),
            _costs("  CPU µs a request at that node (one node/that node)", ours.entry, peer.total),
            _costs("  at the other nodes together", ours.others, peer.total),
        ]
    return rows


def _together(runs: _Runs, three: _Target, one: _Target, how: str) -> list[Row]:
    """Return the throughput of three nodes when clients send each command to its primary."""
    rows = []
    for command, (ours, peer) in runs.compare(three, one, _DEPTH).items():
        share = _NODES * peer.total / ours.total
        rows += [
            Row(f"{command} -P {_DEPTH}, cluster clients, {how}: requests/s", ours.rate, peer.rate, ours.rate / peer.rate, None),
            _costs("  CPU s a million requests (one node/three)", ours.total, peer.total),
            Row("  nodes with a core each, times one node", share, 1.0, share, None),
        ]
    return rows


def _costs(what: str, ours: float, peer: float) -> Row:
    """Return a row in which lower is better."""
    return Row(what, ours, peer, peer / ours if ours else 0.0, None)

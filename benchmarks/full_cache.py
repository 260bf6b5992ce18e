"""A full cache on one, three and five nodes, beside Valkey with as many copies and shards. `cache_load.c` is the client.

All 80 cases take hours, so select some with ``--memory``, ``--nodes`` and these parts of ``--only``:

- ``cache-aside`` sends 98 % GET and 2 % DEL, and ``write-heavy`` 48 % GET, 50 % SET and 2 % DEL. A SET follows each miss.
- ``sharded`` has a primary on each node, and ``unsharded`` has one. A cluster has 3 copies of each key.
- ``lru`` and ``s3fifo`` are our eviction policy. Valkey always has ``allkeys-lru``.
- ``plain`` has no TLS or persistence. ``tls-log`` has TLS on all connections, and a log or AOF that is synced every second.
- ``ours`` and ``peer`` run only one system.
- ``kill`` also measures after a primary's node is killed, and after it is back in sync. The client pauses in between.

Keys follow a Zipf distribution with exponent 0.95. Values have 50 bytes to 20 KB, about 450 bytes on average, and TTLs of 1 to 2
hours. One client splits pipelines of 60 commands among the keys' primaries. After a warm-up, the systems take turns; the published
rounds at 64 MB took 1.5 s. Raise ``--seconds`` to include log rewrites and background repair. CPU time and resident memory are sums
over all servers, which are not pinned, and their child processes. The p99 latency is that of a whole pipeline.

Valkey runs without cluster mode: the client routes the keys, and the benchmark promotes a replica. A sharded node is 3 processes,
which share its memory limit and a replication backlog of 1 MB. The memory of an empty process is charged only once per node.

Five nodes with TLS and a log are slow because a primary sends to four nodes, and Valkey's to two. For a minute, a killed node keeps
tombstones for the evictions that it has missed, and these displace keys.
"""

import itertools
import math
import subprocess
import time
from contextlib import ExitStack
from statistics import median
from typing import TYPE_CHECKING, Final

import click
import msgspec

from benchmarks import load
from benchmarks.cache_systems import COPIES_COUNT, SHARDINGS, SYSTEMS, Peer, chosen_parts, compared, peer_name, start, until_failure
from benchmarks.setups import Setup

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from benchmarks.cache_systems import System
    from benchmarks.report import Row

ROUNDS_COUNT: Final = 3
_SET_PERCENTS: Final = {"cache-aside": 0, "write-heavy": 50}
_POLICIES: Final = ("lru", "s3fifo")
_PLAIN, _TLS_LOG, _KILL = "plain", "tls-log", "kill"
_NODES: Final = (1, 3, 5)
_MEGABYTES: Final = (64, 1024)
_RUN_SECONDS: Final = 2.0
_QUICK_NODES: Final = (3,)
_QUICK_MEGABYTES: Final = (8,)
_QUICK_RUN_SECONDS: Final = 0.2
_KEYS_COUNT: Final = 2_000_000
_KEYS_MEGABYTES: Final = (48, 64)
"""The range of capacities that have `_KEYS_COUNT` keys. Outside it, the number of keys is proportional to the capacity."""

_WARM_UP_OPERATIONS_PER_MB: Final = 7500
"""About 1.5 times what fills the cache."""

_OPERATIONS_MAX_COUNT: Final = 1_000_000_000
_PATIENCE_MIN_SECONDS: Final = 60.0
_PATIENCE_SECONDS_PER_MB: Final = 0.5


class Case(msgspec.Struct, frozen=True):
    """A workload in a set-up. ``megabytes`` is the memory limit of each node."""

    megabytes: int
    nodes: int
    workload: str
    sharding: str
    policy: str
    deployment: str

    @property
    def setup(self) -> Setup:
        """How the servers are started."""
        has_both = self.deployment == _TLS_LOG
        return Setup(self.nodes, tls=has_both, log=has_both, sharding=SHARDINGS[self.sharding])

    @property
    def shards_count(self) -> int:
        """The number of primaries."""
        return self.nodes if self.sharding == "sharded" else 1

    @property
    def capacity_megabytes(self) -> float:
        """The memory for one copy of the data."""
        return self.megabytes * max(1, self.shards_count / COPIES_COUNT)

    @property
    def keys_count(self) -> int:
        """The number of keys that the client draws from."""
        low, high = _KEYS_MEGABYTES
        nearest = min(max(self.capacity_megabytes, low), high)
        return round(_KEYS_COUNT * self.capacity_megabytes / nearest)

    def __str__(self) -> str:
        nodes = f"{self.nodes} {self.sharding}" if self.nodes > 1 else "1 node"
        return f"{self.workload}, {self.megabytes} MB, {nodes}, {self.policy}, {self.deployment}"


class Turn(msgspec.Struct):
    """The results of one run of the client. The latency is that of a pipeline, and the CPU time that of all servers."""

    reads: int
    misses: int
    errors: int
    seconds: float
    p99_seconds: float
    cpu_seconds: float = 0.0
    first_error: str = ""


def run(
    rounds: int,
    quick: bool,
    only: Sequence[str] = (),
    nodes: Sequence[int] = (),
    megabytes: Sequence[int] = (),
    seconds: float | None = None,
) -> list[Row]:
    """Return the rows of each case, from ``rounds`` interleaved runs of ``seconds`` each."""
    if quick:
        nodes, megabytes, seconds = nodes or _QUICK_NODES, megabytes or _QUICK_MEGABYTES, seconds or _QUICK_RUN_SECONDS
    workloads, shardings, policies, deployments, names, _ = chosen_parts(
        only, _SET_PERCENTS, SHARDINGS, _POLICIES, (_PLAIN, _TLS_LOG), SYSTEMS, (_KILL,)
    )
    if "peer" in names:
        print(f"The peer is {peer_name()}.", flush=True)
    rows: list[Row] = []
    for parts in itertools.product(megabytes or _MEGABYTES, nodes or _NODES, workloads, shardings, policies, deployments):
        case = Case(*parts)
        # Sharding makes no difference on one node.
        if case.nodes > 1 or case.sharding == shardings[0]:
            rows += until_failure(str(case), _measure(case, names, rounds, seconds or _RUN_SECONDS, kills=_KILL in only))
    return rows


def _measure(case: Case, names: Sequence[str], rounds: int, seconds: float, *, kills: bool) -> Iterator[Row]:
    seeds = itertools.count(1)

    def phase(label: str) -> Iterator[Row]:
        turns: dict[str, list[Turn]] = {name: [] for name in systems}
        for seed, name in itertools.product(itertools.islice(seeds, rounds), systems):
            turns[name].append(_run_client(case, systems[name], seed, _OPERATIONS_MAX_COUNT, seconds))
        return _rows(label, systems, turns)

    with ExitStack() as stack:
        systems = {name: _start(case, name, stack) for name in names}
        yield _errors_row(f"{case}, warm-up", {name: [_warm_up(case, system)] for name, system in systems.items()})
        for name, system in systems.items():
            processes = ", ".join(f"{each.pid} (port {each.port})" for each in system.servers())
            click.echo(f"Measuring {name}: processes {processes}", err=True)
        yield from phase(str(case))
        if not kills or case.nodes < COPIES_COUNT:
            return
        for system in systems.values():
            system.take_down(system.primaries()[0])
        yield from phase(f"{case}, after a kill")
        yield compared(f"{case}: s until in sync", {name: _return_seconds(system) for name, system in systems.items()})
        yield from phase(f"{case}, after the return")


def _start(case: Case, name: str, stack: ExitStack) -> System:
    patience = max(_PATIENCE_MIN_SECONDS, case.megabytes * _PATIENCE_SECONDS_PER_MB)
    settings = f"memory.maxmemory={case.megabytes}mb", f"memory.policy={case.policy}"
    system = start(name, case.setup, stack, patience, *settings, peer_shards=case.shards_count)
    if isinstance(system, Peer):
        system.limit_memory(case.megabytes << 20)
    return system


def _warm_up(case: Case, system: System) -> Turn:
    turn = _run_client(case, system, 0, round(case.capacity_megabytes * _WARM_UP_OPERATIONS_PER_MB), math.inf)
    if not any(system.ask(each, "INFO", "stats")["evicted_keys"] for each in system.servers()):
        raise SystemExit(f"no key was evicted during the warm-up. {turn.first_error}")
    return turn


def _return_seconds(system: System) -> float:
    began = time.monotonic()
    system.bring_back()
    return time.monotonic() - began


def _run_client(case: Case, system: System, seed: int, operations: int, seconds: float) -> Turn:
    words = [
        load.compiled("cache_load"),
        int(case.setup.tls),
        case.keys_count,
        _SET_PERCENTS[case.workload],
        operations,
        seconds,
        seed,
    ]
    ports = " ".join(str(each.port) for each in system.primaries())
    before = system.cpu_seconds()
    client = subprocess.run(list(map(str, words)), input=ports, capture_output=True, text=True, check=False)
    if client.returncode:
        raise load.LoadError(f"The benchmark's client: {client.stderr.strip() or client.returncode}")
    system.wait_until_idle()
    turn = msgspec.json.decode(client.stdout, type=Turn)
    return msgspec.structs.replace(turn, cpu_seconds=system.cpu_seconds() - before, first_error=client.stderr.strip())


def _rows(label: str, systems: dict[str, System], turns: dict[str, list[Turn]]) -> Iterator[Row]:
    # These are totals, because a median would omit periodic work such as a log rewrite.
    def quotients(dividend: str, divisor: str, factor: float = 1) -> dict[str, float]:
        return {name: factor * _total(each, dividend) / _total(each, divisor) for name, each in turns.items()}

    latencies = {name: 1e3 * median(turn.p99_seconds for turn in each) for name, each in turns.items()}
    resident = {name: sum(server.rss_bytes() for server in each.servers()) / 2**20 for name, each in systems.items()}
    yield compared(f"{label}: CPU µs per read", quotients("cpu_seconds", "reads", 1e6), 1.0)
    yield compared(f"{label}: reads per second", quotients("reads", "seconds"))
    yield compared(f"{label}: keys held", {name: each.keys_count() for name, each in systems.items()})
    yield compared(f"{label}: misses in %", quotients("misses", "reads", 100), 1.0)
    yield _errors_row(label, turns)
    yield compared(f"{label}: p99 in ms", latencies)
    yield compared(f"{label}: resident MB", resident)


def _errors_row(label: str, turns: dict[str, list[Turn]]) -> Row:
    note = next((turn.first_error for each in turns.values() for turn in each if turn.errors), "")
    return compared(f"{label}: errors", {name: _total(each, "errors") for name, each in turns.items()}, note=note)


def _total(turns: Sequence[Turn], field: str) -> float:
    return float(sum(getattr(each, field) for each in turns))

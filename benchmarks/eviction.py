"""Eviction policies: misses against exact LRU and the offline optimum, and the CPU time of a SET on a full node.

A run takes about 3 minutes, and has the parts ``traces``, ``synthetic`` and ``cpu``. Traces are not in the repository: ``--traces``
names a folder of files ``NAME.trace.xz``, with one big-endian 32-bit key per request. `benchmarks.workloads` generates the others.

Each workload runs through the command engine and a real store, without sockets, at 1,000 requests per simulated second. The cache
starts empty, and a miss writes a 100-byte value. ``s3fifo`` pays for its queue and ghosts from ``maxmemory``, and so holds fewer
keys. Exact LRU and the optimum (Belady's algorithm) are simulated. With mixed sizes, TTLs or deletions, exact LRU drives the real
store.

``s3fifo`` loses if only recency predicts a request. In a large table its SET is slower, because it looks up each queued key at
random.
"""

import functools
import heapq
import itertools
import random
from array import array
from collections import OrderedDict
from contextlib import ExitStack
from pathlib import Path
from statistics import fmean, median
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec

from benchmarks import load, workloads
from benchmarks.processes import node
from benchmarks.report import Row
from hypercache.resp import RequestParser, ServerContext, Session, built_in_commands, engine_for
from hypercache.store import Keyspace, built_in_policies

if TYPE_CHECKING:
    from collections.abc import Sequence

    from benchmarks.workloads import Workload

ROUNDS_COUNT: Final = 15
"""Many short rounds, so that both nodes meet the same noise."""

_TRACES_FOLDER: Final = Path(__file__).resolve().parents[2] / "shared" / "traces"
_CREDIT: Final = "web07, web12, orm-busy and orm-night: copyright headissue GmbH, Jens Wilke; CC BY 4.0."
_PARTS: Final = ("traces", "synthetic", "cpu")
_POLICIES: Final = ("s3fifo", "lru", "lfu", "random")
_WANTED_MEAN_RATIO: Final = 0.93
_SYNTHETIC_REQUESTS_COUNT: Final = 200_000
_QUICK_REQUESTS_COUNT: Final = 20_000
_START_MS: Final = 1_800_000_000_000
_BATCH_COUNT: Final = 64
"""Requests between updates of the clock, which advances by 1 ms per request."""

_KEY: Final = b"%010d"
_CPU_CASES: Final = ((8, 1_000_000), (64, 1_000_000))
"""Memory limit in MiB and number of keys."""

_CPU_REQUESTS: Final = {1: 3000, 16: 50_000, 100: 80_000}
"""Request count per pipeline depth."""


def run(rounds: int, quick: bool, only: Sequence[str] = (), folder: Path | None = None, capacity: float = 0.1) -> list[Row]:
    """Run the benchmark.

    Args:
        rounds: number of CPU time measurements; the medians are reported.
        quick: use few requests.
        only: the parts to measure; empty for all.
        folder: where the traces are; None for ``../shared/traces`` from the checkout.
        capacity: the share of a workload's keys that fit into memory.
    """
    if unknown := [name for name in only if name not in _PARTS]:
        raise click.UsageError(f"eviction has no part {', '.join(unknown)}, but: {', '.join(_PARTS)}.")
    parts, rows = only or _PARTS, []
    if "traces" in parts:
        rows += _trace_rows(folder or _TRACES_FOLDER, capacity, quick)
    if "synthetic" in parts:
        for workload in workloads.synthetic(_QUICK_REQUESTS_COUNT if quick else _SYNTHETIC_REQUESTS_COUNT):
            rows += _miss_rows(workload, capacity, wanted=None)
    if "cpu" in parts:
        for megabytes, keys in _CPU_CASES[: 1 if quick else None]:
            rows += _cpu_rows(megabytes, keys, 1 if quick else rounds)
    return rows


# Misses


def _template(command: bytes, *arguments: bytes) -> bytes:
    """Return a command with a placeholder for the number of its key."""
    head = b"*%d\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(arguments) + 2, len(command), command, len(_KEY % 0), _KEY)
    return head + b"".join(b"$%d\r\n%b\r\n" % (len(each), each) for each in arguments)


_DELETE: Final = _template(b"DEL")


class _Cache:
    """A store behind the command engine of a node, without sockets and with a simulated clock."""

    def __init__(self, workload: Workload) -> None:
        rng = random.Random(1)
        self.keyspace = Keyspace(origin=1, rng=rng)
        self.now_ms = _START_MS
        no_clients: Any = ()
        server = ServerContext(
            version="0",
            run_id="0" * 40,
            started_ms=self.now_ms,
            password=b"",
            clients=no_clients,
            keyspace=self.keyspace,
            rng=rng,
            report_failure=lambda name, failure: click.echo(f"{name} failed: {failure!r}", err=True),
            sections={},
        )
        server.table = built_in_commands()
        session = Session(1, self.keyspace, server, self.now_ms)
        self.table = session.store.table
        self._feed = engine_for(session, server.table, RequestParser(), lambda: None).feed
        self._workload = workload
        ttl = (b"PX", b"%d" % workload.ttl_ms) if workload.ttl_ms else ()
        self._sets = [_template(b"SET", b"v" * size, *ttl) for size in workload.value_sizes]
        # One command for a GET and, after a miss, a SET, so that requests can be pipelined.
        self._reads = [_template(b"SET", b"v" * size, b"NX", b"GET", *ttl) for size in workload.value_sizes]

    def request(self, index: int, key: int) -> bytes:
        """Return the command for a request of the workload."""
        every, size = self._workload.write_every, key % len(self._sets)
        if not every or index % every:
            return self._reads[size] % key
        return (self._sets[size] if index // every % 2 else _DELETE) % key

    def send(self, requests: bytes) -> None:
        """Run commands."""
        _, is_error, rest = (b"\n" + self._feed(requests, self.now_ms)).partition(b"\n-")
        if is_error:
            raise SystemExit(f"A command has failed: {rest.splitlines()[0].decode()}")

    def run_batch(self, first: int, keys: Sequence[int]) -> None:
        """Run the requests from index ``first`` on."""
        self.send(b"".join(map(self.request, itertools.count(first), keys)))

    def replay(self) -> int:
        """Run the workload, and return the number of reads that miss."""
        keys = self._workload.keys
        for first in range(0, len(keys), _BATCH_COUNT):
            self.now_ms += _BATCH_COUNT
            if self._workload.ttl_ms:
                self.keyspace.maintain(lambda: False)
            self.run_batch(first, keys[first : first + _BATCH_COUNT])
        return self.table.misses


class _ExactLru(_Cache):
    """The same store without a policy. The client keeps it within a limit by deleting the least recently used keys."""

    def __init__(self, workload: Workload, limit: int) -> None:
        super().__init__(workload)
        self._limit = limit
        self._order: OrderedDict[int, None] = OrderedDict()

    def run_batch(self, first: int, keys: Sequence[int]) -> None:
        for index, key in enumerate(keys, first):
            self.send(self.request(index, key))
            self._order[key] = None
            self._order.move_to_end(key)
            while self.table.used_bytes > self._limit:
                self.table.delete(_KEY % self._order.popitem(last=False)[0])


def lru_misses(keys: Sequence[int], capacity: int) -> int:
    """Return the misses of exact LRU."""
    cached = functools.lru_cache(capacity)(bool)
    for key in keys:
        cached(key)
    return cached.cache_info().misses


def optimal_misses(keys: Sequence[int], capacity: int) -> int:
    """Return the misses of Belady's algorithm, which evicts the key whose next request is furthest away."""
    count = len(keys)
    next_use, seen = array("q", bytes(8 * count)), dict[int, int]()
    for i in range(count - 1, -1, -1):
        next_use[i] = seen.get(keys[i], count + i)
        seen[keys[i]] = i
    # A cached key is known by the position of its next request. Positions in the past stay in the heap, but are never at its top.
    cached: set[int] = set()
    furthest: list[int] = []
    misses = 0
    for i, position in enumerate(next_use):
        if i in cached:
            cached.remove(i)
        else:
            misses += 1
            if len(cached) >= capacity:
                cached.remove(-heapq.heappop(furthest))
        cached.add(position)
        heapq.heappush(furthest, -position)
    return misses


def _miss_rows(workload: Workload, capacity: float, wanted: float | None) -> list[Row]:
    """Return the misses per 100 requests of each policy against exact LRU, starting with ``s3fifo``."""
    distinct = sorted(set(workload.keys))
    fitting = random.Random(1).sample(distinct, max(1, int(len(distinct) * capacity)))
    # Every policy gets the memory that these keys take without one. So s3fifo pays for its queue and ghosts with fewer keys.
    cache = _Cache(msgspec.structs.replace(workload, keys=fitting, write_every=0))
    cache.run_batch(0, fitting)
    limit = cache.keyspace.used_bytes()
    misses = {}
    for name in _POLICIES:
        cache = _Cache(workload)
        cache.keyspace.policy, cache.keyspace.maxmemory = built_in_policies()[name], limit
        misses[name] = cache.replay()
    if workload.is_uniform:
        misses["optimum"] = optimal_misses(workload.keys, len(fitting))
    exact = lru_misses(workload.keys, len(fitting)) if workload.is_uniform else _ExactLru(workload, limit).replay()
    percent = len(workload.keys) / 100
    return [
        Row(
            f"{workload.name}: misses in %, {name} against exact LRU",
            count / percent,
            exact / percent,
            count / exact,
            wanted if name == "s3fifo" else None,
            at_most=True,
        )
        for name, count in misses.items()
    ]


def _trace_rows(folder: Path, capacity: float, quick: bool) -> list[Row]:
    traces = workloads.traces(folder)
    if not traces:
        click.echo(f"{folder} has no *.trace.xz files, so the traces are left out. Name their folder with --traces.", err=True)
        return []
    if quick:
        traces = [msgspec.structs.replace(each, keys=each.keys[:_QUICK_REQUESTS_COUNT]) for each in traces]
    if any(each.name in _CREDIT for each in traces):
        click.echo(_CREDIT)
    groups = [_miss_rows(each, capacity, wanted=1.0) for each in traces]
    mean = fmean(rows[0].ratio for rows in groups)
    summary = Row("mean of the traces: s3fifo against exact LRU", mean, 1.0, mean, _WANTED_MEAN_RATIO, at_most=True)
    return [*(row for rows in groups for row in rows), summary]


# CPU time


def _cpu_rows(megabytes: int, keys: int, rounds: int) -> list[Row]:
    """Return the CPU time per SET of a random key on two full nodes, which take turns."""
    rows = []
    with ExitStack() as stack:
        servers = [
            stack.enter_context(node("--set", f"memory.maxmemory={megabytes}mb", "--set", f"memory.policy={policy}"))
            for policy in ("s3fifo", "lru")
        ]
        for server in servers:
            load.ask(server, "SET KEY VALUE", keys, keys=keys)
        for depth, count in _CPU_REQUESTS.items():
            results = [[load.ask(each, "SET KEY VALUE", count, keys=keys, depth=depth) for each in servers] for _ in range(rounds)]
            pairs = [[each.cpu_seconds / each.requests * 1e6 for each in result] for result in results]
            ours, lru = map(median, zip(*pairs, strict=True))
            what = f"SET, {megabytes} MiB full, -P {depth}: µs, s3fifo against lru"
            rows.append(Row(what, ours, lru, median(first / second for first, second in pairs), 1.0, at_most=True))
    return rows

"""A standby cluster: its cost at the source, its lag, the first copy, comparisons and planned promotions.

Both clusters have sharded stores. The remote port has TLS, and relays add a round trip of 100 ms. The parts are ``set``,
``unused``, ``lag``, ``copy``, ``comparison`` and ``promotion``. The source records, reads, encodes, compresses and encrypts each
change, which takes more than the target of 30 % of a SET.
"""

import itertools
import random
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from statistics import median
from threading import Event
from typing import TYPE_CHECKING, Final

import redis

from benchmarks import load
from benchmarks.clusters import cluster
from benchmarks.lag import VALUE_BYTES, Writer, lag_p99_ms, paced_batches
from benchmarks.processes import wait_until_idle
from benchmarks.regions import SHARDED, pair
from benchmarks.report import Row
from benchmarks.setups import builds
from benchmarks.steady import Traffic

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from benchmarks.clusters import Cluster
    from benchmarks.regions import Pair

ROUNDS_COUNT = 3
_KEYS_COUNT: Final = 1_000_000
_SETS_COUNT: Final = 800_000
_PIPELINE_COUNT: Final = 1000
_CHANGED_SHARE: Final = 0.05
_MIB: Final = 1 << 20


def run(rounds: int, quick: bool, only: Sequence[str] = ()) -> list[Row]:
    """Run the benchmark, or ``only`` some parts of it."""
    parts = {"set": _set, "unused": _unused, "lag": _lag, "copy": _copy, "comparison": _comparison, "promotion": _promotion}
    if unknown := set(only) - set(parts):
        raise SystemExit(f"There is no part {', '.join(unknown)}, but: {', '.join(parts)}.")
    return [row for name in only or parts for row in parts[name](rounds, 0.02 if quick else 1.0)]


def _at_most(what: str, ours: float, reference: float, wanted: float | None = 1.0) -> Row:
    return Row(what, ours, reference, ours / reference, wanted, at_most=True)


def _in_turns(rounds: int, *measurements: Callable[[], float]) -> list[float]:
    """Return the median of each measurement, after a round that warms up."""
    results = [[each() for each in measurements] for _ in range(rounds + 1)][1:]
    return [median(each) for each in zip(*results, strict=True)]


def _set(rounds: int, scale: float) -> Iterator[Row]:
    count = int(_SETS_COUNT * scale)
    for size, mode in itertools.product((1, 3), ("none", "log")):
        setting = f"persistence.mode={mode}"
        with pair(size, 1, setting) as both, cluster(size, SHARDED, setting) as alone:
            both.connect()
            followed = partial(load.set_microseconds, both.source.nodes, count, both.drain)
            figures = _in_turns(rounds, followed, partial(load.set_microseconds, alone.nodes, count))
        yield _at_most(f"{size} node(s), persistence {mode}: CPU time per SET with and without a standby, µs", *figures, 1.3)


def _unused(rounds: int, scale: float) -> Iterator[Row]:
    """Compare a cluster without remotes with the build in ``BASELINE_TWISTD``, if there is one."""
    for size in (1, 3) if len(builds()) > 1 else ():
        with ExitStack() as stack:
            clusters = [stack.enter_context(cluster(size, SHARDED, twistd=each)) for each in builds().values()]
            figures = _in_turns(
                rounds, *(partial(load.set_microseconds, each.nodes, int(_SETS_COUNT * scale)) for each in clusters)
            )
        yield _at_most(f"{size} node(s) without remotes: CPU time per SET, and that of the baseline, µs", *figures, None)


def _lag(rounds: int, scale: float) -> Iterator[Row]:
    for size in (1, 3):
        with pair(size, size) as both, redis.Redis(port=both.standby.nodes[0].port) as reader:
            both.connect()
            (lag,) = _in_turns(rounds, partial(lag_p99_ms, both.source.nodes[0].port, reader, max(0.5, 5 * scale)))
        yield _at_most(f"{size} node(s) each: p99 lag at 20,000 writes/s, ms", lag, 150)


def _keys(scale: float) -> list[bytes]:
    return [b"key:%012d" % number for number in range(int(_KEYS_COUNT * scale))]


def _write(nodes: Cluster, keys: list[bytes]) -> None:
    with closing(Writer(nodes.nodes[0].port)) as writer:
        if not all(writer.write(keys[start : start + _PIPELINE_COUNT]) for start in range(0, len(keys), _PIPELINE_COUNT)):
            raise SystemExit("a node refused a write")
    wait_until_idle(nodes.nodes)


def _seconds(work: Callable[[], object]) -> float:
    began = time.perf_counter()
    work()
    return time.perf_counter() - began


def _rss_mib(nodes: Cluster) -> float:
    return max(each.rss_bytes() for each in nodes.nodes) / _MIB


@contextmanager
def _observed(nodes: Cluster, what: str, rows: list[Row], scale: float) -> Iterator[None]:
    """Add rows for the latency of 500 requests per second and for a node's memory, during the block and before it."""
    values = {b"traffic:%d" % number: bytes(VALUE_BYTES) for number in range(1000)}
    traffic, memory = Traffic([each.port for each in nodes.nodes], values, rate=500, connections=12), _rss_mib(nodes)
    try:
        time.sleep(max(0.5, 5 * scale))
        quiet = traffic.waits()
        yield
        busy = traffic.waits()
    finally:
        traffic.end()
    rows.append(_at_most(f"  p99 at the source during {what} and before, ms", busy.p99_ms, quiet.p99_ms, None))
    rows.append(_at_most("  the longest request, ms", busy.longest_ms, quiet.longest_ms, None))
    rows.append(_at_most("  resident memory of a source node afterwards and before, MiB", _rss_mib(nodes), memory, None))


def _copy(_: int, scale: float) -> Iterator[Row]:
    """Time the first copy, the return after an outage in which all keys change, and a node that joins; once each."""
    keys, copying, returning, joining = _keys(scale), list[Row](), list[Row](), list[Row]()
    with pair(3, 3) as both:
        source = both.source
        _write(source, keys)
        with _observed(source, "the copy", copying, scale):
            copy = _seconds(both.connect)
        copying.append(_at_most("  of a standby node and a source node, MiB", _rss_mib(both.standby), _rss_mib(source), None))
        before = _rss_mib(source)
        both.cut()
        _write(source, keys * 3)
        outage = _at_most("outage with three writes per key: resident memory after and before, MiB", _rss_mib(source), before, None)
        with _observed(source, "the catch-up", returning, scale):
            catch_up = _seconds(both.restore)
        both.disconnect()
        both.standby.end()
        with _observed(source, "the join", joining, scale):
            source.add("remote.listen=0")
            join = _seconds(partial(source.settle, 4))
    yield from (
        _at_most(f"first copy of {len(keys):,} keys, and the join of a fourth node, s", copy, join, 2.0),
        *copying,
        *joining,
    )
    yield from (outage, _at_most("  catching up afterwards, and the first copy, s", catch_up, copy, None), *returning)


def _comparison(_: int, scale: float) -> Iterator[Row]:
    keys = _keys(scale)
    changed = random.Random(1).sample(keys, int(len(keys) * _CHANGED_SHARE))
    with pair(1, 3, f"replication.outbox={len(changed) // 10}") as both:
        _write(both.source, keys)
        both.connect()
        both.cut()
        _write(both.source, changed)
        before, rows = both.route.relayed_bytes, list[Row]()
        with _observed(both.source, "the comparison", rows, scale):
            seconds = _seconds(both.restore)
        records = sum(len(key) + VALUE_BYTES // 2 for key in changed)
        overhead = (both.route.relayed_bytes - before - records) / (len(keys) - len(changed))
    yield _at_most(f"comparison of {len(keys):,} keys of which 5 % differ, in {seconds:.1f} s: bytes per other key", overhead, 30)
    yield from rows


def _promotion(rounds: int, scale: float) -> Iterator[Row]:
    with pair(3, 3) as both:
        _write(both.source, _keys(scale))
        both.connect()
        pauses = [_pause_seconds(both) for _ in range(2 * rounds)]
    yield _at_most(f"longest pause of {len(pauses)} planned promotions at 20,000 writes/s, s", max(pauses), 2)
    yield _at_most("  the median, s", median(pauses), 2, None)


def _pause_seconds(both: Pair) -> float:
    """Promote the standby while a client writes to each cluster. Return the longest time in which neither had success."""
    stop, successes = Event(), list[float]()

    def write(nodes: Cluster) -> None:
        with closing(Writer(nodes.nodes[0].port)) as writer:
            while not stop.is_set():
                # Starting again after a refusal avoids a burst that makes up for the pause.
                for keys in paced_batches(b"promotion"):
                    if stop.is_set() or not writer.write(keys):
                        break
                    successes.append(time.perf_counter())
                time.sleep(0.01)

    with ThreadPoolExecutor(2) as threads:
        writers = [threads.submit(write, each) for each in (both.source, both.standby)]
        try:
            time.sleep(1)
            both.promote()
            promoted = time.perf_counter()
            while successes[-1] < promoted + 1 and not any(each.done() for each in writers):
                time.sleep(0.05)
        finally:
            stop.set()
        for each in writers:
            each.result()
    both.drain()
    return max(later - earlier for earlier, later in itertools.pairwise(sorted(successes)))

"""Costs that may grow with the number of keys, on three nodes with a log, beside a Valkey primary with two replicas and an AOF.

The keys have 100 bytes and a TTL. 10,000,000 keys take 15 minutes. ``--only`` takes ``sharded``, ``unsharded``, ``ours``, ``peer``,
and these parts:

- ``load`` is the CPU time for writing all keys through one node, in pipelines of 100. It always runs.
- ``stop`` is the time from SIGTERM until a primary has exited and is replaced, directly after the load, and with 20,000 keys.
- ``writes`` is the CPU time at 2,000 writes per second, and its ratio to that with 20,000 keys.
- ``catch-up`` is the time from the restart of a killed node until it is in sync. It has missed writes to 2 % of the keys.
- ``copy`` is the time from the start of a fourth node until it has all keys.

Each part also reports the longest wait of a client that sends a GET 1 ms after each reply. The client is at its key's primary, or
at another node during ``stop``. A node is in sync when all nodes are ready and rebalancing has finished, and a Valkey replica when
its link is up. On two cores, the longest waits in ``load`` are times in which the node was not scheduled.
"""

import math
import random
import time
from contextlib import ExitStack
from functools import partial
from statistics import median
from typing import TYPE_CHECKING, Final

import msgspec
from redis.crc import key_slot

from benchmarks import load
from benchmarks.cache_systems import COPIES_COUNT, SHARDINGS, SYSTEMS, chosen_parts, compared, peer_name, start, until_failure
from benchmarks.pauses import TARGET_MS
from benchmarks.report import Row
from benchmarks.setups import Setup

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from benchmarks.cache_systems import System
    from benchmarks.processes import Server

ROUNDS_COUNT: Final = 1
# "restart" is the name of another benchmark.
_WORKS: Final = ("load", "stop", "writes", "catch-up", "copy")
_KEYS_COUNT: Final = 2_000_000
_FEW_KEYS_COUNT: Final = 20_000
_QUICK_KEYS_COUNT: Final = 40_000
_WRITE_SECONDS: Final = 30.0
"""Three rounds of background repair."""

_QUICK_WRITE_SECONDS: Final = 0.5
_WRITES_PER_SECOND: Final = 2000
_WRITE_DEPTH: Final = 20
_LOAD_DEPTH: Final = 100
_VALUE: Final = "x" * 100
_TTL_SECONDS: Final = 86_400
_MISSED_SHARE: Final = 0.02
_PROBE_KEY: Final = "probe"
_PROBE_PAUSE_US: Final = 1000
_PATIENCE_SECONDS: Final = 800.0
"""Below the longest run of `load.c`."""

_HANDOVER_WARNING: Final = "stopping anyway"
_WANTED_GROWTH: Final = 1.5


class Cost(msgspec.Struct, frozen=True):
    """What some work costs, in its own unit, and the longest wait of a GET during it."""

    value: float
    wait_ms: float
    note: str = ""


def run(rounds: int, quick: bool, only: Sequence[str] = (), size: int | None = None, seconds: float | None = None) -> list[Row]:
    """Return the rows for ``size`` keys. The steady writes run ``rounds`` times for ``seconds``, and all other work runs once."""
    shardings, works, names = chosen_parts(only, SHARDINGS, _WORKS, SYSTEMS)
    if quick:
        size, seconds = size or _QUICK_KEYS_COUNT, seconds or _QUICK_WRITE_SECONDS
    if "peer" in names:
        print(f"The peer is {peer_name()}.", flush=True)
    writes = partial(_steady_writes, rounds=rounds, seconds=seconds or _WRITE_SECONDS)
    rows: list[Row] = []
    for sharding in shardings:
        rows += until_failure(sharding, _measure(sharding, works, names, size or _KEYS_COUNT, writes))
    return rows


def _measure(
    sharding: str, works: Sequence[str], names: Sequence[str], size: int, writes: Callable[[System, int], Cost]
) -> Iterator[Row]:
    setup = Setup(COPIES_COUNT, sharding=SHARDINGS[sharding], log=True)
    few = min(size, _FEW_KEYS_COUNT)
    # Each step has its work, number of keys, unit, function and wanted ratio.
    steps: list[tuple[str, int, str, Callable[[System, int], Cost], float | None]] = [
        ("stop", few, "s", _stop, None),
        ("writes", few, "% of a core", writes, None),
        ("load", size, "CPU s", _load, 1.0),
        ("stop", size, "s", _stop, None),
        ("writes", size, "% of a core", writes, None),
        ("catch-up", size, "s", _catch_up, 0.5),
        ("copy", size, "s", _copy, 1.5),
    ]
    writes_costs = []
    with ExitStack() as stack:
        # A node that joins gets all keys, as a new replica of the peer does.
        systems = {name: start(name, setup, stack, _PATIENCE_SECONDS, f"replication.replicas={setup.nodes + 1}") for name in names}
        for system in systems.values():
            _write(system, few, few)
        for work, keys, unit, function, wanted in steps:
            if work not in works and work != "load":
                continue
            # We load last and stop first, so that our stop directly follows our load.
            order = reversed(names) if work == "load" else names
            costs = {name: function(systems[name], keys) for name in order}
            yield from _rows(f"{sharding}, {keys:,} keys, {work}", unit, costs, wanted)
            if work == "writes":
                writes_costs.append(costs)
    if writes_costs:
        before, after = writes_costs
        growth = {name: after[name].value / before[name].value for name in names}
        yield _against_limit(f"{sharding}, writes: CPU time with {size:,} keys against {few:,}", growth, _WANTED_GROWTH)


def _rows(label: str, unit: str, costs: dict[str, Cost], wanted: float | None) -> Iterator[Row]:
    note = "; ".join(f"{name}: {each.note}" for name, each in costs.items() if each.note)
    yield compared(f"{label}: {unit}", {name: each.value for name, each in costs.items()}, wanted, note)
    yield _against_limit(f"{label}: longest wait in ms", {name: each.wait_ms for name, each in costs.items()}, TARGET_MS)


def _against_limit(what: str, values: dict[str, float], limit: float) -> Row:
    if "ours" not in values:
        return compared(what, values)
    note = f"peer: {values['peer']:.2f}" if "peer" in values else ""
    return Row(what, values["ours"], limit, values["ours"] / limit, 1.0, at_most=True, note=note)


def _primary(system: System) -> Server:
    """Return the primary of the key that the probe reads."""
    return system.primaries()[key_slot(_PROBE_KEY.encode())]


def _replica(system: System) -> Server:
    primary = _primary(system)
    return next(each for each in system.servers() if each is not primary)


def _timed(server: Server, work: Callable[[], object]) -> Cost:
    """Return the seconds that some work takes, while a client sends GETs to a server."""
    result = load.probe(server, work, f"GET {_PROBE_KEY}", _PROBE_PAUSE_US)
    return Cost(result.seconds, result.longest_seconds * 1e3)


def _write(system: System, count: int, keys: int) -> None:
    """Write ``count`` of the keys through one node, rounded up to whole pipelines."""
    count = math.ceil(count / _LOAD_DEPTH) * _LOAD_DEPTH
    load.ask(_primary(system), f"SET KEY {_VALUE} EX {_TTL_SECONDS}", count, keys=keys, depth=_LOAD_DEPTH, connections=1)
    system.wait_until_idle()


def _load(system: System, keys: int) -> Cost:
    before = system.cpu_seconds()
    timed = _timed(_primary(system), partial(_write, system, keys, keys))
    return Cost(system.cpu_seconds() - before, timed.wait_ms, f"{timed.value:.1f} s")


def _stop(system: System, _keys: int) -> Cost:
    primary = _primary(system)
    warnings = primary.log.read_text().count(_HANDOVER_WARNING)
    cost = _timed(_replica(system), partial(system.take_down, primary, is_planned=True))
    if primary.log.read_text().count(_HANDOVER_WARNING) > warnings:
        cost = msgspec.structs.replace(cost, note="gave up its handover")
    system.bring_back()
    return cost


def _steady_writes(system: System, keys: int, *, rounds: int, seconds: float) -> Cost:
    rng = random.Random(1)

    def cpu_percent() -> float:
        with system.setup.client(_primary(system)) as client:
            before, began = system.cpu_seconds(), time.monotonic()
            for sent in range(0, math.ceil(seconds * _WRITES_PER_SECOND), _WRITE_DEPTH):
                pipeline = client.pipeline(transaction=False)
                for _ in range(_WRITE_DEPTH):
                    pipeline.set(f"{rng.randrange(keys):016}", _VALUE, ex=_TTL_SECONDS)
                pipeline.execute()
                time.sleep(max(0, began + (sent + _WRITE_DEPTH) / _WRITES_PER_SECOND - time.monotonic()))
            return 100 * (system.cpu_seconds() - before) / seconds

    # The probe has a run of its own, because its GETs would be a large share of the CPU time.
    wait_ms = _timed(_primary(system), cpu_percent).wait_ms
    return Cost(median(cpu_percent() for _ in range(rounds)), wait_ms)


def _catch_up(system: System, keys: int) -> Cost:
    system.take_down(_replica(system))
    _write(system, round(keys * _MISSED_SHARE), keys)
    return _timed(_primary(system), system.bring_back)


def _copy(system: System, keys: int) -> Cost:
    cost = _timed(_primary(system), system.join)
    copied = system.ask(system.servers()[-1], "INFO", "keyspace").get("db0", {}).get("keys", 0)
    if copied != keys:
        raise SystemExit(f"the new node has {copied:,} of {keys:,} keys")
    return cost

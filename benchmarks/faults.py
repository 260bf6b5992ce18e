"""Faults: the wrong results that default clients see while machines are killed, frozen and cut off, and the pauses of writes.

Three nodes with default settings run first, and then Valkey with two replicas and three Sentinels (`benchmarks.fault_systems`).
Both get the same clients (`benchmarks.fault_clients`) and the same faults, which ``--seed`` determines. A round has nine faults of
``--seconds`` each, 5 by default: two of each kind at the primary, and one at a replica. The next begins when all machines have
caught up. `benchmarks.fault_history` counts the wrong results. ``--only`` takes:

- ``kill``, ``freeze`` and ``partition``. In a partition, the clients still reach all machines.
- ``ours`` for HyperCache alone, or ``sentinel`` for Valkey alone.
- ``async``, to compare with that level instead of the default, ``quorum``. It may lose writes, so its counts have no target.
"""

import math
import random
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import click

from benchmarks.fault_clients import CLIENTS_COUNT, Client, final_reads
from benchmarks.fault_history import COUNTERS, Count, Operation, longest_pause
from benchmarks.fault_systems import MACHINES, HyperCache, Sentinels, System
from benchmarks.report import Row
from benchmarks.setups import installed_peers

if TYPE_CHECKING:
    from collections.abc import Sequence

ROUNDS_COUNT: Final = 1
# How each fault begins and ends, and the target for the pause of writes in seconds.
FAULTS: Final = {
    "kill": (System.kill, System.start, 0.5),
    "freeze": (System.freeze, System.thaw, 1.5),
    "partition": (System.cut_off, System.reconnect, None),
}
OPTIONS: Final = ("ours", "sentinel", "async")
_FAULT_SECONDS: Final = 5.0
_CALM_SECONDS: Final = (2.0, 3.0)


class Fault(NamedTuple):
    """One fault of a schedule."""

    kind: str
    offset: int  # the machine, counted from the primary
    calm_seconds: float  # the time without faults after the recovery


class _Result(NamedTuple):
    counts: dict[str, Count]
    pauses: dict[str, float]


def schedule(seed: int, kinds: Sequence[str], rounds: int, *, quick: bool) -> list[Fault]:
    """Return the faults of a run. A quick one has each kind once, at the primary."""
    rng = random.Random(seed)
    faults = [
        Fault(kind, offset, rng.uniform(*_CALM_SECONDS))
        for kind in list(kinds) * rounds
        for offset in ((0,) if quick else (0, 0, rng.choice(MACHINES[1:])))
    ]
    rng.shuffle(faults)
    return faults


def run(rounds: int, quick: bool, only: Sequence[str] = (), seconds: float | None = None, seed: int = 1) -> list[Row]:
    """Return the number of wrong results of each kind, and the longest pause of writes in each kind of fault."""
    if unknown := [name for name in only if name not in (*FAULTS, *OPTIONS)]:
        raise click.UsageError(f"There is no part {', '.join(unknown)}, but: {', '.join((*FAULTS, *OPTIONS))}.")
    kinds = [name for name in FAULTS if name in only] or list(FAULTS)
    faults, seconds = schedule(seed, kinds, rounds, quick=quick), seconds or _FAULT_SECONDS
    systems = {"ours", "sentinel"}.intersection(only) or {"ours", "sentinel"}
    name, program = next(iter(installed_peers().items())) if "sentinel" in systems else ("", "")
    results: dict[str, _Result] = {}
    with tempfile.TemporaryDirectory() as directory:
        if "ours" in systems:
            results["ours"] = _measure(HyperCache(Path(directory), is_async="async" in only), faults, seconds, seed)
        if name:
            results[name] = _measure(Sentinels(Path(directory), program), faults, seconds, seed)
    rows = []
    for what in COUNTERS:
        counts = {system: each.counts[what] for system, each in results.items()}
        ours, peer = (counts[system].certain if system in counts else math.nan for system in ("ours", name))
        note = "; ".join(f"{system}: {each.checked:,} checked, {each.uncertain:,} uncertain" for system, each in counts.items())
        is_judged = "async" not in only and "ours" in counts and counts["ours"].checked > 0
        rows.append(Row(what, ours, peer, ours, 0 if is_judged else None, at_most=True, note=note))
    for kind in kinds:
        ours, peer = (results[system].pauses[kind] if system in results else math.nan for system in ("ours", name))
        wanted = FAULTS[kind][2] if "ours" in systems else None
        rows.append(Row(f"{kind}, longest pause of writes, s", ours, peer, ours, wanted, at_most=True))
    return rows


def _measure(system: System, faults: Sequence[Fault], seconds: float, seed: int) -> _Result:
    with system:
        clients = [Client(number, system.sentinel_ports, seed) for number in range(CLIENTS_COUNT)]
        for client in clients:
            client.start()
        try:
            time.sleep(max(_CALM_SECONDS))
            periods = [_inflict(system, fault, seconds) for fault in faults]
        finally:
            for client in clients:
                client.is_stopped = True
            for client in clients:
                client.join()
        history: list[Operation] = [each for client in clients for each in client.history]
        system.wait_until_healthy()
        with system.reader() as reader:
            history += final_reads(reader, history)
    pauses: dict[str, float] = {}
    for fault, period in zip(faults, periods, strict=True):
        pauses[fault.kind] = max(pauses.get(fault.kind, 0.0), longest_pause(history, *period))
    return _Result({what: counter(history) for what, counter in COUNTERS.items()}, pauses)


def _inflict(system: System, fault: Fault, seconds: float) -> tuple[float, float]:
    """Run one fault and the recovery from it. Return when they began and ended."""
    system.wait_until_healthy()
    begin, end, _ = FAULTS[fault.kind]
    machine, began = (system.primary() + fault.offset) % len(MACHINES), time.monotonic()
    begin(system, machine)
    time.sleep(seconds)
    end(system, machine)
    system.wait_until_healthy()
    time.sleep(fault.calm_seconds)
    return began, time.monotonic()

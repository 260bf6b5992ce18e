"""The longest wait of a client that sends one GET per millisecond during background work, beside Valkey.

`benchmarks.pause_table` has the cases. A ratio above 1 misses the target, which is 25 ms or the peer's wait.

There are over 500 cases, which take hours at the default size, so select some with ``--only``:

- ``one`` or ``three`` nodes, with an unsharded store and a log. The client is at the primary. Valkey has an AOF.
- ``small`` for N keys with one member each, or ``large`` for one key with N members. ``--size`` is N.
- A type in `KINDS`, and a kind of work in `WORKS`. The work ``quiet`` shows the machine's noise.
- ``no-peer`` runs only HyperCache.

Each case runs on HyperCache and then on Valkey, and lasts until the servers are idle again. The servers are not pinned. The note
has the most CPU time that the primary's main thread used during one wait. If that is far below the wait, the server was waiting for
a core or a disk. The note then lists the events of LATENCY LATEST in ms. A case that fails has an infinite wait.

The known long waits have three causes. A change of the ring updates all slots in one step. Requests wait for the handover if a join
moves the store's primary. Indexing parses a large JSON document in one call.
"""

import math
import time
from contextlib import ExitStack
from itertools import product
from statistics import median
from typing import TYPE_CHECKING, Final

import click
import msgspec
import redis

from benchmarks import load
from benchmarks.cases import LARGE, SMALL
from benchmarks.pause_systems import systems
from benchmarks.pause_table import KINDS, WORKS, Data
from benchmarks.processes import ENDED
from benchmarks.report import Row
from benchmarks.setups import Setup, installed_peers

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence

    from benchmarks.pause_systems import System

ROUNDS_COUNT: Final = 1
TARGET_MS: Final = 25.0
_SIZE: Final = 1_000_000
_QUICK_SIZE: Final = 10_000
_PAUSE_US: Final = 1000
_REPAIR_SECONDS: Final = 10.0
"""The default interval, which grows with the size. With a shorter one, the nodes are never idle."""

_SETUPS: Final = {"one": Setup(1, sharding="off", log=True), "three": Setup(3, sharding="off", log=True)}
_SHAPES: Final = (SMALL, LARGE)
_ALONE: Final = "no-peer"
_NO_DATA: Final = Data("string", SMALL, 0)


class Case(msgspec.Struct, frozen=True):
    """A kind of work on some data, in a set-up."""

    setup: str
    data: Data
    work: str
    skips_peer: bool = False

    @property
    def has_peer(self) -> bool:
        """Whether Valkey runs a counterpart."""
        return not self.skips_peer and WORKS[self.work].has_peer and KINDS[self.data.kind].has_peer

    def __str__(self) -> str:
        data = f" {self.data.shape} {self.data.kind} ({self.data.size:,})" if self.data.size else ""
        return f"{self.setup}{data} {self.work}"


class Pause(msgspec.Struct, frozen=True):
    """The longest wait, and what is known of its cause. The wait is infinite if the case has failed."""

    wait_ms: float
    note: str


def selected(only: Sequence[str], size: int) -> list[Case]:
    """Return the cases in the order in which they run. ``only`` restricts each dimension of which it names a part."""
    dimensions: tuple[Collection[str], ...] = (_SETUPS, KINDS, _SHAPES, WORKS)
    parts = [part for each in dimensions for part in each] + [_ALONE]
    if unknown := set(only).difference(parts):
        raise click.UsageError(f"There is no part {', '.join(sorted(unknown))}, but: {', '.join(parts)}.")
    setups, kinds, shapes, works = ([part for part in each if part in only] or list(each) for each in dimensions)
    names_data = bool({*KINDS, *_SHAPES} & set(only))
    cases = []
    for setup in setups:
        possible = {name: WORKS[name] for name in works if WORKS[name].nodes_min <= _SETUPS[setup].nodes}
        for kind, shape, (name, work) in product(kinds, shapes, possible.items()):
            data = Data(kind, shape, size // work.share)
            if work.applies and work.applies(data):
                cases.append(Case(setup, data, name))
        cases += [
            Case(setup, _NO_DATA, name) for name, work in possible.items() if not work.applies and (name in only or not names_data)
        ]
    return [msgspec.structs.replace(each, skips_peer=_ALONE in only) for each in cases]


def run(rounds: int, quick: bool, only: Sequence[str] = (), size: int | None = None) -> list[Row]:
    """Return one row per case, with the medians of the rounds and the note of the worst."""
    size = size or (_QUICK_SIZE if quick else _SIZE)
    cases = selected(only, size)
    print(f"The longest waits in ms. The peer is {next(iter(installed_peers()))}.")
    results = [list(_measure_all(cases, _REPAIR_SECONDS * max(1, size / _SIZE))) for _ in range(rounds)]
    return [row_of(case, *zip(*each, strict=True)) for case, *each in zip(cases, *results, strict=True)]


def row_of(case: Case, ours: Sequence[Pause], peers: Sequence[Pause | None]) -> Row:
    """Compare our waits with the target. A peer that has failed does not raise it."""
    wait = median(each.wait_ms for each in ours)
    peer = median([each.wait_ms for each in peers if each and math.isfinite(each.wait_ms)] or [math.nan])
    note = max(ours, key=lambda each: each.wait_ms).note
    if math.isnan(peer):
        return Row(f"{case}, no peer", wait, TARGET_MS, wait / TARGET_MS, 1.0, at_most=True, note=note)
    return Row(str(case), wait, peer, wait / max(TARGET_MS, peer), 1.0, at_most=True, note=note)


def _measure_all(cases: Sequence[Case], repair_seconds: float) -> Iterator[tuple[Pause, Pause | None]]:
    """Yield our pause and the peer's for each case. Servers and data are kept for the next case if possible."""
    running: tuple[Setup, bool] | None = None
    held: dict[System, Data] = {}
    dumps: dict[Data, bytes] = {}
    with ExitStack() as stack:
        for case in cases:
            work = WORKS[case.work]
            setup = msgspec.structs.replace(_SETUPS[case.setup], tls=work.tls)
            if (setup, work.tokens) != running:
                stack.close()
                both = stack.enter_context(systems(setup, repair_seconds, tokens=work.tokens))
                running, held = (setup, work.tokens), {}
            began = time.monotonic()
            pauses = [_measure(case, system, held, dumps) for system in both[: 1 + case.has_peer]]
            waits = " | ".join(f"{each.wait_ms:.0f} ms ({each.note})" for each in pauses)
            click.echo(f"{case}: {waits}, in {time.monotonic() - began:.0f} s", err=True)
            if work.changes_servers or any(math.isinf(each.wait_ms) for each in pauses):
                running = None
            yield pauses[0], pauses[1] if case.has_peer else None


def _measure(case: Case, system: System, held: dict[System, Data], dumps: dict[Data, bytes]) -> Pause:
    """Run a case on one system. ``held`` has the data that each system has."""
    work, data = WORKS[case.work], case.data

    def run_to_end() -> None:
        work.run(system, data)
        system.rest()

    try:
        if held.pop(system, None) != data:
            data.create(system, dumps)
        if not work.changes_data:
            held[system] = data
        if work.before:
            work.before(system, data)
        system.prepare()
        result = load.probe(system.servers[0], run_to_end, "GET probe", _PAUSE_US, system.access)
        events = "".join(f", {name} {ms}" for name, ms in system.latency_events().items())
    except (SystemExit, redis.RedisError, OSError) as cause:
        if str(cause) == ENDED:
            raise
        return Pause(math.inf, f"failed: {cause}")
    return Pause(result.longest_seconds * 1e3, f"CPU {result.busiest_seconds * 1e3:.0f}{events}")

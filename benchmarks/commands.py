"""Every data command compared with Valkey, on a small and a large value, on one node and on three with a log.

The measure is the CPU time of all server processes per request, until the replicas are written. A lower ratio is better.

A full run takes about 6 minutes. It prints the geometric means and the worst cases, and ``--json`` has all cases. ``--only`` takes:

- ``one`` or ``three``. The three nodes have an unsharded store, and the client is at its primary.
- ``small`` (1,000 keys with 10 members or 64 bytes) or ``large`` (one key with 100,000 members, 100 KB, or a bitmap of 1 MiB).
- A command, or a kind of data such as ``hash-cases``. An unknown name lists all parts.
- ``plain`` for all cases with default settings, or a name in `benchmarks.variations` for a sample with other settings.

One connection sends pipelines of 16, unless a command reads or writes all of a large value. A case keeps its data at a steady size,
so it may be a pair such as ``RPUSH; LPOP``. If Valkey lacks a command, it runs the nearest equivalent. A single case varies by 30 %
or more; repeat it with ``--seconds 0.1 --rounds 7``. Other load on the machine raises the ratios of cheap commands.

The slow cases on one node run in Python. BITCOUNT and BITPOS on over 512 KiB run in a thread, so that they delay no other client.
On three nodes, replication and the log add these costs:

- For SWAPDB, each node visits every record twice, for the checksum and the new stamp.
- RENAME, MOVE, and rare changes to large streams and field TTLs are applied in Python.
- BITOP, COPY and RENAME of a large string replicate their result. A stream of under 8 KiB is replicated whole.
- FLUSHALL takes three rounds of messages.
- XREADGROUP of pending entries changes their delivery counts. We replicate that, and Valkey does not.
- Earlier changes are sent before a script starts, at most 500 times per second.
"""

from contextlib import contextmanager
from statistics import geometric_mean, median
from typing import TYPE_CHECKING, Final

import click
import msgspec

from benchmarks import load
from benchmarks.audience import Audience
from benchmarks.case_table import DATA, LOAD_SCRIPTS
from benchmarks.cases import LARGE, SMALL, Case, Workload
from benchmarks.processes import node, redis_server, wait_until_idle
from benchmarks.report import Row
from benchmarks.setups import OURS, Setup, builds, installed_peers, primary_first, running
from benchmarks.variations import VARIATIONS, Variation

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from benchmarks.processes import Server

ROUNDS_COUNT: Final = 3
_RUN_SECONDS: Final = 0.006
"""The CPU time of one server's turn. A limit on wall time would leave few requests on a busy machine."""
_DEPTH: Final = 16
_REQUESTS_MAX_COUNT: Final = 1_000_000
_GROWING_MAX_COUNT: Final = 4800
_SETTLE_SECONDS: Final = 0.001
_REPLICATION_IDLE_SECONDS: Final = 0.004
_QUICK_SHARE: Final = 10
_WORST_COUNT: Final = 12
_WORST_RATIO: Final = 3.0

# The label, the deployment, and the target for the geometric mean.
_SETUPS: Final = {"one": ("one node", Setup(), 1.0), "three": ("three nodes", Setup(3, sharding="off", log=True), 1.3)}
_PLAIN: Final = "plain"
_VARIATIONS: Final = {_PLAIN: Variation(data=DATA), **VARIATIONS}


class Selection:
    """The parts that ``--only`` names: set-ups, sizes, variations, kinds of data and commands. A kind without a name is complete.

    Commands or kinds of data run under a variation only if that is named too.
    """

    def __init__(self, only: Sequence[str]) -> None:
        words = {word.lower() for word in only}
        self.setups = [name for name in _SETUPS if name in words] or [*_SETUPS]
        self._sizes = words & {SMALL, LARGE} or {SMALL, LARGE}
        self._subjects = words - {*_SETUPS, SMALL, LARGE, *_VARIATIONS}
        self.variations = [name for name in _VARIATIONS if name in words] or ([_PLAIN] if self._subjects else [*_VARIATIONS])
        every = [(data, case) for each in _VARIATIONS.values() for data in each.data for case in data.cases]
        if unknown := self._subjects.difference(*(_subjects_of(data.name, case) for data, case in every)):
            parts = [*_SETUPS, SMALL, LARGE, *_VARIATIONS, *(_part_name(data.name) for data in DATA)]
            raise click.UsageError(f"There is no part {', '.join(sorted(unknown))}, but: a command, {', '.join(parts)}.")

    def workloads(self, variation: str, share: int) -> Iterator[tuple[Workload, list[Case]]]:
        """Yield the selected data of a variation, with its selected cases."""
        for data in _VARIATIONS[variation].data:
            chosen = [case for case in data.cases if not self._subjects or self._subjects & _subjects_of(data.name, case)]
            yield from ((Workload(data, size, share), chosen) for size in data.sizes if chosen and size in self._sizes)


def _part_name(data_name: str) -> str:
    return f"{data_name.lower().replace(',', '').replace(' ', '-')}-cases"


def _subjects_of(data_name: str, case: Case) -> set[str]:
    return {_part_name(data_name), *(words[0].lower() for words in case.commands)}


class _System:
    """The processes of HyperCache or of the peer. Clients connect to the first."""

    def __init__(self, name: str, setup: Setup, servers: list[Server], target: Server) -> None:
        self.is_ours = name in builds()
        self._setup = setup
        self._servers = primary_first(setup, servers) if self.is_ours and setup.nodes > 1 else servers
        self._client = setup.client(self._servers[0])
        self._access = load.Access(setup.tls)
        self._target = target
        self._send(LOAD_SCRIPTS, 1)

    @contextmanager
    def under(self, name: str) -> Iterator[None]:
        """Apply a variation for the duration of the block."""
        variation, plain, servers = _VARIATIONS[name], self._access, self._servers
        before = {parameter: self._client.config_get(parameter)[parameter] for parameter in variation.settings}
        login = [variation.login] if variation.login else []
        if variation.store and self.is_ours:
            self._client.execute_command("HYPERCACHE.STORE", "CREATE", name, *variation.store.split())
            login.append(f"SELECT {name}")
            # A named store has a primary of its own.
            self._servers = primary_first(self._setup, servers, name) if servers[1:] else servers
        self._configure(variation.settings)
        self._access = load.Access(plain.tls, ";".join(login))
        with Audience(self._servers[0], variation.bystanders):
            yield
        self._access, self._servers = plain, servers
        self._configure(before)

    def create(self, workload: Workload) -> None:
        """Replace all keys with those of a workload."""
        for request, count in (("FLUSHALL", 1), *workload.creation()):
            self._send(request, count, workload.numbers, 10 if count % 10 == 0 else 1)
        wait_until_idle(self._servers)

    def cost(self, workload: Workload, case: Case, depth: int, seconds: float) -> float:
        """Run a case, and return the CPU microseconds per request."""
        if case.grows:
            self.create(workload)
        request = workload.request(case.request if self.is_ours else case.peer or case.request)
        result = load.ask(
            self._servers[0],
            request.replace("TARGET", str(self._target.port)),
            _GROWING_MAX_COUNT if case.grows else _REQUESTS_MAX_COUNT,
            keys=workload.numbers,
            depth=1 if case.reconnects or (case.is_linear and workload.is_large) else depth,
            connections=1,
            access=msgspec.structs.replace(self._access, reconnect="new" if case.reconnects else ""),
            cpu_max_seconds=seconds,
            others=self._servers[1:],
            until=lambda: wait_until_idle(self._servers, _REPLICATION_IDLE_SECONDS if self._servers[1:] else _SETTLE_SECONDS),
            settle_seconds=_SETTLE_SECONDS,
        )
        return result.cpu_seconds / result.requests * 1e6

    def _send(self, request: str, count: int, keys: int = 1, depth: int = 1) -> None:
        server, access = self._servers[0], self._access
        load.ask(server, request, count, keys=keys, depth=depth, connections=1, access=access, settle_seconds=_SETTLE_SECONDS)

    def _configure(self, settings: dict[str, str]) -> None:
        for parameter, value in settings.items():
            self._client.config_set(parameter, value)


class _Comparison:
    """Measures the selected cases on HyperCache and on one peer, in turns."""

    def __init__(self, selection: Selection, rounds: int, share: int, depth: int, seconds: float) -> None:
        self._selection = selection
        self._rounds, self._share, self._depth, self._seconds = rounds, share, depth, seconds
        self.peer = [*builds(), *installed_peers()][1]

    def rows(self, setup: Setup) -> Iterator[tuple[str, Row]]:
        """Yield the variation and the result of each case."""
        for tls in (False, True):
            names = [name for name in self._selection.variations if _VARIATIONS[name].tls == tls]
            if not names:
                continue
            setup = msgspec.structs.replace(setup, tls=tls)
            program = installed_peers().get(self.peer)
            # The target receives the keys of MIGRATE.
            with running(setup, 1) as servers, redis_server(program=program, pin=False) if program else node() as target:
                ours, peer = (_System(name, setup, each, target) for name, each in servers.items())
                for name in names:
                    with ours.under(name), peer.under(name):
                        yield from ((name, row) for row in self._variation(name, (ours, peer)))

    def _variation(self, name: str, systems: Sequence[_System]) -> Iterator[Row]:
        for workload, cases in self._selection.workloads(name, self._share):
            for system in systems:
                system.create(workload)
            for case in cases:
                what = f"{workload.label}{'' if name == _PLAIN else f', {name}'}: {case.request}"
                try:
                    runs = [
                        [each.cost(workload, case, self._depth, self._seconds) for each in systems] for _ in range(self._rounds)
                    ]
                except load.LoadError as error:
                    raise SystemExit(f"{what} failed. {error}") from None
                ours, peer = map(median, zip(*runs, strict=True))
                click.echo(f"{ours / peer:6.2f} ({ours:,.1f} / {peer:,.1f}) {what}", err=True)
                yield Row(what, ours, peer, ours / peer, _WORST_RATIO, at_most=True)


def run(rounds: int, quick: bool, only: Sequence[str] = (), depth: int = 0, seconds: float | None = None) -> list[Row]:
    """Return the geometric means and the worst cases of each set-up. The other cases are details."""
    selection = Selection(only)
    comparison = _Comparison(selection, rounds, _QUICK_SHARE if quick else 1, depth or _DEPTH, seconds or _RUN_SECONDS)
    print(f"CPU time per request in µs: {OURS} / {comparison.peer}. A lower ratio is better.", flush=True)
    rows = []
    for label, setup, mean_ratio in map(_SETUPS.__getitem__, selection.setups):
        click.echo(f"{label}:", err=True)
        rows += summary(label, list(comparison.rows(setup)), mean_ratio)
    return rows


def summary(label: str, results: Sequence[tuple[str, Row]], mean_ratio: float) -> list[Row]:
    """Return the geometric mean of each variation, and then all cases, worst first."""
    means = []
    for name in dict.fromkeys(name for name, _ in results):
        rows = [row for variation, row in results if variation == name]
        ours, peer = geometric_mean(row.ours for row in rows), geometric_mean(row.peer for row in rows)
        what = f"{label}, {name}: geometric mean of {len(rows)} cases, {sum(row.ratio > _WORST_RATIO for row in rows)} over 3"
        means.append(Row(what, ours, peer, ours / peer, mean_ratio, at_most=True))
    ranked = enumerate(sorted((row for _, row in results), key=lambda row: -row.ratio))
    return means + [msgspec.structs.replace(row, what=f"{label}, {row.what}", is_detail=i >= _WORST_COUNT) for i, row in ranked]

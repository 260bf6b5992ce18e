"""HyperCache as it is deployed, compared with Valkey and Redis: TLS, users, a log on disk, three nodes, large values and jobs.

The measure is the CPU time of all server processes per request, from the first request until replication has finished.

A run takes about 5 minutes. The parts of ``--only`` are the names in `SCENARIOS`; ``jobs`` needs ``make frameworks``. The peers
have the same TLS, user and persistence settings, and logs are synced every second. Against three nodes they run a primary with two
replicas, which waits for no majority. The client is ``load.c``, with 50 connections, 20,000 keys and 64-byte values. One server has
a core of its own, and several are not pinned. New TLS connections use P-256 certificates and X25519.

Most of the cost of a resumed TLS session is Twisted's connection set-up. One job worker leaves the nodes mostly idle, so each
request finds cold CPU caches, and periodic tasks take a large share. The cost per job falls as the rate of jobs rises.
"""

import os
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from itertools import groupby
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Final

import click
import msgspec

from benchmarks import load
from benchmarks.processes import CLIENT_CORE, cpu_seconds, pinned, proxy, wait_until_idle
from benchmarks.report import Measurement
from benchmarks.setups import LEVEL_DATABASES, OURS, PASSWORD, USER, Setup, builds, installed_peers, primary_first, running

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from benchmarks.processes import Server

    Systems = dict[str, list[Server]]
    """The processes of each system. Clients connect to the first."""

ROUNDS_COUNT: Final = 3
_RUN_SECONDS: Final = 0.35
_QUICK_RUN_SECONDS: Final = 0.15
_REQUESTS_MAX_COUNT: Final = 100_000_000
_KEYS_COUNT: Final = 20_000
_LARGE_KEYS_COUNT: Final = 500
_FRAMEWORKS: Final = Path(sys.prefix) / "frameworks"
_JOB_PROGRAMS: Final = {"RQ": "rq_jobs.py", "Celery": "celery_jobs.py", "BullMQ": "bullmq_jobs.js"}

_STRINGS: Final = {"SET": "SET KEY VALUE", "GET": "GET KEY"}
_LARGE: Final = {"SET": "SET KEY LARGE", "GET": "GET KEY"}
_WRITES: Final = {
    "SET": "SET KEY VALUE",
    "MULTI, 2 SETs, EXEC": "MULTI; SET KEY VALUE; SET KEY VALUE; EXEC",
    "EVALSHA": "EVALSHA SHORT_SHA 1 KEY VALUE",
}

_PLAIN, _TLS, _PRODUCTION = Setup(), Setup(tls=True), Setup(tls=True, production=True)
_THREE, _THREE_PRODUCTION = Setup(3), Setup(3, tls=True, production=True)
_UNSHARDED, _UNSHARDED_PRODUCTION = Setup(3, sharding="off"), Setup(3, tls=True, production=True, sharding="off")


class Scenario(msgspec.Struct, frozen=True):
    """A group of rows.

    Attributes:
        requests: the request templates by name. The first also creates the keys.
        kind: ``requests``, ``connections`` or ``jobs``.
        entry: where our clients connect: ``any`` node, the ``primary`` or a ``replica`` of an unsharded store, or a ``proxy``.
        level: the level of our store; empty for the default store.
        is_default: whether it runs unless others are selected.
    """

    label: str
    setup: Setup
    requests: dict[str, str] = msgspec.field(default_factory=_STRINGS.copy)
    depths: tuple[int, ...] = (1, 16)
    keys: int = _KEYS_COUNT
    kind: str = "requests"
    entry: str = "any"
    level: str = ""
    is_default: bool = True


# Consecutive scenarios with the same setup share their servers.
SCENARIOS: Final = {
    "plain": Scenario("one node", _PLAIN),
    "large": Scenario("one node, 100 KB", _PLAIN, _LARGE, (1,), _LARGE_KEYS_COUNT),
    "tls": Scenario("one node, TLS", _TLS),
    "connections": Scenario("new TLS connection", _TLS, kind="connections"),
    "production": Scenario("one node, TLS, user, log", _PRODUCTION),
    "three": Scenario("three nodes", _THREE),
    "quorum": Scenario("three nodes, `quorum`", _THREE, level="quorum"),
    "raft": Scenario("three nodes, `raft`", _THREE, level="raft", is_default=False),
    "proxy": Scenario("three nodes, through a proxy", _THREE, entry="proxy", is_default=False),
    "three-large": Scenario("three nodes, 100 KB", _THREE, _LARGE, (1,), _LARGE_KEYS_COUNT),
    "three-production": Scenario("three nodes, TLS, HMAC, user, log", _THREE_PRODUCTION),
    "unsharded-production": Scenario("the same, unsharded, at the primary", _UNSHARDED_PRODUCTION, entry="primary"),
    "default": Scenario("three nodes, default settings, at the primary", Setup(3, sharding="off", log=True), entry="primary"),
    "unsharded": Scenario("three nodes, unsharded, at the primary", _UNSHARDED, _WRITES, entry="primary"),
    "unsharded-replica": Scenario("three nodes, unsharded, at another node", _UNSHARDED, _WRITES, entry="replica"),
    "jobs": Scenario("on three nodes", _UNSHARDED, kind="jobs", entry="primary"),
}


def run(rounds: int, quick: bool, only: Sequence[str] = (), depth: int = 0, seconds: float | None = None) -> list[Measurement]:
    """Return the medians of ``rounds`` interleaved runs of ``seconds`` each, for all default scenarios or ``only`` some."""
    unknown = [name for name in only if name not in SCENARIOS]
    if unknown:
        raise click.UsageError(f"There is no part {', '.join(unknown)}, but: {', '.join(SCENARIOS)}.")
    chosen = [each for name, each in SCENARIOS.items() if (name in only if only else each.is_default)]
    runs = Runs(rounds, seconds or (_QUICK_RUN_SECONDS if quick else _RUN_SECONDS), depth)
    print(
        f"Cells: ratio to the best peer ({' / '.join([*builds(), *installed_peers()])}), in µs of CPU time unless noted.",
        flush=True,
    )
    measurements = []
    for setup, scenarios in groupby(chosen, lambda each: each.setup):
        with running(setup) as systems:
            for scenario in scenarios:
                try:
                    with entries_first(scenario, systems) as entered:
                        for measurement in runs.measure(scenario, entered):
                            click.echo(f"{measurement.what} {measurement.at}: {measurement}", err=True)
                            measurements.append(measurement)
                except load.LoadError as error:
                    # The other results are still worth having.
                    print(f"FAILED: {scenario.label}. {error}", flush=True)
    return measurements


@contextmanager
def entries_first(scenario: Scenario, systems: Systems) -> Iterator[Systems]:
    """Yield the processes of each system, starting with the one that clients connect to."""
    entered = dict(systems)
    with ExitStack() as stack:
        for build, twistd in builds().items():
            nodes = systems[build]
            if scenario.entry == "proxy":
                entered[build] = [stack.enter_context(proxy(nodes[0], pin=False, twistd=twistd)), *nodes]
            elif scenario.entry != "any":
                entered[build] = primary_first(scenario.setup, nodes)[:: 1 if scenario.entry == "primary" else -1]
        yield entered


class Runs:
    """Measures scenarios. ``depth`` replaces their pipeline depths unless it is 0."""

    def __init__(self, rounds: int, seconds: float, depth: int = 0) -> None:
        self._rounds = rounds
        self._seconds = seconds
        self._depth = depth

    def measure(self, scenario: Scenario, systems: Systems) -> Iterator[Measurement]:
        """Yield the measurements of a scenario."""
        kinds = {"requests": self._requests, "connections": self._connections, "jobs": self._jobs}
        return kinds[scenario.kind](scenario, systems)

    def medians(self, systems: Systems, measure: Callable[[str], Sequence[float]]) -> list[dict[str, float]]:
        """Measure the systems in turn. Return each result's medians by system."""
        rounds = [{name: measure(name) for name in systems} for _ in range(self._rounds)]
        return [{name: median(each[name][i] for each in rounds) for name in systems} for i in range(len(rounds[0][OURS]))]

    def cost(self, servers: list[Server], request: str, access: load.Access, **options: int) -> list[float]:
        """Return the CPU microseconds per request."""
        result = load.ask(
            servers[0],
            request,
            _REQUESTS_MAX_COUNT,
            access=access,
            seconds=self._seconds,
            others=servers[1:],
            until=lambda: wait_until_idle(servers),
            **options,
        )
        return [result.cpu_seconds / result.requests * 1e6]

    def _requests(self, scenario: Scenario, systems: Systems) -> Iterator[Measurement]:
        accesses = {name: prepare(scenario, name, servers) for name, servers in systems.items()}
        for command, request in scenario.requests.items():
            for depth in (self._depth,) if self._depth and len(scenario.depths) > 1 else scenario.depths:
                (costs,) = self.medians(
                    systems,
                    lambda name, request=request, depth=depth: self.cost(
                        systems[name], request, accesses[name], keys=scenario.keys, depth=depth
                    ),
                )
                yield Measurement(f"{scenario.label}: {command}", costs, f"-P {depth}", against_best=True)

    def _connections(self, scenario: Scenario, systems: Systems) -> Iterator[Measurement]:
        for how, label in (("new", "full handshake"), ("resumed", "resumed session")):
            access = load.Access(tls=True, reconnect=how)
            (costs,) = self.medians(
                systems, lambda name, access=access: self.cost(systems[name], "PING", access, depth=1, connections=1)
            )
            yield Measurement(f"{scenario.label}: {label}", costs, against_best=True)

    def _jobs(self, scenario: Scenario, systems: Systems) -> Iterator[Measurement]:
        if not _FRAMEWORKS.exists():
            click.echo("Skipping the jobs: the frameworks are not installed (make frameworks).", err=True)
            return
        for queue in _JOB_PROGRAMS:
            rates, costs = self.medians(systems, lambda name, queue=queue: _run_jobs(queue, systems[name], 2 * self._seconds))
            yield Measurement(f"{queue} {scenario.label}: jobs/s with one worker", rates, more_is_better=True, against_best=True)
            yield Measurement(f"{queue} {scenario.label}: per job", costs, against_best=True)


def prepare(scenario: Scenario, name: str, servers: list[Server]) -> load.Access:
    """Create a system's store, script and keys. Return how its clients connect."""
    setup = scenario.setup
    login = [f"AUTH {USER} {PASSWORD}"] if setup.production else []
    if scenario.level and name in builds():
        setup.client(servers[0]).execute_command("HYPERCACHE.STORE", "CREATE", scenario.level, "LEVEL", scenario.level)
        login.append(f"SELECT {LEVEL_DATABASES[scenario.level]}")
    access = load.Access(setup.tls, ";".join(login))
    if "EVALSHA" in scenario.requests:
        load.ask(servers[0], "SCRIPT LOAD SHORT", 1, depth=1, access=access)
    load.ask(servers[0], next(iter(scenario.requests.values())), scenario.keys, keys=scenario.keys, depth=10, access=access)
    wait_until_idle(servers)
    return access


def _run_jobs(queue: str, servers: list[Server], seconds: float) -> tuple[float, float]:
    """Return the jobs per second, and the servers' CPU microseconds per job."""
    program = Path(__file__).with_name(_JOB_PROGRAMS[queue])
    # -P keeps this folder, whose modules shadow libraries, out of the import path.
    runtime = [str(_FRAMEWORKS / "bin" / "python"), "-P"] if program.suffix == ".py" else ["node"]
    command = pinned(CLIENT_CORE, [*runtime, str(program), str(servers[0].port), str(seconds)])
    environment = os.environ | {"NODE_PATH": str(_FRAMEWORKS / "node" / "node_modules")}
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as process:
        assert process.stdout
        process.stdout.readline()
        before = cpu_seconds(servers)
        output = process.stdout.readline()
        cpu = cpu_seconds(servers) - before
    if process.returncode:
        raise SystemExit(f"{queue} failed against {servers[0].name}")
    count, elapsed = map(float, output.split())
    return count / elapsed, cpu / count * 1e6

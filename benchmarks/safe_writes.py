"""Writes that survive a failover, on three nodes, compared with Valkey and Redis with two replicas and ``SET`` + ``WAIT 1``.

A run takes about 2 minutes, and the parts are the names in `CASES`. Values have 64 bytes. SET and WAIT are one pipeline, so our
WAIT asks only the node that ran the write. A WAIT that is sent after the reply asks every primary, and is not measured.

In sharded and ``quorum`` stores, two of three commands are forwarded. A ``raft`` GET includes the round trip in which the leader
confirms that it still leads, unless ``raft.lease`` is set.
"""

from typing import TYPE_CHECKING, Final

import click
import msgspec

from benchmarks import load
from benchmarks.deployments import Runs, Scenario, entries_first, prepare
from benchmarks.processes import wait_for, wait_until_idle
from benchmarks.report import Measurement
from benchmarks.setups import Setup, builds, installed_peers, running

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from benchmarks.deployments import Systems

ROUNDS_COUNT: Final = 3
_RUN_SECONDS: Final = 0.5
_QUICK_RUN_SECONDS: Final = 0.15
_REQUESTS_MAX_COUNT: Final = 100_000_000
_SET, _GET, _SET_AND_WAIT = "SET KEY VALUE", "GET KEY", "SET KEY VALUE; WAIT 1 0"


class Case(msgspec.Struct, frozen=True):
    """A row.

    Attributes:
        scenario: our servers, and the one request that they get.
        peer_request: the request that the peers get.
        syncs: whether the peers sync each write to disk.
    """

    scenario: Scenario
    peer_request: str = _SET_AND_WAIT
    syncs: bool = False


_THREE: Final = Setup(3)
CASES: Final = {
    "unsharded": Case(
        Scenario("unsharded, at the primary", Setup(3, sharding="off"), {"SET + WAIT 1": _SET_AND_WAIT}, entry="primary")
    ),
    "sharded": Case(Scenario("sharded, all clients on one node", _THREE, {"SET + WAIT 1": _SET_AND_WAIT})),
    "proxy": Case(Scenario("sharded, through a proxy", _THREE, {"SET + WAIT 1": _SET_AND_WAIT}, entry="proxy")),
    "quorum": Case(Scenario("`quorum`", _THREE, {"SET": _SET}, level="quorum")),
    "quorum-get": Case(Scenario("`quorum`", _THREE, {"SET": _SET, "GET": _GET}, level="quorum"), _GET),
    "raft": Case(Scenario("`raft`", _THREE, {"SET": _SET}, level="raft"), syncs=True),
    "raft-get": Case(Scenario("`raft`", _THREE, {"SET": _SET, "GET": _GET}, level="raft"), _GET),
}


def run(rounds: int, quick: bool, only: Sequence[str] = (), seconds: float | None = None) -> list[Measurement]:
    """Return the median latency on one connection, and the CPU time per request with 50, for all cases or ``only`` some."""
    if unknown := [name for name in only if name not in CASES]:
        raise click.UsageError(f"There is no part {', '.join(unknown)}, but: {', '.join(CASES)}.")
    print(f"Cells: ratio to the first peer ({' / '.join([*builds(), *installed_peers()])}), in µs.", flush=True)
    measurements: list[Measurement] = []
    for case in [each for name, each in CASES.items() if name in only or not only]:
        with running(case.scenario.setup) as systems, entries_first(case.scenario, systems) as entered:
            measurements += _measure(case, entered, rounds, seconds or (_QUICK_RUN_SECONDS if quick else _RUN_SECONDS))
    return measurements


def _measure(case: Case, systems: Systems, rounds: int, seconds: float) -> Iterator[Measurement]:
    scenario, runs = case.scenario, Runs(rounds, seconds)
    command, request = [*scenario.requests.items()][-1]
    accesses = {name: prepare(scenario, name, servers) for name, servers in systems.items()}
    requests = {name: request if name in builds() else case.peer_request for name in systems}
    if case.syncs:
        _sync_each_write(scenario.setup, systems)

    def measure(name: str) -> tuple[float, float]:
        servers, access = systems[name], accesses[name]
        alone = load.ask(
            servers[0],
            requests[name],
            _REQUESTS_MAX_COUNT,
            keys=scenario.keys,
            depth=1,
            connections=1,
            access=access,
            seconds=seconds,
        )
        wait_until_idle(servers)
        return alone.median_seconds * 1e6, runs.cost(servers, requests[name], access, keys=scenario.keys, depth=1)[0]

    for column, values in zip(("latency", "CPU"), runs.medians(systems, measure), strict=True):
        yield Measurement(f"{scenario.label}: {command}", values, column)


def _sync_each_write(setup: Setup, systems: Systems) -> None:
    clients = [setup.client(server) for name, servers in systems.items() if name not in builds() for server in servers]
    for client in clients:
        client.config_set("appendfsync", "always", "appendonly", "yes")
    wait_for(lambda: not any(each.info("persistence")["aof_rewrite_in_progress"] for each in clients), "the first AOF")

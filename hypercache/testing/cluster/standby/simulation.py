"""One seeded run of a cluster and its standby.

The workloads check what clients see meanwhile. After the faults, changes must stream again without an operator, unless the source
has lost data, and all replicas of both clusters must have the same records and definitions.
"""

from __future__ import annotations

from contextlib import contextmanager
from functools import cache
from typing import TYPE_CHECKING, Any, Final

from twisted.logger import formatEvent, globalLogPublisher

from hypercache.config import PluginSettings
from hypercache.plugin_loader import Plugins, load_plugins
from hypercache.testing.cluster.faults import ClusterNemesis
from hypercache.testing.cluster.standby.link_faults import LinkNemesis
from hypercache.testing.cluster.standby.scenarios import StandbyScenario, standby_scenario_of
from hypercache.testing.cluster.standby.stage import Stage
from hypercache.testing.cluster.world import World
from hypercache.testing.raft.simulation import Outcome, Trace, reported

if TYPE_CHECKING:
    from collections.abc import Iterator

STANDBY_SECONDS: Final = 15.0

_SETTINGS: Final = ("resp.databases=6", "cluster.forward_timeout=3", "remote.listen=127.0.0.1:7381")
_VNODES_COUNT: Final = 128
_START_SECONDS: Final = 1.0


def simulate_standby(
    seed: int, seconds: float = STANDBY_SECONDS, scenario: StandbyScenario | None = None, *, traced: bool = False
) -> Outcome:
    """Run one simulation, as `hypercache.testing.cluster.simulation.simulate_cluster` does."""
    chosen = scenario or standby_scenario_of(seed)
    source = _world(seed, chosen, chosen.sizes[0], 0.0, None)
    standby = _world(seed, chosen, chosen.sizes[1], chosen.ahead, source)
    trace: Trace | None = None
    if traced:
        trace = source.tracer = standby.tracer = Trace(source.clock.seconds)
    with reported(seed, seconds, trace, lambda: simulate_standby(seed, seconds, scenario, traced=True), "--standby "):
        source.start()
        standby.start()
        source.clock.advance(_START_SECONDS)
        stage = Stage(source, standby, chosen)
        with _watching_logs(stage):
            _play(stage, chosen, seconds)
    entries, terms = source.log.last + standby.log.last, source.log.term + standby.log.term
    return Outcome(seed, stage.answered, entries, terms, stage.link.carried, trace.digest if trace else 0)


def _world(seed: int, scenario: StandbyScenario, size: int, ahead: float, neighbour: World | None) -> World:
    plugins = _bundled_plugins() if scenario.mixed else None
    world = World(seed, [_VNODES_COUNT] * size, [ahead] * size, (*_SETTINGS, *scenario.settings), plugins, neighbour)
    world.log.ahead = ahead
    return world


@cache
def _bundled_plugins() -> Plugins:
    return load_plugins(PluginSettings())


def _play(stage: Stage, scenario: StandbyScenario, seconds: float) -> None:
    stage.add_remote()
    if scenario.awaits_first_copy:
        stage.await_streaming()
    if any(scenario.faults) or scenario.link_faults:
        _inject_faults(stage, scenario, seconds)
    for incident in scenario.incidents:
        stage.trace(f"incident: {incident.__name__}")
        incident(stage)
    stage.recover()
    stage.verify()


def _inject_faults(stage: Stage, scenario: StandbyScenario, seconds: float) -> None:
    nemeses: list[ClusterNemesis | LinkNemesis] = [LinkNemesis(stage, scenario.link_faults)]
    nemeses += [ClusterNemesis(world, faults) for world, faults in zip(stage.worlds, scenario.faults, strict=True) if faults]
    for each in nemeses:
        each.start()
    stage.run(seconds)
    for each in nemeses:
        each.stop()
    faults = scenario.faults[0]
    if faults is not None and not faults.singly:
        stage.await_settled(*stage.worlds)
        if stage.source.log.state.data_losses:
            stage.await_state(stage.source, "held")
            stage.resume(stage.source)


@contextmanager
def _watching_logs(stage: Stage) -> Iterator[None]:
    """Trace the log lines about remotes, and treat an exception that a node logs as a violation."""

    def observe(event: dict[str, Any]) -> None:
        namespace = event.get("log_namespace", "")
        if namespace.startswith("hypercache.") and "log_failure" in event:
            stage.violated(f"{formatEvent(event)}\n{event['log_failure'].getTraceback()}")
        elif namespace.startswith("hypercache.remote"):
            stage.trace(formatEvent(event))

    observer: Any = observe
    globalLogPublisher.addObserver(observer)
    try:
        yield
    finally:
        globalLogPublisher.removeObserver(observer)

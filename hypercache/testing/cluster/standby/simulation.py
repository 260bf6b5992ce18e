"""One seeded run of a cluster and its standby.

The workloads check what clients see meanwhile. After the faults, changes must stream again without an operator, unless the source
has lost data, and all replicas of both clusters must have the same records and definitions.
"""

from contextlib import ExitStack, contextmanager
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Final

from twisted.logger import formatEvent, globalLogPublisher

from hypercache.config import PluginSettings
from hypercache.plugin_loader import Plugins, load_plugins
from hypercache.testing._runner import FaultSource, Preset, run_preset
from hypercache.testing.cluster.faults import ClusterNemesis
from hypercache.testing.cluster.standby.link_faults import LinkNemesis
from hypercache.testing.cluster.standby.scenarios import StandbyScenario, standby_scenario_of
from hypercache.testing.cluster.standby.stage import Stage
from hypercache.testing.cluster.world import SHARDED, World
from hypercache.testing.sim._reports import Outcome, Trace

if TYPE_CHECKING:
    from collections.abc import Iterator

STANDBY_SECONDS: Final = 15.0

_SETTINGS: Final = (SHARDED, "resp.databases=6", "cluster.forward_timeout=3", "remote.listen=127.0.0.1:7381")
_VNODES_COUNT: Final = 128
_START_SECONDS: Final = 1.0


def simulate_standby(
    seed: int, seconds: float = STANDBY_SECONDS, scenario: StandbyScenario | None = None, *, traced: bool = False
) -> Outcome:
    """Run one simulation. Without a ``scenario``, the seed chooses one."""
    return run_preset(partial(_Run, seed, scenario or standby_scenario_of(seed)), seed, seconds, traced=traced)


class _Run(Preset[Outcome]):
    """One simulation run."""

    option = "--standby "

    def __init__(self, seed: int, scenario: StandbyScenario, traced: bool) -> None:
        self._scenario = scenario
        source = _world(seed, scenario, scenario.sizes[0], 0.0, None)
        standby = _world(seed, scenario, scenario.sizes[1], scenario.ahead, source)
        self._worlds = source, standby
        if traced:
            self.trace = source.tracer = standby.tracer = Trace(source.clock.seconds)
        self._exits = ExitStack()

    def watching(self) -> ExitStack:
        return self._exits

    def set_up(self) -> list[FaultSource]:
        scenario, (source, standby) = self._scenario, self._worlds
        source.start()
        standby.start()
        source.clock.advance(_START_SECONDS)
        stage = self._stage = Stage(source, standby, scenario)
        self._exits.enter_context(_watching_logs(stage))
        stage.add_remote()
        if scenario.awaits_first_copy:
            stage.await_streaming()
        if not (any(scenario.faults) or scenario.link_faults):
            return []
        nemeses = (ClusterNemesis(world, faults) for world, faults in zip(stage.worlds, scenario.faults, strict=True) if faults)
        return [LinkNemesis(stage, scenario.link_faults), *nemeses]

    def advance(self, seconds: float) -> None:
        self._stage.run(seconds)

    def check(self) -> None:
        stage, faults = self._stage, self._scenario.faults[0]
        if faults is not None and not faults.singly:
            stage.await_settled(*stage.worlds)
            if stage.source.log.state.data_losses:
                stage.await_state(stage.source, "held")
                stage.resume(stage.source)
        for incident in self._scenario.incidents:
            stage.trace(f"incident: {incident.__name__}")
            incident(stage)
        stage.recover()
        stage.verify()

    def outcome(self) -> Outcome:
        stage, (source, standby) = self._stage, self._worlds
        entries, terms = source.log.last + standby.log.last, source.log.term + standby.log.term
        return Outcome(source.seed, stage.answered, entries, terms, stage.link.carried, self.trace.digest if self.trace else 0)


def _world(seed: int, scenario: StandbyScenario, size: int, ahead: float, neighbour: World | None) -> World:
    plugins = _bundled_plugins() if scenario.mixed else None
    world = World(seed, [_VNODES_COUNT] * size, [ahead] * size, (*_SETTINGS, *scenario.settings), plugins, neighbour)
    world.log.ahead = ahead
    if scenario.level:
        world.set_level(scenario.level)
    return world


@cache
def _bundled_plugins() -> Plugins:
    return load_plugins(PluginSettings())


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

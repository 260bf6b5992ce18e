"""One seeded run of the cluster simulator, and its invariants.

Clients read and write while nodes die, pause, are partitioned, join and leave. If no node is ever declared dead, clients must not
notice. In every run, the replicas must converge soon after the faults end, non-replicas must hold nothing, no version held by a
surviving node may be lost, nothing deleted or older may reappear, and DBSIZE and SCAN must agree with the data.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.cluster.control.features import FEATURES
from hypercache.releases import FEATURE_LEVEL
from hypercache.testing._runner import Preset, run_preset
from hypercache.testing.cluster.clients import ClusterLoad
from hypercache.testing.cluster.faults import ClusterNemesis
from hypercache.testing.cluster.long_work import LongWork
from hypercache.testing.cluster.observed_data import ObservedData, Version, store_of
from hypercache.testing.cluster.scenarios import ClusterScenario, cluster_scenario_of
from hypercache.testing.cluster.serving.incidents import Incidents
from hypercache.testing.cluster.serving.waits import WaitLoad
from hypercache.testing.cluster.transfers import ACCOUNTS, TransferLoad
from hypercache.testing.cluster.world import SHARDED, World
from hypercache.testing.raft.invariants import InvariantError
from hypercache.testing.sim._reports import Outcome, Trace

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.store import Store
    from hypercache.testing.cluster.host import Host

CLUSTER_SECONDS: Final = 25.0
QUIET_SECONDS: Final = 30.0
"""Time after the repair of all faults within which the replicas must converge."""

_MOVING_SECONDS: Final = 60.0
_POLL_INTERVAL_SECONDS: Final = 1.0
_REPLY_SECONDS: Final = 10.0
_WATCH_SECONDS: Final = 0.02


def simulate_cluster(
    seed: int, seconds: float = CLUSTER_SECONDS, scenario: ClusterScenario | None = None, *, traced: bool = False
) -> Outcome:
    """Run one simulation.

    ``seconds`` of virtual time pass before all faults are repaired. By default the seed determines the scenario. ``traced`` records
    every event from the beginning. Raises SimulationError if an invariant is violated.
    """
    return run_preset(partial(_Run, seed, scenario or cluster_scenario_of(seed), seconds), seed, seconds, traced=traced)


class _Run(Preset[Outcome]):
    """One simulation run."""

    def __init__(self, seed: int, scenario: ClusterScenario, seconds: float, traced: bool) -> None:
        weights = scenario.weights
        world = self.world = World(seed, weights, [0.0] * len(weights), (SHARDED, *scenario.settings))
        if scenario.level:
            world.set_level(scenario.level)
        for host in world.hosts.values():
            host.ahead = world.random.uniform(-1, 1) * scenario.skew
            if scenario.drift:
                host.rate += world.random.uniform(-1, 1) * scenario.drift
        for host, overrides in zip(world.hosts.values(), scenario.own_settings, strict=False):
            host.overrides = overrides
        self._scenario = scenario
        self.load: ClusterLoad | TransferLoad | LongWork | WaitLoad | Incidents
        keys: list[bytes] = []
        if scenario.long_work:
            self.load = LongWork(world)
        elif scenario.incidents:
            self.load = Incidents(world)
        elif scenario.waits:
            self.load = WaitLoad(world, scenario, self._record_violation)
        elif scenario.transfers:
            self.load = TransferLoad(world, scenario, self._record_violation)
            keys = list(ACCOUNTS)
        else:
            self.load = ClusterLoad(world, scenario, self._record_violation, lambda key: self._observed.replicated(key))
            keys = [key.name for key in self.load.keys]
        self._nemesis = ClusterNemesis(world, scenario.faults)
        self._observed = ObservedData(world, keys)
        self._violation = ""
        self._seconds = seconds
        self.option = "--cluster "
        if traced:
            self.trace = world.tracer = Trace(world.clock.seconds)

    def set_up(self) -> list[ClusterNemesis]:
        world = self.world
        world.start()
        for _ in range(self._scenario.proxies):
            world.add_proxy()
        # Let all nodes connect and see each other in sync.
        world.clock.advance(_POLL_INTERVAL_SECONDS)
        load = self.load
        if isinstance(load, LongWork):
            load.play(self._seconds, self._scenario.episodes)
            return []
        if isinstance(load, Incidents):
            load.play(self._scenario.incidents)
            return []
        load.start()
        if isinstance(load, TransferLoad):
            # While the store is sharded, a fault may legitimately interrupt a transfer.
            self._wait(lambda: "" if load.transfers else "no transfer has succeeded", _REPLY_SECONDS, "the store is not unsharded")
        if self._scenario.one_primary:
            self._watch_primaries()
        return [self._nemesis]

    def check(self) -> None:
        world, load = self.world, self.load
        if isinstance(load, LongWork | Incidents):
            return
        load.stop()
        # Rebalancing may continue, so the convergence time counts from its end.
        self._wait(world.unsettled_reason, _MOVING_SECONDS, "the members and the ring are not as they should be")
        self._wait(self._is_in_sync, QUIET_SECONDS, "the replicas are not in sync")
        self._wait(self._has_right_level, QUIET_SECONDS, "the feature level is wrong")
        if isinstance(load, ClusterLoad):
            self._check_observed_versions()
        self._check_final_reads(load)

    def outcome(self) -> Outcome:
        world, digest = self.world, self.trace.digest if self.trace else 0
        return Outcome(world.seed, self.load.answered, world.log.last, world.log.state.ring_version, world.wires.carried, digest)

    def _watch_primaries(self) -> None:
        """Check from now on that at most one node would reply to a command on the store without asking its replicas."""
        serving = []
        for host in self.world.hosts.values():
            if host.is_running and host.node is not None:
                host.node.keyspace.before_advance()
                store = store_of(host)
                if store is not None and (store.owned is None or any(store.owned)):
                    serving += [host.number] if _has_lease(store, host.node.env.reactor.seconds()) else []
        if len(serving) > 1:
            self._record_violation(f"nodes {serving} serve the store at {self.world.clock.seconds():.3f}")
        self.world.clock.schedule(_WATCH_SECONDS, self._watch_primaries)

    def _record_violation(self, reason: str) -> None:
        self._violation = self._violation or reason

    def advance(self, seconds: float) -> None:
        """Advance time, observing the nodes' data meanwhile."""
        end = self.world.clock.seconds() + seconds
        while self.world.clock.seconds() < end:
            self.world.clock.advance(min(_POLL_INTERVAL_SECONDS, end - self.world.clock.seconds()))
            self._observed.observe()
            if self._violation:
                raise InvariantError(self._violation)

    def _wait(self, condition: Callable[[], str], seconds: float, what: str) -> None:
        """Wait until ``condition`` returns no complaint."""
        end = self.world.clock.seconds() + seconds
        while reason := condition():
            if self.world.clock.seconds() >= end:
                raise InvariantError(f"{seconds:g} s after all faults were repaired, {what}: {reason}")
            self.advance(_POLL_INTERVAL_SECONDS)

    def _has_right_level(self) -> str:
        """Describe a node whose feature level or feature gates differ from what all members support, or return an empty string."""
        nodes = [host.node for host in self.world.hosts.values() if host.node is not None and not host.left]
        level = min(node.env.settings.cluster.max_feature_level or FEATURE_LEVEL for node in nodes)
        gated = {name for name, feature in FEATURES.items() if feature.level > level}
        for node in nodes:
            found = node.control.state.feature_level, set(node.server.unsupported)
            if found != (level, gated):
                return f"{node.env.name} has {found}, not {level, gated}"
        return ""

    def _is_in_sync(self) -> str:
        """Describe a difference between replicas, or return an empty string."""
        world = self.world
        table = world.table()
        count = world.settings.replication.replicas
        stores = {host.number: store for host in world.hosts.values() if (store := store_of(host)) is not None}
        for slot in sorted(self._observed.slots):
            holders = table.replicas(slot, count)
            digests = {node: stores[node].slot_digest(slot) for node in holders}
            if len(set(digests.values())) > 1:
                return f"slot {slot} differs: {digests}"
            for key in self._observed.keys_of(slot):
                records = {node: self._observed.version_at(world.hosts[node], key) for node in holders}
                if len({(version.value, version.deadline) for version in records.values()}) > 1:
                    return f"{key!r} differs: {records}"
            others = [node for node, store in stores.items() if node not in holders and store.count_in_slot(slot)]
            if others:
                return f"slot {slot} of {holders} is held by {others} too"
        return ""

    def _check_observed_versions(self) -> None:
        """Check that no observed version is lost and no deleted key is back."""
        for key, expected in self._observed.expected_versions().items():
            version = self._latest(key)
            if version.stamp >= expected.stamp or (
                version.value is None and (expected.value is None or self._has_expired(expected))
            ):
                continue
            lost = "is back" if expected.value is None else "is lost"
            raise InvariantError(f"{key!r} {lost}: {expected} was held by a node that never died, and {version} is there")

    def _latest(self, key: bytes) -> Version:
        return max((self._observed.version_at(host, key) for host in self._hosts()), key=lambda version: version.stamp)

    def _has_expired(self, version: Version) -> bool:
        now = max(host.wall() for host in self._hosts())
        return 0 < version.deadline <= now * 1000

    def _hosts(self) -> list[Host]:
        return [host for host in self.world.hosts.values() if host.alive]

    def _check_final_reads(self, load: ClusterLoad | TransferLoad | WaitLoad) -> None:
        """Check that clients can read, count and scan the keys."""
        answered: list[bool] = []
        load.read_all(lambda: answered.append(True))
        end = self.world.clock.seconds() + _REPLY_SECONDS
        while not answered:
            if self.world.clock.seconds() >= end:
                raise InvariantError("the final read of all keys did not complete after all faults were repaired")
            self.advance(0.1)


def _has_lease(store: Store, now: float) -> bool:
    """Return whether a primary has its lease or needs none. Like a command, this starts a renewal if one is due."""
    commits = store.table.commits
    if commits is None:
        return True
    commits.position_for(store.table)
    return now < commits.lease_until

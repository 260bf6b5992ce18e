"""One seeded run of the Raft simulator: scenarios, execution and failure reports."""

import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

import msgspec

from hypercache.raft import Options
from hypercache.raft_driver.driver import ConsensusLimits
from hypercache.testing._runner import Preset, play_phases, run_preset
from hypercache.testing.raft.cells import CellOperation
from hypercache.testing.raft.group import SimulatedGroup
from hypercache.testing.raft.invariants import InvariantError
from hypercache.testing.raft.load import CellLoad
from hypercache.testing.raft.nemesis import FAULT_KINDS, Faults, Nemesis
from hypercache.testing.raft.node import NodeSettings, SimulatedNode
from hypercache.testing.sim._reports import Outcome, SimulationError, Trace

_RECOVERY_SECONDS: Final = 10.0
_TICK_SECONDS: Final = 0.5
_ELECTION_TICKS: Final = 4
_LEASE_TICKS: Final = 3
_TIMEOUT_SECONDS: Final = 3.0
_ATTEMPTS: Final = 4
_SPARE: Final = tuple(range(6, 14))


class Scenario(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a run."""

    voters: tuple[int, ...]
    settings: NodeSettings
    faults: Faults
    spare: tuple[int, ...] = ()  # ids of nodes that may be added
    clients: int = 4  # number of concurrent clients
    think_seconds: float = 0.5  # mean think time between operations
    jitter: float = 0.004  # maximum message latency above 1 ms, in seconds


type ScenarioMaker = Callable[[int], Scenario]
"""Draws a scenario from a seed."""


@contextmanager
def reported(seed: int, seconds: float, trace: Trace | None, again: Callable[[], object], option: str = "") -> Iterator[None]:
    """Turn an InvariantError into a SimulationError with the last events. ``again`` repeats the run with tracing.

    This is for simulations outside this package. Those within it use `hypercache.testing._runner`.
    """
    try:
        yield
    except InvariantError as broken:
        if trace is None:
            again()
            raise SimulationError(seed, seconds, f"{broken}, but not when it is traced", [], option) from broken
        raise SimulationError(seed, seconds, str(broken), list(trace.events), option) from broken


def scenario_of(seed: int) -> Scenario:
    """Return the scenario for a seed: usually mixed, sometimes focused on one kind of fault."""
    return (mixed, mixed, mixed, mixed, mixed, elections, partitions, leases, memberships)[seed % 9](seed)


def mixed(seed: int) -> Scenario:
    """All kinds of faults. Each run omits some kinds, so that the others occur more often (swarm testing)."""
    rng = random.Random(seed)
    weights = {kind: 0.0 if rng.random() < 0.35 else getattr(Faults(), kind) for kind in FAULT_KINDS}
    lease = rng.random() < 0.2
    options = Options(
        election_ticks=_ELECTION_TICKS,
        pre_vote=rng.random() < 0.85,
        check_quorum=lease or rng.random() < 0.85,
        lease_ticks=_LEASE_TICKS if lease else 0,
        append_max_bytes=rng.choice((200, 1000, 100_000)),
        inflight_max_count=rng.choice((1, 4, 64)),
        spared_max_bytes=1000 * (seed % 2),
        chunk_bytes=1024,
    )
    faults = Faults(
        every=rng.choice((1.0, 2.0, 4.0)),
        jumps=not lease,
        loss=rng.choice((0.0, 0.0, 0.02, 0.1, 0.3)),
        doubling=rng.choice((0.0, 0.1)),
        stray=rng.choice((0.0, 0.05)),
        **weights,
    )
    return Scenario(
        voters=rng.choice(((1, 2, 3), (1, 2, 3), (1, 2, 3), (1, 2, 3, 4, 5))),
        settings=_settings(options, rng.choice((600, 2000, 100_000)), rng.choice((0, 5, 50)), rng.choice((1024, 8192))),
        faults=faults,
        spare=_SPARE[: rng.randrange(4)],
    )


def elections(seed: int) -> Scenario:
    """Frequent elections: five nodes, slow disks, delayed messages and no pre-vote."""
    rng = random.Random(seed)
    options = Options(
        election_ticks=_ELECTION_TICKS,
        pre_vote=False,
        check_quorum=False,
        append_max_bytes=1,
        inflight_max_count=rng.choice((1, 4)),
        chunk_bytes=1024,
    )
    faults = only(
        every=0.7, crash=2.0, strike=2.0, isolate=2.0, slow=2.0, transfer=1.0, cut=1.0, loss=rng.choice((0.0, 0.2)), stray=0.3
    )
    return Scenario(voters=(1, 2, 3, 4, 5), settings=_settings(options, 100_000), faults=faults, jitter=rng.choice((0.02, 0.4)))


def partitions(seed: int) -> Scenario:
    """Leaders are isolated without noticing (no check-quorum), while clients read from all nodes."""
    rng = random.Random(seed)
    options = Options(election_ticks=_ELECTION_TICKS, pre_vote=rng.random() < 0.5, check_quorum=False, chunk_bytes=1024)
    faults = only(every=2.0, isolate=3.0, cut=1.0, pause=1.0, crash=1.5, transfer=0.5)
    return Scenario(voters=(1, 2, 3), settings=_settings(options, 2000), faults=faults, think_seconds=0.4)


def leases(seed: int) -> Scenario:
    """Lease reads while leaders are isolated, paused or transferring leadership."""
    rng = random.Random(seed)
    options = Options(election_ticks=_ELECTION_TICKS, lease_ticks=_LEASE_TICKS, chunk_bytes=1024)
    faults = only(every=1.0, isolate=2.0, pause=1.0, jump=0.5, transfer=3.0, jumps=False, loss=rng.choice((0.0, 0.3)), stray=0.05)
    return Scenario(voters=(1, 2, 3), settings=_settings(options, 2000), faults=faults, think_seconds=0.25)


def memberships(seed: int) -> Scenario:
    """Constant membership changes while leaders are isolated and crash."""
    rng = random.Random(seed)
    options = Options(election_ticks=_ELECTION_TICKS, chunk_bytes=1024, append_max_bytes=rng.choice((1, 100_000)))
    faults = only(every=0.8, burst=0.5, members=4.0, isolate=1.5, cut=1.0, crash=1.0, strike=1.0, storm=0.3)
    return Scenario(
        voters=rng.choice(((1, 2, 3), (1, 2, 3, 4, 5))), settings=_settings(options, 600, keep=0), faults=faults, spare=_SPARE
    )


def snapshots(seed: int) -> Scenario:
    """Nodes lag behind a frequently compacted log, while messages are duplicated and delayed."""
    options = Options(election_ticks=_ELECTION_TICKS, chunk_bytes=100_000, spared_max_bytes=1000 * (seed % 2))
    faults = only(every=0.7, isolate=3.0, crash=1.0, slow=1.0, doubling=0.3, stray=0.3)
    return Scenario(voters=(1, 2, 3), settings=_settings(options, 600, keep=0), faults=faults)


def disks(seed: int) -> Scenario:
    """Disks are often full, slow or hung, while leaders change and the log is compacted."""
    options = Options(election_ticks=_ELECTION_TICKS, chunk_bytes=100_000, inflight_max_count=(2, 128)[seed % 2])
    faults = only(every=0.5, slow=3.0, full=1.0, transfer=4.0, isolate=1.5, crash=0.5)
    return Scenario(voters=(1, 2, 3, 4, 5), settings=_settings(options, 600, keep=3), faults=faults)


def _settings(options: Options, snapshot_after: int, keep: int = 5, segment_bytes: int = 8192) -> NodeSettings:
    limits = ConsensusLimits(tick=_TICK_SECONDS, snapshot_after=snapshot_after, keep=keep, patience=_TIMEOUT_SECONDS)
    return NodeSettings(options=options, limits=limits, segment_bytes=segment_bytes)


def only(**given: Any) -> Faults:
    """Return a `Faults` with only the given kinds enabled. Its other fields may be passed too."""
    return Faults(**dict.fromkeys(FAULT_KINDS, 0.0) | given)


def simulate(seed: int, seconds: float = 60.0, scenario: Scenario | None = None, *, traced: bool = False) -> Outcome:
    """Run one simulation, ending with a fault-free period in which the group must recover.

    It lasts ``seconds`` of virtual time. By default the seed determines the scenario. ``traced`` records every event from the
    beginning. Raises SimulationError if an invariant is violated.
    """
    chosen = scenario or scenario_of(seed)

    def make(is_traced: bool) -> _Run:
        return _Run(SimulatedGroup(seed, chosen.voters, chosen.settings), chosen, seed=seed, traced=is_traced)

    return run_preset(make, seed, seconds, traced=traced)


def play(group: SimulatedGroup, scenario: Scenario, seconds: float, load: CellLoad | None = None) -> CellLoad:
    """Run a scenario on a group that has not been started, and return the workload.

    It lasts ``seconds`` of virtual time, ending with a fault-free period in which the group must recover. Raises InvariantError on
    a violation.
    """
    run = _Run(group, scenario, load)
    play_phases(run, seconds)
    return run.load


class _Run(Preset[Outcome]):
    """One simulation run."""

    def __init__(
        self, group: SimulatedGroup, scenario: Scenario, load: CellLoad | None = None, *, seed: int = 0, traced: bool = False
    ) -> None:
        if traced:
            self.trace = group.trace = group.network.trace = Trace(group.clock.seconds)
        self.load = load or CellLoad(group, scenario.clients, think_seconds=scenario.think_seconds)
        self._nemesis = Nemesis(group, scenario.faults, scenario.spare)
        self._group = group
        self._seed = seed
        group.network.jitter = scenario.jitter

    def set_up(self) -> list[Nemesis]:
        self._group.start()
        self.load.start()
        return [self._nemesis]

    def advance(self, seconds: float) -> None:
        self._group.run(seconds - _RECOVERY_SECONDS)

    def check(self) -> None:
        self.load.stop()
        _settle(self._group, self.load)

    def outcome(self) -> Outcome:
        group, digest = self._group, self.trace.digest if self.trace else 0
        terms = max(node.raft.term for node in group.nodes.values())
        return Outcome(self._seed, self.load.answered, len(group.invariants.committed) - 1, terms, group.network.sent, digest)


def _settle(group: SimulatedGroup, load: CellLoad) -> None:
    """Check that the group soon elects a leader, serves requests and converges. Raises InvariantError if not."""
    if not group.run_until(lambda: _is_settled(group.leader), _RECOVERY_SECONDS):
        group.invariants.broken(f"no leader {_RECOVERY_SECONDS:g} s after all faults were repaired")
    # A node removed while isolated never learns of it, and without pre-vote would disrupt the others for ever.
    leading = group.leader
    assert leading is not None
    for node in list(group.nodes.values()):
        if node.id not in leading.raft.configuration.members():
            node.die("it was removed")
    for _ in range(_ATTEMPTS):
        group.run(_TIMEOUT_SECONDS)
        leader = group.leader
        if leader is None:
            continue
        before = load.answered
        load.ask(0, leader.id, CellOperation.SET, 0)
        load.ask(1, leader.id, None, 0)
        if group.run_until(lambda: load.answered >= before + 2, 2 * _TIMEOUT_SECONDS):  # noqa: B023 - only called within this iteration
            break
    else:
        group.invariants.broken("a write and a read are not answered after all faults were repaired")
    assert leader is not None
    members = leader.raft.configuration.members()
    nodes = [node for node in group.nodes.values() if node.alive and node.id in members]
    if not group.run_until(lambda: len({(node.applied, node.digest) for node in nodes}) == 1, _RECOVERY_SECONDS):
        states = {node.id: (node.applied, node.digest) for node in nodes}
        group.invariants.broken(f"the members do not converge after all faults were repaired: {states}")


def _is_settled(leader: SimulatedNode | None) -> bool:
    """Return whether there is a leader and no membership change is in progress."""
    if leader is None:
        return False
    log = leader.raft.log
    return leader.raft.promotable and not log.configuration.joint and log.configuration_index <= log.committed

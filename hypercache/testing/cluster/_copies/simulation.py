"""One seeded run of the general check.

Clients send transactions while nodes fail. After the faults, the cluster must settle, its replicas must be equal, and
`hypercache.testing.cluster._copies.verdict` judges each transaction.
"""

from contextlib import AbstractContextManager
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from hypercache.cluster_state.state import Role
from hypercache.store import DEFAULT_STORE
from hypercache.testing._runner import Preset, collecting_afterwards, run_preset
from hypercache.testing.cluster._copies.load import MAXMEMORY_BYTES, CopiesLoad
from hypercache.testing.cluster._copies.nemesis import CopiesNemesis
from hypercache.testing.cluster._copies.outages import Outages
from hypercache.testing.cluster._copies.scenarios import CopiesScenario, copies_scenario_of
from hypercache.testing.cluster._copies.transactions import TTL_MAX_MS, Key, ids_in
from hypercache.testing.cluster._copies.verdict import Tally, Verdict
from hypercache.testing.cluster._events import Events
from hypercache.testing.cluster._storage import add_storage_node
from hypercache.testing.cluster.serving.client import PersistentClient
from hypercache.testing.cluster.standby.contents import copy_of
from hypercache.testing.cluster.standby.pair import NAME, REMOTE, Pair, is_error, row_of
from hypercache.testing.cluster.world import World
from hypercache.testing.raft.invariants import InvariantError
from hypercache.testing.sim._reports import Outcome

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.testing.cluster._copies.transactions import Command, Transaction

COPIES_SECONDS: Final = 14.0

_VNODES_COUNT: Final = 64
_START_SECONDS: Final = 1.0
_AFTERMATH_SECONDS: Final = 1.0
"""The longest time for which the clients continue after the repair of all faults."""

_RETRY_SECONDS: Final = 0.25
_FILLERS_COUNT: Final = 100


class CopiesOutcome(Outcome, frozen=True):
    """The statistics of a run."""

    tally: Tally


def simulate_copies(
    seed: int, seconds: float = COPIES_SECONDS, scenario: CopiesScenario | None = None, *, traced: bool = False
) -> CopiesOutcome:
    """Run one simulation with faults for ``seconds`` of virtual time. Raises SimulationError if an invariant is violated.

    By default the seed determines the scenario. ``traced`` prints all events.
    """
    make = partial(_Run, seed, scenario or copies_scenario_of(seed))
    return collecting_afterwards(lambda: run_preset(make, seed, seconds, traced=traced))


class _Run(Preset[CopiesOutcome]):
    """One simulation run."""

    option = "--copies "

    def __init__(self, seed: int, scenario: CopiesScenario, traced: bool) -> None:
        self._scenario = scenario
        size, zones = scenario.nodes, [f"zone{number}" for number in range(scenario.zones)]
        world = self.world = World(
            seed, [_VNODES_COUNT] * size, [0.0] * size, _settings(scenario), node_ids=scenario.node_ids, zones=zones
        )
        for host in world.hosts.values():
            host.ahead = world.random.uniform(-1, 1) * scenario.skew
        size = scenario.source_nodes
        self._source = World(seed, [_VNODES_COUNT] * size, [0.0] * size, _settings(scenario), neighbour=world) if size else world
        self._worlds = world.link.worlds
        self.operator = Pair(self._source, world)
        self.trace = self.events = Events(self._worlds, prints=traced)
        self._outages = Outages(world, scenario)
        self._nemesis = CopiesNemesis(world, scenario, self._outages)
        self.load = CopiesLoad(world, self._source, scenario, self._outages)
        self._is_copy_partial = False
        self._found: dict[Key, set[int]] = {}
        self._tally = Tally()
        self._culprit: Transaction | None = None  # that of the first violation

    def watching(self) -> AbstractContextManager[None]:
        return self.events.watching(self.operator.violated)

    def set_up(self) -> list[CopiesNemesis]:
        self._form_clusters()
        self._outages.start()
        self.load.start()
        return [self._nemesis]

    def advance(self, seconds: float) -> None:
        if self._scenario.source_nodes:
            self._schedule_promotion(seconds)
        self.operator.run(seconds)

    def check(self) -> None:
        world, operator, scenario = self.world, self.operator, self._scenario
        operator.run(world.random.random() * _AFTERMATH_SECONDS)
        operator.wait(lambda: "" if self.load.target is world else "the standby cannot be promoted")
        self.load.stop()
        operator.wait(lambda: "" if self.load.is_idle else "commands have no reply")
        expired_at = world.clock.seconds() + TTL_MAX_MS / 1000 + 2 * scenario.skew if scenario.removals else 0.0
        operator.await_settled(world)
        operator.wait(self._unready_reason)
        operator.run(expired_at - world.clock.seconds())
        operator.wait(self._difference, step=1.0)
        self._read_all()
        verdict = Verdict(self._found, self._outages, skew=scenario.skew, is_copy_partial=self._is_copy_partial)
        verdict.judge(self.load.transactions)
        self._tally = verdict.tally
        if verdict.violations:
            self._culprit, violation = verdict.violations[0]
            summary = f"{len(verdict.violations)} violations; {verdict.tally}"
            raise InvariantError(f"{violation}: {self._culprit}\n{self.whereabouts(self._culprit)}\n{summary}")

    def outcome(self) -> CopiesOutcome:
        world, log = self.world, self.world.log
        return CopiesOutcome(
            world.seed, self.load.answered, log.last, log.term, world.wires.carried, self.events.digest, self._tally
        )

    # Before the faults

    def _form_clusters(self) -> None:
        operator, scenario, source = self.operator, self._scenario, self._source
        for each in self._worlds:
            each.start()
        if scenario.has_tier:
            add_storage_node(self.world)
        operator.run(_START_SECONDS)
        if scenario.store != DEFAULT_STORE:
            limit = ("MAXMEMORY", MAXMEMORY_BYTES, "EVICTION", scenario.eviction) if scenario.eviction else ()
            operator.require(source, "HYPERCACHE.STORE", "CREATE", scenario.store, "REPLICAS", scenario.replicas, *limit)
        operator.await_settled(*self._worlds)
        if scenario.eviction:
            # A standby does not evict, so its copy must fit.
            count = _FILLERS_COUNT * 2 // 3 if scenario.source_nodes else _FILLERS_COUNT
            self._ask(source, [self.load.filler() for _ in range(count)])
        if scenario.source_nodes:
            command = (REMOTE, "ADD", NAME, *(host.address for host in self.world.hosts.values()))
            # A read of the simulated log fails if an entry is committed meanwhile, as after a store's first key.
            if is_error(operator.ask(source, *command)):
                operator.require(source, *command)
            operator.await_streaming()
        operator.run(_RETRY_SECONDS)
        operator.await_settled(*self._worlds)

    # The promotion

    def _schedule_promotion(self, seconds: float) -> None:
        """Let the source fail at a random time, or soon after a node of the standby is cut off or paused."""
        world = self.world

        def after_fault() -> None:
            if world.wires.cut or any(host.is_asleep for host in world.hosts.values()):
                self._nemesis.injected.remove(after_fault)
                world.clock.schedule(world.random.uniform(0.1, 2.5), self._lose_source)

        if world.random.random() < 0.8:
            self._nemesis.injected.subscribe(after_fault)
        world.clock.schedule(world.random.uniform(0.4, 0.8) * seconds, self._lose_source)

    def _lose_source(self) -> None:
        if any(host.alive for host in self._source.hosts.values()):
            self.world.trace("the source fails")
            for host in self._source.hosts.values():
                host.die()
            self._promote()

    def _promote(self) -> None:
        """Ask a random node until one succeeds. Another is asked meanwhile, because the first may be cut off."""
        world = self.world

        def on_reply(reply: Any) -> None:
            if self.load.target is not world:
                world.trace(f"PROMOTE replies {reply}")
                if not is_error(reply):
                    self._is_copy_partial, self.load.target = bool(row_of(reply)["syncing-slots"]), world

        def assume_partial_copy() -> None:
            # The reply is lost, and with it the number of slots that were syncing.
            if self.load.target is not world:
                self._is_copy_partial, self.load.target = True, world

        if world.log.state.remotes[NAME].role is Role.SOURCE:
            world.clock.schedule(_RETRY_SECONDS, assume_partial_copy)
        else:
            self.operator.send(world, [(REMOTE, "PROMOTE", NAME, "FORCE")], on_reply)
            world.clock.schedule(_RETRY_SECONDS, self._promote)

    # After the faults

    def _unready_reason(self) -> str:
        for number, host in self.world.hosts.items():
            node = host.node if self.world.log.state.in_ring(number) else None
            if node is not None and (reason := node.sharding.not_ready_reason(has_leader=bool(node.control.leader))):
                return f"{host.name} is not ready: {reason}"
        return self.world.unsettled_reason()

    def _difference(self) -> str:
        """Describe a key whose replicas differ, or return an empty string."""
        nodes = {number: host.node for number, host in self.world.hosts.items() if host.node is not None}
        now_ms = max(node.now_ms() for node in nodes.values())
        stores = {number: node.keyspace.stores.get(self._scenario.store) for number, node in nodes.items()}
        for key in self.load.keys:
            copies = {number: copy_of(stores.get(number), key.name, now_ms) for number in self.load.holders(key)}
            if len(set(copies.values())) > 1:
                return f"the replicas of {key} ({key.type}) differ: {copies}"
        return self.world.unsettled_reason()

    def _read_all(self) -> None:
        """Read as a client does, which includes the storage tier."""
        keys = self.load.keys

        def complaint() -> str:
            replies = self._ask(self.world, [key.read() for key in keys])
            if errors := [(str(key), reply) for key, reply in zip(keys, replies, strict=True) if is_error(reply)]:
                return f"keys cannot be read: {errors[:3]}"
            self._found = {key: ids_in(reply) for key, reply in zip(keys, replies, strict=True)}
            return ""

        self.operator.wait(complaint, step=1.0)

    def _ask(self, world: World, commands: Sequence[Command]) -> list[Any]:
        host = world.random.choice([host for host in world.hosts.values() if host.is_running and not host.left])
        replies = PersistentClient(world, host).send([(b"SELECT", self._scenario.store.encode()), *commands])
        self.operator.wait(lambda: "" if len(replies) > len(commands) else f"{host.name} does not reply", step=0.02)
        return replies[1:]

    # Reports

    def whereabouts(self, transaction: Transaction) -> str:
        """Describe when a transaction was sent, and which ids its keys have."""
        lines = [f"sent at {transaction.sent_at:.3f}; slots {sorted(transaction.slots)}"]
        for key in dict.fromkeys(transaction.all_keys):
            ids = " ".join(map(str, sorted(self._found[key])))
            lines.append(f"  {key} on {list(self.load.holders(key))} has {ids}")
        return "\n".join(lines)

    def explain(self, violation: str) -> tuple[str, list[str]]:
        events = self.events.report(self._culprit.group, self._culprit.sent_at) if self._culprit else self.events.report()
        text = self.events.named("\n".join((violation, *(f"outage from {each}" for each in self._outages.all))))
        return f"{text}\nscenario: {self._scenario}", events


def _settings(scenario: CopiesScenario) -> list[str]:
    settings = [
        "resp.databases=1",
        "cluster.forward_timeout=2",
        f"cluster.sharding={scenario.mode}",
        f"replication.replicas={scenario.default_replicas}",
        f"replication.repair_interval={scenario.repair_interval}",
        f"replication.window={scenario.window}",
    ]
    if "age" in scenario.faults:
        # Until the next heartbeat, a step would look like a clock that is ahead.
        settings.append("replication.clock_skew_max=3600")
    if scenario.outbox:
        settings.append(f"replication.outbox={scenario.outbox}")
    if scenario.out_after:
        settings.append(f"raft.out_after={scenario.out_after}")
    if scenario.has_tier:
        settings.append("persistence.mode=storage")
    if scenario.has_expired_events:
        settings.append("resp.notify_keyspace_events=Ex")
    if scenario.source_nodes:
        settings.append("remote.listen=127.0.0.1:7381")
    if scenario.eviction and scenario.store == DEFAULT_STORE:
        settings += [f"memory.maxmemory={MAXMEMORY_BYTES}", f"memory.policy={scenario.eviction}"]
    return settings

"""Random faults under clients that append unique ids to lists, and the check that no write is applied twice."""

import re
from collections import Counter
from itertools import count
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

import hiredis

from hypercache.replication.takeover.lost_writes import LostWrites
from hypercache.slots import slot_of
from hypercache.testing._runner import Preset, play_phases
from hypercache.testing.cluster.faults import ClusterFaults, ClusterNemesis
from hypercache.testing.cluster.world import SHARDED, World
from hypercache.testing.raft.invariants import InvariantError
from hypercache.testing.sim._reports import Outcome
from hypercache.values.registry import encoded
from tests.testing.planting import Mutants

if TYPE_CHECKING:
    from hypercache.testing.cluster.connection import Connection
    from hypercache.testing.cluster.machine import Machine

MUTANTS = mutant = Mutants()

_FAULTS = ClusterFaults(every=8.0, crash=2, sleep=3, isolate=2, split=0.5, reset=0.5, slow_link=1, weigh=0.3, lag=0.3, durable=0.7)
_SHARED_KEYS = [b"list", b"{tag1}list", b"{tag2}list"]
_SCRIPT = b"return redis.call('rpush', KEYS[1], ARGV[1])"
_PAUSE_SECONDS = 0.15


class Writer:
    """A client that repeats no write. Its commands are plain, scripted or in a transaction, and some are pipelined."""

    def __init__(self, run: ResendRun, machine: Machine[Any]) -> None:
        self._run = run
        self._number = next(run.numbers)
        self._machine = machine
        # No other client overwrites these, so a merge can bring a lost version back.
        self._keys = [*_SHARED_KEYS, *(b"own%d:%d" % (self._number, each) for each in range(4))]
        self._connection: Connection | None = None
        self._missing = 0

    def tick(self) -> None:
        """Send the next commands if the earlier ones have their replies."""
        world, machine = self._run.world, self._machine
        if self._run.is_writing:
            world.clock.schedule(world.random.uniform(0, 2 * _PAUSE_SECONDS), self.tick)
        if not machine.is_running or (self._missing and self._connection is not None and not self._connection.is_closed):
            return
        if self._connection is None or self._connection.is_closed:
            self._connection = machine.node.client(self._on_reply)
            if self._connection.is_closed:
                return
        commands = [command for _ in range(world.random.choice((1, 1, 3))) for command in self._next_write()]
        self._missing = len(commands)
        machine.call_soon(self._connection.ask_all, commands)

    def _next_write(self) -> list[list[bytes]]:
        random = self._run.world.random
        key, name = random.choice(self._keys), b"<%d:%d>" % (self._number, next(self._run.numbers))
        kind = random.choice(self._run.kinds)
        if kind == "script":
            return [[b"EVAL", _SCRIPT, b"1", key, name]]
        return [[b"RPUSH", key, name]] if kind == "plain" else [[b"MULTI"], [b"RPUSH", key, name], [b"EXEC"]]

    def _on_reply(self, reply: Any) -> None:
        self._missing -= 1
        self._run.unknown += isinstance(reply, hiredis.ReplyError) and str(reply).startswith("UNKNOWN")


class ResendRun(Preset[Outcome]):
    """One seed. It draws the size of the cluster and the sharding of the store.

    Attributes:
        resent: how often a primary has agreed to run lost commands again.
        unknown: the writes whose outcome stayed unknown.
    """

    def __init__(self, seed: int, seconds: float = 15.0) -> None:
        size, is_sharded = (3, 3, 4, 5)[seed % 4], seed % 3 > 0
        self.world = World(
            seed,
            [128] * size,
            [0.0] * size,
            (SHARDED,),
        )
        self.kinds = ("plain", "transaction") if is_sharded else ("plain", "transaction", "script")
        self.numbers = count()
        self.is_writing = self._has_faults = True
        self.resent = self.unknown = 0
        self._is_sharded = is_sharded
        self._seconds = seconds

    def run(self) -> ResendRun:
        """Inject faults and repair them. Raises InvariantError if any node ever has an id twice, or out of its client's order."""
        may_run_again = LostWrites.may_run_again

        def counted(*arguments: Any) -> bool | None:
            verdict = may_run_again(*arguments)
            self.resent += bool(verdict)
            return verdict

        with patch.object(LostWrites, "may_run_again", counted):
            play_phases(self, self._seconds)
        return self

    def set_up(self) -> list[ClusterNemesis]:
        world = self.world
        world.start()
        world.add_proxy()
        world.clock.advance(1.0)
        if not self._is_sharded:
            world.hosts[1].node.client(lambda _: None).ask(b"HYPERCACHE.STORE", b"SET", b"default", b"SHARDING", b"off")
        world.clock.advance(1.0)
        for machine in [*world.hosts.values()] * 2 + [*world.proxies.values()] * 8:
            Writer(self, machine).tick()
        return [ClusterNemesis(world, _FAULTS)]

    def advance(self, seconds: float) -> None:
        self._silence_a_node()
        self._watch(seconds)
        self._has_faults = False

    def check(self) -> None:
        self._watch(2.0)
        self.is_writing = False
        self._watch(3.0)

    def outcome(self) -> Outcome:
        world = self.world
        return Outcome(world.seed, self.resent, world.log.last, world.log.term, world.wires.carried, 0)

    def _silence_a_node(self) -> None:
        """Whenever the cluster is healthy, let a primary's replies and changes reach only some members, and then none."""
        world, random = self.world, self.world.random
        if not self._has_faults:
            return
        world.clock.schedule(random.uniform(0.3, 1.0), self._silence_a_node)
        if world.is_healthy() and all(host.is_running for host in world.hosts.values()):
            view = world.hosts[1].node.sharding.ring.view.of("default")
            victim = world.hosts[view.primary(slot_of(random.choice(_SHARED_KEYS)))]
            others = [number for number in world.machines if number != victim.number]
            unreached = random.choice((others, random.sample(others, random.randint(1, len(others)))))
            world.wires.separate([victim.number], unreached, one_way=True)
            world.clock.schedule(random.uniform(0.0, 2 * _PAUSE_SECONDS), self._fail, victim, others)

    def _fail(self, victim: Machine[Any], others: list[int]) -> None:
        world, random = self.world, self.world.random
        if not (self._has_faults and victim.alive):
            return
        if random.random() < 0.5:
            victim.die(durable=random.random() < 0.7)
            world.wires.heal()
            world.clock.schedule(random.choice((0.05, 3.0)), lambda: victim.alive or victim.start())
        else:
            world.wires.separate([victim.number], others)
            self._return_at_failover(victim.number, world.clock.seconds() + 5.0)

    def _return_at_failover(self, number: int, latest: float) -> None:
        """Reconnect a node as soon as it is marked down, while some members are slow to resend their writes."""
        world = self.world
        if world.log.state.members[number].is_alive and world.clock.seconds() < latest:
            world.clock.schedule(0.01, self._return_at_failover, number, latest)
            return
        # Slow links separate the merge of its writes from the return of its slots.
        world.wires.slow_down([number], world.hosts, 0.2)
        world.clock.schedule(2.0, world.wires.slow_down, [number], list(world.hosts), 0.0)
        world.clock.schedule(world.random.uniform(0.0, 0.1), world.wires.heal)
        for proxy in world.proxies.values():
            proxy.sleep()
            world.clock.schedule(world.random.uniform(0.0, 1.5), proxy.wake)

    def _watch(self, seconds: float) -> None:
        for _ in range(int(2 * seconds)):
            self.world.clock.advance(0.5)
            for host in self.world.hosts.values():
                store = None if host.node is None else host.node.keyspace.stores["default"]
                for key in () if store is None else list(store.keys()):
                    self._check(host.number, key, _list_in(store, key))

    def _check(self, node: int, key: bytes, names: list[bytes]) -> None:
        if twice := [name for name, times in Counter(names).items() if times > 1]:
            raise InvariantError(f"node {node} has {twice} twice in {key!r}")
        latest: dict[bytes, int] = {}
        for writer, number in (name.split(b":") for name in names):
            if int(number) < latest.get(writer, -1):
                raise InvariantError(f"node {node} has write {int(number)} after {latest[writer]} of one client in {key!r}")
            latest[writer] = int(number)


def _list_in(store: Any, key: bytes) -> list[bytes]:
    record = store.record(key)
    return [] if record is None else re.findall(rb"<(\d+:\d+)>", encoded(record.value))


@mutant
def every_lost_write_runs_again() -> list[Any]:
    return [patch("hypercache.replication.takeover.lost_writes.may_have_begun", lambda table, sender, number: False)]

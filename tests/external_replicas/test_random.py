"""A replica follows a simulated cluster through random writes, changes and faults."""

import random
from itertools import count

import pytest

from hypercache.cluster_state.commands import SetMemberState, SetWeight, proposal
from hypercache.cluster_state.plans import target_of
from hypercache.cluster_state.state import MemberState
from tests.external_replicas.simulated import FAR, assert_equal, following, has_no_lag
from tests.harness.frozen import Encodings
from tests.harness.simulated import SimulatedCluster

GROUPS = range(8)
EVENTS_COUNT = 5
TTL_MAX_MS = 300
PLANNED = ("join", "remove", "restart", "weigh", "switch", "flush", "slow_link", "slow_replica", "reconnect")
FAULTS = ("kill", "pause", "partition", "recreate")
LEVELS = {
    "numbered": (),
    "async": ("LEVEL", "async"),
    "quorum": ("LEVEL", "quorum"),
    "raft": ("LEVEL", "raft"),
}


class Load:
    """Writes to one database. A transaction gives a group's keys ``plus`` and ``minus`` the next serial number."""

    def __init__(self, cluster, number, database, rng):
        self._cluster, self._number, self._database, self._rng = cluster, number, database, rng
        self._serial = count(1)
        self._client = cluster.client(number, database)
        self.is_running = False
        self._step()

    @property
    def is_answered(self):
        return not self._client._connection._unanswered

    def disconnect(self):
        self._client.close()

    def _step(self):
        self._cluster.world.clock.callLater(self._rng.uniform(0.002, 0.02), self._step)
        if self.is_running and self._client._connection.is_closed:
            self._client = self._cluster.client(self._number)
            self._client.send("SELECT", self._database)
        if self.is_running and self._client._connection._unanswered < 20:
            self._client.send_all(*self._commands(self._rng, f"{{{self._rng.choice(GROUPS)}}}", next(self._serial)))

    @staticmethod
    def _commands(rng, tag, serial):
        if rng.random() < 0.5:
            writes = ("SET", f"{tag}plus", serial), ("RPUSH", f"{tag}list", serial), ("SET", f"{tag}minus", -serial)
            return [("MULTI",), *writes, ("EXEC",)]
        large = rng.choice(("list", "hash", "text"))
        commands = [
            ("RPUSH", f"{tag}list", "x" * 9000),
            ("LPOP", f"{tag}list"),
            ("HSET", f"{tag}hash", serial % 3, "x" * 9000),
            ("HINCRBY", f"{tag}hash", "count", 1),
            ("SETRANGE", f"{tag}text", 9000, serial),
            ("APPEND", f"{tag}text", serial),
            ("PEXPIREAT", f"{tag}{large}", FAR + serial),
            ("PERSIST", f"{tag}{large}"),
            ("DEL", f"{tag}{large}"),
            ("SET", f"once:{serial}", serial),
            ("SET", f"brief:{serial}", serial, "PX", rng.randint(1, TTL_MAX_MS)),
        ]
        return rng.choices(commands, [1, 1, 1, 3, 1, 3, 1, 1, 0.3, 1, 4])


class Scenario:
    """Node ``gateway`` has the replica and the clients, and stays. Planned events must cause no full copy."""

    def __init__(self, seed, *, has_faults):
        self.rng = rng = random.Random(seed)
        self.history = []
        self.has_faults = has_faults
        self.sharding = rng.choice(("on", "on", "off"))
        self.cluster = cluster = SimulatedCluster(rng.choice((3, 3, 4)), f"cluster.sharding={self.sharding}")
        self.gateway, self.level = rng.randint(1, 3), rng.choice(list(LEVELS))
        if LEVELS[self.level]:
            assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "named", *LEVELS[self.level]) == b"OK"
            assert cluster.ask(1, "HYPERCACHE.STORE", "MAP", 1, "named") == b"OK"
            cluster.run(1)
        self.loads = [Load(cluster, self.gateway, database, random.Random(rng.random())) for database in (0, 1)]
        self._serials = {}
        self._drained = None  # the node without slots
        self.write(0.2)
        self.replica = following(cluster, self.gateway, check=self._check)

    def run(self):
        for event in self.rng.choices(PLANNED + FAULTS * 2 * self.has_faults, k=EVENTS_COUNT):
            self.history.append(event)
            self.write(self.rng.uniform(0.05, 0.2))
            getattr(self, event)()
            self.cluster.wait(self._is_steady, 60, 0.05)
            if self.rng.random() < 0.5:
                self.compare()
        self.compare()

    def write(self, seconds):
        for load in self.loads:
            load.is_running = True
        self.cluster.run(seconds)

    def compare(self):
        for load in self.loads:
            load.is_running = False
        self.cluster.wait(lambda: all(load.is_answered for load in self.loads), 60)
        self._wait_until_served()
        self.cluster.run(TTL_MAX_MS / 1000 + 0.5)
        self._remove_hidden_keys()
        assert_equal(self.cluster, self.replica)
        assert self.has_faults or self.replica.full_copies == 1

    def _wait_until_served(self):
        for client in (self.cluster.client(self.gateway, database) for database in (0, 1)):
            self.cluster.wait(lambda client=client: isinstance(client.ask("KEYS", "*"), list), 60, 0.2)

    def _remove_hidden_keys(self):
        """A key that expires between the ring changes of its old and its new primary may stay at the replica."""
        self.cluster.wait(lambda: has_no_lag(self.cluster, self.replica), 60)
        stores = self.replica.stores.values()
        hidden = [(store, key) for store in stores for key in store.keys() if key.startswith(b"brief:")]  # noqa: SIM118
        assert len(hidden) <= EVENTS_COUNT
        for store, key in hidden:
            store.delete(key)

    def _check(self, replica):
        for database in (0, 1):
            for group in GROUPS:
                plus, minus = (int(replica.get(b"{%d}%b" % (group, name), database) or 0) for name in (b"plus", b"minus"))
                # In the cluster too, a flush on another node may have a stamp between those of a transaction's writes.
                assert plus + minus == 0 or (not plus and "flush" in self.history), f"half a transaction: {plus}, {minus}"
                if plus and not self.has_faults:
                    assert plus >= self._serials.get((database, group), 0), "an older value after a newer one"
                    self._serials[database, group] = plus

    def _members(self):
        return [number for number, host in self.cluster.world.hosts.items() if not host.left]

    def _other(self):
        return self.rng.choice([number for number in self._members() if number != self.gateway])

    def _propose(self, command):
        self.cluster.node(self.gateway).control.propose(proposal(command))

    def _is_steady(self):
        state, members = self.cluster.state, self._members()
        is_placed = target_of(state) is None and {each.node_id for each in state.ring} == set(members) - {self._drained}
        return is_placed and all(state.members[each].may_be_primary and self.cluster.is_ready(each) for each in members)

    # Planned events

    def join(self):
        if len(self._members()) < 5:
            self.cluster.world.add(0.0)

    def remove(self):
        if len(self._members()) > 3 + bool(self._drained):
            host = self.cluster.world.hosts[self._other()]
            self._propose(SetMemberState(host.number, MemberState.LEAVING, "a test"))
            self.cluster.wait(lambda: host.left and not host.alive, 60)

    def restart(self):
        number = self._other()
        self.cluster.stop(number, durable=self.level == "quorum" or self.rng.random() < 0.5)
        self.cluster.run(self.rng.uniform(0, 0.3))
        self.cluster.start(number)

    def weigh(self):
        """Take all slots from the gateway, or give them back."""
        if self._drained or len(self._members()) > 3:
            self._drained = None if self._drained else self.gateway
            self._propose(SetWeight(self.gateway, 0 if self._drained else 128))

    def switch(self):
        self.sharding = "on" if self.sharding == "off" else "off"
        self.cluster.set_sharding(self.sharding)

    def flush(self):
        # A flush that meets a handover may cause a full copy.
        if not self.has_faults:
            self._wait_until_served()
        client = self.cluster.client(self.rng.choice(self._members()), self.rng.randrange(2))
        client.ask(self.rng.choice(("FLUSHDB", "FLUSHALL")))
        self.cluster.run(self.rng.uniform(0, 0.02) if self.has_faults else 0.5)

    def slow_link(self):
        self.cluster.slow_down(self.rng.uniform(0, 0.08), [self._other()], [self.rng.choice(self._members())])

    def slow_replica(self):
        if self.replica.is_online and self.replica.is_reading:
            self.replica.stop_reading()
            self.cluster.world.clock.callLater(self.rng.uniform(0.1, 1), self.replica.resume_reading)

    def reconnect(self):
        if self.replica.is_reading:
            self.replica.disconnect()

    # Faults

    def kill(self):
        number = self._other()
        self.cluster.kill(number, durable=self.level == "quorum" or self.rng.random() < 0.5)
        self._outage()
        self.cluster.start(number)

    def pause(self):
        self.cluster.pause(number := self.rng.choice(self._members()))
        self._outage()
        self.cluster.resume(number)

    def partition(self):
        number = self.rng.choice(self._members())
        others = [each for each in self._members() if each != number]
        self.cluster.partition([number], others[: self.rng.choice((1, None, None))], one_way=self.rng.random() < 0.2)
        self._outage()
        self.cluster.heal()

    def recreate(self):
        if LEVELS[self.level]:
            self.cluster.ask(self.gateway, "HYPERCACHE.STORE", "DROP", "named")
            self.level = self.rng.choice(("async", "quorum", "raft"))
            self.cluster.ask(self.gateway, "HYPERCACHE.STORE", "CREATE", "named", *LEVELS[self.level])
            for load in self.loads:
                load.disconnect()

    def _outage(self):
        self.cluster.run(self.rng.choice((0.1, 1, 3, 6)) * self.rng.random())


@pytest.mark.slow
@pytest.mark.parametrize("seed", [2, 3])
def test_replica_stays_equal_to_the_cluster(seed):
    Scenario(seed, has_faults=seed % 2 == 0).run()


@pytest.mark.slow
@pytest.mark.parametrize("seed", [4, 5])
def test_replica_stays_equal_while_large_values_are_encoded_in_steps(seed, monkeypatch):
    encodings = Encodings(monkeypatch)
    Scenario(seed, has_faults=seed % 2 == 0).run()
    assert encodings.begun

"""Unsharded stores on simulated nodes: placement, switches, handovers and partitions."""

from typing import Any

import pytest

from hypercache.cluster._limits import STALL_CONFIRM_SECONDS
from hypercache.cluster_state._holders import in_sync
from hypercache.cluster_state.commands import SetAnchor, proposal
from hypercache.slots import SLOTS, slot_of
from tests.harness.simulated import KEYS, SimulatedCluster


class Counters:
    """Clients that increment keys without a pause, through some nodes."""

    def __init__(self, cluster: SimulatedCluster, numbers: list[int]) -> None:
        self.confirmed = dict.fromkeys(KEYS[:6], 0)
        self.errors: list[Any] = []
        self._cluster = cluster
        self._stopped = False
        for index, key in enumerate(self.confirmed):
            self._start(numbers[index % len(numbers)], key)

    def _start(self, number: int, key: str) -> None:
        world = self._cluster.world

        def on_reply(reply: Any) -> None:
            if isinstance(reply, int):
                self.confirmed[key] += 1
            else:
                self.errors.append(reply)
            if not self._stopped:
                world.clock.schedule(0.02, connection.ask, b"INCR", key.encode())

        connection = self._cluster.node(number).client(on_reply)
        connection.ask(b"INCR", key.encode())

    def check(self) -> None:
        """Stop, and check that every increment succeeded and counts once."""
        self._stopped = True
        self._cluster.run(0.5)
        assert self.errors == []
        assert [int(each) for each in self._cluster.ask(1, "MGET", *self.confirmed)] == list(self.confirmed.values())


# Placement


def test_one_node_serves_all_slots_of_an_unsharded_store_and_other_stores_stay_sharded() -> None:
    cluster = SimulatedCluster(3)
    cluster.fill()
    cluster.set_sharding("off", "db0")
    primary = cluster.primary()
    assert (cluster.serving(), cluster.serving("db1")) == ([primary], [1, 2, 3])
    assert cluster.ask(primary, "RENAME", KEYS[0], KEYS[1]) == b"OK"
    assert [cluster.ask(number, "GET", KEYS[1]) for number in (1, 2, 3)] == [KEYS[0].encode()] * 3


def test_numbered_stores_share_a_primary_and_named_stores_use_the_slot_of_their_name() -> None:
    cluster = SimulatedCluster(3, "cluster.sharding=off")
    primaries = cluster.node(1).sharding.ring.view.primaries
    name = next(name for name in (f"s{n}" for n in range(99)) if primaries[slot_of(name.encode())] != cluster.primary())
    assert cluster.ask(2, "HYPERCACHE.STORE", "CREATE", name) == b"OK"
    assert cluster.state.layout.unsharded == ("db1", "default", name)
    cluster.run(0.3)
    assert cluster.serving("db1") == cluster.serving() == [primaries[slot_of(b"default")]]
    assert cluster.serving(name) == [primaries[slot_of(name.encode())]]


def test_cluster_clients_see_all_slots_of_an_unsharded_store_at_its_primary() -> None:
    cluster = SimulatedCluster(3)
    sharded = cluster.ask(2, "HYPERCACHE.CLUSTER", "SLOTS")
    cluster.set_sharding("off")
    [(first, last, (host, *_), *_)] = cluster.ask(2, "HYPERCACHE.CLUSTER", "SLOTS")
    assert (first, last, host) == (0, SLOTS - 1, b"10.0.0.%d" % cluster.primary())
    assert cluster.client(2, 1).ask("HYPERCACHE.CLUSTER", "SLOTS") == sharded


@pytest.mark.medium
def test_a_switch_moves_the_data_if_there_are_more_nodes_than_replicas() -> None:
    cluster = SimulatedCluster(4, "replication.replicas=2", "replication.repair_interval=1")
    cluster.fill()
    cluster.set_sharding("off")
    assert cluster.is_filled(1)
    assert cluster.ask(2, "SET", "late", "v") == b"OK"
    assert cluster.ask(cluster.primary(), "WAIT", 1, 1000) == 1
    cluster.wait(lambda: cluster.counts() == [0, 0, len(KEYS) + 1, len(KEYS) + 1])
    cluster.set_sharding("on")
    assert cluster.is_filled(3)
    cluster.wait(lambda: sum(cluster.counts()) == 2 * (len(KEYS) + 1))
    assert cluster.serving() == [1, 2, 3, 4]


@pytest.mark.medium
@pytest.mark.parametrize("mode", ["off", "on"])
def test_the_reply_to_a_switch_waits_for_a_slow_node(mode: str) -> None:
    cluster = SimulatedCluster(4, f"cluster.sharding={'on' if mode == 'off' else 'off'}")
    before = cluster.state.layout
    client = cluster.client(1)
    client.send("HYPERCACHE.STORE", "SET", "default", "SHARDING", mode)
    cluster.wait(lambda: cluster.node(4).control.state.plan, step=0.001)
    cluster.world.log.lagging.add(4)
    cluster.wait(lambda: cluster.state.layout != before, step=0.0001)
    cluster.pause(4)
    cluster.world.log.lagging.clear()
    cluster.run(0.3)
    assert (cluster.node(1).control.state.layout, client.replies) == (cluster.state.layout, [])
    cluster.resume(4)
    cluster.wait(lambda: client.replies, step=0.001)
    assert client.replies == [b"OK"]


def test_a_store_that_is_created_again_does_not_inherit_its_sharding() -> None:
    cluster = SimulatedCluster(3)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "jobs", "SHARDING", "off") == b"OK"
    assert cluster.state.layout.unsharded == ("jobs",)
    assert cluster.ask(1, "HYPERCACHE.STORE", "DROP", "jobs") == b"OK"
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "jobs") == b"OK"
    cluster.run(0.3)
    assert cluster.serving("jobs") == [1, 2, 3]


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("SET default SHARDING auto", "ERR SHARDING is on or off"),
        ("SET default REPLICAS 2", "ERR syntax error"),
        ("SET nothing SHARDING off", "ERR no such store"),
        ("SET db2 SHARDING off", "ERR DB index is out of range"),
        ("CREATE s SHARDING maybe", "ERR SHARDING is on or off"),
        ("CREATE s LEVEL raft SHARDING on", "ERR a store of level raft is never sharded"),
    ],
)
def test_invalid_choices_are_refused(command: str, error: str) -> None:
    assert str(SimulatedCluster(1).ask(1, "HYPERCACHE.STORE", *command.split())).startswith(error)


# Switches


@pytest.mark.medium
@pytest.mark.parametrize("size", [3, 4])
def test_switching_both_ways_loses_no_write(size: int) -> None:
    cluster = SimulatedCluster(size)
    counters = Counters(cluster, cluster.running())
    for mode in ("off", "on", "off"):
        cluster.run(0.1)
        cluster.set_sharding(mode)
    counters.check()


@pytest.mark.medium
def test_another_anchor_moves_the_primary_without_loss() -> None:
    cluster = SimulatedCluster(3, "cluster.sharding=off")
    before, counters = cluster.primary(), Counters(cluster, [1, 2, 3])
    slot, after = next(each for each in enumerate(cluster.node(1).sharding.ring.view.primaries) if each[1] != before)
    cluster.node(2).control.propose(proposal(SetAnchor("db1", slot)))
    cluster.wait(lambda: cluster.serving() == cluster.serving("db1") == [after])
    counters.check()


@pytest.mark.medium
def test_a_primary_that_steps_down_commits_its_last_writes_first() -> None:
    cluster = SimulatedCluster(3, "cluster.sharding=off")
    old = cluster.primary()
    counters = Counters(cluster, [1, 2, 3])
    cluster.run(0.2)
    cluster.node(old).control.step_back()
    cluster.wait(lambda: cluster.serving() not in ([], [old]))
    replication = cluster.node(cluster.primary()).sharding.replication
    assert (replication.successor.overwritten_keys, replication.slots.given_up) == (0, 0)
    counters.check()


@pytest.mark.medium
def test_a_switch_that_moves_no_data_does_not_wait_for_a_dead_node() -> None:
    cluster = SimulatedCluster(3)
    cluster.fill()
    victim = cluster.primary()
    cluster.run(0.1)
    cluster.kill(victim)
    cluster.wait(lambda: not cluster.state.members[victim].is_alive)
    cluster.set_sharding("off")
    assert cluster.serving() == [cluster.primary()]
    cluster.start(victim)
    cluster.wait(lambda: cluster.serving() == [victim])
    assert cluster.is_filled(victim)


@pytest.mark.medium
@pytest.mark.parametrize("mode", ["off", "on"])
@pytest.mark.parametrize("phase", ["plan", "handover"])
@pytest.mark.parametrize(
    ("size", "victim"),
    [(3, 1), *(pytest.param(*each, marks=pytest.mark.deterministic) for each in ((3, 2), (3, 3), (4, 1), (4, 2), (4, 3), (4, 4)))],
)
def test_a_switch_survives_the_death_of_each_node_in_each_phase(mode: str, phase: str, size: int, victim: int) -> None:
    cluster = SimulatedCluster(size)
    if mode == "on":
        cluster.set_sharding("off")
    cluster.fill()
    cluster.run(0.1)
    before = cluster.state.layout
    cluster.client(1).send("HYPERCACHE.STORE", "SET", "default", "SHARDING", mode)
    cluster.wait(lambda: cluster.state.plan if phase == "plan" else cluster.state.layout != before, step=0.001)
    cluster.kill(victim)
    cluster.wait(lambda: not cluster.state.members[victim].is_alive, step=0.1)
    assert cluster.is_filled(cluster.running()[0])
    cluster.start(victim)
    cluster.wait(lambda: cluster.state.layout != before and len(in_sync(cluster.state)) == size, step=0.1)
    cluster.run(0.3)
    assert len(cluster.serving()) == (1 if mode == "off" else size)
    assert cluster.is_filled(victim)


@pytest.mark.medium
def test_an_abandoned_switch_changes_nothing() -> None:
    cluster = SimulatedCluster(4)
    cluster.fill()
    primaries = cluster.node(1).sharding.ring.view.primaries
    cluster.world.log.lagging.update((2, 3, 4))
    cluster.client(1).send("HYPERCACHE.STORE", "SET", "default", "SHARDING", "off")
    cluster.wait(lambda: cluster.state.plan)
    cluster.set_sharding("on")
    cluster.world.log.lagging.clear()
    cluster.run(1.0)
    assert cluster.state.plan is None
    assert all(cluster.node(number).sharding.ring.view.of("default").primaries == primaries for number in cluster.running())
    assert cluster.is_filled(2)


def test_the_new_primary_serves_no_slot_while_any_waits_for_its_handover() -> None:
    cluster = SimulatedCluster(3)
    primary = cluster.primary()
    slow = next(number for number in (2, 3) if number != primary)
    cluster.client(1).send("HYPERCACHE.STORE", "SET", "default", "SHARDING", "off")
    cluster.wait(lambda: cluster.node(slow).control.state.plan, step=0.001)
    cluster.world.log.lagging.add(slow)
    cluster.wait(lambda: cluster.node(primary).sharding.ring.view.of("default").unsharded)
    cluster.run(0.5)
    assert cluster.serving() == [slow]
    assert primary in cluster.serving("db1")
    cluster.world.log.lagging.clear()
    cluster.wait(lambda: cluster.serving() == [primary], 1.0)


@pytest.mark.medium
def test_a_restarted_node_that_has_forgotten_the_switch_does_not_refuse_a_cross_slot_command() -> None:
    cluster = SimulatedCluster(3, "cluster.sharding=on")
    sharded_at = cluster.world.log.last
    cluster.set_sharding("off")
    host = cluster.world.hosts[next(number for number in (2, 3) if number != cluster.primary())]
    host.die()
    host.applied = sharded_at
    cluster.world.log.lagging.add(host.number)
    host.start()
    client = cluster.client(host.number)
    client.send("MSETNX", "a", 1, "b", 2)
    cluster.run(1.0)
    cluster.world.log.lagging.clear()
    cluster.wait(lambda: client.replies)
    assert client.replies == [1]


# Partitions


@pytest.mark.medium
def test_an_unsharded_store_is_never_served_on_both_sides_of_a_partition() -> None:
    cluster = SimulatedCluster(3, "cluster.sharding=off")
    old = cluster.primary()
    others = [number for number in (1, 2, 3) if number != old]
    cluster.partition([old], others)
    for _ in range(120):
        cluster.run(0.05)
        assert len(cluster.serving()) <= 1
    assert cluster.serving() == [cluster.primary()] != [old]
    assert cluster.ask(others[0], "SET", "k", "majority") == b"OK"
    cluster.heal()
    cluster.wait(lambda: old in cluster.serving())
    assert cluster.ask(old, "GET", "k") == b"majority"


def test_the_primary_stops_before_the_majority_could_replace_it() -> None:
    cluster = SimulatedCluster(3, "cluster.sharding=off")
    old = cluster.primary()
    cluster.partition([old], [number for number in (1, 2, 3) if number != old])
    cluster.wait(lambda: cluster.node(old).keyspace.before_advance() or cluster.serving() == [], 1.09)
    assert not any(cluster.node(number).control.status()["members"][old - 1]["suspected_by"] for number in (1, 2, 3))
    cluster.heal()
    cluster.wait(lambda: cluster.serving() == [old])


def test_a_stalled_primary_without_a_leader_does_not_resume_an_unsharded_store() -> None:
    cluster = SimulatedCluster(3, "cluster.sharding=off")
    old = cluster.primary()
    cluster.pause(old)
    cluster.wait(lambda: cluster.primary() != old, step=0.1)
    cluster.partition([old], [number for number in (1, 2, 3) if number != old])
    cluster.resume(old)
    for _ in range(int(20 * (STALL_CONFIRM_SECONDS + 1))):
        cluster.run(0.05)
        assert old not in cluster.serving()

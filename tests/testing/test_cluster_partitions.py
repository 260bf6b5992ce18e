"""Simulated nodes that freeze or lose one link: every slot keeps exactly one primary."""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.limits import STALL_CONFIRM_SECONDS, TUNNEL_WINDOW_BYTES
from hypercache.slots import slot_of
from hypercache.testing.cluster.world import World

if TYPE_CHECKING:
    from hypercache.testing.cluster.node import SimulatedNode

JOBS = [b"job%d" % number for number in range(20)]
STEP_SECONDS = 0.01


class Cluster:
    """Simulated nodes with the ids 1 to ``size``; node 1 leads."""

    def __init__(self, size: int, *settings: str) -> None:
        self.world = World(1, [128] * size, [0.0] * size, ("resp.databases=1", *settings))
        self.world.start()
        self.run(3.0)

    def node(self, number: int) -> SimulatedNode:
        node = self.world.hosts[number].node
        assert node is not None
        return node

    def run(self, seconds: float) -> None:
        self.world.clock.advance(seconds)

    def send(self, number: int, *command: bytes) -> list[Any]:
        """Send a command; return the list that receives its reply."""
        replies: list[Any] = []
        self.world.hosts[number].call_soon(self.node(number).client(replies.append).ask, *command)
        return replies

    def reply(self, replies: list[Any]) -> Any:
        for _ in range(1000):
            if replies:
                return replies[0]
            self.run(STEP_SECONDS)
        raise AssertionError("no reply within 10 s")

    def ask(self, number: int, *command: bytes) -> Any:
        return self.reply(self.send(number, *command))

    def key_of(self, number: int) -> bytes:
        """Return a key whose primary is the given node."""
        primaries = self.node(1).sharding.ring.view.primaries
        return next(key for each in count() if primaries[slot_of(key := b"key%d" % each)] == number)

    def owned_slots(self) -> list[int]:
        """Return the number of slots that each node believes it owns."""
        return [sum(self.node(number).sharding.ring.view.owned) for number in self.world.hosts]

    def cut(self, one: int, other: int, *, one_way: bool = False) -> None:
        self.world.wires.separate([one], [other], one_way=one_way)


# A frozen node


@pytest.mark.parametrize("seconds", [4.0, 10.0], ids=["links stay", "links are cut"])
@pytest.mark.parametrize(
    ("size", "frozen", "on_partition"), [(3, 3, "serve"), (3, 3, "refuse"), (3, 1, "serve"), (3, 1, "refuse"), (2, 2, "serve")]
)
def test_a_frozen_node_overwrites_no_write_of_its_successor(size: int, frozen: int, on_partition: str, seconds: float) -> None:
    cluster = Cluster(size, f"cluster.on_partition={on_partition}")
    key, other = cluster.key_of(frozen), frozen % size + 1
    assert cluster.ask(frozen, b"RPUSH", key, b"first") == 1
    cluster.run(0.1)
    cluster.world.hosts[frozen].sleep()
    late = cluster.send(frozen, b"RPUSH", key, b"late")
    cluster.run(seconds)
    assert cluster.ask(other, b"RPUSH", key, *JOBS) == 1 + len(JOBS)
    cluster.world.hosts[frozen].wake()
    assert cluster.reply(late) == 2 + len(JOBS)
    cluster.run(3.0)
    for number in cluster.world.hosts:
        assert cluster.ask(number, b"LRANGE", key, b"0", b"-1") == [b"first", *JOBS, b"late"]


def test_many_commands_that_keep_heartbeats_from_being_sent_count_as_one_stall() -> None:
    cluster = Cluster(3)
    key, busy = cluster.key_of(3), cluster.node(3)
    cluster.world.hosts[3].sleep()
    late = cluster.send(3, b"RPUSH", key, b"late")
    for number, job in enumerate(JOBS):
        # Each command advances the keyspace's time, but no timer runs between them.
        cluster.run(0.5)
        busy.keyspace.advance(busy.now_ms())
        if number >= 10:
            assert cluster.ask(1, b"RPUSH", key, job) == number - 9
    cluster.world.hosts[3].wake()
    assert cluster.reply(late) == 11


def test_a_frozen_node_returns_no_stale_value() -> None:
    cluster = Cluster(3)
    key = cluster.key_of(3)
    cluster.ask(3, b"SET", key, b"old")
    cluster.world.hosts[3].sleep()
    read = cluster.send(3, b"GET", key)
    cluster.run(10.0)
    assert cluster.ask(1, b"SET", key, b"new") == b"OK"
    cluster.world.hosts[3].wake()
    assert cluster.reply(read) == b"new"


@pytest.mark.parametrize(("seconds", "stalls"), [(0.5, 0), (1.2, 1)])
def test_a_short_stall_costs_no_error_and_at_most_a_few_round_trips(seconds: float, stalls: int) -> None:
    cluster = Cluster(3)
    key = cluster.key_of(3)
    cluster.world.hosts[3].sleep()
    write = cluster.send(3, b"SET", key, b"v")
    cluster.run(seconds)
    cluster.world.hosts[3].wake()
    cluster.run(0.1)
    assert write == [b"OK"]
    assert cluster.node(3).routing.fence.stalls == stalls


def test_a_stalled_follower_does_not_wait_for_another_follower_that_is_busy() -> None:
    cluster = Cluster(3)
    table = cluster.node(1).sharding.ring.view.table
    key = next(key for each in count() if table.lists[slot_of(key := b"key%d" % each)][:2] == (3, 2))
    cluster.world.hosts[3].sleep()
    write = cluster.send(3, b"SET", key, b"v")
    cluster.run(1.2)
    cluster.world.hosts[2].sleep()
    cluster.world.hosts[3].wake()
    cluster.run(0.1)
    assert write == [b"OK"]


@pytest.mark.parametrize(("on_partition", "serves"), [("serve", True), ("refuse", False)])
def test_a_stalled_node_without_a_leader_follows_on_partition(on_partition: str, serves: bool) -> None:
    cluster = Cluster(3, f"cluster.on_partition={on_partition}")
    key = cluster.key_of(3)
    cluster.world.hosts[3].sleep()
    write = cluster.send(3, b"SET", key, b"v")
    cluster.world.hosts[1].die()
    cluster.world.hosts[2].die()
    cluster.run(2.0)
    cluster.world.hosts[3].wake()
    cluster.run(STALL_CONFIRM_SECONDS - 0.5)
    assert write != [b"OK"]
    assert (cluster.reply(write) == b"OK") is serves


def test_a_frozen_node_forwards_nothing_into_links_that_its_peers_have_closed() -> None:
    cluster = Cluster(3)
    key = cluster.key_of(1)
    cluster.world.hosts[3].sleep()
    write = cluster.send(3, b"INCR", key)
    cluster.run(10.0)
    cluster.world.hosts[3].wake()
    assert cluster.reply(write) == 1


def test_a_single_node_serves_at_once_after_a_stall() -> None:
    cluster = Cluster(1)
    cluster.world.hosts[1].sleep()
    write = cluster.send(1, b"SET", b"k", b"v")
    cluster.run(10.0)
    cluster.world.hosts[1].wake()
    cluster.run(0.0)
    assert write == [b"OK"]


def test_refusing_node_catches_up_before_serving_after_a_partition() -> None:
    cluster = Cluster(3, "cluster.on_partition=refuse")
    key = cluster.key_of(3)
    cluster.world.wires.separate([3], [1, 2], one_way=False)
    cluster.run(10.0)
    assert cluster.ask(1, b"RPUSH", key, *JOBS) == len(JOBS)
    cluster.world.log.lagging.add(3)
    cluster.world.wires.heal()
    cluster.run(0.3)
    late = cluster.send(3, b"RPUSH", key, b"late")
    cluster.run(0.5)
    cluster.world.log.lagging.clear()
    assert cluster.reply(late) == 1 + len(JOBS)


# One dead link


@pytest.mark.parametrize("ends", [(2, 3), (1, 3)], ids=["two followers", "leader and follower"])
def test_one_dead_link_creates_no_second_primary(ends: tuple[int, int]) -> None:
    cluster = Cluster(3, "cluster.relay=false")
    before = cluster.owned_slots()
    cluster.cut(*ends)
    for _ in range(40):
        cluster.run(0.25)
        assert cluster.owned_slots() == before


def test_a_node_that_is_cut_off_from_the_majority_still_serves_all_keys() -> None:
    cluster = Cluster(3)
    key = cluster.key_of(1)
    cluster.world.wires.separate([3], [1, 2], one_way=False)
    cluster.run(4.0)
    assert cluster.ask(3, b"SET", key, b"v") == b"OK"


@pytest.mark.parametrize("dead", [1, 3], ids=["leader", "follower"])
def test_the_slots_of_a_dead_node_fail_over_before_a_command_times_out(dead: int) -> None:
    cluster = Cluster(3)
    key = cluster.key_of(dead)
    cluster.world.hosts[dead].die()
    cluster.run(0.1)
    assert cluster.ask(2, b"SET", key, b"v") == b"OK"


@pytest.mark.parametrize("how", ["both ways", "one way", "reset"])
@pytest.mark.parametrize("ends", [(2, 3), (1, 3)], ids=["two followers", "leader and follower"])
def test_a_third_node_relays_a_dead_link_until_it_works_again(ends: tuple[int, int], how: str) -> None:
    cluster = Cluster(3)
    (relay,) = {1, 2, 3} - set(ends)
    keys = [cluster.key_of(number) for number in (1, 2, 3)]
    cluster.cut(*ends, one_way=how == "one way")
    if how == "reset":
        cluster.world.wires.reset(*ends)
    cluster.run(3.5)
    for expected, number in enumerate((1, 2, 3), 1):
        assert [cluster.ask(number, b"INCR", key) for key in keys] == [expected] * 3
        assert cluster.node(number).cluster_port.dead_links() == [(*ends, relay)]
    link = cluster.node(ends[0]).cluster_port.link_to(ends[1])
    cluster.run(8.0)
    assert cluster.node(ends[0]).cluster_port.link_to(ends[1]) is link
    assert cluster.ask(ends[0], b"WAIT", b"2", b"1000") == 2

    cluster.world.wires.heal()
    for expected in range(4, 44):
        assert cluster.ask(ends[0], b"INCR", keys[ends[1] - 1]) == expected
        cluster.run(0.25)
    assert [cluster.node(number).cluster_port.dead_links() for number in (1, 2, 3)] == [[], [], []]


def test_a_relayed_link_carries_values_longer_than_its_window_in_small_frames() -> None:
    cluster = Cluster(3, "cluster.max_frame=16384")
    key, value = cluster.key_of(3), bytes(range(256)) * (3 * TUNNEL_WINDOW_BYTES // 256)
    cluster.cut(2, 3)
    cluster.run(3.5)
    assert cluster.ask(2, b"SET", key, value) == b"OK"
    assert cluster.ask(2, b"GET", key) == value


def test_another_node_takes_over_from_a_relay_that_dies() -> None:
    cluster = Cluster(5)
    key = cluster.key_of(5)
    cluster.cut(4, 5)
    cluster.run(3.5)
    ((_, _, relay),) = cluster.node(4).cluster_port.dead_links()
    cluster.world.hosts[relay].die()
    cluster.run(3.5)
    ((_, _, successor),) = cluster.node(4).cluster_port.dead_links()
    assert successor != relay
    assert cluster.ask(4, b"SET", key, b"v") == b"OK"


def test_a_node_that_returns_is_linked_directly() -> None:
    cluster = Cluster(3)
    host = cluster.world.hosts[3]
    for stop, start in ((host.sleep, host.wake), (host.die, host.start)):
        stop()
        cluster.run(4.0)
        start()
        for _ in range(30):
            cluster.run(0.1)
            assert [cluster.node(number).cluster_port.dead_links() for number in (1, 2, 3)] == [[], [], []]

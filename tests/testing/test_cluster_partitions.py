"""Simulated nodes that freeze or lose one link: every slot keeps exactly one primary."""

from itertools import count

import pytest

from hypercache.cluster._limits import STALL_CONFIRM_SECONDS, TUNNEL_WINDOW_BYTES
from hypercache.slots import slot_of
from tests.harness.simulated import SimulatedCluster

JOBS = [b"job%d" % number for number in range(20)]


def settled(size: int, *settings: str) -> SimulatedCluster:
    """Return a cluster three seconds after its start."""
    cluster = SimulatedCluster(size, "resp.databases=1", *settings)
    cluster.run(2.0)
    return cluster


def owned_slots(cluster: SimulatedCluster) -> list[int]:
    """Return the number of slots that each node believes it owns."""
    return [sum(cluster.node(number).sharding.ring.view.owned) for number in cluster.world.hosts]


# A frozen node


@pytest.mark.medium
@pytest.mark.parametrize("seconds", [4.0, 10.0], ids=["links stay", "links are cut"])
@pytest.mark.parametrize("frozen", [1, 3])
def test_a_frozen_node_overwrites_no_write_of_its_successor(frozen: int, seconds: float) -> None:
    cluster = settled(3)
    key, other = cluster.key_of(frozen), frozen % 3 + 1
    assert cluster.ask(frozen, b"RPUSH", key, b"first") == 1
    cluster.run(0.1)
    cluster.pause(frozen)
    late = cluster.send(frozen, b"RPUSH", key, b"late")
    cluster.run(seconds)
    assert cluster.ask(other, b"RPUSH", key, *JOBS) == 1 + len(JOBS)
    cluster.resume(frozen)
    assert cluster.wait_reply(late) == 2 + len(JOBS)
    cluster.run(3.0)
    for number in cluster.world.hosts:
        assert cluster.ask(number, b"LRANGE", key, b"0", b"-1") == [b"first", *JOBS, b"late"]


@pytest.mark.medium
def test_many_commands_that_keep_heartbeats_from_being_sent_count_as_one_stall() -> None:
    cluster = settled(3)
    key, busy = cluster.key_of(3), cluster.node(3)
    cluster.pause(3)
    late = cluster.send(3, b"RPUSH", key, b"late")
    for number, job in enumerate(JOBS):
        # Each command advances the keyspace's time, but no timer runs between them.
        cluster.run(0.5)
        busy.keyspace.advance(busy.now_ms())
        if number >= 10:
            assert cluster.ask(1, b"RPUSH", key, job) == number - 9
    cluster.resume(3)
    assert cluster.wait_reply(late) == 11


@pytest.mark.medium
def test_a_frozen_node_returns_no_stale_value() -> None:
    cluster = settled(3)
    key = cluster.key_of(3)
    cluster.ask(3, b"SET", key, b"old")
    cluster.pause(3)
    read = cluster.send(3, b"GET", key)
    cluster.run(10.0)
    assert cluster.ask(1, b"SET", key, b"new") == b"OK"
    cluster.resume(3)
    assert cluster.wait_reply(read) == b"new"


@pytest.mark.parametrize(("seconds", "stalls"), [(0.5, 0), (1.2, 1)])
def test_a_short_stall_costs_no_error_and_at_most_a_few_round_trips(seconds: float, stalls: int) -> None:
    cluster = settled(3)
    key = cluster.key_of(3)
    cluster.pause(3)
    write = cluster.send(3, b"SET", key, b"v")
    cluster.run(seconds)
    cluster.resume(3)
    cluster.run(0.1)
    assert write == [b"OK"]
    assert cluster.node(3).routing.view_monitor.stalls == stalls


def test_a_stalled_follower_runs_commands_although_another_follower_is_busy() -> None:
    cluster = settled(3)
    table = cluster.node(1).sharding.ring.view.table
    key = next(key for each in count() if table.lists[slot_of(key := b"key%d" % each)][:2] == (3, 2))
    cluster.pause(3)
    write = cluster.send(3, b"SET", key, b"v")
    cluster.run(1.2)
    cluster.pause(2)
    cluster.resume(3)
    cluster.run(0.1)
    assert (cluster.node(3).keyspace.stores["default"].peek(key), write) == (b"v", [])
    # The reply needs the replica's ack.
    cluster.resume(2)
    cluster.run(0.1)
    assert write == [b"OK"]


@pytest.mark.medium
def test_a_stalled_node_without_a_leader_refuses() -> None:
    cluster = settled(3)
    key = cluster.key_of(3)
    cluster.pause(3)
    write = cluster.send(3, b"SET", key, b"v")
    cluster.kill(1)
    cluster.kill(2)
    cluster.run(2.0)
    cluster.resume(3)
    cluster.run(STALL_CONFIRM_SECONDS - 0.5)
    assert write != [b"OK"]
    assert isinstance(cluster.wait_reply(write), Exception)


@pytest.mark.medium
def test_a_frozen_node_forwards_nothing_into_links_that_its_peers_have_closed() -> None:
    cluster = settled(3)
    key = cluster.key_of(1)
    cluster.pause(3)
    write = cluster.send(3, b"INCR", key)
    cluster.run(10.0)
    cluster.resume(3)
    assert cluster.wait_reply(write) == 1


def test_a_single_node_serves_at_once_after_a_stall() -> None:
    cluster = settled(1)
    cluster.pause(1)
    write = cluster.send(1, b"SET", b"k", b"v")
    cluster.run(10.0)
    cluster.resume(1)
    cluster.run(0.0)
    assert write == [b"OK"]


@pytest.mark.medium
def test_refusing_node_catches_up_before_serving_after_a_partition() -> None:
    cluster = settled(3)
    key = cluster.key_of(3)
    cluster.partition([3], [1, 2])
    cluster.run(10.0)
    assert cluster.ask(1, b"RPUSH", key, *JOBS) == len(JOBS)
    cluster.world.log.lagging.add(3)
    cluster.heal()
    cluster.wait(lambda: not cluster.node(3).sharding.ring.suspects)
    late = cluster.send(3, b"RPUSH", key, b"late")
    cluster.run(0.5)
    cluster.world.log.lagging.clear()
    assert cluster.wait_reply(late) == 1 + len(JOBS)


# One dead link


@pytest.mark.medium
@pytest.mark.parametrize("ends", [(2, 3), (1, 3)], ids=["two followers", "leader and follower"])
def test_one_dead_link_creates_no_second_primary(ends: tuple[int, int]) -> None:
    cluster = settled(3, "cluster.relay=false")
    before = owned_slots(cluster)
    cluster.partition(ends[:1], ends[1:])
    for _ in range(40):
        cluster.run(0.25)
        assert owned_slots(cluster) == before


@pytest.mark.medium
def test_a_split_command_gets_an_error_after_hundreds_of_retries() -> None:
    cluster = settled(3, "cluster.relay=false", "cluster.forward_timeout=8")
    primaries = cluster.node(2).sharding.ring.view.primaries
    keys = [key for each in range(20) if primaries[slot_of(key := b"key%d" % each)] == 3]
    cluster.partition([2], [3])
    cluster.world.wires.reset(2, 3)
    cluster.run(0.1)
    replies = cluster.send(2, b"MGET", *keys, cluster.key_of(1))
    cluster.wait(lambda: replies)
    assert str(replies[0]).startswith("CLUSTERDOWN")


@pytest.mark.medium
@pytest.mark.parametrize("dead", [1, 3], ids=["leader", "follower"])
def test_the_slots_of_a_dead_node_fail_over_before_a_command_times_out(dead: int) -> None:
    cluster = settled(3)
    key = cluster.key_of(dead)
    cluster.kill(dead)
    cluster.run(0.1)
    assert cluster.ask(2, b"SET", key, b"v") == b"OK"


@pytest.mark.medium
@pytest.mark.parametrize("how", ["both ways", "one way", "reset"])
@pytest.mark.parametrize("ends", [(2, 3), (1, 3)], ids=["two followers", "leader and follower"])
def test_a_third_node_relays_a_dead_link_until_it_works_again(ends: tuple[int, int], how: str) -> None:
    cluster = settled(3)
    (relay,) = {1, 2, 3} - set(ends)
    keys = [cluster.key_of(number) for number in (1, 2, 3)]
    cluster.partition(ends[:1], ends[1:], one_way=how == "one way")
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

    cluster.heal()
    for expected in range(4, 44):
        assert cluster.ask(ends[0], b"INCR", keys[ends[1] - 1]) == expected
        cluster.run(0.25)
    assert [cluster.node(number).cluster_port.dead_links() for number in (1, 2, 3)] == [[], [], []]


@pytest.mark.medium
def test_a_relayed_link_carries_values_longer_than_its_window_in_small_frames() -> None:
    cluster = settled(3, "cluster.max_frame=16384")
    key, value = cluster.key_of(3), bytes(range(256)) * (3 * TUNNEL_WINDOW_BYTES // 256)
    cluster.partition([2], [3])
    cluster.run(3.5)
    assert cluster.ask(2, b"SET", key, value) == b"OK"
    assert cluster.ask(2, b"GET", key) == value


@pytest.mark.medium
def test_another_node_takes_over_from_a_relay_that_dies() -> None:
    cluster = settled(5)
    key = cluster.key_of(5)
    cluster.partition([4], [5])
    cluster.run(3.5)
    ((_, _, relay),) = cluster.node(4).cluster_port.dead_links()
    cluster.kill(relay)
    cluster.run(3.5)
    ((_, _, successor),) = cluster.node(4).cluster_port.dead_links()
    assert successor != relay
    assert cluster.ask(4, b"SET", key, b"v") == b"OK"


@pytest.mark.medium
def test_a_node_that_returns_is_linked_directly() -> None:
    cluster = settled(3)
    host = cluster.world.hosts[3]
    for stop, start in ((host.sleep, host.wake), (host.die, host.start)):
        stop()
        cluster.run(4.0)
        start()
        for _ in range(30):
            cluster.run(0.1)
            assert [cluster.node(number).cluster_port.dead_links() for number in (1, 2, 3)] == [[], [], []]

"""Only the side of the majority serves, and no cluster size or kind of store is exempt (consistency.md, rules 6 and 21)."""

from itertools import count

import pytest

from hypercache.resp.execution.failover import NO_PRIMARY
from hypercache.slots import slot_of
from tests.harness.simulated import SimulatedCluster

pytestmark = [pytest.mark.medium, pytest.mark.few_slots]
STORES = {
    "sharded": ("SHARDING", "on"),
    "unsharded": ("SHARDING", "off"),
    "resolved": ("CONFLICT", "version-vector", "SHARDING", "on"),
}
COMMANDS = [("GET",), ("SET", "minority"), ("DEL",), ("BLPOP", 0)]


def started(size, *settings, level=""):
    cluster = SimulatedCluster(size, "resp.databases=1", "cluster.sharding=on", *settings, level=level)
    for name, options in STORES.items():
        assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", name, *options) == b"OK"
    cluster.run(2.0)
    return cluster


def cut_off(cluster, *minority):
    cluster.partition(minority, [each for each in cluster.world.hosts if each not in minority])
    cluster.wait(lambda: all(cluster.node(each).sharding.ring.suspects for each in minority))


def assert_refuses(cluster, number, key):
    for store in STORES:
        for name, *arguments in COMMANDS:
            assert NO_PRIMARY in str(cluster.client(number, store).ask(name, key, *arguments)), (store, name)
        for command in [("EVAL", "return redis.call('INCR', KEYS[1])", 1, key), ("FLUSHDB",), ("FLUSHALL",), ("DBSIZE",)]:
            assert isinstance(cluster.client(number, store).ask(*command), Exception), (store, command)
    assert b"cluster_state:fail" in cluster.client(number, clustered=True).ask("CLUSTER", "INFO")
    assert not cluster.is_ready(number)


def set_everywhere(cluster, number, key, value):
    assert [cluster.client(number, store).ask("SET", key, value) for store in STORES] == [b"OK"] * len(STORES)
    cluster.run(0.1)


def assert_all_have(cluster, key, value):
    cluster.wait_ready(*cluster.running())
    assert {cluster.client(number, store).ask("GET", key) for number in cluster.running() for store in STORES} == {value}


@pytest.mark.parametrize(("size", "minority"), [(3, (1,)), (3, (3,)), (5, (1, 2))])
def test_the_minority_refuses_and_is_not_ready(size, minority):
    # The majority must have half of the holders of each slot.
    cluster = started(size, f"replication.replicas={size}")
    key = cluster.key_of(minority[0])
    cut_off(cluster, *minority)
    for number in minority:
        assert_refuses(cluster, number, key)
    cluster.run(4.0)
    set_everywhere(cluster, size - 1, key, "majority")
    cluster.heal()
    assert_all_have(cluster, key, b"majority")


@pytest.mark.parametrize("fault", ["kill", "freeze", "partition"])
@pytest.mark.parametrize("victim", [1, 2])
def test_two_nodes_need_each_other(fault, victim):
    cluster, other = started(2), 3 - victim
    key = cluster.key_of(other)
    set_everywhere(cluster, other, key, "before")
    {"kill": cluster.kill, "freeze": cluster.pause, "partition": lambda number: cut_off(cluster, number)}[fault](victim)
    cluster.run(5.0)
    for number in (1, 2) if fault == "partition" else (other,):
        assert_refuses(cluster, number, key)
    {"kill": cluster.start, "freeze": cluster.resume, "partition": lambda _: cluster.heal()}[fault](victim)
    assert_all_have(cluster, key, b"before")


def test_a_node_that_restarts_in_a_partition_refuses():
    cluster = started(3)
    key = cluster.key_of(3)
    cut_off(cluster, 3)
    cluster.kill(3, durable=True)
    cluster.start(3)
    cluster.run(8.0)
    assert NO_PRIMARY in str(cluster.ask(3, "SET", key, 1))
    assert not cluster.is_ready(3)


def test_a_sharded_primary_stops_before_it_is_marked_down():
    cluster = started(3)
    key = cluster.key_of(3)
    cluster.partition([3], [1, 2])
    cluster.wait(lambda: not cluster.state.members[3].is_alive, step=0.001)
    assert isinstance(cluster.ask(3, "SET", key, 1), Exception)


@pytest.mark.parametrize("leader", ["deposed", "killed"])
def test_an_election_fails_no_command(leader):
    cluster = started(3)
    cluster.world.log.election_seconds = 4.0, 4.1
    key = cluster.key_of(2)
    if leader == "killed":
        cluster.kill(1)
    else:
        cluster.world.log.depose()
    cluster.wait(lambda: not cluster.node(2).control.leader)
    cluster.run(2.0)
    assert (cluster.ask(2, "INCR", key), cluster.ask(3, "INCR", key)) == (1, 2)
    # Only a leader can take a dead replica out of sync.
    assert bool(cluster.node(2).control.leader) == (leader == "killed")


@pytest.mark.parametrize("store", ["sharded", "unsharded"])
def test_a_node_that_is_cut_off_ends_its_waits_replica_reads_and_tracked_reads(store):
    cluster = started(3)
    key = cluster.key_of(3)
    number = cluster.node(3).sharding.ring.view.of(store).primaries[slot_of(key)]
    tracking, replica = cluster.client(number, store), cluster.client(number % 3 + 1, store)
    tracking.ask("HELLO", 3)
    assert [tracking.ask("CLIENT", "TRACKING", "ON"), tracking.ask("GET", key)] == [b"OK", None]
    assert [replica.ask("READONLY"), replica.ask("GET", key)] == [b"OK", None]
    blocked = cluster.client(number, store).send("BLPOP", key, 0)
    cluster.run(0.1)
    cut_off(cluster, number)
    cut_off(cluster, number % 3 + 1)
    assert NO_PRIMARY in str(cluster.wait_reply(blocked))
    assert NO_PRIMARY in str(replica.ask("GET", key))
    assert tracking.replies[0] == [b"invalidate", [key]]


def test_a_write_that_a_failover_has_lost_does_not_return_from_the_disk_of_a_replica():
    cluster = started(5, level="async")
    holders = cluster.node(1).sharding.ring.view.holders
    key = next(key for each in count() if holders(slot_of(key := b"key%d" % each), 3)[:2] == (1, 2))
    cluster.renew_leases()
    cluster.partition([1, 2], [3, 4, 5])
    assert cluster.ask(1, "SET", key, "lost") == b"OK"
    cluster.run(8.0)
    assert cluster.node(2).keyspace.stores["default"].record(key)
    # Only the replica keeps the key.
    cluster.kill(1)
    cluster.kill(2, durable=True)
    cluster.start(2)
    cluster.heal()
    cluster.run(5.0)
    cluster.start(1)
    cluster.run(10.0)
    assert [cluster.node(each).keyspace.stores["default"].record(key) for each in holders(slot_of(key), 3)] == [None] * 3

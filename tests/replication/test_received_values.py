"""A node decodes a large value from another node in steps."""

import pytest

from hypercache.store import replica
from hypercache.values._decoded_ahead import DecodedAhead
from tests.harness.regions import LISTEN, regions
from tests.harness.simulated import SimulatedCluster
from tests.remote.pairs import ask, catch_up, remote

pytestmark = pytest.mark.medium

ITEMS = [(b"%d" % number).rjust(1000) for number in range(700)]


@pytest.fixture
def slow_work(monkeypatch):
    """List the sizes of the large values that are decoded in one step."""
    found, split_tags = [], replica.split_tags

    def split(data):
        found.extend([len(data)] * (len(data) > 500_000))
        return split_tags(data)

    monkeypatch.setattr(replica, "split_tags", split)
    return found


def at_a_step(monkeypatch, number, action):
    steps = DecodedAhead.steps

    def interrupted(self, core):
        for index, size in enumerate(steps(self, core), 1):
            if index == number and action:
                action.pop()()
            yield size

    monkeypatch.setattr(DecodedAhead, "steps", interrupted)


def copies(cluster, store="default"):
    records = [cluster.node(each).keyspace.stores[store].record(b"k") for each in cluster.running()]
    return [each and (each.value, each.deadline) for each in records]


def wait_until_equal(cluster):
    cluster.run(0.1)
    cluster.wait(lambda: len(set(copies(cluster))) == 1, step=0.1)
    return copies(cluster)[0]


@pytest.mark.parametrize("is_written", [False, True])
def test_replicas_decode_a_large_value_in_steps(slow_work, monkeypatch, is_written):
    cluster = SimulatedCluster(3, "cluster.sharding=off")
    primary = cluster.primary()
    client = cluster.client(primary)
    at_a_step(monkeypatch, 2, [lambda: client.send("RPUSH", "k", "late")] * is_written)
    client.send_all(("RPUSH", "k", *ITEMS), ("EXPIRE", "k", 1000))
    assert wait_until_equal(cluster)[1]
    assert (cluster.ask(primary, "LLEN", "k"), slow_work) == (len(ITEMS) + is_written, [])


def test_a_unit_does_not_wait_for_batched_acks_of_its_fragmented_parts():
    cluster = SimulatedCluster(2, "cluster.sharding=off")
    client = cluster.client(cluster.primary())
    client.ask("RPUSH", "k", *ITEMS[:300])
    cluster.run(1.0)
    client.send_all(*[("COPY", "k", number) for number in range(20)])
    cluster.wait(lambda: cluster.counts() == [21, 21], 0.2, 0.001)


def test_a_restarted_member_decodes_a_large_value_in_steps(slow_work):
    cluster = SimulatedCluster(3, "cluster.sharding=off")
    other = cluster.primary() % 3 + 1
    cluster.ask(other, "HSET", "k", *ITEMS)
    cluster.kill(other)
    cluster.start(other)
    cluster.wait(lambda: cluster.counts() == [1, 1, 1])
    assert (bool(wait_until_equal(cluster)), slow_work) == (True, [])


def test_a_transaction_stays_whole_while_its_value_is_decoded(monkeypatch):
    cluster, seen = SimulatedCluster(2, "cluster.sharding=off"), []
    primary = cluster.primary()
    at_a_step(monkeypatch, 3, [lambda: seen.append(sorted(cluster.counts()))])
    cluster.client(primary).send_all(("MULTI",), ("SET", "a", 1), ("RPUSH", "k", *ITEMS), ("SET", "b", 1), ("EXEC",))
    cluster.wait(lambda: cluster.counts() == [3, 3])
    assert seen == [[0, 3]]


def test_a_value_whose_link_is_lost_during_its_steps_is_sent_again(slow_work, monkeypatch):
    cluster = SimulatedCluster(3, "cluster.sharding=off")
    primary, ports = cluster.primary(), [cluster.node(each).parts.cluster.port.peers for each in (1, 2, 3)]
    action = [lambda: [link.cut("test") for each in ports for link in list(each.links)]]
    at_a_step(monkeypatch, 2, action)
    cluster.ask(primary, "SADD", "k", *ITEMS)
    assert wait_until_equal(cluster)
    assert (action, slow_work, [each.parts.held for each in ports]) == ([], [], [0, 0, 0])


def test_a_standby_decodes_a_large_value_in_steps(slow_work):
    source, standby = regions(1, 1, settings=(LISTEN,))
    ask(source, "RPUSH", "k", *ITEMS)
    assert remote(source, "ADD", "dr", *standby.addresses) == b"OK"
    catch_up(source)
    assert (copies(standby), slow_work) == (copies(source), [])


def exhaust_memory_at_a_step(monkeypatch, node):
    """Return a list that holds True from the second step of a decoding on, until the caller clears it."""
    is_exhausted = []
    monkeypatch.setattr(node.parts.cluster.port.peers.memory, "fits", lambda size: not is_exhausted)
    at_a_step(monkeypatch, 2, [lambda: is_exhausted.append(True)])
    return is_exhausted


def test_a_value_that_exhausts_the_memory_during_its_steps_is_sent_again(slow_work, monkeypatch):
    cluster = SimulatedCluster(2, "cluster.sharding=off")
    primary = cluster.primary()
    is_exhausted = exhaust_memory_at_a_step(monkeypatch, cluster.node(3 - primary))
    cluster.client(primary).send("SADD", "k", *ITEMS)
    cluster.run(0.5)
    assert sorted(cluster.counts()) == [0, 1]
    is_exhausted.clear()
    assert (bool(wait_until_equal(cluster)), slow_work) == (True, [])


def test_a_value_that_exhausts_the_memory_of_a_standby_is_sent_again(slow_work, monkeypatch):
    source, standby = regions(1, 1, settings=(LISTEN,))
    assert remote(source, "ADD", "dr", *standby.addresses) == b"OK"
    catch_up(source)
    is_exhausted = exhaust_memory_at_a_step(monkeypatch, standby.node(standby.running()[0]))
    ask(source, "RPUSH", "k", *ITEMS)
    source.run(1.0)
    assert (is_exhausted, copies(standby)) == ([True], [None])
    is_exhausted.clear()
    catch_up(source)
    assert (copies(standby), slow_work) == (copies(source), [])

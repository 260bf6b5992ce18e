"""Clock skew and its correction on simulated nodes: every acknowledged write gets replicated."""

import pytest

from hypercache.slots import slot_of
from tests.harness.simulated import SimulatedCluster

HOUR = 3600.0
KEYS = [b"key:%d" % number for number in range(200)]


class Clocked(SimulatedCluster):
    """Nodes with individual clocks. The initial nodes found the cluster.

    Args:
        ahead: the offset of each node's clock, in seconds.
    """

    def __init__(self, *ahead: float) -> None:
        super().__init__(len(ahead), "resp.databases=1", "replication.repair_interval=3", ahead=ahead)

    def join(self, ahead: float = 0.0) -> None:
        self.world.add(ahead)
        self.run(10.0)

    def primary_of(self, key: bytes) -> int:
        """Return the primary of a key."""
        return int(self.node(1).sharding.ring.view.primaries[slot_of(key)])

    def held(self, number: int) -> dict[bytes, bytes]:
        """Return a node's local keys and values."""
        store = self.node(number).keyspace.stores["default"]
        return {key: store.peek(key) for key in list(store.keys())}


def values(value: bytes) -> list[bytes]:
    return [part for key in KEYS for part in (key, value)]


@pytest.mark.medium
@pytest.mark.parametrize("joins", ["behind", "before"])
def test_writes_under_a_fast_clock_replicate_after_it_is_corrected(joins: str) -> None:
    cluster = Clocked(HOUR)
    first = cluster.world.hosts[1]
    assert cluster.ask_and_run(1, b"MSET", *values(b"v")) == b"OK"
    if joins == "before":
        cluster.join()
        assert cluster.held(2) == {}
    first.ahead = 0.0
    cluster.run(1.0)
    if joins == "behind":
        cluster.join()
    cluster.run(15.0)
    assert cluster.held(2) == dict.fromkeys(KEYS, b"v")
    # New writes replicate at once.
    assert cluster.ask_and_run(1, b"SET", KEYS[0], b"new") == b"OK"
    assert cluster.held(2)[KEYS[0]] == b"new"
    # The first node returns empty, so the keys come from the second.
    first.die(durable=False)
    first.start()
    cluster.run(10.0)
    assert cluster.ask_and_run(2, b"MGET", *KEYS) == [b"new", *[b"v"] * (len(KEYS) - 1)]


@pytest.mark.medium
def test_node_with_a_clock_ahead_of_the_majority_refuses_writes_but_not_reads() -> None:
    cluster = Clocked(0.0, HOUR, 0.0)
    wrong = cluster.world.hosts[2]
    own = [key for key in KEYS if cluster.primary_of(key) == 2]
    refusals = [cluster.ask_and_run(asked, b"SET", own[0], b"v") for asked in (1, 2)]
    assert all(str(refusal).startswith("CLOCKAHEAD the clock of this node is 3600 seconds ahead") for refusal in refusals)
    assert cluster.ask_and_run(2, b"GET", own[0]) is None
    # Writes for other primaries succeed through any node.
    other = next(key for key in KEYS if cluster.primary_of(key) == 1)
    assert cluster.ask_and_run(2, b"SET", other, b"v") == b"OK"
    wrong.ahead = 10.0
    cluster.run(2.0)
    assert cluster.ask_and_run(1, b"SET", own[0], b"v") == b"OK"
    assert [cluster.held(number)[own[0]] for number in (1, 2, 3)] == [b"v"] * 3


@pytest.mark.medium
def test_one_node_whose_clock_is_behind_stops_no_other() -> None:
    cluster = Clocked(0.0, 0.0, -HOUR)
    assert cluster.ask_and_run(1, b"MSET", *values(b"v")) == b"OK"


@pytest.mark.medium
def test_clock_set_back_wrongly_is_not_treated_as_a_correction() -> None:
    cluster = Clocked(0.0, 0.0, 0.0)
    own = next(key for key in KEYS if cluster.primary_of(key) == 2)
    assert cluster.ask_and_run(2, b"SET", own, b"1") == b"OK"
    cluster.world.hosts[2].ahead = -HOUR
    cluster.run(2.0)
    # Its stamps keep increasing, so the replicas accept its writes.
    assert cluster.ask_and_run(2, b"SET", own, b"2") == b"OK"
    assert [cluster.held(number)[own] for number in (1, 2, 3)] == [b"2"] * 3


@pytest.mark.medium
def test_flush_is_refused_while_clocks_are_too_far_apart() -> None:
    cluster = Clocked(0.0, 0.0, 0.0)
    assert cluster.ask_and_run(1, b"MSET", *values(b"v")) == b"OK"
    cluster.world.hosts[2].ahead = HOUR
    cluster.run(2.0)
    assert str(cluster.ask_and_run(1, b"FLUSHALL")).startswith("ERR the clocks of the nodes are 3600 seconds apart")
    assert cluster.ask_and_run(1, b"DBSIZE") == len(KEYS)
    cluster.world.hosts[2].ahead = 0.0
    cluster.run(2.0)
    assert cluster.ask_and_run(1, b"FLUSHALL") == b"OK"
    assert cluster.ask_and_run(1, b"SET", KEYS[0], b"new") == b"OK"
    assert [cluster.held(number) for number in (1, 2, 3)] == [{KEYS[0]: b"new"}] * 3


@pytest.mark.medium
def test_replicas_converge_when_fast_clocks_are_corrected_one_by_one() -> None:
    cluster = Clocked(HOUR, HOUR, HOUR)
    assert cluster.ask_and_run(1, b"MSET", *values(b"1")) == b"OK"
    assert cluster.ask_and_run(1, b"DEL", *KEYS[:20]) == 20
    for number in (3, 1, 2):
        cluster.world.hosts[number].ahead = 0.0
        cluster.run(5.0)
    assert cluster.ask_and_run(1, b"MSET", *values(b"2")[40:120]) == b"OK"
    cluster.run(15.0)
    expected = dict.fromkeys(KEYS[20:60], b"2") | dict.fromkeys(KEYS[60:], b"1")
    assert [cluster.held(number) for number in (1, 2, 3)] == [expected] * 3


@pytest.mark.medium
def test_writes_replicate_when_all_clocks_step_back_to_just_before_a_flush() -> None:
    cluster = Clocked(0.0, 0.0, 0.0)
    assert cluster.ask(1, b"FLUSHALL") == b"OK"
    cluster.step_clocks(120.0)
    cluster.run(2.0)
    assert cluster.ask(1, b"MSET", *values(b"old")[:20]) == b"OK"
    cluster.step_clocks(-150.0)
    cluster.run(2.0)
    assert cluster.ask_and_run(1, b"MSET", *values(b"new")) == b"OK"
    assert [cluster.held(number) for number in (1, 2, 3)] == [dict.fromkeys(KEYS, b"new")] * 3

"""Replica reads and hedged reads in the proxy: only for async stores, and within the hedge budget."""

import random
from typing import Any

import pytest
from twisted.internet.task import Clock

from hypercache.errors import ConfigurationError
from hypercache.proxy._limits import HEDGE_SAMPLES_MIN_COUNT
from hypercache.proxy.recent_keys import RecentKeys
from hypercache.proxy.replica_choice import NEAREST, PRIMARY, REPLICA, HedgeBudget, LatencyTracker, ReadPolicies, ReplicaChooser
from hypercache.resp.replies import NIL2, OK, bulk
from hypercache.wire.codes import CommandFlag
from tests.proxy.proxies import Proxy
from tests.resp.exchange import request
from tests.routing.routes import LATENCY_SECONDS, RouterNet


def filled(**options: Any) -> tuple[RouterNet, Proxy, bytes]:
    """Return three fully replicated nodes, a proxy, and a key of node 2 whose value on each node is that node's number."""
    net = RouterNet(3, replicas=3)
    key = net.key_of(2)
    for number, node in net.nodes.items():
        node.store.put(key, b"%d" % number)
    return net, Proxy(net, **options), key


def test_replica_policy_reads_replicas_round_robin() -> None:
    _, proxy, key = filled(policy="replica")
    client = proxy.client()
    assert {client.run("GET", key) for _ in range(6)} == {bulk(b"1"), bulk(b"3")}
    assert proxy.router.stats()["reads_of_copies"] == 6


def test_primary_is_read_if_no_replica_is_reachable() -> None:
    _, proxy, key = filled(policy="replica")
    for node in (1, 3):
        proxy.wires.pop(node)
    assert proxy.client().run("GET", key) == bulk(b"2")


@pytest.mark.medium
def test_recently_written_key_is_read_from_its_primary() -> None:
    net, proxy, key = filled(policy="replica")
    client = proxy.client()
    assert client.run("SET", key, "new") == OK
    for _ in range(4):
        assert client.run("GET", key) == bulk(b"new")
    net.clock.advance(3)
    assert client.run("GET", key) in (bulk(b"1"), bulk(b"3"))


def test_raft_stores_are_never_read_from_replicas() -> None:
    _, proxy, key = filled(policy="replica", percentile=50.0)
    proxy.keyspace.stores["default"].level = "raft"
    client = proxy.client()
    for _ in range(40):
        client.run("GET", key)
    frames: list[Any] = [frame for wire in proxy.wires.values() for frame in wire.frames]
    assert frames
    assert all(frame.flags == 0 for frame in frames)


def test_read_from_a_former_replica_falls_back_to_the_primary() -> None:
    net, proxy, key = filled(policy="replica")
    net.change(version=2)
    for number in (1, 3):
        net.nodes[number].ring.view = RouterNet(2).view(number)
        net.nodes[number].router._replicas = 1
    client = proxy.client()
    assert [client.run("GET", key) for _ in range(3)] == [bulk(b"2")] * 3


def test_slow_read_is_hedged_and_the_first_response_wins() -> None:
    net, proxy, key = filled(percentile=90.0)
    client = proxy.client()
    for _ in range(2 * HEDGE_SAMPLES_MIN_COUNT):
        assert client.run("GET", key) == bulk(b"2")
    proxy.sent()
    proxy.wires[2].hold_requests = 1.0
    began = net.clock.seconds()
    assert client.run("GET", key) in (bulk(b"1"), bulk(b"3"))
    assert net.clock.seconds() - began < 10 * LATENCY_SECONDS
    hedged: list[Any] = [frame for node in (1, 3) for frame in proxy.wires[node].frames]
    assert [frame.flags for frame in hedged] == [CommandFlag.READ_REPLICA]
    stats = proxy.router.stats()
    assert (stats["hedges"], stats["hedge_wins"]) == (1, 1)
    # The late response is ignored.
    net.clock.advance(2)
    assert client.replies() == b""


def test_fast_read_is_not_hedged() -> None:
    _, proxy, key = filled(percentile=99.0)
    client = proxy.client()
    for _ in range(100):
        client.run("GET", key)
    assert proxy.sent() == 100
    assert proxy.router.stats()["hedges"] == 0


def test_at_most_one_read_in_twenty_is_hedged() -> None:
    net, proxy, key = filled(percentile=50.0)
    client = proxy.client()
    for _ in range(HEDGE_SAMPLES_MIN_COUNT):
        client.run("GET", key)
    for wire in proxy.wires.values():
        wire.hold_requests = 0.05
    # Pin the hedge threshold, which would otherwise adapt to the latency.
    proxy.latencies._thresholds = dict.fromkeys(net.nodes, 0.001)
    proxy.latencies.record = lambda node, seconds: None  # type: ignore[method-assign]
    for _ in range(200):
        assert client.run("GET", key) != NIL2
    stats = proxy.router.stats()
    assert 5 <= stats["hedges"] <= (200 + HEDGE_SAMPLES_MIN_COUNT) / 20 + 1
    assert stats["hedges_denied"] > 100


def test_read_of_a_recently_written_key_is_not_hedged() -> None:
    _, proxy, key = filled(percentile=50.0)
    client = proxy.client()
    for _ in range(HEDGE_SAMPLES_MIN_COUNT):
        client.run("GET", key)
    assert client.run("SET", key, "new") == OK
    proxy.wires[2].hold_requests = 0.1
    assert client.run("GET", key) == bulk(b"new")
    assert proxy.router.stats()["hedges"] == 0


class Filter:
    """Fake filter view with a set of absent keys."""

    def __init__(self, absent: set[bytes]) -> None:
        self.absent = absent
        self.reported: list[tuple[str, set[bytes]]] = []
        self.misses = 0

    def may_contain(self, node_id: int, store: str, key: bytes) -> bool:
        return key not in self.absent

    def wrote(self, store: str, keys: set[bytes]) -> None:
        self.absent -= set(keys)
        self.reported.append((store, set(keys)))

    def missed(self, node_id: int, store: str, count: int = 1) -> None:
        self.misses += 1


def test_key_excluded_by_the_filter_is_not_requested() -> None:
    net = RouterNet(2)
    key = net.key_of(2)
    excluded = Filter({key})
    proxy = Proxy(net, filters=excluded)
    client = proxy.client()
    assert client.run("GET", key) == NIL2
    assert proxy.sent() == 0
    assert client.run("GET", "other") == NIL2
    assert excluded.misses == 1
    assert client.run("SET", key, "x") == OK
    assert excluded.reported == [("default", {key})]
    assert client.run("GET", key) == bulk(b"x")
    # In a pipeline, the write is recorded before the read checks the filter.
    excluded.absent.add(b"{a}1")
    assert client.raw(request("SET", "{a}1", "y") + request("GET", "{a}1")) == OK + bulk(b"y")


# Unit tests of the components


def test_policies_are_set_per_store_and_invalid_ones_are_rejected() -> None:
    policies = ReadPolicies(PRIMARY, ["catalog=nearest", "a=b=replica"[2:]])
    assert [policies.of(store) for store in ("default", "catalog", "b")] == [PRIMARY, NEAREST, REPLICA]
    assert policies.reads_replicas
    assert not ReadPolicies(PRIMARY).reads_replicas
    for wrong in ("catalog", "catalog=", "=replica", "catalog=closest"):
        with pytest.raises(ConfigurationError, match="store=policy"):
            ReadPolicies(PRIMARY, [wrong])


def test_fastest_replica_is_preferred_and_others_are_sampled() -> None:
    latencies = LatencyTracker(0, random.Random(1))
    for node, seconds in ((1, 0.003), (2, 0.001), (3, 0.002)):
        latencies.record(node, seconds)
    chosen = [latencies.fastest([1, 2, 3]) for _ in range(1000)]
    assert chosen.count(2) > 950
    assert set(chosen) == {1, 2, 3}
    # A node without latency samples is tried.
    assert latencies.fastest([2, 4]) == 4 or latencies.fastest([2, 4]) == 4
    choice = ReplicaChooser(latencies, lambda node: node != 2)
    assert choice.choose(NEAREST, 1, [1, 2, 3], frozenset((1, 2, 3))) in (1, 3)
    assert choice.choose(NEAREST, 1, [2], frozenset((2,))) == 1


def test_replica_that_is_not_in_sync_is_not_read() -> None:
    choice = ReplicaChooser(LatencyTracker(0, random.Random(1)), lambda node: True)
    assert {choice.choose(REPLICA, 1, [1, 2, 3], frozenset((1, 3))) for _ in range(5)} == {3}


def test_a_threshold_is_the_percentile_of_the_last_reads_of_one_node() -> None:
    latencies = LatencyTracker(90.0, random.Random(1))
    for number in range(HEDGE_SAMPLES_MIN_COUNT - 1):
        latencies.record(1, 0.01 + number / 1000)
    assert latencies.threshold(1) is None
    latencies.record(1, 0.5)
    threshold = latencies.threshold(1)
    assert threshold is not None
    assert 0.03 < threshold < 0.5
    assert latencies.threshold(2) is None
    latencies.forget(1)
    assert latencies.threshold(1) is None


def test_hedge_budget_is_a_share_of_requests_with_a_burst_limit() -> None:
    budget = HedgeBudget(share=0.1, burst=2.0)
    assert [budget.spend(), budget.spend()] == [True, False]
    for _ in range(100):
        budget.earn()
    assert [budget.spend() for _ in range(3)] == [True, True, False]
    assert budget.denied == 2


def test_recent_keys_expire_and_overflow_matches_every_key() -> None:
    clock = Clock()
    recent = RecentKeys(clock, seconds=1.0, max_keys=3)
    recent.add("s", [b"a"])
    clock.advance(0.99)
    assert recent.may_contain("s", b"a")
    assert not recent.may_contain("t", b"a")
    assert not recent.may_contain("s", b"b")
    clock.advance(1.2)
    assert not recent.may_contain("s", b"a")
    recent.add("s", [b"a", b"b", b"c"])
    recent.add("s", [b"d"])
    assert recent.may_contain("s", b"never")
    clock.advance(2.1)
    assert not recent.may_contain("s", b"never")

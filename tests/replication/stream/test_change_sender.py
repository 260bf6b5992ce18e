"""Compiled change sender: replicas get the same changes as from a feed, and other sinks miss none."""

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

import pytest

from hypercache.changes.dispatcher import Sink
from hypercache.core import _compiled
from hypercache.limits import DELTA_VALUE_MIN_BYTES, KEPT_VALUE_MIN_BYTES, REPLICATION_RUN_BYTES
from hypercache.store import Store
from hypercache.wire.extension import Trace
from hypercache.wire.messages import ReplicateData
from tests.replication.test_ring import KEYS, ReplicaRing

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.cluster.network import Network

MESSAGES_PER_UNIT = 2
"""In a `quorum` store, an ack request follows each unit."""


class Steady(ReplicaRing):
    """Cluster in sync. Later writes on the first node schedule no flush, as on the compiled client path."""

    def __init__(self, net: Network, count: int = 3, replicas: int = 3, **options: Any) -> None:
        super().__init__(net, count, replicas, **options)
        self.writer, self.reader = self.nodes[:2]
        self.store: Any = self.writer.store()
        self.keys = [key for key in KEYS if self.primary(key) is self.writer]
        self.store.put(self.keys[0], b"first")
        self.quiet()
        self.feed = self.writer.replicator.feeds[self.reader.identity.node_id]

    def send(self, value: bytes = b"v") -> bool:
        """Write a value to all keys. Return True if the compiled sender sent every change."""
        for key in self.keys:
            self.store.put(key, value)
        return self.told()

    def told(self) -> bool:
        table = self.store.table
        table.change_sender.send_journal(table)
        return not table.change_sender.has_left(table)

    def sent(self) -> int:
        return self.writer.metrics.meter(ReplicateData.TYPE).sent

    def assert_same(self) -> None:
        """Flush the rest through Python, then check that each node has exactly the records and stamps of its slots."""
        self.writer.replicator.poke()
        self.quiet()
        for node in self.nodes:
            held = [node.store().record(key) for key in self.keys]
            assert held == [self.store.record(key) if node in self.holders(key) else None for key in self.keys]


@pytest.mark.parametrize(("count", "replicas"), [(3, 3), (3, 2), (5, 3)])
def test_each_member_gets_one_unit_with_the_keys_of_its_slots(net: Network, count: int, replicas: int) -> None:
    cluster = Steady(net, count, replicas)
    before = cluster.sent()
    cluster.store.put(cluster.keys.pop(), b"for a while", cluster.writer.now_ms() + 60_000)
    assert cluster.send()
    assert cluster.sent() - before == (count - 1) * MESSAGES_PER_UNIT
    cluster.store.delete(cluster.keys[1])
    assert cluster.told()
    assert not cluster.store.dirty
    cluster.assert_same()
    assert (cluster.feed.window.requests, cluster.feed.window.size) == ({}, 0)
    assert cluster.writer.metrics.meter(ReplicateData.TYPE).round_trips.count == cluster.sent()


@pytest.mark.medium
def test_changes_in_two_stores_are_left_to_the_feed_together(net: Network) -> None:
    cluster = Steady(net)
    other: Any = cluster.writer.keyspace.by_index(1)
    other.put(cluster.keys[0], b"moved")
    assert not cluster.send()
    assert set(cluster.store.dirty) == set(cluster.keys)


def test_large_batch_is_one_unit(net: Network) -> None:
    cluster = Steady(net)
    before = cluster.sent()
    assert cluster.send(bytes(4000))
    assert len(cluster.keys) * 4000 > REPLICATION_RUN_BYTES
    assert cluster.sent() - before == 2 * MESSAGES_PER_UNIT
    cluster.assert_same()


@pytest.mark.parametrize("size", [1, 2000, DELTA_VALUE_MIN_BYTES, KEPT_VALUE_MIN_BYTES])
@pytest.mark.parametrize("replicas", [2, 3])
@pytest.mark.parametrize("is_dispatched", [False, True])
def test_the_core_sends_and_applies_a_new_deadline_without_a_large_value(
    net: Network, size: int, replicas: int, is_dispatched: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = Steady(net, 3, replicas)
    key, changes = cluster.keys[0], cluster.writer.replication.changes
    cluster.store.put(key, bytes(size))
    cluster.assert_same()
    net.clock.advance(0)
    feeds = cluster.writer.replicator.feeds.values()
    monkeypatch.setattr(Store, "apply_deadline", lambda *_, **__: pytest.fail("Python applied it"))
    for node in cluster.nodes:
        node.applier.replay = lambda *_: pytest.fail("it has no commands")
    for feed in feeds:
        monkeypatch.setattr(feed, "changed", lambda *_: pytest.fail("the key went to the feed"))
    for deadline in (cluster.writer.now_ms() + 60_000, 0):
        for each in (cluster.writer.now_ms() + 30_000, deadline):
            cluster.store.set_deadline(key, each)
            if is_dispatched:
                changes.drain()
        cluster.writer.replicator.on_iteration_end() if is_dispatched else cluster.told()
        assert 0 < max(feed.window.size for feed in feeds) < 300
        cluster.assert_same()
        net.clock.advance(0)
    assert not any(feed.failures for feed in feeds)


@pytest.mark.parametrize("change", ["write", "other base"])
def test_a_new_deadline_needs_the_value_unless_the_replica_has_its_base(net: Network, change: str) -> None:
    cluster = Steady(net)
    key, replica = cluster.keys[0], cluster.reader.store()
    cluster.store.put(key, b"a" * 2000)
    cluster.assert_same()
    net.clock.advance(0)
    if change == "write":
        cluster.store.put(key, b"b" * 2000)
        cluster.writer.replication.changes.drain()
    else:
        replica.table.put(key, b"older", 0, replica.table.stamp_of(key) - 1)
    cluster.store.set_deadline(key, cluster.writer.now_ms() + 60_000)
    cluster.assert_same()
    assert cluster.feed.failures == (change == "other base")


@pytest.mark.parametrize("replicas", [2, 3])
def test_large_strings_are_sent_by_the_core(net: Network, replicas: int) -> None:
    cluster = Steady(net, 3, replicas)
    for key, size in zip(cluster.keys, (1, DELTA_VALUE_MIN_BYTES, 100_000, KEPT_VALUE_MIN_BYTES - 1), strict=False):
        cluster.store.put(key, b"v" * size)
    assert cluster.told()
    cluster.assert_same()


@pytest.mark.parametrize("change", ["value", "delta"])
def test_one_large_value_leaves_the_whole_journal_to_the_feed(net: Network, change: str) -> None:
    cluster = Steady(net)
    long, short = cluster.keys[:2]
    cluster.store.put(long, bytes(KEPT_VALUE_MIN_BYTES if change == "value" else DELTA_VALUE_MIN_BYTES))
    if change == "delta":
        cluster.assert_same()
        before_append = cluster.store.table.stamp_of(long)
        cluster.store.put(long, bytes(DELTA_VALUE_MIN_BYTES) + b"!")
        cluster.store.operation_log.note(long, before_append, cluster.store.table.stamp_of(long), (b"APPEND", long, b"!"))
    cluster.store.put(short, b"v")
    before = dict(cluster.store.dirty)
    assert not cluster.told()
    assert cluster.store.dirty == before
    cluster.assert_same()
    net.clock.advance(0)
    assert cluster.send(b"small again")
    cluster.assert_same()


@pytest.mark.parametrize("options", [{}, {"replication": {"window_bytes": 20_000}}], ids=["count", "bytes"])
def test_nearly_full_window_is_left_to_the_feed_to_request_acks(net: Network, options: dict[str, Any]) -> None:
    cluster = Steady(net, **options)
    sends = next(number for number in range(1000) if not cluster.send(b"%d" % number))
    assert 0 < sends == len(cluster.feed.window) < cluster.feed.window.max_count
    assert cluster.feed.window.size < cluster.feed.window.max_bytes
    assert set(cluster.store.dirty) == set(cluster.keys)
    cluster.assert_same()


def test_in_flight_changes_are_resent_after_link_loss(net: Network) -> None:
    cluster = Steady(net)
    assert cluster.send()
    cluster.away(cluster.reader)
    assert cluster.feed.waiting == len(cluster.keys)
    assert not cluster.send(b"meanwhile")
    cluster.writer.replicator.poke()
    cluster.back()
    cluster.assert_same()


def test_flush_completes_on_the_last_ack(net: Network) -> None:
    cluster = Steady(net)
    assert cluster.send()
    done: list[Any] = []
    cluster.writer.replicator.flush().addCallback(done.append)
    assert cluster.send(b"behind")
    assert not done
    net.until(lambda: done, 1.0)


class Listening(Sink):
    def __init__(self, *, minding: bool) -> None:
        self.minding = minding
        self.keys: list[bytes] = []

    def wants_changes(self, store: Any) -> bool:
        return self.minding

    def changed(self, store: Any, whole: Any, deadlines: Any) -> None:
        self.keys += whole


@pytest.mark.parametrize("minding", [True, False])
def test_other_sink_receives_all_changes_it_subscribes_to(net: Network, minding: bool) -> None:
    cluster, sink = Steady(net), Listening(minding=minding)
    assert cluster.send()
    cluster.writer.replication.changes.add(sink, received=False)
    assert cluster.send(b"later") != minding
    cluster.assert_same()
    assert sink.keys == (cluster.keys if minding else [])


@pytest.mark.parametrize("condition", ["another sink", "guard", "storage tier", "offline replica"])
def test_the_core_sends_whatever_else_needs_the_changes(net: Network, condition: str, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, sink = Steady(net), Listening(minding=True)
    changes = cluster.writer.replication.changes
    changes.add(sink, invalidated=True)
    if condition == "guard":
        cluster.store.guard = object()
    elif condition == "storage tier":
        cluster.store.backing = SimpleNamespace(solo=False)
    elif condition == "offline replica":
        cluster.away(cluster.nodes[2])
    monkeypatch.setattr(cluster.feed, "changed", lambda *_: pytest.fail("the keys went to the feed"))
    for key in cluster.keys:
        cluster.store.put(key, b"later")
        # A guard drains the journal after each write.
        changes.drain()
    changes.dispatch_if_changed()
    net.run(0.05)
    assert sink.keys == cluster.keys
    assert {cluster.reader.store().peek(key) for key in cluster.keys} == {b"later"}
    cluster.back()
    cluster.assert_same()


def halfway(cluster: Steady) -> None:
    cluster.writer.replication.changes.script_suspended = lambda: True


def traced(cluster: Steady) -> None:
    cluster.writer.replicator.traced.add("default", cluster.keys[0], Trace(b"r" * 16, b"p" * 16, 1, ()))


def flushed(cluster: Steady) -> None:
    cluster.store.flush()


def unread(cluster: Steady) -> None:
    for link in cluster.writer.membership.links():
        link.outgoing.pauseProducing()


@pytest.mark.parametrize("happen", [halfway, traced, flushed, unread])
def test_fast_path_sends_nothing_in_special_states(net: Network, happen: Callable[[Steady], None]) -> None:
    cluster = Steady(net)
    assert cluster.send()
    before = cluster.sent()
    happen(cluster)
    assert not cluster.send(b"later")
    assert (cluster.sent(), set(cluster.store.dirty)) == (before, set(cluster.keys))


@pytest.mark.medium
@pytest.mark.parametrize(("count", "replicas"), [(3, 3), (5, 3)])
@pytest.mark.parametrize("lag", ["offline", "silent"])
def test_the_plan_of_the_steady_members_is_kept_while_another_lags(
    net: Network, count: int, replicas: int, lag: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = Steady(net, count, replicas)
    max_count = cluster.feed.window.max_count
    if lag == "offline":
        cluster.away(cluster.reader)
    else:
        net.cut(cluster.writer, cluster.reader)
        cluster.feed.window.max_count = 2

    def write(values: range) -> None:
        for value in values:
            for key in cluster.keys:
                cluster.store.put(key, b"%d" % value)
            cluster.writer.replication.changes.dispatch_if_changed()
            net.run(0.03)

    write(range(5))
    plans = Mock(wraps=_compiled.ReplicationPlan)
    monkeypatch.setattr(_compiled, "ReplicationPlan", plans)
    write(range(5, 23))
    assert cluster.feed.waiting
    assert not plans.called
    for key in cluster.keys:
        assert all(node.store().get(key) == b"22" for node in cluster.holders(key) if node is not cluster.reader)
    cluster.feed.window.max_count = max_count
    cluster.back()
    cluster.assert_same()
    write(range(1))
    assert len(plans.call_args.args[1]) == count - 1
    cluster.assert_same()


def test_sender_uses_the_current_ring_and_replica_count(net: Network) -> None:
    cluster = Steady(net)
    assert cluster.send()
    before = cluster.sent()
    cluster.store.replicas = 1
    assert cluster.send(b"undelivered")
    assert cluster.sent() == before
    cluster.store.replicas = 0
    assert cluster.send()
    cluster.ring.become(cluster.nodes[:2])
    assert not cluster.send(b"by another ring")


def test_backoff_resets_once_the_replica_accepts_everything(net: Network) -> None:
    cluster = Steady(net)
    cluster.reader.keyspace.undefined["default"] = cluster.reader.store()
    assert cluster.send()
    net.until(lambda: cluster.feed.backs_off)
    del cluster.reader.keyspace.undefined["default"]
    net.until(lambda: len(cluster.feed.window) and cluster.feed.is_idle)
    assert cluster.send(b"later")
    cluster.quiet()
    assert not cluster.feed.backs_off

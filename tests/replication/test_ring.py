"""Replication across a ring: placement, hinted handoff, anti-entropy and rebalancing."""

from typing import TYPE_CHECKING, Any

import pytest
from twisted.python.failure import Failure

from hypercache.replication.sync._limits import FORMER_SLOTS_SECONDS
from hypercache.slots import SLOTS, slot_of
from hypercache.wire import ErrorCode
from hypercache.wire.messages import (
    DigestRequest,
    DigestResponse,
    GenericError,
    PulledSlot,
    ReplicateData,
    SlotDigest,
    SlotPull,
)
from tests.cluster.network import connect_raw
from tests.cluster.nodes import GivenRing

if TYPE_CHECKING:
    from collections.abc import Iterable

    from tests.cluster.network import Network
    from tests.cluster.nodes import Replica

KEYS = [b"key:%d" % number for number in range(200)]


class ReplicaRing:
    """Nodes in a ring."""

    def __init__(self, net: Network, count: int, replicas: int, **options: Any) -> None:
        self.net = net
        self.ring = GivenRing(replicas)
        self.options = options
        first = net.replica(1, ring=self.ring, **options)
        self.nodes = [first, *(net.replica(n, join=(first,), ring=self.ring, **options) for n in range(2, count + 1))]
        net.until(lambda: all(len(node.linked()) == count - 1 for node in self.nodes))
        self.ring.become(self.nodes)
        net.run(0.3)

    def node(self, node_id: int) -> Replica:
        return next(node for node in self.nodes if node.identity.node_id == node_id)

    def primary(self, key: bytes) -> Replica:
        return self.node(self.nodes[0].replicator.ring.view.primary(slot_of(key)))

    def holders(self, key: bytes) -> list[Replica]:
        view = self.nodes[0].replicator.ring.view
        return [self.node(node_id) for node_id in view.holders(slot_of(key), self.ring.replicas)]

    def write(self, keys: Iterable[bytes], value: bytes = b"v") -> None:
        for key in keys:
            self.primary(key).store().put(key, value)

    def of(self, node: Replica, keys: Iterable[bytes] = KEYS) -> set[bytes]:
        """Return the keys that a node should store."""
        return {key for key in keys if node in self.holders(key)}

    def held(self, node: Replica) -> set[bytes]:
        return set(node.contents())

    def sync(self, seconds: float = 10.0, keys: Iterable[bytes] = KEYS) -> None:
        """Wait until each node has exactly its share of the keys."""
        alive = [node for node in self.nodes if node.clock.alive]
        self.net.until(lambda: all(self.held(node) == self.of(node, keys) for node in alive), seconds)

    def drop_former_slots(self) -> None:
        """Run the periodic task of each node for long enough."""
        for _ in range(round(FORMER_SLOTS_SECONDS / 0.1) + 2):
            for node in self.nodes:
                node.replication.former_slots.maintain()
            self.net.run(0.1)

    def quiet(self) -> None:
        self.net.until(
            lambda: all(node.is_in_sync() and not node.replication.anti_entropy.jobs for node in self.nodes if node.clock.alive)
        )

    def away(self, node: Replica) -> None:
        """Partition a node and reset its links so that all nodes notice."""
        for other in self.nodes:
            if other is not node:
                self.net.cut(node, other)
                self.net.reset(node, other)
        self.net.run(0.1)

    def back(self) -> None:
        self.net.heal()
        alive = [node for node in self.nodes if node.clock.alive]
        self.net.until(lambda: all(len(node.linked()) == len(alive) - 1 for node in alive))


@pytest.fixture
def five(net: Network) -> ReplicaRing:
    return ReplicaRing(net, 5, 3)


def records(node: Replica) -> int:
    return node.replication.anti_entropy.records


@pytest.mark.parametrize(("count", "replicas"), [(3, 2), (5, 3), (3, 3)])
def test_a_key_is_on_the_nodes_of_its_slot_and_on_no_other(net: Network, count: int, replicas: int) -> None:
    cluster = ReplicaRing(net, count, replicas)
    cluster.write(KEYS)
    cluster.sync()
    assert sum(len(cluster.held(node)) for node in cluster.nodes) == replicas * len(KEYS)
    for key in KEYS[:100]:
        cluster.primary(key).store().delete(key)
    cluster.sync(keys=KEYS[100:])


def test_reachable_replica_gets_changes_immediately_while_another_is_offline(net: Network) -> None:
    cluster = ReplicaRing(net, 3, 3)
    writer, there, away = cluster.nodes
    cluster.away(away)
    cluster.quiet()
    feeds = writer.replicator.feeds
    for number in range(5):
        writer.store().put(b"%d" % number, b"v")
    net.clock.advance(0)
    told, hints = (feeds[node.identity.node_id] for node in (there, away))
    assert (told.waiting, len(told.window)) == (0, 1)
    assert (hints.waiting, len(hints.window)) == (5, 0)
    cluster.back()
    net.until(lambda: len(cluster.held(away)) == 5)


def test_a_store_with_fewer_replicas_uses_the_first_nodes_of_each_list(five: ReplicaRing) -> None:
    for node in five.nodes:
        node.store("db1").replicas = 2
    for key in KEYS:
        five.primary(key).store("db1").put(key, b"v")
    five.quiet()
    for key in KEYS:
        assert [key in node.contents("db1") for node in five.holders(key)] == [True, True, False]


def test_changes_of_one_iteration_take_one_message_per_replica(net: Network) -> None:
    three = ReplicaRing(net, 3, 3)
    three.quiet()
    writer = three.nodes[0]
    keys = [key for key in KEYS if three.primary(key) is writer][:20]
    meter = writer.peers.metrics.meter(ReplicateData.TYPE)
    sent = meter.round_trips.count
    three.write(keys)
    three.quiet()
    assert all(three.held(node) == set(keys) for node in three.nodes)
    assert meter.round_trips.count - sent == 2


def test_returning_member_gets_its_hints_without_a_comparison(five: ReplicaRing) -> None:
    five.write(KEYS[:100], b"old")
    five.quiet()
    away = five.nodes[3]
    five.away(away)
    # Skip the offline node's own keys, because the ring has not changed.
    written = [key for key in KEYS if five.primary(key) is not away]
    five.write(written, b"new")
    five.net.run(0.5)
    feeds = [node.replicator.feeds[away.identity.node_id] for node in five.nodes if node is not away]
    assert sum(feed.waiting for feed in feeds) == len(five.of(away, written))
    five.back()
    five.net.until(lambda: all(away.store().get(key) == b"new" for key in five.of(away, written)))
    assert sum(records(node) for node in five.nodes) == 0


def test_keys_deleted_while_a_member_was_offline_stay_deleted(five: ReplicaRing) -> None:
    five.write(KEYS)
    five.sync()
    away = five.nodes[1]
    five.away(away)
    gone = [key for key in KEYS if five.primary(key) is not away][::2]
    for key in gone:
        five.primary(key).store().delete(key)
    five.net.run(0.2)
    five.back()
    five.sync(keys=set(KEYS) - set(gone))


@pytest.mark.medium
def test_a_flush_that_a_member_missed_empties_it_when_it_is_back(five: ReplicaRing) -> None:
    five.write(KEYS)
    five.sync()
    away = five.nodes[4]
    five.away(away)
    five.nodes[0].store().flush()
    five.net.run(0.2)
    later = [key for key in KEYS[:50] if five.primary(key) is not away]
    five.write(later)
    five.back()
    five.sync(keys=later)


def test_flush_is_relayed_after_its_origin_dies(net: Network) -> None:
    cluster = ReplicaRing(net, 3, 3)
    cluster.write(KEYS)
    cluster.sync()
    maker, witness, away = cluster.nodes
    cluster.away(away)
    maker.store().flush()
    net.run(0.1)
    maker.kill()
    cluster.back()
    net.until(lambda: not cluster.held(away) and away.store().floor == witness.store().floor)


@pytest.mark.medium
@pytest.mark.all_slots
def test_a_plan_gives_a_new_member_its_slots_and_the_old_owners_drop_theirs(net: Network) -> None:
    cluster = ReplicaRing(net, 4, 2, repair=2.0)
    old, new = cluster.nodes[:3], cluster.nodes[3]
    cluster.ring.become(old)
    cluster.write(KEYS)
    net.until(lambda: sum(len(cluster.held(node)) for node in old) == 400)
    cluster.ring.become(old, pending=cluster.nodes)
    catch_up = new.replication.catch_up
    assert catch_up.progress()[0] < catch_up.progress()[1]
    net.until(lambda: catch_up.progress()[0] == catch_up.progress()[1])
    _, total, count, size = catch_up.progress()
    assert total > 4000
    assert count >= len(cluster.held(new)) > 50
    assert size > 0
    # During the plan, writes go to both the old and the new nodes.
    cluster.write(KEYS[:20], b"while pending")
    cluster.ring.become(cluster.nodes)
    assert new.replication.catch_up.progress()[:2] == (0, 0)
    cluster.drop_former_slots()
    cluster.sync()
    for key in KEYS[:20]:
        assert {node.store().get(key) for node in cluster.holders(key)} == {b"while pending"}


def test_abandoned_plan_leaves_no_data_on_its_target(net: Network) -> None:
    cluster = ReplicaRing(net, 4, 2, repair=2.0)
    old, new = cluster.nodes[:3], cluster.nodes[3]
    cluster.ring.become(old)
    cluster.write(KEYS)
    cluster.ring.become(old, pending=cluster.nodes)
    net.until(lambda: cluster.held(new))
    cluster.ring.become(old, live=cluster.nodes)
    cluster.drop_former_slots()
    net.until(lambda: not cluster.held(new))
    net.until(lambda: all(cluster.held(node) == cluster.of(node) for node in old))


def test_a_plan_copies_nothing_of_a_script_that_has_not_ended(net: Network) -> None:
    cluster = ReplicaRing(net, 2, 2)
    writer, replica = cluster.nodes
    cluster.ring.become([writer])
    cluster.write(KEYS[:1], b"before")
    cluster.quiet()
    writer.replication.changes.script_suspended = lambda: True
    writer.store().put(KEYS[0], b"halfway")
    cluster.ring.become([writer], live=cluster.nodes, pending=cluster.nodes)
    net.run(0.3)
    assert (replica.store().get(KEYS[0]), replica.replication.catch_up.is_complete) == (None, False)
    writer.replication.changes.script_suspended = lambda: False
    net.until(lambda: replica.replication.catch_up.is_complete)
    assert replica.store().get(KEYS[0]) == b"halfway"


def test_writes_between_two_plans_are_synced_by_the_second(net: Network) -> None:
    cluster = ReplicaRing(net, 4, 2)
    old, new = cluster.nodes[:3], cluster.nodes[3]
    cluster.ring.become(old)
    cluster.write(KEYS)
    cluster.quiet()
    cluster.ring.become(old, pending=cluster.nodes)
    catch_up = new.replication.catch_up
    net.until(lambda: cluster.held(new))
    assert catch_up.progress()[0] < catch_up.progress()[1]
    cluster.ring.become(old)
    cluster.write(KEYS, b"between")
    net.run(0.01)
    cluster.ring.become(old, pending=cluster.nodes)
    net.until(lambda: catch_up.progress()[0] == catch_up.progress()[1])
    cluster.ring.become(cluster.nodes)
    mine = [key for key in KEYS if new in cluster.holders(key)]
    assert {new.store().get(key) for key in mine} == {b"between"}


def test_sync_is_retried_until_the_source_has_the_new_ring(net: Network) -> None:
    cluster = ReplicaRing(net, 3, 2)
    old, new = cluster.nodes[:2], cluster.nodes[2]
    cluster.ring.become(old)
    cluster.write(KEYS)
    cluster.quiet()
    cluster.ring.become(old, pending=cluster.nodes, only=[new])
    net.run(2)
    # The other nodes would not replicate new writes to the new node yet, so it must not report being in sync.
    assert new.replication.catch_up.progress()[0] == 0
    cluster.ring.become(old, pending=cluster.nodes)
    net.until(lambda: new.replication.catch_up.progress()[0] == new.replication.catch_up.progress()[1])


@pytest.mark.medium
def test_sync_honors_the_rebalance_rate(net: Network) -> None:
    cluster = ReplicaRing(net, 2, 1, replication={"rebalance_rate": 20_000})
    one, two = cluster.nodes
    cluster.ring.become([one])
    for number in range(400):
        one.store().put(b"%d" % number, b"x" * 1000)
    cluster.quiet()
    cluster.ring.become([one], pending=[two])
    began = net.clock.seconds()
    net.until(lambda: len(cluster.held(two)) == 400, 60)
    # 400 kB at 20 kB/s, less the first message.
    assert 16 < net.clock.seconds() - began < 24


def test_non_members_cannot_request_digests_or_records(net: Network) -> None:
    node = net.replica(1)
    node.store().put(b"k", b"v")
    peer = connect_raw(net, node)
    peer.send(DigestRequest(False, "default", ()), SlotPull("default", (PulledSlot(slot_of(b"k")),), ()))
    net.run(0.1)
    assert [answer.error_code for answer in peer.of(GenericError)] == [ErrorCode.NOT_AUTHORIZED] * 2
    assert not peer.of(ReplicateData)


def test_out_of_range_slots_are_rejected(net: Network) -> None:
    cluster = ReplicaRing(net, 2, 2)
    one, two = cluster.nodes
    answers: list[Any] = []
    link = one.membership.links()[0]
    for question in (
        DigestRequest(False, "default", (SlotDigest(SLOTS, 1),)),
        SlotPull("default", (PulledSlot(SLOTS),), ()),
        SlotPull("default", (), ()),
    ):
        link.request(question).addBoth(answers.append)
    net.run(0.1)
    assert [answer for answer in answers if isinstance(answer, DigestResponse)] == [DigestResponse(b"\0")]
    assert [answer.value.code for answer in answers if isinstance(answer, Failure)] == [ErrorCode.MALFORMED_MESSAGE] * 2
    assert two.linked()


@pytest.mark.medium
def test_members_sync_with_a_small_frame_limit(net: Network) -> None:
    cluster = ReplicaRing(net, 2, 2, max_frame=3000)
    one, two = cluster.nodes
    cluster.ring.become([one])
    keys = [b"%d" % number for number in range(3000)]
    for key in keys:
        one.store().put(key, b"v")
    cluster.quiet()
    cluster.ring.become([one], pending=[one, two])
    net.until(lambda: len(cluster.held(two)) == 3000, 30)

"""Slot handover between live nodes: the new primary serves only after it has all writes of the old one."""

from typing import TYPE_CHECKING, Any

import pytest

from hypercache.config import Settings
from hypercache.limits import FORWARD_RETRY_MAX_SECONDS
from hypercache.replication._limits import HANDOVER_MAX_SECONDS
from hypercache.replication.sync._limits import LEASE_MARGIN
from hypercache.resp.replies import OK, bulk, integer
from hypercache.slots import SLOTS, slot_of
from tests.cluster.nodes import GivenRing
from tests.resp.exchange import request
from tests.routing.routes import RouterNet

if TYPE_CHECKING:
    from collections.abc import Collection

    from tests.cluster.network import Network
    from tests.cluster.nodes import Replica


class Pair:
    """Two linked nodes. The first is primary of every slot; the second is in sync with it if ``level`` is set."""

    def __init__(self, net: Network, *, level: bool = True) -> None:
        self.net = net
        self.ring = GivenRing(1)
        self.old = net.replica(1, ring=self.ring)
        self.new = net.replica(2, join=(self.old,), ring=self.ring)
        net.until(lambda: self.old.linked() and self.new.linked())
        self.both = (self.old, self.new)
        self.ring.become([self.old], live=self.both)
        if level:
            self.plan()
        self.handover = self.new.replication.handover

    def plan(self) -> None:
        """Sync the second node for the slots that it will receive."""
        self.ring.become([self.old], live=self.both, pending=[self.new])
        catching_up = self.new.replication.catching_up
        assert catching_up.progress()[:2] == (0, SLOTS)
        self.net.until(lambda: catching_up.progress()[:2] == (SLOTS, SLOTS))

    def pass_on(self, node: Replica, *, again: bool = False, live: Collection[Replica] = ()) -> None:
        """Show ``node`` a ring in which the second node is the primary."""
        self.ring.become([self.new], live=live or self.both, only=[node], again=again)

    def write_unsent(self, key: bytes, value: bytes) -> None:
        """Write on the old primary without replicating yet."""
        store = self.old.keyspace.by_name("default")
        assert store is not None
        store.put(key, value)


@pytest.fixture
def pair(net: Network) -> Pair:
    return Pair(net)


def test_slot_is_served_only_after_the_old_primary_sees_the_ring_and_sends_all_writes(pair: Pair) -> None:
    assert pair.handover.waiting is None
    pair.pass_on(pair.new)
    assert pair.handover.waiting == bytes([1]) * SLOTS
    pair.net.run(0.5)
    pair.write_unsent(b"k", b"late")
    assert pair.handover.waiting is not None
    pair.pass_on(pair.old, again=True)
    told: list[bytes | None] = []
    pair.handover.changed.append(lambda: told.append(pair.new.store().get(b"k")))
    pair.net.until(lambda: pair.handover.waiting is None, 0.1)
    assert told == [b"late"]
    assert (pair.handover.taken, pair.handover.compared, pair.handover.given_up) == (SLOTS, 0, 0)


def test_handover_waits_for_a_script_running_on_the_old_primary(pair: Pair) -> None:
    runs = True
    pair.old.replication.changes.script_suspended = lambda: runs
    pair.write_unsent(b"k", b"half")
    pair.pass_on(pair.old)
    pair.pass_on(pair.new, again=True)
    pair.net.run(0.5)
    assert pair.handover.waiting is not None
    assert pair.new.store().get(b"k") is None
    pair.write_unsent(b"k", b"whole")
    runs = False
    # As the scheduler does when a script has ended.
    pair.old.replication.changes.schedule_dispatch()
    pair.net.until(lambda: pair.handover.waiting is None, 0.1)
    assert pair.new.store().get(b"k") == b"whole"
    assert (pair.handover.taken, pair.handover.compared) == (SLOTS, 0)


def test_changes_blocked_by_the_window_are_sent_before_a_slot_is_served(pair: Pair) -> None:
    keys = [b"%d" % number for number in range(900)]
    for key in keys:
        pair.write_unsent(key, b"late")
    pair.pass_on(pair.old)
    pair.pass_on(pair.new, again=True)
    there: list[int] = []
    pair.handover.changed.append(lambda: there.append(sum(pair.new.store().contains(key) for key in keys)))
    pair.net.until(lambda: pair.handover.waiting is None, 1.0)
    assert there == [len(keys)]
    assert pair.handover.compared == 0


def test_replica_cannot_sync_from_a_primary_that_is_still_taking_over(pair: Pair) -> None:
    net, third = pair.net, pair.net.replica(3, join=(pair.old,), ring=pair.ring)
    net.until(lambda: len(third.linked()) == 2)
    everyone = (*pair.both, third)
    pair.ring.become([pair.old], live=everyone)
    # The old primary has not yet seen the new ring.
    pair.ring.become([pair.new], live=everyone, pending=[third], only=[pair.new, third])
    catching_up = third.replication.catching_up
    net.run(0.5)
    pair.write_unsent(b"k", b"late")
    net.run(0.5)
    assert catching_up.progress()[:2] == (0, SLOTS)
    pair.ring.become([pair.new], live=everyone, pending=[third], only=[pair.old], again=True)
    net.until(lambda: catching_up.progress()[:2] == (SLOTS, SLOTS))
    assert third.store().get(b"k") == b"late"


@pytest.mark.slow
@pytest.mark.all_slots
def test_unsynced_slots_are_compared_and_served_incrementally(net: Network) -> None:
    pair = Pair(net, level=False)
    keys = [b"%d" % number for number in range(2000)]
    for key in keys:
        pair.old.store().put(key, b"v")
    # The new node gets no changes because it is not in the ring yet.
    net.run(0.1)
    served: list[int] = []
    pair.handover.changed.append(lambda: served.append(SLOTS - sum(pair.handover.waiting or b"")))
    pair.pass_on(pair.old)
    pair.pass_on(pair.new, again=True)
    for _ in range(300):
        waiting = pair.handover.waiting or bytes(SLOTS)
        assert all(waiting[slot_of(key)] or pair.new.store().get(key) == b"v" for key in keys)
        net.run(0.01)
    assert served == sorted(served)
    assert len(served) > 4
    assert (pair.handover.compared, pair.handover.given_up) == (SLOTS, 0)


def test_synced_slots_are_compared_if_the_new_primary_missed_changes(net: Network) -> None:
    pair = Pair(net)
    pair.old.replicator.peers[pair.new.identity.node_id].feed.overflowed = True
    pair.write_unsent(b"k", b"late")
    pair.pass_on(pair.old)
    pair.pass_on(pair.new, again=True)
    net.until(lambda: pair.handover.waiting is None, HANDOVER_MAX_SECONDS)
    assert pair.new.store().get(b"k") == b"late"
    assert (pair.handover.compared, pair.handover.given_up) == (SLOTS, 0)


def test_node_resynced_after_missed_changes_needs_no_comparison(net: Network) -> None:
    pair = Pair(net)
    pair.old.replicator.peers[pair.new.identity.node_id].feed.overflowed = True
    pair.old.replicator.poke()
    syncing = pair.old.replication.anti_entropy
    net.until(lambda: syncing.has_missed(pair.new.identity.node_id))
    net.until(lambda: not syncing.has_missed(pair.new.identity.node_id))
    pair.pass_on(pair.old)
    pair.pass_on(pair.new, again=True)
    net.until(lambda: pair.handover.waiting is None, 0.1)
    assert (pair.handover.taken, pair.handover.compared) == (SLOTS, 0)


def test_handover_transfers_deletions(pair: Pair) -> None:
    pair.new.store().put(b"k", b"v")
    pair.net.run(0.1)
    pair.write_unsent(b"other", b"v")
    pair.write_unsent(b"k", b"v")
    store = pair.old.keyspace.by_name("default")
    assert store is not None
    store.delete(b"k")
    pair.pass_on(pair.old)
    pair.pass_on(pair.new, again=True)
    pair.net.until(lambda: pair.handover.waiting is None, 1.0)
    assert pair.new.contents() == {b"other": (b"v", 0)}


def test_handover_times_out_on_an_unresponsive_primary(pair: Pair) -> None:
    pair.net.cut(pair.old, pair.new)
    pair.pass_on(pair.new)
    pair.net.run(HANDOVER_MAX_SECONDS - 0.1)
    assert pair.handover.waiting is not None
    pair.net.run(0.2)
    assert pair.handover.waiting is None
    assert pair.handover.given_up == SLOTS


def test_handover_waits_for_as_long_as_the_primary_is_busy(pair: Pair) -> None:
    pair.pass_on(pair.new)
    link = pair.new.replicator.link_to(pair.old.identity.node_id)
    assert link is not None
    for _ in range(int(3 * HANDOVER_MAX_SECONDS)):
        link.postpone_timeouts(pair.net.clock.seconds())
        pair.net.run(1.0)
    assert pair.handover.waiting is not None
    pair.net.until(lambda: pair.handover.waiting is None, 3 * HANDOVER_MAX_SECONDS)


def test_handover_request_is_resent_after_reconnect(pair: Pair) -> None:
    pair.write_unsent(b"k", b"late")
    pair.pass_on(pair.new)
    pair.pass_on(pair.old, again=True)
    pair.net.reset(pair.old, pair.new)
    pair.net.until(lambda: pair.handover.waiting is None, HANDOVER_MAX_SECONDS)
    assert pair.handover.given_up == 0
    assert pair.new.contents() == {b"k": (b"late", 0)}


def assert_waits_for_the_lease(pair: Pair) -> None:
    pair.net.clock.advance(0)
    assert pair.handover.waiting is not None
    pair.net.clock.advance(LEASE_MARGIN * Settings().replication.lease)
    assert pair.handover.waiting is None


def test_handover_waits_only_for_the_lease_of_a_source_that_is_already_down(pair: Pair) -> None:
    pair.pass_on(pair.new, live=[pair.new])
    assert_waits_for_the_lease(pair)


def test_handover_stops_waiting_for_a_dead_source(pair: Pair) -> None:
    pair.pass_on(pair.new)
    pair.pass_on(pair.new, live=[pair.new])
    assert_waits_for_the_lease(pair)


def test_handover_stops_waiting_for_slots_that_move_again(pair: Pair) -> None:
    pair.pass_on(pair.new)
    pair.ring.become(pair.both, only=[pair.new])
    view = pair.new.replicator.ring.view
    assert pair.handover.waiting is not None
    assert list(pair.handover.waiting) == list(view.owned)


# Client behaviour during a handover


class Waiting:
    """Fake handover that the test ends explicitly."""

    def __init__(self, *keys: bytes) -> None:
        self.waiting: bytearray | None = bytearray(SLOTS)
        for key in keys:
            self.waiting[slot_of(key)] = 1

    def waiting_of(self, store: str) -> bytearray | None:
        return self.waiting


@pytest.fixture
def routed() -> tuple[RouterNet, bytes, bytes, Any]:
    """Return a two-node network, a key of node 2 that is in handover, one that is served, and the handover."""
    net = RouterNet(2)
    late, there = net.key_of(2), net.key_of(2, 1)
    waiting: Any = Waiting(late)
    net.nodes[2].router._handover = waiting
    return net, late, there, waiting


@pytest.mark.parametrize("asked", [1, 2])
def test_only_commands_on_slots_in_handover_wait(routed: Any, asked: int) -> None:
    net, late, there, waiting = routed
    clients = [net.nodes[asked].client() for _ in range(3)]
    clients[0].send(request("SET", late, "v"))
    clients[1].send(request("MSET", there, "v", late, "v"))
    net.clock.pump([0.001] * 500)
    assert [client.replies() for client in clients[:2]] == [b"", b""]
    assert not net.nodes[2].store.contains(late)
    assert clients[2].run("SET", there, "w") == OK
    waiting.waiting = None
    net.clock.pump([0.001] * round(2000 * FORWARD_RETRY_MAX_SECONDS))
    assert [client.replies() for client in clients[:2]] == [OK, OK]


class Disk:
    """Reply barrier that treats every write as already durable."""

    def hold(self, entries: object, requests: object, done: object) -> bool:
        return False


@pytest.mark.parametrize("asked", [1, 2])
def test_commands_also_wait_in_a_store_with_a_disk_barrier(routed: Any, asked: int) -> None:
    net, late, _, waiting = routed
    net.nodes[2].keyspace.guard_stores(lambda store: Disk())
    client = net.nodes[asked].client()
    client.send(request("SET", late, "v"))
    net.clock.pump([0.001] * 100)
    assert client.replies() == b""
    assert not net.nodes[2].store.contains(late)
    waiting.waiting = None
    net.clock.pump([0.001] * round(2000 * FORWARD_RETRY_MAX_SECONDS))
    assert client.replies() == OK


def test_store_wide_commands_wait_for_slots_in_handover(routed: Any) -> None:
    net, late, _, waiting = routed
    net.nodes[2].store.put(late, b"v")
    clients = [net.nodes[asked].client() for asked in (1, 2)]
    for client in clients:
        client.send(request("DBSIZE"))
    net.clock.pump([0.001] * 100)
    assert [client.replies() for client in clients] == [b"", b""]
    waiting.waiting = None
    net.clock.pump([0.001] * 100)
    assert [client.replies() for client in clients] == [integer(1)] * 2


def test_readonly_reads_do_not_wait_for_a_handover(routed: Any) -> None:
    net, late, _, waiting = routed
    net.nodes[2].store.put(late, b"v")
    client = net.nodes[2].client()
    assert client.run("READONLY") == OK
    assert client.run("GET", late) == bulk(b"v")
    client.send(request("SET", late, "w"))
    net.clock.pump([0.001] * 100)
    assert client.replies() == b""
    waiting.waiting = None
    net.clock.pump([0.001] * 1000)
    assert client.replies() == OK

"""Failover in the cluster simulator: the longest history wins, and stale writes are discarded (consistency.md, rules 20, 21)."""

from typing import Any
from unittest.mock import patch

import pytest
from twisted.internet.defer import Deferred, maybeDeferred

from hypercache.cluster.control.reconciler import Reconciler
from hypercache.replication.stream.peer_feed import AckWatch
from hypercache.replication.sync._limits import LEASE_MARGIN
from hypercache.replication.sync.failover import Outcome
from hypercache.replication.sync.transfer import RecordTransfer
from hypercache.slots import slot_of
from tests.harness.simulated import SimulatedCluster
from tests.replication.sync.bank import Bank, await_agreement, await_balances, await_in_sync, both, fail_with_a_stale_write, restart

pytestmark = pytest.mark.few_slots


def is_replaceable(bank: Bank) -> bool:
    return not bank.state.members[bank.first].may_be_primary


@both
@pytest.mark.parametrize("restart", [False, True], ids=["stays down", "restarts at once"])
def test_a_write_that_only_the_other_replica_has_confirmed_survives(sharding: str, restart: bool) -> None:
    bank = Bank(sharding)
    bank.stall(bank.second)
    bank.transfer(bank.first, 0, 1, 10)
    bank.wait(lambda: bank.balances(bank.third) == [90, 110, 100])
    bank.kill(bank.first)
    lease_ends = bank.world.clock.seconds() + LEASE_MARGIN * bank.world.settings.replication.lease
    if restart:
        bank.start(bank.first)
    bank.wait(lambda: is_replaceable(bank), step=0.002)
    began = max(bank.world.clock.seconds(), 0 if restart else lease_ends)
    assert bank.successor() == bank.second
    assert bank.world.clock.seconds() - began < 0.1
    assert bank.balances(bank.second) == [90, 110, 100]


@pytest.mark.medium
def test_a_failover_waits_for_a_busy_replica_that_is_ahead() -> None:
    bank = Bank("off")
    bank.stall(bank.second)
    bank.transfer(bank.first, 0, 1, 30)
    bank.run(0.1)
    failover = bank.node(bank.third).sharding.replication.failover
    link = bank.node(bank.second).cluster_port.link_to(bank.third)
    assert link is not None
    answer, withheld = failover.answer, []

    def withhold(*arguments: Any) -> Deferred[Any]:
        withheld.append((arguments, response := Deferred()))
        return response

    with patch.object(failover, "answer", withhold):
        bank.kill(bank.first)
        for _ in range(12):
            link.postpone_timeouts(link.factory.clock.seconds())
            bank.run(1.0)
    assert bank.first in bank.node(bank.second).sharding.replication.failover.pending
    for arguments, response in withheld:
        maybeDeferred(answer, *arguments).chainDeferred(response)
    assert bank.balances(bank.successor()) == [70, 130, 100]


@pytest.mark.medium
def test_the_failure_of_an_idle_node_leaves_the_others_in_sync() -> None:
    bank = Bank("off", size=5)
    idle = next(number for number in bank.running() if number not in bank.replicas)
    replicator = bank.node(idle).sharding.replication.replicator
    bank.slow_down(0.1)
    for number in replicator.peers:
        # As at the end of a sync with each member.
        bank.node(number).sharding.replication.inbound.by_node[idle].torn = True
        replicator.confirm_in_sync(number)
        bank.run(0.01)
    bank.run(1.0)
    bank.slow_down(0)
    bank.kill(idle)
    for _ in range(500):
        bank.run(0.01)
        assert all(bank.state.members[number].may_be_primary for number in bank.running())
    assert not bank.state.members[idle].is_alive


def test_a_replica_that_lacks_only_units_of_other_slots_does_not_wait_for_a_feed() -> None:
    bank = Bank("on", size=4)
    view = bank.node(1).sharding.ring.view
    holders = {key: view.holders(slot_of(key.encode()), 3) for key in map(str, range(100))}
    key = next(key for key, nodes in holders.items() if nodes[0] == bank.first and bank.third not in nodes)
    assert bank.ask(bank.first, "SET", key, 1) == b"OK"
    bank.run(0.01)
    with patch.object(AckWatch, "is_in_sync", lambda _: False):
        bank.kill(bank.first)
        bank.wait(lambda: not bank.state.members[bank.first].is_alive)
        bank.run(2.0)
    assert bank.node(bank.third).sharding.replication.failover.failed[bank.first].outcome is Outcome.IN_SYNC


def test_a_restarted_primary_does_not_catch_up_before_its_failover() -> None:
    bank = Bank("off")
    bank.stall(bank.second)
    bank.transfer(bank.first, 0, 1, 10)
    bank.wait(lambda: bank.balances(bank.third) == [90, 110, 100])
    bank.kill(bank.first)
    bank.start(bank.first)
    with patch.object(Reconciler, "_member_update", lambda self, state: None):
        bank.run(1.0)
        assert not bank.node(bank.first).sharding.replication.groups.is_in_sync
    bank.settle([90, 110, 100])


def test_the_successor_sends_the_other_replica_what_that_lacks() -> None:
    bank = Bank("off")
    bank.stall(bank.third)
    bank.transfer(bank.first, 0, 1, 10)
    bank.wait(lambda: bank.balances(bank.second) == [90, 110, 100])
    bank.kill(bank.first)
    bank.transfer(bank.successor(), 1, 2, 5)
    bank.run(0.05)
    assert bank.balances(bank.third) == [90, 105, 105]


@pytest.mark.medium
@both
@pytest.mark.parametrize("cause", ["torn", "far behind", "full"])
def test_a_replica_that_is_not_in_sync_is_not_promoted(sharding: str, cause: str) -> None:
    bank = Bank(sharding)
    second = bank.node(bank.second)
    bank.stall(bank.second)
    if cause == "far behind":
        bank.node(bank.third).sharding.replication.inbound.backlog_bytes = 0
    bank.transfer(bank.first, 0, 1, 10)
    assert bank.ask(bank.first, "APPEND", bank.accounts[0] + "-history", "x" * 5000) == 5000
    bank.run(0.05)
    if cause == "full":
        second.keyspace.maxmemory = 1
    elif cause == "torn":
        # Half of a transfer that no replica has in full arrives through anti-entropy.
        bank.stall(bank.third)
        bank.transfer(bank.first, 1, 2, 7)
        record: Any = bank.node(bank.first).keyspace.stores["default"].record(key := bank.accounts[2].encode())
        second.keyspace.stores["default"].apply_put(key, record.value, 0, record.stamp)
        second.sharding.replication.inbound.by_node[bank.first].torn = True
    bank.kill(bank.first)
    # Otherwise it would catch up, and take an unsharded store back, before the lease has ended.
    with patch.object(second.sharding.replication.copies, "is_complete", lambda: False):
        bank.wait(lambda: is_replaceable(bank))
        began = bank.world.clock.seconds()
        assert bank.successor() == bank.third
    assert bank.world.clock.seconds() - began < (1.0 if cause == "full" else 0.2)
    assert bank.balances(bank.third) == [90, 110, 100]
    second.keyspace.maxmemory = 0
    bank.wait(lambda: bank.state.members[bank.second].may_be_primary)
    assert bank.balances(bank.second) == bank.balances(bank.third) == [90, 110, 100]


@pytest.mark.medium
@both
@pytest.mark.parametrize("fault", ["restart", "quick restart", "pause", "partition"])
def test_unreplicated_writes_of_a_returning_primary_are_discarded(sharding: str, fault: str) -> None:
    # The catch-up takes longer than the return to the cluster.
    bank = Bank(sharding, "replication.rebalance_rate=100000")
    host, others = bank.world.hosts[bank.first], [bank.second, bank.third]
    bank.partition([bank.first], others)
    bank.transfer(bank.first, 0, 1, 10)
    assert bank.ask(bank.first, "SET", bank.accounts[0] + "-new", "x" * 60_000) == b"OK"
    if fault == "pause":
        host.sleep()
    elif fault != "partition":
        host.die(durable=True)
    if fault == "quick restart":
        bank.heal()
        host.start()
    bank.transfer(bank.successor(), 1, 2, 5)
    bank.node(bank.first if host.alive else bank.second).sharding.replication.anti_entropy.pace.spend(600_000)
    bank.heal()
    host.wake()
    if not host.alive:
        host.start()
    bank.settle([100, 95, 105])
    assert bank.counts() == [3, 3, 3]


def test_a_primary_that_hears_but_is_not_heard_stops_before_it_gets_its_successors_writes() -> None:
    bank = Bank("off")
    bank.partition([bank.first], [bank.second, bank.third], one_way=True)
    bank.transfer(bank.first, 0, 1, 10)
    bank.run(2.1)
    assert bank.first not in bank.serving()
    client = bank.client(bank.first)
    assert client.ask("READONLY") == b"OK"
    client.send("GET", bank.accounts[0])
    bank.run(0.1)
    assert b"90" not in client.replies


def test_a_stale_write_does_not_return_from_the_disk_after_another_restart() -> None:
    bank = Bank("off")
    bank.stall(bank.second, bank.third)
    bank.transfer(bank.first, 0, 1, 10)
    stale: Any = bank.node(bank.first).keyspace.stores["default"].record(key := bank.accounts[0].encode())
    bank.kill(bank.first, durable=True)
    bank.start(bank.first)
    bank.successor()
    bank.settle([100, 100, 100])
    assert bank.node(bank.first).keyspace.stores["default"].is_later(key, stale.stamp)
    bank.kill(bank.first, durable=True)
    bank.start(bank.first)
    assert bank.balances(bank.first) == [100, 100, 100]


@pytest.mark.medium
def test_the_only_copy_of_a_key_is_not_discarded() -> None:
    bank = Bank("on")
    store = bank.node(bank.first).keyspace.stores["default"]
    bank.stall(bank.second, bank.third)
    bank.transfer(bank.first, 0, 1, 10)
    for number in (bank.second, bank.third):
        bank.node(number).sharding.replication.inbound.by_node[bank.first].torn = True
    assert store.peek(bank.accounts[0].encode()) == b"90"
    bank.kill(bank.first, durable=True)
    bank.start(bank.first)
    bank.wait(lambda: all(bank.balances(number) == [90, 110, 100] for number in bank.replicas))


def test_a_readonly_client_is_served_by_the_primary_while_its_replica_is_torn() -> None:
    bank = Bank("off")
    bank.stall(bank.second)
    bank.transfer(bank.first, 0, 1, 10)
    client = bank.client(bank.second)
    assert client.ask("READONLY") == b"OK"
    assert client.ask("GET", bank.accounts[0]) == b"100"
    bank.node(bank.second).sharding.replication.inbound.by_node[bank.first].torn = True
    assert client.ask("GET", bank.accounts[0]) == b"90"


@both
def test_the_slots_that_the_core_reads_at_a_replica_follow_a_failover_and_a_restart(sharding: str) -> None:
    bank = Bank(sharding)
    slot, seen = slot_of(bank.accounts[0].encode()), set()

    def compare_while_running() -> None:
        for _ in range(200):
            bank.run(0.02)
            for node in map(bank.node, bank.running()):
                router, store = node.server.router, node.keyspace.stores["default"]
                primary = router._ring.view.of("default").primaries[slot]
                may_read = router.view.of("default").holds(slot, 3) and router._is_consistent_with(primary)
                assert router._may_read_here(store, node.server.table.commands["get"], [], slot) == may_read
                slots = router.replica_slots(store)
                assert bool(slots and slots[slot]) == (may_read and bool(router.view.live) and not router.halted)
                seen.add((router.view.own_id, may_read))

    bank.transfer(bank.first, 0, 1, 10)
    compare_while_running()
    bank.kill(bank.first, durable=True)
    compare_while_running()
    bank.start(bank.first)
    compare_while_running()
    assert {(bank.second, True), (bank.second, False)} <= seen


# Second faults


@pytest.mark.medium
@both
@pytest.mark.parametrize("durable", [False, True], ids=["empty", "from the log"])
def test_a_stale_write_stays_discarded_after_each_successor_has_restarted(sharding: str, durable: bool) -> None:
    bank = Bank(sharding)
    fail_with_a_stale_write(bank)
    bank.transfer(bank.successor(), 1, 2, 5)
    for number in (bank.second, bank.third):
        restart(bank, number, durable=durable)
        await_in_sync(bank, number)
    bank.start(bank.first)
    await_balances(bank, [100, 95, 105])


@pytest.mark.medium
@both
def test_a_successor_that_was_down_during_the_failover_discards_a_stale_write(sharding: str) -> None:
    bank = Bank(sharding)
    bank.kill(bank.second, durable=True)
    bank.wait(lambda: not bank.state.members[bank.second].is_alive, step=0.1)
    # The primary may have to catch up in that failover. Then it would not be the primary when it fails.
    await_agreement(bank, bank.second)
    await_in_sync(bank, bank.first, bank.third)
    fail_with_a_stale_write(bank)
    bank.start(bank.second)
    bank.wait(lambda: not bank.state.members[bank.first].is_alive, step=0.1)
    await_in_sync(bank, bank.second)
    bank.transfer(bank.second, 1, 2, 5)
    bank.start(bank.first)
    await_balances(bank, [100, 95, 105])


@pytest.mark.medium
@both
@pytest.mark.parametrize("order", ["successors first", "all at once", "one successor never"])
def test_a_stale_write_stays_discarded_after_all_nodes_were_down(sharding: str, order: str) -> None:
    bank = Bank(sharding)
    fail_with_a_stale_write(bank)
    bank.transfer(bank.successor(), 1, 2, 5)
    bank.run(0.1)
    restart(bank, bank.second, bank.third, durable=True)
    if order == "successors first":
        await_in_sync(bank, bank.second, bank.third)
    elif order == "one successor never":
        bank.kill(bank.third)
    bank.start(bank.first)
    await_balances(bank, [100, 95, 105])


@pytest.mark.medium
@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_a_stale_write_stays_discarded_after_its_node_has_left_the_ring(fault: str) -> None:
    bank = Bank("off", "raft.out_after=2")
    host = bank.world.hosts[bank.first]
    bank.partition([bank.first], [bank.second, bank.third])
    bank.transfer(bank.first, 0, 1, 30)
    host.sleep() if fault == "pause" else host.die(durable=True)
    bank.wait(lambda: not bank.state.in_ring(bank.first), step=0.1)
    bank.transfer(bank.second, 1, 2, 5)
    restart(bank, bank.second, durable=True)
    await_in_sync(bank, bank.second)
    bank.heal()
    host.wake() if fault == "pause" else host.start()
    bank.wait(lambda: bank.state.in_ring(bank.first), step=0.1)
    await_balances(bank, [100, 95, 105])


@pytest.mark.medium
@pytest.mark.parametrize("replicas", [2, 3])
@pytest.mark.parametrize("order", ["successors first", "all at once"])
def test_a_failed_node_keeps_its_data_if_its_successors_have_lost_theirs(replicas: int, order: str) -> None:
    bank = Bank("off", f"replication.replicas={replicas}")
    fail_with_a_stale_write(bank)
    bank.successor()
    bank.run(0.1)
    restart(bank, *bank.replicas[1:], durable=False)
    if order == "successors first":
        await_in_sync(bank, *bank.replicas[1:])
    bank.start(bank.first)
    await_balances(bank, [70, 130, 100])


@pytest.mark.medium
def test_a_log_from_before_the_failover_does_not_discard_the_failed_nodes_writes() -> None:
    bank = Bank("off", size=5)
    hosts = bank.world.hosts
    hosts[bank.second].die(durable=True)
    bank.transfer(bank.first, 0, 1, 30)
    bank.wait(lambda: bank.balances(bank.third) == [70, 130, 100])
    hosts[bank.first].die(durable=True)
    await_agreement(bank, bank.first)
    hosts[bank.third].die()
    hosts[bank.second].start()
    await_in_sync(bank, bank.second)
    hosts[bank.first].start()
    await_balances(bank, [70, 130, 100])


@pytest.mark.medium
@pytest.mark.parametrize("restarts", [1, 2])
def test_an_older_copy_of_a_log_does_not_discard_the_failed_nodes_writes(restarts: int) -> None:
    bank = Bank("off")
    hosts, disk = bank.world.hosts, bank.world.hosts[bank.second].disk
    copy = disk.capture(), list(disk.boots)
    bank.transfer(bank.first, 0, 1, 30)
    bank.wait(lambda: bank.balances(bank.second) == bank.balances(bank.third) == [70, 130, 100])
    hosts[bank.first].die(durable=True)
    await_agreement(bank, bank.first)
    hosts[bank.third].die()
    hosts[bank.second].die(durable=True)
    disk.images, disk.boots = copy
    for _ in range(restarts):
        restart(bank, bank.second, durable=True)
    hosts[bank.first].start()
    await_balances(bank, [70, 130, 100])


@pytest.mark.medium
def test_the_only_copy_of_a_store_with_one_replica_outlasts_a_restart_of_the_other_nodes() -> None:
    cluster = SimulatedCluster(3, "replication.replicas=1", "raft.out_after=2", "replication.repair_interval=2")
    cluster.fill()
    cluster.kill(3, durable=True)
    cluster.run(5.0)
    cluster.kill(2, durable=True)
    cluster.start(2)
    cluster.run(5.0)
    # Its slots wait for it, also after `raft.out_after`.
    assert cluster.state.in_ring(3)
    cluster.start(3)
    cluster.wait_ready(3)
    assert cluster.is_filled(1)


@pytest.mark.medium
def test_a_unit_that_anti_entropy_has_overtaken_leaves_the_replica_torn() -> None:
    bank = Bank("off", "replication.window=1")
    replication, stream = bank.node(bank.first).sharding.replication, bank.node(bank.second).sharding.replication.inbound.by_node
    position = stream[bank.first].position
    # Each large value is a part of its own, and takes a round trip.
    assert bank.ask(bank.first, "MSET", *[word for number in range(200) for word in (number, "x" * 10_000)]) == b"OK"
    bank.transfer(bank.first, 0, 1, 30)
    RecordTransfer(replication.anti_entropy, bank.second, "default", [bank.accounts[0].encode()], lambda *_: None, urgent=True)
    bank.wait(lambda: bank.balances(bank.second) == [70, 100, 100], step=0.0002)
    assert stream[bank.first].position == position
    bank.wait(lambda: not stream[bank.first].torn, step=0.0002)
    assert bank.balances(bank.second) == [70, 130, 100]


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_a_stale_write_stays_discarded_in_a_slot_that_its_node_does_not_get_back(fault: str) -> None:
    cluster = SimulatedCluster(3, "replication.replicas=2", "raft.out_after=2", "replication.repair_interval=30", level="async")
    host, view = cluster.world.hosts[3], cluster.node(3).sharding.ring.view
    keys = [key for number in range(200) if view.primaries[slot_of((key := f"{{{number}}}").encode())] == 3]
    assert cluster.ask(3, "MSET", *[word for key in keys for word in (key, "replicated")]) == b"OK"
    cluster.run(0.1)
    cluster.renew_leases()
    cluster.partition([3], [1, 2])
    assert cluster.ask(3, "MSET", *[word for key in keys for word in (key, "stale")]) == b"OK"
    host.sleep() if fault == "pause" else host.die(durable=True)
    cluster.wait(lambda: not cluster.state.in_ring(3), step=0.1)
    for _ in range(2):
        cluster.world.add(0.0)
    cluster.wait(lambda: len(cluster.state.ring) == 4, step=0.1)
    cluster.heal()
    host.wake() if fault == "pause" else host.start()
    cluster.wait(lambda: cluster.state.in_ring(3) and sum(cluster.counts()) == 2 * len(keys), seconds=70, step=0.5)
    assert len(cluster.node(3).keyspace.stores["default"]) < len(keys)
    assert set(cluster.ask(1, "MGET", *keys)) == {b"replicated"}


@pytest.mark.medium
@both
def test_repair_does_not_overtake_a_transaction_that_is_long_in_transit(sharding: str) -> None:
    bank = Bank(sharding)
    bank.stall(bank.second, bank.third)
    bank.transfer(bank.first, 0, 1, 30)
    bank.run(6.0)
    bank.kill(bank.first, durable=True)
    successor = bank.successor()
    assert bank.node(successor).sharding.replication.failover.failed[bank.first].outcome is Outcome.IN_SYNC
    assert bank.balances(successor) == [100, 100, 100]


@pytest.mark.parametrize("size", [10, 300_000])
def test_a_replica_stays_in_sync_while_it_is_repaired(size: int) -> None:
    bank = Bank("on")
    replica, primary = (bank.node(number).sharding.replication for number in (bank.second, bank.first))
    store = bank.node(bank.second).keyspace.stores["default"]
    assert bank.ask(bank.first, "SET", "{bank}history", "x" * size) == b"OK"
    assert bank.ask(bank.first, "DEL", "{bank}c") == 1
    bank.run(0.1)
    store.drop_slot(slot_of(b"bank"))
    store.apply_put(b"{bank}c", b"100", 0, 1)
    bank.wait(lambda: primary.repair.repaired or replica.inbound.is_torn(bank.first), step=0.0002)
    assert not replica.inbound.is_torn(bank.first)
    assert (bank.balances(bank.second), store.peek(b"{bank}history")) == ([100, 100, 0], b"x" * size)

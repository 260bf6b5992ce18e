"""A primary fails while its replicas have served its slots on their own. One whole copy wins, and it has all confirmed writes."""

from unittest.mock import patch

import pytest
from msgspec.structs import replace

from hypercache.replication._copies.copies import Copies
from hypercache.replication.sync.failover import Failover
from hypercache.slots import ALL_SLOTS, slot_of
from hypercache.wire import ErrorCode
from hypercache.wire.messages import GenericError
from tests.harness.simulated import KEYS
from tests.replication.copies.test_clusters import cut_off, settle, stat
from tests.replication.copies.test_replacement import sharded, values
from tests.replication.sync.bank import Bank, await_balances, await_in_sync

pytestmark = pytest.mark.medium


def elections(bank):
    found = []
    for number in bank.running():
        bank.node(number).sharding.replication.copies.elected.subscribe(lambda store, *_: found.append(store))
    return found


def separate_replicas(bank):
    """Kill the primary with a transfer that only its log has, and let each replica lose the other."""
    bank.run(0.1)
    bank.stall(bank.second, bank.third)
    bank.transfer(bank.first, 0, 2, 1)
    bank.partition([bank.second], [bank.third])
    bank.kill(bank.first, durable=True)
    for number in (bank.second, bank.third):
        cut_off(bank, number)


@pytest.mark.parametrize(
    ("lagging", "branching", "winner"),
    [
        ("", "second", "third"),
        ("", "third", "second"),
        ("", "second third", "second"),
        ("second", "second", "third"),
        ("second", "third", "third"),
        ("second", "second third", "third"),
        ("third", "second", "second"),
        ("third", "third", "second"),
        ("third", "second third", "second"),
    ],
)
def test_the_longest_history_wins_and_then_a_copy_without_a_branch(lagging, branching, winner):
    bank = Bank("on")
    elected = elections(bank)
    bank.stall(*[getattr(bank, each) for each in lagging.split()])
    bank.transfer(bank.first, 0, 1, 30)
    separate_replicas(bank)
    for name in branching.split():
        bank.transfer(getattr(bank, name), *{"second": (1, 2, 5), "third": (0, 2, 7)}[name])
    expected = bank.balances(getattr(bank, winner))
    bank.heal()
    bank.wait(lambda: not bank.state.members[bank.first].is_alive)
    settle(bank)
    bank.start(bank.first)
    await_balances(bank, expected)
    assert (elected, stat(bank, "hypercache_merged_writes")) == ([], 0)


def test_a_replica_with_a_branch_steps_down_only_after_it_has_passed_on_its_units():
    bank = Bank("on")
    bank.stall(bank.third)
    bank.transfer(bank.first, 0, 1, 30)
    separate_replicas(bank)
    bank.transfer(bank.second, 1, 2, 5)
    with patch.object(Failover, "has_stepped_back", lambda *_: False):
        failover = bank.node(bank.second).sharding.replication.failover
        with patch.object(failover, "answer", lambda *_: GenericError(ErrorCode.STALE_RING, 0, "later")):
            bank.heal()
            bank.wait(bank.node(bank.second).sharding.replication.copies.must_step_down)
            bank.run(3.0)
            assert bank.state.members[bank.second].may_be_primary
    settle(bank)
    assert [bank.balances(number) for number in bank.running()] == [[70, 125, 105]] * 2


def test_a_hold_that_begins_with_a_ring_change_starts_no_slot_election():
    bank, returning = Bank("on"), 2
    bank.set_sharding("off", "db1")
    groups, elected = bank.node(returning).sharding.handover, elections(bank)
    bank.pause(returning)
    bank.wait(lambda: not bank.state.members[returning].is_alive)
    groups.of("db1").ring.changed.subscribe(lambda old, new: groups.publish())
    bank.resume(returning)
    await_in_sync(bank, returning)
    assert elected == []


@pytest.mark.parametrize("writers", [(1, 2), (1, 2, 3)])
def test_branches_are_replaced_although_the_outboxes_of_their_nodes_have_overflowed(writers):
    cluster = sharded("replication.outbox=1")
    for number in (2, 3):
        cluster.partition([number], range(1, number))
    cluster.run(3.0)
    for number in writers:
        for key in KEYS:
            assert {cluster.ask(number, "SET", each, 1) for each in (f"{key}:{number}", f"{{{key}}}{number}")} == {b"OK"}
    cluster.heal()
    cluster.wait(lambda: all(cluster.node(number).sharding.replication.copies.is_settled for number in writers), 8)
    cluster.wait(lambda: values(cluster, [f"{key}:{number}" for key in KEYS for number in writers]) == {b"1"}, step=0.1)


def without_comparisons():
    return patch.object(Copies, "unready", lambda *_: ALL_SLOTS)


@pytest.mark.parametrize("order", [1, -1], ids=["successor", "last replica"])
@pytest.mark.parametrize("is_torn", [False, True])
def test_the_units_that_a_branch_receives_after_the_partition_do_not_make_it_win(order, is_torn):
    bank = Bank("on")
    elected = elections(bank)
    branching, following = bank.replicas[1:][::order]
    ring = bank.node(branching).sharding.ring
    with without_comparisons(), patch.object(bank.node(branching).sharding, "suspects_changed"):
        ring.suspect([bank.first, following])
        bank.transfer(branching, 1, 2, 5)
        ring.suspect([])
        bank.transfer(bank.first, 0, 1, 30)
        bank.run(0.1)
        bank.stall(following)
        assert bank.ask(bank.first, "SET", "{bank}late", 1) == b"OK"
        bank.wait(lambda: bank.node(branching).keyspace.stores["default"].peek(b"{bank}late"))
        bank.node(branching).sharding.replication.inbound.by_node[bank.first].torn = is_torn
        bank.kill(bank.first)
        bank.run(2.0)
    settle(bank)
    assert [bank.balances(number) for number in bank.running()] == [[70, 130, 100]] * 2
    assert not elected


@pytest.mark.parametrize("asks_late", [False, True])
def test_a_replica_that_is_behind_a_branch_does_not_lose_its_own_slots_to_it(asks_late):
    bank = Bank("on")
    key = f"{{{bank.key_of(bank.third).decode()}}}"
    bank.stall(bank.third)
    bank.transfer(bank.first, 0, 1, 30)
    separate_replicas(bank)
    assert [bank.ask(bank.third, "SET", key, "kept"), bank.ask(bank.second, "SET", key, "stale")] == [b"OK"] * 2
    answer = Failover.answer

    def answer_later(self, peer, request, version):
        is_delayed = asks_late and peer == bank.third and (self.pending or not self.failed)
        return GenericError(ErrorCode.STALE_RING, 0, "later") if is_delayed else answer(self, peer, request, version)

    with without_comparisons(), patch.object(Failover, "answer", answer_later):
        bank.heal()
        bank.wait(lambda: bank.node(bank.third).sharding.replication.failover.is_behind, step=0.0005)
        bank.run(2.0)
    bank.run(2.0)
    settle(bank)
    assert (values(bank, [key]), bank.balances(bank.third)) == ({b"kept"}, [70, 130, 100])


def test_a_branch_is_not_served_while_the_failover_of_another_node_goes_on():
    bank = Bank("on", size=5)
    other = max(set(bank.running()) - set(bank.replicas))
    for number in bank.running():
        bank.partition([number], set(bank.running()) - {number})
    bank.kill(bank.first)
    bank.run(3.0)
    bank.transfer(bank.second, 1, 2, 5)
    failover, answer, delayed = bank.node(bank.second).sharding.replication.failover, Failover.answer, {bank.first, other}

    def answer_later(self, peer, request, version):
        is_delayed = request.node_id in delayed and peer == bank.second
        return GenericError(ErrorCode.STALE_RING, 0, "later") if is_delayed else answer(self, peer, request, version)

    with patch.object(Failover, "answer", answer_later):
        bank.heal()
        bank.wait(lambda: failover.pending == {bank.first})
        bank.kill(other)
        bank.wait(lambda: failover.pending == delayed)
        replies = bank.send(bank.second, "INCR", bank.accounts[1])
        delayed.remove(bank.first)
        bank.wait(lambda: failover.pending == delayed)
        bank.run(0.5)
        assert replies == []
    assert bank.wait_reply(replies) == 101


def test_the_branch_of_an_earlier_primary_is_not_taken_for_that_of_the_failed_one():
    bank = Bank("on")
    bank.node(bank.third).sharding.replication.copies.update(
        "default", ALL_SLOTS, lambda copy: replace(copy, served=copy.open.last)
    )
    separate_replicas(bank)
    bank.transfer(bank.second, 0, 1, 5)
    bank.transfer(bank.third, 1, 2, 7)
    expected, answer = bank.balances(bank.second), Failover.answer

    def answer_later(self, peer, request, version):
        return GenericError(ErrorCode.STALE_RING, 0, "later") if peer == bank.second else answer(self, peer, request, version)

    failovers = [bank.node(number).sharding.replication.failover for number in (bank.second, bank.third)]
    with patch.object(Failover, "answer", answer_later):
        bank.heal()
        bank.wait(lambda: not bank.state.members[bank.first].is_alive)
        bank.run(1.0)
        assert [each.pending for each in failovers] == [{bank.first}, set()]
        replication, key = bank.node(bank.second).sharding.replication, bank.accounts[2].encode()
        version = key, bank.node(bank.third).keyspace.stores["default"].last_stamp(key)
        assert not replication.gate.accepts(replication.replicator.link_to(bank.third), "default", [version])
    settle(bank)
    bank.start(bank.first)
    await_balances(bank, expected)


def test_a_replica_that_is_behind_a_branch_serves_the_slots_that_it_takes_back_after_a_stall():
    bank = Bank("on")
    behind, branching = bank.node(bank.third).sharding, bank.node(bank.second).sharding
    order = bank.third, bank.first, bank.second
    key = next(key for key in map("{{{}}}".format, range(999)) if behind.ring.view.holders(slot_of(key.encode()), 3) == order)
    bank.stall(bank.third)
    bank.transfer(bank.first, 0, 1, 30)
    assert bank.ask(bank.third, "SET", key, "kept") == b"OK"
    bank.run(0.1)
    with without_comparisons():
        with patch.object(branching, "suspects_changed"):
            branching.ring.suspect([bank.first, bank.third])
            bank.transfer(bank.second, 1, 2, 5)
            assert bank.ask(bank.second, "SET", key, "stale") == b"OK"
            branching.ring.suspect([])
        bank.pause(bank.first)
        behind.replication.groups.hold()
        behind.replication.groups.release(reclaim=True)
        bank.wait(lambda: behind.replication.failover.is_behind, step=0.0005)
    bank.kill(bank.first)
    bank.wait(lambda: not behind.replication.failover.is_behind)
    settle(bank)
    assert (values(bank, [key]), bank.balances(bank.third)) == ({b"kept"}, [70, 125, 105])

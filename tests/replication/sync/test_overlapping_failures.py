"""A second replica is silent or absent during a failover (consistency.md, rules 20 and 21)."""

from unittest.mock import patch

import pytest

from hypercache.cluster_state.commands import MemberLevel, SetWeight
from hypercache.replication._copies.gate import CopyGate
from hypercache.slots import ALL_SLOTS, slot_of
from tests.replication.sync.bank import Bank, await_balances, await_in_sync, both, restart

pytestmark = [pytest.mark.deterministic, pytest.mark.few_slots]

SLOW_ELECTION = 6.0, 6.1


def bystanders(bank):
    return [number for number in bank.world.hosts if number not in bank.replicas]


def five_nodes(sharding, *settings):
    """Return a bank whose leader is no replica of the accounts."""
    bank = Bank(sharding, *settings, size=5)
    log = bank.world.log
    log.transfer(log.members[log.leader], bystanders(bank)[0])
    bank.run(1.0)
    bank.renew_leases()
    return bank


def replication(bank, number):
    return bank.node(number).sharding.replication


def serves(bank, number):
    owned = bank.node(number).keyspace.stores["default"].owned
    return owned is None or bool(owned[slot_of(bank.accounts[0].encode())])


def await_failure(bank, number):
    bank.wait(lambda: not bank.state.members[number].may_be_primary, step=0.001)


def assert_waits(bank, number, seconds):
    for _ in range(int(seconds / 0.05)):
        bank.run(0.05)
        assert not serves(bank, number)


def transfer_after_restart(bank, number):
    """Start a replica after the failover, and transfer. The successor does not serve while it is the only one in sync."""
    successor = bank.successor()
    bank.start(number)
    await_in_sync(bank, number)
    bank.transfer(successor, 1, 2, 5)


def hide_a_write_on_the_third(bank):
    """Kill the primary with a transfer that only the third replica has. That one does not learn of the failure."""
    bank.stall(bank.second)
    bank.transfer(bank.first, 0, 1, 30)
    bank.wait(lambda: bank.balances(bank.third) == [70, 130, 100])
    bank.world.log.lagging.add(bank.third)
    bank.kill(bank.first)
    await_failure(bank, bank.first)
    bank.run(0.05)


# A silent replica


@both
def test_a_failover_waits_until_a_silent_replica_is_marked_down(sharding):
    bank = five_nodes(sharding)
    bank.stall(bank.second)
    bank.transfer(bank.first, 0, 1, 30)
    bank.run(0.1)
    bank.kill(bank.first, durable=True)
    # The third replica must fall silent just before the failover, which begins at once.
    bank.run(0.001)
    bank.pause(bank.third)
    await_failure(bank, bank.first)
    bank.run(0.05)
    bank.world.log.election_seconds = SLOW_ELECTION
    bank.world.log.depose()
    assert_waits(bank, bank.second, 5.0)
    transfer_after_restart(bank, bank.first)
    bank.resume(bank.third)
    await_balances(bank, [100, 95, 105])


@both
def test_a_failover_waits_for_a_replica_that_lags_in_the_log(sharding):
    bank = five_nodes(sharding)
    hide_a_write_on_the_third(bank)
    assert_waits(bank, bank.second, 8.0)
    bank.world.log.lagging.clear()
    assert bank.balances(bank.successor()) == [70, 130, 100]


@both
def test_a_node_that_has_refused_to_serve_still_waits_for_the_failover(sharding):
    bank = five_nodes(sharding)
    hide_a_write_on_the_third(bank)
    bank.partition([bank.second], set(bank.running()) - {bank.second})
    bank.wait(lambda: bank.node(bank.second).sharding.handover.holding)
    bank.heal()
    assert_waits(bank, bank.second, 2.0)
    assert not bank.node(bank.second).sharding.serving.texts()
    bank.world.log.lagging.clear()
    assert bank.balances(bank.successor()) == [70, 130, 100]


@both
@pytest.mark.parametrize("other", ["stays", "steps down"])
def test_a_replica_that_is_behind_serves_only_if_no_other_node_is_in_sync(sharding, other):
    bank = Bank(sharding)
    log = bank.world.log
    log.transfer(log.members[log.leader], bank.second)
    bank.run(1.0)
    replication(bank, bank.third).inbound.backlog_bytes = 0
    hide_a_write_on_the_third(bank)
    with patch.object(bank.node(bank.second).sharding, "is_fit", lambda: True):
        log.lagging.clear()
        bank.wait(lambda: replication(bank, bank.second).failover.is_behind)
        assert_waits(bank, bank.second, 5.0)
        if other == "steps down":
            log.append(MemberLevel(bank.third, 1, level=False))
            bank.run(0.1)
            assert not replication(bank, bank.second).failover.pending
    assert bank.successor() == (bank.third if other == "stays" else bank.second)


def test_a_replica_serves_if_it_finds_that_it_is_behind_when_it_is_the_last_one_in_sync():
    bank = Bank("on", size=4)
    log, (silent,) = bank.world.log, bystanders(bank)
    log.change_members(tuple(sorted(bank.replicas)), (silent,))
    bank.run(1.0)
    log.transfer(log.members[log.leader], bank.second)
    bank.run(1.0)
    assert log.leader == bank.second
    replication(bank, bank.third).inbound.backlog_bytes = 0
    bank.stall(bank.second)
    bank.transfer(bank.first, 0, 1, 30)
    bank.wait(lambda: bank.balances(bank.third) == [70, 130, 100])
    log.lagging.add(silent)
    for number in (bank.first, bank.third):
        restart(bank, number, durable=True)
        await_failure(bank, number)
        bank.run(1.0)
    bank.kill(silent)
    await_balances(bank, [70, 130, 100])


# A replica that returns late


def fail_two_replicas(bank, holder, fault):
    """Kill the primary without its data, and fail the only other node that has its last transfer."""
    bank.stall(*(number for number in bank.replicas[1:] if number not in (0, holder)))
    bank.transfer(bank.first, 0, 1, 30)
    bank.wait(lambda: bank.balances(holder) == [70, 130, 100])
    bank.kill(bank.first)
    bank.pause(holder) if fault == "pause" else bank.kill(holder, durable=True)
    await_failure(bank, holder)


@both
@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_a_stale_write_does_not_return_with_a_replica_after_its_primary_has_lost_it(sharding, fault):
    bank = five_nodes(sharding)
    fail_two_replicas(bank, bank.second, fault)
    transfer_after_restart(bank, bank.first)
    bank.resume(bank.second) if fault == "pause" else bank.start(bank.second)
    await_balances(bank, [100, 95, 105])


@both
def test_a_late_replica_with_the_only_copy_keeps_it(sharding):
    bank = Bank(sharding, "replication.replicas=2", size=5)
    fail_two_replicas(bank, bank.second, "kill")
    bank.start(bank.first)
    await_in_sync(bank, bank.first)
    bank.start(bank.second)
    await_balances(bank, [70, 130, 100])


def test_a_replica_that_has_refused_changes_gets_the_next_ones_as_soon_as_it_is_in_sync():
    bank = Bank("on")
    feed = replication(bank, bank.first).replicator.feeds[bank.third]
    into_third = replication(bank, bank.third).replicator.link_to(bank.first)
    with patch.object(CopyGate, "accepts_unit", lambda self, link, parts: link is not into_third):
        replication(bank, bank.third).inbound.by_node[bank.first].screened = True
        bank.transfer(bank.first, 0, 1, 30)
        bank.wait(lambda: feed.retry_at_ms > bank.node(bank.first).keyspace.now_ms + 3000)
    bank.world.log.append(MemberLevel(bank.third, 1, level=False))
    await_failure(bank, bank.third)
    await_in_sync(bank, bank.third)
    bank.transfer(bank.first, 1, 2, 5)
    bank.run(0.1)
    assert bank.balances(bank.third) == [70, 125, 105]
    assert replication(bank, bank.third).is_consistent_with(bank.first)


# A node that takes no part in the failover


def test_a_sync_of_a_former_ring_sends_nothing_to_a_node_that_does_not_hold_the_slot():
    """That node would take a valid write for stale, because it lacks it, and refuse it for ever."""
    bank, results = five_nodes("off"), []
    other = bystanders(bank)[0]
    replication(bank, bank.first).anti_entropy.sync(other, ALL_SLOTS, lambda job, in_sync: results.append(in_sync))
    bank.wait(lambda: results, step=0.001)
    assert (results, bank.balances(other)) == ([True], [0, 0, 0])


@both
def test_a_node_that_has_caught_up_takes_no_stale_write(sharding):
    bank = five_nodes(sharding)
    bank.partition([bank.first], [number for number in bank.running() if number != bank.first])
    bank.transfer(bank.first, 0, 1, 30)
    bank.pause(bank.first)
    bank.kill(bank.second)
    transfer_after_restart(bank, bank.second)
    bank.heal()
    bank.resume(bank.first)
    bank.run(5.0)
    assert bank.balances(bank.second) == [100, 95, 105]
    await_balances(bank, [100, 95, 105])


@both
def test_a_pending_replica_takes_no_stale_write(sharding):
    bank = five_nodes(sharding)
    bank.world.log.append(SetWeight(bank.second, 0))
    bank.wait(lambda: bank.node(bank.first).sharding.ring.view.pending, step=0.001)
    bank.extend_leases(bank.first)
    bank.partition([bank.first], [number for number in bank.running() if number != bank.first])
    bank.transfer(bank.first, 0, 1, 30)
    bank.pause(bank.first)
    bank.transfer(bank.successor(), 1, 2, 5)
    bank.run(1.0)
    (pending,) = (number for number in bystanders(bank) if any(bank.balances(number)))
    bank.heal()
    bank.partition([bank.first], [number for number in bank.running() if number not in (bank.first, pending)])
    bank.resume(bank.first)
    bank.run(2.0)
    assert bank.balances(pending) == [100, 95, 105]
    bank.heal()
    await_balances(bank, [100, 95, 105])


def test_an_undecided_record_does_not_keep_the_only_copy_from_its_replicas():
    bank = Bank("on", size=5)
    bank.run(2.0)
    bank.kill(bank.first, bank.second)
    bank.kill(bank.third, *bystanders(bank), durable=True)
    bank.run(5.0)
    bank.start(*bank.replicas)
    bank.run(3.5)
    assert bank.ask(bank.first, "INCRBY", bank.accounts[0], 1) == 101

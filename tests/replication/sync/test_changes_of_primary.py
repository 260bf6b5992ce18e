"""A store gets a new primary while a replica lacks writes of the old one, or while the old one still serves."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from hypercache.cluster_state.commands import MemberLevel, SetMemberState
from hypercache.cluster_state.state import MemberState
from hypercache.replication.sync.failover import Failover, Outcome
from hypercache.slots import slot_of
from tests.replication.sync.bank import Bank, both

pytestmark = [pytest.mark.deterministic, pytest.mark.few_slots, pytest.mark.medium]


def replication(bank, number):
    return bank.node(number).sharding.replication


def lead_from(bank, number):
    log = bank.world.log
    if log.leader != number:
        log.transfer(log.members[log.leader], number)
        bank.run(1.0)


def step_down(bank, number):
    """Make a node hand its slots over, and keep it from getting in sync again."""
    replication(bank, number).groups.stop()
    bank.world.log.append(MemberLevel(number, 1, level=False))


def reads_locally(bank, number):
    node = bank.node(number)
    slots = node.routing.router.replica_slots(node.keyspace.stores["default"])
    return bool(slots and slots[slot_of(bank.accounts[0].encode())])


def assert_reads_are_whole(bank, number):
    for _ in range(100):
        assert not reads_locally(bank, number) or sum(bank.balances(number)) == 300
        bank.run(0.001)


@both
@pytest.mark.parametrize("lags_in_the_log", [False, True])
@pytest.mark.parametrize("has_backlog", [True, False])
def test_a_replica_gets_the_last_writes_of_the_old_primary_from_the_new_one(sharding, lags_in_the_log, has_backlog):
    bank = Bank(sharding, "replication.repair_interval=60")
    lead_from(bank, bank.second)
    if not has_backlog:
        replication(bank, bank.second).inbound.backlog_bytes = 0
    if lags_in_the_log:
        bank.world.log.lagging.add(bank.third)
    bank.stall(bank.third)
    bank.transfer(bank.first, 0, 1, 30)
    step_down(bank, bank.first)
    assert bank.successor() == bank.second
    bank.transfer(bank.second, 1, 2, 5)
    assert_reads_are_whole(bank, bank.third)
    assert replication(bank, bank.second).stats()["hypercache_unit_fallbacks"] == (not has_backlog)
    bank.world.log.lagging.clear()
    bank.wait(lambda: bank.balances(bank.third) == [70, 125, 105], seconds=2)


@both
def test_a_replica_that_the_old_primary_has_torn_reads_nothing_locally_after_a_handover(sharding):
    bank = Bank(sharding)
    step_down(bank, bank.first)
    bank.successor()
    bank.run(0.1)
    assert reads_locally(bank, bank.third)
    replication(bank, bank.third).inbound.by_node[bank.first].torn = True
    assert not reads_locally(bank, bank.third)


@both
def test_a_replica_that_is_behind_in_a_failover_reads_nothing_locally(sharding):
    bank = Bank(sharding)
    lead_from(bank, bank.second)
    client = bank.client(bank.third)
    assert client.ask("READONLY") == b"OK"
    replication(bank, bank.second).inbound.backlog_bytes = 0
    bank.stall(bank.third)
    bank.transfer(bank.first, 0, 1, 30)
    bank.run(0.1)
    # Its step-down takes a commit of the log, which can be late.
    with patch.object(Failover, "is_behind", False):
        bank.kill(bank.first)
        bank.transfer(bank.successor(), 1, 2, 5)
        bank.run(0.1)
        assert client.ask("MGET", *bank.accounts) == [b"70", b"125", b"105"]
    assert replication(bank, bank.third).failover.failed[bank.first].outcome is Outcome.BEHIND
    assert bank.balances(bank.third) == [100, 125, 105]


@both
def test_a_replica_reads_locally_again_when_its_failover_has_ended(sharding):
    bank = Bank(sharding)
    bank.kill(bank.first)
    third = replication(bank, bank.third)
    bank.wait(lambda: third.failover.pending, step=0.0005)
    assert not reads_locally(bank, bank.third)
    bank.wait(lambda: not third.failover.pending, step=0.0005)
    assert reads_locally(bank, bank.third)


def test_the_successor_of_a_node_that_never_took_over_waits_until_the_old_primary_is_fenced():
    bank = Bank("off")
    lead_from(bank, bank.third)
    log = bank.world.log
    # The second replica is promoted and steps down again, and the old primary learns of neither change.
    bank.partition([bank.first], [bank.second, bank.third])
    log.append(MemberLevel(bank.first, 1, level=False))
    log.append(SetMemberState(bank.first, MemberState.DOWN, unfenced=True))
    step_down(bank, bank.second)
    for _ in range(150):
        bank.run(0.01)
        assert len(bank.serving()) <= 1
    bank.wait(lambda: bank.serving() == [bank.third])

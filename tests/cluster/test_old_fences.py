"""Below feature level 8, an unsharded store has one primary even without leases, which members of 0.7.0 lack."""

from itertools import product
from unittest.mock import patch

import pytest

from hypercache.cluster.control.old_fences import OldFences
from hypercache.cluster_state.commands import MemberLevel, SetMemberState
from hypercache.cluster_state.state import MemberState
from tests.replication.outages import await_in_sync
from tests.replication.sync.bank import Bank

pytestmark = [pytest.mark.medium, pytest.mark.few_slots]


def old_bank(size: int = 3) -> Bank:
    return Bank("off", "cluster.max_feature_level=7", "cluster.relay=false", f"replication.replicas={size}", size=size)


def await_only_primary(bank: Bank, number: int) -> None:
    """Wait until a node serves the store. No two nodes may serve it meanwhile."""

    def serves() -> bool:
        for each in bank.running():
            bank.node(each).keyspace.before_advance()
        assert len(bank.serving()) <= 1
        return bank.serving() == [number]

    bank.wait(serves, 5.0)


def mark_down_unnoticed(bank: Bank) -> None:
    """Mark the primary down. Its links keep working, but it gets no entry."""
    log = bank.world.log
    log.transfer(log.members[log.leader], bank.third)
    bank.run(0.1)
    log.lagging.add(bank.first)
    log.append(SetMemberState(bank.first, MemberState.DOWN, unfenced=True))


def test_a_successor_waits_for_a_primary_whose_port_only_seems_closed() -> None:
    bank = old_bank()
    others = [bank.second, bank.third]
    bank.partition([bank.first], others)
    bank.world.wires.reject([*product([bank.first], others), *product(others, [bank.first])])
    await_only_primary(bank, bank.second)


def test_a_primary_that_gets_traffic_but_no_promises_stops_before_its_successor_begins() -> None:
    bank = old_bank()
    mark_down_unnoticed(bank)
    await_only_primary(bank, bank.second)


def test_the_successor_of_a_node_that_never_took_over_waits_too() -> None:
    bank = old_bank(5)
    mark_down_unnoticed(bank)
    bank.run(0.05)
    bank.world.log.append(MemberLevel(bank.second, 1, level=False))
    with patch.object(bank.node(bank.second).sharding, "is_in_sync", lambda: False):
        await_only_primary(bank, bank.third)


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_a_primary_keeps_serving_while_a_replica_is_fenced(fault: str) -> None:
    bank = old_bank()
    replica = next(each for each in (bank.second, bank.third) if each != bank.world.log.leader)
    getattr(bank, fault)(replica)
    states = []
    for _ in range(1000):
        bank.run(0.003)
        states.append(bank.state.members[replica].unfenced_since)
        assert bank.serving() == [bank.first]
    assert any(states)
    assert not states[-1]


def test_a_member_that_is_fenced_by_mistake_returns() -> None:
    bank = old_bank()
    bank.world.log.append(SetMemberState(bank.first, MemberState.DOWN, unfenced=True))
    await_in_sync(bank, bank.first)
    await_only_primary(bank, bank.first)


def test_a_node_catches_up_while_its_primary_waits_for_a_fence() -> None:
    bank = old_bank()
    with patch.object(OldFences, "_confirm_fences"):
        bank.pause(bank.first)
        bank.wait(lambda: bank.state.members[bank.first].unfenced_since)
        bank.run(0.5)
        bank.kill(bank.third)
        bank.start(bank.third)
        await_in_sync(bank, bank.third)
        assert bank.serving() == []


def test_no_node_requests_promises_from_level_8_on() -> None:
    with patch.object(OldFences, "_request_promises") as request:
        Bank("off")
    request.assert_not_called()

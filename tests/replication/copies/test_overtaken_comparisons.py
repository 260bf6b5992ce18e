"""A comparison that has passed a slot before a node writes to it in a partition must not attach that copy."""

from contextlib import contextmanager
from unittest.mock import patch

import pytest

from hypercache.replication._copies.rule import Role
from hypercache.replication.sync._floors import AwaitedFloors
from hypercache.slots import flags_of, slot_of
from tests.replication.copies.test_clusters import settle, stat
from tests.replication.sync.bank import Bank

pytestmark = pytest.mark.medium


def endless_comparisons():
    return patch.object(AwaitedFloors, "delay_end", lambda *_: True)


@contextmanager
def suspecting(bank, *numbers):
    """Let some replicas serve without the others. The links stay up, and so do the comparisons."""
    nodes = [bank.node(number).sharding for number in numbers]
    with patch.object(type(nodes[0]), "suspects_changed"):
        for each in nodes:
            each.ring.suspect([number for number in bank.running() if number not in numbers])
        yield
        for each in nodes:
            each.ring.suspect([])


def write_to_another_slot(bank):
    """Make branches of the second replica's copies, while the accounts stay equal to those of the primary."""
    assert bank.ask(bank.second, "SET", f"{{{bank.key_of(bank.first).decode()}}}", 1) == b"OK"
    bank.run(0.1)


def assert_transfer_is_discarded(bank):
    settle(bank)
    bank.run(4.0)
    assert [bank.balances(number) for number in bank.replicas] == [[100, 100, 100]] * 3
    assert stat(bank, "hypercache_merged_writes") == 0


@pytest.mark.parametrize("side", ["second", "second third"])
def test_a_write_in_the_next_partition_is_discarded(side):
    bank = Bank("on", size=5)
    numbers = [getattr(bank, each) for each in side.split()]
    with endless_comparisons():
        for _ in range(2):
            with suspecting(bank, *numbers):
                bank.transfer(bank.second, 1, 2, 5)
                bank.run(0.1)
                assert [bank.balances(number) for number in numbers] == [[100, 95, 105]] * len(numbers)
            bank.run(1.0)
    assert_transfer_is_discarded(bank)


def test_a_write_is_discarded_although_a_comparison_has_begun_in_its_partition():
    bank = Bank("on")
    replication = bank.node(bank.second).sharding.replication
    slots = replication.copies.of("default").placement.served_by(bank.first)
    with patch.object(replication.copies, "unready", lambda *_: slots):
        with endless_comparisons(), suspecting(bank, bank.second):
            write_to_another_slot(bank)
            job = replication.anti_entropy.sync(bank.first, flags_of((slot_of(b"bank"),)), lambda *_: None)
            bank.run(1.0)
            bank.transfer(bank.second, 1, 2, 5)
        bank.wait(lambda: job.over)
    assert_transfer_is_discarded(bank)


def test_a_script_that_outlasts_the_partition_and_the_comparison_is_discarded():
    bank = Bank("on")
    replication = bank.node(bank.second).sharding.replication
    with endless_comparisons():
        with suspecting(bank, bank.second):
            write_to_another_slot(bank)
        bank.run(1.0)
        with suspecting(bank, bank.second):
            replication.changes.script_suspended = lambda: True
            bank.transfer(bank.second, 1, 2, 5)
    bank.wait(lambda: replication.copies.of("default").table.at(slot_of(b"bank")).role is Role.FOLLOWER)
    replication.changes.script_suspended = lambda: False
    assert_transfer_is_discarded(bank)

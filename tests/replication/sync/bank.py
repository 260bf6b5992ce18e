"""A simulated cluster with three accounts whose sum shows a torn transaction."""

from typing import Any

import pytest

from hypercache.replication.sync.failover import Outcome
from hypercache.slots import slot_of
from tests.harness.simulated import SimulatedCluster


class Bank(SimulatedCluster):
    """Three accounts in one slot, or in an unsharded store. `first`, `second` and `third` are their replicas, in order.

    The store is `async` and the lease is new, so that a primary can acknowledge a transfer that its replicas lack.
    """

    def __init__(self, sharding: str, *settings: str, size: int = 3) -> None:
        super().__init__(size, "replication.repair_interval=2", *settings, level="async")
        self.set_sharding(sharding)
        self.accounts = [f"{'{bank}' * (sharding == 'on')}{name}" for name in "abc"]
        view = self.node(1).sharding.ring.view.of("default")
        self.replicas = view.holders(slot_of(self.accounts[0].encode()), 3)
        self.first, self.second, self.third = (*self.replicas, 0)[:3]
        assert self.ask(self.first, "MSET", *[word for key in self.accounts for word in (key, 100)]) == b"OK"
        self.run(0.1)
        self.renew_leases()

    def transfer(self, number: int, source: int, target: int, amount: int) -> None:
        client = self.client(number)
        for command in (("MULTI",), ("DECRBY", self.accounts[source], amount), ("INCRBY", self.accounts[target], amount)):
            client.ask(*command)
        assert isinstance(client.ask("EXEC"), list)

    def balances(self, number: int) -> list[int]:
        store = self.node(number).keyspace.stores["default"]
        return [int(store.peek(key.encode()) or 0) for key in self.accounts]

    def stall(self, *replicas: int) -> None:
        """Keep the primary's changes from some replicas, without any node noticing."""
        self.extend_leases(self.first)
        for number in replicas:
            feed: Any = self.node(self.first).sharding.replication.replicator.feeds[number]
            feed.window.max_count = 0
        self.node(self.first).sharding.replication.replicator.poke()

    def successor(self) -> int:
        """Wait until another node serves the accounts, and return it."""
        slot = slot_of(self.accounts[0].encode())

        def serving() -> list[int]:
            stores = {number: self.node(number).keyspace.stores["default"] for number in self.running() if number != self.first}
            return [number for number, store in stores.items() if store.owned is None or store.owned[slot]]

        self.wait(serving, step=0.002)
        return serving()[0]

    def settle(self, expected: list[int]) -> None:
        """Wait until all nodes are in sync and a repair has run. A node that is in sync must have the right sum all along."""

        def is_settled() -> bool:
            live = [number for number in self.replicas if self.state.members[number].may_be_primary]
            assert all(sum(self.balances(number)) == 300 for number in live if number != self.first)
            return len(live) == len(self.replicas) and self.state.members[self.first].boot == self.world.hosts[self.first].starts

        self.wait(is_settled)
        assert self.balances(self.first) == expected
        self.run(4.0)
        assert [self.balances(number) for number in self.replicas] == [expected] * len(self.replicas)


both = pytest.mark.parametrize("sharding", ["on", "off"])


def fail_with_a_stale_write(bank: Bank) -> None:
    """Kill the primary with a transfer that only its log has."""
    bank.stall(*bank.replicas[1:])
    bank.transfer(bank.first, 0, 1, 30)
    bank.kill(bank.first, durable=True)


def restart(bank: Bank, *numbers: int, durable: bool) -> None:
    for number in numbers:
        bank.kill(number, durable=durable)
    for number in numbers:
        bank.start(number)


def await_in_sync(bank: Bank, *numbers: int) -> None:
    def is_in_sync(number: int) -> bool:
        member = bank.state.members[number]
        return member.may_be_primary and member.boot == bank.world.hosts[number].starts

    bank.wait(lambda: all(map(is_in_sync, numbers)), seconds=40, step=0.05)
    bank.run(1.0)


def await_agreement(bank: Bank, failed: int) -> None:
    """Wait until a node's failover has ended on the running members that are in sync."""

    def is_agreed() -> bool:
        state = bank.state
        live = [number for number in bank.running() if state.members[number].may_be_primary]
        failovers = [bank.node(number).sharding.replication.failover.failed.get(failed) for number in live]
        return all(each and each.outcome is Outcome.IN_SYNC for each in failovers)

    bank.wait(is_agreed, step=0.1)


def await_balances(bank: Bank, expected: list[int]) -> None:
    await_in_sync(bank, *bank.running())
    bank.run(3.0)
    assert bank.ask(bank.first, "MGET", *bank.accounts) == [b"%d" % each for each in expected]
    assert {tuple(bank.balances(number)) for number in bank.running()} <= {tuple(expected), (0, 0, 0)}

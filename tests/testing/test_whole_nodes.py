"""Whole simulated nodes keep exactly what their real files have."""

import pytest

from hypercache.errors import StorageError
from hypercache.testing.cluster._device import DiskFault
from hypercache.testing.cluster._whole.world import WholeWorld
from hypercache.testing.cluster.standby.pair import Pair
from hypercache.testing.cluster.world import SHARDED

pytestmark = [pytest.mark.medium, pytest.mark.few_slots]


def started(size: int, *settings: str) -> tuple[WholeWorld, Pair]:
    world = WholeWorld(1, [16] * size, [0.0] * size, (SHARDED, "raft.segment=65536", "persistence.segment=65536", *settings))
    operator = Pair(world, world)
    world.start()
    operator.await_settled(world)
    return world, operator


def test_a_raft_store_survives_a_power_loss_of_all_nodes() -> None:
    world, operator = started(3)
    operator.require(world, "HYPERCACHE.STORE", "CREATE", "ledger", "LEVEL", "raft")
    operator.require(world, "SET", "key", "value", store="ledger")
    for host in world.hosts.values():
        host.die(durable=True)
        host.directory.lose_power(world.random)
    operator.restart(world)
    operator.await_settled(world)
    assert world.log.term > 1
    assert operator.require(world, "GET", "key", store="ledger") == b"value"


@pytest.mark.parametrize(
    ("mode", "keeps_files", "expected"), [("log", True, b"later"), ("snapshot", True, b"saved"), ("log", False, None)]
)
def test_a_killed_node_loads_its_files(mode: str, keeps_files: bool, expected: bytes | None) -> None:
    world, operator = started(1, f"persistence.mode={mode}")
    for command in ("SET", "key", "saved"), ("SAVE",), ("SET", "key", "later"):
        operator.require(world, *command)
    operator.run(1.5)
    world.hosts[1].die(durable=keeps_files)
    operator.restart(world)
    operator.await_settled(world)
    assert operator.require(world, "GET", "key") == expected


@pytest.mark.parametrize("number", [1, 2])
def test_a_node_that_restarts_alone_has_the_last_cluster_change(number: int) -> None:
    world, operator = started(3)
    operator.run(15.0)
    operator.require(world, "ACL", "SETUSER", "former", "on", "nopass")
    operator.require(world, "ACL", "DELUSER", "former")
    operator.run(0.5)
    before = world.hosts[number].node.sharding.control_machine.state
    for host in world.hosts.values():
        host.die(durable=True)
    world.hosts[number].start()
    operator.run(1.0)
    assert world.hosts[number].node.sharding.control_machine.state == before


def test_a_write_waits_for_a_hung_disk() -> None:
    world, operator = started(1, "persistence.mode=log", "persistence.fsync=always")
    replies: list[bytes] = []
    world.hosts[1].set_disk_faults(stores=DiskFault.HUNG)
    operator.send(world, [("SET", "key", "value")], replies.append)
    operator.run(0.5)
    assert replies == []
    world.hosts[1].set_disk_faults()
    operator.run(0.5)
    assert replies == [b"OK"]


def test_a_fatal_error_ends_the_process_and_is_reported() -> None:
    world, operator = started(1)
    error, exits = StorageError("the disk has failed"), []
    world.exited.subscribe(lambda host, reason: exits.append((host.alive, reason)))
    world.hosts[1].exit(error)
    operator.run(0.1)
    assert exits == [(False, error)]

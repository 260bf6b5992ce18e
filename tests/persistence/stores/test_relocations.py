"""The log has RENAME, MOVE and SWAPDB as operations, and recovery repeats them exactly."""

import random

import pytest

from hypercache.store._relocation import Swap
from hypercache.store.table import ORIGIN_MASK
from hypercache.testing.sim.disk import SimulatedDisk
from hypercache.wire import Operation
from tests.core.test_deltas import LOG
from tests.harness.relocations import contents, create, random_command
from tests.persistence.stores.nodes import StoreNode, client_of, copied, log_files, records_in


def started(node=None):
    node = node or StoreNode(SimulatedDisk(), *LOG)
    return node, client_of(node)


def restarted(node):
    node.settle()
    return node.again(*LOG, disk=copied(node.disk), boot=node.kept._identity.boot + 1)


def logged(node, client, *commands):
    """Run commands in one iteration. Return the operations that they add to the log, which must restore the stores."""
    node.settle()
    before = len(records_in(node.disk, log_files(node.disk)[-1]))
    for command in commands:
        client.run(*command.split())
    assert contents(restarted(node).keyspace) == contents(node.keyspace)
    return [Operation(each.operation).name for each in records_in(node.disk, log_files(node.disk)[-1])[before:]]


@pytest.mark.parametrize(
    ("commands", "operations"),
    [
        ("RENAME a b", "MOVE DELETE"),
        ("RENAMENX a c", "MOVE DELETE"),
        ("MOVE a 1", "MOVE DELETE"),
        ("RPUSH a x,RENAME a b,RPUSH b y", "APPLY MOVE DELETE APPLY"),
        ("PERSIST a,EXPIRE a 100,RENAME a b,EXPIRE b 200", "APPLY MOVE DELETE APPLY"),
        ("RPUSH b x,RENAME b c,RENAME a b", "APPLY MOVE MOVE DELETE"),
        ("SWAPDB 0 1", "SWAP"),
        ("RPUSH a x,SWAPDB 0 1,SELECT 1,RPUSH a y,RENAME b c", "APPLY SWAP MOVE APPLY DELETE"),
        ("COPY a c,RENAME c d", "DELETE SET_TYPED"),
    ],
)
def test_large_values_are_not_logged_again(commands, operations):
    node, client = started()
    client.run(*create("a"))
    client.run(*create("b", "other"))
    assert sorted(logged(node, client, *commands.split(","))) == sorted(operations.split())


@pytest.mark.parametrize("before", ["PING", "BGSAVE", "SWAPDB 0 1,SWAPDB 1 2,SWAPDB 0 2", "RENAME a b,RENAME b a"])
@pytest.mark.parametrize(("command", "operations"), [("RENAME a b", ["MOVE", "DELETE"]), ("RPUSH a x", ["APPLY"])])
def test_value_from_before_a_restart_is_not_logged_again(before, command, operations):
    node, client = started()
    client.run(*create("a"))
    logged(node, client, *before.split(","))
    assert logged(*started(restarted(node)), command) == operations


def test_outdated_version_does_not_survive_a_received_swap():
    node, client = started()
    client.run("SET", "k", "outdated")
    node.settle()
    one, other, stamp = node.store, node.keyspace.by_index(1), node.store.table.stamp_of(b"k")
    swap = Swap((one, other), one.next_stamp() | ORIGIN_MASK, ([b"k"], []))
    swap.run()
    assert other.apply_put(b"k", b"current", 0, swap.restamped(stamp))
    assert restarted(node).keyspace.by_index(1).peek(b"k") == b"current"


def test_snapshot_that_is_being_written_keeps_the_stamps_from_before_a_swap():
    node, client = started()
    client.run("MSET", *range(2000))
    before, frozen = contents(node.keyspace)[0], node.store.freeze()
    rows = frozen.take(100)
    client.run("SWAPDB", 0, 1)
    while more := frozen.take():
        rows += more
    assert {key: tuple(rest) for key, *rest in rows} == before
    assert min(stamp for *_, stamp in contents(node.keyspace)[1].values()) > node.store.floor


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(12))
def test_random_commands_snapshots_and_slow_disks_are_recovered_exactly(seed):
    rng = random.Random(seed)
    node, client = started()
    node.keyspace.alone = bool(seed % 2)
    for _ in range(4):
        for _ in range(60):
            client.now_ms = node.now_ms
            client.run(*random_command(rng))
            while rng.random() < 0.5:
                rng.choice((node.journal.work, node.own_journal.work, node.turn, lambda: node.clock.advance(0.1)))()  # noqa: B023
            if rng.random() < 0.04:
                node.kept.save(lambda _: None, hurried=True)
        again = restarted(node)
        node.keyspace.advance(again.keyspace.now_ms)
        assert contents(again.keyspace) == contents(node.keyspace)
        if rng.random() < 0.5:
            node, client = started(again)


def test_write_of_a_suspended_script_before_its_swap_is_logged():
    node, client = started()
    client.run("SET", "k", "old")
    client.run("SET", "gone", "old")
    node.settle()
    node.changes.script_suspended = lambda: True
    for command in ("SET k new", "SET fresh 1", "DEL gone", "SWAPDB 0 1"):
        client.run(*command.split())
    node.changes.script_suspended = lambda: False
    assert contents(restarted(node).keyspace)[1] == contents(node.keyspace)[1]


def test_relocations_that_wait_for_a_batch_are_limited(monkeypatch):
    monkeypatch.setattr("hypercache.persistence.stores.log.PERSIST_RELOCATIONS_MAX_BYTES", 20_000)
    node, client = started()
    client.run(*create("a"))
    node.settle()
    for number in range(50):
        client.run("SET", "k", bytes([number]) * 10_000)
        client.run("SWAPDB", 0, 1)
        client.run("RENAME", *("ab" if number % 4 == 1 else "ba"))
    assert 20_000 < node.kept._log._head.size < 40_000
    assert contents(restarted(node).keyspace) == contents(node.keyspace)


def test_deletion_of_the_source_does_not_overtake_its_move_while_a_script_is_suspended():
    node, client = started(StoreNode(SimulatedDisk(), *LOG))
    client.run(*create("a"))
    node.settle()
    client.run("RENAME", "a", "b")
    node.changes.drain()
    node.changes.script_suspended = lambda: True
    node.turn()
    node.changes.script_suspended = lambda: False
    node.changes.schedule_dispatch()
    assert contents(restarted(node).keyspace) == contents(node.keyspace)

"""The storage tier has all of a transaction or script, or none of it, whenever a cache node is lost."""

from typing import TYPE_CHECKING, Any

import pytest

from hypercache.errors import BackendRefusedError
from hypercache.storage_tier.write_behind._limits import STORAGE_LONG_MIN_SECONDS
from hypercache.values import decoded
from tests.storage_tier.nodes import Node, StorageNode, ThreadlessReactor
from tests.storage_tier.tier_nodes import TierNode
from tests.storage_tier.write_behind.test_deltas import LONG, fill, kept_by, run
from tests.storage_tier.write_behind.test_service import reactor, start, values, wait_for

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

__all__ = ["reactor", "start"]


def states_of(storage: StorageNode) -> list[dict[bytes, bytes | None]]:
    """Return a list that receives the backend's content after each write."""
    states: list[dict[bytes, bytes | None]] = []
    write = storage.backend.write
    backend: Any = storage.backend
    backend.write = lambda records: write(records).addCallback(lambda _: states.append(values(storage)))
    return states


def transaction(node: Node, keys: range, value: bytes) -> None:
    for number in keys:
        node.store.put(b"%d" % number, value)
    wait_for(node, node.held("mset"))


@pytest.mark.parametrize("size", [1, 50_000])
def test_a_large_transaction_is_one_write(start: Callable[..., Node], reactor: ThreadlessReactor, size: int) -> None:
    storage = StorageNode(reactor)
    states, node = states_of(storage), start(storage)
    transaction(node, range(250), bytes(size))
    node.level()
    assert [len(state) for state in states] == [250]


def test_nothing_is_written_if_the_link_is_lost_halfway(start: Callable[..., Node], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    node = start(storage)
    transaction(node, range(250), bytes(50_000))
    node.until(lambda: storage.intake.held_bytes)
    node.links[100].cut()
    reactor.turn(1)
    assert not values(storage)
    node.links[100] = storage.link()
    node.queue.go()
    node.level()
    assert (len(values(storage)), storage.units._units, storage.intake.held_bytes) == (250, {}, 0)


def test_a_transaction_stays_whole_if_a_later_one_replaces_one_of_its_keys(
    start: Callable[..., Node], reactor: ThreadlessReactor
) -> None:
    storage = StorageNode(reactor)
    states, node = states_of(storage), start(storage)
    node.links[100].cut()
    for keys in (range(8), range(100, 108), range(7, 15), range(200, 208)):
        transaction(node, keys, b"v")
    node.links[100] = storage.link()
    node.queue.go()
    node.level()
    assert [len(state) for state in states] == [23, 31]


def test_a_transaction_waits_for_its_large_value(start: Callable[..., Node], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    node = start(storage)
    fill(node)
    states = states_of(storage)
    for _ in range(300):
        run(node, "rpush", "list", "x")
        wait_for(node, run(node, "incr", "pushed"))
        reactor.turn(0.01)
    assert 2 <= len(states) <= 2 + reactor.seconds() / STORAGE_LONG_MIN_SECONDS
    node.level()
    assert kept_by(storage, b"pushed") == b"300"
    assert {len(decoded(state[b"list"])) - int(state[b"pushed"] or 0) for state in states} == {LONG + 1}


def test_a_rejected_record_does_not_block_the_rest_of_its_unit(start: Callable[..., Node], reactor: ThreadlessReactor) -> None:
    storage = StorageNode(reactor)
    storage.backend.fault_of[b"17"] = BackendRefusedError("too large")
    node = start(storage)
    transaction(node, range(30), b"v")
    node.until(lambda: node.queue.rejected)
    assert (len(values(storage)), len(node.queue.rejected)) == (29, 1)


@pytest.mark.medium
@pytest.mark.parametrize("ends", [True, False])
def test_a_refill_has_nothing_of_a_suspended_script(tmp_path: Path, reactor: ThreadlessReactor, ends: bool) -> None:
    node = TierNode(tmp_path, reactor)
    node.own(1)
    node.know(100, StorageNode(reactor))
    node.replies([b"set", b"{t}a", b"100"], [b"set", b"{t}b", b"100"])
    node.level()
    node.changes.script_suspended = lambda: True
    node.store.put(b"{t}a", b"90")
    emptied = StorageNode(reactor)
    states = states_of(emptied)
    node.know(100, emptied)
    node.until(lambda: node.tier.backfill.added)
    until = reactor.seconds() + 1
    node.until(lambda: reactor.seconds() > until)
    if ends:
        node.store.put(b"{t}b", b"110")
        node.changes.script_suspended = lambda: False
        node.changes.schedule_dispatch()
        node.level()
    node.stop()
    assert {tuple(sorted(state.items())) for state in states if state} == (
        {((b"{t}a", b"90"), (b"{t}b", b"110"))} if ends else set()
    )

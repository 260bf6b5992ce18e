"""Removed records are freed even if a store gets no background work, or gets it too slowly."""

import tracemalloc

import pytest

from hypercache.cluster_state.definitions import Level, StoreDefinition
from hypercache.raft_stores.command_replay import Replayer
from hypercache.raft_stores.stores import RaftStores
from tests.resp.exchange import request
from tests.store.stores import make, make_keyspace, never

LARGE_BYTES = 5 << 20


def test_replaying_a_change_leaves_nothing_in_the_scratch_store() -> None:
    replayer = Replayer(lambda command, error: pytest.fail(f"{command}: {error}"))
    value = bytes(10_000)
    assert replayer.replay(b"k", value, request("APPEND", "k", "x")) == value + b"x"
    assert replayer._store.used_bytes() == 0


def test_a_dropped_raft_store_is_freed_while_a_client_has_it_selected() -> None:
    stores = RaftStores()
    stores.define({"s": StoreDefinition(name="s", level=Level.RAFT, created_index=1)})
    selected = stores.stores["s"]
    selected.put(b"k", bytes(10_000))
    stores.define({})
    assert selected.used_bytes() == 0


def test_a_store_without_a_definition_gets_background_work() -> None:
    keyspace = make_keyspace()
    store = keyspace.fill("undefined")
    assert store is not None
    store.put(b"k", bytes(10_000))
    store.discard_all()
    keyspace.maintain(never)
    assert store.used_bytes() == 0


@pytest.mark.parametrize("from_peer", [False, True])
def test_repeated_flushes_take_limited_memory_without_background_work(from_peer: bool) -> None:
    store = make(replicating=True)
    used = []
    for _ in range(40):
        store.put(b"k", bytes(10_000))
        if from_peer:
            store.apply_flush(store.next_stamp())
        else:
            store.flush()
        used.append(store.table.used_bytes)
    assert used[-1] <= used[19]


def test_overwritten_large_strings_take_limited_memory_without_background_work() -> None:
    store = make()
    tracemalloc.start()
    try:
        for _ in range(40):
            store.put(b"k", bytes(LARGE_BYTES))
        kept, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert kept < 10 * LARGE_BYTES

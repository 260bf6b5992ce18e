"""Stores loaded from disk before their definition is known."""

from typing import TYPE_CHECKING

from hypercache.slots import SLOTS
from tests.store.stores import NOW, POLICIES, make_keyspace

if TYPE_CHECKING:
    from hypercache.store import Keyspace, Store


def with_one_aside() -> tuple[Keyspace, Store]:
    keyspace = make_keyspace()
    keyspace.begin_loading(None)
    store = keyspace.fill("books")
    assert store is not None
    keyspace.end_loading()
    assert keyspace.undefined == {"books": store}
    return keyspace, store


def test_keyspace_settings_apply_to_undefined_stores() -> None:
    keyspace, store = with_one_aside()
    guard = object()
    keyspace.start_journals(lambda _: None, received=True)
    keyspace.guard_stores(lambda _: guard)
    keyspace.own_slots(lambda _: bytes(SLOTS))
    keyspace.alone = True
    keyspace.samples = 17
    keyspace.policy = POLICIES["lru"]
    keyspace.advance(NOW + 1000)
    assert (store.dirty, store.received, store.guard, store.owned) == ({}, {}, guard, bytes(SLOTS))
    assert (store.alone, store.samples, store.policy, store.now_ms) == (True, 17, POLICIES["lru"], NOW + 1000)


def test_undefined_stores_count_toward_used_memory() -> None:
    keyspace, store = with_one_aside()
    before = keyspace.used_bytes()
    store.put(b"k", bytes(1 << 20))
    assert keyspace.used_bytes() >= before + (1 << 20)


def test_undefined_stores_are_hidden_from_clients() -> None:
    keyspace, store = with_one_aside()
    assert keyspace.named("books") is None
    assert store not in keyspace.all_stores()

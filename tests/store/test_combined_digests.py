"""Combined digest of several slots, cached until the store changes."""

import random
from typing import TYPE_CHECKING

import pytest

from hypercache.slots import slot_of
from hypercache.store import Store

if TYPE_CHECKING:
    from collections.abc import Callable

KEYS = (b"a", b"b", b"c")
SLOTS = [slot_of(key) for key in KEYS]


def filled(keys: tuple[bytes, ...] = KEYS) -> Store:
    store = Store("default", origin=1, rng=random.Random(1))
    store.advance(1000)
    for key in keys:
        store.put(key, b"value", 2000 if key == b"c" else 0)
    return store


CHANGES: dict[str, Callable[[Store], object]] = {
    "written": lambda store: store.put(b"a", b"other"),
    "taken from elsewhere": lambda store: store.apply_put(b"a", b"other", 0, store.table.stamp_of(b"a") + 1),
    "another deadline": lambda store: store.set_deadline(b"a", 5000),
    "deleted": lambda store: store.delete(b"a"),
    "expired": lambda store: store.advance(2000),
    "dropped": lambda store: store.drop_slot(SLOTS[0]),
    "flushed": Store.flush,
    "exchanged": lambda store: store.exchange(filled(KEYS[::-1])),
}


@pytest.mark.parametrize("change", CHANGES)
def test_joint_digest_is_the_sum_of_slot_digests_after_any_change(change: str) -> None:
    store = filled()
    before = store.joint_digest(SLOTS, 100)
    CHANGES[change](store)
    assert before != store.joint_digest(SLOTS, 100) == sum(map(store.slot_digest, SLOTS)) % (1 << 64)


def test_joint_digest_is_cached_while_the_store_is_unchanged(monkeypatch: pytest.MonkeyPatch) -> None:
    store = filled()
    before = store.joint_digest(SLOTS, 100)
    monkeypatch.delattr("hypercache.store.Store.slot_digest")
    assert store.joint_digest(SLOTS, 100) == before


def test_there_is_no_joint_digest_while_the_survivors_of_a_flush_are_restored() -> None:
    store = filled()
    store.table.sift(store.table.stamp_of(b"a"))
    assert store.joint_digest(SLOTS, 100) is None
    while store.settles:
        store.release_one()
    assert store.joint_digest(SLOTS, 100) == sum(map(store.slot_digest, SLOTS[1:])) % (1 << 64)

"""When the defragmenter acts, and that resident memory then follows the data."""

import os
from typing import TYPE_CHECKING

import psutil
import pytest

from hypercache.core._compiled import KeyStamps
from hypercache.limits import DEFRAG_CPU_MAX_PERCENT
from hypercache.store._limits import DEFRAG_RETRY_SECONDS
from hypercache.store.defragmenter import slab_usage
from tests.isolation import check_in_new_process
from tests.store.stores import NOW, make_keyspace, never, store_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.store import Keyspace


COUNT = 20_000
VALUE = bytes(1000)
STEP_MAX_BYTES = 3 << 20


def check(keyspace: Keyspace, now: float = 0.0) -> int:
    """Do the work that is due. Return the number of steps."""
    return sum(1 for _ in keyspace.defragmenter.steps(keyspace.tables, lambda: now))


def visits(keyspace: Keyspace) -> int:
    fields = keyspace.defragmenter.stats_fields()
    return fields["active_defrag_hits"] + fields["active_defrag_misses"]


def thinned(keyspace: Keyspace, how: str = "delete") -> Keyspace:
    """Write keys, and remove 90 % of them."""
    store = store_of(keyspace, 0)
    for number in range(COUNT):
        store.put(b"%d" % number, VALUE, NOW + 1 if how == "expire" and number % 10 else 0)
    for number in range(COUNT if how == "delete" else 0):
        if number % 10:
            store.delete(b"%d" % number)
    keyspace.advance(NOW + 2)
    while how == "expire" and store.volatile:
        keyspace.maintain(never)
    if how == "evict":
        keyspace.maxmemory = keyspace.used_bytes() // 10
        keyspace.maintain(never)
        keyspace.maxmemory = 0
    return keyspace


def resident_bytes() -> int:
    return int(psutil.Process().memory_info().rss)


def assert_memory_follows_the_data(how: str) -> None:
    keyspace = make_keyspace("lru")
    empty = resident_bytes()
    store = store_of(thinned(keyspace, how), 0)
    for number in range(1000):
        store.put(b"large %d" % number, bytes(8192))
    assert resident_bytes() - empty > 2 * keyspace.used_bytes()
    for _ in range(3):
        check(keyspace)
    assert resident_bytes() - empty < 1.25 * keyspace.used_bytes()
    assert check(keyspace) == 0


def assert_a_flush_returns_memory_in_steps() -> None:
    keyspace = make_keyspace()
    store = store_of(keyspace, 0)
    for number in range(2 * COUNT):
        store.put(b"%d" % number, VALUE)
    full = before = resident_bytes()
    store.flush()
    keyspace.maintain(never)
    assert check(keyspace) == 0
    for _ in keyspace.defragmenter.steps(keyspace.tables, float):
        assert before - (before := resident_bytes()) < STEP_MAX_BYTES
    assert full - before > 0.9 * 2 * COUNT * len(VALUE)


def assert_memory_that_is_reused_is_kept() -> None:
    keyspace = make_keyspace()
    store = store_of(keyspace, 0)
    for _ in range(3):
        for number in range(5000):
            store.put(b"%d" % number, VALUE)
        store.flush()
        keyspace.maintain(never)
        assert check(keyspace) == 0
    assert slab_usage().resident > 5000 * len(VALUE)
    keyspace.defragmenter.purge()
    assert slab_usage().resident == 0


def assert_the_heap_is_trimmed_in_steps() -> None:
    from hypercache.core._compiled import HeapTrim

    values = [os.urandom(100_000) for _ in range(400)]
    kept = values[::10]
    copies = list(map(hash, kept))
    full = before = resident_bytes()
    del values
    trim = HeapTrim(1 << 30)
    while trim.step():
        assert before - (before := resident_bytes()) < STEP_MAX_BYTES
    assert full - before > 0.8 * 360 * 100_000
    assert [hash(bytes(bytearray(each))) for each in kept] == copies


def assert_only_lasting_fragmentation_starts_a_pass() -> None:
    keyspace = thinned(make_keyspace())
    defragmenter = keyspace.defragmenter
    check(keyspace)
    assert not visits(keyspace)
    assert float(defragmenter.memory_fields()["allocator_frag_ratio"]) > 5
    defragmenter.is_enabled = False
    check(keyspace)
    assert not visits(keyspace)
    defragmenter.is_enabled = True
    running = {defragmenter.memory_fields()["active_defrag_running"] for _ in defragmenter.steps(keyspace.tables, float)}
    assert DEFRAG_CPU_MAX_PERCENT in running
    assert defragmenter.stats_fields()["active_defrag_key_hits"] > COUNT // 20
    assert defragmenter.memory_fields()["active_defrag_running"] == 0
    assert float(defragmenter.memory_fields()["allocator_frag_ratio"]) < 1.1


def assert_a_useless_pass_is_not_repeated() -> None:
    """The sparse slabs belong to another node of the process."""
    other, keyspace = thinned(make_keyspace()), make_keyspace()
    store_of(keyspace, 0).put(b"k", b"v")
    for now in range(5):
        check(keyspace, now * DEFRAG_RETRY_SECONDS)
    before = visits(keyspace)
    assert before
    store_of(other, 0).delete(b"0")
    check(keyspace, 0)
    assert visits(keyspace) == before
    check(keyspace, 10 * DEFRAG_RETRY_SECONDS)
    assert visits(keyspace) > before
    assert check(keyspace, 100 * DEFRAG_RETRY_SECONDS) == 0


def assert_key_stamps_report_their_memory() -> None:
    before = slab_usage().allocated
    stamps = KeyStamps((b"%d" % number, number) for number in range(1000))
    assert stamps.__sizeof__() == pytest.approx(slab_usage().allocated - before, abs=100)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["delete", "expire", "evict"])
def test_memory_follows_the_data(how: str) -> None:
    check_in_new_process(assert_memory_follows_the_data, how)


@pytest.mark.slow
@pytest.mark.parametrize(
    "assertion",
    [
        assert_a_flush_returns_memory_in_steps,
        assert_memory_that_is_reused_is_kept,
        assert_the_heap_is_trimmed_in_steps,
        assert_only_lasting_fragmentation_starts_a_pass,
        assert_a_useless_pass_is_not_repeated,
        assert_key_stamps_report_their_memory,
    ],
)
def test_in_a_process_with_an_allocator_of_its_own(assertion: Callable[[], None]) -> None:
    check_in_new_process(assertion)

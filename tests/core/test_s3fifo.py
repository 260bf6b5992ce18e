"""The eviction policy ``s3fifo``."""

import itertools
import random
from collections import OrderedDict
from typing import TYPE_CHECKING

import pytest

from hypercache.slots import SLOTS, slot_of
from hypercache.store.eviction import S3FIFO_CODE
from hypercache.store.table import TICK_MS
from tests.core.tables import NOW_MS, SPLIT_COUNT, TAG, USES_FIRST, fill, new_table, rows_of, settle, take_all

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from hypercache.core._compiled import Table

VICTIM_STEPS_COUNT = 64
"""The most records that the hand visits for one eviction."""

LRU_CODE = 1
EVEN_SLOTS = bytes(1 - slot % 2 for slot in range(SLOTS))


@pytest.fixture
def table() -> Table:
    table = new_table()
    table.policy = S3FIFO_CODE
    return table


def names(prefix: str, count: int) -> list[bytes]:
    return [b"%b %d" % (prefix.encode(), number) for number in range(count)]


def evict(table: Table, count: int, slots: Sequence[int] | None = None) -> list[bytes]:
    """Delete and return the next victims."""
    victims = []
    while len(victims) < count and (key := table.victim(table.owned if slots is None else slots)) is not None:
        assert table.delete(key)
        victims.append(key)
    return victims


def read(table: Table, keys: Iterable[bytes], capacity: int) -> int:
    """Read keys as a cache-aside client does. Return the number of misses."""
    misses = 0
    for key in keys:
        if table.get(key) is None:
            misses += 1
            evict(table, table.count + 1 - capacity)
            table.put(key, b"v", 0, table.next_stamp())
        else:
            table.use(key)
    return misses


def stored(table: Table, keys: Iterable[bytes]) -> int:
    return sum(table.get(key) is not None for key in keys)


def lru_misses(keys: Iterable[bytes], capacity: int) -> int:
    cache: OrderedDict[bytes, None] = OrderedDict()
    misses = 0
    for key in keys:
        misses += key not in cache
        cache[key] = None
        cache.move_to_end(key)
        if len(cache) > capacity:
            cache.popitem(last=False)
    return misses


# The algorithm


@pytest.mark.parametrize("tag", [b"", TAG], ids=["many slots", "a slot that has split"])
def test_new_keys_without_a_hit_are_evicted_in_order(table: Table, tag: bytes) -> None:
    keys = fill(table, SPLIT_COUNT, tag=tag)
    # The queue has the newest fifth, because nothing was evicted yet.
    queued = keys[-SPLIT_COUNT // 5 :]
    for key in queued[::2]:
        table.use(key)
    assert evict(table, 100) == queued[1:200:2]


def test_scan_does_not_displace_the_main_part(table: Table) -> None:
    hot = names("hot", 800)
    read(table, hot * 2, 1000)
    read(table, names("scan", 5000), 1000)
    assert stored(table, hot) == len(hot)


def test_scan_of_large_values_does_not_displace_small_ones(table: Table) -> None:
    hot = fill(table, 2000, bytes(1000))
    for key in hot:
        table.use(key)
    limit = table.used_bytes
    for key in names("scan", 300):
        table.put(key, bytes(50_000), 0, table.next_stamp())
        while table.used_bytes > limit:
            evict(table, 1)
    assert stored(table, hot) > 0.7 * len(hot)


def test_key_that_returns_soon_after_its_eviction_enters_the_main_part(table: Table) -> None:
    read(table, names("old", 1000), 1000)
    returning, others = evict(table, 20), names("other", 20)
    read(table, returning + others, 1000)
    read(table, names("scan", 1000), 1000)
    assert stored(table, returning) >= 17
    assert stored(table, others) == 0


def test_hand_spares_keys_by_their_hits_until_these_are_used_up(table: Table) -> None:
    main = fill(table, 1000)[:700]
    often, once = main[::14], main[1::7]
    for key in often * 3 + once:
        table.use(key)
    order = evict(table, 1000)
    assert len(order) == 1000
    assert not set(order[:400]) & set(often + once)
    assert len(set(order[-50:]) & set(often)) > 25


def test_one_eviction_visits_a_limited_number_of_keys(table: Table) -> None:
    *hot, cold = keys = sorted(names("key", 4 * VICTIM_STEPS_COUNT), key=slot_of)
    table.policy = LRU_CODE
    read(table, keys, len(keys))
    table.policy = S3FIFO_CODE
    read(table, hot, len(keys))
    assert table.victim(None) != cold


def test_skewed_reads_miss_less_often_than_with_exact_lru(table: Table) -> None:
    weights = list(itertools.accumulate(1 / rank for rank in range(1, 3001)))
    trace = random.Random(1).choices(names("key", 3000), cum_weights=weights, k=15_000)
    assert read(table, trace, 250) < 0.92 * lru_misses(trace, 250)


def test_queue_grows_for_a_moving_working_set(table: Table) -> None:
    # With a queue of a fixed share, most keys miss twice.
    rng = random.Random(1)
    trace = [b"%d" % (step // 2000 * 1000 + rng.randrange(200)) for step in range(20_000)]
    assert read(table, trace, 400) < 1.15 * lru_misses(trace, 400)


def test_queue_shrinks_again_when_the_main_part_is_too_small(table: Table) -> None:
    rng = random.Random(1)
    read(table, (b"%d" % (step // 1000 * 1000 + rng.randrange(200)) for step in range(5000)), 400)
    hot = names("hot", 280)
    for round_ in range(25):
        read(table, rng.sample(hot + names(f"once {round_}", 200), 480), 400)
    assert stored(table, hot) > 240


def test_first_read_of_a_loaded_key_is_not_a_hit(table: Table) -> None:
    fill(table, 1000)
    once, twice = names("once", 20), names("twice", 20)
    for key in once + twice:
        table.put(key, b"v", 0, table.next_stamp())
        table.await_reader(key)
        table.use(key)
    for key in twice:
        table.use(key)
    read(table, names("scan", 400), 1040)
    assert (stored(table, once), stored(table, twice)) == (0, 20)


def test_key_that_was_deleted_and_written_again_goes_to_the_end_of_the_queue(table: Table) -> None:
    first, second = fill(table, 1000)[810:812]
    table.delete(first)
    table.put(first, b"v", 0, table.next_stamp())
    victims = evict(table, 50)
    assert second in victims
    assert first not in victims


def test_expired_keys_are_victims_despite_their_hits(table: Table) -> None:
    keys = fill(table, 1000)
    for key in keys:
        table.use(key)
    for key in keys[::4]:
        table.retime(key, NOW_MS, table.next_stamp())
    assert set(evict(table, 200)) <= set(keys[::4])


# Slots


def test_replica_records_are_neither_queued_nor_evicted(table: Table) -> None:
    table.owned = bytes(SLOTS)
    other = new_table()
    keys = fill(table, 1000)
    fill(other, 1000)
    assert table.used_bytes == other.used_bytes
    assert evict(table, 1) == []
    # A failover.
    table.owned = EVEN_SLOTS
    assert set(evict(table, 1000)) == {key for key in keys if EVEN_SLOTS[slot_of(key)]}


def test_queued_keys_of_a_slot_that_has_moved_are_not_evicted(table: Table) -> None:
    keys = fill(table, 1000)
    table.owned = EVEN_SLOTS
    assert set(evict(table, 1000)) == {key for key in keys if EVEN_SLOTS[slot_of(key)]}


def test_queue_takes_its_share_of_the_primary_records_only(table: Table) -> None:
    table.owned = bytes(slot % 8 == 0 for slot in range(SLOTS))
    hot = [key for key in fill(table, 4000) if table.owned[slot_of(key)]]
    read(table, hot, table.count)
    read(table, (key for key in names("scan", 8000) if table.owned[slot_of(key)]), table.count)
    assert stored(table, hot) > 0.85 * len(hot)


def test_eviction_for_a_full_replica_leaves_the_keys_of_other_slots_queued(table: Table) -> None:
    queued = fill(table, 1000)[800:]
    victims = evict(table, 20, EVEN_SLOTS)
    assert victims == [key for key in queued if EVEN_SLOTS[slot_of(key)]][:20]
    read(table, names("scan", 300), table.count)
    assert stored(table, queued) == 0


# Memory


def test_queue_and_ghosts_count_as_used_memory_and_are_limited(table: Table) -> None:
    read(table, names("scan", 10_000), 1000)
    used = table.used_bytes
    table.policy = LRU_CODE
    settle([table])
    assert 0 < used - table.used_bytes < 6000


def test_keys_that_are_deleted_at_once_do_not_grow_the_queue(table: Table) -> None:
    fill(table, 100, bytes(10_000))
    used = table.used_bytes
    for key in names("short-lived", 5000):
        table.put(key, b"v", 0, table.next_stamp())
        table.delete(key)
    assert table.used_bytes < used + 2000


def delete_all(table: Table) -> None:
    for key, *_ in rows_of(table):
        table.delete(key)


def drop_all(table: Table) -> None:
    for slot in itertools.compress(range(SLOTS), table.slots()):
        table.drop(slot)


@pytest.mark.parametrize(
    "remove",
    [lambda table: table.empty(), lambda table: table.sift(table.stamp), delete_all, drop_all],
    ids=["flush", "replicated flush", "delete", "drop"],
)
def test_memory_is_freed_with_the_last_record(table: Table, remove: Callable[[Table], None]) -> None:
    empty = table.used_bytes
    read(table, names("key", 2000), 1000)
    remove(table)
    settle([table])
    assert table.used_bytes == empty


@pytest.mark.parametrize("seed", range(3))
def test_random_operations_keep_records_snapshots_and_memory_right(table: Table, seed: int) -> None:
    rng = random.Random(seed)
    other = new_table()
    empty = table.used_bytes
    snapshot, expected = table.freeze(), []
    for _ in range(30):
        for _ in range(200):
            key = b"%d{%d}" % (rng.randrange(40), rng.randrange(10))
            if rng.random() < 0.2:
                table.delete(key)
            else:
                table.put(key, bytes(rng.randrange(300)), rng.choice((0, 0, NOW_MS)), table.next_stamp())
            if table.count > 150 and table.policy == S3FIFO_CODE:
                assert evict(table, 1)
        match rng.randrange(6):
            case 0:
                table.exchange(other)
            case 1:
                table.adopt(other)
                other = new_table()
            case 2:
                table.policy = rng.choice((LRU_CODE, S3FIFO_CODE, S3FIFO_CODE))
                table.release(5)
            case 3:
                table.sift(table.stamp - (50 << 64))
            case 4:
                table.expire(50, False)
            case _:
                assert sorted(take_all(snapshot)) == expected
                expected = rows_of(table)
                snapshot = table.freeze()
    assert sorted(take_all(snapshot)) == expected
    table.policy = S3FIFO_CODE
    settle([table])
    evict(table, 1000)
    settle([table])
    assert (table.count, table.used_bytes) == (0, empty)


# Changing the policy


def test_idle_time_is_tracked_and_survives_a_change_of_policy(table: Table) -> None:
    idle, used = fill(table, 2)
    table.advance(NOW_MS + 1600 * TICK_MS)
    table.use(used)
    for code in (S3FIFO_CODE, LRU_CODE):
        table.policy = code
        assert [table.idle_ticks(key) * TICK_MS // 1000 for key in (idle, used)] == [102, 0]


def test_hits_are_not_mistaken_for_an_lfu_counter(table: Table) -> None:
    keys = fill(table, 100)
    table.policy, table.counts_uses = 2, True
    assert {table.frequency(key) for key in keys} == {USES_FIRST}


def test_keys_that_were_queued_before_a_change_of_policy_stay_evictable(table: Table) -> None:
    queued = fill(table, 1000)[800:]
    table.policy = LRU_CODE
    settle([table])
    table.policy = S3FIFO_CODE
    assert len(set(evict(table, 900)) & set(queued)) >= 100
    assert stored(table, queued) < 80

"""The feed for a base peer: single unstamped messages, a full copy and retries."""

import pytest

from hypercache.limits import DELTA_VALUE_MIN_BYTES
from hypercache.replication.stream._limits import REPLICATION_PUT_OFF_MAX_COUNT, REPLICATION_SLICE_COUNT
from hypercache.slots import SLOTS, slot_of
from hypercache.wire import ErrorCode, Operation, Status
from hypercache.wire.messages import GenericError, ReplicateResponse
from tests.changes.pipes import NOW_MS, commands
from tests.replication.stream.feeds import LATER, BaseSource


def with_keys(count, value=b"v", **limits):
    source = BaseSource(**limits)
    for number in range(count):
        source.store.put(b"%d" % number, value)
    return source


def defer_all(source):
    while source.produce():
        source.answer(LATER)


def test_set_has_the_remaining_ttl():
    source = BaseSource()
    source.store.put(b"k", b"v", NOW_MS + 5_000)
    source.keyspace.advance(NOW_MS + 3_000)
    assert source.produce(NOW_MS + 3_000) == [(Operation.SET, b"k", b"v", 2_000)]


@pytest.mark.parametrize("answer", [LATER, ReplicateResponse(Status.ERROR, 0), GenericError(0x0007, 0, "no")])
def test_refused_expire_is_followed_by_the_full_record_at_once(answer):
    source = with_keys(1)
    source.produce()
    source.answer()
    source.store.set_deadline(b"0", NOW_MS + 9_000)
    assert source.produce()[0][0] == Operation.EXPIRE
    source.answer(answer)
    assert source.produce() == [(Operation.SET, b"0", b"v", 9_000)]
    source.answer()
    assert source.feed.is_in_sync


def test_small_change_to_a_large_value_is_sent_in_full():
    source = with_keys(1, bytes(2 * DELTA_VALUE_MIN_BYTES))
    source.produce()
    commands.run(source.store, 2, [[b"SETBIT", b"0", b"1", b"1"]])
    assert [each[0] for each in source.produce()] == [Operation.SET]


def test_window_limits_unacked_messages_and_bytes():
    source = with_keys(5, window_count=3)
    assert len(source.produce()) == 3
    assert source.produce() == []
    assert not source.feed.can_produce
    source.answer(first=2)
    assert len(source.produce()) == 2
    assert len(with_keys(5, b"x" * 400, window_bytes=1000).produce()) == 3


def test_one_produce_call_does_limited_work():
    source = with_keys(5 * REPLICATION_SLICE_COUNT)
    source.produce()
    assert source.feed.waiting == 4 * REPLICATION_SLICE_COUNT
    assert source.feed.can_produce


def test_full_copy_has_all_records_and_tombstones_of_owned_slots():
    source, keys = BaseSource(), [b"%d" % number for number in range(50)]
    owned = bytearray(slot % 2 for slot in range(SLOTS))
    deleted, *kept = (key for key in keys if owned[slot_of(key)])
    source.put_unqueued(keys)
    source.store.delete(deleted)
    source.put_unqueued(())
    source.feed.start_copy(lambda _: owned)
    sent = [each[:2] for each in source.produce()]
    assert sorted(sent) == sorted([(Operation.DELETE, deleted), *((Operation.SET, key) for key in kept)])
    source.answer()
    assert (source.feed.is_in_sync, source.feed.copies) == (True, 1)


def test_changes_have_priority_over_the_full_copy_without_starving_it():
    source = BaseSource()
    source.put_unqueued(b"old%d" % number for number in range(2000))
    source.feed.start_copy()
    source.produce()
    for number in range(200):
        source.store.put(b"{old1}new%d" % number, b"v")
    sent = [b"new" in each[1] for each in source.produce()]
    assert sent[:16] == ([True] * 7 + [False]) * 2


@pytest.mark.parametrize("cause", ["changes", "retries"])
def test_overflow_starts_a_full_copy(cause):
    source = with_keys(10, outbox_count=10)
    if cause == "retries":
        defer_all(source)
    source.store.put(b"one more", b"v")
    if cause == "retries":
        source.produce()
        source.answer(LATER)
    assert (len(source.produce()), source.feed.copies) == (11, 1)
    source.answer()
    assert source.feed.is_in_sync


def test_deferred_change_backs_off_and_is_resent_with_the_current_value():
    source, now_ms, waits = with_keys(1), NOW_MS, []
    for _ in range(8):
        assert len(source.produce(now_ms)) == 1
        source.answer(LATER, now_ms)
        assert source.produce(now_ms) == []
        assert not source.feed.is_in_sync
        waits.append(source.feed.retry_at_ms - now_ms)
        now_ms = source.feed.retry_at_ms
    assert waits == [200, 400, 800, 1600, 3200, 5000, 5000, 5000]
    source.store.put(b"0", b"new")
    assert [each[2] for each in source.produce(now_ms)] == [b"new"]
    source.answer()
    assert (source.feed.is_in_sync, source.feed.retry_at_ms, source.feed.backs_off) == (True, 0, False)


def test_many_deferred_changes_are_requeued_in_slices():
    source = with_keys(4 * REPLICATION_SLICE_COUNT + 1)
    defer_all(source)
    source.feed.retry_now(NOW_MS)
    is_due = []
    for _ in range(3):
        source.produce()
        is_due.append(bool(source.feed.retry_at_ms))
    assert is_due == [True, True, False]


def test_many_deferred_changes_pause_the_full_copy_but_not_deletions():
    source = with_keys(REPLICATION_PUT_OFF_MAX_COUNT)
    defer_all(source)
    source.feed.start_copy()
    assert not source.feed.can_produce
    assert source.produce() == []
    source.store.delete(b"0")
    assert [each[:2] for each in source.produce()] == [(Operation.DELETE, b"0")]


@pytest.mark.parametrize("code", [ErrorCode.RATE_LIMITED, ErrorCode.SHUTTING_DOWN])
def test_retryable_errors_are_retried_and_others_counted(code):
    source = with_keys(1)
    source.produce()
    source.answer(GenericError(code, 0, ""))
    assert len(source.produce(NOW_MS + 200)) == 1
    source.answer(GenericError(ErrorCode.INTERNAL_ERROR, 0, ""))
    assert (source.feed.refused, source.feed.is_in_sync) == (1, True)


def test_flush_is_incomplete_beyond_one_outbox_of_keys():
    feed = BaseSource(outbox_count=2).feed
    assert [feed.emptied("default", iter(keys), None) for keys in ([b"a"], [b"b", b"c"])] == [True, False]
    assert feed.waiting == 2

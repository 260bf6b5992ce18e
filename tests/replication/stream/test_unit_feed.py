"""The feed for a member: the parts of its units, retries and backfills."""

from typing import Any

import pytest

from hypercache.changes.message_builder import FLUSH_COMMAND
from hypercache.changes.record_codec import RECORD, TOMBSTONE
from hypercache.limits import DELTA_VALUE_MIN_BYTES, TRANSFER_PART_BYTES
from hypercache.replication.stream.backfill import Backfill
from hypercache.values import encoded, type_of
from hypercache.wire import ErrorCode, Operation, Status
from hypercache.wire.messages import GenericError, ReplicateResponse, SlotRecords
from hypercache.wire.parts import Pieces
from tests.changes.pipes import NOW_MS, commands, replay
from tests.replication.stream.feeds import FULL, LATER, SMALL_FRAME, Source
from tests.store.large_values import CHANGES

LONG = 2 * DELTA_VALUE_MIN_BYTES


def stamp_of(source: Source, key: bytes) -> int:
    record = source.store.record(key)
    assert record is not None
    return record.stamp


def test_set_carries_its_stamp_and_a_ttl_relative_to_the_stamp() -> None:
    source = Source(SMALL_FRAME)
    source.store.put(b"k", b"v", NOW_MS + 5_000)
    source.keyspace.advance(NOW_MS + 3_000)
    [(operation, key, value, ttl, stamp, _)] = source.produce(NOW_MS + 3_000)
    assert (operation, key, value) == (Operation.SET, b"k", b"v")
    assert stamp == stamp_of(source, b"k")
    assert (stamp >> 80) + ttl == NOW_MS + 5_000


def test_ttl_is_capped_at_the_nanosecond_range() -> None:
    source = Source(SMALL_FRAME)
    source.store.put(b"k", b"v", 1 << 62)
    [(_, _, _, ttl, _, _)] = source.produce()
    assert ttl == ((1 << 63) - 1) // 1_000_000


def test_deadline_change_carries_its_base_stamp_and_no_value() -> None:
    source = Source(SMALL_FRAME)
    source.store.put(b"k", b"v")
    source.produce()
    before = stamp_of(source, b"k")
    source.store.set_deadline(b"k", NOW_MS + 9_000)
    source.store.set_deadline(b"k", NOW_MS + 8_000)
    [(operation, _, value, ttl, stamp, follows)] = source.produce()
    assert (operation, value, follows) == (Operation.EXPIRE, b"", before)
    assert (stamp >> 80) + ttl == NOW_MS + 8_000
    source.store.set_deadline(b"k", 0)
    assert source.produce()[0][:4] == (Operation.EXPIRE, b"k", b"", 0)


@pytest.mark.parametrize("answer", [LATER, ReplicateResponse(Status.ERROR, 0), GenericError(0x0007, 0, "no")])
def test_peer_without_the_base_of_an_expire_gets_the_full_record_immediately(answer: Any) -> None:
    source = Source(SMALL_FRAME)
    source.store.put(b"k", b"v")
    source.produce()
    source.answer()
    source.store.set_deadline(b"k", NOW_MS + 9_000)
    assert source.produce()[0][0] == Operation.EXPIRE
    source.answer(answer)
    assert source.produce()[0][:3] == (Operation.SET, b"k", b"v")
    source.answer()
    assert source.feed.is_in_sync


def test_a_key_written_often_before_it_is_sent_is_sent_once() -> None:
    source = Source(SMALL_FRAME)
    for number in range(100):
        source.store.put(b"k", b"%d" % number)
        source.drain()
    assert [each[:3] for each in source.produce()] == [(Operation.SET, b"k", b"99")]


def owe(source: Source, keys: list[bytes]) -> list[tuple[int, bool]]:
    """Start a backfill of ``keys``. Return the list that receives its result."""
    ended: list[tuple[int, bool]] = []
    source.feed.add_backfill(Backfill("default", keys, lambda taken, complete: ended.append((taken, complete))))
    return ended


@pytest.mark.parametrize("has_new_boot", [True, False])
def test_linked_peer_is_sent_the_floors_it_has_not_acked_on_that_link(has_new_boot: bool) -> None:
    source = Source()
    source.store.flush()
    source.feed.send_floors(source.keyspace.stores)
    assert source.produce() == [(Operation.APPLY, b"", FLUSH_COMMAND, 0, source.store.floor, 0)]
    source.answer()
    source.feed.send_floors(source.keyspace.stores)
    assert source.produce() == []
    source.feed.linked(restarted=has_new_boot)
    source.feed.send_floors(source.keyspace.stores)
    assert source.produce()[0][4] == source.store.floor


def test_backfill_completes_when_fully_acked() -> None:
    source = Source()
    source.put_unqueued(b"%d" % number for number in range(5))
    source.store.delete(b"3")
    source.put_unqueued(())
    ended = owe(source, [b"%d" % number for number in range(5)] + [b"never there"])
    assert {each[:2] for each in source.backfill()} == {
        *((Operation.SET, b"%d" % number) for number in (0, 1, 2, 4)),
        (Operation.DELETE, b"3"),
    }
    source.answer(first=4)
    assert not ended
    source.answer()
    assert ended == [(5, True)]
    assert source.feed.is_in_sync
    assert owe(source, []) == [(0, True)]


def test_partly_rejected_backfill_fails_and_is_not_resent() -> None:
    source, keys = Source(window_count=3), [b"%d" % number for number in range(5)]
    source.put_unqueued(keys)
    ended = owe(source, keys)
    assert len(source.backfill()) == 3
    source.answer(FULL, first=1)
    source.answer()
    assert (ended, source.feed.recipient.full) == ([(2, False)], [("default", 1)])
    assert source.backfill() == source.produce(NOW_MS + 10_000) == []
    assert source.feed.is_in_sync


def test_link_loss_ends_the_backfill_and_keeps_pending_changes() -> None:
    source = Source(SMALL_FRAME)
    source.store.put(b"changed", b"v")
    source.store.put(b"promised", b"v")
    source.drain()
    ended = owe(source, [b"promised"])
    source.feed.unlinked()
    assert ended == [(0, False)]
    assert source.feed.waiting == 2
    assert {each[1] for each in source.produce()} == {b"changed", b"promised"}


def test_unacked_changes_are_resent_immediately_after_reconnect() -> None:
    source = Source(SMALL_FRAME)
    source.store.put(b"k", b"v")
    for _ in range(2):
        source.produce()
        source.answer(None)
    assert source.produce() == []
    source.feed.unlinked()
    source.feed.linked(restarted=False)
    assert [each[:3] for each in source.produce()] == [(Operation.SET, b"k", b"v")]


def test_outbox_overflow_requires_a_sync() -> None:
    source = Source(outbox_count=10)
    for number in range(10):
        source.store.put(b"%d" % number, b"v")
    source.drain()
    assert not source.feed.overflowed
    source.store.put(b"one more", b"v")
    source.drain()
    assert source.feed.overflowed
    assert not source.feed.is_in_sync
    assert source.feed.waiting == 0


def test_deferred_change_backs_off_and_is_resent_with_the_current_value() -> None:
    source = Source(SMALL_FRAME)
    source.store.put(b"k", b"old")
    # The first retry is immediate.
    source.produce()
    source.answer(LATER)
    now_ms, waits = NOW_MS, []
    for _ in range(8):
        assert len(source.produce(now_ms)) == 1
        source.answer(LATER, now_ms)
        assert source.produce(now_ms) == []
        assert not source.feed.is_in_sync
        waits.append(source.feed.retry_at_ms - now_ms)
        now_ms = source.feed.retry_at_ms
    assert waits == [200, 400, 800, 1600, 3200, 5000, 5000, 5000]
    source.store.put(b"k", b"new")
    assert source.produce(now_ms)[0][2] == b"new"
    source.answer()
    assert source.feed.is_in_sync
    assert source.feed.retry_at_ms == 0


@pytest.mark.parametrize(("answer", "at_once"), [(LATER, [b"v" * LONG]), (FULL, [])])
def test_refused_reference_falls_back_to_the_value_unless_the_peer_is_full(answer: Any, at_once: list[bytes]) -> None:
    source = Source()
    references = [b"reference"]
    source.feed.framer.reference_to = lambda value: references.pop() if references else None
    source.store.put(b"k", b"v" * LONG)
    assert [each[:3] for each in source.produce()] == [(Operation.SET_KEPT, b"k", b"reference")]
    source.answer(answer)
    assert [each[2] for each in source.produce()] == at_once
    assert bool(source.feed.retry_at_ms) == (answer is FULL)


def test_changes_deferred_by_a_full_peer_are_reported_and_resent_after_deletions() -> None:
    source = Source()
    for number in range(20):
        source.store.put(b"%d" % number, b"v")
    assert len(source.produce()) == 1
    source.answer(FULL)
    assert source.feed.recipient.full == [("default", 20)]
    assert source.produce() == []
    source.store.delete(b"7")
    source.feed.retry_now(NOW_MS)
    (sent,) = source.produce()
    told = SlotRecords.decode_payload(sent[2]).records
    assert [(each.kind, each.key) for each in told if each.kind != RECORD] == [(TOMBSTONE, b"7")]
    assert len(told) == 20
    # The deletion goes first, to free memory for the records.
    assert told[0].key == b"7"


def test_deferred_floor_is_resent() -> None:
    source = Source()
    source.store.flush()
    assert source.produce()[0][0] == Operation.APPLY
    source.answer(LATER)
    assert not source.feed.is_in_sync
    assert source.produce(NOW_MS + 200)[0][0] == Operation.APPLY
    source.answer()
    assert source.feed.is_in_sync


@pytest.mark.parametrize("code", [ErrorCode.RATE_LIMITED, ErrorCode.SHUTTING_DOWN])
def test_all_errors_are_retried_and_those_that_are_not_temporary_are_counted(code: int) -> None:
    source = Source()
    source.store.put(b"k", b"v")
    for error in (code, ErrorCode.INTERNAL_ERROR):
        assert len(source.produce()) == 1
        source.answer(GenericError(error, 0, ""))
    assert source.feed.refused == 1
    assert len(source.produce(NOW_MS + 200)) == 1


def test_a_key_that_was_evicted_before_it_was_sent_is_deleted_at_the_peer() -> None:
    source = Source(SMALL_FRAME)
    source.store.put(b"k", b"old")
    source.produce()
    source.store.put(b"k", b"new")
    source.drain()
    stamp = stamp_of(source, b"k")
    source.store.table.delete(b"k")
    [(operation, key, _, _, deletion, _)] = source.produce()
    assert (operation, key) == (Operation.DELETE, b"k")
    assert stamp <= deletion <= source.store.next_stamp()


def test_unsent_key_removed_by_a_remote_flush_is_not_sent_as_a_deletion() -> None:
    source = Source()
    source.store.put(b"k", b"v")
    source.drain()
    source.store.apply_flush(source.store.next_stamp())
    assert source.produce() == []


def test_unsent_flushes_are_coalesced() -> None:
    source = Source()
    for _ in range(1000):
        source.store.flush()
    assert len(source.produce()) == 1


def test_a_value_too_large_for_a_frame_is_deleted_at_the_peer_and_counted() -> None:
    source = Source(max_frame=1000)
    source.store.put(b"k", b"x" * 2000)
    source.store.put(b"l", b"v")
    assert [each[:2] for each in source.produce()] == [(Operation.DELETE, b"k"), (Operation.SET, b"l")]
    assert source.feed.oversized == 1
    source.answer()
    assert source.feed.is_in_sync


def test_pending_deadline_change_is_superseded_by_a_received_value() -> None:
    source = Source(SMALL_FRAME)
    source.store.put(b"k", b"v")
    source.produce()
    source.store.set_deadline(b"k", NOW_MS + 9_000)
    source.drain()
    elsewhere = source.store.next_stamp() | 9
    source.store.apply_put(b"k", b"other", 0, elsewhere)
    assert [each[:3] for each in source.produce()] == [(Operation.SET, b"k", b"other")]


def run(source: Source, *command: bytes) -> None:
    (reply,) = commands.run(source.store, 2, [list(command)])
    assert not reply.startswith(b"-")


def test_small_change_to_a_large_value_is_sent_as_a_command_with_its_base_stamp() -> None:
    source = Source()
    source.store.put(b"k", bytes(LONG))
    first = stamp_of(source, b"k")
    assert [len(each[2]) for each in source.produce()] == [LONG]
    run(source, b"SETBIT", b"k", b"9", b"1")
    source.store.set_deadline(b"k", NOW_MS + 5000)
    run(source, b"APPEND", b"k", b"xy")
    (sent,) = source.produce()
    told_commands = b"*4\r\n$6\r\nSETBIT\r\n$1\r\nk\r\n$1\r\n9\r\n$1\r\n1\r\n*3\r\n$6\r\nAPPEND\r\n$1\r\nk\r\n$2\r\nxy\r\n"
    assert sent == (Operation.APPLY, b"k", told_commands, 5000, stamp_of(source, b"k"), first)
    assert replay(b"k", bytes(LONG), told_commands) == source.store.peek(b"k")


@pytest.mark.parametrize("kind", CHANGES)
def test_small_change_to_a_large_value_of_any_type_is_sent_as_a_command(kind: str) -> None:
    source = Source()
    make, changes = CHANGES[kind]
    run(source, *map(str.encode, make))
    assert [each[0] for each in source.produce()] == [Operation.SET_TYPED]
    copy = source.store.peek(b"k")
    copy = type_of(copy).copy(copy)
    for change in changes:
        run(source, *map(str.encode, change))
        ((operation, _, value, *_),) = source.produce()
        assert operation == Operation.APPLY
        copy = replay(b"k", copy, value)
        assert encoded(copy) == encoded(source.store.peek(b"k"))


@pytest.mark.parametrize("answer", [LATER, ReplicateResponse(Status.ERROR, 0), None])
def test_peer_without_the_base_value_gets_the_full_value_once(answer: Any) -> None:
    source = Source()
    source.store.put(b"k", bytes(LONG))
    source.produce()
    source.answer()
    for bit in (b"1", b"2", b"3"):
        run(source, b"SETBIT", b"k", bit, b"1")
        assert [each[0] for each in source.produce()] == [Operation.APPLY]
    source.answer(answer)
    assert [each[0] for each in source.produce()] == [Operation.SET]
    assert source.produce() == []
    source.answer()
    assert source.feed.is_in_sync


def test_full_value_is_sent_if_no_useful_delta_exists() -> None:
    source = Source()
    source.store.put(b"k", bytes(LONG))
    source.produce()
    run(source, b"SETBIT", b"k", b"1", b"1")
    source.store.put(b"k", b"x" * LONG)
    run(source, b"SETBIT", b"k", b"1", b"0")
    assert [each[0] for each in source.produce()] == [Operation.SET], "something else was set in between"
    run(source, b"SETRANGE", b"k", b"0", b"y" * (LONG // 2))
    assert [each[0] for each in source.produce()] == [Operation.SET], "the command is about as long"
    source.store.put(b"k", b"short")
    source.produce()
    run(source, b"APPEND", b"k", b"y")
    assert [each[0] for each in source.produce()] == [Operation.SET], "the value is short"


def records(sent: tuple[int, bytes, bytes, int, int, int]) -> dict[bytes, tuple[bytes, int, int]]:
    """Return the value, deadline and stamp of each key in a batch request."""
    assert sent[0] == Operation.RECORDS
    told_records = SlotRecords.decode_payload(sent[2]).records
    return {each.key: (each.value, each.deadline, each.hlc << 64 | each.origin) for each in told_records}


def test_many_changes_are_batched_in_one_request_with_their_stamps() -> None:
    source = Source()
    keys = [b"%d" % number for number in range(40)]
    for key in keys:
        source.store.put(key, key, NOW_MS + 5000 if key == b"7" else 0)
    source.store.delete(b"8")
    source.store.put(b"9", bytes(LONG))
    sent = source.produce()
    assert [each[:2] for each in sent[:-1]] == [(Operation.SET, b"9")]
    expected = {key: (key, NOW_MS + 5000 if key == b"7" else 0, stamp_of(source, key)) for key in keys if key not in (b"8", b"9")}
    expected[b"8"] = b"", 0, source.store.tombstone(b"8")
    assert records(sent[-1]) == expected


@pytest.mark.parametrize("answer", [LATER, None])
def test_every_key_of_a_rejected_batch_is_resent(answer: Any) -> None:
    source = Source()
    for number in range(40):
        source.store.put(b"%d" % number, b"old")
    (first,) = source.produce()
    source.store.put(b"7", b"new")
    source.answer(answer)
    assert source.feed.waiting == 40
    (again,) = source.produce()
    assert records(again)[b"7"][0] == b"new"
    assert records(again).keys() == records(first).keys()
    source.answer()
    assert source.feed.is_in_sync


def test_rewritten_key_of_a_batch_is_sent_once() -> None:
    source = Source()
    for turn in (b"old", b"new"):
        for number in range(40):
            source.store.put(b"%d" % number, turn)
        source.drain()
    (sent,) = source.produce()
    assert {value for value, _, _ in records(sent).values()} == {b"new"}
    assert source.feed.waiting == 0


def test_large_value_is_sent_without_copying() -> None:
    source = Source()
    value = bytes(TRANSFER_PART_BYTES + 1)
    source.store.put(b"k", value)
    payload, _ = source.next_unit()
    assert isinstance(payload, Pieces)
    assert payload.pieces[-1] is value

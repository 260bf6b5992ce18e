from __future__ import annotations

import random
from collections import deque
from typing import Any

import pytest

from hypercache.changes.journal import take_changes
from hypercache.changes.outbox import Change
from hypercache.changes.record_codec import RECORD, TOMBSTONE
from hypercache.limits import (
    AMENDED_VALUE_MIN_BYTES,
    REPLICATION_PUT_OFF_MAX_COUNT,
    REPLICATION_SLICE_COUNT,
    TRANSFER_PART_BYTES,
)
from hypercache.replication.stream.backfill import Backfill
from hypercache.replication.stream.feed import FLUSH_COMMAND, Feed
from hypercache.slots import SLOTS, slot_of
from hypercache.store import Keyspace, Store
from hypercache.values import encoded, type_of
from hypercache.wire import Decoder, ErrorCode, Operation, Status
from hypercache.wire.events import Extended
from hypercache.wire.messages import GenericError, ReplicateData, ReplicateResponse, SlotRecords
from hypercache.wire.parts import Pieces, joined
from tests.changes.pipes import commands, opened, replay
from tests.store.large_values import CHANGES

NOW_MS = 1_800_000_000_000
LONG = 2 * AMENDED_VALUE_MIN_BYTES
DONE = ReplicateResponse(Status.SUCCESS, 0)
LATER = ReplicateResponse(Status.RETRY_LATER, 0)
FULL = ReplicateResponse(Status.RETRY_LATER, ErrorCode.CLUSTER_FULL)


class Source:
    """A store and a feed of it."""

    def __init__(self, *, extended: bool = True, **options: Any) -> None:
        self.keyspace = Keyspace(origin=5, rng=random.Random(5))
        self.keyspace.advance(NOW_MS)
        self.keyspace.start_journals(self._before_flush)
        self.feed = Feed(extended=extended, **{"max_frame": 1 << 20, **options})
        self.produced = 0
        self._unanswered: deque[int] = deque()
        self._next = 1

    @property
    def store(self) -> Store:
        store = self.keyspace.by_name("default")
        assert store is not None
        return store

    def _before_flush(self, store: Store) -> None:
        self.drain()
        if self.feed.extended:
            self.feed.flushed(store.name)
        else:
            self.feed.emptied(store.name, store.keys(), Change(0, store.next_stamp(), store.floor))

    def drain(self) -> None:
        self.feed.changed("default", *take_changes(self.store))

    def produce(self, now_ms: int = NOW_MS) -> list[Any]:
        """Return (operation, key, value, ttl in ms, stamp, follows) of what is sent."""
        self.drain()
        made = self.feed.produce(self.keyspace.stores, now_ms, self._next)
        self.produced += sum(map(len, made))
        self._unanswered += range(self._next, self._next + len(made))
        self._next += len(made)
        events = opened(made) if self.feed.extended else Decoder().feed(b"".join(map(joined, made)))
        assert len(events) == len(made)
        return [told(event) for event in events]

    def answer(self, count: int, answer: Any = DONE, now_ms: int = NOW_MS) -> None:
        for _ in range(count):
            self.feed.answered(self._unanswered.popleft(), answer, now_ms)


def told(event: Any) -> tuple[int, bytes, bytes, int, int, int]:
    if isinstance(event, Extended):
        message, extension = event.message, event.extension
        assert isinstance(message, ReplicateData)
        follows = extension.more.follows if extension.more is not None else 0
        return message.operation, message.key, message.value, message.ttl // 1_000_000, extension.stamp, follows
    assert isinstance(event, ReplicateData)
    return event.operation, event.key, event.value, event.ttl // 1_000_000, 0, 0


def stamp_of(source: Source, key: bytes) -> int:
    record = source.store.record(key)
    assert record is not None
    return record.stamp


def test_a_set_carries_its_stamp_and_the_life_left_from_the_stamps_milliseconds() -> None:
    source = Source()
    source.store.put(b"k", b"v", NOW_MS + 5_000)
    source.keyspace.advance(NOW_MS + 3_000)
    [(operation, key, value, ttl, stamp, _)] = source.produce(NOW_MS + 3_000)
    assert (operation, key, value) == (Operation.SET, b"k", b"v")
    assert stamp == stamp_of(source, b"k")
    assert (stamp >> 80) + ttl == NOW_MS + 5_000


def test_a_base_peer_gets_the_life_left_from_now_and_no_stamp() -> None:
    source = Source(extended=False)
    source.store.put(b"k", b"v", NOW_MS + 5_000)
    source.keyspace.advance(NOW_MS + 3_000)
    assert source.produce(NOW_MS + 3_000) == [(Operation.SET, b"k", b"v", 2_000, 0, 0)]


def test_a_deadline_beyond_what_nanoseconds_can_say_is_cut_to_it() -> None:
    source = Source()
    source.store.put(b"k", b"v", 1 << 62)
    [(_, _, _, ttl, _, _)] = source.produce()
    assert ttl == ((1 << 63) - 1) // 1_000_000


def test_a_change_of_deadline_names_the_stamp_it_follows_and_carries_no_value() -> None:
    source = Source()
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
def test_where_the_peer_lacks_what_an_expire_follows_it_gets_the_whole_at_once(answer: Any) -> None:
    source = Source()
    source.store.put(b"k", b"v")
    source.produce()
    source.answer(1)
    source.store.set_deadline(b"k", NOW_MS + 9_000)
    assert source.produce()[0][0] == Operation.EXPIRE
    source.answer(1, answer)
    assert source.produce()[0][:3] == (Operation.SET, b"k", b"v")
    source.answer(1)
    assert source.feed.is_in_sync


@pytest.fixture
def _one_by_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """Have each key told by itself."""
    monkeypatch.setattr("hypercache.replication.stream.feed.REPLICATION_RUN_MIN_COUNT", 1 << 30)


@pytest.mark.usefixtures("_one_by_one")
def test_the_window_bounds_messages_and_bytes_that_are_not_answered() -> None:
    source = Source(window_count=3)
    for number in range(5):
        source.store.put(b"%d" % number, b"v")
    assert len(source.produce()) == 3
    assert source.produce() == []
    assert not source.feed.can_produce
    source.answer(2)
    assert len(source.produce()) == 2
    heavy = Source(window_bytes=1000)
    for number in range(5):
        heavy.store.put(b"%d" % number, b"x" * 400)
    assert len(heavy.produce()) == 3


def test_a_key_written_often_before_it_is_sent_is_sent_once() -> None:
    source = Source()
    for number in range(100):
        source.store.put(b"k", b"%d" % number)
        source.drain()
    assert [each[:3] for each in source.produce()] == [(Operation.SET, b"k", b"99")]


def owe(source: Source, keys: list[bytes]) -> list[tuple[int, bool]]:
    """Promise the peer records; return where it will be noted that the promise is kept, or not."""
    ended: list[tuple[int, bool]] = []
    source.feed.add_backfill(Backfill("default", keys, lambda taken, complete: ended.append((taken, complete))))
    return ended


def test_a_base_peers_full_copy_has_every_record_and_tombstone_of_the_slots_that_are_the_nodes_own() -> None:
    source = Source(extended=False)
    for number in range(50):
        source.store.put(b"%d" % number, b"v")
    source.store.delete(b"3")
    source.drain()
    source.feed = Feed(extended=False, max_frame=1 << 20)
    owned = bytearray(slot % 2 for slot in range(SLOTS))
    source.feed.start_copy(owned)
    sent = []
    while source.feed.can_produce:
        sent += source.produce()
    own = {b"%d" % number for number in range(50) if owned[slot_of(b"%d" % number)]}
    assert {each[1] for each in sent} == own
    assert b"3" not in own or (Operation.DELETE, b"3") in {each[:2] for each in sent}
    source.answer(len(sent))
    assert source.feed.is_in_sync


def test_a_peer_that_is_linked_hears_of_the_floors_that_it_has_not_taken() -> None:
    source = Source()
    source.store.flush()
    source.feed.send_floors(source.keyspace.stores)
    assert source.produce() == [(Operation.APPLY, b"", FLUSH_COMMAND, 0, source.store.floor, 0)]
    source.answer(1)
    source.feed.send_floors(source.keyspace.stores)
    assert source.produce() == []
    source.feed.linked(restarted=True)
    source.feed.send_floors(source.keyspace.stores)
    assert source.produce()[0][4] == source.store.floor


def test_what_was_promised_ends_when_all_of_it_is_answered() -> None:
    source = Source()
    for number in range(5):
        source.store.put(b"%d" % number, b"v")
    source.store.delete(b"3")
    source.drain()
    source.feed = Feed(extended=True, max_frame=1 << 20)
    ended = owe(source, [b"%d" % number for number in range(5)] + [b"never there"])
    sent = source.produce()
    assert {each[:2] for each in sent} == {
        *((Operation.SET, b"%d" % number) for number in (0, 1, 2, 4)),
        (Operation.DELETE, b"3"),
    }
    source.answer(4)
    assert not ended
    source.answer(1)
    assert ended == [(5, True)]
    assert source.feed.is_in_sync


def test_a_promise_of_which_the_peer_does_not_take_a_part_is_not_kept_and_nothing_of_it_is_sent_again() -> None:
    source = Source(window_count=3)
    for number in range(5):
        source.store.put(b"%d" % number, b"v")
    source.drain()
    source.feed = Feed(extended=True, max_frame=1 << 20, window_count=3)
    ended = owe(source, [b"%d" % number for number in range(5)])
    assert len(source.produce()) == 3
    source.answer(1, LATER)
    source.answer(2)
    assert ended == [(2, False)]
    assert source.produce(NOW_MS + 10_000) == []
    assert source.feed.is_in_sync


@pytest.mark.usefixtures("_one_by_one")
def test_a_lost_link_ends_what_was_promised_and_keeps_what_has_changed() -> None:
    source = Source()
    source.store.put(b"changed", b"v")
    source.store.put(b"promised", b"v")
    source.drain()
    ended = owe(source, [b"promised"])
    source.feed.unlinked()
    assert ended == [(0, False)]
    assert source.feed.waiting == 2
    assert {each[1] for each in source.produce()} == {b"changed", b"promised"}


def test_what_was_sent_and_not_answered_before_the_link_was_lost_is_sent_over_the_next_one_at_once() -> None:
    source = Source()
    source.store.put(b"k", b"v")
    source.produce()
    source.answer(1, None)
    assert source.produce() == []
    source.feed.unlinked()
    source.feed.linked(restarted=False)
    assert [each[:3] for each in source.produce()] == [(Operation.SET, b"k", b"v")]


def test_more_hints_than_the_outbox_holds_have_the_peer_synced() -> None:
    source = Source(outbox_max=10)
    for number in range(10):
        source.store.put(b"%d" % number, b"v")
    source.drain()
    assert not source.feed.overflowed
    source.store.put(b"one more", b"v")
    source.drain()
    assert source.feed.overflowed
    assert not source.feed.is_in_sync
    assert source.feed.waiting == 0


def test_a_key_whose_slot_has_moved_since_is_not_told() -> None:
    source = Source()
    for key in (b"moved", b"kept"):
        source.store.put(key, b"v")
    source.feed.holds = lambda store, key: key == b"kept"
    assert [each[1] for each in source.produce()] == [b"kept"]


def test_changes_go_before_what_was_promised_which_yet_gets_on() -> None:
    source = Source(outbox_max=10_000)
    for number in range(6000):
        source.store.put(b"old%d" % number, b"v")
    source.drain()
    source.feed = Feed(extended=True, max_frame=1 << 20, window_count=1000)
    owe(source, [b"old%d" % number for number in range(6000)])
    while not any(each[1].startswith(b"old") for each in source.produce()):
        source.answer(source.feed.unanswered)
    for number in range(200):
        source.store.put(b"new%d" % number, b"v")
    sent = [each[1][:3] for each in source.produce()]
    assert sent[:7] == [b"new"] * 7
    assert 10 < sent[:200].count(b"old") < 40


def test_one_call_does_a_bounded_piece_of_work() -> None:
    source = Source()
    for number in range(5 * REPLICATION_SLICE_COUNT):
        source.store.put(b"%d" % number, b"v")
    source.produce()
    assert source.feed.waiting == 4 * REPLICATION_SLICE_COUNT
    assert source.feed.can_produce


def test_what_is_put_off_waits_longer_each_time_and_is_sent_as_it_is_then() -> None:
    source = Source()
    source.store.put(b"k", b"old")
    now_ms = NOW_MS
    waits = []
    for _ in range(8):
        assert len(source.produce(now_ms)) == 1
        source.answer(1, LATER, now_ms)
        assert source.produce(now_ms) == []
        assert not source.feed.is_in_sync
        waits.append(source.feed.retry_at_ms - now_ms)
        now_ms = source.feed.retry_at_ms
    assert waits == [200, 400, 800, 1600, 3200, 5000, 5000, 5000]
    source.store.put(b"k", b"new")
    assert source.produce(now_ms)[0][2] == b"new"
    source.answer(1)
    assert source.feed.is_in_sync
    assert source.feed.retry_at_ms == 0


@pytest.mark.parametrize(("answer", "at_once"), [(LATER, [b"v" * LONG]), (FULL, [])])
def test_a_value_whose_reference_is_refused_is_sent_at_once_unless_room_must_be_made_first(
    answer: Any, at_once: list[bytes]
) -> None:
    source = Source()
    references = [b"reference"]
    source.feed.framer.reference_to = lambda value: references.pop() if references else None
    source.store.put(b"k", b"v" * LONG)
    assert [each[:3] for each in source.produce()] == [(Operation.SET_KEPT, b"k", b"reference")]
    source.answer(1, answer)
    assert [each[2] for each in source.produce()] == at_once
    assert bool(source.feed.retry_at_ms) == (answer is FULL)


def test_what_a_full_peer_puts_off_is_told_and_sent_again_after_what_makes_room() -> None:
    source = Source()
    told: list[tuple[str, int]] = []
    source.feed.full = lambda store, count: told.append((store, count))
    for number in range(20):
        source.store.put(b"%d" % number, b"v")
    assert len(source.produce()) == 1
    source.answer(1, FULL)
    assert told == [("default", 20)]
    source.store.put(b"alone", b"v")
    assert len(source.produce()) == 1
    source.answer(1, LATER)
    assert told == [("default", 20)]
    assert source.produce() == []
    source.store.delete(b"7")
    source.drain()
    source.feed.retry_now(NOW_MS)
    (sent,) = source.produce()
    told = SlotRecords.decode_payload(sent[2]).records
    assert [(each.kind, each.key) for each in told if each.kind != RECORD] == [(TOMBSTONE, b"7")]
    assert len(told) == 21
    # Else there would be no room for those before it, and it would never be taken.
    assert told[0].key == b"7"


def test_a_floor_that_is_put_off_is_sent_again() -> None:
    source = Source()
    source.store.flush()
    assert source.produce()[0][0] == Operation.APPLY
    source.answer(1, LATER)
    assert not source.feed.is_in_sync
    assert source.produce(NOW_MS + 200)[0][0] == Operation.APPLY
    source.answer(1)
    assert source.feed.is_in_sync


def test_while_a_full_peer_puts_off_much_what_was_promised_waits_but_deletions_pass() -> None:
    source = Source(window_count=100_000, outbox_max=50_000)
    for number in range(REPLICATION_PUT_OFF_MAX_COUNT + 1000):
        source.store.put(b"%d" % number, b"v")
    while source.produce():
        source.answer(source.feed.unanswered, LATER)
    owe(source, [b"%d" % number for number in range(10)])
    assert not source.feed.can_produce
    assert source.produce() == []
    source.store.delete(b"0")
    assert [each[:2] for each in source.produce()] == [(Operation.DELETE, b"0")]


@pytest.mark.parametrize("code", [ErrorCode.RATE_LIMITED, ErrorCode.SHUTTING_DOWN])
def test_retryable_errors_are_retried_and_others_counted(code: int) -> None:
    source = Source()
    source.store.put(b"k", b"v")
    source.produce()
    source.answer(1, GenericError(code, 0, ""))
    assert source.feed.retry_at_ms
    source.produce(NOW_MS + 200)
    source.answer(1, GenericError(ErrorCode.INTERNAL_ERROR, 0, ""))
    assert source.feed.refused == 1
    assert source.feed.is_in_sync


def test_a_key_that_was_evicted_before_it_was_sent_is_deleted_at_the_peer() -> None:
    source = Source()
    source.store.put(b"k", b"old")
    source.produce()
    source.store.put(b"k", b"new")
    source.drain()
    stamp = stamp_of(source, b"k")
    source.store.table.delete(b"k")
    [(operation, key, _, _, deletion, _)] = source.produce()
    assert (operation, key) == (Operation.DELETE, b"k")
    assert stamp <= deletion <= source.store.next_stamp()


def test_a_key_that_a_flush_from_elsewhere_took_before_it_was_sent_is_not_deleted_once_more() -> None:
    source = Source()
    source.store.put(b"k", b"v")
    source.drain()
    source.store.apply_flush(source.store.next_stamp())
    assert source.produce() == []


def test_many_flushes_before_one_is_sent_are_one() -> None:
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
    source.answer(2)
    assert source.feed.is_in_sync


def test_a_change_of_deadline_that_waits_while_another_value_arrives_is_sent_as_that_value() -> None:
    source = Source()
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


def test_a_small_change_of_a_long_value_travels_as_its_command_with_the_stamp_that_it_follows() -> None:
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
def test_a_small_change_of_a_long_value_of_any_type_travels_as_its_command(kind: str) -> None:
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
def test_a_peer_that_does_not_hold_what_a_command_changed_gets_the_whole_once(answer: Any) -> None:
    source = Source()
    source.store.put(b"k", bytes(LONG))
    source.produce()
    source.answer(1)
    for bit in (b"1", b"2", b"3"):
        run(source, b"SETBIT", b"k", bit, b"1")
        assert [each[0] for each in source.produce()] == [Operation.APPLY]
    source.answer(1, answer)
    assert [each[0] for each in source.produce()] == [Operation.SET]
    source.answer(2, answer)
    assert source.produce() == []
    source.answer(1)
    assert source.feed.is_in_sync


def test_what_no_remembered_command_leads_to_is_sent_whole() -> None:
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


def test_a_base_peer_gets_no_commands() -> None:
    source = Source(extended=False)
    source.store.put(b"k", bytes(LONG))
    source.produce()
    run(source, b"SETBIT", b"k", b"1", b"1")
    assert [each[0] for each in source.produce()] == [Operation.SET]


def records(sent: tuple[int, bytes, bytes, int, int, int]) -> dict[bytes, tuple[bytes, int, int]]:
    """Return what one request tells of several keys: value, deadline, stamp."""
    assert sent[0] == Operation.RECORDS
    told_records = SlotRecords.decode_payload(sent[2]).records
    return {each.key: (each.value, each.deadline, each.hlc << 64 | each.origin) for each in told_records}


def test_many_keys_that_were_set_or_deleted_are_told_in_one_request_each_under_its_stamp() -> None:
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
def test_of_a_request_about_many_keys_that_was_not_taken_each_is_told_again(answer: Any) -> None:
    source = Source()
    for number in range(40):
        source.store.put(b"%d" % number, b"old")
    (first,) = source.produce()
    source.store.put(b"7", b"new")
    source.answer(1, answer)
    assert source.feed.waiting == 40
    (only,) = source.produce()
    assert only[:3] == (Operation.SET, b"7", b"new")
    (again,) = source.produce(NOW_MS + 1000)
    assert records(again).keys() == records(first).keys()
    source.answer(2)
    assert source.feed.is_in_sync


def test_a_key_of_a_run_that_changed_again_is_told_once() -> None:
    source = Source()
    for turn in (b"old", b"new"):
        for number in range(40):
            source.store.put(b"%d" % number, turn)
        source.drain()
    (sent,) = source.produce()
    assert {value for value, _, _ in records(sent).values()} == {b"new"}
    assert source.feed.waiting == 0


def test_a_long_value_is_copied_for_nobody() -> None:
    source = Source()
    value = bytes(TRANSFER_PART_BYTES + 1)
    source.store.put(b"k", value)
    source.drain()
    (payload,) = source.feed.produce(source.keyspace.stores, NOW_MS, 1)
    assert isinstance(payload, Pieces)
    assert payload.pieces[-1] is value

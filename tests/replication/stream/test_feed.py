import random
from collections import deque
from typing import Any

import pytest

from hypercache.changes.journal import drain_journal
from hypercache.changes.outbox import COPIED, Change
from hypercache.changes.record_codec import RECORD, TOMBSTONE
from hypercache.limits import DELTA_VALUE_MIN_BYTES, TRANSFER_PART_BYTES
from hypercache.replication.stream._limits import REPLICATION_PUT_OFF_MAX_COUNT, REPLICATION_SLICE_COUNT
from hypercache.replication.stream.backfill import Backfill
from hypercache.replication.stream.feed import FLUSH_COMMAND, Feed
from hypercache.replication.stream.recipient import NullRecipient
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
LONG = 2 * DELTA_VALUE_MIN_BYTES
DONE = ReplicateResponse(Status.SUCCESS, 0)
LATER = ReplicateResponse(Status.RETRY_LATER, 0)
FULL = ReplicateResponse(Status.RETRY_LATER, ErrorCode.CLUSTER_FULL)


class Source:
    """A store and its feed to one peer."""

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
        self.feed.changed("default", *drain_journal(self.store))

    def produce(self, now_ms: int = NOW_MS) -> list[Any]:
        """Return (operation, key, value, ttl in ms, stamp, follows) for each message sent."""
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
            self.feed.on_response(self._unanswered.popleft(), answer, now_ms)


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


def test_set_carries_its_stamp_and_a_ttl_relative_to_the_stamp() -> None:
    source = Source()
    source.store.put(b"k", b"v", NOW_MS + 5_000)
    source.keyspace.advance(NOW_MS + 3_000)
    [(operation, key, value, ttl, stamp, _)] = source.produce(NOW_MS + 3_000)
    assert (operation, key, value) == (Operation.SET, b"k", b"v")
    assert stamp == stamp_of(source, b"k")
    assert (stamp >> 80) + ttl == NOW_MS + 5_000


def test_base_peer_gets_the_remaining_ttl_and_no_stamp() -> None:
    source = Source(extended=False)
    source.store.put(b"k", b"v", NOW_MS + 5_000)
    source.keyspace.advance(NOW_MS + 3_000)
    assert source.produce(NOW_MS + 3_000) == [(Operation.SET, b"k", b"v", 2_000, 0, 0)]


def test_ttl_is_capped_at_the_nanosecond_range() -> None:
    source = Source()
    source.store.put(b"k", b"v", 1 << 62)
    [(_, _, _, ttl, _, _)] = source.produce()
    assert ttl == ((1 << 63) - 1) // 1_000_000


def test_deadline_change_carries_its_base_stamp_and_no_value() -> None:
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
def test_peer_without_the_base_of_an_expire_gets_the_full_record_immediately(answer: Any) -> None:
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
    """Send each key in its own message."""
    monkeypatch.setattr("hypercache.replication.stream.feed.REPLICATION_RUN_MIN_COUNT", 1 << 30)


@pytest.mark.usefixtures("_one_by_one")
def test_window_limits_unacked_messages_and_bytes() -> None:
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
    """Start a backfill of ``keys``. Return the list that receives its result."""
    ended: list[tuple[int, bool]] = []
    source.feed.add_backfill(Backfill("default", keys, lambda taken, complete: ended.append((taken, complete))))
    return ended


def test_full_copy_to_a_base_peer_has_all_records_and_tombstones_of_owned_slots() -> None:
    source = Source(extended=False)
    for number in range(50):
        source.store.put(b"%d" % number, b"v")
    source.store.delete(b"3")
    source.drain()
    source.feed = Feed(extended=False, max_frame=1 << 20)
    owned = bytearray(slot % 2 for slot in range(SLOTS))
    source.feed.start_copy(lambda _: owned)
    sent = []
    while source.feed.can_produce:
        sent += source.produce()
    own = {b"%d" % number for number in range(50) if owned[slot_of(b"%d" % number)]}
    assert {each[1] for each in sent} == own
    assert b"3" not in own or (Operation.DELETE, b"3") in {each[:2] for each in sent}
    source.answer(len(sent))
    assert source.feed.is_in_sync


@pytest.mark.parametrize("has_new_boot", [True, False])
def test_linked_peer_is_sent_the_floors_it_has_not_acked_on_that_link(has_new_boot: bool) -> None:
    source = Source()
    source.store.flush()
    source.feed.send_floors(source.keyspace.stores)
    assert source.produce() == [(Operation.APPLY, b"", FLUSH_COMMAND, 0, source.store.floor, 0)]
    source.answer(1)
    source.feed.send_floors(source.keyspace.stores)
    assert source.produce() == []
    source.feed.linked(restarted=has_new_boot)
    source.feed.send_floors(source.keyspace.stores)
    assert source.produce()[0][4] == source.store.floor


def test_backfill_completes_when_fully_acked() -> None:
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


def test_partly_rejected_backfill_fails_and_is_not_resent() -> None:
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
def test_link_loss_ends_the_backfill_and_keeps_pending_changes() -> None:
    source = Source()
    source.store.put(b"changed", b"v")
    source.store.put(b"promised", b"v")
    source.drain()
    ended = owe(source, [b"promised"])
    source.feed.unlinked()
    assert ended == [(0, False)]
    assert source.feed.waiting == 2
    assert {each[1] for each in source.produce()} == {b"changed", b"promised"}


def test_unacked_changes_are_resent_immediately_after_reconnect() -> None:
    source = Source()
    source.store.put(b"k", b"v")
    source.produce()
    source.answer(1, None)
    assert source.produce() == []
    source.feed.unlinked()
    source.feed.linked(restarted=False)
    assert [each[:3] for each in source.produce()] == [(Operation.SET, b"k", b"v")]


def test_outbox_overflow_requires_a_sync() -> None:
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


@pytest.mark.parametrize(("checks_keys", "sent"), [(True, []), (False, [b"moved"])])
def test_key_whose_slot_has_moved_is_not_sent(checks_keys: bool, sent: list[bytes]) -> None:
    class Member(NullRecipient):
        def needs_key(self, store: str, key: bytes) -> bool:
            return key != b"moved"

    source = Source(recipient=Member())
    source.store.put(b"moved", b"v")
    source.feed.checks_keys = checks_keys
    assert [each[1] for each in source.produce()] == sent


def test_changes_take_priority_over_backfill_without_starving_it() -> None:
    source = Source(outbox_max=10_000)
    for number in range(6000):
        source.store.put(b"old%d" % number, b"v")
    source.drain()
    source.feed = Feed(extended=True, max_frame=1 << 20, window_count=1000)
    owe(source, [b"old%d" % number for number in range(6000)])
    while not any(each[1].startswith(b"old") for each in source.produce()):
        source.answer(len(source.feed.window))
    for number in range(200):
        source.store.put(b"new%d" % number, b"v")
    sent = [each[1][:3] for each in source.produce()]
    assert sent[:7] == [b"new"] * 7
    assert 10 < sent[:200].count(b"old") < 40


def test_one_produce_call_does_limited_work() -> None:
    source = Source()
    for number in range(5 * REPLICATION_SLICE_COUNT):
        source.store.put(b"%d" % number, b"v")
    source.produce()
    assert source.feed.waiting == 4 * REPLICATION_SLICE_COUNT
    assert source.feed.can_produce


def test_deferred_change_backs_off_and_is_resent_with_the_current_value() -> None:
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


def test_many_deferred_changes_are_requeued_in_slices() -> None:
    source = Source()
    count = 4 * REPLICATION_SLICE_COUNT + 1
    for number in range(count):
        source.feed.retries.add("default", b"%d" % number, COPIED, count)
    source.feed.retries.end_backoff(NOW_MS)
    left = []
    for _ in range(3):
        source.produce()
        left.append(len(source.feed.retries.keys))
    assert left == [2 * REPLICATION_SLICE_COUNT + 1, 1, 0]


@pytest.mark.parametrize(("answer", "at_once"), [(LATER, [b"v" * LONG]), (FULL, [])])
def test_refused_reference_falls_back_to_the_value_unless_the_peer_is_full(answer: Any, at_once: list[bytes]) -> None:
    source = Source()
    references = [b"reference"]
    source.feed.framer.reference_to = lambda value: references.pop() if references else None
    source.store.put(b"k", b"v" * LONG)
    assert [each[:3] for each in source.produce()] == [(Operation.SET_KEPT, b"k", b"reference")]
    source.answer(1, answer)
    assert [each[2] for each in source.produce()] == at_once
    assert bool(source.feed.retry_at_ms) == (answer is FULL)


def test_changes_deferred_by_a_full_peer_are_reported_and_resent_after_deletions() -> None:
    source = Source()
    told: list[tuple[str, int]] = []
    source.feed.recipient.on_full = lambda store, count: told.append((store, count))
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
    # The deletion goes first. Otherwise the records before it would not fit, and it would never be applied.
    assert told[0].key == b"7"


def test_deferred_floor_is_resent() -> None:
    source = Source()
    source.store.flush()
    assert source.produce()[0][0] == Operation.APPLY
    source.answer(1, LATER)
    assert not source.feed.is_in_sync
    assert source.produce(NOW_MS + 200)[0][0] == Operation.APPLY
    source.answer(1)
    assert source.feed.is_in_sync


def test_many_deferred_changes_pause_backfill_but_not_deletions() -> None:
    source = Source(window_count=100_000, outbox_max=50_000)
    for number in range(REPLICATION_PUT_OFF_MAX_COUNT + 1000):
        source.store.put(b"%d" % number, b"v")
    while source.produce():
        source.answer(len(source.feed.window), LATER)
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
    source.answer(2)
    assert source.feed.is_in_sync


def test_pending_deadline_change_is_superseded_by_a_received_value() -> None:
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


def test_a_base_peer_gets_no_commands() -> None:
    source = Source(extended=False)
    source.store.put(b"k", bytes(LONG))
    source.produce()
    run(source, b"SETBIT", b"k", b"1", b"1")
    assert [each[0] for each in source.produce()] == [Operation.SET]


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
    source.answer(1, answer)
    assert source.feed.waiting == 40
    (only,) = source.produce()
    assert only[:3] == (Operation.SET, b"7", b"new")
    (again,) = source.produce(NOW_MS + 1000)
    assert records(again).keys() == records(first).keys()
    source.answer(2)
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
    source.drain()
    (payload,) = source.feed.produce(source.keyspace.stores, NOW_MS, 1)
    assert isinstance(payload, Pieces)
    assert payload.pieces[-1] is value

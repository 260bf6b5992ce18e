import random

import pytest

from hypercache.changes.apply import Applier
from hypercache.changes.message_builder import FLUSH_COMMAND
from hypercache.limits import STORES_MAX_COUNT
from hypercache.store import Keyspace, Store
from hypercache.wire import ErrorCode, Extension, More, Operation, Status
from hypercache.wire.messages import BatchedRecord, ReplicateData, ReplicateResponse, SlotRecords
from tests.changes.pipes import replay

NOW_MS = 1_800_000_000_000
OTHER = 9
DONE = ReplicateResponse(Status.SUCCESS, 0)
RETRY_LATER = ReplicateResponse(Status.RETRY_LATER, 0)


def stamp(after_ms: int = 0, counter: int = 0) -> int:
    return (NOW_MS + after_ms << 16 | counter) << 64 | OTHER


class Target:
    def __init__(self, *, replicating: bool = True) -> None:
        self.keyspace = Keyspace(origin=5, rng=random.Random(5))
        if replicating:
            self.keyspace.start_journals(lambda store: None)
        self.applier = Applier(self.keyspace)

    @property
    def store(self) -> Store:
        store = self.keyspace.by_name("default")
        assert store is not None
        return store

    def apply(
        self,
        operation: int,
        key: bytes = b"k",
        value: bytes = b"",
        *,
        ttl_ms: int = 0,
        stamp: int = 0,
        follows: int = 0,
        store: str = "",
        now_ms: int = NOW_MS,
    ) -> ReplicateResponse:
        message = ReplicateData(operation, ttl_ms * 1_000_000, store, key, value)
        more = More(follows=follows) if follows else None
        extension = Extension(stamp=stamp, more=more)
        return self.applier.apply(message, extension, now_ms)


def test_later_stamp_wins_in_any_arrival_order() -> None:
    target = Target()
    assert target.apply(Operation.SET, value=b"new", stamp=stamp(2)) == DONE
    assert target.apply(Operation.SET, value=b"old", stamp=stamp(1)) == DONE
    assert target.apply(Operation.DELETE, stamp=stamp(1, 5)) == DONE
    assert target.store.get(b"k") == b"new"
    assert target.apply(Operation.DELETE, stamp=stamp(3)) == DONE
    assert target.apply(Operation.SET, value=b"late", stamp=stamp(2, 1)) == DONE
    assert target.store.get(b"k") is None


def test_the_deadline_counts_from_the_stamp_however_late_it_arrives() -> None:
    target = Target()
    target.apply(Operation.SET, value=b"v", ttl_ms=9_000, stamp=stamp(), now_ms=NOW_MS + 4_000)
    assert target.store.deadline(b"k") == NOW_MS + 9_000
    target.apply(Operation.SET, b"dead", b"v", ttl_ms=1_000, stamp=stamp(), now_ms=NOW_MS + 4_000)
    assert target.store.get(b"dead") is None


def test_expire_without_its_base_is_deferred_and_zero_ttl_persists() -> None:
    target = Target()
    assert target.apply(Operation.EXPIRE, ttl_ms=5_000, stamp=stamp(2), follows=stamp(1)).status == Status.RETRY_LATER
    target.apply(Operation.SET, value=b"v", stamp=stamp(1))
    assert target.apply(Operation.EXPIRE, ttl_ms=5_000, stamp=stamp(2), follows=stamp(1)) == DONE
    assert target.store.deadline(b"k") == NOW_MS + 5_002
    assert target.apply(Operation.EXPIRE, stamp=stamp(3), follows=stamp(2)) == DONE
    assert target.store.deadline(b"k") == 0


def test_a_stamp_far_ahead_is_applied_unless_no_clock_can_have_issued_it() -> None:
    target = Target()
    assert target.apply(Operation.SET, value=b"v", stamp=1 << 127).status == Status.ERROR
    assert target.store.next_stamp() >> 80 <= NOW_MS
    assert target.apply(Operation.SET, value=b"v", stamp=stamp(3_600_000)) == DONE
    assert target.store.next_stamp() > stamp(3_600_000)


def test_flush_removes_keys_up_to_its_stamp() -> None:
    target = Target()
    target.apply(Operation.SET, b"old", b"v", stamp=stamp(1))
    target.apply(Operation.SET, b"new", b"v", stamp=stamp(3))
    flush = (Operation.APPLY, b"", FLUSH_COMMAND)
    assert target.apply(*flush, stamp=stamp(2)) == DONE
    assert target.apply(Operation.SET, b"late", b"v", stamp=stamp(2)) == DONE
    assert list(target.store.keys()) == [b"new"]


def test_flushed_key_is_removed_from_the_journal() -> None:
    target = Target()
    target.keyspace.advance(NOW_MS)
    target.store.put(b"k", b"v")
    target.apply(Operation.APPLY, b"", FLUSH_COMMAND, stamp=stamp(1))
    assert target.store.dirty == {}


def test_received_value_turns_a_journaled_deadline_change_into_a_full_record() -> None:
    target = Target()
    target.apply(Operation.SET, value=b"v", stamp=stamp(1))
    target.store.set_deadline(b"k", NOW_MS + 9_000)
    assert target.store.dirty == {b"k": stamp(1)}
    target.apply(Operation.SET, value=b"other", stamp=stamp(9))
    assert target.store.dirty == {b"k": 0}


@pytest.mark.parametrize(("operation", "value"), [(0, b""), (4, b"*1\r\n$8\r\nFLUSHALL\r\n"), (5, b""), (255, b"")])
@pytest.mark.parametrize("stamped", [0, 1])
def test_unknown_operation_is_rejected_with_the_low_byte_of_malformed(operation: int, value: bytes, stamped: int) -> None:
    answer = Target().apply(operation, value=value, stamp=stamped and stamp())
    assert answer == ReplicateResponse(Status.ERROR, ErrorCode.MALFORMED_MESSAGE & 0xFF)


def test_stores_are_created_on_demand_up_to_a_limit() -> None:
    target = Target()
    for number in range(STORES_MAX_COUNT + 5):
        answer = target.apply(Operation.SET, value=b"v", store=f"s{number}", stamp=stamp())
        assert (answer == DONE) == (number < STORES_MAX_COUNT - 1)
    assert len(target.keyspace.all_stores()) == STORES_MAX_COUNT


def test_changes_to_an_undefined_store_are_deferred_until_it_is_defined() -> None:
    target = Target()
    keyspace = target.keyspace
    keyspace.begin_loading(None)
    kept = keyspace.fill("books")
    assert kept is not None
    kept.apply_put(b"kept", b"v", 0, stamp(-9))
    keyspace.end_loading()
    records = SlotRecords("books", (BatchedRecord(0, stamp() >> 64, OTHER, 0, b"k", b"v"),))
    for _ in range(2):
        assert target.apply(Operation.SET, value=b"v", stamp=stamp(), store="books") == RETRY_LATER
        assert target.applier.apply_records(records, NOW_MS) == RETRY_LATER
    keyspace.define("books", maxmemory=0, policy=keyspace.policy, ttl_ms=0)
    assert target.apply(Operation.SET, value=b"v", stamp=stamp(), store="books") == DONE
    assert set(keyspace.stores["books"].keys()) == {b"kept", b"k"}


def test_full_node_with_noeviction_defers_writes_and_accepts_deletions() -> None:
    target = Target()
    target.apply(Operation.SET, value=b"v", stamp=stamp(1))
    target.keyspace.maxmemory = 1
    # The error code makes the primary evict.
    full = ReplicateResponse(Status.RETRY_LATER, ErrorCode.CLUSTER_FULL)
    assert target.apply(Operation.SET, b"l", b"v", stamp=stamp(1)) == full
    record = BatchedRecord(0, stamp(1) >> 64, OTHER, 0, b"l", b"v")
    assert target.applier.apply_records(SlotRecords("", (record,)), NOW_MS) == full
    assert target.apply(Operation.DELETE, stamp=stamp(2)) == DONE


def test_success_response_is_a_singleton() -> None:
    target = Target()
    assert target.apply(Operation.SET, b"a", stamp=stamp()) is target.apply(Operation.SET, b"b", stamp=stamp())


def test_stale_change_to_an_async_store_is_acked() -> None:
    target = Target()
    target.apply(Operation.SET, value=b"later", stamp=stamp(9))
    assert target.apply(Operation.SET, value=b"v", stamp=stamp(5)) == DONE
    assert target.store.peek(b"k") == b"later"


APPEND = b"*3\r\n$6\r\nAPPEND\r\n$1\r\nk\r\n$1\r\nx\r\n"


def test_delta_applies_once_and_only_to_its_base_value() -> None:
    target = Target()
    target.applier.replay = replay
    later = ReplicateResponse(Status.RETRY_LATER, 0)

    def amend(ttl_ms: int = 0) -> ReplicateResponse:
        return target.apply(Operation.APPLY, value=APPEND, stamp=stamp(2), follows=stamp(1), ttl_ms=ttl_ms)

    assert amend() == later, "there is nothing"
    target.apply(Operation.SET, value=b"old", stamp=stamp(0))
    assert amend() == later, "it is another value"
    target.apply(Operation.SET, value=b"v", stamp=stamp(1))
    assert amend(9_000) == DONE
    assert amend() == DONE
    assert (target.store.get(b"k"), target.store.deadline(b"k")) == (b"vx", NOW_MS + 2 + 9_000)
    target.apply(Operation.DELETE, stamp=stamp(3))
    assert amend() == DONE
    assert target.store.get(b"k") is None


@pytest.mark.parametrize(
    "value", [b"junk", APPEND[:-3], b"*1\r\n$3\r\nGET\r\n", b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", b"*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n"]
)
def test_delta_that_produces_no_value_is_not_applied(value: bytes) -> None:
    target = Target()
    target.applier.replay = replay
    target.apply(Operation.SET, value=b"v", stamp=stamp(1))
    assert target.apply(Operation.APPLY, value=value, stamp=stamp(2), follows=stamp(1)).status == Status.RETRY_LATER
    assert target.store.get(b"k") == b"v"


def test_record_batch_requires_a_valid_payload() -> None:
    target = Target()
    target.store.put(b"mine", b"later")
    records = [BatchedRecord(0, stamp(number) >> 64, OTHER, 0, b"%d" % number, b"v") for number in range(9)]
    value = SlotRecords("default", (*records, BatchedRecord(0, 0, OTHER, 0, b"mine", b"old"))).encode_payload()
    assert target.apply(Operation.RECORDS, b"", value[:-1]).status == Status.ERROR
    assert target.apply(Operation.RECORDS, b"", value) == DONE
    assert len(target.store) == 10
    assert target.store.peek(b"mine") == b"later"

"""Operation log: recent commands on large values, kept for delta replication."""

import random

import pytest

from hypercache.core._limits import OPERATION_LOG_KEY_MAX_BYTES, OPERATION_LOG_KEY_MAX_COUNT, OPERATION_LOG_MAX_BYTES
from hypercache.limits import DELTA_VALUE_MIN_BYTES, MIB, OPERATION_LOG_STEP_BYTES
from hypercache.store import Store
from hypercache.store._limits import OPERATION_LOGS_MAX_BYTES
from hypercache.store.operation_log import OperationLog
from tests.resp.exchange import EngineClient
from tests.store.stores import make_keyspace, never, store_of


def test_commands_between_two_stamps_are_returned_in_order() -> None:
    held = OperationLog()
    for stamp in range(1, 5):
        held.note(b"k", stamp, stamp + 1, (b"%d" % stamp,) if stamp != 3 else ())
    assert held.since(b"k", 1, 5) == [(b"1",), (b"2",), (b"4",)]
    assert held.since(b"k", 4, 5) == [(b"4",)]
    assert held.since(b"k", 3, 4) is None, "that is not what the key is now"
    assert held.since(b"k", 9, 5) is None
    held.note(b"k", 7, 8, (b"7",))
    assert held.since(b"k", 1, 8) is None, "between 5 and 7 something else was done"


@pytest.mark.medium
def test_log_is_limited_and_drops_the_oldest_first() -> None:
    held = OperationLog()
    for stamp in range(OPERATION_LOG_KEY_MAX_COUNT + 1):
        held.note(b"k", stamp, stamp + 1, (b"c",))
    assert held.since(b"k", 0, OPERATION_LOG_KEY_MAX_COUNT + 1) is None
    assert held.since(b"k", 1, OPERATION_LOG_KEY_MAX_COUNT + 1) is not None
    held.note(b"l", 1, 2, (bytes(OPERATION_LOG_KEY_MAX_BYTES),))
    assert held.since(b"l", 1, 2) is None
    size = OPERATION_LOG_KEY_MAX_BYTES - 1000
    count = OPERATION_LOG_MAX_BYTES // size
    for number in range(count + 1):
        held.note(b"%d" % number, 1, 2, (bytes(size),))
    assert held.since(b"0", 1, 2) is None
    assert held.since(b"%d" % count, 1, 2) is not None
    assert len(held) <= count


def test_only_replicated_changes_to_existing_large_values_are_logged() -> None:
    store = Store("s", origin=1, rng=random.Random(1))
    value = bytes(DELTA_VALUE_MIN_BYTES)
    store.put(b"k", value)
    store.replace(b"k", value, (b"c",))
    assert not store.operation_log, "there are no other nodes"
    store.dirty = {}
    store.replace(b"k", value[1:], (b"c",))
    assert not store.operation_log, "it is short"
    store.replace(b"new", value, (b"c",))
    assert not store.operation_log, "it changed nothing that was there"
    store.replace(b"new", value, (b"c",))
    assert store.operation_log
    store.flush()
    assert not store.operation_log


def test_maintenance_trims_the_largest_logs_to_the_limit_of_the_node() -> None:
    keyspace = make_keyspace()
    logs = [store_of(keyspace, index).operation_log for index in range(7)]
    for log, count in zip(logs, (2, 7, 7, 7, 7, 7, 7), strict=True):
        for stamp in range(1, count + 1):
            log.note_encoded(b"k", stamp, stamp + 1, bytes(MIB))
    assert keyspace.operation_log_bytes() > 44 * MIB
    keyspace.maintain(never)
    assert OPERATION_LOGS_MAX_BYTES - 4 * MIB < keyspace.operation_log_bytes() <= OPERATION_LOGS_MAX_BYTES
    assert logs[0].commands_since(b"k", 1, 3)
    assert all(log.commands_since(b"k", 7, 8) for log in logs[1:])


def test_info_reports_the_logs_as_memory_that_eviction_does_not_count() -> None:
    client = EngineClient()
    client.session.store.operation_log.note_encoded(b"k", 1, 2, bytes(5000 - OPERATION_LOG_STEP_BYTES))
    assert b"mem_not_counted_for_evict:5000\r\n" in client.run("INFO", "memory")

"""The event loop's shortcut to the log: the core encodes a store's journals as one batch."""

import random
from typing import Any, Final

import pytest

from hypercache.errors import LogDamagedError
from hypercache.persistence.stores.log import StoreLog
from hypercache.persistence.stores.records import Batch
from hypercache.persistence.stores.segments import StoreSegments
from hypercache.store import Store
from hypercache.testing.sim.disk import SimulatedDisk
from hypercache.values import Encoded
from hypercache.wire import Operation
from tests.core.handing_over import read_log_in_python
from tests.core.test_deltas import DEADLINES, LOG, VALUES, drawn, logging_node, pass_on, replica_of, written_since
from tests.persistence.stores.nodes import NODE, StoreNode, client_of, copied
from tests.persistence.stores.test_log import told

SMALL: Final = (
    "SET a #|DEL a|EXPIRE a 1#|HSET h # #|PEXPIRE h 100#|HSETEX t EX 1# FIELDS 1 % #|XADD x MAXLEN 9 * f #|EXPIRE x 1#|DEL x"
    f"|SET m {'v' * 2000}|EXPIRE m 1#|PERSIST m"
)


def report(node: StoreNode) -> None:
    """Pass the journals on as the event loop does."""
    node.changes.report_directly(node.store, node.changes._sinks)
    assert not (node.store.dirty or node.store.received)
    node.work()


def recovered(node: StoreNode) -> Any:
    return node.again(*LOG, disk=copied(node.disk)).held()


@pytest.mark.parametrize("kind", VALUES)
def test_local_and_received_changes_are_written_without_a_queue(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rng = random.Random(kind)
    node, client = logging_node(kind)
    other, node.keyspace.alone = replica_of(node), False
    for number in range(30):
        if number == 10:
            # By now both logs have a version of the value on which deltas can build.
            for name in ("changed", "received"):
                monkeypatch.setattr(StoreLog, name, lambda *_: pytest.fail("the keys were queued"))
        for forms in rng.choices([VALUES[kind][1], DEADLINES, SMALL], [2, 1, 4], k=rng.randrange(1, 6)):
            client.run(*drawn(rng, forms))
        pass_on(node.store, other.store)
        report(node)
        report(other)
    assert (recovered(node), recovered(other)) == (node.held(), other.held())


def test_a_key_that_the_core_cannot_encode_leaves_the_deltas_of_the_others_to_python() -> None:
    node, client = logging_node("list")
    before = len(told(node.disk))
    client.run("RPUSH", "k", "a")
    client.run("SET", "object", "v" * 300_000)
    report(node)
    assert [(each.key, each.operation) for each in written_since(node, before)] == [
        (b"k", Operation.APPLY),
        (b"object", Operation.SET),
    ]
    assert recovered(node) == node.held()


def test_a_new_deadline_is_logged_and_recovered_without_the_value(monkeypatch: pytest.MonkeyPatch) -> None:
    node, client = logging_node("list")
    client.run("SET", "m", "v" * 2000)
    report(node)
    before = len(told(node.disk))
    for key in "km":
        client.run("EXPIRE", key, 100)
    report(node)
    assert [(each.operation, each.value) for each in written_since(node, before)] == [(Operation.EXPIRE, b"")] * 2
    monkeypatch.setattr(Store, "apply_deadline", lambda *_: pytest.fail("Python applied it"))
    assert recovered(node) == node.held()


@pytest.mark.medium
@pytest.mark.parametrize("cause", ["flush", "other store", "always"])
def test_the_queue_is_used_if_anything_else_must_be_in_the_batch(cause: str, monkeypatch: pytest.MonkeyPatch) -> None:
    node = StoreNode(SimulatedDisk(), "mode=log", "fsync=always" if cause == "always" else "fsync=everysec")
    client, second = client_of(node), node.keyspace.by_index(1)
    client.run("SET", "a", "1")
    node.settle()
    if cause == "flush":
        node.store.apply_flush(node.store.next_stamp())
    elif cause == "other store":
        second.apply_put(b"b", b"2", 0, node.store.next_stamp())
    client.run("SET", "c", "3")
    monkeypatch.setattr("hypercache.persistence.stores.log.batch_of_journals", lambda *_: pytest.fail("it took the shortcut"))
    report(node)
    assert recovered(node) == node.held()


@pytest.mark.medium
def test_the_core_loads_a_packed_hash_with_field_ttls_as_python_does(monkeypatch: pytest.MonkeyPatch) -> None:
    rng, node = random.Random(5), StoreNode(SimulatedDisk(), *LOG)
    client = client_of(node)
    client.run("HSETEX", "k", "EX", 100, "FIELDS", 2, "a", "1", "b", "2")
    client.run("HSET", "k", "c", "3")
    valid = node.store.record(b"k").value

    def loaded(value: bytes, *, is_compiled: bool) -> Any:
        disk, batch = SimulatedDisk(), Batch()
        segments = StoreSegments(disk, NODE, 1, fsync=1, segment_bytes=1 << 16)
        segments.begin(0)
        # The core takes over once Python has found the store.
        for key, each in ((b"first", b""), (b"k", Encoded(value))):
            batch.put(b"default", key, each, 0, 1 << 80)
            segments.append_unsynced(batch.take())
        try:
            with monkeypatch.context() as patched:
                if not is_compiled:
                    read_log_in_python(patched)
                restarted = StoreNode(disk, *LOG, boot=2)
        except LogDamagedError:
            return None
        return restarted.held(), restarted.store.unchanged_until(b"k"), restarted.store._due.deadline(b"k")

    for position in range(1, len(valid)):
        for value in (valid[:position], valid[:position] + bytes([rng.choice((0, 0x91, 0xCF, 0xFF))]) + valid[position + 1 :]):
            assert loaded(value, is_compiled=True) == loaded(value, is_compiled=False), value
    expected = loaded(valid, is_compiled=False)
    monkeypatch.setattr("hypercache.store.field_expiry.watch_fields", lambda *_: pytest.fail("Python decoded it"))
    assert loaded(valid, is_compiled=True) == expected

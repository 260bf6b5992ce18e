"""The compiled core writes and loads persisted records exactly as Python does."""

import random
import re
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hypercache.changes.outbox import COPIED, Change
from hypercache.errors import ConfigurationError, LogDamagedError
from hypercache.limits import HEADER_BYTES, PERSIST_PART_BYTES
from hypercache.persistence.segments import segment_name
from hypercache.persistence.stores._limits import PERSIST_BATCH_BYTES, PERSIST_WHOLE_BYTES
from hypercache.persistence.stores.records import Batch
from hypercache.persistence.stores.segments import StoreSegments
from hypercache.store import Store
from hypercache.store.table import NEVER
from hypercache.testing.sim.disk import SimulatedDisk
from hypercache.wire import Operation
from hypercache.wire.header import frame
from hypercache.wire.messages import LogBatch
from tests.core.handing_over import read_log_in_python
from tests.persistence.stores.nodes import EPOCH_MS, NODE, StoreNode, copied, held_by, log_files

if TYPE_CHECKING:
    from collections.abc import Callable


LOG = ("mode=log", "fsync=everysec", "segment=16384")
STAMPS = st.integers(1, (1 << 128) - 1)
DEADLINES = st.just(0) | st.integers(1, 1 << 48) | st.integers(1, NEVER)


def store_of(*rows: tuple[bytes, bytes, int, int]) -> Store:
    store = Store("orders", origin=NODE, rng=random.Random(1))
    for key, value, deadline, stamp in rows:
        store.table.put(key, value, deadline, stamp)
    return store


def one_by_one(rows: list[Any], before: int = 0) -> bytes:
    batch = Batch()
    batch.count = before
    for row in rows:
        batch.put(b"orders", *row)
    return batch.take()


@given(st.binary(max_size=300), st.binary(max_size=5000), DEADLINES, STAMPS, st.integers(0, 1 << 31))
def test_a_record_is_written_as_python_writes_it(key: bytes, value: bytes, deadline: int, stamp: int, before: int) -> None:
    store = store_of((key, value, deadline, stamp))
    wanted = one_by_one([(key, value, deadline, stamp)], before)
    changed, frozen = Batch(), Batch()
    changed.count = frozen.count = before
    assert changed.put_changed(store, b"orders", iter({key: COPIED}.items())) is None
    assert frozen.put_frozen(b"orders", store.freeze(), 256) == []
    assert changed.count == frozen.count == before + 1
    assert changed.take() == frozen.take() == wanted


@pytest.mark.parametrize(("size", "stamp", "is_whole"), [(2000, 6, False), (2000, 5, True), (10, 6, True)])
def test_a_queued_deadline_change_is_written_as_python_writes_it(size: int, stamp: int, is_whole: bool) -> None:
    row = b"order", bytes(size), 9000, 6
    batch, retimed = Batch(), Batch()
    assert batch.put_changed(store_of(row), b"orders", iter({b"order": Change(4, stamp, 0)}.items())) is None
    retimed.expire(b"orders", b"order", 9000, 6, 4)
    assert batch.take() == (one_by_one([row]) if is_whole else retimed.take())


def test_special_cases_are_left_to_python() -> None:
    store = store_of(
        (b"a", b"1", 0, 5), (b"b", b"2", 0, 6), (b"late", b"3", 1000, 7), (b"long", bytes(PERSIST_PART_BYTES + 1), 0, 8)
    )
    store.advance(2000)
    for left in ((b"late", Change(4, 7, 0)), (b"late", COPIED), (b"long", COPIED), (b"gone", COPIED)):
        batch = Batch()
        changes = iter({b"a": COPIED, left[0]: left[1], b"c": COPIED}.items())
        assert batch.put_changed(store, b"orders", changes) == left
        assert next(changes)[0] == b"c"
        assert batch.take() == one_by_one([(b"a", b"1", 0, 5)])
    batch, copy = Batch(), store.freeze()
    assert batch.put_frozen(b"orders", copy, 256) == [(b"long", bytes(PERSIST_PART_BYTES + 1), 0, 8)]
    assert batch.count == 3
    assert batch.put_frozen(b"orders", copy, 256) is None


@pytest.mark.parametrize("frozen", [False, True])
def test_batch_size_is_limited(frozen: bool) -> None:
    rows = [(b"%d" % number, bytes(100_000), 0, number + 1) for number in range(40)]
    store = store_of(*rows)
    copy, changes = store.freeze(), iter(dict.fromkeys((row[0] for row in rows), COPIED).items())
    found = 0
    while found < len(rows):
        batch = Batch()
        if frozen:
            batch.put_frozen(b"orders", copy, 256)
        else:
            batch.put_changed(store, b"orders", changes)
        assert 0 < batch.size < PERSIST_BATCH_BYTES + 110_000
        found += batch.count
    assert found == len(rows)


def random_log(rng: random.Random) -> SimulatedDisk:
    """Return a random log with several stores, out-of-order changes, vectors and floors, not limited to what a node writes."""
    disk = SimulatedDisk()
    segments = StoreSegments(disk, NODE, 1, fsync=1, segment_bytes=1 << 20)
    segments.begin(0)
    # Some stamps differ only in their origin.
    stamps = [(EPOCH_MS + number) << 80 | origin for number in range(60) for origin in (5, NODE, 9)]
    for _ in range(rng.randrange(1, 30)):
        batch = Batch()
        for _ in range(rng.choice((0, 1, 1, 3, 50))):
            name, key = rng.choice((b"default", b"default", b"db3")), b"key%d" % rng.randrange(40)
            stamp, value = rng.choice(stamps), rng.randbytes(rng.choice((0, 5, 100, 700)))
            deadline = rng.choice((0, 0, EPOCH_MS + 1_000_000, 5))
            vector = rng.choice((None,) * 20 + ({NODE: 5, 11: stamp >> 64},))
            choice = rng.random()
            if choice < 0.7:
                batch.put(name, key, value, deadline, stamp, vector)
            elif choice < 0.97:
                batch.delete(name, key, stamp, vector)
            elif choice < 0.99:
                batch.expire(name, key, deadline, stamp, rng.choice(stamps))
            else:
                batch.flush(name, stamp)
        segments.append_unsynced(batch.take())
        if rng.random() < 0.2:
            segments.sync()
    return disk


def found_on(disk: SimulatedDisk) -> Any:
    """Return everything that recovery loads, or its error message."""
    try:
        node = StoreNode(copied(disk), *LOG, boot=2)
    except (LogDamagedError, ConfigurationError) as error:
        return str(error)
    recovery = node.kept._recovery
    assert recovery is not None
    figures = {name: value for name, value in vars(recovery).items() if type(value) in (int, bool, list, str)}
    stores = {
        name: (held_by(store), dict(store.buried()), store.floor, store.stamp) for name, store in node.keyspace.stores.items()
    }
    vectors = {name: {key: store.version(key) for key in held_by(store)} for name, store in node.keyspace.stores.items()}
    return figures, stores, vectors


@pytest.fixture
def in_python(monkeypatch: pytest.MonkeyPatch) -> Callable[[SimulatedDisk], Any]:
    """Return a function that runs recovery in Python."""

    def found(disk: SimulatedDisk) -> Any:
        with monkeypatch.context() as patched:
            read_log_in_python(patched)
            return found_on(disk)

    return found


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(8))
def test_recovery_matches_python_on_intact_and_corrupt_logs(seed: int, in_python: Any) -> None:
    rng = random.Random(seed)
    disk = random_log(rng)
    assert found_on(disk) == in_python(disk)
    name = segment_name(1)
    data = disk.read(name, 0, disk.size(name))
    size = len(data.rstrip(b"\0"))
    for _ in range(8):
        at = rng.randrange(size)
        broken = bytearray(data)
        how = rng.randrange(4)
        if how == 0:
            broken[at] ^= 1 << rng.randrange(8)
        elif how == 1:
            broken[at // 512 * 512 : at // 512 * 512 + 512] = bytes(512)
        elif how == 2:
            del broken[at:]
        else:
            # Remove everything before the first batch.
            del broken[: data.index(LogBatch(0).encode_frame())]
        other = copied(disk)
        file = other.create(name)
        file.append(bytes(broken))
        file.sync()
        assert found_on(other) == in_python(other), (at, how)


def test_invalid_operation_is_rejected_with_its_offset_and_the_same_reason(in_python: Any) -> None:
    disk = SimulatedDisk()
    segments = StoreSegments(disk, NODE, 1, fsync=1, segment_bytes=1 << 16)
    segments.begin(0)
    batch = Batch()
    batch.put(b"default", b"first", b"value", 0, EPOCH_MS << 80)
    run, record = segments.size, segments.size + batch.size
    batch._add(int(Operation.BATCH), 0, b"default", b"key", b"value", EPOCH_MS << 80)
    segments.append_unsynced(batch.take())
    assert f"damaged at byte {run}: operation 5 is not valid" in in_python(disk)
    assert found_on(disk) == in_python(disk).replace(f"byte {run}:", f"byte {record}:")


def test_batch_with_an_impossible_durable_size_is_rejected(in_python: Any) -> None:
    disk = SimulatedDisk()
    segments = StoreSegments(disk, NODE, 1, fsync=1, segment_bytes=1 << 16)
    segments.begin(0)
    segments.append_unsynced(one_by_one([(b"key", b"value", 0, EPOCH_MS << 80)]) + LogBatch(5000).encode_frame())
    assert "a batch says that 5000 bytes of" in found_on(disk)
    assert found_on(disk) == in_python(disk)


@pytest.mark.medium
def test_corrupt_record_with_a_valid_checksum_is_handled_as_in_python(in_python: Any) -> None:
    batch = Batch()
    for number in range(3):
        batch.put(b"default", b"key%d" % number, b"value" * 20, EPOCH_MS + 900_000, (EPOCH_MS + number) << 80 | 9)
    size, whole = batch.size // 3, batch.take()
    for at in range(45):
        for lie in (0, 0xFF):
            payload = bytearray(whole[size + HEADER_BYTES : 2 * size])
            payload[at] = lie
            disk = SimulatedDisk()
            segments = StoreSegments(disk, NODE, 1, fsync=1, segment_bytes=1 << 16)
            segments.begin(0)
            segments.append_unsynced(whole[:size] + frame(2, 0x20, bytes(payload)) + whole[2 * size :])
            # Python reports the offset of the batch and the record's index in it, so ignore positions.
            outcomes = [found_on(disk), in_python(disk)]
            if isinstance(outcomes[0], str):
                outcomes = [re.sub(r"(byte|record) \d+", "", str(each)) for each in outcomes]
            assert outcomes[0] == outcomes[1], (at, lie)


def test_recovery_does_not_apply_records_one_by_one_in_python(monkeypatch: pytest.MonkeyPatch) -> None:
    node = StoreNode(SimulatedDisk(), *LOG)
    for number in range(500):
        node.store.put(b"%d" % number, b"x" * 100)
        if not number % 7:
            node.store.delete(b"%d" % (number // 2))
            node.settle()
    node.settle()
    assert len(log_files(node.disk)) > 3
    one_by_one = []
    monkeypatch.setattr(Store, "apply_put", lambda self, key, *_, **__: one_by_one.append(key))
    assert node.again(*LOG).held() == node.held()
    assert not one_by_one
    assert node.save() is None
    assert node.again(*LOG, boot=3).held() == node.held()
    assert not one_by_one


@pytest.mark.medium
def test_the_unused_end_of_a_segment_is_not_read_in_one_piece(monkeypatch: pytest.MonkeyPatch) -> None:
    settings = ("mode=log", f"segment={2 * PERSIST_WHOLE_BYTES}")
    node = StoreNode(SimulatedDisk(), *settings)
    node.store.put(b"key", b"value")
    node.settle()
    read, sizes = SimulatedDisk.read, []
    monkeypatch.setattr(
        SimulatedDisk, "read", lambda disk, name, at, size: sizes.append((name, size)) or read(disk, name, at, size)
    )
    assert node.again(*settings).held() == node.held()
    assert max(size for name, size in sizes if name.startswith("log")) <= PERSIST_WHOLE_BYTES


@pytest.mark.parametrize("saved", [False, True])
def test_large_string_has_the_same_representation_after_recovery(saved: bool) -> None:
    node = StoreNode(SimulatedDisk(), *LOG)
    # The first record of a store is always left to Python.
    for number in range(9):
        node.store.put(b"%d" % number, b"short")
    node.settle()
    node.store.put(b"long", bytes(1 << 20))
    node.settle()
    if saved:
        node.save()
    again = node.again(*LOG)
    for store in (node.store, again.store):
        # The string is a separate object, returned without copying.
        assert store.peek(b"long") is store.peek(b"long")
    assert again.held() == node.held()
    assert again.store.used_bytes() == pytest.approx(node.store.used_bytes(), abs=1000)

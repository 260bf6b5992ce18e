"""Contract tests for every storage backend, run against real servers."""

import itertools
import random
import shutil
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.defer import gatherResults
from zope.interface.verify import verifyObject

from hypercache.config import load_settings
from hypercache.errors import BackendRefusedError, BackendUnavailableError, ConfigurationError
from hypercache.interfaces import IStorageBackend, IStorageBackendFactory
from hypercache.slots import SLOTS, slot_of
from hypercache.storage_tier import StoredRecord
from hypercache.storage_tier.backends._limits import STORAGE_PART_BYTES
from hypercache.storage_tier.backends.registry import backend_named, built_in_backends
from hypercache.values import Encoded
from tests.conftest import free_port

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

KINDS = ("lmdb", "redis", "redis-cluster", "postgres", *(("valkey",) if shutil.which("valkey-server") else ()))
MS = 1 << 80
NOW_MS = 1_800_000_000_000
AGES_MS = 1 << 47
_names = itertools.count()


def stamp(ms: int, counter: int = 0, origin: int = 7) -> int:
    return ms * MS + (counter << 64) + origin


def backend_at(*overrides: str) -> Any:
    """Return the backend configured by these ``storage`` settings."""
    return backend_named(load_settings("", [f"storage.{override}" for override in overrides]), {}, reactor)


def backend_of(kind: str, request: pytest.FixtureRequest, path: Path) -> Any:
    name = "redis" if kind == "valkey" else kind.partition("-")[0]
    overrides = [f"backend={name}", f"path={path / 'kept'}"]
    if kind != "lmdb":
        overrides.append(f"url={request.getfixturevalue(kind.replace('-', '_') + '_url')}")
    return backend_at(*overrides)


@pytest.fixture
def store() -> str:
    """Unique store name, because the servers are shared between tests."""
    return f"store{next(_names)}"


@pytest_twisted.async_yield_fixture(params=KINDS)
async def backend(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Any]:
    made = backend_of(request.param, request, tmp_path)
    await made.open()
    if "redis" in made.name:
        # Servers are shared between tests, and garbage collection scans all their data.
        made._engine._client.flushall()
    yield made
    await made.close()


async def held(backend: Any, store: str, *keys: bytes) -> list[bytes | None]:
    return [None if record is None else record.value for record in await backend.read(store, keys)]


async def whole_slot(backend: Any, store: str, slot: int, count: int) -> list[StoredRecord]:
    found: list[StoredRecord] = []
    cursor = b""
    while True:
        ((cursor, part),) = await backend.scan(store, [(slot, cursor)], count)
        found += part
        if not cursor:
            return found


async def collect_all(backend: Any, before_ms: int, count: int = 100) -> int:
    rounds = 0
    while await backend.collect(before_ms, count):
        rounds += 1
    return rounds


def test_built_in_factories_provide_the_interface() -> None:
    for factory in built_in_backends():
        assert verifyObject(IStorageBackendFactory, factory)


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_records_round_trip(backend: Any, store: str) -> None:
    assert verifyObject(IStorageBackend, backend)
    records = [
        StoredRecord(store, b"plain", b"value", 0, stamp(NOW_MS)),
        StoredRecord(store, b"", b"", 0, stamp(NOW_MS)),
        StoredRecord(store, b"expires", b"soon", NOW_MS + 1, stamp(NOW_MS, 1)),
        StoredRecord(store, b"gone", None, 0, stamp(NOW_MS, 2)),
        StoredRecord(store, bytes(range(256)), bytes(range(256)) * 4000, AGES_MS, stamp(NOW_MS, 0xFFFF, (1 << 64) - 1)),
        StoredRecord(store, b"l" * 489, b"the longest that LMDB takes whole", 0, stamp(NOW_MS)),
        StoredRecord(store, b"l" * 490, b"one more", 0, stamp(NOW_MS)),
        StoredRecord(store, b"l" * 5000, b"a long one", 0, stamp(NOW_MS)),
        StoredRecord(store, b"l" * 4999 + b"m", None, 0, stamp(NOW_MS)),
    ]
    await backend.write(records)
    assert await backend.read(store, [record.key for record in records]) == records
    assert await backend.read(store, [b"unknown", b"plain", b"unknown"]) == [None, records[0], None]
    assert await backend.read(store + "x", [b"plain"]) == [None]
    assert await backend.read(store, []) == []


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_later_stamp_wins_in_any_order_and_writes_are_idempotent(backend: Any, store: str) -> None:
    rng = random.Random(5)
    for attempt in range(8):
        key = b"k%d" % attempt
        versions = [
            StoredRecord(
                store, key, None if number % 3 == 0 else b"%d" % number, 0, stamp(NOW_MS + number // 4, number % 4, number)
            )
            for number in range(12)
        ]
        last = versions[-1]
        again = versions * 2
        rng.shuffle(again)
        for place in range(0, len(again), 5):
            await backend.write(again[place : place + 5])
        assert await backend.read(store, [key]) == [last]


@pytest_twisted.ensureDeferred
async def test_stamps_are_compared_as_numbers_in_every_byte(backend: Any, store: str) -> None:
    values = [0x7F << 120, 0x80 << 120, 0xFF << 120, *(stamp(NOW_MS) + (1 << bit) for bit in range(0, 80, 7))]
    for low, high in itertools.pairwise(sorted(values)):
        key = b"%d" % low
        await backend.write([StoredRecord(store, key, b"high", 0, high)])
        await backend.write([StoredRecord(store, key, b"low", 0, low)])
        assert await held(backend, store, key) == [b"high"]


@pytest_twisted.ensureDeferred
async def test_later_record_wins_for_a_duplicate_key_in_a_batch(backend: Any, store: str) -> None:
    later, earlier = StoredRecord(store, b"k", b"2", 0, stamp(2)), StoredRecord(store, b"k", b"1", 0, stamp(1))
    await backend.write([later, earlier])
    assert await backend.read(store, [b"k"]) == [later]


@pytest_twisted.ensureDeferred
async def test_records_at_or_below_the_floor_are_hidden(backend: Any, store: str) -> None:
    floor = stamp(NOW_MS, 5)
    under = [StoredRecord(store, b"u%d" % number, b"v", 0, floor - number * MS) for number in range(300)]
    above = StoredRecord(store, b"above", b"v", 0, floor + 1)
    await backend.write([*under, above])
    await backend.set_floor(store, floor)
    await backend.set_floor(store, floor - MS)
    assert (await backend.floors())[store] == floor
    late = StoredRecord(store, b"late", b"v", 0, floor)
    await backend.write([late])
    for _ in range(2):
        assert await backend.read(store, [b"u0", b"u299", b"late", b"above"]) == [None, None, None, above]
        assert await whole_slot(backend, store, slot_of(b"u5"), 10) == []
        assert await whole_slot(backend, store, slot_of(b"above"), 10) == [above]
        # Results are the same after garbage collection removes those records.
        await collect_all(backend, 0)
    again = StoredRecord(store, b"u5", b"new", 0, floor + 2)
    await backend.write([again])
    assert await backend.read(store, [b"u5"]) == [again]


@pytest_twisted.ensureDeferred
async def test_paged_scan_returns_exactly_the_records_and_tombstones_of_a_slot(backend: Any, store: str) -> None:
    tag = b"{tag}"
    inside = [
        StoredRecord(store, tag + b"%d" % number + b"x" * (number * 7 % 1500), None if number % 10 == 0 else b"v", 0, stamp(NOW_MS))
        for number in range(400)
    ]
    near = (slot_of(tag) + 1) % SLOTS
    neighbour = next(b"%d" % number for number in itertools.count() if slot_of(b"%d" % number) == near)
    await backend.write([*inside, StoredRecord(store, neighbour, b"v", 0, stamp(NOW_MS))])
    await backend.write([StoredRecord(store + "x", tag, b"v", 0, stamp(NOW_MS))])
    for count in (1, 7, 1000):
        found = await whole_slot(backend, store, slot_of(tag), count)
        assert {record.key: record for record in found} == {record.key: record for record in inside}
    assert [record.key for record in await whole_slot(backend, store, near, 10)] == [neighbour]
    assert await whole_slot(backend, store, (near + 1) % SLOTS, 10) == []


@pytest_twisted.ensureDeferred
async def test_typed_value_keeps_its_type(backend: Any, store: str) -> None:
    records = [StoredRecord(store, key, Encoded(b"\5" + key), deadline, stamp(5)) for key, deadline in ((b"a", 0), (b"b", NOW_MS))]
    await backend.write(records)
    found = await backend.read(store, [b"a", b"b"])
    assert found == records
    assert [type(record.value) for record in found] == [Encoded, Encoded]


@pytest_twisted.ensureDeferred
async def test_tombstones_and_expired_records_stay_until_they_are_collected(backend: Any, store: str) -> None:
    # Use far-future deadlines: servers run on the real clock and drop records themselves long after the deadline.
    base_ms = AGES_MS
    records = [
        StoredRecord(store, b"old tombstone", None, 0, stamp(base_ms)),
        StoredRecord(store, b"new tombstone", None, 0, stamp(base_ms + 100)),
        StoredRecord(store, b"expired", b"v", base_ms, stamp(NOW_MS)),
        StoredRecord(store, b"expires later", b"v", base_ms + 100, stamp(NOW_MS)),
        StoredRecord(store, b"for ever", b"v", 0, stamp(NOW_MS)),
    ]
    await backend.write([StoredRecord(store, b"for ever", b"v", base_ms, stamp(NOW_MS - 1)), *records])
    keys = [record.key for record in records]
    assert await backend.read(store, keys) == records
    await collect_all(backend, base_ms)
    assert await backend.read(store, keys) == records
    await collect_all(backend, base_ms + 1)
    assert await held(backend, store, *keys) == [None, None, None, b"v", b"v"]
    left = [record is not None for record in await backend.read(store, keys)]
    assert left == [False, True, False, True, True]
    await collect_all(backend, base_ms + 101, count=1)
    assert await held(backend, store, *keys) == [None, None, None, None, b"v"]


@pytest_twisted.ensureDeferred
async def test_last_due_record_is_collected(backend: Any, store: str) -> None:
    await backend.write([StoredRecord(store, b"k", None, 0, stamp(NOW_MS))])
    await collect_all(backend, NOW_MS + 1)
    assert await backend.read(store, [b"k"]) == [None]


@pytest_twisted.ensureDeferred
async def test_large_batches_and_small_ones_write_the_same(backend: Any, store: str) -> None:
    records = [
        StoredRecord(store, b"%d" % number, b"v" * (number % 50), number % 2 and AGES_MS, stamp(NOW_MS, number % 9))
        for number in range(5000)
    ]
    await backend.write(records)
    await backend.write([StoredRecord(store, b"%d" % number, b"late", 0, stamp(NOW_MS - 1)) for number in range(5000)])
    await backend.write([StoredRecord(store, b"%d" % number, None, 0, stamp(NOW_MS + 1)) for number in range(0, 5000, 1000)])
    found = await backend.read(store, [record.key for record in records])
    for number, (expected, actual) in enumerate(zip(records, found, strict=True)):
        assert actual == (expected if number % 1000 else StoredRecord(store, b"%d" % number, None, 0, stamp(NOW_MS + 1)))


@pytest_twisted.ensureDeferred
async def test_large_values_are_stored_replaced_and_dropped(backend: Any, store: str) -> None:
    long = [
        StoredRecord(store, b"just", b"j" * STORAGE_PART_BYTES, 0, stamp(NOW_MS)),
        StoredRecord(store, b"more", b"m" * (STORAGE_PART_BYTES + 1), 0, stamp(NOW_MS)),
        StoredRecord(store, b"much", random.Random(1).randbytes(7 * STORAGE_PART_BYTES), AGES_MS, stamp(NOW_MS)),
        StoredRecord(store, b"typed", Encoded(b"\5" * 2 * STORAGE_PART_BYTES), 0, stamp(NOW_MS)),
    ]
    keys = [record.key for record in long]
    await backend.write(long)
    await backend.write([StoredRecord(store, key, b"v" * 2 * STORAGE_PART_BYTES, 0, stamp(NOW_MS - 1)) for key in keys])
    found = await backend.read(store, keys)
    assert found == long
    assert type(found[3].value) is Encoded
    for record in long:
        assert await whole_slot(backend, store, slot_of(record.key), 10) == [record]
    later = [
        StoredRecord(store, b"more", b"short", 0, stamp(NOW_MS + 1)),
        StoredRecord(store, b"much", b"l" * 3 * STORAGE_PART_BYTES, 0, stamp(NOW_MS + 1)),
        StoredRecord(store, b"typed", None, 0, stamp(NOW_MS + 1)),
    ]
    await backend.write(later)
    assert await backend.read(store, keys) == [long[0], *later]
    await backend.set_floor(store, stamp(NOW_MS + 2))
    await collect_all(backend, 0)
    assert await backend.read(store, keys) == [None] * 4


@pytest_twisted.ensureDeferred
async def test_writes_submitted_during_a_write_are_merged_and_all_stored(backend: Any, store: str) -> None:
    runs: list[int] = []
    engine_write = backend._engine.write

    def counted(records: list[StoredRecord]) -> None:
        runs.append(len(records))
        engine_write(records)

    backend._engine.write = counted
    await gatherResults([backend.write([StoredRecord(store, b"%d" % number, b"v", 0, stamp(number))]) for number in range(200)])
    assert sum(runs) == 200
    assert len(runs) == 2
    assert backend.waiting_count == 0
    assert await held(backend, store, *(b"%d" % number for number in range(200))) == [b"v"] * 200


@pytest_twisted.ensureDeferred
@pytest.mark.parametrize("kind", KINDS)
async def test_data_survives_close_and_reopen(kind: str, request: pytest.FixtureRequest, tmp_path: Path, store: str) -> None:
    record = StoredRecord(store, b"k", b"v", 0, stamp(NOW_MS + 1))
    first = backend_of(kind, request, tmp_path)
    await first.open()
    written, floor = first.write([record]), first.set_floor(store, stamp(NOW_MS))
    # Closing completes pending requests.
    closing = first.close()
    await gatherResults([written, floor, closing])
    with pytest.raises(BackendUnavailableError):
        await first.write([record])
    second = backend_of(kind, request, tmp_path)
    await second.open()
    assert await second.read(store, [b"k"]) == [record]
    assert (await second.floors())[store] == stamp(NOW_MS)
    assert await second.health()
    await second.close()


@pytest_twisted.ensureDeferred
async def test_open_error_distinguishes_temporary_from_permanent_failures(tmp_path: Path, postgres_url: str) -> None:
    for overrides in (
        ("backend=redis", f"url=redis://127.0.0.1:{free_port()}"),
        ("backend=postgres", f"url=postgresql://127.0.0.1:{free_port()}/d"),
    ):
        with pytest.raises(BackendUnavailableError):
            await backend_at(*overrides).open()
    (tmp_path / "file").touch()
    for overrides in (("backend=lmdb", f"path={tmp_path / 'file'}"), ("backend=lmdb", "path=/proc/none")):
        with pytest.raises(BackendRefusedError):
            await backend_at(*overrides).open()
    # A missing database may be created later, so either error is acceptable.
    with pytest.raises((BackendUnavailableError, BackendRefusedError)):
        await backend_at("backend=postgres", f"url={postgres_url}x").open()


@pytest.mark.parametrize(
    ("overrides", "words"),
    [
        (("backend=floppy",), "known are: lmdb, postgres, redis"),
        (("backend=redis",), "storage.url"),
        (("backend=redis", "url=http://host"), "redis://"),
        (("backend=postgres",), "postgresql://USER@HOST/DATABASE"),
    ],
)
def test_invalid_settings_are_rejected_with_a_clear_message(overrides: tuple[str, ...], words: str) -> None:
    with pytest.raises(ConfigurationError, match=words):
        backend_named(load_settings("", [f"storage.{override}" for override in overrides]), {}, reactor)


def test_plugin_registers_a_backend_by_name() -> None:
    class Factory:
        name = "floppy"

        def backend(self, settings: object, reactor: object) -> str:
            return "a drive"

    settings = load_settings("", ["storage.backend=floppy"])
    assert backend_named(settings, {"floppy": Factory()}, reactor) == "a drive"


@pytest_twisted.ensureDeferred
async def test_several_slots_are_scanned_at_once_with_separate_cursors(backend: Any, store: str) -> None:
    near, empty, far = (slot_of(tag) for tag in (b"near", b"empty", b"far"))
    keys = {slot: [b"{%b}%d" % (tag, number) for number in range(400)] for slot, tag in ((near, b"near"), (far, b"far"))}
    await backend.write([StoredRecord(store, key, key, 0, stamp(NOW_MS)) for some in keys.values() for key in some])
    ((cursor, begun),) = await backend.scan(store, [(far, b"")], 100)
    assert cursor
    places, found = [(near, b""), (empty, b""), (far, cursor)], {near: [], empty: [], far: begun}
    while places:
        parts = await backend.scan(store, places, 100)
        for (slot, _), (_, records) in zip(places, parts, strict=True):
            found[slot] += records
        places = [(slot, cursor) for (slot, _), (cursor, _) in zip(places, parts, strict=True) if cursor]
    assert {slot: {record.key for record in records} for slot, records in found.items()} == {
        near: set(keys[near]),
        empty: set(),
        far: set(keys[far]),
    }

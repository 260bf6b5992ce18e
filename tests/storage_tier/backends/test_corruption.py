"""Missing, truncated or corrupt LMDB files: no wrong data is read, and the error names the file and the remedy."""

import mmap
import os
import struct
from typing import TYPE_CHECKING, Any

import lmdb
import pytest

from hypercache.errors import BackendRefusedError
from hypercache.slots import slot_of
from hypercache.storage_tier import StoredRecord
from hypercache.storage_tier.backends.lmdb_backend import LMDBEngine
from hypercache.storage_tier.records import pack, short_name
from hypercache.storage_tier.write_behind.queue import QueuedChange, QueueFile

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

COUNT = 2000


def record(number: int, stamp: int = 5) -> StoredRecord:
    return StoredRecord("default", b"key %d" % number, b"value %d" % number * 50, 0, stamp)


def fill_tier(path: Path) -> None:
    engine = LMDBEngine(path)
    engine.open()
    engine.write([record(number) for number in range(COUNT)])
    engine.close()


def fill_queue(path: Path) -> None:
    file = QueueFile(path)
    file.open()
    file.change([QueuedChange(number + 1, record(number)) for number in range(COUNT)], [])
    file.close()


def open_queue(path: Path) -> None:
    file = QueueFile(path)
    assert len(file.open()) == COUNT
    file.close()


def open_tier(path: Path) -> None:
    engine = LMDBEngine(path)
    engine.open()
    try:
        assert engine.read("default", [record(number).key for number in range(COUNT)]) == [
            record(number) for number in range(COUNT)
        ]
    finally:
        engine.close()


def flip(data: Path, there: bytes, at: int = 0) -> None:
    """Flip one bit in the only occurrence of ``there`` in the file."""
    content = bytearray(data.read_bytes())
    place = content.index(there)
    assert content.find(there, place + 1) < 0
    content[place + at] ^= 4
    data.write_bytes(content)


HARM: dict[str, tuple[Callable[[Path], object], str]] = {
    "missing": (lambda data: data.unlink(), "is missing"),
    "empty": (lambda data: os.truncate(data, 0), "is empty"),
    "cut in half": (lambda data: os.truncate(data, data.stat().st_size // 2), "is cut off"),
    "nearly gone": (lambda data: os.truncate(data, 100), "is damaged"),
    "a flipped bit in a value": (lambda data: flip(data, record(77).value or b""), "is damaged"),
}


@pytest.mark.parametrize("harm", HARM)
@pytest.mark.parametrize(("fill", "read"), [(fill_tier, open_tier), (fill_queue, open_queue)], ids=["tier", "queue"])
def test_damaged_file_is_rejected_with_its_name_and_a_remedy(
    tmp_path: Path, harm: str, fill: Callable[[Path], None], read: Callable[[Path], None]
) -> None:
    path = tmp_path / "kept"
    fill(path)
    read(path)
    work, words = HARM[harm]
    whole = (path / "data.mdb").read_bytes()
    work(path / "data.mdb")
    for _ in range(2):
        with pytest.raises(BackendRefusedError) as refused:
            read(path)
        assert f"{path / 'data.mdb'} {words}" in str(refused.value)
        assert f"remove the folder {path}" in str(refused.value)
    # Both remedies work: restoring the file and removing the folder.
    (path / "data.mdb").write_bytes(whole)
    read(path)
    for file in path.iterdir():
        file.unlink()
    path.rmdir()
    fill(path)
    read(path)


@pytest.fixture
def opened(tmp_path: Path) -> Callable[[], LMDBEngine]:
    """Return a function that opens what `fill_tier` wrote."""
    fill_tier(tmp_path)
    engines: list[LMDBEngine] = []

    def again() -> LMDBEngine:
        for engine in engines:
            engine.close()
        engines[:] = [LMDBEngine(tmp_path)]
        engines[0].open()
        return engines[0]

    return again


def test_corrupt_record_is_not_served_and_blocks_no_others(tmp_path: Path, opened: Callable[[], LMDBEngine]) -> None:
    flip(tmp_path / "data.mdb", record(77).value or b"", at=100)
    engine = opened()
    for _ in range(2):
        with pytest.raises(BackendRefusedError, match=r"data\.mdb is damaged \(the value of b'key 77'"):
            engine.read("default", [record(77).key])
    assert engine.read("default", [record(78).key]) == [record(78)]
    ((cursor, found),) = engine.scan("default", [(slot_of(record(77).key), b"")], 1000)
    assert not cursor
    assert record(77) not in found
    assert "1 records or more" in str(engine.health()["warning"])
    # Rewriting the record repairs it, whatever stamp the corrupt copy has.
    engine.write([record(77, stamp=4)])
    assert engine.read("default", [record(77).key]) == [record(77, stamp=4)]
    assert "warning" not in engine.health()
    engine.close()


@pytest.mark.parametrize("what", ["stamp", "key", "store"])
def test_corrupt_record_is_not_mistaken_for_a_missing_or_different_one(
    tmp_path: Path, opened: Callable[[], LMDBEngine], what: str
) -> None:
    engine = opened()
    engine.write([StoredRecord("other", b"alone", b"v", 0, 0x1234 << 80)])
    engine.close()
    data = tmp_path / "data.mdb"
    if what == "stamp":
        flip(data, (0x1234 << 80).to_bytes(16, "big"), at=2)
    elif what == "key":
        flip(data, b"alone", at=1)
    else:
        # LMDB keeps the old copy of a modified page, so the name occurs more than once.
        data.write_bytes(data.read_bytes().replace(b"other", b"othor"))
    with pytest.raises(BackendRefusedError, match=r"data\.mdb is damaged"):
        opened().read("other", [b"alone"])


@pytest.mark.medium
def test_file_may_lack_trailing_free_pages(tmp_path: Path, opened: Callable[[], LMDBEngine]) -> None:
    engine = opened()
    engine.write([StoredRecord("default", b"long", bytes(1 << 20), 1, 5)])
    while engine.collect(100, 100):
        pass
    # These writes reuse free pages earlier in the file.
    for stamp in range(50):
        engine.write([StoredRecord("default", b"k", b"v", 0, stamp + 5)])
    engine.close()
    data = tmp_path / "data.mdb"
    length = data.stat().st_size
    os.truncate(data, length - 2 * mmap.PAGESIZE)
    open_tier(tmp_path)
    assert data.stat().st_size == length


def test_first_release_format_is_readable_and_that_release_rejects_the_new_one(tmp_path: Path) -> None:
    options: dict[str, Any] = {"map_size": 1 << 24, "max_dbs": 3}
    records = [record(1), StoredRecord("default", b"k" * 600, None, 0, 7), StoredRecord("default", b"l" * 600, b"v" * 9, 9, 7)]
    with lmdb.open(str(tmp_path), **options) as env, env.begin(write=True) as transaction:
        for each in records:
            name, data = short_name(each.key, 490), pack(each)
            if len(each.key) > 490:
                data = data[:25] + struct.pack(">I", len(each.key)) + each.key + data[25:]
            transaction.put(struct.pack(">IH", 1, slot_of(each.key)) + name, data, db=env.open_db(b"records", txn=transaction))
        transaction.put(
            b"default", struct.pack(">I16sB", 1, (6).to_bytes(16, "big"), 1), db=env.open_db(b"stores", txn=transaction)
        )
    keys = [each.key for each in records]
    for _ in range(2):
        engine = LMDBEngine(tmp_path)
        engine.open()
        assert engine.floors() == {"default": 6}
        assert engine.read("default", keys) == [None, *records[1:]]
        engine.write([StoredRecord("default", records[2].key, b"new", 0, 8)])
        records[2] = StoredRecord("default", records[2].key, b"new", 0, 8)
        engine.close()
    with lmdb.open(str(tmp_path), **options) as env, pytest.raises(lmdb.IncompatibleError):
        env.open_db(b"stores")


def test_a_queue_of_the_first_release_is_read(tmp_path: Path) -> None:
    with lmdb.open(str(tmp_path), map_size=1 << 24) as env, env.begin(write=True) as transaction:
        for number in (3, 5):
            data = struct.pack(">BBI", 0, 7, 5) + b"defaultkey %d" % number + pack(record(number))
            transaction.put(struct.pack(">Q", number), data)
    file = QueueFile(tmp_path)
    assert file.open() == [QueuedChange(number, record(number)) for number in (3, 5)]
    file.change([QueuedChange(6, record(6))], [3])
    assert file.read(0, 10, 10**6) == file.find([3, 5, 6]) == [QueuedChange(number, record(number)) for number in (5, 6)]
    file.close()

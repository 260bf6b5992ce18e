"""The entries of the write-behind queue's file."""

import pytest

from hypercache.storage_tier.records import StoredRecord
from hypercache.storage_tier.write_behind import queue
from hypercache.storage_tier.write_behind.queue import Kind, QueuedChange, QueueFile


@pytest.mark.parametrize("kind", [Kind.FULL, Kind.HELD, Kind.DELTA])
@pytest.mark.parametrize("has_value_stamp", [False, True])
def test_an_entry_is_read_without_the_value_stamp_of_the_previous_release(tmp_path, monkeypatch, kind, has_value_stamp):
    follows = 6 << 64 if kind is Kind.DELTA else 0
    change = QueuedChange(1, StoredRecord("default", b"k", b"v", 1234, 7 << 64), kind, follows)
    if has_value_stamp:
        data = queue._encode(change)
        end = data.index(b"defaultk") + len(b"defaultk") + (16 if follows else 0)
        monkeypatch.setattr(queue, "_encode", lambda _: bytes([data[0] | 0x80]) + data[1:end] + b"\5" * 16 + data[end:])
    file = QueueFile(tmp_path / "queue")
    file.open()
    file.change([change], ())
    file.close()
    assert file.open() == [change]
    assert file.read(0, 1, 100) == file.read_units(0, [1], 100)[0] == ([change] if kind is Kind.FULL else [])
    file.close()

"""The entries of the write-behind queue's file."""

import pytest

from hypercache.storage_tier.records import StoredRecord
from hypercache.storage_tier.write_behind.queue import Kind, QueuedChange, QueueFile


@pytest.mark.parametrize("kind", [Kind.FULL, Kind.HELD, Kind.DELTA])
@pytest.mark.parametrize("value_stamp", [None, 0, 5 << 64 | 3])
def test_an_entry_keeps_the_stamp_of_its_value(tmp_path, kind, value_stamp):
    follows = 6 << 64 if kind is Kind.DELTA else 0
    change = QueuedChange(1, StoredRecord("default", b"k", b"v", 1234, 7 << 64), kind, follows, value_stamp)
    file = QueueFile(tmp_path / "queue")
    file.open()
    file.change([change], ())
    file.close()
    assert file.open() == [change]
    assert file.read(0, 1, 100) == file.read_units(0, [1], 100)[0] == ([change] if kind is Kind.FULL else [])
    file.close()

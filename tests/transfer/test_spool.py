"""The buffer between a replication connection and the importer."""

import random
import tempfile
from contextlib import closing

import pytest

from hypercache.transfer.psync.spool import Spool


@pytest.mark.parametrize("seed", range(5))
def test_bytes_keep_their_order_through_memory_and_file(seed):
    rng, waiting, largest = random.Random(seed), b"", 0
    with closing(Spool(20, 100)) as spool:
        for _ in range(2000):
            if rng.random() < 0.5:
                data = rng.randbytes(rng.randint(1, 30))
                waiting += data[: spool.put(data)]
            else:
                taken = spool.take(size := rng.randint(1, 30))
                assert taken == waiting[: len(taken)]
                assert bool(waiting) <= len(taken) <= size
                waiting = waiting[len(taken) :]
            assert len(spool) == len(waiting)
            largest = max(largest, len(waiting))
    assert 100 <= largest < 150


def test_memory_is_used_alone_without_a_temporary_directory(monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    with closing(Spool(2, 100)) as spool:
        assert [spool.put(b"ab"), spool.put(b"c"), spool.take(9), spool.put(b"c"), spool.take(9)] == [2, 0, b"ab", 1, b"c"]

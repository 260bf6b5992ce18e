"""The eviction benchmark: its baselines and its input."""

import lzma
from typing import TYPE_CHECKING

import pytest

from benchmarks import eviction, workloads

if TYPE_CHECKING:
    from pathlib import Path

TEXTBOOK_KEYS = [7, 0, 1, 2, 0, 3, 0, 4, 2, 3, 0, 3, 2, 1, 2, 0, 1, 7, 0, 1]


def test_baselines_have_the_known_numbers_of_misses() -> None:
    assert (eviction.lru_misses(TEXTBOOK_KEYS, 3), eviction.optimal_misses(TEXTBOOK_KEYS, 3)) == (12, 9)


def test_each_key_misses_once_if_all_fit(tmp_path: Path) -> None:
    (tmp_path / "a.trace.xz").write_bytes(lzma.compress(b"".join(key.to_bytes(4, "big") for key in TEXTBOOK_KEYS)))
    assert list(workloads.traces(tmp_path)[0].keys) == TEXTBOOK_KEYS
    rows = eviction.run(1, False, ["traces"], tmp_path, capacity=1)
    assert {(row.ours, row.peer) for row in rows if " lru " in row.what or "optimum" in row.what} == {(30, 30)}


@pytest.mark.parametrize("data", [b"plain", lzma.compress(b"odd"), lzma.compress(b"")], ids=["not xz", "cut", "empty"])
def test_damaged_trace_is_refused_by_name(tmp_path: Path, data: bytes) -> None:
    (tmp_path / "a.trace.xz").write_bytes(data)
    with pytest.raises(SystemExit, match=r"a\.trace\.xz is not a trace"):
        workloads.traces(tmp_path)

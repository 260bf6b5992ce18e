"""A bulk load into real nodes is paced by the index, so that a search after it needs no retry."""

from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest

from tests.harness.processes import ProcessCluster

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.trial

CLIENTS, COUNT = 8, 1000
TEXT = " ".join(f"word{number}" for number in range(300))


@pytest.mark.parametrize("role", ["node", "proxy"])
def test_search_after_a_bulk_load_succeeds(tmp_path: Path, role: str) -> None:
    with ProcessCluster(tmp_path) as cluster:
        node = cluster.add()
        entry = node if role == "node" else cluster.add(role=role)
        assert cluster.ask(1, "FT.CREATE", "idx", "PREFIX", 1, "doc:", "SCHEMA", "body", "TEXT") == b"OK"

        def load(first: int) -> list[int]:
            with entry.client() as client:
                pipeline = client.pipeline(transaction=False)
                for number in range(first, first + COUNT):
                    pipeline.hset(f"doc:{number}", "body", TEXT)
                return pipeline.execute()

        with ThreadPoolExecutor(CLIENTS) as pool:
            assert list(pool.map(load, range(0, CLIENTS * COUNT, COUNT))) == [[1] * COUNT] * CLIENTS
        with node.client() as client:
            stats = client.info("stats")
        assert stats["total_throttled_writes"] > 0
        assert cluster.ask(1, "FT.SEARCH", "idx", "word299", "LIMIT", 0, 0) == [CLIENTS * COUNT]

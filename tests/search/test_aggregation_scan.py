"""Aggregations give the result of a plain scan, on one node and on three, and with a cursor."""

from random import Random
from typing import Any

import pytest

from hypercache.search.aggregation import shard_queries, sorting, steps, workspace
from tests.conftest import seeds
from tests.search.aggregation_model import Model
from tests.search.nodes import apply, pairs, simulated

pytestmark = pytest.mark.few_slots


def read_all(clients: list[Any], command: list[Any], count: int) -> list[dict[bytes, Any]]:
    """Return the rows of a cursor, which the clients read in turn. Only the last page may have fewer than ``count``."""
    (_, *rows), number = clients[0].ask(*command, "WITHCURSOR", "COUNT", count)
    while number:
        assert len(rows) % count == 0
        (_, *more), number = clients[len(rows) // count % len(clients)].ask("FT.CURSOR", "READ", "idx", number)
        assert len(more) <= count
        rows += more
    return list(map(pairs, rows))


@pytest.mark.parametrize("seed", seeds(1, 4))
@pytest.mark.parametrize("is_json", [False, True])
@pytest.mark.parametrize("size", [1, 3])
def test_aggregations_equal_a_scan(size: int, is_json: bool, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    if is_json:
        monkeypatch.setattr(workspace, "STEP_COMPARISONS_COUNT", 50)
        monkeypatch.setattr(sorting, "CHUNK_COUNT", 7)
        monkeypatch.setattr(steps, "CHUNK_COUNT", 5)
        monkeypatch.setattr(shard_queries, "CHUNK_BYTES", 1)
        monkeypatch.setattr("hypercache.search.matching.STEP_KEYS_COUNT", 9)
        monkeypatch.setattr("hypercache.search.postings.STEP_KEYS_COUNT", 9)
    cluster, model = simulated(size), Model(Random(f"{seed} {size} {is_json}"), is_json=is_json)
    clients = [cluster.client(number + 1) for number in range(size)]
    apply(clients[0], [model.definition(), *model.write(100)])
    for number in range(150 // size):
        apply(clients[0], model.write(1))
        command, total, rows = model.aggregation()
        reply = clients[number % size].ask(*command)
        assert (reply[0], list(map(pairs, reply[1:]))) == (total, rows), command
        if number % 3 == 0:
            assert read_all(clients, command, model.rng.choice([7, 30])) == rows, command

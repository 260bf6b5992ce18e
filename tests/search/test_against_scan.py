"""Every kind of query gives what a plain scan of the documents gives."""

import gc
import tracemalloc
from itertools import islice
from random import Random
from typing import Any

import numpy as np
import pytest
from pyroaring import BitMap

from hypercache.json_documents import stepwise
from hypercache.search import documents, execution, index, large_documents, matching, postings, query, vectors
from hypercache.search.execution import Search, merge
from hypercache.search.index import Index
from hypercache.search.query_parser import parse_query
from hypercache.search.request import parse_request
from hypercache.search.schema import parse_schema
from tests.harness.cluster import encoded
from tests.search.model import METRICS, Model, packed
from tests.search.nodes import check, fill, simulated


def use_tiny_steps(monkeypatch: pytest.MonkeyPatch, small_bytes: int = 300) -> None:
    """Make about half of the model's documents large, and split them into many steps."""
    for module, name, value in (
        (documents, "SMALL_DOCUMENT_BYTES", small_bytes),
        (documents, "SMALL_JSON_BYTES", small_bytes // 3),
        (documents, "COMPARISON_BYTES", 1),
        (large_documents, "STEP_TEXT_BYTES", 3),
        (large_documents, "STEP_TERMS_COUNT", 1),
        (index, "STEP_TERMS_COUNT", 1),
        (index, "STEP_KEYS_COUNT", 1),
        (matching, "STEP_COMPARISONS_COUNT", 1000),
        (query, "_PREFILTER_MIN_COUNT", 1),
        (stepwise, "_STEP_BYTES", 12),
        (stepwise, "_STEP_OPERATIONS", 2),
    ):
        monkeypatch.setattr(module, name, value)


@pytest.mark.few_slots
@pytest.mark.parametrize("is_json", [False, True], ids=["hash", "json"])
def test_commands_agree_with_a_scan_if_documents_take_steps(is_json: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    use_tiny_steps(monkeypatch, 280)
    client, model = simulated(1).client(1), Model(Random(20 + is_json), is_json=is_json, keys=25)
    fill(client, model)
    check(client, model, searches=60, changes=2)


@pytest.mark.few_slots
@pytest.mark.parametrize("is_json", [False, True], ids=["hash", "json"])
@pytest.mark.parametrize("number", [0, *(pytest.param(each, marks=pytest.mark.slow) for each in range(1, 6))])
def test_commands_agree_with_a_scan_under_random_writes(number: int, is_json: bool) -> None:
    client, model = simulated(1).client(1), Model(Random(2 * number + is_json), is_json=is_json)
    fill(client, model)
    check(client, model, searches=200, changes=1)


class Hashes:
    """An index without a node."""

    def __init__(self, definition: list[Any]) -> None:
        self.index = Index(parse_schema(encoded(tuple(definition))[2:]))
        self.values: dict[bytes, dict[bytes, bytes]] = {}

    def apply(self, commands: list[list[Any]]) -> None:
        for name, key, *rest in (encoded(tuple(each)) for each in commands):
            fields = self.values.setdefault(key, {})
            if name == b"HSET":
                fields.update(zip(rest[::2], rest[1::2], strict=True))
            for field in list(fields) if name == b"DEL" else rest if name == b"HDEL" else ():
                fields.pop(field, None)
            list(self.index.update(key, fields or None))

    def search(self, command: list[Any], between_steps: Any = list) -> list[Any]:
        request = parse_request(encoded(tuple(command))[1:], 2)
        steps = Search(self.index, request, parse_query(self.index.schema, request)).run(None)
        while True:
            try:
                next(steps)
            except StopIteration as end:
                total, keys = merge(request, [end.value])
                return [total, *keys]
            self.apply(between_steps())


@pytest.mark.medium
@pytest.mark.parametrize("number", [0, *(pytest.param(each, marks=pytest.mark.slow) for each in range(1, 6))])
def test_search_sees_the_documents_of_its_start_while_they_change(number: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for module, name in (
        (execution, "STEP_KEYS_COUNT"),
        (matching, "STEP_KEYS_COUNT"),
        (matching, "STEP_COMPARISONS_COUNT"),
        (postings, "STEP_KEYS_COUNT"),
        (vectors, "_BATCH_COUNT"),
    ):
        monkeypatch.setattr(module, name, 3)
    for name, value in (("_FIRST_BLOCK_COUNT", 2), ("VECTOR_BLOCK_MAX_BYTES", 128), ("VECTOR_BLOCK_MAX_COUNT", 12)):
        monkeypatch.setattr(vectors, name, value)
    monkeypatch.setattr(execution, "_MEASURED_MAX_COUNT", 2)
    model = Model(Random(number))
    hashes = Hashes(model.definition())
    for key in model.keys:
        hashes.apply(model.write(key))
    for _ in range(120):
        command, expected = model.search()
        assert hashes.search(command, model.change) == [expected[0], *expected[1::2]], command


@pytest.mark.medium
def test_search_is_right_between_any_two_steps_of_an_update(monkeypatch: pytest.MonkeyPatch) -> None:
    use_tiny_steps(monkeypatch, 280)
    model = Model(Random(7), keys=12)
    hashes = Hashes(model.definition())
    for key in model.keys:
        hashes.apply(model.write(key))
    update, steps = hashes.index.update, []
    for _ in range(120):
        command, expected = model.search()
        request = parse_request(encoded(tuple(command))[1:], 2)
        search = Search(hashes.index, request, parse_query(hashes.index.schema, request)).run(None)
        waiting: list[Any] = []
        monkeypatch.setattr(hashes.index, "update", lambda *arguments, waiting=waiting: waiting.append(arguments) or ())
        hashes.apply([each for _ in range(3) for each in model.change()])
        updates = (step for arguments in waiting for step in update(*arguments))
        try:
            while True:
                next(search)
                steps += islice(updates, 9)
        except StopIteration as end:
            total, keys = merge(request, [end.value])
        assert [total, *keys] == [expected[0], *expected[1::2]], command
        list(updates)
    assert len(steps) > 1000
    for key in hashes.values:
        list(update(key, None))
    assert (hashes.index.used_bytes, hashes.index.weight) == (0, 0)


@pytest.mark.parametrize("metric", METRICS)
@pytest.mark.parametrize(("center", "spread"), [(0, 1), (100, 1e-4), (0, 1e-25), (0, 1e25)], ids=["plain", "close", "tiny", "huge"])
def test_nearest_neighbors_are_exact_where_single_precision_is_not(metric: str, center: float, spread: float) -> None:
    rows = (center + spread * np.random.default_rng(1).standard_normal((401, 48))).astype("<f4")
    hashes = Hashes(f"FT.CREATE idx SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 48 DISTANCE_METRIC {metric}".split())
    hashes.apply([["HSET", f"{number:03}", "v", row.tobytes()] for number, row in enumerate(rows[:-1])])
    stored, target = rows[:-1].astype(float), rows[-1].astype(float)
    products = (stored * target).sum(axis=1)
    distances = {
        "L2": ((stored - target) ** 2).sum(axis=1),
        "IP": 1 - products,
        "COSINE": 1 - products / np.sqrt((stored**2).sum(axis=1) * (target**2).sum()),
    }[metric]
    found = hashes.search(["FT.SEARCH", "idx", "*=>[KNN 5 @v $v]", "PARAMS", 2, "v", rows[-1].tobytes()])
    assert found == [5, *(b"%03d" % number for number in np.argsort(distances, kind="stable")[:5])]


@pytest.mark.slow
def test_reported_memory_is_near_the_real_one_and_is_freed_in_steps() -> None:
    model = Model(Random(1), keys=1500)
    hashes = Hashes(model.definition())
    writes = [model.write(key) for key in model.keys]
    tracemalloc.start()
    try:
        for commands in writes:
            hashes.apply(commands)
        hashes.values.clear()
        gc.collect()
        allocated = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert 0.7 < hashes.index.used_bytes / allocated < 1.4
    hashes.apply([["DEL", key] for key in model.keys])
    assert hashes.index.used_bytes == 0
    for commands in writes:
        hashes.apply(commands)
    assert len(list(hashes.index.dispose())) > 10
    assert not hashes.index.documents


@pytest.mark.medium
def test_large_search_yields_and_disposal_waits_for_it() -> None:
    model = Model(Random(1), keys=1500)
    hashes = Hashes(model.definition())
    for key in model.keys:
        hashes.apply(model.write(key))
    text = "@title:*ee* @v:[VECTOR_RANGE inf $v]"
    command = ["FT.SEARCH", "idx", text, "PARAMS", 2, "v", packed([1, 2, 3], model.code)]
    expected, disposal, steps = hashes.search(command), hashes.index.dispose(), []

    def dispose() -> list[Any]:
        steps.extend(next(disposal) for _ in range(100))
        return []

    assert hashes.search(command, dispose) == expected
    assert len(steps) >= 500


def sharded_search(hashes: Hashes, modulus: int) -> tuple[Any, int]:
    """Start a search of some slots. Return its steps, and the number of documents in those slots."""
    owned = bytes(slot % modulus == 0 for slot in range(16_384))
    request = parse_request([b"idx", b"@n:[0 inf]", b"SORTBY", b"n"], 2)
    steps = Search(hashes.index, request, parse_query(hashes.index.schema, request)).run(owned)
    return steps, hashes.index.count_documents(owned)


@pytest.fixture
def numbered(monkeypatch: pytest.MonkeyPatch) -> Hashes:
    """Return an index that takes 10 steps to collect the documents of some slots."""
    monkeypatch.setattr(index, "STEP_COMPARISONS_COUNT", 10)
    hashes = Hashes(["FT.CREATE", "idx", "SCHEMA", "n", "NUMERIC"])
    hashes.apply([["HSET", number, "n", number] for number in range(100)])
    return hashes


def test_disposal_waits_for_a_search_that_collects_its_slots(numbered: Hashes) -> None:
    (steps, expected), disposal = sharded_search(numbered, 2), numbered.index.dispose()
    with pytest.raises(StopIteration) as end:
        while True:
            next(steps)
            list(islice(disposal, 100))
    assert end.value.value.total == expected > 0


def test_disposal_does_not_wait_for_an_abandoned_search(numbered: Hashes) -> None:
    steps, _ = sharded_search(numbered, 2)
    next(steps)
    steps.close()
    list(islice(numbered.index.dispose(), 1000))
    assert not numbered.index.documents


def test_searches_of_different_slots_do_not_restart_each_other(numbered: Hashes) -> None:
    searches, totals = dict(sharded_search(numbered, modulus) for modulus in (2, 3, 4, 5)), {}
    for _ in range(20):
        for steps in [each for each in searches if each not in totals]:
            try:
                next(steps)
            except StopIteration as end:
                totals[steps] = end.value.total
    assert totals == searches
    list(sharded_search(numbered, 6)[0])
    assert len(numbered.index._shares) == 2


def test_share_follows_the_changes_during_and_after_its_collection(numbered: Hashes) -> None:
    rng, owned = Random(1), bytes(slot % 2 for slot in range(16_384))

    def change() -> None:
        numbered.apply([rng.choice([["DEL", key], ["HSET", key, "n", 1]]) for key in rng.sample(range(130), 20)])

    for _ in numbered.index.share(owned):
        change()
    change()
    with pytest.raises(StopIteration) as end:
        next(numbered.index.share(owned))
    assert set(end.value.value.numbers) == {each.number for each in numbered.index.documents.values() if owned[each.slot]}


@pytest.mark.parametrize(("letter", "size"), [("a", 1), ("я", 2), ("😀", 4)])
def test_reported_memory_follows_the_width_of_the_characters(letter: str, size: int) -> None:
    hashes = Hashes(["FT.CREATE", "idx", "SCHEMA", "t", "TEXT"])
    hashes.apply([["HSET", "a", "t", "word " * 40_000 + letter]])
    assert hashes.index.used_bytes == pytest.approx(200_000 * size, rel=0.05)
    hashes.apply([["DEL", "a"]])
    assert hashes.index.used_bytes == 0


@pytest.mark.parametrize("starts_first", [False, True])
def test_search_sees_one_version_at_each_step_of_an_update(starts_first: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    use_tiny_steps(monkeypatch, 3)
    hashes = Hashes(["FT.CREATE", "idx", "SCHEMA", "t", "TEXT"])
    both = parse_query(hashes.index.schema, parse_request([b"idx", b"old new"], 2)).condition
    for count in range(60):
        hashes.apply([["HSET", "a", "t", "old x y"]])
        update = hashes.index.update(b"a", {b"t": b"new x z"})
        list(islice(update, 0 if starts_first else count))
        with hashes.index.snapshot(None) as snapshot, pytest.raises(StopIteration) as end:
            list(islice(update, count if starts_first else 0))
            steps = matching.Matcher(hashes.index, snapshot).find(both, BitMap([0]))
            while True:
                next(steps)
        assert not end.value.value, count
        remaining = list(update)
    assert not remaining


def test_no_dict_of_an_index_has_many_of_its_entries(numbered: Hashes) -> None:
    """A dict copies all its entries when it grows."""
    for entries in (numbered.index.documents, numbered.index.terms[0]._numbers):
        assert 0 < max(map(len, entries.parts)) < len(entries) / 5

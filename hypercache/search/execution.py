"""Finds the best matches of a query on one node, in steps, and merges those of several nodes."""

from __future__ import annotations

import math
from itertools import takewhile
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.search.arguments import quoted
from hypercache.search.documents import Document, SortValue
from hypercache.search.limits import STEP_COMPARISONS_COUNT, STEP_KEYS_COUNT
from hypercache.search.query import EVERYTHING, SCAN_SPEEDUP, Nearest, Query
from hypercache.search.schema import VECTOR

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable, Iterator, Sequence

    from hypercache.search.index import Index, Slots, Snapshot
    from hypercache.search.request import Request

Hit = tuple[bytes, SortValue, float]
"""A key, its value for SORTBY, and its distance in a KNN query."""

# Testing all documents costs about as much as looking up and testing this fraction of them.
_READ_ALL_SPEEDUP: Final = 4

_KEY: Final = itemgetter(0)
_SORT_VALUE: Final = itemgetter(1)
_DISTANCE_AND_KEY: Final = itemgetter(2, 0)


class Matches(msgspec.Struct):
    """The result of one node: how many documents match, and the best of them. A KNN query has ``neighbors``, its k."""

    total: int
    hits: list[Hit]
    neighbors: int | None = None


def merge(request: Request, results: Sequence[Matches]) -> tuple[int, list[bytes]]:
    """Return the number of matches on all nodes, and the keys of the requested page."""
    total, neighbors = sum(each.total for each in results), results[0].neighbors
    hits = [hit for each in results for hit in each.hits]
    if neighbors is not None:
        hits = sorted(hits, key=_DISTANCE_AND_KEY)[:neighbors]
        total = len(hits)
    if neighbors is None or request.sort_by is not None:
        hits = _in_order(hits, request.is_descending)
    return total, [hit[0] for hit in hits[request.offset : request.end]]


def _in_order(hits: list[Hit], is_descending: bool) -> list[Hit]:
    """Sort by value. In both directions, ties are in ascending order of key, and hits without a value come last."""
    hits = sorted(hits, key=_KEY)
    with_value = sorted([hit for hit in hits if hit[1] is not None], key=_SORT_VALUE, reverse=is_descending)
    return with_value + [hit for hit in hits if hit[1] is None]


def _hits_before(last: Hit | None, documents: list[Document], values: Sequence[Any], is_descending: bool) -> list[Hit]:
    """Return the hits for those documents that `_in_order` puts before ``last``."""
    pairs = zip(documents, values, strict=True)
    if last is None:
        return [(each.key, value, 0.0) for each, value in pairs]
    key, limit, _ = last
    if limit is None:
        return [(each.key, value, 0.0) for each, value in pairs if value is not None or each.key < key]
    return [
        (each.key, value, 0.0)
        for each, value in pairs
        if value is not None and (each.key < key if value == limit else (value > limit) == is_descending)
    ]


def batch_size(query: Query) -> int:
    """Return how many documents to test in one step."""
    return max(1, min(STEP_KEYS_COUNT, STEP_COMPARISONS_COUNT // query.cost()))


def split_by_weight(query: Query, batches: Iterable[list[Document]]) -> Iterator[list[Document]]:
    """Split batches so that each can be tested in one step, or is a single document."""
    limit = STEP_COMPARISONS_COUNT // query.cost()
    for documents in batches:
        start = weight = 0
        for number, each in enumerate(documents):
            weight += each.weight
            if weight > limit and number > start:
                yield documents[start:number]
                start, weight = number, each.weight
        yield documents[start:]


def select_in_steps(query: Query, documents: list[Document]) -> Generator[None, None, list[Document]]:
    """Return the matches in a batch of `split_by_weight`."""
    if len(documents) != 1 or not documents[0].weight or documents[0].weight * query.cost() <= STEP_COMPARISONS_COUNT:
        return query.condition.select(documents)
    is_match = yield from query.condition.test_in_steps(documents[0])
    yield
    return documents if is_match else []


def first_keys(index: Index, owned: Slots, start: bytes, count: int) -> Generator[None, None, list[bytes]]:
    """Return the first keys of the given slots from ``start`` on, as they are at the first step."""
    keys: list[bytes] = []
    candidates = takewhile(lambda _: len(keys) < count, index.key_pages(start))
    with index.snapshot(owned) as snapshot:
        for documents in snapshot.read(candidates, STEP_KEYS_COUNT):
            keys.extend([each.key for each in documents if each.key >= start])
            yield
    return sorted(keys)[:count]


class Search:
    """One search of one index. Raises CommandError if the request's SORTBY is invalid."""

    def __init__(self, index: Index, request: Request, query: Query) -> None:
        self._index = index
        self._request = request
        self._query = query
        self._sort_distance = None if request.sort_by is None else query.distances.get(request.sort_by)
        self._sort_position = None
        if request.sort_by is not None and self._sort_distance is None:
            field = index.schema.fields.get(request.sort_by)
            if field is None or field.type == VECTOR:
                raise CommandError(
                    f"ERR cannot sort by {quoted(request.sort_by)}: it is no tag, text or numeric field of the index"
                )
            self._sort_position = field.position

    def run(self, owned: Slots) -> Generator[None, None, Matches]:
        """Search the given slots as they are at the first step. The index may change at each yield."""
        request, query = self._request, self._query
        if query.nearest is None and query.condition is EVERYTHING and (request.sort_by is None or not request.end):
            total = self._index.count_documents(owned)
            keys = yield from first_keys(self._index, owned, b"", min(request.end, total))
            return Matches(total, [(key, None, 0.0) for key in keys])
        with self._index.snapshot(owned) as snapshot:
            return (yield from self._find_best(snapshot) if query.nearest is None else self._find_nearest(snapshot, query.nearest))

    def _find_best(self, snapshot: Snapshot) -> Generator[None, None, Matches]:
        condition, wanted, is_descending = self._query.condition, self._request.end, self._request.is_descending
        if condition.estimate(self._index) * _READ_ALL_SPEEDUP > len(self._index.documents):
            batches = snapshot.read_all(batch_size(self._query))
        else:
            batches = snapshot.read(condition.candidates(self._index), batch_size(self._query))
        total = 0
        hits: list[Hit] = []
        last: Hit | None = None  # no hit after this one can be among the best
        for number, documents in enumerate(split_by_weight(self._query, batches) if snapshot.has_weight else batches):
            if number:
                yield
            matches = yield from select_in_steps(self._query, documents)
            total += len(matches)
            if wanted:
                hits += _hits_before(last, matches, self._sort_values(matches), is_descending)
            if len(hits) > 2 * wanted:
                hits = _in_order(hits, is_descending)[:wanted]
                last = hits[-1]
        return Matches(total, hits if len(hits) <= wanted else _in_order(hits, is_descending)[:wanted])

    def _find_nearest(self, snapshot: Snapshot, nearest: Nearest) -> Generator[None, None, Matches]:
        if not nearest.count:
            return Matches(0, [], 0)
        condition, vectors = self._query.condition, self._index.vectors[nearest.distance.position]
        hits: list[Hit] = []
        farthest = math.inf  # no document beyond this distance can be among the nearest
        if condition.estimate(self._index) * SCAN_SPEEDUP < len(vectors):
            candidates = condition.candidates(self._index)
        else:
            candidates = vectors.keys_near(nearest.distance.target, lambda: farthest)
        batches = snapshot.read(candidates, batch_size(self._query))
        for number, documents in enumerate(split_by_weight(self._query, batches) if snapshot.has_weight else batches):
            if number or not documents:
                yield
            matches = yield from select_in_steps(self._query, documents)
            near = [each for each in nearest.distance.measure(matches) if each[0] <= farthest]
            if self._sort_distance is nearest.distance:
                values: Sequence[SortValue] = [distance for distance, _ in near]
            else:
                values = self._sort_values([each for _, each in near])
            hits += [(each.key, value, distance) for (distance, each), value in zip(near, values, strict=True)]
            if len(hits) > nearest.count + nearest.count // 4:
                hits = sorted(hits, key=_DISTANCE_AND_KEY)[: nearest.count]
                farthest = hits[-1][2]
        return Matches(len(hits), hits, nearest.count)

    def _sort_values(self, documents: list[Document]) -> Sequence[SortValue]:
        if self._sort_position is not None:
            return [each.sort_values[self._sort_position] for each in documents]
        if self._sort_distance is not None:
            distances = {each.key: distance for distance, each in self._sort_distance.measure(documents)}
            return [distances.get(each.key) for each in documents]
        return [None] * len(documents)

"""Finds the best matches of a query on one node, in steps, and merges those of several nodes."""

import math
from itertools import takewhile
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.search.arguments import quoted
from hypercache.search.documents import Document, SortValue
from hypercache.search.limits import STEP_KEYS_COUNT
from hypercache.search.matching import Matcher, batch_size, split_by_weight
from hypercache.search.query import EVERYTHING, Nearest, Query, Union
from hypercache.search.ranking.corpus import Corpus, count_corpus, has_alternatives, scored_parts, scored_terms
from hypercache.search.ranking.scorers import SCORERS
from hypercache.search.ranking.scoring import Scoring
from hypercache.search.schema import GEO, VECTOR

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator, Sequence

    from pyroaring import BitMap

    from hypercache.search.index import Index, Slots
    from hypercache.search.request import Request

Hit = tuple[bytes, SortValue, float]
"""A key, its value for SORTBY or else its negated score, and its distance in a KNN query."""

# Reading a key in key order costs about as much as comparing this many matches.
_KEY_ORDER_COST: Final = 4
# A filter of KNN is evaluated first if it leaves less than this fraction of the vectors.
_FILTER_FIRST_FACTOR: Final = 4
# So few documents are measured without a scan of the vectors.
_MEASURED_MAX_COUNT: Final = 64

_KEY: Final = itemgetter(0)
_SORT_VALUE: Final = itemgetter(1)
_DISTANCE_AND_KEY: Final = itemgetter(2, 0)


class Matches(msgspec.Struct):
    """The result of one node: how many documents match, and the best of them. A KNN query has ``neighbors``, its k."""

    total: int
    hits: list[Hit]
    neighbors: int | None = None
    scores: dict[bytes, float] = {}  # of the hits, with WITHSCORES
    is_boosted: bool = False  # whether the neighbors are to be ordered by their values, which are negated scores


def merge(request: Request, results: Sequence[Matches]) -> tuple[int, list[bytes]]:
    """Return the number of matches on all nodes, and the keys of the requested page."""
    total, neighbors = sum(each.total for each in results), results[0].neighbors
    hits = [hit for each in results for hit in each.hits]
    if neighbors is not None:
        hits = sorted(hits, key=_DISTANCE_AND_KEY)[:neighbors]
        total = len(hits)
    request.check_page(total)
    if neighbors is None or request.sort_by is not None:
        hits = _in_order(hits, request.is_descending)
    elif all(each.is_boosted for each in results):
        hits.sort(key=_SORT_VALUE)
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
        # Before KNN, ``*`` stands for no filter.
        self._scored = Union(()) if query.nearest is not None and query.condition is EVERYTHING else query.condition
        self._sort_distance = None if request.sort_by is None else query.distances.get(request.sort_by)
        self._sort_position = None
        if request.sort_by is not None and self._sort_distance is None:
            field = index.schema.fields.get(request.sort_by)
            if field is None or field.type in (GEO, VECTOR):
                raise CommandError(
                    f"ERR cannot sort by {quoted(request.sort_by)}: it is no tag, text or numeric field of the index"
                )
            self._sort_position = field.position

    @property
    def needs_corpus(self) -> bool:
        """Whether the result depends on counts over all nodes, which the request does not have yet."""
        request = self._request
        uses_scores = request.has_scores or self._is_in_order_of_score
        return bool(request.corpus is None and request.end and uses_scores and self._has_scored_parts)

    def count(self, owned: Slots) -> Generator[None, None, Corpus]:
        """Return the counts of the given slots for `Request.corpus`."""
        share = yield from self._index.share(owned)
        with self._index.snapshot(owned) as snapshot:
            return (yield from count_corpus(Matcher(self._index, snapshot, share), self._scored))

    def run(self, owned: Slots) -> Generator[None, None, Matches]:
        """Search the given slots as they are at one moment. The index may change at each yield."""
        share, nearest = (yield from self._index.share(owned)), self._query.nearest
        with self._index.snapshot(owned) as snapshot:
            matcher = Matcher(self._index, snapshot, share)
            result = yield from self._find_best(matcher) if nearest is None else self.find_nearest(matcher, nearest)
            result.is_boosted = nearest is not None and bool(self._request.end) and self._is_in_order_of_score
            if (self._request.has_scores or result.is_boosted) and result.hits and not result.scores:
                for chunk in self.scores(matcher, snapshot.numbers_of([hit[0] for hit in result.hits])):
                    result.scores |= {each.key: score for each, score in chunk or ()}
                    yield
            if result.is_boosted:
                result.hits = [(key, -result.scores[key], distance) for key, _, distance in result.hits]
                result.scores = result.scores if self._request.has_scores else {}
            return result

    def scores(self, matcher: Matcher, matches: BitMap) -> Iterator[list[tuple[Document, float]] | None]:
        """Yield matches with their scores in chunks, and None between steps. Without `Request.corpus`, only this node counts."""
        corpus = self._request.corpus or (yield from count_corpus(matcher, self._scored))
        yield from Scoring(matcher, self._scored, SCORERS[self._request.scorer], corpus).scores(matches)

    @property
    def _has_scored_parts(self) -> bool:
        return any(scored_parts(self._scored, with_ranges=SCORERS[self._request.scorer].scores_ranges))

    @property
    def _is_in_order_of_score(self) -> bool:
        query, request = self._query, self._request
        if request.sort_by is not None or not self._has_scored_parts:
            return False
        if query.nearest is not None:
            return query.has_boost
        # The scores of a plain filter differ only by the lengths of the documents. Key order does not need to read all matches.
        return request.has_scores or query.has_boost or any(scored_terms(query.condition)) or has_alternatives(query.condition)

    def _find_best(self, matcher: Matcher) -> Generator[None, None, Matches]:
        request, wanted = self._request, self._request.end
        matches = yield from matcher.find(self._query.condition, matcher.numbers)
        request.check_page(len(matches))
        if not wanted or not matches:
            return Matches(len(matches), [])
        if self._is_in_order_of_score:
            scored = self.scores(matcher, matches)
            hits = yield from self._best(
                chunk and ([each for each, _ in chunk], [-score for _, score in chunk]) for chunk in scored
            )
            scores = {key: 0.0 - value for key, value, _ in hits if request.has_scores and isinstance(value, float)}
            return Matches(len(matches), hits, scores=scores)
        hits = [] if request.sort_by is not None else (yield from self._first_in_key_order(matcher, matches))
        if not hits:
            batches = matcher.batches(matches, self._sort_distance.cost() if self._sort_distance else 2)
            hits = yield from self._best(each and (each, self._sort_values(each)) for each in batches)
        return Matches(len(matches), hits)

    def _best(self, batches: Iterator[Any]) -> Generator[None, None, list[Hit]]:
        """Return the first hits. A batch is documents and their sort values, or None between steps."""
        wanted, is_descending = self._request.end, self._request.is_descending
        hits: list[Hit] = []
        last: Hit | None = None  # no hit after this one can be among the best
        for batch in batches:
            if not batch:
                yield
                continue
            hits += _hits_before(last, batch[0], batch[1], is_descending)
            if len(hits) > 2 * wanted:
                hits = _in_order(hits, is_descending)[:wanted]
                last = hits[-1]
        return hits if len(hits) <= wanted else _in_order(hits, is_descending)[:wanted]

    def _first_in_key_order(self, matcher: Matcher, matches: BitMap) -> Generator[None, None, list[Hit]]:
        """If many documents match, the first keys of the index have enough of them. Returns nothing if they do not."""
        wanted, budget = self._request.end, len(matches) // _KEY_ORDER_COST
        if wanted * len(self._index.documents) > budget * len(matches):
            return []
        keys: set[bytes] = set()
        for page in self._index.key_pages():
            # Keys that have left the index come with each page, and may be beyond its end.
            for documents in matcher.snapshot.read([page], STEP_KEYS_COUNT):
                keys |= {each.key for each in documents if each.number in matches and each.key <= page[-1]}
                yield from matcher.spend(_KEY_ORDER_COST * len(documents))
                budget -= STEP_KEYS_COUNT
            if len(keys) >= wanted or budget < 0:
                break
        return [(key, None, 0.0) for key in sorted(keys)[:wanted]] if len(keys) >= wanted else []

    def find_nearest(self, matcher: Matcher, nearest: Nearest) -> Generator[None, None, Matches]:
        """Return hits that include the nearest documents, in any order."""
        if not nearest.count:
            return Matches(0, [], 0)
        query, snapshot, distance = self._query, matcher.snapshot, nearest.distance
        index = self._index.vectors[distance.position]
        hits: list[Hit] = []
        farthest = math.inf  # no document beyond this distance can be among the nearest
        if query.condition.estimate(self._index) * _FILTER_FIRST_FACTOR < len(index):
            matches = yield from matcher.find(query.condition, matcher.numbers)
            if len(matches) <= _MEASURED_MAX_COUNT:
                candidates = iter([[each.key for each in snapshot.documents(matches)]])
            else:
                candidates = index.keys_near(distance.target, lambda: farthest, matches)
        else:
            candidates = index.keys_near(distance.target, lambda: farthest)
        measuring = Query(EVERYTHING, nearest, query.distances)
        batches = snapshot.read(candidates, batch_size(measuring))
        for number, documents in enumerate(split_by_weight(measuring, batches) if snapshot.has_weight else batches):
            if number or not documents:
                yield
            near = [
                each for each in distance.measure((yield from matcher.select(query.condition, documents))) if each[0] <= farthest
            ]
            if self._sort_distance is distance:
                values: Sequence[SortValue] = [value for value, _ in near]
            else:
                values = self._sort_values([each for _, each in near])
            hits += [(each.key, value, measured) for (measured, each), value in zip(near, values, strict=True)]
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

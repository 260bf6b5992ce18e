"""One primary's part of an aggregation. Arguments and answers are MessagePack, to which later releases may add fields."""

from itertools import chain
from typing import TYPE_CHECKING, Any, Final

import msgspec
from pyroaring import BitMap

from hypercache.commands import owned_slots, share_query
from hypercache.search.aggregation.grouping import Groups
from hypercache.search.aggregation.limits import AGGREGATION_TIMEOUT_SECONDS, CHUNK_BYTES
from hypercache.search.aggregation.loading import Loader
from hypercache.search.aggregation.plan import Aggregation, Apply, Group, Sort, properties_of
from hypercache.search.aggregation.sorting import Sorter
from hypercache.search.aggregation.steps import Part, Transformation, encode_rows
from hypercache.search.aggregation.values import Row, sort_key
from hypercache.search.aggregation.workspace import check_row_size, drain
from hypercache.search.execution import Search
from hypercache.search.limits import QUERY_TIMEOUT_SECONDS
from hypercache.search.matching import Matcher
from hypercache.search.query_parser import parse_query
from hypercache.search.shard_queries import encode_answer, permitted_indexer, within

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Iterator, Sequence

    from hypercache.commands import Session
    from hypercache.search.aggregation.workspace import Budget
    from hypercache.search.catalog import Indexer
    from hypercache.search.index import Slots
    from hypercache.search.query import Nearest

# Reading a key in key order costs about this many comparisons.
_KEY_COST: Final = 4


class Window(msgspec.Struct):
    """For a cursor: examine the first ``size`` matches from the key ``start`` on, and return at most ``count`` rows."""

    start: bytes
    size: int
    count: int


class _LocalAggregation:
    """One aggregation on this node's slots."""

    def __init__(self, indexer: Indexer, plan: Aggregation, budget: Budget) -> None:
        self._indexer = indexer
        self._index = indexer.index
        self._plan = plan
        self._budget = budget
        self._query = parse_query(self._index.schema, plan.request)
        self._search = Search(self._index, plan.request, self._query)
        self._loader = Loader(indexer, self._query, plan, budget)
        self._part = Part(self._index.schema.prefixes)
        steps = [each for each in plan.steps[: plan.split] if isinstance(each, Apply)]
        self._has_filter = any(each.name is None for each in steps)
        self._transformations = [Transformation(each, plan.request.parameters, budget) for each in steps]

    def run(self, owned: Slots, window: Window | None) -> Generator[None, None, Part]:
        """Find the matches as they are at one moment, and run the first steps."""
        part, step = self._part, self._plan.steps[self._plan.split]
        if owned is not None and self._plan.request.has_scores and self._search.needs_corpus:
            part.corpus = yield from self._search.count(owned)
            return part
        share = yield from self._index.share(owned)
        with self._index.snapshot(owned) as snapshot:
            matcher = Matcher(self._index, snapshot, share)
            if self._query.nearest is not None:
                yield from self._load_nearest(matcher, self._query.nearest)
            elif window is not None:
                matches, part.end = yield from self._first_matches(matcher, window.start, window.size)
                last = yield from self._sort(matcher, matches, Sort([], window.count))
                part.end = last if part.total > window.count else part.end
            else:
                matches = yield from matcher.find(self._query.condition, matcher.numbers)
                if isinstance(step, Group):
                    yield from self._group(matcher, matches, step)
                elif isinstance(step, Sort) and (step.keys or step.count is None or self._has_filter):
                    yield from self._sort(matcher, matches, step)
                elif isinstance(step, Sort) and step.count is not None:
                    first, _ = yield from self._first_matches(matcher, b"", step.count, matches)
                    yield from self._sort(matcher, first, step)
                    part.total = len(matches)
        return part

    def _first_matches(
        self, matcher: Matcher, start: bytes, count: int, matches: BitMap | None = None
    ) -> Generator[None, None, tuple[BitMap, bytes | None]]:
        """Return the first matches from the key ``start`` on, and the last key of those if more may follow."""
        if not count:
            return BitMap(), None
        condition, index, found = self._query.condition, self._index, Sorter([], count, self._budget)
        estimate = condition.estimate(index) if matches is None else len(matches)
        # Compare the cost of sorting all matches with that of reading the keys in order until enough of them match.
        if estimate * estimate < count * len(index.documents):
            if matches is None:
                matches = yield from matcher.find(condition, matcher.numbers)
            for documents in matcher.batches(matches, _KEY_COST):
                if documents is None:
                    yield
                else:
                    yield from found.add([Row(each.key, {}, each.number) for each in documents if each.key >= start])
        else:
            for page in index.key_pages(start):
                keys = set(page)
                numbers = BitMap([index.documents[key].number for key in page]) & matcher.numbers
                numbers = (yield from matcher.find(condition, numbers)) if matches is None else numbers & matches
                # A key that is newer than the snapshot may have the number of another.
                documents = [each for each in matcher.snapshot.documents(numbers) if each.key in keys]
                yield from found.add([Row(each.key, {}, each.number) for each in documents])
                yield from matcher.spend(_KEY_COST * len(page))
                if found.total > count:
                    break
        rows = yield from found.finish()
        last = rows[-1].order if rows and found.total > count else None
        return (yield from self._numbers(rows)), last

    def _numbers(self, rows: list[Row]) -> Generator[None, None, BitMap]:
        """Return the numbers of the documents, and free their rows."""
        numbers = BitMap()
        for row in drain(rows):
            numbers.add(row.number)
            self._budget.keep(-row.size())
            if self._budget.spend(2 + len(row.properties)):
                yield
        return numbers

    def _feed(
        self,
        matcher: Matcher,
        matches: BitMap,
        loader: Loader,
        transformations: Sequence[Transformation],
        consume: Callable[[list[Row]], Iterator[None]],
    ) -> Iterator[None]:
        """Pass the rows of some documents through the transformations, and then to ``consume``."""
        scores: dict[int, float] = {}
        chunks: Iterable[Any] = self._search.scores(matcher, matches) if loader.needs_scores else [matches]
        for chunk in chunks:
            if chunk is None:
                yield
                continue
            if loader.needs_scores:
                scores = {each.number: score for each, score in chunk}
            for documents in matcher.batches(BitMap(scores) if loader.needs_scores else matches, loader.cost):
                for rows in (None,) if documents is None else loader.rows(documents, scores):
                    if rows is None:
                        yield
                        continue
                    for each in transformations:
                        yield from each.run(rows)
                    self._budget.batch_bytes = 0
                    yield from consume(rows)

    def _narrow_loader(self) -> Loader:
        """Return a loader for only the properties that the steps on this node read."""
        needed = set(chain.from_iterable(map(properties_of, self._plan.steps[: self._plan.split + 1])))
        return Loader(self._indexer, self._query, self._plan, self._budget, needed)

    def _group(self, matcher: Matcher, matches: BitMap, step: Group) -> Iterator[None]:
        budget, chunks, groups = self._budget, self._part.chunks, Groups(step, self._budget)
        encoded_bytes = 0

        def flush() -> None:
            nonlocal encoded_bytes
            check_row_size(budget.kept_bytes - encoded_bytes - CHUNK_BYTES)
            chunks.append(groups.encode())
            budget.kept_bytes = encoded_bytes = encoded_bytes + len(chunks[-1])

        def consume(rows: list[Row]) -> Iterator[None]:
            for _ in groups.add(rows):
                # A group may be in several chunks. That limits the time to encode or merge one.
                if budget.kept_bytes - encoded_bytes > CHUNK_BYTES:
                    flush()
                yield

        yield from self._feed(matcher, matches, self._narrow_loader(), self._transformations, consume)
        flush()

    def _sort(self, matcher: Matcher, matches: BitMap, step: Sort) -> Generator[None, None, bytes | None]:
        """Return the order of the last row. Properties that the steps do not need are read only for the rows that remain."""
        narrow, sorter = self._narrow_loader(), Sorter(step.keys, step.count, self._budget)
        is_selective = self._has_filter or (step.count is not None and step.count < len(matches))
        loader = narrow if is_selective and narrow.stored_count < self._loader.stored_count else self._loader
        yield from self._feed(matcher, matches, loader, self._transformations, sorter.add)
        rows = yield from sorter.finish()
        self._part.total, last = sorter.total, rows[-1].order if rows else None
        if loader is narrow:
            numbers, sorter = (yield from self._numbers(rows)), Sorter(step.keys, None, self._budget)
            yield from self._feed(matcher, numbers, self._loader, self._transformations, sorter.add)
            rows = yield from sorter.finish()
        self._part.chunks = yield from encode_rows(rows, self._budget)
        return last

    def _load_nearest(self, matcher: Matcher, nearest: Nearest) -> Iterator[None]:
        """No step can run here, because the nearest documents of the cluster are not known yet."""
        hits = (yield from self._search.find_nearest(matcher, nearest)).hits
        distances, sorter = {key: distance for key, _, distance in hits}, Sorter([], nearest.count, self._budget)
        numbers = matcher.snapshot.numbers_of(list(distances))

        def consume(rows: list[Row]) -> Iterator[None]:
            for row in rows:
                row.order = sort_key(distances[row.order]) + row.order
            return sorter.add(rows)

        yield from self._feed(matcher, numbers, self._loader, (), consume)
        self._part.neighbors = nearest.count
        self._part.chunks = yield from encode_rows((yield from sorter.finish()), self._budget)


@share_query("ft.aggregate-part", timeout=2 * AGGREGATION_TIMEOUT_SECONDS)
def aggregate_part(session: Session, arguments: list[bytes]) -> Generator[None, None, bytes]:
    """Answer an `Aggregation` and a `Window`, which may be None, with a `Part`."""
    plan = msgspec.msgpack.decode(arguments[0], type=Aggregation)
    window = msgspec.msgpack.decode(arguments[1], type=Window | None)
    indexer = permitted_indexer(session, plan.request.index, plan.request.permitted)
    yield from indexer.subscription.catch_up(min(plan.request.timeout, QUERY_TIMEOUT_SECONDS))

    def compute(budget: Budget) -> Generator[None, None, Part]:
        return within(plan.request.timeout, _LocalAggregation(indexer, plan, budget).run(owned_slots(session), window))

    return encode_answer((yield from indexer.workspace.run(session, compute)))

"""Evaluates conditions on a snapshot of an index, in steps."""

from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from pyroaring import BitMap

from hypercache.search.limits import STEP_COMPARISONS_COUNT, STEP_KEYS_COUNT
from hypercache.search.query import Query

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable, Iterator

    from hypercache.search.documents import Document
    from hypercache.search.index import Index, Share, Snapshot
    from hypercache.search.postings import TermIndex
    from hypercache.search.query import Condition

# An operation on two bitmaps costs a few comparisons, and one more for this many documents of the index.
_BITMAP_COST: Final = 4
_DOCUMENTS_PER_COMPARISON: Final = 8192


def batch_size(query: Query) -> int:
    """Return how many documents to test in one step."""
    return _batch_size(query.cost())


def split_by_weight(query: Query, batches: Iterable[list[Document]]) -> Iterator[list[Document]]:
    """Split batches so that each can be tested in one step, or is a single document."""
    return _split_by_weight(query.cost(), batches)


def select_in_steps(query: Query, documents: list[Document]) -> Generator[None, None, list[Document]]:
    """Return the matches in a batch of `split_by_weight`."""
    if len(documents) != 1 or not documents[0].weight or documents[0].weight * query.cost() <= STEP_COMPARISONS_COUNT:
        return query.condition.select(documents)
    is_match = yield from query.condition.test_in_steps(documents[0])
    yield
    return documents if is_match else []


def _batch_size(cost: int) -> int:
    return max(1, min(STEP_KEYS_COUNT, STEP_COMPARISONS_COUNT // cost))


def _split_by_weight(cost: int, batches: Iterable[list[Document]]) -> Iterator[list[Document]]:
    limit = STEP_COMPARISONS_COUNT // cost
    for documents in batches:
        start = weight = 0
        for number, each in enumerate(documents):
            weight += each.weight
            if weight > limit and number > start:
                yield documents[start:number]
                start, weight = number, each.weight
        yield documents[start:]


class Matcher:
    """Finds the documents of a snapshot that satisfy a condition. Create it in the same step as the snapshot.

    The postings are those of the current index. They are exact for each document that has not changed since the snapshot. The
    others are tested one by one.
    """

    def __init__(self, index: Index, snapshot: Snapshot, share: Share | None = None) -> None:
        self.index = index
        self.snapshot = snapshot
        self.numbers = BitMap() if share is None else share.numbers.copy()  # of all documents to search
        self.length = 0 if share is None else share.length
        self.bitmap_cost = _BITMAP_COST + len(index.documents) // _DOCUMENTS_PER_COMPARISON
        self._spent = 0  # comparisons since the last yield

    def spend(self, comparisons: int) -> tuple[None, ...]:
        """Count work. Use it with ``yield from``, which ends the step if it has done enough."""
        self._spent += comparisons
        if self._spent < STEP_COMPARISONS_COUNT:
            return ()
        self._spent = 0
        return (None,)

    def find(self, condition: Condition, within: BitMap) -> Generator[None, None, BitMap]:
        """Return the matches among some documents of the snapshot. The caller must change neither bitmap."""
        found = yield from condition.find(self, within)
        if changed := within & self.snapshot.changed:
            found = (found - changed) | (yield from self.test(condition, changed))
        return found

    def select(self, condition: Condition, documents: list[Document]) -> Generator[None, None, list[Document]]:
        """Return those of some documents of the snapshot that match."""
        found = yield from self.find(condition, BitMap([each.number for each in documents], optimize=False))
        return [each for each in documents if each.number in found]

    def test(self, condition: Condition, numbers: BitMap) -> Generator[None, None, BitMap]:
        """Return the documents that match, without the help of postings."""
        query, found = Query(condition, None, {}), BitMap()
        for documents in self.batches(numbers, query.cost()):
            if documents is None:
                yield
            else:
                matches = yield from select_in_steps(query, documents)
                found.update([each.number for each in matches])
        return found

    def add_postings(self, found: BitMap, index: TermIndex, terms: Iterable[Any]) -> Iterator[None]:
        """Add the documents that have any of a page of terms."""
        singles, bitmaps = index.postings(terms)
        found.update(singles)
        for each in bitmaps:
            found |= each
            yield from self.spend(self.bitmap_cost)

    def batches(self, numbers: BitMap, cost: int) -> Iterator[list[Document] | None]:
        """Yield documents for work that costs this many comparisons each, and None between steps."""
        cost, remaining = max(cost, 1), iter(numbers)
        while documents := self.snapshot.documents(islice(remaining, _batch_size(cost))):
            for batch in _split_by_weight(cost, [documents]) if self.snapshot.has_weight else (documents,):
                yield batch
                weight = sum(each.weight for each in batch) if self.snapshot.has_weight else 0
                yield from self.spend(cost * (len(batch) + weight))

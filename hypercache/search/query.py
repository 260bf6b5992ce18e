"""Parsed queries.

A condition can be evaluated in two ways. `Condition.select` tests documents by their values. `Condition.find` combines the bitmaps
of the index, and tests documents only if that is cheaper or if the index cannot decide, as for a phrase.
"""

import math
import re
from collections.abc import Callable
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

import msgspec
from pyroaring import BitMap

from hypercache.search.large_documents import term_batches
from hypercache.search.limits import STEP_KEYS_COUNT, STEP_TEXT_BYTES
from hypercache.search.postings import slices
from hypercache.search.text import BOUNDARY, distinct_words

if TYPE_CHECKING:
    from collections.abc import Collection, Generator, Iterable

    from hypercache.search.documents import Document
    from hypercache.search.index import Index
    from hypercache.search.matching import Matcher
    from hypercache.search.postings import TermIndex

SCAN_SPEEDUP: Final = 8
"""Scanning all vectors costs about as much as measuring this fraction of them one by one."""
EARTH_RADIUS_METERS: Final = 6_372_797.560856
"""The value that Redis uses."""

_LAST_CHARACTER: Final = "\U0010ffff"
# The vector elements, and the characters of a term, that cost about as much as one comparison in Python.
_ELEMENTS_PER_COMPARISON: Final = 32
_CHARACTERS_PER_COMPARISON: Final = 32
# The words of a small document, for estimates.
_TYPICAL_WORDS_COUNT: Final = 64
# A regular expression for a phrase is worth compiling for this many documents, if its words have at most this many characters.
_PREFILTER_MIN_COUNT: Final = 32
_PREFILTER_MAX_LENGTH: Final = 512


class Condition(msgspec.Struct, frozen=True):
    """The base class of conditions. By itself, it matches every document."""

    def select(self, documents: list[Document]) -> list[Document]:
        """Return the documents that match."""
        return documents

    def test_in_steps(self, document: Document) -> Generator[None, None, bool]:
        """Return whether a large document matches. One step reads at most one field."""
        yield
        return bool(self.select([document]))

    def find(self, matcher: Matcher, within: BitMap) -> Generator[None, None, BitMap]:
        """Return the matches among the documents ``within``. It may be wrong about those that change during it."""
        yield from ()
        return within

    def estimate(self, index: Index) -> int:
        """Estimate the number of matches."""
        return len(index.documents)

    def cost(self) -> int:
        """Estimate the comparisons that `select` makes for each document."""
        return 1


EVERYTHING: Final = Condition()


class Intersection(Condition, frozen=True):
    """``a b``."""

    operands: tuple[Condition, ...]

    def select(self, documents: list[Document]) -> list[Document]:
        for operand in self.operands:
            documents = documents and operand.select(documents)
        return documents

    def test_in_steps(self, document: Document) -> Generator[None, None, bool]:
        for operand in self.operands:
            if not (yield from operand.test_in_steps(document)):
                return False
        return True

    def find(self, matcher: Matcher, within: BitMap) -> Generator[None, None, BitMap]:
        operands = sorted(self.operands, key=lambda operand: operand.estimate(matcher.index))
        yield from matcher.spend(self.cost())
        for operand in operands:
            within = within and (yield from operand.find(matcher, within))
        return within

    def estimate(self, index: Index) -> int:
        return min(operand.estimate(index) for operand in self.operands)

    def cost(self) -> int:
        return sum(operand.cost() for operand in self.operands)


class Union(Condition, frozen=True):
    """``a | b``. Without operands, it matches nothing."""

    operands: tuple[Condition, ...]

    def select(self, documents: list[Document]) -> list[Document]:
        return list({each.key: each for operand in self.operands for each in operand.select(documents)}.values())

    def test_in_steps(self, document: Document) -> Generator[None, None, bool]:
        for operand in self.operands:
            if (yield from operand.test_in_steps(document)):
                return True
        return False

    def find(self, matcher: Matcher, within: BitMap) -> Generator[None, None, BitMap]:
        found = BitMap()
        for operand in self.operands:
            found |= yield from operand.find(matcher, within)
            yield from matcher.spend(matcher.bitmap_cost)
        return found

    def estimate(self, index: Index) -> int:
        return sum(operand.estimate(index) for operand in self.operands)

    def cost(self) -> int:
        return 1 + sum(operand.cost() for operand in self.operands)


class Term(Union, frozen=True):
    """A word or pattern in each text field that is searched. It is the unit of ranking.

    The terms that stemming makes of one word of the query have the same ``ordinal``.
    """

    operands: tuple[FieldCondition, ...]
    ordinal: int = 0


class Negation(Condition, frozen=True):
    """``-a``."""

    operand: Condition

    def select(self, documents: list[Document]) -> list[Document]:
        excluded = {each.key for each in self.operand.select(documents)}
        return [each for each in documents if each.key not in excluded]

    def test_in_steps(self, document: Document) -> Generator[None, None, bool]:
        return not (yield from self.operand.test_in_steps(document))

    def find(self, matcher: Matcher, within: BitMap) -> Generator[None, None, BitMap]:
        return within - (yield from self.operand.find(matcher, within))

    def cost(self) -> int:
        return 1 + self.operand.cost()


class Optional(Condition, frozen=True):
    """``~a``. Every document matches, and those that satisfy the operand get its score."""

    operand: Condition


class Weighted(Condition, frozen=True):
    """``a => {$weight: 2}``."""

    operand: Condition
    weight: float

    def select(self, documents: list[Document]) -> list[Document]:
        return self.operand.select(documents)

    def test_in_steps(self, document: Document) -> Generator[None, None, bool]:
        return self.operand.test_in_steps(document)

    def find(self, matcher: Matcher, within: BitMap) -> Generator[None, None, BitMap]:
        return self.operand.find(matcher, within)

    def estimate(self, index: Index) -> int:
        return self.operand.estimate(index)

    def cost(self) -> int:
        return self.operand.cost()


class Missing(Condition, frozen=True):
    """``ismissing(@field)``."""

    position: int

    def select(self, documents: list[Document]) -> list[Document]:
        return [each for each in documents if each.values[self.position] is None]

    def find(self, matcher: Matcher, within: BitMap) -> Generator[None, None, BitMap]:
        return matcher.test(self, within)


class FieldCondition(Condition, frozen=True):
    """The base class of conditions that one term of a field satisfies: a word, tag, number or point."""

    position: int

    def accepts(self, term: Any) -> bool:
        """Return whether a term satisfies the condition."""
        raise NotImplementedError

    def accepted(self, terms: Iterable[Any]) -> list[Any]:
        """Return the terms that satisfy the condition."""
        return list(filter(self.accepts, terms))

    def term_cost(self) -> int:
        """Estimate the comparisons that `accepts` makes for a short term."""
        return 1

    def term_range(self) -> tuple[Any, Any]:
        """Return the lowest and the highest term that may be accepted; None for both if any may."""
        return None, None

    def known_terms(self, index: TermIndex) -> Collection[Any] | None:
        """Return the accepted terms, or None if the terms in `term_range` must be tested."""
        return None

    def few_terms(self, index: TermIndex, count: int) -> list[Any] | None:
        """Return the accepted terms if they are at most ``count``, and quick to find."""
        terms = self.known_terms(index)
        if terms is None and index.count_terms(*self.term_range()) <= count:
            terms = self.accepted(next(index.term_pages(*self.term_range()), ()))
        return None if terms is None or len(terms) > count else list(terms)

    def select(self, documents: list[Document]) -> list[Document]:
        values = ((each, each.values[self.position] or ()) for each in documents)
        return [each for each, value in values if any(map(self.accepts, distinct_words(value) if type(value) is str else value))]

    def test_in_steps(self, document: Document) -> Generator[None, None, bool]:
        for terms in term_batches(document.values[self.position]):
            yield
            if self.accepted(terms):
                return True
        return False

    def find(self, matcher: Matcher, within: BitMap) -> Generator[None, None, BitMap]:
        index, found = matcher.index.terms[self.position], BitMap()
        known = self.known_terms(index)
        if len(within) * self.cost() < (index.count_terms(*self.term_range()) if known is None else len(known)) * self.term_cost():
            return (yield from matcher.test(self, within))
        if known is not None:
            for page in slices(tuple(known), STEP_KEYS_COUNT):
                yield from matcher.add_postings(found, index, page)
                yield from matcher.spend(len(page))
        else:
            for page in index.term_pages(*self.term_range()):
                size = sum(map(len, page)) // _CHARACTERS_PER_COMPARISON if type(page[0]) is str else 0
                for part in slices(page, 1) if size > 4 * len(page) else (page,):
                    yield from matcher.add_postings(found, index, self.accepted(part))
                    yield from matcher.spend((len(page) + size) * len(part) // len(page) * self.term_cost())
        found &= within
        return found

    def estimate(self, index: Index) -> int:
        terms, (low, high) = index.terms[self.position], self.term_range()
        if (known := self.known_terms(terms)) is not None:
            return sum(map(terms.count, known))
        return len(index.documents) if low is None else terms.estimate_range(low, high)

    def cost(self) -> int:
        return self.term_cost()


class NumberRange(FieldCondition, frozen=True):
    """``@field:[low high]``, with inclusive limits."""

    low: float
    high: float

    def accepts(self, term: float) -> bool:
        return self.low <= term <= self.high

    def accepted(self, terms: Iterable[float]) -> list[float]:
        low, high = self.low, self.high
        return [each for each in terms if low <= each <= high]

    def term_range(self) -> tuple[float, float]:
        return self.low, self.high

    def select(self, documents: list[Document]) -> list[Document]:
        position, low, high = self.position, self.low, self.high
        matches = []
        for each in documents:
            for value in each.values[position] or ():
                if low <= value <= high:
                    matches.append(each)
                    break
        return matches


class Circle(FieldCondition, frozen=True):
    """``@field:[longitude latitude radius unit]``. A point is its latitude and its longitude, so the index sorts by latitude."""

    center: tuple[float, float]
    meters: float

    def accepts(self, term: tuple[float, float]) -> bool:
        return meters_between(self.center, term) <= self.meters

    def term_cost(self) -> int:
        return 8

    def term_range(self) -> tuple[Any, Any]:
        degrees = math.degrees(self.meters / EARTH_RADIUS_METERS) * 1.001 + 1e-9  # with room for rounding errors
        return (self.center[0] - degrees, -math.inf), (self.center[0] + degrees, math.inf)


def meters_between(first: tuple[float, float], second: tuple[float, float]) -> float:
    """Return the distance between two points, each a latitude and a longitude, by the haversine formula."""
    north, east = math.sin(math.radians(second[0] - first[0]) / 2), math.sin(math.radians(second[1] - first[1]) / 2)
    haversine = north * north + math.cos(math.radians(first[0])) * math.cos(math.radians(second[0])) * east * east
    return 2 * EARTH_RADIUS_METERS * math.asin(min(math.sqrt(haversine), 1))


class Tags(FieldCondition, frozen=True):
    """``@field:{a|b}``."""

    tags: frozenset[str]

    def accepts(self, term: str) -> bool:
        return term in self.tags

    def known_terms(self, index: TermIndex) -> Collection[str]:
        return self.tags

    def select(self, documents: list[Document]) -> list[Document]:
        position, lacks_all = self.position, self.tags.isdisjoint
        return [each for each in documents if not lacks_all(each.values[position] or ())]


def _prefix_range(prefix: str) -> tuple[str | None, str | None]:
    start = prefix.rstrip(_LAST_CHARACTER)
    return (prefix, start[:-1] + chr(ord(start[-1]) + 1)) if start else (None, None)


class Pattern(FieldCondition, frozen=True):
    """The base class for ``prefix*``, ``*suffix`` and ``*infix*``. The flags say where the asterisks are."""

    text: str
    open_start: bool
    open_end: bool

    def accepts(self, term: str) -> bool:
        if self.open_start and self.open_end:
            return self.text in term
        return term.endswith(self.text) if self.open_start else term.startswith(self.text)

    def term_range(self) -> tuple[str | None, str | None]:
        return _prefix_range("" if self.open_start else self.text)


class TagPattern(Pattern, frozen=True):
    """``@field:{pre*}``."""


class WordPattern(Pattern, frozen=True):
    """``@field:pre*``."""

    def select(self, documents: list[Document]) -> list[Document]:
        part = ("" if self.open_start else BOUNDARY) + self.text + ("" if self.open_end else BOUNDARY)
        return [each for each in documents if part in (each.values[self.position] or "")]

    def test_in_steps(self, document: Document) -> Generator[None, None, bool]:
        return Condition.test_in_steps(self, document)


class Similar(FieldCondition, frozen=True):
    """``w'p?p*'`` or ``%word%``: the words or tags that pass a test. They all start with ``prefix``."""

    test: Callable[[str], object]
    test_cost: int
    prefix: str = ""

    def accepts(self, term: str) -> bool:
        return bool(self.test(term))

    def accepted(self, terms: Iterable[str]) -> list[str]:
        return list(filter(self.test, terms))

    def term_cost(self) -> int:
        return self.test_cost

    def term_range(self) -> tuple[str | None, str | None]:
        return _prefix_range(self.prefix)

    def cost(self) -> int:
        return _TYPICAL_WORDS_COUNT * self.test_cost


class Inflection(FieldCondition, frozen=True):
    """The words that have a stem and differ from it. ``stem_of`` is the function that the field's index uses."""

    stem: str
    stem_of: Callable[[str], str]

    def accepts(self, term: str) -> bool:
        return term != self.stem and self.stem_of(term) == self.stem

    def term_cost(self) -> int:
        return 8

    def known_terms(self, index: TermIndex) -> Collection[str]:
        return index.inflections(self.stem)

    def cost(self) -> int:
        return _TYPICAL_WORDS_COUNT * self.term_cost()


class Phrase(FieldCondition, frozen=True):
    """``@field:"a b"``, a single word, or the empty word for an empty value. Only a single word is one term."""

    words: tuple[str, ...]

    def accepts(self, term: str) -> bool:
        return (term,) == self.words

    def known_terms(self, index: TermIndex) -> Collection[str]:
        return (min(self.words, key=index.count),)

    def select(self, documents: list[Document]) -> list[Document]:
        position, part = self.position, BOUNDARY.join(("", *self.words, ""))
        return [each for each in documents if part in (each.values[position] or "")]

    def test_in_steps(self, document: Document) -> Generator[None, None, bool]:
        return Condition.test_in_steps(self, document)

    def find(self, matcher: Matcher, within: BitMap) -> Generator[None, None, BitMap]:
        for word in filter(None, self.words):
            singles, bitmaps = matcher.index.terms[self.position].postings((word,))
            within = within & (bitmaps[0] if bitmaps else BitMap(singles))
            yield from matcher.spend(matcher.bitmap_cost)
        return within if len(self.words) == 1 and self.words[0] else (yield from matcher.test(self, within))

    def estimate(self, index: Index) -> int:
        return super().estimate(index) if self.words[0] else len(index.documents)


@lru_cache(16)
def _start_finder(words: tuple[str, ...], skipped: frozenset[str]) -> Callable[[str], object] | None:
    """Return a fast test whether the first word is followed by the second or a skipped one. None if it is slow to compile."""
    if sum(map(len, (*words, *skipped))) > _PREFILTER_MAX_LENGTH:
        return None
    successors = "|".join(map(re.escape, (words[1], *skipped)))
    return re.compile(BOUNDARY.join(("", re.escape(words[0]), f"(?:{successors})", ""))).search


class SpacedPhrase(Phrase, frozen=True):
    """A phrase of several words, between which a document may have any of the words ``skipped``."""

    skipped: frozenset[str]

    def select(self, documents: list[Document]) -> list[Document]:
        position, part = self.position, BOUNDARY.join(("", *self.words, ""))
        if len(documents) >= _PREFILTER_MIN_COUNT and (has_start := _start_finder(self.words[:2], self.skipped)):
            documents = [each for each in documents if has_start(each.values[position] or "")]
        texts = ((each, each.values[position] or "") for each in documents)
        return [each for each, text in texts if part in text or part in self._without_skipped(text)]

    def test_in_steps(self, document: Document) -> Generator[None, None, bool]:
        text, part = document.values[self.position] or "", BOUNDARY.join(("", *self.words, ""))
        start, window = 1, BOUNDARY  # the window ends with the boundary before ``start``
        while start < len(text):
            yield
            end = text.find(BOUNDARY, start + STEP_TEXT_BYTES) + 1 or len(text)
            window = window[-len(part) :] + self._without_skipped(text[start:end])
            if part in window:
                return True
            start = end
        return False

    def cost(self) -> int:
        return _TYPICAL_WORDS_COUNT // 4

    def _without_skipped(self, text: str) -> str:
        return BOUNDARY.join([word for word in text.split(BOUNDARY) if word not in self.skipped or not word])


class Distance(msgspec.Struct, frozen=True):
    """The distance between a vector field and the vector of a query."""

    position: int
    dimensions: int
    target: Any  # a `hypercache.search.vectors.Target`; this module must work without numpy

    def measure(self, documents: list[Document]) -> list[tuple[float, Document]]:
        """Return the documents that have a vector, each with its distance."""
        documents = [each for each in documents if each.values[self.position]]
        return list(zip(self.target.distances([each.values[self.position] for each in documents]), documents, strict=True))

    def cost(self) -> int:
        """See `Condition.cost`."""
        return 8 + self.dimensions // _ELEMENTS_PER_COMPARISON


class VectorRange(Condition, frozen=True):
    """``@field:[VECTOR_RANGE radius $vector]``."""

    distance: Distance
    radius: float

    def select(self, documents: list[Document]) -> list[Document]:
        return [each for distance, each in self.distance.measure(documents) if distance <= self.radius]

    def find(self, matcher: Matcher, within: BitMap) -> Generator[None, None, BitMap]:
        vectors, near = matcher.index.vectors[self.distance.position], BitMap()
        if len(within) > STEP_KEYS_COUNT or len(within) * SCAN_SPEEDUP >= len(vectors):
            among = within if len(within) * SCAN_SPEEDUP < len(vectors) else None
            candidates = vectors.keys_near(self.distance.target, lambda: self.radius, among)
            for documents in matcher.snapshot.read(candidates, STEP_KEYS_COUNT):
                near.update([each.number for each in documents])
                yield
            within = within & near
        return (yield from matcher.test(self, within))

    def estimate(self, index: Index) -> int:
        return len(index.vectors[self.distance.position]) // SCAN_SPEEDUP

    def cost(self) -> int:
        return self.distance.cost()


class Nearest(msgspec.Struct, frozen=True):
    """``=>[KNN count @field $vector]``."""

    distance: Distance
    count: int


class Query(msgspec.Struct, frozen=True):
    """A whole query."""

    condition: Condition
    nearest: Nearest | None
    distances: dict[bytes, Distance]  # by the name that RETURN and SORTBY use
    has_boost: bool = False  # whether it has ``~`` or ``$weight``

    def cost(self) -> int:
        """See `Condition.cost`."""
        return self.condition.cost() + sum(distance.cost() for distance in self.distances.values())

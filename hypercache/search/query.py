"""Parsed queries.

A condition has two roles. `Condition.select` decides whether documents match, from their values alone. `Condition.candidates` uses
the index to name the keys that are worth testing. An intersection reads only the candidates of its most selective operand.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.search.postings import slices
from hypercache.search.text import BOUNDARY

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

    from hypercache.search.documents import Document
    from hypercache.search.index import Index

SCAN_SPEEDUP: Final = 8
"""Scanning all vectors costs about as much as measuring this fraction of them one by one."""

_LAST_CHARACTER: Final = "\U0010ffff"
# The vector elements that cost about as much as one comparison in Python.
_ELEMENTS_PER_COMPARISON: Final = 32
# The tags or numbers of a large document that one step tests.
_STEP_VALUES_COUNT: Final = 8192


class Condition(msgspec.Struct, frozen=True):
    """The base class of conditions. By itself, it matches every document."""

    def select(self, documents: list[Document]) -> list[Document]:
        """Return the documents that match."""
        return documents

    def test_in_steps(self, document: Document) -> Generator[None, None, bool]:
        """Return whether a large document matches. One step reads at most one field."""
        yield
        return bool(self.select([document]))

    def candidates(self, index: Index) -> Iterator[list[bytes]]:
        """Yield batches that include the keys of all matches. The index may change between batches."""
        return index.key_pages()

    def estimate(self, index: Index) -> int:
        """Estimate the number of candidates."""
        return len(index.documents)

    def cost(self) -> int:
        """Estimate the comparisons that `select` makes for each document."""
        return 1


EVERYTHING: Final = Condition()


def _test_values(condition: Condition, position: int, document: Document) -> Generator[None, None, bool]:
    """Implement `Condition.test_in_steps` for a condition that one tag or number satisfies."""
    for part in slices(document.values[position] or (), _STEP_VALUES_COUNT):
        yield
        if condition.select([msgspec.structs.replace(document, values=(None,) * position + (part,))]):
            return True
    return False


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

    def candidates(self, index: Index) -> Iterator[list[bytes]]:
        return min(self.operands, key=lambda operand: operand.estimate(index)).candidates(index)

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

    def candidates(self, index: Index) -> Iterator[list[bytes]]:
        for operand in self.operands:
            yield from operand.candidates(index)

    def estimate(self, index: Index) -> int:
        return sum(operand.estimate(index) for operand in self.operands)

    def cost(self) -> int:
        return 1 + sum(operand.cost() for operand in self.operands)


class Negation(Condition, frozen=True):
    """``-a``."""

    operand: Condition

    def select(self, documents: list[Document]) -> list[Document]:
        excluded = {each.key for each in self.operand.select(documents)}
        return [each for each in documents if each.key not in excluded]

    def test_in_steps(self, document: Document) -> Generator[None, None, bool]:
        return not (yield from self.operand.test_in_steps(document))

    def cost(self) -> int:
        return 1 + self.operand.cost()


class Missing(Condition, frozen=True):
    """``ismissing(@field)``."""

    position: int

    def select(self, documents: list[Document]) -> list[Document]:
        return [each for each in documents if each.values[self.position] is None]


class NumberRange(Condition, frozen=True):
    """``@field:[low high]``, with inclusive limits."""

    position: int
    low: float
    high: float

    def select(self, documents: list[Document]) -> list[Document]:
        position, low, high = self.position, self.low, self.high
        matches = []
        for each in documents:
            for value in each.values[position] or ():
                if low <= value <= high:
                    matches.append(each)
                    break
        return matches

    def test_in_steps(self, document: Document) -> Generator[None, None, bool]:
        return _test_values(self, self.position, document)

    def candidates(self, index: Index) -> Iterator[list[bytes]]:
        return index.postings[self.position].keys_in_range(self.low, self.high)

    def estimate(self, index: Index) -> int:
        return index.postings[self.position].estimate_range(self.low, self.high)


class Tags(Condition, frozen=True):
    """``@field:{a|b}``."""

    position: int
    tags: frozenset[str]

    def select(self, documents: list[Document]) -> list[Document]:
        position, lacks_all = self.position, self.tags.isdisjoint
        return [each for each in documents if not lacks_all(each.values[position] or ())]

    def test_in_steps(self, document: Document) -> Generator[None, None, bool]:
        return _test_values(self, self.position, document)

    def candidates(self, index: Index) -> Iterator[list[bytes]]:
        return index.postings[self.position].keys_of(self.tags)

    def estimate(self, index: Index) -> int:
        return sum(map(index.postings[self.position].count, self.tags))


class Pattern(Condition, frozen=True):
    """The base class for ``prefix*``, ``*suffix`` and ``*infix*``. The flags say where the asterisks are."""

    position: int
    text: str
    open_start: bool
    open_end: bool

    def accepts(self, term: str) -> bool:
        """Return whether a tag or word matches."""
        if self.open_start and self.open_end:
            return self.text in term
        return term.endswith(self.text) if self.open_start else term.startswith(self.text)

    def candidates(self, index: Index) -> Iterator[list[bytes]]:
        return index.postings[self.position].keys_in_range(*self._term_range(), self.accepts)

    def estimate(self, index: Index) -> int:
        low, high = self._term_range()
        return len(index.documents) if high is None else index.postings[self.position].estimate_range(low, high)

    def _term_range(self) -> tuple[str | None, str | None]:
        stem = self.text.rstrip(_LAST_CHARACTER)
        return (None, None) if self.open_start or not stem else (self.text, stem[:-1] + chr(ord(stem[-1]) + 1))


class TagPattern(Pattern, frozen=True):
    """``@field:{pre*}``."""

    def select(self, documents: list[Document]) -> list[Document]:
        return [each for each in documents if any(map(self.accepts, each.values[self.position] or ()))]

    def test_in_steps(self, document: Document) -> Generator[None, None, bool]:
        return _test_values(self, self.position, document)


class WordPattern(Pattern, frozen=True):
    """``@field:pre*``."""

    def select(self, documents: list[Document]) -> list[Document]:
        part = ("" if self.open_start else BOUNDARY) + self.text + ("" if self.open_end else BOUNDARY)
        return [each for each in documents if part in (each.values[self.position] or "")]


class Phrase(Condition, frozen=True):
    """``@field:"a b"``, a single word, or the empty word for an empty value."""

    position: int
    words: tuple[str, ...]

    def select(self, documents: list[Document]) -> list[Document]:
        position, part = self.position, BOUNDARY.join(("", *self.words, ""))
        return [each for each in documents if part in (each.values[position] or "")]

    def candidates(self, index: Index) -> Iterator[list[bytes]]:
        postings = index.postings[self.position]
        return postings.keys_of([min(self.words, key=postings.count)]) if self.words[0] else index.key_pages()

    def estimate(self, index: Index) -> int:
        return min(map(index.postings[self.position].count, self.words)) if self.words[0] else len(index.documents)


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

    def candidates(self, index: Index) -> Iterator[list[bytes]]:
        return index.vectors[self.distance.position].keys_near(self.distance.target, lambda: self.radius)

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

    def cost(self) -> int:
        """See `Condition.cost`."""
        return self.condition.cost() + sum(distance.cost() for distance in self.distances.values())

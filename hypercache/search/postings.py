"""The inverted index of one field, and iteration that tolerates changes between its steps."""

import sys
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from pyroaring import BitMap
from sortedcontainers import SortedList

from hypercache.search._split_dict import PARTS_COUNT, SplitDict
from hypercache.search.limits import STEP_KEYS_COUNT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

_TUPLE_MAX_COUNT: Final = 16
# Approximate sizes: a term's slots in the dict and the sorted list, each form of its documents, and a number in those.
_TERM_BYTES: Final = 56
_FORM_BYTES: Final[dict[type, int]] = {int: 0, tuple: 72, BitMap: 440}
_ENTRY_BYTES: Final = 3
# A stem, its slot in the dict and its tuple, for one word.
_INFLECTION_BYTES: Final = 120
_STRING_BYTES: Final = sys.getsizeof("")
_NUMBER_BYTES: Final = sys.getsizeof(0.0)
_POINT_BYTES: Final = sys.getsizeof((0.0, 0.0)) + 2 * _NUMBER_BYTES


def pages(items: SortedList[Any], low: Any = None, high: Any = None) -> Iterator[list[Any]]:
    """Yield the items from ``low`` to ``high``, both inclusive, in pages. ``items`` may change between two pages."""
    page = list(islice(items.irange(low, high), STEP_KEYS_COUNT))
    while page:
        yield page
        page = list(islice(items.irange(page[-1], high, inclusive=(False, True)), STEP_KEYS_COUNT))


def slices(items: Any, size: int) -> Iterator[Any]:
    """Yield a sequence in parts of ``size`` items."""
    return (items[start : start + size] for start in range(0, len(items), size))


def clear_in_steps(items: dict[Any, Any]) -> Iterator[None]:
    """Empty a dict, with a yield after each part."""
    while items:
        for _ in range(min(len(items), STEP_KEYS_COUNT)):
            items.popitem()
        yield


class TermIndex:
    """Maps each term of a field (a tag, word, number or point) to the numbers of the documents that have it.

    A term of only one document, such as an id, maps to the number itself, and one of a few to a tuple. Other terms map to a
    compressed bitmap.

    Args:
        stem: for a text field that is stemmed, the function that returns the stem of a word.
    """

    def __init__(self, stem: Callable[[str], str] | None = None) -> None:
        self._numbers: SplitDict[Any, int | tuple[int, ...] | BitMap] = SplitDict()
        self._terms: SortedList[Any] = SortedList()
        self._stem = stem
        self._inflections: dict[str, tuple[str, ...]] = {}  # for each stem, the words that have it and differ from it
        self._entries = 0
        self._term_bytes = 0

    @property
    def used_bytes(self) -> int:
        """The approximate size."""
        return self._term_bytes + self._entries * _ENTRY_BYTES

    def add(self, number: int, terms: Iterable[Any]) -> None:
        """Add terms that the document does not have yet."""
        parts, count = self._numbers.parts, 0
        for term in terms:
            numbers = parts[hash(term) % PARTS_COUNT].get(term)
            if type(numbers) is BitMap:
                numbers.add(number)
            elif numbers is None:
                self._add_term(term, number)
            else:
                self._replace(term, numbers, (numbers, number) if isinstance(numbers, int) else (*numbers, number))
            count += 1
        self._entries += count

    def remove(self, number: int, terms: Iterable[Any]) -> None:
        """Remove terms that the document has."""
        for term in terms:
            numbers = self._numbers[term]
            if isinstance(numbers, int):
                self._remove_term(term)
            elif isinstance(numbers, BitMap) and len(numbers) > _TUPLE_MAX_COUNT + 1:
                numbers.remove(number)
            else:
                self._replace(term, numbers, tuple([each for each in numbers if each != number]))
            self._entries -= 1

    def count(self, term: Any) -> int:
        """Return the number of documents with a term."""
        numbers = self._numbers.get(term, ())
        return 1 if isinstance(numbers, int) else len(numbers)

    def count_terms(self, low: Any, high: Any) -> int:
        """Return the number of terms from ``low`` to ``high``. None for both means all."""
        return len(self._terms) if low is None else max(self._terms.bisect_right(high) - self._terms.bisect_left(low), 0)

    def estimate_range(self, low: Any, high: Any) -> int:
        """Estimate the number of documents with a term from ``low`` to ``high``."""
        terms = self.count_terms(low, high)
        return terms and terms * self._entries // len(self._terms)

    def term_pages(self, low: Any, high: Any) -> Iterator[list[Any]]:
        """Yield the terms from ``low`` to ``high`` in pages. None means no limit. The index may change between pages."""
        return pages(self._terms, low, high)

    def inflections(self, stem: str) -> tuple[str, ...]:
        """Return the words that have a stem and differ from it."""
        return self._inflections.get(stem, ())

    def postings(self, terms: Iterable[Any]) -> tuple[list[int], list[BitMap]]:
        """Return the documents with any of ``terms``: single numbers, and bitmaps. The caller must not change those."""
        singles, bitmaps, parts = [], [], self._numbers.parts
        for term in terms:
            numbers = parts[hash(term) % PARTS_COUNT].get(term)
            if isinstance(numbers, int):
                singles.append(numbers)
            elif isinstance(numbers, tuple):
                singles += numbers
            elif numbers is not None:
                bitmaps.append(numbers)
        return singles, bitmaps

    def dispose(self) -> Iterator[None]:
        """Free the memory in steps."""
        while self._terms:
            for term in self._terms[-STEP_KEYS_COUNT:]:
                del self._numbers[term]
            del self._terms[-STEP_KEYS_COUNT:]
            yield
        yield from clear_in_steps(self._inflections)

    def _replace(self, term: Any, old: object, numbers: tuple[int, ...]) -> None:
        """Store the documents of a term in the smallest form."""
        new = numbers[0] if len(numbers) == 1 else numbers if len(numbers) <= _TUPLE_MAX_COUNT else BitMap(numbers, optimize=False)
        self._numbers[term] = new
        self._term_bytes += _FORM_BYTES[type(new)] - _FORM_BYTES[type(old)]

    def _add_term(self, term: Any, number: int) -> None:
        self._numbers[term] = number
        self._terms.add(term)
        self._term_bytes += _size(term)
        if self._stem is not None and (stem := self._stem(term)) != term:
            self._inflections[stem] = (*self.inflections(stem), term)
            self._term_bytes += _INFLECTION_BYTES

    def _remove_term(self, term: Any) -> None:
        del self._numbers[term]
        self._terms.remove(term)
        self._term_bytes -= _size(term)
        if self._stem is not None and (stem := self._stem(term)) != term:
            if others := tuple(each for each in self._inflections.pop(stem) if each != term):
                self._inflections[stem] = others
            self._term_bytes -= _INFLECTION_BYTES


def _size(term: Any) -> int:
    if type(term) is str:
        return _TERM_BYTES + _STRING_BYTES + len(term)
    return _TERM_BYTES + (_POINT_BYTES if type(term) is tuple else _NUMBER_BYTES)

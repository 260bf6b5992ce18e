"""The inverted index of one field, and iteration that tolerates changes between its steps."""

from __future__ import annotations

import sys
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from sortedcontainers import SortedList

from hypercache.search.limits import STEP_KEYS_COUNT, STEP_READ_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

# Approximate sizes: a term's slots in the dict and the sorted list, a dict of keys, and a key's slot in that.
_TERM_BYTES: Final = 48
_SHARED_TERM_BYTES: Final = 184
_ENTRY_BYTES: Final = 36
_STRING_BYTES: Final = sys.getsizeof("")
_NUMBER_BYTES: Final = sys.getsizeof(0.0)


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


class Postings:
    """Maps each term of a field (a tag, word or number) to the keys that have it.

    A term of only one key, such as an id, maps to the key itself. Other terms map to a dict, because the garbage collector skips
    dicts of bytes but not sets.
    """

    def __init__(self) -> None:
        self._keys: dict[Any, bytes | dict[bytes, None]] = {}
        self._terms: SortedList[Any] = SortedList()
        self._entries = 0
        self.used_bytes = 0

    def add(self, key: bytes, terms: Iterable[Any]) -> None:
        """Add terms that ``key`` does not have yet."""
        for term in terms:
            keys = self._keys.get(term)
            if keys is None:
                self._keys[term] = key
                self._terms.add(term)
                self.used_bytes += _TERM_BYTES + _size(term)
            elif isinstance(keys, bytes):
                self._keys[term] = {keys: None, key: None}
                self.used_bytes += _SHARED_TERM_BYTES
            else:
                keys[key] = None
                self.used_bytes += _ENTRY_BYTES
            self._entries += 1

    def remove(self, key: bytes, terms: Iterable[Any]) -> None:
        """Remove terms that ``key`` has."""
        for term in terms:
            keys = self._keys[term]
            if isinstance(keys, bytes):
                del self._keys[term]
                self._terms.remove(term)
                self.used_bytes -= _TERM_BYTES + _size(term)
            else:
                del keys[key]
                if len(keys) == 1:
                    (self._keys[term],) = keys
                self.used_bytes -= _SHARED_TERM_BYTES if len(keys) == 1 else _ENTRY_BYTES
            self._entries -= 1

    def count(self, term: Any) -> int:
        """Return the number of keys with a term."""
        keys = self._keys.get(term, ())
        return 1 if isinstance(keys, bytes) else len(keys)

    def estimate_range(self, low: Any, high: Any) -> int:
        """Estimate the number of keys with a term from ``low`` to ``high``."""
        terms = max(self._terms.bisect_right(high) - self._terms.bisect_left(low), 0)
        return terms and terms * self._entries // len(self._keys)

    def keys_of(self, terms: Iterable[Any]) -> Iterator[list[bytes]]:
        """Yield the keys that have any of ``terms`` in at least one batch. A key may repeat."""
        batch: list[bytes] = []
        for term in terms:
            keys = self._keys.get(term, ())
            batch += (keys,) if isinstance(keys, bytes) else keys
            if len(batch) >= STEP_KEYS_COUNT:
                yield batch
                batch = []
        yield batch

    def keys_in_range(self, low: Any, high: Any, accepts: Callable[[Any], bool] | None = None) -> Iterator[list[bytes]]:
        """Like `keys_of`, for the accepted terms from ``low`` to ``high``. None means no limit."""
        for page in pages(self._terms, low, high):
            if accepts is None:
                yield from self.keys_of(page)
            else:
                for part in slices(page, 1) if sum(map(len, page)) > STEP_READ_BYTES else (page,):
                    yield from self.keys_of(filter(accepts, part))

    def dispose(self) -> Iterator[None]:
        """Free the memory in steps."""
        while self._terms:
            del self._terms[-STEP_KEYS_COUNT:]
            yield
        yield from clear_in_steps(self._keys)


def _size(term: str | float) -> int:
    return _STRING_BYTES + len(term) if type(term) is str else _NUMBER_BYTES

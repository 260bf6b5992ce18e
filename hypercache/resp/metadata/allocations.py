"""How much memory a command allocates, declared with ``@command(allocates=...)`` (docs/internals/memory.md#commands).

A declaration says which data a request selects, and what the command does with it::

    allocates=replies(whole(Hash))                 # HGETALL key
    allocates=stores(whole(Set, slice(2, None)))   # SUNIONSTORE destination key …

A command needs none if its memory is in proportion to its request, because a large request is admitted as it arrives.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from hypercache.limits import KIB
from hypercache.values import type_of
from hypercache.values.hashes import Hash
from hypercache.values.lists import List
from hypercache.values.sets import Set
from hypercache.values.sorted_sets import SortedSet
from hypercache.values.streams import Stream

ENCODED_COPIES_COUNT: Final = 4
"""A stored value is in memory this many more times on its way to the logs, at its primary or at a replica."""

SMALL_VALUE_BYTES: Final = 8 * KIB
"""The elements of a smaller value are not counted, because it may be packed."""

_ELEMENT_MIN_BYTES: Final = 16
_STRINGS_PER_ELEMENT: Final = ((Hash, 2), (SortedSet, 2), (Stream, 3), (List, 1), (Set, 1))


class Extent(NamedTuple):
    """An amount of data."""

    size: int = 0  # its memory in the store, in bytes
    strings: int = 0  # the number of its members, fields, values and scores


Selector = Callable[[Any, list[bytes]], Extent]
"""Takes the store and a request, and returns the data that the request selects. It may raise for an invalid request."""

Keys = int | slice | Callable[[Sequence[bytes]], Sequence[int]]
"""The argument indexes of some keys, or a function that finds them in a request."""


class Allocates(msgspec.Struct, frozen=True):
    """The memory that a command needs while it runs.

    Attributes:
        selects: returns the data that a request works on.
        copies: how many times that data is allocated at once.
        string_bytes: the memory for each of its strings in addition, such as that of a Python object.
        is_stored: whether the result stays in the store, so that the log and the replicas get it.
        from_arguments: the number of arguments from which on a request can select much.
        is_limited_in_core: whether the compiled command needs no estimate, because it stops at the limit or allocates little.
    """

    selects: Selector
    copies: int
    string_bytes: int = 0
    is_stored: bool = False
    from_arguments: int = 0
    is_limited_in_core: bool = False

    def estimate(self, store: Any, request: list[bytes]) -> int:
        """Return the bytes that a request needs at its peak."""
        if len(request) < self.from_arguments:
            return 0
        try:
            size, strings = self.selects(store, request)
        except Exception:  # noqa: BLE001 - the command itself reports an invalid request
            return 0
        copies = self.copies
        if self.is_stored and is_encoded(store):
            copies += ENCODED_COPIES_COUNT
        return copies * size + self.string_bytes * strings


def is_encoded(store: Any) -> bool:
    """Return whether the values that are written to a store are encoded for a log or for replicas."""
    return store.log is not None or store.dirty is not None


LITTLE: Final = Allocates(lambda store, request: Extent(), 0)
"""For a plug-in's command that allocates little, whatever its keys hold."""


def replies(selects: Selector) -> Allocates:
    """Declare a read that returns the data."""
    return Allocates(selects, 3, 200, is_limited_in_core=True)


def computes(selects: Selector, from_arguments: int = 0) -> Allocates:
    """Declare a command that sorts, combines or removes the data, and may return it."""
    return Allocates(selects, 4, 300, from_arguments=from_arguments)


def stores(selects: Selector) -> Allocates:
    """Declare a command that builds a new value from the data."""
    return Allocates(selects, 3, 300, is_stored=True)


def pads(span: Callable[[list[bytes]], tuple[int, int]]) -> Allocates:
    """Declare a write to a string, which grows as needed. ``span`` returns the start and the end of the bytes that it writes."""

    def select(store: Any, request: list[bytes]) -> Extent:
        start, end = span(request)
        return Extent(end - min(start, extent_of(store, request[1], bytes).size))

    return Allocates(select, 3, is_stored=True, is_limited_in_core=True)


# Selectors


def extent_of(store: Any, key: bytes, kind: type | tuple[type, ...] = object) -> Extent:
    """Return the extent of a key's value. A large one counts only if it is of a ``kind``: the command fails on any other."""
    size = store.memory_of(key) or 0
    if size < SMALL_VALUE_BYTES:
        return Extent(size, size // _ELEMENT_MIN_BYTES)
    value = store.stored(key)
    values = type_of(value).values
    if not issubclass(values, kind):
        return Extent()
    return Extent(size, next((len(value) * count for each, count in _STRINGS_PER_ELEMENT if issubclass(values, each)), 0))


def keys_in(request: list[bytes], keys: Keys) -> list[bytes]:
    """Return the keys of a request."""
    if isinstance(keys, int):
        return [request[keys]]
    return request[keys] if isinstance(keys, slice) else [request[index] for index in keys(request)]


def total(extents: Sequence[Extent]) -> Extent:
    """Return the sum of extents."""
    return Extent(*map(sum, zip(*extents, strict=True)))


def whole(kind: type | tuple[type, ...] = object, keys: Keys = 1) -> Selector:
    """Select the values of some keys."""
    return lambda store, request: total([extent_of(store, key, kind) for key in keys_in(request, keys)])


def smallest(kind: type | tuple[type, ...], keys: Keys) -> Selector:
    """Select the smallest of the values of some keys, as for an intersection."""
    return lambda store, request: min(extent_of(store, key, kind) for key in keys_in(request, keys))


def part_of(store: Any, key: bytes, kind: type, count_of: Callable[[Any], int]) -> Extent:
    """Return the extent of as many average elements, or bytes of a string, as ``count_of`` returns for a key's value."""
    extent = extent_of(store, key, kind)
    if extent.size < SMALL_VALUE_BYTES:
        return extent
    value = store.stored(key)
    count = min(max(0, count_of(value)), len(value))
    return Extent(*(each * count // max(1, len(value)) for each in extent))


def part(kind: type, count_of: Callable[[Any, list[bytes]], int], keys: Keys = 1) -> Selector:
    """Select elements of the values of some keys. ``count_of`` takes a value and the request, and returns how many."""

    def select(store: Any, request: list[bytes]) -> Extent:
        return total([part_of(store, key, kind, lambda value: count_of(value, request)) for key in keys_in(request, keys)])

    return select


# Counts for `part`


def count_argument(value: Any, request: list[bytes]) -> int:
    """Return the optional count that follows the key."""
    return abs(int(request[2])) if len(request) > 2 else 1


def count_option(default: int) -> Callable[[Any, list[bytes]], int]:
    """Count by the option COUNT, in which 0 means all."""

    def count_of(value: Any, request: list[bytes]) -> int:
        given = [request[i + 1] for i in range(2, len(request) - 1) if request[i].upper() == b"COUNT" and request[i + 1].isdigit()]
        return (int(given[-1]) or len(value)) if given else default

    return count_of


def index_range(value: Any, request: list[bytes]) -> int:
    """Count by the first and the last index that follow the key. A negative one is relative to the end."""
    first, last = (index + len(value) if index < 0 else index for index in map(int, request[2:4]))
    return min(last, len(value) - 1) - max(first, 0) + 1

"""The large collections that plug-ins get: overlays with all the operations of the stored classes.

An overlay implements only what the built-in commands use. A plug-in may use whatever a small value offers, which is a `dict`, a
`deque` or a sequence, or what the compiled class of a large one offers. Operations that need all elements anyway work on a copy.
"""

from collections import deque
from collections.abc import ItemsView, KeysView, MutableSequence, ValuesView
from functools import cached_property
from typing import TYPE_CHECKING, Any, ClassVar, Final

from hypercache.values import HASH, LIST, SET, SORTED_SET, STREAM, measured, type_of
from hypercache.values.expiring_hashes import ExpiringHash, persist
from hypercache.values.hashes import Hash
from hypercache.values.lists import List
from hypercache.values.overlays import HashOverlay, ListOverlay, Overlay, SetOverlay, SortedSetOverlay
from hypercache.values.registry import stand_in
from hypercache.values.sets import Set
from hypercache.values.sorted_sets import SortedSet
from hypercache.values.stream_overlay import StreamOverlay
from hypercache.values.streams import Stream

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from hypercache.values.encoding_limits import Packing


def _on_copy(name: str) -> Any:
    """Return a method that changes nothing, and runs on a copy of the value."""

    def method(value: _Lent, *arguments: Any, **named: Any) -> Any:
        return getattr(value.copied(), name)(*(each.copied() if isinstance(each, _Lent) else each for each in arguments), **named)

    return method


class _Lent(Overlay):
    """The base class of the overlays of all types."""

    _stands_for: ClassVar[type]

    def __init__(self, base: Any) -> None:
        super().__init__(base)  # type: ignore[call-arg]
        self.size = measured(base)  # without the plug-in's changes

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        """The class of a small value, for ``isinstance``."""
        return self._stands_for

    def __copy__(self) -> Any:
        return self.copied()

    def __deepcopy__(self, memo: object) -> Any:
        return self.copied()

    __reduce_ex__ = _on_copy("__reduce_ex__")
    __repr__ = _on_copy("__repr__")


class _View:
    """A view of a mapping that is also an iterator, as the compiled classes return."""

    _mapping: Any

    @cached_property
    def _iterator(self) -> Iterator[Any]:
        return iter(self)  # type: ignore[call-overload,no-any-return]

    def __next__(self) -> Any:
        return next(self._iterator)

    def __reversed__(self) -> Iterator[Any]:
        return reversed(list(self))  # type: ignore[call-overload]


class _Items(_View, ItemsView[bytes, Any]):
    pass


class _Values(_View, ValuesView[Any]):
    pass


class _Keys(_View, KeysView[bytes]):
    def __getitem__(self, index: Any) -> Any:
        return self._mapping.members[index]

    def scan(self, cursor: int, count: int) -> Any:
        return self._mapping.members.scan(cursor, count)


class _LentDict(_Lent):
    """The operations of a `dict` that a `MutableMapping` lacks."""

    def keys(self: Any) -> Any:
        return _Keys(self)

    def values(self: Any) -> Any:
        return _Values(self)

    def items(self: Any) -> Any:
        return _Items(self)

    def popitem(self: Any) -> tuple[bytes, Any]:
        if not self:
            raise KeyError("popitem(): dictionary is empty")
        key = self.members[-1]
        return key, self.pop(key)

    def clear(self: Any) -> None:
        for key in list(self):
            self.discard(key)

    def __ior__(self: Any, other: Any) -> Any:  # type: ignore[misc]
        self.update(other)
        return self

    copy = _on_copy("copy")
    fromkeys = _on_copy("fromkeys")
    __or__ = _on_copy("__or__")
    __ror__ = _on_copy("__ror__")


class _LentHash(_LentDict, HashOverlay):
    @property
    def _stands_for(self) -> type:  # type: ignore[override]
        return ExpiringHash if self.deadlines else Hash

    def persist(self: Any, field: bytes) -> bool:
        return persist(self, field)

    @property
    def soonest(self) -> int:
        return min(self.deadlines.values())

    def due(self, now_ms: int) -> list[bytes]:
        return sorted((field for field, deadline in self.deadlines.items() if deadline <= now_ms), key=self.deadlines.__getitem__)

    def expire(self, now_ms: int) -> list[bytes]:
        return [field for field in self.due(now_ms) if self.discard(field)]

    def soonest_after(self, now_ms: int) -> int | None:
        return min((deadline for deadline in self.deadlines.values() if deadline > now_ms), default=None)


class _LentSortedSet(_LentDict, SortedSetOverlay):
    _stands_for = SortedSet


class _LentSet(_Lent, SetOverlay):
    _stands_for = Set

    def __iter__(self) -> Iterator[bytes]:
        # After a removal, the overlay would iterate in another order than that of its indexes.
        return iter(self[:]) if self.removed else super().__iter__()

    def add(self, member: bytes) -> None:
        self.put(member)

    def remove(self, member: bytes) -> None:
        if not self.discard(member):
            raise KeyError(member)

    def is_intset(self, packing: Packing) -> bool:
        return len(self) <= packing.set_max_intset_entries and bool(self.copied().is_intset(packing))

    @property
    def has_canonical_encoding(self) -> bool:
        return bool(self.copied().has_canonical_encoding)


class _LentList(_Lent, ListOverlay, MutableSequence[bytes]):  # type: ignore[misc]
    _stands_for = List
    maxlen = None

    def __setitem__(self, index: Any, element: Any) -> None:
        self.set(index, element)

    def __delitem__(self, index: Any) -> None:
        self.pop_at(index)

    def pop_at(self, index: int) -> bytes:
        """Remove and return an element. Those between it and the nearer end are taken out and put back."""
        index = range(len(self))[index]
        left = index < len(self) // 2
        *kept, element = self.take(index + 1 if left else len(self) - index, left=left)
        self.push(reversed(kept), left=left)
        return element

    def pop(self, index: int = -1) -> bytes:
        return self.pop_at(index)

    def popleft(self) -> bytes:
        return self.pop_at(0)

    def insert(self, index: int, element: bytes) -> None:
        before = self.take(len(range(len(self))[:index]), left=True)
        self.push([element, *reversed(before)], left=True)

    def append(self, element: bytes) -> None:
        self.push([element], left=False)

    def appendleft(self, element: bytes) -> None:
        self.push([element], left=True)

    def extendleft(self, elements: Iterable[bytes]) -> None:
        self.push(list(elements), left=True)

    def rotate(self, count: int = 1) -> None:
        self.push(self.take(abs(count) % max(1, len(self)), left=count < 0), left=count >= 0)

    def clear(self) -> None:
        self.take(len(self), left=True)

    def __imul__(self, count: int) -> Any:  # type: ignore[misc]
        self.push(self.take(len(self), left=True) * count, left=False)
        return self

    def __eq__(self, other: object) -> bool:
        return isinstance(other, deque) and len(self) == len(other) and list(self) == list(other)

    __hash__ = None  # type: ignore[assignment]
    copy = _on_copy("copy")
    index = _on_copy("index")
    __add__ = _on_copy("__add__")
    __mul__ = __rmul__ = _on_copy("__mul__")
    __lt__, __le__, __gt__, __ge__ = map(_on_copy, ("__lt__", "__le__", "__gt__", "__ge__"))


class _LentStream(_Lent, StreamOverlay):
    _stands_for = Stream


_LENT: Final[Mapping[type, Callable[[Any], Overlay]]] = {
    Hash: _LentHash,
    ExpiringHash: _LentHash,
    List: _LentList,
    Set: _LentSet,
    SortedSet: _LentSortedSet,
    Stream: _LentStream,
}


def lent_overlay(value: Any) -> Overlay | None:
    """Return a plug-in's overlay of a stored value, or None if its type has none."""
    overlay = _LENT.get(type_of(value).values)
    return None if overlay is None else overlay(value)


stand_in(_LentHash, HASH)
stand_in(_LentList, LIST)
stand_in(_LentSet, SET)
stand_in(_LentSortedSet, SORTED_SET)
stand_in(_LentStream, STREAM)

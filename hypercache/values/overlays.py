"""Editable views of large values. An overlay records changes and leaves its base as it is, so creating one copies nothing.

Each overlay has the interface of its type and is registered as a stand-in for it. The base must not change while it is in use.
Elements may come in another order than they would after the same changes to the base, where the type defines no order.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping, Sequence
from heapq import merge
from itertools import chain, islice
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final, TypeVar

from sortedcontainers import SortedList

from hypercache.values.expiring_hashes import ExpiringHash, FieldDeadlines
from hypercache.values.hashes import HASH, Hash
from hypercache.values.lists import LIST, List
from hypercache.values.members import Members
from hypercache.values.registry import stand_in, type_of
from hypercache.values.sets import SET
from hypercache.values.sorted_sets import SORTED_SET, SortedSet
from hypercache.values.strings import STRING

if TYPE_CHECKING:
    from hypercache.values.encoding_limits import Packing

_STEP_COUNT: Final = 64
"""Elements that an iteration reads from the base at a time."""

_PAGE_BYTES: Final = 1024
_Key = TypeVar("_Key")
_Value = TypeVar("_Value")
_Pair = tuple[float, bytes]

Edit = tuple[bytes, ...]
"""A command without its key (`hypercache.values.edits`)."""


class Overlay:
    """Base class of the overlays."""

    size = 0  # the base has the memory, and must not be freed through its overlay

    def copied(self) -> Any:
        """Return an independent value with the same content."""
        raise NotImplementedError

    def encoded(self) -> bytes:
        """Serialize the content."""
        value = self.copied()
        return type_of(value).encode(value)

    def edits(self) -> list[Edit] | None:
        """Return the commands that turn the base into the content, which must not be empty. They never empty the value.

        Returns None if there are no such commands, or an element has the wrong type.
        """
        return None


def _edits(*commands: Edit) -> list[Edit] | None:
    """Return the commands that have arguments, or None if an argument is not bytes."""
    is_valid = all(type(argument) is bytes for each in commands for argument in each)
    return [each for each in commands if len(each) > 1] if is_valid else None


def _in_steps[Value](cut: Callable[[int, int], list[Value]], begin: int, end: int) -> Iterator[Value]:
    for first in range(begin, end, _STEP_COUNT):
        yield from cut(first, min(end, first + _STEP_COUNT))


class MembersOverlay(Sequence[Any]):
    """Editable view of distinct members, with the interface of `Members`. ``base()`` returns the base's indexable members."""

    def __init__(self, container: Any, base: Callable[[], Any]) -> None:
        self.added = Members()  # members that the base lacks
        self.removed: set[Any] = set()  # members of the base
        self._container = container
        self._indexed = base
        self._fillers: dict[Any, Any] | None = None

    def __len__(self) -> int:
        return len(self._container) + len(self.added) - len(self.removed)

    def __contains__(self, member: object) -> bool:
        return member in self.added or (member not in self.removed and member in self._container)

    def __iter__(self) -> Iterator[Any]:
        return chain((member for member in self._container if member not in self.removed), self.added)

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            return [self[each] for each in range(len(self))[index]]
        # The added members follow those of the base. The position of a removed one is filled from beyond the end.
        member = self._at(range(len(self))[index])
        if member not in self.removed:
            return member
        if self._fillers is None:
            beyond = [self._at(i) for i in range(len(self), len(self) + len(self.removed))]
            present = [each for each in beyond if each not in self.removed]
            self._fillers = dict(zip(sorted(self.removed.difference(beyond)), present, strict=True))
        return self._fillers[member]

    def _at(self, index: int) -> Any:
        count = len(self._container)
        return self._indexed()[index] if index < count else self.added[index - count]

    def put(self, member: Any) -> bool:
        """Add a member. Return whether it is new."""
        if member in self:
            return False
        self._fillers = None
        if member in self.removed:
            self.removed.remove(member)
        else:
            self.added.add(member)
        return True

    def discard(self, member: Any) -> bool:
        """Remove a member. Return whether it existed."""
        if member not in self:
            return False
        self._fillers = None
        if member in self.added:
            self.added.remove(member)
        else:
            self.removed.add(member)
        return True

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes]]:
        """Return the next cursor (0 at the end) and a page of members, as `Members.scan` does."""
        end = len(self) + len(self.removed)
        end = min(cursor, end) if cursor else end
        first = max(0, end - count) if count < len(self) else 0
        return first, [member for member in map(self._at, range(first, end)) if member not in self.removed]


class MappingOverlay(MutableMapping[_Key, _Value]):
    """Editable view of a mapping.

    Args:
        base: the mapping.
        wrap: protects a mutable value of the base. It is called once per key, at the first access.
        indexed: returns the base's keys as an indexable sequence, if `members` is to be indexed.
    """

    def __init__(self, base: Mapping[_Key, _Value], wrap: Callable[[Any], _Value] | None = None, indexed: Any = None) -> None:
        self.members = MembersOverlay(base, indexed)  # the keys
        self._base: Any = base
        self._wrap = wrap
        self._own: dict[_Key, _Value] = {}

    def __len__(self) -> int:
        return len(self.members)

    def __contains__(self, key: object) -> bool:
        return key in self.members

    def __iter__(self) -> Iterator[_Key]:
        return iter(self.members)

    def __getitem__(self, key: _Key) -> _Value:
        if key in self._own:
            return self._own[key]
        if key in self.members.removed:
            raise KeyError(key)
        value: _Value = self._base[key]
        if self._wrap is not None:
            value = self._own[key] = self._wrap(value)
        return value

    def __setitem__(self, key: _Key, value: _Value) -> None:
        self.members.put(key)
        self._own[key] = value

    def __delitem__(self, key: _Key) -> None:
        if not self.members.discard(key):
            raise KeyError(key)
        self._own.pop(key, None)

    def __reversed__(self) -> Iterator[_Key]:
        return reversed(list(self))

    def copy(self) -> dict[_Key, _Value]:
        """Return a shallow copy, as a `dict` does."""
        return dict(self.items())


class SetOverlay(MembersOverlay, Overlay):
    """Overlay of a set."""

    def __init__(self, base: Any) -> None:
        super().__init__(base, lambda: base)

    def shown(self, packing: Packing) -> list[bytes]:
        """Return the members, sorted if Redis would return them sorted."""
        return self.copied().shown(packing) if len(self) <= packing.set_max_intset_entries else list(self)

    def copied(self) -> Any:
        """Return an independent set."""
        value = type_of(self._container).copy(self._container)
        for member in self.removed:
            value.discard(member)
        for member in self.added:
            value.put(member)
        return value

    def edits(self) -> list[Edit] | None:
        """See `Overlay.edits`."""
        return _edits((b"SADD", *self.added), (b"SREM", *self.removed))


class HashOverlay(MappingOverlay[bytes, bytes], FieldDeadlines, Overlay):
    """Overlay of a hash. Its fields never expire, so it must not be used at or after a field's deadline."""

    def __init__(self, base: Any) -> None:
        super().__init__(base, indexed=lambda: base.fields)
        self.fields = self.members
        self.deadlines = MappingOverlay(getattr(base, "deadlines", {}))

    def put(self, field: bytes, value: bytes) -> bool:
        """Set a field and clear its TTL. Return whether it is new."""
        is_new = field not in self
        self[field] = value
        self.deadlines.pop(field, None)
        return is_new

    def put_keeping_ttl(self, field: bytes, value: bytes) -> None:
        """Set a field and keep its TTL."""
        self[field] = value

    def discard(self, field: bytes) -> bool:
        """Remove a field. Return whether it existed."""
        self.deadlines.pop(field, None)
        return self.pop(field, None) is not None

    def copied(self) -> Hash:
        """Return an independent hash."""
        return ExpiringHash(self.items(), self.deadlines) if self.deadlines else Hash(self.items())

    def edits(self) -> list[Edit] | None:
        """See `Overlay.edits`."""
        deadlines, removed = self.deadlines, self.members.removed
        assert isinstance(deadlines, MappingOverlay)
        # HSET and HDEL clear the TTLs of their fields, and of no others.
        cleared = {field for field in chain(self._own, removed) if field in deadlines._base}
        if deadlines._own or deadlines.members.removed != cleared:
            return None
        return _edits((b"HSET", *chain.from_iterable(self._own.items())), (b"HDEL", *removed))


class _Ranking(Sequence[_Pair]):
    """The order of a `SortedSetOverlay`: the base's (score, member) pairs without the removed ones, merged with the added ones."""

    def __init__(self, base: Sequence[_Pair]) -> None:
        self.added = SortedSet()  # members that are new or have a new score
        self.removed: SortedList[int] = SortedList()  # ranks in the base
        self._base = base

    def __len__(self) -> int:
        return len(self._base) - len(self.removed) + len(self.added)

    def __iter__(self) -> Iterator[_Pair]:
        return self._from(0)

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            ranks = range(len(self))[index]
            if not ranks:
                return []
            first, last = sorted((ranks[0], ranks[-1]))
            return list(islice(self._from(first), last + 1 - first))[:: ranks.step]
        return next(self._from(range(len(self))[index]))

    def bisect_left(self, pair: _Pair) -> int:
        """Return the number of smaller pairs, as the order of a `SortedSet` does."""
        return self.rank_of(pair)

    def __getattr__(self, name: str) -> Any:
        # The order of a `SortedSet` may be a `SortedList`, whose other queries a plug-in can use.
        if name not in ("bisect", "bisect_right", "irange", "islice", "copy"):
            raise AttributeError(name)
        return getattr(SortedList(self), name)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Sequence) and list(self) == list(other)

    __hash__ = None  # type: ignore[assignment]

    def remaining_below(self, base_rank: int) -> int:
        """Return how many of the base's pairs below a rank have not been removed."""
        return base_rank - self.removed.bisect_left(base_rank)

    def rank_of(self, pair: _Pair) -> int:
        """Return the number of smaller pairs."""
        return self.remaining_below(bisect_left(self._base, pair)) + self.added.order.bisect_left(pair)

    def _from(self, rank: int) -> Iterator[_Pair]:
        base, added, removed = self._base, self.added.order, self.removed
        first_added = bisect_left(added, rank, key=self.rank_of)
        skipped = rank - first_added
        first = skipped + bisect_right(range(len(removed)), skipped, key=lambda i: removed[i] - i)
        ranked = enumerate(_in_steps(lambda begin, end: list(base[begin:end]), first, len(base)), first)
        return merge((pair for i, pair in ranked if i not in removed), map(added.__getitem__, range(first_added, len(added))))


class SortedSetOverlay(MappingOverlay[bytes, float], Overlay):
    """Overlay of a sorted set."""

    def __init__(self, base: Any) -> None:
        super().__init__(base, indexed=lambda: base.members)
        self.order = _Ranking(base.order)

    def put(self, member: bytes, score: float) -> None:
        """Set a member's score."""
        self.discard(member)
        self[member] = score
        self.order.added.put(member, score)

    def discard(self, member: bytes) -> bool:
        """Remove a member. Return whether it existed."""
        if self.pop(member, None) is None:
            return False
        if not self.order.added.discard(member):
            self.order.removed.add(self._base.rank(member))
        return True

    def rank(self, member: bytes) -> int | None:
        """Return a member's rank, or None if it is absent."""
        return self.order.rank_of((self[member], member)) if member in self else None

    def between(self, low: float, high: float) -> Iterable[_Pair]:
        """Return the (score, member) pairs with ``low <= score < high``."""
        pairs: list[_Pair] = self.order[self.before_score(low, with_it=False) : self.before_score(high, with_it=False)]
        return pairs

    def before_score(self, score: float, *, with_it: bool) -> int:
        """Return the number of members with a lower score, or with a lower or equal one if ``with_it``."""
        order = self.order
        in_base = order.remaining_below(self._base.before_score(score, with_it=with_it))
        return in_base + order.added.before_score(score, with_it=with_it)

    def before_member(self, member: bytes, *, with_it: bool) -> int:
        """Return the number of members lexicographically before ``member``, assuming that order, as with equal scores."""
        return bisect_left(self.order, member + b"\0" if with_it else member, key=itemgetter(1))

    def copied(self) -> SortedSet:
        """Return an independent sorted set."""
        return SortedSet(self.items())

    def edits(self) -> list[Edit] | None:
        """See `Overlay.edits`."""
        if not all(isinstance(score, int | float) and score == score for score in self._own.values()):
            return None
        pairs = ((b"%r" % float(score), member) for member, score in self._own.items())
        return _edits((b"ZADD", *chain.from_iterable(pairs)), (b"ZREM", *self.members.removed))


class ListOverlay(Overlay):
    """Overlay of a list: own elements at both ends, and a range of the base between them."""

    def __init__(self, base: Any) -> None:
        self._base = base
        self._head, self._tail = List(), List()
        self._begin, self._end = 0, len(base)
        self._replaced: dict[int, bytes] = {}  # by index in the base

    def __len__(self) -> int:
        return len(self._head) + self._end - self._begin + len(self._tail)

    def __getitem__(self, index: int) -> bytes:
        index = range(len(self))[index]
        return self.cut(index, index + 1)[0]

    def __iter__(self) -> Iterator[bytes]:
        return chain(self._head, _in_steps(self._cut_base, self._begin, self._end), self._tail)

    def __reversed__(self) -> Iterator[bytes]:
        yield from reversed(self._tail)
        for end in range(self._end, self._begin, -_STEP_COUNT):
            yield from reversed(self._cut_base(max(self._begin, end - _STEP_COUNT), end))
        yield from reversed(self._head)

    def _cut_base(self, begin: int, end: int) -> list[bytes]:
        elements: list[bytes] = self._base.cut(begin, end) if begin < end else []
        return [self._replaced.get(i, each) for i, each in enumerate(elements, begin)] if self._replaced else elements

    def cut(self, begin: int, end: int) -> list[bytes]:
        """Return the elements ``[begin:end]``. Both indexes must be non-negative."""
        found: list[bytes] = []
        parts = (
            (self._head.cut, 0, len(self._head)),
            (self._cut_base, self._begin, self._end - self._begin),
            (self._tail.cut, 0, len(self._tail)),
        )
        for cut, offset, count in parts:
            if max(0, begin) < min(end, count):
                found += cut(offset + max(0, begin), offset + min(end, count))
            begin, end = begin - count, end - count
        return found

    def push(self, elements: Iterable[bytes], *, left: bool) -> None:
        """Push elements onto one end, in order."""
        (self._head if left else self._tail).push(elements, left=left)

    def take(self, count: int, *, left: bool) -> list[bytes]:
        """Pop up to ``count`` elements from one end, outermost first."""
        near, far = (self._head, self._tail) if left else (self._tail, self._head)
        taken = near.take(count, left=left)
        from_base = min(count - len(taken), self._end - self._begin)
        if left:
            self._begin += from_base
            taken += self._cut_base(self._begin - from_base, self._begin)
        else:
            self._end -= from_base
            taken += reversed(self._cut_base(self._end, self._end + from_base))
        return taken + far.take(count - len(taken), left=left)

    def set(self, index: int, element: bytes) -> None:
        """Replace an element."""
        index = range(len(self))[index]
        in_base = self._begin + index - len(self._head)
        if index < len(self._head):
            self._head.set(index, element)
        elif in_base < self._end:
            self._replaced[in_base] = element
        else:
            self._tail.set(in_base - self._end, element)

    def insert_next_to(self, pivot: bytes, element: bytes, *, before: bool) -> bool:
        """Insert an element next to the first occurrence of ``pivot``. Return False if there is none."""
        index = next((i for i, each in enumerate(self) if each == pivot), None)
        if index is not None:
            self.push([element, *reversed(self.take(index if before else index + 1, left=True))], left=True)
        return index is not None

    def drop(self, element: bytes, count: int) -> int:
        """Remove occurrences of an element as LREM does: from the tail if ``count`` < 0, all if 0. Return how many."""
        left = count >= 0
        matches = (i for i, each in enumerate(self if left else reversed(self)) if each == element)
        indexes = list(islice(matches, min(abs(count), len(self)) or None))
        if indexes:
            self.push([each for each in reversed(self.take(indexes[-1] + 1, left=left)) if each != element], left=left)
        return len(indexes)

    def copied(self) -> List:
        """Return an independent list."""
        return List(self)

    def edits(self) -> list[Edit] | None:
        """See `Overlay.edits`."""
        if not 0 <= self._begin < self._end <= len(self._base):
            return None
        pops = ((b"LPOP", self._begin), (b"RPOP", len(self._base) - self._end))
        return _edits(
            *((b"LSET", b"%d" % index, element) for index, element in self._replaced.items()),
            *((name, b"%d" % count) for name, count in pops if count),
            (b"LPUSH", *reversed(self._head)),
            (b"RPUSH", *self._tail),
        )


class StringOverlay(Overlay):
    """Overlay of a string, with copies of the changed pages. It supports ``len``, an index, a slice and `patch`."""

    def __init__(self, base: bytes) -> None:
        self._base = base
        self._length = len(base)
        self._pages: dict[int, bytearray] = {}

    def __len__(self) -> int:
        return self._length

    def __getitem__(self, index: Any) -> Any:
        if not isinstance(index, slice):
            return self[index : index + 1][0]
        begin, end, _ = index.indices(self._length)
        data = b"".join(map(self._page, range(begin // _PAGE_BYTES, -(-end // _PAGE_BYTES))))
        return data[begin % _PAGE_BYTES :][: max(0, end - begin)]

    def _page(self, number: int) -> bytes | bytearray:
        return self._pages.get(number) or self._base[number * _PAGE_BYTES : (number + 1) * _PAGE_BYTES].ljust(_PAGE_BYTES, b"\0")

    def patch(self, offset: int, data: bytes) -> None:
        """Overwrite part of the string, padding it with zeros as needed."""
        self._length = max(self._length, offset + len(data))
        done = 0
        while done < len(data):
            number, within = divmod(offset + done, _PAGE_BYTES)
            chunk = data[done : done + _PAGE_BYTES - within]
            page = self._pages[number] = bytearray(self._page(number))
            page[within : within + len(chunk)] = chunk
            done += len(chunk)

    def detach(self) -> list[tuple[int, bytes]]:
        """Release the base, and return the changes as (offset, data). The overlay becomes unusable."""
        self._base = b""
        pages = sorted(self._pages.items())
        return [(number * _PAGE_BYTES, bytes(page[: self._length - number * _PAGE_BYTES])) for number, page in pages]

    def copied(self) -> bytes:
        """Return the string."""
        value = bytearray(self._base.ljust(self._length, b"\0"))
        for number, page in self._pages.items():
            value[number * _PAGE_BYTES : (number + 1) * _PAGE_BYTES] = page[: self._length - number * _PAGE_BYTES]
        return bytes(value)


def _register() -> None:
    for overlay, kind in (
        (SetOverlay, SET),
        (HashOverlay, HASH),
        (SortedSetOverlay, SORTED_SET),
        (ListOverlay, LIST),
        (StringOverlay, STRING),
    ):
        stand_in(overlay, kind)


_register()

"""The sorted set type: members ordered by score, then lexicographically."""

from bisect import bisect_left, insort
from itertools import chain
from math import inf, nextafter
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

import msgspec
from sortedcontainers import SortedList

from hypercache.errors import MalformedMessageError
from hypercache.values.members import Members, bytes_cost, cost_of
from hypercache.values.registry import ValueType, register

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.values.encoding_limits import Packing

_EMPTY_BYTES: Final = 900
_ROW_MAX_COUNT: Final = 512
_PLACE_BYTES: Final = 96
"""Memory cost of a member apart from its string: the score and its entry in the order."""

_rows: Final = msgspec.msgpack.Decoder(list[bytes | float])


class Row(list[tuple[float, bytes]]):
    """Sorted list of a few pairs, with the interface of `SortedList` but 10 times faster to create."""

    __slots__ = ()

    def add(self, pair: tuple[float, bytes]) -> None:
        """Insert a pair in order."""
        insort(self, pair)

    def remove(self, pair: tuple[float, bytes]) -> None:
        """Remove an existing pair."""
        del self[bisect_left(self, pair)]

    def index(self, pair: Any, *_: Any) -> int:
        """Return the index of an existing pair."""
        return bisect_left(self, pair)

    def bisect_left(self, pair: tuple[float, bytes]) -> int:
        """Return the number of smaller pairs."""
        return bisect_left(self, pair)


class SortedSet(dict[bytes, float]):
    """A sorted set value. Change it only through `put` and `discard`."""

    __slots__ = ("_members", "order", "size")

    def __init__(self, pairs: Iterable[tuple[bytes, float]] = ()) -> None:
        super().__init__(pairs)
        order = Row(zip(self.values(), self, strict=True))
        order.sort()
        # (score, member) pairs, ascending.
        self.order: Row | SortedList[tuple[float, bytes]] = order if len(order) <= _ROW_MAX_COUNT else SortedList(order)
        self.size = _EMPTY_BYTES + cost_of(self) + _PLACE_BYTES * len(self)  # approximate memory use in bytes
        # Indexable copy of the members, built on the first scan.
        self._members: Members | None = None

    @property
    def members(self) -> Members:
        """The members in an order that is independent of scores, for scans."""
        if self._members is None:
            self._members = Members(self)
            self.size += cost_of(self)
        return self._members

    def put(self, member: bytes, score: float) -> None:
        """Set a member's score."""
        before = self.get(member)
        if before is not None:
            self.order.remove((before, member))
        else:
            self.size += bytes_cost(member) + _PLACE_BYTES
            if self._members is not None:
                self._members.add(member)
                self.size += bytes_cost(member)
        self[member] = score
        if len(self.order) == _ROW_MAX_COUNT and type(self.order) is Row:
            self.order = SortedList(self.order)
        self.order.add((score, member))

    def discard(self, member: bytes) -> bool:
        """Remove a member. Return whether it existed."""
        score = self.pop(member, None)
        if score is None:
            return False
        self.order.remove((score, member))
        self.size -= bytes_cost(member) + _PLACE_BYTES
        if self._members is not None:
            self._members.remove(member)
            self.size -= bytes_cost(member)
        return True

    def rank(self, member: bytes) -> int | None:
        """Return a member's rank, or None if it is absent."""
        score = self.get(member)
        return None if score is None else self.order.index((score, member))

    def between(self, low: float, high: float) -> Iterable[tuple[float, bytes]]:
        """Return the (score, member) pairs with ``low <= score < high``."""
        order = self.order
        begin, end = order.bisect_left((low, b"")), order.bisect_left((high, b""))
        return order[begin:end] if isinstance(order, Row) else order.islice(begin, end)

    def before_score(self, score: float, *, with_it: bool) -> int:
        """Return the number of members with a lower score, or with a lower or equal one if ``with_it``."""
        if with_it:
            if score == inf:
                return len(self)
            score = nextafter(score, inf)
        return self.order.bisect_left((score, b""))

    def before_member(self, member: bytes, *, with_it: bool) -> int:
        """Return the number of members lexicographically before ``member``, assuming that order, as with equal scores."""
        if not self:
            return 0
        order = self.order
        # A string's immediate successor is that string plus a zero byte.
        bound = member + b"\0" if with_it else member
        if order[0][0] == order[-1][0]:
            return order.bisect_left((order[0][0], bound))
        return bisect_left(order, bound, key=itemgetter(1))


def _decode(data: bytes) -> SortedSet:
    try:
        rows = _rows.decode(data)
    except msgspec.MsgspecError as error:
        raise MalformedMessageError(f"an encoded sorted set is damaged: {error}") from None
    members, scores = rows[::2], rows[1::2]
    if len(members) != len(scores) or not all(type(member) is bytes for member in members):
        raise MalformedMessageError("a sorted set has a member without a score")
    if not all(type(score) is float and score == score for score in scores):
        raise MalformedMessageError("a sorted set has a score that is not a number")
    return SortedSet(zip(members, scores, strict=True))  # type: ignore[arg-type]


def _encoding(value: SortedSet, packing: Packing) -> str:
    max_length = packing.zset_max_listpack_value
    small = len(value) <= packing.zset_max_listpack_entries and all(len(member) <= max_length for member in value)
    return "listpack" if small else "skiplist"


SORTED_SET: Final = register(
    ValueType(
        "zset",
        3,
        SortedSet,
        encode=lambda value: msgspec.msgpack.encode(list(chain.from_iterable((member, score) for score, member in value.order))),
        decode=_decode,
        copy=lambda value: SortedSet(value.items()),
        measure=lambda value: value.size,
        encoding=_encoding,
        compacts=lambda value: True,
    )
)

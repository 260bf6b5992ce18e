"""The list type."""

from collections import deque
from itertools import islice
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import MalformedMessageError
from hypercache.values.encoding_limits import Packing
from hypercache.values.members import bytes_cost, cost_of
from hypercache.values.registry import ValueType, register

if TYPE_CHECKING:
    from collections.abc import Iterable

_LISTPACK_BYTES: Final = 4096  # the limit if ``list-max-listpack-size`` is -1
_EMPTY_BYTES: Final = 700
_strings: Final = msgspec.msgpack.Decoder(list[bytes])


class List(deque[bytes]):
    """A list value. Read it as a deque, but change it only through its own methods."""

    __slots__ = ("size",)

    def __init__(self, elements: Iterable[bytes] = ()) -> None:
        super().__init__(elements)
        self.size = _EMPTY_BYTES + cost_of(self)  # approximate memory use in bytes

    def push(self, elements: Iterable[bytes], *, left: bool) -> None:
        """Push elements onto one end, in order."""
        add = self.appendleft if left else self.append
        for element in elements:
            add(element)
            self.size += bytes_cost(element)

    def take(self, count: int, *, left: bool) -> list[bytes]:
        """Pop up to ``count`` elements from one end, outermost first."""
        pop = self.popleft if left else self.pop
        taken = [pop() for _ in range(min(count, len(self)))]
        self.size -= cost_of(taken)
        return taken

    def cut(self, begin: int, end: int) -> list[bytes]:
        """Return the elements ``[begin:end]``. Both indexes must be non-negative."""
        count = len(self)
        if begin < count - end:
            return list(islice(self, begin, end))
        return list(islice(reversed(self), count - end, count - begin))[::-1]

    def set(self, place: int, element: bytes) -> None:
        """Replace an element."""
        self.size += len(element) - len(self[place])
        self[place] = element

    def insert_next_to(self, pivot: bytes, element: bytes, *, before: bool) -> bool:
        """Insert an element next to the first occurrence of ``pivot``. Return False if there is none."""
        try:
            index = self.index(pivot)
        except ValueError:
            return False
        self.insert(index if before else index + 1, element)
        self.size += bytes_cost(element)
        return True

    def drop(self, element: bytes, count: int) -> int:
        """Remove occurrences of an element as LREM does: from the tail if ``count`` < 0, all if 0. Return how many."""
        wanted = abs(count) or len(self)
        kept: list[bytes] = []
        removed = 0
        for each in reversed(self) if count < 0 else self:
            if each == element and removed < wanted:
                removed += 1
            else:
                kept.append(each)
        if removed:
            self.clear()
            self.extend(reversed(kept) if count < 0 else kept)
            self.size -= removed * bytes_cost(element)
        return removed


def _encoding(value: List, packing: Packing) -> str:
    limit = packing.list_max_listpack_size
    max_bytes = _LISTPACK_BYTES << (-limit - 1 if limit < 0 else 1)
    # A listpack has a header of 7 bytes, and at least 2 more for each element.
    small = len(value) <= (max_bytes // 2 if limit < 0 else max(1, limit))
    return "listpack" if small and 7 + 2 * len(value) + sum(map(len, value)) <= max_bytes else "quicklist"


def _decode(data: bytes) -> List:
    try:
        return List(_strings.decode(data))
    except msgspec.MsgspecError as error:
        raise MalformedMessageError(f"an encoded list is damaged: {error}") from None


LIST: Final = register(
    ValueType(
        "list",
        1,
        List,
        encode=lambda value: msgspec.msgpack.encode(list(value)),
        decode=_decode,
        copy=List,
        measure=lambda value: value.size,
        encoding=_encoding,
        compacts=lambda value: True,
    )
)

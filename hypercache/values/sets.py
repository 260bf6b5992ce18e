"""The set type."""

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import MalformedMessageError
from hypercache.values.members import Members, bytes_cost, cost_of
from hypercache.values.registry import ValueType, register

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.values.encoding_limits import Packing

_EMPTY_BYTES: Final = 300
_PLACE_BYTES: Final = 60
_INT64_MAX_BYTES: Final = 20
_strings: Final = msgspec.msgpack.Decoder(list[bytes])


def _is_integer(text: bytes) -> bool:
    """Return whether a string is the canonical form of a signed 64-bit integer."""
    if len(text) > _INT64_MAX_BYTES or not text.removeprefix(b"-").isdigit():
        return False
    number = int(text)
    return b"%d" % number == text and -(1 << 63) <= number < 1 << 63


class Set(Members):
    """A set value. Its order depends only on the sequence of additions and removals."""

    __slots__ = ("_only_integers", "size")

    def __init__(self, members: Iterable[bytes] = ()) -> None:
        super().__init__(members)
        self.size = _EMPTY_BYTES + cost_of(self._rows) + _PLACE_BYTES * len(self._rows)  # approximate memory use in bytes
        # As in Redis, a set never converts back to an intset. Computed on first use or before the first removal.
        self._only_integers: bool | None = None

    def put(self, member: bytes) -> bool:
        """Add a member. Return whether it is new."""
        if member in self:
            return False
        self.add(member)
        self.size += bytes_cost(member) + _PLACE_BYTES
        self._only_integers = self._only_integers and _is_integer(member)
        return True

    def _has_only_integers(self) -> bool:
        if self._only_integers is None:
            self._only_integers = all(map(_is_integer, self._rows))
        return self._only_integers

    def discard(self, member: bytes) -> bool:
        """Remove a member. Return whether it existed."""
        if member not in self:
            return False
        self._has_only_integers()
        self.remove(member)
        self.size -= bytes_cost(member) + _PLACE_BYTES
        return True

    @property
    def has_canonical_encoding(self) -> bool:
        """Whether the members alone determine the encoding. Not so for a set of integers that once had other members."""
        return self._has_only_integers() or not all(map(_is_integer, self._rows))

    def is_intset(self, packing: Packing) -> bool:
        """Return whether Redis would store this set as an intset."""
        return len(self) <= packing.set_max_intset_entries and self._has_only_integers()

    def shown(self, packing: Packing) -> list[bytes]:
        """Return the members, sorted if Redis would return them sorted."""
        return sorted(self, key=int) if self.is_intset(packing) else list(self)


def _encoding(value: Set, packing: Packing) -> str:
    if value.is_intset(packing):
        return "intset"
    small = len(value) <= packing.set_max_listpack_entries and all(len(each) <= packing.set_max_listpack_value for each in value)
    return "listpack" if small else "hashtable"


def _decode(data: bytes) -> Set:
    try:
        members = _strings.decode(data)
    except msgspec.MsgspecError as error:
        raise MalformedMessageError(f"an encoded set is damaged: {error}") from None
    found = Set(members)
    if len(found._places) != len(members):
        raise MalformedMessageError("a set has a member twice")
    return found


SET: Final = register(
    ValueType(
        "set",
        2,
        Set,
        encode=lambda value: msgspec.msgpack.encode(list(value)),
        decode=_decode,
        copy=Set,
        measure=lambda value: value.size,
        encoding=_encoding,
        compacts=lambda value: value.has_canonical_encoding,
    )
)

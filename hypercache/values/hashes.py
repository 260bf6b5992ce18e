"""The hash type."""

from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import MalformedMessageError
from hypercache.values.members import Members, bytes_cost, cost_of
from hypercache.values.registry import ValueType, register

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.values.encoding_limits import Packing

_EMPTY_BYTES: Final = 200
_strings: Final = msgspec.msgpack.Decoder(list[bytes])


class Hash(dict[bytes, bytes]):
    """A hash value. Change it only through `put` and `discard`."""

    # `deadlines` and `order` let a hash turn into an `ExpiringHash` and back without being copied.
    __slots__ = ("_fields", "deadlines", "order", "size", "versions")

    def __init__(self, pairs: Iterable[tuple[bytes, bytes]] = ()) -> None:
        super().__init__(pairs)
        self.size = _EMPTY_BYTES + cost_of(self) + cost_of(self.values())  # approximate memory use in bytes
        # Indexable copy of the fields, built on first use.
        self._fields: Members | None = None
        self.versions: dict[Any, Any] | None = None  # see `hypercache.values._versions`

    def before_change(self, field: bytes, *, removes: bool = False) -> None:
        """Let the snapshots keep a field that is about to be set or removed, or whose deadline is about to change."""
        for version in list(self.versions.values()) if self.versions else ():
            version.save(self, field, removes=removes)

    @property
    def fields(self) -> Members:
        """The fields, for random sampling and scans."""
        if self._fields is None:
            self._fields = Members(self)
            self.size += cost_of(self)
        return self._fields

    def put(self, field: bytes, value: bytes) -> bool:
        """Set a field. Return whether it is new."""
        if self.versions:
            self.before_change(field)
        before = self.get(field)
        self[field] = value
        if before is not None:
            self.size += len(value) - len(before)
            return False
        self.size += bytes_cost(field) + bytes_cost(value)
        if self._fields is not None:
            self._fields.add(field)
            self.size += bytes_cost(field)
        return True

    def put_keeping_ttl(self, field: bytes, value: bytes) -> None:
        """Set a field and keep its TTL."""
        self.put(field, value)

    def discard(self, field: bytes) -> bool:
        """Remove a field. Return whether it existed."""
        if self.versions and field in self:
            self.before_change(field, removes=True)
        value = self.pop(field, None)
        if value is None:
            return False
        self.size -= bytes_cost(field) + bytes_cost(value)
        if self._fields is not None:
            self._fields.remove(field)
            self.size -= bytes_cost(field)
        return True


def _encode(value: Hash) -> bytes:
    return msgspec.msgpack.encode([text for pair in value.items() for text in pair])


def _decode(data: bytes) -> Hash:
    try:
        strings = _strings.decode(data)
    except msgspec.MsgspecError as error:
        raise MalformedMessageError(f"an encoded hash is damaged: {error}") from None
    if len(strings) % 2:
        raise MalformedMessageError("a hash has a field without a value")
    return Hash(zip(strings[::2], strings[1::2], strict=True))


def _encoding(value: Hash, packing: Packing) -> str:
    max_length = packing.hash_max_listpack_value
    small = len(value) <= packing.hash_max_listpack_entries
    small = small and all(len(field) <= max_length and len(text) <= max_length for field, text in value.items())
    return "listpack" if small else "hashtable"


HASH: Final = register(
    ValueType(
        "hash",
        4,
        Hash,
        _encode,
        _decode,
        copy=lambda value: Hash(value.items()),
        measure=lambda value: value.size,
        encoding=_encoding,
        compacts=lambda value: True,
    )
)

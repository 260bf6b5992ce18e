"""Values of Redis modules in the RDB format, and their conversion by plug-ins (`hypercache.interfaces.IRDBConverter`).

Such a value is the type 7, a module type id, and tagged items up to an end tag.
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, Protocol

from hypercache.errors import MalformedMessageError
from hypercache.values import rdb
from hypercache.values.registry import Opaque, decoded, type_name_of

Item = int | float | bytes

MODULE_TYPE: Final = b"\x07"
KEY_METADATA: Final = 243
"""Since Redis 8.6, this code and the metadata that modules attach to a key may precede its type, in a file and in a dump."""

_ENCODINGS: Final = range(1 << 10)
_UNSIGNED: Final = range(1 << 64)
_END_TAG, _SIGNED_TAG, _UNSIGNED_TAG, _FLOAT_TAG, _DOUBLE_TAG = range(5)
_FLOAT_FORMATS: Final = {_FLOAT_TAG: struct.Struct("<f"), _DOUBLE_TAG: struct.Struct("<d")}
_ID_BYTES: Final = 9


class Converter(Protocol):
    """An `IRDBConverter` that raises only ValueError."""

    name: str
    type_name: str

    def from_rdb(self, encoding: int, items: Sequence[Item]) -> Any:
        """Return the value for a module's items."""

    def to_rdb(self, value: Any) -> tuple[int, Sequence[Item]]:
        """Return the encoding version and the items for a value."""


def foreign_type(data: bytes) -> str:
    """Return the module type name of an encoded value or a dump; empty unless it belongs to a Redis module."""
    if data[:1] != MODULE_TYPE or len(data) <= _ID_BYTES:
        return ""
    try:
        return rdb.module_name(rdb.Reader(data[1 : 1 + _ID_BYTES]).length())
    except ValueError:
        return ""


def encoding_of(data: bytes) -> int:
    """Return the encoding version of a value or a dump that has a `foreign_type`."""
    return rdb.Reader(data[1 : 1 + _ID_BYTES]).length() % len(_ENCODINGS)


def read_items(reader: rdb.Reader) -> Iterator[Item]:
    """Yield items up to the end tag. Raises ValueError or LookupError if they are damaged."""
    while (tag := reader.length()) != _END_TAG:
        if tag == rdb.MODULE_STRING:
            yield reader.string()
        elif tag in (_SIGNED_TAG, _UNSIGNED_TAG):
            yield reader.length()
        else:
            yield _FLOAT_FORMATS[tag].unpack(reader.take(_FLOAT_FORMATS[tag].size))[0]


def read_key_metadata(reader: rdb.Reader) -> list[tuple[str, bool]]:
    """Pass over what follows `KEY_METADATA`. Return the name of each class, and whether Redis loads the key without its module."""
    classes = []
    for _ in range(reader.length()):
        # A name of 24 bits, a version of 5 bits, and 3 flags.
        spec = int.from_bytes(reader.take(4), "little")
        classes.append((rdb.packed_name(spec >> 8, 4), bool(spec & 1)))
        for _ in read_items(reader):
            pass
    return classes


def encode_module_value(name: str, encoding: int, items: Iterable[Item]) -> list[bytes]:
    """Encode a module value as a list of pieces, starting with its type. Raises ValueError if the format cannot hold it."""
    if type(encoding) is not int or encoding not in _ENCODINGS:
        raise ValueError(f"the encoding version {encoding!r} is not in the range 0 to {_ENCODINGS[-1]}")
    pieces = [MODULE_TYPE, rdb.encode_length(rdb.module_type_id(name, encoding))]
    for item in items:
        if isinstance(item, bytes):
            pieces += rdb.encode_length(rdb.MODULE_STRING), rdb.encode_string(item)
        elif isinstance(item, float):
            pieces += rdb.encode_length(_DOUBLE_TAG), _FLOAT_FORMATS[_DOUBLE_TAG].pack(item)
        elif type(item) is int and item in _UNSIGNED:
            pieces += rdb.encode_length(_UNSIGNED_TAG), rdb.encode_length(item)
        else:
            raise ValueError("an item is not bytes, a float or an unsigned 64-bit integer")
    return [*pieces, rdb.encode_length(_END_TAG)]


def _parsed(data: bytes) -> tuple[int, list[Item]]:
    """Return the encoding version and the items of an encoded value. Raises ValueError if it is damaged."""
    reader = rdb.Reader(data)
    reader.skip(len(MODULE_TYPE))
    try:
        encoding, items = reader.length() % len(_ENCODINGS), list(read_items(reader))
    except LookupError:
        raise ValueError("it is damaged") from None
    if reader.at != len(data):
        raise ValueError("it has trailing data")
    return encoding, items


class Converters:
    """The converters of the installed plug-ins."""

    def __init__(self, converters: Iterable[Converter] = ()) -> None:
        self._by_name = {each.name: each for each in converters}
        self._by_type_name = {each.type_name: each for each in self._by_name.values()}

    def reads(self, data: bytes) -> bool:
        """Return whether an encoded value or a dump has a module type with a converter."""
        return foreign_type(data) in self._by_name

    def decode(self, data: bytes) -> Any:
        """Convert an encoded value for which `reads` is true. Raises MalformedMessageError with the reason."""
        name = foreign_type(data)
        try:
            return self._by_name[name].from_rdb(*_parsed(data))
        except ValueError as error:
            raise MalformedMessageError(f"a {name} value cannot be read: {error}") from None

    def encode(self, value: Any) -> list[bytes] | None:
        """Encode a value as its Redis module does. Return None if it has no converter, or that fails."""
        converter = self._by_type_name.get(type_name_of(value))
        if converter is None:
            return None
        try:
            return encode_module_value(converter.name, *converter.to_rdb(decoded(value.data) if type(value) is Opaque else value))
        except ValueError, MalformedMessageError:
            return None


NO_CONVERTERS: Final = Converters()

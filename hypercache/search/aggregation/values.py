"""Rows and their values: conversion, order and size."""

import math
import struct
from typing import Final

import msgspec

from hypercache.search.aggregation.limits import NUMBER_MAX_BYTES
from hypercache.search.arguments import to_number

Scalar = float | bytes | None
Value = Scalar | tuple[Scalar, ...]
Properties = dict[bytes, Value]

# The approximate sizes of a row without properties, and of a value with its slot in a dict or list.
_ROW_BYTES: Final = 280
VALUE_BYTES: Final = 64

# The first byte of a sort key. A null is last in both directions.
_NUMBER, _NOT_A_NUMBER, _STRING, _LIST, _NULL = b"\x01", b"\x02", b"\x03", b"\x04", b"\xff"
_INVERTED: Final = bytes(range(255, -1, -1))
_pack_number: Final = struct.Struct(">cd").pack
_pack_double: Final = struct.Struct(">d").pack


class Row(msgspec.Struct, array_like=True, gc=False):
    """A document or a group. A missing property counts as null, but is left out of the reply."""

    order: bytes  # at first the key; SORTBY puts sort keys before it
    properties: Properties
    number: int = 0  # `Document.number` on the primary

    def size(self) -> int:
        """Return the approximate bytes."""
        return _ROW_BYTES + len(self.order) + sum(map(size_of, self.properties.values())) + sum(map(len, self.properties))


def size_of(value: Value) -> int:
    """Return the approximate bytes of a value."""
    if type(value) is bytes:
        return VALUE_BYTES + len(value)
    return VALUE_BYTES + sum(map(size_of, value)) if type(value) is tuple else VALUE_BYTES


def as_number(value: Value) -> float | None:
    """Return a number, or the number in a string. Returns None for anything else."""
    if type(value) is float:
        return value
    return to_number(value) if type(value) is bytes and len(value) <= NUMBER_MAX_BYTES else None


def format_number(number: float) -> bytes:
    """Format a number as Redis does: a 64-bit integer in full, and others with 12 digits."""
    return b"%d" % number if number.is_integer() and abs(number) < 2**63 else b"%.12g" % number


def sort_key(value: Value, is_descending: bool = False) -> bytes:
    """Return bytes that sort as the value does: numbers, strings, lists, null. No key is a prefix of another."""
    if value is None:
        return _NULL
    if isinstance(value, float):
        if value >= 0:
            key = _pack_number(_NUMBER, -abs(value))  # sets the sign bit, also for both zeros
        else:
            key = _NOT_A_NUMBER if math.isnan(value) else _NUMBER + _pack_double(value).translate(_INVERTED)
    elif isinstance(value, bytes):
        key = _STRING + value.replace(b"\0", b"\0\1") + b"\0\0"
    else:
        key = _LIST + b"".join(map(sort_key, value)) + b"\0"
    return key.translate(_INVERTED) if is_descending else key

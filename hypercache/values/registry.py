"""What a value may be: a type says, in one place, all that is to be known of its values.

A string is plain ``bytes``. Values of other types are objects; the class of a value tells its type.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec

from hypercache.errors import MalformedMessageError
from hypercache.values.encoding_limits import Packing

COMPACT_MAX_BYTES: Final = 4096
COMPACT_MAX_COUNT: Final = 128
"""Up to where a value is small: so many bytes as it is told, and so many elements, which is where Redis begins to scan in steps."""
_MEASURED_MAX_BYTES: Final = 64 * 1024


class Parts(msgspec.Struct, frozen=True):
    """How parts of a value expire that have deadlines of their own (`hypercache.store.field_expiry`).

    Attributes:
        soonest: returns the first of their deadlines, Unix milliseconds: there is one.
        expire: removes those whose deadline has passed at a time, and returns them.
        left: returns what can be read of a value at a time; the value stays as it is.
        command: removes parts from any copy of a value, given its key and them.
        event: the class of keyspace notifications, and the event, that tell of it.
    """

    soonest: Callable[[Any], int]
    expire: Callable[[Any, int], list[bytes]]
    left: Callable[[Any, int], Any]
    command: bytes
    event: tuple[str, str]


class ValueType(msgspec.Struct, frozen=True):
    """A type of values; the model is ValkeyModuleTypeMethods of Valkey's modules.

    A value of a type that is not `bytes` may change in place, by commands that `hypercache.store.store.Store.own` has handed it to.

    Attributes:
        name: as TYPE answers it, and SCAN takes it.
        code: stands for the type in all that is written down or sent, 0 to 255; it never changes. A record without one is a string.
        values: the class of its values, which no other type has; a table may keep large ones as those of another (`stand_in`).
        encode: returns a value as bytes, equal ones for equal values, whichever node made them.
        decode: returns the value that was encoded; raises MalformedMessageError where it was none.
        copy: returns a value that stays as it is when the other changes.
        measure: returns about what a value takes of memory, in bytes.
        compacts: whether a small value may be kept as it is told, and is made anew each time that somebody wants it.
        encoding: returns what OBJECT ENCODING answers, given up to where Redis packs values.
        parts: how parts of its values expire; None where none do.
    """

    name: str
    code: int
    values: type
    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]
    copy: Callable[[Any], Any]
    measure: Callable[[Any], int]
    encoding: Callable[[Any, Packing], str]
    compacts: Callable[[Any], bool] = lambda value: False
    parts: Parts | None = None


_by_class: Final[dict[type, ValueType]] = {}
_by_code: Final[dict[int, ValueType]] = {}


def register(new: ValueType) -> ValueType:
    """Make a type known to all stores of the process, and return it."""
    assert new.values not in _by_class, f"{new.values.__name__} belongs to {_by_class[new.values].name}"
    assert new.code not in _by_code, f"the code {new.code} belongs to {_by_code[new.code].name}"
    _by_class[new.values] = _by_code[new.code] = new
    return new


def stand_in(other: type, kind: ValueType) -> None:
    """Have values of another class be of a type, too, and used as its own are; ``copied()`` and ``encoded()`` are their own."""
    _by_class[other] = msgspec.structs.replace(
        kind, copy=lambda value: value.copied(), encode=lambda value: value.encoded(), compacts=lambda value: False
    )


def type_of(value: object) -> ValueType:
    """Return the type of a value that a store holds."""
    return _by_class[type(value)]


def type_coded(code: int) -> ValueType:
    """Return the type that a code stands for. Raises MalformedMessageError for none that is known here."""
    try:
        return _by_code[code]
    except KeyError:
        raise MalformedMessageError(f"no type of values has the code {code} here") from None


class Encoded(bytes):
    """A value that is no string, as it is told and written down: the code of its type, then what the type makes of it."""

    __slots__ = ()


def encoded(value: Any) -> bytes:
    """Return a value as it is told and written down: a string as it is, every other one `Encoded`."""
    if type(value) is bytes or type(value) is Encoded:
        return value
    kind = type_of(value)
    return Encoded(bytes((kind.code,)) + kind.encode(value))


def compacted(value: Any) -> bytes | None:
    """Return a value as a table may keep it in a record; None where it is not small."""
    kind = type_of(value)
    if not kind.compacts(value) or len(value) > COMPACT_MAX_COUNT or kind.measure(value) > _MEASURED_MAX_BYTES:
        return None
    text = encoded(value)
    return text if len(text) <= COMPACT_MAX_BYTES else None


def decoded(value: bytes) -> Any:
    """Return the value that `encoded` was given. Raises MalformedMessageError if its type is unknown here, or it is damaged."""
    if type(value) is not Encoded:
        return value
    if not value:
        raise MalformedMessageError("a value says nothing, not even its type")
    return type_coded(value[0]).decode(value[1:])


def measured(value: Any) -> int:
    """Return about what a value takes of memory beside its record, in bytes."""
    return type_of(value).measure(value)

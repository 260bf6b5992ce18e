"""Registry of value types. One `ValueType` declares everything about a type.

A string is plain ``bytes``. Other values are objects whose class identifies their type.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec

from hypercache.errors import MalformedMessageError
from hypercache.values.encoding_limits import Packing

COMPACT_MAX_BYTES: Final = 4096
COMPACT_MAX_COUNT: Final = 128
"""Limits for the compact form: encoded bytes, and elements. 128 elements is where Redis starts to scan incrementally."""
_MEASURED_MAX_BYTES: Final = 64 * 1024
BUILT_IN_CODE_MAX: Final = 8
"""The highest code of a built-in type."""


class Parts(msgspec.Struct, frozen=True):
    """Expiry of individual parts of a value, such as hash fields (`hypercache.store.field_expiry`).

    Attributes:
        soonest: returns the earliest deadline in Unix milliseconds; there always is one.
        expire: removes and returns the parts that have expired at a given time.
        left: returns a read-only view of the value at a given time.
        command: the command that removes parts on a replica, given the key and the parts.
        event: the keyspace notification class and event for an expiry.
    """

    soonest: Callable[[Any], int]
    expire: Callable[[Any, int], list[bytes]]
    left: Callable[[Any, int], Any]
    command: bytes
    event: tuple[str, str]


class ValueType(msgspec.Struct, frozen=True):
    """A value type, modelled on ValkeyModuleTypeMethods.

    Non-string values may be changed in place by commands that obtained them from `hypercache.store.store.Store.own`.

    Attributes:
        name: the name used by TYPE and SCAN; empty if each value has its own, in the attribute ``type_name``.
        code: permanent type code on disk and on the wire, 0 to 255. A record without a code is a string.
        values: the class of its values, unique to this type. A table may use another class for large ones (`stand_in`).
        encode: serializes a value. Equal values must give equal bytes on every node.
        decode: the inverse of ``encode``; raises MalformedMessageError for invalid data.
        copy: returns an independent copy.
        measure: returns the approximate memory use in bytes.
        compacts: returns whether a small value may be stored serialized and decoded on each access.
        encoding: returns the reply to OBJECT ENCODING, given Redis' encoding limits.
        parts: how parts of a value expire; None if they cannot.
        encode_for_digest: serializes only the state that all releases have, if ``encode`` includes more. Raft logs contain
            digests of values, so every release must compute the same ones.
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
    encode_for_digest: Callable[[Any], bytes] | None = None


_by_class: Final[dict[type, ValueType]] = {}
_by_code: Final[dict[int, ValueType]] = {}


def register(new: ValueType) -> ValueType:
    """Register a type for all stores in this process, and return it."""
    assert new.values not in _by_class, f"{new.values.__name__} belongs to {_by_class[new.values].name}"
    assert new.code not in _by_code, f"the code {new.code} belongs to {_by_code[new.code].name}"
    _by_class[new.values] = _by_code[new.code] = new
    return new


def stand_in(other: type, kind: ValueType) -> None:
    """Register another class, with the same interface, for a type. It must provide ``copied()`` and ``encoded()``."""
    _by_class[other] = msgspec.structs.replace(
        kind, copy=lambda value: value.copied(), encode=lambda value: value.encoded(), compacts=lambda value: False
    )


def type_of(value: object) -> ValueType:
    """Return the type of a stored value."""
    return _by_class[type(value)]


def type_name_of(value: Any) -> str:
    """Return the type name of a stored value, as TYPE reports it."""
    return _by_class[type(value)].name or value.type_name


def type_coded(code: int) -> ValueType:
    """Return the type for a code. Raises MalformedMessageError if the code is unknown."""
    try:
        return _by_code[code]
    except KeyError:
        raise MalformedMessageError(f"unknown value type code {code}") from None


class Encoded(bytes):
    """A serialized non-string value: the type code, followed by the type's encoding."""

    __slots__ = ()


class Opaque:
    """A value of a plug-in's type that a Raft store keeps in its serialized form (`decoded_or_opaque`)."""

    __slots__ = ("data",)

    def __init__(self, data: Encoded) -> None:
        self.data: Final = data

    @property
    def kind(self) -> ValueType | None:
        """Its type, or None if this node lacks the plug-in."""
        return _by_code.get(self.data[0])

    @property
    def type_name(self) -> str:
        """The name of its type, or a substitute with the code."""
        return f"plugin-{self.data[0]}" if self.kind is None else self.kind.name


_by_class[Opaque] = ValueType(
    name="",
    code=-1,
    values=Opaque,
    encode=lambda value: value.data[1:],
    decode=lambda data: Opaque(Encoded(data)),
    copy=lambda value: value,
    measure=lambda value: len(value.data),
    encoding=lambda value, packing: "raw",
)


def encoded(value: Any) -> bytes:
    """Serialize a value for the wire or disk: a string unchanged, any other value as `Encoded`."""
    if type(value) is bytes or type(value) is Encoded:
        return value
    if type(value) is Opaque:
        return value.data
    kind = type_of(value)
    return Encoded(bytes((kind.code,)) + kind.encode(value))


def encoded_for_digest(value: Any) -> bytes:
    """Like `encoded`, but the result is the same in every release and may be incomplete."""
    kind = None if type(value) is bytes or type(value) is Encoded else type_of(value)
    if kind is None or kind.encode_for_digest is None:
        return encoded(value)
    return Encoded(bytes((kind.code,)) + kind.encode_for_digest(value))


def compacted(value: Any) -> bytes | None:
    """Return the compact form of a value for storage in a record, or None if it is too large."""
    kind = type_of(value)
    if not kind.compacts(value) or len(value) > COMPACT_MAX_COUNT or kind.measure(value) > _MEASURED_MAX_BYTES:
        return None
    data = encoded(value)
    return data if len(data) <= COMPACT_MAX_BYTES else None


def decoded(value: bytes) -> Any:
    """Invert `encoded`. Raises MalformedMessageError if the type is unknown or the data is corrupt."""
    if type(value) is not Encoded:
        return value
    if not value:
        raise MalformedMessageError("an encoded value has no type code")
    return type_coded(value[0]).decode(value[1:])


def decoded_or_opaque(data: Encoded) -> Any:
    """Like `decoded`, but the result serializes to the same bytes on every node, whichever plug-ins it has.

    A plug-in's value stays `Opaque` if this node lacks its type, cannot decode it, or would encode it differently.
    """
    if not data or data[0] <= BUILT_IN_CODE_MAX:
        return decoded(data)
    try:
        value = decoded(data)
        kind = type_of(value)
        if encoded(value) == data and kind.parts is None and kind.encode_for_digest is None and measured(value) >= 0:
            return value
    except MemoryError:
        raise
    except Exception:  # noqa: BLE001, S110 - a plug-in may raise anything; a command that reads the value reports it
        pass
    return Opaque(data)


def measured(value: Any) -> int:
    """Return a value's approximate memory use in bytes, excluding its record."""
    return type_of(value).measure(value)

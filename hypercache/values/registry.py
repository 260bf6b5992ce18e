"""Registry of value types. One `ValueType` declares everything about a type.

A string is plain ``bytes``. Other values are objects whose class identifies their type.

A store holds the value of a plug-in's type as an `Opaque`, which is serialized when it is written. So replication, the log and
snapshots run no plug-in code that can fail, and a faulty plug-in fails only the command that uses the value.
"""

from collections.abc import Callable
from typing import Any, Final

import msgspec

from hypercache.errors import CommandError, MalformedMessageError
from hypercache.limits import VALUE_MAX_BYTES
from hypercache.values.encoding_limits import Packing

COMPACT_MAX_BYTES: Final = 4096
COMPACT_MAX_COUNT: Final = 128
"""Limits for the compact form: encoded bytes, and elements. 128 elements is where Redis starts to scan incrementally."""
_MEASURED_MAX_BYTES: Final = 64 * 1024
BUILT_IN_CODE_MAX: Final = 8
"""The highest code of a built-in type."""
_PLUGIN_CODE_MIN: Final = 128
_SIZE_MAX_BYTES: Final = 1 << 48
_REASON_MAX_LENGTH: Final = 200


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
    """Register a type for all stores in this process, and return it.

    A plug-in's type has a code from 128 to 255. Each write encodes, decodes and measures such a value, and the node holds both
    forms in memory. If one of the type's functions fails, the command gets an error that names it, and the key keeps its previous
    value.
    """
    assert isinstance(new.name, str), f"the name {new.name!r} is not a str"
    assert new.name.isprintable(), f"the name {new.name!r} is not printable"
    assert isinstance(new.code, int), f"the code {new.code!r} of {new.name} is not an integer"
    assert isinstance(new.values, type), f"the values of {new.name} must be a class, not {new.values!r}"
    assert new.values not in _by_class, f"{new.values.__name__} belongs to {_by_class[new.values].name}"
    assert new.code not in _by_code, f"the code {new.code} belongs to {_by_code[new.code].name}"
    assert 0 <= new.code <= 255, f"the code {new.code} of {new.name} does not fit into a byte"
    if new.code > BUILT_IN_CODE_MAX:
        new = guarded(new)
    _by_class[new.values] = _by_code[new.code] = new
    return new


def guarded(kind: ValueType) -> ValueType:
    """Return a plug-in's type whose functions report an exception or an invalid result with the type's name.

    ``decode`` raises MalformedMessageError, and the others raise CommandError.
    """

    def guard(owner: ValueType | Parts, name: str, is_valid: Callable[[Any], bool]) -> Callable[..., Any]:
        function = getattr(owner, name)

        def call(*arguments: Any) -> Any:
            try:
                result = function(*arguments)
                if not is_valid(result):
                    raise TypeError(f"it returned an invalid {type(result).__name__}")  # noqa: TRY301
            except (Exception, SystemExit) as error:
                reason = " ".join(f"{type(error).__name__}: {error}".split())[:_REASON_MAX_LENGTH]
                problem = f"{name} of the plug-in type '{kind.name}' failed: {reason}"
                raise MalformedMessageError(problem) if name == "decode" else CommandError(f"ERR {problem}") from error
            return result

        return call

    def is_value(result: object) -> bool:
        return type(result) in _by_class and isinstance(result, kind.values)

    parts = kind.parts and msgspec.structs.replace(
        kind.parts,
        soonest=guard(kind.parts, "soonest", lambda result: isinstance(result, int) and 0 <= result < 1 << 63),
        left=guard(kind.parts, "left", lambda result: True),
        expire=guard(kind.parts, "expire", lambda result: isinstance(result, list)),
    )
    return msgspec.structs.replace(
        kind,
        encode=guard(kind, "encode", lambda result: isinstance(result, bytes | bytearray | memoryview)),
        decode=guard(kind, "decode", is_value),
        copy=guard(kind, "copy", is_value),
        measure=guard(kind, "measure", lambda result: isinstance(result, int | float) and 0 <= result < _SIZE_MAX_BYTES),
        encoding=guard(kind, "encoding", lambda result: isinstance(result, str)),
        parts=parts,
    )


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
    """The stored form of a plug-in's value: its serialized form, and the plug-in's object once it is decoded.

    Args:
        data: the serialized form.
        size: the approximate memory use of both forms, in bytes.
        value: the decoded form, if it is known.
    """

    __slots__ = ("_value", "data", "size")

    def __init__(self, data: Encoded, size: int = 0, value: Any = None) -> None:
        self.data: Final = data
        self.size: Final = size or len(data)
        self._value = value

    def opened(self) -> Any:
        """Return the plug-in's object, or this object if the node lacks the plug-in or cannot decode the value."""
        if self._value is None:
            try:
                self._value = decoded(self.data)
            except MalformedMessageError:
                return self
        return self._value

    def revert(self) -> None:
        """Discard the changes that were made to the plug-in's object since it was serialized."""
        self._value = None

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
    copy=lambda value: Opaque(value.data, value.size),
    measure=lambda value: value.size,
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


def is_plugin_code(code: int) -> bool:
    """Return True for the code of a plug-in's type, whether or not this node has the plug-in."""
    return code >= _PLUGIN_CODE_MIN or (code > BUILT_IN_CODE_MAX and code in _by_code)


def decoded_or_opaque(data: Encoded) -> Any:
    """Like `decoded`, but a plug-in's value becomes an `Opaque` with the same bytes, whichever plug-ins this node has."""
    if not data or data[0] <= BUILT_IN_CODE_MAX:
        return decoded(data)
    try:
        value = decoded(data)
        return Opaque(data, len(data) + _checked_size(value), value)
    except MalformedMessageError, CommandError:
        # A command that reads the value reports the error.
        return Opaque(data)


def is_built_in(value: object) -> bool:
    """Return True if a table can hold a value as it is. Any other needs `stored_form`."""
    kind = _by_class.get(type(value))
    return kind is not None and kind.code <= BUILT_IN_CODE_MAX


def is_plugin_value(value: object) -> bool:
    """Return True for the decoded form of a plug-in's value."""
    return type_of(value).code > BUILT_IN_CODE_MAX


def stored_form(value: Any, *, copies: bool = False) -> Opaque:
    """Serialize a plug-in's value, without tags, for a table. Raises CommandError if it has no registered type, or that fails.

    With ``copies``, the result has a decoded copy instead of the object, so that later changes to the object do not affect it.
    """
    if type(value) not in _by_class:
        raise CommandError(f"ERR a plug-in wrote a value of the class {type(value).__name__}, which is no registered type")
    data = encoded(value)
    assert type(data) is Encoded
    if len(data) > VALUE_MAX_BYTES:
        raise CommandError(f"ERR a plug-in wrote a value of {len(data)} bytes, and the limit is {VALUE_MAX_BYTES}")
    try:
        # A replica or a restarted node must be able to decode it.
        copy = decoded(data)
    except MalformedMessageError as error:
        raise CommandError(f"ERR {error}") from error
    return Opaque(data, len(data) + _checked_size(value), copy if copies else value)


def _checked_size(value: Any) -> int:
    """Measure a plug-in's value. Raises CommandError if a function fails that the store calls for each write."""
    kind = type_of(value)
    if kind.parts is not None:
        kind.parts.soonest(value)
    return int(kind.measure(value))


def measured(value: Any) -> int:
    """Return a value's approximate memory use in bytes, excluding its record."""
    return type_of(value).measure(value)

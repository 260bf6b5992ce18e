"""Message declarations, the source of codecs, inspector, documentation and JSON schema (wire-protocol.md, section 5)."""

import json
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from typing import Any, ClassVar, Final, Self

import msgspec
import xxhash

from hypercache.errors import SchemaError
from hypercache.wire import kinds
from hypercache.wire._named_fields import compile_named_codec, named_fields, type_name
from hypercache.wire.codegen import compile_codec
from hypercache.wire.header import CUSTOM_TYPES

_KIND_NAMES: Final[dict[type[kinds.Part], str]] = {
    kinds.Number: "u",
    kinds.Flag: "bool",
    kinds.Reserved: "reserved",
    kinds.Fixed: "bytes",
    kinds.Length: "length",
    kinds.Blob: "bytes",
    kinds.Text: "text",
    kinds.ShortText: "short text",
    kinds.Rest: "rest",
    kinds.Count: "count",
    kinds.Entries: "entries",
    kinds.TrailingFlag: "trailing bool",
}


class Message(msgspec.Struct, frozen=True):
    """Base class of messages and of list entries within them.

    A class's codec is generated on first use or on lookup in a schema, and then replaces the methods here. A process uses few
    message types, and compiling all would add 10% to a node's startup time.

    A later version may add or remove a named field that has a default, also in a nested value or after ``PARTS``. No field can
    follow ``rest``, or be added to the class of ``entries``. A later version may also rename a part, or use ``reserved`` bytes.

    Attributes:
        TYPE: the type byte; -1 for an entry.
        PARTS: the first fields, with fixed places on the wire. The other fields are sent by name, as their annotations say.
        ANSWER: the type byte of its response; -1 for none.
        IDEMPOTENT: whether it is safe to resend if no response arrives.
        ERRORS: the subclasses of `hypercache.errors.HandlerError` that the caller of this request can tell apart.
        OPENS_STREAM: whether it is the first message of a stream, which is sent with ``link.stream``.
        LAYOUT: the compiled core's layout, which decodes runs of frames of this type, or None.
    """

    TYPE: ClassVar[int] = -1
    PARTS: ClassVar[tuple[kinds.Part, ...]] = ()
    ANSWER: ClassVar[int] = -1
    IDEMPOTENT: ClassVar[bool] = False
    ERRORS: ClassVar[tuple[type[Exception], ...]] = ()
    OPENS_STREAM: ClassVar[bool] = False
    LAYOUT: ClassVar[Any] = None

    def encode_payload(self) -> bytes:
        """Return the payload.

        Raises:
            MessageTooLargeError: a value does not fit its field.
        """
        declare(type(self))
        return self.encode_payload()

    def encode_frame(self) -> bytes:
        """Return a complete version 0x01 frame.

        Raises:
            MessageTooLargeError: a value does not fit its field.
        """
        declare(type(self))
        return self.encode_frame()

    @classmethod
    def decode_payload(cls, payload: bytes) -> Self:
        """Decode a payload, ignoring trailing bytes.

        Raises:
            MalformedMessageError: the payload does not fit the layout.
        """
        declare(cls)
        return cls.decode_payload(payload)

    def encode_body(self) -> bytes:
        """Return the body of a version 0x02 frame: the payload and any trailing flag.

        Raises:
            MessageTooLargeError: a value does not fit its field.
        """
        declare(type(self))
        return self.encode_body()

    @classmethod
    def decode_body(cls, body: bytes) -> Self:
        """Decode the body of a version 0x02 frame.

        Raises:
            MalformedMessageError: the body does not fit the layout.
        """
        declare(cls)
        return cls.decode_body(body)

    def encode_pieces(self) -> tuple[bytes, ...]:
        """Return the body of a version 0x02 frame as several buffers, without copying large fields.

        Raises:
            MessageTooLargeError: a value does not fit its field.
        """
        declare(type(self))
        return self.encode_pieces()

    @classmethod
    def decode_pieces(cls, pieces: Sequence[bytes]) -> Self:
        """Decode a body from several buffers. A large last field is copied at most once.

        Raises:
            MalformedMessageError: the body does not fit the layout.
        """
        declare(cls)
        return cls.decode_pieces(pieces)

    @classmethod
    def read_entry(cls, data: bytes, at: int) -> tuple[Self, int]:
        """Return the entry at ``at`` and where it ends.

        Raises:
            MalformedMessageError: the bytes do not fit the layout.
        """
        declare(cls)
        return cls.read_entry(data, at)


def check_type(cls: type[Message]) -> None:
    """Raise SchemaError unless a class has a ``TYPE``."""
    if not isinstance(cls.TYPE, int):
        raise SchemaError(f"{cls.__name__}: TYPE must be a number; write TYPE = 0x80, without an annotation")
    if cls.TYPE == -1:
        raise SchemaError(f"{cls.__name__} needs a TYPE from 0x80 to 0xEF")
    if not 0 <= cls.TYPE <= 0xFF:
        raise SchemaError(f"{cls.__name__}: {cls.TYPE} is not a valid type byte")


def _check(cls: type[Message], *, is_entry: bool = False) -> None:
    """Check the fields of a class and of its list entries against their declarations.

    Raises SchemaError if they differ or a declaration is inconsistent.
    """
    parts = [part.name for part in cls.PARTS if part.name]
    fields = list(cls.__struct_fields__)
    if parts != (fields if is_entry else fields[: len(parts)]):
        raise SchemaError(f"{cls.__name__}: the fields {fields} are not the declared {parts}, in that order")
    if not isinstance(cls.ANSWER, int):
        raise SchemaError(f"{cls.__name__}: ANSWER must be the TYPE of the response, not {cls.ANSWER!r}")
    if cls.OPENS_STREAM and cls.ANSWER >= 0:
        raise SchemaError(f"{cls.__name__}: a message that opens a stream has no ANSWER; its handler sends on the stream")
    announced = [part.of for part in cls.PARTS if isinstance(part, kinds.Length | kinds.Count)]
    needed = [part.name for part in cls.PARTS if isinstance(part, kinds.Blob | kinds.Text | kinds.Entries)]
    if sorted(announced) != sorted(needed):
        raise SchemaError(f"{cls.__name__}: lengths and counts are given for {announced}, needed for {needed}")
    seen_variable = False
    for index, part in enumerate(cls.PARTS):
        if seen_variable and isinstance(part, kinds.FIXED_KINDS):
            raise SchemaError(f"{cls.__name__}: parts of a fixed size must stand before all that have none")
        if isinstance(part, kinds.Rest) and (index + 1 < len(cls.PARTS) or parts != fields):
            raise SchemaError(f"{cls.__name__}: nothing can follow {part.name!r}, which takes the rest")
        seen_variable = seen_variable or not isinstance(part, kinds.FIXED_KINDS)
        if isinstance(part, kinds.Entries):
            _check(part.entry, is_entry=True)


def declare(cls: type[Message]) -> None:
    """Generate encoders and decoders for a class and its entries. Raises SchemaError if its fields and declaration differ."""
    if "encode_payload" in vars(cls):
        return
    _check(cls)
    for part in cls.PARTS:
        if isinstance(part, kinds.Entries):
            declare(part.entry)
    if named_fields(cls):
        functions = compile_named_codec(cls, _only_parts(cls))
    else:
        functions = compile_codec(cls.__name__, cls.TYPE, cls.PARTS, cls)
    if hasattr(cls, "__post_init__"):
        # It may raise, which must fail one message and not a run of frames.
        functions["LAYOUT"] = None
    for name in ("encode_payload", "encode_frame", "encode_body", "encode_pieces", "LAYOUT"):
        setattr(cls, name, functions[name])
    for name in ("decode_payload", "decode_body", "decode_pieces", "read_entry"):
        setattr(cls, name, staticmethod(functions[name]))


def _only_parts(cls: type[Message]) -> type[Message] | None:
    """Return a declared class with the parts of a message and without its named fields; None if it has no parts."""
    if not cls.PARTS:
        return None
    fields: list[Any] = [(part.name, Any, False) for part in cls.PARTS if part.name]
    parts: Any = msgspec.defstruct(cls.__name__, fields, bases=(Message,), namespace={"PARTS": cls.PARTS}, frozen=True)
    declare(parts)
    return parts  # type: ignore[no-any-return]


class Schema:
    """The supported messages, by type byte and by name.

    Includes those of the schema that it ``extends``. Raises SchemaError for a bad declaration or a duplicate type or name.

    Attributes:
        owners: for each custom type, the name and version of the plug-in or program that has declared it: its ``owner``.
    """

    def __init__(self, messages: Iterable[type[Message]], *, extends: Schema | None = None, owner: str = "a program") -> None:
        self.owners: dict[int, str] = dict(extends.owners) if extends else {}
        self._by_type: dict[int, type[Message]] = dict(extends._by_type) if extends else {}
        self._by_name: dict[str, type[Message]] = dict(extends._by_name) if extends else {}
        self._declared: dict[int, type[Message]] = {}
        for cls in messages:
            check_type(cls)
            if cls.TYPE in self._by_type or cls.__name__ in self._by_name:
                raise SchemaError(f"{cls.__name__}: the type 0x{cls.TYPE:02x} or the name is taken")
            _check(cls)
            if cls.TYPE in CUSTOM_TYPES:
                # Now, so that a bad annotation fails the start, and a subclass does not send with the codec of its base.
                declare(cls)
                self.owners[cls.TYPE] = owner
            self._by_type[cls.TYPE] = cls
            self._by_name[cls.__name__] = cls
        # The types that are responses.
        self.answer_types = frozenset(cls.ANSWER for cls in self._by_type.values() if cls.ANSWER >= 0)

    def __iter__(self) -> Iterator[type[Message]]:
        return iter(sorted(self._by_type.values(), key=lambda cls: cls.TYPE))

    def by_type(self, message_type: int) -> type[Message] | None:
        """Return the class for a type byte, with its codec generated, or None if it is unknown."""
        return self._declared.get(message_type) or self._declare(message_type)

    def _declare(self, message_type: int) -> type[Message] | None:
        cls = self._by_type.get(message_type)
        if cls is not None:
            declare(cls)
            self._declared[message_type] = cls
        return cls

    def decode_as(self, cls: type[Message]) -> None:
        """Make `by_type` return a class that is the same on the wire as the message of its type, but decodes less of it."""
        if cls is not self._by_type.get(cls.TYPE, cls):
            declare(cls)
            self._declared[cls.TYPE] = cls

    def by_name(self, name: str) -> type[Message] | None:
        """Return the class with a name, or None if it is unknown."""
        return self._by_name.get(name)

    def as_data(self) -> list[dict[str, Any]]:
        """Return the whole schema as data for JSON, ordered by type."""
        return [{"type": cls.TYPE, "name": cls.__name__, "parts": parts_as_data(cls)} for cls in self]

    def extended(self, messages: Iterable[type[Message]], owner: str = "a program") -> Schema:
        """Return a new schema with additional messages. Raises SchemaError for a bad or duplicate declaration."""
        return Schema(messages, extends=self, owner=owner)

    def document(self) -> dict[str, Any]:
        """Return the schema document as JSON data: the hash and all messages."""
        return {"hash": f"{self.hash():016x}", "messages": self.as_data()}

    def hash(self) -> int:
        """Return a 64-bit hash that is equal for equal schemas."""
        return self._hash

    @cached_property
    def _hash(self) -> int:
        return xxhash.xxh64_intdigest(json.dumps(self.as_data(), sort_keys=True, separators=(",", ":")).encode())


def parts_as_data(cls: type[Message]) -> list[dict[str, Any]]:
    """Return a declaration's parts and named fields as data for JSON."""
    rows = []
    for part in cls.PARTS:
        row: dict[str, Any] = {"kind": _KIND_NAMES[type(part)]}
        if part.name:
            row["name"] = part.name
        if isinstance(part, kinds.Number):
            row["kind"] = f"u{part.size * 8}"
        elif isinstance(part, kinds.Reserved | kinds.Fixed):
            row["size"] = part.size
        elif isinstance(part, kinds.Length | kinds.Count):
            row |= {"of": part.of, "size": part.size}
        elif isinstance(part, kinds.Entries):
            row["entry"] = {"name": part.entry.__name__, "parts": parts_as_data(part.entry)}
        rows.append(row)
    named = named_fields(cls)
    rows += ({"kind": "named", "name": each.encode_name, "type": type_name(each.type), "required": each.required} for each in named)
    return rows

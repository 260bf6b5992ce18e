"""Message declarations, the source of codecs, inspector, documentation and JSON schema (wire-protocol.md, section 5)."""

from collections.abc import Sequence
from typing import Any, ClassVar, Self

import msgspec

from hypercache.errors import SchemaError
from hypercache.wire import kinds
from hypercache.wire._named_fields import compile_named_codec, named_fields
from hypercache.wire._names import NAME_MAX_BYTES, namespace_of, with_name
from hypercache.wire.codegen import compile_codec
from hypercache.wire.header import CUSTOM_TYPES, NAMED_TYPE

type MessageId = int | str
"""The type byte of a built-in message, or the full name of a custom one."""


class Message(msgspec.Struct, frozen=True):
    """Base class of messages and of list entries within them. For one that gets a response, subclass `hypercache.Request`.

    A message is identified by its full name, such as ``quota.messages.Take``. Its fields are sent by name too.

    A later version may add or remove a named field that has a default, also in a nested value or after ``PARTS``. No field can
    follow ``rest``, or be added to the class of ``entries``. A later version may also rename a part, or use ``reserved`` bytes.

    Attributes:
        NAMESPACE: the first part of its full name. By default, that is its module; set it to keep the name if the class moves.
        TYPE: optionally a type byte from 0x80 to 0xEF, which is then sent instead of the name.
        PARTS: the first fields, with fixed places on the wire. They need a ``TYPE``, except in an entry.
        ANSWER: the ``TYPE`` of its response; -1 for none. A `hypercache.Request` sets it.
        IDEMPOTENT: whether it is safe to resend if no response arrives.
        ERRORS: the subclasses of `hypercache.errors.HandlerError` that the caller of this request can tell apart.
        OPENS_STREAM: whether it is the first message of a stream, which is sent with ``link.stream``.
    """

    NAMESPACE: ClassVar[str] = ""
    TYPE: ClassVar[int] = -1
    PARTS: ClassVar[tuple[kinds.Part, ...]] = ()
    ANSWER: ClassVar[int] = -1
    IDEMPOTENT: ClassVar[bool] = False
    ERRORS: ClassVar[tuple[type[Exception], ...]] = ()
    OPENS_STREAM: ClassVar[bool] = False

    ID: ClassVar[MessageId] = -1
    PREFIX: ClassVar[bytes] = b""  # the full name as it is sent
    RESPONSE: ClassVar[type[Message] | None] = None  # what a `Request` has declared
    LAYOUT: ClassVar[Any] = None  # the compiled core's layout, which decodes runs of frames of this type

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        if cls.TYPE in (-1, NAMED_TYPE):
            cls.TYPE = -1 if cls.PARTS else NAMED_TYPE
        cls.ID = cls.TYPE
        if cls.TYPE in CUSTOM_TYPES:
            cls.ID = f"{cls.NAMESPACE or namespace_of(cls.__module__)}.{cls.__name__}"
            name = cls.ID.encode()
            if len(name) > NAME_MAX_BYTES:
                raise SchemaError(f"the name {cls.ID} is longer than {NAME_MAX_BYTES} bytes")
            cls.PREFIX = bytes((len(name),)) + name

    # A class's codec is generated on first use or on lookup in a schema, and then replaces these methods. A process uses few
    # message types, and compiling all would add 10 % to a node's startup time.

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
    """Raise SchemaError unless a class can be framed."""
    if not isinstance(cls.TYPE, int):
        raise SchemaError(f"{cls.__name__}: TYPE must be a number; write TYPE = 0x80, without an annotation")
    if cls.TYPE == -1:
        raise SchemaError(f"{cls.__name__} has PARTS, and so needs a TYPE from 0x80 to 0xEF")
    if not 0 <= cls.TYPE <= 0xFF:
        raise SchemaError(f"{cls.__name__}: {cls.TYPE} is not a valid type byte")


def check_fields(cls: type[Message], *, is_entry: bool = False) -> None:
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
            check_fields(part.entry, is_entry=True)


def declare(cls: type[Message]) -> None:
    """Generate encoders and decoders for a class and its entries. Raises SchemaError if its fields and declaration differ."""
    if "encode_payload" in vars(cls):
        return
    check_fields(cls)
    for part in cls.PARTS:
        if isinstance(part, kinds.Entries):
            declare(part.entry)
    if cls.TYPE == NAMED_TYPE:
        functions = with_name(compile_named_codec(cls, None))
    elif named_fields(cls):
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

"""The codec of a message's *named fields*: those that ``PARTS`` does not list (wire-protocol.md, section 5).

They are one MessagePack map from name to value, which follows the parts. A receiver skips the names that it does not know, and
uses the defaults of those that are missing. So fields can be added without a change to the bytes of the earlier ones.
"""

from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec import inspect
from msgspec.structs import asdict

from hypercache.errors import MalformedMessageError, MessageTooLargeError, SchemaError
from hypercache.wire import kinds
from hypercache.wire.codegen import compiled_layout
from hypercache.wire.header import BASE_VERSION, frame

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.wire.message import Message

_EMPTY_MAP: Final = b"\x80"
_encode: Final = msgspec.msgpack.Encoder().encode


def named_fields(cls: type[Message]) -> tuple[msgspec.structs.FieldInfo, ...]:
    """Return the fields of a class that follow its parts. Raises SchemaError if an annotation cannot be evaluated."""
    first = sum(1 for part in cls.PARTS if part.name)
    if first >= len(cls.__struct_fields__):
        return ()
    try:
        return msgspec.structs.fields(cls)[first:]
    except (NameError, TypeError) as error:
        raise SchemaError(f"{cls.__name__}: its annotations cannot be evaluated: {error}") from None


def type_name(annotation: object) -> str:
    """Return an annotation as text."""
    return annotation.__name__ if type(annotation) is type else str(annotation).replace("typing.", "")


def named_struct(cls: type[Message]) -> type[msgspec.Struct]:
    """Return a class with only the named fields of a message: the message's own class if it has no parts."""
    if not cls.PARTS:
        return cls
    fields = [
        (each.name, each.type, msgspec.field(default=each.default, default_factory=each.default_factory, name=each.encode_name))  # type: ignore[call-overload]
        for each in named_fields(cls)
    ]
    return msgspec.defstruct(cls.__name__, fields, kw_only=True)


def compile_named_codec(cls: type[Message], parts: type[Message] | None) -> dict[str, Any]:
    """Return the functions of a message with named fields, as `hypercache.wire.codegen.compile_codec` does.

    ``parts`` is a declared class with only the message's parts; None if it has none. Raises SchemaError for a type that cannot be
    sent.
    """
    named = named_struct(cls)
    encode, decode = _map_encoder(cls.__name__), _map_decoder(named)
    functions: dict[str, Any] = {"encode_payload": encode, "encode_body": encode, "decode_payload": decode, "decode_body": decode}
    functions["encode_pieces"] = lambda message: (encode(message),)
    if parts is not None:
        functions = _after_parts(cls, parts, named, encode, decode)
    encode_payload, decode_body = functions["encode_payload"], functions["decode_body"]
    return functions | {
        "encode_frame": lambda message: frame(BASE_VERSION, cls.TYPE, encode_payload(message)),
        "decode_pieces": lambda pieces: decode_body(b"".join(pieces)),
        "read_entry": None,
        "LAYOUT": None
        if parts
        else compiled_layout(cls, (), functions, trails=False, decode_map=msgspec.msgpack.Decoder(cls).decode),
    }


def _map_encoder(name: str) -> Callable[[Any], bytes]:
    def encode(fields: Any) -> bytes:
        try:
            return _encode(fields)
        except (OverflowError, RecursionError, msgspec.EncodeError) as error:
            raise MessageTooLargeError(f"{name} has a field that does not fit: {error}") from None

    return encode


def _map_decoder(named: type[msgspec.Struct]) -> Callable[[bytes], Any]:
    name = named.__name__
    try:
        _refuse_custom_types(inspect.type_info(named), set())
        decode_map = msgspec.msgpack.Decoder(named).decode
    except (NameError, TypeError) as error:
        raise SchemaError(f"{name}: {error}") from None

    def decode(data: bytes) -> Any:
        try:
            # A version of the message without named fields sends no map.
            return decode_map(data or _EMPTY_MAP)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise MalformedMessageError(f"{name}: {error}") from None

    return decode


def _refuse_custom_types(info: object, seen: set[int]) -> None:
    """Raise TypeError if a type contains a class that MessagePack cannot carry. msgspec would notice only at its first value."""
    if isinstance(info, inspect.CustomType):
        raise TypeError(f"a field of the type {info.cls.__name__} cannot be sent; use a msgspec.Struct or a dataclass")
    if id(info) in seen:
        return
    seen.add(id(info))
    if isinstance(info, inspect.Type | inspect.Field):
        info = msgspec.structs.astuple(info)
    if isinstance(info, tuple):
        for each in info:
            if isinstance(each, inspect.Type | inspect.Field | tuple):
                _refuse_custom_types(each, seen)


def _after_parts(
    cls: type[Message],
    parts: type[Message],
    named: type[msgspec.Struct],
    encode: Callable[[Any], bytes],
    decode: Callable[[bytes], Any],
) -> dict[str, Any]:
    """Return the functions of a message that has parts and named fields."""
    last = cls.PARTS[-1]
    flag = last.name if isinstance(last, kinds.TrailingFlag) else ""

    def select(kind: type[Any], message: Message) -> Any:
        return kind(**{name: getattr(message, name) for name in kind.__struct_fields__})

    def read(data: bytes, *, has_flag: bool) -> Message:
        head, end = parts.read_entry(data, 0)
        fields = asdict(head)
        if has_flag:
            fields[flag] = any(data[end : end + 1])
            end += 1
        return cls(**fields, **asdict(decode(data[end:])))

    def encode_pieces(message: Message) -> tuple[bytes, ...]:
        return (*select(parts, message).encode_pieces(), encode(select(named, message)))

    return {
        "encode_payload": lambda message: select(parts, message).encode_payload() + encode(select(named, message)),
        "encode_body": lambda message: b"".join(encode_pieces(message)),
        "encode_pieces": encode_pieces,
        "decode_payload": lambda payload: read(payload, has_flag=False),
        "decode_body": lambda body: read(body, has_flag=bool(flag)),
    }

"""Conversion between messages and the inspector's JSON (wire-protocol.md, section 6)."""

from typing import Any

import msgspec

from hypercache.errors import MalformedMessageError
from hypercache.wire import kinds
from hypercache.wire._named_fields import named_fields, named_struct
from hypercache.wire.compression import Codec
from hypercache.wire.extension import Extension, More, Part, Trace
from hypercache.wire.message import Message


def fields_of(message: Message) -> dict[str, Any]:
    """Return a message's fields as JSON data, with bytes in hex, or in Base64 in named fields. A false trailing flag is omitted."""
    fields = {part.name: _to_json(getattr(message, part.name)) for part in message.PARTS if part.name}
    if message.PARTS and isinstance(message.PARTS[-1], kinds.TrailingFlag) and not fields[message.PARTS[-1].name]:
        del fields[message.PARTS[-1].name]
    for field in named_fields(type(message)):
        fields[field.encode_name] = _named_to_json(getattr(message, field.name))
    return fields


def _named_to_json(value: object) -> Any:
    try:
        return msgspec.to_builtins(value, str_keys=True)
    except TypeError:
        # JSON has no form for it, as for a mapping with tuples as keys.
        return repr(value)


def _to_json(value: object) -> Any:
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, tuple):
        return [fields_of(entry) for entry in value]
    return value


def message_of(cls: type[Message], fields: dict[str, Any]) -> Message:
    """Return the message that JSON fields describe. Raises MalformedMessageError naming a missing, unknown or bad field."""
    parts = [part for part in cls.PARTS if part.name]
    named = {field.encode_name for field in named_fields(cls)}
    unknown = set(fields) - {part.name for part in parts} - named
    if unknown:
        raise MalformedMessageError(f"{cls.__name__} has no field {min(unknown)!r}")
    values = []
    for part in parts:
        if part.name not in fields and isinstance(part, kinds.TrailingFlag):
            continue
        if part.name not in fields:
            raise MalformedMessageError(f"{cls.__name__}: the field {part.name!r} is missing")
        values.append(_read(cls.__name__, part, fields[part.name]))
    if not named:
        return cls(*values)
    try:
        rest = msgspec.convert({name: fields[name] for name in named if name in fields}, named_struct(cls), str_keys=True)
    except msgspec.ValidationError as error:
        raise MalformedMessageError(f"{cls.__name__}: {error}") from None
    return cls(*values, **msgspec.structs.asdict(rest))


def _read(owner: str, part: kinds.Part, value: Any) -> Any:
    where = f"{owner}.{part.name}"
    if isinstance(part, kinds.Number):
        if isinstance(value, int) and not isinstance(value, bool) and 0 <= value < 1 << 8 * part.size:
            return value
        raise MalformedMessageError(f"{where} must be an integer of {8 * part.size} bits without a sign, not {value!r}")
    if isinstance(part, kinds.Flag | kinds.TrailingFlag):
        if isinstance(value, bool):
            return value
        raise MalformedMessageError(f"{where} must be true or false, not {value!r}")
    if isinstance(part, kinds.Text | kinds.ShortText):
        if isinstance(value, str):
            return value
        raise MalformedMessageError(f"{where} must be a string, not {value!r}")
    if isinstance(part, kinds.Entries):
        if isinstance(value, list) and all(isinstance(entry, dict) for entry in value):
            return tuple(message_of(part.entry, entry) for entry in value)
        raise MalformedMessageError(f"{where} must be a list of objects, not {value!r}")
    raw = hex_bytes(where, value)
    if isinstance(part, kinds.Fixed) and len(raw) != part.size:
        raise MalformedMessageError(f"{where} must be {part.size} bytes in hex, not {len(raw)}")
    return raw


def hex_bytes(where: str, value: Any) -> bytes:
    """Decode a hex string. Raises MalformedMessageError if it is invalid."""
    try:
        return bytes.fromhex(value)
    except TypeError, ValueError:
        raise MalformedMessageError(f"{where} must be a string of hex digits, not {value!r}") from None


def extension_fields(extension: Extension) -> dict[str, Any]:
    """Return an extension's fields as JSON data, omitting absent ones."""
    data: dict[str, Any] = {}
    if extension.exchange is not None:
        data["exchange"] = extension.exchange
    if extension.reply:
        data["reply"] = True
    if extension.stream:
        data["stream"] = extension.stream
    if extension.stamp:
        data["stamp"] = _stamp_fields(extension.stamp)
    if extension.trace is not None:
        trace = extension.trace
        data["trace"] = {
            "request_id": trace.request_id.hex(),
            "parent_id": trace.parent_id.hex(),
            "timestamp": trace.timestamp,
            "path": list(trace.path),
        }
    if extension.codec is not None:
        data["codec"] = extension.codec.name.lower()
    if extension.signed:
        data["signed"] = True
    if extension.more is not None:
        data["more"] = _more_fields(extension.more)
    return data


def _stamp_fields(stamp: int) -> dict[str, int]:
    return {"hlc": stamp >> 64, "origin": stamp & (1 << 64) - 1}


def _more_fields(more: More) -> dict[str, Any]:
    data: dict[str, Any] = {}
    if more.version_vector is not None:
        data["version_vector"] = {str(node): counter for node, counter in more.version_vector.items()}
    if more.retry_after is not None:
        data["retry_after"] = more.retry_after
    if more.view is not None:
        data["view"] = more.view
    if more.follows:
        data["follows"] = _stamp_fields(more.follows)
    if more.part is not None:
        data["part"] = {"transfer": more.part.transfer, "offset": more.part.offset, "total": more.part.total}
    return data


def extension_of(data: dict[str, Any]) -> Extension:
    """Return the extension that JSON describes, unsigned. Raises MalformedMessageError for an unknown or ill-typed field."""
    try:
        trace = data.get("trace")
        more = data.get("more")
        codec = data.get("codec")
        return Extension(
            exchange=data.get("exchange"),
            reply=data.get("reply", False),
            stream=data.get("stream", 0),
            stamp=_stamp_of(data.get("stamp")),
            trace=trace
            and Trace(
                hex_bytes("request_id", trace["request_id"]),
                hex_bytes("parent_id", trace["parent_id"]),
                trace["timestamp"],
                tuple(trace["path"]),
            ),
            codec=Codec[codec.upper()] if codec else None,
            more=more and _more_of(more),
        )
    except (KeyError, TypeError, AttributeError) as error:
        raise MalformedMessageError(f"the extension is not understood: {error}") from None


def _stamp_of(data: dict[str, int] | None) -> int:
    return data["hlc"] << 64 | data["origin"] if data else 0


def _more_of(data: dict[str, Any]) -> More:
    vector = data.get("version_vector")
    part = data.get("part")
    return More(
        version_vector=None if vector is None else {int(node): counter for node, counter in vector.items()},
        retry_after=data.get("retry_after"),
        view=data.get("view"),
        follows=_stamp_of(data.get("follows")),
        part=part and Part(part["transfer"], part["offset"], part["total"]),
    )

"""Generates the protocol documentation's tables from the message declarations."""

from typing import TYPE_CHECKING, Final

from hypercache.wire import kinds
from hypercache.wire._named_fields import named_fields, type_name
from hypercache.wire.messages import SCHEMA

if TYPE_CHECKING:
    from hypercache.wire.message import Message
    from hypercache.wire.schema import Schema

BEGIN: Final = "<!-- messages: begin (made from the declarations) -->"
END: Final = "<!-- messages: end -->"


def message_table(schema: Schema = SCHEMA) -> str:
    """Return the table of all messages in Markdown."""
    lines = ["| type | name | payload, in order | description |", "|---|---|---|---|"]
    for cls in schema:
        summary = (cls.__doc__ or "").strip().splitlines()[0]
        lines.append(f"| 0x{cls.TYPE:02X} | {cls.__name__} | {layout(cls) or 'empty'} | {summary} |")
    return "\n".join(lines)


def layout(cls: type[Message]) -> str:
    """Describe a message's layout."""
    parts = [_part(part) for part in cls.PARTS]
    if named := named_fields(cls):
        parts.append("by name: " + ", ".join(f"{field.encode_name} {type_name(field.type)}" for field in named))
    return ", ".join(parts)


def _part(part: kinds.Part) -> str:
    if isinstance(part, kinds.Number):
        return f"{part.name} u{part.size * 8}"
    if isinstance(part, kinds.Flag):
        return f"{part.name} bool"
    if isinstance(part, kinds.TrailingFlag):
        return f"and in version 0x02 {part.name} bool"
    if isinstance(part, kinds.Reserved):
        return f"reserved {part.size}"
    if isinstance(part, kinds.Fixed):
        return f"{part.name} {part.size} bytes"
    if isinstance(part, kinds.Length):
        return f"{part.of} length u{part.size * 8}"
    if isinstance(part, kinds.Count):
        return f"{part.of} count u{part.size * 8}"
    if isinstance(part, kinds.ShortText):
        return f"{part.name} (u8 length, text)"
    if isinstance(part, kinds.Rest):
        return f"{part.name} (to the end)"
    if isinstance(part, kinds.Entries):
        return f"{part.name}, each: {layout(part.entry)}"
    return part.name

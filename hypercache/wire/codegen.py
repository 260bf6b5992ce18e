"""Generates encoders and decoders from message declarations.

Interpreting a declaration for each message would be several times slower, so each one is compiled once into straight-line
functions, as `dataclasses` does:

- ``encode_payload(message) -> bytes`` and ``encode_frame(message) -> bytes``.
- ``decode_payload(payload) -> message``.
- ``encode_body(message) -> bytes`` and ``decode_body(body) -> message``: the same for version 0x02, with a `TrailingFlag`.
- ``encode_pieces(message) -> tuple of bytes`` and ``decode_pieces(pieces) -> message``: for large bodies. Encoding copies nothing;
  decoding copies the last field once, or not at all if it is a piece of its own.
- ``read_entry(data, at) -> (entry, end)``, for list entries.

The compiled core's `Layout` encodes and decodes from the same declaration, and falls back to these functions for invalid or large
messages.
"""

import struct
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any, Final

from hypercache.core._compiled import Layout
from hypercache.core.checksum import crc32
from hypercache.errors import MalformedMessageError, MessageTooLargeError
from hypercache.wire import kinds
from hypercache.wire.extension import More

MAGIC_BYTES: Final = b"\x48\x43\x52\x41"
BASE_VERSION: Final = 1


class _Source:
    """Source lines of a function being generated."""

    def __init__(self, head: str) -> None:
        self.lines = [head]

    def add(self, line: str, indent: int = 1) -> None:
        self.lines.append("    " * indent + line)

    def build(self, name: str, names: dict[str, Any]) -> Callable[..., Any]:
        namespace = dict(names)
        exec(compile("\n".join(self.lines), f"<codec of {name}>", "exec"), namespace)  # noqa: S102 - generated here from trusted declarations
        function: Callable[..., Any] = namespace[self.lines[0].split("(")[0].removeprefix("def ")]
        return function


def compile_codec(name: str, message_type: int, parts: Sequence[kinds.Part], make: type[Any]) -> dict[str, Any]:
    """Return a declaration's functions by name, and its ``LAYOUT``. List entries have type -1. ``make`` is the constructor."""
    trailing = parts[-1] if parts and isinstance(parts[-1], kinds.TrailingFlag) else None
    if trailing is not None:
        parts = parts[:-1]
    head = _fixed_head(parts)
    tail = parts[len(head) :]
    names: dict[str, Any] = {
        "make": make,
        "crc32": crc32,
        "Malformed": MalformedMessageError,
        "TooLarge": MessageTooLargeError,
        "fixed": struct.Struct(">" + _codes(head)),
        "header": struct.Struct(">6sII"),
        "StructError": struct.error,
        **{f"entry_{part.name}": part.entry for part in tail if isinstance(part, kinds.Entries)},
    }
    functions: dict[str, Any] = {
        "encode_payload": _encoder(name, head, tail, names),
        "read_entry": _reader(name, head, tail, names),
    }
    functions["decode_payload"] = _payload_decoder(name, names | {"read": functions["read_entry"]})
    prefix = MAGIC_BYTES + bytes([BASE_VERSION, message_type & 0xFF])
    functions["encode_frame"] = _frame_encoder(name, names | {"encode": functions["encode_payload"], "prefix": prefix})
    layout = functions["LAYOUT"] = compiled_layout(make, parts, functions, trails=trailing is not None)
    if layout is not None:
        functions["encode_payload"], functions["encode_frame"] = map(layout.method, (layout.encode_payload, layout.encode_frame))
        functions["read_entry"], functions["decode_payload"] = layout.read_entry, layout.decode_payload
    functions["encode_body"] = functions["encode_payload"]
    functions["decode_body"] = functions["decode_payload"]
    functions["encode_pieces"] = _encoder(name, head, tail, names, trailing=trailing, joined=False)
    if trailing is not None:
        functions["encode_body"] = _body_encoder(name, trailing, names | {"encode": functions["encode_payload"]})
        functions["decode_body"] = _body_decoder(name, parts, names | {"read": functions["read_entry"]})
    elif layout is not None and _is_list_of_numbers(tail):
        functions["encode_pieces"] = lambda message: (layout.encode_payload(message),)
    functions["decode_pieces"] = _pieces_decoder(head, tail, names | {"decode": functions["decode_body"]}, name, trailing)
    return functions


def _is_list_of_numbers(tail: Sequence[kinds.Part]) -> bool:
    """Return whether a message has entries, all of a fixed size, and no field that would be costly to copy."""
    fields = [each for part in tail if isinstance(part, kinds.Entries) for each in part.entry.PARTS]
    has_data = any(isinstance(part, kinds.Blob | kinds.Rest) for part in tail)
    return bool(fields) and not has_data and all(isinstance(each, kinds.FIXED_KINDS) for each in fields)


def compiled_layout(
    make: type[Any], parts: Sequence[kinds.Part], functions: dict[str, Any], *, trails: bool, decode_map: Any = None
) -> Any:
    """Return the compiled core's layout for a declaration, or None if the core does not support it."""
    try:
        return Layout(make, parts, trails, attrgetter("LAYOUT"), functions | {"More": More}, decode_map)
    except ValueError:
        return None


def _fixed_head(parts: Sequence[kinds.Part]) -> list[kinds.Part]:
    head: list[kinds.Part] = []
    for part in parts:
        if not isinstance(part, kinds.FIXED_KINDS):
            break
        head.append(part)
    return head


def _codes(head: Sequence[kinds.Part]) -> str:
    codes = ""
    for part in head:
        if isinstance(part, kinds.Reserved):
            codes += f"{part.size}x"
        elif isinstance(part, kinds.Fixed):
            codes += f"{part.size}s"
        elif isinstance(part, kinds.Flag):
            codes += "B"
        elif isinstance(part, kinds.Number | kinds.Length | kinds.Count):
            codes += kinds.STRUCT_CODES[part.size]
    return codes


def _variables(head: Sequence[kinds.Part]) -> list[str]:
    """Return the local variable of each unpacked part."""
    names = []
    for part in head:
        if isinstance(part, kinds.Length | kinds.Count):
            names.append(f"n_{part.of}")
        elif not isinstance(part, kinds.Reserved):
            names.append(f"f_{part.name}")
    return names


def _fields(parts: Sequence[kinds.Part]) -> str:
    """Return the constructor's arguments."""
    shown = [f"f_{part.name} != 0" if isinstance(part, kinds.Flag) else f"f_{part.name}" for part in parts if part.name]
    return ", ".join(shown)


def _unpacked(head: Sequence[kinds.Part], call: str) -> str:
    variables = _variables(head)
    return f"{', '.join(variables)}{',' if variables else ''} = {call}" if variables else call


def _encoder(
    name: str,
    head: Sequence[kinds.Part],
    tail: Sequence[kinds.Part],
    names: dict[str, Any],
    *,
    trailing: kinds.Part | None = None,
    joined: bool = True,
) -> Callable[..., Any]:
    source = _Source("def encode_payload(m):")
    pieces = []
    checks = []
    for part in tail:
        local = f"v_{part.name}"
        if isinstance(part, kinds.Text | kinds.ShortText):
            source.add(f"{local} = m.{part.name}.encode()")
        elif isinstance(part, kinds.Entries) and joined:
            source.add(f"{local} = b''.join([e.encode_payload() for e in m.{part.name}])")
        elif isinstance(part, kinds.Entries):
            source.add(f"{local} = [p for e in m.{part.name} for p in e.encode_pieces()]")
            local = f"*{local}"
        else:
            source.add(f"{local} = m.{part.name}")
        if isinstance(part, kinds.ShortText):
            checks.append(part.name)
            pieces.append(f"bytes((len({local}),))")
        pieces.append(local)
    for part_name in checks:
        source.add(f"if len(v_{part_name}) > 255:")
        source.add(f"raise TooLarge('{name}.{part_name} is longer than 255 bytes')", 2)
    for part in head:
        if isinstance(part, kinds.Fixed):
            # `struct` would cut or pad it.
            source.add(f"if len(m.{part.name}) != {part.size}:")
            source.add(f"raise TooLarge(f'{name}.{part.name} has {{len(m.{part.name})}} bytes instead of {part.size}')", 2)
    values = []
    for part in head:
        if isinstance(part, kinds.Length):
            values.append(f"len(v_{part.of})")
        elif isinstance(part, kinds.Count):
            values.append(f"len(m.{part.of})")
        elif isinstance(part, kinds.Flag):
            values.append(f"1 if m.{part.name} else 0")
        elif isinstance(part, kinds.Number | kinds.Fixed):
            values.append(f"m.{part.name}")
    source.add("try:")
    source.add(f"head = fixed.pack({', '.join(values)})", 2)
    source.add("except StructError as error:")
    source.add(f"raise TooLarge(f'{name} has a field that does not fit: {{error}}') from None", 2)
    if not joined:
        if trailing is not None:
            pieces.append(f"b'\\1' if m.{trailing.name} else b'\\0'")
        source.add(f"return ({', '.join(['head', *pieces])},)")
    elif not pieces:
        source.add("return head")
    elif len(pieces) == 1:
        source.add(f"return head + {pieces[0]}")
    else:
        source.add(f"return b''.join((head, {', '.join(pieces)}))")
    return source.build(name, names)


def _frame_encoder(name: str, names: dict[str, Any]) -> Callable[..., Any]:
    source = _Source("def encode_frame(m):")
    source.add("payload = encode(m)")
    source.add("return header.pack(prefix, len(payload), crc32(payload)) + payload")
    return source.build(name, names)


def _reader(name: str, head: Sequence[kinds.Part], tail: Sequence[kinds.Part], names: dict[str, Any]) -> Callable[..., Any]:
    source = _Source("def read_entry(data, at):")
    size = struct.calcsize(">" + _codes(head))
    source.add(f"if len(data) - at < {size}:")
    source.add(f"raise Malformed('{name}: the fixed part is too short')", 2)
    if size:
        source.add(_unpacked(head, "fixed.unpack_from(data, at)"))
        source.add(f"at += {size}")
    for part in tail:
        if isinstance(part, kinds.Entries):
            source.add(f"f_{part.name} = []")
            source.add(f"for _ in range(n_{part.name}):")
            source.add(f"e, at = entry_{part.name}.read_entry(data, at)", 2)
            source.add(f"f_{part.name}.append(e)", 2)
            source.add(f"f_{part.name} = tuple(f_{part.name})")
        elif isinstance(part, kinds.Rest):
            source.add(f"f_{part.name} = data[at:]")
            source.add("at = len(data)")
        else:
            if isinstance(part, kinds.ShortText):
                source.add("if at >= len(data):")
                source.add(f"raise Malformed('{name}: the length of {part.name} is missing')", 2)
                source.add(f"n_{part.name} = data[at]")
                source.add("at += 1")
            source.add(f"end = at + n_{part.name}")
            source.add("if end > len(data):")
            source.add(f"raise Malformed('{name}: the length of {part.name} exceeds the payload')", 2)
            _add_field_read(source, name, part)
            source.add("at = end")
    source.add(f"return make({_fields([*head, *tail])}), at")
    return source.build(name, names)


def _add_field_read(source: _Source, name: str, part: kinds.Part, indent: int = 1) -> None:
    if not isinstance(part, kinds.Text | kinds.ShortText):
        source.add(f"f_{part.name} = data[at:end]", indent)
        return
    source.add("try:", indent)
    source.add(f"f_{part.name} = str(data[at:end], 'utf-8') if end > at else ''", indent + 1)
    source.add("except UnicodeDecodeError:", indent)
    source.add(f"raise Malformed('{name}: {part.name} is not UTF-8') from None", indent + 1)


def _payload_decoder(name: str, names: dict[str, Any]) -> Callable[..., Any]:
    # Trailing bytes are ignored, so that later versions can add fields.
    source = _Source("def decode_payload(payload):")
    source.add("return read(payload, 0)[0]")
    return source.build(name, names)


def _pieces_decoder(
    head: Sequence[kinds.Part], tail: Sequence[kinds.Part], names: dict[str, Any], name: str, trailing: kinds.Part | None
) -> Callable[..., Any]:
    """Generate a decoder that builds the last field directly from the pieces if the first piece has all other fields."""
    source = _Source("def decode_pieces(pieces):")
    last = tail[-1] if tail and trailing is None else None
    if isinstance(last, kinds.Blob | kinds.Rest) and all(isinstance(part, kinds.Blob | kinds.Text) for part in tail[:-1]):
        size = struct.calcsize(">" + _codes(head))
        source.add("data = pieces[0]")
        source.add("total = sum(map(len, pieces))")
        source.add(f"if len(data) >= {size}:")
        if size:
            source.add(_unpacked(head, "fixed.unpack_from(data)"), 2)
        starts = " + ".join([str(size), *(f"n_{part.name}" for part in tail[:-1])])
        source.add(f"start = {starts}", 2)
        source.add(f"end = start + n_{last.name}" if isinstance(last, kinds.Blob) else "end = total", 2)
        source.add("if start <= len(data) and end == total:", 2)
        source.add(f"at = {size}", 3)
        for part in tail[:-1]:
            source.add(f"end = at + n_{part.name}", 3)
            _add_field_read(source, name, part, 3)
            source.add("at = end", 3)
        source.add(f"f_{last.name} = pieces[1] if at == len(data) and len(pieces) == 2 else b''.join((data[at:], *pieces[1:]))", 3)
        source.add(f"return make({_fields([*head, *tail])})", 3)
    source.add("return decode(b''.join(pieces))")
    return source.build(name, names)


def _body_encoder(name: str, trailing: kinds.Part, names: dict[str, Any]) -> Callable[..., Any]:
    source = _Source("def encode_body(m):")
    source.add(f"return encode(m) + (b'\\1' if m.{trailing.name} else b'\\0')")
    return source.build(name, names)


def _body_decoder(name: str, parts: Sequence[kinds.Part], names: dict[str, Any]) -> Callable[..., Any]:
    fields = ", ".join(f"m.{part.name}" for part in parts if part.name)
    source = _Source("def decode_body(body):")
    source.add("m, at = read(body, 0)")
    source.add(f"return make({fields}, True) if at < len(body) and body[at] else m")
    return source.build(name, names)

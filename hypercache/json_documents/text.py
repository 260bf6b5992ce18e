"""JSON text: decoding, encoding, and the limits on nesting and numbers."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from hypercache.errors import CommandError

TYPE_NAME: Final = "ReJSON-RL"

DEPTH_MAX: Final = 128
"""The limit for nested objects and arrays."""

INTEGERS: Final = range(-(1 << 63), 1 << 64)
"""Integers outside this range are stored as floating-point numbers."""

DAMAGED: Final = "ERR the JSON document is damaged"
TOO_DEEP: Final = f"ERR recursion limit exceeded: a JSON document may have {DEPTH_MAX} levels"

_DECODE_ERRORS: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)

_SHALLOW_BYTES_MIN: Final = 256
"""Below this size, decoding a whole value is faster than decoding it level by level."""

_decode: Final = msgspec.json.Decoder().decode
_skip: Final = msgspec.json.Decoder(msgspec.Raw).decode
_decode_level: Final = msgspec.json.Decoder(dict[str, msgspec.Raw] | list[msgspec.Raw] | str | int | float | bool | None).decode

encode_value: Final = msgspec.json.Encoder().encode
"""Return the compact text of a value, which may contain `msgspec.Raw`."""

# With these replacements, a substring search finds the integers that may exceed 64 bits.
_NUMBER_SHAPES: Final = bytes.maketrans(b"123456789:[-", b"000000000,,,")
_LONG_INTEGER: Final = b"," + b"0" * 19

_ONE_KIND_OF_BRACKET: Final = bytes.maketrans(b"{}", b"[]")
_NEITHER_BRACKET_NOR_QUOTE: Final = bytes(set(range(256)) - set(b'[]{}"'))


def decode_document(text: bytes | msgspec.Raw) -> Any:
    """Decode stored text. Raises CommandError if it is damaged."""
    try:
        return _decode(text)
    except _DECODE_ERRORS:
        raise CommandError(DAMAGED) from None


def check_syntax(text: bytes) -> None:
    """Raise CommandError if stored text is damaged. RESTORE accepts any bytes for a blob."""
    try:
        _skip(text)
        if not text.isascii():
            text.decode()
    except _DECODE_ERRORS:
        raise CommandError(DAMAGED) from None


def decode_level(text: msgspec.Raw) -> Any:
    """Decode the outermost level of stored text. The children of a large container stay `msgspec.Raw`."""
    try:
        return _decode(text) if len(text) < _SHALLOW_BYTES_MIN else _decode_level(text)
    except _DECODE_ERRORS:
        raise CommandError(DAMAGED) from None


def compact(argument: bytes) -> bytes:
    """Return the stored form of JSON text from a client. Raises CommandError if it is invalid or too deep."""
    try:
        value = _decode(argument)
        text = encode_value(value)
    except RecursionError:
        raise CommandError(TOO_DEEP) from None
    except UnicodeDecodeError:
        raise CommandError("ERR invalid JSON: the text is not UTF-8") from None
    except msgspec.DecodeError as error:
        raise CommandError(f"ERR invalid JSON: {str(error).removeprefix('JSON is malformed: ')}") from None
    if len(text) > 2 * DEPTH_MAX:
        check_depth(text, 0)
    if type(value) is int or _LONG_INTEGER in text.translate(_NUMBER_SHAPES):
        return encode_value(_within_64_bits(value))
    return text


def _within_64_bits(value: Any) -> Any:
    kind = type(value)
    if kind is dict:
        return {name: _within_64_bits(child) for name, child in value.items()}
    if kind is list:
        return [_within_64_bits(child) for child in value]
    if kind is not int or value in INTEGERS:
        return value
    try:
        return float(value)
    except OverflowError:
        raise CommandError("ERR invalid JSON: number out of range") from None


def check_depth(text: bytes, levels_above: int) -> None:
    """Raise CommandError if valid JSON text is too deep to be stored inside that many containers."""
    allowed = DEPTH_MAX - levels_above
    if len(text) <= 2 * allowed or text.count(b"[") + text.count(b"{") <= allowed:
        return
    unescaped = text.replace(b"\\\\", b"").replace(b'\\"', b"")
    marks = unescaped.translate(_ONE_KIND_OF_BRACKET, _NEITHER_BRACKET_NOR_QUOTE).replace(b'""', b"")
    brackets = b"".join(marks.split(b'"')[::2])
    for _ in range(allowed):
        # Each pass removes the innermost containers.
        brackets = brackets.replace(b"[]", b"")
    if brackets:
        raise CommandError(TOO_DEEP)

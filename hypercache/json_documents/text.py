"""JSON text: decoding, encoding, and the limits on nesting and numbers."""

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

_SCAN_FIRST_BYTES_MIN: Final = 64 << 10
"""From this size, the syntax and the depth of a client's text are checked before any value is created."""

_CHUNK_BYTES: Final = 256 << 10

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

_WHITESPACE: Final = b" \t\r\n"
_NEITHER_WHITESPACE_NOR_QUOTE: Final = bytes(set(range(256)) - set(_WHITESPACE + b'"'))

# The most bytes that decoding an escape saves. An escape with several of these prefixes saves their sum.
_ESCAPE_SAVINGS: Final = ((b"\\/", 1), (b"\\u", 3), (b"\\u0", 1), (b"\\u00", 1), (b"\\ud", 1), (b"\\uD", 1))
_ESCAPE_PREFIX_BYTES: Final = 4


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


def least_size(argument: bytes, limit: int) -> int:
    """Return the size of JSON text without whitespace and needless escapes, or a little less. It stops counting above ``limit``.

    It decodes nothing, so numbers and repeated members count as they are written.
    """
    size = start = quotes = 0
    while start < len(argument) and size <= limit:
        chunk = argument[start : start + _CHUNK_BYTES]
        if b"\\" in chunk:
            chunk = chunk.replace(b"\\\\", b"__").replace(b'\\"', b"__")
            if start + len(chunk) < len(argument) and (cut := chunk.rfind(b"\\", 1 - _ESCAPE_PREFIX_BYTES)) > 0:
                chunk = chunk[:cut]
            size -= sum(saving * chunk.count(prefix) for prefix, saving in _ESCAPE_SAVINGS)
        marks = chunk.translate(None, _NEITHER_WHITESPACE_NOR_QUOTE).replace(b'""', b"")
        between_quotes = marks.split(b'"')
        size += len(chunk) - sum(map(len, between_quotes[quotes % 2 :: 2]))
        quotes += len(between_quotes) - 1
        start += len(chunk)
    return size


def compact(argument: bytes) -> bytes:
    """Return the stored form of JSON text from a client. Raises CommandError if it is invalid or too deep."""
    is_large = len(argument) >= _SCAN_FIRST_BYTES_MIN
    try:
        if is_large:
            _skip(argument)
            check_depth(argument, 0)
        value = _decode(argument)
        text = encode_value(value)
    except RecursionError:
        raise CommandError(TOO_DEEP) from None
    except UnicodeDecodeError:
        raise CommandError("ERR invalid JSON: the text is not UTF-8") from None
    except msgspec.DecodeError as error:
        raise CommandError(f"ERR invalid JSON: {str(error).removeprefix('JSON is malformed: ')}") from None
    if len(text) > 2 * DEPTH_MAX and not is_large:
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

"""Text for arbitrary bytes. A backslash is doubled, as in redis-cli, so that no text looks like the escape of other bytes."""

import codecs
import json
import re
import unicodedata
import zlib
from base64 import urlsafe_b64encode
from typing import TYPE_CHECKING, Final

from hypercache.admin.dashboard._limits import DASHBOARD_KEY_MAX_BYTES, DASHBOARD_TEXT_MAX_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable

# Python counts these as printable, but they leave no mark: joiners, fillers, variation selectors and the empty Braille cell.
_BLANK: Final = re.compile("[\u034f\u115f\u1160\u17b4\u17b5\u180b-\u180f\u2800\u3164\ufe00-\ufe0f\uffa0\U000e0100-\U000e01ef]")
_NOT_PLAIN: Final = re.compile("[^ -~\t\n]")
_NOT_ASCII: Final = re.compile("[^ -~]")
_OUTER_SPACE: Final = re.compile(r"\A[ \t\n]|[ \t\n]\Z")
# In a name: tabs and line feeds, and the Greek and Cyrillic letters that touch a Latin one, which they may resemble.
_AMBIGUOUS: Final = re.compile("[\t\n]|(?<=[A-Za-z])[\u0370-\u052f]|[\u0370-\u052f](?=[A-Za-z])")
# The error handler "surrogateescape" decodes a byte that is not UTF-8 to this code plus its value.
_BYTE_BASE: Final = 0xDC00


def display(data: bytes, limit: int = DASHBOARD_TEXT_MAX_BYTES) -> str:
    """Return at most ``limit`` bytes as text, with escapes for what is not visible UTF-8."""
    shown = data if len(data) <= limit else whole_characters(data[:limit])
    text = _escape_invisible(shown.decode(errors="surrogateescape").replace("\\", "\\\\"), _escape)
    text = _OUTER_SPACE.sub(lambda match: _escape(match[0]), text)
    return text if len(data) <= limit else f"{text}… ({len(data) - len(shown):,} more bytes)"


def display_name(data: bytes) -> str:
    """Return a key, field or member as text on one line, which differs from that of the names that resemble it."""
    text = display(data)
    ambiguous = _AMBIGUOUS if unicodedata.is_normalized("NFC", text) else _NOT_ASCII
    text = ambiguous.sub(lambda match: _escape(match[0]), text)
    return text if len(data) <= DASHBOARD_TEXT_MAX_BYTES else f"{text} CRC-32 {zlib.crc32(data):08x}"


def display_json(data: bytes) -> str:
    """Return a part of a JSON document as text, with JSON's own escapes for what is not visible."""
    return _escape_invisible(data.decode(errors="replace"), lambda character: json.dumps(character)[1:-1])


def whole_characters(data: bytes) -> bytes:
    """Return the start of a text without the incomplete character that it may end with."""
    _, length = codecs.utf_8_decode(data, "surrogateescape", False)
    return data[:length]


def key_fields(key: bytes) -> dict[str, str | None]:
    """Return a key's name for display, and its exact bytes in base64 unless it is too long to be opened."""
    return {"name": display_name(key), "key": urlsafe_b64encode(key).decode() if len(key) <= DASHBOARD_KEY_MAX_BYTES else None}


def _escape_invisible(text: str, escape: Callable[[str], str]) -> str:
    def replace(match: re.Match[str]) -> str:
        return match[0] if match[0].isprintable() and not _BLANK.match(match[0]) else escape(match[0])

    return _NOT_PLAIN.sub(replace, text)


def _escape(character: str) -> str:
    """Return the escape of a byte, or that of a character that has several bytes."""
    code = ord(character)
    if code < 0x80 or 0x80 <= code - _BYTE_BASE <= 0xFF:
        return f"\\x{code & 0xFF:02x}"
    return f"\\u{code:04x}" if code <= 0xFFFF else f"\\U{code:08x}"

"""Text for arbitrary bytes."""

from base64 import urlsafe_b64encode
from typing import Final

from hypercache.admin.dashboard._limits import DASHBOARD_KEY_MAX_BYTES, DASHBOARD_TEXT_MAX_BYTES

# Control characters are invisible, and the bidirectional ones reorder the text around them.
_ESCAPES: Final = {code: f"\\x{code:02x}" for code in (*range(9), *range(11, 32), 127)} | {
    code: f"\\u{code:04x}" for code in (*range(0x202A, 0x202F), *range(0x2066, 0x206A))
}


def display(data: bytes, limit: int = DASHBOARD_TEXT_MAX_BYTES) -> str:
    """Return at most ``limit`` bytes as text, with escapes for those that are not printable UTF-8."""
    text = data[:limit].decode("utf-8", "backslashreplace").translate(_ESCAPES)
    return text if len(data) <= limit else f"{text}… ({len(data) - limit:,} more bytes)"


def key_fields(key: bytes) -> dict[str, str | None]:
    """Return a key's name for display, and its exact bytes in base64 unless it is too long to be opened."""
    return {"name": display(key), "key": urlsafe_b64encode(key).decode() if len(key) <= DASHBOARD_KEY_MAX_BYTES else None}

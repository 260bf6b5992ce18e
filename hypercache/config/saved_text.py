"""Decoding of user-supplied text files: byte order marks, UTF-16, UTF-32 and any line ending."""

from __future__ import annotations

import json
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Final

from hypercache.config.choices import did_you_mean
from hypercache.config.pipes import PIPES
from hypercache.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Iterator

_LEGACY: Final = "cp1252"
"""The Western Windows "ANSI" encoding. Almost any bytes are valid in it, so it is only suggested, never detected."""

_MIN_SIMILARITY: Final = 0.7


def read_text(path: str, what: str) -> str:
    """Return a file's text; ``~`` is the home directory. Raises ConfigurationError, naming ``what``, if it is unreadable."""
    return decoded(read_bytes(path, what), path)


def read_bytes(path: str, what: str) -> bytes:
    """Like `read_text`, without decoding."""
    try:
        piped = PIPES.read(at_home(path))
        return Path(at_home(path)).read_bytes() if piped is None else piped
    except OSError as error:
        raise ConfigurationError(f"{what} {path} cannot be read: {error.strerror}{did_you_mean_file(path)}") from None


def lines_of(file: BinaryIO, source: str) -> Iterator[str]:
    """Yield the lines of a file as it is read. Raises ConfigurationError, naming ``source``, for an unknown encoding."""
    first = file.readline()
    if b"\0" in first[:4]:
        # In UTF-16 and UTF-32, a 0x0A byte is not necessarily a line ending.
        yield from decoded(first + file.read(), source).split("\n")
        return
    for number, line in enumerate(chain([first], file), 1):
        # Yields several lines if they end with a lone CR.
        yield from decoded(line, source, number).removesuffix("\n").split("\n")


def decoded(data: bytes, source: str, line: int = 1) -> str:
    r"""Decode UTF-8, UTF-16 or UTF-32, with or without a byte order mark, and normalize line endings to ``\n``.

    ``source`` names the file in errors, and ``line`` is the number of its first line. Raises ConfigurationError for any other
    encoding; the text names the line, the byte and the fix.
    """
    data = in_utf8(data, source)
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line += data.count(b"\n", 0, error.start)
        wrong = data[error.start : error.start + 1]
        character = wrong.decode(_LEGACY, "ignore")
        guess = f" ({character!r} in {_LEGACY}, Windows' own)" if character else ""
        raise ConfigurationError(
            f"{source}, line {line}: byte 0x{wrong.hex()} is not UTF-8{guess}; save the file as UTF-8"
        ) from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def in_utf8(data: bytes, source: str) -> bytes:
    """Return the data converted from UTF-16 or UTF-32 if necessary. Raises ConfigurationError if it is invalid."""
    # JSON's detection uses the byte order mark or the zeros around the first character. It works for any text that starts with
    # ASCII.
    encoding = json.detect_encoding(data)
    if encoding.startswith("utf-8"):
        return data
    try:
        return data.decode(encoding).encode()
    except UnicodeError:
        raise ConfigurationError(
            f"{source} begins as {encoding.upper()}, but is not valid in that encoding; save it as UTF-8"
        ) from None


def at_home(path: str) -> str:
    """Expand a leading ``~``, unless a file with that literal name exists."""
    if not path.startswith("~") or Path(path).exists():
        return path
    try:
        return str(Path(path).expanduser())
    except RuntimeError:
        # The user is unknown.
        return path


def did_you_mean_file(path: str) -> str:
    """Return an error suffix that suggests a similar file in the same directory; empty if there is none."""
    missing = Path(path)
    try:
        siblings = [] if missing.exists() else [each.name for each in missing.parent.iterdir()]
    except OSError:
        return ""
    return did_you_mean(missing.name, siblings, _MIN_SIMILARITY)

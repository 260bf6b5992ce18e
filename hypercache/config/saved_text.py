"""Decoding of user-supplied text files: byte order marks, UTF-16, UTF-32 and any line ending."""

import io
import json
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from hypercache.config.choices import did_you_mean
from hypercache.config.pipes import PIPES
from hypercache.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Iterator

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


def lines_of(file: Any, source: str, errors: str = "strict") -> Iterator[str]:
    r"""Yield the lines of a binary file as it is read, with ``\n`` as their ending, and close it.

    The file is in UTF-8, UTF-16 or UTF-32, with or without a byte order mark. For any other encoding, this raises a
    ConfigurationError that names ``source`` and the line. ``errors`` is as for `bytes.decode`.
    """
    buffered = file if isinstance(file, io.BufferedReader) else io.BufferedReader(file)
    # This looks only at the byte order mark, or at the zeros around the first character, so it never guesses a secret.
    encoding = json.detect_encoding(buffered.peek())
    number = 1
    try:
        with io.TextIOWrapper(buffered, encoding, errors) as text:
            for line in text:
                yield line
                number += 1
    except UnicodeDecodeError as error:
        number += error.object.count(b"\n", 0, error.start)
        raise ConfigurationError(f"{source}, line {number}: invalid {error.encoding.upper()}; save the file as UTF-8") from None


def decoded(data: bytes, source: str, errors: str = "strict") -> str:
    """Return the text of a file's content; see `lines_of`."""
    return "".join(lines_of(io.BytesIO(data), source, errors))


def in_utf8(data: bytes, source: str) -> bytes:
    """Return a PEM file's content in UTF-8. Its comments may have any encoding."""
    return decoded(data, source, "replace").encode()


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

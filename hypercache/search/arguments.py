"""Reads the arguments of the ``FT.*`` commands, and words their errors."""

import re
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.search.limits import QUOTED_MAX_BYTES

if TYPE_CHECKING:
    from collections.abc import Sequence

_INTEGER: Final = re.compile(rb"\+?\d{1,18}")
_NUMBER: Final = re.compile(rb"[+-]?(?:inf(?:inity)?|(?:\d++(?:\.\d*+)?|\.\d++)(?:e[+-]?\d++)?)", re.IGNORECASE)


def decode(data: bytes) -> str:
    """Decode UTF-8 so that `encode` restores any bytes."""
    return data.decode("utf-8", "surrogateescape")


def encode(text: str) -> bytes:
    """The inverse of `decode`."""
    return text.encode("utf-8", "surrogateescape")


def quoted(argument: bytes) -> str:
    """Return the start of an argument in quotes, for an error."""
    return f"'{argument[:QUOTED_MAX_BYTES].decode('utf-8', 'replace')}'"


def unsupported(name: str) -> CommandError:
    """Return the error for a feature of Redis that this plug-in lacks."""
    return CommandError(f"ERR {name} is not supported")


def to_number(argument: bytes) -> float | None:
    """Parse a decimal number or an infinity. Returns None for anything else."""
    return float(argument) if _NUMBER.fullmatch(argument) else None


def parse_number(argument: bytes, name: str) -> float:
    """Parse a number of at least 0. Raises CommandError, which mentions ``name``."""
    number = to_number(argument)
    if number is None or number < 0:
        raise CommandError(f"ERR {name} must be a number of at least 0, not {quoted(argument)}")
    return number


def parse_count(argument: bytes, name: str) -> int:
    """Parse an integer of at least 0. Raises CommandError, which mentions ``name``."""
    if not _INTEGER.fullmatch(argument):
        raise CommandError(f"ERR {name} must be an integer of at least 0, not {quoted(argument)}")
    return int(argument)


class Arguments:
    """A position in a list of arguments, true until the end. Methods raise CommandError if the option ``name`` lacks its value."""

    def __init__(self, arguments: Sequence[bytes]) -> None:
        self._arguments = arguments
        self._position = 0

    def __bool__(self) -> bool:
        return self._position < len(self._arguments)

    def peek(self, ahead: int = 0) -> str:
        """Return a coming argument as an upper-case keyword without consuming it; empty past the end."""
        position = self._position + ahead
        argument = self._arguments[position] if position < len(self._arguments) else b""
        return argument[:QUOTED_MAX_BYTES].upper().decode("utf-8", "replace")

    def accept(self, keyword: str) -> bool:
        """Consume the next argument if it is ``keyword``."""
        is_next = self.peek() == keyword
        self._position += is_next
        return is_next

    def take(self, name: str) -> bytes:
        """Consume the next argument."""
        if not self:
            raise CommandError(f"ERR {name} needs a value")
        self._position += 1
        return self._arguments[self._position - 1]

    def keyword(self, name: str = "") -> str:
        """Consume the next argument as an upper-case keyword."""
        keyword = self.peek()
        self.take(name)
        return keyword

    def count(self, name: str) -> int:
        """Consume an integer of at least 0."""
        return parse_count(self.take(name), name)

    def counted(self, name: str) -> Sequence[bytes]:
        """Consume a count and that many arguments."""
        count = parse_count(self.take(name), f"the count after {name}")
        values = self._arguments[self._position : self._position + count]
        if len(values) < count:
            raise CommandError(f"ERR {name} announces {count} arguments, but only {len(values)} follow")
        self._position += count
        return values

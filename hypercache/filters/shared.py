"""Argument parsing, memory checks and chunked dumps for both kinds of filter."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from twisted.plugin import IPlugin
from zope.interface import implementer

from hypercache.commands import Blob, CommandError, is_integer, memory_refusal
from hypercache.interfaces import IModuleDeclaration

if TYPE_CHECKING:
    from hypercache.commands import Session

FORMAT: Final = b"\x01"
"""The first byte of a stored filter: the version of its layout."""

CAPACITY_MAX: Final = 1 << 30
EXPANSION_MAX: Final = 32_768
COUNTER_MAX: Final = 1 << 48
"""The limit for counters in a loaded header. It keeps their sums within 64 bits."""

CHUNK_BYTES: Final = 1 << 20
"""The size of a SCANDUMP chunk, which LOADCHUNK must be able to replicate as a delta."""

NOT_FOUND: Final = "ERR not found"
EXISTS: Final = "ERR item exists"
UNKNOWN_ARGUMENT: Final = "Unknown argument received"
DAMAGED: Final = "ERR the filter is damaged, or was written by a later release"

Reserve = Callable[[int, int], None]
"""Takes a filter's new and current size in bytes, and raises NoMemoryError if it may not grow."""

Extent = tuple[int, int]
"""The offset and length of a sub-filter's data in its blob."""


@implementer(IPlugin, IModuleDeclaration)
class FiltersModule:
    """The entry in MODULE LIST, by which clients detect the filters of Redis 8.0."""

    name = "bf"
    version = 80000


class NoMemoryError(CommandError):
    """A filter may not be created or grow."""


def reserve_for(session: Session) -> Reserve:
    """Return the memory check for the selected store."""

    def reserve(size: int, size_before: int) -> None:
        if reason := memory_refusal(session, size, size_before):
            raise NoMemoryError(f"ERR Insufficient memory to {'expand' if size_before else 'create'} filter: {reason}")

    return reserve


def integer_argument(argument: bytes, error_line: str, valid: range | None = None, range_error_line: str = "") -> int:
    """Parse an integer. Raises CommandError with one of the lines if it is malformed or not in ``valid``."""
    if not is_integer(argument):
        raise CommandError(error_line)
    number = int(argument)
    if valid is not None and number not in valid:
        raise CommandError(range_error_line or error_line)
    return number


def arity_error(args: list[bytes]) -> CommandError:
    """Return the error for a request with the wrong number of arguments."""
    return CommandError(f"ERR wrong number of arguments for '{args[0].lower().decode()}' command")


def read_or_none(look_up: Callable[[], Blob | None]) -> Blob | None:
    """Return a blob, or None if its key is missing or has another type. Redis treats both alike in some commands."""
    try:
        return look_up()
    except CommandError as error:
        if not error.line.startswith("WRONGTYPE"):
            raise
        return None


def locate(extents: Sequence[Extent], position: int) -> Extent | None:
    """Return the rest of the sub-filter at a 0-based position in the data of all sub-filters; None if there is none."""
    for offset, length in extents if position >= 0 else ():
        if position < length:
            return offset + position, length - position
        position -= length
    return None


def read_chunk(blob: Blob, extents: Sequence[Extent], iterator: int) -> tuple[int, bytes]:
    """Return the next SCANDUMP iterator and chunk, or (0, b"") at the end. An iterator is 1 more than the bytes already dumped."""
    rest = locate(extents, iterator - 1)
    if rest is None:
        return 0, b""
    chunk = blob.read(rest[0], min(rest[1], CHUNK_BYTES))
    return iterator + len(chunk), chunk

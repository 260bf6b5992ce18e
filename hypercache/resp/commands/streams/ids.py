"""Parsing of stream IDs, and encoding of stream entries."""

from collections.abc import Sequence
from typing import Final

from hypercache.errors import CommandError
from hypercache.resp.replies import array, bulk, bulks
from hypercache.values.streams import LAST, ZERO, Entry, Id, id_after, id_before

_INVALID: Final = "ERR Invalid stream ID specified as stream command argument"
_UINT64_MAX: Final = (1 << 64) - 1
_DIGITS_MAX: Final = 127

NEW_CONSUMER: Final = "xgroup-createconsumer"
"""The keyspace event for a new consumer, whichever command created it."""


def _number(text: bytes) -> int:
    if not text.isdigit() or len(text) > _DIGITS_MAX or int(text) > _UINT64_MAX:
        raise CommandError(_INVALID)
    return int(text)


def parse_id(argument: bytes, default_sequence: int = 0) -> Id:
    """Parse ``milliseconds[-sequence]``, with a default for the sequence. Raises CommandError if it is invalid."""
    milliseconds, dash, number = argument.partition(b"-")
    return _number(milliseconds), _number(number) if dash else default_sequence


def parse_bound(argument: bytes, default_sequence: int = 0) -> tuple[Id, bool]:
    """Parse one end of a range (``-`` and ``+`` are the minimum and maximum). Also return whether ``(`` excludes it."""
    if argument in (b"-", b"+"):
        return (ZERO if argument == b"-" else LAST), False
    if len(argument) > 1 and argument[:1] == b"(":
        return parse_id(argument[1:], default_sequence), True
    return parse_id(argument, default_sequence), False


def parse_range(first: bytes, last: bytes) -> tuple[Id, Id]:
    """Parse an inclusive ID range. Raises CommandError for an invalid ID, or an exclusive end without a neighbouring ID."""
    return parse_first(first), _parse_last(last)


def parse_first(argument: bytes) -> Id:
    """Parse the start of a range into an inclusive ID."""
    entry, excluded = parse_bound(argument)
    found = id_after(entry) if excluded else entry
    if found is None:
        raise CommandError("ERR invalid start ID for the interval")
    return found


def _parse_last(argument: bytes) -> Id:
    entry, excluded = parse_bound(argument, _UINT64_MAX)
    found = id_before(entry) if excluded else entry
    if found is None:
        raise CommandError("ERR invalid end ID for the interval")
    return found


def id_text(entry: Id) -> bytes:
    """Format an ID."""
    return b"%d-%d" % entry


def entry_reply(entry: Entry) -> bytes:
    """Encode an entry: its ID, then its fields and values."""
    return array([bulk(id_text(entry[0])), bulks(entry[1])])


def entries_reply(entries: Sequence[Entry]) -> bytes:
    """Encode an array of entries."""
    return array([entry_reply(entry) for entry in entries])

"""The ids of stream entries as commands have them, and entries as they are answered."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from hypercache.errors import CommandError
from hypercache.resp.replies import array, bulk, bulks
from hypercache.values.streams import LAST, ZERO, Entry, Id, id_before, id_behind

_INVALID: Final = "ERR Invalid stream ID specified as stream command argument"
_UINT64_MAX: Final = (1 << 64) - 1
_DIGITS_MAX: Final = 127

NEW_CONSUMER: Final = "xgroup-createconsumer"
"""What events call a consumer that is new to its group, whichever command named it."""


def _number(text: bytes) -> int:
    if not text.isdigit() or len(text) > _DIGITS_MAX or int(text) > _UINT64_MAX:
        raise CommandError(_INVALID)
    return int(text)


def parse_id(argument: bytes, otherwise: int = 0) -> Id:
    """Return an id, ``milliseconds[-number]``; ``otherwise`` is the default number. Raises CommandError if it is invalid."""
    milliseconds, dash, number = argument.partition(b"-")
    return _number(milliseconds), _number(number) if dash else otherwise


def parse_bound(argument: bytes, otherwise: int = 0) -> tuple[Id, bool]:
    """Return one end of a range, ``-`` and ``+`` being the first and the last; and whether ``(`` leaves it out."""
    if argument in (b"-", b"+"):
        return (ZERO if argument == b"-" else LAST), False
    if len(argument) > 1 and argument[:1] == b"(":
        return parse_id(argument[1:], otherwise), True
    return parse_id(argument, otherwise), False


def parse_range(first: bytes, last: bytes) -> tuple[Id, Id]:
    """Return the first and last id of a range. Raises CommandError if an id is invalid, or nothing can lie in the range."""
    return parse_first(first), _parse_last(last)


def parse_first(argument: bytes) -> Id:
    """Return the first id of a range."""
    entry, excluded = parse_bound(argument)
    found = id_behind(entry) if excluded else entry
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
    """Return an id as it is written."""
    return b"%d-%d" % entry


def entry_reply(entry: Entry) -> bytes:
    """Return an entry: its id, and its fields and values."""
    return array([bulk(id_text(entry[0])), bulks(entry[1])])


def entries_reply(entries: Sequence[Entry]) -> bytes:
    """Return several entries."""
    return array([entry_reply(entry) for entry in entries])

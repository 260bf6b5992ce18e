"""Parsing and formatting of sorted set scores and ranges, compatible with Redis."""

import re
from math import inf, isnan
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.resp.arguments import parse_int
from hypercache.resp.replies import array, bulk, bulks, double

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.values.sorted_sets import SortedSet

    Pairs = Iterable[tuple[float, bytes]]

_NOT_A_FLOAT: Final = "value is not a valid float"
_NUMBER: Final = re.compile(rb"[+-]?(inf(?:inity)?|0x[0-9a-f.]+(?:p[+-]?\d+)?|(?:\d+\.?\d*|\.\d+)(?:e[+-]?\d+)?)", re.IGNORECASE)


def parse_double(argument: bytes, refusal: str = _NOT_A_FLOAT) -> float:
    """Parse a number as strtod does. Raises CommandError with the text ``refusal`` if it is invalid or out of range."""
    match = _NUMBER.fullmatch(argument)
    number = _value_of(argument) if match is not None else None
    if match is None or number is None or (abs(number) == inf and match[1][:1].lower() != b"i"):
        raise CommandError(f"ERR {refusal}")
    return number


def _value_of(text: bytes) -> float | None:
    try:
        return float.fromhex(text.decode()) if b"x" in text.lower() else float(text)
    except ValueError, OverflowError:
        return None


class Range(msgspec.Struct, frozen=True):
    """A possibly empty half-open range of ranks."""

    begin: int
    end: int

    def of(self, value: SortedSet, *, reverse: bool = False, skipped: int = 0, count: int = -1) -> list[tuple[float, bytes]]:
        """Return the (score, member) pairs, after an offset and up to ``count``. A negative count means all."""
        if skipped < 0:
            return []
        if reverse:
            end = self.end - skipped
            begin = self.begin if count < 0 else max(self.begin, end - count)
        else:
            begin = self.begin + skipped
            end = self.end if count < 0 else min(self.end, begin + count)
        found = list(value.order[begin:end]) if begin < end else []
        return found[::-1] if reverse else found


def by_rank(first: bytes, last: bytes, value: SortedSet | None) -> Range:
    """Parse an inclusive rank range; negative ranks count from the end. Raises CommandError for non-integers."""
    begin, end, length = parse_int(first), parse_int(last), len(value or ())
    begin = max(0, begin + length) if begin < 0 else begin
    end = min(end + length if end < 0 else end, length - 1) + 1
    return Range(begin, max(begin, end))


def by_score(lowest: bytes, highest: bytes, value: SortedSet | None) -> Range:
    """Parse a score range; a leading ``(`` excludes an end. Raises CommandError for invalid numbers."""
    bounds = [(each[:1] == b"(", _bound(each.removeprefix(b"("))) for each in (lowest, highest)]
    if value is None:
        return Range(0, 0)
    (without_low, low), (without_high, high) = bounds
    begin = value.before_score(low, with_it=without_low)
    return Range(begin, max(begin, value.before_score(high, with_it=not without_high)))


def _bound(text: bytes) -> float:
    # As in strtod, leading spaces are skipped and an empty string is 0.
    number = parse_double(text.lstrip() or b"0", "min or max is not a float") if text == text.rstrip() or not text.strip() else None
    if number is None or isnan(number):
        raise CommandError("ERR min or max is not a float")
    return number


def by_lex(lowest: bytes, highest: bytes, value: SortedSet | None) -> Range:
    """Parse a lexicographical range: ``[a``, ``(a``, ``-``, ``+``. Raises CommandError if it is invalid."""
    for each in (lowest, highest):
        if each[:1] not in (b"[", b"(") and each not in (b"-", b"+"):
            raise CommandError("ERR min or max not valid string range item")
    if value is None or lowest == b"+" or highest == b"-":
        return Range(0, 0)
    begin = 0 if lowest == b"-" else value.before_member(lowest[1:], with_it=lowest[:1] == b"(")
    end = len(value) if highest == b"+" else value.before_member(highest[1:], with_it=highest[:1] == b"[")
    return Range(begin, max(begin, end))


def pairs_reply(resp: int, pairs: Pairs, *, with_scores: bool, nested: bool | None = None) -> bytes:
    """Encode members, optionally with scores. ``nested`` wraps each pair in an array; None does so for RESP3 only."""
    if not with_scores:
        return bulks([member for _, member in pairs])
    if (resp > 2) if nested is None else nested:
        return array([array([bulk(member), double(resp, score)]) for score, member in pairs])
    return array([part for score, member in pairs for part in (bulk(member), double(resp, score))])

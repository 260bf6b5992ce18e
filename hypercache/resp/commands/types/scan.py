"""What HSCAN, SSCAN and ZSCAN have in common: one value, scanned."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeVar

from hypercache.errors import CommandError
from hypercache.resp.arguments import SYNTAX_ERROR, parse_cursor, parse_int
from hypercache.resp.glob import Glob
from hypercache.resp.replies import array, bulk, bulks
from hypercache.resp.typed import look_up

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.resp.session import Session
    from hypercache.values.members import Members

_SMALL_COUNT: Final = 128
"""A value of no more members is answered whole, as Redis does with those that it packs."""

_UNSAID: Final = (10, Glob(b"*"))
"""How many members, and which, where nobody says so."""

_Value = TypeVar("_Value")


def scan(
    session: Session,
    args: list[bytes],
    kind: type[_Value],
    members_of: Callable[[_Value], Members],
    shown: Callable[[_Value, bytes], Iterable[bytes]],
) -> bytes:
    """Answer the next cursor and some members: ``… key cursor [MATCH pattern] [COUNT count]``. ``shown`` encodes a member."""
    cursor = parse_cursor(args[2])
    value = look_up(session, args[1], kind)
    if value is None:
        return array([bulk(b"0"), bulks([])])
    count, pattern = _options(args)
    members = members_of(value)
    cursor, found = members.scan(cursor, max(count, _SMALL_COUNT) if len(members) <= _SMALL_COUNT else count)
    if not pattern.matches_all:
        found = list(filter(pattern.matches, found))
    return array([bulk(b"%d" % cursor), bulks([text for each in found for text in shown(value, each)])])


def _options(args: list[bytes]) -> tuple[int, Glob]:
    if len(args) == 3:
        return _UNSAID
    count, pattern = 10, b"*"
    for at in range(3, len(args), 2):
        name = args[at].upper()
        if at + 1 == len(args) or name not in (b"COUNT", b"MATCH"):
            raise CommandError(SYNTAX_ERROR)
        if name == b"MATCH":
            pattern = args[at + 1]
            continue
        count = parse_int(args[at + 1])
        if count < 1:
            raise CommandError(SYNTAX_ERROR)
    return count, Glob(pattern)

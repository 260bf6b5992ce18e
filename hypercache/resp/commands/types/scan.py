"""What HSCAN, SSCAN and ZSCAN have in common: one value, scanned."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeVar

from hypercache.errors import CommandError
from hypercache.resp.arguments import NOVALUES_ERROR, SYNTAX_ERROR, parse_cursor, parse_int
from hypercache.resp.glob import Glob
from hypercache.resp.replies import array, bulk, bulks
from hypercache.resp.typed import look_up

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.resp.session import Session
    from hypercache.values.members import Members

_SMALL_COUNT: Final = 128
"""A value of no more members is answered whole, as Redis does with those that it packs."""

_UNSAID: Final = (10, Glob(b"*"), False)
"""How many members, and which, where nobody says so."""

_Value = TypeVar("_Value")


def scan(
    session: Session,
    args: list[bytes],
    kind: type[_Value],
    members_of: Callable[[_Value], Members],
    shown: Callable[[_Value, bytes], Iterable[bytes]],
    *,
    knows_novalues: bool = False,
) -> bytes:
    """Answer the next cursor and some members: ``… key cursor [MATCH pattern] [COUNT count]``. ``shown`` encodes a member."""
    cursor = parse_cursor(args[2])
    value = look_up(session, args[1], kind)
    if value is None:
        return array([bulk(b"0"), bulks([])])
    count, pattern, members_only = _options(args, knows_novalues=knows_novalues)
    members = members_of(value)
    cursor, found = members.scan(cursor, max(count, _SMALL_COUNT) if len(members) <= _SMALL_COUNT else count)
    if not pattern.matches_all:
        found = list(filter(pattern.matches, found))
    return array([bulk(b"%d" % cursor), bulks(found if members_only else [text for each in found for text in shown(value, each)])])


def _options(args: list[bytes], *, knows_novalues: bool) -> tuple[int, Glob, bool]:
    if len(args) == 3:
        return _UNSAID
    count, pattern, members_only = 10, b"*", False
    words = iter(args[3:])
    for name in map(bytes.upper, words):
        if name == b"NOVALUES":
            if not knows_novalues:
                raise CommandError(NOVALUES_ERROR)
            members_only = True
            continue
        argument = next(words, None)
        if argument is None or name not in (b"COUNT", b"MATCH"):
            raise CommandError(SYNTAX_ERROR)
        if name == b"MATCH":
            pattern = argument
            continue
        count = parse_int(argument)
        if count < 1:
            raise CommandError(SYNTAX_ERROR)
    return count, Glob(pattern), members_only

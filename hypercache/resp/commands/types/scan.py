"""Shared implementation of HSCAN, SSCAN and ZSCAN."""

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
"""A collection up to this size is returned in one reply, as Redis does for its packed encodings."""

_DEFAULTS: Final = (10, Glob(b"*"), False)
"""Default count, pattern and whether only the members are returned."""

_Value = TypeVar("_Value")


def scan(
    session: Session,
    args: list[bytes],
    kind: type[_Value],
    members_of: Callable[[_Value], Members],
    expand: Callable[[_Value, bytes], Iterable[bytes]],
    *,
    members_option: bytes = b"",
) -> bytes:
    """Run ``… key cursor [MATCH pattern] [COUNT count]``. ``expand`` returns the reply elements for one member.

    ``members_option`` is the option, if any, that asks for the members alone.
    """
    cursor = parse_cursor(args[2])
    value = look_up(session, args[1], kind, ())
    if value is None:
        return array([bulk(b"0"), bulks([])])
    count, pattern, members_only = _options(args, members_option)
    members = members_of(value)
    cursor, found = members.scan(cursor, max(count, _SMALL_COUNT) if len(members) <= _SMALL_COUNT else count)
    if not pattern.matches_all:
        found = list(filter(pattern.matches, found))
    return array(
        [bulk(b"%d" % cursor), bulks(found if members_only else [element for each in found for element in expand(value, each)])]
    )


def _options(args: list[bytes], members_option: bytes) -> tuple[int, Glob, bool]:
    if len(args) == 3:
        return _DEFAULTS
    count, pattern, members_only = 10, b"*", False
    words = iter(args[3:])
    for name in map(bytes.upper, words):
        if name and name == members_option:
            members_only = True
            continue
        if name == b"NOVALUES":
            raise CommandError(NOVALUES_ERROR)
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

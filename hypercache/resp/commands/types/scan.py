"""Shared implementation of HSCAN, SSCAN and ZSCAN."""

from typing import TYPE_CHECKING, Final
from zlib import crc32

from hypercache.errors import CommandError
from hypercache.resp.arguments import NOVALUES_ERROR, SYNTAX_ERROR, parse_cursor, parse_int
from hypercache.resp.glob import Glob
from hypercache.resp.replies import array, bulk, bulks
from hypercache.resp.typed import look_up
from hypercache.values import type_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.resp.session import Session
    from hypercache.values.members import Members

_SMALL_COUNT: Final = 128
"""A collection up to this size may be packed. Its members then have no stable positions, so it is scanned by their checksums."""

_CHECKSUMS_MAX_COUNT: Final = 1024
"""A scan by checksums starts again, by positions, if the collection grows beyond this size. Each step reads all members."""

_BY_CHECKSUM: Final = 1 << 30
"""A cursor from here on is this number plus the lowest checksum of the next members. A lower cursor is a position."""

_CHECKSUMS_COUNT: Final = 1 << 29  # so that a cursor fits into a signed 32-bit integer

_COMPACT: Final = ("listpack", "listpackex", "intset")
"""The encodings for which Redis ignores COUNT."""

_DEFAULTS: Final = (10, Glob(b"*"), False)
"""Default count, pattern and whether only the members are returned."""


def scan[Value](
    session: Session,
    args: list[bytes],
    kind: type[Value],
    members_of: Callable[[Value], Members],
    expand: Callable[[Value, bytes], Iterable[bytes]],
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
    found = _all_of(members, _SMALL_COUNT if cursor < _BY_CHECKSUM else _CHECKSUMS_MAX_COUNT)
    if found is None:
        cursor, found = members.scan(cursor, count)
    elif cursor < _BY_CHECKSUM and (len(found) <= count or type_of(value).encoding(value, session.server.packing) in _COMPACT):
        cursor = 0
    else:
        cursor, found = _scan_by_checksum(found, cursor, count)
    if not pattern.matches_all:
        found = list(filter(pattern.matches, found))
    return array(
        [bulk(b"%d" % cursor), bulks(found if members_only else [element for each in found for element in expand(value, each)])]
    )


def _all_of(members: Members, limit: int) -> list[bytes] | None:
    """Return all members, or None if they take more than ``limit`` positions. Expired fields of a hash take positions too."""
    if len(members) > limit:
        return None
    rest, found = members.scan(0, limit)
    return None if rest else found


def _scan_by_checksum(members: list[bytes], cursor: int, count: int) -> tuple[int, list[bytes]]:
    """Return the next cursor and a page. Members with equal checksums are on the same page."""
    cursors = ((_BY_CHECKSUM + crc32(member) % _CHECKSUMS_COUNT, member) for member in members)
    rest = sorted(each for each in cursors if each[0] >= cursor)
    if len(rest) <= count:
        return 0, [member for _, member in rest]
    last = rest[count - 1][0]
    return last + 1, [member for position, member in rest if position <= last]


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

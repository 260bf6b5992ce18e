"""SORT: the members of a list, a set or a sorted set in another order."""

from __future__ import annotations

import re
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.resp.arguments import SYNTAX_ERROR, parse_int
from hypercache.resp.commands.types.strings import WRONG_TYPE
from hypercache.resp.execution.internal_request import runs_at_once
from hypercache.resp.replies import array, bulk_or_nil, integer
from hypercache.resp.reply_limit import Repeats
from hypercache.resp.table import command
from hypercache.resp.typed import stored
from hypercache.values import type_of
from hypercache.values.hashes import Hash
from hypercache.values.lists import List
from hypercache.values.sets import Set
from hypercache.values.sorted_sets import SortedSet

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.resp.session import Session

_GROUP: Final = "generic"
_NUMBER: Final = re.compile(rb"\s*[+-]?(inf(inity)?|(\d+\.?\d*|\.\d+)(e[+-]?\d+)?)", re.IGNORECASE)
_NOT_NUMBERS: Final = "ERR One or more scores can't be converted into double"


class _Options(msgspec.Struct):
    """What SORT is asked for."""

    by: bytes | None = None
    gets: list[bytes] = msgspec.field(default_factory=list)
    first: int = 0
    count: int = -1
    descending: bool = False
    alpha: bool = False
    target: bytes | None = None

    @property
    def sorts(self) -> bool:
        """Whether there is anything to sort by: a constant pattern says that there is not."""
        return self.by is None or b"*" in self.by


def _parse(args: list[bytes], *, may_store: bool, others_elsewhere: bool) -> _Options:
    options = _Options()
    at = 2
    while at < len(args):
        name, left = args[at].upper(), len(args) - at - 1
        if name in (b"ASC", b"DESC"):
            options.descending = name == b"DESC"
        elif name == b"ALPHA":
            options.alpha = True
        elif name == b"LIMIT" and left >= 2:
            options.first, options.count = parse_int(args[at + 1]), parse_int(args[at + 2])
            at += 2
        elif name == b"STORE" and left and may_store:
            at += 1
            options.target = args[at]
        elif name in (b"BY", b"GET") and left:
            at += 1
            if others_elsewhere and (name == b"GET" or b"*" in args[at]):
                raise CommandError(f"ERR {name.decode()} option of SORT denied in Cluster mode.")
            if name == b"BY":
                options.by = args[at]
            else:
                options.gets.append(args[at])
        else:
            raise CommandError(SYNTAX_ERROR)
        at += 1
    return options


def _by_pattern(session: Session, pattern: bytes, member: bytes, repeats: Repeats) -> bytes | None:
    """Return what is under the key, or the field of a hash, that a pattern names for a member."""
    if pattern == b"#":
        repeats.note(member, len(member))
        return member
    before, star, behind = pattern.partition(b"*")
    if not star:
        repeats.add(0)
        return None
    end, _, field = behind.partition(b"->")
    key = before + member + (end if field else behind)
    value: Any = session.store.get(key)
    if field:
        is_hash = value is not None and issubclass(type_of(value).values, Hash)
        found = session.store.current(key, value) if is_hash else None
        value = None if found is None else found.get(field)
    string = value if type(value) is bytes else None
    repeats.note((key, field), len(string or b""))
    return string


def _score(text: bytes | None) -> float:
    if text is None:
        return 0.0
    if text and not _NUMBER.fullmatch(text):
        raise CommandError(_NOT_NUMBERS)
    return float(text or 0)


def _ordered(session: Session, members: Sequence[bytes], options: _Options) -> list[bytes]:
    repeats = Repeats(session, writes=options.target is not None)
    weights = members if options.by is None else [_by_pattern(session, options.by, member, repeats) for member in members]
    # What has no weight comes first. Of members with the same score the text decides, so that the order is not any.
    ranks: list[Any] = (
        [(weight is not None, weight or b"") for weight in weights]
        if options.alpha
        else [*zip(map(_score, weights), members, strict=True)]
    )
    return [members[at] for at in sorted(range(len(members)), key=ranks.__getitem__, reverse=options.descending)]


def _members_of(session: Session, value: Any, kind: type | None) -> list[bytes]:
    if kind is SortedSet:
        return [member for _, member in value.order]
    return value.shown(session.server.packing) if kind is Set else list(value)


def _sort(session: Session, args: list[bytes], *, may_store: bool) -> bytes:
    options = _parse(args, may_store=may_store, others_elsewhere=not runs_at_once(session))
    value: Any = session.store.get(args[1])
    kind = None if value is None else type_of(value).values
    if kind not in (None, List, Set, SortedSet):
        raise CommandError(WRONG_TYPE)
    members: list[bytes] = [] if value is None else _members_of(session, value, kind)
    if not options.sorts and kind is Set and (options.target is not None or session.scripted):
        options.by, options.alpha = None, True
    if options.sorts:
        members = _ordered(session, members, options)
    elif options.descending and kind is not Set:
        members.reverse()
    first = min(max(options.first, 0), len(members))
    members = members[first : len(members) if options.count < 0 else first + options.count]
    repeats = Repeats(session, writes=options.target is not None)
    found = [_by_pattern(session, get, member, repeats) for member in members for get in options.gets] if options.gets else members
    if options.target is None:
        return array([bulk_or_nil(session.resp, each) for each in found])
    stored(session, options.target, List([each or b"" for each in found]), "l", "sortstore")
    return integer(len(found))


def _keys_of(request: Sequence[bytes]) -> Sequence[int]:
    places = [1]
    at = 2
    while at < len(request):
        name = request[at].upper()
        if name == b"STORE" and at + 1 < len(request):
            places = [1, at + 1]
        at += {b"LIMIT": 3, b"BY": 2, b"GET": 2, b"STORE": 2}.get(name, 1)
    return places


def _reaches(request: Sequence[bytes]) -> str:
    """Return the error line for who may not read the keys that patterns lead to."""
    at = 2
    while at + 1 < len(request):
        name = request[at].upper()
        if name == b"GET" or (name == b"BY" and b"*" in request[at + 1]):
            return f"ERR {name.decode()} option of SORT denied due to insufficient ACL permissions."
        at += {b"LIMIT": 3, b"BY": 2, b"STORE": 2}.get(name, 1)
    return ""


_command = partial(command, group=_GROUP, belongs="set sortedset list dangerous")


@_command(
    "sort",
    -2,
    "write denyoom",
    "Sorts the elements in a list, a set, or a sorted set, optionally storing the result.",
    find_keys=_keys_of,
    access="RO access, OW update",
    wants=lambda request: "TYPES" if len(_keys_of(request)) > 1 else "",
    reaches=_reaches,
)
def sort(session: Session, args: list[bytes]) -> bytes:
    """Answer members in order, or store them.

    ``SORT key [BY pattern] [LIMIT first count] [GET pattern …] [ASC|DESC] [ALPHA] [STORE key]``
    """
    return _sort(session, args, may_store=True)


@_command(
    "sort_ro",
    -2,
    "readonly",
    "Returns the sorted elements of a list, a set, or a sorted set.",
    keys=(1, 1, 1),
    since="7.0.0",
    reaches=_reaches,
)
def sort_ro(session: Session, args: list[bytes]) -> bytes:
    """Do as SORT, without STORE."""
    return _sort(session, args, may_store=False)

"""SORT and SORT_RO."""

import re
from functools import partial
from itertools import islice, pairwise
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.resp.arguments import SYNTAX_ERROR, parse_int
from hypercache.resp.commands.types.strings import WRONG_TYPE
from hypercache.resp.execution.internal_request import runs_locally
from hypercache.resp.metadata import allocations
from hypercache.resp.placement import spread_error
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
_SAMPLE_COUNT: Final = 32
_NOT_NUMBERS: Final = "ERR One or more scores can't be converted into double"


class _Options(msgspec.Struct):
    """Parsed SORT options."""

    by: bytes | None = None
    gets: list[bytes] = msgspec.field(default_factory=list)
    first: int = 0
    count: int = -1
    descending: bool = False
    alpha: bool = False
    target: bytes | None = None

    @property
    def sorts(self) -> bool:
        """Whether to sort at all. A BY pattern without ``*`` disables sorting."""
        return self.by is None or b"*" in self.by


def _parse(session: Session, args: list[bytes], *, may_store: bool) -> _Options:
    options = _Options()
    i = 2
    while i < len(args):
        name, remaining = args[i].upper(), len(args) - i - 1
        if name in (b"ASC", b"DESC"):
            options.descending = name == b"DESC"
        elif name == b"ALPHA":
            options.alpha = True
        elif name == b"LIMIT" and remaining >= 2:
            options.first, options.count = parse_int(args[i + 1]), parse_int(args[i + 2])
            i += 2
        elif name == b"STORE" and remaining and may_store:
            i += 1
            options.target = args[i]
        elif name in (b"BY", b"GET") and remaining:
            i += 1
            if (name == b"GET" or b"*" in args[i]) and not runs_locally(session):
                is_spread = not (session.clustered or session.store.log is not None or session.store.source is not None)
                hint = f" {spread_error(session.store, 'It')}" if is_spread else ""
                raise CommandError(f"ERR {name.decode()} option of SORT denied in Cluster mode.{hint}")
            if name == b"BY":
                options.by = args[i]
            else:
                options.gets.append(args[i])
        else:
            raise CommandError(SYNTAX_ERROR)
        i += 1
    return options


def _by_pattern(session: Session, pattern: bytes, member: bytes, repeats: Repeats) -> bytes | None:
    """Substitute a member into a pattern and return the value of that key or hash field."""
    if pattern == b"#":
        repeats.note(member, len(member))
        return member
    before, star, after = pattern.partition(b"*")
    if not star:
        repeats.add(0)
        return None
    end, _, field = after.partition(b"->")
    key = before + member + (end if field else after)
    value: Any = session.store.get(key)
    if field:
        is_hash = value is not None and issubclass(type_of(value).values, Hash)
        found = session.store.current(key, value, named=()) if is_hash else None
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
    # Members without a weight come first. Equal scores are ordered by member, so that the result is deterministic.
    ranks: list[Any] = (
        [(weight is not None, weight or b"") for weight in weights]
        if options.alpha
        else [*zip(map(_score, weights), members, strict=True)]
    )
    return [members[i] for i in sorted(range(len(members)), key=ranks.__getitem__, reverse=options.descending)]


def _members_of(session: Session, value: Any, kind: type | None) -> list[bytes]:
    if kind is SortedSet:
        return [member for _, member in value.order]
    return value.shown(session.server.packing) if kind is Set else list(value)


def _sort(session: Session, args: list[bytes], *, may_store: bool) -> bytes:
    options = _parse(session, args, may_store=may_store)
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
    positions = [1]
    i = 2
    while i < len(request):
        name = request[i].upper()
        if name == b"STORE" and i + 1 < len(request):
            positions = [1, i + 1]
        i += {b"LIMIT": 3, b"BY": 2, b"GET": 2, b"STORE": 2}.get(name, 1)
    return positions


def _pattern_acl_error(request: Sequence[bytes]) -> str:
    """Return the error for a user without access to all keys if the request uses key patterns, otherwise ""."""
    i = 2
    while i + 1 < len(request):
        name = request[i].upper()
        if name == b"GET" or (name == b"BY" and b"*" in request[i + 1]):
            return f"ERR {name.decode()} option of SORT denied due to insufficient ACL permissions."
        i += {b"LIMIT": 3, b"BY": 2, b"STORE": 2}.get(name, 1)
    return ""


def _selected(store: Any, request: list[bytes]) -> allocations.Extent:
    """Select the collection, and what the patterns fetch for its elements, judging by a sample."""
    extents = [allocations.extent_of(store, request[1], (List, Set, SortedSet))]
    patterns = [pattern for name, pattern in pairwise(request[2:]) if name.upper() in (b"BY", b"GET")]
    value = store.stored(request[1]) if patterns else ()
    sample = list(islice(value, _SAMPLE_COUNT))
    for pattern in patterns:
        before, star, after = pattern.partition(b"*")
        end, _, field = after.partition(b"->")
        if not star:
            extents.append(extents[0])
            continue
        if field:
            fetched = [allocations.part_of(store, before + member + end, Hash, lambda _: 1) for member in sample]
        else:
            fetched = [allocations.extent_of(store, before + member + after, bytes) for member in sample]
        extents.append(allocations.Extent(allocations.total(fetched).size * len(value) // len(sample), 2 * len(value)))
    return allocations.total(extents)


_command = partial(command, group=_GROUP, belongs="set sortedset list dangerous")


@_command(
    "sort",
    -2,
    "write denyoom",
    "Sorts the elements in a list, a set, or a sorted set, optionally storing the result.",
    find_keys=_keys_of,
    access="RO access, OW update",
    reaches=_pattern_acl_error,
    syntax=(
        "&key [BY:~pattern] [LIMIT:offset_count={#offset #count}] [GET:~pattern++] [order=(ASC|DESC)] [sorting=ALPHA] "
        "[STORE:&destination]"
    ),
    key_specs="RO access @1, RO access @?, OW update @?",
    allocates=allocations.stores(_selected),
    complexity="O(N log N) for N elements",
)
def sort(session: Session, args: list[bytes]) -> bytes:
    """Reply with the sorted elements, or store them.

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
    reaches=_pattern_acl_error,
    syntax="&key [BY:~pattern] [LIMIT:offset_count={#offset #count}] [GET:~pattern++] [order=(ASC|DESC)] [sorting=ALPHA]",
    key_specs="RO access @1, RO access @?",
    allocates=allocations.computes(_selected),
    complexity="O(N log N) for N elements",
)
def sort_ro(session: Session, args: list[bytes]) -> bytes:
    """SORT without the STORE option."""
    return _sort(session, args, may_store=False)

"""Set commands."""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import SYNTAX_ERROR, parse_int
from hypercache.resp.commands.types.lists import counted_keys, positive
from hypercache.resp.commands.types.scan import scan
from hypercache.resp.metadata import allocations
from hypercache.resp.replies import EMPTY_ARRAY, ONE, ZERO, array, bulk, bulks, integer, nil, set_of
from hypercache.resp.reply_limit import random_reply
from hypercache.resp.table import Command, command
from hypercache.resp.typed import changed, look_up, own, stored
from hypercache.values.members import RANDOM_SAMPLE_MAX_COUNT, drawn
from hypercache.values.sets import Set

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

    from hypercache.resp.session import Session

    Combine = Callable[[Session, Sequence[bytes]], list[bytes]]

_GROUP: Final = "set"


_command = partial(command, group=_GROUP, keys=(1, 1, 1))


@_command(
    "sadd",
    -3,
    "write denyoom fast",
    "Adds one or more members to a set.",
    access="RW insert",
    syntax="&key member...",
    complexity="O(N) for N given members",
)
def sadd(session: Session, args: list[bytes]) -> bytes:
    """Add members and reply with the number of new ones."""
    value = own(session, args[1], Set)
    if value is None:
        value = Set()
    added = sum([value.put(member) for member in args[2:]])
    if added:
        changed(session, args[1], value, "s", "sadd", args)
    return integer(added)


@_command(
    "srem",
    -3,
    "write fast",
    "Removes one or more members from a set.",
    access="RW delete",
    syntax="&key member...",
    complexity="O(N) for N given members",
)
def srem(session: Session, args: list[bytes]) -> bytes:
    """Remove members and reply with the number removed."""
    value = own(session, args[1], Set)
    removed = 0 if value is None else sum([value.discard(member) for member in args[2:]])
    if removed:
        changed(session, args[1], value, "s", "srem", args)
    return integer(removed)


@_command("scard", 2, "readonly fast", "Returns the number of members in a set.", access="RO", syntax="&key", complexity="O(1)")
def scard(session: Session, args: list[bytes]) -> bytes:
    return integer(len(look_up(session, args[1], Set) or ()))


@_command(
    "sismember",
    3,
    "readonly fast",
    "Determines whether a member belongs to a set.",
    access="RO",
    syntax="&key member",
    complexity="O(1)",
)
def sismember(session: Session, args: list[bytes]) -> bytes:
    return ONE if args[2] in (look_up(session, args[1], Set) or ()) else ZERO


@_command(
    "smismember",
    -3,
    "readonly fast",
    "Determines whether multiple members belong to a set.",
    since="6.2.0",
    syntax="&key member...",
    complexity="O(N) for N given members",
)
def smismember(session: Session, args: list[bytes]) -> bytes:
    value: Collection[bytes] = look_up(session, args[1], Set) or ()
    return array([ONE if member in value else ZERO for member in args[2:]])


@_command(
    "smembers",
    2,
    "readonly",
    "Returns all members of a set.",
    syntax="&key",
    tips="nondeterministic_output_order",
    allocates=allocations.replies(allocations.whole(Set)),
    complexity="O(N) for N members in the set",
)
def smembers(session: Session, args: list[bytes]) -> bytes:
    value = look_up(session, args[1], Set)
    return _set_reply(session, [] if value is None else value.shown(session.server.packing))


def _set_reply(session: Session, members: Sequence[bytes]) -> bytes:
    return set_of(session.resp, [bulk(member) for member in members])


@_command(
    "sscan",
    -3,
    "readonly",
    "Iterates over members of a set.",
    since="2.8.0",
    syntax="&key #cursor [MATCH:~pattern] [COUNT:#count]",
    tips="nondeterministic_output",
    allocates=allocations.replies(allocations.part(Set, allocations.count_option(10))),
    complexity="O(N) for a COUNT of N; small collections are returned in one call",
)
def sscan(session: Session, args: list[bytes]) -> bytes:
    return scan(session, args, Set, lambda value: value, lambda value, member: (member,))


@_command(
    "srandmember",
    -2,
    "readonly",
    "Returns one or more random members from a set.",
    syntax="&key [#count]",
    tips="nondeterministic_output",
    allocates=allocations.replies(allocations.part(Set, allocations.count_argument)),
    complexity="O(N) for N returned members",
)
def srandmember(session: Session, args: list[bytes]) -> bytes:
    """Reply with random members: ``SRANDMEMBER key [count]``."""
    if len(args) > 3:
        raise CommandError(SYNTAX_ERROR)
    if len(args) == 2:
        value = look_up(session, args[1], Set)
        return nil(session.resp) if value is None else bulk(session.server.rng.choice(value))
    count = parse_int(args[2])
    value = look_up(session, args[1], Set)
    if value is None:
        return EMPTY_ARRAY
    if count < -RANDOM_SAMPLE_MAX_COUNT:
        raise CommandError("ERR value is out of range")
    if count < 0:
        return random_reply(session, value, -count, bulk)
    return bulks(drawn(session.server.rng, value, count))


@_command(
    "spop",
    -2,
    "write fast",
    "Returns one or more random members from a set after removing them.",
    access="RW access delete",
    syntax="&key [#count]",
    tips="nondeterministic_output",
    allocates=allocations.computes(allocations.part(Set, allocations.count_argument), from_arguments=3),
    complexity="O(N) for N returned members",
)
def spop(session: Session, args: list[bytes]) -> bytes:
    """Pop random members: ``SPOP key [count]``."""
    if len(args) > 3:
        raise CommandError(SYNTAX_ERROR)
    count = positive(args[2]) if len(args) == 3 else None
    value = own(session, args[1], Set)
    if value is None:
        return nil(session.resp) if count is None else _set_reply(session, [])
    popped = drawn(session.server.rng, value, 1 if count is None else count)
    for member in popped:
        value.discard(member)
    if popped:
        changed(session, args[1], value, "s", "spop", [b"srem", args[1], *popped])
    return bulk(popped[0]) if count is None else _set_reply(session, popped)


@_command(
    "smove",
    4,
    "write fast",
    "Moves a member from one set to another.",
    keys=(1, 2, 1),
    access="RW access delete, RW insert",
    syntax="&source &destination member",
    complexity="O(1)",
)
def smove(session: Session, args: list[bytes]) -> bytes:
    _, source, target, member = args
    value = own(session, source, Set)
    if value is None:
        return ZERO
    other = value if source == target else own(session, target, Set)
    if member not in value:
        return ZERO
    if source == target:
        return ONE
    value.discard(member)
    changed(session, source, value, "s", "srem", [b"srem", source, member])
    if other is None:
        other = Set()
    if other.put(member):
        changed(session, target, other, "s", "sadd", [b"sadd", target, member])
    return ONE


# Multi-set commands


def _look_up_sets(session: Session, keys: Sequence[bytes]) -> list[Set | None]:
    """Look up all sets first, so that every key's type is checked before any set is used."""
    return [look_up(session, key, Set) for key in keys]


def _intersection(session: Session, keys: Sequence[bytes], limit: int = 0) -> list[bytes]:
    values = _look_up_sets(session, keys)
    sets = [value for value in values if value is not None]
    if len(sets) < len(values):
        return []
    smallest = min(sets, key=len)
    others = [each for each in sets if each is not smallest]
    common: list[bytes] = []
    for member in smallest.shown(session.server.packing):
        if all(member in each for each in others):
            common.append(member)
            if len(common) == limit:
                break
    return common


def _union(session: Session, keys: Sequence[bytes]) -> list[bytes]:
    return list(dict.fromkeys(member for value in _look_up_sets(session, keys) for member in value or ()))


def _difference(session: Session, keys: Sequence[bytes]) -> list[bytes]:
    first, *others = _look_up_sets(session, keys)
    return [member for member in first or () if not any(member in (each or ()) for each in others)]


def _combine_command(name: str, summary: str, combine: Combine, **more: Any) -> Command:
    def handler(session: Session, args: list[bytes]) -> bytes:
        return _set_reply(session, Set(combine(session, args[1:])).shown(session.server.packing))

    declare = command(name, -2, "readonly", summary, keys=(1, -1, 1), group=_GROUP, **more)
    return declare(handler)


def _store_command(name: str, summary: str, combine: Combine, **more: Any) -> Command:
    def store(session: Session, args: list[bytes]) -> bytes:
        value = Set(combine(session, args[2:]))
        stored(session, args[1], value, "s", name)
        return integer(len(value))

    access = "RW update, RO access" if name == "sinterstore" else "OW update, RO access"
    return command(name, -3, "write denyoom", summary, keys=(1, -1, 1), group=_GROUP, access=access, **more)(store)


sinter = _combine_command(
    "sinter",
    "Returns the intersect of multiple sets.",
    _intersection,
    syntax="&key...",
    tips="nondeterministic_output_order",
    allocates=allocations.computes(allocations.smallest(Set, slice(1, None))),
    complexity="O(N * K) for K sets, of which the smallest has N members",
)
sunion = _combine_command(
    "sunion",
    "Returns the union of multiple sets.",
    _union,
    syntax="&key...",
    tips="nondeterministic_output_order",
    allocates=allocations.computes(allocations.whole(Set, slice(1, None))),
    complexity="O(N) for N members in all sets",
)
sdiff = _combine_command(
    "sdiff",
    "Returns the difference of multiple sets.",
    _difference,
    syntax="&key...",
    tips="nondeterministic_output_order",
    allocates=allocations.computes(allocations.whole(Set)),
    complexity="O(N * K) for K sets, of which the first has N members",
)
sinterstore = _store_command(
    "sinterstore",
    "Stores the intersect of multiple sets in a key.",
    _intersection,
    syntax="&destination &key...",
    allocates=allocations.stores(allocations.smallest(Set, slice(2, None))),
    complexity="O(N * K) for K sets, of which the smallest has N members",
)
sunionstore = _store_command(
    "sunionstore",
    "Stores the union of multiple sets in a key.",
    _union,
    syntax="&destination &key...",
    allocates=allocations.stores(allocations.whole(Set, slice(2, None))),
    complexity="O(N) for N members in all sets",
)
sdiffstore = _store_command(
    "sdiffstore",
    "Stores the difference of multiple sets in a key.",
    _difference,
    syntax="&destination &key...",
    allocates=allocations.stores(allocations.whole(Set, 2)),
    complexity="O(N * K) for K sets, of which the first has N members",
)


def counted(args: list[bytes], index: int, refusal: str = "numkeys should be greater than 0") -> int:
    """Parse a ``numkeys`` argument. Raises CommandError if it is below 1 or exceeds the remaining arguments."""
    try:
        count = parse_int(args[index])
    except CommandError:
        count = 0
    if count <= 0:
        raise CommandError(f"ERR {refusal}")
    if count > len(args) - index - 1:
        raise CommandError("ERR Number of keys can't be greater than number of args")
    return count


@_command(
    "sintercard",
    -3,
    "readonly",
    "Returns the number of members of the intersect of multiple sets.",
    keys=(0, 0, 0),
    since="7.0.0",
    find_keys=counted_keys(1),
    syntax="#numkeys &key... [LIMIT:#limit]",
    key_specs="RO access @1 keynum",
    allocates=allocations.Allocates(allocations.smallest(Set, counted_keys(1)), 1, 100, is_limited_in_core=True),
    complexity="O(N * K) for K sets, of which the smallest has N members",
)
def sintercard(session: Session, args: list[bytes]) -> bytes:
    """Reply with the size of an intersection: ``SINTERCARD numkeys key … [LIMIT limit]``."""
    end = 2 + counted(args, 1)
    limit = 0
    for i in range(end, len(args), 2):
        if args[i].upper() != b"LIMIT" or i + 1 == len(args):
            raise CommandError(SYNTAX_ERROR)
        limit = positive(args[i + 1], "LIMIT can't be negative")
    return integer(len(_intersection(session, args[2:end], limit)))

"""List commands."""

from functools import lru_cache, partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import INT64_MAX, SYNTAX_ERROR, parse_float, parse_int
from hypercache.resp.commands._undo import undo_list_move, undo_list_pop
from hypercache.resp.metadata import allocations
from hypercache.resp.metadata.traits import FOLLOWS_WRITES
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.resp.replies import EMPTY_ARRAY, MINUS_ONE, OK, ZERO, array, bulk, bulks, integer, nil, null_array
from hypercache.resp.table import Blocks, Command, CommandFunction, command
from hypercache.resp.typed import changed, look_up, own
from hypercache.values.lists import List

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session
    from hypercache.resp.table import Undo

_KEY: Final = (1, 1, 1)
_WRITE: Final = "write denyoom fast"
_NOT_POSITIVE: Final = "value is out of range, must be positive"
TIMEOUT_MAX_SECONDS: Final = 10.0**9
"""Longer timeouts are clamped to this, about 30 years."""


_command = partial(command, group="list", keys=_KEY)


# A request that blocks has its timeout parsed five times, and clients use few different ones. This saves 10 % of a job.
@lru_cache(maxsize=64)
def parse_timeout(argument: bytes) -> float:
    """Parse a blocking command's timeout in seconds; 0 means forever. Raises CommandError if it is invalid."""
    try:
        number = parse_float(argument)
    except CommandError:
        raise CommandError("ERR timeout is not a float or out of range") from None
    if number is None or number[0].bit_length() + number[1] > 63 - 10:
        raise CommandError("ERR timeout is out of range")
    mantissa, exponent = number
    if mantissa < 0:
        raise CommandError("ERR timeout is negative")
    milliseconds = mantissa * 1000 << exponent if exponent >= 0 else -(-mantissa * 1000 >> -exponent)
    return min(milliseconds / 1000, TIMEOUT_MAX_SECONDS)


def waits(kind: str, index: int, key_count: int | None = None, undo: Callable[..., Undo] | None = None) -> Blocks:
    """Return the `Blocks` declaration for a command whose timeout is at the given argument index."""

    def seconds(request: Sequence[bytes]) -> float | None:
        try:
            return parse_timeout(request[index])
        except CommandError:
            return None

    return Blocks(kind, seconds, key_count=key_count, undo=undo)


def counted_keys(index: int) -> Callable[[Sequence[bytes]], Sequence[int]]:
    """Return a key finder for a command that has ``numkeys key …`` at the given argument index."""

    def find(request: Sequence[bytes]) -> Sequence[int]:
        if len(request) <= index or not request[index].isdigit() or int(request[index]) > len(request) - index - 1:
            return ()
        return range(index + 1, index + 1 + int(request[index]))

    return find


# Single-list commands


def _bounds(first: int, last: int, length: int) -> tuple[int, int]:
    """Convert an inclusive range, possibly with negative indexes, to slice bounds."""
    first = max(0, first + length) if first < 0 else first
    last = min(last + length if last < 0 else last, length - 1)
    return (0, 0) if first > last else (first, last + 1)


def _push(session: Session, args: list[bytes], *, left: bool, only_there: bool = False) -> bytes:
    value = own(session, args[1], List)
    if value is None:
        if only_there:
            return ZERO
        value = List()
    value.push(args[2:], left=left)
    count = len(value)
    changed(session, args[1], value, "l", "lpush" if left else "rpush", args)
    return integer(count)


@_command(
    "lpush",
    -3,
    _WRITE,
    "Prepends one or more elements to a list.",
    access="RW insert",
    syntax="&key element...",
    complexity="O(N) for N given elements",
    traits={FOLLOWS_WRITES},
)
def lpush(session: Session, args: list[bytes]) -> bytes:
    return _push(session, args, left=True)


@_command(
    "rpush",
    -3,
    _WRITE,
    "Appends one or more elements to a list.",
    access="RW insert",
    syntax="&key element...",
    complexity="O(N) for N given elements",
    traits={FOLLOWS_WRITES},
)
def rpush(session: Session, args: list[bytes]) -> bytes:
    return _push(session, args, left=False)


@_command(
    "lpushx",
    -3,
    _WRITE,
    "Prepends one or more elements to a list only when the list exists.",
    since="2.2.0",
    access="RW insert",
    syntax="&key element...",
    complexity="O(N) for N given elements",
    traits={FOLLOWS_WRITES},
)
def lpushx(session: Session, args: list[bytes]) -> bytes:
    """Prepend elements to an existing list."""
    return _push(session, args, left=True, only_there=True)


@_command(
    "rpushx",
    -3,
    _WRITE,
    "Appends elements to a list only when the list exists.",
    since="2.2.0",
    access="RW insert",
    syntax="&key element...",
    complexity="O(N) for N given elements",
    traits={FOLLOWS_WRITES},
)
def rpushx(session: Session, args: list[bytes]) -> bytes:
    """Append elements to an existing list."""
    return _push(session, args, left=False, only_there=True)


def _pop_from(session: Session, key: bytes, value: List, count: int, *, left: bool) -> list[bytes]:
    """Pop elements from an existing list and record the change."""
    popped = value.take(count, left=left)
    name = "lpop" if left else "rpop"
    changed(session, key, value, "l", name, [name.encode(), key, b"%d" % len(popped)])
    return popped


def _pop(session: Session, args: list[bytes], *, left: bool) -> bytes:
    if len(args) > 3:
        raise CommandError(f"ERR wrong number of arguments for '{'lpop' if left else 'rpop'}' command")
    count = positive(args[2]) if len(args) == 3 else None
    value = own(session, args[1], List)
    if value is None:
        return nil(session.resp) if count is None else null_array(session.resp)
    if count == 0:
        return EMPTY_ARRAY
    popped = _pop_from(session, args[1], value, count or 1, left=left)
    return bulk(popped[0]) if count is None else bulks(popped)


def positive(argument: bytes, refusal: str = _NOT_POSITIVE) -> int:
    """Parse a non-negative integer. Raises CommandError otherwise."""
    number = parse_int(argument, refusal)
    if number < 0:
        raise CommandError(f"ERR {refusal}")
    return number


def _parse_count(argument: bytes) -> int:
    refusal = "count should be greater than 0"
    if not (count := positive(argument, refusal)):
        raise CommandError(f"ERR {refusal}")
    return count


@_command(
    "lpop",
    -2,
    "write fast",
    "Returns the first elements in a list after removing it.",
    access="RW access delete",
    syntax="&key [#count]",
    allocates=allocations.computes(allocations.part(List, allocations.count_argument), from_arguments=3),
    complexity="O(N) for N returned elements",
)
def lpop(session: Session, args: list[bytes]) -> bytes:
    return _pop(session, args, left=True)


@_command(
    "rpop",
    -2,
    "write fast",
    "Returns and removes the last elements of a list.",
    access="RW access delete",
    syntax="&key [#count]",
    allocates=allocations.computes(allocations.part(List, allocations.count_argument), from_arguments=3),
    complexity="O(N) for N returned elements",
)
def rpop(session: Session, args: list[bytes]) -> bytes:
    return _pop(session, args, left=False)


@_command("llen", 2, "readonly fast", "Returns the length of a list.", access="RO", syntax="&key", complexity="O(1)")
def llen(session: Session, args: list[bytes]) -> bytes:
    return integer(len(look_up(session, args[1], List) or ()))


@_command(
    "lindex",
    3,
    "readonly",
    "Returns an element from a list by its index.",
    syntax="&key #index",
    complexity="O(N) for N elements between the index and the nearer end; whole chunks are skipped",
)
def lindex(session: Session, args: list[bytes]) -> bytes:
    """Reply with one element. A negative index counts from the tail."""
    value = look_up(session, args[1], List)
    if value is None:
        return nil(session.resp)
    index = parse_int(args[2])
    return bulk(value[index]) if -len(value) <= index < len(value) else nil(session.resp)


@_command(
    "lrange",
    4,
    "readonly",
    "Returns a range of elements from a list.",
    syntax="&key #start #stop",
    allocates=allocations.replies(allocations.part(List, allocations.index_range)),
    complexity="O(D + N) for N returned elements at a distance D from the nearer end",
)
def lrange(session: Session, args: list[bytes]) -> bytes:
    first, last = parse_int(args[2]), parse_int(args[3])
    value = look_up(session, args[1], List)
    return EMPTY_ARRAY if value is None else bulks(value.cut(*_bounds(first, last, len(value))))


@_command(
    "lset",
    4,
    "write denyoom",
    "Sets the value of an element in a list by its index.",
    access="RW update",
    syntax="&key #index element",
    complexity="O(N) for N elements between the index and the nearer end; whole chunks are skipped",
)
def lset(session: Session, args: list[bytes]) -> bytes:
    value = own(session, args[1], List)
    if value is None:
        raise CommandError("ERR no such key")
    index = parse_int(args[2])
    if not -len(value) <= index < len(value):
        raise CommandError("ERR index out of range")
    value.set(index, args[3])
    changed(session, args[1], value, "l", "lset", args)
    return OK


@_command(
    "linsert",
    5,
    "write denyoom",
    "Inserts an element before or after another element in a list.",
    since="2.2.0",
    access="RW insert",
    syntax="&key where=(BEFORE|AFTER) pivot element",
    complexity="O(N) for N elements in the list",
    traits={FOLLOWS_WRITES},
)
def linsert(session: Session, args: list[bytes]) -> bytes:
    where = args[2].upper()
    if where not in (b"BEFORE", b"AFTER"):
        raise CommandError(SYNTAX_ERROR)
    value = own(session, args[1], List)
    if value is None:
        return ZERO
    if not value.insert_next_to(args[3], args[4], before=where == b"BEFORE"):
        return MINUS_ONE
    changed(session, args[1], value, "l", "linsert", args)
    return integer(len(value))


@_command(
    "lrem",
    4,
    "write",
    "Removes elements from a list.",
    access="RW delete",
    syntax="&key #count element",
    complexity="O(N) for N elements in the list",
)
def lrem(session: Session, args: list[bytes]) -> bytes:
    count = parse_int(args[2])
    value = own(session, args[1], List)
    removed = 0 if value is None else value.drop(args[3], count)
    if removed:
        changed(session, args[1], value, "l", "lrem", args)
    return integer(removed)


def _trimmed_count(value: List, args: list[bytes]) -> int:
    return len(value) - max(0, allocations.index_range(value, args))


@_command(
    "ltrim",
    4,
    "write",
    "Removes elements from both ends a list.",
    access="RW delete",
    syntax="&key #start #stop",
    allocates=allocations.Allocates(allocations.part(List, _trimmed_count), 1, 100, is_limited_in_core=True),
    complexity="O(N) for N removed elements",
)
def ltrim(session: Session, args: list[bytes]) -> bytes:
    first, last = parse_int(args[2]), parse_int(args[3])
    value = own(session, args[1], List)
    if value is not None:
        begin, end = _bounds(first, last, len(value))
        value.take(len(value) - end, left=False)
        value.take(begin, left=True)
        changed(session, args[1], value, "l", "ltrim", args)
    return OK


@_command(
    "lpos",
    -3,
    "readonly",
    "Returns the index of matching elements in a list.",
    since="6.0.6",
    syntax="&key element [RANK:#rank] [COUNT:#num-matches] [MAXLEN:#len]",
    allocates=allocations.Allocates(allocations.part(List, allocations.count_option(1)), 1, 200, is_limited_in_core=True),
    complexity="O(N) for N elements in the list",
)
def lpos(session: Session, args: list[bytes]) -> bytes:
    """Reply with the indexes of matching elements: ``LPOS key element [RANK rank] [COUNT count] [MAXLEN length]``."""
    rank, count, max_length = 1, None, 0
    for i in range(3, len(args), 2):
        option = args[i].upper()
        if i + 1 == len(args) or option not in (b"RANK", b"COUNT", b"MAXLEN"):
            raise CommandError(SYNTAX_ERROR)
        if option == b"RANK":
            rank = parse_int(args[i + 1])
            if not rank:
                raise CommandError(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... "
                    "or use negative to start from the end of the list"
                )
            if rank < -INT64_MAX:
                raise CommandError("ERR value is out of range")
        elif option == b"COUNT":
            count = positive(args[i + 1], "COUNT can't be negative")
        else:
            max_length = positive(args[i + 1], "MAXLEN can't be negative")
    value = look_up(session, args[1], List) or ()
    found = _find_indexes(value, args[2], abs(rank), 1 if count is None else count, max_length, backwards=rank < 0)
    if count is not None:
        return array([integer(index) for index in found])
    return integer(found[0]) if found else nil(session.resp)


def _find_indexes(value: Sequence[bytes], element: bytes, rank: int, count: int, max_length: int, *, backwards: bool) -> list[int]:
    length = len(value)
    scanned = islice(reversed(value) if backwards else iter(value), max_length or None)
    matches = (index for index, each in enumerate(scanned) if each == element)
    # Two islice calls, because rank + count may exceed the maximum index.
    chosen: Iterable[int] = islice(islice(matches, rank - 1, None), count or None)
    return [length - 1 - index if backwards else index for index in chosen]


# Moves between lists


def _is_left(argument: bytes) -> bool:
    where = argument.upper()
    if where not in (b"LEFT", b"RIGHT"):
        raise CommandError(SYNTAX_ERROR)
    return where == b"LEFT"


def _push_popped(
    session: Session, source: bytes, value: List, target: bytes, other: List | None, elements: list[bytes], pop: str, push: str
) -> None:
    """Push elements that were taken from ``value`` onto another list, and record both changes."""
    # The source is written first, but Redis publishes its events last.
    if value:
        changed(session, source, value, "l", "", [pop.encode(), source, b"%d" % len(elements)])
    else:
        session.store.delete(source)
    if other is None:
        other = List()
    other.push(elements, left=push == "lpush")
    changed(session, target, other, "l", push, [push.encode(), target, *elements])
    notify(session, "l", pop, source)
    if not value:
        notify(session, "g", "del", source)


def _move(session: Session, source: bytes, target: bytes, *, from_left: bool, to_left: bool) -> bytes:
    value = own(session, source, List)
    if value is None:
        return nil(session.resp)
    other = value if source == target else own(session, target, List)
    elements = value.take(1, left=from_left)
    pop, push = "lpop" if from_left else "rpop", "lpush" if to_left else "rpush"
    if source == target:
        value.push(elements, left=to_left)
        sides = b"LEFT" if from_left else b"RIGHT", b"LEFT" if to_left else b"RIGHT"
        changed(session, source, value, "l", push, [b"lmove", source, source, *sides])
        notify(session, "l", pop, source)
    else:
        _push_popped(session, source, value, target, other, elements, pop, push)
    return bulk(elements[0])


def _move_command(
    name: str, arity: int, flags: str, summary: str, since: str, blocks: Blocks | None = None, **more: Any
) -> Callable[[CommandFunction], Command]:
    access = "RW access delete, RW insert"
    return command(name, arity, flags, summary, keys=(1, 2, 1), group="list", since=since, access=access, blocks=blocks, **more)


@_move_command(
    "lmove",
    5,
    "write denyoom",
    "Returns an element after popping it from one list and pushing it to another.",
    "6.2.0",
    syntax="&source &destination wherefrom=(LEFT|RIGHT) whereto=(LEFT|RIGHT)",
    complexity="O(1)",
    traits={FOLLOWS_WRITES},
)
def lmove(session: Session, args: list[bytes]) -> bytes:
    from_left, to_left = _is_left(args[3]), _is_left(args[4])
    return _move(session, args[1], args[2], from_left=from_left, to_left=to_left)


@_move_command(
    "lmovem",
    -5,
    "write denyoom",
    "Moves several elements from one list to another, and returns them.",
    "8.10.0",
    syntax=(
        "&source &destination wherefrom=(LEFT|RIGHT) whereto=(LEFT|RIGHT) "
        "[how-many={selector=(COUNT:#count|EXACTLY:#exactly) ordering=(OBO|BULK)}]"
    ),
    allocates=allocations.computes(allocations.part(List, lambda _, request: int(request[6])), from_arguments=8),
    complexity="O(N) for N moved elements",
    wants=lambda request: "LMOVEM",
    traits={FOLLOWS_WRITES},
)
def lmovem(session: Session, args: list[bytes]) -> bytes:
    """Move elements. BULK keeps their order, and OBO pushes them in the order in which they were popped."""
    from_left, to_left = _is_left(args[3]), _is_left(args[4])
    if len(args) not in (5, 8):
        raise CommandError(SYNTAX_ERROR)
    selector, number, ordering = [each.upper() for each in args[5:]] or (b"COUNT", b"1", b"OBO")
    if selector not in (b"COUNT", b"EXACTLY"):
        raise CommandError(SYNTAX_ERROR)
    count = _parse_count(number)
    if ordering not in (b"OBO", b"BULK"):
        raise CommandError(SYNTAX_ERROR)
    source, target = args[1:3]
    value = own(session, source, List)
    if value is None or (selector == b"EXACTLY" and len(value) < count):
        return null_array(session.resp)
    other = value if source == target else own(session, target, List)
    elements = value.take(count, left=from_left)
    if ordering == b"BULK" and from_left == to_left:
        elements.reverse()
    pop, push = "lpop" if from_left else "rpop", "lpush" if to_left else "rpush"
    if source == target:
        value.push(elements, left=to_left)
        # Unlike LMOVE, it publishes the pop first.
        changed(session, source, value, "l", pop, args)
        notify(session, "l", push, source)
    else:
        _push_popped(session, source, value, target, other, elements, pop, push)
    return bulks(elements[::-1] if to_left else elements)


@_move_command(
    "rpoplpush",
    3,
    "write denyoom",
    "Returns the last element of a list after removing and pushing it to another list.",
    "1.2.0",
    syntax="&source &destination",
    complexity="O(1)",
    traits={FOLLOWS_WRITES},
)
def rpoplpush(session: Session, args: list[bytes]) -> bytes:
    """Move the last element of a list to the head of another."""
    return _move(session, args[1], args[2], from_left=False, to_left=True)


def _undo_blmove(store: StoreLike, request: list[bytes], reply: bytes) -> Undo:
    return undo_list_move(store, request, reply, from_left=_is_left(request[3]), to_left=_is_left(request[4]))


@_move_command(
    "blmove",
    6,
    "write denyoom blocking",
    "Pops an element from a list, pushes it to another list and returns it.",
    "6.2.0",
    waits("list", 5, key_count=1, undo=_undo_blmove),
    syntax="&source &destination wherefrom=(LEFT|RIGHT) whereto=(LEFT|RIGHT) %timeout",
    complexity="O(1)",
)
def blmove(session: Session, args: list[bytes]) -> bytes:
    """LMOVE with a timeout. The engine does the blocking."""
    from_left, to_left = _is_left(args[3]), _is_left(args[4])
    parse_timeout(args[5])
    return _move(session, args[1], args[2], from_left=from_left, to_left=to_left)


@_move_command(
    "brpoplpush",
    4,
    "write denyoom blocking",
    "Pops an element from a list, pushes it to another list and returns it.",
    "2.2.0",
    waits("list", 3, key_count=1, undo=partial(undo_list_move, from_left=False, to_left=True)),
    syntax="&source &destination %timeout",
    complexity="O(1)",
)
def brpoplpush(session: Session, args: list[bytes]) -> bytes:
    """RPOPLPUSH with a timeout. The engine does the blocking."""
    parse_timeout(args[3])
    return _move(session, args[1], args[2], from_left=False, to_left=True)


# Pops from the first non-empty list


def _pop_first(session: Session, keys: Sequence[bytes], count: int | None, *, left: bool) -> bytes:
    for key in keys:
        value = own(session, key, List)
        if value is not None:
            popped = _pop_from(session, key, value, count or 1, left=left)
            return array([bulk(key), bulk(popped[0]) if count is None else bulks(popped)])
    return null_array(session.resp)


def _blocking_pop(name: str, summary: str, *, left: bool, **more: Any) -> Callable[[CommandFunction], Command]:
    return command(
        name,
        -3,
        "write blocking",
        summary,
        keys=(1, -2, 1),
        group="list",
        since="2.0.0",
        access="RW access delete",
        blocks=waits("list", -1, undo=lambda _store, _request, reply: undo_list_pop(reply, left=left)),
        **more,
    )


@_blocking_pop(
    "blpop", "Removes and returns the first element in a list.", left=True, syntax="&key... %timeout", complexity="O(K) for K keys"
)
def blpop(session: Session, args: list[bytes]) -> bytes:
    """Pop the head of the first non-empty list. The engine does the blocking."""
    parse_timeout(args[-1])
    return _pop_first(session, args[1:-1], None, left=True)


@_blocking_pop(
    "brpop", "Removes and returns the last element in a list.", left=False, syntax="&key... %timeout", complexity="O(K) for K keys"
)
def brpop(session: Session, args: list[bytes]) -> bytes:
    """Pop the tail of the first non-empty list. The engine does the blocking."""
    parse_timeout(args[-1])
    return _pop_first(session, args[1:-1], None, left=False)


def parse_mpop_args(args: list[bytes], index: int, ends: tuple[bytes, bytes]) -> tuple[list[bytes], bytes, int]:
    """Parse ``numkeys key … end [COUNT count]`` from the given argument index. Return the keys, the end and the count."""
    try:
        number = parse_int(args[index])
    except CommandError:
        number = 0
    if number <= 0:
        raise CommandError("ERR numkeys should be greater than 0")
    i = index + number + 1
    if i >= len(args) or args[i].upper() not in ends:
        raise CommandError(SYNTAX_ERROR)
    count, rest = 1, args[i + 1 :]
    if rest:
        if len(rest) != 2 or rest[0].upper() != b"COUNT":
            raise CommandError(SYNTAX_ERROR)
        count = _parse_count(rest[1])
    return args[index + 1 : i], args[i].upper(), count


def _mpop(session: Session, args: list[bytes], index: int) -> bytes:
    keys, end, count = parse_mpop_args(args, index, (b"LEFT", b"RIGHT"))
    return _pop_first(session, keys, count, left=end == b"LEFT")


@_command(
    "lmpop",
    -4,
    "write",
    "Returns multiple elements from a list after removing them.",
    keys=(0, 0, 0),
    since="7.0.0",
    find_keys=counted_keys(1),
    access="RW access delete",
    syntax="#numkeys &key... where=(LEFT|RIGHT) [COUNT:#count]",
    key_specs="RW access delete @1 keynum",
    allocates=allocations.computes(allocations.part(List, allocations.count_option(1), counted_keys(1))),
    complexity="O(K + N) for K keys and N returned elements",
)
def lmpop(session: Session, args: list[bytes]) -> bytes:
    return _mpop(session, args, 1)


def _undo_blmpop(_store: StoreLike, request: list[bytes], reply: bytes) -> Undo:
    return undo_list_pop(reply, left=parse_mpop_args(request, 2, (b"LEFT", b"RIGHT"))[1] == b"LEFT")


@_command(
    "blmpop",
    -5,
    "write blocking",
    "Pops the first element from one of multiple lists.",
    keys=(0, 0, 0),
    since="7.0.0",
    find_keys=counted_keys(2),
    access="RW access delete",
    blocks=waits("list", 1, undo=_undo_blmpop),
    syntax="%timeout #numkeys &key... where=(LEFT|RIGHT) [COUNT:#count]",
    key_specs="RW access delete @2 keynum",
    allocates=allocations.computes(allocations.part(List, allocations.count_option(1), counted_keys(2))),
    complexity="O(K + N) for K keys and N returned elements",
)
def blmpop(session: Session, args: list[bytes]) -> bytes:
    """LMPOP with a timeout. The engine does the blocking."""
    parse_timeout(args[1])
    return _mpop(session, args, 2)

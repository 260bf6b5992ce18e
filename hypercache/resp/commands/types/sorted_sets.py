"""Commands on a single sorted set."""

from functools import partial
from math import isnan
from typing import TYPE_CHECKING, Any, Final

from hypercache.core._compiled import format_double
from hypercache.errors import CommandError
from hypercache.resp.arguments import INT64_MAX, SYNTAX_ERROR, parse_int
from hypercache.resp.commands._undo import undo_sorted_set_pop
from hypercache.resp.commands.types.lists import counted_keys, parse_mpop_args, parse_timeout, positive, waits
from hypercache.resp.commands.types.scan import scan
from hypercache.resp.commands.types.scores import Range, by_lex, by_rank, by_score, pairs_reply, parse_double
from hypercache.resp.metadata import allocations
from hypercache.resp.metadata.traits import FOLLOWS_WRITES
from hypercache.resp.replies import EMPTY_ARRAY, ZERO, array, bulk, double, integer, nil, null_array
from hypercache.resp.reply_limit import random_reply
from hypercache.resp.table import Command, command
from hypercache.resp.typed import changed, look_up, own, stored
from hypercache.values.members import RANDOM_SAMPLE_MAX_COUNT, drawn
from hypercache.values.sorted_sets import SortedSet

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.session import Session

    FindRange = Callable[[bytes, bytes, SortedSet | None], Range]

_GROUP: Final = "sorted-set"
_OPTIONS: Final = frozenset((b"NX", b"XX", b"CH", b"INCR", b"GT", b"LT"))


_command = partial(command, group=_GROUP, keys=(1, 1, 1), since="1.2.0")


def score_text(score: float) -> bytes:
    """Format a score as a command argument without loss of precision."""
    return repr(score).encode()


def _add(session: Session, args: list[bytes], pairs: list[tuple[float, bytes]], options: set[bytes]) -> bytes:
    """Set scores or, with INCR, increment one."""
    incremented = b"INCR" in options
    value = own(session, args[1], SortedSet)
    if value is None:
        if b"XX" in options:
            return nil(session.resp) if incremented else ZERO
        value = SortedSet()
    added = updated = 0
    result: float | None = None
    delta: list[bytes] = []
    for given, member in pairs:
        before, score = value.get(member), given
        if before is None:
            if b"XX" in options:
                continue
            added += 1
        else:
            if b"NX" in options:
                continue
            if incremented:
                score += before
                if isnan(score):
                    raise CommandError("ERR resulting score is not a number (NaN)")
            if (b"LT" in options and score >= before) or (b"GT" in options and score <= before):
                continue
            updated += score != before
        result = score
        if score != before:
            value.put(member, score)
            delta += (score_text(score), member)
    if delta:
        changed(session, args[1], value, "z", "zincr" if incremented else "zadd", [b"zadd", args[1], *delta])
    if incremented:
        return nil(session.resp) if result is None else double(session.resp, result)
    return integer(added + updated if b"CH" in options else added)


@_command(
    "zadd",
    -4,
    "write denyoom fast",
    "Adds one or more members to a sorted set, or updates their scores.",
    access="RW update",
    syntax="&key [condition=(NX|XX)] [comparison=(GT|LT)] [change=CH] [increment=INCR] score_member={%score member}...",
    complexity="O(M log N) for M given members and N in the set",
    traits={FOLLOWS_WRITES},
)
def zadd(session: Session, args: list[bytes]) -> bytes:
    """Set scores: ``ZADD key [NX|XX] [GT|LT] [CH] [INCR] score member …``."""
    i = 2
    options: set[bytes] = set()
    while i < len(args) and args[i].upper() in _OPTIONS:
        options.add(args[i].upper())
        i += 1
    if i == len(args) or (len(args) - i) % 2:
        raise CommandError(SYNTAX_ERROR)
    if options >= {b"NX", b"XX"}:
        raise CommandError("ERR XX and NX options at the same time are not compatible")
    if len(options & {b"NX", b"GT", b"LT"}) > 1:
        raise CommandError("ERR GT, LT, and/or NX options at the same time are not compatible")
    if b"INCR" in options and len(args) - i > 2:
        raise CommandError("ERR INCR option supports a single increment-element pair")
    pairs = [(parse_double(args[index]), args[index + 1]) for index in range(i, len(args), 2)]
    return _add(session, args, pairs, options)


@_command(
    "zincrby",
    4,
    "write denyoom fast",
    "Increments the score of a member in a sorted set.",
    syntax="&key #increment member",
    complexity="O(log N) for N members",
    traits={FOLLOWS_WRITES},
)
def zincrby(session: Session, args: list[bytes]) -> bytes:
    return _add(session, args, [(parse_double(args[2]), args[3])], {b"INCR"})


@_command(
    "zrem",
    -3,
    "write fast",
    "Removes one or more members from a sorted set.",
    access="RW delete",
    syntax="&key member...",
    complexity="O(M log N) for M given members and N in the set",
)
def zrem(session: Session, args: list[bytes]) -> bytes:
    """Remove members and reply with the number removed."""
    value = own(session, args[1], SortedSet)
    removed = 0 if value is None else sum([value.discard(member) for member in args[2:]])
    if removed:
        changed(session, args[1], value, "z", "zrem", args)
    return integer(removed)


@_command(
    "zcard", 2, "readonly fast", "Returns the number of members in a sorted set.", access="RO", syntax="&key", complexity="O(1)"
)
def zcard(session: Session, args: list[bytes]) -> bytes:
    return integer(len(look_up(session, args[1], SortedSet) or ()))


@_command("zscore", 3, "readonly fast", "Returns the score of a member in a sorted set.", syntax="&key member", complexity="O(1)")
def zscore(session: Session, args: list[bytes]) -> bytes:
    value = look_up(session, args[1], SortedSet)
    score = None if value is None else value.get(args[2])
    return nil(session.resp) if score is None else double(session.resp, score)


@_command(
    "zmscore",
    -3,
    "readonly fast",
    "Returns the score of one or more members in a sorted set.",
    since="6.2.0",
    syntax="&key member...",
    complexity="O(N) for N given members",
)
def zmscore(session: Session, args: list[bytes]) -> bytes:
    value = look_up(session, args[1], SortedSet)
    scores = [None if value is None else value.get(member) for member in args[2:]]
    return array([nil(session.resp) if score is None else double(session.resp, score) for score in scores])


def _rank(session: Session, args: list[bytes], *, reverse: bool) -> bytes:
    if len(args) > 4:
        raise CommandError(f"ERR wrong number of arguments for '{'zrevrank' if reverse else 'zrank'}' command")
    with_score = len(args) == 4 and args[3].upper() == b"WITHSCORE"
    if len(args) > 3 and not with_score:
        raise CommandError(SYNTAX_ERROR)
    value = look_up(session, args[1], SortedSet)
    rank = None if value is None else value.rank(args[2])
    if value is None or rank is None:
        return null_array(session.resp) if with_score else nil(session.resp)
    rank = len(value) - 1 - rank if reverse else rank
    return array([integer(rank), double(session.resp, value[args[2]])]) if with_score else integer(rank)


@_command(
    "zrank",
    -3,
    "readonly fast",
    "Returns the index of a member in a sorted set ordered by ascending scores.",
    since="2.0.0",
    syntax="&key member [WITHSCORE]",
    complexity="O(log N + B) for N members in B index blocks",
)
def zrank(session: Session, args: list[bytes]) -> bytes:
    """Reply with a member's rank: ``ZRANK key member [WITHSCORE]``."""
    return _rank(session, args, reverse=False)


@_command(
    "zrevrank",
    -3,
    "readonly fast",
    "Returns the index of a member in a sorted set ordered by descending scores.",
    since="2.0.0",
    syntax="&key member [WITHSCORE]",
    complexity="O(log N + B) for N members in B index blocks",
)
def zrevrank(session: Session, args: list[bytes]) -> bytes:
    return _rank(session, args, reverse=True)


@_command(
    "zscan",
    -3,
    "readonly",
    "Iterates over members and scores of a sorted set.",
    since="2.8.0",
    syntax="&key #cursor [MATCH:~pattern] [COUNT:#count] [NOSCORES]",
    tips="nondeterministic_output",
    allocates=allocations.replies(allocations.part(SortedSet, allocations.count_option(10))),
    complexity="O(N) for a COUNT of N; small collections are returned in one call",
)
def zscan(session: Session, args: list[bytes]) -> bytes:
    """Reply with the next cursor and a batch of members with their scores."""
    return scan(
        session,
        args,
        SortedSet,
        lambda value: value.members,
        lambda value, member: (member, format_double(value[member])),
        members_option=b"NOSCORES",
    )


@_command(
    "zrandmember",
    -2,
    "readonly",
    "Returns one or more random members from a sorted set.",
    since="6.2.0",
    syntax="&key [options={#count [WITHSCORES]}]",
    tips="nondeterministic_output",
    allocates=allocations.replies(allocations.part(SortedSet, allocations.count_argument)),
    complexity="O(N) for N returned members",
)
def zrandmember(session: Session, args: list[bytes]) -> bytes:
    """Reply with random members: ``ZRANDMEMBER key [count [WITHSCORES]]``."""
    if len(args) == 2:
        value = look_up(session, args[1], SortedSet)
        return nil(session.resp) if value is None else bulk(session.server.rng.choice(value.order)[1])
    count = parse_int(args[2])
    with_scores = len(args) == 4 and args[3].upper() == b"WITHSCORES"
    if len(args) > 3 and not with_scores:
        raise CommandError(SYNTAX_ERROR)
    if abs(count) > INT64_MAX // (2 if with_scores else 1):
        raise CommandError("ERR value is out of range")
    value = look_up(session, args[1], SortedSet)
    if value is None or not count:
        return EMPTY_ARRAY
    if count < -RANDOM_SAMPLE_MAX_COUNT:
        raise CommandError("ERR value is out of range")
    if count < 0 and not with_scores:
        return random_reply(session, value.order, -count, lambda pair: bulk(pair[1]))
    if count < 0:
        head, width = (b"", 2) if session.resp == 2 else (b"*2\r\n", 1)
        return random_reply(session, value.order, -count, lambda pair: head + bulk(pair[1]) + double(session.resp, pair[0]), width)
    return pairs_reply(session.resp, drawn(session.server.rng, value.order, count), with_scores=with_scores)


# Ranges


class _RangeQuery:
    """Parsed options of a range query."""

    def __init__(self, find: FindRange, *, reverse: bool) -> None:
        self.find = find
        self.reverse = reverse
        self.with_scores = False
        self.skipped, self.count = 0, -1
        self.limited = False


def _parse_range_query(
    args: list[bytes], i: int, find: FindRange | None, *, reverse: bool | None, stores: bool = False
) -> _RangeQuery:
    """Parse the options after a range. They select range type and direction unless the command name fixes those."""
    query = _RangeQuery(find or by_rank, reverse=bool(reverse))
    chosen = find
    while i < len(args):
        option, remaining = args[i].upper(), len(args) - i - 1
        if option == b"WITHSCORES" and not stores:
            query.with_scores = True
        elif option == b"LIMIT" and remaining >= 2:
            query.skipped, query.count = parse_int(args[i + 1]), parse_int(args[i + 2])
            query.limited = query.count != -1
            i += 2
        elif option == b"REV" and reverse is None:
            query.reverse = reverse = True
        elif option in (b"BYSCORE", b"BYLEX") and chosen is None:
            query.find = chosen = by_score if option == b"BYSCORE" else by_lex
        else:
            raise CommandError(SYNTAX_ERROR)
        i += 1
    if query.limited and query.find is by_rank:
        raise CommandError("ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX")
    if query.with_scores and query.find is by_lex:
        raise CommandError("ERR syntax error, WITHSCORES not supported in combination with BYLEX")
    return query


def _range_pairs(session: Session, key: bytes, first: bytes, last: bytes, query: _RangeQuery) -> list[tuple[float, bytes]]:
    """Return the (score, member) pairs in a range."""
    ranked = query.find is by_rank
    lowest, highest = (last, first) if query.reverse and not ranked else (first, last)
    # Invalid bounds are an error even if the key is missing.
    query.find(lowest, highest, None)
    value = look_up(session, key, SortedSet)
    if value is None:
        return []
    found = query.find(lowest, highest, value)
    if not ranked:
        return found.of(value, reverse=query.reverse, skipped=query.skipped, count=query.count)
    if not query.reverse:
        return found.of(value)
    count = len(value)
    return type(found)(count - found.end, count - found.begin).of(value, reverse=True)


def _range_count(value: SortedSet, first: bytes, last: bytes, query: _RangeQuery) -> int:
    found = query.find(last, first, value) if query.reverse and query.find is not by_rank else query.find(first, last, value)
    count = found.end - found.begin - query.skipped
    return count if query.count < 0 else min(count, query.count)


def _stored_count(value: SortedSet, args: list[bytes]) -> int:
    return _range_count(value, args[3], args[4], _parse_range_query(args, 5, None, reverse=None, stores=True))


def _range_command(name: str, since: str, summary: str, find: FindRange | None, *, reverse: bool | None, **more: Any) -> Command:
    def handler(session: Session, args: list[bytes]) -> bytes:
        query = _parse_range_query(args, 4, find, reverse=reverse)
        return pairs_reply(session.resp, _range_pairs(session, args[1], args[2], args[3], query), with_scores=query.with_scores)

    def count_of(value: SortedSet, args: list[bytes]) -> int:
        return _range_count(value, args[2], args[3], _parse_range_query(args, 4, find, reverse=reverse))

    allocates = allocations.replies(allocations.part(SortedSet, count_of))
    return _command(name, -4, "readonly", summary, since=since, allocates=allocates, **more)(handler)


zrange = _range_command(
    "zrange",
    "1.2.0",
    "Returns members in a sorted set within a range of indexes.",
    None,
    reverse=None,
    syntax="&key start stop [sortby=(BYSCORE|BYLEX)] [REV] [LIMIT:offset_count={#offset #count}] [WITHSCORES]",
    complexity="O(log N + B + M) for M returned members, and N members in B index blocks",
)
zrevrange = _range_command(
    "zrevrange",
    "1.2.0",
    "Returns members within a range of indexes in reverse order.",
    by_rank,
    reverse=True,
    syntax="&key #start #stop [WITHSCORES]",
    complexity="O(log N + B + M) for M returned members, and N members in B index blocks",
)
zrangebyscore = _range_command(
    "zrangebyscore",
    "1.0.5",
    "Returns members within a range of scores.",
    by_score,
    reverse=False,
    syntax="&key %min %max [WITHSCORES] [LIMIT:offset_count={#offset #count}]",
    complexity="O(log N + B + M) for M returned members, and N members in B index blocks",
)
zrevrangebyscore = _range_command(
    "zrevrangebyscore",
    "2.2.0",
    "Returns members within a range of scores in reverse order.",
    by_score,
    reverse=True,
    syntax="&key %max %min [WITHSCORES] [LIMIT:offset_count={#offset #count}]",
    complexity="O(log N + B + M) for M returned members, and N members in B index blocks",
)
zrangebylex = _range_command(
    "zrangebylex",
    "2.8.9",
    "Returns members within a lexicographical range.",
    by_lex,
    reverse=False,
    syntax="&key min max [LIMIT:offset_count={#offset #count}]",
    complexity="O(log N + B + M) for M returned members, and N members in B index blocks",
)
zrevrangebylex = _range_command(
    "zrevrangebylex",
    "2.8.9",
    "Returns members within a lexicographical range in reverse order.",
    by_lex,
    reverse=True,
    syntax="&key max min [LIMIT:offset_count={#offset #count}]",
    complexity="O(log N + B + M) for M returned members, and N members in B index blocks",
)


@_command(
    "zrangestore",
    -5,
    "write denyoom",
    "Stores a range of members from a sorted set in a key.",
    keys=(1, 2, 1),
    since="6.2.0",
    access="OW update, RO access",
    syntax="&dst &src min max [sortby=(BYSCORE|BYLEX)] [REV] [LIMIT:offset_count={#offset #count}]",
    allocates=allocations.stores(allocations.part(SortedSet, _stored_count, 2)),
    complexity="O(B + M log N) for M members in the range, and N members in B index blocks",
)
def zrangestore(session: Session, args: list[bytes]) -> bytes:
    query = _parse_range_query(args, 5, None, reverse=None, stores=True)
    found = SortedSet((member, score) for score, member in _range_pairs(session, args[2], args[3], args[4], query))
    stored(session, args[1], found, "z", "zrangestore")
    return integer(len(found))


def _count_command(name: str, since: str, summary: str, find: FindRange, **more: Any) -> Command:
    def handler(session: Session, args: list[bytes]) -> bytes:
        find(args[2], args[3], None)
        found = find(args[2], args[3], look_up(session, args[1], SortedSet))
        return integer(found.end - found.begin)

    return _command(name, 4, "readonly fast", summary, since=since, **more)(handler)


zcount = _count_command(
    "zcount",
    "2.0.0",
    "Returns the count of members that have scores within a range.",
    by_score,
    syntax="&key %min %max",
    complexity="O(log N + B) for N members in B index blocks",
)
zlexcount = _count_command(
    "zlexcount",
    "2.8.9",
    "Returns the number of members within a lexicographical range.",
    by_lex,
    syntax="&key min max",
    complexity="O(log N + B) for N members in B index blocks",
)


def _remove_command(name: str, since: str, summary: str, find: FindRange, **more: Any) -> Command:
    def handler(session: Session, args: list[bytes]) -> bytes:
        find(args[2], args[3], None)
        value = own(session, args[1], SortedSet)
        if value is None:
            return ZERO
        removed = find(args[2], args[3], value).of(value)
        for _, member in removed:
            value.discard(member)
        if removed:
            changed(session, args[1], value, "z", name, args)
        return integer(len(removed))

    def count_of(value: SortedSet, args: list[bytes]) -> int:
        return _range_count(value, args[2], args[3], _RangeQuery(find, reverse=False))

    allocates = allocations.Allocates(allocations.part(SortedSet, count_of), 1, 100, is_limited_in_core=True)
    return _command(name, 4, "write", summary, since=since, access="RW delete", allocates=allocates, **more)(handler)


zremrangebyrank = _remove_command(
    "zremrangebyrank",
    "2.0.0",
    "Removes members within a range of indexes.",
    by_rank,
    syntax="&key #start #stop",
    complexity="O(B + M log N) for M members in the range, and N members in B index blocks",
)
zremrangebyscore = _remove_command(
    "zremrangebyscore",
    "1.2.0",
    "Removes members within a range of scores.",
    by_score,
    syntax="&key %min %max",
    complexity="O(B + M log N) for M members in the range, and N members in B index blocks",
)
zremrangebylex = _remove_command(
    "zremrangebylex",
    "2.8.9",
    "Removes members within a lexicographical range.",
    by_lex,
    syntax="&key min max",
    complexity="O(B + M log N) for M members in the range, and N members in B index blocks",
)


# Pops


def _pop_from(session: Session, key: bytes, value: SortedSet, count: int, *, highest: bool) -> list[tuple[float, bytes]]:
    popped = list(value.order[-count:])[::-1] if highest else list(value.order[:count])
    for _, member in popped:
        value.discard(member)
    changed(session, key, value, "z", "zpopmax" if highest else "zpopmin", [b"zrem", key, *(member for _, member in popped)])
    return popped


def _pop(session: Session, args: list[bytes], *, highest: bool) -> bytes:
    if len(args) > 3:
        raise CommandError(SYNTAX_ERROR)
    count = positive(args[2]) if len(args) == 3 else None
    value = own(session, args[1], SortedSet)
    if value is None or count == 0:
        return EMPTY_ARRAY
    popped = _pop_from(session, args[1], value, 1 if count is None else count, highest=highest)
    return pairs_reply(session.resp, popped, with_scores=True, nested=session.resp > 2 and count is not None)


@_command(
    "zpopmin",
    -2,
    "write fast",
    "Returns the lowest-scoring members after removing them.",
    since="5.0.0",
    access="RW access delete",
    syntax="&key [#count]",
    allocates=allocations.computes(allocations.part(SortedSet, allocations.count_argument), from_arguments=3),
    complexity="O(M log N) for M returned members and N in the set",
)
def zpopmin(session: Session, args: list[bytes]) -> bytes:
    return _pop(session, args, highest=False)


@_command(
    "zpopmax",
    -2,
    "write fast",
    "Returns the highest-scoring members after removing them.",
    since="5.0.0",
    access="RW access delete",
    syntax="&key [#count]",
    allocates=allocations.computes(allocations.part(SortedSet, allocations.count_argument), from_arguments=3),
    complexity="O(M log N) for M returned members and N in the set",
)
def zpopmax(session: Session, args: list[bytes]) -> bytes:
    return _pop(session, args, highest=True)


def _first_of(session: Session, keys: Sequence[bytes]) -> tuple[bytes, SortedSet] | None:
    for key in keys:
        value = own(session, key, SortedSet)
        if value is not None:
            return key, value
    return None


def _blocking_pop(name: str, summary: str, *, highest: bool, **more: Any) -> Command:
    def handler(session: Session, args: list[bytes]) -> bytes:
        parse_timeout(args[-1])
        first = _first_of(session, args[1:-1])
        if first is None:
            return null_array(session.resp)
        (score, member), *_ = _pop_from(session, *first, 1, highest=highest)
        return array([bulk(first[0]), bulk(member), double(session.resp, score)])

    return command(
        name,
        -3,
        "write blocking fast",
        summary,
        keys=(1, -2, 1),
        group=_GROUP,
        since="5.0.0",
        access="RW access delete",
        blocks=waits("zset", -1, undo=undo_sorted_set_pop),
        **more,
    )(handler)


bzpopmin = _blocking_pop(
    "bzpopmin",
    "Removes and returns the member with the lowest score, or waits for one.",
    highest=False,
    syntax="&key... %timeout",
    complexity="O(K + log N) for K keys and N members",
)
bzpopmax = _blocking_pop(
    "bzpopmax",
    "Removes and returns the member with the highest score, or waits for one.",
    highest=True,
    syntax="&key... %timeout",
    complexity="O(K + log N) for K keys and N members",
)


def _mpop(session: Session, args: list[bytes], index: int) -> bytes:
    keys, end, count = parse_mpop_args(args, index, (b"MIN", b"MAX"))
    first = _first_of(session, keys)
    if first is None:
        return null_array(session.resp)
    popped = _pop_from(session, *first, count, highest=end == b"MAX")
    return array([bulk(first[0]), pairs_reply(session.resp, popped, with_scores=True, nested=True)])


@_command(
    "zmpop",
    -4,
    "write",
    "Returns the highest- or lowest-scoring members from one of several sorted sets after removing them.",
    keys=(0, 0, 0),
    since="7.0.0",
    find_keys=counted_keys(1),
    access="RW access delete",
    syntax="#numkeys &key... where=(MIN|MAX) [COUNT:#count]",
    key_specs="RW access delete @1 keynum",
    allocates=allocations.computes(allocations.part(SortedSet, allocations.count_option(1), counted_keys(1))),
    complexity="O(K + M log N) for K keys, M returned members and N in the set",
)
def zmpop(session: Session, args: list[bytes]) -> bytes:
    """Pop members from the first non-empty sorted set."""
    return _mpop(session, args, 1)


@_command(
    "bzmpop",
    -5,
    "write blocking",
    "Blocking variant of ZMPOP.",
    keys=(0, 0, 0),
    since="7.0.0",
    find_keys=counted_keys(2),
    access="RW access delete",
    blocks=waits("zset", 1, undo=undo_sorted_set_pop),
    syntax="%timeout #numkeys &key... where=(MIN|MAX) [COUNT:#count]",
    key_specs="RW access delete @2 keynum",
    allocates=allocations.computes(allocations.part(SortedSet, allocations.count_option(1), counted_keys(2))),
    complexity="O(K + M log N) for K keys, M returned members and N in the set",
)
def bzmpop(session: Session, args: list[bytes]) -> bytes:
    """ZMPOP with a timeout. The engine does the blocking."""
    parse_timeout(args[1])
    return _mpop(session, args, 2)

"""Union, intersection and difference of sorted sets. Members of a plain set count with score 1."""

from math import isnan
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.resp.arguments import SYNTAX_ERROR, parse_int
from hypercache.resp.commands.types.lists import counted_keys, positive
from hypercache.resp.commands.types.scores import pairs_reply, parse_double
from hypercache.resp.commands.types.strings import WRONG_TYPE
from hypercache.resp.metadata import allocations
from hypercache.resp.replies import integer
from hypercache.resp.table import Command, command
from hypercache.resp.typed import stored
from hypercache.values import type_of
from hypercache.values.sets import Set
from hypercache.values.sorted_sets import SortedSet

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from hypercache.resp.session import Session

    Scores = Mapping[bytes, float]

_GROUP: Final = "sorted-set"


def _or_zero(score: float) -> float:
    """Map NaN to 0, as Redis does. NaN results from ``inf * 0`` or ``inf + -inf``."""
    return 0.0 if isnan(score) else score


def _sum(first: float, second: float) -> float:
    return _or_zero(first + second)


_AGGREGATES: Final[dict[bytes, Callable[[float, float], float]]] = {b"SUM": _sum, b"MIN": min, b"MAX": max}


class _Sources(msgspec.Struct):
    """The inputs and options of a set operation."""

    scores: list[Scores]  # weighted scores of each input
    aggregate: Callable[[float, float], float] = _sum
    with_scores: bool = False
    limit: int = 0  # LIMIT of ZINTERCARD; 0 for unlimited


def _sources(session: Session, args: list[bytes], index: int, name: str, *, weighs: bool, stores: bool, counts: bool) -> _Sources:
    """Parse ``numkeys key … [WEIGHTS weight …] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]``."""
    count = parse_int(args[index])
    if count < 1:
        raise CommandError(f"ERR at least 1 input key is needed for '{name}' command")
    i = index + 1 + count
    if i > len(args):
        raise CommandError(SYNTAX_ERROR)
    values: list[Any] = [session.store.get(key) for key in args[index + 1 : i]]
    if any(value is not None and type_of(value).values not in (Set, SortedSet) for value in values):
        raise CommandError(WRONG_TYPE)
    sources = _Sources([])
    weights = [1.0] * count
    while i < len(args):
        option, remaining = args[i].upper(), len(args) - i - 1
        if option == b"WEIGHTS" and weighs and remaining >= count:
            weights = [parse_double(each, "weight value is not a float") for each in args[i + 1 : i + 1 + count]]
            i += count
        elif option == b"AGGREGATE" and weighs and remaining and args[i + 1].upper() in _AGGREGATES:
            i += 1
            sources.aggregate = _AGGREGATES[args[i].upper()]
        elif option == b"WITHSCORES" and not stores and not counts:
            sources.with_scores = True
        elif option == b"LIMIT" and counts and remaining:
            i += 1
            sources.limit = positive(args[i], "LIMIT can't be negative")
        else:
            raise CommandError(SYNTAX_ERROR)
        i += 1
    sources.scores = [_weighted(value, weight) for value, weight in zip(values, weights, strict=True)]
    return sources


def _weighted(value: Any, weight: float) -> Scores:
    if value is None:
        return {}
    if type_of(value).values is SortedSet:
        if weight == 1:
            found: Scores = value
            return found
        return {member: score * weight for member, score in value.items()}
    return dict.fromkeys(value, weight)


def _union(sources: _Sources) -> Scores:
    found: dict[bytes, float] = {}
    for scores in sorted(sources.scores, key=len):
        for member, weighted in scores.items():
            score = 0.0 if isnan(weighted) else weighted
            found[member] = sources.aggregate(found[member], score) if member in found else score
    return found


def _intersection(sources: _Sources) -> Scores:
    first, *others = sorted(sources.scores, key=len)
    found: dict[bytes, float] = {}
    for member, score in first.items():
        # NaN is mapped to 0 only for the smallest input. In other inputs it makes a SUM 0, and MIN and MAX ignore it.
        total = _or_zero(score)
        for scores in others:
            other = scores.get(member)
            if other is None:
                break
            total = sources.aggregate(total, other)
        else:
            found[member] = total
            if len(found) == sources.limit:
                break
    return found


def _difference(sources: _Sources) -> Scores:
    first, *others = sources.scores
    return {member: score for member, score in first.items() if not any(member in scores for scores in others)}


def _inputs(combine: Callable[[_Sources], Scores], index: int) -> allocations.Selector:
    """Select what an operation copies, given the index of ``numkeys``. `_weighted` copies each set and each weighted input."""

    def select(store: Any, request: list[bytes]) -> allocations.Extent:
        keys = allocations.keys_in(request, counted_keys(index))
        extents = [allocations.extent_of(store, key, (Set, SortedSet)) for key in keys]
        if combine is _union or b"WEIGHTS" in map(bytes.upper, request[index + 1 + len(keys) :]):
            return allocations.total(extents)
        sets = [allocations.extent_of(store, key, Set) for key in keys]
        return allocations.total([extents[0] if combine is _difference else min(extents), *sets])

    return select


def _combine_command(name: str, summary: str, combine: Callable[[_Sources], Scores], **more: Any) -> Command:
    def handler(session: Session, args: list[bytes]) -> bytes:
        sources = _sources(session, args, 1, name, weighs=combine is not _difference, stores=False, counts=False)
        found = sorted((score, member) for member, score in combine(sources).items())
        return pairs_reply(session.resp, found, with_scores=sources.with_scores)

    return command(name, -3, "readonly", summary, find_keys=counted_keys(1), group=_GROUP, since="6.2.0", **more)(handler)


def _target_and_sources(request: Sequence[bytes]) -> Sequence[int]:
    return [1, *counted_keys(2)(request)]


def _store_command(name: str, since: str, summary: str, combine: Callable[[_Sources], Scores], **more: Any) -> Command:
    def store(session: Session, args: list[bytes]) -> bytes:
        sources = _sources(session, args, 2, name, weighs=combine is not _difference, stores=True, counts=False)
        found = SortedSet(combine(sources).items())
        stored(session, args[1], found, "z", name)
        return integer(len(found))

    return command(
        name,
        -4,
        "write denyoom",
        summary,
        find_keys=_target_and_sources,
        group=_GROUP,
        since=since,
        access="OW update, RO access",
        **more,
    )(store)


zunion = _combine_command(
    "zunion",
    "Returns the union of multiple sorted sets.",
    _union,
    syntax="#numkeys &key... [WEIGHTS:#weight...] [AGGREGATE:aggregate=(SUM|MIN|MAX)] [WITHSCORES]",
    key_specs="RO access @1 keynum",
    allocates=allocations.computes(_inputs(_union, 1)),
    complexity="O(N + M log M) for N members in all sets and M in the result",
)
zinter = _combine_command(
    "zinter",
    "Returns the intersect of multiple sorted sets.",
    _intersection,
    syntax="#numkeys &key... [WEIGHTS:#weight...] [AGGREGATE:aggregate=(SUM|MIN|MAX)] [WITHSCORES]",
    key_specs="RO access @1 keynum",
    allocates=allocations.computes(_inputs(_intersection, 1)),
    complexity="O(N * K + M log M) for K sets, N members in the smallest and M in the result",
)
zdiff = _combine_command(
    "zdiff",
    "Returns the difference between multiple sorted sets.",
    _difference,
    syntax="#numkeys &key... [WITHSCORES]",
    key_specs="RO access @1 keynum",
    allocates=allocations.computes(_inputs(_difference, 1)),
    complexity="O(N * K + M log M) for K sets, N members in the first and M in the result",
)
zunionstore = _store_command(
    "zunionstore",
    "2.0.0",
    "Stores the union of multiple sorted sets in a key.",
    _union,
    syntax="&destination #numkeys &key... [WEIGHTS:#weight...] [AGGREGATE:aggregate=(SUM|MIN|MAX)]",
    key_specs="OW update @1, RO access @2 keynum",
    allocates=allocations.stores(_inputs(_union, 2)),
    complexity="O(N + M log M) for N members in all sets and M in the result",
)
zinterstore = _store_command(
    "zinterstore",
    "2.0.0",
    "Stores the intersect of multiple sorted sets in a key.",
    _intersection,
    syntax="&destination #numkeys &key... [WEIGHTS:#weight...] [AGGREGATE:aggregate=(SUM|MIN|MAX)]",
    key_specs="OW update @1, RO access @2 keynum",
    allocates=allocations.stores(_inputs(_intersection, 2)),
    complexity="O(N * K + M log M) for K sets, N members in the smallest and M in the result",
)
zdiffstore = _store_command(
    "zdiffstore",
    "6.2.0",
    "Stores the difference of multiple sorted sets in a key.",
    _difference,
    syntax="&destination #numkeys &key...",
    key_specs="OW update @1, RO access @2 keynum",
    allocates=allocations.stores(_inputs(_difference, 2)),
    complexity="O(N * K + M log M) for K sets, N members in the first and M in the result",
)


@command(
    "zintercard",
    -3,
    "readonly",
    "Returns the number of members of the intersect of multiple sorted sets.",
    find_keys=counted_keys(1),
    group=_GROUP,
    since="7.0.0",
    syntax="#numkeys &key... [LIMIT:#limit]",
    key_specs="RO access @1 keynum",
    allocates=allocations.computes(_inputs(_intersection, 1)),
    complexity="O(N * K) for K sets, of which the smallest has N members",
)
def zintercard(session: Session, args: list[bytes]) -> bytes:
    """Reply with the size of an intersection: ``ZINTERCARD numkeys key … [LIMIT limit]``."""
    return integer(len(_intersection(_sources(session, args, 1, "zintercard", weighs=False, stores=False, counts=True))))

"""The counts over all documents that scores depend on. Each primary counts its slots, and the client's node adds them up."""

from typing import TYPE_CHECKING

import msgspec

from hypercache.search.query import (
    EVERYTHING,
    Circle,
    Intersection,
    NumberRange,
    Optional,
    Similar,
    TagPattern,
    Tags,
    Term,
    Union,
    Weighted,
)

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator, Sequence

    from hypercache.search.matching import Matcher
    from hypercache.search.query import Condition


class Corpus(msgspec.Struct):
    """Counts for one query. They are integers, so their sums do not depend on which node has which document."""

    documents: int
    length: int  # the sum of `Document.length`
    frequencies: list[int]  # for each of `scored_terms`, the documents that have it
    tag_frequencies: list[int]  # the same for `scored_tags`


def scored_parts(condition: Condition, *, with_ranges: bool = False) -> Iterator[Condition]:
    """Yield the words, tags and ranges that can add to a score, in the order of the query. Those under a negation cannot.

    As in Redis, ``*`` has a score unless it is combined with another condition.
    """
    if isinstance(condition, Tags):
        yield from (Tags(condition.position, frozenset((tag,))) for tag in sorted(condition.tags))
    elif isinstance(condition, Term | TagPattern | Similar) or condition is EVERYTHING:
        yield condition
    elif isinstance(condition, NumberRange | Circle):
        yield from (condition,) if with_ranges else ()
    elif isinstance(condition, Intersection | Union):
        for operand in condition.operands:
            yield from () if operand is EVERYTHING else scored_parts(operand, with_ranges=with_ranges)
    elif isinstance(condition, Optional | Weighted):
        yield from scored_parts(condition.operand, with_ranges=with_ranges)


def scored_terms(condition: Condition) -> Iterator[Term]:
    """Yield the words among `scored_parts`."""
    return (each for each in scored_parts(condition) if isinstance(each, Term))


def scored_tags(condition: Condition) -> Iterator[Condition]:
    """Yield the tags and patterns of tags among `scored_parts`."""
    return (each for each in scored_parts(condition) if isinstance(each, Tags | TagPattern | Similar))


def has_alternatives(condition: Condition) -> bool:
    """Return whether the matches can differ in the parts of the condition that they satisfy."""
    if isinstance(condition, Intersection):
        return any(map(has_alternatives, condition.operands))
    if isinstance(condition, Weighted):
        return has_alternatives(condition.operand)
    return len(condition.tags) > 1 if isinstance(condition, Tags) else isinstance(condition, Union | Optional)


def count_corpus(matcher: Matcher, condition: Condition) -> Generator[None, None, Corpus]:
    """Count the documents that ``matcher`` searches."""
    words, tags = (yield from _count(matcher, scored_terms(condition))), (yield from _count(matcher, scored_tags(condition)))
    return Corpus(len(matcher.numbers), matcher.length, words, tags)


def _count(matcher: Matcher, parts: Iterator[Condition]) -> Generator[None, None, list[int]]:
    frequencies = []
    for part in parts:
        found = yield from matcher.find(part, matcher.numbers)
        frequencies.append(len(found))
        yield from matcher.spend(matcher.bitmap_cost)
    return frequencies


def add_up(parts: Sequence[Corpus]) -> Corpus:
    """Return the counts of all primaries."""
    words, tags = [each.frequencies for each in parts], [each.tag_frequencies for each in parts]
    documents, length = sum(each.documents for each in parts), sum(each.length for each in parts)
    return Corpus(documents, length, _sums(words), _sums(tags))


def _sums(rows: list[list[int]]) -> list[int]:
    return list(map(sum, zip(*rows, strict=False)))

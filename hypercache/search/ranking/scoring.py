"""Computes the scores of the documents that match a query.

The query first becomes a plan: a tree that has, for each term, the bitmap of the documents that it adds to. The documents are then
scored in chunks, one term at a time. The frequency of a term is counted in the document's words, which the index keeps for phrases.
That of a tag or a range is 1.
"""

import math
from collections import Counter
from itertools import compress, islice, pairwise, repeat
from operator import add, contains
from typing import TYPE_CHECKING, Final

import msgspec
from pyroaring import BitMap

from hypercache.errors import CommandError
from hypercache.search.large_documents import term_batches
from hypercache.search.limits import STEP_READ_BYTES
from hypercache.search.query import EVERYTHING, Intersection, Optional, Tags, Term, Union, Weighted
from hypercache.search.ranking.corpus import scored_parts, scored_tags, scored_terms
from hypercache.search.ranking.scorers import TermCounts
from hypercache.search.text import BOUNDARY

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Iterator

    from hypercache.search.documents import Document
    from hypercache.search.matching import Matcher
    from hypercache.search.query import Condition, FieldCondition
    from hypercache.search.ranking.corpus import Corpus
    from hypercache.search.ranking.scorers import Scorer

Scores = dict[int, float]
"""By the number of a document."""

_CHUNK_COUNT: Final = 4096
# Up to this many words are each searched in the text of a document. For more, it is faster to split the text.
_SEARCHED_WORDS_MAX_COUNT: Final = 8
# The comparisons that it costs to prepare a term for a field, to score it in a document, and to split a small document into words.
_FIELD_COST: Final = 16
_SCORE_COST: Final = 4
_SPLIT_COST: Final = 64
_CACHED_WORDS_COUNT: Final = 16_384


class _Occurrences(msgspec.Struct):
    """A term in one field."""

    condition: FieldCondition
    weight: float
    numbers: BitMap
    words: list[str] | None  # those of the index that the condition accepts; None if they are many


class _Leaf(msgspec.Struct):
    weight: float
    formula: Callable[[float, int], float]
    fields: list[_Occurrences]  # of a word
    numbers: BitMap | None = None  # the matches of any other condition


class _Group(msgspec.Struct):
    parts: list[_Leaf | _Group]
    takes_best: bool = False


def _add_to(sums: Scores, numbers: list[int], values: Iterable[float], factor: float) -> None:
    """Add multiples of values. The loops run in C."""
    multiples = values if factor == 1 else map(factor.__mul__, values)
    sums.update(zip(numbers, map(add, map(sums.get, numbers, repeat(0.0)), multiples, strict=False), strict=False))


def _count_word(texts: list[str], word: str) -> list[int]:
    """Count a word in each result of `hypercache.search.text.join_words`."""
    part = BOUNDARY + word + BOUNDARY
    counts = list(map(str.count, texts, repeat(part)))
    # Two neighbors share a boundary, so that has missed every second word of a repetition.
    for at in compress(range(len(texts)), map(contains, texts, repeat(part + part[1:]))):
        counts[at] += texts[at].replace(part, BOUNDARY * 2).count(part)
    return counts


def _count_in_steps(text: str, words: Iterable[str]) -> Generator[None, None, int]:
    """Count words in one text of any size."""
    count = start = 0
    while start < len(text) - 1:
        if start:
            yield
        end = text.find(BOUNDARY, start + STEP_READ_BYTES) + 1 or len(text)
        count += sum(_count_word([text[start:end]], word)[0] for word in words)
        start = end - 1  # the parts share a boundary
    return count


class Scoring:
    """Scores the matches of one condition."""

    def __init__(self, matcher: Matcher, condition: Condition, scorer: Scorer, corpus: Corpus) -> None:
        self._matcher = matcher
        self._condition = condition
        self._scorer = scorer
        self._schema = matcher.index.schema
        self._weights = self._schema.text_weights
        self._terms = list(scored_terms(condition))
        tags = list(scored_tags(condition))
        if (len(self._terms), len(tags)) != (len(corpus.frequencies), len(corpus.tag_frequencies)):
            raise CommandError("TRYAGAIN the index was replaced during the search")
        average = corpus.length / max(corpus.documents, 1)
        self._counts = {
            id(term): TermCounts(corpus.documents, frequency, average)
            for term, frequency in zip(self._terms, corpus.frequencies, strict=True)
        }
        self._tag_frequencies = dict(zip(tags, corpus.tag_frequencies, strict=True))
        self._documents, self._average_length = corpus.documents, average
        self._conditions: dict[int, list[tuple[int, FieldCondition]]] = {position: [] for position in self._weights}
        for term in self._terms if scorer.divides_by_distance else ():
            for each in term.operands:
                self._conditions[each.position].append((term.ordinal, each))
        self._ordinals: dict[tuple[int, str], list[int]] = {}  # the results of `_find_ordinals`

    def scores(self, matches: BitMap) -> Iterator[list[tuple[Document, float]] | None]:
        """Yield the matching documents with their scores in chunks, and None between steps."""
        matcher, scorer, numbers = self._matcher, self._scorer, iter(matches)
        plan = _Group([]) if scorer.formula is None else (yield from self._plan(self._condition, matches, 1.0))
        factor = self._schema.score if scorer.uses_index_score else 1.0
        while chunk := list(islice(numbers, _CHUNK_COUNT)):
            scores = dict.fromkeys(chunk, float(scorer.formula is None))
            yield from self._add(plan, BitMap(chunk), scores)
            documents = matcher.snapshot.documents(chunk)
            if scorer.divides_by_top_frequency or scorer.divides_by_distance:
                for document in documents:
                    if scores[document.number]:
                        scores[document.number] /= yield from self._divisor(document)
            yield [(document, score * factor) for document, score in zip(documents, scores.values(), strict=True)]
            yield from matcher.spend(len(chunk))

    def _plan(self, condition: Condition, matches: BitMap, weight: float) -> Generator[None, None, _Leaf | _Group]:
        """``matches`` all satisfy the condition."""
        if isinstance(condition, Term):
            return (yield from self._plan_term(condition, matches, weight))
        if isinstance(condition, Weighted):
            return (yield from self._plan(condition.operand, matches, weight * condition.weight))
        if isinstance(condition, Tags) and len(condition.tags) > 1:
            condition = Union(tuple(scored_parts(condition)))
        group = _Group([], isinstance(condition, Union) and self._scorer.takes_best_alternative)
        if isinstance(condition, Intersection | Union | Optional):
            for operand in (condition.operand,) if isinstance(condition, Optional) else condition.operands:
                if operand is not EVERYTHING and self._is_scored(operand):
                    part = matches if isinstance(condition, Intersection) else (yield from self._matcher.find(operand, matches))
                    group.parts += [(yield from self._plan(operand, part, weight))] if part else []
                    yield from self._matcher.spend(self._matcher.bitmap_cost)
        elif self._is_scored(condition):
            assert self._scorer.formula is not None
            counts = TermCounts(self._documents, self._tag_frequencies.get(condition), self._average_length)
            return _Leaf(weight, self._scorer.formula(counts), [], matches)
        return group

    def _is_scored(self, condition: Condition) -> bool:
        return any(scored_parts(condition, with_ranges=self._scorer.scores_ranges))

    def _plan_term(self, term: Term, matches: BitMap, weight: float) -> Generator[None, None, _Leaf]:
        assert self._scorer.formula is not None
        leaf = _Leaf(weight, self._scorer.formula(self._counts[id(term)]), [])
        for condition in term.operands:
            numbers = matches if len(term.operands) == 1 else (yield from self._matcher.find(condition, matches))
            yield from self._matcher.spend(_FIELD_COST)
            if numbers:
                words = condition.few_terms(self._matcher.index.terms[condition.position], _SEARCHED_WORDS_MAX_COUNT)
                leaf.fields.append(_Occurrences(condition, self._weights[condition.position], numbers, words))
        return leaf

    def _add(self, node: _Leaf | _Group, chunk: BitMap, scores: Scores) -> Generator[None]:
        if isinstance(node, _Leaf):
            yield from self._add_term(node, chunk, scores)
        elif node.takes_best:
            best: Scores = {}
            for part in node.parts:
                own: Scores = {}
                yield from self._add(part, chunk, own)
                best |= {number: score for number, score in own.items() if score > best.get(number, 0)}
            _add_to(scores, list(best), best.values(), 1.0)
        else:
            for part in node.parts:
                yield from self._add(part, chunk, scores)

    def _add_term(self, leaf: _Leaf, chunk: BitMap, scores: Scores) -> Generator[None]:
        frequencies: Scores = {} if leaf.numbers is None else dict.fromkeys(leaf.numbers & chunk, 1.0)
        for field in leaf.fields:
            yield from self._add_frequencies(field, field.numbers & chunk, frequencies)
            yield from self._matcher.spend(_FIELD_COST)
        lengths = [each.length for each in self._matcher.snapshot.documents(frequencies)]
        _add_to(scores, list(frequencies), map(leaf.formula, frequencies.values(), lengths, strict=False), leaf.weight)
        yield from self._matcher.spend(_SCORE_COST * (1 + len(frequencies)))

    def _add_frequencies(self, field: _Occurrences, numbers: BitMap, frequencies: Scores) -> Generator[None]:
        matcher, position, weight = self._matcher, field.condition.position, field.weight
        # The index may have lost the words of a document that has changed since the snapshot.
        to_split = numbers if field.words is None else numbers & matcher.snapshot.changed
        for documents in matcher.batches(numbers - to_split, 2 * len(field.words or ())):
            if documents is None:
                yield
                continue
            texts = [each.values[position] for each in documents]
            if len(texts) == 1:
                total: Iterable[int] = [(yield from _count_in_steps(texts[0], field.words or ()))]
            else:
                counts = [_count_word(texts, word) for word in field.words or ()]
                total = counts[0] if len(counts) == 1 else map(sum, zip(*counts, strict=True))
            _add_to(frequencies, [each.number for each in documents], total, weight)
        for each in matcher.snapshot.documents(to_split):
            count = 0
            for words in term_batches(each.values[position]):
                count += len(field.condition.accepted(words))
                yield from matcher.spend(len(words) * field.condition.term_cost())
            _add_to(frequencies, [each.number], [count], weight)

    def _divisor(self, document: Document) -> Generator[None, None, float]:
        """Return what the legacy scorers divide the sum of a document by."""
        frequencies: Counter[str] = Counter()
        distances = _Distances()
        has_distances = self._scorer.divides_by_distance and self._terms and self._terms[0].ordinal != self._terms[-1].ordinal
        for position, weight in self._weights.items():
            for words in term_batches(document.values[position]):
                if self._scorer.divides_by_top_frequency:
                    for word, count in Counter(words).items():
                        frequencies[word] += 0 if word in self._schema.stop_words else weight * count  # type: ignore[assignment]
                for word in words if has_distances else ():
                    if word not in self._schema.stop_words:
                        ordinals = self._ordinals.get((position, word))
                        if ordinals is None:
                            ordinals = yield from self._find_ordinals(position, word)
                        distances.add(ordinals)
                        yield from self._matcher.spend(1 + len(ordinals))
                yield from self._matcher.spend(_SPLIT_COST + 2 * len(words))
        return (max(frequencies.values(), default=0) or 1) * (yield from distances.total(self._matcher))

    def _find_ordinals(self, position: int, word: str) -> Generator[None, None, list[int]]:
        """Return the words of the query that a word in a field matches, and keep them for its next occurrence."""
        ordinals = []
        for ordinal, condition in self._conditions[position]:
            if condition.accepts(word):
                ordinals.append(ordinal)
            yield from self._matcher.spend(condition.term_cost())
        if len(self._ordinals) == _CACHED_WORDS_COUNT:
            self._ordinals.clear()
        self._ordinals[position, word] = ordinals
        return ordinals


class _Distances:
    """The smallest distances between the words of a query in a document."""

    def __init__(self) -> None:
        self._offset = 0
        self._offsets: dict[int, list[int]] = {}  # by `Term.ordinal`

    def add(self, ordinals: list[int]) -> None:
        """Pass the next word of the document, which matches these words of the query."""
        self._offset += 1
        for ordinal in ordinals:
            offsets = self._offsets.setdefault(ordinal, [])
            if len(offsets) < _CHUNK_COUNT:
                offsets.append(self._offset)

    def total(self, matcher: Matcher) -> Generator[None, None, int]:
        """Return the root of the sum of the squared distances between neighbors in the query, rounded down but at least 1."""
        squares = 0
        for first, second in pairwise(sorted(self._offsets)):
            merged = sorted((offset, ordinal) for ordinal in (first, second) for offset in self._offsets[ordinal])
            squares += min(after[0] - before[0] for before, after in pairwise(merged) if before[1] != after[1]) ** 2
            yield from matcher.spend(len(merged))
        return math.isqrt(squares) or 1

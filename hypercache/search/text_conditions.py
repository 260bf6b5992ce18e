"""Builds the conditions for the words of a query, with their stems and in the form that ranking needs."""

from itertools import count
from typing import TYPE_CHECKING, Final

from hypercache.search.query import Condition, Inflection, Intersection, Phrase, Similar, SpacedPhrase, Term, Union, WordPattern
from hypercache.search.ranking.stemming import DEFAULT_LANGUAGE, stemmer_of
from hypercache.search.syntax.similarity import Similarity
from hypercache.search.text import BOUNDARY, NEXT_VALUE

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.search.query import FieldCondition
    from hypercache.search.request import Request
    from hypercache.search.schema import Field, Schema

# With more stop words than this, a pattern is assumed to match one of them.
_TESTED_STOP_WORDS_MAX_COUNT: Final = 64


class TextConditions:
    """The text conditions of one query. ``fields`` are the text fields to search, and words are in lower case."""

    def __init__(self, schema: Schema, request: Request) -> None:
        self._stop_words = schema.stop_words
        # Redis does not index stop words, so its patterns and phrases do not see them.
        self._hidden_words = schema.stop_words if request.skips_stop_words else frozenset()
        self._is_stemmed = not request.is_verbatim
        self._index_language = schema.language or DEFAULT_LANGUAGE
        self._query_language = request.language or self._index_language
        self._ordinals = count()

    @property
    def terms_per_word(self) -> int:
        """The most terms that `word` makes."""
        return 3 if self._is_stemmed else 1

    def term(self, conditions: Sequence[FieldCondition]) -> Term:
        """Return the next word of the query, given its condition for each field."""
        return Term(tuple(conditions), next(self._ordinals))

    def word(self, fields: Sequence[Field], word: str) -> Condition:
        """Match a word. As in Redis, stemming adds up to two terms: the stem, and the words that have it."""
        exact = self.term([Phrase(each.position, (word,)) for each in fields])
        positions = [each.position for each in fields if "NOSTEM" not in each.flags]
        if not self._is_stemmed or not positions:
            return exact
        stem = stemmer_of(self._query_language).query_stem(word)
        stem_of = stemmer_of(self._index_language).document_stem
        terms = [exact, Term(tuple(Inflection(each, stem, stem_of) for each in positions), exact.ordinal)]
        if stem != word:
            terms.append(Term(tuple(Phrase(each, (stem,)) for each in positions), exact.ordinal))
        return Union(tuple(terms))

    def pattern(self, fields: Sequence[Field], text: str, open_start: bool, open_end: bool) -> Condition:
        """Match a prefix, a suffix or an infix."""
        if BOUNDARY in text or NEXT_VALUE in text:
            return Union(())  # no word has these characters
        accepts, hidden = WordPattern(0, text, open_start, open_end).accepts, self._hidden_words
        if len(hidden) > _TESTED_STOP_WORDS_MAX_COUNT or any(map(accepts, hidden)):
            return self.similar(fields, Similarity(accepts, 2, "" if open_start else text))
        return self.term([WordPattern(each.position, text, open_start, open_end) for each in fields])

    def similar(self, fields: Sequence[Field], similarity: Similarity) -> Condition:
        """Match the words that pass a test, other than stop words."""
        accepts, hidden = similarity.test, self._hidden_words

        def test(word: str) -> object:
            return accepts(word) and word not in hidden

        return self.term([Similar(each.position, test, similarity.cost, similarity.prefix) for each in fields])

    def phrase(self, fields: Sequence[Field], words: Sequence[str]) -> Condition:
        """Match consecutive words, without stemming. Each adds to the score, unless it is a stop word.

        As in Redis, stop words are skipped in the document and in the phrase. A phrase of only stop words must occur as written.
        """
        hidden = self._hidden_words
        scored = [word for word in words if word and word not in self._stop_words]
        required = tuple(scored if scored and hidden else words)
        if len(required) > 1 and hidden and hidden.isdisjoint(required):
            phrase = Union(tuple(SpacedPhrase(each.position, required, hidden) for each in fields))
        else:
            phrase = Union(tuple(Phrase(each.position, required) for each in fields if required))
        return Intersection((*(self.term([Phrase(each.position, (word,)) for each in fields]) for word in scored), phrase))

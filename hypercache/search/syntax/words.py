"""Parses the operands that search text fields.

The grammar::

    text  = phrase | "w'" pattern "'" | fuzzy | ["*"] (words | parameter) ["*"] | "*" quoted ["*"] | quoted "*"
    fuzzy = "%" (word | parameter | fuzzy) "%"

In dialect 1, consecutive words are one operand, and single quotes are punctuation without a meaning.
"""

import re
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.search.arguments import decode, unsupported
from hypercache.search.limits import FUZZY_EDITS_MAX_COUNT
from hypercache.search.query import EVERYTHING, Condition, Intersection, Union
from hypercache.search.schema import TEXT
from hypercache.search.syntax.fields import require_flag, searchable_field, typed
from hypercache.search.syntax.scanner import INNER_ASTERISK, NAME, PARAMETER, QUOTED, WILDCARD
from hypercache.search.syntax.similarity import count_pattern, fuzzy, wildcard
from hypercache.search.text import fold_case, split_words, unescape
from hypercache.search.text_conditions import TextConditions

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hypercache.search.request import Request
    from hypercache.search.schema import Field, Schema
    from hypercache.search.syntax.scanner import Scanner

MISSING: Final = re.compile(r"ismissing\s*\(\s*@", re.IGNORECASE)
# As in Redis, this minus sign is a part of the word, and no negation.
NEGATIVE_NUMBER: Final = re.compile(rf"(-[0-9]++(?:\.[0-9]++)?+)(?!{NAME.pattern})(\*?)")

_MARKS: Final = r".,/;!#&+^?<`"
# Punctuation that joins words, as in "don't", "e-mail" or "ann@example.org". It does not swallow the start of another operand.
_JOINER: Final = rf"(?:-++|[{_MARKS}]++|[':]|@(?!{NAME.pattern}[:<>=]))(?!w'[^']*+')"
_ENDING: Final = rf"[-'{_MARKS}]++(?=\*)|-++(?![-(\"@%$~])"
_WORDS: Final = re.compile(rf"(\*?)({NAME.pattern}(?:{_JOINER}{NAME.pattern})*+)(?:{_ENDING})?(\*?)")
_IGNORED: Final = rf"[\s\x00-\x1f\x7f{_MARKS}]|=(?![=>])|\$(?!{NAME.pattern})"
# A single quote can only open an operand at the start, or after white space or an operator.
_MAY_OPEN: Final = r"(?<![^\s:()|~}\]-])"
# This and the next are by whether the dialect is 1, in which only the empty value '' has single quotes.
_PUNCTUATION: Final = {
    True: re.compile(rf"(?:{_IGNORED}|>|(?!{_MAY_OPEN}''(?!{NAME.pattern}))')++"),
    False: re.compile(rf"(?:{_IGNORED}|(?!{_MAY_OPEN}'[^']*+')')++"),
}
_OPEN_START: Final = {True: re.compile(r'\*(?=[$"])'), False: re.compile(r"""\*(?=[$"'])""")}
# A word is copied for each field that is searched for it.
_CHARACTERS_PER_TERM: Final = 4096


def combine(operator: type[Intersection | Union], operands: Iterable[Condition | None]) -> Condition | None:
    """Join conditions. None stands for stop words, which are left out."""
    present = [each for each in operands if each is not None]
    if len(present) < 2:
        return present[0] if present else None
    return operator(tuple(present))


class TextParser:
    """Parses the text operands of one query.

    Attributes:
        stop_words: the words that it skips.
    """

    def __init__(self, scanner: Scanner, schema: Schema, request: Request) -> None:
        self.stop_words = schema.stop_words if request.skips_stop_words else frozenset()
        self._input = scanner
        self._conditions = TextConditions(schema, request)
        self._allowed = {typed(searchable_field(schema, name), TEXT).position for name in request.in_fields}
        self._fields = self._restrict(
            [each for each in schema.fields.values() if each.type == TEXT and "NOINDEX" not in each.flags]
        )

    def skip_punctuation(self) -> None:
        """Consume the characters that only separate words."""
        self._input.match(_PUNCTUATION[self._input.is_dialect_1])

    def is_at_text(self) -> bool:
        """Return whether a text operand is next."""
        return self._is_at_words() or self._input.is_at(('"', "%", "$", '*"', "*$"))

    def parse(self, scope: Sequence[Field] | None) -> Condition | None:
        """Parse one operand. ``scope`` is the fields of the enclosing ``@field:``. Returns None for stop words."""
        scanner, fields = self._input, self._fields if scope is None else self._restrict(scope)
        if found := scanner.match(WILDCARD):
            return self._wildcard(fields, found)
        if scanner.is_at("%"):
            return self._fuzzy(fields)
        open_start = scanner.match(_OPEN_START[scanner.is_dialect_1]) is not None
        if found := scanner.match(QUOTED):
            if (open_end := self._accept_open_end()) or open_start:
                return self._pattern(fields, fold_case(unescape(found[2])), open_start, open_end)
            for field in () if found[2] else scope or ():
                require_flag(field, "INDEXEMPTY", "a search for an empty value")
            return self._phrase(fields, found[2])
        if (value := scanner.parameter()) is not None:
            if (open_end := self._accept_open_end()) or open_start or value:
                return self._words(fields, self._split(decode(value)), open_start, open_end)
            return self._phrase(fields, "")
        if not self._is_at_words():
            if not open_start and scanner.accept("*"):
                return EVERYTHING
            raise scanner.error("expected a word, a phrase or a condition")
        operands = [self._joined_words(fields)]
        while scanner.is_dialect_1:
            self.skip_punctuation()
            if not self._is_at_words():
                break
            scanner.count_terms(1)
            operands.append(self._joined_words(fields))
        return combine(Intersection, operands)

    def _restrict(self, fields: Sequence[Field]) -> Sequence[Field]:
        """Apply INFIELDS."""
        return [each for each in fields if each.position in self._allowed] if self._allowed else fields

    def _is_at_words(self) -> bool:
        peek = self._input.peek
        return bool(peek(_WORDS) or peek(NEGATIVE_NUMBER)) and not peek(WILDCARD) and not peek(MISSING)

    def _split(self, text: str) -> list[str]:
        """Return the words of a text, but only as many as it takes to exceed the limit."""
        return split_words(text, self._input.terms_left + 2)

    def _accept_open_end(self) -> bool:
        if not (self._input.is_adjacent() and self._input.accept("*")):
            return False
        self._refuse_inner_asterisk()
        return True

    def _refuse_inner_asterisk(self) -> None:
        scanner = self._input
        if scanner.is_adjacent() and (scanner.peek(NAME) or scanner.peek(PARAMETER)):
            raise unsupported(INNER_ASTERISK)

    def _count(self, words: Sequence[str], fields: Sequence[Field], terms_per_word: int = 1) -> None:
        """Count words as terms. The operand has already counted as one."""
        if words:
            size = len(words) + sum(map(len, words)) // _CHARACTERS_PER_TERM
            self._input.count_terms(size * terms_per_word * max(len(fields), 1) - 1)

    def _joined_words(self, fields: Sequence[Field]) -> Condition | None:
        if found := self._input.match(NEGATIVE_NUMBER):
            words, open_start, open_end = [found[1]], False, bool(found[2])
        else:
            found = self._input.require(_WORDS, "a word")
            words, open_start, open_end = self._split(found[2]), bool(found[1]), bool(found[3])
        if open_end:
            self._refuse_inner_asterisk()
        return self._words(fields, words, open_start, open_end)

    def _words(self, fields: Sequence[Field], words: list[str], open_start: bool, open_end: bool) -> Condition | None:
        """Return the condition that all words occur. The asterisks belong to the first and the last word."""
        self._count(words, fields, self._conditions.terms_per_word)
        operands: list[Condition] = []
        for number, word in enumerate(words):
            ends = open_start and number == 0, open_end and number == len(words) - 1
            if any(ends):
                operands.append(self._conditions.pattern(fields, word, *ends))
            elif word not in self.stop_words:
                operands.append(self._conditions.word(fields, word))
        return combine(Intersection, operands) if words else Union(())

    def _pattern(self, fields: Sequence[Field], text: str, open_start: bool, open_end: bool) -> Condition:
        if not text:
            raise self._input.error("expected characters in the quotes of a prefix, suffix or infix")
        self._count([text], fields)
        return self._conditions.pattern(fields, text, open_start, open_end)

    def _phrase(self, fields: Sequence[Field], text: str) -> Condition:
        if found := WILDCARD.fullmatch(text):
            return self._wildcard(fields, found)  # the documentation of Redis shows it in double quotes
        words = self._split(text) if text else [""]
        self._count(words, fields)
        return self._conditions.phrase(fields if text else [each for each in fields if "INDEXEMPTY" in each.flags], words)

    def _wildcard(self, fields: Sequence[Field], found: re.Match[str]) -> Condition:
        pattern = count_pattern(self._input, self._input.wildcard(found))
        self._count([pattern], fields)
        return self._conditions.similar(fields, wildcard(fold_case(pattern)))

    def _fuzzy(self, fields: Sequence[Field]) -> Condition:
        scanner, edits = self._input, 0
        while scanner.accept("%"):
            edits += 1
            if edits > FUZZY_EDITS_MAX_COUNT:
                raise CommandError(f"ERR fuzzy matching allows at most {FUZZY_EDITS_MAX_COUNT} % on each side of a word")
        value = scanner.parameter()
        word = unescape(scanner.require(NAME, "a word for fuzzy matching (%)")[0]) if value is None else decode(value)
        for _ in range(edits):
            if not scanner.accept("%"):
                raise scanner.error("fuzzy matching needs one word, with as many % after it as before it")
        self._count([count_pattern(scanner, word)], fields)
        return self._conditions.similar(fields, fuzzy(fold_case(word), edits))

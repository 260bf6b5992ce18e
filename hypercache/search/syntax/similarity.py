"""The tests of fuzzy and wildcard matching. They get words or tags in the case that the index holds."""

import re
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.search.limits import PATTERN_MAX_LENGTH, WILDCARD_COMPARISONS_MAX_COUNT

if TYPE_CHECKING:
    from hypercache.search.syntax.scanner import Scanner

# Compiling a pattern costs about as much as parsing this many terms, and one more for each character.
_COMPILATION_TERMS: Final = 32
_WILDCARD_COST: Final = 4
_COST_PER_EDIT: Final = 8
_WILDCARD_SYMBOL: Final = re.compile(r"\\?.", re.DOTALL)


class Similarity(msgspec.Struct, frozen=True):
    """A test of terms, what it costs in comparisons, and what all terms that pass it start with."""

    test: Callable[[str], object]
    cost: int
    prefix: str = ""


def count_pattern(scanner: Scanner, pattern: str) -> str:
    """Return a fuzzy word or a wildcard pattern, after checking the limits. Call it before compiling."""
    if len(pattern) > PATTERN_MAX_LENGTH:
        raise CommandError(f"ERR a fuzzy word or a wildcard pattern can have at most {PATTERN_MAX_LENGTH} characters")
    scanner.count_terms(_COMPILATION_TERMS + len(pattern))
    return pattern


def fuzzy(word: str, edits: int) -> Similarity:
    """Accept the terms within a Levenshtein distance of ``word``."""
    import regex  # most nodes never need it

    matches = regex.compile(f"(?:{regex.escape(word)}){{e<={edits}}}").fullmatch
    shortest, longest = len(word) - edits, len(word) + edits
    return Similarity(lambda term: shortest <= len(term) <= longest and matches(term), _COST_PER_EDIT * edits)


def wildcard(pattern: str) -> Similarity:
    """Accept the terms that match a pattern: ``?`` is one character, ``*`` is any number of them, and a backslash escapes.

    Each part between two asterisks is matched at its first occurrence, and never tried again. So the time is at most proportional
    to the length of the term times that of the longest such part.
    """
    parts: list[list[str]] = [[]]  # an expression for each character
    prefix, is_literal = "", True
    for symbol in _WILDCARD_SYMBOL.findall(pattern):
        is_literal &= symbol not in ("*", "?")
        prefix += symbol[-1] if is_literal else ""
        if symbol == "*":
            parts.append([])
        else:
            parts[-1].append("." if symbol == "?" else re.escape(symbol[-1]))
    inner = [part for part in parts[1:-1] if part]
    expression = "".join(parts[0]) + "".join(f"(?>.*?{''.join(part)})" for part in inner)
    if len(parts) > 1:
        expression += f"(?>.{{{len(parts[-1])},}})(?<={''.join(parts[-1])})"
    matches = re.compile(expression, re.DOTALL).fullmatch
    if not inner:
        return Similarity(matches, _WILDCARD_COST, prefix)
    width = max(map(len, inner))
    longest = WILDCARD_COMPARISONS_MAX_COUNT // width

    def test(term: str) -> object:
        if len(term) > longest and term.startswith(prefix):
            raise CommandError(
                f"ERR the index has a word or tag that is too long for this wildcard pattern: over {longest} characters"
            )
        return matches(term)

    return Similarity(test, _WILDCARD_COST + width, prefix)

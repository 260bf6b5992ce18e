"""Splits text into words, in the same way for documents and queries."""

import re
from itertools import islice
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Sequence

# The default stop words of Redis.
_STOP_WORDS: Final = (
    "a an and are as at be but by for if in into is it no not of on or such that the their then there these they this to was "
    "will with"
)
STOP_WORDS: Final = frozenset(_STOP_WORDS.split())

BOUNDARY: Final = "\0"
"""Surrounds each word in the result of `join_words`. So words, prefixes, suffixes and phrases are all found as substrings."""
NEXT_VALUE: Final = "\1"

# Anything but white space, control characters and ASCII punctuation other than the underscore; or an escaped character.
WORD_CHARACTER: Final = r"(?:[^\s\x00-\x2f\x3a-\x40\x5b-\x5e\x60\x7b-\x7f]|\\[^\x00\x01])"
_WORD: Final = re.compile(WORD_CHARACTER + "++")
# Puts ASCII text in lower case, and replaces each separator by a space. That is several times faster than the expression.
_ASCII_WORDS: Final = bytes(code if _WORD.match(chr(code)) else ord(" ") for code in range(256)).lower()
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)


def unescape(text: str) -> str:
    """Remove the backslash from each escaped character."""
    return "".join(_ESCAPE.split(text)) if "\\" in text else text


def fold_case(text: str) -> str:
    """Return ``text`` in lower case. A final sigma becomes a plain one, so that the prefixes of a word still match it."""
    return text.lower().replace("ς", "σ")


def split_words(text: str, limit: int | None = None) -> list[str]:
    """Return the lower-case words of ``text``, or only the first ``limit``."""
    if limit is None and text.isascii() and "\\" not in text:
        return text.encode().translate(_ASCII_WORDS).decode().split()
    if limit is None or len(text) <= limit:
        words = _WORD.findall(fold_case(text))
    else:
        words = [each[0] for each in islice(_WORD.finditer(fold_case(text)), limit)]
    return [unescape(word) for word in words] if "\\" in text else words


def join_words(values: Sequence[str]) -> str:
    """Return the words of a field's values as one string. A phrase cannot span two values, and an empty value is an empty word."""
    if len(values) == 1 and values[0]:
        return BOUNDARY.join(["", *split_words(values[0]), ""])
    return NEXT_VALUE.join([BOUNDARY.join(["", *(split_words(value) if value else [""]), ""]) for value in values])


def list_words(joined: str) -> list[str]:
    """Return the words in a result of `join_words`, in order."""
    return list(filter(None, joined.replace(NEXT_VALUE, "").split(BOUNDARY)))


def count_words(words: Sequence[str], stop_words: frozenset[str]) -> int:
    """Return how many of the words are no stop words."""
    return len(words) - sum(map(stop_words.__contains__, words))


def distinct_words(joined: str) -> set[str]:
    """Return the words in a result of `join_words`."""
    words = set(joined.split(BOUNDARY))
    words.discard("")
    words.discard(NEXT_VALUE)
    return words

"""Snowball stemmers from PyStemmer."""

from functools import cache
from typing import TYPE_CHECKING, Final

from Stemmer import Stemmer as Snowball

from hypercache.search.arguments import quoted, unsupported

if TYPE_CHECKING:
    from collections.abc import Callable

DEFAULT_LANGUAGE: Final = "english"
# Those of Redis, except for Chinese, which needs a dictionary to split words.
_LANGUAGES: Final = (
    "arabic armenian basque catalan danish dutch english finnish french german greek hindi hungarian indonesian irish italian "
    "lithuanian nepali norwegian portuguese romanian russian serbian spanish swedish tamil turkish yiddish"
)
LANGUAGES: Final = frozenset(_LANGUAGES.split())
# As in Redis, a shorter word of a document has no stem. A longer one is no word of a language.
_WORD_MIN_LENGTH: Final = 4
_WORD_MAX_LENGTH: Final = 100


def parse_language(argument: bytes) -> str:
    """Return the name of a language. Raises CommandError if there is no stemmer for it."""
    language = argument[:_WORD_MAX_LENGTH].lower().decode("ascii", "replace")
    if language not in LANGUAGES:
        raise unsupported(f"LANGUAGE {quoted(argument)}")
    return language


class Stemmer:
    """Finds the stems of lower-case words in one language."""

    def __init__(self, stem_word: Callable[[str], str]) -> None:
        self._stem_word = stem_word

    def query_stem(self, word: str) -> str:
        """Return the stem of a word of a query."""
        # A word with invalid UTF-8 is not printable, and PyStemmer cannot encode it.
        return (self._stem_word(word) or word) if len(word) <= _WORD_MAX_LENGTH and word.isprintable() else word

    def document_stem(self, word: str) -> str:
        """Return the stem of a word of a document."""
        return self.query_stem(word) if len(word) >= _WORD_MIN_LENGTH else word


@cache
def stemmer_of(language: str) -> Stemmer:
    """Return the stemmer for one of `LANGUAGES`."""
    return Stemmer(Snowball(language, 0).stemWord)  # without its cache: an index stems each word once

"""The scoring functions of SCORER. docs/guide/search.md has their formulas."""

import math
import struct
from collections.abc import Callable
from typing import Final

import msgspec

from hypercache.search.arguments import quoted, unsupported

DEFAULT_SCORER: Final = "BM25STD"

# Redis has this constant in single precision.
_K1: Final[float] = struct.unpack("f", struct.pack("f", 1.2))[0]
_STANDARD_B: Final = 0.75
_LEGACY_B: Final = 0.5


class TermCounts(msgspec.Struct, frozen=True):
    """The counts over all documents that the score of a term depends on."""

    documents: int  # of the index
    frequency: int | None  # the documents with the term; None for a range or ``*``, whose rarity is 1
    average_length: float


def _classic_rarity(term: TermCounts) -> float:
    return 1.0 if term.frequency is None else math.log2(1 + term.documents / max(term.frequency, 1))


def _bm25_standard(term: TermCounts) -> Callable[[float, int], float]:
    rarity = 1.0 if term.frequency is None else math.log(1 + (term.documents - term.frequency + 0.5) / (term.frequency + 0.5))
    factor = rarity * (_K1 + 1)
    constant, per_word = _K1 * (1 - _STANDARD_B), _K1 * _STANDARD_B / (term.average_length or 1)
    return lambda frequency, length: factor * frequency / (frequency + constant + per_word * length)


def _bm25_legacy(term: TermCounts) -> Callable[[float, int], float]:
    rarity, constant = _classic_rarity(term), _K1 * (1 - _LEGACY_B + _LEGACY_B * term.average_length)
    return lambda frequency, length: rarity * frequency / (frequency + constant)


def _tf_idf(term: TermCounts) -> Callable[[float, int], float]:
    rarity = _classic_rarity(term)
    return lambda frequency, length: rarity * frequency


def _tf_idf_by_length(term: TermCounts) -> Callable[[float, int], float]:
    rarity = _classic_rarity(term)
    return lambda frequency, length: rarity * frequency / (length or 1)


def _frequency(term: TermCounts) -> Callable[[float, int], float]:
    return lambda frequency, length: frequency


class Scorer(msgspec.Struct, frozen=True):
    """A scoring function.

    Attributes:
        formula: for a term, the function from its frequency in a document and the document's length to its score. With None,
            each document scores 1.
        takes_best_alternative: a union has the score of its best operand, instead of their sum.
        divides_by_top_frequency: the sum is divided by the frequency of the document's most frequent word.
        divides_by_distance: the sum is divided by the distance between the words of the query in the document.
        uses_index_score: the result is multiplied by the SCORE of FT.CREATE.
        scores_ranges: numeric and geospatial conditions add to the score.
    """

    formula: Callable[[TermCounts], Callable[[float, int], float]] | None
    takes_best_alternative: bool = False
    divides_by_top_frequency: bool = False
    divides_by_distance: bool = False
    uses_index_score: bool = True
    scores_ranges: bool = True


SCORERS: Final = {
    "BM25STD": Scorer(_bm25_standard, scores_ranges=False),
    "BM25": Scorer(_bm25_legacy, divides_by_distance=True),
    "TFIDF": Scorer(_tf_idf, divides_by_top_frequency=True, divides_by_distance=True),
    "TFIDF.DOCNORM": Scorer(_tf_idf_by_length, divides_by_distance=True),
    "DISMAX": Scorer(_frequency, takes_best_alternative=True, uses_index_score=False),
    "DOCSCORE": Scorer(None, scores_ranges=False),
}


def parse_scorer(argument: bytes) -> str:
    """Return the name of a scorer in `SCORERS`. Raises CommandError."""
    name = argument[: max(map(len, SCORERS)) + 1].upper().decode("ascii", "replace")
    if name not in SCORERS:
        raise unsupported(f"SCORER {quoted(argument)}")
    return name

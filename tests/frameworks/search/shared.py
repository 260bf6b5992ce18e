"""Shared by the cases: the server's address, and an embedding function that needs no model."""

import math
import re
import sys
import zlib

MASTER = "mymaster"
ADDRESSES = sys.argv[1].removeprefix("sentinel://").split(",") if sys.argv[1].startswith("sentinel:") else []
SENTINELS = [(host, int(port)) for host, port in (each.split(":") for each in ADDRESSES)]
URL = f"redis+sentinel://{','.join(ADDRESSES)}/{MASTER}" if SENTINELS else sys.argv[1]

DIMENSIONS = 256
STOP_WORDS = frozenset(("a", "i", "is", "of", "s", "the", "to", "what"))


def embed(text: str, **_: object) -> list[float]:
    """Return the word counts of a text, so that texts are close if they share words."""
    vector = [0.0] * DIMENSIONS
    for word in re.findall(r"\w+", text.lower()):
        vector[zlib.crc32(word.encode()) % DIMENSIONS] += word not in STOP_WORDS
    return vector


def embed_many(texts: list[str], **_: object) -> list[list[float]]:
    return [embed(text) for text in texts]


def cosine_distance(one: list[float], other: list[float]) -> float:
    return 1 - math.sumprod(one, other) / math.hypot(*one) / math.hypot(*other)


def is_near(value: str | float, expected: float) -> bool:
    return math.isclose(float(value), expected, abs_tol=1e-5)


def langchain_embeddings() -> object:
    from langchain_core.embeddings import Embeddings

    class WordCounts(Embeddings):
        embed_query = staticmethod(embed)
        embed_documents = staticmethod(embed_many)

    return WordCounts()

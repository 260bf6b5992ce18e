"""What Redis answers to DEBUG DIGEST: the same keys and values give the same digest there and here, in whatever order they lie."""

from __future__ import annotations

from hashlib import sha1
from typing import Any, Final

from hypercache.values.hashes import Hash
from hypercache.values.lists import List
from hypercache.values.registry import type_of
from hypercache.values.sets import Set
from hypercache.values.sorted_sets import SortedSet
from hypercache.values.streams import Stream

_SIZE: Final = 20
_NUMBERS: Final[tuple[tuple[type, int], ...]] = ((bytes, 0), (List, 1), (Set, 2), (SortedSet, 3), (Hash, 4), (Stream, 6))
"""Redis' numbers of its types."""

_MODULE: Final = 5


def joined(digest: bytes, data: bytes) -> bytes:
    """Return a digest with more in it, whatever the order."""
    return (int.from_bytes(digest) ^ int.from_bytes(sha1(data, usedforsecurity=False).digest())).to_bytes(_SIZE)


def followed(digest: bytes, *parts: bytes) -> bytes:
    """Return a digest with more behind what is in it."""
    for part in parts:
        digest = sha1(joined(digest, part), usedforsecurity=False).digest()
    return digest


def digest_of(value: Any, digest: bytes = bytes(_SIZE), *, expires: bool) -> bytes:
    """Return the digest of a value, behind what is in another one."""
    held = type_of(value).values
    number = next((number for kind, number in _NUMBERS if issubclass(held, kind)), _MODULE)
    digest = followed(digest, number.to_bytes(4))
    if held is bytes:
        digest = followed(digest, value)
    elif held is List:
        digest = followed(digest, *value)
    elif held is Set:
        for member in value:
            digest = joined(digest, member)
    elif held is SortedSet:
        for member, score in value.items():
            digest = joined(digest, followed(bytes(_SIZE), member, b"%.17g" % score))
    elif issubclass(held, Hash):
        for pair in value.items():
            digest = joined(digest, followed(bytes(_SIZE), *pair))
    elif held is Stream:
        for (milliseconds, sequence), row in value.range():
            digest = followed(digest, b"%d.%d" % (milliseconds, sequence), *row)
    return joined(digest, b"!!expire!!") if expires else digest

"""DEBUG DIGEST, compatible with Redis: the same keys and values give the same digest in any storage order."""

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
"""Redis' object type numbers."""

_MODULE: Final = 5


def joined(digest: bytes, data: bytes) -> bytes:
    """Add data to a digest, independently of order."""
    return (int.from_bytes(digest) ^ int.from_bytes(sha1(data, usedforsecurity=False).digest())).to_bytes(_SIZE)


def followed(digest: bytes, *parts: bytes) -> bytes:
    """Append data to a digest, so that order matters."""
    for part in parts:
        digest = sha1(joined(digest, part), usedforsecurity=False).digest()
    return digest


def digest_of(value: Any, digest: bytes = bytes(_SIZE), *, expires: bool) -> bytes:
    """Append a value to a digest."""
    value_class = type_of(value).values
    number = next((number for kind, number in _NUMBERS if issubclass(value_class, kind)), _MODULE)
    digest = followed(digest, number.to_bytes(4))
    if value_class is bytes:
        digest = followed(digest, value)
    elif value_class is List:
        digest = followed(digest, *value)
    elif value_class is Set:
        for member in value:
            digest = joined(digest, member)
    elif value_class is SortedSet:
        for member, score in value.items():
            digest = joined(digest, followed(bytes(_SIZE), member, b"%.17g" % score))
    elif issubclass(value_class, Hash):
        for pair in value.items():
            digest = joined(digest, followed(bytes(_SIZE), *pair))
    elif value_class is Stream:
        for (milliseconds, sequence), row in value.range():
            digest = followed(digest, b"%d.%d" % (milliseconds, sequence), *row)
    return joined(digest, b"!!expire!!") if expires else digest

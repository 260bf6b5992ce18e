"""Version vectors: they record which writes a value has seen, so that concurrent writes can be detected.

A write is identified by its stamp: the node and that node's clock. A version that has seen all writes of another replaces it. If
neither has seen the other, they conflict and a resolver decides (`decide`).
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, Protocol

import msgspec
import xxhash

from hypercache.changes.stamps import hlc_of, origin_of

if TYPE_CHECKING:
    from collections.abc import Callable

_REVISION_BITS: Final = 24
"""A merged version gets the later of the two stamps plus at most 2^24, so it is later than both but is not a new write.

Node ids are random 64-bit numbers, so the stamps of two distinct writes are further apart than that.
"""


class Version(msgspec.Struct, frozen=True):
    """One version of a key's value.

    Attributes:
        value: the value; None if the key was deleted, was evicted or has expired.
        deadline: expiry time in Unix milliseconds; 0 for never.
        stamp: the stamp. Ignored in a resolver's result.
        vector: maps each node id to the clock of its last write that this version has seen. Ignored in a resolver's result.
    """

    value: bytes | None
    deadline: int = 0
    stamp: int = 0
    vector: Mapping[int, int] = {}

    def has_seen(self, other: Version) -> bool:
        """Return True if this version has seen all writes that ``other`` consists of."""
        seen, clock = self.vector, hlc_of(other.stamp)
        origin = origin_of(other.stamp)
        if other.vector.get(origin) == clock:
            # `other` is a single write. Having seen it implies having seen its history, even if the vectors were pruned since.
            return seen.get(origin, 0) >= clock
        return all(seen.get(node, 0) >= count for node, count in other.vector.items())


class Resolver(Protocol):
    """Resolves a conflict between two versions; see `hypercache.interfaces.IConflictResolver`."""

    def resolve(self, store: str, key: bytes, earlier: Version, later: Version) -> Version:
        """Return the version to keep."""
        ...


class LaterStamp:
    """Last-writer-wins resolver. It behaves like a store without version vectors."""

    name = "later-stamp"

    def resolve(self, store: str, key: bytes, earlier: Version, later: Version) -> Version:
        """Return the version with the later stamp."""
        return later


def decide(local: Version, remote: Version, resolve: Callable[[Version, Version], Version | None]) -> Version:
    """Choose between, or merge, the local and a remote version of a key.

    All nodes converge, for any delivery order and any resolver. A merged version is not a new write: it has seen everything that
    its inputs have, so it conflicts with neither. Between two versions with the same history the later stamp wins. If the resolver
    gives no result, the later stamp also wins and nothing is merged, so a node with a working resolver still detects the conflict.

    Args:
        local: the local version.
        remote: the received version.
        resolve: called with concurrent versions, the earlier stamp first. Returns None if it cannot decide.

    Returns:
        One of the inputs, or a new version that must be replicated. Its stamp is at least that of either input.
    """
    earlier, later = (local, remote) if local.stamp < remote.stamp else (remote, local)
    has_earlier, has_later = later.has_seen(earlier), earlier.has_seen(later)
    if has_earlier or local.stamp == remote.stamp:
        return later
    if has_later:
        # A merged version can have a later stamp than a version that has seen it.
        return _revised(earlier, later.stamp, earlier.vector)
    merged = resolve(earlier, later)
    if merged is None:
        return later
    vector = dict(earlier.vector)
    for node, clock in later.vector.items():
        if clock > vector.get(node, 0):
            vector[node] = clock
    return _revised(merged, later.stamp, vector)


def _revised(version: Version, stamp: int, vector: Mapping[int, int]) -> Version:
    """Return the version with a stamp slightly after ``stamp``. The offset depends only on the version's content."""
    value, deadline = version.value, version.deadline
    digest = xxhash.xxh64(msgspec.msgpack.encode((value is None, deadline, sorted(vector.items()))))
    digest.update(value or b"")
    return Version(value, deadline, stamp + 1 + (digest.intdigest() >> 64 - _REVISION_BITS), vector)

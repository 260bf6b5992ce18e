"""Version vectors: which writes of which nodes a value has seen, so that two writes that knew nothing of each other are told apart.

A write is known by the node that made it and that node's clock, which is its stamp. A value that has seen what another one is made
of replaces it; where neither has, they are in conflict, and a resolver decides (`decide`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, Protocol

import msgspec
import xxhash

from hypercache.changes.stamps import hlc_of, origin_of

if TYPE_CHECKING:
    from collections.abc import Callable

_REVISION_BITS: Final = 24
"""A version that was made of others has the latest of their stamps, plus at most 2^24: it is no write of its own, and later than
both. The ids of nodes are drawn from 64 bits, so the stamps of two writes are further apart."""


class Version(msgspec.Struct, frozen=True):
    """One of the values that a key was given.

    Attributes:
        value: the value; None where the key was deleted, evicted, or has expired.
        deadline: when it expires, Unix milliseconds; 0 for never.
        stamp: its stamp; of what a resolver makes it does not count.
        vector: by node id, the clock of its last write that this has seen; it does not count either then.
    """

    value: bytes | None
    deadline: int = 0
    stamp: int = 0
    vector: Mapping[int, int] = {}

    def has_seen(self, other: Version) -> bool:
        """Say whether this was written, or made, by somebody who had all that the other one is made of."""
        seen, clock = self.vector, hlc_of(other.stamp)
        origin = origin_of(other.stamp)
        if other.vector.get(origin) == clock:
            # A write. Whoever has seen it has seen what it had seen, whatever vectors have left out since.
            return seen.get(origin, 0) >= clock
        return all(seen.get(node, 0) >= count for node, count in other.vector.items())


class Resolver(Protocol):
    """Decides between two versions; `hypercache.interfaces.IConflictResolver`."""

    def resolve(self, store: str, key: bytes, earlier: Version, later: Version) -> Version:
        """Return what is kept."""
        ...


class LaterStamp:
    """Takes the later stamp: what stores without vectors do."""

    name = "later-stamp"

    def resolve(self, store: str, key: bytes, earlier: Version, later: Version) -> Version:
        """Return the version with the later stamp."""
        return later


def decide(held: Version, told: Version, resolve: Callable[[Version, Version], Version | None]) -> Version:
    """Decide between what is held of a key and what came from another node.

    All nodes come to the same in the end, in whichever order they hear of which versions, and whatever the resolver does: what is
    made of two versions is no new write. It has seen what both have, so that it is in conflict with neither, and of two that have
    seen the same the later stamp wins. Where the resolver cannot say, the later stamp wins too, and nothing is made: so a node that
    can say still finds both.

    Args:
        held: what is held.
        told: what came.
        resolve: asked where neither has seen the other, with the earlier stamp first; returns None where it cannot say.

    Returns:
        One of both where that is to be kept as it is, else a new version, which the other nodes must hear of. Its stamp is never
        earlier than that of either.
    """
    earlier, later = (held, told) if held.stamp < told.stamp else (told, held)
    has_earlier, has_later = later.has_seen(earlier), earlier.has_seen(later)
    if has_earlier or held.stamp == told.stamp:
        return later
    if has_later:
        # Versions that were made of others may be later than what has seen them.
        return _revised(earlier, later.stamp, earlier.vector)
    made = resolve(earlier, later)
    if made is None:
        return later
    vector = dict(earlier.vector)
    for node, clock in later.vector.items():
        if clock > vector.get(node, 0):
            vector[node] = clock
    return _revised(made, later.stamp, vector)


def _revised(version: Version, stamp: int, vector: Mapping[int, int]) -> Version:
    """Return a version with a stamp a little later than another, which depends on nothing but what it is."""
    value, deadline = version.value, version.deadline
    digest = xxhash.xxh64(msgspec.msgpack.encode((value is None, deadline, sorted(vector.items()))))
    digest.update(value or b"")
    return Version(value, deadline, stamp + 1 + (digest.intdigest() >> 64 - _REVISION_BITS), vector)

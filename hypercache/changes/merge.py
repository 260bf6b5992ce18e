"""Merges a remote change into a store that keeps version vectors (consistency.md, rule 7).

A flush applies to a merged record as it would to the original writes. Entries of a vector that are older than
``replication.tombstone_ttl``, and those of removed nodes, are pruned.
"""

from typing import TYPE_CHECKING, Any, Protocol

from msgspec.structs import replace

from hypercache.changes.stamps import hlc_of, origin_of
from hypercache.changes.version_vectors import Version, decide
from hypercache.errors import MalformedMessageError
from hypercache.limits import KEY_TAGS_MAX_COUNT, VALUE_MAX_BYTES, VECTOR_NODES_MAX_COUNT
from hypercache.values import Encoded, decoded, encoded
from hypercache.values.tags import Tagged, pack_tags, split_tags, unpack_tags

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.changes.version_vectors import Resolver


class LocalVersion(Protocol):
    """A key's local version; see `hypercache.store.versioned.Version`."""

    @property
    def value(self) -> bytes | None:
        """The value, or None if the key was deleted."""
        ...

    @property
    def deadline(self) -> int:
        """Unix milliseconds; 0 for none."""
        ...

    @property
    def stamp(self) -> int:
        """The stamp."""
        ...

    @property
    def vector(self) -> Mapping[int, int]:
        """The version vector."""
        ...


class VersionedStore(Protocol):
    """The part of `hypercache.store.Store` that merging uses."""

    name: str
    floor: int
    conflict_resolver: Any

    @property
    def removal_ms(self) -> int:
        """The latest deadline of the records that count as deleted, in Unix milliseconds."""
        ...

    def version(self, key: bytes) -> LocalVersion | None:
        """Return the local version of a key."""
        ...

    def apply_version(
        self, key: bytes, value: bytes | None, deadline: int, stamp: int, vector: Mapping[int, int], *, relay: bool = False
    ) -> None:
        """Replace the local version."""
        ...


class ConflictResolver:
    """Resolves concurrent writes in one store by calling a resolver plug-in. Never raises.

    Args:
        name: the resolver's name.
        resolver: the plug-in, or None if it is not installed here. `receive` then refuses concurrent versions.
        report: called with a description of each resolver failure.
        count: called on each conflict with the total so far.

    Attributes:
        lacks_resolver: True if the plug-in is not installed on this node.
        conflicts: number of conflicts.
        failures: number of times the resolver raised or returned an invalid version.
    """

    def __init__(
        self, name: str, resolver: Resolver | None, report: Callable[[str], None], count: Callable[[int], None] | None = None
    ) -> None:
        self.name = name
        self.lacks_resolver = resolver is None
        self.conflicts = 0
        self.failures = 0
        self._resolver = resolver
        self._report = report
        self._count = count

    def resolve(self, store: str, key: bytes, earlier: Version, later: Version) -> Version | None:
        """Return the merged version, or None if the resolver gives none. Only string values are passed to the resolver."""
        self.conflicts += 1
        if self._count is not None:
            self._count(self.conflicts)
        (earlier, earlier_tags), (later, later_tags) = _split_tags(earlier), _split_tags(later)
        # The merged value may depend on both versions, so either one's tags must invalidate it.
        tags = {*earlier_tags, *later_tags}
        if self._resolver is None or Encoded in (type(earlier.value), type(later.value)) or len(tags) > KEY_TAGS_MAX_COUNT:
            return None
        try:
            merged = self._resolver.resolve(store, key, earlier, later)
            problem = _validate(merged)
        except (Exception, SystemExit) as error:  # noqa: BLE001 - a faulty plug-in must not harm the node or its data
            problem = f"{type(error).__name__}: {error}"
        if problem:
            self.failures += 1
            self._report(problem)
            return None
        if not tags or merged.value is None:
            return merged
        return replace(merged, value=encoded(Tagged(bytes(merged.value), pack_tags(tags))))


def _split_tags(version: Version) -> tuple[Version, list[bytes]]:
    """Return a version without its tags, and the tags."""
    value, tag_list = (None, b"") if version.value is None else split_tags(version.value)
    return (replace(version, value=value), unpack_tags(tag_list)) if tag_list else (version, [])


def receive(store: VersionedStore, key: bytes, told: Version, *, relay: bool) -> bool:
    """Merge a remote version of a key. The store's conflict resolver decides between concurrent versions.

    Args:
        store: a store with a conflict resolver.
        key: the key.
        told: the received version.
        relay: replicate the version onward even if it is applied unchanged.

    Returns:
        False if the versions are concurrent and this node lacks the resolver. Nothing has changed then.
    """
    if told.stamp <= store.floor:
        return True
    if told.deadline and told.deadline <= store.removal_ms:
        told = Version(None, 0, told.stamp, told.vector)
    known = store.version(key)
    if known is None:
        store.apply_version(key, told.value, told.deadline, told.stamp, told.vector, relay=relay)
        return True
    local = Version(known.value, known.deadline, known.stamp, known.vector)
    resolver = store.conflict_resolver
    if resolver.lacks_resolver and not (local.stamp == told.stamp or local.has_seen(told) or told.has_seen(local)):
        return False
    winner = decide(local, told, lambda earlier, later: resolver.resolve(store.name, key, earlier, later))
    if winner is not local:
        store.apply_version(key, winner.value, winner.deadline, winner.stamp, winner.vector, relay=relay or winner is not told)
    return True


def received_vector(stamp: int, vector: Mapping[int, int] | None) -> Mapping[int, int] | None:
    """Return the version vector of a received change, or None if it is invalid.

    Args:
        stamp: the change's stamp.
        vector: MORE tag 1. If None, the vector is derived from the stamp.
    """
    clock = hlc_of(stamp)
    if vector is None:
        return {origin_of(stamp): clock}
    # A vector ahead of its own stamp would make later writes look as if they had been seen.
    if not 0 < len(vector) <= VECTOR_NODES_MAX_COUNT or max(vector.values()) != clock:
        return None
    return vector


def _is_encoded_value(value: bytes) -> bool:
    try:
        return type(value) is Encoded and bool(decoded(value))
    except MalformedMessageError:
        return False


def _validate(merged: Any) -> str:
    """Describe why a resolver's result is invalid. Returns an empty string if it is valid."""
    if not isinstance(merged, Version):
        return f"it returned {type(merged).__name__}, not a Version"
    value, deadline = merged.value, merged.deadline
    if value is not None and (not isinstance(value, bytes) or len(value) > VALUE_MAX_BYTES):
        return f"its value must be None or at most {VALUE_MAX_BYTES} bytes"
    if value is not None and type(value) is not bytes and not _is_encoded_value(value):
        return "its value must be plain bytes or a valid Encoded"
    if not isinstance(deadline, int) or not 0 <= deadline < 1 << 63:
        return "its deadline must be Unix milliseconds, or 0"
    return ""

"""Merges a remote change into a store that keeps version vectors (consistency.md, rule 7).

A flush applies to a merged record as it would to the original writes. Entries of a vector that are older than
``replication.tombstone_ttl``, and those of removed nodes, are pruned.
"""

from collections import OrderedDict
from typing import TYPE_CHECKING, Any, Final, Protocol

from msgspec.structs import replace

from hypercache.changes._limits import DISPLACED_MAX_BYTES
from hypercache.changes.stamps import hlc_of, origin_of
from hypercache.changes.version_vectors import Version, decide
from hypercache.errors import MalformedMessageError
from hypercache.limits import KEY_TAGS_MAX_COUNT, VALUE_MAX_BYTES, VECTOR_NODES_MAX_COUNT
from hypercache.slots import slot_of
from hypercache.values import Encoded, decoded, encoded
from hypercache.values.tags import Tagged, pack_tags, split_tags, unpack_tags

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.changes.version_vectors import Resolver

_DISPLACED_OVERHEAD_BYTES: Final = 512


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

    def slot_floor(self, slot: int) -> int:
        """Return the stamp at or below which a missing key counts as deleted."""
        ...


class DisplacedVersions:
    """The local versions that a later, concurrent one has replaced because this node lacks the resolver.

    Such a version may be the only copy of a write. It is replicated in place of the version that replaced it, so that a node with
    the resolver merges the two. Beyond `DISPLACED_MAX_BYTES`, the oldest are dropped.
    """

    def __init__(self) -> None:
        self._versions: OrderedDict[bytes, tuple[int, Version]] = OrderedDict()  # each with the stamp that replaced it
        self._bytes = 0

    def __bool__(self) -> bool:
        return bool(self._versions)

    def get(self, key: bytes, stamp: int) -> Version | None:
        """Return the version that the key's record or deletion with this stamp has replaced."""
        replaced_by, version = self._versions.get(key, (0, None))
        return version if replaced_by == stamp else None

    def replace(self, key: bytes, local: Version, winner: Version) -> bool:
        """Record that ``winner`` replaces ``local``. Returns True if the key has a displaced version now."""
        # If `local` has displaced a version itself, it came from a node that still has it.
        unmerged = [each for each in (self.get(key, local.stamp), local) if each is not None and not winner.has_seen(each)]
        self._drop(key)
        if unmerged:
            self._versions[key] = winner.stamp, unmerged[0]
            self._bytes += _size_of(key, unmerged[0])
        while self._bytes > DISPLACED_MAX_BYTES:
            self._drop(next(iter(self._versions)))
        return key in self._versions

    def _drop(self, key: bytes) -> None:
        if key in self._versions:
            self._bytes -= _size_of(key, self._versions.pop(key)[1])


def _size_of(key: bytes, version: Version) -> int:
    return len(key) + len(version.value or b"") + _DISPLACED_OVERHEAD_BYTES


class ConflictResolver:
    """Resolves concurrent writes in one store by calling a resolver plug-in. Never raises.

    Args:
        name: the resolver's name.
        resolver: the plug-in, or None if it is not installed here. The later stamp then wins until a node that has the plug-in
            replicates the merged version.
        report: called with a description of each resolver failure.
        count: called on each conflict with the total so far.

    Attributes:
        lacks_resolver: True if the plug-in is not installed on this node.
        displaced: the versions that have lost a conflict for that reason.
        conflicts: number of conflicts.
        failures: number of times the resolver raised or returned an invalid version.
    """

    def __init__(
        self, name: str, resolver: Resolver | None, report: Callable[[str], None], count: Callable[[int], None] | None = None
    ) -> None:
        self.name = name
        self.lacks_resolver = resolver is None
        self.displaced = DisplacedVersions()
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


def receive(store: VersionedStore, key: bytes, told: Version, *, relay: bool) -> None:
    """Merge a remote version of a key. The store's conflict resolver decides between concurrent versions.

    Args:
        store: a store with a conflict resolver.
        key: the key.
        told: the received version.
        relay: replicate the version onward even if it is applied unchanged.
    """
    if told.stamp <= store.floor:
        return
    if told.deadline and told.deadline <= store.removal_ms:
        told = Version(None, 0, told.stamp, told.vector)
    known = store.version(key)
    if known is None:
        if told.stamp > store.slot_floor(slot_of(key)):
            store.apply_version(key, told.value, told.deadline, told.stamp, told.vector, relay=relay)
        return
    local = Version(known.value, known.deadline, known.stamp, known.vector)
    resolver = store.conflict_resolver
    winner = decide(local, told, lambda earlier, later: resolver.resolve(store.name, key, earlier, later))
    if winner is not local:
        # A version that no other member replicates must not give way to a displaced one.
        must_send = relay or winner is not told or (resolver.lacks_resolver and resolver.displaced.replace(key, local, winner))
        store.apply_version(key, winner.value, winner.deadline, winner.stamp, winner.vector, relay=must_send)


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

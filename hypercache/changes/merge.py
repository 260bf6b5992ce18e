"""Puts a change from another node into a store that keeps version vectors (consistency.md, rule 7)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from hypercache.changes.stamps import hlc_of, origin_of
from hypercache.changes.version_vectors import Version, decide
from hypercache.limits import VALUE_MAX_BYTES, VECTOR_NODES_MAX_COUNT
from hypercache.slots import slot_of
from hypercache.values import Encoded

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.changes.version_vectors import Resolver


class HeldVersion(Protocol):
    """What a store knows of a key; `hypercache.store.versioned.Version`."""

    @property
    def value(self) -> bytes | None:
        """The value; None where the key was deleted."""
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
        """What it has seen."""
        ...


class VersionedStore(Protocol):
    """What merging needs of a store; `hypercache.store.Store` is the one."""

    name: str
    floor: int
    now_ms: int
    arbiter: Any

    def version(self, key: bytes) -> HeldVersion | None:
        """Return what is known of a key."""
        ...

    def apply_version(
        self, key: bytes, value: bytes | None, deadline: int, stamp: int, vector: Mapping[int, int], *, relay: bool = False
    ) -> None:
        """Take a version in the place of what is held."""
        ...

    def slot_floor(self, slot: int) -> int:
        """Return the stamp at or under which a key that is not held was deleted."""
        ...


class Arbiter:
    """Decides for one store between writes that knew nothing of each other; it never raises.

    Args:
        name: the resolver's name.
        resolver: the resolver; None where this node has none of that name. Then the later stamp wins here, until a node that has it
            tells what it made of both.
        report: told what is wrong with the resolver, each time.
        count: told how many conflicts there were by now, at each.

    Attributes:
        name: as given.
        lacks_resolver: whether this node has none of that name.
        conflicts: how many there were.
        failures: how often the resolver raised, or returned what is no version.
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
        """Return what is kept of two versions; None where the resolver does not say. It is asked about strings alone."""
        self.conflicts += 1
        if self._count is not None:
            self._count(self.conflicts)
        if self._resolver is None or Encoded in (type(earlier.value), type(later.value)):
            return None
        try:
            made = self._resolver.resolve(store, key, earlier, later)
            fault = _fault(made)
        except (Exception, SystemExit) as error:  # noqa: BLE001 - whatever a plug-in does, the node and the data stay
            fault = f"{type(error).__name__}: {error}"
        if fault:
            self.failures += 1
            self._report(fault)
            return None
        return made


def receive(store: VersionedStore, key: bytes, told: Version, *, relay: bool) -> None:
    """Take what another node has told of a key: where neither side has seen the other, the store's arbiter decides.

    Args:
        store: a store that has one.
        key: the key.
        told: what came.
        relay: whether other nodes must hear of it from here, also where it is taken as it came.
    """
    if told.stamp <= store.floor:
        return
    if told.deadline and told.deadline <= store.now_ms:
        told = Version(None, 0, told.stamp, told.vector)
    known = store.version(key)
    if known is None:
        if told.stamp > store.slot_floor(slot_of(key)):
            store.apply_version(key, told.value, told.deadline, told.stamp, told.vector, relay=relay)
        return
    held = Version(known.value, known.deadline, known.stamp, known.vector)
    kept = decide(held, told, lambda earlier, later: store.arbiter.resolve(store.name, key, earlier, later))
    if kept is not held:
        is_new = kept is not told
        store.apply_version(key, kept.value, kept.deadline, kept.stamp, kept.vector, relay=relay or is_new)


def vector_told(stamp: int, vector: Mapping[int, int] | None) -> Mapping[int, int] | None:
    """Return what a change has seen, from what came with it; None where that cannot be.

    Args:
        stamp: the change's stamp.
        vector: MORE tag 1; None where there was none: then the stamp says it all.
    """
    clock = hlc_of(stamp)
    if vector is None:
        return {origin_of(stamp): clock}
    # One that claims to have seen what comes after it would have later writes taken for seen.
    if not 0 < len(vector) <= VECTOR_NODES_MAX_COUNT or max(vector.values()) != clock:
        return None
    return vector


def _fault(made: Any) -> str:
    """Return what is wrong with a resolver's answer; empty where nothing is."""
    if not isinstance(made, Version):
        return f"it returned {type(made).__name__}, not a Version"
    value, deadline = made.value, made.deadline
    if value is not None and (not isinstance(value, bytes) or len(value) > VALUE_MAX_BYTES):
        return f"its value must be None or at most {VALUE_MAX_BYTES} bytes"
    if not isinstance(deadline, int) or not 0 <= deadline < 1 << 63:
        return "its deadline must be Unix milliseconds, or 0"
    return ""

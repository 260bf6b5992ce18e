"""Helpers for the checks of a member's changes: their versions, which keys are independent, and a way to discard a write."""

from contextlib import suppress
from typing import TYPE_CHECKING, Final, Protocol

from hypercache.changes._relocation_codec import SWAP, other_store_in
from hypercache.changes.record_codec import TOMBSTONE, stamp_in
from hypercache.errors import MalformedMessageError
from hypercache.slots import BRACE, hash_tag_of, slot_of
from hypercache.wire import Operation
from hypercache.wire.messages import SlotRecords

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from hypercache.changes.units import Part
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.replication.sync.record_packer import PackedRecords
    from hypercache.store import Store
    from hypercache.wire.messages import ReplicateData

_RECORDS: Final = int(Operation.RECORDS)
_APPLY: Final = int(Operation.APPLY)


class Gate(Protocol):
    """Decides which changes of a member are applied here (consistency.md, rule 21)."""

    def is_unannounced(self, link: PeerLink) -> bool:
        """Return True if this node cannot judge a member's writes yet, and so exchanges no data with it."""

    def accepts_unit(self, link: PeerLink, parts: Iterable[Part]) -> bool:
        """Return False if a unit must be refused."""

    def accepts_single(self, link: PeerLink, message: ReplicateData, stamp: int) -> bool:
        """Return False if a change outside a unit must be refused."""

    def accepts(self, link: PeerLink, name: str, versions: Iterable[tuple[bytes, int]]) -> bool:
        """Return False if the records of a comparison, given as (key, stamp) pairs, must be refused."""


def versions_of(message: SlotRecords | PackedRecords) -> Iterable[tuple[bytes, int]]:
    """Yield the (key, stamp) pairs of a batch. A packed one is decoded only when the first is needed."""
    for each in message.records:
        yield each.key, stamp_in(each)


def versions_by_store(
    changes: Iterable[tuple[ReplicateData, int]], overwriting: Callable[[str], Store | None]
) -> dict[str, list[tuple[bytes, int]]]:
    """Return the (key, stamp) pairs of stamped messages. A flush has no key.

    ``overwriting`` returns a store if `discard` applies to it. Its deletions that `_is_void` are left out.
    """
    found: dict[str, list[tuple[bytes, int]]] = {}
    for message, stamp in changes:
        if message.operation != _RECORDS:
            listed = [] if _has_floor(message) else [(message.key, stamp, message.operation == Operation.DELETE)]
        else:
            try:
                records = SlotRecords.decode_payload(message.value).records
            except MalformedMessageError:
                # The applier refuses it.
                continue
            listed = [(each.key, stamp_in(each), each.kind == TOMBSTONE) for each in records]
        store, versions = overwriting(message.store), found.setdefault(message.store, [])
        for key, version, is_deletion in listed:
            if not (is_deletion and store is not None and _is_void(store, key, version)):
                versions.append((key, version))
    return found


def _is_void(store: Store, key: bytes, stamp: int) -> bool:
    """Return True if a deletion changes nothing, and the tombstone that would discard it may be lost before the sender retries."""
    return stamp <= store.latest_lost_tombstone and store.backing is None and not store.table.stamp_of(key)


def floors_in(changes: Iterable[tuple[ReplicateData, int]]) -> dict[str, int]:
    """Return the floors of the flushes and swaps among stamped messages, by store."""
    floors = {}
    for message, stamp in changes:
        if _has_floor(message):
            floors[message.store] = stamp
            if message.operation == SWAP:
                with suppress(MalformedMessageError):
                    floors[other_store_in(message)[0]] = stamp
    return floors


def _has_floor(message: ReplicateData) -> bool:
    return message.operation in (_APPLY, SWAP) and not message.key


def merges_all_writes(store: Store) -> bool:
    """Return True if no write to a store is stale: it has a conflict resolver, or is read-only because a source fills it."""
    return store.conflict_resolver is not None or bool(store.write_refusal)


class IndependentKeys:
    """Tests whether a key of a sharded store can have shared a transaction with another.

    A key is *independent* if it has no hash tag, and its name is the tag of no key or tombstone in the store, and of none of
    ``others``. A sender passes on the keys with a tag first or in the same unit, so that the receiver knows them all.
    """

    def __init__(self, store: Store, others: Iterable[bytes] = ()) -> None:
        self._store = store
        self._tags = set(map(hash_tag_of, others))
        self._listed: set[int] = set()  # the slots whose tags are in `_tags`

    def __contains__(self, key: bytes) -> bool:
        """Return True if a key is independent."""
        if hash_tag_of(key):
            return False
        slot = slot_of(key)
        if slot not in self._listed:
            self._listed.add(slot)
            keys = self._store.slot_keys(slot)
            # Most slots have no tags at all, and this test takes a tenth of the time.
            if BRACE in b"".join(keys):
                self._tags.update(map(hash_tag_of, keys))
        return not key or key not in self._tags


def take_floor(replicator: RingReplicator, store: Store, floor: int) -> None:
    """Apply a member's floor and pass it on. The other replicas refuse it until they get it from the primary."""
    store.apply_flush(floor)
    for member in replicator.peers:
        replicator.send_floors(member)


def discard(replicator: RingReplicator, store: Store, stale: Mapping[bytes, int], is_primary: Callable[[bytes], bool]) -> int:
    """Write this node's versions of some keys again, above their ``stale`` stamps. Return how many are now the later version.

    The new versions replace the stale ones in every memory and on every disk. Keys that only the storage tier may have are loaded
    first, and written afterwards if ``is_primary`` still holds for them.
    """

    def supersede(keys: Iterable[bytes]) -> int:
        due = [key for key in keys if is_primary(key) and store.is_later(key, stale[key])]
        for key in due:
            store.supersede(key, stale[key])
        if due:
            replicator.poke()
        # At their limit, the new tombstones displace each other.
        return sum(not store.is_later(key, stale[key]) for key in due)

    def on_loaded(is_loaded: bool) -> None:
        if is_loaded:
            supersede(unloaded)

    unloaded = [key for key in stale if is_primary(key) and store.record(key) is None] if store.backing is not None else []
    if store.backing is not None and unloaded:
        store.backing.load(unloaded, on_loaded)
    waiting = set(unloaded)
    return supersede(key for key in stale if key not in waiting)


def has_unscreened(store: Store, versions: Iterable[tuple[bytes, int]], screened: Mapping[bytes, int]) -> bool:
    """Return True if one of some versions has become later since they were screened: `discard` may have displaced its tombstone."""
    return any(key not in screened and store.is_later(key, stamp) for key, stamp in versions)

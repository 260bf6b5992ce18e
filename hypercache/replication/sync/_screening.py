"""Helpers for the checks of a member's changes."""

from contextlib import suppress
from typing import TYPE_CHECKING, Final, Protocol

from hypercache.changes._relocation_codec import SWAP, other_store_in
from hypercache.changes.record_codec import stamp_in
from hypercache.errors import MalformedMessageError
from hypercache.wire import Operation
from hypercache.wire.messages import SlotRecords

if TYPE_CHECKING:
    from collections.abc import Iterable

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


def versions_by_store(changes: Iterable[tuple[ReplicateData, int]]) -> dict[str, list[tuple[bytes, int]]]:
    """Return the (key, stamp) pairs of stamped messages. A flush has no key."""
    found: dict[str, list[tuple[bytes, int]]] = {}
    for message, stamp in changes:
        if message.operation != _RECORDS:
            listed = [] if _has_floor(message) else [(message.key, stamp)]
        else:
            try:
                records = SlotRecords.decode_payload(message.value).records
            except MalformedMessageError:
                # The applier refuses it.
                continue
            listed = [(each.key, stamp_in(each)) for each in records]
        found.setdefault(message.store, []).extend(listed)
    return found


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


def is_replaceable(store: Store) -> bool:
    """Return True if an outdated copy of a store drops what its primary lacks."""
    return not merges_all_writes(store)


def take_floor(replicator: RingReplicator, store: Store, floor: int) -> None:
    """Apply a member's floor and pass it on. The other replicas refuse it until they get it from the primary."""
    store.apply_flush(floor)
    for member in replicator.peers:
        replicator.send_floors(member)

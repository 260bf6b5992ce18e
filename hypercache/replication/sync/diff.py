"""Slot diff: two replicas exchange (key hash, stamp) pairs, and each sends the records that the other lacks.

Tombstones take part like records, so an older copy of a deleted key is removed rather than resurrected.
"""

from itertools import chain
from typing import TYPE_CHECKING, Final

import xxhash

from hypercache.changes.stamps import halves
from hypercache.core import _compiled
from hypercache.replication.sync._limits import ANTI_ENTROPY_WANTED_MAX_COUNT
from hypercache.replication.sync._packed_pull import ENTRY, KnownRecords, PackedPull
from hypercache.replication.sync.pulls import later
from hypercache.wire.messages import KnownRecord, PulledSlot, SlotPull, WantedRecord

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.store import Store

    _Listed = KnownRecords | Sequence[KnownRecord]


KNOWN_RECORD_BYTES: Final = ENTRY.size
"""Encoded size of one entry in a SlotPull."""

REMOVED_AT_PRIMARY: Final = 1
REMOVED_BEFORE_HANDOVER: Final = 2
"""Bits in the code of a SlotPullResponse: the responder has removed the keys that it lists, and a follower must drop them."""

_REQUEST_BYTES: Final = 512
_WANTED_RECORD_BYTES: Final = 8
_RESPONSE_BYTES: Final = 64
"""Maximum size of a SlotPullResponse, excluding its entries."""


def listed_records(store: Store | None, slots: Iterable[int]) -> KnownRecords:
    """Return the records and tombstones of some slots as encoded SlotPull entries; none if the store does not exist."""
    if store is None:
        return KnownRecords()
    slots = list(slots)
    buried = KnownRecords.of(KnownRecord(key_hash, *halves(stamp)) for key_hash, stamp, _ in store.tombstones_in(slots))
    return KnownRecords(_compiled.list_records(store.table, slots) + buried.data)


def slot_pull(store: str, slots: Iterable[int], records: KnownRecords, link: PeerLink | None) -> PackedPull:
    """Return the request for some slots. It lists no records if they do not fit into a frame, and so gets all."""
    if link is not None and len(records) * KNOWN_RECORD_BYTES + _REQUEST_BYTES > link.longest[SlotPull.TYPE]:
        records = KnownRecords()
    return PackedPull(len(records), store, tuple(map(PulledSlot, slots)), records.data)


def compare_slots(store: Store, slots: Sequence[int], listed: _Listed) -> tuple[list[bytes], list[int], list[bytes]]:
    """Compare some slots with a peer's entries, ignoring those at or below the store's floor.

    Returns:
        The keys that are missing or older on the peer; the hashes of those that are missing or older here; and the keys among the
        latter that have a version here.
    """
    if not listed:
        return keys_of(store, slots, None), [], []
    own, theirs = _compiled.unmatched_records(store.table, slots, KnownRecords.of(listed).data)
    own += store.tombstones_in(slots)
    local, remote = {key_hash: stamp for key_hash, stamp, _ in own}, dict(theirs)
    owed, wanted = set(later(local, remote, store.floor)), later(remote, local, store.floor)
    older = local.keys() & wanted
    return [key for key_hash, _, key in own if key_hash in owed], wanted, [key for key_hash, _, key in own if key_hash in older]


def unlisted_records(store: Store, slots: Sequence[int], listed: _Listed) -> dict[int, int]:
    """Return the stamps, by key hash, of the records in some slots whose keys a peer has not listed."""
    owed = {xxhash.xxh64_intdigest(key): key for key in compare_slots(store, slots, listed)[0]}
    for each in listed if owed else ():
        owed.pop(each.key_hash, None)
    return {key_hash: stamp for key_hash, key in owed.items() if (stamp := store.table.stamp_of(key))}


def wanted_records(wanted: list[int], longest: int = 1 << 32) -> tuple[bool, tuple[WantedRecord, ...]]:
    """Return the SlotPullResponse fields for the wanted keys: a flag for "everything", or else the list.

    ``wanted`` holds the key hashes. ``longest`` is the maximum response size in bytes.
    """
    if len(wanted) > min(ANTI_ENTROPY_WANTED_MAX_COUNT, (longest - _RESPONSE_BYTES) // _WANTED_RECORD_BYTES):
        return True, ()
    return False, tuple([WantedRecord(key_hash) for key_hash in wanted])


def keys_of(store: Store, slots: Iterable[int], hashes: Collection[int] | None) -> list[bytes]:
    """Return the keys in some slots that have one of these hashes; None selects all keys."""
    if hashes is None:
        return list(chain.from_iterable(map(store.slot_keys, slots)))
    if not hashes:
        return []
    keys: list[bytes] = []
    for slot in slots:
        keys += _compiled.keys_with_hashes(store.table, slot, hashes)
        keys += [key for key_hash, _, key in store.tombstones_in((slot,)) if key_hash in hashes]
    return keys

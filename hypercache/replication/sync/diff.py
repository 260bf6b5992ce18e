"""Slot diff: two replicas exchange (key hash, stamp) pairs, and each sends the records that the other lacks.

Tombstones take part like records, so an older copy of a deleted key is removed rather than resurrected.
"""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

import xxhash

from hypercache.changes.stamps import halves, joined
from hypercache.core import COMPILED
from hypercache.replication.sync._limits import ANTI_ENTROPY_WANTED_MAX_COUNT
from hypercache.replication.sync._packed_pull import ENTRY, KnownRecords, PackedPull
from hypercache.replication.sync.pulls import later
from hypercache.wire.messages import KnownRecord, PulledSlot, SlotPull, WantedRecord

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.store import Store

    _Listed = KnownRecords | Sequence[KnownRecord]

if COMPILED:
    from hypercache.core import _compiled

KNOWN_RECORD_BYTES: Final = ENTRY.size
"""Encoded size of one entry in a SlotPull."""

REMOVED_AT_PRIMARY: Final = 1
REMOVED_BEFORE_HANDOVER: Final = 2
"""Bits in the code of a SlotPullResponse: the responder has removed the keys that it lists, and a follower must drop them."""

_REQUEST_BYTES: Final = 512
_WANTED_RECORD_BYTES: Final = 8
_RESPONSE_BYTES: Final = 64
"""Maximum size of a SlotPullResponse, excluding its entries."""


class SlottedStore(Protocol):
    """The part of `hypercache.store.Store` that anti-entropy uses."""

    floor: int

    def slot_summary(self, slot: int) -> list[tuple[int, int]]:
        """Return (xxh64 of the key, stamp) of each record and tombstone of a slot."""
        ...

    def slot_keys(self, slot: int) -> list[bytes]:
        """Return the keys of a slot, including deleted ones."""
        ...


class Difference(NamedTuple):
    """The difference between two summaries, as key hashes.

    Attributes:
        owed: keys that are missing or older on the peer.
        wanted: keys that are missing or older here.
    """

    owed: set[int]
    wanted: list[int]


def summary(store: SlottedStore, slots: Iterable[int]) -> list[tuple[int, int]]:
    """Return (xxh64 of the key, stamp) of each record and tombstone of some slots."""
    return list(chain.from_iterable(map(store.slot_summary, slots)))


def known_records(store: SlottedStore | None, slots: Iterable[int]) -> tuple[KnownRecord, ...]:
    """Return the summary of some slots as SlotPull entries; empty if the store does not exist."""
    return tuple(listed_records(store, slots))


def listed_records(store: SlottedStore | None, slots: Iterable[int]) -> KnownRecords:
    """Like `known_records`, but encoded."""
    if store is None:
        return KnownRecords()
    if (compiled := _compiled_store(store)) is None:
        return KnownRecords.of(KnownRecord(key_hash, *halves(stamp)) for key_hash, stamp in summary(store, slots))
    slots = list(slots)
    buried = KnownRecords.of(KnownRecord(key_hash, *halves(stamp)) for key_hash, stamp, _ in compiled.tombstones_in(slots))
    return KnownRecords(_compiled.list_records(compiled.table, slots) + buried.data)


def slot_pull(store: str, slots: Iterable[int], records: KnownRecords, link: PeerLink | None) -> PackedPull:
    """Return the request for some slots. It lists no records if they do not fit into a frame, and so gets all."""
    if link is not None and len(records) * KNOWN_RECORD_BYTES + _REQUEST_BYTES > link.longest[SlotPull.TYPE]:
        records = KnownRecords()
    return PackedPull(len(records), store, tuple(map(PulledSlot, slots)), records.data)


def compare(held: Iterable[tuple[int, int]], listed: Iterable[KnownRecord], floor: int) -> Difference:
    """Return the keys that each of two nodes lacks.

    Args:
        held: the local (hash, stamp) pairs.
        listed: the peer's entries.
        floor: entries at or below this stamp are ignored.
    """
    local = dict(held)
    remote = {each.key_hash: joined(each.hlc, each.origin) for each in listed}
    return Difference(set(later(local, remote, floor)), later(remote, local, floor))


def compare_slots(store: Store, slots: Sequence[int], listed: _Listed) -> tuple[list[bytes], list[int], list[bytes]]:
    """Like `compare`, for some slots. Return the owed keys, the wanted hashes, and the wanted keys that have a version here."""
    if not listed:
        return keys_of(store, slots, None), [], []
    compiled = _compiled_store(store)
    if compiled is None:
        held = summary(store, slots)
        owed, wanted = compare(held, listed, store.floor)
        return keys_of(store, slots, owed), wanted, keys_of(store, slots, set(wanted))
    own, theirs = _compiled.unmatched_records(compiled.table, slots, KnownRecords.of(listed).data)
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


def _compiled_store(store: object) -> Any:
    return store if COMPILED and type(getattr(store, "table", None)) is _compiled.Table else None


def wanted_records(wanted: list[int], longest: int = 1 << 32) -> tuple[bool, tuple[WantedRecord, ...]]:
    """Return the SlotPullResponse fields for the wanted keys: a flag for "everything", or else the list.

    ``wanted`` holds the key hashes. ``longest`` is the maximum response size in bytes.
    """
    if len(wanted) > min(ANTI_ENTROPY_WANTED_MAX_COUNT, (longest - _RESPONSE_BYTES) // _WANTED_RECORD_BYTES):
        return True, ()
    return False, tuple([WantedRecord(key_hash) for key_hash in wanted])


def keys_of(store: SlottedStore, slots: Iterable[int], hashes: Collection[int] | None) -> list[bytes]:
    """Return the keys in some slots that have one of these hashes; None selects all keys."""
    if hashes is None:
        return list(chain.from_iterable(map(store.slot_keys, slots)))
    if not hashes:
        return []
    compiled = _compiled_store(store)
    if compiled is None:
        digest = xxhash.xxh64_intdigest
        return [key for slot in slots for key in store.slot_keys(slot) if digest(key) in hashes]
    keys: list[bytes] = []
    for slot in slots:
        keys += _compiled.keys_with_hashes(compiled.table, slot, hashes)
        keys += [key for key_hash, _, key in compiled.tombstones_in((slot,)) if key_hash in hashes]
    return keys

"""Slot diff: a replica lists its (key hash, stamp) pairs, and the source finds the records that differ. Tombstones take part."""

from itertools import chain
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.changes.stamps import halves
from hypercache.core import _compiled
from hypercache.replication.sync._limits import ANTI_ENTROPY_MESSAGE_BYTES, ANTI_ENTROPY_WANTED_MAX_COUNT, REPAIR_RECORDS_COUNT
from hypercache.replication.sync._packed_pull import ENTRY, KnownRecords, PackedPull
from hypercache.replication.sync.pulls import later
from hypercache.slots import SLOTS
from hypercache.wire import ErrorCode
from hypercache.wire.messages import (
    GenericError,
    KnownRecord,
    PulledSlot,
    SlotDiffRequest,
    SlotDiffResponse,
    SlotPull,
    WantedRecord,
)

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.store import Store

    _Listed = KnownRecords | Sequence[KnownRecord]


KNOWN_RECORD_BYTES: Final = ENTRY.size
"""Encoded size of one entry in a SlotPull."""

NO_OTHER_VERSION: Final = 4
"""A bit in the code of a SlotPullResponse: the responder has none of the keys that it lists, so no further pull is needed."""

_REQUEST_BYTES: Final = 512
_WANTED_RECORD_BYTES: Final = 8
_RESPONSE_BYTES: Final = 64
"""Maximum size of a SlotPullResponse, excluding its entries."""

_DIFF: Final = msgspec.msgpack.Decoder(tuple[list[bytes], list[int]])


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


def compare_slots(store: Store, slots: Sequence[int], listed: _Listed) -> tuple[list[bytes], list[int]]:
    """Compare some slots with a peer's entries.

    Returns:
        The keys that are missing or older on the peer, and the hashes of those that are missing or older here.
    """
    if not listed:
        return keys_of(store, slots, None), []
    own, theirs = _compiled.unmatched_records(store.table, slots, KnownRecords.of(listed).data)
    own += store.tombstones_in(slots)
    local, remote = {key_hash: stamp for key_hash, stamp, _ in own}, dict(theirs)
    newer = set(later(local, remote, store.floor))
    return [key for key_hash, _, key in own if key_hash in newer], later(remote, local)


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


def slot_diff_request(store: Store, slot: int) -> SlotDiffRequest:
    """Return a primary's request for the keys in which a replica's copy of a slot differs. Tombstones take no part."""
    return SlotDiffRequest(slot, store.name, _compiled.list_records(store.table, [slot]))


def slot_diff(store: Store | None, request: SlotDiffRequest) -> SlotDiffResponse | GenericError:
    """Return a replica's response."""
    if store is None or request.slot >= SLOTS or len(request.records) % KNOWN_RECORD_BYTES:
        return GenericError(ErrorCode.MALFORMED_MESSAGE, 0, "no such store or slot, or the list of records is truncated")
    own, listed = _compiled.unmatched_records(store.table, [request.slot], request.records)
    keys: list[bytes] = []
    size = 0
    for _, _, key in own[:REPAIR_RECORDS_COUNT]:
        size += len(key)
        if keys and size > ANTI_ENTROPY_MESSAGE_BYTES:
            break
        keys.append(key)
    return SlotDiffResponse(msgspec.msgpack.encode((keys, [key_hash for key_hash, _ in listed[:REPAIR_RECORDS_COUNT]])))


def differing_keys(store: Store, slot: int, response: SlotDiffResponse) -> set[bytes]:
    """Return the keys that a replica's response names."""
    keys, hashes = _DIFF.decode(response.diff)
    return {*keys, *keys_of(store, (slot,), set(hashes))}

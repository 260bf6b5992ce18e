"""Slot diff: two replicas exchange (key hash, stamp) pairs, and each sends the records that the other lacks.

Tombstones take part like records, so an older copy of a deleted key is removed rather than resurrected.
"""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

import xxhash

from hypercache.changes.stamps import halves, joined
from hypercache.replication.sync._limits import ANTI_ENTROPY_WANTED_MAX_COUNT
from hypercache.replication.sync.pulls import later
from hypercache.wire.messages import KnownRecord, PulledSlot, SlotPull, WantedRecord

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from hypercache.net.peers.protocol import PeerLink

KNOWN_RECORD_BYTES: Final = 24
"""Encoded size of one entry in a SlotPull."""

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
    if store is None:
        return ()
    return tuple([KnownRecord(key_hash, *halves(stamp)) for key_hash, stamp in summary(store, slots)])


def slot_pull(store: str, slots: Iterable[int], records: tuple[KnownRecord, ...], link: PeerLink | None) -> SlotPull:
    """Return the request for some slots. It lists no records if they do not fit into a frame, and so gets all."""
    fits = link is None or len(records) * KNOWN_RECORD_BYTES + _REQUEST_BYTES <= link.longest[SlotPull.TYPE]
    return SlotPull(store, tuple(map(PulledSlot, slots)), records if fits else ())


def compare(held: Iterable[tuple[int, int]], told: Iterable[KnownRecord], floor: int) -> Difference:
    """Return the keys that each of two nodes lacks.

    Args:
        held: the local (hash, stamp) pairs.
        told: the peer's entries.
        floor: entries at or below this stamp are ignored.
    """
    local = dict(held)
    remote = {each.key_hash: joined(each.hlc, each.origin) for each in told}
    return Difference(set(later(local, remote, floor)), later(remote, local, floor))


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
    digest = xxhash.xxh64_intdigest
    return [key for slot in slots for key in store.slot_keys(slot) if digest(key) in hashes]

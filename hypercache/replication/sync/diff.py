"""How two holders of a slot become in sync: each tells what it holds as (hash of the key, stamp), and sends what the other lacks.

Deleted keys count like others, by their tombstones: so an older copy of a key that was deleted goes, and does not come back.
"""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

import xxhash

from hypercache.changes.stamps import halves, joined
from hypercache.limits import ANTI_ENTROPY_WANTED_MAX_COUNT
from hypercache.replication.sync.pulls import later
from hypercache.wire.messages import KnownRecord, WantedRecord

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

KNOWN_RECORD_BYTES: Final = 24
"""What one takes in a SlotPull."""

_WANTED_RECORD_BYTES: Final = 8
_ANSWER_BYTES: Final = 64
"""What a SlotPullResponse takes besides, at most."""


class SlottedStore(Protocol):
    """What anti-entropy needs of a store; `hypercache.store.Store` is the one."""

    floor: int

    def slot_summary(self, slot: int) -> list[tuple[int, int]]:
        """Return (xxh64 of the key, stamp) of each record and tombstone of a slot."""
        ...

    def slot_keys(self, slot: int) -> list[bytes]:
        """Return the keys of a slot, deleted ones too."""
        ...


class Difference(NamedTuple):
    """What two summaries do not have in common, by the hashes of the keys.

    Attributes:
        owed: what is held here and not there, or later here.
        wanted: what is held there and not here, or later there.
    """

    owed: set[int]
    wanted: list[int]


def summary(store: SlottedStore, slots: Iterable[int]) -> list[tuple[int, int]]:
    """Return (xxh64 of the key, stamp) of each record and tombstone of some slots."""
    return list(chain.from_iterable(map(store.slot_summary, slots)))


def known_records(store: SlottedStore | None, slots: Iterable[int]) -> tuple[KnownRecord, ...]:
    """Return what is held of some slots, as a SlotPull says it; nothing where there is no such store."""
    if store is None:
        return ()
    return tuple([KnownRecord(key_hash, *halves(stamp)) for key_hash, stamp in summary(store, slots)])


def compare(held: Iterable[tuple[int, int]], told: Iterable[KnownRecord], floor: int) -> Difference:
    """Return what each of two nodes lacks.

    Args:
        held: what is held here: (hash, stamp).
        told: what the other holds.
        floor: what is at or under this stamp does not exist.
    """
    ours = dict(held)
    theirs = {each.key_hash: joined(each.hlc, each.origin) for each in told}
    return Difference(set(later(ours, theirs, floor)), later(theirs, ours, floor))


def wanted_records(wanted: list[int], longest: int = 1 << 32) -> tuple[bool, tuple[WantedRecord, ...]]:
    """Return what a SlotPullResponse says of what is wanted: whether that is everything, or else which.

    ``wanted`` has the hashes of the keys; the answer may have ``longest`` bytes.
    """
    if len(wanted) > min(ANTI_ENTROPY_WANTED_MAX_COUNT, (longest - _ANSWER_BYTES) // _WANTED_RECORD_BYTES):
        return True, ()
    return False, tuple([WantedRecord(key_hash) for key_hash in wanted])


def keys_of(store: SlottedStore, slots: Iterable[int], hashes: Collection[int] | None) -> list[bytes]:
    """Return the keys of some slots that have these hashes; None for all."""
    if hashes is None:
        return list(chain.from_iterable(map(store.slot_keys, slots)))
    if not hashes:
        return []
    digest = xxhash.xxh64_intdigest
    return [key for slot in slots for key in store.slot_keys(slot) if digest(key) in hashes]

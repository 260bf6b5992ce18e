"""Reads a store's journal of changed keys."""

from typing import TYPE_CHECKING, Protocol

from hypercache.changes.outbox import Change

if TYPE_CHECKING:
    from hypercache.changes.message_builder import RecordLike


class JournalingStore(Protocol):
    """The part of `hypercache.store.Store` that is needed to read its journal."""

    dirty: dict[bytes, int] | None
    floor: int

    def record(self, key: bytes) -> RecordLike | None:
        """Return the live record of a key."""
        ...

    def next_stamp(self) -> int:
        """Return a new local stamp."""
        ...


def drain_journal(store: JournalingStore) -> tuple[dict[bytes, Change], dict[bytes, Change]]:
    """Empty the journal. Returns the keys that need a full record, and the keys of which only the deadline changed."""
    dirty = store.dirty or {}
    floor = store.floor
    # Shared by all keys. A key that is gone when it is sent is deleted at the peer with this stamp, which is not older than the
    # change.
    full = Change(0, store.next_stamp(), floor)
    deadlines: dict[bytes, Change] = {}
    if not any(dirty.values()):
        changed = dict.fromkeys(dirty, full)
    else:
        changed = {}
        for key, follows in dirty.items():
            record = store.record(key) if follows > 0 else None
            if follows < 0:
                # A revision is no write. Even without its tombstone, it must not delete a write that the peer has made since.
                changed[key] = Change(0, -follows, floor)
            elif record is None:
                changed[key] = full
            else:
                deadlines[key] = Change(follows, record.stamp, floor)
    dirty.clear()
    return changed, deadlines

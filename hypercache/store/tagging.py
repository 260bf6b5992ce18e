"""Store operations on tags. `hypercache.values.tags` defines tag lists, and `core/table/tag_index.pxi` the index."""

from typing import TYPE_CHECKING

from hypercache.slots import slot_of
from hypercache.store._limits import INVALIDATED_TAGS_MAX_COUNT
from hypercache.store.invalidated_tags import InvalidatedTags
from hypercache.store.table import ORIGIN_MASK
from hypercache.values.tags import TagCursor, Tagged, split_tags, unpack_tags

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hypercache.store.store import Store


def invalidate_unloaded(store: Store, tags: Iterable[bytes]) -> None:
    """Delete the records with these tags that the storage tier has now, as soon as this node loads them."""
    if store.backing is not None:
        if store._invalidated_tags is None:
            store._invalidated_tags = InvalidatedTags()
        store._invalidated_tags.add(tags, store.next_stamp(), INVALIDATED_TAGS_MAX_COUNT)


def last_invalidation(store: Store, value: bytes) -> int:
    """Return the stamp of the last `invalidate_unloaded` of any tag of a serialized value, or 0."""
    invalidated = store._invalidated_tags
    return 0 if invalidated is None else invalidated.latest(unpack_tags(split_tags(value)[1]))


def tags(store: Store, key: bytes) -> bytes:
    """Return a key's tag list; empty if it has no tags or is not live."""
    return b"" if store._expires_now(key) else store.table.tags(key)


def set_tags(store: Store, key: bytes, tag_list: bytes) -> None:
    """Replace the tags of a live key. Its value and deadline stay unchanged."""
    table = store.table
    if store._conflict_resolver is not None:
        store._advance_vector(key)
    table.put(key, Tagged(table.get(key), tag_list), table.deadline(key) or 0, table.next_stamp(), True)
    if table.dirty is not None:
        table.dirty[key] = 0


def hand_over_tags(store: Store, source: bytes, target: bytes) -> None:
    """Make running scans treat a key that is being renamed as the same key. Both keys must exist."""
    store.table.swap_tag_entries(source, target)


def tag_stats(store: Store) -> tuple[int, int, int]:
    """Return the tag index's number of tags, number of entries and memory use in bytes."""
    index = store.table.tag_index
    return index.tag_count, index.entry_count, index.used_bytes


def tag_cursor(store: Store) -> TagCursor:
    """Return the cursor of a new scan. It stays valid while new cursors have the same ``index``."""
    index = store.table.tag_index
    return TagCursor(f"{store.stamp & ORIGIN_MASK:x}-{index.epoch:x}", index.sequence)


def scan_tags(
    store: Store, wanted: Sequence[bytes], cursor: TagCursor, count: int, owned: Sequence[int] | None
) -> tuple[TagCursor, list[bytes]]:
    """Examine up to ``count`` index entries. Return the next cursor, and the keys that are in the ``owned`` slots.

    The scan ends when ``tags_done`` is the number of tags.
    """
    table = store.table
    if table.settles:
        # The survivors of a flush are indexed as they are restored.
        store.release_one()
        return cursor, []
    position, keys = table.tag_index.scan(wanted[cursor.tags_done], cursor.position, count, cursor.sequence)
    if owned is not None:
        keys = [key for key in keys if owned[slot_of(key)]]
    if position:
        return TagCursor(cursor.index, cursor.sequence, cursor.tags_done, position), keys
    return TagCursor(cursor.index, cursor.sequence, cursor.tags_done + 1), keys

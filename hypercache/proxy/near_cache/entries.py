"""One store's near-cache entries, kept valid by invalidations from the primaries (consistency.md, rule 18).

A node numbers the invalidations for each near cache per slot, from 0, and never resets the count while the link is open. Each value
comes with its slot's *view* (the version of its assignment to nodes) and the number of the next change, its *sequence*: the value
includes all changes below that number. A value that arrives after an invalidation that it does not include is therefore detected
and not cached, and a gap in the numbers reveals a lost invalidation.
"""

from collections import OrderedDict
from typing import TYPE_CHECKING, Final

import msgspec

if TYPE_CHECKING:
    from collections.abc import Hashable, Iterable, Sequence

_ENTRY_BYTES: Final = 400
"""Approximate overhead of an entry: the object, its LRU link and its membership in the slot's key set."""


class _Mark(msgspec.Struct):
    """Position in one node's invalidation stream for one slot.

    Attributes:
        view: the slot's view.
        next_sequence: the number of the next change.
        keys: the slot's keys cached from that node.
    """

    view: int
    next_sequence: int
    keys: set[bytes]


class _Source(msgspec.Struct):
    """Invalidation state of one node.

    Attributes:
        floor: the number of the next change in slots without a mark.
        marks: the position in each slot.
    """

    floor: int
    marks: dict[int, _Mark]


class _Entry(msgspec.Struct, gc=False):
    """A cached value.

    Attributes:
        value: None for a missing key.
        source: the link on which it arrived.
        slot: the key's slot.
        sequence: the value includes all changes of the slot below this number.
        until: expiry time.
    """

    value: bytes | None
    source: Hashable
    slot: int
    sequence: int
    until: float


class NearEntries:
    """The cached values of one store, in LRU order.

    Attributes:
        used_bytes: approximate memory use.
        flushed: number of entries dropped in bulk, with their slot, node or store.
    """

    def __init__(self) -> None:
        self._entries: OrderedDict[bytes, _Entry] = OrderedDict()
        self._sources: dict[Hashable, _Source] = {}
        self.used_bytes = 0
        self.flushed = 0

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, key: bytes, now: float) -> tuple[bytes | None] | None:
        """Return a 1-tuple with the value, which is None for a key known to be missing. Return None on a cache miss."""
        entry = self._entries.get(key)
        if entry is None:
            return None
        if now >= entry.until:
            self.forget(key)
            return None
        self._entries.move_to_end(key)
        return (entry.value,)

    def get_all(self, keys: Iterable[bytes], now: float, missing: bytes) -> list[bytes] | None:
        """Return the values of all keys, with ``missing`` for keys known to be missing. Return None on any cache miss."""
        entries, touch = self._entries, self._entries.move_to_end
        values = []
        for key in keys:
            entry = entries.get(key)
            if entry is None or now >= entry.until:
                return None
            touch(key)
            values.append(missing if entry.value is None else entry.value)
        return values

    def fill(self, source: Hashable, slot: int, view: int, sequence: int, key: bytes, value: bytes | None, until: float) -> bool:
        """Cache a value, unless it is older than an invalidation already received.

        Args:
            source: the link on which the value arrived.
            slot: the key's slot.
            view: the slot's view.
            sequence: the number of the slot's next change when the value was read.
            key: the key.
            value: the value; None for a missing key.
            until: expiry time, on the clock passed to `get`.

        Returns:
            Whether the value was cached.
        """
        state = self._source(source)
        mark = state.marks.get(slot)
        if sequence < (state.floor if mark is None else mark.next_sequence) or (mark is not None and view < mark.view):
            return False
        for other, other_state in self._sources.items():
            # If two nodes have served this slot as primary, the later one wins.
            old = other_state.marks.get(slot) if other != source else None
            if old is not None and old.keys:
                self._flush(old)
        if mark is None:
            mark = state.marks[slot] = _Mark(view, state.floor, set())
        elif view > mark.view:
            self._flush(mark)
            mark.view = view
        self.forget(key)
        mark.keys.add(key)
        self._entries[key] = _Entry(value, source, slot, sequence, until)
        self.used_bytes += _cost(key, value)
        return True

    def invalidate(self, source: Hashable, slot: int, view: int, first: int, keys: Sequence[bytes]) -> None:
        """Apply a node's invalidations for one slot.

        Args:
            source: the link on which they arrived.
            slot: the slot.
            view: the slot's view.
            first: the number of the first change.
            keys: the changed keys, in order.
        """
        state = self._source(source)
        mark = state.marks.get(slot)
        if mark is None:
            mark = state.marks[slot] = _Mark(view, state.floor, set())
        if first > mark.next_sequence or view > mark.view:
            self._flush(mark)
            mark.view = max(mark.view, view)
        for number, key in enumerate(keys, first):
            entry = self._entries.get(key)
            if entry is not None and (entry.source != source or entry.sequence <= number):
                self.forget(key)
        mark.next_sequence = max(mark.next_sequence, first + len(keys))

    def flush(self, source: Hashable, floor: int) -> None:
        """Apply a node's invalidation of the whole store.

        ``floor`` is the number of the next change in every slot.
        """
        self.clear()
        state = self._source(source)
        state.floor = max(floor, state.floor)
        state.marks.clear()

    def drop_source(self, source: Hashable) -> None:
        """Drop a node's values, because its invalidations have stopped."""
        lost = self._sources.get(source)
        if lost is not None:
            for mark in lost.marks.values():
                self._flush(mark)
            del self._sources[source]

    def forget(self, key: bytes) -> None:
        """Drop a key."""
        entry = self._entries.pop(key, None)
        if entry is not None:
            self.used_bytes -= _cost(key, entry.value)
            self._sources[entry.source].marks[entry.slot].keys.discard(key)

    def forget_slot(self, slot: int) -> None:
        """Drop the keys of a slot whose primary has changed."""
        for source in self._sources.values():
            mark = source.marks.get(slot)
            if mark is not None:
                self._flush(mark)

    def forget_oldest(self) -> bool:
        """Evict the least recently used key. Return False if the cache is empty."""
        if not self._entries:
            return False
        self.forget(next(iter(self._entries)))
        return True

    def clear(self) -> None:
        """Drop all entries, but keep the positions in the invalidation streams."""
        self.flushed += len(self._entries)
        self._entries.clear()
        self.used_bytes = 0
        for source in self._sources.values():
            for mark in source.marks.values():
                mark.keys.clear()

    def _source(self, source: Hashable) -> _Source:
        state = self._sources.get(source)
        if state is None:
            state = self._sources[source] = _Source(0, {})
        return state

    def _flush(self, mark: _Mark) -> None:
        self.flushed += len(mark.keys)
        for key in list(mark.keys):
            self.forget(key)


def _cost(key: bytes, value: bytes | None) -> int:
    return _ENTRY_BYTES + len(key) + (len(value) if value is not None else 0)

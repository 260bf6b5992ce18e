"""What a near cache may keep of one store: values that came from primaries, kept true by what these push (consistency.md, rule 18).

A node numbers the changes that it tells one near cache of, by slot, from 0 on, and never begins anew while the link lives. Each
value that it gives comes with its slot's view and the number of the next change, its *sequence*: the value has in it all changes
below that. So a value that comes late, behind a change that it lacks, is recognised and not kept; and a change whose number is
beyond the next is behind one that was lost.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, Final

import msgspec

if TYPE_CHECKING:
    from collections.abc import Hashable, Iterable, Sequence

_ENTRY_BYTES: Final = 400
"""About what an entry takes beside its key and its value: itself, its place among the others and in its slot."""


class _Mark(msgspec.Struct):
    """How far a node's changes of one slot were heard.

    Attributes:
        view: the slot's view.
        following: the number of the next change.
        keys: what is kept of the slot, as that node gave it.
    """

    view: int
    following: int
    keys: set[bytes]


class _Source(msgspec.Struct):
    """What was heard of one node.

    Attributes:
        floor: the number of the next change in slots without a mark.
        marks: by slot.
    """

    floor: int
    marks: dict[int, _Mark]


class _Entry(msgspec.Struct, gc=False):
    """A value.

    Attributes:
        value: None for a key that is not there.
        source: who gave it.
        slot: its key's.
        sequence: it has all changes of the slot below this.
        until: it is not served any more from then on.
    """

    value: bytes | None
    source: Hashable
    slot: int
    sequence: int
    until: float


class NearEntries:
    """The values of one store.

    Attributes:
        used_bytes: about what they take of memory.
        flushed: how many were dropped with their slot, their node or their store.
    """

    def __init__(self) -> None:
        self._entries: OrderedDict[bytes, _Entry] = OrderedDict()
        self._sources: dict[Hashable, _Source] = {}
        self.used_bytes = 0
        self.flushed = 0

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, key: bytes, now: float) -> tuple[bytes | None] | None:
        """Return the value of a key, None in it for a key that is not there; None by itself where nothing is known."""
        entry = self._entries.get(key)
        if entry is None:
            return None
        if now >= entry.until:
            self.forget(key)
            return None
        self._entries.move_to_end(key)
        return (entry.value,)

    def get_all(self, keys: Iterable[bytes], now: float, missing: bytes) -> list[bytes] | None:
        """Return the values of keys, ``missing`` for one that is not there; None where of one nothing is known."""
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
        """Keep a value, unless it is older than what is known.

        Args:
            source: who gave it: one link to one node.
            slot: the key's.
            view: the slot's view.
            sequence: the number of the slot's next change as the value was read.
            key: the key.
            value: its value; None for a key that is not there.
            until: when it is no longer served, by the clock of `get`.

        Returns:
            Whether it is kept.
        """
        kept = self._source(source)
        mark = kept.marks.get(slot)
        if sequence < (kept.floor if mark is None else mark.following) or (mark is not None and view < mark.view):
            return False
        for other, theirs in self._sources.items():
            # Of two primaries of a slot the later is right.
            old = theirs.marks.get(slot) if other != source else None
            if old is not None and old.keys:
                self._flush(old)
        if mark is None:
            mark = kept.marks[slot] = _Mark(view, kept.floor, set())
        elif view > mark.view:
            self._flush(mark)
            mark.view = view
        self.forget(key)
        mark.keys.add(key)
        self._entries[key] = _Entry(value, source, slot, sequence, until)
        self.used_bytes += _cost(key, value)
        return True

    def invalidate(self, source: Hashable, slot: int, view: int, first: int, keys: Sequence[bytes]) -> None:
        """Take what a node says of changes in a slot.

        Args:
            source: who says it.
            slot: the slot.
            view: its view.
            first: the number of the first of the changes.
            keys: what was changed, in the order of the numbers.
        """
        kept = self._source(source)
        mark = kept.marks.get(slot)
        if mark is None:
            mark = kept.marks[slot] = _Mark(view, kept.floor, set())
        if first > mark.following or view > mark.view:
            self._flush(mark)
            mark.view = max(mark.view, view)
        for number, key in enumerate(keys, first):
            entry = self._entries.get(key)
            if entry is not None and (entry.source != source or entry.sequence <= number):
                self.forget(key)
        mark.following = max(mark.following, first + len(keys))

    def flush(self, source: Hashable, floor: int) -> None:
        """Take a node's word that all of the store has changed, or that it does not know what.

        ``floor`` is the number of the next change in every slot.
        """
        self.clear()
        kept = self._source(source)
        kept.floor = max(floor, kept.floor)
        kept.marks.clear()

    def lose(self, source: Hashable) -> None:
        """Forget what a node gave: it tells no changes any more."""
        lost = self._sources.get(source)
        if lost is not None:
            for mark in lost.marks.values():
                self._flush(mark)
            del self._sources[source]

    def forget(self, key: bytes) -> None:
        """Forget a key."""
        entry = self._entries.pop(key, None)
        if entry is not None:
            self.used_bytes -= _cost(key, entry.value)
            self._sources[entry.source].marks[entry.slot].keys.discard(key)

    def forget_slot(self, slot: int) -> None:
        """Forget a slot, whose primary is another one now."""
        for source in self._sources.values():
            mark = source.marks.get(slot)
            if mark is not None:
                self._flush(mark)

    def forget_oldest(self) -> bool:
        """Forget the key that was not asked for for longest; False where there is none."""
        if not self._entries:
            return False
        self.forget(next(iter(self._entries)))
        return True

    def clear(self) -> None:
        """Forget everything, but how far the changes were heard."""
        self.flushed += len(self._entries)
        self._entries.clear()
        self.used_bytes = 0
        for source in self._sources.values():
            for mark in source.marks.values():
                mark.keys.clear()

    def _source(self, source: Hashable) -> _Source:
        kept = self._sources.get(source)
        if kept is None:
            kept = self._sources[source] = _Source(0, {})
        return kept

    def _flush(self, mark: _Mark) -> None:
        self.flushed += len(mark.keys)
        for key in list(mark.keys):
            self.forget(key)


def _cost(key: bytes, value: bytes | None) -> int:
    return _ENTRY_BYTES + len(key) + (len(value) if value is not None else 0)

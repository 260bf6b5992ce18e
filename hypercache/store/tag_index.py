"""Pure Python tag index: the reference implementation of the compiled one in `hypercache.core`.

Each tag has a dense array of its keys, and a removal moves the last key into the gap. A scan goes from the end of the array to its
start, so its cursor is just a position. It returns each key that has the tag throughout the scan. It may return a key twice if
others are removed meanwhile.
"""

from __future__ import annotations

from typing import Final

from hypercache.values.tags import unpack_tags

_ENTRY_BYTES: Final = 150
"""Approximate Python overhead per tag of a key."""


class _TagEntries:
    """The keys of one tag."""

    __slots__ = ("keys", "positions")

    def __init__(self) -> None:
        self.keys: list[bytes] = []
        self.positions: dict[bytes, int] = {}

    def set(self, position: int, key: bytes) -> None:
        """Put a key at an existing position."""
        self.keys[position], self.positions[key] = key, position


class TagIndex:
    """The keys of each tag, and the tags of each key.

    Attributes:
        epoch: a random number that identifies this index. Positions and sequence numbers are valid only within one index.
        sequence: the sequence number of the latest tagged value. A value keeps its number when it is modified.
        entry_count: number of pairs of a tag and a key.
    """

    def __init__(self, epoch: int) -> None:
        self.epoch = epoch
        self.sequence = self.entry_count = 0
        self._entries: dict[bytes, _TagEntries] = {}
        # The tag list and the sequence number of each tagged key.
        self._records: dict[bytes, tuple[bytes, int]] = {}

    @property
    def tag_count(self) -> int:
        """Number of distinct tags."""
        return len(self._entries)

    @property
    def used_bytes(self) -> int:
        """Approximate memory use in bytes."""
        return self.entry_count * _ENTRY_BYTES

    def scan(self, tag: bytes, position: int, count: int, sequence: int) -> tuple[int, list[bytes]]:
        """Return the next position (0 at the end), and the keys that were tagged by ``sequence`` among the next ``count``."""
        keys = self._entries[tag].keys if tag in self._entries else []
        end = min(position, len(keys))
        begin = max(0, end - count)
        return begin, [key for key in reversed(keys[begin:end]) if self._records[key][1] <= sequence]

    def tags_of(self, key: bytes) -> bytes:
        """Return a key's tag list."""
        return self._records[key][0] if key in self._records else b""

    def set(self, key: bytes, tag_list: bytes, *, modifies: bool = False) -> None:
        """Replace a key's tags. ``modifies`` means that its value is derived from the previous one."""
        old_list, sequence = self._records.pop(key, (b"", 0))
        old, new = set(unpack_tags(old_list)), set(unpack_tags(tag_list))
        if new:
            if not (modifies and old):
                sequence = self.sequence = self.sequence + 1
            self._records[key] = tag_list, sequence
        for tag in new - old:
            entries = self._entries.setdefault(tag, _TagEntries())
            entries.positions[key] = len(entries.keys)
            entries.keys.append(key)
        for tag in old - new:
            entries = self._entries[tag]
            position, last = entries.positions.pop(key), entries.keys.pop()
            if last != key:
                entries.set(position, last)
            elif not entries.keys:
                del self._entries[tag]
        self.entry_count += len(new) - len(old)
        if not self._records:
            # An emptied dict keeps its memory.
            self._entries, self._records = {}, {}

    def swap(self, first: bytes, second: bytes) -> None:
        """Swap the positions and sequence numbers of two keys with the same tags."""
        self._records[first], self._records[second] = self._records[second], self._records[first]
        for tag in unpack_tags(self.tags_of(first)):
            entries = self._entries[tag]
            position = entries.positions[first]
            entries.set(entries.positions[second], first)
            entries.set(position, second)

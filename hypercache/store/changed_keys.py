"""The keys of a table that have changed, for plug-ins and outbound feeds.

This is the reference implementation of the class in `hypercache.core`. The table records the keys where it stores and removes
records, so it makes no difference what caused a change.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hypercache.core import COMPILED
from hypercache.limits import CHANGED_KEY_BYTES, CHANGED_KEYS_MAX_BYTES
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable


class ChangedKeys:
    """Records the changed keys that have one of ``prefixes``. Beyond ``limit`` bytes, it records only that any key may have.

    Attributes:
        prefixes: the prefixes.
        watched: by key, a function to call when it may have changed. It runs during the change, so it must not use the table.
        on_added: called in the same way with each newly recorded key and the size of its record in bytes; None for no call.
        on_first: called in the same way at the first change after `take`; None for no call.
        ignores_floors: whether the removal of the records at or below a floor counts as no change.
    """

    def __init__(self, prefixes: list[bytes], limit: int) -> None:
        self.prefixes = prefixes
        self.watched: dict[bytes, Callable[[], None]] = {}
        self.on_added: Callable[[bytes, int], None] | None = None
        self.on_first: Callable[[], None] | None = None
        self.ignores_floors = False
        self._slots: bytes | None = None
        self._prefixes = tuple(prefixes)
        self._limit = limit
        self._keys: dict[bytes, None] | None = {}
        self._size = 0

    @property
    def count(self) -> int:
        """The number of recorded keys; -1 if any key may have changed."""
        return -1 if self._keys is None else len(self._keys)

    def limit_to(self, slots: bytes) -> None:
        """Record only the keys of the slots that are marked with 1."""
        self._slots = slots

    def take(self) -> dict[bytes, None] | None:
        """Return and forget the keys; None if any key may have changed."""
        keys, self._keys, self._size = self._keys, {}, 0
        return keys

    def lose(self) -> None:
        """Record that any key may have changed."""
        if self.on_first is not None and not self.count:
            self.on_first()
        self._keys = None
        for callback in self.watched.values():
            callback()

    def add(self, key: bytes, size: int = 0) -> None:
        """Record that a key was written, got a new deadline or was removed."""
        if key in self.watched:
            self.watched[key]()
        if self._slots is not None and not self._slots[slot_of(key)]:
            return
        if self._keys is not None and key not in self._keys and key.startswith(self._prefixes):
            if self.on_first is not None and not self._keys:
                self.on_first()
            self._keys[key] = None
            self._size += len(key) + CHANGED_KEY_BYTES
            if self._size > self._limit:
                self.lose()
            elif self.on_added is not None:
                self.on_added(key, size)


def new_changed_keys(prefixes: Iterable[bytes], limit: int = CHANGED_KEYS_MAX_BYTES) -> Any:
    """Return a recorder for `Table.changed_keys` or `Table.feed_keys`, compiled if the core is available."""
    shortest: list[bytes] = []
    for prefix in sorted(prefixes):
        if not (shortest and prefix.startswith(shortest[-1])):
            shortest.append(prefix)
    if COMPILED:
        from hypercache.core._compiled import ChangedKeys as CompiledChangedKeys

        return CompiledChangedKeys(shortest, limit)
    return ChangedKeys(shortest, limit)


def set_recorder(table: Any, recorder: Any) -> None:
    """Replace a table's recorder, and keep its watched keys. ``recorder`` is None to record no prefixes."""
    if table.changed_keys is not None and table.changed_keys.watched:
        recorder = recorder or new_changed_keys(())
        recorder.watched = table.changed_keys.watched
    table.changed_keys = recorder


def watch_key(store: Any, key: bytes, callback: Callable[[], None] | None) -> None:
    """Set a key's function in `ChangedKeys.watched`, or remove it. A table has no recorder while it needs none."""
    table = store.table
    recorder = table.changed_keys or new_changed_keys(())
    if callback is None:
        recorder.watched.pop(key, None)
    else:
        recorder.watched[key] = callback
    table.changed_keys = recorder if recorder.prefixes or recorder.watched else None


def add_feed(table: Any, recorder: Any) -> None:
    """Add a recorder to `Table.feed_keys`."""
    table.feed_keys = (*(table.feed_keys or ()), recorder)


def remove_feed(table: Any, recorder: Any) -> None:
    """Remove a recorder from `Table.feed_keys`, and empty it."""
    table.feed_keys = tuple(each for each in table.feed_keys or () if each is not recorder) or None
    recorder.take()

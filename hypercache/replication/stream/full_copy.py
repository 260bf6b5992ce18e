"""The full copy that a base peer gets: it knows no stamps and no digests, so it cannot say what it lacks."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from hypercache.changes.message_builder import SourceStore


class FullCopy:
    """Goes through the keys of all stores, slot by slot.

    Attributes:
        wanted: one is to begin.
        begun: how many have begun.
    """

    __slots__ = ("_keys", "_owned", "_slots", "_store", "_stores", "begun", "wanted")

    def __init__(self) -> None:
        self.wanted = False
        self.begun = 0
        self._owned: Sequence[int] | None = None
        self._stores: deque[str] = deque()
        self._slots: deque[int] = deque()
        self._keys: deque[bytes] = deque()
        self._store = ""

    def __bool__(self) -> bool:
        """Say whether one is wanted or under way."""
        return bool(self.wanted or self._keys or self._slots or self._stores)

    def want(self, owned: Sequence[int] | None) -> None:
        """Have one begin, of the slots whose place in ``owned`` is not 0; None for all."""
        self._owned = owned
        self.wanted = True

    def begin(self, stores: Mapping[str, SourceStore]) -> None:
        """Begin the one that is wanted; what was under way is part of it."""
        self.wanted = False
        self.begun += 1
        self._keys.clear()
        self._slots.clear()
        self._stores = deque(stores)

    def next(self, stores: Mapping[str, SourceStore]) -> tuple[str, bytes] | None:
        """Return the store and the next key, deleted ones too; None at the end."""
        while not self._keys:
            if self._slots:
                self._keys.extend(stores[self._store].slot_keys(self._slots.popleft()))
            elif self._stores:
                self._store = self._stores.popleft()
                store, owned = stores[self._store], self._owned
                held = {*store.slots_in_use(), *store.tombstone_slots()}
                self._slots.extend(slot for slot in sorted(held) if owned is None or owned[slot])
            else:
                return None
        return self._store, self._keys.popleft()

"""Full copy of the data for a base peer (`hypercache.replication.stream.base_feed`)."""

from collections import deque
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from hypercache.changes.message_builder import SourceStore


class FullCopy:
    """Iterates over the keys of all stores, slot by slot.

    Attributes:
        wanted: whether a copy is scheduled.
    """

    __slots__ = ("_keys", "_owned", "_slots", "_store", "_stores", "wanted")

    def __init__(self) -> None:
        self.wanted = False
        self._owned: Callable[[str], Sequence[int]] | None = None
        self._stores: deque[str] = deque()
        self._slots: deque[int] = deque()
        self._keys: deque[bytes] = deque()
        self._store = ""

    def __bool__(self) -> bool:
        """Return True if a copy is scheduled or in progress."""
        return bool(self.wanted or self._keys or self._slots or self._stores)

    def want(self, owned: Callable[[str], Sequence[int]] | None) -> None:
        """Schedule a copy of the slots that are nonzero in ``owned(store name)``; None for all slots."""
        self._owned = owned
        self.wanted = True

    def begin(self, stores: Mapping[str, SourceStore]) -> None:
        """Start the scheduled copy. It supersedes any copy in progress."""
        self.wanted = False
        self._keys.clear()
        self._slots.clear()
        self._stores = deque(stores)

    def next(self, stores: Mapping[str, SourceStore]) -> tuple[str, bytes] | None:
        """Return the next (store, key), including deleted keys, or None at the end."""
        while not self._keys:
            if self._slots:
                self._keys.extend(stores[self._store].slot_keys(self._slots.popleft()))
            elif self._stores:
                self._store = self._stores.popleft()
                store, owned = stores[self._store], None if self._owned is None else self._owned(self._store)
                held = {*store.slots_in_use(), *store.tombstone_slots()}
                self._slots.extend(slot for slot in sorted(held) if owned is None or owned[slot])
            else:
                return None
        return self._store, self._keys.popleft()

"""Limits the time for which the source is blocked by DUMP of large keys that keep changing."""

from itertools import islice
from typing import TYPE_CHECKING, Final

from hypercache.transfer._limits import IMPORT_LARGE_KEY_BYTES, IMPORT_LARGE_KEYS_SHARE, RECOPY_BATCH_BYTES, RECOPY_BATCH_COUNT

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.transfer.notifications.subscription import DatabaseKey

_RECENT_SECONDS: Final = 10.0
"""A large key keeps changing if it changes within this time after it was read, or longer if that read was slow."""


class ReadBudget:
    """A queue of stale keys that are read for at most `IMPORT_LARGE_KEYS_SHARE` of the time, all together. Times are in seconds."""

    def __init__(self) -> None:
        self._recent: dict[DatabaseKey, tuple[int, float]] = {}  # large keys: the size, and until when the read is recent
        self._waiting: dict[DatabaseKey, int] = {}  # oldest first, with the last known size
        self._due_at = 0.0

    def __len__(self) -> int:
        return len(self._waiting)

    def on_read(self, key: DatabaseKey, size: int, seconds: float, now: float) -> None:
        """Record the size of a key's DUMP payload, and how long it took."""
        if size >= IMPORT_LARGE_KEY_BYTES:
            self._recent[key] = size, now + max(_RECENT_SECONDS, seconds / IMPORT_LARGE_KEYS_SHARE)

    def hold_back(self, keys: Iterable[DatabaseKey], now: float) -> set[DatabaseKey]:
        """Queue those of the changed keys that are large and keep changing, and return them."""
        self._recent = {key: read for key, read in self._recent.items() if read[1] > now or key in self._waiting}
        held = [key for key in keys if key in self._recent]
        self.add(held)
        return set(held)

    def add(self, keys: Iterable[DatabaseKey]) -> None:
        """Queue keys of any size."""
        for key in keys:
            self._waiting.setdefault(key, self._recent.get(key, (0,))[0])

    def take(self, now: float) -> list[DatabaseKey]:
        """Remove and return the keys that may be read now. Then call `charge`."""
        keys, size = [], 0
        for key in islice(self._waiting, RECOPY_BATCH_COUNT if now >= self._due_at else 0):
            keys.append(key)
            if (size := size + self._waiting[key]) >= RECOPY_BATCH_BYTES:
                break
        for key in keys:
            del self._waiting[key]
        return keys

    def take_all(self) -> list[DatabaseKey]:
        """Remove and return all keys."""
        keys, self._waiting = list(self._waiting), {}
        return keys

    def charge(self, seconds: float, began: float) -> None:
        """Record how long it took to read the keys of `take`."""
        self._due_at = began + seconds / IMPORT_LARGE_KEYS_SHARE

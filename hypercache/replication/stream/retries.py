"""The changes that a feed must send again, and the back-off before it does."""

import sys
from itertools import islice
from typing import TYPE_CHECKING, Final

from hypercache.backoff import Backoff
from hypercache.limits import REPLICATION_RETRY_FIRST_MS, REPLICATION_RETRY_MAX_MS
from hypercache.replication.stream._limits import REPLICATION_PUT_OFF_MAX_COUNT

if TYPE_CHECKING:
    from hypercache.changes.outbox import Change

_BACKOFF_MS: Final = Backoff(REPLICATION_RETRY_FIRST_MS, REPLICATION_RETRY_MAX_MS)


class PendingRetries:
    """Keys and floors that a peer has refused or may not have received. All have the same back-off.

    Attributes:
        keys: the changes by store and key.
        floors: the names of the stores, as an ordered set.
        attempts: number of consecutive failures, which determines the back-off.
        due_ms: when to retry, in Unix milliseconds. Valid only while there are keys or floors.
    """

    __slots__ = ("attempts", "due_ms", "floors", "keys")

    def __init__(self) -> None:
        self.keys: dict[tuple[str, bytes], Change] = {}
        self.floors: dict[str, None] = {}
        self.attempts = 0
        self.due_ms = 0

    @property
    def is_backlogged(self) -> bool:
        """Whether so many keys wait (the peer is full, for example) that background traffic would be refused too."""
        return len(self.keys) >= REPLICATION_PUT_OFF_MAX_COUNT

    def add(self, store: str, key: bytes, change: Change, limit: int) -> bool:
        """Add a key. If there are more than ``limit`` then, drop all keys and return False."""
        self.keys[store, key] = change
        if len(self.keys) > limit:
            self.keys.clear()
            return False
        return True

    def back_off(self, now_ms: int) -> None:
        """Count a failure and set the time of the retry."""
        self.due_ms = now_ms + backoff_ms(self.attempts)
        self.attempts += 1

    def end_backoff(self, now_ms: int) -> None:
        """Make the retry due now."""
        self.due_ms = now_ms
        self.attempts = 0

    def pop_first(self, max_count: int = sys.maxsize) -> tuple[dict[tuple[str, bytes], Change], dict[str, None]]:
        """Remove and return the first ``max_count`` keys, and the floors."""
        keys = {key: self.keys.pop(key) for key in list(islice(self.keys, max_count))}
        floors, self.floors = self.floors, {}
        return keys, floors


def backoff_ms(attempts: int) -> int:
    """Return the delay after a failure that follows ``attempts`` others."""
    return int(_BACKOFF_MS.delay(max(0, attempts)))

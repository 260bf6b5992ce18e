"""Blocking engine interface, which `storage_tier.backends.threaded` wraps in Deferreds."""

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.memory_share import MemoryShare
    from hypercache.storage_tier.records import StoredRecord


class StorageEngine(Protocol):
    """Blocking counterpart of `hypercache.interfaces.IStorageBackend`.

    The writer thread calls `open`, `write`, `set_floor`, `collect` and `close`. The reader thread calls `read`, `scan`, `floors`
    and `health`, between `open` and `close`. All methods raise BackendError on failure.
    """

    name: str

    def limit_memory(self, memory: MemoryShare) -> None:
        """Keep the reads within the free memory (`hypercache.storage_tier.backends._read_budget`). It is called before `open`."""

    def open(self) -> None:
        """Connect, and create missing files or tables."""

    def close(self) -> None:
        """Release files and connections."""

    def write(self, records: list[StoredRecord]) -> None:
        """Store records. There is at most one per key, sorted by store and key."""

    def set_floor(self, store: str, stamp: int) -> None:
        """Raise a store's floor: records with this stamp or an earlier one count as deleted."""

    def collect(self, before_ms: int, count: int) -> int:
        """Delete a batch of expired and flushed records. Return the amount of work done, 0 if none is left."""

    def read(self, store: str, keys: Sequence[bytes]) -> list[StoredRecord | None]:
        """Return the record or tombstone of each key, or None."""

    def scan(self, store: str, places: Sequence[tuple[int, bytes]], count: int) -> list[tuple[bytes, list[StoredRecord]]]:
        """For each (slot, cursor), return the next cursor and a page of records."""

    def floors(self) -> dict[str, int]:
        """Return the floor of each store."""

    def health(self) -> dict[str, str | int]:
        """Return status fields for operators."""

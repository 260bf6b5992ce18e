"""What a backend does in its threads: plain calls that block, behind which `storage_tier.backends.threaded` puts Deferreds."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.storage_tier.records import StoredRecord


class StorageEngine(Protocol):
    """A library that blocks, as `hypercache.interfaces.IStorageBackend` names what it does.

    `open`, `write`, `set_floor`, `collect` and `close` are called by one thread, `read`, `scan`, `floors` and `health` by another
    one, between `open` and `close`. What they raise is a BackendError.
    """

    name: str

    def open(self) -> None:
        """Connect, and make what is not there yet."""

    def close(self) -> None:
        """Let go of files and connections."""

    def write(self, records: list[StoredRecord]) -> None:
        """Keep records: one a key, ordered by store and key."""

    def set_floor(self, store: str, stamp: int) -> None:
        """Have nothing at or under a stamp exist."""

    def collect(self, before_ms: int, count: int) -> int:
        """Drop what nobody needs any more; return how much that was."""

    def read(self, store: str, keys: Sequence[bytes]) -> list[StoredRecord | None]:
        """Return what is known of keys."""

    def scan(self, store: str, places: Sequence[tuple[int, bytes]], count: int) -> list[tuple[bytes, list[StoredRecord]]]:
        """Return of slots, each from a cursor on, the next cursor and a part."""

    def floors(self) -> dict[str, int]:
        """Return the floors of the stores."""

    def health(self) -> dict[str, str | int]:
        """Return what operators see."""

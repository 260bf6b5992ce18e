"""The interface through which a feed asks about its peer."""

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Collection


class Recipient(Protocol):
    """The peer of a feed, as the rest of this node sees it."""

    def needs_key(self, store: str, key: bytes) -> bool:
        """Return whether it still needs a key that was queued under an earlier ring."""
        ...

    def needed_slots(self, store: str) -> int:
        """Return a slot set in which `needs_key` holds for all keys of a unit. It only saves checking a backlog key by key."""
        ...

    def related_keys(self, store: str, keys: Collection[bytes]) -> list[bytes]:
        """Return the keys that a new primary may have written together with some that were queued under an earlier ring."""
        ...

    def needs_whole_units(self) -> bool:
        """Return whether it is connected, may be promoted and accepts units of any size."""
        ...

    def is_resyncing(self) -> bool:
        """Return whether anti-entropy is sending it the changes that an overflow dropped."""
        ...

    def reference_to(self, value: bytes) -> bytes | None:
        """Return a reference to a value that it has sent and still retains, or None."""
        ...

    def on_full(self, store: str, count: int) -> None:
        """Handle its lack of memory for ``count`` records. The feed retries them."""
        ...


class NullRecipient:
    """A `Recipient` about which nothing is known."""

    def needs_key(self, store: str, key: bytes) -> bool:
        """Return True."""
        return True

    def needed_slots(self, store: str) -> int:
        """Return no slots."""
        return 0

    def related_keys(self, store: str, keys: Collection[bytes]) -> list[bytes]:
        """Return no keys."""
        return []

    def needs_whole_units(self) -> bool:
        """Return False."""
        return False

    def is_resyncing(self) -> bool:
        """Return False."""
        return False

    def reference_to(self, value: bytes) -> bytes | None:
        """Return None."""
        return None

    def on_full(self, store: str, count: int) -> None:
        """Do nothing."""

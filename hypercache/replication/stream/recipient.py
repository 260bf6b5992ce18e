"""The interface through which a feed asks about its peer."""

from typing import Protocol


class Recipient(Protocol):
    """The peer of a feed, as the rest of this node sees it."""

    def epoch(self) -> int:
        """Return the epoch of the changes that are queued for it (`hypercache.replication.stream.epochs`)."""
        ...

    def needs_whole_units(self) -> bool:
        """Return whether it is connected, and commits wait for it."""
        ...

    def on_closed(self) -> None:
        """Handle its refusal of a unit whose epoch it has closed."""
        ...

    def reference_to(self, value: bytes) -> bytes | None:
        """Return a reference to a value that it has sent and still retains, or None."""
        ...

    def on_full(self, store: str, count: int) -> None:
        """Handle its lack of memory for ``count`` records. The feed retries them."""
        ...


class NullRecipient:
    """A `Recipient` about which nothing is known."""

    def epoch(self) -> int:
        """Return 0."""
        return 0

    def needs_whole_units(self) -> bool:
        """Return False."""
        return False

    def on_closed(self) -> None:
        """Do nothing."""

    def reference_to(self, value: bytes) -> bytes | None:
        """Return None."""
        return None

    def on_full(self, store: str, count: int) -> None:
        """Do nothing."""

"""Under which stamps a peer has long values, as far as it was told: a change of one can travel as the commands that made it."""

from __future__ import annotations

from hypercache.limits import ACKNOWLEDGED_KEY_MAX_BYTES, ACKNOWLEDGED_MAX_COUNT


class AcknowledgedStamps:
    """What one peer was told last of long values, bounded: a further one takes the place of the oldest.

    It may be wrong: the peer says so, and gets the whole.

    Attributes:
        held: (store, key) to the stamp that was sent last and that of the last whole value; mostly empty.
    """

    __slots__ = ("held",)

    def __init__(self) -> None:
        self.held: dict[tuple[str, bytes], tuple[int, int]] = {}

    def of(self, store: str, key: bytes) -> int:
        """Return the stamp under which the peer has a value; 0 where nobody knows."""
        found = self.held.get((store, key))
        return found[0] if found is not None else 0

    def told(self, store: str, key: bytes, stamp: int, *, whole: bool) -> None:
        """Take note of what is sent."""
        if len(key) > ACKNOWLEDGED_KEY_MAX_BYTES:
            return
        held = self.held
        before = held.pop((store, key), None)
        if before is None and not whole:
            return
        if len(held) >= ACKNOWLEDGED_MAX_COUNT:
            del held[next(iter(held))]
        held[store, key] = stamp, stamp if whole or before is None else before[1]

    def forget(self, store: str, key: bytes) -> None:
        """Take note that the peer may have anything, or nothing."""
        self.held.pop((store, key), None)

    def is_mended(self, store: str, key: bytes, stamp: int) -> bool:
        """Say whether the peer was sent the whole value since the change under that stamp, which it did not take."""
        found = self.held.get((store, key))
        return found is not None and found[1] >= stamp

"""Set of recently written keys."""

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime


class RecentKeys:
    """Remembers keys for one to two periods of ``seconds``. Above ``max_keys`` keys, every key matches for that time."""

    def __init__(self, clock: IReactorTime, *, seconds: float, max_keys: int) -> None:
        self._now: Callable[[], float] = clock.seconds
        self._period = seconds
        self._max_keys = max_keys
        self._newer: set[tuple[str, bytes]] = set()
        self._older: set[tuple[str, bytes]] = set()
        self._rotated_at = self._now()
        self._overflow_until = 0.0

    def add(self, store: str, keys: Iterable[bytes]) -> None:
        """Remember keys of a store."""
        self._rotate()
        if len(self._newer) >= self._max_keys:
            self._overflow_until = self._now() + 2 * self._period
            self._newer.clear()
        self._newer.update([(store, key) for key in keys])

    def may_contain(self, store: str, key: bytes) -> bool:
        """Return whether a key may have been written recently."""
        self._rotate()
        pair = (store, key)
        return pair in self._newer or pair in self._older or self._now() < self._overflow_until

    def _rotate(self) -> None:
        now = self._now()
        if now - self._rotated_at >= self._period:
            self._older = self._newer if now - self._rotated_at < 2 * self._period else set()
            self._newer = set()
            self._rotated_at = now

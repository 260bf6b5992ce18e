"""Sets of epochs. An *epoch* is the time of one ring version, and has its number."""

from typing import Final

import msgspec

RANGES_MAX_COUNT: Final = 32
"""A copy keeps at most this many ranges in a set. Beyond that it forgets the oldest, in a way that leads to merges only."""


class Epochs(msgspec.Struct, frozen=True, array_like=True, cache_hash=True):
    """An immutable set of epochs."""

    ranges: tuple[tuple[int, int], ...] = ()  # the first and last epoch of each; ascending, with gaps between them

    @classmethod
    def of(cls, first: int, last: int | None = None) -> Epochs:
        """Return one epoch, or all from ``first`` to ``last``."""
        last = first if last is None else last
        return cls(((first, last),) if first <= last else ())

    @property
    def last(self) -> int:
        """The latest epoch; 0 if there is none."""
        return self.ranges[-1][1] if self.ranges else 0

    def __bool__(self) -> bool:
        """Return True unless the set is empty."""
        return bool(self.ranges)

    def __contains__(self, epoch: int) -> bool:
        """Return True if the set has an epoch."""
        return any(first <= epoch <= last for first, last in self.ranges)

    def __or__(self, other: Epochs) -> Epochs:
        """Return the union."""
        joined: list[tuple[int, int]] = []
        for first, last in sorted(self.ranges + other.ranges):
            if joined and first <= joined[-1][1] + 1:
                joined[-1] = joined[-1][0], max(last, joined[-1][1])
            else:
                joined.append((first, last))
        return Epochs(tuple(joined))

    def includes(self, other: Epochs) -> bool:
        """Return True if the set has all epochs of another."""
        return self | other == self

    def until(self, epoch: int) -> Epochs:
        """Return the epochs up to and including one."""
        return Epochs(tuple((first, min(last, epoch)) for first, last in self.ranges if first <= epoch))

    def after(self, epoch: int) -> Epochs:
        """Return the epochs after one."""
        return Epochs(tuple((max(first, epoch + 1), last) for first, last in self.ranges if last > epoch))

    def trimmed(self) -> Epochs:
        """Return a subset within `RANGES_MAX_COUNT`."""
        return Epochs(self.ranges[-RANGES_MAX_COUNT:])

    def padded(self) -> Epochs:
        """Return a superset within `RANGES_MAX_COUNT`."""
        ranges = self.ranges
        return self | Epochs.of(ranges[0][0], ranges[-RANGES_MAX_COUNT][1]) if len(ranges) > RANGES_MAX_COUNT else self

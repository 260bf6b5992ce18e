"""Checks the reads of a key that has a single writer, whose writes are sequential and numbered.

A read must return a write between the last one acknowledged before the read began and the last one started before it ended.
Deleted, expired or flushed values must not reappear.
"""

from collections.abc import Callable, Iterator
from math import inf

import msgspec


class Write(msgspec.Struct):
    """A SET or a DEL."""

    begun: float  # start time in seconds
    ended: float = inf  # time of the acknowledgement; `inf` for none
    deletes: bool = False  # whether it was a DEL
    expires_from: float = inf  # earliest time at which the record may expire, in seconds
    expires_until: float = inf  # time by which it must have expired


class Flush(msgspec.Struct):
    """A FLUSHALL, with times as in `Write`."""

    begun: float
    ended: float = inf
    # Returns whether all nodes that had it have lost their records. A node that has missed it may then return with older values.
    is_lost: Callable[[], bool] = bool


class WrittenKey:
    """The write history of one key."""

    def __init__(self, name: bytes, flushes: list[Flush], skew: float) -> None:
        self.name = name
        self.acknowledged = 0  # number of the last acknowledged write, from 1; 0 for none
        self._writes: list[Write] = []
        self._flushes = flushes  # shared by all keys
        self._skew = skew  # clock skew in seconds, by which a key may expire early or late

    @property
    def begun(self) -> int:
        """The number of the last write started."""
        return len(self._writes)

    @property
    def latest(self) -> Write:
        """The last write started."""
        return self._writes[-1]

    def begin(self, write: Write) -> int:
        """Record the start of a write and return its number."""
        self._writes.append(write)
        return len(self._writes)

    def end(self, number: int, now: float) -> None:
        """Record that a write was acknowledged."""
        self.acknowledged = number
        self._writes[number - 1].ended = now

    def expire(self, lowest: int, ends: float) -> None:
        """Record that the current value gets a TTL that ends at ``ends``, replacing any earlier TTL.

        The current value is that of write ``lowest`` or of any later one, since unacknowledged writes may have taken effect.
        """
        for write in self._since(lowest):
            write.expires_from = min(write.expires_from, ends)
            write.expires_until = inf

    def violation(self, number: int | None, lowest: int, began: float, ended: float) -> str:
        """Describe what is wrong with a read, or return an empty string if it is valid.

        ``number`` is the write whose value was read, or None for no value. ``lowest`` is the last write acknowledged when the read
        ``began``.
        """
        if number is None:
            return f"{self.name!r} is gone: {self._describe(lowest)}" if self.is_there(lowest, ended) else ""
        if not lowest <= number <= self.begun:
            return f"{self.name!r} stands at {number}: {self._describe(lowest)}"
        write = self._writes[number - 1]
        if write.deletes:
            return f"{self.name!r} stands at {number}, which was a deletion"
        if write.expires_until + self._skew < began:
            return f"{self.name!r} stands at {number}, which expired {began - write.expires_until:.3f} s ago"
        if any(write.ended < flush.begun and flush.ended < began and not flush.is_lost() for flush in self._flushes):
            return f"{self.name!r} stands at {number}, which was flushed"
        return ""

    def is_there(self, lowest: int, ended: float) -> bool:
        """Return whether the key certainly existed from the acknowledgement of write ``lowest`` until time ``ended``."""
        if not lowest:
            return False
        if any(write.deletes or write.expires_from <= ended + self._skew for write in self._since(lowest)):
            return False
        began = self._writes[lowest - 1].begun
        return not any(flush.ended >= began and flush.begun <= ended for flush in self._flushes)

    def may_be_there(self, lowest: int) -> bool:
        """Return whether the key may have existed at some time since write ``lowest`` was acknowledged."""
        return any(not write.deletes for write in self._since(lowest))

    def _since(self, lowest: int) -> Iterator[Write]:
        return iter(self._writes[max(0, lowest - 1) :])

    def _describe(self, lowest: int) -> str:
        deleted = [number for number, write in enumerate(self._writes, 1) if write.deletes and number >= lowest]
        return f"it was written {lowest} to {self.begun}" + (f", deleted by {deleted}" if deleted else "")

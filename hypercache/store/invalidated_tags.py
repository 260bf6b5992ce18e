"""A bounded record of when each tag was last invalidated."""

from collections import OrderedDict
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable


class InvalidatedTags:
    """The time of the last invalidation of each tag. A time is any number that never decreases, such as a stamp.

    A tag without an entry counts as invalidated at the time of the last dropped entry, so no invalidation is missed.
    """

    __slots__ = ("_floor", "_times")

    def __init__(self) -> None:
        self._times: OrderedDict[bytes, int] = OrderedDict()  # oldest first
        self._floor = 0

    def add(self, tags: Iterable[bytes], time: int, max_count: int, keep_from: int = 0) -> None:
        """Record an invalidation. Then drop the oldest entries beyond ``max_count``, and those before ``keep_from``."""
        times = self._times
        for tag in tags:
            times[tag] = time
            times.move_to_end(tag)
        while times and (len(times) > max_count or next(iter(times.values())) < keep_from):
            self._floor = times.popitem(last=False)[1]

    def latest(self, tags: Iterable[bytes]) -> int:
        """Return the time of the last invalidation of any of these tags, or 0."""
        return max((self._times.get(tag, self._floor) for tag in tags), default=0)

    def clear(self) -> None:
        """Remove all entries. Only for a caller that no longer has anything older than them."""
        self._times.clear()

"""The limits on replies that follow from the free memory of a process (docs/internals/memory.md#the-budget)."""

from typing import TYPE_CHECKING, Final

from hypercache.limits import REPLY_ESTIMATE_DECAY_FACTOR, REPLY_ESTIMATE_FIRST_BYTES, UNLIMITED_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable

REPLY_DOES_NOT_FIT: Final = "OOM the reply does not fit into the free memory (memory.limit); read the data in parts"


class ReplyLimits:
    """Both engines follow these limits. ``changed`` passes them to the compiled one.

    Attributes:
        replies_share: the bytes of replies after which a client's engine stops, so that they can be sent or the client paused.
        reply_max: the size of one reply from which on a read command fails instead.
    """

    def __init__(self, changed: Callable[[], None]) -> None:
        self._changed = changed
        self.replies_share = self.reply_max = UNLIMITED_BYTES

    def update(self, replies_share: int, reply_max: int) -> None:
        """Set both limits."""
        if (replies_share, reply_max) != (self.replies_share, self.reply_max):
            self.replies_share, self.reply_max = replies_share, reply_max
            self._changed()


class ReplyEstimates:
    """The size that a connection expects of the reply to a forwarded command, for batches without and with writes.

    A batch's replies arrive whether or not the client reads, so only its length can keep them within `ReplyLimits.replies_share`.
    """

    __slots__ = ("_sizes",)

    def __init__(self) -> None:
        self._sizes = [REPLY_ESTIMATE_FIRST_BYTES] * 2

    def count_for(self, share: int, *, writes: bool) -> int:
        """Return how many commands a batch may have."""
        return 1 + share // self._sizes[writes]

    def record(self, size: int, count: int, *, writes: bool) -> None:
        """Learn from the ``size`` bytes of replies to a batch."""
        self._sizes[writes] = 1 + max(size // count, self._sizes[writes] // REPLY_ESTIMATE_DECAY_FACTOR)

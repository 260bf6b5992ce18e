"""Timeout and shared memory budget for partially received frames (wire-protocol.md, section 2)."""

from hypercache.limits import MIB, RECEIVE_BUDGET_BYTES
from hypercache.net._limits import FRAME_TIMEOUT_SECONDS_PER_MIB


class ReceiveBudget:
    """Memory budget for the partial frames of all links. ``limit`` is in bytes.

    Attributes:
        held: the bytes currently buffered.
    """

    def __init__(self, limit: int = RECEIVE_BUDGET_BYTES) -> None:
        self.limit = limit
        self.held = 0


class PartialFrame:
    """Tracks the size and age of one link's partially received frame.

    Args:
        timeout: the seconds allowed for a small frame. A large frame gets 1 more second per MiB.
    """

    __slots__ = ("_budget", "_buffered", "_frame_size", "_started_at", "_timeout")

    def __init__(self, budget: ReceiveBudget, timeout: float) -> None:
        self._budget = budget
        self._timeout = timeout
        self._buffered = 0
        self._started_at = 0.0
        self._frame_size = 0

    @property
    def held(self) -> int:
        """The number of buffered bytes."""
        return self._buffered

    def note(self, now: float, buffered: int, frame_size: int, *, progress: bool) -> None:
        """Update the accounting after a read.

        Args:
            now: the reactor time, in seconds.
            buffered: the number of buffered bytes.
            frame_size: the full length of the frame, including its header; 0 while unknown.
            progress: the read completed a frame, so the buffered bytes belong to a new one.
        """
        self._budget.held += buffered - self._buffered
        # The timeout runs from the frame's first byte, and restarts when its header is complete.
        if progress or not self._buffered or (frame_size and not self._frame_size):
            self._started_at = now
        self._frame_size = frame_size
        self._buffered = buffered

    def go_on(self, now: float) -> None:
        """Restart the timeout after this side paused reading."""
        self._started_at = now

    def exceeds_budget(self) -> bool:
        """Return whether the shared budget is exceeded and this link has a partial frame."""
        return self._buffered > 0 and self._budget.held > self._budget.limit

    def is_late(self, now: float) -> bool:
        """Return whether the frame has timed out."""
        if not self._buffered:
            return False
        size = max(self._frame_size, self._buffered)
        return now > self._started_at + self._timeout + size / MIB * FRAME_TIMEOUT_SECONDS_PER_MIB

    def release(self) -> None:
        """Return the bytes of an abandoned frame to the budget."""
        self._budget.held -= self._buffered
        self._buffered = 0

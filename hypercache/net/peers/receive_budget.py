"""The frame that has begun to arrive: whole in time, within a budget of all links (wire-protocol.md, section 2)."""

from __future__ import annotations

from hypercache.limits import FRAME_TIMEOUT_SECONDS_PER_MIB, MIB, RECEIVE_BUDGET_BYTES


class ReceiveBudget:
    """What the unfinished frames of all links may take together. ``limit`` is in bytes.

    Attributes:
        held: what they take now, in bytes.
    """

    def __init__(self, limit: int = RECEIVE_BUDGET_BYTES) -> None:
        self.limit = limit
        self.held = 0


class Unfinished:
    """The unfinished frame of one link.

    Args:
        timeout: how long a small frame may take, in seconds; a large one has a second a MiB more.
    """

    __slots__ = ("_awaited", "_begun", "_budget", "_held", "_timeout")

    def __init__(self, budget: ReceiveBudget, timeout: float) -> None:
        self._budget = budget
        self._timeout = timeout
        self._held = 0
        self._begun = 0.0
        self._awaited = 0

    @property
    def held(self) -> int:
        """How many bytes are held."""
        return self._held

    def note(self, now: float, held: int, awaited: int, *, progress: bool) -> None:
        """Take note of what is held after a read.

        Args:
            now: the reactor's time, in seconds.
            held: how many bytes are.
            awaited: how long the frame will be, header and all; 0 while that is not known.
            progress: the read completed something: what is unfinished now is not what was unfinished before.
        """
        self._budget.held += held - self._held
        # The time of a frame counts from its header; until that is whole, from its first byte.
        if progress or not self._held or (awaited and not self._awaited):
            self._begun = now
        self._awaited = awaited
        self._held = held

    def go_on(self, now: float) -> None:
        """Count the time from now on: nothing was read before, which is not the peer's fault."""
        self._begun = now

    def exceeds_budget(self) -> bool:
        """Say whether all unfinished frames are too much, and this one is among them."""
        return self._held > 0 and self._budget.held > self._budget.limit

    def is_late(self, now: float) -> bool:
        """Say whether the frame takes too long."""
        if not self._held:
            return False
        size = max(self._awaited, self._held)
        return now > self._begun + self._timeout + size / MIB * FRAME_TIMEOUT_SECONDS_PER_MIB

    def release(self) -> None:
        """Give back what the frame took: it never becomes whole."""
        self._budget.held -= self._held
        self._held = 0

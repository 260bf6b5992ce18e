"""How far all members have received and saved the deletions. Later tombstones must be kept."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hypercache.limits import CLOCK_SKEW_MAX_SECONDS, TOMBSTONE_SETTLE_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.cluster_state.state import ControlState


class DeletionHorizon:
    """Derives both times from the cluster state."""

    def __init__(self, state: Callable[[], ControlState], wall: Callable[[], float], repair_interval: float) -> None:
        self._state = state
        self._wall = wall
        self._repair_interval = repair_interval

    def seen_until(self) -> int | None:
        """Return the time (Unix milliseconds) up to which every member has seen all deletions; None if all members are up.

        A node that is down for long leaves the ring, and returns with all the data on its disk. The tombstones that it missed must
        be retained until it has compared that data with the other nodes (consistency.md, rule 11).
        """
        now_ms = int(self._wall() * 1000)
        compared_ms = int(max(TOMBSTONE_SETTLE_SECONDS, 3 * self._repair_interval) * 1000)
        seen_until = None
        for member in self._state().members.values():
            if not member.may_vote:
                continue
            if member.is_alive and now_ms - member.changed_ms < compared_ms:
                return 0
            if not member.is_alive:
                missed = member.changed_ms - int(CLOCK_SKEW_MAX_SECONDS * 1000)
                seen_until = missed if seen_until is None else min(seen_until, missed)
        return seen_until

    def saved_until(self) -> int | None:
        """Return the time (Unix milliseconds) up to which every member's disk has all deletions; None if none lacks any."""
        times = [member.unsaved_since_ms for member in self._state().members.values() if member.unsaved_since_ms]
        return min(times) - int(CLOCK_SKEW_MAX_SECONDS * 1000) if times else None

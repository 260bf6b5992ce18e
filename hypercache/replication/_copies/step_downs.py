"""Distinguishes the members that have stepped down from those that have failed."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.ring import View


class StepDowns:
    """The members that are not in sync, but have neither failed nor restarted since they were."""

    def __init__(self, boot_of: Callable[[int], int | None]) -> None:
        self._boot_of = boot_of
        self._committed: View | None = None
        self._in_sync: dict[int, int | None] = {}  # the boots, by member
        self._stepped_down: dict[int, int | None] = {}

    def __contains__(self, node_id: int) -> bool:
        return node_id in self._stepped_down

    def follow(self, committed: View) -> None:
        """Apply the committed ring. A member may have been down in a ring version that this node has skipped."""
        before, boot_of = self._committed, self._boot_of
        if committed is not before:
            if before is not None and committed.version == before.version + 1:
                self._stepped_down |= {node_id: self._in_sync[node_id] for node_id in before.live - committed.live}
            self._committed, self._in_sync = committed, {node_id: boot_of(node_id) for node_id in committed.live}
        self._stepped_down = {
            node_id: boot
            for node_id, boot in self._stepped_down.items()
            if node_id in committed.syncing and boot_of(node_id) == boot
        }

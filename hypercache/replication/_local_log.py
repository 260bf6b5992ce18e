"""The interface through which replication queries the files of this node."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.cluster_state.state import LogPosition


class LocalLog(Protocol):
    """The log and the snapshot of this node's stores."""

    def unsaved_since(self) -> int:
        """Return since when the disk may have keys that were deleted, in Unix milliseconds; 0 if it has none."""

    def data_since(self) -> int:
        """Return the first boot whose data this node has kept through all restarts."""

    def log_ends(self) -> Sequence[LogPosition]:
        """Return how far the log reaches for each boot that has files, with the current one last. It is empty without a log."""

    def sync(self, done: Callable[[bool], None]) -> None:
        """Make all changes so far durable. ``done`` gets whether that succeeded."""

"""The interface through which replication queries the files of this node."""

from typing import Protocol


class LocalLog(Protocol):
    """The log and the snapshot of this node's stores."""

    def unsaved_since(self) -> int:
        """Return since when the disk may have keys that were deleted, in Unix milliseconds; 0 if it has none."""

    def data_since(self) -> int:
        """Return the first boot whose data this node has kept through all restarts, with each write that it has acknowledged."""

    def set_incomplete(self, *, is_incomplete: bool) -> None:
        """Record whether the stores lack keys that they had, so that no later boot takes its data for intact."""

"""The interface through which replication queries the files of this node."""

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable


class LocalLog(Protocol):
    """The log and the snapshot of this node's stores."""

    def data_since(self) -> int:
        """Return the first boot whose data this node has kept through all restarts, with each write that it has acknowledged."""

    def sync(self, done: Callable[[bool], None]) -> None:
        """Make all changes so far durable. ``done`` gets False if there is no log, or the disk is full."""

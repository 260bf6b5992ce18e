"""Lets the ring skip the cluster states that a starting node replays.

Each past plan would cost a slot table, so a start would take longer with every change in the cluster's history.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.cluster_state.state import ControlState


class ReplayFilter:
    """Joins the changes of one batch of entries that precede this boot's record, as a snapshot would.

    Args:
        is_replayed: returns whether a state has this boot of the node.
        is_in_batch: returns whether `flush` follows the entry that is being applied, in the same turn of the event loop.
        listeners: each is called with the old and the new state of a joined change.
    """

    def __init__(
        self,
        is_replayed: Callable[[ControlState], bool],
        is_in_batch: Callable[[], bool],
        *listeners: Callable[[ControlState, ControlState], None],
    ) -> None:
        self._is_replayed = is_replayed
        self._is_in_batch = is_in_batch
        self._listeners = listeners
        self._skipped: tuple[ControlState, ControlState] | None = None

    def changed(self, before: ControlState, after: ControlState) -> None:
        """Decide whether to skip a change. It must be the first subscriber of the cluster state."""
        if self._is_in_batch() and not self._is_replayed(after):
            self._skipped = (before if self._skipped is None else self._skipped[0]), after
        else:
            self.flush()

    def unless_skipped(
        self, listener: Callable[[ControlState, ControlState], None]
    ) -> Callable[[ControlState, ControlState], None]:
        """Return the subscriber that passes the other changes to one of the listeners."""
        return lambda before, after: listener(before, after) if self._skipped is None else None

    def flush(self) -> None:
        """Pass the skipped changes on as one."""
        skipped, self._skipped = self._skipped, None
        if skipped is not None:
            for listener in self._listeners:
                listener(*skipped)

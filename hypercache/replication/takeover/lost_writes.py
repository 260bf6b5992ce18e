"""Decides whether the writes that a member had forwarded to a former primary may run again (consistency.md, rule 15).

The successor's copy is the truth, so its last unit from that primary decides. Writes that had not begun by then may run again.
Those that it has get the replies that their unit has carried.
"""

from typing import TYPE_CHECKING

from hypercache.listeners import Listeners
from hypercache.replication.stream._begun_requests import may_have_begun

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.replication.stream.epochs import Epochs
    from hypercache.replication.stream.inbound import Tail
    from hypercache.replication.stream.replicator import Ring
    from hypercache.replication.takeover.waiting_slots import WaitingSlots
    from hypercache.ring import View
    from hypercache.wire._lost_requests import LostRequest


class LostWrites:
    """Answers from the tails of the former primaries. ``is_current`` returns whether the ring has this boot of the node."""

    def __init__(self, ring: Ring, epochs: Epochs, slots: WaitingSlots, is_current: Callable[[], bool]) -> None:
        self.running_again: Listeners[[int]] = Listeners()  # gets the failed node, before its lost writes run here
        self._ring = ring
        self._epochs = epochs
        self._slots = slots
        self._is_current = is_current
        self._last_move = self._earlier_move = 0  # the last two ring versions in which a primary may have changed
        ring.changed.subscribe(self._ring_changed)

    def may_run_again(self, sender: int, lost: LostRequest) -> bool | None:
        """Return whether the commands of a member's lost request may run here now; None while the takeover is pending."""
        view = self._ring.view
        if lost.node_id == view.own_id:
            # A takeover follows only if this node has restarted.
            return False if self._is_current() and lost.node_id in view.live else None
        if self._last_move <= lost.version or self._slots.pending:
            return None
        tail = self._deciding_tail(lost)
        if tail is None or may_have_begun(tail.begun, sender, lost.number):
            return False
        self.running_again(lost.node_id)
        return True

    def replies_to(self, lost: LostRequest) -> bytes:
        """Return the replies to a lost request, if this node has taken over with its writes; otherwise empty."""
        tail = self._deciding_tail(lost)
        return b"" if tail is None else tail.replies.find(lost.link_id, lost.number)

    def _deciding_tail(self, lost: LostRequest) -> Tail | None:
        """Return the tail of a request's receiver, unless a primary in between may have overwritten it."""
        tail = self._epochs.tails.get(lost.node_id)
        if tail is None or tail.is_torn:
            return None
        return tail if self._earlier_move <= lost.version <= self._epochs.departures[lost.node_id].view.version else None

    def _ring_changed(self, old: View, new: View) -> None:
        if new.version > old.version + 1:
            self._earlier_move, self._last_move = new.version - 1, new.version
        elif not new.has_same_primaries(old):
            self._earlier_move, self._last_move = self._last_move, new.version

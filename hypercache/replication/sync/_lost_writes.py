"""Decides whether the writes that a member had forwarded to a failed primary may run again (consistency.md, rule 15).

They may if this node's copy cannot have their effect. Replication sends whole versions of keys, so a merge that comes later picks
the version of one of the two runs, and never adds them up. The second run must get the later stamp.

If the agreed history has the writes, they get the replies that their unit has carried.
"""

from typing import TYPE_CHECKING

from hypercache.listeners import Listeners
from hypercache.replication.stream._begun_requests import may_have_begun
from hypercache.replication.sync.failover import Outcome

if TYPE_CHECKING:
    from collections.abc import Collection

    from hypercache.replication.stream.inbound import InboundStreams
    from hypercache.replication.stream.replicator import Ring
    from hypercache.replication.sync.failover import FailedNode, Failover
    from hypercache.ring import View
    from hypercache.wire._lost_requests import LostRequest


class LostWrites:
    """Knows the agreed history of each failover, and whether this node has got changes beyond it. ``boot`` is this node's."""

    def __init__(self, ring: Ring, failover: Failover, inbound: InboundStreams, boot: int) -> None:
        self.running_again: Listeners[[int]] = Listeners()  # gets the failed node, before its lost writes run here
        self._ring = ring
        self._failover = failover
        self._boot = boot
        self._committed = ring.view
        self._last_move = self._earlier_move = 0  # the last two ring versions in which a primary may have changed
        self._last_placement = 0  # the last ring version in which a slot may have got other holders
        self._merged_version = 0  # the last ring version in which this node has merged a change
        ring.changed.subscribe(self._ring_changed)
        inbound.outside_unit.subscribe(self._changed_outside_unit)

    def may_run_again(self, sender: int, lost: LostRequest) -> bool | None:
        """Return whether the commands of a member's lost request may run here now; None while the failover is pending."""
        committed = self._ring.view
        if lost.node_id == committed.own_id:
            # A failover follows only if this node has restarted.
            return False if self._failover.boot_of(lost.node_id) == self._boot and lost.node_id in committed.live else None
        if self._last_move <= lost.version or lost.node_id in self._failover.pending:
            return None
        failed = self._agreed_failover(lost)
        if failed is None:
            return False
        tables = (failed.begun, *(each.begun for each in failed.responses))
        if any(may_have_begun(table, sender, lost.number) for table in tables):
            return False
        self.running_again(lost.node_id)
        return True

    def replies_to(self, lost: LostRequest, store: str, replicas: int, slots: Collection[int]) -> bytes:
        """Return the replies to a lost request, if this node has its writes to some slots of a store; otherwise empty."""
        failed = self._agreed_failover(lost)
        if failed is None:
            return b""
        own, view = failed.view.own_id, failed.view.of(store)
        for node_id, recent in failed.replies.items():
            # Each member gets all replies, but only the writes to the slots that it holds at that time.
            has_held = self._last_placement <= lost.version and all(node_id in view.holders(slot, replicas) for slot in slots)
            if (node_id == own or has_held) and (replies := recent.find(lost.link_id, lost.number)):
                return replies
        return b""

    def _agreed_failover(self, lost: LostRequest) -> FailedNode | None:
        """Return the failover of a request's receiver, if the units in it decide whether this node has the request's writes."""
        failed = self._failover.failed.get(lost.node_id)
        if failed is None or failed.outcome is not Outcome.IN_SYNC or any(each.torn for each in failed.responses):
            return None
        # A second change of primaries or a merge could have brought the writes here, past the units of the failed primary.
        return failed if max(self._earlier_move, self._merged_version + 1) <= lost.version <= failed.view.version else None

    def merged(self) -> None:
        """Record that this node takes a version from a copy that is not in sync."""
        self._merged_version = self._ring.view.version

    def _changed_outside_unit(self, sender: int) -> None:
        # After a failover, a replica in sync may pass on what it has merged. The gate reports the merges from a failed node.
        if self._failover.failed and sender not in self._failover.failed:
            self.merged()

    def _ring_changed(self, old: View, new: View) -> None:
        before, after = self._committed, self._ring.view
        self._committed = after
        if after.version > before.version + 1 or after.tables != before.tables:
            self._last_placement = after.version
        if after.version > before.version + 1:
            self._earlier_move, self._last_move = after.version - 1, after.version
        elif not after.has_same_primaries(before):
            self._earlier_move, self._last_move = self._last_move, after.version

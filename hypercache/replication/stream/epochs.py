"""Decides from which members a replica takes units (docs/internals/replication.md, "Epochs").

A unit that builds on no other names an *epoch*: the oldest ring version in which the sender may have made its changes. A primary
that has left may go on sending in its old epoch, to commit its last writes. That ends when the replica *closes* the epoch.
"""

from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.changes.apply import RETRY_LATER
from hypercache.wire import ErrorCode, Status
from hypercache.wire.messages import ReplicateResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.cluster_state.state import ControlState
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.stream.inbound import InboundStreams, Tail
    from hypercache.replication.stream.replicator import Ring
    from hypercache.ring import View

CLOSED: Final = ReplicateResponse(Status.RETRY_LATER, ErrorCode.NOT_LEADER & 0xFF)
"""The refusal of a unit whose epoch is closed."""


class Departure(NamedTuple):
    """A member has ceased to be in sync while this node was."""

    view: View  # the last one that this node has applied before
    version: int  # the first ring version in which the member was not in sync


class Epochs:
    """Closes the epochs of members, and keeps their tails. ``is_current`` returns whether the ring has this boot of the node.

    Attributes:
        departures: by member, until it is in sync again or this node is not.
        tails: by member, for the departures whose epoch is closed.
    """

    def __init__(
        self, ring: Ring, inbound: InboundStreams, state: Callable[[], ControlState], is_current: Callable[[], bool]
    ) -> None:
        self.departures: dict[int, Departure] = {}
        self.tails: dict[int, Tail] = {}
        self._ring = ring
        self._inbound = inbound
        self._state = state
        self._is_current = is_current
        ring.changed.subscribe(self._ring_changed)

    def refusal(self, link: PeerLink, epoch: int) -> ReplicateResponse | None:
        """Return the refusal of a unit that builds on no other, or None after preparing the stream for it."""
        node_id, view = link.node_id, self._ring.view
        member, stream = self._state().members.get(node_id), self._inbound.of_member(node_id, link.boot)
        departure = self.departures.get(node_id) if node_id not in self.tails else None
        if not self._is_current() or epoch > view.version or (member is not None and member.boot != link.boot):
            return RETRY_LATER
        if departure is not None and (epoch >= departure.version or stream.boot != link.boot):
            self.close(node_id, departure.version)
        if epoch < stream.min_epoch:
            return CLOSED
        if stream.boot != link.boot:
            stream.close()
        stream.epoch = epoch
        return None

    def close(self, node_id: int, epoch: int) -> None:
        """Take no further unit from a member that is of an earlier epoch than one."""
        stream, departure = self._inbound.of_member(node_id), self.departures.get(node_id)
        stream.min_epoch = max(stream.min_epoch, epoch)
        if departure is not None and node_id not in self.tails:
            if epoch >= departure.version:
                self.tails[node_id] = stream.close()
        elif stream.epoch < epoch:
            stream.close()

    def closed(self) -> dict[int, int]:
        """Return the first open epoch of each member that is not in sync, if it has a closed one."""
        live, streams = self._ring.view.live, self._inbound.by_node.items()
        return {node_id: stream.min_epoch for node_id, stream in streams if stream.min_epoch and node_id not in live}

    def is_torn(self) -> bool:
        """Return whether this node has only a part of a unit, in an open or a closed epoch."""
        streams, tails = self._inbound.by_node.values(), self.tails.values()
        return any(each.is_torn for each in streams) or any(each.is_torn for each in tails)

    def has_restarted(self, node_id: int) -> bool:
        """Return True if the cluster has recorded a restart of a member since its last unit."""
        stream, member = self._inbound.by_node.get(node_id), self._state().members.get(node_id)
        return stream is not None and member is not None and stream.boot not in (0, member.boot)

    def _ring_changed(self, old: View, new: View) -> None:
        members = self._state().members
        if new.own_id not in new.live:
            # Its copies are compared, and a late unit of a former primary must not change them afterwards.
            self.departures, self.tails = {}, {}
            for node_id in (new.live | new.syncing | self._inbound.by_node.keys()) - {new.own_id} if self._is_current() else ():
                self.close(node_id, new.version)
                self._inbound.of_member(node_id).forget_received()
            return
        # A member gets in sync, and a plan ends, only after the takeovers that have needed a tail.
        is_steady = old.pending is None and new.pending is None
        ended = {node_id for node_id in self.departures if node_id in new.live or (is_steady and node_id not in members)}
        left = dict.fromkeys(old.live - new.live, new.version)
        left |= {node_id: each.synced_until for node_id, each in members.items() if each.synced_until > old.version}
        for node_id in ended | left.keys():
            self.departures.pop(node_id, None)
            self.tails.pop(node_id, None)
        self.departures |= {node_id: Departure(old, version) for node_id, version in left.items()}

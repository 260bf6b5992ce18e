"""The old primary's side of a handover: confirms to the new primary that it has been sent every change.

The response waits up to 0.25 s for the other replicas too. Three rules keep changes in flight from being missed:

- If the new primary fails before it has passed the changes on, the old one responds to a lagging replica in the failover only
  once that replica has acknowledged them.
- The old primary's last unit may have a key that the new one has written again. It then includes the other keys of the new
  primary's latest units.
- While the new primary waits, it refuses comparisons of the moving slots. A comparison made under one plan does not count for the
  next.
"""

import struct
from functools import partial
from typing import TYPE_CHECKING, Final

from twisted.internet.defer import Deferred

from hypercache.limits import STORES_MAX_COUNT
from hypercache.listeners import Listeners
from hypercache.replication._limits import HANDOVER_MAX_SECONDS
from hypercache.replication.stream.peer_feed import AckWatch
from hypercache.wire import ErrorCode
from hypercache.wire.messages import GenericError, HandoverLagResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.dispatcher import Changes
    from hypercache.replication.stream.replicator import Ring
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.ring import View
    from hypercache.wire import Message

_DRAIN_SECONDS: Final = 0.25
"""If the feed has not drained after this time, the member compares the slots instead."""

STILL_SENDING: Final = GenericError(ErrorCode.RATE_LIMITED, 0, "large changes are still in transit")
"""The new primary must ask again, and must not serve the slots meanwhile. A comparison would only send the changes twice."""

_LAGGING: Final = struct.Struct(">QQ")
_NODE: Final = struct.Struct(">Q")


def lagging_in(response: HandoverLagResponse) -> dict[int, int]:
    """Return the positions in `HandoverLagResponse.lagging` by node id."""
    data = response.lagging
    return dict(_LAGGING.iter_unpack(data[: len(data) - len(data) % _LAGGING.size]))


def unfinished_in(response: HandoverLagResponse) -> set[int]:
    """Return the node ids in `HandoverLagResponse.unfinished`."""
    data = response.unfinished
    return {node_id for (node_id,) in _NODE.iter_unpack(data[: len(data) - len(data) % _NODE.size])}


class HandoverSource:
    """Handles HandoverLagRequest. ``unfinished`` is `SyncGroups.unfinished`.

    Attributes:
        lagging: called with a new primary and each other replica that the response names as lagging.
    """

    def __init__(
        self,
        ring: Ring,
        changes: Changes,
        anti_entropy: AntiEntropy,
        *,
        clock: IReactorTime,
        unfinished: Callable[[int], set[int]] = lambda node_id: set(),
    ) -> None:
        self.lagging: Listeners[[int, int]] = Listeners()
        self._unfinished = unfinished
        self._ring = ring
        self._changes = changes
        self._anti_entropy = anti_entropy
        self._clock = clock
        # Responses that wait for a ring version, each with the member and that version. A member sends one per group of stores.
        self._early: dict[Deferred[Message], tuple[int, int]] = {}
        # By member, the position that covers the writes before the last ring change; None until a request needs it.
        self._positions: dict[int, int] | None = {}
        ring.changed.subscribe(self._ring_changed)

    def respond(self, node_id: int, version: int) -> Deferred[Message]:
        """Respond once the member has been sent all writes that this node accepted.

        Args:
            node_id: the member.
            version: the member's ring version. After applying it, this node accepts no more writes for the moved slots.
        """
        response: Deferred[Message] = Deferred()
        if version > self._ring.view.version:
            waiting = [each for each, (member, _) in self._early.items() if member == node_id]
            if len(waiting) > STORES_MAX_COUNT:
                self._time_out(waiting[0])
            self._early[response] = node_id, version
            self._clock.callLater(HANDOVER_MAX_SECONDS, self._time_out, response)
        else:
            self._begin(node_id, response)
        return response

    def _time_out(self, response: Deferred[Message]) -> None:
        """Fail a waiting request so that the member retries: the ring did not arrive in time, or too many requests wait."""
        if self._early.pop(response, None) is not None:
            response.callback(GenericError(ErrorCode.STALE_RING, 0, "this node has not applied that ring version yet"))

    def _ring_changed(self, old: View, new: View) -> None:
        self._positions = None
        for response, (node_id, version) in list(self._early.items()):
            if version <= new.version:
                del self._early[response]
                # Other components apply the new ring later in this iteration. Only after that are no more writes accepted.
                self._clock.callLater(0, self._begin, node_id, response)

    def _begin(self, node_id: int, response: Deferred[Message]) -> None:
        replicator = self._anti_entropy.replicator
        if self._changes.script_suspended():
            replicator.progress.wait(lambda: not self._changes.script_suspended(), partial(self._begin, node_id, response))
            return
        # Move the writes accepted so far into the feed.
        positions = replicator.queued_positions()
        if self._positions is None:
            self._positions = positions
        # The new primary would discard a change that it has refused. A replica that lacks one would have the new primary's changes
        # without those before them, so the replicas in sync are awaited too, for a short time. The response names the late ones.
        live = self._ring.view.live
        acks = {each: AckWatch(peer) for each, peer in replicator.peers.items() if each == node_id or each in live}
        awaited = [watch for each, watch in acks.items() if each == node_id or watch.peer.link]
        for watch in awaited:
            watch.peer.request_acks()
        outcome = partial(self._has_sent_all, node_id, acks.get(node_id))

        def is_decided() -> bool:
            has_sent_all = outcome()
            return has_sent_all is not None and (not has_sent_all or all(watch.is_in_sync() for watch in awaited))

        def respond() -> None:
            has_sent_all = outcome()
            if has_sent_all is None and self._is_sending_bulk(node_id):
                response.callback(STILL_SENDING)
                return
            unfinished = b"".join(map(_NODE.pack, sorted(self._unfinished(node_id))))
            lags = {each: lag for each in sorted(acks.keys() - {node_id}) if (lag := self._lag(each, acks[each]))}
            for each in lags:
                self.lagging(node_id, each)
            response.callback(HandoverLagResponse(bool(has_sent_all), unfinished, b"".join(lags.values())))

        replicator.progress.wait(is_decided, respond, _DRAIN_SECONDS)

    def _lag(self, node_id: int, acks: AckWatch) -> bytes:
        """Return a member's entry of `HandoverLagResponse.lagging`, which is empty if the member has all changes."""
        feed = acks.peer.feed
        if feed.overflowed or self._anti_entropy.lacks_changes(node_id):
            return _LAGGING.pack(node_id, 0)
        return b"" if acks.is_in_sync() else _LAGGING.pack(node_id, feed.window.last_confirmed)

    def _has_sent_all(self, node_id: int, acks: AckWatch | None) -> bool | None:
        """Return whether a member has been sent all changes, or None while the feed is still sending."""
        peer = self._anti_entropy.replicator.peers.get(node_id)
        if acks is None or peer is None or peer.link is None or peer.feed.overflowed or self._anti_entropy.has_missed(node_id):
            return False
        return True if acks.is_in_sync() else None

    def _is_sending_bulk(self, node_id: int) -> bool:
        replicator = self._anti_entropy.replicator
        return replicator.has_bulk() and (self._positions is None or node_id in replicator.delivering_to(self._positions))

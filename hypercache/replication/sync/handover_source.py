"""What a node owes to who follows it as the primary of slots: the word that it has been told every change (`handover`)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred

from hypercache.limits import HANDOVER_MAX_SECONDS
from hypercache.wire import ErrorCode
from hypercache.wire.messages import GenericError, HandoverResponse

if TYPE_CHECKING:
    from hypercache.changes.dispatcher import Changes
    from hypercache.replication.stream.replicator import Ring
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.ring import View
    from hypercache.wire import Message

_TELL_SECONDS: Final = 0.25
"""A member that takes no more after so long has the slots compared instead."""

_LOOK_SECONDS: Final = 0.001


class HandoverSource:
    """Answers HandoverRequest."""

    def __init__(self, ring: Ring, changes: Changes, anti_entropy: AntiEntropy, *, clock: Any) -> None:
        self._ring = ring
        self._changes = changes
        self._anti_entropy = anti_entropy
        self._clock = clock
        # Members that go by a ring of which this node has not heard yet: its version, and their answer.
        self._early: dict[int, tuple[int, Deferred[Message]]] = {}
        ring.changed.append(self._ring_changed)

    def answer(self, node_id: int, version: int) -> Deferred[Message]:
        """Tell a member when it has been sent all that this node took.

        Args:
            node_id: the member.
            version: that of the ring that it goes by: from when on this node hears of it, it takes nothing more.
        """
        answer: Deferred[Message] = Deferred()
        if version > self._ring.view.version:
            self._give_up(node_id)
            self._early[node_id] = version, answer
            self._clock.callLater(HANDOVER_MAX_SECONDS, self._give_up, node_id, answer)
        else:
            self._begin(node_id, answer)
        return answer

    def _give_up(self, node_id: int, only: Deferred[Message] | None = None) -> None:
        """Have a member ask again: this node hears of no new ring, or the member has asked again by now."""
        _, answer = self._early.get(node_id, (0, None))
        if answer is not None and only in (None, answer):
            del self._early[node_id]
            answer.callback(GenericError(ErrorCode.STALE_RING, 0, "this node has not heard of that ring yet"))

    def _ring_changed(self, old: View, new: View) -> None:
        for node_id, (version, answer) in list(self._early.items()):
            if version <= new.version:
                del self._early[node_id]
                # Others are yet to hear of the new ring in this turn: after that nothing more is taken.
                self._clock.callLater(0, self._begin, node_id, answer)

    def _begin(self, node_id: int, answer: Deferred[Message]) -> None:
        if self._changes.script_suspended():
            self._clock.callLater(_LOOK_SECONDS, self._begin, node_id, answer)
            return
        # What was taken until now is put into the feed.
        self._changes.drain()
        self._changes.poke()
        self._look(node_id, answer, self._clock.seconds() + _TELL_SECONDS)

    def _look(self, node_id: int, answer: Deferred[Message], until: float) -> None:
        """Answer once everything is sent."""
        peer = self._anti_entropy.replicator.peers.get(node_id)
        if peer is None or peer.link is None or peer.feed.overflowed or self._anti_entropy.has_missed(node_id):
            answer.callback(HandoverResponse(False))
        elif not peer.feed.has_unsent:
            answer.callback(HandoverResponse(True))
        elif self._clock.seconds() >= until:
            answer.callback(HandoverResponse(False))
        else:
            self._clock.callLater(_LOOK_SECONDS, self._look, node_id, answer, until)

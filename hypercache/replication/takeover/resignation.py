"""The old primary's side of a takeover: it commits its last writes, or gives them up.

A node that stays in sync always commits them. One that has ceased to be in sync tries to, until a replica is late or has closed its
epoch. Either way, it then sends no change of the slots that it has lost.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from hypercache.listeners import Listeners
from hypercache.replication._requests import NOT_YET
from hypercache.replication.stream.unit_feed import UnitFeed
from hypercache.slots import without
from hypercache.wire import ErrorCode
from hypercache.wire.messages import GenericError, HandoverLagResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.replication.commits import Committer
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.ring import View
    from hypercache.wire import Message

_log = Logger()

STILL_SENDING: Final = GenericError(ErrorCode.RATE_LIMITED, 0, "the last writes are not committed yet")
"""The successor must ask again."""

_RESPONSE_SECONDS: Final = 0.25
"""A request waits this long for the ring version and for the commit."""


class Resignation:
    """Keeps `RingReplicator.epoch` and `RingReplicator.is_resigning`, and answers the successors.

    ``is_current`` returns whether the ring has this boot of the node.

    Attributes:
        ended: called when this node is no longer resigning.
        gave_up: called when it gives up its last writes.
    """

    def __init__(
        self, replicator: RingReplicator, committer: Committer, clock: IReactorTime, is_current: Callable[[], bool]
    ) -> None:
        self.ended: Listeners[[]] = Listeners()
        self.gave_up: Listeners[[]] = Listeners()
        self._replicator = replicator
        self._committer = committer
        self._clock = clock
        self._is_current = is_current
        self._lost: dict[str, int] = {}  # by store, the slots from which this node is resigning
        self._attempt = object()  # replaced when a commit that is awaited no longer counts
        self.has_sent_all = False  # whether this boot has been in sync, and has given up no write since
        replicator.ring.changed.subscribe(self._ring_changed)
        replicator.refused_as_closed.subscribe(self._on_obstacle)
        committer.stuck.subscribe(self._on_obstacle)

    def respond(self, version: int) -> Deferred[Message]:
        """Respond to a successor in a ring version, once this node has resigned from the slots that it has lost until then."""
        replicator = self._replicator
        response: Deferred[Message] = Deferred()

        def has_ring() -> bool:
            return version <= replicator.ring.view.version and self._is_current()

        def respond() -> None:
            if not has_ring():
                response.callback(NOT_YET)
            else:
                response.callback(STILL_SENDING if replicator.is_resigning else HandoverLagResponse(self.has_sent_all, b"", b""))

        replicator.progress.wait(lambda: has_ring() and not replicator.is_resigning, respond, _RESPONSE_SECONDS)
        return response

    def _ring_changed(self, old: View, new: View) -> None:
        replicator, own = self._replicator, new.own_id
        self.has_sent_all |= own in new.live and self._is_current()
        led = replicator.led_slots(new)
        lost = {name: some for name, slots in replicator.led_slots(old).items() if (some := without(slots, led[name]))}
        has_lost = own in old.live - new.live or bool(lost)
        if not (has_lost or replicator.is_resigning):
            replicator.epoch = new.version
            return
        replicator.is_resigning = True
        self._lost |= {name: self._lost.get(name, 0) | slots for name, slots in lost.items()}
        awaited = old.live.intersection(old.other_nodes())
        if own not in new.live and (own not in new.syncing or new.version > old.version + 1 or not awaited <= new.live):
            # A successor may have discarded writes that the remaining replicas have acknowledged.
            self._give_up("it was marked down, or a replica has left")
            return
        if not awaited <= new.live and self._lacks_replicas(new):
            self._committer.discard()
        if has_lost:
            # Other components apply the ring later in this iteration. Only after that are no more writes accepted.
            self._attempt = attempt = object()
            self._clock.callLater(0, self._commit, attempt)

    def _lacks_replicas(self, ring: View) -> bool:
        """Return whether a lost slot has too few holders in sync for a commit."""
        for (view, count), names in self._replicator.placements(ring).items():
            safe = without(view.served_by(view.live, count), view.short_of_replicas(count))
            if any(without(self._lost.get(name, 0), safe) for name in names):
                return True
        return False

    def _commit(self, attempt: object) -> None:
        replicator = self._replicator
        if attempt is not self._attempt:
            return
        if replicator.changes.script_suspended():
            replicator.progress.wait(lambda: not replicator.changes.script_suspended(), partial(self._commit, attempt))
        else:
            self._committer.after_commit(partial(self._on_commit, attempt))

    def _on_commit(self, attempt: object, is_committed: bool) -> None:
        view = self._replicator.ring.view
        if attempt is not self._attempt:
            return
        if is_committed:
            self._end(self._replicator.peers.keys() - self._committer.awaited)
        elif view.own_id in view.live:
            self._commit(attempt)
        else:
            self._give_up("they were not committed in time")

    def _on_obstacle(self, node_id: int) -> None:
        view = self._replicator.ring.view
        if self._replicator.is_resigning and view.own_id not in view.live and node_id in self._committer.awaited:
            self._give_up(f"node {node_id} does not acknowledge them")

    def _give_up(self, reason: str) -> None:
        replicator = self._replicator
        if self._is_current() and not all(each.is_confirmed for each in self._awaited_feeds()):
            _log.warn("this node gives up its last writes, because {reason}", reason=reason)
        self._attempt = attempt = object()
        self.has_sent_all = False
        self._committer.discard()
        self.gave_up()

        def end() -> None:
            if attempt is self._attempt:
                # Output may have begun to wait since, and the commit would no longer mean that a replica has its writes.
                self._committer.discard()
                self._end(set(replicator.peers))

        self._clock.callLater(0, replicator.progress.wait, lambda: not replicator.changes.script_suspended(), end)

    def _awaited_feeds(self) -> list[UnitFeed]:
        feeds = self._replicator.feeds.items()
        return [feed for node_id, feed in feeds if node_id in self._committer.awaited and isinstance(feed, UnitFeed)]

    def _end(self, lacking: set[int]) -> None:
        """Begin a new epoch. The ``lacking`` members get none of the changes so far, and compare their copies."""
        replicator = self._replicator
        replicator.restart_feeds(lacking)
        self._lost = {}
        replicator.is_resigning, replicator.epoch = False, replicator.ring.view.version
        replicator.progress.check_soon()
        self.ended()

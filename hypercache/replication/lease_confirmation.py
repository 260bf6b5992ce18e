"""Keeps a primary's lease while its commits are stuck, so that it still serves reads (docs/internals/replication.md, "The lease").

A replica acknowledges units in order. So one that cannot sync its log, or keeps refusing a unit, acknowledges no renewal either.
If it cannot leave, the primary asks all replicas for its lease outside the units.

A replica confirms only in the primary's ring version, in which it has not closed that primary's epoch. A later takeover counts
the lease from the last traffic, which is the request at the earliest.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.replication._requests import NOT_YET, Requests
from hypercache.wire.messages import DONE, ConfirmLease

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hypercache.replication.commits import Committer
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.wire import Message

_ROUNDS_PER_LEASE: Final = 3


class LeaseConfirmation:
    """Both sides of ConfirmLease. ``lease`` is `replication.lease`."""

    def __init__(self, replicator: RingReplicator, committer: Committer, lease: float, clock: IReactorTime) -> None:
        self._replicator = replicator
        self._committer = committer
        self._lease = lease
        self._clock = clock
        self._requests: Requests | None = None  # those of the current rounds; None while the commits are not stuck
        replicator.ring.changed.subscribe(lambda old, new: self._stop())

    # The primary

    def maintain(self) -> None:
        """Repeat the rounds of requests for as long as the commits are stuck."""
        if not (self._committer.lessors and self._committer.is_stuck()):
            self._stop()
        elif self._requests is None:
            self._requests = Requests(self._replicator, self._clock)
            self._ask_all(self._requests)

    def _stop(self) -> None:
        if self._requests is not None:
            self._requests.cancel()
            self._requests = None

    def _ask_all(self, requests: Requests) -> None:
        if requests is not self._requests:
            return
        missing, extend = set(self._committer.lessors), self._committer.lease_extension()

        def on_response(node_id: int, response: object) -> bool:
            if response != DONE:
                return False
            missing.remove(node_id)
            if not missing:
                extend()
                self._clock.callLater(self._lease / _ROUNDS_PER_LEASE, self._ask_all, requests)
            return True

        for node_id in sorted(missing):
            requests.repeat(node_id, ConfirmLease(), partial(on_response, node_id))

    # The replica

    def respond(self, node_id: int, version: int | None) -> Message:
        """Confirm a member's lease. A node that is not in sync may have restarted, and have forgotten a later ring version."""
        view = self._replicator.ring.view
        return DONE if version == view.version and {node_id, view.own_id} <= view.live else NOT_YET

"""Keeps a primary's lease while its commits are stuck, so that it still serves reads (docs/internals/replication.md, "The lease").

A replica acknowledges units in order. So one that cannot sync its log, or keeps refusing a unit, acknowledges no renewal either.
If it cannot leave, the primary asks all replicas for its lease outside the units.

A replica confirms only in the primary's ring version, in which it has not closed that primary's epoch. A later takeover counts
the lease from the last traffic, which is the request at the earliest.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import HyperCacheError
from hypercache.replication._requests import NOT_YET, in_version
from hypercache.replication.stream.feed import is_success
from hypercache.wire.messages import DONE, ConfirmLease

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.errors import RequestError
    from hypercache.replication.commits import Committer
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.wire import Extension, Message

_ROUNDS_PER_LEASE: Final = 3


class LeaseConfirmation:
    """Both sides of ConfirmLease. ``lease`` is `replication.lease`."""

    def __init__(self, replicator: RingReplicator, committer: Committer, lease: float, clock: IReactorTime) -> None:
        self._replicator = replicator
        self._committer = committer
        self._lease = lease
        self._clock = clock
        self._is_running = False  # whether a round is under way or scheduled

    # The primary

    def maintain(self) -> None:
        """Begin the rounds of requests if the commits are stuck. They end with that, or at the first failure."""
        if not self._is_running:
            self._ask_all()

    def _ask_all(self) -> None:
        missing = set(self._committer.lessors)
        self._is_running = bool(missing) and self._committer.is_stuck()
        if not self._is_running:
            return
        extend = self._committer.lease_extension()
        extension = in_version(self._replicator.ring.view.version)
        for node_id in sorted(missing):
            if not self._ask(node_id, extension, partial(self._on_response, missing, extend, node_id)):
                self._fail(missing)
                return

    def _ask(self, node_id: int, extension: Extension, on_response: Callable[[int, Message | RequestError], None]) -> bool:
        link = self._replicator.link_to(node_id)
        if link is None:
            return False
        try:
            link.ask(ConfirmLease(), on_response, timeout=self._lease, extension=extension)
        except HyperCacheError:
            return False
        return True

    def _on_response(
        self, missing: set[int], extend: Callable[[], None], node_id: int, number: int, response: Message | RequestError
    ) -> None:
        if node_id not in missing:
            return
        if not is_success(response):
            self._fail(missing)
            return
        missing.remove(node_id)
        if not missing:
            extend()
            self._clock.callLater(self._lease / _ROUNDS_PER_LEASE, self._ask_all)

    def _fail(self, missing: set[int]) -> None:
        """End a round, and ignore its other responses."""
        missing.clear()
        self._is_running = False

    # The replica

    def respond(self, node_id: int, version: int | None) -> Message:
        """Confirm a member's lease. A node that is not in sync may have restarted, and have forgotten a later ring version."""
        view = self._replicator.ring.view
        return DONE if version == view.version and {node_id, view.own_id} <= view.live else NOT_YET

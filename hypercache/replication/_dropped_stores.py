"""Keeps the changes of a dropped store out of a later store with its name (consistency.md, rule 11).

Changes identify their store only by its name, and a member that is cut off keeps giving them new stamps. So after a drop, this node
takes a member's changes under that name only once the member has passed a barrier for the drop.
"""

from typing import TYPE_CHECKING, Final

from hypercache.cluster_state.state import ControlState, Level
from hypercache.errors import DeadlineError, HyperCacheError
from hypercache.wire.messages import Barrier

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.python.failure import Failure

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.commits import Committer
    from hypercache.replication.stream.inbound import InboundStreams
    from hypercache.replication.stream.replicator import RingReplicator

_BARRIER_SECONDS: Final = 2.5
"""A member also responds when its read of the log has timed out (`RAFT_PROPOSAL_SECONDS`), so the request must end before that."""


class DroppedStores:
    """Knows which members have applied the drops of ``quorum`` and ``async`` stores."""

    def __init__(
        self, replicator: RingReplicator, committer: Committer, inbound: InboundStreams, state: Callable[[], ControlState]
    ) -> None:
        self._committer = committer
        self._replicator = replicator
        self._inbound = inbound
        self._state = state
        self._dropped: dict[str, int] = {}  # by name, the version of the cluster state after its last drop
        self._latest = 0  # the highest of those versions
        self._passed: dict[int, tuple[int, int]] = {}  # by member, a boot and the version that the boot has applied
        self._pending: set[PeerLink] = set()  # the links with a barrier in flight
        replicator.linked.subscribe(self._check)

    def applied(self, before: ControlState, after: ControlState) -> None:
        """Follow a change of the cluster state."""
        if before.stores is after.stores:
            return
        for name, old in before.stores.items():
            new = after.stores.get(name)
            if old.level is not Level.RAFT and (new is None or new.created_index != old.created_index):
                self._dropped[name] = self._latest = after.version
        for peer in self._replicator.peers.values():
            if peer.link is not None:
                self._check(peer.link)

    def accepts(self, link: PeerLink, names: Iterable[str]) -> bool:
        """Return False if a member's changes to these stores may be meant for a dropped one."""
        if not self._latest:
            return True
        self._check(link)
        version = self._version_of(link)
        return version == self._latest or all(self._dropped.get(name, 0) <= version for name in names)

    def _version_of(self, link: PeerLink) -> int:
        if not link.extended:
            # A base peer has no cluster state.
            return self._latest
        boot, version = self._passed.get(link.node_id, (0, 0))
        return version if boot == link.boot else 0

    def _check(self, link: PeerLink) -> None:
        """Send a barrier to a member that has not confirmed the latest drop."""
        lags = self._version_of(link) < self._latest
        if (stream := self._inbound.by_node.get(link.node_id)) is not None:
            stream.may_miss_drop = lags
        if lags and link not in self._pending:
            self._pending.add(link)
            response = link.request(Barrier(0, self._latest, False), timeout=_BARRIER_SECONDS)
            response.addCallbacks(self._on_passed, self._on_failed, (link, self._latest), errbackArgs=(link,))

    def _on_passed(self, _: object, link: PeerLink, version: int) -> None:
        self._pending.discard(link)
        before = self._version_of(link)
        self._passed[link.node_id] = link.boot, version
        view = self._replicator.ring.view
        recreated = [name for name in self._state().stores if self._dropped.get(name, 0) > before]
        if link.node_id in view.live and any(self._replicator.has_written(name) for name in recreated):
            self._committer.drop(link.node_id, "may have dropped the records of a new store together with the old one")
        self._check(link)

    def _on_failed(self, failure: Failure, link: PeerLink) -> None:
        failure.trap(HyperCacheError)
        self._pending.discard(link)
        if failure.check(DeadlineError):
            self._check(link)

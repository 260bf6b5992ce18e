"""Joining: a replica that has caught up makes the primaries wait for it, before it is marked as in sync.

Otherwise a primary that applies the mark late could commit writes that the replica lacks. The members wait until the ring changes,
and the mark is void after a ring change.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from twisted.internet.defer import Deferred, succeed

from hypercache.backoff import Backoff
from hypercache.errors import HyperCacheError
from hypercache.listeners import Listeners
from hypercache.replication.stream.feed import is_success
from hypercache.replication.stream.unit_feed import UnitFeed
from hypercache.replication.sync._limits import (
    JOIN_BACKLOG_MAX_COUNT,
    JOIN_DRAIN_SECONDS,
    JOIN_OUTBOX_FACTOR,
    JOIN_PAUSE_FIRST_SECONDS,
    JOIN_PAUSE_MAX_SECONDS,
)
from hypercache.wire import ErrorCode, Extension, More
from hypercache.wire.messages import DONE, AwaitReplica, GenericError

if TYPE_CHECKING:
    from hypercache.errors import RequestError
    from hypercache.replication.commits import Committer
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.wire import Message

_PAUSES: Final = Backoff(JOIN_PAUSE_FIRST_SECONDS, JOIN_PAUSE_MAX_SECONDS)
_NOT_YET: Final = GenericError(ErrorCode.STALE_RING, 0, "this node has another ring version, or still has changes for that node")


class Joining:
    """Both sides of AwaitReplica.

    Attributes:
        awaited: called when the last member has begun to wait for this node.
    """

    def __init__(self, anti_entropy: AntiEntropy, committer: Committer) -> None:
        self.awaited: Listeners[[]] = Listeners()
        self._anti_entropy = anti_entropy
        self._replicator = anti_entropy.replicator
        self._committer = committer
        # In the current ring: the members that this node has asked, and those of them that wait for it.
        self._asked: set[int] = set()
        self._waiting: set[int] = set()
        # By member that was late since it was last in sync: how often, and when it may join again.
        self._paused: dict[int, tuple[int, float]] = {}
        self._replicator.ring.changed.subscribe(lambda old, new: self._forget())
        committer.late_found.subscribe(self._pause_late)

    def _forget(self) -> None:
        self._asked, self._waiting = set(), set()
        self._paused = {node_id: pause for node_id, pause in self._paused.items() if node_id not in self._replicator.ring.view.live}
        for feed in self._replicator.feeds.values():
            feed.outbox.limit_factor = 1

    # The replica

    def join(self) -> bool:
        """Return whether the members wait for this node, and ask those that do not. Call it only once this node has caught up."""
        missing = self._neighbors() - self._waiting
        for node_id in sorted(missing - self._asked):
            self._ask(node_id)
        return not missing

    def _neighbors(self) -> set[int]:
        """Return the members in sync that share a slot with this node, now or under the pending plan."""
        ring = self._replicator.ring.view
        views = {ring, *ring.stores.values()}
        others = ring.live.intersection(ring.other_nodes())
        return {node_id for node_id in others if any(view.shared_with(node_id, view.table.length) for view in views)}

    def _ask(self, node_id: int) -> None:
        link = self._replicator.link_to(node_id)
        if link is None:
            return
        extension = Extension(more=More(view=self._replicator.ring.view.version))
        on_response = partial(self._on_response, node_id, self._asked)
        try:
            link.ask(AwaitReplica(), on_response, timeout=link.factory.settings.bulk_timeout, extension=extension)
        except HyperCacheError:
            return
        self._asked.add(node_id)

    def _on_response(self, node_id: int, asked: set[int], number: int, response: Message | RequestError) -> None:
        if asked is not self._asked:
            return
        if not is_success(response):
            # The next `join` asks again.
            asked.discard(node_id)
            return
        self._waiting.add(node_id)
        if self._neighbors() <= self._waiting:
            self.awaited()

    # The primary

    def _pause_late(self) -> None:
        """Keep a slow or full replica from delaying the clients with one attempt after another."""
        for node_id in self._committer.late - self._replicator.ring.view.live:
            count, _ = self._paused.get(node_id, (0, 0.0))
            self._paused[node_id] = count + 1, self._anti_entropy.clock.seconds() + _PAUSES.delay(count)

    def respond(self, node_id: int, version: int) -> Deferred[Message]:
        """Begin to wait for a member in its ring version, and respond once it has all changes so far."""
        self._anti_entropy.repair_stream(node_id)
        _, paused_until = self._paused.get(node_id, (0, 0.0))
        if self._anti_entropy.clock.seconds() < paused_until and not self._committer.needs_replicas():
            return succeed(_NOT_YET)
        response: Deferred[Message] = Deferred()
        if (feed := self._replicator.feeds.get(node_id)) is not None:
            # Under sustained writes, each sync would otherwise end with another overflow.
            feed.outbox.limit_factor = JOIN_OUTBOX_FACTOR

        def has_drained() -> bool:
            peer = self._replicator.peers.get(node_id)
            is_short = peer is not None and peer.feed.waiting <= JOIN_BACKLOG_MAX_COUNT
            return is_short and version <= self._replicator.ring.view.version and not self._anti_entropy.has_overflowed(node_id)

        def begin() -> None:
            view = self._replicator.ring.view
            # If this node is not in sync, it has restarted, and its former boot may have committed writes that the member lacks.
            if version != view.version or view.own_id not in view.live or self._anti_entropy.has_overflowed(node_id):
                response.callback(_NOT_YET)
            else:
                self._committer.await_member(node_id, lambda has_all: response.callback(DONE if has_all else _NOT_YET))
                if isinstance(feed, UnitFeed):
                    # Single changes may be slower than the clients.
                    feed.resume_units(with_backlog=True)

        # Clients wait while an awaited member gets its backlog. If it never gets short, they must, or the member would never join.
        self._replicator.progress.wait(has_drained, begin, JOIN_DRAIN_SECONDS)
        return response

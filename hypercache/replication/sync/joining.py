"""The source's side of joining: it opens a member's comparison, and waits for the member once that has ended.

A primary that applies the member's mark late could commit writes that the member lacks. So it begins to wait before the mark is
proposed, and waits until the ring changes. Any ring change voids the mark.

A *token* names a stretch of a feed in which no change was dropped. The member must compare again if it gets another one.
"""

from typing import TYPE_CHECKING, Final

import msgspec
from twisted.internet.defer import Deferred, succeed

from hypercache.backoff import Backoff
from hypercache.replication._requests import NOT_YET
from hypercache.replication.stream.unit_feed import UnitFeed
from hypercache.replication.sync._limits import (
    JOIN_BACKLOG_MAX_COUNT,
    JOIN_DRAIN_SECONDS,
    JOIN_OUTBOX_FACTOR,
    JOIN_PAUSE_FIRST_SECONDS,
    JOIN_PAUSE_MAX_SECONDS,
)
from hypercache.wire.messages import AwaitResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.replication.commits import Committer
    from hypercache.replication.stream.epochs import Epochs
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.store import Keyspace
    from hypercache.wire import Message
    from hypercache.wire.messages import AwaitReplica

_PAUSES: Final = Backoff(JOIN_PAUSE_FIRST_SECONDS, JOIN_PAUSE_MAX_SECONDS)


class Opening(msgspec.Struct, array_like=True):
    """What a member needs before it compares (`AwaitResponse.opening`)."""

    floors: dict[str, bytes]  # by store, if it has one; 16 bytes
    closed: dict[int, int]  # `Epochs.closed`
    last_deletions: dict[str, bytes] = {}  # `Store.last_deletion`, for the stores that do not need their tombstones; 16 bytes
    stamps: dict[str, bytes] = {}  # by store, a stamp that precedes those of the source's later writes; 16 bytes


class Joining:
    """Answers AwaitReplica. ``is_source`` returns whether this node's copies are complete, so that members may take them."""

    def __init__(
        self,
        keyspace: Keyspace,
        replicator: RingReplicator,
        committer: Committer,
        epochs: Epochs,
        *,
        clock: IReactorTime,
        is_source: Callable[[], bool],
    ) -> None:
        self._keyspace = keyspace
        self._replicator = replicator
        self._committer = committer
        self._epochs = epochs
        self._clock = clock
        self._is_source = is_source
        # By member that was late since it was last in sync: how often, and when it may join again.
        self._paused: dict[int, tuple[int, float]] = {}
        replicator.ring.changed.subscribe(lambda old, new: self._forget())
        committer.late_found.subscribe(self._pause_late)

    def _forget(self) -> None:
        self._paused = {node_id: pause for node_id, pause in self._paused.items() if node_id not in self._replicator.ring.view.live}
        for feed in self._replicator.feeds.values():
            feed.outbox.limit_factor = 1

    def _pause_late(self) -> None:
        """Keep a slow or full replica from delaying the clients with one attempt after another."""
        for node_id in self._committer.late - self._replicator.ring.view.live:
            count, _ = self._paused.get(node_id, (0, 0.0))
            self._paused[node_id] = count + 1, self._clock.seconds() + _PAUSES.delay(count)

    def respond(self, node_id: int, request: AwaitReplica, version: int | None) -> Deferred[Message]:
        """Give a member the current token. If it has that already, wait for it, and respond once it has all changes so far."""
        replicator = self._replicator
        feed = replicator.feeds.get(node_id)
        if not isinstance(feed, UnitFeed) or version != replicator.ring.view.version or not (request.merges or self._is_source()):
            return succeed(NOT_YET)
        if request.token:
            # Under sustained writes, each comparison would otherwise end with another overflow.
            feed.outbox.limit_factor = JOIN_OUTBOX_FACTOR
        if request.token != feed.token:
            stores = self._keyspace.stores.items()
            floors = {name: store.floor.to_bytes(16) for name, store in stores if store.floor}
            deletions = {name: store.last_deletion.to_bytes(16) for name, store in stores if not store.needs_tombstones}
            stamps = {name: store.next_stamp().to_bytes(16) for name, store in stores if store.log is None}
            opening = Opening(floors, self._epochs.closed(), deletions, stamps)
            return succeed(AwaitResponse(feed.token, 0, msgspec.msgpack.encode(opening)))
        _, paused_until = self._paused.get(node_id, (0, 0.0))
        if self._clock.seconds() < paused_until and not self._committer.needs_replicas():
            return succeed(NOT_YET)
        response: Deferred[Message] = Deferred()

        def on_commit(has_all: bool) -> None:
            response.callback(AwaitResponse(request.token, self._committer.commits.committed, b"") if has_all else NOT_YET)

        def begin() -> None:
            if version != replicator.ring.view.version or request.token != feed.token:
                response.callback(NOT_YET)
            else:
                feed.overflowed = False
                self._committer.await_member(node_id, on_commit)

        # Clients wait while an awaited member gets its backlog. If it never gets short, they must, or the member would never join.
        replicator.progress.wait(lambda: feed.waiting <= JOIN_BACKLOG_MAX_COUNT, begin, JOIN_DRAIN_SECONDS)
        return response

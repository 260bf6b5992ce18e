"""Answers the queries of WAIT for this node's writes.

Any replica in sync may take over with its own copy, so no replica counts until the writes are committed. Then all of them do.
"""

from typing import TYPE_CHECKING, Any

from hypercache.replication.write_history import WriteHistory

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.replication.service import Replication


class ReplicaAcks(WriteHistory):
    """Implements `hypercache.resp.wait.progress.ReplicationProgress` for a node.

    Args:
        voters: returns the voting members of the Raft group.
        holds_confirmations: returns the result of the method of that name.
    """

    def __init__(
        self, replication: Replication, *, voters: Callable[[], Sequence[int]], holds_confirmations: Callable[[], bool]
    ) -> None:
        self._replicator = replicator = replication.replicator
        super().__init__(replicator.ring, replicator.replicas_of, voters)
        self._committer = replication.committer
        self._inbound = replication.inbound
        self._holds_confirmations = holds_confirmations
        replicator.lost.subscribe(self.member_lost)

    def position(self) -> int:
        """Return the position in this node's stream that covers all its changes so far."""
        position = self._replicator.position
        if self._replicator.changes.has_changed():
            # Keep it for the compiled core, which checks only the selected store for changes.
            position.covering = position.last + 1
        return position.covering

    def has_received(self, node_id: int, position: int) -> bool | None:
        """Return whether this node has got a member's changes up to a position, and has been in sync since; None if unsure."""
        if self._holds_confirmations():
            return None
        stream = self._inbound.by_node.get(node_id)
        return self.is_live(self.own_id) and stream is not None and stream.has_received(position)

    def holds_confirmations(self) -> bool:
        """Return whether this node must confirm that its ring is current. Replicas discard the writes of a replaced primary."""
        return self._holds_confirmations()

    def count(self, store: Any, wanted: int, seconds: float, done: Callable[[int], None]) -> None:
        """Call ``done`` with the number of replicas in sync once all local writes so far are committed, or with 0.

        It waits for some ``seconds`` at most, and not at all if no replica is ``wanted``.
        """
        if not wanted:
            is_committed = self.position() <= self._replicator.commit_position()
            done(self._committed_replicas(store) if is_committed else 0)
            return
        outcomes: list[bool] = []
        progress = self._replicator.progress

        def on_commit(is_committed: bool) -> None:
            outcomes.append(is_committed)
            progress.check_soon()

        self._committer.after_commit(on_commit)
        progress.wait(lambda: outcomes, lambda: done(self._committed_replicas(store) if any(outcomes) else 0), seconds)

    def _committed_replicas(self, store: Any) -> int:
        """Return the result of `count` for committed writes."""
        return 0 if self._holds_confirmations() else self.replicas_in_sync(store)

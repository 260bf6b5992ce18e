"""What WAIT needs to know about replication, and its result."""

from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from hypercache.resp.client_writes import FailureHistory
from hypercache.resp.replies import array, integer

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence


class ReplicationProgress(FailureHistory, Protocol):
    """The replication of a node's own writes (`hypercache.replication.wait`). Times are those of `FailureHistory.now_ms`."""

    @property
    def lost_ms(self) -> int:
        """When a member last failed or restarted; 0 for never."""

    def has_changed(self, since_ms: int) -> bool:
        """Return whether the ring has changed or a member has restarted since a time."""

    def holds_confirmations(self) -> bool:
        """Return whether this node must confirm nothing, because it may have missed a failover."""

    def ring_version(self) -> int:
        """Return the version of this member's ring."""

    def was_replaced_after(self, version: int) -> bool:
        """Return whether this node has ceased to be in sync after a ring version."""

    def is_live(self, node_id: int) -> bool:
        """Return whether a node is up and in sync."""

    def may_have_lost(self, store: Any, since_ms: int) -> bool:
        """Return whether a node and its unreplicated writes to a store were lost after a time."""

    def sole_writer(self, store: Any, since_ms: int) -> int:
        """Return the node that has run all writes to a store since a time, or 0 if several may have."""

    def holders_of(self, store: Any) -> Sequence[int]:
        """Return the nodes that hold keys of a store."""

    def max_replicas(self, store: Any) -> int:
        """Return the number of other nodes that replicate each key of a store."""

    def replicas_in_sync(self, store: Any) -> int:
        """Return how many of those are in sync, at least."""

    def guaranteed_replicas(self, store: Any) -> int | None:
        """Return the number of other nodes that have every acknowledged write, or None if they must be queried."""

    def has_received(self, node_id: int, position: int) -> bool | None:
        """Return whether this node has got a member's changes up to a position, and has been in sync since; None if unsure."""

    def count(self, store: Any, wanted: int, seconds: float, done: Callable[[int], None]) -> None:
        """Call ``done`` with the number of replicas in sync once all local writes so far are committed, or with 0.

        It waits for some ``seconds`` at most, and not at all if no replica is ``wanted``.
        """


class Copies(NamedTuple):
    """Where writes are known to be."""

    local: int  # 1 if they are on the disks of the nodes that ran them; always 0 for WAIT
    replicas: int

    def encode(self) -> bytes:
        """Return the reply of WAITAOF."""
        return array([integer(self.local), integer(self.replicas)])


NOWHERE: Final = Copies(0, 0)
NO_LOG: Final = Copies(-1, 0)
"""A node's response if it has no log, and the query requires one. It is less than any other response."""
MAY_BE_LOST: Final = Copies(-2, 0)
"""The result if a node has failed with writes of the client that no other node is known to have."""

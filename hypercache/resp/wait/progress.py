"""What WAIT needs to know about replication, and its result."""

from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from hypercache.resp.client_writes import FailureHistory
from hypercache.resp.replies import array, integer

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable

    Confirm = Callable[[set[int], Callable[[set[int]], None]], None]


class ReplicationProgress(FailureHistory, Protocol):
    """The replication of a node's own writes (`hypercache.replication.wait`). Times are those of `FailureHistory.now_ms`."""

    @property
    def lost_ms(self) -> int:
        """When a member last failed or restarted; 0 for never."""

    def has_changed(self, since_ms: int) -> bool:
        """Return whether the ring has changed or a member has restarted since a time."""

    def holds_confirmations(self) -> bool:
        """Return whether this node must confirm nothing, because it may have missed a failover."""

    def is_live(self, node_id: int) -> bool:
        """Return whether a node is up and in sync."""

    def may_have_lost(self, store: Any, since_ms: int) -> bool:
        """Return whether a node and its unreplicated writes to a store were lost after a time."""

    def sole_writer(self, store: Any, since_ms: int) -> int:
        """Return the node that has run all writes to a store since a time, or 0 if several may have."""

    def copies_of(self, store: Any) -> int:
        """Return a store's replication factor."""

    def max_replicas(self, store: Any) -> int:
        """Return the number of other nodes that replicate each key of a store."""

    def replicas_in_sync(self, store: Any) -> int:
        """Return how many of those are in sync, at least."""

    def guaranteed_replicas(self, store: Any) -> int | None:
        """Return the number of other nodes that have every acknowledged write, or None if they must be queried."""

    def has_received(self, store: Any, node_id: int, position: int) -> bool | None:
        """Return whether this node has kept another's changes up to a position; None while a failover has yet to decide that."""

    def count(
        self,
        store: Any,
        wanted: int,
        seconds: float,
        done: Callable[[int], None],
        confirm: Confirm | None = None,
        token: Hashable = None,
    ) -> None:
        """Count the other nodes that have all local writes so far, and that ``confirm`` accepts. May stop at ``wanted``.

        All calls with one ``token`` count the writes before the first of them.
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

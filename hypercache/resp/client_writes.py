"""Remembers which nodes have run a connection's writes, so that WAIT queries only those."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

HERE: Final = -1
"""Stands for the node that the client is connected to."""

OTHERS: Final = 0
"""Stands for all other nodes."""


class ClientWrites:
    """The nodes that may have run a connection's writes, and how far they have replicated them.

    A node that is listed in vain only costs a query. A node that is missing would make WAIT confirm a write that it has not seen.
    Times are Unix milliseconds.

    Attributes:
        copies: by node id, `HERE` or `OTHERS`, the number of replicas that are known to have all writes that ran there.
        store: the name of the store of the last WAIT or WAITAOF; empty before the first.
        left: by the name of each earlier such store, its `Session.copied_ms` and `Session.synced_ms`.
        unconfirmed: by store name, the nodes with writes that no WAIT has confirmed, each with a time at or before the first.
        doubtful: the names of the stores in which a failure may have lost such writes, until the connection writes there again.
        has_new: whether the connection has written since its last WAIT.
        queried_ms: when its next WAIT began, if the compiled core has made a query for it; otherwise 0.
    """

    __slots__ = ("copies", "doubtful", "has_new", "left", "queried_ms", "store", "unconfirmed")

    def __init__(self) -> None:
        self.copies: dict[int, int] = {}
        self.store = ""
        self.left: dict[str, tuple[int, int]] = {}
        self.unconfirmed: dict[str, dict[int, int]] = {}
        self.doubtful: tuple[str, ...] = ()
        self.has_new = False
        self.queried_ms = 0

    def wrote(self, store: str, node: int = HERE, now_ms: int = 0) -> None:
        """Record a write to a store on a node."""
        self.copies[node] = 0
        self.has_new = True
        nodes = self.unconfirmed.get(store)
        if nodes is None:
            self.unconfirmed[store] = {node: now_ms}
            if store in self.doubtful:
                self.doubtful = tuple(each for each in self.doubtful if each != store)
        elif node not in nodes:
            nodes[node] = now_ms

    def may_have_written(self, node: int = HERE) -> None:
        """Record a command on a node that was not examined."""
        self.copies[node] = 0

    def counted(self, count: int, queried_ms: int, node: int = HERE) -> None:
        """Record a node's replica count, which the compiled core has queried for the next WAIT."""
        self.copies[node] = count
        self.queried_ms = queried_ms

    def note_failure(self, store: str, has_failed: Callable[[int, int], bool]) -> None:
        """Make a store doubtful if it has unconfirmed writes on a node that ``has_failed`` since their time."""
        if any(has_failed(node, first_ms) for node, first_ms in self.unconfirmed.get(store, {}).items()):
            del self.unconfirmed[store]
            self.doubtful += (store,)

    def cover(self, nodes: Iterable[int]) -> None:
        """Forget everything, and list the nodes that may have run the writes of any client."""
        self.copies = dict.fromkeys(nodes, 0)

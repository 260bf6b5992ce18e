"""Remembers which nodes have run a connection's writes, so that WAIT asks only those."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

HERE: Final = -1
"""Stands for the node that the client is connected to."""

OTHERS: Final = 0
"""Stands for all other nodes."""


class ClientWrites:
    """The nodes that may have run a connection's writes, and how far they have replicated them.

    A node that is listed in vain only costs a query. A node that is missing would make WAIT confirm a write that it has not seen.

    Attributes:
        copies: by node id, `HERE` or `OTHERS`, the number of replicas that are known to have all writes that ran there.
        store: the name of the store for which they were counted; empty before the first WAIT.
        has_new: whether the connection has written since its last WAIT.
        asked_ms: when its next WAIT began, if the compiled core has made a query for it; otherwise 0. Unix milliseconds.
    """

    __slots__ = ("asked_ms", "copies", "has_new", "store")

    def __init__(self) -> None:
        self.copies: dict[int, int] = {}
        self.store = ""
        self.has_new = False
        self.asked_ms = 0

    def wrote(self, node: int = HERE) -> None:
        """Record a write on a node."""
        self.copies[node] = 0
        self.has_new = True

    def may_have_written(self, node: int = HERE) -> None:
        """Record a command on a node that was not examined."""
        self.copies[node] = 0

    def counted(self, count: int, asked_ms: int, node: int = HERE) -> None:
        """Record a node's replica count, for which the compiled core has asked on behalf of the next WAIT."""
        self.copies[node] = count
        self.asked_ms = asked_ms

    def count_for(self, store: str) -> None:
        """Forget the counts if they are those of another store."""
        if self.store and store != self.store:
            self.copies = dict.fromkeys(self.copies, 0)
        self.store = store

    def cover(self, nodes: Iterable[int]) -> None:
        """Forget everything, and list the nodes that may have run the writes of any client."""
        self.copies = dict.fromkeys(nodes, 0)

"""Counts the primary's own copy of a write towards the majority, like any replica's, once the write is on its disk."""

from functools import partial
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterable

    from hypercache.replication.quorum.contracts import QuorumNode

    Call = Callable[[list[Any]], None]


class LocalAcks:
    """Callbacks that run once the local changes are durable, or immediately if the node does not wait for the disk.

    While the disk is full the wait is retried, so a node without disk space counts in no majority.
    """

    def __init__(self, node: QuorumNode) -> None:
        self._node = node
        # Keyed by subject, so that only the latest change of each key waits.
        self._calls: dict[Hashable, Call] = {}

    @property
    def waits(self) -> bool:
        """Whether this node waits for the disk."""
        return self._node.persistence.waits

    def then(self, about: Iterable[Hashable], call: Call) -> None:
        """Register a callback for the next `wait`, replacing earlier callbacks for the same subjects.

        Args:
            about: the subjects.
            call: called once, with those subjects for which it was not replaced.
        """
        self._calls.update(dict.fromkeys(about, call))

    def wait(self) -> None:
        """Run the registered callbacks once all changes so far are durable."""
        calls, self._calls = self._calls, {}
        if calls and not self._node.persistence.wait(partial(self._waited, calls)):
            self._waited(calls, True)

    def _waited(self, calls: dict[Hashable, Call], durable: bool) -> None:
        if not durable:
            # The next tick retries.
            self._calls = calls | self._calls
            return
        by_callback: dict[Call, list[Any]] = {}
        for about, call in calls.items():
            by_callback.setdefault(call, []).append(about)
        for call, subjects in by_callback.items():
            call(subjects)

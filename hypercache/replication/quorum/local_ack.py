"""What a primary's own node holds for good: in a majority it counts like any other replica, once its disk has it."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterable

    from hypercache.replication.quorum.contracts import QuorumNode

    Call = Callable[[list[Any]], None]


class LocalAcks:
    """What is to follow once the disk has what is held here by then; at once, where nobody waits for the disk.

    While the disk is full it is tried again, so that a node without room counts in no majority.
    """

    def __init__(self, node: QuorumNode) -> None:
        self._node = node
        # By what it is about, so that of each key the last change alone waits.
        self._calls: dict[Hashable, Call] = {}

    @property
    def waits(self) -> bool:
        """Whether the disk is waited for at all."""
        return self._node.keeping.waits

    def then(self, about: Iterable[Hashable], call: Call) -> None:
        """Do something after the next `wait`; what was to follow about the same is not done any more.

        Args:
            about: what it is about.
            call: is given those of them about which nothing else is to follow by then, once for all of them.
        """
        self._calls.update(dict.fromkeys(about, call))

    def wait(self) -> None:
        """Do what is to follow when all that has changed by now is durable."""
        calls, self._calls = self._calls, {}
        if calls and not self._node.keeping.wait(partial(self._waited, calls)):
            self._waited(calls, True)

    def _waited(self, calls: dict[Hashable, Call], durable: bool) -> None:
        if not durable:
            # The next tick waits again.
            self._calls = calls | self._calls
            return
        once: dict[Call, list[Any]] = {}
        for about, call in calls.items():
            once.setdefault(call, []).append(about)
        for call, what in once.items():
            call(what)

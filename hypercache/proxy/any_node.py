"""Forwarding of commands that any cache node can run: those on Raft stores and on cluster metadata."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.limits import FORWARD_TIMEOUT_SECONDS
from hypercache.routing.forwarding import CommandTask, Forwarding, next_attempt, refuse
from hypercache.routing.pending_batch import collect_replies

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.tracing import Tracer
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

_NO_NODE: Final = "CLUSTERDOWN no cache node can be reached; try again"


class AnyNode:
    """Tries the cache nodes in turn until one accepts the commands.

    It prefers the node that responded last. A write that may have run is never sent to another node (consistency.md, rule 15).
    """

    def __init__(
        self,
        nodes: Callable[[], Sequence[int]],
        link_to: Callable[[int], PeerLink | None],
        *,
        clock: IReactorTime,
        timeout: float = FORWARD_TIMEOUT_SECONDS,
        tracer: Tracer | None = None,
    ) -> None:
        self._nodes = nodes  # returns the live cache nodes
        self._link_to = link_to  # returns the link to a node, or None if it is unreachable
        self._clock = clock
        self._timeout = timeout  # time limit for commands, in seconds
        self._node = 0
        self.forwarding = Forwarding(link_to, self._retry_later, timeout=timeout, tracer=tracer)

    def deadline(self) -> float:
        """Return the deadline, in reactor time, for commands that start now."""
        return float(self._clock.seconds()) + self._timeout

    def send(self, session: Any, tasks: Sequence[CommandTask]) -> None:
        """Forward commands in order. Each gets a reply, immediately or later."""
        node = self._chosen()
        if node:
            self.forwarding.send(node, session, tasks)
        else:
            self._retry_later(session, list(tasks))

    def request(self, session: Any, entry: Command, request: list[bytes], done: Callable[[bytes], None]) -> None:
        """Forward one command and call ``done`` with its reply."""
        sink = collect_replies(1, lambda replies: done(replies[0]), self.deadline())
        self.send(session, [CommandTask(entry, request, sink, 0)])

    def _chosen(self) -> int:
        if self._node and self._link_to(self._node) is not None:
            return self._node
        self._node = self._linked(self._nodes())
        return self._node

    def _linked(self, nodes: Iterable[int]) -> int:
        return next((node for node in nodes if self._link_to(node) is not None), 0)

    def _retry_later(self, session: Session, tasks: list[CommandTask]) -> None:
        wait = next_attempt(tasks, self._clock.seconds())
        if wait is None:
            refuse(tasks, _NO_NODE)
            return
        self._clock.callLater(wait, self._resend, session, tasks, self._node)

    def _resend(self, session: Session, tasks: list[CommandTask], failed: int) -> None:
        if self._node == failed:
            # Switch to the next node, if there is one.
            nodes = self._nodes()
            self._node = self._linked(node for node in nodes if node > failed) or self._linked(nodes)
        self.send(session, tasks)

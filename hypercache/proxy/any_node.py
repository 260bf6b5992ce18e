"""Forwarding of commands that any cache node can run: those on Raft stores and on cluster metadata."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.limits import FORWARD_TIMEOUT_SECONDS
from hypercache.routing.forwarding import CommandTask, Forwarding, next_attempt, refuse

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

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
        clock: Any,
        timeout: float = FORWARD_TIMEOUT_SECONDS,
        tracer: Tracer | None = None,
    ) -> None:
        self._nodes = nodes  # returns the live cache nodes
        self._link_to = link_to  # returns the link to a node, or None if it is unreachable
        self._clock = clock
        self._timeout = timeout  # time limit for commands, in seconds
        self._node = 0
        self.forwarding = Forwarding(link_to, self._again, timeout=timeout, tracer=tracer)

    def deadline(self) -> float:
        """Return the deadline, in reactor time, for commands that start now."""
        return float(self._clock.seconds()) + self._timeout

    def send(self, session: Any, pieces: Sequence[CommandTask]) -> None:
        """Forward commands in order. Each gets a reply, immediately or later."""
        node = self._chosen()
        if node:
            self.forwarding.send(node, session, pieces)
        else:
            self._again(session, list(pieces))

    def ask(self, session: Any, entry: Command, request: list[bytes], done: Callable[[bytes], None]) -> None:
        """Forward one command and call ``done`` with its reply."""
        self.send(session, [CommandTask(entry, request, _CallbackSink(done, self.deadline()), 0)])

    def _chosen(self) -> int:
        if self._node and self._link_to(self._node) is not None:
            return self._node
        self._node = self._linked(self._nodes())
        return self._node

    def _linked(self, nodes: Iterable[int]) -> int:
        return next((node for node in nodes if self._link_to(node) is not None), 0)

    def _again(self, session: Session, pieces: list[CommandTask]) -> None:
        wait = next_attempt(pieces, self._clock.seconds())
        if wait is None:
            refuse(pieces, _NO_NODE)
            return
        self._clock.callLater(wait, self._resend, session, pieces, self._node)

    def _resend(self, session: Session, pieces: list[CommandTask], failed: int) -> None:
        if self._node == failed:
            # Switch to the next node, if there is one.
            nodes = self._nodes()
            self._node = self._linked(node for node in nodes if node > failed) or self._linked(nodes)
        self.send(session, pieces)


class _CallbackSink:
    """Reply sink that passes one reply to a callback."""

    __slots__ = ("_done", "call", "deadline")

    def __init__(self, done: Callable[[bytes], None], deadline: float) -> None:
        self._done = done
        self.call: Callable[[Command, list[bytes]], bytes] = _not_here
        self.deadline = deadline

    def put(self, place: int, reply: bytes) -> None:
        self._done(reply)


def _not_here(entry: Command, request: list[bytes]) -> bytes:
    """Never called: a proxy does not run these commands locally."""
    raise AssertionError(f"{entry.name} is for another node")

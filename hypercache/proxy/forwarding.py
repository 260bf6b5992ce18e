"""Command forwarding for proxies, with a circuit breaker per node."""

from typing import TYPE_CHECKING, Any

from hypercache.errors import DeadlineError, LinkLostError, RequestError
from hypercache.limits import FORWARD_TIMEOUT_SECONDS
from hypercache.resp.execution.failover import NO_PRIMARY
from hypercache.resp.placement import key_positions
from hypercache.routing.forwarding import CommandTask, Forwarding, refuse

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.tracing import Tracer
    from hypercache.proxy.circuit_breaker import CircuitBreakers
    from hypercache.resp.session import Session
    from hypercache.routing._outcome_queries import OutcomeQueries
    from hypercache.wire import Message

_OPEN = "CLUSTERDOWN node {node}, which serves this key, does not answer; it is tried again shortly"


class ProxyForwarding(Forwarding):
    """Forwards commands to nodes, except to those whose breaker is open.

    ``link_to`` returns None for an unreachable member. ``retry`` receives the commands that may be retried. ``wrote`` is called
    with the session and the written keys before the client sees the reply. ``timeout`` limits each attempt, in seconds.
    """

    def __init__(
        self,
        link_to: Callable[[int], PeerLink | None],
        retry: Callable[[Session, list[CommandTask]], None],
        *,
        breakers: CircuitBreakers,
        clock: IReactorTime,
        wrote: Callable[[Session, Iterable[bytes]], None],
        timeout: float = FORWARD_TIMEOUT_SECONDS,
        tracer: Tracer | None = None,
        is_unsharded: Callable[[Any], bool] = lambda _: False,
        version_at: Callable[[float], int] | None = None,
        outcomes: OutcomeQueries | None = None,
    ) -> None:
        super().__init__(self._linked, retry, timeout=timeout, tracer=tracer, clock=clock, version_at=version_at, outcomes=outcomes)
        self._seconds: Callable[[], float] = clock.seconds
        self._find = link_to
        self._breakers = breakers
        self.failing_nodes = breakers.failing_nodes
        self._wrote = wrote
        self._is_unsharded = is_unsharded

    def send(self, node: int, session: Session, tasks: Sequence[CommandTask], flags: int = 0) -> None:
        """Forward commands in order, unless the node's breaker is open (`Forwarding.send`)."""
        if self._breakers.allows(node):
            super().send(node, session, tasks, flags)
        else:
            refuse(tasks, NO_PRIMARY if self._is_unsharded(session.store) else _OPEN.format(node=node))

    def usable_link(self, node: int) -> PeerLink | None:
        """Return the link to a node, unless its breaker is open (`Forwarding.usable_link`)."""
        return self._linked(node) if self._breakers.allows(node) else None

    def delivered(self, node: int, session: Session, written: Collection[bytes]) -> None:
        """Record a node's response, and report the keys that it wrote (`Forwarding.delivered`)."""
        self._breakers.succeeded(node)
        if written:
            self._wrote(session, written)

    def _linked(self, node: int) -> PeerLink | None:
        link = self._find(node)
        if link is None:
            self._breakers.failed(node, self._seconds())
        return link

    def handle_response(self, node: int, session: Session, tasks: list[CommandTask], response: Message | RequestError) -> None:
        """Handle a node's response or failure: update its breaker and report the written keys."""
        if isinstance(response, DeadlineError):
            self._breakers.failed(node, self._seconds() - self._timeout)
        elif isinstance(response, LinkLostError):
            self._breakers.failed(node, self._seconds())
        else:
            self._breakers.succeeded(node)
        written = written_keys(tasks)
        if written:
            self._wrote(session, written)
        super().handle_response(node, session, tasks, response)


def written_keys(tasks: Iterable[CommandTask]) -> set[bytes]:
    """Return the keys that commands write."""
    written: set[bytes] = set()
    for task in tasks:
        if "write" in task.entry.flags:
            request = task.request
            written.update([request[index] for index in key_positions(task.entry, request)])
    return written

"""Forwarding of commands that any cache node can run: those on Raft stores and on cluster metadata."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import MalformedMessageError, RefusedError
from hypercache.limits import FORWARD_TIMEOUT_SECONDS
from hypercache.raft_stores.gateway import NO_LEADER
from hypercache.resp.replies import error
from hypercache.resp.reply_scanner import split_all_replies
from hypercache.routing._outcome_queries import OutcomeQueries
from hypercache.routing.forwarding import CommandTask, Forwarding, next_attempt, refuse, without_given_up
from hypercache.routing.paused import extend_if_paused, hold_if_paused
from hypercache.routing.pending_batch import collect_replies
from hypercache.wire import ErrorCode
from hypercache.wire.messages import CommandReply, GenericError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.errors import RequestError
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.tracing import Tracer
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command
    from hypercache.wire import Message

_NO_NODE: Final = "CLUSTERDOWN no cache node can be reached; try again"
_NO_LEADER: Final = error(NO_LEADER)


class _AnyNodeForwarding(Forwarding):
    """Also retries the commands that did not run because their node knew no leader.

    Attributes:
        refusal: the error for commands that run out of time. It has the reason of the node that has last refused some.
    """

    refusal = _NO_NODE

    def handle_response(self, node: int, session: Session, tasks: list[CommandTask], response: Message | RequestError) -> None:
        """Handle a node's response (`Forwarding.handle_response`)."""
        self.refusal = _NO_NODE
        if isinstance(response, GenericError):
            response = RefusedError(response.error_code, response.message)
        if isinstance(response, RefusedError) and response.code == ErrorCode.NOT_LEADER:
            self.refusal = f"CLUSTERDOWN node {node} does not serve the store: {response.text}"
        elif isinstance(response, CommandReply) and (ran := _before_no_leader(response.replies, len(tasks))) is not None:
            self.refusal = NO_LEADER
            if ran:
                super().handle_response(node, session, tasks[: len(ran)], CommandReply(b"".join(ran)))
            self.schedule_retry(session, tasks[len(ran) :])
            return
        super().handle_response(node, session, tasks, response)


def _before_no_leader(data: bytes, count: int) -> list[bytes] | None:
    """If the last commands that ran found no leader, return the replies before them. Repeating others would reorder writes."""
    try:
        replies = split_all_replies(data) if data.endswith(_NO_LEADER) else []
    except MalformedMessageError:
        return None
    if not 0 < len(replies) <= count or replies[-1] != _NO_LEADER:
        return None
    while replies and replies[-1] == _NO_LEADER:
        replies.pop()
    return replies


class AnyNode:
    """Tries the cache nodes in turn until one accepts the commands.

    It stays with one node until that refuses, or is marked down. A write that may have run is never sent to another node
    (consistency.md, rule 15).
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
        outcomes = OutcomeQueries(link_to, lambda node: node not in nodes(), clock)
        self.forwarding = _AnyNodeForwarding(
            link_to, self._retry_later, timeout=timeout, tracer=tracer, clock=clock, outcomes=outcomes
        )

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

    def members_changed(self) -> None:
        """Leave a node that is no longer live. It may be cut off from the majority, and still be reachable from here."""
        if self._node not in self._nodes():
            self._node = 0

    def _chosen(self) -> int:
        if self._node and self._link_to(self._node) is not None:
            return self._node
        self._node = self._linked(self._nodes())
        return self._node

    def _linked(self, nodes: Iterable[int]) -> int:
        return next((node for node in nodes if self._link_to(node) is not None), 0)

    def _retry_later(self, session: Session, tasks: list[CommandTask]) -> None:
        extend_if_paused(session, tasks, self.deadline())
        wait = next_attempt(tasks, self._clock.seconds())
        if wait is None:
            session.note_delay()
            refuse(tasks, self.forwarding.refusal)
            return
        self._clock.callLater(wait, self._resend, session, tasks, self._node)

    def _resend(self, session: Session, tasks: list[CommandTask], failed: int) -> None:
        tasks = without_given_up(session, tasks, self.deadline())
        if not tasks or hold_if_paused(session, tasks, self._retry_later):
            return
        if self._node == failed:
            # Switch to the next node, if there is one.
            nodes = self._nodes()
            self._node = self._linked(node for node in nodes if node > failed) or self._linked(nodes)
        self.send(session, tasks)

"""Asks a node what has become of the forwarded writes whose link was lost (docs/internals/routing.md, "Lost links")."""

from collections import deque
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import DeadlineError, LinkLostError, RequestError
from hypercache.routing._limits import FORWARD_RETRY_FIRST_SECONDS
from hypercache.wire import ErrorCode
from hypercache.wire.messages import CommandReply, GenericError, OutcomeQuery

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.wire import Message

_DID_NOT_RUN: Final = GenericError(ErrorCode.STALE_RING, 0, "the request was lost with its link, and did not run")


@dataclass(slots=True)
class _Query:
    message: OutcomeQuery
    failure: LinkLostError
    timeout: float
    deadline: float  # the reactor time after which it is not sent any more
    done: Callable[[Message | RequestError], None]


class OutcomeQueries:
    """Sends each query once there is a new link to its node. The limits of `Forwarding.is_full` also limit the queries.

    Args:
        link_to: returns the link to a member; None if it is unreachable.
        is_down: returns whether a node is marked down, so that its replies no longer count.
    """

    def __init__(self, link_to: Callable[[int], PeerLink | None], is_down: Callable[[int], bool], clock: IReactorTime) -> None:
        self._link_to = link_to
        self._is_down = is_down
        self._clock = clock
        self._waiting: dict[int, deque[_Query]] = {}  # by node; each queue has a timer

    def ask(
        self, link: PeerLink, number: int, failure: LinkLostError, timeout: float, done: Callable[[Message | RequestError], None]
    ) -> None:
        """Find the response to a request with `CommandFlag.KEEP_REPLY`, which has failed on a link.

        ``done`` gets the replies, a refusal if the commands did not run, or ``failure`` if their outcome is still unknown.
        ``timeout`` limits the wait for a link, and that for the response, in seconds.
        """
        if link.connected_now or link.greeting is None or self._is_down(link.node_id):
            done(failure)
            return
        message = OutcomeQuery(link.node_id, link.boot, link.greeting.nonce, number)
        self._add(_Query(message, failure, timeout, self._clock.seconds() + timeout, done))

    def _add(self, query: _Query) -> None:
        self._queue_of(query.message.node_id).append(query)

    def _queue_of(self, node: int) -> deque[_Query]:
        if node not in self._waiting:
            self._waiting[node] = deque()
            self._clock.callLater(FORWARD_RETRY_FIRST_SECONDS, self._poll, node)
        return self._waiting[node]

    def _poll(self, node: int) -> None:
        queue, link, now = self._waiting.pop(node), self._link_to(node), self._clock.seconds()
        is_down = self._is_down(node)
        try:
            while queue:
                query = queue[0]
                if is_down or now >= query.deadline or (link is not None and link.boot != query.message.boot):
                    queue.popleft().done(query.failure)
                elif link is not None and self._send(link, query):
                    queue.popleft()
                else:
                    break
        finally:
            if queue:
                self._queue_of(node).extend(queue)

    def _send(self, link: PeerLink, query: _Query) -> bool:
        try:
            link.ask(query.message, partial(self._on_response, query), timeout=query.timeout)
        except RequestError:
            return False
        return True

    def _on_response(self, query: _Query, number: int, response: Any) -> None:
        if isinstance(response, CommandReply):
            query.done(response if response.replies else _DID_NOT_RUN)
        elif isinstance(response, DeadlineError) or (
            isinstance(response, GenericError) and response.error_code == ErrorCode.INTERNAL_ERROR
        ):
            query.done(query.failure)
        else:
            # A refusal of the query says nothing about the commands.
            self._add(query)

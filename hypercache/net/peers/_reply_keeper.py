"""Keeps the replies to a link's forwarded writes until the sender has them.

The sender acknowledges nothing by itself. This side asks it which requests it still awaits, once enough replies have accumulated.
"""

from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred

from hypercache.errors import RequestError
from hypercache.net.peers._kept_replies import DID_NOT_RUN, KeptReplies, Outcome
from hypercache.net.peers._limits import KEPT_REPLIES_RELEASE_BYTES, KEPT_REPLIES_RELEASE_SECONDS
from hypercache.net.peers.retry import RETRYABLE_CODES
from hypercache.wire.messages import AwaitedQuery, AwaitedRequests, CommandReply, GenericError

if TYPE_CHECKING:
    from hypercache.net.peers.sender import SendingLink
    from hypercache.wire import Message


class ReplyKeeper:
    """Fills and empties the table of one link.

    Attributes:
        table: the outcomes. It outlasts the link (`hypercache.routing._outcomes`).
    """

    __slots__ = ("_is_asking", "_link", "_release_at", "table")

    def __init__(self, link: SendingLink) -> None:
        self.table = KeptReplies()
        self._link = link
        self._is_asking = False
        self._release_at = inf  # the reactor time for asking about a small table

    def keep(self, number: int, outcome: Outcome) -> None:
        """Record the outcome of a request."""
        table = self.table
        table.keep(number, outcome)
        if table.size > KEPT_REPLIES_RELEASE_BYTES:
            self._ask()

    def keep_response(self, number: int, response: Message | Deferred[Any]) -> None:
        """Record the response to a request, when it is ready."""
        if isinstance(response, Deferred):
            self.table.begin(number)
            response.addBoth(self._keep_result, number)
        else:
            self._keep_result(response, number)

    def _keep_result[T](self, result: T, number: int) -> T:
        if isinstance(result, CommandReply):
            self.keep(number, result.replies)
        elif isinstance(result, GenericError) and result.error_code in RETRYABLE_CODES:
            self.keep(number, DID_NOT_RUN)
        else:
            self.keep(number, None)
        return result

    def check_time(self, now: float) -> None:
        """Release the replies on a link that has become idle. ``now`` is in reactor time."""
        if self.table.size > KEPT_REPLIES_RELEASE_BYTES or now >= self._release_at:
            self._release_at = inf
            self._ask()
        elif self.table.size:
            self._release_at = min(self._release_at, now + KEPT_REPLIES_RELEASE_SECONDS)

    def _ask(self) -> None:
        if not self._is_asking and self._link.usable:
            with suppress(RequestError):
                self._link.ask(AwaitedQuery(), self._on_response)
                self._is_asking = True

    def _on_response(self, number: int, response: Message | RequestError) -> None:
        self._is_asking = False
        if isinstance(response, AwaitedRequests):
            self.table.release(response.end, {each.number for each in response.requests})

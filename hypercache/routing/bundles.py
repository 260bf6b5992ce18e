"""Slow path for bundles: commands of many connections that are forwarded to one node in one message.

`hypercache/core/engine/forwarding.pxi` builds bundles. It also sends small ones over known links and delivers error-free replies.
This module handles the remaining cases per command, through `hypercache.routing.forwarding`.
"""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from twisted.logger import Logger

from hypercache.core._compiled import ForwardQueue
from hypercache.errors import BusyError, DeadlineError, LinkLostError, MessageTooLargeError
from hypercache.resp.execution.failover import DISCONNECTED
from hypercache.resp.execution.local_run import NOT_YET_REPLY
from hypercache.resp.parser import RequestParser
from hypercache.routing._origins import note_timeout
from hypercache.routing.forwarding import CommandTask, did_not_run, is_lost, positions_flag, refuse
from hypercache.routing.pending_batch import collect_replies
from hypercache.routing.retry_queue import RetryQueue
from hypercache.wire.codes import CommandFlag
from hypercache.wire.messages import Command, CommandReply

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.core._compiled import ForwardedBatch, NodeBatch, Sender
    from hypercache.errors import RequestError
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command as CommandEntry
    from hypercache.routing.forwarding import Forwarding
    from hypercache.wire import Message

_log = Logger()

_SPLIT_SLICE_COUNT: Final = 16
"""The batches of a bulk load that are split into tasks at a time. All at once would take seconds, and cause timeouts."""


class Bundles:
    """Sends bundles, and handles the replies that the compiled core cannot.

    Args:
        timeout: the timeout of a command, in seconds.
        relays_gets: on a proxy, whether GETs need nothing but forwarding.

    Attributes:
        queue: the compiled queue of commands to forward.
    """

    def __init__(self, forwarding: Forwarding, clock: IReactorTime, timeout: float, *, relays_gets: bool = False) -> None:
        self._forwarding = forwarding
        self._clock = clock
        self._timeout = timeout
        self._splits = RetryQueue(clock, _SPLIT_SLICE_COUNT)
        self._is_screening = False
        self.queue: Any = ForwardQueue(self, forwarding, timeout, relays_gets)

    def screen(self) -> None:
        """Forward the commands of this iteration separately, without those of the clients that have given up."""
        self._is_screening, self.queue.connections = True, {}
        self._clock.callLater(0, setattr, self, "_is_screening", False)

    def send(self, bundle: NodeBatch[Session, CommandEntry]) -> None:
        """Send a bundle. If that fails, forward its commands through the general path."""
        forwarding, count, size = self._forwarding, bundle.count, bundle.size
        bundle.deadline = self._clock.seconds() + self._timeout
        link = forwarding.usable_link(bundle.node)
        is_full = forwarding.is_full(count, size)
        if link is not None and not (is_full or self._is_screening):
            self._remember(bundle.node, link.conn)
            retain = bundle.writes and forwarding.retains_values(bundle.session, count, size)
            flags = positions_flag(link) | (CommandFlag.KEEP_REPLY if bundle.may_write and link.peer_keeps_replies else 0)
            message, bundle.link = Command(bundle.resp, flags, bundle.store, bundle.commands), link
            try:
                (link.kept if retain else link).ask(message, bundle, timeout=self._timeout)
            except MessageTooLargeError, BusyError, LinkLostError:
                pass
            else:
                link.asks_positions = True
                forwarding.count(count, size)
                forwarding.sent += count
                return
        for forwarded_batch in bundle.untaken():
            if is_full and bundle.writes:
                self._splits.add(0, partial(self._send_alone, bundle.node, forwarded_batch))
            else:
                self._send_alone(bundle.node, forwarded_batch)

    def _send_alone(self, node: int, forwarded_batch: ForwardedBatch[Session, CommandEntry]) -> None:
        tasks = _tasks(forwarded_batch, self._clock.seconds() + self._timeout)
        did_not_run(node, forwarded_batch.session, tasks)
        if forwarded_batch.session.has_given_up:
            refuse(tasks, DISCONNECTED)
        else:
            self._forwarding.send(node, forwarded_batch.session, tasks)

    def _remember(self, node: int, conn: Sender | None) -> None:
        """Cache the compiled connection for a node's next bundles, and drop those of closed links."""
        if self.queue.connections.get(node) is not conn:
            usable = {each: known for each, known in self.queue.connections.items() if known and known.is_usable}
            self.queue.connections = usable | {node: conn}

    def handle_failure(self, bundle: NodeBatch[Session, CommandEntry], response: Message | RequestError, number: int = 0) -> None:
        """Handle an error received instead of a bundle's replies. ``number`` is that of the request; 0 if it is unknown."""
        outcomes, link = self._forwarding.outcomes, bundle.link
        bundle.link = None
        if isinstance(response, LinkLostError) and bundle.may_write and link is not None and link.peer_keeps_replies and outcomes:
            # The commands stay in flight, until the bundle gets the result as its response.
            self._forwarding.count(bundle.count, bundle.size)
            outcomes.ask(link, number, response, self._timeout, partial(self._on_outcome, bundle, link, number))
        else:
            self._fail(bundle, link, number, response)

    def _on_outcome(
        self, bundle: NodeBatch[Session, CommandEntry], link: PeerLink, number: int, outcome: Message | RequestError
    ) -> None:
        if isinstance(outcome, LinkLostError):
            self._forwarding.count(-bundle.count, -bundle.size)
            self._fail(bundle, link, number, outcome)
        else:
            bundle(number, outcome)

    def _fail(
        self, bundle: NodeBatch[Session, CommandEntry], link: PeerLink | None, number: int, response: Message | RequestError
    ) -> None:
        if isinstance(response, DeadlineError):
            note_timeout(bundle.session, number, bundle)
        lost, first = self._forwarding.lost_request(bundle.node, link, number, bundle.deadline - self._timeout), 0
        for forwarded_batch in bundle.untaken():
            session, tasks = forwarded_batch.session, _tasks(forwarded_batch, bundle.deadline)
            if number and is_lost(response):
                self._forwarding.note_lost(lost, session, tasks, first)
            first += len(tasks)
            self._forwarding.handle_response(bundle.node, session, tasks, response)

    def handle_remaining(
        self,
        bundle: NodeBatch[Session, CommandEntry],
        remaining: list[tuple[ForwardedBatch[Session, CommandEntry], bytes | None]],
        *,
        valid: bool,
    ) -> None:
        """Handle the batches whose replies need inspection. ``valid`` is whether the response was well-formed."""
        if not valid:
            _log.error("node {node} sent invalid or too many replies to forwarded commands", node=bundle.node)
        is_returned = any(replies and replies.endswith(NOT_YET_REPLY) for _, replies in remaining)
        for forwarded_batch, replies in remaining:
            if is_returned:
                deadline = self._clock.seconds() + self._timeout
                self._splits.add(0, partial(self._handle_batch, bundle.node, forwarded_batch, replies, deadline))
            else:
                self._handle_batch(bundle.node, forwarded_batch, replies, bundle.deadline)

    def _handle_batch(
        self, node: int, forwarded_batch: ForwardedBatch[Session, CommandEntry], replies: bytes | None, deadline: float
    ) -> None:
        forwarding = self._forwarding
        forwarding.answered -= forwarded_batch.count
        tasks = _tasks(forwarded_batch, deadline)
        if replies is None:
            refuse(tasks, "ERR internal error, see the node's log")
        elif replies:
            forwarding.handle_response(node, forwarded_batch.session, tasks, CommandReply(replies))
        else:
            # The node did not run these, because the earlier replies filled its response, or an earlier write was throttled.
            forwarding.send(node, forwarded_batch.session, tasks)

    def retry_reads(
        self,
        session: Session,
        entries: list[CommandEntry],
        requests: list[list[bytes]],
        call: Callable[[CommandEntry, list[bytes]], bytes],
        done: Callable[[Sequence[bytes]], None],
    ) -> None:
        """Route reads again that ran here after this node had lost their slots. ``done`` gets one reply for each."""
        pending = collect_replies(len(entries), done, self._clock.seconds() + self._timeout, call)
        pairs = enumerate(zip(entries, requests, strict=True))
        self._forwarding.schedule_retry(session, [CommandTask(entry, request, pending, index) for index, (entry, request) in pairs])


class _Replies:
    """Collects one connection's replies individually (`hypercache.routing.forwarding.ReplySink`)."""

    def __init__(self, forwarded_batch: Any, deadline: float) -> None:
        self.call = forwarded_batch.call
        self.deadline = deadline
        self.entries: Sequence[Any] = ()
        self._forwarded_batch = forwarded_batch
        self._replies = [b""] * forwarded_batch.count
        self._missing = forwarded_batch.count

    def put(self, index: int, reply: Any) -> None:
        """Store one reply, and deliver them all when the last one arrives."""
        joined = reply if isinstance(reply, bytes) else b"".join(reply)
        if joined.startswith(b"-"):
            self._forwarded_batch.session.server.stats.count_error(self.entries[index], joined)
        self._replies[index] = joined
        self._missing -= 1
        if not self._missing:
            self._forwarded_batch.answer(b"".join(self._replies))


def _tasks(forwarded_batch: Any, deadline: float) -> list[CommandTask]:
    """Split a forwarded batch into single commands."""
    sink = _Replies(forwarded_batch, deadline)
    requests = RequestParser().take(forwarded_batch.commands)
    table = forwarded_batch.session.server.table
    sink.entries = [table.resolve(request) for request in requests]
    return [
        CommandTask(entry, request, sink, index) for index, (entry, request) in enumerate(zip(sink.entries, requests, strict=True))
    ]

"""Commands of many connections that one node is sent in one message (`hypercache/core/engine/forwarding.pxi` gathers them).

Short bundles over a link that is known, and replies without an error, never get here.
What is no plain reply is seen to one by one, as `hypercache.routing.forwarding` does it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.logger import Logger

from hypercache.core import COMPILED
from hypercache.errors import BusyError, LinkLostError, MessageTooLargeError
from hypercache.resp.parser import RequestParser
from hypercache.routing.forwarding import Piece, refuse
from hypercache.wire.messages import Command, CommandReply

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.errors import RequestError
    from hypercache.routing.forwarding import Forwarding
    from hypercache.wire import Message

_log = Logger()


class Bundles:
    """Sends bundles, and has those of their commands looked at that need it.

    Args:
        timeout: how long a command may take, in seconds.
        reads: what a proxy has under way (`hypercache.proxy.batches.Batches`); None at a node.

    Attributes:
        post: where compiled code puts what is to leave; None where there is no such code.
    """

    def __init__(self, forwarding: Forwarding, clock: Any, timeout: float, reads: Any = None) -> None:
        self._forwarding = forwarding
        self._clock = clock
        self._timeout = timeout
        self.post: Any = None
        if COMPILED:
            from hypercache.core._compiled import Post

            self.post = Post(self, forwarding, timeout, reads)

    def send(self, bundle: Any) -> None:
        """Send a bundle, or else its commands one by one."""
        forwarding, count, size = self._forwarding, bundle.count, bundle.size
        bundle.deadline = self._clock.seconds() + self._timeout
        link = forwarding.way_to(bundle.node)
        if link is not None and not forwarding.is_full(count, size):
            self._remember(bundle.node, link.line)
            is_kept = bundle.writes and forwarding.keeps(bundle.session, count, size)
            try:
                (link.kept if is_kept else link).ask(
                    Command(bundle.resp, 0, bundle.store, bundle.commands), bundle, timeout=self._timeout
                )
            except (MessageTooLargeError, BusyError, LinkLostError):
                pass
            else:
                forwarding.count(count, size)
                forwarding.sent += count
                return
        for forwarded_batch in bundle.untaken():
            forwarding.send(bundle.node, forwarded_batch.session, _pieces(forwarded_batch, bundle.deadline))

    def _remember(self, node: int, line: Any) -> None:
        """Have the next bundles for a node go over a line; those of links that have ended are let go."""
        if self.post.lines.get(node) is not line:
            self.post.lines = {each: known for each, known in self.post.lines.items() if known and known.is_usable} | {node: line}

    def take_failure(self, bundle: Any, answer: Message | RequestError) -> None:
        """Take what came in the place of a bundle's replies."""
        for forwarded_batch in bundle.untaken():
            self._forwarding.take(bundle.node, forwarded_batch.session, _pieces(forwarded_batch, bundle.deadline), answer)

    def take_left(self, bundle: Any, left: list[tuple[Any, bytes | None]], *, sound: bool) -> None:
        """Look at the forwarded batches whose replies are not plain. ``sound`` says whether the answer had replies, and no more."""
        forwarding, node = self._forwarding, bundle.node
        if not sound:
            _log.error("node {node} answered commands with what are no replies, or too many", node=node)
        for forwarded_batch, replies in left:
            if not forwarded_batch.joins:
                forwarding.answered -= forwarded_batch.count
            pieces = _pieces(forwarded_batch, bundle.deadline)
            if replies is None:
                refuse(pieces, "ERR internal error, see the node's log")
            elif replies:
                forwarding.take(node, forwarded_batch.session, pieces, CommandReply(replies))
            else:
                # The replies before were so long that the node ran none of these.
                forwarding.send(node, forwarded_batch.session, pieces)


class _Replies:
    """The replies to one connection's commands, looked at one by one (`hypercache.routing.forwarding.ReplySink`)."""

    def __init__(self, forwarded_batch: Any, deadline: float) -> None:
        self.call = forwarded_batch.call
        self.deadline = deadline
        self.entries: Sequence[Any] = ()
        self._forwarded_batch = forwarded_batch
        self._replies = [b""] * forwarded_batch.count
        self._missing = forwarded_batch.count

    def put(self, place: int, reply: Any) -> None:
        """Take one."""
        joined = reply if isinstance(reply, bytes) else b"".join(reply)
        if joined.startswith(b"-"):
            self._forwarded_batch.session.server.count_error(self.entries[place], joined)
        self._replies[place] = joined
        self._missing -= 1
        if not self._missing:
            self._forwarded_batch.answer(b"".join(self._replies))


def _pieces(forwarded_batch: Any, deadline: float) -> list[Piece]:
    """Return the commands of a forwarded batch one by one."""
    sink = _Replies(forwarded_batch, deadline)
    requests = RequestParser().take(forwarded_batch.commands)
    table = forwarded_batch.session.server.table
    sink.entries = [table.resolve(request) for request in requests]
    return [Piece(entry, request, sink, place) for place, (entry, request) in enumerate(zip(sink.entries, requests, strict=True))]

"""Commands for other nodes: one frame for all of a read that go to the same one, and what becomes of each."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Protocol

import msgspec
from twisted.logger import Logger

from hypercache.backoff import Backoff
from hypercache.errors import (
    BusyError,
    LinkLostError,
    MalformedMessageError,
    MessageTooLargeError,
    RefusedError,
    RequestError,
)
from hypercache.levels import ASYNC
from hypercache.limits import (
    FORWARD_BATCH_BYTES,
    FORWARD_LONG_MAX_BYTES,
    FORWARD_MAX_BYTES,
    FORWARD_RETRY_FIRST_SECONDS,
    FORWARD_RETRY_MAX_SECONDS,
    FORWARD_TIMEOUT_SECONDS,
    FORWARD_WAITS_MAX_COUNT,
    FORWARDS_MAX_COUNT,
    KEPT_VALUE_MIN_BYTES,
)
from hypercache.net.peers.retry import RETRYABLE_CODES
from hypercache.resp.execution.call import INTERNAL_ERROR
from hypercache.resp.execution.local_run import NOT_YET
from hypercache.resp.execution.run_as import as_user
from hypercache.resp.replies import Pieces, error, request_parts
from hypercache.resp.reply_scanner import NO_ROOM, split_all_replies, split_replies
from hypercache.resp.table import Command
from hypercache.wire import ErrorCode, Extension
from hypercache.wire import messages as wire
from hypercache.wire.codes import CommandFlag
from hypercache.wire.extension import TraceLoopError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.tracing import Tracer
    from hypercache.resp import ServerContext
    from hypercache.resp.session import Session
    from hypercache.routing.forwarded_batches import ForwardedBatch
    from hypercache.wire import Message

_log = Logger()

MOVED: Final = b"-MOVED "
_NOT_YET: Final = error(NOT_YET)
_BACKOFF: Final = Backoff(FORWARD_RETRY_FIRST_SECONDS, FORWARD_RETRY_MAX_SECONDS)
_NOT_RUN: Final = RETRYABLE_CODES | {ErrorCode.NOT_AUTHORIZED}
"""Errors in whose place no command was run; not authorized is who is no member yet, or no more."""

BUSY: Final = "BUSY too much waits for other nodes already; try again later"


class ReplySink(Protocol):
    """Whoever waits for replies, each in its place.

    Attributes:
        call: runs a command here, for the client whose it is.
        deadline: when nothing is tried again any more, by the reactor's clock.
    """

    call: Callable[[Command, list[bytes]], bytes]
    deadline: float

    def put(self, place: int, reply: Any) -> None:
        """Take one; a long one that was made here may come in pieces (`hypercache.resp.replies.Pieces`)."""
        ...


class Piece(msgspec.Struct, eq=False):
    """What one node is to do: a command, or its part of one that is split.

    Attributes:
        entry: the command.
        request: it, with the arguments that this node needs.
        sink: who takes the reply.
        place: where it belongs there.
        attempts: how often it was put off.
        waits: how often it came back from a node where it was the first to wait for room.
    """

    entry: Command
    request: list[bytes]
    sink: ReplySink
    place: int
    attempts: int = 0
    waits: int = 0

    def answer(self, reply: bytes | Pieces) -> None:
        """Give its reply to whoever waits for it."""
        self.sink.put(self.place, reply)

    def answer_by(self, server: ServerContext, join: Callable[..., bytes], *replies: Any) -> None:
        """Answer with what a function of the command's makes of others' replies."""
        try:
            reply = join(*replies)
        except Exception as failure:  # noqa: BLE001 - one command's bug must not leave its client without a reply
            server.report_failure(self.entry.name, failure)
            reply = INTERNAL_ERROR
        self.answer(reply)

    def refuse(self, line: str) -> None:
        """Answer with an error line."""
        self.sink.put(self.place, error(line))


class Forwarding:
    """Sends commands to the nodes that run them.

    A command that was refused, or never sent, is tried elsewhere; so is a read of which nobody knows what became. A write of which
    nobody knows is never sent again (consistency.md, rule 15). What waits for other nodes is bounded.

    Args:
        link_to: returns the link to a member; None where it cannot be reached.
        retry: takes the pieces that may be tried again.
        timeout: how long one attempt may take, in seconds.
        tracer: makes the traces of what is sent on; None where nothing is traced.
        has_copies: whether this node may be a replica of what it forwards.

    Attributes:
        sent, answered, retried, unknown: counters, of commands.
        waiting, waiting_bytes: how many commands are under way, and how long they are.
        troubles: the nodes of which `way_to` and `delivered` must hear each time.
    """

    def __init__(
        self,
        link_to: Callable[[int], PeerLink | None],
        retry: Callable[[Session, list[Piece]], None],
        *,
        timeout: float = FORWARD_TIMEOUT_SECONDS,
        tracer: Tracer | None = None,
        has_copies: bool = False,
    ) -> None:
        self._link_to = link_to
        self._retry = retry
        self._timeout = timeout
        self._tracer = tracer
        self._has_copies = has_copies
        self.troubles: Mapping[int, object] = {}
        self.waiting = 0
        self.waiting_bytes = 0
        # Of that, what messages have that are longer than several commands together may be.
        self._long_bytes = 0
        self.sent = self.answered = self.retried = self.unknown = 0

    def send(self, node: int, session: Session, pieces: Sequence[Piece], flags: int = 0) -> None:
        """Have a node run pieces in their order; each is answered, now or later.

        They leave in one message: of several a later one might overtake one that travels in parts, or is put off.

        Args:
            node: its id.
            session: the client's: its store and protocol version.
            pieces: what is to be run.
            flags: of `hypercache.wire.codes.CommandFlag`.
        """
        pieces = list(pieces)
        commands = b"".join([part for piece in pieces for part in request_parts(as_user(session, piece.entry, piece.request))])
        count, size = len(pieces), len(commands)
        if self.is_full(count, size):
            refuse(pieces, BUSY)
            return
        link = self._link_to(node)
        if link is None:
            self._again(session, pieces)
            return
        try:
            extension = self._extension(session)
        except TraceLoopError as loop:
            refuse(pieces, f"ERR {loop}")
            return

        def answered(number: int, answer: Message | RequestError) -> None:
            self.count(-count, -size)
            self.take(node, session, pieces, answer)
            if tracking is not None and own:
                tracking.wrote(store, own, surely=isinstance(answer, wire.CommandReply))

        tracking, store = session.tracking, session.store.name
        own: tuple[bytes, ...] = ()
        if tracking is not None:
            sent = [(each.entry, each.request) for each in pieces]
            if tracking.sends(session.store, sent):
                flags |= CommandFlag.TRACKED
            own = tracking.own(sent)
            if own:
                # A proxy's near cache forgets by itself what is written through it.
                flags |= CommandFlag.TELLS_OWN
        message = wire.Command(session.resp, flags, session.store.name, commands)
        try:
            is_kept = self.keeps(session, count, size) and any("write" in each.entry.flags for each in pieces)
            (link.kept if is_kept else link).ask(message, answered, timeout=self._timeout, extension=extension)
        except MessageTooLargeError as fault:
            refuse(pieces, f"ERR another node holds that key, and does not take so long a command: {fault}")
        except (BusyError, LinkLostError):
            self._again(session, pieces)
        else:
            self.count(count, size)
            self.sent += count

    def send_forwarded_batch(self, node: int, forwarded_batch: ForwardedBatch) -> None:
        """Have a node run commands of one run that is not traced; each is answered, now or later."""
        session, count = forwarded_batch.session, len(forwarded_batch.places)
        commands = forwarded_batch.commands()
        size = len(commands)
        link = self._link_to(node)
        if link is None or self.is_full(count, size) or self.keeps(session, count, size):
            self.send(node, session, forwarded_batch.pieces())
            return

        def answered(number: int, answer: Message | RequestError) -> None:
            self.count(-count, -size)
            if forwarded_batch.answered(answer):
                self.answered += count
            else:
                self.take(node, session, forwarded_batch.pieces(), answer)

        try:
            link.ask(wire.Command(session.resp, 0, session.store.name, commands), answered, timeout=self._timeout)
        except (MessageTooLargeError, BusyError, LinkLostError):
            self.send(node, session, forwarded_batch.pieces())
        else:
            self.count(count, size)
            self.sent += count

    def keeps(self, session: Session, count: int, size: int) -> bool:
        """Say whether writes are so long that their values are not to come back (`hypercache.net.peers.value_references`)."""
        return size >= count * KEPT_VALUE_MIN_BYTES and self._has_copies and session.store.level == ASYNC

    def way_to(self, node: int) -> PeerLink | None:
        """Return the link to a member that commands may be sent to; None where there is none."""
        return self._link_to(node)

    def delivered(self, node: int, session: Session, written: Collection[bytes]) -> None:
        """Take note that a node has answered commands, among them writes of some keys, before anybody has the replies."""

    def is_full(self, count: int, size: int) -> bool:
        """Say whether so many commands more, of so many bytes, are too much; long ones and others do not take each other's room."""
        if size > FORWARD_BATCH_BYTES:
            held, most = self._long_bytes, FORWARD_LONG_MAX_BYTES
        else:
            held, most = self.waiting_bytes - self._long_bytes, FORWARD_MAX_BYTES
        return self.waiting + count > FORWARDS_MAX_COUNT or bool(held and held + size > most)

    def count(self, count: int, size: int) -> None:
        """Take note of commands that leave, or, with numbers below 0, that are over."""
        self.waiting += count
        self.waiting_bytes += size
        if abs(size) > FORWARD_BATCH_BYTES:
            self._long_bytes += size

    def _extension(self, session: Session) -> Extension | None:
        if session.trace is None or self._tracer is None:
            return None
        trace: Any = session.trace
        return Extension(trace=self._tracer.child(trace))

    def take(self, node: int, session: Session, pieces: list[Piece], answer: Message | RequestError) -> None:
        """Take what a node made of pieces, and try again what may be."""
        if isinstance(answer, wire.GenericError):
            answer = RefusedError(answer.error_code, answer.message)
        if isinstance(answer, wire.CommandReply):
            self._take_replies(node, session, pieces, answer.replies)
        elif isinstance(answer, BusyError) or (isinstance(answer, RefusedError) and answer.code in _NOT_RUN):
            self._again(session, pieces)
        else:
            self._lost(node, session, pieces, answer)

    def _take_replies(self, node: int, session: Session, pieces: list[Piece], data: bytes) -> None:
        """Take replies; what has none is sent again, all of it in its order."""
        try:
            replies = _begun_replies(data, len(pieces))
        except MalformedMessageError as fault:
            _log.error("node {node} answered commands with what are no replies: {fault}", node=node, fault=fault)
            refuse(pieces, "ERR internal error, see the node's log")
            return
        self.answered += len(replies)
        moved = waited = False
        left: list[Piece] = []
        for piece, reply in zip(pieces, replies, strict=False):
            if reply.startswith(MOVED):
                moved = True
                left.append(piece)
            elif reply == _NOT_YET:
                if not waited:
                    waited = True
                    piece.waits += 1
                    if piece.waits > FORWARD_WAITS_MAX_COUNT:
                        piece.refuse(f"OOM node {node} has had no room for the command for too long")
                        continue
                left.append(piece)
            elif reply != NO_ROOM:
                piece.answer(reply)
            elif _may_repeat(piece):
                left.append(piece)
            else:
                piece.refuse(f"UNKNOWN node {node} ran the command, and its reply was too long beside others")
        left += pieces[len(replies) :]
        if moved:
            self._again(session, left)
        elif left:
            self.send(node, session, left)

    def _lost(self, node: int, session: Session, pieces: list[Piece], answer: Message | RequestError) -> None:
        """Nobody knows what became of these."""
        reads = [piece for piece in pieces if _may_repeat(piece)]
        for piece in pieces:
            if not _may_repeat(piece):
                self.unknown += 1
                piece.refuse(f"UNKNOWN node {node} gave no answer ({answer}); the write may or may not have happened")
        if reads:
            self._again(session, reads)

    def _again(self, session: Session, pieces: list[Piece]) -> None:
        self.retried += len(pieces)
        self._retry(session, pieces)


def _begun_replies(data: bytes, count: int) -> list[bytes]:
    """Return the replies to the first of ``count`` commands, one at least: where these are long, the node has run no others.

    Raises:
        MalformedMessageError: they are no replies, or too many.
    """
    try:
        return split_replies(data, count)
    except MalformedMessageError:
        replies = split_all_replies(data)
        if not 0 < len(replies) < count:
            raise
        return replies


def _may_repeat(piece: Piece) -> bool:
    return not piece.entry.flags.isdisjoint(("readonly", "idempotent"))


def next_attempt(pieces: list[Piece], now: float) -> float | None:
    """Count another attempt for the pieces. Return the seconds to wait before it, or None if all their deadlines pass first."""
    attempts = max(piece.attempts for piece in pieces)
    for piece in pieces:
        piece.attempts = attempts + 1
    wait = _BACKOFF.delay(attempts)
    return wait if now + wait <= max(piece.sink.deadline for piece in pieces) else None


def refuse(pieces: Iterable[Piece], line: str) -> None:
    """Answer all of these with an error line."""
    for piece in pieces:
        piece.refuse(line)

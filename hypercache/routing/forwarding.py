"""Forwards client commands to the nodes that serve their keys, and handles the replies and retries.

The commands from one socket read that go to the same node are sent in one frame.
"""

from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol

import msgspec
from twisted.logger import Logger

from hypercache.backoff import Backoff
from hypercache.errors import (
    BusyError,
    DeadlineError,
    LinkLostError,
    MalformedMessageError,
    MessageTooLargeError,
    RefusedError,
    RequestError,
)
from hypercache.levels import RAFT
from hypercache.limits import (
    CLOSED_CLIENT_SECONDS,
    FORWARD_BATCH_BYTES,
    FORWARD_MAX_BYTES,
    FORWARD_RETRY_MAX_SECONDS,
    FORWARD_TIMEOUT_SECONDS,
    FORWARDS_MAX_COUNT,
    KEPT_VALUE_MIN_BYTES,
    REQUEST_UNCHECKED_BYTES,
)
from hypercache.net.peers.retry import RETRYABLE_CODES
from hypercache.net.streams.fragments import NO_MEMORY_FOR_COMMAND, NO_MEMORY_FOR_REPLY
from hypercache.resp.execution.call import INTERNAL_ERROR
from hypercache.resp.execution.failover import must_reroute
from hypercache.resp.execution.local_run import NOT_YET_REPLY
from hypercache.resp.execution.run_as import as_user
from hypercache.resp.metadata.traits import ASKS_REMOTE
from hypercache.resp.parser import DOES_NOT_FIT
from hypercache.resp.replies import Pieces, error, request_parts
from hypercache.resp.reply_scanner import NO_ROOM, split_all_replies, split_replies
from hypercache.resp.table import Command
from hypercache.routing._limits import (
    FORWARD_LONG_MAX_BYTES,
    FORWARD_RETRY_FIRST_SECONDS,
    FORWARD_WAITS_MAX_COUNT,
    REMOTE_COMMAND_SECONDS,
)
from hypercache.routing._origins import note_timeout
from hypercache.routing._resending import is_resendable, is_tracked, may_allocate_much, may_have_killed
from hypercache.routing.cancellation import CancellableRequest
from hypercache.routing.send_queues import QueuedMessage, SendQueues
from hypercache.wire import ErrorCode, Extension
from hypercache.wire import messages as wire
from hypercache.wire._lost_requests import LOST_READS, LostRequest
from hypercache.wire.codes import CommandFlag
from hypercache.wire.extension import TraceLoopError
from hypercache.wire.positions import split_position

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.tracing import Tracer
    from hypercache.resp import ServerContext
    from hypercache.resp.session import Session
    from hypercache.routing._outcome_queries import OutcomeQueries
    from hypercache.wire import Message

_log = Logger()

_BACKOFF: Final = Backoff(FORWARD_RETRY_FIRST_SECONDS, FORWARD_RETRY_MAX_SECONDS)
_NOT_RUN: Final = RETRYABLE_CODES | {ErrorCode.NOT_AUTHORIZED}
"""Errors that guarantee that no command ran. NOT_AUTHORIZED means that this node is not, or no longer, a member."""

_DISCONNECTED: Final = "ERR the client has disconnected"
MAY_HAVE_SURVIVED: Final = "the next primary cannot rule out its effects"
MAY_HAVE_KILLED: Final = "the command needs so much memory that it may have caused the failure"
NOT_REPEATED: Final = error(f"OOM a node has failed, and {MAY_HAVE_KILLED}")

BUSY: Final = "BUSY too many commands are waiting for other nodes; try again later"


class ReplySink(Protocol):
    """Collects replies by index.

    Attributes:
        call: runs a command locally on behalf of its client.
        deadline: the reactor time after which commands are not retried.
    """

    call: Callable[[Command, list[bytes]], bytes]
    deadline: float

    def put(self, index: int, reply: Any) -> None:
        """Store one reply. A large local reply may be a list of chunks (`hypercache.resp.replies.Pieces`)."""
        ...


class CommandTask(msgspec.Struct, eq=False):
    """The work for one node: a command, or that node's part of a split command.

    Attributes:
        entry: the command table entry.
        request: the command with the arguments that this node needs.
        sink: receives the reply.
        index: the reply's index in the sink.
        attempts: the number of delayed retries.
        waits: how often a node returned it as the first command that was waiting for memory.
        is_part: whether it is a part of a split command.
        lost: the request in which this write, or this read and a later write, was sent to a primary that has not responded.
            None if it has certainly not run.
        is_suspect: whether it is a read that can need much memory, and was in flight on a link that was lost.
    """

    entry: Command
    request: list[bytes]
    sink: ReplySink
    index: int
    attempts: int = 0
    waits: int = 0
    is_part: bool = False
    lost: LostRequest | None = None
    is_suspect: bool = False

    def reply(self, reply: bytes | Pieces) -> None:
        """Deliver the reply to the sink."""
        self.sink.put(self.index, reply)

    def reply_merged(self, server: ServerContext, join: Callable[..., bytes], *replies: Any) -> None:
        """Reply with the result of ``join``, the command's function that merges other replies."""
        try:
            reply = join(*replies)
        except Exception as failure:  # noqa: BLE001 - one command's bug must not leave its client without a reply
            server.process.report_failure(self.entry.name, failure)
            reply = INTERNAL_ERROR
        self.reply(reply)

    def refuse(self, line: str) -> None:
        """Reply with an error, or with an unknown outcome if the command may have run earlier."""
        if self.lost is not None and not line.startswith("UNKNOWN "):
            # Without the error's code: some clients retry any error that contains a code such as READONLY.
            line = _unknown_outcome(self.lost.node_id, line.partition(" ")[2])
        self.sink.put(self.index, error(line))


class Forwarding:
    """Sends commands to the nodes that serve their keys.

    A command that was rejected or never sent is retried, and so is a read whose outcome is unknown. If the link of a write is lost,
    its node is asked for the outcome. If that node has failed, the write is resent only with its `LostRequest`, by which the next
    primary finds the outcome (consistency.md, rule 15). The number and size of in-flight commands are limited.

    Args:
        link_to: returns the link to a member; None if it is unreachable.
        retry: called with the tasks that may be retried.
        timeout: the timeout of one attempt, in seconds.
        tracer: creates child traces for forwarded commands; None disables tracing.
        is_replica: whether this node may be a replica of the keys that it forwards.
        clock: with it, commands beyond the limits wait (`hypercache.routing.send_queues`); without it, they get `BUSY`.
        version_at: returns this node's ring version just before a reactor time; None if writes are never resent.
        outcomes: finds the outcome of writes whose link was lost; None if it stays unknown.

    Attributes:
        sent, answered, retried, unknown: counters of commands.
        waiting, waiting_bytes: the number and size of in-flight commands.
        failing_nodes: the nodes for which `usable_link` and `delivered` must be called every time.
    """

    def __init__(
        self,
        link_to: Callable[[int], PeerLink | None],
        retry: Callable[[Session, list[CommandTask]], None],
        *,
        timeout: float = FORWARD_TIMEOUT_SECONDS,
        tracer: Tracer | None = None,
        is_replica: bool = False,
        clock: IReactorTime | None = None,
        version_at: Callable[[float], int] | None = None,
        outcomes: OutcomeQueries | None = None,
    ) -> None:
        self.outcomes = outcomes
        self._version_at = version_at
        self._now: Callable[[], float] = float if clock is None else clock.seconds
        self._link_to = link_to
        self._retry = retry
        self._timeout = timeout
        self._tracer = tracer
        self._is_replica = is_replica
        self._queues = None if clock is None else SendQueues(self, clock, timeout, partial(refuse, line=BUSY))
        self.failing_nodes: Mapping[int, object] = {}
        self.waiting = 0
        self.waiting_bytes = 0
        # The part of `waiting_bytes` in messages larger than `FORWARD_BATCH_BYTES`.
        self._large_bytes = 0
        self.sent = self.answered = self.retried = self.unknown = 0

    def send(self, node: int, session: Session, tasks: Sequence[CommandTask], flags: int = 0) -> None:
        """Have a node run tasks in order. Each task gets a reply, now or later.

        They are sent in one message. With several, a later one could overtake one that is fragmented or retried.

        Args:
            node: the node's id.
            session: the client's session, for its store and protocol version.
            tasks: the tasks to run.
            flags: `hypercache.wire.codes.CommandFlag` bits.
        """
        if tasks[0].entry.is_async and session.closing:
            refuse(tasks, _DISCONNECTED)
        elif any(task.entry.may_publish for task in tasks) and session.server.channels.is_unconfirmed:
            session.server.channels.remote.after_delivery(
                self._link_to(node), partial(self._send, node, session, list(tasks), flags)
            )
        else:
            self._send(node, session, list(tasks), flags)

    def _send(self, node: int, session: Session, tasks: list[CommandTask], flags: int) -> None:
        # Returned messages have their own limit.
        repeats = self._queues if tasks[0].waits else None
        if repeats is not None and repeats.hold_repeat(node, session, tasks, flags):
            return
        requests, first = [as_user(session, task.entry, task.request) for task in tasks], tasks[0].entry
        # An asynchronous command is always sent alone.
        cancellable = CancellableRequest(session, first, requests[0]) if first.is_async else None
        if cancellable is not None:
            requests[0] = cancellable.request
        lost = lost_request_of(tasks)
        parts = [part for request in requests for part in request_parts(request)]
        count, size = len(tasks), sum(map(len, parts))
        if repeats is None and self.is_full(count, size):
            self._hold_until_room(QueuedMessage(node, session, tasks, flags, size))
            return
        link = self._link_to(node)
        if link is None or (size > FORWARD_BATCH_BYTES + REQUEST_UNCHECKED_BYTES and not _may_copy(link, size)):
            self._wait_for(link, session, tasks, size)
            return
        commands = b"".join(parts)
        try:
            extension = self._extension(session)
        except TraceLoopError as loop:
            refuse(tasks, f"ERR {loop}")
            return

        def on_response(number: int, response: Message | RequestError) -> None:
            if outcomes is not None and isinstance(response, LinkLostError):
                outcomes.ask(link, number, response, timeout, partial(finish, number))
            else:
                finish(number, response)

        def finish(number: int, response: Message | RequestError) -> None:
            self.count(-count, -size)
            if repeats is not None:
                repeats.repeat_ended(node, store, has_replies=isinstance(response, wire.CommandReply))
            if isinstance(response, wire.CommandReply):
                position, replies = split_position(response.replies)
                response = wire.CommandReply(replies)
                if writes:
                    session.writes.ended_at(store, node, position)
            elif is_lost(response):
                self.note_lost(self.lost_request(node, link, number, sent_at), session, tasks)
            elif isinstance(response, DeadlineError):
                note_timeout(session, number, session)
            if tracking is not None and own:
                tracking.wrote(store, own, surely=isinstance(response, wire.CommandReply))
            if cancellable is not None:
                cancellable.answered()
            self.handle_response(node, session, tasks, response)

        on_response.sender = session  # type: ignore[attr-defined]  # for `hypercache.routing._origins`
        writes, sent_at = _may_write(tasks), self._now()
        # The loss of its link cancels an asynchronous command, so its reply would not show what it has done.
        outcomes = self.outcomes if writes and cancellable is None and link.peer_keeps_replies else None
        if outcomes is not None:
            flags |= CommandFlag.KEEP_REPLY
        if lost is None and any(task.is_suspect for task in tasks) and link.peer_keeps_replies:
            lost = LOST_READS
        if lost is not None:
            flags |= CommandFlag.RESENT
            commands = (lost if link.peer_keeps_replies else lost._replace(indexes=())).encode() + commands
        if writes:
            session.writes.wrote(session.store.name, node)
            flags |= positions_flag(link)
        tracking, store = session.tracking, session.store.name
        session_flags, own = _session_flags(session, tasks)
        message = wire.Command(session.resp, flags | session_flags, store, commands)
        try:
            retain = (
                lost is None and self.retains_values(session, count, size) and any("write" in each.entry.flags for each in tasks)
            )
            timeout = self._timeout + (REMOTE_COMMAND_SECONDS if ASKS_REMOTE in first.traits else first.timeout)
            if retain:
                link.kept.ask(message, on_response, pieces=parts, timeout=timeout, extension=extension)
            else:
                link.ask(message, on_response, timeout=timeout, extension=extension)
        except MessageTooLargeError as exc:
            did_not_run(node, session, tasks)
            refuse(tasks, f"ERR another node holds that key, and does not take so long a command: {exc}")
        except BusyError, LinkLostError:
            did_not_run(node, session, tasks)
            self.schedule_retry(session, tasks)
        else:
            link.asks_positions |= writes
            self.count(count, size)
            self.sent += count
            if cancellable is not None:
                cancellable.sent(link)
            if repeats is not None:
                repeats.repeat_sent(node, store)

    def _wait_for(self, link: PeerLink | None, session: Session, tasks: list[CommandTask], size: int) -> None:
        """Retry tasks that lack a link, or the memory for their copy. Refuse them if the keys have taken that memory."""
        if link is None or lost_request_of(tasks) is not None or link.factory.memory.may_fit(2 * size):
            self.schedule_retry(session, tasks)
        else:
            refuse(tasks, f"OOM {DOES_NOT_FIT}")

    def _hold_until_room(self, message: QueuedMessage) -> None:
        if self._queues is None:
            refuse(message.tasks, BUSY)
        else:
            self._queues.hold_until_room(message, is_read=not _may_write(message.tasks))

    def retains_values(self, session: Session, count: int, size: int) -> bool:
        """Return whether writes are large enough to retain for value references (`hypercache.net.peers.value_references`)."""
        return size >= count * KEPT_VALUE_MIN_BYTES and self._is_replica and session.store.level != RAFT

    def usable_link(self, node: int) -> PeerLink | None:
        """Return the link for sending commands to a member, or None."""
        return self._link_to(node)

    def delivered(self, node: int, session: Session, written: Collection[bytes]) -> None:
        """Hook called when a node has responded, before the replies are delivered. ``written`` are the keys written."""

    def is_full(self, count: int, size: int) -> bool:
        """Return whether ``count`` more commands of ``size`` bytes exceed the limits. Large messages have a separate budget."""
        if size > FORWARD_BATCH_BYTES:
            used, limit = self._large_bytes, FORWARD_LONG_MAX_BYTES
        else:
            used, limit = self.waiting_bytes - self._large_bytes, FORWARD_MAX_BYTES
        return self.waiting + count > FORWARDS_MAX_COUNT or bool(used and used + size > limit)

    def count(self, count: int, size: int) -> None:
        """Add commands to the in-flight totals, or remove them with negative numbers."""
        self.waiting += count
        self.waiting_bytes += size
        if abs(size) > FORWARD_BATCH_BYTES:
            self._large_bytes += size

    def _extension(self, session: Session) -> Extension | None:
        if session.trace is None or self._tracer is None:
            return None
        trace: Any = session.trace
        return Extension(trace=self._tracer.child(trace))

    def lost_request(self, node: int, link: PeerLink | None, number: int, sent_at: float) -> LostRequest | None:
        """Describe a request that has got no response; None if writes are never resent."""
        if self._version_at is None:
            return None
        link_id = 0 if link is None or link.greeting is None else link.greeting.link_id
        return LostRequest(node, number, self._version_at(sent_at), link_id)

    def note_lost(self, lost: LostRequest | None, session: Session, tasks: list[CommandTask], first: int = 0) -> None:
        """Set `CommandTask.lost` if the writes of a request may be resent. Call it before `handle_response`, if `is_lost`.

        ``first`` is the index of the first task in the request.
        """
        is_first = lost_request_of(tasks) is None
        for task in tasks:
            task.lost = None
        if lost is None or not is_first or not all(_may_repeat(each) or is_resendable(session, each.entry) for each in tasks):
            return
        for index, task in enumerate(tasks[: _count_to_last_write(tasks)], first):
            task.lost = lost if is_tracked(session, task.entry) else lost._replace(indexes=(index,))

    def handle_response(self, node: int, session: Session, tasks: list[CommandTask], response: Message | RequestError) -> None:
        """Handle a node's response to tasks, and retry those that may be retried."""
        may_resend = is_lost(response) and lost_request_of(tasks) is not None
        if isinstance(response, LinkLostError):
            for task in tasks:
                task.is_suspect = _may_repeat(task) and may_allocate_much(task.entry)
        if isinstance(response, wire.GenericError):
            response = RefusedError(response.error_code, response.message)
        if isinstance(response, wire.CommandReply):
            self._handle_replies(node, session, tasks, response.replies)
        elif isinstance(response, BusyError) or (isinstance(response, RefusedError) and response.code in _NOT_RUN):
            did_not_run(node, session, tasks)
            self.schedule_retry(session, tasks)
        elif isinstance(response, RefusedError) and NO_MEMORY_FOR_COMMAND in str(response) and lost_request_of(tasks) is None:
            did_not_run(node, session, tasks)
            refuse(tasks, f"OOM {NO_MEMORY_FOR_COMMAND}")
        elif may_resend:
            # They run at the next primary, or the client learns that their outcome is unknown. WAIT need not doubt them.
            did_not_run(node, session, tasks)
            self.schedule_retry(session, tasks)
        else:
            self._handle_unknown_outcome(node, session, tasks, response)

    def _handle_replies(self, node: int, session: Session, tasks: list[CommandTask], data: bytes) -> None:
        """Deliver the replies, and resend in order the tasks that got none."""
        try:
            replies = _leading_replies(data, len(tasks))
        except MalformedMessageError as exc:
            _log.error("node {node} sent invalid replies to forwarded commands: {fault}", node=node, fault=exc)
            refuse(tasks, "ERR internal error, see the node's log")
            return
        self.answered += len(replies)
        moved = waited = False
        remaining: list[CommandTask] = []
        for task, reply in zip(tasks, replies, strict=False):
            if must_reroute(reply):
                moved = True
                remaining.append(task)
            elif reply == NOT_YET_REPLY:
                if not waited:
                    waited = True
                    task.waits += 1
                    if task.waits > FORWARD_WAITS_MAX_COUNT:
                        task.refuse(f"OOM node {node} has had no room for the command for too long")
                        continue
                remaining.append(task)
            elif reply != NO_ROOM:
                task.reply(reply)
            elif _may_repeat(task):
                remaining.append(task)
            else:
                task.refuse(f"UNKNOWN node {node} had no room for the reply; the write may or may not have succeeded")
        remaining += tasks[len(replies) :]
        if waited and self._queues is not None:
            self._queues.renew(remaining)
        if len(replies) < len(tasks):
            session.server.clients.collect(session, len(data))
            if session.closing and all(map(_may_repeat, remaining)):
                refuse(remaining, _DISCONNECTED)
                return
        if moved:
            self.schedule_retry(session, remaining)
        elif remaining:
            self.send(node, session, remaining)

    def _handle_unknown_outcome(
        self, node: int, session: Session, tasks: list[CommandTask], response: Message | RequestError
    ) -> None:
        """Handle tasks whose outcome is unknown: retry the reads and idempotent commands after the last write, fail the rest."""
        session.note_delay()
        end = _count_to_last_write(tasks)
        for task in tasks[:end]:
            self.unknown += not _may_repeat(task)
            task.refuse(_unknown_outcome(node if task.lost is None else task.lost.node_id, response))
        reads = tasks[end:]
        if reads and reads[0].attempts and isinstance(response, RefusedError) and NO_MEMORY_FOR_REPLY in str(response):
            # The first attempt may have shared its message with the commands of other clients.
            refuse(reads, f"OOM {NO_MEMORY_FOR_REPLY}")
        elif reads:
            self.schedule_retry(session, reads)

    def schedule_retry(self, session: Session, tasks: list[CommandTask]) -> None:
        """Route tasks again after a delay."""
        self.retried += len(tasks)
        self._retry(session, tasks)


def _may_copy(link: PeerLink, size: int) -> bool:
    """Return whether a large message fits, beside those that are arriving from other members."""
    return bool(link.factory.memory.fits(size + link.factory.parts.held))


def is_lost(response: Message | RequestError) -> bool:
    """Return whether a request has ended in such a way that the next primary may know its outcome."""
    return isinstance(response, LinkLostError) or response == wire.GIVEN_UP


def lost_request_of(tasks: Iterable[CommandTask]) -> LostRequest | None:
    """Return the `CommandTask.lost` of the leading tasks, with all their indexes. They were lost together."""
    found = [task.lost for task in tasks if task.lost is not None]
    if not found:
        return None
    indexes = tuple(index for each in found for index in each.indexes)
    return found[0]._replace(indexes=indexes if len(indexes) == len(found) else ())


def _count_to_last_write(tasks: Sequence[CommandTask]) -> int:
    """Return how many leading tasks must not simply run again. An earlier read would see the effect of a write."""
    return max((index + 1 for index, task in enumerate(tasks) if task.lost is not None or not _may_repeat(task)), default=0)


def _unknown_outcome(node: int, reason: object) -> str:
    return f"UNKNOWN node {node} did not respond ({reason}); the write may or may not have happened"


def run_unless_survived(
    call: Callable[[Command, list[bytes]], bytes], lost: LostRequest, may_run_again: Callable[[], bool | None]
) -> Callable[[Command, list[bytes]], bytes]:
    """Wrap ``call`` so that it runs a write of a lost request only if that is safe at that moment."""

    def checked(entry: Command, request: list[bytes]) -> bytes:
        if "readonly" in entry.flags or may_run_again():
            return call(entry, request)
        return error(_unknown_outcome(lost.node_id, MAY_HAVE_SURVIVED))

    return checked


def run_unless_large(
    call: Callable[[Command, list[bytes]], bytes], session: Session, lost: LostRequest | None
) -> Callable[[Command, list[bytes]], bytes]:
    """Wrap ``call`` so that it refuses a command that may have killed the node to which it was first sent."""

    def checked(entry: Command, request: list[bytes]) -> bytes:
        if not may_have_killed(session.server, session.store, request):
            return call(entry, request)
        return NOT_REPEATED if lost is None else error(_unknown_outcome(lost.node_id, MAY_HAVE_KILLED))

    return checked


def did_not_run(node: int, session: Session, tasks: Sequence[CommandTask]) -> None:
    """Tell a client's session that a node has not run the tasks that were meant for it."""
    if _may_write(tasks):
        session.writes.did_not_run(session.store.name, node)


def _session_flags(session: Session, tasks: list[CommandTask]) -> tuple[int, tuple[bytes, ...]]:
    """Return the `CommandFlag` bits for a session's state, and the written keys whose invalidations the sender makes itself."""
    flags: int = CommandFlag.IMPORT_SOURCE if session.import_source else 0
    tracking = session.tracking
    if tracking is None:
        return flags, ()
    sent = [(each.entry, each.request) for each in tasks]
    if tracking.sends(session.store, sent):
        flags |= CommandFlag.TRACKED
    own = tracking.own(sent)
    if own:
        # A proxy's near cache invalidates the keys written through that proxy itself.
        flags |= CommandFlag.TELLS_OWN
    return flags, own


def _may_write(tasks: Sequence[CommandTask]) -> bool:
    return not all("readonly" in task.entry.flags for task in tasks)


def positions_flag(link: PeerLink) -> int:
    """Return `CommandFlag.POSITIONS` until a Command has carried it on the link. Flags bypass the compiled path."""
    return 0 if link.asks_positions else CommandFlag.POSITIONS


def _leading_replies(data: bytes, count: int) -> list[bytes]:
    """Split the replies to the first of ``count`` commands. There is at least one; a node stops early if they are large.

    Raises:
        MalformedMessageError: the replies are invalid or too many.
    """
    try:
        return split_replies(data, count)
    except MalformedMessageError:
        replies = split_all_replies(data)
        if not 0 < len(replies) < count:
            raise
        return replies


def _may_repeat(task: CommandTask) -> bool:
    return not task.entry.flags.isdisjoint(("readonly", "idempotent"))


def next_attempt(tasks: list[CommandTask], now: float) -> float | None:
    """Count another attempt for the tasks. Return the seconds to wait before it, or None if all their deadlines pass first."""
    attempts = max(task.attempts for task in tasks)
    for task in tasks:
        task.attempts = attempts + 1
    wait = _BACKOFF.delay(attempts)
    return wait if now + wait <= max(task.sink.deadline for task in tasks) else None


def without_given_up(session: Session, tasks: list[CommandTask], new_deadline: float) -> list[CommandTask]:
    """Before a retry, refuse the writes of a client that has given up. Return the others: other clients may share a read.

    The delay is how far their deadline lies before that of a new command. It is renewed after a wait for the client's earlier
    writes, or for back pressure.
    """
    if tasks and new_deadline - tasks[0].sink.deadline >= CLOSED_CLIENT_SECONDS:
        session.note_delay()
    if not session.has_given_up:
        return tasks
    reads = [task for task in tasks if task.lost is None and "readonly" in task.entry.flags]
    refuse([task for task in tasks if task.lost is not None or "readonly" not in task.entry.flags], _DISCONNECTED)
    return reads


def refuse(tasks: Iterable[CommandTask], line: str) -> None:
    """Reply to all tasks with an error."""
    for task in tasks:
        task.refuse(line)

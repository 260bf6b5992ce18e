"""Handler for Command messages: client commands that another node forwards to the primary of their keys."""

from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, maybeDeferred
from zope.interface import implementer

from hypercache.core.handlers import CommandFastPath
from hypercache.interfaces import IMessageHandler
from hypercache.limits import FORWARD_REPLIES_BYTES, FORWARD_TIMEOUT_SECONDS, LARGE_REPLY_BYTES, MIB
from hypercache.net.reactor.output_gate import output_gate_of
from hypercache.raft_stores.gateway import NO_LEADER
from hypercache.resp import RequestParser, Session, engine_for
from hypercache.resp.commands.cluster import near_get as nearness
from hypercache.resp.commands.cluster import shard_queries as shares
from hypercache.resp.commands.cluster.referral import master_names, referral, writer
from hypercache.resp.execution.dependencies import depend_on_stores
from hypercache.resp.execution.failover import SLOT_LOST
from hypercache.resp.replies import bulks
from hypercache.resp.reply_scanner import fitting
from hypercache.resp.table import CommandTable
from hypercache.routing._origins import OriginFinder
from hypercache.routing._resending import are_repeatable, may_have_killed, slots_of
from hypercache.routing.cancellation import CancellableCommands
from hypercache.routing.forwarding import MAY_HAVE_KILLED, MAY_HAVE_SURVIVED, NOT_REPEATED
from hypercache.routing.reply_budget import ReplyBudget
from hypercache.serving import Request, Serving, StoreKind
from hypercache.store import store_name
from hypercache.wire import ErrorCode
from hypercache.wire._lost_requests import LOST_READS, split_lost_request
from hypercache.wire.codes import CommandFlag
from hypercache.wire.extension import REPLY_HEAD_BYTES
from hypercache.wire.messages import GIVEN_UP, Command, CommandReply, GenericError
from hypercache.wire.positions import POSITION_BYTES, with_position

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.core._compiled import CommitWait
    from hypercache.net.peers.factory import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.stream._begun_requests import BegunRequests
    from hypercache.resp import ServerContext
    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.pubsub.channels import Channels
    from hypercache.routing.router import Router
    from hypercache.wire._lost_requests import LostRequest

_IDLE_MAX_COUNT: Final = 64
_POLL_SECONDS: Final = 0.02
_CLIENT_ID: Final = 0
_RESERVE_DIVISOR: Final = 4
"""1/4 of a frame is reserved for errors that replace oversized replies. Execution also stops once replies fill 1/4."""

# Plain ints, because they are tested for each message.
_READ_REPLICA: Final = int(CommandFlag.READ_REPLICA)
_TRACKED: Final = int(CommandFlag.TRACKED)
_TELLS_OWN: Final = int(CommandFlag.TELLS_OWN)
_KEPT: Final = int(CommandFlag.KEPT)
_IMPORT_SOURCE: Final = int(CommandFlag.IMPORT_SOURCE)
_POSITIONS: Final = int(CommandFlag.POSITIONS)
_RESENT: Final = int(CommandFlag.RESENT)
_KEEP_REPLY: Final = int(CommandFlag.KEEP_REPLY)

_POSITIONED_MAX_BYTES: Final = 1 * MIB
"""Larger replies get no position, because that would copy them."""
_LATE: Final = GenericError(ErrorCode.STALE_RING, 0, "the commands have waited too long, and did not run")
_FAILOVER_FIRST: Final = GenericError(ErrorCode.STALE_RING, 0, "the failover of the previous primary has not ended")
_MAY_HAVE_SURVIVED: Final = GenericError(ErrorCode.INTERNAL_ERROR, 0, MAY_HAVE_SURVIVED)
_MAY_HAVE_KILLED: Final = GenericError(ErrorCode.INTERNAL_ERROR, 0, MAY_HAVE_KILLED)


@implementer(IMessageHandler)
class CommandHandler(CommandFastPath):
    """Runs data commands on behalf of other nodes.

    ``serving`` decides on the commands of raft stores, which a proxy can send to another node. ``timeout`` is that of the senders.
    ``begun`` records the requests, for the replicas. ``router`` decides on resent and delayed commands.
    """

    message_type = Command.TYPE
    requires_auth = True

    def __init__(
        self,
        server: ServerContext,
        table: CommandTable,
        *,
        clock: IReactorTime,
        wall: Callable[[], float],
        after: Callable[[], None],
        serving: Serving | None = None,
        timeout: float = FORWARD_TIMEOUT_SECONDS,
        begun: BegunRequests | None = None,
        router: Router | None = None,
    ) -> None:
        self.begun = begun
        self._router = router
        self._server = server
        self._serving = serving or Serving()
        self._timeout = timeout
        self.pause_max_ms = int(timeout * 500)  # how long commands wait for the end of CLIENT PAUSE before they are returned
        cancellable = CancellableCommands(lambda: self._table)
        # Commands that use connection state stay on the client's own node.
        of_sentinel = referral, master_names, writer
        internal = shares.share_with(table.share_queries.values()), nearness.near, *of_sentinel, *cancellable.commands
        self._table: CommandTable = CommandTable([*filter(_is_forwardable, table.commands.values()), *internal])
        self._clock = clock
        self._wall = wall
        self.changed = after  # called after commands have run
        self._idle: list[_CommandRunner] = []
        self.reply_budget = ReplyBudget(clock)

    def handle(self, context: PeerContext, message: Command) -> CommandReply | GenericError | Deferred[Any]:
        """Run the commands and respond with their replies."""
        if not context.member:
            return GenericError(ErrorCode.NOT_AUTHORIZED, 0, "only a member's clients are served here")
        if message.flags & _POSITIONS:
            context.link.reports_positions = True
        if context.link is not None and context.link.is_late:
            return _LATE
        store = self._store_named(message.store)
        if store is None:
            # This node may not know yet about a newly created store.
            return GenericError(ErrorCode.STALE_RING, 0, f"no such store: {message.store}")
        if refusal := self._refusal(store):
            return GenericError(ErrorCode.NOT_LEADER, 0, refusal)
        if message.flags & _KEPT and context.extension is not None and context.extension.exchange is not None:
            context.link.kept.received(context.extension.exchange, message.commands)
        if self.reply_budget.has(context.link):
            return self._serve(context, message, store)
        response: Deferred[Any] = Deferred()
        interruption = self.watch_failovers(None)

        def resume() -> None:
            if context.link.is_late or not context.link.usable or interruption():
                response.callback(_LATE)
            else:
                maybeDeferred(self._serve, context, message, store).chainDeferred(response)

        self.reply_budget.hold(context.link, resume)
        return response

    def _serve(
        self, context: PeerContext, message: Command, store: StoreLike
    ) -> CommandReply | GenericError | Deferred[CommandReply]:
        lost, commands = split_lost_request(message.commands) if message.flags & _RESENT else (None, message.commands)
        may_run = None
        if lost == LOST_READS:
            # The sender sends the commands again that get no reply.
            harmless = list(takewhile(lambda each: not may_have_killed(self._server, store, each), RequestParser().take(commands)))
            if not harmless:
                return CommandReply(NOT_REPEATED)
            commands = b"".join(map(bulks, harmless))
        elif lost is not None:
            may_run = bool if self._router is None else partial(self._router.may_run_again, context.link.node_id, lost)
            if (verdict := may_run()) is None:
                return _FAILOVER_FIRST
            requests = RequestParser().take(commands)
            if not are_repeatable(self._server, store, requests):
                return _MAY_HAVE_SURVIVED
            if not verdict:
                return self._answer_survived(context.link, store, lost, requests, message.resp)
            if any(may_have_killed(self._server, store, each) for each in requests):
                return _MAY_HAVE_KILLED
        number = 0
        if self.begun is not None and context.extension is not None and context.extension.exchange is not None:
            number = context.extension.exchange
            self.begun.record(context.link, number)
        runner = self._acquire_runner(context.link, store, message.resp)
        runner.may_run = may_run
        runner.keeps_reply = bool(message.flags & _KEEP_REPLY)
        runner.engine.message_number = number
        session = runner.session
        session.trace = context.trace
        session.readonly = bool(message.flags & _READ_REPLICA)
        session.import_source = bool(message.flags & _IMPORT_SOURCE)
        if message.flags & (_TRACKED | _TELLS_OWN) and (near := self._server.cluster.near) is not None:
            session.tracking = near.reader(context.link, skips_own_writes=bool(message.flags & _TELLS_OWN))
        if message.flags & _KEEP_REPLY and number:
            reply = _serve_and_keep(runner, commands, context.link, number)
        else:
            reply = runner.serve(commands)
        self.changed()
        return reply

    def _answer_survived(
        self, link: PeerLink, store: Any, lost: LostRequest, requests: list[list[bytes]], resp: int
    ) -> CommandReply | GenericError | Deferred[CommandReply]:
        """Respond with the original replies, once all replicas have the writes. The sender repeats the reads that follow."""
        if self._router is None:
            return _MAY_HAVE_SURVIVED
        slots, owned = slots_of(self._server, requests[: len(lost.indexes)]), self._router.owned(store)
        if owned is not None and not all(owned[slot] for slot in slots):
            return _FAILOVER_FIRST
        replies = self._router.original_replies(lost)
        if not replies or ((log := output_gate_of(self._clock).log) is not None and log.full):
            return _MAY_HAVE_SURVIVED
        runner = self._acquire_runner(link, store, resp)
        depend_on_stores(runner.session, store, writes=True)
        return runner.answer(b"".join(replies), self._server.channels.sent_count)

    def runner_for(self, link: PeerLink, name: bytes, resp: int) -> _CommandRunner | None:
        """Return the runner for a message that the compiled core has decoded, and that has no flag but `KEEP_REPLY`.

        Returns:
            None if the message must go through `handle`.
        """
        try:
            store = self._store_named(str(name, "utf-8"))
        except UnicodeDecodeError:
            return None
        if store is None or self._refusal(store) or not self.reply_budget.has(link):
            return None
        return self._acquire_runner(link, store, resp)

    def _refusal(self, store: StoreLike) -> str:
        """Return why the sender must take a store's commands to another node; empty if it need not."""
        return self._serving.decide(StoreKind.RAFT, Request.FORWARDED).text if store.log is not None else ""

    def watch_interruptions(self) -> Callable[[], str]:
        """Return the `Session.interruption` for commands on a raft store that begin now. A proxy repeats them after its error."""
        began = self._clock.seconds()

        def interruption() -> str:
            self._server.keyspace.before_advance()
            return NO_LEADER if self._serving.is_interrupted(began) else ""

        return interruption

    def watch_failovers(self, link: PeerLink | None, may_run: Callable[[], bool | None] | None = None) -> Callable[[], str]:
        """Return the `Session.interruption` for commands without a Raft log that begin to wait now.

        If this node is replaced, their sender may resend them to the next primary, so they must not run when the slots return.
        This node may not learn of that in time, so they do not run either once the sender's ``link`` has been silent.
        ``may_run`` is the condition of resent commands.
        """
        router = self._router
        if router is None:
            return str
        count, given_up_at = router.out_of_sync_count, self._clock.seconds() + self._timeout

        def interruption() -> str:
            now = self._clock.seconds()
            if now >= given_up_at:
                # Their sender has timed out, and their clients may have sent later commands.
                return SLOT_LOST
            is_silent = link is not None and (link.is_late or link.silence(now) > link.max_gap)
            return "" if count == router.out_of_sync_count and not is_silent and (may_run is None or may_run()) else SLOT_LOST

        return interruption

    def _acquire_runner(self, link: PeerLink, store: StoreLike, resp: int) -> _CommandRunner:
        runner = self._idle.pop() if self._idle else _CommandRunner(self)
        session = runner.session
        session.store = store
        session.resp = 3 if resp == 3 else 2
        session.trace = session.tracking = None
        session.readonly = session.import_source = False
        session.origin_link = link
        runner.may_run, runner.keeps_reply = None, False
        return runner

    def _store_named(self, name: str) -> StoreLike | None:
        """Return a store by name. A numbered database is created on first use, as SELECT does."""
        keyspace = self._server.keyspace
        store = keyspace.named(name)
        if store is None:
            number = name.removeprefix("db")
            if number.isdecimal() and number != name and int(number) < keyspace.databases:
                store = keyspace.by_name(store_name(int(number)), create=True)
        return store

    def create_runner_state(self, on_ready: Callable[[], None]) -> tuple[Session, RequestParser, Any]:
        """Create the session, parser and engine of a runner."""
        server = self._server
        session = Session(_CLIENT_ID, server.keyspace, server, self.now_ms())
        session.trust()
        session.forwarded = True
        parser = RequestParser()
        return session, parser, engine_for(session, self._table, parser, on_ready)

    def now_ms(self) -> int:
        """Return the time in Unix milliseconds."""
        return int(self._wall() * 1000)

    def poll(self, resume: Callable[[], None]) -> None:
        """Call back after a short delay, while a pause holds commands back."""
        self._clock.callLater(_POLL_SECONDS, resume)

    def release_runner(self, runner: _CommandRunner) -> None:
        """Return a runner to the pool, if it is reusable. Otherwise close it."""
        if runner.clean and len(self._idle) < _IDLE_MAX_COUNT:
            self._idle.append(runner)
        else:
            runner.close()


class _CommandRunner:
    """Runs the commands of one message at a time."""

    __slots__ = (
        "_is_cut_short",
        "_is_paused",
        "_max_response",
        "_parser",
        "_replies",
        "_serving",
        "_since_ms",
        "_size",
        "_waiting",
        "engine",
        "handler",
        "keeps_reply",
        "may_run",
        "session",
    )

    def __init__(self, handler: CommandHandler) -> None:
        self.handler = handler
        self.keeps_reply = False  # whether the message has `CommandFlag.KEEP_REPLY`
        self.may_run: Callable[[], bool | None] | None = None  # the condition of resent commands
        self.session, self._parser, self.engine = handler.create_runner_state(self._resume)
        self.session.find_client = OriginFinder(self.session, self.engine)
        self._replies: list[bytes] = []
        self._size = 0
        self._since_ms = 0  # when the commands began, in Unix milliseconds
        self._max_response = 0
        self._waiting: Deferred[Any] | None = None
        self._serving = self._is_paused = self._is_cut_short = False

    @property
    def clean(self) -> bool:
        """Whether no state is left from the last message."""
        return not (self._is_cut_short or self.session.closing or self.engine.stalled or self.engine.buffered_bytes)

    def close(self) -> None:
        """Drop the commands that have not run, and break the reference cycles through the engine."""
        self.engine.close()
        self.session.find_client = None

    def serve(self, commands: bytes) -> CommandReply | Deferred[CommandReply]:
        """Run commands, and return their replies or a Deferred for them."""
        self._serving = True
        sent_count = self.session.server.channels.sent_count
        return self.answer(self.engine.feed(commands, self.handler.now_ms()), sent_count)

    def served(self, size: int) -> None:
        """Release the runner after the compiled core has run all commands and sent ``size`` bytes of replies."""
        if size > LARGE_REPLY_BYTES:
            self.handler.reply_budget.spent(size)
        self.handler.release_runner(self)

    def answer(self, replies: bytes, sent_count: int) -> CommandReply | Deferred[CommandReply]:
        """Given the first replies, run the remaining commands. Return the response or a Deferred for it.

        ``sent_count`` is `Channels.sent_count` from before the first command. The response follows the notifications since.
        """
        channels, link = self.session.server.channels, self.session.origin_link
        response = self._run_rest(replies)
        if isinstance(response, Deferred):
            return response.addCallback(_after_messages, channels, link, sent_count)
        return _after_messages(response, channels, link, sent_count)

    def _run_rest(self, replies: bytes) -> CommandReply | Deferred[CommandReply]:
        link: Any = self.session.origin_link
        self._max_response = link.carries(CommandReply.TYPE) - REPLY_HEAD_BYTES - POSITION_BYTES if link is not None else 0
        self.engine.note()
        self._since_ms = self.session.last_ms
        if len(replies) <= min(self._max_response, LARGE_REPLY_BYTES) and not self.engine.stalled:
            # The common case.
            self._serving = False
            return self._respond(CommandReply(replies))
        self._replies = []
        self._size = 0
        if self.session.store.log is not None:
            self.session.interruption = self.handler.watch_interruptions()
        elif self.session.interruption is str:
            self.session.interruption = self.handler.watch_failovers(link, self.may_run)
        self._run(replies)
        if self._is_done:
            return self._finish()
        self._waiting = Deferred()
        return self._waiting

    def _run(self, replies: bytes) -> None:
        """Collect the first replies, then run until all commands are done or one has to wait."""
        engine = self.engine
        self._serving = True
        self._collect(replies)
        while engine.stalled and not engine.waiting and replies and not self._is_full:
            replies = engine.feed(b"", self.handler.now_ms())
            self._collect(replies)
        self._serving = False
        self._is_paused = engine.stalled and not engine.waiting and not self._is_done
        if self._is_paused:
            self.handler.poll(self._resume)

    def _resume(self) -> None:
        if self._serving or self._waiting is None:
            return
        if self._is_paused and self._may_be_given_up():
            # The sender repeats the commands that have no reply, if it still waits for them.
            waiting, self._waiting = self._waiting, None
            maybeDeferred(self._finish if self._size else lambda: _LATE).chainDeferred(waiting)
            return
        if self.session.interruption():
            # The same for the commands behind those that have waited for the log.
            self._is_cut_short = True
            self.engine.finish()
        self._serving = True
        self._run(self.engine.feed(b"", self.handler.now_ms()))
        if self._is_done:
            waiting, self._waiting = self._waiting, None
            maybeDeferred(self._finish).chainDeferred(waiting)

    def _may_be_given_up(self) -> bool:
        """Return whether commands that wait for the end of a pause or a script must not run any more."""
        link: Any = self.session.origin_link
        server = self.session.server
        is_overdue = bool(server.admission.pause_until_ms) and self.handler.now_ms() - self._since_ms > self.handler.pause_max_ms
        return is_overdue or (link is not None and link.ended) or bool(self.session.interruption())

    @property
    def _is_done(self) -> bool:
        """Whether all commands have run or the response is full. The sender then resends the rest."""
        return not self.engine.stalled or (self._is_full and not self.engine.waiting)

    @property
    def _is_full(self) -> bool:
        return self._size >= FORWARD_REPLIES_BYTES or (0 < self._max_response <= self._size * _RESERVE_DIVISOR)

    def _collect(self, replies: bytes) -> None:
        free_bytes = self._max_response - self._max_response // _RESERVE_DIVISOR - self._size
        if self._max_response and len(replies) > free_bytes:
            replies = fitting(replies, free_bytes, self._max_response, first=not self._size)
        self._size += len(replies)
        self._replies.append(replies)

    def _finish(self) -> CommandReply | Deferred[Any]:
        reply = CommandReply(b"".join(self._replies))
        self._replies = []
        self.session.interruption, self.session.held_until = str, 0.0
        if self._size > LARGE_REPLY_BYTES:
            self.handler.reply_budget.spent(self._size)
        return self._respond(reply)

    def _respond(self, reply: CommandReply) -> CommandReply | Deferred[Any]:
        """Release the runner, and return the response or a Deferred for it if it waits for a commit."""
        wait, copies = self.session.dependencies.take(), self.session.server.cluster.copies
        link: Any = self.session.origin_link
        if self.keeps_reply and self.handler.begun is not None and self.session.store.table.commits is not None:
            self.handler.begun.record_replies(link, self.engine.message_number, reply.replies)
        if copies is not None and link is not None and link.reports_positions and len(reply.replies) <= _POSITIONED_MAX_BYTES:
            reply = CommandReply(with_position(reply.replies, copies.written.position()))
        self.handler.release_runner(self)
        return reply if wait is None else _held(reply, wait, link)


def _held(reply: CommandReply, wait: CommitWait, link: PeerLink) -> Deferred[Any]:
    response: Deferred[Any] = Deferred()

    def release(is_committed: bool) -> None:
        link.held_count -= 1
        link.held_bytes -= len(reply.replies)
        response.callback(reply if is_committed else GIVEN_UP)

    # The link must go on reading, because it may carry the ack that the response waits for.
    link.held_count += 1
    link.held_bytes += len(reply.replies)
    wait.hold(release)
    return response


def _serve_and_keep(runner: _CommandRunner, commands: bytes, link: PeerLink, number: int) -> CommandReply | Deferred[CommandReply]:
    try:
        response = runner.serve(commands)
    except Exception:
        link.reply_keeper.keep(number, None)
        raise
    link.reply_keeper.keep_response(number, response)
    return response


def _after_messages(
    reply: CommandReply, channels: Channels, link: object, sent_count: int
) -> CommandReply | Deferred[CommandReply]:
    if channels.is_tracked:
        channels.send_invalidations()
    if channels.sent_count == sent_count:
        return reply
    response: Deferred[CommandReply] = Deferred()
    channels.remote.after_delivery(link, lambda: response.callback(reply), sent_count)
    return response


def _is_forwardable(entry: Any) -> bool:
    """Return whether a command or one of its subcommands may be forwarded: it acts on data or on the cluster."""
    if entry.cluster_wide or not entry.touches_session:
        return True
    return any(not sub.touches_session for sub in entry.subcommands.values())

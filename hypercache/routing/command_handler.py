"""Command: clients' commands that another node sends here, since it takes this one for the primary of their keys."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, maybeDeferred
from zope.interface import implementer

from hypercache.core.handlers import CommandFastPath
from hypercache.interfaces import IMessageHandler
from hypercache.limits import FORWARD_REPLIES_BYTES, LARGE_REPLY_BYTES
from hypercache.resp import RequestParser, Session, engine_for
from hypercache.resp.commands.cluster import near_get as nearness
from hypercache.resp.commands.cluster import shard_queries as shares
from hypercache.resp.reply_scanner import fitting
from hypercache.resp.table import CommandTable
from hypercache.routing.reply_budget import ReplyRoom
from hypercache.wire import ErrorCode
from hypercache.wire.codes import CommandFlag
from hypercache.wire.extension import REPLY_HEAD_BYTES
from hypercache.wire.messages import Command, CommandReply, GenericError

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.factory import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp import ServerContext
    from hypercache.resp.contracts import StoreLike

_IDLE_MAX_COUNT: Final = 64
_POLL_SECONDS: Final = 0.02
_CLIENT_ID: Final = 0
_FULL_SHARE: Final = 4
"""A part of a frame: so much is kept free for the errors in the place of what does not fit; with so much nothing more is run."""

# A plain int: it is looked at for each message.
_READ_REPLICA: Final = int(CommandFlag.READ_REPLICA)
_TRACKED: Final = int(CommandFlag.TRACKED)
_TELLS_OWN: Final = int(CommandFlag.TELLS_OWN)
_KEPT: Final = int(CommandFlag.KEPT)


@implementer(IMessageHandler)
class CommandHandler(CommandFastPath):
    """Runs commands on data for other nodes."""

    message_type = Command.TYPE
    requires_auth = True

    def __init__(
        self, server: ServerContext, table: CommandTable, *, clock: Any, wall: Callable[[], float], after: Callable[[], None]
    ) -> None:
        self._server = server
        # What a connection remembers is its own node's business.
        self._table = CommandTable([*(entry for entry in table.commands.values() if _is_meant(entry)), shares.share, nearness.near])
        self._clock = clock
        self._wall = wall
        self.changed = after  # called when commands were run
        self._idle: list[_Desk] = []
        self.room = ReplyRoom(clock)

    def handle(self, context: PeerContext, message: Command) -> CommandReply | GenericError | Deferred[Any]:
        """Run the commands and answer with their replies."""
        if not context.member:
            return GenericError(ErrorCode.NOT_AUTHORIZED, 0, "only a member's clients are served here")
        store = self._store_named(message.store)
        if store is None:
            # Of a store that was made just now this node may not have heard.
            return GenericError(ErrorCode.STALE_RING, 0, f"no such store: {message.store}")
        if message.flags & _KEPT and context.extension is not None and context.extension.exchange is not None:
            context.link.kept.received(context.extension.exchange, message.commands)
        if self.room.has(context.link):
            return self._serve(context, message, store)
        answer: Deferred[CommandReply | Deferred[CommandReply]] = Deferred()

        def go_on() -> None:
            maybeDeferred(self._serve, context, message, store).chainDeferred(answer)

        self.room.hold(context.link, go_on)
        return answer

    def _serve(self, context: PeerContext, message: Command, store: StoreLike) -> CommandReply | Deferred[CommandReply]:
        desk = self._desk_for(context.link, store, message.resp)
        session = desk.session
        session.trace = context.trace
        session.readonly = bool(message.flags & _READ_REPLICA)
        near = self._server.near
        if near is not None and message.flags & (_TRACKED | _TELLS_OWN):
            session.tracking = near.reader(context.link, tells_own=bool(message.flags & _TELLS_OWN))
        reply = desk.serve(message.commands)
        self.changed()
        return reply

    def desk_for(self, link: PeerLink, name: bytes, resp: int) -> _Desk | None:
        """Return what runs the commands of a message without flags, for compiled code that has read it.

        Returns:
            None where the message is for `handle`.
        """
        try:
            store = self._store_named(str(name, "utf-8"))
        except UnicodeDecodeError:
            return None
        return self._desk_for(link, store, resp) if store is not None and self.room.has(link) else None

    def _desk_for(self, link: PeerLink, store: StoreLike, resp: int) -> _Desk:
        desk = self._idle.pop() if self._idle else _Desk(self)
        session = desk.session
        session.store = store
        session.resp = 3 if resp == 3 else 2
        session.trace = session.tracking = None
        session.readonly = False
        session.asker = link
        return desk

    def _store_named(self, name: str) -> StoreLike | None:
        """Return a store; one that SELECT makes when it is first used may not be there yet."""
        keyspace = self._server.keyspace
        store = keyspace.named(name)
        if store is None:
            number = name.removeprefix("db")
            if number.isdecimal() and number != name:
                store = keyspace.by_index(int(number))
        return store

    def open_desk(self, on_ready: Callable[[], None]) -> tuple[Session, RequestParser, Any]:
        """Return what runs the commands of one message at a time."""
        server = self._server
        session = Session(_CLIENT_ID, server.keyspace, server, self.now_ms())
        session.trust()
        session.forwarded = True
        parser = RequestParser()
        return session, parser, engine_for(session, self._table, parser, on_ready)

    def now_ms(self) -> int:
        """Return the time, Unix milliseconds."""
        return int(self._wall() * 1000)

    def poll(self, go_on: Callable[[], None]) -> None:
        """Call back a little later: a pause holds commands up."""
        self._clock.callLater(_POLL_SECONDS, go_on)

    def done_with(self, desk: _Desk) -> None:
        """Take a desk back where the next message can have it."""
        if desk.clean and len(self._idle) < _IDLE_MAX_COUNT:
            self._idle.append(desk)


class _Desk:
    """Runs the commands of one message at a time."""

    __slots__ = ("_longest", "_parser", "_replies", "_serving", "_size", "_waiting", "engine", "handler", "session")

    def __init__(self, handler: CommandHandler) -> None:
        self.handler = handler
        self.session, self._parser, self.engine = handler.open_desk(self._go_on)
        self._replies: list[bytes] = []
        self._size = 0
        self._longest = 0
        self._waiting: Deferred[CommandReply] | None = None
        self._serving = False

    @property
    def clean(self) -> bool:
        """Whether nothing is left of the last message."""
        return not (self.session.closing or self.engine.stalled or self.engine.buffered_bytes)

    def serve(self, commands: bytes) -> CommandReply | Deferred[CommandReply]:
        """Run commands; return their replies, or when they will be there."""
        self._serving = True
        return self.answer(self.engine.feed(commands, self.handler.now_ms()))

    def served(self, size: int) -> None:
        """Hear that compiled code has run all commands, and answered with so many bytes."""
        if size > LARGE_REPLY_BYTES:
            self.handler.room.spent(size)
        self.handler.done_with(self)

    def answer(self, replies: bytes) -> CommandReply | Deferred[CommandReply]:
        """Return the answer to commands of which these are the first replies, or when it will be there."""
        link: Any = self.session.asker
        self._longest = link.carries(CommandReply.TYPE) - REPLY_HEAD_BYTES if link is not None else 0
        if len(replies) <= min(self._longest, LARGE_REPLY_BYTES) and not self.engine.stalled:
            # The bulk of all.
            self._serving = False
            self.handler.done_with(self)
            return CommandReply(replies)
        self._replies = []
        self._size = 0
        self._run(replies)
        if self._is_over:
            return self._finish()
        self._waiting = Deferred()
        return self._waiting

    def _run(self, replies: bytes) -> None:
        """Keep the first replies; run until all is done, or something has to be waited for."""
        engine = self.engine
        self._serving = True
        self._keep(replies)
        while engine.stalled and not engine.waiting and replies and not self._is_full:
            replies = engine.feed(b"", self.handler.now_ms())
            self._keep(replies)
        self._serving = False
        if engine.stalled and not engine.waiting and not self._is_over:
            self.handler.poll(self._go_on)

    def _go_on(self) -> None:
        if self._serving or self._waiting is None:
            return
        self._serving = True
        self._run(self.engine.feed(b"", self.handler.now_ms()))
        if self._is_over:
            waiting, self._waiting = self._waiting, None
            waiting.callback(self._finish())

    @property
    def _is_over(self) -> bool:
        """Whether all was run, or as much as one frame takes the replies of: of the rest the asker asks again."""
        return not self.engine.stalled or (self._is_full and not self.engine.waiting)

    @property
    def _is_full(self) -> bool:
        return self._size >= FORWARD_REPLIES_BYTES or (0 < self._longest <= self._size * _FULL_SHARE)

    def _keep(self, replies: bytes) -> None:
        room = self._longest - self._longest // _FULL_SHARE - self._size
        if self._longest and len(replies) > room:
            replies = fitting(replies, room, self._longest, first=not self._size)
        self._size += len(replies)
        self._replies.append(replies)

    def _finish(self) -> CommandReply:
        reply = CommandReply(b"".join(self._replies))
        self._replies = []
        if self._size > LARGE_REPLY_BYTES:
            self.handler.room.spent(self._size)
        self.handler.done_with(self)
        return reply


def _is_meant(entry: Any) -> bool:
    """Whether a command, or one of its subcommands, is for other nodes' clients too: it is on data, or about the cluster."""
    if entry.cluster_wide or not entry.touches_session:
        return True
    return any(not sub.touches_session for sub in entry.subcommands.values())

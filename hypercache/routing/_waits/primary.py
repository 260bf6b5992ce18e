"""The primary's end of forwarded waits: the blocked clients of other members stand in its wait queues like its own.

A reply is written to the link before the writer's reply, unless it waits for a majority or an fsync. The primary returns a
member's waits instead of serving them while that member is silent or late, or has 64 MiB of unreleased replies.
"""

from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from hypercache.errors import MessageTooLargeError, RequestError
from hypercache.levels import ASYNC
from hypercache.limits import KIB, MIB
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.resp import RequestParser
from hypercache.resp.execution._put_back import put_back
from hypercache.resp.execution.failover import SLOT_LOST
from hypercache.resp.execution.waiters import BlockedClient
from hypercache.resp.replies import bulks, error
from hypercache.resp.session import internal_session
from hypercache.routing._waits.protocol import (
    ABANDON,
    BLOCKED,
    CANCEL,
    RECOVERY_SECONDS,
    RELEASE,
    RETURNED,
    SERVED,
    SERVING,
    send_now,
)
from hypercache.routing.forwarding import NOT_YET_REPLY, must_reroute
from hypercache.wire.codes import CommandFlag
from hypercache.wire.messages import EndWaits, StartWait, WaitUpdate, WaitUpdates

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp import ServerContext, Session
    from hypercache.resp.execution.blocking import WaitQueues
    from hypercache.resp.table import Command
    from hypercache.routing.command_handler import CommandHandler
    from hypercache.routing.router import Router

CONFIRM_SECONDS: Final = 0.01
"""`BLOCKED` goes with the next reply or after this time, if the link has just had an update. That saves a message per job."""

KEPT_REPLIES_MAX_BYTES: Final = 64 * MIB
"""The replies that a member has not released. Beyond this, its waits are returned instead of served."""

_KEPT_REPLY_BYTES: Final = 500  # the overhead of each
_UPDATES_MAX_BYTES: Final = 32 * KIB  # a larger reply has a message of its own, which may be fragmented and overtaken
_UPDATE_BYTES: Final = 25
_KNOWN_REQUESTS_MAX_COUNT: Final = 4096  # all are forgotten at this number
_KNOWN_REQUEST_MAX_BYTES: Final = 512
_SESSIONS_MAX_COUNT: Final = 4096  # per link; all are forgotten at this number
_NO_STREAM_RETRY_SECONDS: Final = 0.1
_TOO_LARGE: Final = error("ERR the reply is too large for the link between two nodes")
_TRACKING: Final = int(CommandFlag.TRACKED | CommandFlag.TELLS_OWN)
_TELLS_OWN: Final = int(CommandFlag.TELLS_OWN)


class _Served(NamedTuple):
    """A reply that its client's node may not have yet."""

    sender: _Sender
    update: WaitUpdate
    session: Session
    entry: Command
    request: list[bytes]
    number: int  # the order of serving
    out_of_sync_count: int  # `Router.out_of_sync_count` when the wait began


class _Member:
    """The waits of one boot of another member, by token. They outlast its links."""

    def __init__(self) -> None:
        self.clients: dict[int, ForwardedClient] = {}
        self.served: dict[int, _Served] = {}
        self.served_bytes = 0
        self.link_count = 0  # including the lost links whose waits can still be settled


class _Sender:
    """One link of a member, and the updates for it. ``changed`` schedules the replication of this node's changes."""

    def __init__(self, link: PeerLink, member: _Member, clock: IReactorTime, changed: Callable[[], None]) -> None:
        self.link, self.member = link, member
        self._changed = changed
        # By store, protocol, flags and client. An attempt leaves no state in a session, so the client's next wait reuses it.
        self.sessions: dict[tuple[str, int, int, str, bytes], Session] = {}
        self._clock = clock
        self._updates: list[WaitUpdate] = []
        self._size = 0
        self._timer: Any = None  # active for `CONFIRM_SECONDS` after an update

    def is_absent(self) -> bool:
        """Return whether a reply may not reach the member, or the member may have given its waits up."""
        link = self.link
        if not link.usable or link.is_late or self.member.served_bytes > KEPT_REPLIES_MAX_BYTES:
            return True
        now = self._clock.seconds()
        return bool(now - link.last_received > link.max_gap and link.silence(now) > link.max_gap)

    def interruption(self) -> str:
        """Return the `Session.interruption` of an attempt that has had to wait."""
        return SLOT_LOST if self.is_absent() else ""

    def add(self, update: WaitUpdate) -> None:
        """Queue an update for `flush`."""
        size = _UPDATE_BYTES + len(update.reply) + len(update.request)
        if self._size + size > _UPDATES_MAX_BYTES:
            if size > _UPDATES_MAX_BYTES and update.status == SERVED:
                self._updates.append(WaitUpdate(SERVING, update.token, size, b"", b""))
                self.flush()
                self._send_large(update)
                return
            self.flush()
        self._updates.append(update)
        self._size += size

    def _send_large(self, update: WaitUpdate) -> None:
        if not self.link.connected_now or update.token not in self.member.served:
            return
        try:
            send_now(self.link, WaitUpdates((update,)))
        except MessageTooLargeError:
            send_now(self.link, WaitUpdates((WaitUpdate(SERVED, update.token, update.value, _TOO_LARGE, b""),)))
        except RequestError:
            self._clock.callLater(_NO_STREAM_RETRY_SECONDS, self._send_large, update)

    def flush_soon(self) -> None:
        """Send the updates now if the link has been idle, and otherwise within `CONFIRM_SECONDS`."""
        if self._timer is None:
            self.flush()

    def flush(self) -> None:
        """Send the updates."""
        updates, self._updates, self._size = self._updates, [], 0
        if updates and self.link.connected_now:
            if self._timer is None:
                self._timer = self._clock.callLater(CONFIRM_SECONDS, self._on_timer)
            send_now(self.link, WaitUpdates(tuple(updates)))

    def _on_timer(self) -> None:
        self._timer = None
        self.flush()
        # Most attempts are replicated with the write that they follow. This covers the others.
        self._changed()


class ForwardedClient(BlockedClient):
    """A blocked client of another member. That member has its timer, and counts it."""

    __slots__ = ("end_action", "handler", "is_confirmed", "out_of_sync_count", "received", "sender", "sent_count", "token")

    handler: WaitHandler
    sender: _Sender
    token: int
    received: list[bytes]  # the request as the member has it
    out_of_sync_count: int  # `Router.out_of_sync_count` at its arrival
    sent_count: int  # `Channels.sent_count` at its arrival
    end_action: int  # the last `WaitEnd.action`; 0 for none
    is_confirmed: bool  # whether the member's last update is `BLOCKED`

    def is_absent(self) -> bool:
        """Return whether the wait must be returned instead of served. During an import, the client's node checks each write."""
        return self.sender.is_absent() or (self.session.server.admission.write_watch.is_on and self.entry.may_write)

    def leave(self) -> None:
        """Return the wait."""
        self.end(b"")

    def block(self) -> None:
        """Report that the client waits."""
        if not self.is_confirmed:
            self.is_confirmed = True
            self.sender.add(self.update(BLOCKED))
            self.sender.flush_soon()

    def reply_delayed(self) -> None:
        """Report that the outcome of a write would be unknown after a failover."""
        if self.is_confirmed and self.entry.may_write:
            self.is_confirmed = False
            self.handler.send(self.sender, WaitUpdate(SERVING, self.token, 0, b"", b""))

    def update(self, status: int, position: int = 0) -> WaitUpdate:
        """Return an update with all that the member needs to continue the wait elsewhere."""
        return WaitUpdate(
            status, self.token, position, self.timeout_reply, b"" if self.request is self.received else bulks(self.request)
        )


class WaitHandler:
    """Runs the blocking commands that other members forward. ``commands`` is the handler of their other commands."""

    def __init__(self, server: ServerContext, router: Router, commands: CommandHandler, clock: IReactorTime) -> None:
        assert server.waiting is not None, "a node has a clock"
        self._server, self._router, self._commands, self._clock = server, router, commands, clock
        self._waiting: WaitQueues = server.waiting
        self._members: dict[tuple[int, int], _Member] = {}  # by node id and boot number
        self._senders: dict[PeerLink, _Sender] = {}
        self._unflushed: dict[_Sender, None] = {}
        self._is_batching = False
        self._parser = RequestParser()
        # By request and protocol version: the command, the arguments and the reply at the timeout. Workers repeat their requests,
        # and need neither parsing nor a first attempt then, which saves a sixth of a job.
        self._known: dict[tuple[bytes, int], tuple[Command, list[bytes], bytes]] = {}
        self._waiting.turn_ended.subscribe(self._flush)

    def handlers(self) -> list[OneWayHandler]:
        """Return the handlers of StartWait and EndWaits."""
        return [OneWayHandler(StartWait, self._on_start), OneWayHandler(EndWaits, self._on_ends)]

    # Messages

    def _on_start(self, link: PeerLink, message: StartWait) -> None:
        sender = self._senders.get(link) or self._add_sender(link)
        server, member, token = self._server, sender.member, message.token
        server.keyspace.advance(self._commands.now_ms())
        session = self._session_for(sender, message)
        known = self._known.get((message.request, message.resp)) or self._parse(message.request)
        if session is None or known is None or server.halts or token in member.clients:
            # The member forwards an ordinary attempt, which waits or gets the error.
            self.send(sender, WaitUpdate(RETURNED, token, 0, b"", b""))
            return
        if self._commands.begun is not None:
            self._commands.begun.record(link, message.number)
        entry, request, timeout_reply = known
        client = ForwardedClient(self._waiting, session, entry, request, timeout_reply, partial(self._ended, member, token))
        client.handler, client.sender, client.token, client.received = self, sender, token, request
        client.out_of_sync_count, client.end_action, client.is_confirmed = self._router.out_of_sync_count, 0, False
        client.since = self._clock.seconds() - message.waited / 1e6
        client.sent_count = server.channels.sent_count
        member.clients[token] = client
        self._waiting.admit(client)
        if not client.is_confirmed:
            self._commands.changed()
        elif not timeout_reply and entry.built_in and len(message.request) <= _KNOWN_REQUEST_MAX_BYTES:
            if len(self._known) >= _KNOWN_REQUESTS_MAX_COUNT:
                self._known.clear()
            self._known[message.request, message.resp] = entry, request, client.timeout_reply

    def _parse(self, data: bytes) -> tuple[Command, list[bytes], bytes] | None:
        """Return a value as in `_known`, without a reply; None unless the data is one request that may block."""
        request, used, _ = self._parser.first(data)
        entry = self._server.table.resolve(request) if request and used == len(data) else None
        if not request or entry is None or entry.blocks is None or not entry.accepts(len(request)):
            return None
        return None if entry.blocks.seconds(request) is None else (entry, request, b"")

    def _session_for(self, sender: _Sender, message: StartWait) -> Session | None:
        """Return the session for a message's command; None if the store is unknown or has no primary."""
        server, name = self._server, (message.store, message.resp, message.flags, message.address, message.name)
        store = server.keyspace.named(message.store)
        if store is None or store.log is not None:
            return None
        session = sender.sessions.get(name)
        if session is None or session.store is not store:
            if len(sender.sessions) >= _SESSIONS_MAX_COUNT:
                sender.sessions.clear()
            session = sender.sessions[name] = internal_session(server, store, store.now_ms)
            session.forwarded, session.origin_link, session.interruption = True, sender.link, sender.interruption
            session.resp = 3 if message.resp == 3 else 2
            session.address, session.name = message.address, message.name
        if message.flags & _TRACKING and (near := server.cluster.near) is not None:
            session.tracking = near.reader(sender.link, skips_own_writes=bool(message.flags & _TELLS_OWN))
        return session

    def _on_ends(self, link: PeerLink, message: EndWaits) -> None:
        sender = self._senders.get(link) or self._add_sender(link)
        member, abandoned = sender.member, []
        self._is_batching = True
        try:
            for end in message.ends:
                if (client := member.clients.get(end.token)) is not None:
                    client.sender, client.end_action = sender, end.action
                    client.leave()
                elif end.action == RELEASE:
                    self._release(member, end.token)
                elif end.action == CANCEL and (served := member.served.get(end.token)) is not None:
                    if served.sender is not sender:
                        member.served[end.token] = served._replace(sender=sender)
                        self.send(sender, served.update)
                else:
                    if (served := self._release(member, end.token)) is not None:
                        abandoned.append(served)
                    self.send(sender, WaitUpdate(RETURNED, end.token, 0, b"", b""))
        finally:
            self._is_batching = False
        self._flush()
        # In this order, the elements get their former positions.
        for served in sorted(abandoned, key=lambda each: -each.number):
            self._undo(served)

    # Replies

    def _ended(self, member: _Member, token: int, reply: bytes) -> None:
        client = member.clients.pop(token)
        sender, session = client.sender, client.session
        if client.end_action == RELEASE:
            return
        copies = self._server.cluster.copies
        position = 0 if copies is None else copies.written.position()
        if not reply or reply in client.empty_replies or must_reroute(reply) or reply == NOT_YET_REPLY:
            self.send(sender, client.update(RETURNED, position))
            return
        update = WaitUpdate(SERVED, token, position, reply, b"")
        served = _Served(
            sender, update, session, client.entry, client.request, next(self._waiting.arrivals), client.out_of_sync_count
        )
        if client.end_action == ABANDON:
            self.send(sender, client.update(RETURNED))
            self._clock.callLater(0, self._undo, served)
            return
        member.served[token] = served
        member.served_bytes += _KEPT_REPLY_BYTES + len(reply)
        channels = self._server.channels
        if channels.is_tracked:
            channels.send_invalidations()
        if channels.sent_count == client.sent_count or channels.remote.is_delivered(client.sent_count):
            self.send(sender, update)
        else:
            # Like any reply, it follows the notifications that its command and the push have caused.
            client.reply_delayed()
            channels.remote.after_delivery(sender.link, partial(self.send, sender, update), client.sent_count)

    def send(self, sender: _Sender, update: WaitUpdate) -> None:
        """Send an update before the reply to the write that has caused it, in one message with others of that write."""
        sender.add(update)
        if self._is_batching or self._waiting.is_serving:
            self._unflushed[sender] = None
        else:
            sender.flush()

    def _flush(self) -> None:
        while self._unflushed:
            self._unflushed.popitem()[0].flush()

    def _release(self, member: _Member, token: int) -> _Served | None:
        served = member.served.pop(token, None)
        if served is not None:
            member.served_bytes -= _KEPT_REPLY_BYTES + len(served.update.reply)
        return served

    def _undo(self, served: _Served) -> None:
        """Put back the data of a reply that no client has got, unless a failover may have done that."""
        self._server.keyspace.advance(self._commands.now_ms())
        if served.session.store.level != ASYNC or served.out_of_sync_count == self._router.out_of_sync_count:
            put_back(served.session, served.entry, served.request, served.update.reply)
            self._commands.changed()

    # Links

    def _add_sender(self, link: PeerLink) -> _Sender:
        name = link.node_id, link.boot
        member = self._members.setdefault(name, _Member())
        member.link_count += 1
        sender = self._senders[link] = _Sender(link, member, self._clock, self._commands.changed)
        link.when_lost().addCallback(lambda _: self._link_lost(sender))
        return sender

    def _link_lost(self, sender: _Sender) -> None:
        member = sender.member
        del self._senders[sender.link]
        sender.sessions.clear()
        for client in [each for each in member.clients.values() if each.sender is sender]:
            client.leave()
        if member.clients or member.served:
            self._clock.callLater(RECOVERY_SECONDS, self._forget, sender)
        else:
            self._forget(sender)

    def _forget(self, sender: _Sender) -> None:
        """Drop the replies of a lost link that no other link has settled. Their `RELEASE` may have been lost with it."""
        link, member = sender.link, sender.member
        for token in [token for token, served in member.served.items() if served.sender is sender]:
            self._release(member, token)
        member.link_count -= 1
        if not member.link_count:
            del self._members[link.node_id, link.boot]

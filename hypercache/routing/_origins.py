"""Finds the client of a forwarded command, for the audit log and the command logs.

A Command message names no client, because few commands are logged. A node that logs one sends an OriginQuery on the same link.
That precedes the CommandReply, so the sender still knows the clients whose commands are in the message.

A command's *offset* is the number of bytes from its start to the end of the message. Unlike a count from the start, it does not
change when an engine drops the input that has run.
"""

from bisect import bisect_left
from contextlib import suppress
from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, gatherResults
from zope.interface import implementer

from hypercache.errors import RequestError
from hypercache.interfaces import IMessageHandler
from hypercache.resp._client_identity import ClientIdentity, identify
from hypercache.resp.acl._audit import shown
from hypercache.resp.session import Session
from hypercache.routing._limits import FORWARD_CLIENT_NAME_MAX_BYTES
from hypercache.wire import ErrorCode
from hypercache.wire.messages import GenericError, Origin, OriginQuery, Origins

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.factory import PeerContext
    from hypercache.wire import Message

    Found = Callable[[ClientIdentity | None], None]

_ANY_OFFSET: Final = (1 << 32) - 1
_OVERDUE_MAX_COUNT: Final = 1024
"""The messages whose clients are remembered after a timeout. The oldest is forgotten first."""
_WAITING_MAX_COUNT: Final = 10_000
"""The log entries of one message that may wait for their clients. Further ones get none."""
_LINK_REQUESTS_MAX_COUNT: Final = 512
"""With so many requests pending on a link, no query is sent, so that queries never take the place of other requests."""


class OriginFinder:
    """The `Session.find_client` of forwarded commands. It sends at most one query per message."""

    def __init__(self, session: Session, engine: Any) -> None:
        self._session = session
        self._engine = engine
        self._query: _Query | None = None

    def __call__(self, done: Found) -> None:
        """Report the client of the running command, or None if it is unknown."""
        link: Any = self._session.origin_link
        number = self._engine.message_number
        if link is None or not number:
            done(None)
            return
        if self._query is None or (self._query.link, self._query.number) != (link, number):
            self._query = _Query(link, number)
        self._query.find(self._engine.running_offset(), done)


class _Query:
    """The clients of one message."""

    def __init__(self, link: Any, number: int) -> None:
        self.link = link
        self.number = number
        self._origins: list[Origin] = []  # by ascending offset
        self._waiting: list[tuple[int, Found]] | None = None  # None unless the response is pending
        if len(link.exchanges) < _LINK_REQUESTS_MAX_COUNT:
            with suppress(RequestError):
                link.ask(OriginQuery(number), self._on_response)
                self._waiting = []

    def find(self, offset: int, done: Found) -> None:
        if self._waiting is not None and len(self._waiting) < _WAITING_MAX_COUNT:
            self._waiting.append((offset, done))
            return
        index = bisect_left(self._origins, offset, key=attrgetter("offset"))
        if index == len(self._origins):
            done(None)
        else:
            found = self._origins[index]
            done(ClientIdentity(found.client_id, found.address, found.name, found.user, found.subject, found.member))

    def _on_response(self, number: int, response: Message | RequestError) -> None:
        if isinstance(response, Origins):
            self._origins = sorted(response.origins, key=attrgetter("offset"))
        waiting, self._waiting = self._waiting or [], None
        for offset, done in waiting:
            self.find(offset, done)


@implementer(IMessageHandler)
class OriginHandler:
    """Answers OriginQuery for the commands that this member has forwarded."""

    message_type = OriginQuery.TYPE
    requires_auth = True

    def __init__(self) -> None:
        self._overdue: dict[int, list[Origin]] = {}  # by request number

    def handle(self, context: PeerContext, message: OriginQuery) -> Message | Deferred[Origins]:
        """Respond with the clients of a message; with none if it is unknown."""
        if not context.member:
            return GenericError(ErrorCode.NOT_AUTHORIZED, 0, "only members learn about clients")
        pending = context.link.exchanges.numbered.get(message.number)
        if pending is None:
            return Origins(tuple(self._overdue.get(message.number, ())))
        # A response callback names its sender, or the callback that it wraps, in the attribute `sender`.
        sender: Any = pending.sink
        while hasattr(sender, "sender"):
            sender = sender.sender
        # The dispatcher accepts no subclass of Deferred.
        response: Deferred[Origins] = Deferred()
        _origins_of(sender).addCallback(lambda origins: response.callback(Origins(tuple(origins))))
        return response

    def timed_out(self, number: int, sender: object) -> None:
        """Remember the clients of a message that is no longer pending. Its commands may still be running."""
        if len(self._overdue) >= _OVERDUE_MAX_COUNT:
            del self._overdue[next(iter(self._overdue))]
        _origins_of(sender).addCallback(partial(self._overdue.__setitem__, number))


def note_timeout(session: object, number: int, sender: object) -> None:
    """Pass a message that has timed out to the `OriginHandler` of one of its sessions."""
    if isinstance(session, Session) and session.server.cluster.forward_timed_out is not None:
        session.server.cluster.forward_timed_out(number, sender)


def _origins_of(sender: Any) -> Deferred[list[Origin]]:
    """Return the clients of a message. ``sender`` is a bundle, a session, or anything else for the member's own commands."""
    sessions = sender.sessions() if hasattr(sender, "sessions") else [(_ANY_OFFSET, sender)]
    return gatherResults([_origin_of(offset, session) for offset, session in sessions if isinstance(session, Session)])


def _origin_of(offset: int, session: Session) -> Deferred[Origin]:
    origin: Deferred[Origin] = Deferred()

    def found(client: ClientIdentity) -> None:
        texts = map(shown, (client.member or session.server.users.audit.node, client.address, client.user, client.subject))
        member, address, user, subject = texts
        name = client.name[:FORWARD_CLIENT_NAME_MAX_BYTES]
        origin.callback(Origin(offset, client.client_id, member, address, user, subject, name))

    # A plug-in's command that was forwarded to this node may have forwarded its own calls.
    identify(session, found)
    return origin

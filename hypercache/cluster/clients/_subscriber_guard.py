"""Disconnects the subscribers that may have missed a message. That is the only way to tell a Redis client.

When the link to another member ends, what happens next decides:

====================================  ==================================================================
the member                            who is disconnected
====================================  ==================================================================
stops gracefully, or is removed       nobody
has died with its link                the subscribers of keyspace events, if it was a primary
links again                           those that it reports (`hypercache.cluster.clients._loss_reports`)
restarts later, or stays unreachable  all, because it may have published meanwhile
====================================  ==================================================================
"""

import re
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary

import msgspec
from twisted.logger import Logger

from hypercache.cluster.clients._limits import DIED_WITH_LINK_SECONDS, LOSS_REPORT_MAX_SECONDS
from hypercache.cluster.clients._loss_reports import Loss, reports_losses
from hypercache.cluster.clients.barrier import serves_clients
from hypercache.net.peers.shutdown import SHUTTING_DOWN
from hypercache.resp.pubsub.channels import may_match_key_events
from hypercache.resp.sentinel_events import EVENT_CHANNELS
from hypercache.store.keyspace import store_name
from hypercache.wire import NodeType
from hypercache.wire.messages import Publish

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.nodes.members import Member
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp import ServerContext, Session

_log = Logger()
_OWN_CHANNELS: Final = EVENT_CHANNELS | {b"__redis__:invalidate"}
"""Each member publishes on these for its own clients."""
_NUMBER_MAX_DIGITS: Final = 10
_ONE_DATABASE: Final = re.compile(rb"__key(?:space|event)@([^*?[\\]+?)__:")


class _Gap(msgspec.Struct, eq=False):
    """The time from the end of a member's link until its report."""

    link: PeerLink
    may_have_died: bool  # whether a closed port or a restart still shows that the member has died with the link


class SubscriberGuard:
    """The receiver's side of the loss reports, and an observer of the links.

    Args:
        member_of: returns the member with an id; None if it was removed.
        is_primary: returns whether a node is a primary of a store.
        is_responsive: returns whether a link has worked until now, so that its peer has not published without waiting for it.
    """

    def __init__(
        self,
        server: ServerContext,
        clock: IReactorTime,
        *,
        member_of: Callable[[int], Member | None],
        is_primary: Callable[[int, str], bool],
        is_responsive: Callable[[PeerLink], bool],
    ) -> None:
        self._server = server
        self._clock = clock
        self._member_of = member_of
        self._is_primary = is_primary
        self._is_responsive = is_responsive
        self._gaps: dict[int, _Gap] = {}
        # Until a link's first report has ended, the clients that it concerns: those that have subscribed before the link began.
        self._earlier: WeakKeyDictionary[PeerLink, set[Session]] = WeakKeyDictionary()

    # Links

    def link_up(self, link: PeerLink) -> None:
        """Expect the member's report, unless it cannot give one."""
        if not serves_clients(link):
            return
        link.dropped.subscribe(self._on_dropped)
        gap = self._gaps.get(link.node_id)
        if gap is not None and (link.boot != gap.link.boot or not reports_losses(link)):
            del self._gaps[link.node_id]
            if link.boot == gap.link.boot or not gap.may_have_died:
                self.disconnect(Loss.ALL)
        if reports_losses(link):
            self._earlier[link] = {each for sessions in self._server.channels.subscribers.values() for each in sessions}

    def link_down(self, link: PeerLink) -> None:
        """Begin a gap, unless one of the two members stops or the peer is removed."""
        node, shutdown = link.node_id, link.shutdown
        if not serves_clients(link) or shutdown.is_peer_stopping or link.ending == SHUTTING_DOWN:
            return
        if self._member_of(node) is None:
            link.when_lost().addCallback(self._on_removed, link)
            return
        if not shutdown.is_received:
            # The peer may take a report for delivered that has not arrived.
            self.disconnect(Loss.ALL, among=self._earlier.pop(link, ()))
            if link.greeting is not None and link.greeting.node_type == NodeType.CACHE:
                self._close(self._subscribers_of_events(lambda store: self._is_primary(node, store)))
        if node not in self._gaps:
            gap = self._gaps[node] = _Gap(link, self._is_responsive(link))
            self._clock.callLater(DIED_WITH_LINK_SECONDS, self._check_death, gap)

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Expect a report on the new link. The old one still delivers its messages."""
        self.link_up(new)

    def _on_removed(self, _: None, link: PeerLink) -> None:
        if not link.shutdown.is_received:
            self.disconnect(Loss.ALL)

    def _check_death(self, gap: _Gap) -> None:
        node = gap.link.node_id
        if self._gaps.get(node) is not gap:
            return
        member = self._member_of(node)
        if gap.may_have_died and (member is None or member.is_port_closed):
            del self._gaps[node]
        else:
            gap.may_have_died = False
            self._clock.callLater(LOSS_REPORT_MAX_SECONDS - DIED_WITH_LINK_SECONDS, self._stop_waiting, gap)

    def _stop_waiting(self, gap: _Gap) -> None:
        if self._gaps.get(gap.link.node_id) is gap:
            del self._gaps[gap.link.node_id]
            self.disconnect(Loss.ALL)

    def _on_dropped(self, message_type: int) -> None:
        if message_type == Publish.TYPE:
            self.disconnect(Loss.ALL)

    # Losses

    def on_report(self, link: PeerLink, loss: int, channel: bytes) -> None:
        """Handle one entry of a member's report."""
        if loss == Loss.END:
            self._earlier.pop(link, None)
            self._gaps.pop(link.node_id, None)
        else:
            self.disconnect(loss, channel, among=self._earlier.get(link))

    def disconnect(self, loss: int, channel: bytes = b"", among: Collection[Session] | None = None) -> None:
        """Close the connections that a `Loss` concerns, after the messages that they have so far. No command must be running."""
        channels = self._server.channels
        if loss in (Loss.CHANNEL, Loss.SHARD):
            groups = [sessions for _, sessions, _ in channels.subscribers_of(loss, channel)]
        elif loss == Loss.ALL:
            groups = [sessions for (_, text), sessions in channels.subscribers.items() if text not in _OWN_CHANNELS]
        else:
            groups = self._subscribers_of_events(lambda store: channel in (b"", store.encode()))
        self._close(groups, among)

    def _subscribers_of_events(self, is_affected: Callable[[str], bool]) -> list[dict[Session, None]]:
        keyspace, groups = self._server.keyspace, []
        for name, sessions in self._server.channels.subscribers.items():
            text = name[1]
            # A pattern such as `*` matches the channels of events even if none are enabled.
            if not may_match_key_events(name) or (keyspace.events is None and not text.startswith(b"__key")):
                continue
            database = _ONE_DATABASE.match(text)
            if database is None or is_affected(self._store_of(database[1])):
                groups.append(sessions)
        return groups

    def _store_of(self, database: bytes) -> str:
        if database.isdigit() and len(database) <= _NUMBER_MAX_DIGITS:
            return self._server.keyspace.mapped.get(int(database)) or store_name(int(database))
        return database.decode(errors="replace")

    def _close(self, groups: list[dict[Session, None]], among: Collection[Session] | None = None) -> None:
        sessions = {each: None for group in groups for each in group if among is None or each in among}
        if sessions:
            _log.warn("disconnecting {count} subscribers that may have missed messages", count=len(sessions))
        for session in sessions:
            if (client := self._server.clients.get(session.client_id)) is not None:
                self._server.channels.leave_all(session)
                client.finish()

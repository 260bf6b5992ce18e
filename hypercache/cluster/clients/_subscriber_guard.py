"""Disconnects the subscribers that may have missed a message. That is the only way to tell a Redis client.

Only the process that has published can report what a subscriber has missed (`hypercache.cluster.clients._loss_reports`). So while
a member has no link, what happens next decides:

==========================================  ============================================================
the member                                  who is disconnected
==========================================  ============================================================
has stopped gracefully, and starts again    nobody
links again in time, as the same process    those that it reports
stays unreachable                           all, and again when it returns or is removed
restarts or is removed without its goodbye  all
==========================================  ============================================================
"""

import re
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary

import msgspec
from twisted.logger import Logger

from hypercache.cluster.clients._limits import LOSS_REPORT_MAX_SECONDS
from hypercache.cluster.clients._loss_reports import FIRST_LINK, Loss, reports_losses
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
    from hypercache.cluster_state.state import ControlState
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp import ServerContext, Session

_log = Logger()
_OWN_CHANNELS: Final = EVENT_CHANNELS | {b"__redis__:invalidate"}
"""Each member publishes on these for its own clients."""
_NUMBER_MAX_DIGITS: Final = 10
_ONE_DATABASE: Final = re.compile(rb"__key(?:space|event)@([^*?[\\]+?)__:")


class _Gap(msgspec.Struct, eq=False):
    """The time in which a member has no link, until its report."""

    boot: int  # the process that must report. If a later one appears, this one has ended unseen
    may_have_published: bool  # False after a goodbye, until the member is known to run on
    was_linked: bool = False  # whether that process has had a link, so that its report cannot be its first
    is_overdue: bool = False  # if so, this node may have been cut off, and have missed whole lives of other members


class SubscriberGuard:
    """The receiver's side of the loss reports, and an observer of the links.

    Args:
        member_of: returns the member with an id; None if it was removed.
        is_primary: returns whether a node is a primary of a store.
    """

    def __init__(
        self,
        server: ServerContext,
        clock: IReactorTime,
        *,
        member_of: Callable[[int], Member | None],
        is_primary: Callable[[int, str], bool],
    ) -> None:
        self._server = server
        self._clock = clock
        self._member_of = member_of
        self._is_primary = is_primary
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
        if gap is not None and (link.boot > gap.boot or gap.is_overdue or (gap.was_linked and not reports_losses(link))):
            self._give_up(link.node_id)
        elif not reports_losses(link):
            self._gaps.pop(link.node_id, None)
        if reports_losses(link):
            self._earlier[link] = {each for sessions in self._server.channels.subscribers.values() for each in sessions}

    def link_down(self, link: PeerLink) -> None:
        """Begin a gap, unless this member stops or the peer is removed."""
        node, shutdown = link.node_id, link.shutdown
        if not serves_clients(link) or link.ending == SHUTTING_DOWN:
            return
        if shutdown.is_peer_stopping:
            self._gaps[node] = _Gap(link.boot + 1, may_have_published=False)
            return
        has_reported = link not in self._earlier
        if self._member_of(node) is None:
            link.when_lost().addCallback(self._on_removed, link)
            return
        if not shutdown.is_received:
            # The peer may take a report for delivered that has not arrived.
            self.disconnect(Loss.ALL, among=self._earlier.pop(link, ()))
            if link.greeting is not None and link.greeting.node_type == NodeType.CACHE:
                self._close(self._subscribers_of_events(lambda store: self._is_primary(node, store)))
        if node not in self._gaps or not self._gaps[node].was_linked:
            gap = self._gaps[node] = _Gap(link.boot, may_have_published=not shutdown.is_received, was_linked=has_reported)
            self._clock.callLater(LOSS_REPORT_MAX_SECONDS, self._stop_waiting, node, gap)

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Expect a report on the new link. The old one still delivers its messages."""
        self.link_up(new)

    def _on_removed(self, _: None, link: PeerLink) -> None:
        if not link.shutdown.is_received:
            self.disconnect(Loss.ALL)

    def state_changed(self, state: ControlState) -> None:
        """Follow the members without a link: they join, restart and are removed."""
        for node in [node for node in self._gaps if self._member_of(node) is None]:
            if self._gaps.pop(node).may_have_published:
                self.disconnect(Loss.ALL)
        for node, committed in state.members.items():
            member = self._member_of(node)
            if member is None or member.link is not None or not member.extended or member.node_type == NodeType.STORAGE:
                continue
            if node in self._gaps and committed.boot > self._gaps[node].boot:
                self._give_up(node)
            gap = self._gaps.setdefault(node, _Gap(committed.boot, may_have_published=True))
            if committed.boot == gap.boot and not gap.was_linked:
                gap.may_have_published = True

    def _stop_waiting(self, node: int, gap: _Gap) -> None:
        if self._gaps.get(node) is gap:
            gap.is_overdue = gap.may_have_published = True
            self.disconnect(Loss.ALL)

    def _give_up(self, node: int) -> None:
        """End a gap for which no report can come."""
        del self._gaps[node]
        self.disconnect(Loss.ALL)

    def _on_dropped(self, message_type: int) -> None:
        if message_type == Publish.TYPE:
            self.disconnect(Loss.ALL)

    # Losses

    def on_report(self, link: PeerLink, loss: int, channel: bytes) -> None:
        """Handle one entry of a member's report."""
        if loss == Loss.END:
            earlier, gap = self._earlier.pop(link, None), self._gaps.pop(link.node_id, None)
            if gap is not None and gap.was_linked and channel == FIRST_LINK:
                # It has restarted without its data directory, and repeats its boot number.
                self.disconnect(Loss.ALL, among=earlier)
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

"""Tells the members that this node is busy and not dead, and handles their reports (docs/internals/links.md, "Busy nodes").

The node that dialled a direct link opens a second connection, the *busy connection*, which carries only Busy frames. A cache node
encodes these in advance, through all layers and TLS. A thread sends them while the reactor is late. Only the reactor refills the
queues, so a node that hangs falls silent after ``timeout``. A kill, a freeze or a partition silences it at once. A disk that
blocks the reactor does so within a second.

Long work that lets the reactor run, such as a script, is reported on the links themselves.

A replaced link may still await the reply to such work, so it stays open for as long as the node at either end is busy.
"""

import threading
from functools import partial
from itertools import count
from math import ceil, inf
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from twisted.internet.defer import CancelledError, ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from zope.interface import implementer

from hypercache.cluster._limits import BUSY_KEEPALIVE_SECONDS
from hypercache.core._compiled import BusySender
from hypercache.interfaces import IMessageHandler
from hypercache.limits import BUSY_INTERVAL_SECONDS, BUSY_RECENT_SECONDS, EXPIRY_TICK_SECONDS, REST_TICK_SECONDS, STALL_SECONDS
from hypercache.listeners import Listeners
from hypercache.net.reactor._loop_monitor import loop_monitor_of
from hypercache.net.reactor.direct_send import socket_under
from hypercache.net.reactor.idle import idle_detector_of
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.net.resp_server.sockets import set_keepalive
from hypercache.wire.extension import PLAIN_HEAD
from hypercache.wire.messages import Busy

if TYPE_CHECKING:
    import socket
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.dialer import Dialer
    from hypercache.net.peers.factory import PeerContext, PeerLink

_log = Logger()

_NEVER_SECONDS: Final = 1e6


class _Connection(NamedTuple):
    """An open busy connection."""

    link: PeerLink
    # The thread's own descriptor, because Twisted closes its one before it reports the loss. None if this node sends nothing.
    socket: socket.socket | None


@implementer(IMessageHandler)
class BusyConnections:
    """The busy connections of a node. It watches the links, and handles Busy.

    Args:
        timeout: for how long the thread reports, in seconds. With 0, this node reports nothing and only handles reports.
        links: returns the links to the members.
        interval: the seconds between two reports.

    Attributes:
        on_busy: called with the id of a member that reports to be busy.
    """

    message_type = Busy.TYPE
    requires_auth = True

    def __init__(
        self, *, clock: IReactorTime, timeout: float, links: Callable[[], list[PeerLink]], interval: float = BUSY_INTERVAL_SECONDS
    ) -> None:
        self._interval = interval
        self.on_busy: Listeners[[int]] = Listeners()
        self._clock = clock
        self._timeout = timeout
        self._links = links
        self._dialer: Dialer | None = None
        self._connections: dict[PeerLink, _Connection] = {}  # by the link that they belong to
        self._link_of: dict[PeerLink, PeerLink] = {}  # the reverse
        self._replaced: list[PeerLink] = []  # links that are closing, because another link to their member has taken over
        self._reports = False
        self._sender: Any = None
        self._thread: threading.Thread | None = None
        self._idle_detector = idle_detector_of(clock)
        self._ticks = PeriodicTask(self._tick, clock, rests=True)
        self._ticked_at = self._reported_at = self._received_at = -inf

    def start(self, dialer: Dialer | None, *, reports: bool) -> None:
        """Open a busy connection for each link that is dialled from now on. Only a node that ``reports`` needs the thread.

        Without a ``dialer`` there are no such connections, and the node reports only on its links.
        """
        self._dialer = dialer
        self._reports = reports and bool(self._timeout)
        if self._reports and dialer is not None:
            self._sender = BusySender(self._interval)
            self._thread = threading.Thread(target=self._sender.run, name="hypercache-busy", daemon=True)
            self._thread.start()
            if (monitor := loop_monitor_of(self._clock)) is not None:
                monitor.blocked.subscribe(self._fall_silent)
        self._ticked_at = self._clock.seconds()
        self._ticks.start(EXPIRY_TICK_SECONDS)

    def stop(self) -> None:
        """Close the connections and end the thread."""
        self._dialer = None
        self._ticks.stop()
        for link in list(self._connections):
            self._close(link)
        thread, self._thread = self._thread, None
        if thread is not None:
            self._sender.stop()
            thread.join()
            self._sender = None

    def grace_period(self, stalled_at: float = -inf) -> float:
        """Return how much longer than usual to wait for the cluster, in seconds, because a member has just been busy.

        With ``stalled_at``, the time of this node's last stall, that counts too.
        """
        is_recent = self._clock.seconds() - max(self._received_at, stalled_at) < BUSY_RECENT_SECONDS
        return self._timeout if is_recent else 0.0

    def refill(self) -> None:
        """Replace the frames that the thread has sent."""
        wanted = ceil(self._timeout / self._interval)
        for connection in list(self._connections.values()):
            for _ in range(0 if connection.socket is None else wanted - self._sender.queued(connection.socket.fileno())):
                connection.link.put_frame(Busy.TYPE, PLAIN_HEAD)
                connection.link.outgoing.settle()

    def _tick(self) -> None:
        now = self._clock.seconds()
        if now - self._ticked_at > STALL_SECONDS:
            # Requests may not even have been sent during the stall.
            for link in self._links():
                link.postpone_timeouts(now)
            self._keep_replaced(now)
        self._ticked_at = now
        if self._sender is not None:
            self.refill()
            # An idle node may have been silent for a heartbeat interval already, so it has less time to spare.
            self._sender.arm(EXPIRY_TICK_SECONDS + (REST_TICK_SECONDS if self._idle_detector.is_on else self._interval))

    def _fall_silent(self) -> None:
        """Send nothing until the next tick. Another thread calls this."""
        if (sender := self._sender) is not None:
            sender.arm(_NEVER_SECONDS)

    def report_work(self) -> None:
        """Tell the members on their links that this node has long work that they may be waiting for. Call it while that lasts."""
        now = self._clock.seconds()
        if self._reports and now >= self._reported_at + self._interval:
            self._reported_at = now
            for link in self._links():
                if link.extended:
                    link.send(Busy())
            self._keep_replaced(now)

    def _keep_replaced(self, now: float, node_id: int | None = None) -> None:
        """Postpone the end of the replaced links: those to one member, or all."""
        for link in self._replaced:
            if node_id in (None, link.node_id):
                link.postpone_closing(now)

    # Receiving

    def handle(self, context: PeerContext, message: Busy) -> None:
        """Note that a member is busy. The first Busy on a connection that is no link makes it a busy connection instead."""
        link = context.link if context.member else self._link_of.get(context.link)
        if link is None:
            self._accept(context.link)
        else:
            self.received(link)

    def received(self, link: PeerLink) -> None:
        """Note that the member at the other end of a link is busy."""
        self._received_at = self._clock.seconds()
        link.note_traffic(self._received_at)
        link.postpone_timeouts(self._received_at)
        self._keep_replaced(self._received_at, link.node_id)
        self.on_busy(link.node_id)

    def _accept(self, connection: PeerLink) -> None:
        links = [each for each in self._links() if (each.node_id, each.boot) == (connection.node_id, connection.boot)]
        if links and connection.extended and not connection.dialled and self._dialer is not None:
            self._close(links[0])
            self._add(links[0], connection)
        else:
            connection.lose("it reports to be busy, but has no link")

    # Opening and closing

    def link_up(self, link: PeerLink) -> None:
        """Keep a busy connection open for as long as a link lasts (`LinkWatcher`)."""
        if self._dialer is None:
            return
        link.when_lost().addCallback(lambda _: self._close(link))
        if link.dialled and link.extended and socket_under(link.transport) is not None:
            dialling = ensureDeferred(self._keep_open(link, self._dialer))
            dialling.addErrback(lambda failure: failure.trap(CancelledError))
            link.when_lost().addCallback(lambda _: dialling.cancel())

    def link_down(self, link: PeerLink) -> None:
        """Do nothing: the busy connection closes when the link has."""

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Open a busy connection for the new link, and remember the old one until it has closed."""
        self._replaced.append(old)
        old.when_lost().addCallback(lambda _: self._replaced.remove(old))
        self.link_up(new)

    async def _keep_open(self, link: PeerLink, dialer: Dialer) -> None:
        assert link.expected_peer is not None, "the link was dialled"
        for attempt in count(1):
            try:
                connection = await dialer.open(link.expected_peer.address, link.node_id, base_peer=False)
            except Exception as error:  # noqa: BLE001 - any error may be transient, and the link reports those that last
                _log.debug("cannot open a busy connection to {address}: {reason}", address=link.address, reason=str(error))
            else:
                if link.usable and self._dialer is not None and connection.boot == link.boot:
                    connection.send(Busy())
                    connection.outgoing.settle()
                    self._add(link, connection)
                    await connection.when_lost()
                else:
                    connection.cut("its link has closed")
            if not link.usable or self._dialer is None:
                return
            await deferLater(self._clock, dialer.wait_seconds(attempt))

    def _add(self, link: PeerLink, connection: PeerLink) -> None:
        transport = socket_under(connection.transport)
        if not connection.connected_now:
            return
        handle = None
        if transport is not None:
            # It is silent for days, and a firewall would drop it unnoticed.
            set_keepalive(transport.socket, BUSY_KEEPALIVE_SECONDS)
            if self._sender is not None:
                handle = transport.socket.dup()
                transport.divert(partial(self._queue, handle))
        # It lasts as long as its link, so the timeouts and limits of other connections do not apply.
        connection.factory.closed(connection)
        self._connections[link], self._link_of[connection] = _Connection(connection, handle), link
        connection.when_lost().addCallback(self._lost, connection)
        self.refill()

    def _queue(self, handle: socket.socket, data: bytes) -> None:
        if handle.fileno() >= 0:
            self._sender.append(handle.fileno(), data)

    def _lost(self, _: object, connection: PeerLink) -> None:
        if connection in self._link_of:
            self._close(self._link_of[connection])

    def _close(self, link: PeerLink) -> None:
        connection = self._connections.pop(link, None)
        if connection is None:
            return
        del self._link_of[connection.link]
        if connection.socket is not None:
            self._sender.remove(connection.socket.fileno())
            connection.socket.close()
        connection.link.cut("its link has closed")

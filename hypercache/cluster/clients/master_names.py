"""Shares what a node learns about Sentinel clients. A client may ask one node, and listen to the events of all."""

from typing import TYPE_CHECKING

from hypercache.resp.commands.cluster.referral import master_names, writer
from hypercache.resp.sentinel import DEFAULT
from hypercache.resp.session import internal_session
from hypercache.wire import NodeType

if TYPE_CHECKING:
    from collections.abc import Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp import ServerContext
    from hypercache.resp.table import Command


class SharedMasterNames:
    """Sends a name to the linked cache nodes when it is used, and all names over each new link. A standby also sends its writers.

    They travel as a forwarded command. A release that lacks the command replies with an error, and keeps the link.
    """

    def __init__(self, server: ServerContext, clock: IReactorTime) -> None:
        self._server = server
        self._clock = clock
        self._links: dict[int, PeerLink] = {}
        server.sentinel.name_used.subscribe(lambda name: self._send(list(self._links), [name]))
        server.sentinel.writer_found.subscribe(lambda host: self._send(list(self._links), [host], writer))

    def link_up(self, link: PeerLink) -> None:
        """Send all names to a node that may have just started."""
        if link.greeting is not None and link.greeting.node_type == NodeType.CACHE:
            self._links[link.node_id] = link
            if names := self._server.sentinel.used_names:
                # Deferred, because the router may not have the link yet.
                self._clock.callLater(0, self._send, [link.node_id], names)

    def link_down(self, link: PeerLink) -> None:
        """Stop sending names over a link."""
        if self._links.get(link.node_id) is link:
            del self._links[link.node_id]

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Send the names again, because the old link may have lost some."""
        self.link_up(new)

    def _send(self, nodes: Sequence[int], names: Sequence[str], entry: Command = master_names) -> None:
        router, keyspace = self._server.router, self._server.keyspace
        store = keyspace.named(DEFAULT)
        if router is None or router.relays or store is None:
            return
        session = internal_session(self._server, store, keyspace.now_ms)
        request = [each.encode() for each in (entry.name, *names)]
        for node in nodes:
            router.run_on_others(session, entry, request, lambda replies: None, only=node)

"""CLIENT TRACKING with a REDIRECT target on another member (`hypercache.resp.pubsub.tracking.RemoteTargets`).

The tracking client's node sends each invalidation to the target's node, which reports back if the target has disconnected. If their
link breaks, invalidations may be lost. The target's node then closes the target, so that its client discards its cache.
"""

from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

from hypercache.cluster._limits import SMALL_MESSAGE_BYTES
from hypercache.errors import MessageTooLargeError, RequestError
from hypercache.net.peers.function_handler import FunctionHandler
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.wire.messages import BarrierPassed, RedirectBarrier, RedirectedInvalidation, RedirectLost

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from hypercache.cluster.clients._client_commands import ClientCommands
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp import ServerContext
    from hypercache.resp.contracts import Client
    from hypercache.resp.pubsub.tracking import Tracking

_KEY_HEAD_BYTES: Final = 5


class MemberRedirects:
    """Exchanges redirected invalidations with other members."""

    def __init__(self, server: ServerContext, commands: ClientCommands, link_to: Callable[[int], PeerLink | None]) -> None:
        self._server = server
        self._commands = commands
        self._link_to = link_to
        # The clients here to which each member redirects invalidations, by id.
        self._targets: dict[PeerLink, WeakValueDictionary[int, Client]] = {}
        commands.targeted.subscribe(self._add_target)

    def handlers(self) -> list[object]:
        """Return the handlers for RedirectedInvalidation, RedirectLost and RedirectBarrier messages."""
        barrier = FunctionHandler(RedirectBarrier.TYPE, lambda *_: BarrierPassed(), requires_auth=True)
        return [barrier, OneWayHandler(RedirectedInvalidation, self._on_invalidation), OneWayHandler(RedirectLost, self._on_lost)]

    # The tracking client's node

    def is_remote(self, client_id: int) -> bool:
        """Return whether a client id may belong to another member."""
        return self._server.clients.get(client_id) is None and bool(self._commands.owners([client_id]))

    def send(self, tracking: Tracking, keys: Sequence[bytes] | None) -> None:
        """Send an invalidation to a client's target now. Set `Tracking.broken` if there is no link to its member."""
        links = [link for node_id in tracking.target_members if (link := self._link_to(node_id)) is not None]
        if not links:
            tracking.broken = True
        reader = tracking.session.client_id
        for link in links:
            self._server.channels.remote.redirected(link, keys or ())
            try:
                for batch in _batches(keys or ()):
                    link.send(RedirectedInvalidation(reader, tracking.redirect, batch, keys is None))
            except RequestError, MessageTooLargeError:
                link.send(RedirectedInvalidation(reader, tracking.redirect, []))

    def _on_lost(self, link: PeerLink, message: RedirectLost) -> None:
        client = self._server.clients.get(message.reader)
        tracking = None if client is None else client.session.tracking
        if tracking is not None and tracking.redirect == message.target:
            tracking.target_members = [each for each in tracking.target_members if each != link.node_id]
            if not tracking.target_members:
                tracking.lose_target()

    # The target's node

    def _add_target(self, link: PeerLink, client_id: int) -> None:
        client = self._server.clients.get(client_id)
        assert client is not None
        if self._link_to(link.node_id) is link:
            self._targets.setdefault(link, WeakValueDictionary())[client_id] = client
        else:
            # The link is being replaced.
            client.finish()

    def _on_invalidation(self, link: PeerLink, message: RedirectedInvalidation) -> None:
        client = self._server.clients.get(message.target)
        if client is None or client.session.closing:
            link.send(RedirectLost(message.reader, message.target))
        else:
            self._server.trackers.deliver_redirected(client.session, [None if message.is_flush else message.keys])

    def link_up(self, link: PeerLink) -> None:
        """Do nothing: a new link has no targets."""

    def link_down(self, link: PeerLink) -> None:
        """Close the member's targets, unless it has stopped gracefully, and so has closed its tracking clients."""
        targets = self._targets.pop(link, None)
        if targets is not None and not link.shutdown.is_peer_stopping:
            for client in list(targets.values()):
                client.finish()

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Close the member's targets, because it may have lost the old link."""
        self.link_down(old)


def _batches(keys: Sequence[bytes]) -> Iterator[list[bytes]]:
    """Split keys into messages that need no fragments, which later messages would overtake."""
    batch: list[bytes] = []
    size = 0
    for key in keys:
        if batch and size + _KEY_HEAD_BYTES + len(key) > SMALL_MESSAGE_BYTES:
            yield batch
            batch, size = [], 0
        batch.append(key)
        size += _KEY_HEAD_BYTES + len(key)
    yield batch

"""Keeps one client's pub/sub messages in order although its commands publish them on different nodes.

PUBLISH runs on the client's node and a script on its keys' primary, so their messages reach a third node over different links.
Therefore a node confirms that its messages have arrived before it lets a client continue elsewhere: before it forwards a command
that may publish, and before it replies to forwarded commands that have published. Links deliver in order, so the response to a
Barrier request confirms all earlier messages, and those for the node that gets the command or the reply need no confirmation.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hypercache.cluster.clients._limits import PUBLISH_ORDER_MAX_SECONDS
from hypercache.wire import Capability
from hypercache.wire.messages import Barrier

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp.pubsub.channels import Channels


class PublishOrder:
    """Tracks the links whose messages are not confirmed, and sets the related attributes of ``channels``."""

    def __init__(self, channels: Channels) -> None:
        self._channels = channels
        self._unrequested: dict[PeerLink, None] = {}  # the links with messages that no request follows yet
        self._requests: dict[PeerLink, list[Callable[[], None]]] = {}  # the callbacks of each link's last pending request

    def sent(self, link: PeerLink) -> None:
        """Note that a message was sent."""
        self._unrequested[link] = None
        self._channels.sent_count += 1
        self._channels.is_unconfirmed = True

    def link_down(self, link: PeerLink) -> None:
        """Forget a link. Its pending requests fail when it closes."""
        self._unrequested.pop(link, None)

    def after_delivery(self, next_link: object, done: Callable[[], None]) -> None:
        """Call ``done`` when the messages on all links but ``next_link`` are confirmed."""
        links, self._unrequested = self._unrequested, {}
        for link in links:
            if link.capabilities & Capability.BARRIERS:
                callbacks = self._requests[link] = []
                response = link.request(Barrier(0, 0, False), timeout=PUBLISH_ORDER_MAX_SECONDS)
                response.addBoth(self._responded, link, callbacks)
        self._channels.is_unconfirmed = bool(self._requests)
        awaited = [callbacks for link, callbacks in self._requests.items() if link is not next_link]
        missing = len(awaited)

        def confirmed() -> None:
            nonlocal missing
            missing -= 1
            if not missing:
                done()

        for callbacks in awaited:
            callbacks.append(confirmed)
        if not awaited:
            done()

    def _responded(self, _: object, link: PeerLink, callbacks: list[Callable[[], None]]) -> None:
        """Stop waiting for a member that has responded, or whose request has failed."""
        if self._requests.get(link) is callbacks:
            del self._requests[link]
            self._channels.is_unconfirmed = bool(self._requests or self._unrequested)
        for callback in callbacks:
            callback()

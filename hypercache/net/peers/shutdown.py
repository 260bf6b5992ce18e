"""Graceful link shutdown: both sides send Goodbye, stop sending requests and finish the pending ones."""

from math import inf
from typing import TYPE_CHECKING

from hypercache.net.peers.lifecycle import LinkState
from hypercache.wire import ErrorCode
from hypercache.wire.messages import Goodbye

if TYPE_CHECKING:
    from hypercache.net.peers.protocol import PeerLink

SHUTTING_DOWN = "this node is shutting down"
"""The reason in the Goodbye of a node that stops. Peers compare it, so it must not change."""

_REASON_MAX_CHARACTERS = 63
"""Fits the one-byte length field even if every character takes 4 bytes in UTF-8."""


class GracefulShutdown:
    """The graceful shutdown of one link. It is limited to `LINK_LINGER_SECONDS`, the timeout of the CLOSING state."""

    __slots__ = ("_delayed", "_link", "_received", "_sent", "is_declined", "is_peer_stopping")

    def __init__(self, link: PeerLink) -> None:
        self._link = link
        self._sent = False
        self._received = False
        self.is_declined = False  # whether the peer's messages are kept from their handlers
        self.is_peer_stopping = False  # whether the peer has sent Goodbye because its node stops
        self._delayed: Goodbye | None = None  # waits for the peer to confirm fragmented messages

    @property
    def begun(self) -> bool:
        """Whether either side has sent Goodbye."""
        return self._sent or self._received

    @property
    def is_received(self) -> bool:
        """Whether the peer has sent Goodbye."""
        return self._received

    def begin(self, code: int, reason: str) -> None:
        """Send Goodbye. ``code`` is the error code that gives the reason, or 0."""
        link = self._link
        if self.begun:
            return
        if not link.extended or link.state is not LinkState.CONNECTED:
            link.lose(reason)
            return
        link.ending = reason
        self._send_goodbye(code, reason)

    def decline(self, reason: str) -> None:
        """Send Goodbye on a link that this side never uses. The peer's requests are refused, so it knows that they have not run."""
        self.is_declined = True
        self.begin(ErrorCode.SHUTTING_DOWN, reason)

    def on_goodbye(self, goodbye: Goodbye) -> None:
        """Handle the peer's Goodbye: stop sending requests, but finish responding to the peer's."""
        link = self._link
        if not link.ending:
            link.ending = f"the peer sent Goodbye: {goodbye.reason}"
        self._received = True
        self.is_peer_stopping = goodbye.reason == SHUTTING_DOWN
        if not self._sent:
            self._send_goodbye(goodbye.code, "goodbye")
        self.check()

    def check(self) -> None:
        """Close the link once both sides have sent Goodbye and no request, response or stream is pending."""
        link = self._link
        if self._delayed is not None:
            if self._must_wait:
                return
            goodbye, self._delayed = self._delayed, None
            self._send_last(goodbye)
        if self._sent and self._received and not (len(link.exchanges) or len(link.streams) or link.responses_pending):
            link.lose(link.ending)

    def _send_goodbye(self, code: int, reason: str) -> None:
        self._sent = True
        goodbye = Goodbye(code, reason[:_REASON_MAX_CHARACTERS])
        if self._must_wait and not (self._link.member and reason == SHUTTING_DOWN):
            # Goodbye would overtake the first fragment, and the peer would close the link. A node that stops does not wait.
            self._delayed = goodbye
        else:
            self._send_last(goodbye)
        self._link.machine.close()
        self._link.streams.abort_endless(self._link.ending)
        self.check()

    @property
    def _must_wait(self) -> bool:
        """Whether the peer may not know of a message that is on its way. Members repeat their built-in ones if those are lost."""
        link = self._link
        return link.lanes.has_large or (not link.member and (bool(link.departures.open_streams) or link.streams.has_unseen))

    def _send_last(self, goodbye: Goodbye) -> None:
        """Send Goodbye after the frames that wait in lanes."""
        for frame in self._link.lanes.take(inf):
            self._link.outgoing.put(frame)
        self._link.send(goodbye)

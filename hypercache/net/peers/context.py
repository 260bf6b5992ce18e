"""Context that is passed to a message handler with each message."""

from math import inf
from typing import TYPE_CHECKING

import msgspec

from hypercache.net.peers.protocol import PeerLink
from hypercache.net.streams.multiplexer import Stream
from hypercache.wire import Extension

if TYPE_CHECKING:
    from hypercache.wire.extension import Trace


class PeerContext(msgspec.Struct):
    """The origin and metadata of a received message.

    Attributes:
        link: the link that the message arrived on.
        now_ms: when the message was read, in Unix milliseconds.
        extension: the extension header of a version 0x02 frame.
        stream: the stream that the message arrived on; None for the link's default stream.
    """

    link: PeerLink
    now_ms: int
    extension: Extension | None = None
    stream: Stream | None = None

    @property
    def stamp(self) -> int:
        """The message's stamp; 0 if it has none."""
        return self.extension.stamp if self.extension is not None else 0

    @property
    def trace(self) -> Trace | None:
        """The request's trace context; None if it is not traced."""
        return self.extension.trace if self.extension is not None else None

    @property
    def time_left(self) -> float:
        """The seconds for which the caller still waits; infinite if it has not said. The handler is cancelled after them."""
        more = self.extension.more if self.extension is not None else None
        if more is None or more.timeout is None:
            return inf
        left: float = (self.now_ms + more.timeout) / 1000 - self.link.factory.wall()
        return max(left, 0.0)

    @property
    def caller(self) -> str:
        """The sender's verified name: the common name in its certificate, or else the program of its key. Empty if it has none."""
        return next(iter(self.link.verified_names), "")

    @property
    def member(self) -> bool:
        """Whether the sender is a member of the cluster."""
        return self.link.member

    @property
    def node_id(self) -> int:
        """The sender's node id; 0 while unknown."""
        return self.link.node_id

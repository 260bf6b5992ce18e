"""Tells another member which messages it may have missed, so that it can disconnect their subscribers.

A member records the channels on which it publishes, each with the last *epoch* in which it did. An epoch begins whenever a link
begins or ends, so only the first message of a channel in an epoch costs anything. On a new link, the member reports the channels
since the epoch up to which the peer is known to have everything. `hypercache.cluster.clients._subscriber_guard` acts on the report.

Keyspace events are not even created for unknown subscribers. So for them, a node reports the stores of which it has been a primary.
"""

from enum import IntEnum
from typing import TYPE_CHECKING, Final

from hypercache.cluster.clients._deliveries import write_gathered
from hypercache.cluster.clients._limits import PUBLISHED_CHANNELS_MAX_BYTES
from hypercache.cluster.nodes.members import announcement_of
from hypercache.releases import LOSS_REPORTS_LEVEL
from hypercache.resp.pubsub.held_messages import KEY_EVENT_PREFIXES
from hypercache.wire.messages import Barrier

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp.pubsub.channels import Channels, Name

LOSS: Final = 7
"""The kind of an Interest whose count is a `Loss`."""

FIRST_LINK: Final = b"first"
"""The name that comes with `Loss.END` if the sender's process has had no earlier link to the receiver."""

_CHANNEL_OVERHEAD_BYTES: Final = 16


class Loss(IntEnum):
    """What a member may have missed. The first two are the kinds of a subscription, and come with a channel."""

    CHANNEL = 0
    SHARD = 2
    WRITE_EVENTS = 3  # only from release 0.7.0; it counts as `EVENTS`
    EVENTS = 4  # with the name of a store; without one, those of all stores
    ALL = 5
    END = 6  # follows the report and the subscriptions that a new link starts with


def reports_losses(link: PeerLink) -> bool:
    """Return whether a link's peer sends and understands reports."""
    return link.extended and link.greeting is not None and announcement_of(link.greeting).level >= LOSS_REPORTS_LEVEL


class LossReports:
    """The sender's side. ``send`` sends pairs of a `Loss` and a channel on a link.

    Attributes:
        served_stores: returns the stores of which this member is a primary.
        new_links: the links whose peer has not sent `Loss.END`, each with its first epoch. Such a peer may still decline the link.
    """

    def __init__(self, channels: Channels, send: Callable[[PeerLink, list[Name]], None]) -> None:
        self._channels = channels
        self._send = send
        self._epoch = 0
        self._published: dict[Name, int] = {}
        self._published_bytes = 0
        self._overflow_epoch = -1  # the last epoch with too many channels; nothing is known up to it
        self.served_stores: Callable[[], Iterable[str]] = tuple
        self._events: dict[Name, int] = {}  # the last epoch of each loss of keyspace events that an unlinked member may have
        self._links: dict[int, PeerLink] = {}
        self.new_links: dict[PeerLink, int] = {}
        # By node: the first epoch of which it may lack messages. It has an entry from its first link on.
        self._since: dict[int, int] = {}
        self._lack_events: set[int] = set()  # the nodes that may lack keyspace events
        self._skipped: set[PeerLink] = set()  # the links whose peer may lack a message that it was not asked to confirm
        channels.records_published = True

    # Messages

    def is_unrecorded(self, kind: int, channel: bytes) -> bool:
        """Return whether the next message of a channel must pass through `record`."""
        if not self._channels.records_published or channel.startswith(KEY_EVENT_PREFIXES):
            return False
        return self._published.get((kind, channel)) != self._epoch

    def record(self, kind: int, channel: bytes) -> None:
        """Record that a message is published."""
        if not self.is_unrecorded(kind, channel):
            return
        name = kind, channel
        if name not in self._published:
            self._published_bytes += _CHANNEL_OVERHEAD_BYTES + len(channel)
        self._published[name] = self._epoch
        if self._published_bytes > PUBLISHED_CHANNELS_MAX_BYTES:
            self._published, self._published_bytes, self._overflow_epoch = {}, 0, self._epoch
            self._channels.records_published = False
        self._channels.forget(name)

    def skip(self, link: PeerLink, channel: bytes) -> None:
        """Record that a message is not sent, because its link is closing."""
        if self._links.get(link.node_id) is not link:
            return
        if channel.startswith(KEY_EVENT_PREFIXES):
            self._lack_events.add(link.node_id)
        self._skipped.add(link)

    def record_served(self, stores: Iterable[str]) -> None:
        """Record that this node has been a primary of stores until now."""
        self._events.update({(Loss.EVENTS, name.encode()): self._epoch for name in stores})

    def report_to_all(self, loss: Loss) -> None:
        """Report a loss that concerns all members. The report is repeated on the next link, because the current one may be dead."""
        self._events[loss, b""] = self._epoch
        for link in self._links.values():
            self._skipped.add(link)
            self._send(link, [(loss, b"")])

    # Links

    def link_up(self, link: PeerLink) -> bytes:
        """Report what the peer may have missed. Return the name for `Loss.END`."""
        is_first = link.node_id not in self._since
        self._since.setdefault(link.node_id, 0)
        self._links[link.node_id] = link
        self._report(link)
        self.new_links[link] = self._begin_epoch()
        return FIRST_LINK if is_first else b""

    def on_end(self, link: PeerLink) -> None:
        """Handle `Loss.END`, which shows that the peer uses the link, and so gets the report."""
        if link in self.new_links:
            self._since[link.node_id] = self.new_links.pop(link)
            self._lack_events.discard(link.node_id)

    def link_down(self, link: PeerLink, *, is_confirmed: bool) -> None:
        """Handle the loss of a link. ``is_confirmed``: the peer has confirmed all messages that were sent on it."""
        if self._links.get(link.node_id) is not link:
            return
        if link not in self.new_links:
            # No event is published for subscribers that are unknown.
            self._lack_events.add(link.node_id)
        self._end(link, is_confirmed=is_confirmed)

    def link_replaced(self, old: PeerLink, *, is_confirmed: bool) -> None:
        """Like `link_down`, for a link that is about to be shut down gracefully. Its last messages may still be confirmed."""
        node = old.node_id
        if self._links.get(node) is not old:
            return
        since = self._since.get(node, 0)
        self._end(old, is_confirmed=True)

        def failed(_: object) -> None:
            self._since[node] = min(since, self._since.get(node, 0))
            self._lack_events.add(node)
            if node in self._links:
                self._report(self._links[node])

        # If the link is closing already, the peer has begun that, and reads until this member's Goodbye.
        if not is_confirmed and old.usable:
            write_gathered(old)
            old.request(Barrier(0, 0, False)).addErrback(failed)

    def _end(self, link: PeerLink, *, is_confirmed: bool) -> None:
        if is_confirmed and link not in self.new_links and link not in self._skipped:
            self._since[link.node_id] = self._begin_epoch()
        del self._links[link.node_id]
        self.new_links.pop(link, None)
        self._skipped.discard(link)

    def _begin_epoch(self) -> int:
        self._epoch += 1
        self._channels.records_published = True
        self._channels.forget()
        return self._epoch

    def _report(self, link: PeerLink) -> None:
        since = self._since.get(link.node_id, 0)
        if since <= self._overflow_epoch:
            self._send(link, [(Loss.ALL, b"")])
            return
        losses = [name for name, epoch in self._published.items() if epoch >= since]
        if link.node_id in self._lack_events:
            self.record_served(self.served_stores())
            losses += [name for name, epoch in self._events.items() if epoch >= since]
        self._send(link, losses)

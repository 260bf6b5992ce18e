"""Cluster-wide pub/sub.

Each node sends its subscriber counts per channel and pattern to all other nodes. Messages therefore go only to nodes with
subscribers, and PUBLISH can return the number of receivers. A node delivers a received message to its own clients and never
forwards it. A subscription is confirmed to its client after a barrier (`hypercache.cluster.clients.barrier`), when all nodes know
it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from hypercache.cluster.clients.barrier import serves_clients
from hypercache.cluster.clients.publish_order import PublishOrder
from hypercache.limits import SMALL_MESSAGE_BYTES
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.resp.glob import Glob
from hypercache.resp.pubsub.channels import AWAITED, CHANNEL, KEY_EVENT_PREFIXES, PATTERN, PREFIX, Channels, Name
from hypercache.wire.codes import Capability
from hypercache.wire.messages import Interest, Interests, Publish

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink

    PrefixInterest = Callable[[PeerLink, bytes, int], None]

_GLOBS_MAX_COUNT: Final = 10_000
_INTEREST_HEAD_BYTES: Final = 9


class ClusterPubSub:
    """Exchanges subscriptions and published messages with other nodes."""

    def __init__(
        self,
        channels: Channels,
        clock: IReactorTime,
        *,
        on_prefix_interest: PrefixInterest,
        on_tracked_keys: Callable[[bytes], None],
    ) -> None:
        self._channels = channels
        self._clock = clock
        self._order = PublishOrder(channels)
        # Remote subscriber counts by link and name. Patterns are also kept separately, because each is matched against every
        # channel.
        self._interests: dict[PeerLink, dict[Name, int]] = {}
        self._patterns: dict[PeerLink, dict[bytes, int]] = {}
        self._globs: dict[bytes, Glob] = {}
        # Local subscriber counts that have changed and are not sent yet.
        self._changed: dict[Name, int] = {}
        # Called with a link, a key prefix and the number of that node's clients that track the prefix.
        self._on_prefix_interest = on_prefix_interest
        self._on_tracked_keys = on_tracked_keys  # called with the changed keys that match a tracked prefix
        self.after_delivery = self._order.after_delivery
        channels.remote = self

    def handlers(self) -> list[object]:
        """Return the handlers for Publish and Interests messages."""
        return [OneWayHandler(Publish, self._on_publish), OneWayHandler(Interests, self._on_interests)]

    # Links

    def link_up(self, link: PeerLink) -> None:
        """Send all local subscriber counts to a newly linked node."""
        if link.capabilities & Capability.TYPES and serves_clients(link):
            self._interests.setdefault(link, {})
            send_interests([link], self._channels.counts().items())

    def link_down(self, link: PeerLink) -> None:
        """Discard the node's subscriptions."""
        self._interests.pop(link, None)
        self._patterns.pop(link, None)
        self._order.link_down(link)
        self._channels.forget()

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Switch to another link to the same node."""
        self.link_down(old)
        self.link_up(new)

    def _on_publish(self, sender: PeerLink, message: Publish) -> None:
        if message.kind == PREFIX:
            self._on_tracked_keys(message.message)
        elif message.kind == AWAITED:
            kind, _, rest = message.message.decode(errors="replace").partition(" ")
            found, _, store = rest.partition(" ")
            self._channels.key_ready(store, message.channel, kind, found)
        elif not self._channels.is_reserved(message.kind, message.channel, message.message):
            # Each node publishes its own Sentinel events, but proxies and releases below level 4 may pass on forged ones.
            self._channels.publish_local(message.kind, message.channel, message.message)

    def _on_interests(self, link: PeerLink, message: Interests) -> None:
        names = self._interests.setdefault(link, {})
        patterns = self._patterns.setdefault(link, {})
        for each in message.interests:
            if each.kind == PREFIX:
                self._on_prefix_interest(link, each.name, each.listeners)
                continue
            name = each.kind, each.name
            if (name in names) != bool(each.listeners):
                self._channels.forget(name)
            if each.listeners:
                names[name] = each.listeners
            else:
                names.pop(name, None)
            if each.kind == PATTERN and each.listeners:
                patterns[each.name] = each.listeners
            elif each.kind == PATTERN:
                patterns.pop(each.name, None)

    # `hypercache.resp.pubsub.remote.RemoteChannels`

    def count_changed(self, name: Name, count: int) -> None:
        """Send a local subscriber count at the end of this reactor iteration."""
        if not self._changed:
            self._clock.callLater(0, self.flush)
        self._changed[name] = count

    def flush(self) -> None:
        """Send the subscriber counts that have changed."""
        changed, self._changed = self._changed, {}
        if changed:
            send_interests(list(self._interests), changed.items(), _gather)
            # Usually a barrier follows, and its request shares the write.
            self._clock.callLater(0, self._write_gathered)

    def _write_gathered(self) -> None:
        for link in self._interests:
            if link.conn is not None:
                link.conn.flush()

    def has_subscribers(self, kind: int, channel: bytes) -> bool:
        """Return True if a message would reach another node."""
        return any(self._count(link, kind, channel) for link in self._interests)

    def count(self, name: Name) -> int:
        """Return the number of a name's subscribers on other nodes."""
        return sum([names.get(name, 0) for names in self._interests.values()])

    def notify_node(self, link: PeerLink, store: str, key: bytes, kind: str, found: str) -> None:
        """Tell a node that a key that its clients are blocked on is ready."""
        if link.usable:
            link.send(Publish(AWAITED, key, f"{kind} {found} {store}".encode()))

    def names(self) -> Iterator[Name]:
        """Yield the subscribed names of each other node."""
        for names in self._interests.values():
            yield from names

    def publish(self, kind: int, channel: bytes, message: bytes) -> int:
        """Send a message to the nodes that have subscribers, and return the number of subscribers."""
        receivers, links = 0, list(self._interests)
        # Ordering takes a round trip, which keyspace notifications would add to every write.
        is_ordered = len(links) > 1 and not channel.startswith(KEY_EVENT_PREFIXES)
        for link in links:
            count = self._count(link, kind, channel)
            if count and link.usable:
                link.send(Publish(kind, channel, message))
                receivers += count
                if is_ordered:
                    self._order.sent(link)
        return receivers

    def _count(self, link: PeerLink, kind: int, channel: bytes) -> int:
        count = self._interests[link].get((kind, channel), 0)
        if kind == CHANNEL:
            count += sum([number for pattern, number in self._patterns.get(link, {}).items() if self._matches(pattern, channel)])
            if not count and (alias := self._channels.alias_of(channel)):
                return self._count(link, kind, alias)
        return count

    def _matches(self, pattern: bytes, channel: bytes) -> bool:
        glob = self._globs.get(pattern)
        if glob is None:
            if len(self._globs) > _GLOBS_MAX_COUNT:
                self._globs.clear()
            glob = self._globs[pattern] = Glob(pattern)
        return glob.matches_all or bool(glob.matches(channel))


def _send(link: PeerLink, message: Interests) -> None:
    link.send(message)


def _gather(link: PeerLink, message: Interests) -> None:
    """Give a message to the compiled core for its next write, or else to the link's write queue."""
    if link.conn is None or not link.conn.gather_one_way(message):
        link.send(message)


def send_interests(
    links: Sequence[PeerLink], counts: Iterable[tuple[Name, int]], transmit: Callable[[PeerLink, Interests], None] = _send
) -> None:
    """Send subscriber counts over links, in as many messages as they need."""
    batch: list[Interest] = []
    size = 0

    def send() -> None:
        message = Interests(tuple(batch))
        for link in links:
            # Only a single name can exceed the limit. An earlier release would close the link.
            if size <= SMALL_MESSAGE_BYTES or link.capabilities & Capability.BARRIERS:
                transmit(link, message)

    for (kind, name), count in counts:
        if batch and size + _INTEREST_HEAD_BYTES + len(name) > SMALL_MESSAGE_BYTES:
            send()
            batch, size = [], 0
        batch.append(Interest(kind, count, name))
        size += _INTEREST_HEAD_BYTES + len(name)
    if batch:
        send()

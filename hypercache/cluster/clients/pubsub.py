"""Cluster-wide pub/sub.

Each node sends its subscriber counts per channel and pattern to all other nodes. Messages therefore go only to nodes with
subscribers, and PUBLISH can return the number of receivers. A node delivers a received message to its own clients and never
forwards it. A subscription is confirmed to its client after a barrier (`hypercache.cluster.clients.barrier`), when all nodes know
it, unless they have waived that (`hypercache.cluster.clients.waivers`). A publisher gets its reply when the message has arrived
(`hypercache.cluster.clients._deliveries`). A subscriber that may have missed one is disconnected
(`hypercache.cluster.clients._subscriber_guard`).
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.cluster._limits import SMALL_MESSAGE_BYTES
from hypercache.cluster.clients._deliveries import Deliveries, write_gathered
from hypercache.cluster.clients._limits import WAIVED_CHANGES_MAX_COUNT, WAIVED_CHANGES_SECONDS
from hypercache.cluster.clients._loss_reports import LOSS, Loss, LossReports, reports_losses
from hypercache.cluster.clients.barrier import serves_clients
from hypercache.cluster.clients.waivers import WAIVER, GrantedWaivers, HeldWaivers, Step
from hypercache.core._compiled import GlobSet
from hypercache.core.handlers import PublishFastPath
from hypercache.errors import BusyError, MessageTooLargeError
from hypercache.listeners import Listeners
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.resp.glob import Glob
from hypercache.resp.pubsub.channels import (
    AWAITED,
    CHANNEL,
    PATTERN,
    PREFIX,
    TRACKING,
    Channels,
    Name,
    may_match_key_events,
)
from hypercache.resp.pubsub.held_messages import KEY_EVENT_PREFIXES
from hypercache.resp.pubsub.tracking import FLUSHED_STORE, REPLACED_STORE
from hypercache.resp.replies import EMPTY_ARRAY, null_array
from hypercache.wire.messages import Interest, Interests, Publish

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink

    PrefixInterest = Callable[[PeerLink, bytes, int], None]

_INTEREST_HEAD_BYTES: Final = 9
_PUBLISH_HEAD_BYTES: Final = 10
_NO_KEYS: Final = (EMPTY_ARRAY, null_array(2))


class _PublishHandler(OneWayHandler, PublishFastPath):
    """Handles Publish messages."""

    def __init__(self, channels: Channels, on_publish: Callable[[PeerLink, Publish], None]) -> None:
        super().__init__(Publish, on_publish)
        self.channels = channels


class ClusterPubSub:
    """Exchanges subscriptions and published messages with other nodes.

    ``is_in_doubt`` returns whether this member may have lost its links unnoticed, and its waivers with them.

    Attributes:
        loss_reported: called with a link, a `Loss` and a channel for each entry of another member's report.
        events_dropped: called with a `Loss`, between commands, if this node has dropped keyspace events or messages.
    """

    def __init__(
        self,
        channels: Channels,
        clock: IReactorTime,
        *,
        on_prefix_interest: PrefixInterest,
        on_tracked_keys: Callable[[bytes], None],
        is_in_doubt: Callable[[], bool] = bool,
        on_replaced_store: Callable[[str], None] | None = None,
        on_flushed_store: Callable[[str, int], None] | None = None,
        deliveries: Deliveries | None = None,
    ) -> None:
        self._channels = channels
        self._clock = clock
        self._deliveries = deliveries or Deliveries(channels)
        # Remote subscriber counts by link and name. Patterns are also kept separately, because each is matched against every
        # channel.
        self._interests: dict[PeerLink, dict[Name, int]] = {}
        self._patterns: dict[PeerLink, GlobSet] = {}
        # Local subscriber counts that have changed and are not sent yet.
        self._changed: dict[Name, int] = {}
        # Whether `flush` is scheduled for the end of this iteration, and for later.
        self._flushes_soon = self._flushes_later = False
        self._is_in_doubt = is_in_doubt
        self._held = HeldWaivers(self._send_step)
        self._granted = GrantedWaivers(clock, self._send_step, self._recipients_changed)
        self.refresh_counts = self._granted.revoke
        # Called with a link, a key prefix and the number of that node's clients that track the prefix.
        self._on_prefix_interest = on_prefix_interest
        self._on_tracked_keys = on_tracked_keys  # called with the changed keys that match a tracked prefix
        self._on_replaced_store = on_replaced_store  # called instead with the name of a store whose keys have all changed
        self._on_flushed_store = on_flushed_store  # or with the name and the new floor of a flushed store
        self.after_delivery = self._deliveries.after_delivery
        self.is_delivered = self._deliveries.is_delivered
        self.redirected = self._deliveries.redirected
        self.losses = LossReports(channels, self._send_losses)
        # By new link, the link that it has replaced. Its subscriptions count until those of the new one have arrived.
        self._replaced: dict[PeerLink, PeerLink] = {}
        self._dropped: set[Loss] = set()  # not reported yet
        self.loss_reported: Listeners[[PeerLink, int, bytes]] = Listeners()
        self.events_dropped: Listeners[[Loss]] = Listeners()
        channels.held.events_dropped.subscribe(partial(self._on_dropped, Loss.EVENTS))
        channels.held.messages_dropped.subscribe(partial(self._on_dropped, Loss.ALL))
        channels.remote, channels.may_have_remote_subscribers = self, False

    def handlers(self) -> list[object]:
        """Return the handlers for Publish and Interests messages."""
        return [_PublishHandler(self._channels, self._on_publish), OneWayHandler(Interests, self._on_interests)]

    # Links

    def link_up(self, link: PeerLink) -> None:
        """Send a newly linked node what it may have missed, and all local subscriber counts."""
        if not serves_clients(link):
            return
        self._interests[link] = {}
        counts = list(self._channels.counts().items())
        if reports_losses(link):
            end_name = self.losses.link_up(link)
            counts.append(((LOSS, end_name), Loss.END))
        send_interests([link], counts)
        self._recipients_changed()

    def link_down(self, link: PeerLink) -> None:
        """Discard the node's subscriptions."""
        self.losses.link_down(link, is_confirmed=self._deliveries.is_confirmed(link))
        self._discard(self._replaced.pop(link, None), link)
        self._stop_using(link)

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Switch to another link to the same node."""
        self.losses.link_replaced(old, is_confirmed=self._deliveries.is_confirmed(old))
        if reports_losses(new) and old not in self._replaced:
            self._replaced[new] = old
        else:
            self._discard(old)
            if old in self._replaced:
                self._replaced[new] = self._replaced.pop(old)
        self.link_up(new)
        self._stop_using(old)

    def _discard(self, *links: PeerLink | None) -> None:
        for link in filter(None, links):
            self._interests.pop(link, None)
            self._patterns.pop(link, None)

    def _stop_using(self, link: PeerLink) -> None:
        self._held.link_down(link)
        self._granted.on_end(link)
        self._recipients_changed()
        self._deliveries.link_down(link)

    def _on_publish(self, sender: PeerLink, message: Publish) -> None:
        if message.kind == PREFIX:
            # With keys, the channel is a prefix that a client has chosen.
            has_keys = message.message not in _NO_KEYS
            if not has_keys and self._on_replaced_store is not None and message.channel.startswith(REPLACED_STORE):
                self._on_replaced_store(message.channel.removeprefix(REPLACED_STORE).decode(errors="replace"))
            elif not has_keys and self._on_flushed_store is not None and message.channel.startswith(FLUSHED_STORE):
                floor, _, store = message.channel.removeprefix(FLUSHED_STORE).decode(errors="replace").partition(" ")
                self._on_flushed_store(store, int(floor))
            else:
                self._on_tracked_keys(message.message)
        elif message.kind == AWAITED:
            kind, _, rest = message.message.decode(errors="replace").partition(" ")
            found, _, store = rest.partition(" ")
            self._channels.key_ready(store, message.channel, kind, found)
        elif not self._channels.is_reserved(message.kind, message.channel, message.message):
            # Each node publishes its own Sentinel events, but proxies may pass on forged ones.
            self._channels.publish_local(message.kind, message.channel, message.message)

    def _on_interests(self, link: PeerLink, message: Interests) -> None:
        names = self._interests.get(link)
        for each in message.interests:
            if each.kind == LOSS:
                self._on_loss(link, each.listeners, each.name)
                continue
            if names is None:
                # The link has been replaced.
                continue
            if each.kind == PREFIX:
                self._on_prefix_interest(link, each.name, each.listeners)
                continue
            if each.kind == TRACKING:
                self._deliveries.set_tracking(link, bool(each.listeners))
                continue
            if each.kind == WAIVER:
                self._on_step(link, each.listeners)
                continue
            name = each.kind, each.name
            existed = name in names
            if each.listeners:
                names[name] = each.listeners
            else:
                names.pop(name, None)
            if existed != bool(each.listeners):
                if each.kind == PATTERN and each.listeners:
                    self._patterns.setdefault(link, GlobSet()).add(Glob(each.name))
                elif each.kind == PATTERN:
                    self._patterns[link].discard(each.name)
                self._channels.forget(name)
        self._channels.may_have_remote_subscribers = self._has_recipients()

    def _has_recipients(self) -> bool:
        return bool(self._granted.links or self.losses.new_links) or any(self._interests.values())

    def _recipients_changed(self) -> None:
        self._channels.has_stale_counts = self._granted.holds_commands
        self._channels.may_have_remote_subscribers = self._has_recipients()
        self._channels.forget()

    # Losses

    def _on_loss(self, link: PeerLink, loss: int, channel: bytes) -> None:
        self.loss_reported(link, loss, channel)
        if loss == Loss.END:
            self.losses.on_end(link)
            self._discard(self._replaced.pop(link, None))
            self._recipients_changed()

    def _send_losses(self, link: PeerLink, losses: list[Name]) -> None:
        write_gathered(link)
        send_interests([link], [((LOSS, channel), loss) for loss, channel in losses])

    def _on_dropped(self, loss: Loss) -> None:
        if loss not in self._dropped:
            self._dropped.add(loss)
            self._clock.callLater(0, self._report_dropped, loss)

    def _report_dropped(self, loss: Loss) -> None:
        self._dropped.remove(loss)
        self.losses.report_to_all(loss)
        self.events_dropped(loss)

    # Waivers

    def _on_step(self, link: PeerLink, step: int) -> None:
        if step == Step.REQUEST:
            self._granted.on_request(link)
        elif step == Step.GRANT:
            self._held.on_grant(link)
        elif step == Step.REVOKE:
            self._held.on_revoke(link)
        elif step == Step.END:
            self._granted.on_end(link)

    def _send_step(self, link: PeerLink, step: Step) -> None:
        self.flush()
        if link.usable:
            send_interests([link], [((WAIVER, b""), step)], _gather)
            self._clock.callLater(0, self._write_gathered)

    def _is_waived(self, link: PeerLink, kind: int, channel: bytes) -> bool:
        """Return whether a node may have subscribers of a channel that it has not reported."""
        return link in self._granted.links and not may_match_key_events((kind, channel))

    # `hypercache.resp.pubsub.remote.RemoteChannels`

    def count_changed(self, name: Name, count: int) -> bool:
        """Send a local subscriber count at the end of this reactor iteration, or later if it is waived. Return whether it is."""
        if not self._interests:
            # A new link gets all counts.
            self._changed.pop(name, None)
            return not self._is_in_doubt()
        # Keyspace events cannot wait for the end of a waiver, so they rely on the reported names. Tracked prefixes do too.
        may_waive = name[0] != PREFIX and not may_match_key_events(name)
        is_waived = may_waive and self._held.count_change(self._interests) and not self._is_in_doubt()
        self._changed[name] = count
        if not is_waived or len(self._changed) >= WAIVED_CHANGES_MAX_COUNT:
            if not self._flushes_soon:
                self._flushes_soon = True
                self._clock.callLater(0, self._flush_due)
        elif not self._flushes_later:
            self._flushes_later = True
            self._clock.callLater(WAIVED_CHANGES_SECONDS, self._flush_waived)
        return is_waived

    def _flush_due(self) -> None:
        self._flushes_soon = False
        self.flush()

    def _flush_waived(self) -> None:
        self._flushes_later = False
        self.flush()

    def flush(self) -> None:
        """Send the subscriber counts that have changed."""
        changed, self._changed = self._changed, {}
        if changed:
            send_interests(list(self._interests), changed.items(), _gather)
            # Usually a barrier follows, and its request shares the write.
            self._clock.callLater(0, self._write_gathered)

    def _write_gathered(self) -> None:
        for link in self._interests:
            write_gathered(link)

    def has_subscribers(self, kind: int, channel: bytes) -> bool:
        """Return True if a message must be sent to another node, or recorded."""
        if self.losses.new_links or self.losses.is_unrecorded(kind, channel):
            return True
        return any(
            self._is_waived(link, kind, channel) or (names and self._count(link, kind, channel))
            for link, names in self._interests.items()
        )

    def count(self, name: Name) -> int:
        """Return the number of a name's subscribers on other nodes."""
        return sum([names.get(name, 0) for names in self._interests.values()])

    def receivers(self, kind: int, channel: bytes) -> int:
        """Return the number of subscribers on other nodes that a message would reach."""
        return sum(self._count(link, kind, channel) for link in self._interests)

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
        receivers, size = 0, len(channel) + len(message) + _PUBLISH_HEAD_BYTES
        is_published = not channel.startswith(KEY_EVENT_PREFIXES)
        self.losses.record(kind, channel)
        for link in list(self._interests):
            count = self._count(link, kind, channel)
            if self._granted.links and self._is_waived(link, kind, channel):
                # The publisher did not wait for exact counts. Later messages need not go to nodes without subscribers.
                self._granted.revoke()
            elif not count and link not in self.losses.new_links:
                # A new link gets every message until its subscriptions have arrived.
                continue
            if not link.usable:
                self.losses.skip(link, channel)
                continue
            self._deliveries.sent(link, is_published, size)
            write_gathered(link)
            try:
                link.send(Publish(kind, channel, message))
            except BusyError, MessageTooLargeError:
                if not reports_losses(link):
                    raise
                self._send_losses(link, [(Loss.ALL, b"")])
            receivers += count
        return receivers

    def begin_publishing(self, kind: int, channel: bytes) -> tuple[int, list[PeerLink] | None]:
        """Like `publish`, for any number of messages that the compiled core gathers itself, on the returned links."""
        if self._granted.links or self.losses.new_links or self.losses.is_unrecorded(kind, channel):
            return 0, None
        counts = {link: count for link in self._interests if (count := self._count(link, kind, channel))}
        if not all(link.extended and link.usable for link in counts):
            return 0, None
        for link in counts:
            self._deliveries.sent(link)
        return sum(counts.values()), list(counts)

    def _count(self, link: PeerLink, kind: int, channel: bytes) -> int:
        names = self._interests[link]
        count = names.get((kind, channel), 0)
        if kind == CHANNEL and names:
            if patterns := self._patterns.get(link):
                for pattern in patterns.matching(channel):
                    count += names[PATTERN, pattern]
            if not count and (alias := self._channels.alias_of(channel)):
                return self._count(link, kind, alias)
        return count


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
            transmit(link, message)

    for (kind, name), count in counts:
        if batch and size + _INTEREST_HEAD_BYTES + len(name) > SMALL_MESSAGE_BYTES:
            send()
            batch, size = [], 0
        batch.append(Interest(kind, count, name))
        size += _INTEREST_HEAD_BYTES + len(name)
    if batch:
        send()

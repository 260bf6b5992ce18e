"""Messages for those who listen at other nodes, and what these listen to.

Each node says to all others how many of its clients listen to what: so no message is sent in vain, and whoever publishes hears how
many get it. A message is never passed on: who has it from a node tells its own clients alone.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hypercache.net.peers.handlers import OneWayHandler
from hypercache.resp.glob import Glob
from hypercache.resp.pubsub.channels import AWAITED, CHANNEL, PATTERN, PREFIX, Channels, Name
from hypercache.wire.codes import Capability
from hypercache.wire.messages import Interest, Interests, Publish

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from hypercache.net.peers.protocol import PeerLink


class Publishing:
    """This node's part."""

    def __init__(self, channels: Channels, clock: Any) -> None:
        self._channels = channels
        self._clock = clock
        # By link: how many listen there to each name; of patterns also by themselves, since each is held against each channel.
        self._interests: dict[PeerLink, dict[Name, int]] = {}
        self._patterns: dict[PeerLink, dict[bytes, int]] = {}
        self._globs: dict[bytes, Glob] = {}
        # What is to be told of this node.
        self._changed: dict[Name, int] = {}
        self._turn: Any = None
        # Hears how many clients of a node want to know when keys change that begin so.
        self.interested: Callable[[PeerLink, bytes, int], None] = lambda *_: None
        self.heard: Callable[[bytes], None] = lambda _: None  # takes the names of such keys
        channels.changed = self._note
        channels.elsewhere = self._publish
        channels.has_remote_subscribers = lambda kind, channel: any(self._count(link, kind, channel) for link in self._interests)
        channels.remote_count = lambda name: sum([names.get(name, 0) for names in self._interests.values()])
        channels.remote_names = self._names
        channels.notify_node = _tell_node

    def handlers(self) -> list[object]:
        """Return what takes the messages of other nodes."""
        return [OneWayHandler(Publish, self._take_message), OneWayHandler(Interests, self._take_interests)]

    # Links

    def link_up(self, link: PeerLink) -> None:
        """Tell a node what is listened to here."""
        if link.capabilities & Capability.TYPES:
            self._interests.setdefault(link, {})
            self._tell([link], self._channels.counts().items())

    def link_down(self, link: PeerLink) -> None:
        """Forget what was listened to there."""
        self._interests.pop(link, None)
        self._patterns.pop(link, None)
        self._channels.forget()

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Go on over another link to the same node."""
        self.link_down(old)
        self.link_up(new)

    def _take_message(self, sender: PeerLink, message: Publish) -> None:
        if message.kind == PREFIX:
            self.heard(message.message)
        elif message.kind == AWAITED:
            kind, _, rest = message.message.decode(errors="replace").partition(" ")
            found, _, store = rest.partition(" ")
            self._channels.came(store, message.channel, kind, found)
        else:
            self._channels.publish_local(message.kind, message.channel, message.message)

    def _take_interests(self, link: PeerLink, message: Interests) -> None:
        names = self._interests.setdefault(link, {})
        patterns = self._patterns.setdefault(link, {})
        for each in message.interests:
            if each.kind == PREFIX:
                self.interested(link, each.name, each.listeners)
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

    # Here

    def _note(self, name: Name, count: int) -> None:
        self._changed[name] = count
        if self._turn is None:
            self._turn = self._clock.callLater(0, self._flush)

    def _flush(self) -> None:
        self._turn = None
        changed, self._changed = self._changed, {}
        self._tell(list(self._interests), changed.items())

    def _tell(self, links: Iterable[PeerLink], counts: Iterable[tuple[Name, int]]) -> None:
        told = tuple([Interest(kind, count, name) for (kind, name), count in counts])
        if told:
            for link in links:
                link.send(Interests(told))

    def _names(self) -> Iterator[Name]:
        for names in self._interests.values():
            yield from names

    def _publish(self, kind: int, channel: bytes, message: bytes) -> int:
        receivers = 0
        for link in list(self._interests):
            count = self._count(link, kind, channel)
            if count and link.usable:
                link.send(Publish(kind, channel, message))
                receivers += count
        return receivers

    def _count(self, link: PeerLink, kind: int, channel: bytes) -> int:
        count = self._interests[link].get((kind, channel), 0)
        if kind == CHANNEL:
            count += sum([number for pattern, number in self._patterns.get(link, {}).items() if self._matches(pattern, channel)])
        return count

    def _matches(self, pattern: bytes, channel: bytes) -> bool:
        glob = self._globs.get(pattern)
        if glob is None:
            if len(self._globs) > _GLOBS_MAX_COUNT:
                self._globs.clear()
            glob = self._globs[pattern] = Glob(pattern)
        return glob.matches_all or bool(glob.matches(channel))


def _tell_node(link: PeerLink, store: str, key: bytes, kind: str, found: str) -> None:
    if link.usable:
        link.send(Publish(AWAITED, key, f"{kind} {found} {store}".encode()))


_GLOBS_MAX_COUNT = 10_000

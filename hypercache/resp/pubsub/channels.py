"""Pub/Sub subscription registry: local subscribers, and subscriber counts of other nodes."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.core._compiled import GlobSet
from hypercache.listeners import Listeners
from hypercache.resp.glob import Glob, literal_prefix
from hypercache.resp.pubsub.held_messages import KEY_EVENT_PREFIXES, HeldMessages
from hypercache.resp.pubsub.remote import NoRemoteChannels, RemoteChannels
from hypercache.resp.replies import bulk
from hypercache.resp.sentinel_events import is_event

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.session import Session

CHANNEL: Final = 0
PATTERN: Final = 1
SHARD: Final = 2
"""Subscription kinds: a channel, a glob pattern, or a shard channel."""

PREFIX: Final = 3
"""Node-to-node kind: changes of keys with a prefix (`hypercache.resp.pubsub.tracking`)."""

AWAITED: Final = 4
"""Node-to-node kind: a key that clients are blocked on."""

TRACKING: Final = 6
"""Node-to-node kind: the sender has clients with CLIENT TRACKING."""

_PREFIXES: Final = (b"", b"p", b"s")
Name = tuple[int, bytes]


def subscription_reply(resp: int, kind: int, what: bytes, name: bytes, count: int) -> bytes:
    """Encode a (un)subscribe confirmation: its type, the already encoded name, and the subscription count."""
    return b"%b3\r\n%b%b:%d\r\n" % (b"*" if resp == 2 else b">", bulk(_PREFIXES[kind] + what), name, count)


def may_match_key_events(name: Name) -> bool:
    """Return whether a subscription may get keyspace events."""
    if name[0] != PATTERN:
        return name[0] == CHANNEL and name[1].startswith(KEY_EVENT_PREFIXES)
    prefix = literal_prefix(name[1])
    return any(each.startswith(prefix[: len(each)]) for each in KEY_EVENT_PREFIXES)


class Channels:
    """A node's subscriptions."""

    def __init__(self, clock: IReactorTime | None = None, alias_of: Callable[[bytes], bytes | None] = lambda channel: None) -> None:
        self.clock = clock  # the reactor; if None, messages are sent immediately
        self.fan_out: Any = None  # batches the messages of one reactor iteration (`hypercache.core`); optional
        self.subscribers: dict[Name, dict[Session, None]] = {}
        self.patterns = GlobSet()
        # The names with subscribers on any node that may match the channel of a keyspace event.
        self.key_event_names: set[Name] = set()
        self._counts = [0, 0, 0]  # number of subscribed names per kind
        self.remote: RemoteChannels = NoRemoteChannels()
        self.held = HeldMessages(self)
        self.may_have_remote_subscribers = True  # `remote` clears it while none are reported
        self.records_published = False  # whether `remote` must also see the first message of a channel without them
        self.has_stale_counts = False  # whether commands that count subscribers must wait for `remote.refresh_counts`
        # The number of notifications sent to other nodes, and whether a published message may not have arrived yet.
        self.sent_count = 0
        self.is_unconfirmed = False
        # Whether clients of any node track keys, and of another node. A write then calls `send_invalidations` before it replies.
        self.is_tracked = self.is_tracked_elsewhere = False
        self.send_invalidations: Listeners[[]] = Listeners()
        self.has_sentinel_clients = False  # whether a client has asked a node for a master
        # Returns the other name of a keyspace event's channel, or None. `forget` is called when the result changes.
        self.alias_of = alias_of
        # Called with the arguments of `RemoteChannels.notify_node`, except the link, when this node receives such a notification.
        self.key_ready: Listeners[[str, bytes, str, str]] = Listeners()

    def __bool__(self) -> bool:
        return bool(self.subscribers) or bool(list(self.remote.names()))

    def listen(self, session: Session, name: Name) -> bool:
        """Subscribe a session. Return whether the confirmation must wait until the other nodes know."""
        self.flush(session)
        subscribers = self.subscribers.get(name)
        if subscribers is None:
            if name[0] == PATTERN:
                self.patterns.add(Glob(name[1]))
            subscribers = self.subscribers[name] = {}
            self._counts[name[0]] += 1
            self.forget(name)
        elif session in subscribers:
            return False
        subscribers[session] = session.channels[name] = None
        session.listens[name[0]] += 1
        return not self.remote.count_changed(name, len(subscribers))

    def leave(self, session: Session, name: Name) -> bool:
        """Unsubscribe a session. The result is as for `listen`."""
        self.flush(session)
        if name not in session.channels:
            return False
        subscribers = self.subscribers[name]
        del subscribers[session], session.channels[name]
        session.listens[name[0]] -= 1
        if not subscribers:
            del self.subscribers[name]
            self._counts[name[0]] -= 1
            if name[0] == PATTERN:
                self.patterns.discard(name[1])
            self.forget(name)
        return not self.remote.count_changed(name, len(subscribers))

    def leave_all(self, session: Session) -> None:
        """Remove all subscriptions of a closed session."""
        for name in list(session.channels):
            self.leave(session, name)

    def publish(self, kind: int, channel: bytes, message: bytes) -> int:
        """Publish to subscribers on all nodes and return their number."""
        return self.publish_local(kind, channel, message) + self.remote.publish(kind, channel, message)

    def count_sent(self) -> int:
        """Count a notification for another node, and return its number."""
        self.sent_count += 1
        if self.fan_out is not None:
            self.fan_out.sent_count = self.sent_count
        return self.sent_count

    def set_tracked(self, *, here: bool, elsewhere: bool) -> None:
        """Record whether clients of this node and of other nodes track keys."""
        self.is_tracked, self.is_tracked_elsewhere = here or elsewhere, elsewhere
        if self.fan_out is not None:
            self.fan_out.is_tracked = self.is_tracked

    def send_pending(self) -> None:
        """Send the invalidations and messages that wait for the end of this reactor iteration."""
        if self.is_tracked:
            self.send_invalidations()
        if self.fan_out is not None:
            self.fan_out.flush()

    def is_reserved(self, kind: int, channel: bytes, message: bytes) -> bool:
        """Return True if clients may not publish a message, because it would pass for an event of Sentinel."""
        return kind == CHANNEL and is_event(channel, message, has_clients=self.has_sentinel_clients)

    def publish_local(self, kind: int, channel: bytes, message: bytes) -> int:
        """Publish to local subscribers and return their number."""
        if self.fan_out is not None:
            receivers: int = self.fan_out.publish(kind, channel, message)
            return receivers
        return self.publish_to(None, kind, channel, message)

    def publish_to(self, is_recipient: Callable[[Session], bool] | None, kind: int, channel: bytes, message: bytes) -> int:
        """Publish at once to some local subscribers, or to all for None, and return their number."""
        receivers = 0
        for _, subscribers, head in self.subscribers_of(kind, channel):
            # Encode once: the RESP3 form differs only in the first byte.
            encoded = head + bulk(message)
            as_push = b">" + encoded[1:]
            for session in list(filter(is_recipient, subscribers)):
                receivers += 1
                self.flush(session)
                session.push(encoded if session.resp == 2 else as_push)
        return receivers

    def receivers(self, kind: int, channel: bytes) -> int:
        """Return the number of subscribers on all nodes that a message would reach."""
        return sum(len(sessions) for _, sessions, _ in self.subscribers_of(kind, channel)) + self.remote.receivers(kind, channel)

    def subscribers_of(self, kind: int, channel: bytes) -> list[tuple[Name, dict[Session, None], bytes]]:
        """Return the local subscriptions that match a channel: name, sessions, and the RESP2 message header."""
        found = self._subscribers_of(kind, channel)
        if kind == CHANNEL and (alias := self.alias_of(channel)):
            # A pattern that matches both names gets one message.
            names = [name for name, _, _ in found]
            found += [each for each in self._subscribers_of(kind, alias) if each[0] not in names]
        return found

    def _subscribers_of(self, kind: int, channel: bytes) -> list[tuple[Name, dict[Session, None], bytes]]:
        content = bulk(channel)
        found = []
        subscribers = self.subscribers.get((kind, channel))
        if subscribers:
            found.append(((kind, channel), subscribers, b"*3\r\n" + bulk(_PREFIXES[kind] + b"message") + content))
        if kind == CHANNEL:
            for pattern in self.patterns.matching(channel):
                name = PATTERN, pattern
                found.append((name, self.subscribers[name], b"*4\r\n" + bulk(b"pmessage") + bulk(pattern) + content))
        return found

    def flush(self, session: Session) -> None:
        """Send the session its messages that are batched for the end of this reactor iteration."""
        if self.fan_out is not None:
            self.fan_out.flush(session)

    def forget(self, name: Name | None = None) -> None:
        """Invalidate the cached subscribers of a name, or of all names. Call it after the change."""
        if name is None or may_match_key_events(name):
            for each in list(self.key_event_names) if name is None else (name,):
                if each in self.subscribers or self.remote.count(each):
                    self.key_event_names.add(each)
                else:
                    self.key_event_names.discard(each)
        if self.fan_out is not None:
            self.fan_out.forget(name)
            if name is not None and name[1].startswith(KEY_EVENT_PREFIXES):
                # The subscribers of an alias are cached under the other name.
                self.fan_out.forget(None)

    # Introspection

    def counts(self) -> Mapping[Name, int]:
        """Return the local subscriber count of each name."""
        return {name: len(subscribers) for name, subscribers in self.subscribers.items()}

    def count(self, name: Name, *, here: bool = False) -> int:
        """Return the subscriber count of a name, cluster-wide or only on this node."""
        return len(self.subscribers.get(name, ())) + (0 if here else self.remote.count(name))

    def count_of(self, kind: int) -> int:
        """Return the number of names of a kind that have local subscribers."""
        return self._counts[kind]

    def names(self, kind: int, *, here: bool = False) -> list[bytes]:
        """Return the subscribed names of a kind, cluster-wide or only on this node."""
        return list({name: None for of, name in (*self.subscribers, *(() if here else self.remote.names())) if of == kind})

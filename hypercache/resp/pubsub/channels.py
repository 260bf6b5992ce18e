"""Who listens to which channels, at this node and, by number, at others."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.resp.glob import Glob
from hypercache.resp.replies import bulk

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from hypercache.resp.session import Session

CHANNEL: Final = 0
PATTERN: Final = 1
SHARD: Final = 2
"""What a session may listen to: a channel, all whose names match a pattern, a channel of one slot."""

PREFIX: Final = 3
"""Between nodes, what their clients listen to besides: changes of keys that begin so (`hypercache.resp.pubsub.tracking`)."""

AWAITED: Final = 4
"""Between nodes: a key that clients wait for."""

_PREFIXES: Final = (b"", b"p", b"s")
Name = tuple[int, bytes]


def told(resp: int, kind: int, what: bytes, name: bytes, count: int) -> bytes:
    """Return the answer to a (un)subscription: what it is, the encoded name, how much is listened to now."""
    return b"%b3\r\n%b%b:%d\r\n" % (b"*" if resp == 2 else b">", bulk(_PREFIXES[kind] + what), name, count)


class Channels:
    """The channels of a node."""

    def __init__(self) -> None:
        self.clock: Any = None  # the reactor; None where messages are sent as they are published
        self.fan_out: Any = None  # sends those of one turn of the reactor together (`hypercache.core`); None where nothing does
        self._listeners: dict[Name, dict[Session, None]] = {}
        self._globs: dict[bytes, Glob] = {}
        self._counts = [0, 0, 0]  # of the names, by kind
        # Called with a name and how many listen to it here, whenever that changes.
        self.changed: Callable[[Name, int], None] = lambda *_: None
        # Has other nodes tell their listeners of a message; returns how many these are.
        self.elsewhere: Callable[[int, bytes, bytes], int] = lambda kind, channel, message: 0
        # Says whether anybody hears of a channel at other nodes; `forget` is called when that changes.
        self.is_heard_elsewhere: Callable[[int, bytes], bool] = lambda kind, channel: False
        self.counts_elsewhere: Callable[[Name], int] = lambda name: 0  # returns how many listen to a name at other nodes
        self.names_elsewhere: Callable[[], Iterable[Name]] = tuple
        # Tells the node at the end of a link of a key for which it waits: the store's name, the key, the type of value that it
        # waits for, and the type of what is there.
        self.tell_node: Callable[[Any, str, bytes, str, str], None] = lambda link, store, key, kind, found: None
        # Called with the same where this node is told.
        self.came: Callable[[str, bytes, str, str], None] = lambda store, key, kind, found: None

    def __bool__(self) -> bool:
        return bool(self._listeners) or bool(list(self.names_elsewhere()))

    def listen(self, session: Session, name: Name) -> None:
        """Have a session hear of a name."""
        self.flush(session)
        listeners = self._listeners.get(name)
        if listeners is None:
            if name[0] == PATTERN:
                self._globs[name[1]] = Glob(name[1])
            listeners = self._listeners[name] = {}
            self._counts[name[0]] += 1
            self.forget(name)
        elif session in listeners:
            return
        listeners[session] = session.channels[name] = None
        session.listens[name[0]] += 1
        self.changed(name, len(listeners))

    def leave(self, session: Session, name: Name) -> None:
        """Have a session hear no more of a name."""
        self.flush(session)
        if name not in session.channels:
            return
        listeners = self._listeners[name]
        del listeners[session], session.channels[name]
        session.listens[name[0]] -= 1
        if not listeners:
            del self._listeners[name]
            self._counts[name[0]] -= 1
            if name[0] == PATTERN:
                del self._globs[name[1]]
            self.forget(name)
        self.changed(name, len(listeners))

    def leave_all(self, session: Session) -> None:
        """Have a session hear nothing more: it is gone."""
        for name in list(session.channels):
            self.leave(session, name)

    def publish(self, kind: int, channel: bytes, message: bytes) -> int:
        """Tell everybody who listens to a channel; return how many that are."""
        return self.tell_here(kind, channel, message) + self.elsewhere(kind, channel, message)

    def tell_here(self, kind: int, channel: bytes, message: bytes) -> int:
        """Tell those at this node."""
        if self.fan_out is not None:
            receivers: int = self.fan_out.tell(kind, channel, message)
            return receivers
        receivers = 0
        for _, listeners, head in self.heard_by(kind, channel):
            # Encoded once: a message of RESP3 differs in its first byte.
            text = head + bulk(message)
            as_push = b">" + text[1:]
            receivers += len(listeners)
            for session in list(listeners):
                session.push(text if session.resp == 2 else as_push)
        return receivers

    def heard_by(self, kind: int, channel: bytes) -> list[tuple[Name, dict[Session, None], bytes]]:
        """Return who hears of a channel at this node: by what they listen to, each with what stands before the message in RESP2."""
        content = bulk(channel)
        found = []
        listeners = self._listeners.get((kind, channel))
        if listeners:
            found.append(((kind, channel), listeners, b"*3\r\n" + bulk(_PREFIXES[kind] + b"message") + content))
        if kind == CHANNEL:
            for pattern, glob in self._globs.items():
                if glob.matches_all or glob.matches(channel):
                    name = PATTERN, pattern
                    found.append((name, self._listeners[name], b"*4\r\n" + bulk(b"pmessage") + bulk(pattern) + content))
        return found

    def flush(self, session: Session) -> None:
        """Send what was published in this turn of the reactor and waits for its end, to this session at once."""
        if self.fan_out is not None:
            self.fan_out.flush(session)

    def forget(self, name: Name | None = None) -> None:
        """Have nobody rely on who heard of messages before: others listen to a name now, or to any number of them."""
        if self.fan_out is not None:
            self.fan_out.forget(name)

    # What there is

    def counts(self) -> Mapping[Name, int]:
        """Return how many listen here to each name."""
        return {name: len(listeners) for name, listeners in self._listeners.items()}

    def count(self, name: Name, *, here: bool = False) -> int:
        """Return how many listen to a name, wherever they are, or at this node."""
        return len(self._listeners.get(name, ())) + (0 if here else self.counts_elsewhere(name))

    def count_of(self, kind: int) -> int:
        """Return how many names of a kind somebody listens to here."""
        return self._counts[kind]

    def names(self, kind: int, *, here: bool = False) -> list[bytes]:
        """Return what anybody listens to, wherever that is, or at this node."""
        return list({name: None for of, name in (*self._listeners, *(() if here else self.names_elsewhere())) if of == kind})

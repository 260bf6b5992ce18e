"""Keyspace notifications."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.resp.pubsub.channels import CHANNEL, Channels
from hypercache.resp.pubsub.held_messages import KEY_EVENT_PREFIXES

if TYPE_CHECKING:
    from hypercache.resp.contracts import KeyspaceLike, StoreLike
    from hypercache.resp.session import Session

_ALL: Final = "g$lshzxetd"
"""The event classes that ``A`` stands for."""

_CLASSES: Final = "g$lshzxetdnKEm"
"""All event classes, in the order in which Redis prints them."""


def parse_event_classes(classes: str) -> frozenset[str]:
    """Parse a value of ``notify-keyspace-events``. Raises ValueError if it is invalid."""
    enabled = frozenset(classes.replace("A", _ALL))
    if not enabled <= frozenset(_CLASSES):
        raise ValueError("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
    return enabled


def notify(session: Session, family: str, event: str, key: bytes) -> None:
    """Report that a command changed a key (`hypercache.store.store.Events`)."""
    events = session.store.events
    if events is not None:
        events.happened(session.store, family, event, key)


def put_new_key(store: StoreLike, key: bytes, value: Any, deadline: int) -> None:
    """Like `Store.put`, but a key that is overwritten counts as new too. Redis deletes it first in RENAME, COPY and RESTORE."""
    events = store.events
    overwrites = events is not None and store.would_overwrite(key)
    store.put(key, value, deadline)
    if events is not None and overwrites:
        events.happened(store, "n", "new", key)


def channel_alias(keyspace: KeyspaceLike, channel: bytes) -> bytes | None:
    """For a channel of a mapped database number, return the channel that the store has without the mapping."""
    mapped = keyspace.mapped
    if not (mapped and channel.startswith(KEY_EVENT_PREFIXES)):
        return None
    prefix, _, rest = channel.partition(b"@")
    db, separator, rest = rest.partition(b"__:")
    name = next((name for number, name in mapped.items() if db == b"%d" % number), None)
    if name is None or not separator:
        return None
    own = next((number for number in keyspace.numbers_of(name) if number not in mapped), name)
    return b"%b@%b__:%b" % (prefix, str(own).encode(), rest)


class KeyspaceEvents:
    """Publishes key events on the ``__keyspace@…`` and ``__keyevent@…`` channels."""

    def __init__(self, channels: Channels, keyspace: KeyspaceLike) -> None:
        self._channels = channels
        self._keyspace = keyspace
        self._chosen: frozenset[str] = frozenset()

    @property
    def classes(self) -> str:
        """The enabled event classes, in the format of ``notify-keyspace-events``."""
        enabled = "".join([each for each in _CLASSES if each in self._chosen])
        return enabled.replace(_ALL, "A", 1)

    @classes.setter
    def classes(self, classes: str) -> None:
        self._chosen = enabled = parse_event_classes(classes)
        self._keyspace.events = self if enabled & {"K", "E"} else None

    @property
    def class_bits(self) -> int:
        """The enabled event classes for the compiled core, one bit each."""
        return sum(1 << _CLASSES.index(each) for each in self._chosen)

    def may_publish(self, families: str) -> bool:
        """Return whether an event of one of these classes may reach a subscriber on any node."""
        return bool(self._channels.key_event_names) and not self._chosen.isdisjoint(families)

    def is_enabled(self, family: str) -> bool:
        """Return whether an event class is enabled."""
        return family in self._chosen

    def happened(self, store: Any, family: str, event: str, key: bytes) -> None:
        """Publish an event if its class is enabled."""
        if family not in self._chosen or not self._channels.key_event_names:
            return
        index = self._keyspace.index_of(store)
        db = (store.name if index < 0 else str(index)).encode()
        if "K" in self._chosen:
            self._publish(store, b"__keyspace@%b__:%b" % (db, key), event.encode())
        if "E" in self._chosen:
            self._publish(store, b"__keyevent@%b__:%b" % (db, event.encode()), key)

    def _publish(self, store: Any, channel: bytes, message: bytes) -> None:
        table = store.table
        if table.awaits_commit:
            # The write may not be in the journal yet.
            self._channels.held.add(table.commits, table.commits.next_position(), CHANNEL, channel, message)
        else:
            self._channels.publish(CHANNEL, channel, message)

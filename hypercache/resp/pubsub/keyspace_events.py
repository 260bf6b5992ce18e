"""Keyspace notifications: what happens to keys, told to who listens to the channels of that."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.resp.pubsub.channels import CHANNEL, Channels

if TYPE_CHECKING:
    from hypercache.resp.contracts import KeyspaceLike
    from hypercache.resp.session import Session

_ALL: Final = "g$lshzxetd"
"""What ``A`` stands for."""

_CLASSES: Final = "g$lshzxetdnKEm"
"""The classes, in the order in which Redis shows them."""


def notify(session: Session, family: str, event: str, key: bytes) -> None:
    """Tell whoever listens that a command did something to a key (`hypercache.store.store.Events`)."""
    events = session.store.events
    if events is not None:
        events.happened(session.store, family, event, key)


class KeyspaceEvents:
    """Publishes what happens to keys."""

    def __init__(self, channels: Channels, keyspace: KeyspaceLike) -> None:
        self._channels = channels
        self._keyspace = keyspace
        self._chosen: frozenset[str] = frozenset()

    @property
    def classes(self) -> str:
        """What is published, as ``notify-keyspace-events`` has it."""
        chosen = "".join([each for each in _CLASSES if each in self._chosen])
        return chosen.replace(_ALL, "A", 1)

    @classes.setter
    def classes(self, classes: str) -> None:
        chosen = frozenset(classes.replace("A", _ALL))
        if not chosen <= frozenset(_CLASSES):
            raise ValueError("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
        self._chosen = chosen
        self._keyspace.events = self if chosen & {"K", "E"} else None

    def happened(self, store: Any, family: str, event: str, key: bytes) -> None:
        """Publish an event, where its class is chosen."""
        if family not in self._chosen:
            return
        index = self._keyspace.index_of(store)
        place = (store.name if index < 0 else str(index)).encode()
        if "K" in self._chosen:
            self._channels.publish(CHANNEL, b"__keyspace@%b__:%b" % (place, key), event.encode())
        if "E" in self._chosen:
            self._channels.publish(CHANNEL, b"__keyevent@%b__:%b" % (place, event.encode()), key)

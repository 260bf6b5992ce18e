"""Helpers for commands that read and write values other than strings."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hypercache.errors import CommandError, MalformedMessageError
from hypercache.resp.commands.types.strings import WRONG_TYPE
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.values import Opaque, decoded, type_of

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.resp.session import Session


def look_up[Value](session: Session, key: bytes, kind: type[Value], named: Sequence[bytes] | None = None) -> Value | None:
    """Return a value for reading, or None if the key is missing. It counts as accessed unless the client has set NO-TOUCH.

    ``named`` is for the built-in hash commands (`hypercache.store.field_expiry.current`).

    Do not modify the value. If a read-only command modifies a plug-in's value of 8 KiB or more, the change is not discarded,
    because each read would have to decode the value.

    Raises:
        CommandError: the key has another type.
    """
    value: Any = session.store.peek(key) if session.no_touch else session.store.get(key)
    return value if value is None or type(value) is kind else _current(session, key, value, kind, named)


def own[Value](session: Session, key: bytes, kind: type[Value], named: Sequence[bytes] | None = None) -> Value | None:
    """Return a value that may be modified in place, or None if the key is missing.

    Every modification must be followed by a call to `changed`, so validate the request before modifying the value.
    ``named`` is as for `look_up`.

    When a plug-in's command returns or fails, the changes that it has not stored are discarded, so a node never keeps a change that
    its replicas lack. A generator or a message handler gets a copy of a blob or of a plug-in's value.

    A plug-in gets a copy of a built-in collection below 8 KiB, and a view of a larger one. A view replicates only the edits, except
    for a stream. It is not a real ``dict`` or ``deque``, so pass ``copy.copy(value)`` to a C function that requires one.

    Raises:
        CommandError: the key has another type.
    """
    value: Any = session.store.own(key)
    return value if value is None or type(value) is kind else _current(session, key, value, kind, named, modifies=True)


def _current[Value](
    session: Session, key: bytes, value: Any, kind: type[Value], named: Sequence[bytes] | None, *, modifies: bool = False
) -> Value | None:
    """Check a value's type and return it without its expired parts, such as hash fields."""
    if type(value) is Opaque:
        value = _decoded(value, kind)
    value_type = type_of(value)
    if not issubclass(value_type.values, kind):
        raise CommandError(WRONG_TYPE)
    current: Value | None = value
    if value_type.parts is not None:
        current = session.store.current(key, value, modifies=modifies, named=named)
    return current


def _decoded(value: Opaque, kind: type) -> Any:
    """Decode a value that the store could not, in order to report the reason."""
    if value.kind is None or not issubclass(value.kind.values, kind):
        raise CommandError(WRONG_TYPE)
    try:
        return decoded(value.data)
    except MalformedMessageError as error:
        raise CommandError(f"ERR this node's plug-in cannot read the {value.type_name} value: {error}") from None


def stored(session: Session, key: bytes, value: Any, family: str, event: str) -> None:
    """Store a command's result, replacing the key's value and TTL. An empty value deletes the key."""
    if value:
        session.store.put(key, value)
        notify(session, family, event, key)
    elif session.store.delete(key):
        notify(session, "g", "del", key)


def changed(session: Session, key: bytes, value: Any, family: str, event: str, by: Sequence[bytes] | None) -> None:
    """Write back a modified or new value, and keep the key's TTL. An empty (false) value deletes the key.

    Args:
        session: the session that runs the command.
        key: the key.
        value: the modified or new value.
        family: the event's class letter, as in ``notify-keyspace-events``.
        event: the keyspace event; empty for none.
        by: a deterministic command that turns the old value into this one on any node (`Store.replace`). It must not depend on the
            clock or on random numbers. It is ignored if a plug-in passes it (`hypercache.plugin_loader.command_store`).
    """
    if type(family) is not str or type(event) is not str:
        family, event = _event_text(family), _event_text(event)
    if value:
        entry = session.server.table.find(by[0]) if by else None
        session.store.replace(key, value, by if entry is None or entry.built_in else None)
        if event:
            notify(session, family, event, key)
    else:
        session.store.delete(key)
        if event:
            notify(session, family, event, key)
        notify(session, "g", "del", key)


def _event_text(given: object) -> str:
    """Return a plug-in's event or event class as a string. Raises CommandError if it cannot stand for one."""
    if not isinstance(given, str | bytes | None):
        raise CommandError(f"ERR a plug-in passed an event of the class {type(given).__name__} instead of str")
    return given.decode(errors="replace") if isinstance(given, bytes) else given or ""

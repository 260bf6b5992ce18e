"""Values that are no strings, as commands get them and give them back."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeVar

from hypercache.errors import CommandError
from hypercache.resp.commands.types.strings import WRONG_TYPE
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.values import type_of

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.resp.session import Session

_Value = TypeVar("_Value")


def look_up(session: Session, key: bytes, kind: type[_Value]) -> _Value | None:
    """Return a value to be read, None where there is none; it counts as used unless the client asked that its reads do not.

    Raises:
        CommandError: the key holds something else.
    """
    value: Any = session.store.peek(key) if session.no_touch else session.store.get(key)
    return value if value is None or type(value) is kind else _current(session, key, value, kind)


def own(session: Session, key: bytes, kind: type[_Value]) -> _Value | None:
    """Return a value that may be changed in place, None where there is none. Who changes it says so by `changed`, whatever happens.

    So whatever may be refused is refused before.

    Raises:
        CommandError: the key holds something else, or the cluster supports only strings.
    """
    if session.server.unsupported:
        _require_types(session)
    value: Any = session.store.own(key)
    return value if value is None or type(value) is kind else _current(session, key, value, kind)


def _require_types(session: Session) -> None:
    """Refuse the write of a plug-in command that does not declare `Command.wants`, if the cluster supports only strings."""
    if line := session.server.unsupported.get("TYPES"):
        raise CommandError(line)


def _current(session: Session, key: bytes, value: Any, kind: type[_Value]) -> _Value | None:
    """Return a value of a kind parts of which may have expired, without these."""
    held = type_of(value)
    if not issubclass(held.values, kind):
        raise CommandError(WRONG_TYPE)
    current: _Value | None = value if held.parts is None else session.store.current(key, value)
    return current


def stored(session: Session, key: bytes, value: Any, family: str, event: str) -> None:
    """Put a new value in the place of whatever was there, for a command that stores a result; an empty one deletes the key."""
    if value:
        if session.server.unsupported and type(value) is not bytes:
            _require_types(session)
        session.store.put(key, value)
        notify(session, family, event, key)
    elif session.store.delete(key):
        notify(session, "g", "del", key)


def changed(session: Session, key: bytes, value: Any, family: str, event: str, by: Sequence[bytes] | None) -> None:
    """Take back a value that was changed, or is new. An empty one is no value: the key is deleted.

    Args:
        session: whose command it was.
        key: the key.
        value: the value.
        family: the class of keyspace notifications that the event belongs to, as ``notify-keyspace-events`` names it.
        event: the event; empty for none.
        by: a command that makes this value of the one before on any node, whatever the time and the luck there (`Store.replace`).
    """
    if value:
        if session.server.unsupported and type(value) is not bytes:
            _require_types(session)
        session.store.replace(key, value, by)
        if event:
            notify(session, family, event, key)
    else:
        session.store.delete(key)
        notify(session, family, event, key)
        notify(session, "g", "del", key)

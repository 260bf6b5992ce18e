"""The keys of a table that have changed, for plug-ins and outbound feeds."""

from typing import TYPE_CHECKING, Any

from hypercache.core._compiled import ChangedKeys
from hypercache.limits import CHANGED_KEYS_MAX_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable


def new_changed_keys(prefixes: Iterable[bytes], limit: int = CHANGED_KEYS_MAX_BYTES) -> ChangedKeys:
    """Return a recorder for `Table.changed_keys` or `Table.feed_keys`."""
    shortest: list[bytes] = []
    for prefix in sorted(prefixes):
        if not (shortest and prefix.startswith(shortest[-1])):
            shortest.append(prefix)
    return ChangedKeys(shortest, limit)


def set_recorder(table: Any, recorder: Any) -> None:
    """Replace a table's recorder, and keep its watched keys. ``recorder`` is None to record no prefixes."""
    if table.changed_keys is not None and table.changed_keys.watched:
        recorder = recorder or new_changed_keys(())
        recorder.watched = table.changed_keys.watched
    table.changed_keys = recorder


def watch_key(store: Any, key: bytes, callback: Callable[[], None] | None) -> None:
    """Set a key's function in `ChangedKeys.watched`, or remove it. A table has no recorder while it needs none."""
    table = store.table
    recorder = table.changed_keys or new_changed_keys(())
    if callback is None:
        recorder.watched.pop(key, None)
    else:
        recorder.watched[key] = callback
    table.changed_keys = recorder if recorder.prefixes or recorder.watched else None


def add_feed(table: Any, recorder: Any) -> None:
    """Add a recorder to `Table.feed_keys`."""
    table.feed_keys = (*(table.feed_keys or ()), recorder)


def remove_feed(table: Any, recorder: Any) -> None:
    """Remove a recorder from `Table.feed_keys`, and empty it."""
    table.feed_keys = tuple(each for each in table.feed_keys or () if each is not recorder) or None
    recorder.take()

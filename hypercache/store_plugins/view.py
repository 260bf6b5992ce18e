"""The read-only view of a store that a store plug-in gets."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from zope.interface.verify import verifyObject

from hypercache.interfaces import IKeyObserver
from hypercache.levels import level_of
from hypercache.store_plugins.backlog import Backlog
from hypercache.store_plugins.subscription import Subscription
from hypercache.values import type_name_of, type_of
from hypercache.values.blobs import Blob

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from hypercache.store_plugins.calls import PluginCalls
    from hypercache.store_plugins.feed import ChangeFeed
    from hypercache.store_plugins.metadata import MetadataView


class StoreView:
    """This node's copy of one store, with the keys of its primary and its replica slots.

    The methods that read return None if the key is missing, has expired or has another type. They count no access, and remove no
    expired key.
    """

    def __init__(self, feed: ChangeFeed, calls: PluginCalls, metadata: MetadataView) -> None:
        self.metadata = metadata  # the plug-in's `IClusterMetadata` for this store
        self._feed = feed
        self._calls = calls
        self._table = feed.store.table

    @property
    def name(self) -> str:
        """The store's name."""
        return self._feed.store.name

    @property
    def level(self) -> str:
        """The store's consistency level: ``async``, ``quorum`` or ``raft``."""
        return level_of(self._feed.store)

    @property
    def has_storage_tier(self) -> bool:
        """Whether keys may exist that are not in memory. Observers see those as deleted."""
        return self._feed.store.backing is not None

    def subscribe(self, prefixes: Iterable[bytes], observer: Any, *, slows_writers: bool = True) -> Subscription:
        """Report the keys with one of the prefixes to an `IKeyObserver`: first those that exist, then each change.

        The prefix ``b""`` selects all keys. With ``slows_writers``, clients that write these keys wait while the observer lags.
        """
        given = tuple(prefixes)
        if isinstance(prefixes, bytes | str) or not all(type(each) is bytes for each in given):
            raise TypeError(f"prefixes must be a list of bytes, not {prefixes!r}")
        verifyObject(IKeyObserver, observer, tentative=True)
        backlog = Backlog(self.name, given) if slows_writers and self._feed.throttle is not None else None
        subscription = Subscription(self._feed, given, observer, self._calls, backlog)
        self._feed.add(subscription)
        return subscription

    def run_in_steps(self, steps: Iterator[None]) -> None:
        """Run a generator between commands, for long work such as freeing a large index. Clients are served at its yields.

        It ends if it raises an exception, which is logged, or if the store is dropped.
        """
        self._feed.add_task(lambda: self._calls.attempt("run_in_steps", lambda: next(steps, True)) == (True, None))

    def type_of(self, key: bytes) -> str | None:
        """Return the key's type, as TYPE does."""
        value = self._live(key)
        return None if value is None else type_name_of(self._table.get(key))

    def read_string(self, key: bytes) -> bytes | None:
        """Return a string."""
        value = self._live(key)
        return value if type(value) is bytes else None

    def read_hash(self, key: bytes, fields: Iterable[bytes] | None = None) -> dict[bytes, bytes] | None:
        """Return the fields of a hash that have not expired. Naming ``fields`` avoids copying all of a large hash."""
        value = self._table.get(key)
        if value is None or type_of(value).name != "hash" or (value := self._unexpired(key, value)) is None:
            return None
        if fields is None:
            return dict(value.items())
        found = {}
        for field in fields:
            if type(field) is not bytes:
                raise TypeError(f"fields must be a list of bytes, but has {field!r}")
            if (text := value.get(field)) is not None:
                found[field] = text
        return found

    def read_blob(self, key: bytes, type_name: str) -> bytes | None:
        """Return the bytes of a blob. A JSON document is a blob of the type ``ReJSON-RL`` that holds its text."""
        if not isinstance(type_name, str):
            raise TypeError(f"type_name must be a str, not {type_name!r}")
        value = self._live(key)
        return value.read(0, len(value)) if type(value) is Blob and value.type_name == type_name else None

    def _live(self, key: bytes) -> Any:
        value = self._table.get(key)
        return None if value is None else self._unexpired(key, value)

    def _unexpired(self, key: bytes, value: Any) -> Any:
        """Return a stored value without its expired parts, or None if nothing is left."""
        now_ms = self._feed.now_ms
        if 0 < (self._table.deadline(key) or 0) <= now_ms:
            return None
        parts = type_of(value).parts
        return value if parts is None or parts.soonest(value) > now_ms else parts.left(value, now_ms) or None

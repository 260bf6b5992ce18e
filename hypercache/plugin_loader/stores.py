"""Refuses the writes of plug-ins that a store would acknowledge without replicating them."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError
from hypercache.levels import ASYNC, RAFT
from hypercache.values import type_of

if TYPE_CHECKING:
    from collections.abc import Container

_KEY_WRITES: Final = frozenset(("delete", "load", "patch", "put", "replace", "set_deadline", "set_tags", "supersede"))
_STORE_WRITES: Final = frozenset(("become", "discard_all", "drop_slot", "exchange", "flush"))


def level_of(store: Any) -> str:
    """Return the consistency level of a store, or of the store that a draft stands for."""
    return store.level if store.log is None else RAFT


class RestrictedStore:
    """A view of a store in which only some keys can be written. Any other write raises CommandError with ``refusal``."""

    def __init__(self, store: Any, writable: Container[bytes], refusal: str) -> None:
        self._store = store
        self._writable = writable
        self._refusal = refusal

    def __getattr__(self, name: str) -> Any:
        if name in _KEY_WRITES:
            return partial(self._write, name)
        if name in _STORE_WRITES:
            raise CommandError(self._refusal)
        return getattr(self._store, name)

    def __len__(self) -> int:
        return len(self._store)

    def __bool__(self) -> bool:
        return True

    @property
    def events(self) -> RestrictedStore | None:
        """The keyspace event listener. It passes events on with the real store."""
        return None if self._store.events is None else self

    def happened(self, store: Any, family: str, event: str, key: bytes) -> None:
        """Report a keyspace event."""
        self._store.events.happened(self._store if store is self else store, family, event, key)

    def own(self, key: bytes) -> Any:
        """Like `Store.own`. The value of a key that cannot be written is a copy."""
        if key in self._writable:
            return self._store.own(key)
        value = self._store.get(key)
        return None if value is None else type_of(value).copy(value)

    def _write(self, method: str, key: bytes, *more: Any, **named: Any) -> Any:
        if key not in self._writable:
            self._store.revert(key)
            raise CommandError(self._refusal)
        return getattr(self._store, method)(key, *more, **named)


class RestrictedKeyspace:
    """The keyspace of a plug-in's message handlers. Only commands can write to stores of level quorum or raft."""

    def __init__(self, keyspace: Any, plugin: str) -> None:
        self._keyspace = keyspace
        self._plugin = plugin

    def __getattr__(self, name: str) -> Any:
        return getattr(self._keyspace, name)

    def by_index(self, index: int) -> Any:
        """Like `Keyspace.by_index`."""
        return self._restricted(self._keyspace.by_index(index))

    def by_name(self, name: str, **options: Any) -> Any:
        """Like `Keyspace.by_name`."""
        return self._restricted(self._keyspace.by_name(name, **options))

    def named(self, name: str) -> Any:
        """Like `Keyspace.named`."""
        return self._restricted(self._keyspace.named(name))

    def _restricted(self, store: Any) -> Any:
        if store is None or level_of(store) == ASYNC:
            return store
        return RestrictedStore(
            store, (), f"ERR a handler of the plug-in '{self._plugin}' cannot write to a store of level {level_of(store)}"
        )

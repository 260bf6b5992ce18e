"""The views of stores that plug-ins get. They allow only the changes that a store replicates and logs."""

from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError
from hypercache.levels import RAFT, level_of
from hypercache.limits import DELTA_VALUE_MIN_BYTES, RAFT_BLOB_MAX_BYTES, VALUE_MAX_BYTES
from hypercache.plugin_loader._collections import lent_overlay
from hypercache.plugin_loader.arguments import check_size, checked_collection, checked_deadline, checked_key, invalid
from hypercache.resp.blobs import PATCH
from hypercache.resp.execution.internal_request import needs_declared_keys
from hypercache.resp.execution.read_only import require_writable
from hypercache.resp.metadata.allocations import ENCODED_COPIES_COUNT, is_encoded
from hypercache.resp.placement import key_positions
from hypercache.slots import slot_of
from hypercache.store import Store
from hypercache.values import Opaque, measured, type_of
from hypercache.values.blobs import Blob
from hypercache.values.expiring_hashes import EXPIRING_HASH, has_field_ttls
from hypercache.values.registry import is_built_in, stored_form
from hypercache.values.tags import Tagged

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.resp.context import ServerContext
    from hypercache.resp.table import Command

_KEY_WRITES: Final = frozenset(("load", "patch", "set_tags", "supersede"))
"""The methods that write a key and are not in the public API. Built-in commands use them, and a plug-in may call those."""

_STORE_WRITES: Final = frozenset(("become", "discard_all", "drop_slot", "exchange", "flush"))


NO_KEY: Final = object()


class RestrictedStore:
    """A view of a store that checks all arguments. It shares no value with the plug-in, which may therefore keep them.

    Args:
        store: the store.
        refusal: the text of the CommandError that any write raises; empty if the view is writable.
        server: has the size limit and the cluster's features.
        entry, request: the command that uses the view. It was routed by the keys that it declares.
    """

    __slots__ = ("_entry", "_first_key", "_refusal", "_request", "_server", "_store")

    def __init__(self, store: Any, refusal: str, server: ServerContext, entry: Command, request: list[bytes]) -> None:
        self._store, self._refusal, self._server, self._entry, self._request = store, refusal, server, entry, request
        self._first_key: object = NO_KEY  # a key that needs no check

    def _local_key(self, key: bytes) -> bytes:
        """Return a key as bytes. Raises CommandError if it is undeclared, and its current value may be elsewhere."""
        key = checked_key(key)
        entry, request = self._entry, self._request
        if not (entry.between_nodes or any(request[i] == key for i in key_positions(entry, request)) or self._has_value_of(key)):
            shown = key[:100].decode(errors="replace")
            raise CommandError(f"ERR plug-in command '{entry.name}' must declare the key {shown!r}, which this node may not have")
        return key

    def _has_value_of(self, key: bytes) -> bool:
        store, router = self._store, self._server.router
        if router is not None and router.relays:
            return False
        if level_of(store) == RAFT:
            return True
        owned = None if router is None else router.owned(store)
        return (owned is None or bool(owned[slot_of(key)])) and not (self._entry.has_keys and needs_declared_keys(store))

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        """The store's class, for ``isinstance``."""
        kind: type = self._store.__class__
        return kind

    def __eq__(self, other: object) -> bool:
        # A plug-in may keep its state in a dict by store.
        return bool(other == self._store)

    def __hash__(self) -> int:
        return hash(self._store)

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
        self._store.events.happened(self._store if store is self else store, family, event, checked_key(key))

    # Reading

    def get(self, key: bytes) -> Any:
        """Like `Store.get`."""
        value = self._store.get(key if key is self._first_key else (key := self._local_key(key)))
        return value if value is None or type(value) is bytes else self._lend(key, value, False)

    def peek(self, key: bytes) -> Any:
        """Like `Store.peek`."""
        value = self._store.peek(key if key is self._first_key else (key := self._local_key(key)))
        return value if value is None or type(value) is bytes else self._lend(key, value, False)

    def own(self, key: bytes) -> Any:
        """Like `Store.own`."""
        store, key = self._store, key if key is self._first_key else self._local_key(key)
        # For a missing key, `get` would publish `keymiss`.
        value = store.get(key) if store.events is None or store.contains(key) else store.own(key)
        return value if value is None or type(value) is bytes else self._lend(key, value, True)

    def stored(self, key: bytes) -> Any:
        """Like `Store.stored`. The result must not be modified."""
        return self._store.stored(key if key is self._first_key else self._local_key(key))

    def current(self, key: bytes, value: Any, *, modifies: bool = False, named: Sequence[bytes] | None = None) -> Any:
        """Like `Store.current`. It removes all expired parts from the stored value, not from the plug-in's."""
        if not self._has_expired_parts(value):
            return value
        self._store.revert(key := checked_key(key))
        if (value := self._store.peek(key)) is None or (left := self._store.current(key, value, modifies=modifies)) is None:
            return None
        # The parts remain stored on a replica, and in import mode.
        value = self._store.peek(key)
        return left if self._has_expired_parts(value) else self._lend(key, value, modifies)

    def deadline(self, key: bytes) -> int | None:
        """Like `Store.deadline`."""
        deadline: int | None = self._store.deadline(self._local_key(key))
        return deadline

    def _lend(self, key: bytes, value: Any, modifies: bool) -> Any:
        """Return what the plug-in gets for a stored value that is not a string."""
        kind = type_of(value)
        # The fields of an overlay do not expire.
        is_lent = is_built_in(value) and kind.measure(value) >= DELTA_VALUE_MIN_BYTES and not self._has_expired_parts(value)
        overlay = lent_overlay(value) if is_lent else None
        if overlay is not None:
            return overlay
        # A hash with field TTLs is lent as the Python class, whichever class the table has.
        return (EXPIRING_HASH if has_field_ttls(value) else kind).copy(value)

    def _has_expired_parts(self, value: Any) -> bool:
        parts = type_of(value).parts
        return parts is not None and parts.soonest(value) <= self._store.expiry_ms

    # Writing

    def put(self, key: bytes, value: Any, deadline: int = 0, **more: bool) -> None:
        """Like `Store.put`."""
        key, deadline = self._writable_key(key), checked_deadline(deadline)
        self._store.put(key, self._to_store(key, value), deadline, **more)

    def replace(self, key: bytes, value: Any, by: Sequence[bytes] | None = None) -> None:
        """Like `Store.replace`. A plug-in's ``by`` is ignored: if it were wrong, the replicas would get another value."""
        if self._refusal or self._store.write_refusal or key is not self._first_key or len(key) > VALUE_MAX_BYTES:
            key = self._writable_key(key)
        if type(value) is Blob:
            self._store.replace(key, self._blob_to_store(key, value), by if type(by) is tuple and by and by[0] is PATCH else None)
        else:
            self._replace_object(key, value)

    def delete(self, key: bytes) -> bool:
        """Like `Store.delete`."""
        return bool(self._store.delete(self._writable_key(key)))

    def set_deadline(self, key: bytes, deadline: int) -> bool:
        """Like `Store.set_deadline`."""
        return bool(self._store.set_deadline(self._writable_key(key), checked_deadline(deadline, may_be_negative=True)))

    def _replace_object(self, key: bytes, value: Any) -> None:
        self._store.replace(key, self._to_store(key, value))

    def _writable_key(self, key: bytes) -> bytes:
        key = key if key is self._first_key else self._local_key(key)
        self._check_size("a key", len(key))
        require_writable(self._store)
        if self._refusal:
            raise CommandError(self._refusal)
        return key

    def _check_size(self, what: str, size: int) -> None:
        if size > VALUE_MAX_BYTES:
            check_size(what, size, max(VALUE_MAX_BYTES, self._server.value_max_bytes))

    def _to_store(self, key: bytes, value: Any) -> Any:
        """Check a value, and return it in a form that the plug-in cannot change unnoticed."""
        if type(value) is bytes:
            self._check_size("a string", len(value))
            self._require_memory(len(value))
            return value
        if type(value) is Blob:
            return self._blob_to_store(key, value)
        if type(value) is Tagged:
            return Tagged(self._to_store(key, value.value), value.tags)
        if type(value) is Opaque:
            return type_of(value).copy(value)
        stored = checked_collection(value) if is_built_in(value) else stored_form(value, copies=True)
        self._require_memory(measured(stored))
        return stored

    def _require_memory(self, size: int) -> None:
        """Raise CommandError if the log and the replicas cannot get a value of this size."""
        if is_encoded(self._store):
            self._server.admission.memory.require(ENCODED_COPIES_COUNT * size, self._store)

    def _blob_to_store(self, key: bytes, blob: Blob) -> Blob:
        self._check_blob(blob)
        blob.rewrite_all()
        return blob.copy()

    def _check_blob(self, blob: Blob) -> None:
        if not (size := len(blob)):
            raise invalid("an empty blob; delete the key instead")
        if size > blob.stored_size and self._store.log is not None:
            check_size("a blob", size, RAFT_BLOB_MAX_BYTES)


def _forwarded(name: str) -> property:
    """Return the property of a view for an attribute of its store."""

    def key_write(view: Any) -> Any:
        return lambda key, *more, **named: getattr(view._store, name)(view._writable_key(key), *more, **named)

    def store_write(view: Any) -> Any:
        require_writable(view._store)
        if view._refusal:
            raise CommandError(view._refusal)
        return getattr(view._store, name)

    return property(key_write if name in _KEY_WRITES else store_write if name in _STORE_WRITES else attrgetter(f"_store.{name}"))


# With `__getattr__` instead, each access to the view's own attributes would be slower, and JSON.SET by a third.
for _name in set(dir(Store)) - set(dir(RestrictedStore)):
    setattr(RestrictedStore, _name, _forwarded(_name))

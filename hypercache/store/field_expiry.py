"""Per-field expiry, and copy-on-write for values that are modified in place.

The slot's primary removes an expired field, on access or in the background, and replicates the removal. Until it arrives, replicas
and read-only stores only hide the field. Equal stamps therefore always mean equal values.

If a hash has more than 1,024 expired fields, they are removed in steps, and commands hide the rest. Plug-ins and ``raft`` stores
remove all at once.
"""

from typing import TYPE_CHECKING, Any, Final

from hypercache.core._compiled import Table
from hypercache.errors import CommandError
from hypercache.limits import DELTA_VALUE_MIN_BYTES
from hypercache.slots import slot_of
from hypercache.store.table import NEVER
from hypercache.values import Opaque, measured, type_of
from hypercache.values.expiring_hashes import ExpiringHash, has_field_ttls

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.core._compiled import Table
    from hypercache.store.store import Store
    from hypercache.values.registry import Parts

STEP_COUNT: Final = 16
"""Values checked per step."""

_STEP_FIELDS_COUNT: Final = 1024
"""Expired fields that a command or a step removes from one hash. A step ends when it has removed as many."""

_STALE_CHECKS_COUNT: Final = 2
"""Expiry index entries checked for each new entry. This keeps at most half of the entries stale."""


def current(store: Store, key: bytes, value: Any, *, modifies: bool = False, named: Sequence[bytes] | None = None) -> Any:
    """Return a stored value without its expired fields, or None if no field remains.

    In import mode the result is a read-only view, unless the caller ``modifies`` the value.

    A caller that does not visit the expired fields passes ``named``, and leaves a large number of them to `expire_fields`.
    A reader then gets a view. A writer gets the hash itself, and must use only the fields in ``named``.
    """
    parts = type_of(value).parts
    if parts is None or parts.soonest(value) > store.expiry_ms:
        return value
    if store.write_refusal or (store.importing and not modifies) or not store.is_primary_of(key):
        return parts.left(value, store.now_ms) or None
    if named is None or not _expires_in_steps(store, value):
        return _expire_parts(store, key, value, parts)
    if not modifies:
        return parts.left(value, store.now_ms)
    expired = [field for field in dict.fromkeys(named) if 0 < value.deadlines.get(field, 0) <= store.now_ms]
    return _remove_fields(store, key, value, parts, expired) if expired else value


def expire_fields(store: Store, limit: int = STEP_COUNT) -> int:
    """Remove expired fields from some values in this node's primary slots. Returns the number of values checked."""
    due = store._due
    if due is None or due.soonest > store.now_ms or store.importing or store.write_refusal:
        return 0
    due.now_ms = store.now_ms
    keys, end = due.due(limit, store.owned), store.expired_fields + _STEP_FIELDS_COUNT
    for checked, key in enumerate(keys):
        if store.expired_fields >= end:
            return checked
        try:
            _check_fields(store, due, key)
        except CommandError:
            # A plug-in has failed. The next command that reads the value tries again, and gets the error.
            store.revert(key)
            due.delete(key)
    return len(keys)


def _check_fields(store: Store, due: Table, key: bytes) -> None:
    value = store.peek(key)
    parts = None if value is None else type_of(value).parts
    if parts is None:
        due.delete(key)
    elif parts.soonest(value) > store.now_ms:
        due.put(key, b"", parts.soonest(value), 0)
    elif _expires_in_steps(store, value):
        _remove_fields(store, key, value, parts, value.due(store.now_ms, _STEP_FIELDS_COUNT))
    else:
        _expire_parts(store, key, value, parts)


def next_expiry(store: Store, key: bytes) -> int:
    """Return when the first field of a key expires, in Unix milliseconds. In a read-only store, hidden fields do not count."""
    soonest = (store._due is not None and store._due.deadline(key)) or NEVER
    if store.write_refusal and soonest <= store.now_ms and has_field_ttls(value := store.table.get(key)):
        return value.soonest_after(store.now_ms) or NEVER
    return soonest


def unwatch_fields(store: Store, key: bytes) -> None:
    """Remove a key from the expiry index, because its value has no expiring fields any more."""
    if store._due is not None:
        store._due.delete(key)


def copy_on_write(store: Store, key: bytes, value: Any) -> Any:
    """Return the value or a copy of it, which may be modified in place without affecting a snapshot."""
    return store._snapshots.writable(key, value)


def watch_fields(store: Store, key: bytes, value: Any) -> None:
    """Update the expiry index for a newly stored non-string value."""
    parts = type_of(value).parts
    if type(value) is Opaque and value.kind is not None and value.kind.parts is not None and not store.table.logged:
        value = value.opened()
        parts = type_of(value).parts
    if parts is None:
        store.unwatch_fields(key)
        return
    try:
        soonest = parts.soonest(value)
    except CommandError:
        # A plug-in's error must not fail replication or recovery. The next command that reads the value gets it.
        return
    watch_deadline(store, key, soonest)


def watch_deadline(store: Store, key: bytes, soonest: int) -> None:
    """Put a key into the expiry index, with the earliest deadline of its fields in Unix milliseconds."""
    due = store._due
    if due is None:
        due = store._due = Table(0, store._rng)
    if due.put(key, b"", soonest, 0):
        for other in due.sample(_STALE_CHECKS_COUNT):
            if store.table.deadline(other) is None and other != key:
                due.delete(other)


def _expires_in_steps(store: Store, value: Any) -> bool:
    """Return whether a hash has too many expired fields for one step, and some live ones.

    Never in a Raft store: all its members must get the same result, also if their releases differ.
    """
    is_possible = has_field_ttls(value) and len(value) > _STEP_FIELDS_COUNT and not store.table.logged
    return is_possible and _STEP_FIELDS_COUNT < value.count_due(store.now_ms) < len(value)


def _expire_parts(store: Store, key: bytes, value: Any, parts: Parts) -> Any:
    """Remove all expired parts. Return the rest, or None."""
    if has_field_ttls(value) and value.count_due(store.now_ms) == len(value):
        if len(value) > _STEP_FIELDS_COUNT:
            # The callers still have references, so deleting the key would not free the hash in steps.
            store.table.free_later(value)
        store.expired_fields += len(value)
        return _commit(store, key, None, parts, ())
    value = copy_on_write(store, key, value)
    return _commit(store, key, value, parts, parts.expire(value, store.now_ms))


def _remove_fields(store: Store, key: bytes, value: ExpiringHash, parts: Parts, expired: Sequence[bytes]) -> Any:
    """Remove some of the expired fields. Return the rest."""
    value = copy_on_write(store, key, value)
    for field in expired:
        value.discard(field)
    return _commit(store, key, value, parts, expired)


def _commit(store: Store, key: bytes, value: Any, parts: Parts, expired: Sequence[bytes]) -> Any:
    """Store, count and publish the removal of some parts."""
    store.expired_fields += len(expired)
    _revise(store, key, value, (parts.command, key, *expired))
    if store._events is not None:
        store._events.happened(store, *parts.event, key)
        if not value:
            store._events.happened(store, "g", "del", key)
    return value or None


def _revise(store: Store, key: bytes, value: Any, by: Sequence[bytes]) -> None:
    """Store a value after some of its fields expired.

    Expiry is not a write and must not win over a concurrent write on another node, so it is replicated with the record's stamp
    plus one (`hypercache.store.replica.REVISIONS_COUNT`).
    """
    table, dirty = store.table, store.dirty
    follows = table.stamp_of(key)
    if store._histories is not None:
        store._advance_vector(key)
    is_revision = store._histories is None and dirty is not None
    stamp = follows + 1 if is_revision else table.next_stamp()
    if value:
        value = store._stored_form(key, value)
        table.put(key, value, table.deadline(key) or 0, stamp, True)
        watch_fields(store, key, value)
        is_delta = (dirty is not None or table.feed_keys is not None) and store._histories is None and type(value) is not Opaque
        if is_delta and measured(value) >= DELTA_VALUE_MIN_BYTES:
            store.operation_log.note(key, follows, stamp, by)
    else:
        table.delete(key)
        unwatch_fields(store, key)
        if dirty is not None and not store.alone:
            store._tombstones.bury(slot_of(key), key, stamp)
    if dirty is not None:
        dirty[key] = -stamp if is_revision else 0
    elif store.invalidated is not None:
        store.invalidated[key] = 0

"""Applies replicated changes to the local stores (wire-protocol.md, section 1; consistency.md, rules 7 to 9)."""

from typing import TYPE_CHECKING, Any, Final, Protocol

from hypercache.changes.merge import VersionedStore, receive, received_vector
from hypercache.changes.message_builder import FLUSH_COMMAND, RecordLike
from hypercache.changes.record_batches import apply_records
from hypercache.changes.record_codec import EVICTED, SETS, stamp_in, value_in, value_set
from hypercache.changes.stamps import deadline_of, is_valid_stamp, milliseconds_of
from hypercache.changes.version_vectors import Version
from hypercache.errors import MalformedMessageError
from hypercache.limits import STAMP_MAX_MS
from hypercache.values import Encoded
from hypercache.values._decoded_ahead import DecodedAhead
from hypercache.wire import ErrorCode, Operation, Status
from hypercache.wire.messages import DONE, ReplicateData, ReplicateResponse, SlotRecords

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping

    from hypercache.store.replica import Replay
    from hypercache.wire import Extension

_DEFAULT_STORE: Final = "default"
# Plain ints: comparing with an IntEnum member would cost an extra lookup per message.
_DELETE: Final = int(Operation.DELETE)
_EXPIRE: Final = int(Operation.EXPIRE)
_APPLY: Final = int(Operation.APPLY)
_RECORDS: Final = int(Operation.RECORDS)

RETRY_LATER: Final = ReplicateResponse(Status.RETRY_LATER, 0)
FULL: Final = ReplicateResponse(Status.RETRY_LATER, ErrorCode.CLUSTER_FULL)
"""Out of memory: the primary has to evict (consistency.md, rule 10)."""
REFUSED: Final = ReplicateResponse(Status.ERROR, ErrorCode.MALFORMED_MESSAGE & 0xFF)
NOT_A_MEMBER: Final = ReplicateResponse(Status.ERROR, ErrorCode.NOT_AUTHORIZED)
NO_STORE: Final = ReplicateResponse(Status.ERROR, ErrorCode.MESSAGE_TOO_LARGE)


class TargetStore(VersionedStore, Protocol):
    """The part of `hypercache.store.Store` that `Applier` uses."""

    maxmemory: int
    floor: int
    level: str
    dirty: dict[bytes, int] | None

    def is_later(self, key: bytes, stamp: int) -> bool:
        """Return True if a stamp is later than the local state of a key."""
        ...

    def apply_put(self, key: bytes, value: bytes, deadline: int, stamp: int) -> bool:
        """Apply a record if it is newer than the local state."""
        ...

    def apply_delete(self, key: bytes, stamp: int, *, evicted: bool = False) -> bool:
        """Apply a deletion if it is newer than the local state."""
        ...

    def apply_commands(self, key: bytes, commands: bytes, deadline: int, stamp: int, follows: int, replay: Replay) -> bool | None:
        """Apply a delta to a large value. Returns None if the base record is missing."""
        ...

    def apply_deadline(self, key: bytes, deadline: int, stamp: int, follows: int) -> bool | None:
        """Apply a deadline change. Returns None if the base record is missing."""
        ...

    def apply_flush(self, stamp: int) -> None:
        """Drop all records at or below a stamp."""
        ...

    def record(self, key: bytes) -> RecordLike | None:
        """Return the live record of a key."""
        ...

    def tombstone(self, key: bytes) -> int:
        """Return the stamp of the key's deletion, or 0."""
        ...


class TargetKeyspace(Protocol):
    """The part of `hypercache.store.Keyspace` that `Applier` uses."""

    now_ms: int
    maxmemory: int

    @property
    def undefined(self) -> Mapping[str, Any]:
        """Stores loaded from disk, by name, that are not yet known to be the cluster's stores of that name."""
        ...

    def advance(self, now_ms: int) -> None:
        """Set the current time."""
        ...

    def by_name(self, name: str, *, create: bool = False) -> TargetStore | None:
        """Return a store."""
        ...

    def evict_for_replica(self, store: Any) -> bool:
        """Return whether memory use is within the reserve for replica records."""
        ...

    def takes_copies(self, store: Any, size: int) -> bool:
        """Return True if a store takes ``size`` bytes of replica records without a memory check per record."""
        ...


class Applier:
    """Applies received changes to the stores of this node.

    Attributes:
        replay: ``replay(key, value, commands)`` runs a delta on a value and returns the result, or None if it cannot run here. If
            unset, peers must send full values.
        free_memory: called when memory is full. It returns True if the primary must retry without evicting.
        forget_keys: drops a store's versions of some keys (`hypercache.changes.dispatcher.Changes.forget_keys`).
        is_merging: returns whether a conflict resolver decides between a received version and the local one.
    """

    def __init__(self, keyspace: TargetKeyspace, *, replay: Replay | None = None) -> None:
        self.keyspace = keyspace
        self.free_memory: Callable[[], bool] = bool
        self.forget_keys: Callable[[Any, Collection[bytes]], None] = lambda store, keys: store.forget_keys(keys, store.next_stamp())
        self.is_merging: Callable[[], bool] = bool
        self.replay = replay

    def apply(self, message: ReplicateData, extension: Extension, now_ms: int, *, reserved: bool = False) -> ReplicateResponse:
        """Apply one change of a member and return the response.

        Args:
            message: the change.
            extension: the frame's extension, with the stamp.
            now_ms: Unix milliseconds.
            reserved: the caller has made room for the change.
        """
        if message.operation == _RECORDS:
            return self._apply_batch(message, now_ms, reserved=reserved)
        if not is_valid_stamp(extension.stamp):
            return REFUSED
        keyspace = self.keyspace
        if keyspace.undefined and message.store in keyspace.undefined:
            return RETRY_LATER
        if keyspace.now_ms != now_ms:
            keyspace.advance(now_ms)
        store = keyspace.by_name(message.store or _DEFAULT_STORE, create=True)
        if store is None:
            return NO_STORE
        limited = (keyspace.maxmemory or store.maxmemory) and not reserved
        grows = limited and (message.operation in SETS or (message.operation == _APPLY and message.key))
        if grows and not keyspace.evict_for_replica(store):
            return self.full_response()
        return self._apply_stamped(store, message, extension)

    def full_response(self) -> ReplicateResponse:
        """Return the response to a change for which there is no memory."""
        return RETRY_LATER if self.free_memory() else FULL

    def _apply_batch(self, message: ReplicateData, now_ms: int, *, reserved: bool) -> ReplicateResponse:
        """Apply a message that carries a batch of records."""
        found = self.open_batch(message.store, len(message.value), now_ms)
        if isinstance(found, ReplicateResponse):
            return found
        store, latest_ms, has_room = found
        first = apply_records(store, message.value, latest_ms, None if reserved else has_room)
        if first < 0:
            return DONE
        try:
            return self.apply_records(SlotRecords.decode_payload(message.value), now_ms, first, reserved=reserved)
        except MalformedMessageError:
            return REFUSED

    def apply_synced(self, name: str, batch: bytes, now_ms: int) -> ReplicateResponse:
        """Like `apply_records`, for an encoded batch, and in the compiled core as far as possible."""
        return self._apply_batch(ReplicateData(_RECORDS, 0, name, b"", batch), now_ms, reserved=False)

    def open_batch(
        self, name: str, size: int, now_ms: int
    ) -> tuple[TargetStore, int, Callable[[Any], bool] | None] | ReplicateResponse:
        """Prepare to apply a batch of ``size`` encoded bytes (see `changes.record_batches.apply_records`).

        Returns:
            The store, the latest acceptable stamp time, and a per-record memory check; or the response that refuses the batch.
        """
        store = self._open(name, now_ms)
        if isinstance(store, ReplicateResponse):
            return store
        keyspace = self.keyspace
        # A record needs less memory than twice its encoded size.
        has_room = None if keyspace.takes_copies(store, 2 * size) else keyspace.evict_for_replica
        return store, STAMP_MAX_MS, has_room

    def _open(self, name: str, now_ms: int) -> TargetStore | ReplicateResponse:
        """Return the target store for a batch of records, or the response that refuses the batch."""
        keyspace = self.keyspace
        if name in keyspace.undefined:
            return RETRY_LATER
        if keyspace.now_ms != now_ms:
            keyspace.advance(now_ms)
        store = keyspace.by_name(name or _DEFAULT_STORE, create=True)
        if store is None:
            return NO_STORE
        # Stores with a conflict resolver take no batches. The sender has not received the store's definition yet.
        return store if store.conflict_resolver is None else RETRY_LATER

    def apply_records(self, message: SlotRecords, now_ms: int, first: int = 0, *, reserved: bool = False) -> ReplicateResponse:
        """Apply a member's batch of records and deletions, and return the response.

        Args:
            message: the batch. Processing stops at the first refused record; earlier records stay applied.
            now_ms: Unix milliseconds.
            first: number of leading records that were already applied.
            reserved: the caller has made room for the records.
        """
        store = self._open(message.store, now_ms)
        if isinstance(store, ReplicateResponse):
            return store
        keyspace = self.keyspace
        limited = bool(keyspace.maxmemory or store.maxmemory) and not reserved
        for record in message.records[first:]:
            stamp, value = stamp_in(record), value_in(record)
            if milliseconds_of(stamp) > STAMP_MAX_MS:
                return REFUSED
            if value is None:
                applied = store.apply_delete(record.key, stamp, evicted=record.kind == EVICTED)
            elif limited and not keyspace.evict_for_replica(store):
                return self.full_response()
            else:
                applied = store.apply_put(record.key, value, record.deadline, stamp)
            if applied and store.dirty:
                _require_full_record(store, record.key)
        return DONE

    def _apply_stamped(self, store: TargetStore, message: ReplicateData, extension: Extension) -> ReplicateResponse:
        stamp = extension.stamp
        operation = message.operation
        key = message.key
        # The TTL counts from the stamp and is never recomputed (rule 9).
        deadline = deadline_of(message.ttl, stamp)
        if operation != _APPLY and (store.conflict_resolver is not None or _has_vector(extension)):
            return _apply_versioned(store, message, extension, deadline, merges=self.is_merging())
        if operation in SETS:
            if store.apply_put(key, value_set(message), deadline, stamp):
                _require_full_record(store, key)
        elif operation == _DELETE:
            # A deletion with `follows` set is an eviction.
            evicted = extension.more is not None and extension.more.follows > 0
            if store.apply_delete(key, stamp, evicted=evicted):
                _require_full_record(store, key)
        elif operation == _EXPIRE:
            follows = extension.more.follows if extension.more is not None else 0
            if store.apply_deadline(key, deadline, stamp, follows) is None:
                return RETRY_LATER
        elif operation == _APPLY and extension.more is not None and extension.more.follows:
            return self._apply_delta(store, message, deadline, stamp, extension.more.follows)
        elif operation == _APPLY and message.value == FLUSH_COMMAND:
            self._apply_flush(store, stamp)
        else:
            return REFUSED
        return DONE

    def _apply_delta(
        self, store: TargetStore, message: ReplicateData, deadline: int, stamp: int, follows: int
    ) -> ReplicateResponse:
        """Apply a delta if the local record is its base. Otherwise RETRY_LATER makes the sender send the full value."""
        if self.replay is None or store.conflict_resolver is not None:
            return RETRY_LATER
        applied = store.apply_commands(message.key, message.value, deadline, stamp, follows, self.replay)
        if applied:
            _require_full_record(store, message.key)
        return RETRY_LATER if applied is None else DONE

    def _apply_flush(self, store: TargetStore, stamp: int) -> None:
        store.apply_flush(stamp)
        dirty = store.dirty
        if dirty:
            # Unjournal the flushed keys. They would be replicated as deletions with stamps later than the flush.
            for key in [key for key in dirty if store.record(key) is None and not store.tombstone(key)]:
                del dirty[key]


def _has_vector(extension: Extension) -> bool:
    return extension.more is not None and extension.more.version_vector is not None


def _apply_versioned(
    store: TargetStore, message: ReplicateData, extension: Extension, deadline: int, *, merges: bool
) -> ReplicateResponse:
    """Apply a change with a version vector. The primary has resolved its conflicts, unless this node ``merges`` copies."""
    operation, more = message.operation, extension.more
    if store.conflict_resolver is None or operation == _EXPIRE:
        # Either this node lacks the store's definition so far, or it needs the full record, which the retry carries.
        return RETRY_LATER
    vector = received_vector(extension.stamp, more.version_vector if more is not None else None)
    if vector is None or (operation != _DELETE and operation not in SETS):
        return REFUSED
    value: Any = value_set(message) if operation != _DELETE else None
    if type(value) is DecodedAhead:
        value = Encoded(value.data)
    if merges:
        is_merged = receive(store, message.key, Version(value, deadline, extension.stamp, vector), relay=False)
        return DONE if is_merged else RETRY_LATER
    if store.is_later(message.key, extension.stamp):
        store.apply_version(message.key, value, deadline, extension.stamp, vector)
    return DONE


def _require_full_record(store: TargetStore, key: bytes) -> None:
    """Turn a journaled deadline change into a full-record change, because a received record has replaced its base."""
    dirty = store.dirty
    if dirty and dirty.get(key):
        dirty[key] = 0

"""Builds the ReplicateData request that sends a key's current state to one peer."""

from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from hypercache.changes.outbox import Change
from hypercache.changes.record_codec import SETS, set_message
from hypercache.changes.stamps import ORIGIN_MASK, ttl_of
from hypercache.limits import DELTA_VALUE_MIN_BYTES, TRANSFER_PART_BYTES
from hypercache.values._decoded_ahead import is_slow_to_decode
from hypercache.wire import Extension, More, Operation
from hypercache.wire.extension import encode_extension, request_head, stamped_head
from hypercache.wire.messages import ReplicateData
from hypercache.wire.parts import Payload, Pieces

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.store._frozen_record import FrozenRecord
    from hypercache.wire.extension import Trace

FLUSH_COMMAND: Final = b"*1\r\n$7\r\nFLUSHDB\r\n"
_NS_PER_MS: Final = 1_000_000
_TTL_MAX_NS: Final = (1 << 64) - 1
_FIXED_BYTES: Final = 18 + 21 + 64
# Plain ints, because they are compared for each message.
_DELETE: Final = int(Operation.DELETE)
_EXPIRE: Final = int(Operation.EXPIRE)
_SET_TYPED: Final = int(Operation.SET_TYPED)
_APPLY: Final = int(Operation.APPLY)
_RECORDS: Final = int(Operation.RECORDS)
SET_KEPT: Final = int(Operation.SET_KEPT)


class RecordLike(Protocol):
    """A record of a store."""

    @property
    def value(self) -> bytes:
        """The value."""
        ...

    @property
    def size(self) -> int:
        """Approximate size of the value in bytes."""
        ...

    @property
    def deadline(self) -> int:
        """Unix milliseconds; 0 for none."""
        ...

    @property
    def stamp(self) -> int:
        """The record's stamp."""
        ...


class OperationLogLike(Protocol):
    """Recent commands that changed large values; see `hypercache.store.operation_log.OperationLog`."""

    def since(self, key: bytes, follows: int, stamp: int) -> list[tuple[bytes, ...]] | None:
        """Return the commands between two stamps of a key, or None if some are no longer logged."""
        ...

    def commands_since(self, key: bytes, follows: int, stamp: int) -> bytes | None:
        """Like `since`, in RESP."""
        ...


class SourceStore(Protocol):
    """The part of `hypercache.store.Store` that is needed to replicate it."""

    name: str
    floor: int
    conflict_resolver: Any

    @property
    def operation_log(self) -> OperationLogLike:
        """Recent commands that changed large values."""
        ...

    def record(self, key: bytes) -> RecordLike | None:
        """Return the live record of a key."""
        ...

    def freeze_record(self, key: bytes) -> FrozenRecord | None:
        """Return the live record of a key if it is slow to encode."""
        ...

    def tombstone(self, key: bytes) -> int:
        """Return the stamp of the key's deletion, or 0."""
        ...

    @property
    def backing(self) -> object | None:
        """The store's storage tier, or None."""
        ...

    def vector_of(self, key: bytes, stamp: int) -> dict[int, int] | None:
        """Return the version vector of a record or deletion, or None if the stamp implies it."""
        ...

    def is_evicted(self, key: bytes) -> bool:
        """Return True if the key's tombstone marks an eviction: the storage tier still has the record."""
        ...

    def slots_in_use(self) -> list[int]:
        """Return the slots that hold records."""
        ...

    def tombstone_slots(self) -> list[int]:
        """Return the slots that have tombstones."""
        ...

    def slot_keys(self, slot: int) -> list[bytes]:
        """Return the keys of a slot, including deleted ones."""
        ...


class FrozenPayload(Pieces):
    """The payload of a request with a frozen record. Encode `record` in steps first, or reading `pieces` does that at once."""

    def __init__(self, record: FrozenRecord, build: Callable[[], Payload]) -> None:
        self.record = record
        self._build = build

    def __len__(self) -> int:
        return len(self.record)

    @cached_property
    def payload(self) -> Payload:
        """The encoded request."""
        return self._build()

    @property
    def pieces(self) -> tuple[bytes, ...]:  # type: ignore[override]
        """See `Pieces`."""
        return self.payload.pieces if isinstance(self.payload, Pieces) else (self.payload,)


class EncodedRequest(NamedTuple):
    """An encoded request.

    Attributes:
        operation: the operation code.
        stamp: the change's stamp; 0 for a base peer.
        payload: the payload with its extension, or the complete frame for a base peer. A large value stays in separate buffers.
    """

    operation: int
    stamp: int
    payload: Payload

    @property
    def is_full_value(self) -> bool:
        """Whether it sets a full value, inline or by reference."""
        return self.operation in SETS or self.operation == SET_KEPT

    @property
    def is_large(self) -> bool:
        """Whether the value is large enough to send its next change as a delta."""
        return len(self.payload) >= DELTA_VALUE_MIN_BYTES or self.operation == SET_KEPT


class _Route(NamedTuple):
    """The arguments of `RequestBuilder.change` that do not depend on the record."""

    number: int
    stream: int
    trace: Trace | None
    flags: int


class RequestBuilder:
    """Builds the replication requests for one peer.

    Args:
        extended: the peer speaks version 0x02 and gets stamps. A base peer gets unstamped messages.
        max_frame: the largest payload that the peer accepts, in bytes.
        reference_to: returns a reference to a value that the peer sent and still retains, or None.

    Attributes:
        oversized: number of records too large for the peer's frames. The peer is sent a deletion instead.
    """

    __slots__ = ("extended", "max_frame", "oversized", "reference_to")

    def __init__(self, *, extended: bool, max_frame: int, reference_to: Callable[[bytes], bytes | None] | None = None) -> None:
        self.extended = extended
        self.max_frame = max_frame
        self.oversized = 0
        self.reference_to = reference_to

    def floor(self, store: SourceStore, number: int) -> EncodedRequest:
        """Return the part of a unit that replicates a store's floor."""
        message = ReplicateData(_APPLY | Operation.PART, 0, store.name, b"", FLUSH_COMMAND)
        return EncodedRequest(_APPLY, store.floor, stamped_head(number, store.floor) + message.encode_payload())

    def change(
        self,
        store: SourceStore,
        key: bytes,
        change: Change,
        now_ms: int,
        number: int,
        *,
        stream: int = 0,
        trace: Trace | None = None,
        base_stamp: int = 0,
        flags: int = 0,
    ) -> EncodedRequest | None:
        """Return the request that replicates a key, or None if there is nothing to send.

        Args:
            store: the key's store.
            key: the key.
            change: the journaled change.
            now_ms: Unix milliseconds.
            number: the request number.
            stream: the stream to send on; 0 for the link's default stream.
            trace: the trace of the write, if it is traced.
            base_stamp: the stamp at which the peer holds the key; 0 if unknown.
            flags: `Operation.PART` for a part of a unit, otherwise 0.
        """
        route = _Route(number, stream, trace, flags)
        record = store.record(key)
        if record is None:
            return self._deletion(store, key, change, route)
        stamp = record.stamp
        ttl = ttl_of(record.deadline, stamp)
        if ttl and not self.extended:
            ttl = min(max(1, record.deadline - now_ms) * _NS_PER_MS, _TTL_MAX_NS)
        # A deadline change is sufficient only if the record has not changed since.
        follows = change.follows if change.stamp == stamp else 0
        if not follows and base_stamp:
            commands = store.operation_log.commands_since(key, base_stamp, stamp)
            if commands is not None and len(commands) < record.size // 2:
                message = ReplicateData(_APPLY, ttl, store.name, key, commands)
                return self._encode_request(store, message, stamp, base_stamp, route)
        if follows:
            return self._encode_request(store, ReplicateData(_EXPIRE, ttl, store.name, key, b""), stamp, follows, route)
        frozen = store.freeze_record(key) if self.extended and record.size >= DELTA_VALUE_MIN_BYTES else None
        if frozen is None:
            return self._full_value(store, key, record, ttl, route)
        # The store forgets the vector when the key changes.
        vector = None if store.conflict_resolver is None else store.vector_of(key, stamp)
        build = partial(self._full_value, store, key, frozen, ttl, route, vector)
        return EncodedRequest(_SET_TYPED, stamp, FrozenPayload(frozen, lambda: build().payload))

    def _full_value(
        self, store: SourceStore, key: bytes, record: RecordLike, ttl: int, route: _Route, vector: dict[int, int] | None = None
    ) -> EncodedRequest:
        value, stamp = record.value, record.stamp
        if not self._fits(store, key, value):
            # A missing key at the peer is better than a stale value.
            self.oversized += 1
            return self._delete(store, key, stamp, store.backing is not None, route)
        reference = self.reference_to(value) if self.reference_to is not None and type(value) is bytes else None
        if reference is None:
            message = set_message(store.name, key, value, ttl)
        else:
            message = ReplicateData(SET_KEPT, ttl, store.name, key, reference)
        return self._encode_request(store, message, stamp, 0, route, vector)

    def part(self, store: SourceStore, message: ReplicateData, stamp: int, follows: int, number: int) -> EncodedRequest:
        """Return the request for a part of a unit whose message was built earlier."""
        return self._encode_request(store, message, stamp, follows, _Route(number, 0, None, Operation.PART))

    def _fits(self, store: SourceStore, key: bytes, value: bytes) -> bool:
        return len(key) + len(value) + len(store.name) * 4 + _FIXED_BYTES <= self.max_frame

    def _deletion(self, store: SourceStore, key: bytes, change: Change, route: _Route) -> EncodedRequest | None:
        """Return the deletion request for a missing key."""
        stamp, evicted = deletion_of(store, key, change, extended=self.extended)
        return self._delete(store, key, stamp, evicted, route) if stamp else None

    def _delete(self, store: SourceStore, key: bytes, stamp: int, evicted: bool, route: _Route) -> EncodedRequest:
        # A deletion with `follows` set is an eviction: the storage tier still has the record.
        follows = stamp - 1 if evicted else 0
        return self._encode_request(store, ReplicateData(_DELETE, 0, store.name, key, b""), stamp, follows, route)

    def _encode_request(
        self,
        store: SourceStore,
        message: ReplicateData,
        stamp: int,
        follows: int,
        route: _Route,
        vector: dict[int, int] | None = None,
    ) -> EncodedRequest:
        if not self.extended:
            return EncodedRequest(message.operation, 0, message.encode_frame())
        number, stream, trace, flags = route
        operation = message.operation
        if flags:
            message = ReplicateData(operation | flags, message.ttl, message.store, message.key, message.value)
        if vector is None and store.conflict_resolver is not None:
            vector = store.vector_of(message.key, stamp)
        if not follows and trace is None and vector is None:
            head = stamped_head(number, stamp, stream)
        else:
            more = More(vector, follows=follows) if follows or vector is not None else None
            head = encode_extension(Extension(number, stream=stream, stamp=stamp, trace=trace, more=more), b"")
            if trace is not None and len(head) + sum(map(len, message.encode_pieces())) > self.max_frame:
                # Drop the trace so that the record fits.
                head = encode_extension(Extension(number, stream=stream, stamp=stamp, more=more), b"")
        if len(message.value) > TRANSFER_PART_BYTES:
            is_slow = operation == Operation.SET_TYPED and is_slow_to_decode(message.value)
            return EncodedRequest(operation, stamp, Pieces(head, *message.encode_pieces(), is_slow=is_slow))
        return EncodedRequest(operation, stamp, head + message.encode_payload())


def records_request(store: str, batch: bytes, number: int, flags: int = 0) -> EncodedRequest:
    """Return the request that sends an encoded SlotRecords batch to an extended peer."""
    return EncodedRequest(
        _RECORDS, 0, request_head(number) + ReplicateData(_RECORDS | flags, 0, store, b"", batch).encode_payload()
    )


def deletion_of(store: SourceStore, key: bytes, change: Change, *, extended: bool = True) -> tuple[int, bool]:
    """Return the stamp with which a peer deletes a missing key, and whether the key was evicted to the storage tier.

    The stamp is the tombstone's or, without one, the change's: a record may be evicted without a tombstone before it is replicated,
    and the peer must not keep its older value. The stamp is 0 if a later flush already covers the key.
    With a storage tier, the change's stamp gets the highest origin, which says that it is not the stamp of an eviction.
    """
    stamp = store.tombstone(key)
    if stamp:
        return stamp, store.is_evicted(key)
    if not change.follows and (change.floor == store.floor or not extended):
        stamp = change.stamp
    if stamp and store.backing is not None:
        return stamp | ORIGIN_MASK, True
    return stamp, False

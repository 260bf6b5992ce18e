"""From a record as it is now to the ReplicateData that tells one peer of it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from hypercache.changes.outbox import Change
from hypercache.changes.record_codec import SETS, set_message
from hypercache.changes.stamps import ttl_of
from hypercache.limits import AMENDED_VALUE_MIN_BYTES, TRANSFER_PART_BYTES
from hypercache.wire import Extension, More, Operation
from hypercache.wire.extension import encode_extension, request_head, stamped_head
from hypercache.wire.messages import ReplicateData
from hypercache.wire.parts import Payload, Pieces

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.wire.extension import Trace

FLUSH_COMMAND: Final = b"*1\r\n$7\r\nFLUSHDB\r\n"
_NS_PER_MS: Final = 1_000_000
_TTL_MAX_NS: Final = (1 << 64) - 1
_FIXED_BYTES: Final = 18 + 21 + 64
# Plain ints: they are compared for each message.
_DELETE: Final = int(Operation.DELETE)
_EXPIRE: Final = int(Operation.EXPIRE)
_APPLY: Final = int(Operation.APPLY)
_RECORDS: Final = int(Operation.RECORDS)
SET_KEPT: Final = int(Operation.SET_KEPT)
AMEND: Final = -_APPLY
"""What `Framed.operation` says of an APPLY that changes one key."""


class RecordLike(Protocol):
    """A record of a store."""

    @property
    def value(self) -> bytes:
        """The value."""
        ...

    @property
    def size(self) -> int:
        """About how long the value is, in bytes."""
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
    """The last commands that changed long values; `hypercache.store.operation_log.OperationLog` is the one."""

    def since(self, key: bytes, follows: int, stamp: int) -> list[tuple[bytes, ...]] | None:
        """Return the commands that lead from one stamp of a key to another; None where they are not all remembered."""
        ...


class SourceStore(Protocol):
    """What is needed of a store to tell a peer of it; `hypercache.store.Store` is the one."""

    name: str
    floor: int
    arbiter: Any

    @property
    def operation_log(self) -> OperationLogLike:
        """The last commands that changed long values."""
        ...

    def record(self, key: bytes) -> RecordLike | None:
        """Return the live record of a key."""
        ...

    def tombstone(self, key: bytes) -> int:
        """Return the stamp under which a key was deleted, 0 where it was not."""
        ...

    @property
    def backing(self) -> object | None:
        """The storage tier behind the store; None for none."""
        ...

    def vector_of(self, key: bytes, stamp: int) -> dict[int, int] | None:
        """Return what a record or a deletion has seen; None where its stamp says it all."""
        ...

    def is_evicted(self, key: bytes) -> bool:
        """Say whether what is remembered of a key that is not held is no deletion: the storage tier has it."""
        ...

    def slots_in_use(self) -> list[int]:
        """Return the slots that hold records."""
        ...

    def tombstone_slots(self) -> list[int]:
        """Return the slots with deleted keys that are remembered."""
        ...

    def slot_keys(self, slot: int) -> list[bytes]:
        """Return the keys of a slot, deleted ones too."""
        ...


class Framed(NamedTuple):
    """One request.

    Attributes:
        operation: what it does.
        stamp: under which stamp; 0 to a base peer.
        payload: its bytes: with its extension, or, for a base peer, the whole frame; of a long value it is not joined.
    """

    operation: int
    stamp: int
    payload: Payload

    @property
    def is_whole(self) -> bool:
        """Whether it sets a value, by itself or by a reference."""
        return self.operation in SETS or self.operation == SET_KEPT

    @property
    def is_long(self) -> bool:
        """Whether what it tells is so long that the next change is worth telling as commands."""
        return len(self.payload) >= AMENDED_VALUE_MIN_BYTES or self.operation == SET_KEPT


class Framer:
    """Makes the requests for one peer.

    Args:
        extended: the peer speaks version 0x02: it gets stamps. A base peer gets plain messages.
        max_frame: the longest payload that the peer takes, in bytes.

    Attributes:
        extended, max_frame: as given.
        oversized: records that no frame that the peer takes can hold; it is told to delete the key instead.
        reference_to: returns what names a value that the peer has sent and keeps, else None; None while the peer is away.
    """

    __slots__ = ("extended", "max_frame", "oversized", "reference_to")

    def __init__(self, *, extended: bool, max_frame: int) -> None:
        self.extended = extended
        self.max_frame = max_frame
        self.oversized = 0
        self.reference_to: Callable[[bytes], bytes | None] | None = None

    def floor(self, store: SourceStore, number: int) -> Framed:
        """Return the request that tells of a store's floor; an extended peer's alone."""
        message = ReplicateData(_APPLY, 0, store.name, b"", FLUSH_COMMAND)
        return Framed(_APPLY, store.floor, stamped_head(number, store.floor) + message.encode_payload())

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
        stands: int = 0,
    ) -> Framed | None:
        """Return the request that tells of a key.

        Args:
            store: its store.
            key: the key.
            change: what is known of what changed.
            now_ms: Unix milliseconds.
            number: the request's.
            stream: the stream that it travels on; 0 for the link's own.
            trace: whose change it is, where that is traced.
            stands: the stamp under which the peer has the key; 0 where nobody knows.

        Returns:
            None where there is nothing to be said of the key.
        """
        record = store.record(key)
        if record is None:
            return self._deletion(store, key, change, number, stream, trace)
        stamp = record.stamp
        ttl = ttl_of(record.deadline, stamp)
        if ttl and not self.extended:
            ttl = min(max(1, record.deadline - now_ms) * _NS_PER_MS, _TTL_MAX_NS)
        # A change of deadline stands for the record only where nothing else has changed it since.
        follows = change.follows if change.stamp == stamp else 0
        if not follows and stands:
            commands = store.operation_log.since(key, stands, stamp)
            if commands is not None:
                message = ReplicateData(_APPLY, ttl, store.name, key, b"".join(map(_encoded, commands)))
                if len(message.value) < record.size // 2:
                    return self._framed(store, message, stamp, stands, number, stream, trace)._replace(operation=AMEND)
        if follows:
            message = ReplicateData(_EXPIRE, ttl, store.name, key, b"")
        else:
            value = record.value
            if len(key) + len(value) + len(store.name) * 4 + _FIXED_BYTES > self.max_frame:
                # Better that the peer has nothing than an old value.
                self.oversized += 1
                return self._deletion(store, key, Change(0, stamp, store.floor), number, stream, trace)
            reference = self.reference_to(value) if self.reference_to is not None and type(value) is bytes else None
            if reference is None:
                message = set_message(store.name, key, value, ttl)
            else:
                message = ReplicateData(SET_KEPT, ttl, store.name, key, reference)
        return self._framed(store, message, stamp, follows, number, stream, trace)

    def _deletion(
        self, store: SourceStore, key: bytes, change: Change, number: int, stream: int, trace: Trace | None
    ) -> Framed | None:
        """Return the deletion of a key that is gone."""
        stamp, evicted = deletion_of(store, key, change, extended=self.extended)
        if not stamp:
            return None
        # A deletion that names what it follows is an eviction: the storage tier knows more.
        follows = stamp - 1 if evicted else 0
        return self._framed(store, ReplicateData(_DELETE, 0, store.name, key, b""), stamp, follows, number, stream, trace)

    def _framed(
        self, store: SourceStore, message: ReplicateData, stamp: int, follows: int, number: int, stream: int, trace: Trace | None
    ) -> Framed:
        if not self.extended:
            return Framed(message.operation, 0, message.encode_frame())
        vector = store.vector_of(message.key, stamp) if store.arbiter is not None else None
        if not follows and trace is None and vector is None:
            head = stamped_head(number, stamp, stream)
        else:
            more = More(vector, follows=follows) if follows or vector is not None else None
            head = encode_extension(Extension(number, stream=stream, stamp=stamp, trace=trace, more=more), b"")
            if trace is not None and len(head) + sum(map(len, message.encode_pieces())) > self.max_frame:
                # The record is worth more than its trace.
                head = encode_extension(Extension(number, stream=stream, stamp=stamp, more=more), b"")
        if len(message.value) > TRANSFER_PART_BYTES:
            return Framed(message.operation, stamp, Pieces(head, *message.encode_pieces()))
        return Framed(message.operation, stamp, head + message.encode_payload())


def records_request(store: str, told: bytes, number: int) -> Framed:
    """Return the request that tells an extended peer of several records of a store, which is a SlotRecords."""
    return Framed(_RECORDS, 0, request_head(number) + ReplicateData(_RECORDS, 0, store, b"", told).encode_payload())


def deletion_of(store: SourceStore, key: bytes, change: Change, *, extended: bool = True) -> tuple[int, bool]:
    """Return under which stamp a key that is gone is deleted at a peer, and whether it was evicted: the storage tier knows more.

    That is its tombstone's, or, where it has none, that of the change: a record may be dropped without a tombstone (it was evicted)
    before the peer heard of it, and the peer must not keep what it had before. The stamp is 0 where there is nothing to be said: a
    flush since then has told the peer already.
    """
    stamp = store.tombstone(key)
    if stamp:
        return stamp, store.is_evicted(key)
    if not change.follows and (change.floor == store.floor or not extended):
        stamp = change.stamp
    return stamp, store.backing is not None


def _encoded(command: Sequence[bytes]) -> bytes:
    """Return a command in RESP."""
    return b"*%d\r\n" % len(command) + b"".join([b"$%d\r\n%b\r\n" % (len(argument), argument) for argument in command])

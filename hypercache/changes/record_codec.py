"""Wire and disk encoding of a record or deletion, with its deadline and stamp.

A ReplicateData carries one record, on links and in store files. BatchedRecords are sent, many per message. In both, a string is
stored as its bytes. Values of other types (`hypercache.values.Encoded`) are marked, so that a release without those types never
mistakes them for strings: ReplicateData uses a separate operation, which such a release refuses, and BatchedRecord uses a separate
kind with a clock far in the future, which it answers with RETRY_LATER.
"""

from typing import Any, Final

from hypercache.changes.stamps import halves, joined
from hypercache.values import Encoded
from hypercache.values._decoded_ahead import DecodedAhead
from hypercache.wire import Operation
from hypercache.wire.messages import BatchedRecord, ReplicateData

RECORD: Final = 0
TOMBSTONE: Final = 1
EVICTED: Final = 3
TYPED: Final = 5
"""A record whose value is not a string."""

RECORD_BYTES: Final = 40
"""Maximum size of a BatchedRecord, excluding its key and value."""

_TYPED_CLOCK: Final = 1 << 63
_CLOCK_MASK: Final = _TYPED_CLOCK - 1
# Plain ints, because they are compared for each message.
_SET: Final = int(Operation.SET)
_SET_TYPED: Final = int(Operation.SET_TYPED)
SETS: Final = (_SET, _SET_TYPED)
"""The operations that set a value."""


def set_message(store: str, key: bytes, value: bytes, ttl: int) -> ReplicateData:
    """Return the message that sets a record. The stamp is sent separately, in the extension.

    ``ttl`` is a result of `hypercache.changes.stamps.ttl_of`.
    """
    return ReplicateData(_SET if type(value) is bytes else _SET_TYPED, ttl, store, key, value)


def value_set(message: ReplicateData) -> bytes:
    """Return the value of a SET or SET_TYPED message."""
    return message.value if message.operation == _SET else _typed(message.value)


def entry(kind: int, key: bytes, stamp: int, deadline: int = 0, value: bytes = b"") -> BatchedRecord:
    """Return the batch entry for a record or deletion.

    Args:
        kind: the entry kind. `RECORD` becomes `TYPED` if the value is not a string.
        key: the key.
        stamp: its stamp.
        deadline: Unix milliseconds; 0 for none.
        value: the value.
    """
    hlc, origin = halves(stamp)
    if type(value) is not bytes:
        kind, hlc = TYPED, hlc | _TYPED_CLOCK
    return BatchedRecord(kind, hlc, origin, deadline, key, value)


def stamp_in(record: BatchedRecord) -> int:
    """Return an entry's stamp."""
    return joined(record.hlc & _CLOCK_MASK, record.origin)


def value_in(record: BatchedRecord) -> bytes | None:
    """Return an entry's value, or None if it carries none."""
    if record.kind == RECORD:
        return record.value
    return _typed(record.value) if record.kind == TYPED else None


def _typed(value: Any) -> Any:
    return value if type(value) is DecodedAhead else Encoded(value)

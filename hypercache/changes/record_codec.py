"""How a record is told and written down: its value, or its end, with deadline and stamp.

A ReplicateData tells of one record, over links and in the files of a node's own stores. Of a QuorumRecord many go into one
message. In both a string is its bytes. The value of another type (`hypercache.values.Encoded`) is marked, so that a
release without such types never takes it for a string: it is an operation of its own, which is refused, and a kind of its own
with a clock that is too far ahead, which is put off.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from hypercache.changes.stamps import halves, joined
from hypercache.values import Encoded
from hypercache.wire import Operation
from hypercache.wire.messages import QuorumRecord, ReplicateData

RECORD: Final = 0
TOMBSTONE: Final = 1
NOTHING: Final = 2
EVICTED: Final = 3
AMENDED: Final = 4
"""A record that is told by what made it of the one before: in the place of its value stand that one's stamp and the commands."""

TYPED: Final = 5
"""A record whose value is no string."""

RECORD_BYTES: Final = 40
"""What a QuorumRecord takes beside its key and its value, at most."""

_TYPED_CLOCK: Final = 1 << 63
_CLOCK_MASK: Final = _TYPED_CLOCK - 1
# Plain ints: they are compared for each message.
_SET: Final = int(Operation.SET)
_SET_TYPED: Final = int(Operation.SET_TYPED)
SETS: Final = (_SET, _SET_TYPED)
"""The operations that set a value."""


def set_message(store: str, key: bytes, value: bytes, ttl: int) -> ReplicateData:
    """Return what tells that a record is set; its stamp goes with it.

    ``ttl`` is as `hypercache.changes.stamps.ttl_of` has it.
    """
    return ReplicateData(_SET if type(value) is bytes else _SET_TYPED, ttl, store, key, value)


def value_set(message: ReplicateData) -> bytes:
    """Return the value of a message that sets one."""
    return message.value if message.operation == _SET else Encoded(message.value)


def entry(kind: int, key: bytes, stamp: int, deadline: int = 0, value: bytes = b"") -> QuorumRecord:
    """Return what tells of a record, or its end, in one message with others.

    Args:
        kind: what it is; of a `RECORD` the value says whether it is `TYPED`.
        key: the key.
        stamp: its stamp.
        deadline: Unix milliseconds; 0 for none.
        value: the value.
    """
    hlc, origin = halves(stamp)
    if type(value) is not bytes:
        kind, hlc = TYPED, hlc | _TYPED_CLOCK
    return QuorumRecord(kind, hlc, origin, deadline, key, value)


def stamp_in(record: QuorumRecord) -> int:
    """Return the stamp that an entry tells."""
    return joined(record.hlc & _CLOCK_MASK, record.origin)


def latest_stamp_in(records: Iterable[QuorumRecord]) -> int:
    """Return a stamp with the latest clock that some entries tell; 0 for none."""
    return joined(max([each.hlc & _CLOCK_MASK for each in records], default=0), 0)


def value_in(record: QuorumRecord) -> bytes | None:
    """Return the value that an entry tells; None where it tells none."""
    if record.kind == RECORD:
        return record.value
    return Encoded(record.value) if record.kind == TYPED else None

"""Serializes a large value in steps before it is sent to another node, so that sending it does not hold the event loop.

Writers are not affected. If the key changes before it is sent, the work is discarded and the sender encodes it at once.
"""

from __future__ import annotations

from io import BytesIO
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.limits import MIB
from hypercache.values import measured
from hypercache.values._pieces import encoded_pieces
from hypercache.values._versions import PIECE_BYTES, unchanging
from hypercache.values.tags import without_tags

if TYPE_CHECKING:
    from hypercache.store.replica import Record
    from hypercache.store.store import Store

AHEAD_MIN_BYTES: Final = MIB
"""A value that takes less memory is encoded within a few milliseconds."""


class EncodedRecord(msgspec.Struct, frozen=True):
    """Like `Record`, for a value that is not a plain string."""

    value: Any  # a memoryview, because making an `Encoded` would copy it
    size: int
    deadline: int
    stamp: int


def is_slow_to_encode(record: Record) -> bool:
    """Return whether a record should be encoded ahead. A plain string needs no encoding."""
    return record.size >= AHEAD_MIN_BYTES and type(record.held) is not bytes


class EncodedAhead:
    """The encoding of one record, for which `is_slow_to_encode` holds."""

    def __init__(self, store: Store, key: bytes, record: Record) -> None:
        self._store = store
        self._key = key
        self._state = _state_of(record)
        self._pieces = encoded_pieces(unchanging(record.held))
        # Growing would copy it. The encoding is rarely larger than this, and pages that are not written take no memory.
        self._data = BytesIO(bytes(record.size))
        self._is_complete = False

    def step(self) -> bool:
        """Encode about `PIECE_BYTES`. Return False if nothing is left to do."""
        if self._current() is None:
            self._state, self._pieces, self._data = (), iter(()), BytesIO()
            return False
        end = self._data.tell() + PIECE_BYTES
        for piece in self._pieces:
            self._data.write(piece)
            if self._data.tell() >= end:
                return True
        self._is_complete = True
        return False

    def record(self) -> EncodedRecord | None:
        """Return the key's current record; None if the encoding is incomplete or outdated."""
        record = self._current() if self._is_complete else None
        if record is None:
            return None
        return EncodedRecord(memoryview(self._data.getvalue())[: self._data.tell()], record.size, record.deadline, record.stamp)

    def _current(self) -> Record | None:
        record = self._store.record(self._key)
        return record if record is not None and _state_of(record) == self._state else None


def _state_of(record: Record) -> tuple[int, ...]:
    """Return what changes with a value. The stamp alone does not, if a delta has failed after some of its commands."""
    value = without_tags(record.held)
    return record.stamp, id(value), measured(value)

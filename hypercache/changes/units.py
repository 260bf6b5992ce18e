"""Replication units: changes that a replica applies together or not at all (docs/internals/replication.md, "Units").

A unit is a series of ReplicateData with consecutive request numbers. All but the last are its *parts*: ordinary changes with the
flag `Operation.PART`, which the replica only stores. The last has the operation UNIT and commits them. Its key is a `UnitHead`,
its value an optional batch of records, and its ``ttl`` the latest stamp time in the unit, in Unix milliseconds. If the unit
builds on no other, the commit also names its epoch (MORE tag 4).
"""

import struct
from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.changes.message_builder import EncodedRequest
from hypercache.changes.record_codec import TOMBSTONE, entry
from hypercache.errors import MalformedMessageError
from hypercache.wire import Extension, More, Operation
from hypercache.wire.extension import encode_extension, request_head
from hypercache.wire.messages import ReplicateData, SlotRecords

if TYPE_CHECKING:
    from collections.abc import Iterable

# Plain ints, because they are compared for each message.
UNIT: Final = int(Operation.UNIT)
PART: Final = int(Operation.PART)
FORGET: Final = int(Operation.FORGET)

UNIT_GAP_COUNT: Final = 2
"""The request numbers that a sender reserves after a unit's parts. Parts arrive with gaps of at most one, for a fragmented part."""

_HEAD: Final = struct.Struct(">QQQI")


class UnitHead(NamedTuple):
    """The place of a unit in its sender's stream."""

    position: int  # increases with each round of sending; units of one round have the same position at all replicas
    previous: int  # the position of the unit that this one builds on; 0 if it includes all changes that were not acknowledged
    settled: int  # all other replicas that are in sync have acknowledged their changes up to this position
    parts: int  # number of parts, which have the request numbers before the commit's
    begun: bytes = b""  # the forwarded requests whose writes it may have, and replies (`hypercache/core/peers/recent_replies.pxi`)

    @classmethod
    def decode(cls, data: bytes) -> UnitHead:
        """Decode a commit's key. Raises MalformedMessageError if it is too short."""
        if len(data) < _HEAD.size:
            raise MalformedMessageError(f"the head of a unit has {_HEAD.size} bytes, not {len(data)}")
        position, previous, settled, parts = _HEAD.unpack_from(data)
        return cls(position, previous, settled, parts, bytes(data[_HEAD.size :]))

    def encode(self) -> bytes:
        """Return a commit's key."""
        return _HEAD.pack(self.position, self.previous, self.settled, self.parts) + self.begun


class Part(NamedTuple):
    """A received change of a unit, without the flag."""

    message: ReplicateData
    extension: Extension


def commit_request(head: UnitHead, latest_ms: int, store: str, batch: bytes, number: int, epoch: int = 0) -> EncodedRequest:
    """Return the request that commits a unit. ``batch`` is an encoded SlotRecords of ``store``, or empty."""
    message = ReplicateData(UNIT, latest_ms, store, head.encode(), batch)
    extension = Extension(number, more=None if head.previous else More(view=epoch))
    return EncodedRequest(UNIT, head.position, encode_extension(extension, message.encode_payload()))


def forget_request(store: str, keys: Iterable[bytes], number: int) -> EncodedRequest:
    """Return the part that makes a replica drop its versions of some keys, before it applies the rest of the unit."""
    batch = SlotRecords(store, tuple(entry(TOMBSTONE, key, 0) for key in keys)).encode_payload()
    return EncodedRequest(FORGET, 0, request_head(number) + ReplicateData(FORGET | PART, 0, store, b"", batch).encode_payload())

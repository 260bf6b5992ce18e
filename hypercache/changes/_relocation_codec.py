"""The operations MOVE and SWAP of ReplicateData (docs/reference/wire-protocol.md), for units and the store log."""

import struct
from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.changes.stamps import halves, joined, ttl_of
from hypercache.errors import MalformedMessageError
from hypercache.wire import Operation
from hypercache.wire.messages import ReplicateData

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from hypercache.store._relocation import Move, Swap

# Plain ints, because they are compared for each message.
MOVE: Final = int(Operation.MOVE)
SWAP: Final = int(Operation.SWAP)

_SIDE: Final = struct.Struct(">QQQI")
_KEY_SIZE: Final = struct.Struct(">I")


class Side(NamedTuple):
    """One of a swap's stores, as the sender had it before the swap."""

    floor: int
    checksum: int  # `Swap.checksum`, without the outdated keys
    outdated: Collection[bytes]  # the keys whose last change the receiver was not sent. They follow under the other store's name


def move_message(move: Move) -> ReplicateData:
    """Return the message for a move. Its extension must have `Move.stamp` and `Move.follows`."""
    value = _sized(move.source.name) + move.key
    return ReplicateData(MOVE, ttl_of(move.deadline, move.stamp), move.target.name, move.new_key, value)


def swap_message(swap: Swap, sides: Sequence[Side] = ()) -> ReplicateData:
    """Return the message for a swap. Its stamp must be `Swap.floor`. The store log has no ``sides``."""
    one, other = swap.stores
    pieces = [_sized(other.name)]
    for side in sides:
        pieces.append(_SIDE.pack(*halves(side.floor), side.checksum, len(side.outdated)))
        pieces += [_KEY_SIZE.pack(len(key)) + key for key in side.outdated]
    return ReplicateData(SWAP, 0, one.name, b"", b"".join(pieces))


def other_store_in(message: ReplicateData) -> tuple[str, bytes]:
    """Return the name of a message's second store, and the rest of its value: the source key, or the sides of a swap."""
    value = bytes(message.value)
    if not value or len(value) <= value[0]:
        raise MalformedMessageError("a relocation lacks its second store")
    return value[1 : 1 + value[0]].decode(errors="replace"), value[1 + value[0] :]


def sides_in(data: bytes) -> tuple[Side, Side]:
    """Decode the sides of a swap. Raises MalformedMessageError."""
    sides, pos = [], 0
    try:
        for _ in range(2):
            clock, origin, checksum, count = _SIDE.unpack_from(data, pos)
            pos += _SIDE.size
            keys = set()
            for _ in range(count):
                start = pos + _KEY_SIZE.size
                pos = start + _KEY_SIZE.unpack_from(data, pos)[0]
                keys.add(data[start:pos])
            sides.append(Side(joined(clock, origin), checksum, keys))
    except struct.error:
        raise MalformedMessageError("a swap is cut short") from None
    if pos != len(data):
        raise MalformedMessageError("a swap has the wrong size")
    return sides[0], sides[1]


def _sized(name: str) -> bytes:
    encoded = name.encode()
    return bytes([len(encoded)]) + encoded

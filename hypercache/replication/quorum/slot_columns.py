"""Packs slots and digests as arrays of numbers, because thousands of slots are compared per message."""

from struct import pack, unpack_from
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence

SLOT_BYTES = 2
DIGEST_BYTES = 8


def slots_as_bytes(slots: Sequence[int]) -> bytes:
    """Return slots as big-endian u16."""
    return pack(f">{len(slots)}H", *slots)


def slots_of_bytes(data: bytes) -> tuple[int, ...]:
    """Decode the result of `slots_as_bytes`."""
    return unpack_from(f">{len(data) // SLOT_BYTES}H", data)


def digests_as_bytes(digests: Sequence[int]) -> bytes:
    """Return digests as big-endian u64."""
    return pack(f">{len(digests)}Q", *digests)


def digests_of_bytes(data: bytes) -> tuple[int, ...]:
    """Decode the result of `digests_as_bytes`."""
    return unpack_from(f">{len(data) // DIGEST_BYTES}Q", data)

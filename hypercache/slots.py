"""Hash slots, as in Redis Cluster: CRC16 of the key or of its hash tag, modulo 16384."""

import sys
from array import array
from binascii import crc_hqx
from enum import IntEnum
from functools import cache
from itertools import compress, count
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Hashable, Iterable, Iterator, Mapping

SLOTS: Final = 16384
SLOT_MASK: Final = SLOTS - 1
BRACE: Final = ord("{")
"""Searching bytes for an int is 10 times faster than searching for bytes."""

SLOT_NUMBERS: Final = tuple(range(SLOTS))
"""One integer object for each slot. A table that uses these instead of its own takes 0.5 MiB less."""

_AS_DIGITS: Final = bytes.maketrans(b"\0\1", b"01")
_AS_FLAGS: Final = bytes.maketrans(b"01", b"\0\1")


class Placement(IntEnum):
    """How slots are positioned on the ring. It is fixed when the cluster is founded."""

    SCATTERED = 0
    """By a hash of the slot: adjacent slots have different nodes."""
    IN_ORDER = 1
    """In slot order, so that each node has contiguous ranges and CLUSTER SLOTS is short."""


def slot_of(key: bytes) -> int:
    """Return the slot of a key. If the text between its first ``{`` and the next ``}`` is not empty, only that is hashed."""
    if BRACE in key:
        begin = key.index(BRACE) + 1
        end = key.find(b"}", begin)
        if end > begin:
            return crc_hqx(key[begin:end], 0) & SLOT_MASK
    return crc_hqx(key, 0) & SLOT_MASK


# A slot set is an int with one byte per slot, 1 or 0. Set operations are then bitwise operations that take microseconds, and
# `int.bit_count` gives the size.

ALL_SLOTS: Final = int.from_bytes(b"\1" * SLOTS)


def tag_of(key: bytes) -> bytes:
    """Return a hash tag, without its braces, that gives another key the slot of this one."""
    start = key.find(b"{")
    end = key.find(b"}", start + 1)
    if 0 <= start < end - 1:
        return key[start + 1 : end]
    return key if key and b"}" not in key else _number_in(slot_of(key))


@cache
def _number_in(slot: int) -> bytes:
    return next(tag for number in count() if slot_of(tag := b"%d" % number) == slot)


def flags_of(slots: Iterable[int]) -> int:
    """Return the slot set of some slots."""
    flags = bytearray(SLOTS)
    for slot in slots:
        flags[slot] = 1
    return int.from_bytes(flags)


def slots_in(flags: int) -> Iterator[int]:
    """Yield the slots of a slot set in ascending order."""
    return compress(SLOT_NUMBERS, flags.to_bytes(SLOTS)) if flags else iter(())


def without(flags: int, others: int) -> int:
    """Return the difference of two slot sets, in a third of the time of ``flags & ~others``."""
    common = flags & others
    return flags ^ common if common else flags


def to_bitmap(flags: int) -> bytes:
    """Encode a slot set with one bit per slot."""
    return int(flags.to_bytes(SLOTS).translate(_AS_DIGITS), 2).to_bytes(SLOTS // 8)


def from_bitmap(bitmap: bytes) -> int:
    """Decode `to_bitmap`. Bytes past the last slot are ignored."""
    return int.from_bytes(f"{int.from_bytes(bitmap[: SLOTS // 8]):b}".encode().translate(_AS_FLAGS))


def numbered(slots: Iterable[int]) -> bytes:
    """Encode slots for a message: a big-endian u16 each."""
    numbers = array("H", slots)
    if sys.byteorder == "little":
        numbers.byteswap()
    return numbers.tobytes()


def numbers_in(data: bytes) -> array[int]:
    """Decode the slots that `numbered` encoded. A trailing odd byte is ignored."""
    numbers = array("H", data[: len(data) & ~1])
    if sys.byteorder == "little":
        numbers.byteswap()
    return numbers


@cache
def _all_numbered() -> bytes:
    """Encode all slots once. An unsharded store moves with all its slots, and converting them one by one takes 1 ms."""
    return numbered(range(SLOTS))


def to_numbered(flags: int) -> bytes:
    """Encode a slot set as `numbered` does."""
    return _all_numbered() if flags == ALL_SLOTS else numbered(slots_in(flags))


def from_numbered(data: bytes) -> int:
    """Decode `numbered` into a slot set."""
    return ALL_SLOTS if data == _all_numbered() else flags_of(numbers_in(data))


def spread_over_zones(nodes: Iterable[int], zones: Mapping[int, Hashable]) -> list[int]:
    """Return the first node of each zone, then the second of each, and so on; otherwise the order is kept.

    Every prefix of the result is spread over the zones as evenly as possible.
    """
    counts: dict[Hashable, int] = {}
    rounds: list[list[int]] = []
    for node in nodes:
        zone = zones[node]
        count = counts.get(zone, 0)
        counts[zone] = count + 1
        if count == len(rounds):
            rounds.append([])
        rounds[count].append(node)
    return [node for each in rounds for node in each]

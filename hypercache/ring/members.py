"""Ring members, their tokens, and the positions of slots."""

from typing import Final, Protocol

import msgspec
import xxhash

from hypercache.slots import SLOTS, Placement

_SLOT_WIDTH: Final = (1 << 64) // SLOTS


class Weighted(Protocol):
    """A node with a weight: a `RingMember`, or the control plane's equivalent."""

    @property
    def node_id(self) -> int:
        """The node id."""
        ...

    @property
    def vnodes(self) -> int:
        """The number of tokens, to which the node's share of slots is proportional. 0 means no slots."""
        ...

    @property
    def zone(self) -> int:
        """A number that the nodes of one zone share."""
        ...


class RingMember(msgspec.Struct, frozen=True, order=True):
    """A node of the ring."""

    node_id: int
    vnodes: int  # number of tokens
    zone: int = 0  # equal for nodes in one zone


def node_hash(node_id: int) -> int:
    """Return a node's hash: xxh64 of its id as u64, seed 0 (wire-protocol.md, section 4)."""
    return xxhash.xxh64_intdigest(node_id.to_bytes(8, "big"))


def tokens_of(member: Weighted) -> list[int]:
    """Return a node's tokens: the i-th is xxh64 of its hash as u64, followed by i as u32, seed 0."""
    digest = xxhash.xxh64_intdigest
    head = node_hash(member.node_id).to_bytes(8, "big")
    return [digest(head + number.to_bytes(4, "big")) for number in range(member.vnodes)]


def slot_position(slot: int, placement: int) -> int:
    """Return a slot's ring position: xxh64 of the slot as u16, seed 0, or evenly spaced for `Placement.IN_ORDER`."""
    return slot * _SLOT_WIDTH if placement == Placement.IN_ORDER else xxhash.xxh64_intdigest(slot.to_bytes(2, "big"))

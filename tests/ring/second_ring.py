"""Naive reference implementation of the slot table: every slot searches all tokens."""

import struct
from typing import TYPE_CHECKING

import xxhash

if TYPE_CHECKING:
    from collections.abc import Mapping


def positions(weights: Mapping[int, int]) -> list[tuple[int, int]]:
    """Return (token, node) of all tokens in the order of the ring."""
    found = []
    for node, vnodes in weights.items():
        place = xxhash.xxh64(struct.pack(">Q", node), seed=0).intdigest()
        for number in range(vnodes):
            found.append((xxhash.xxh64(struct.pack(">QI", place, number), seed=0).intdigest(), node))
    return sorted(found)


def replicas(ring: list[tuple[int, int]], slot: int, length: int, *, in_order: bool = False) -> list[int]:
    """Return the first distinct nodes clockwise of a slot."""
    position = slot << 50 if in_order else xxhash.xxh64(struct.pack(">H", slot), seed=0).intdigest()
    clockwise = [node for token, node in ring if token >= position] + [node for _, node in ring]
    distinct: list[int] = []
    for node in clockwise:
        if node not in distinct:
            distinct.append(node)
    return distinct[:length]

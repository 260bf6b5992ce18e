"""The slot table: the ordered replica list of each slot."""

from __future__ import annotations

from bisect import bisect_right
from functools import cache
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final, TypeVar

from hypercache.ring.members import RingMember, slot_position, tokens_of
from hypercache.slots import SLOTS, Placement, spread_over_zones

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from hypercache.ring.members import Weighted

Value = TypeVar("Value")

Replicas = tuple[int, ...]
"""A slot's node ids. The first is the primary as long as it is alive."""

_RANK_BITS: Final = 32
_BYTE_VALUES: Final = 256


class SlotPositions:
    """The ring positions of all slots under one placement."""

    def __init__(self, placement: int) -> None:
        positions = [slot_position(slot, placement) for slot in range(SLOTS)]
        self.clockwise = sorted(range(SLOTS), key=positions.__getitem__)  # slots in ring order
        # Their positions in that order, shifted like the tokens of `_ranked_tokens`.
        self.bounds = [positions[slot] << _RANK_BITS for slot in self.clockwise]
        # Reorders the results of a backwards walk of the ring by slot number.
        self.by_slot: Callable[[Sequence[int]], tuple[int, ...]] = itemgetter(
            *[SLOTS - 1 - index for index, _ in sorted(enumerate(self.clockwise), key=itemgetter(1))]
        )


positions_of = cache(SlotPositions)


class SlotTable:
    """The replica list of every slot. The table does not depend on the order of the members.

    A slot belongs to the first distinct nodes clockwise from its position, starting with the first token at or after it. Equal
    tokens are ordered by node id. If the nodes are in several zones, each zone gets one replica before any gets a second.

    There are far fewer distinct lists than slots, so properties are computed once per list and then expanded to slots by `spread`
    and `paint`.
    """

    __slots__ = ("_lists", "_painted", "_spread", "anchored", "length", "list_index", "members", "orders", "placement", "sizes")

    def __init__(
        self,
        members: tuple[RingMember, ...],
        length: int,
        placement: int,
        orders: tuple[Replicas, ...],
        sizes: tuple[int, ...],
        places: tuple[int, ...],
        *,
        anchored: bool = False,
    ) -> None:
        self.anchored = anchored  # whether it is the table of an unsharded store (`anchored_at`)
        # The nodes that have tokens, sorted by id.
        self.members = members
        self.length = length  # maximum length of a replica list
        self.placement = placement
        self.orders = orders  # the distinct replica lists
        self.sizes = sizes  # number of slots per list
        self.list_index = places  # by slot, the index of its list in ``orders``
        self._lists: tuple[Replicas, ...] = ()
        self._spread: Callable[[Sequence[Any]], tuple[Any, ...]] = itemgetter(*places)
        # `list_index` as bytes, for `bytes.translate`; empty if there are more than 256 lists.
        self._painted = bytes(places) if len(orders) <= _BYTE_VALUES else b""

    @classmethod
    def of(cls, members: Iterable[Weighted], length: int, placement: int = Placement.SCATTERED) -> SlotTable:
        """Compute the table for a set of members.

        Members have a unique ``node_id`` and ``vnodes``, in any order. Those without vnodes get no slots. Each slot gets ``length``
        nodes, if there are that many.
        """
        assert length > 0
        ordered = sorted(RingMember(each.node_id, each.vnodes, each.zone) for each in members if each.vnodes)
        ids = [member.node_id for member in ordered]
        assert len(set(ids)) == len(ids), "a node stands in the ring twice"
        if not ids:
            # The empty ring with which every node starts, under any placement.
            return cls((), length, placement, ((),), (SLOTS,), (0,) * SLOTS)
        found: dict[Replicas, int] = {}
        sizes: list[int] = []
        walked: list[int] = []
        places = positions_of(placement)
        zones = {rank: member.zone for rank, member in enumerate(ordered)}
        is_zoned = len(set(zones.values())) > 1
        for count, walk in _walk(_ranked_tokens(ordered), len(ids) if is_zoned else min(length, len(ids)), places.bounds):
            ranks = _first_spread(walk, zones, length) if is_zoned else walk
            index = found.setdefault(ranks, len(found))
            if index == len(sizes):
                sizes.append(0)
            sizes[index] += count
            walked += [index] * count
        orders = tuple([tuple([ids[rank] for rank in ranks]) for ranks in found])
        return cls(tuple(ordered), length, placement, orders, tuple(sizes), places.by_slot(walked))

    def anchored_at(self, slot: int, count: int) -> SlotTable:
        """Return the table in which every slot has the first ``count`` replicas of one slot of this table."""
        order = self.orders[self.list_index[slot]][:count]
        members = tuple(each for each in self.members if each.node_id in order)
        return SlotTable(members, count, self.placement, (order,), (SLOTS,), (0,) * SLOTS, anchored=True)

    def __eq__(self, other: object) -> bool:
        # These determine everything else.
        return isinstance(other, SlotTable) and self._key == other._key

    def __hash__(self) -> int:
        return hash(self._key)

    @property
    def _key(self) -> tuple[tuple[RingMember, ...], int, int, Replicas | None]:
        return self.members, self.length, self.placement, self.orders[0] if self.anchored else None

    @property
    def lists(self) -> tuple[Replicas, ...]:
        """The replica list of each slot. Equal lists share one tuple."""
        if not self._lists:
            self._lists = self.spread(self.orders)
        return self._lists

    def spread(self, values: Sequence[Value]) -> tuple[Value, ...]:
        """Expand one value per list, in the order of ``orders``, to one value per slot."""
        return self._spread(values)

    def paint(self, values: bytes) -> bytes:
        """Expand one byte per list, in the order of ``orders``, to one byte per slot."""
        if self._painted:
            return self._painted.translate(values.ljust(_BYTE_VALUES, b"\0"))
        return bytes(self._spread(values))

    def replicas(self, slot: int, count: int) -> Replicas:
        """Return up to the first ``count`` nodes of a slot."""
        return self.lists[slot][:count]

    @property
    def is_uniform(self) -> bool:
        """Whether every node holds every slot."""
        return len(self.members) <= self.length


def _first_spread(ranks: Replicas, zones: dict[int, int], length: int) -> Replicas:
    """Return the first nodes of `spread_over_zones`. With enough zones, that needs only a few of the nodes."""
    firsts: dict[int, int] = {}
    for rank in ranks:
        firsts.setdefault(zones[rank], rank)
        if len(firsts) == length:
            return tuple(firsts.values())
    return tuple(spread_over_zones(ranks, zones)[:length])


def _ranked_tokens(ordered: list[RingMember]) -> list[int]:
    """Return all tokens, ascending, with the node's rank in the low bits as a tie-breaker."""
    tokens: list[int] = []
    for rank, member in enumerate(ordered):
        tokens += [token << _RANK_BITS | rank for token in tokens_of(member)]
    tokens.sort()
    return tokens


def _walk(tokens: list[int], length: int, bounds: list[int]) -> Iterator[tuple[int, tuple[int, ...]]]:
    """Yield the length and the node ranks of each run of slots with the same replicas.

    The ring is walked backwards: the list from a token on is its own node, followed by the list from the next token on. Each step
    therefore costs one list length, however unequal the weights are.
    """
    mask = (1 << _RANK_BITS) - 1
    ranks = list(dict.fromkeys(token & mask for token in tokens))[:length]
    walked = 0
    for token in reversed(tokens):
        # Slots after this token belong to the tokens already walked.
        after = SLOTS - bisect_right(bounds, token)
        if after > walked:
            yield after - walked, tuple(ranks)
            walked = after
        rank = token & mask
        if ranks[0] != rank:
            ranks.remove(rank) if rank in ranks else ranks.pop()
            ranks.insert(0, rank)
    if walked < SLOTS:
        yield SLOTS - walked, tuple(ranks)

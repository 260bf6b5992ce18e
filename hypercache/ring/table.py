"""The slot table: the ordered replica list of each slot.

Building the table costs about 2 microseconds per vnode, so 1,024 nodes with 4,096 vnodes each would block the event loop for
seconds.
"""

from array import array
from bisect import bisect_right
from functools import cache
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final, TypeVar

from hypercache.ring.members import RingMember, slot_position, tokens_of
from hypercache.slots import ALL_SLOTS, SLOT_NUMBERS, SLOTS, Placement, flags_of, spread_over_zones

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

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
        self.clockwise = sorted(SLOT_NUMBERS, key=positions.__getitem__)  # slots in ring order
        # Their positions in that order, shifted like the tokens of `_ranked_tokens`.
        self.bounds = [positions[slot] << _RANK_BITS for slot in self.clockwise]
        # Reorders the results of a backwards walk of the ring by slot number.
        backwards = self.clockwise[::-1]
        self.by_slot: Callable[[Sequence[int]], tuple[int, ...]] = itemgetter(*sorted(SLOT_NUMBERS, key=backwards.__getitem__))


positions_of = cache(SlotPositions)


class SlotTable:
    """The replica list of every slot. The table does not depend on the order of the members.

    A slot belongs to the first distinct nodes clockwise from its position, starting with the first token at or after it. Equal
    tokens are ordered by node id. If the nodes are in several zones, each zone gets one replica before any gets a second.

    There are far fewer distinct lists than slots, so properties are computed once per list and then expanded to slots by `spread`
    and `paint`.
    """

    __slots__ = (
        "_anchored_tables",
        "_by_node",
        "_lists",
        "_painted",
        "_spread",
        "anchored",
        "length",
        "list_index",
        "members",
        "orders",
        "placement",
        "sizes",
    )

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
        self._anchored_tables: dict[tuple[Replicas, int], SlotTable] = {}  # by replica list and count; filled by `anchored_at`
        self._by_node: dict[int, dict[int, array[int]]] = {}  # by replica count and node, its slots; filled by `slots_with`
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
        if len(ids) <= 1:
            # Every node starts with these rings. All slots have the same list, so they need no positions, which take 1 MiB.
            return cls(tuple(ordered), length, placement, (tuple(ids),), (SLOTS,), (0,) * SLOTS)
        found: dict[Replicas, int] = {}
        sizes: list[int] = []
        walked: list[int] = []
        places = positions_of(placement)
        is_zoned = len({member.zone for member in ordered}) > 1
        zones = {rank: member.zone for rank, member in enumerate(ordered)} if is_zoned else None
        for count, ranks in _walk(_ranked_tokens(ordered), length, places.bounds, zones):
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
        # Each change of the cluster state asks for the table of each unsharded store, and most stores have the same.
        table = self._anchored_tables.get((order, count))
        if table is None:
            members = tuple(each for each in self.members if each.node_id in order)
            table = SlotTable(members, count, self.placement, (order,), (SLOTS,), (0,) * SLOTS, anchored=True)
            self._anchored_tables[order, count] = table
        return table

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

    def slots_where(self, is_chosen: Iterable[bool]) -> int:
        """Return the slots of some lists (`hypercache.slots.slots_in`). ``is_chosen`` has a value for each of ``orders``."""
        values = bytes(is_chosen)
        # The table of an unsharded store has one list, and a ring change calls this many times for each such store.
        if 0 not in values:
            return ALL_SLOTS
        return int.from_bytes(self.paint(values)) if 1 in values else 0

    def slots_with(self, node_id: int, count: int) -> int:
        """Return the slots that have a node among the first ``count`` of their replica list (`hypercache.slots.slots_in`)."""
        if self._painted:
            return self.slots_where([node_id in order[:count] for order in self.orders])
        # A failover asks for every node, so a pass over all lists for each would be quadratic.
        by_node = self._by_node.get(count)
        if by_node is None:
            by_node = self._by_node[count] = {each.node_id: array("H") for each in self.members}
            for slot, order in enumerate(self.lists):
                for node in order[:count]:
                    by_node[node].append(slot)
        return flags_of(by_node.get(node_id, ()))

    def replicas(self, slot: int, count: int) -> Replicas:
        """Return up to the first ``count`` nodes of a slot."""
        return self.lists[slot][:count]

    @property
    def is_uniform(self) -> bool:
        """Whether every node holds every slot."""
        return len(self.members) <= self.length


def _ranked_tokens(ordered: list[RingMember]) -> list[int]:
    """Return all tokens, ascending, with the node's rank in the low bits as a tie-breaker."""
    tokens: list[int] = []
    for rank, member in enumerate(ordered):
        tokens += [token << _RANK_BITS | rank for token in tokens_of(member)]
    tokens.sort()
    return tokens


def _walk(
    tokens: list[int], length: int, bounds: list[int], zones: Mapping[int, int] | None = None
) -> Iterator[tuple[int, tuple[int, ...]]]:
    """Yield the length and the node ranks of each run of slots with the same replicas. ``zones`` has the zone of each rank.

    The ring is walked backwards: the list from a token on has its own node, and otherwise only nodes of the list from the next
    token on. That also holds with zones, because a node in front moves no other node forward in `spread_over_zones`. Each step
    therefore costs one list length, whatever the weights and the number of nodes are.
    """
    mask = (1 << _RANK_BITS) - 1
    # The nodes of the current list, clockwise.
    ranks = list(dict.fromkeys(token & mask for token in tokens))
    chosen = set((ranks if zones is None else spread_over_zones(ranks, zones))[:length])
    ranks = [rank for rank in ranks if rank in chosen]
    left = SLOTS
    for token in reversed(tokens):
        if bounds[left - 1] > token:
            # Slots after this token belong to the tokens already walked.
            before = bisect_right(bounds, token)
            yield left - before, tuple(ranks if zones is None else spread_over_zones(ranks, zones))
            left = before
            if not left:
                return
        rank = token & mask
        if rank in ranks:
            ranks.remove(rank)
        ranks.insert(0, rank)
        if len(ranks) > length:
            ranks.remove(ranks[-1] if zones is None else _last_spread(ranks, zones))
    yield left, tuple(ranks if zones is None else spread_over_zones(ranks, zones))


def _last_spread(ranks: list[int], zones: Mapping[int, int]) -> int:
    """Return the last node of `spread_over_zones`, in a third of its time."""
    counts: dict[int, int] = {}
    highest = last = 0
    for rank in ranks:
        zone = zones[rank]
        count = counts[zone] = counts.get(zone, 0) + 1
        if count >= highest:
            highest, last = count, rank
    return last

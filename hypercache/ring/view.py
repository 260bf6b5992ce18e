"""A node's view of the ring: the current table, the pending one, and which nodes are alive."""

from functools import reduce
from operator import ne, or_
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from hypercache.slots import SLOTS, flags_of, slots_in, without

if TYPE_CHECKING:
    from collections.abc import Collection, Container, Mapping, Sequence

    from hypercache.ring.table import Replicas, SlotTable

NO_NODE: Final = 0
"""The primary of a slot that has no live replica. No node has this id."""

_FEW_LISTS: Final = 256
"""Up to this many lists, one pass over the lists per node is faster than visiting thousands of slots."""

_AS_FLAGS: Final = b"\0" + b"\1" * 255


class Wait(NamedTuple):
    """Slots of a store that wait for a holder's report, or for its copy (`hypercache.cluster_state.elections`)."""

    node_id: int
    name: str
    slots: bytes  # 1 for each of them


class View:
    """Immutable snapshot of the ring as one node sees it.

    A slot's primary is the first in-sync node of its list or, if there is none, the syncing one that was last in sync
    (consistency.md, rule 6). ``synced_until`` has that ring version by node; among equals, the first serves.

    ``count`` arguments are a store's number of replicas: the store uses the first ``count`` nodes of each list, or all if the list
    is shorter. Results that still hold are reused from ``before``, the previous view.

    This view places the sharded stores. A store that is unsharded, or is being switched, has a view of its own: use `of`.
    """

    __slots__ = (
        "_acting",
        "_common_targets",
        "_has",
        "_holders",
        "_own_slots",
        "_owned",
        "_primaries",
        "_targets",
        "live",
        "needs_half",
        "own_id",
        "owned",
        "pending",
        "primaries",
        "stores",
        "synced_until",
        "syncing",
        "table",
        "uniform",
        "unsharded",
        "version",
        "waits",
        "winners",
    )

    def __init__(
        self,
        table: SlotTable,
        own_id: int,
        live: Collection[int],
        *,
        syncing: Collection[int] = (),
        pending: SlotTable | None = None,
        version: int = 0,
        before: View | None = None,
        stores: Mapping[str, View] | None = None,
        synced_until: Mapping[int, int] | None = None,
        waits: Mapping[str, Sequence[Wait]] | None = None,
        winners: Mapping[str, Mapping[int, int]] | None = None,
        needs_half: bool = True,
    ) -> None:
        self.needs_half = needs_half  # whether a slot needs half of its holders in sync, or only one as in 0.7.0
        self.waits = waits or {}  # by store; only in the view of the sharded stores, which has those of all
        self.winners = winners or {}  # likewise: by store and holder, the waiting slots whose election that holder has won
        self.stores = stores or {}  # the views of the stores that have their own, by name
        self.unsharded = table.anchored  # whether all slots have the same replica list, and so the same primary, by design
        self.table = table
        self.own_id = own_id
        self.live = frozenset(live)  # in-sync nodes, which may be primary
        self.syncing = frozenset(syncing)  # nodes that are alive but not yet in sync
        self.synced_until = synced_until or {}
        self.pending = pending  # the target table of the running rebalancing plan
        self.version = version  # ring version
        # Whether every node holds every slot, in both the current and the pending table.
        self.uniform = table.is_uniform and (pending is None or pending.is_uniform)
        # Lazily computed caches, by replica count.
        self._acting: dict[int, tuple[int, ...]] = {}
        self._holders: dict[int, Sequence[Replicas]] = {}
        self._targets: dict[int, Sequence[Replicas] | _JointTargets] = {}
        self._primaries: dict[int, tuple[int, ...]] = {}
        self._owned: dict[int, bytearray] = {}
        self._has: dict[int, int] = {}
        self._own_slots: dict[int, int] = {}
        self._common_targets: dict[int, Replicas | None] = {}
        if before is not None and before.table == table and before.own_id == own_id:
            self._share(before)
        self.primaries = self.primaries_by(table.length)  # primary of each slot, or `NO_NODE`
        self.owned = self.owned_by(table.length)  # 1 for each slot of which this node is the primary, else 0

    def _share(self, before: View) -> None:
        """Reuse the previous view's caches whose inputs are unchanged."""
        self.table = before.table
        self._holders = before._holders
        self._has = before._has
        if self.pending == before.pending:
            self.pending = before.pending
            self._targets = before._targets
            self._own_slots = before._own_slots
        if (self.live, self.syncing, self.synced_until) == (before.live, before.syncing, before.synced_until):
            self._acting = before._acting
            self._primaries = before._primaries
            self._owned = before._owned

    # Stores

    def of(self, store: str) -> View:
        """Return the view that places the slots of a ``quorum`` or ``async`` store."""
        return self.stores.get(store, self)

    def has_same_primaries(self, other: View) -> bool:
        """Return whether every slot of every store has the same primary in another view."""
        names = self.stores.keys() | other.stores.keys()
        pairs = {(other, self), *((other.of(name), self.of(name)) for name in names)}
        return not any(moved_slots(before, after) for before, after in pairs)

    @property
    def tables(self) -> tuple[object, ...]:
        """A value that is equal for views in which every slot of every store has the same current and pending replicas."""
        return self.table, self.pending, {name: (view.table, view.pending) for name, view in self.stores.items()}

    def awaiting_slots(self, store: str) -> int:
        """Return the slots of a store that wait for a holder (`slots_in`)."""
        return reduce(or_, (int.from_bytes(each.slots) for each in self.waits.get(store, ())), 0)

    def stalled_slots(self, store: str) -> int:
        """Return the slots of a store that wait only for nodes that are down (`slots_in`)."""
        returning = (int.from_bytes(each.slots) for each in self.waits.get(store, ()) if self._is_up(each.node_id))
        return without(self.awaiting_slots(store), reduce(or_, returning, 0))

    def missing_holders(self, store: str, slot: int) -> list[str]:
        """Return the names of the nodes that one of the `stalled_slots` waits for; none for any other slot."""
        waits = [each for each in self.waits.get(store, ()) if each.slots[slot]]
        return [] if any(self._is_up(each.node_id) for each in waits) else sorted({each.name for each in waits})

    def _is_up(self, node_id: int) -> bool:
        return node_id == self.own_id or node_id in self.syncing or node_id in self.live

    # Single slots

    def primary(self, slot: int) -> int:
        """Return a slot's primary, or `NO_NODE`."""
        return self.primaries[slot]

    def targets(self, slot: int, count: int) -> Replicas:
        """Return the other nodes that receive a slot's writes: its current and pending replicas."""
        by_slot = self._targets.get(count)
        return (by_slot or self._targets_by_slot(count))[slot]

    def holders(self, slot: int, count: int) -> Replicas:
        """Return a slot's replicas in the current table, including this node."""
        by_slot = self._holders.get(count)
        return (by_slot or self._holders_by_slot(count))[slot]

    def newcomers(self, slot: int, count: int) -> Replicas:
        """Return a slot's replicas in the pending table, including this node. Empty if there is no plan."""
        return () if self.pending is None else self.pending.lists[slot][:count]

    def holds(self, slot: int, count: int) -> bool:
        """Return whether this node is a current or pending replica of a slot."""
        return self.own_id in self.holders(slot, count) or self.own_id in self.newcomers(slot, count)

    # All slots

    def targets_by(self, count: int) -> Sequence[Replicas] | _JointTargets:
        """Return the `targets` of each slot."""
        return self._targets.get(count) or self._targets_by_slot(count)

    def has(self, count: int) -> int:
        """Return the slots of which this node is a replica in the current table, as a mask (`slots_in`)."""
        found = self._has.get(count)
        if found is None:
            found = self._has[count] = self.table.slots_with(self.own_id, count)
        return found

    def slots_of(self, count: int) -> int:
        """Return the slots of which this node is a current or pending replica, as a mask (`slots_in`)."""
        found = self._own_slots.get(count)
        if found is None:
            pending_slots = 0 if self.pending is None else self.pending.slots_with(self.own_id, count)
            found = self._own_slots[count] = self.has(count) | pending_slots
        return found

    def shared_with(self, node_id: int, count: int) -> int:
        """Return the slots of which both this node and another are current or pending replicas (`slots_in`)."""
        pending_slots = 0 if self.pending is None else self.pending.slots_with(node_id, count)
        return self.slots_of(count) & (self.table.slots_with(node_id, count) | pending_slots)

    def led(self, count: int) -> int:
        """Return the slots whose data this node may change: it is their primary, and is in sync or their only holder."""
        is_only_holder = min(count, self.table.length, len(self.table.members)) == 1
        return self.served_by((self.own_id,), count) if self.own_id in self.live or is_only_holder else 0

    def served_by(self, nodes: Container[int], count: int = 0) -> int:
        """Return the slots whose primary is one of ``nodes`` (`slots_in`). ``count`` 0 means whole lists."""
        return self.table.slots_where([node in nodes for node in self.acting(count or self.table.length)])

    def is_primary(self, node_id: int) -> bool:
        """Return whether a node is the primary of any slot in any store."""
        return any(each.served_by((node_id,)) for each in (self, *self.stores.values()))

    def by_primary(self, slots: int, count: int = 0) -> dict[int, int]:
        """Split a slot mask by primary (`slots_in`). ``count`` 0 means whole lists."""
        return self._split(slots, self.acting(count or self.table.length))

    def _split(self, slots: int, nodes: Sequence[int]) -> dict[int, int]:
        """Split a slot mask by a node for each list in `SlotTable.orders`."""
        table = self.table
        if len(nodes) <= _FEW_LISTS:
            found = {node: slots & table.slots_where([each == node for each in nodes]) for node in set(nodes)}
            return {node: some for node, some in found.items() if some}
        # Many nodes, with few slots each.
        lists: dict[int, list[int]] = {}
        for slot in slots_in(slots):
            lists.setdefault(nodes[table.list_index[slot]], []).append(slot)
        return {node: flags_of(some) for node, some in lists.items()}

    def primaries_by(self, count: int) -> tuple[int, ...]:
        """Return the primary of each slot for a replica count."""
        count = min(count, self.table.length)
        found = self._primaries.get(count)
        if found is None:
            found = self._primaries[count] = self.table.spread(self.acting(count))
        return found

    def owned_by(self, count: int) -> bytearray:
        """Return `owned` for a replica count."""
        count = min(count, self.table.length)
        found = self._owned.get(count)
        if found is None:
            own = self.own_id
            found = self._owned[count] = bytearray(self.table.paint(bytes([node == own for node in self.acting(count)])))
        return found

    def acting(self, count: int) -> tuple[int, ...]:
        """Return the primary of each list in `SlotTable.orders` for a replica count."""
        count = min(count, self.table.length)
        found = self._acting.get(count)
        if found is None:
            live = self.live
            # Nearly all lists begin with a live node. Testing for that first takes a fifth of the time.
            primaries = [order[0] if order and order[0] in live else self._first(order[:count]) for order in self.table.orders]
            found = self._acting[count] = tuple(primaries)
        return found

    def is_uniform(self, count: int) -> bool:
        """Return whether every node holds every slot at this replica count, so that all slots have the same targets."""
        tables = (self.table,) if self.pending is None else (self.table, self.pending)
        return all(len(table.members) <= min(count, table.length) for table in tables)

    def common_targets(self, count: int) -> Replicas | None:
        """Return the write targets common to all slots, or None if they depend on the slot."""
        try:
            return self._common_targets[count]
        except KeyError:
            found = self._common_targets[count] = self.other_nodes() if self.is_uniform(count) else None
            return found

    def other_nodes(self) -> Replicas:
        """Return the other nodes of the current and pending tables, sorted by id."""
        members = self.table.members if self.pending is None else (*self.table.members, *self.pending.members)
        return tuple(sorted({member.node_id for member in members} - {self.own_id}))

    def unserved(self, count: int) -> list[int]:
        """Return the slots that have no primary at this replica count."""
        return list(slots_in(self.served_by((NO_NODE,), count))) if NO_NODE in self.acting(count) else []

    def short_of_replicas(self, count: int, without_nodes: Collection[int] = ()) -> int:
        """Return the slots that have too few replicas in sync (`slots_in`, `needs_half`). They are not served.

        A slot's only replica needs no mark. ``without_nodes`` do not count as in sync.
        """
        live = self.live.difference(without_nodes)
        lists = (order[:count] for order in self.table.orders)
        if not self.needs_half:
            return self.table.slots_where([len(each) > 1 and live.isdisjoint(each) for each in lists])
        return self.table.slots_where([len(each) > 1 and 2 * len(live.intersection(each)) < len(each) for each in lists])

    def _first(self, order: Replicas) -> int:
        for node in order:
            if node in self.live:
                return node
        syncing = (node for node in order if node in self.syncing)
        return max(syncing, key=lambda node: self.synced_until.get(node, 0), default=NO_NODE)

    def _holders_by_slot(self, count: int) -> Sequence[Replicas]:
        by_slot = self._holders[count] = self.table.spread([order[:count] for order in self.table.orders])
        return by_slot

    def _targets_by_slot(self, count: int) -> Sequence[Replicas] | _JointTargets:
        own, table = self.own_id, self.table
        by_slot: Sequence[Replicas] | _JointTargets
        if self.pending is None:
            by_slot = table.spread([tuple([node for node in order[:count] if node != own]) for order in table.orders])
        else:
            by_slot = _JointTargets(table, self.pending, own, count)
        self._targets[count] = by_slot
        return by_slot


class _JointTargets(dict[int, "Replicas"]):
    """By slot, the other nodes that hold it in either of two tables.

    Entries are computed on demand: a plan starts while requests are running, and computing all would take milliseconds.
    """

    __slots__ = ("_count", "_found", "_now", "_own", "_then")

    def __init__(self, now: SlotTable, then: SlotTable, own: int, count: int) -> None:
        super().__init__()
        self._now = now
        self._then = then
        self._own = own
        self._count = count
        self._found: dict[tuple[int, int], Replicas] = {}

    def __bool__(self) -> bool:
        return True

    def __missing__(self, slot: int) -> Replicas:
        now, then, count = self._now, self._then, self._count
        pair = now.list_index[slot], then.list_index[slot]
        found = self._found.get(pair)
        if found is None:
            nodes = dict.fromkeys((*now.orders[pair[0]][:count], *then.orders[pair[1]][:count]))
            nodes.pop(self._own, None)
            found = self._found[pair] = tuple(nodes)
        self[slot] = found
        return found


def moved_slots(before: View, after: View, count: int = 0) -> int:
    """Return the slots whose primary differs between two views (`hypercache.slots.slots_in`). ``count`` 0 means whole lists."""
    old, new = (view.acting(count or view.table.length) for view in (before, after))
    return 0 if old is new else _differing(before.table, old, after.table, new)


def changed_slots(before: View, after: View) -> int:
    """Return the slots whose current replicas, pending replicas or primary differ (`hypercache.slots.slots_in`)."""
    changed = moved_slots(before, after)
    for old, new in ((before.table, after.table), (before.pending or before.table, after.pending or after.table)):
        if old is not new:
            changed |= _differing(old, old.orders, new, new.orders)
    return changed


def _differing(before: SlotTable, old: Sequence[Any], after: SlotTable, new: Sequence[Any]) -> int:
    """Return the slots whose values differ between two tables. ``old`` and ``new`` have one value per list."""
    if before is after or len(old) == len(new) == 1:
        return before.slots_where(map(ne, old, new, strict=False))
    numbers = {value: number for number, value in enumerate(dict.fromkeys((*old, *new)))}
    found = 0
    for shift in range(0, len(numbers).bit_length(), 8):
        was, now = (
            table.paint(bytes([numbers[value] >> shift & 0xFF for value in values]))
            for table, values in ((before, old), (after, new))
        )
        found |= int.from_bytes(was) ^ int.from_bytes(now)
    return int.from_bytes(found.to_bytes(SLOTS).translate(_AS_FLAGS))

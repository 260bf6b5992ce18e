"""The ring as this node acts on it: computed from what the members agree on, and from whom this node suspects."""

from __future__ import annotations

from array import array
from typing import TYPE_CHECKING, Final

from hypercache.cluster_state.plans import target_of
from hypercache.limits import VNODES_COUNT
from hypercache.ring import RingMember, SlotTable, View, changed_slots
from hypercache.slots import SLOTS, slots_in

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from hypercache.cluster_state.state import ControlState
    from hypercache.cluster_state.state import RingMember as StatedMember

    Subscriber = Callable[[View, View], None]
    _Tables = dict[tuple[tuple[StatedMember, ...], int, int], SlotTable]

_NOBODY_KNOWN: Final = SlotTable.of((), 1)
_UNNUMBERED_MAX_COUNT: Final = 4
"""More changes than these are numbered as one, where nobody has asked for numbers meanwhile."""


class RingView:
    """The views of one node.

    `committed` follows from the agreed state alone: stores of level ``quorum`` use it. `view` also leaves out the nodes that this
    one suspects: stores of level ``async`` use it if ``on_partition`` is ``serve`` (consistency.md, rule 6). Without suspects both
    are one object.

    Before anything is agreed on, no slot has a primary.
    """

    def __init__(self, own_id: int, boot: int) -> None:
        self.own_id = own_id
        self._boot = boot
        self.view = self.committed = View(_NOBODY_KNOWN, own_id, ())
        self.suspects: frozenset[int] = frozenset()
        self.refusing = False  # whether `view` shows nobody to be there: this node is cut off from the majority, and must not serve
        self.changed: list[Subscriber] = []  # called with the old and the new `view`, once both views are the new ones
        # Called with the old and the new `committed` view, likewise, and before ``changed``.
        self.committed_changed: list[Subscriber] = []
        self._numbers = array("Q", bytes(8 * SLOTS))
        # Changes that the numbers do not show yet, for few ask for these.
        self._unnumbered: list[tuple[View, View]] = []
        self._tables: _Tables = {}

    def begin_alone(self) -> None:
        """Take all slots for this node's own until something is agreed on: it is about to found a cluster."""
        alone = SlotTable.of((RingMember(self.own_id, VNODES_COUNT),), 1)
        self.view = self.committed = View(alone, self.own_id, (self.own_id,))

    def applied(self, state: ControlState) -> None:
        """Take note of what the members agree on by now; to be called with each state, in their order."""
        before = self.committed
        if state.ring_version == before.version:
            return
        length, placement = state.longest_list(), state.placement
        tables: _Tables = {}
        table = self._table(tables, state.ring, length, placement)
        target = target_of(state)
        pending = None if target is None else self._table(tables, target, length, placement)
        self._tables = tables
        there = {member.node_id for member in state.members.values() if member.lives and member.extended}
        live = {member.node_id for member in state.members.values() if member.may_be_primary}
        own = state.members.get(self.own_id)
        if own is not None and own.boot != self._boot:
            # What the members hold of this node is of an earlier start, whose records are gone. And this state may be an old one:
            # whoever was down or not in sync then may have served since, and this node must not be taken for the only one left.
            live = {member.node_id for member in state.members.values() if member.extended and not member.gone}
            live.discard(self.own_id)
        syncing = there - live
        after = View(table, self.own_id, live, syncing=syncing, pending=pending, version=state.ring_version, before=before)
        self._unnumbered.append((before, after))
        if len(self._unnumbered) > _UNNUMBERED_MAX_COUNT:
            self._unnumbered = []
            self._numbers = array("Q", (after.version,)) * SLOTS
        self._become(after)

    def suspect(self, nodes: Collection[int]) -> None:
        """Take note of whom this node suspects by now."""
        suspects = frozenset(nodes) - {self.own_id}
        if suspects != self.suspects:
            self.suspects = suspects
            self._become(self.committed)

    def refuse(self, *, refusing: bool) -> None:
        """Show nobody to be there, or those who are again."""
        if refusing is not self.refusing:
            self.refusing = refusing
            self._become(self.committed)

    def view_of(self, slot: int) -> int:
        """Return the number of a slot's view: the ring version that last changed its nodes or its primary (consistency.md, rule 2).

        Of changes that this node has not seen, or not numbered, one by one, the last may have been another slot's: the
        number is then that of the last one, which is not below the slot's own, and below that of any change to come.
        """
        if self._unnumbered:
            self._number()
        return self._numbers[slot]

    def slots_held(self) -> dict[int, int]:
        """Return how many slots each node holds by the active ring."""
        held: dict[int, int] = {}
        table = self.committed.table
        for order, count in zip(table.orders, table.sizes, strict=True):
            for node in order:
                held[node] = held.get(node, 0) + count
        return held

    def _table(self, tables: _Tables, ring: tuple[StatedMember, ...], length: int, placement: int) -> SlotTable:
        """Return the table of a ring, computed unless it was one of those before."""
        key = ring, length, placement
        table = self._tables.get(key) or tables.get(key) or SlotTable.of(ring, length, placement)
        tables[key] = table
        return table

    def _number(self) -> None:
        unnumbered, self._unnumbered = self._unnumbered, []
        for before, after in unnumbered:
            version = after.version
            if version != before.version + 1:
                # A primary may have changed and changed back in between.
                self._numbers = array("Q", (version,)) * SLOTS
            else:
                for slot in slots_in(changed_slots(before, after)):
                    self._numbers[slot] = version

    def _become(self, committed: View) -> None:
        old_view, old_committed = self.view, self.committed
        self.committed = self.view = committed
        if self.suspects or self.refusing:
            nobody: frozenset[int] = frozenset()
            self.view = View(
                committed.table,
                self.own_id,
                nobody if self.refusing else committed.live - self.suspects,
                syncing=nobody if self.refusing else committed.syncing - self.suspects,
                pending=committed.pending,
                version=committed.version,
                before=old_view,
            )
        if committed is not old_committed:
            for told in self.committed_changed:
                told(old_committed, committed)
        if self.view is not old_view:
            view = self.view
            for told in self.changed:
                told(old_view, view)

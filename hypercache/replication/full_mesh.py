"""The ring of nodes that agree on nothing: each that was ever met holds everything."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hypercache.limits import VNODES_COUNT
from hypercache.ring import RingMember, SlotTable, View

if TYPE_CHECKING:
    from collections.abc import Callable


class FullMesh:
    """Stands in for `hypercache.replication.ring_view.RingView` where there is no control plane.

    Attributes:
        view: the ring as of now.
        changed: called with the old and the new view.
    """

    def __init__(self, own_id: int) -> None:
        self.changed: list[Callable[[View, View], None]] = []
        self._nodes = {own_id}
        self._own_id = own_id
        self.view = self._viewed()

    def met(self, node_id: int) -> None:
        """Take note of a member that keeps data."""
        if node_id not in self._nodes:
            self._nodes.add(node_id)
            before, self.view = self.view, self._viewed()
            for told in self.changed:
                told(before, self.view)

    @property
    def committed(self) -> View:
        """What all agree on: nobody is suspected here."""
        return self.view

    def _viewed(self) -> View:
        members = [RingMember(node_id, VNODES_COUNT) for node_id in self._nodes]
        return View(SlotTable.of(members, len(members)), self._own_id, self._nodes)

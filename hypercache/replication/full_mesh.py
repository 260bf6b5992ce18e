"""Ring for nodes without a control plane: every node seen so far holds all slots."""

from hypercache.cluster_state.state import ControlState, Member
from hypercache.limits import VNODES_COUNT
from hypercache.listeners import Listeners
from hypercache.releases import FEATURE_LEVEL
from hypercache.ring import RingMember, SlotTable, View


class FullMesh:
    """Replaces `hypercache.replication.ring_view.RingView` if there is no control plane.

    Attributes:
        view: the current ring.
        changed: callbacks, called with the old and the new view.
    """

    def __init__(self, own_id: int) -> None:
        self.changed: Listeners[[View, View]] = Listeners()
        self._nodes = {own_id}
        self._own_id = own_id
        self.view = self._build_view()

    def met(self, node_id: int) -> None:
        """Add a member that stores data."""
        if node_id not in self._nodes:
            self._nodes.add(node_id)
            before, self.view = self.view, self._build_view()
            self.changed(before, self.view)

    def _build_view(self) -> View:
        members = [RingMember(node_id, VNODES_COUNT) for node_id in self._nodes]
        return View(SlotTable.of(members, len(members)), self._own_id, self._nodes)


def standalone_state(own_id: int, boot: int) -> ControlState:
    """Return the cluster state of a node without a control plane. It records only this boot."""
    return ControlState(members={own_id: Member(own_id, "", boot=boot)}, feature_level=FEATURE_LEVEL)

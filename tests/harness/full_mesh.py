"""Replication for nodes without a control plane, by default in a ring in which every node seen so far holds all slots."""

import msgspec

from hypercache.cluster_state.state import ControlState, Member
from hypercache.limits import VNODES_COUNT
from hypercache.listeners import Listeners
from hypercache.releases import FEATURE_LEVEL
from hypercache.replication.service import Replication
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


def replication_without_control_plane(keyspace, own_id, settings, *, ring=None, **options) -> Replication:
    """Return a node's replication, by ``ring`` or else in a full mesh. Its cluster state records only this boot."""
    state = ControlState(members={own_id: Member(own_id, "", boot=0)}, feature_level=FEATURE_LEVEL)
    options |= {"state": lambda: state, "boot": 0, "boot_of": {own_id: 0}.get}
    if ring is not None:
        return Replication(keyspace, own_id, settings, ring=ring, **options)
    mesh = FullMesh(own_id)
    replication = Replication(keyspace, own_id, msgspec.structs.replace(settings, replicas=0), ring=mesh, **options)
    replication.replicator.linked.subscribe(lambda link: mesh.met(link.node_id))
    return replication

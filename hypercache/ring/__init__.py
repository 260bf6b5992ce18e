"""Consistent hash ring: slot placement, differences between rings, and each slot's current primary."""

from hypercache.ring.difference import Difference, difference
from hypercache.ring.members import RingMember, node_hash
from hypercache.ring.table import Replicas, SlotTable
from hypercache.ring.view import NO_NODE, View, Wait, changed_slots, moved_slots

__all__ = [
    "NO_NODE",
    "Difference",
    "Replicas",
    "RingMember",
    "SlotTable",
    "View",
    "Wait",
    "changed_slots",
    "difference",
    "moved_slots",
    "node_hash",
]

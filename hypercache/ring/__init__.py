"""Consistent hash ring: slot placement, differences between rings, and each slot's current primary."""

from hypercache.ring.difference import Difference, difference
from hypercache.ring.members import RingMember, node_hash
from hypercache.ring.table import Replicas, SlotTable
from hypercache.ring.view import NOBODY, View, changed_slots, moved_slots

__all__ = [
    "NOBODY",
    "Difference",
    "Replicas",
    "RingMember",
    "SlotTable",
    "View",
    "changed_slots",
    "difference",
    "moved_slots",
    "node_hash",
]

"""Drops the slots that this node no longer holds.

Each drop is logged before any later change and standing. Otherwise a node that regains a slot and then restarts would have the old
keys in a copy that counts as intact.
"""

from collections import deque
from typing import TYPE_CHECKING

from hypercache.releases import WAITING_SLOTS_LEVEL
from hypercache.replication.sync._limits import ANTI_ENTROPY_SLICE_COUNT, FORMER_SLOTS_CHECK_SECONDS, FORMER_SLOTS_SECONDS
from hypercache.replication.sync.anti_entropy import is_synced
from hypercache.slots import slots_in, without

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.cluster_state.state import ControlState
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.ring import View
    from hypercache.store import Store


class FormerSlots:
    """``is_current`` returns whether the ring has this boot of the node.

    Attributes:
        dropped: number of slots dropped.
    """

    def __init__(self, anti_entropy: AntiEntropy, state: Callable[[], ControlState], is_current: Callable[[], bool]) -> None:
        self.dropped = 0
        self._anti_entropy = anti_entropy
        self._replicator = anti_entropy.replicator
        self._state = state
        self._is_current = is_current
        self._due = 0.0  # the time of the next check
        self._queued: deque[tuple[Store, deque[int]]] = deque()
        self._replicator.ring.changed.subscribe(self._ring_changed)

    def _ring_changed(self, old: View, new: View) -> None:
        self._due = min(self._due, self._anti_entropy.clock.seconds() + FORMER_SLOTS_SECONDS)

    def maintain(self) -> None:
        """Look for former slots if that is due. Call it several times per second."""
        now, ring = self._anti_entropy.clock.seconds(), self._replicator.ring.view
        if now < self._due or self._queued or not self._may_drop():
            return
        self._due = now + FORMER_SLOTS_CHECK_SECONDS
        for name, store in self._anti_entropy.keyspace.stores.items():
            if not is_synced(store) or self._anti_entropy.is_empty(name):
                continue
            if former := without(store.nonempty_slots(), ring.of(name).slots_of(self._replicator.replicas_of(store))):
                self._queued.append((store, deque(slots_in(former))))
        if self._queued:
            self._anti_entropy.slices.add(self._drop_some)

    def _may_drop(self) -> bool:
        """Return False if this node's last writes may need the slots, or it may have yet to learn that it holds them."""
        replicator, ring = self._replicator, self._replicator.ring.view
        is_busy = replicator.is_resigning or replicator.changes.script_suspended()
        return self._is_current() and ring.own_id in ring.live and not is_busy

    def _drop_some(self) -> int:
        """Drop a slice of the queued slots, unless the ring has given them back, or an election may need them."""
        if not self._may_drop():
            self._queued.clear()
            self._due = 0.0
            return 0
        (store, slots), ring = self._queued[0], self._replicator.ring.view
        if store.name in ring.waits or self._anti_entropy.keyspace.stores.get(store.name) is not store:
            slots.clear()
        cost = 0
        while slots and cost < ANTI_ENTROPY_SLICE_COUNT:
            slot = slots.popleft()
            cost += 1 if ring.of(store.name).holds(slot, self._replicator.replicas_of(store)) else self._drop(store, slot)
        if not slots:
            self._queued.popleft()
        if self._queued:
            self._anti_entropy.slices.add(self._drop_some)
        return cost

    def _drop(self, store: Store, slot: int) -> int:
        """Return the approximate cost in records."""
        self.dropped += 1
        if self._state().feature_level >= WAITING_SLOTS_LEVEL:
            self._replicator.changes.drop_slot(store, slot)
            return 1
        # The log must stay readable for 0.7.0.
        keys = store.slot_keys(slot)
        self._replicator.changes.forget_keys(store, keys)
        return 1 + len(keys)

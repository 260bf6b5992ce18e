"""The slots whose primary is this node according to the ring, but which it does not serve yet."""

from functools import reduce
from operator import or_
from typing import TYPE_CHECKING, Final

from hypercache.cluster_state.sharding import is_numbered
from hypercache.listeners import Listeners
from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.replication.stream.replicator import Ring

_ALL: Final = bytearray(b"\1" * SLOTS)


class WaitingSlots:
    """Tells the router which commands must wait. Slots are slot sets (`hypercache.slots.slots_in`).

    Attributes:
        pending: by store, the slots whose takeover has not ended.
        holding: whether all slots wait, between `hold` and `release`.
        held_stores: stores of which all slots wait; set by `hypercache.cluster.control.old_fences`.
        changed: called when the result of `waiting_of` changes, unless a ring change notification is about to follow.
        served: called when a takeover has ended.
        waiting: an opaque object that is replaced before `changed` is called. The compiled core compares it.
        taken: number of slots taken over from other nodes.
        given_up: how many of those were served although a running primary has not committed its last writes.
    """

    def __init__(self, ring: Ring) -> None:
        self.pending: dict[str, int] = {}
        self.holding = False
        self.held_stores: frozenset[str] = frozenset()
        self.changed: Listeners[[]] = Listeners()
        self.served: Listeners[[]] = Listeners()
        self.waiting = object()
        self.taken = self.given_up = 0
        self._ring = ring
        self._flags: dict[str, bytearray] = {}
        self._holds_numbered = False

    def waiting_of(self, name: str) -> bytearray | None:
        """Return 1 for each slot of a store that waits, or None if none does. The result must not be modified."""
        if self.holding or name in self.held_stores:
            return _ALL
        if self._holds_numbered and is_numbered(name) and self._ring.view.of(name).unsharded:
            return _ALL
        return self._flags.get(name)

    def set_pending(self, pending: Mapping[str, int]) -> None:
        """Replace `pending` during a ring change. An unsharded store waits as a whole, because a script may reach any slot."""
        view, self.pending = self._ring.view, {name: slots for name, slots in pending.items() if slots}
        self._flags = {
            name: _ALL if view.of(name).unsharded else bytearray(slots.to_bytes(SLOTS)) for name, slots in self.pending.items()
        }
        # MOVE, or SELECT in a transaction, may reach the other numbered stores of this primary.
        self._holds_numbered = any(is_numbered(name) and view.of(name).unsharded for name in self.pending)

    def serve(self, *, is_unheard: bool) -> None:
        """End the takeover of all pending slots."""
        count = reduce(or_, self.pending.values(), 0).bit_count()
        self.taken += count
        self.given_up += count if is_unheard else 0
        self.set_pending({})
        self.publish()
        self.served()

    def hold(self) -> None:
        """Make commands on all slots wait until `release`: the view may be outdated, and peers may have closed their links."""
        self.holding = True
        self.publish()

    def release(self) -> None:
        """End `hold`."""
        self.holding = False
        self.publish()

    def publish(self) -> None:
        """Make everything that caches which slots are served here, and how, look again."""
        self.waiting = object()
        self.changed()

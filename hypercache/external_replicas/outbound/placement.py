"""The outbound feeds' view of their node."""

from typing import TYPE_CHECKING

from hypercache.changes.dispatcher import Sink

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.replication.ring_view import RingView
    from hypercache.replication.service import Replication
    from hypercache.ring import View
    from hypercache.store import Keyspace, Store


class _Journaling(Sink):
    """A sink that needs no keys. Stores keep their operation logs only while there is some sink."""

    is_direct = True

    def wants_changes(self, store: Store) -> bool:
        return False


class Placement:
    """Which slots of a store this node serves, and whether it has taken them over without a loss.

    Slots are slot sets (`hypercache.slots.slots_in`). ``replicas`` is the default replica count. A store need not exist yet.
    """

    def __init__(self, keyspace: Keyspace, ring: RingView, replication: Replication, replicas: int) -> None:
        self.keyspace = keyspace
        self.ring = ring
        self.waiting_slots = replication.slots
        self._changes = replication.changes
        self._replicas = replicas
        self._journaling = _Journaling()

    def log_operations(self, *, enabled: bool) -> None:
        """Make the stores keep the commands that change large values, even if nothing else needs them."""
        if enabled:
            self._changes.add(self._journaling, received=False)
        else:
            self._changes.remove(self._journaling)

    @property
    def is_in_sync(self) -> bool:
        """Whether the cluster knows that this boot of the node has all its data."""
        return self.ring.is_in_sync

    def dispatch_changes(self) -> None:
        """Replicate the changes that were made outside of a command."""
        self._changes.dispatch_if_changed()

    def assigned(self, name: str) -> int:
        """Return the slots whose primary is this node in the committed ring."""
        return int.from_bytes(self.ring.view.of(name).owned_by(self._replicas_of(name)))

    def primaries(self, name: str) -> tuple[tuple[int, ...], frozenset[int]]:
        """Return the primary of each slot in the committed ring, and the set of those."""
        view, count = self.ring.view.of(name), self._replicas_of(name)
        return view.primaries_by(count), frozenset(view.acting(count))

    def _replicas_of(self, name: str) -> int:
        store = self.keyspace.stores.get(name)
        return (0 if store is None else store.replicas) or self._replicas

    def unserved(self, name: str, slots: int) -> int:
        """Return those of some assigned slots whose commands wait here, because their data may be incomplete."""
        waiting = self.waiting_slots.waiting_of(name)
        return slots & (int.from_bytes(waiting or b"") | self.ring.view.awaiting_slots(name))

    def lacks_replicas(self, name: str) -> bool:
        """Return whether an assigned slot has too few replicas in sync, so that an election could miss its next writes."""
        return bool(self.assigned(name) & self.ring.view.of(name).short_of_replicas(self._replicas_of(name)))

    def former_primaries(self, old: View, name: str, slots: int) -> dict[int, int | None]:
        """Return the boot number of each node that served some of these slots in the previous ring."""
        return {node_id: self.ring.boot_of(node_id) for node_id in old.of(name).by_primary(slots)}

    def are_running(self, boots: Mapping[int, int | None]) -> bool:
        """Return True unless one of these nodes has failed or restarted."""
        view = self.ring.view
        return all(node_id in view.live | view.syncing and self.ring.boot_of(node_id) == boot for node_id, boot in boots.items())

"""One quorum store on one node: derives the node's role for each slot from the committed ring (consistency.md, rule 2)."""

from array import array
from typing import TYPE_CHECKING, Any

from hypercache.replication.quorum._limits import QUORUM_STUCK_LEASES_COUNT
from hypercache.replication.quorum.digest_compare import LEFT_OVER
from hypercache.replication.quorum.model.leases import successor_wait
from hypercache.replication.quorum.model.takeover import Phase
from hypercache.replication.quorum.model.views import Acting, SlotViews
from hypercache.replication.quorum.primary import QuorumPrimary
from hypercache.replication.quorum.replica import QuorumReplica
from hypercache.ring import NO_NODE, moved_slots
from hypercache.slots import ALL_SLOTS, SLOTS, slots_in, without

if TYPE_CHECKING:
    from hypercache.replication.quorum.contracts import QuorumNode
    from hypercache.ring import Replicas, View
    from hypercache.store import Keyspace, Store


class _Lists:
    """The active replicas of each slot, and the planned ones if they differ."""

    def __init__(self, view: View, count: int) -> None:
        self._view = view
        self._count = count
        self._found: dict[tuple[Replicas, Replicas], tuple[Replicas, Replicas]] = {}

    def of(self, slot: int) -> tuple[Replicas, Replicas]:
        """Return a slot's (active, planned) replicas."""
        pair = self._view.holders(slot, self._count), self._view.newcomers(slot, self._count)
        found = self._found.get(pair)
        if found is None:
            active, planned = pair
            found = self._found[pair] = active, () if set(planned) == set(active) else planned
        return found


class QuorumStore:
    """A node's primary and replica roles in one store.

    An epoch is identified by the ring version in which its primary took over. Each version gives a slot at most one primary, so the
    epochs of a slot are unique and increasing.

    Args:
        created: the index of the entry that created the store.
        accepted: the index of the entry with which an operator last accepted data loss; 0 for none.
        replicas: number of nodes that hold each slot.
        lease: the lease duration in seconds.
        outbox_max: maximum number of queued keys per replica.

    Attributes:
        synced: the synced epochs of this node's records.
        primary, replica: the two roles.
        plan_at: the earliest time for the compiled core's next plan, in seconds.
    """

    def __init__(
        self,
        node: QuorumNode,
        keyspace: Keyspace,
        store: Store,
        *,
        created: int,
        accepted: int,
        replicas: int,
        lease: float,
        outbox_max: int,
    ) -> None:
        self.store = store
        self.created = created
        self.accepted = accepted
        self.replicas = replicas
        self.synced = SlotViews()
        self.primary = QuorumPrimary(node, store, self.synced, outbox_max=outbox_max)
        self.replica = QuorumReplica(node, keyspace, store, self.synced)
        self.plan_at = 0.0
        self._node = node
        self._lease = lease
        self._view: View | None = None
        # The ring version in which each slot's primary took over, as far as this node has seen.
        self._since = array("Q", bytes(8 * SLOTS))
        # A flush gives the replicas a synced epoch without a takeover, so that epoch does not prove that earlier leases have ended.
        # These are the epoch, and the time by which they have.
        self._flush_epoch, self._flush_leases_end = 0, 0.0

    def mark_created(self, view: View) -> None:
        """Mark this node's slots as in sync, because the store was just created and nothing can be missing."""
        for slot in slots_in(view.has(self.replicas)):
            self.synced.reach(slot, view.version)
            self.replica.caught_up[slot] = 1

    def accept_loss(self, view: View, accepted: int, *, registered: bool) -> None:
        """Accept the remaining data as complete: slots without a synced epoch get one that precedes all real epochs."""
        self.accepted = accepted
        if not registered:
            return
        for slot in slots_in(view.has(self.replicas)):
            self.synced.reach(slot, LEFT_OVER)
        primary = self.primary
        primary.step_down([slot for slot, epoch in primary.epochs.items() if epoch.phase < Phase.SETTLING])

    def adopt_ring(
        self,
        view: View,
        *,
        registered: bool,
        first: bool,
        seen: bool,
        restarted: frozenset[int],
        is_new: bool,
        unsettled: frozenset[int] | None,
    ) -> None:
        """Adopt a new committed ring.

        Args:
            view: the new ring.
            registered: whether this boot is committed in the cluster state. It cannot be a primary before that.
            first: whether it was not yet registered in the previous version.
            seen: whether this version directly follows the previous one. Otherwise the primaries in between are unknown.
            restarted: the nodes that have restarted since the previous version.
            is_new: whether the store was created in this version.
            unsettled: for a recreated store, the slots that this node was still taking over and may need a lease wait for. None
                if it had no such store.
        """
        count, version = self.replicas, view.version
        before, self._view = self._view, view
        if registered:
            # Recovered data keeps its synced epochs despite ring changes in between, since this node took no part in them.
            if first:
                self._discard_epochs(view, planned=False)
            elif seen:
                self._discard_epochs(view, planned=True)
            else:
                self._resync(before, view)
        former_since: array[int] | None = None
        if before is None or not seen:
            changed = ALL_SLOTS
            self._since = array("Q", (version,)) * SLOTS
        else:
            changed = moved_slots(before, view, count) | view.served_by(restarted, count)
            former_since = self._since[:] if changed else self._since
            for slot in slots_in(changed):
                self._since[slot] = version
        primary = self.primary
        mine = int.from_bytes(view.owned_by(count)) if registered else 0
        # A slot has an epoch exactly if it is marked as served or unserved.
        had = int.from_bytes(primary.owned) | int.from_bytes(primary.unserved)
        stays = without(had & mine, changed)
        primary.step_down(slots_in(without(had, stays)))
        for slot in slots_in(int.from_bytes(self.replica.in_takeover) & (mine | ~view.slots_of(count))):
            self.replica.in_takeover[slot] = 0
        self._continue_epochs(before, view)
        now = self._node.seconds()
        leases_end = successor_wait(now, self._node.longest_lease())
        if before is None and not (is_new and unsettled is None):
            self._flush_epoch, self._flush_leases_end = version, leases_end
        takeovers: dict[tuple[Acting, float, tuple[int, int] | None], list[int]] = {}
        lists = _Lists(view, count)
        primaries = before.primaries_by(count) if before is not None else ()
        for slot in slots_in(without(mine, stays)):
            was = primaries[slot] if primaries else NO_NODE
            former = (was, former_since[slot]) if former_since is not None and was not in (NO_NODE, view.own_id) else None
            if former is not None and former[1] == self._flush_epoch and now < self._flush_leases_end:
                former = None
            until = now if is_new and slot not in (unsettled or ()) else leases_end
            active, planned = lists.of(slot)
            takeovers.setdefault((Acting(version, version, view.own_id, active, planned), until, former), []).append(slot)
        for (acting, until, former), slots in takeovers.items():
            primary.begin(slots, acting, until=until, former=former)
        self.replica.resume()

    def _continue_epochs(self, before: View | None, view: View) -> None:
        """Move the slots that this node keeps as primary to the new view and its replica lists."""
        primary, count = self.primary, self.replicas
        same_lists = before is not None and before.table is view.table and before.pending is view.pending
        lists = _Lists(view, count)
        for epoch, slots in list(primary.epoch_groups.items()):
            acting = epoch.acting
            if same_lists:
                primary.continue_epoch(epoch, slots, Acting(view.version, acting.epoch, view.own_id, acting.active, acting.planned))
                continue
            sorted_slots: dict[tuple[Replicas, Replicas], list[int]] = {}
            for slot in slots:
                sorted_slots.setdefault(lists.of(slot), []).append(slot)
            for (active, planned), some in sorted_slots.items():
                primary.continue_epoch(epoch, some, Acting(view.version, acting.epoch, view.own_id, active, planned))

    def _resync(self, before: View | None, view: View) -> None:
        """Clear all synced epochs after skipped ring versions, and pull the slots that have kept their primary.

        Such a primary may still count this node as in sync, and then never probes it. A new primary probes every replica.
        """
        if before is not None:
            count = self.replicas
            kept = without(int.from_bytes(self.synced.proven) & view.slots_of(count), moved_slots(before, view, count))
            for node_id in view.other_nodes():
                self.replica.queue_pulls(node_id, slots_in(kept & view.served_by((node_id,), count)))
        self.synced.clear()

    def _discard_epochs(self, view: View, *, planned: bool) -> None:
        """Clear the synced epochs of slots that this node no longer holds.

        With ``planned``, the slots that it is about to hold count as held.
        """
        held = view.slots_of(self.replicas) if planned else view.has(self.replicas)
        for slot in slots_in(without(int.from_bytes(self.synced.proven), held)):
            self.synced.discard(slot)

    # Status

    def missing_slots(self, view: View) -> int:
        """Return the number of this node's slots that another live node serves and that have not caught up yet."""
        count = self.replicas
        full = int.from_bytes(self.replica.caught_up) & int.from_bytes(self.synced.proven)
        if self._node.seconds() - self.replica.takeover_seen_at > QUORUM_STUCK_LEASES_COUNT * self._lease:
            # The primary has no majority and so nothing to send. That must not keep this node from serving other stores.
            full |= int.from_bytes(self.replica.in_takeover)
        return without(view.has(count) & view.served_by(view.live - {view.own_id}, count), full).bit_count()

    def unready(self, view: View, plan: int) -> int:
        """Return how many slots block the pending plan, counting this node's slots and those without a primary.

        Args:
            view: the ring.
            plan: the index of the entry that began the plan. If a loss was accepted since, unserved slots are not counted.
        """
        lost = self.accepted > plan
        return self.primary.unready(lost=lost) + (0 if lost else view.served_by((NO_NODE,), self.replicas).bit_count())

    def stats(self) -> dict[str, Any]:
        """Return the store's statistics."""
        primary = self.primary
        return {
            "slots": len(primary.epochs),
            "serving": sum(primary.owned),
            "lost": sum(len(slots) for epoch, slots in primary.epoch_groups.items() if epoch.forgotten),
            "refilling": sum(len(slots) for epoch, slots in primary.epoch_groups.items() if epoch.needs_refill),
            "pending": primary.pending.count,
            "waiting": primary.pending.waiting,
            "takeovers": primary.takeovers,
        }

"""One store of level `quorum` at one node: who acts for its slots, as the committed ring has it (consistency.md, rule 2)."""

from __future__ import annotations

from array import array
from typing import TYPE_CHECKING, Any, Final

from hypercache.limits import QUORUM_STUCK_LEASES_COUNT
from hypercache.replication.quorum.digest_compare import LEFT_OVER
from hypercache.replication.quorum.model.leases import successor_wait
from hypercache.replication.quorum.model.takeover import Phase
from hypercache.replication.quorum.model.views import Acting, SlotViews
from hypercache.replication.quorum.primary import QuorumPrimary
from hypercache.replication.quorum.replica import QuorumReplica
from hypercache.ring import NOBODY, moved_slots
from hypercache.slots import SLOTS, flags_of, slots_in

if TYPE_CHECKING:
    from hypercache.replication.quorum.contracts import QuorumNode
    from hypercache.ring import Replicas, View
    from hypercache.store import Keyspace, Store


_ALL: Final = flags_of(range(SLOTS))


class _Lists:
    """The nodes that hold each slot, and those that are about to where they are others."""

    def __init__(self, view: View, count: int) -> None:
        self._view = view
        self._count = count
        self._found: dict[tuple[Replicas, Replicas], tuple[Replicas, Replicas]] = {}

    def of(self, slot: int) -> tuple[Replicas, Replicas]:
        """Return those of a slot."""
        pair = self._view.holders(slot, self._count), self._view.newcomers(slot, self._count)
        found = self._found.get(pair)
        if found is None:
            active, planned = pair
            found = self._found[pair] = active, () if set(planned) == set(active) else planned
        return found


class QuorumStore:
    """A node's part in a store.

    An epoch is named by the ring version with which its primary began it. Each version gives a slot one primary at most, so no two
    epochs of a slot have one name; and a later primary's is greater.

    Args:
        created: the entry that made it.
        accepted: the entry with which an operator last took what was left of it for all of it; 0 for none.
        replicas: how many nodes hold a slot.
        lease: how long a lease runs, seconds.
        outbox_max: how many keys may wait for one replica.

    Attributes:
        store, created, replicas, accepted: as given.
        levels: the synced epochs of this node's records.
        primary, replica: what it does as one.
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
        self.levels = SlotViews()
        self.primary = QuorumPrimary(node, store, self.levels, outbox_max=outbox_max)
        self.replica = QuorumReplica(node, keyspace, store, self.levels)
        self._node = node
        self._lease = lease
        self._view: View | None = None
        # The version with which each slot's primary came to be that, as far as this node has seen.
        self._since = array("Q", bytes(8 * SLOTS))

    def mark_created(self, view: View) -> None:
        """Take note that the store was made just now: nothing can be lacking of what this node holds of it."""
        for slot in slots_in(view.has(self.replicas)):
            self.levels.reach(slot, view.version)
            self.replica.caught_up[slot] = 1

    def accept_loss(self, view: View, accepted: int, *, registered: bool) -> None:
        """Take what is left for all there is: what proves nothing is in sync with an epoch before any other."""
        self.accepted = accepted
        if not registered:
            return
        for slot in slots_in(view.has(self.replicas)):
            self.levels.reach(slot, LEFT_OVER)
        primary = self.primary
        primary.give_up([slot for slot, epoch in primary.epochs.items() if epoch.phase < Phase.SETTLING])

    def become(
        self,
        view: View,
        *,
        registered: bool,
        first: bool,
        seen: bool,
        restarted: frozenset[int],
        made: bool,
        unsettled: frozenset[int] = frozenset(),
    ) -> None:
        """Act by another state of the ring.

        Args:
            view: that.
            registered: whether this start of the node is known to all: before that it is nobody's primary.
            first: whether it was not in the version before.
            seen: whether this is the version that follows the one before; else who was primary in between is not known.
            restarted: the nodes that have started again since the version before.
            made: whether the store was made with this version.
            unsettled: where it only begins anew: the slots that this node was taking over, and may have to wait for.
        """
        count, version = self.replicas, view.version
        before, self._view = self._view, view
        if registered:
            # What a start finds has the synced epochs that it had, whatever has changed meanwhile: nothing was asked of this node.
            if first:
                self._forget_levels(view, planned=False)
            elif seen:
                self._forget_levels(view, planned=True)
            else:
                self.levels.clear()
        former_since: array[int] | None = None
        if before is None or not seen:
            changed = _ALL
            self._since = array("Q", (version,)) * SLOTS
        else:
            changed = moved_slots(before, view, count) | view.served_by(restarted, count)
            former_since = self._since[:] if changed else self._since
            for slot in slots_in(changed):
                self._since[slot] = version
        primary = self.primary
        mine = int.from_bytes(view.owned_by(count)) if registered else 0
        # What is neither served nor unserved here has no epoch.
        had = int.from_bytes(primary.owned) | int.from_bytes(primary.unserved)
        stays = had & mine & ~changed
        primary.give_up(slots_in(had & ~stays))
        self._go_on(before, view)
        now = self._node.seconds()
        leases_end = successor_wait(now, self._lease)
        begun: dict[tuple[Acting, float, tuple[int, int] | None], list[int]] = {}
        lists = _Lists(view, count)
        primaries = before.primaries_by(count) if before is not None else ()
        for slot in slots_in(mine & ~stays):
            was = primaries[slot] if primaries else NOBODY
            former = (was, former_since[slot]) if former_since is not None and was not in (NOBODY, view.own_id) else None
            until = now if made and slot not in unsettled else leases_end
            active, planned = lists.of(slot)
            begun.setdefault((Acting(version, version, view.own_id, active, planned), until, former), []).append(slot)
        for (acting, until, former), slots in begun.items():
            primary.begin(slots, acting, until=until, former=former)
        self.replica.resume()

    def _go_on(self, before: View | None, view: View) -> None:
        """Have the slots that stay this node's go on in another view, and under its lists."""
        primary, count = self.primary, self.replicas
        same_lists = before is not None and before.table is view.table and before.pending is view.pending
        lists = _Lists(view, count)
        for epoch, slots in list(primary.epoch_groups.items()):
            acting = epoch.acting
            if same_lists:
                primary.go_on(epoch, slots, Acting(view.version, acting.epoch, view.own_id, acting.active, acting.planned))
                continue
            sorted_slots: dict[tuple[Replicas, Replicas], list[int]] = {}
            for slot in slots:
                sorted_slots.setdefault(lists.of(slot), []).append(slot)
            for (active, planned), some in sorted_slots.items():
                primary.go_on(epoch, some, Acting(view.version, acting.epoch, view.own_id, active, planned))

    def _forget_levels(self, view: View, *, planned: bool) -> None:
        """Take note that nothing can be proved of slots that this node holds no more.

        With ``planned`` those count that it is about to hold.
        """
        held = view.held_by(self.replicas) if planned else view.has(self.replicas)
        for slot in slots_in(int.from_bytes(self.levels.proven) & ~held):
            self.levels.discard(slot)

    # Figures

    def lacking(self, view: View) -> int:
        """Return how many slots this node holds, and another that lives serves, of which it was not found to hold everything."""
        count = self.replicas
        full = int.from_bytes(self.replica.caught_up) & int.from_bytes(self.levels.proven)
        if self._node.seconds() - self.replica.takeover_seen_at > QUORUM_STUCK_LEASES_COUNT * self._lease:
            # The primary finds no majority, and so has nothing to send. That must not keep this node from serving other stores.
            full |= int.from_bytes(self.replica.in_takeover)
        return (view.has(count) & ~full & view.served_by(view.live - {view.own_id}, count)).bit_count()

    def unready(self, view: View, plan: int) -> int:
        """Return how many slots keep the pending plan from becoming active: those of this node, and those that nobody serves.

        Args:
            view: the ring.
            plan: the entry that began the plan. Where a loss was accepted since, what is not served does not count.
        """
        lost = self.accepted > plan
        return self.primary.unready(lost=lost) + (0 if lost else view.served_by((NOBODY,), self.replicas).bit_count())

    def figures(self) -> dict[str, Any]:
        """Return what is told of it."""
        primary = self.primary
        return {
            "slots": len(primary.epochs),
            "serving": sum(primary.owned),
            "pending": primary.pending.count,
            "waiting": primary.pending.waiting,
            "takeovers": primary.takeovers,
        }

"""Applies the rule to all slots of a store on one node, without I/O."""

from functools import partial
from typing import TYPE_CHECKING

from hypercache.replication._copies.epochs import Epochs
from hypercache.replication._copies.rule import NO_COPY, Copy, Role
from hypercache.replication._copies.table import SlotCopies
from hypercache.slots import ALL_SLOTS, without

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from hypercache.replication._copies.placement import Placement


class StoreCopies:
    """This node's copies of a store, in the committed ring. All slot sets are bit sets (`hypercache.slots.slots_in`).

    Attributes:
        pending: by old primary, the slots that this node is about to serve and for which it lacks that node's last writes.
    """

    def __init__(self, table: SlotCopies, placement: Placement) -> None:
        self.table = table
        self.placement = placement
        self.pending: dict[int, int] = {}

    def clone(self) -> StoreCopies:
        """Return equal copies that change independently of these."""
        other = StoreCopies(self.table, self.placement)
        other.pending = dict(self.pending)
        return other

    def update(self, slots: int, change: Callable[[Copy], Copy]) -> None:
        """Change the copies of some slots."""
        self.table = self.table.updated(slots, change)

    def with_role(self, *roles: Role) -> int:
        """Return the slots whose copies have one of some roles."""
        return self.table.where(lambda copy: copy.role in roles)

    @property
    def unattached(self) -> int:
        """The slots that this node holds, and whose copies are neither the primary's nor follow it."""
        return self.with_role(Role.DETACHED) & self.placement.held

    @property
    def unserved(self) -> int:
        """The slots whose committed primary is this node, and that it does not serve yet."""
        return without(self.placement.owned, self.with_role(Role.PRIMARY))

    def replaced_by(self, node_id: int, theirs: SlotCopies) -> int:
        """Return the slots whose primary is a member with these copies, and would discard the later versions of this node."""
        view, found = self.placement.view, 0
        for primary, served in theirs.among(self.placement.served_by(node_id)):
            for own, slots in self.table.among(served if primary.role is Role.PRIMARY else 0):
                if primary.replaces(own) and not (own.is_attached and view.own_id in view.live):
                    found |= slots
        return found

    def expects_merge(self, theirs: SlotCopies) -> bool:
        """Return True if the primary of a slot that this node follows would merge one of a member's copies."""
        for own, slots in self.table.among(self.with_role(Role.FOLLOWER)):
            if any(not own.history.includes(other.open.until(own.open.last)) for other, _ in theirs.among(slots)):
                return True
        return False

    def begin_in_sync(self) -> None:
        """Begin the history of a node that is in sync, as in a new cluster."""
        view, count = self.placement.view, self.placement.count
        self.update(view.has(count), lambda _: Copy(Epochs.of(view.version), role=Role.FOLLOWER))

    def begin_loaded(self, slots: int, epoch: int) -> None:
        """Begin the history of slots whose data was loaded without one."""
        self.update(slots, lambda _: Copy(Epochs.of(epoch)))

    def forget(self, slots: int) -> None:
        """Forget the histories of those of some empty slots that this node does not hold."""
        self.update(without(slots, self.placement.held), lambda _: NO_COPY)

    def ring_changed(self, after: Placement) -> int:
        """Follow a change of the committed ring. Return the slots whose comparisons in progress prove nothing now."""
        before, self.placement = self.placement, after
        old, new = before.view, after.view
        own, moved = new.own_id, after.moved_since(before)
        if own in new.live:
            cut = 0
        elif own not in new.syncing:
            cut = ALL_SLOTS
        elif own in old.live:
            cut = ALL_SLOTS ^ without(after.owned, moved)
        else:
            # It takes no part in a failover.
            cut = moved | before.served_by(*old.live - new.live)
        cut |= ALL_SLOTS ^ after.held
        self.update(cut, Copy.detached)
        self.update(moved, Copy.demoted)
        if new.version > old.version:
            self.update(ALL_SLOTS, lambda copy: copy.advanced(Epochs.of(old.version + 1, new.version)))
        for node_id in set(old.acting(after.count)) if moved & after.owned else ():
            self.pending[node_id] = self.pending.get(node_id, 0) | old.served_by((node_id,), after.count) & moved
        self.pending = {node_id: some for node_id, slots in self.pending.items() if (some := slots & after.owned)}
        return cut | moved | without(after.held, before.held)

    def settle(self, node_id: int, slots: int) -> None:
        """Record that this node has all writes of an old primary in some slots."""
        if node_id in self.pending:
            self.pending[node_id] = without(self.pending[node_id], slots)

    def failed_over(self, node_id: int, slots: int, closable: int, epoch: int) -> None:
        """Record the agreement on a failed primary's last write in its slots, and close the epochs up to one in ``closable``."""
        self.settle(node_id, slots)
        self.update(closable, lambda copy: copy.agreed(epoch))

    def serve(self, slots: int) -> tuple[int, int]:
        """Begin to serve some slots. Return those that lack an agreed history, and those of them that have none at all."""
        version, followed = self.placement.view.version, slots & self.with_role(Role.FOLLOWER)
        for pending in self.pending.values():
            followed = without(followed, pending)
        elected = without(slots, followed)
        empty = elected & self.table.where(lambda copy: not copy.history)
        self.update(followed, lambda copy: copy.promoted(version))
        self.update(elected, lambda copy: copy.elected(version))
        self.pending = {node_id: some for node_id, pending in self.pending.items() if (some := without(pending, slots))}
        return elected, empty

    def primary_reported(self, primaries: Iterable[tuple[Copy, int]]) -> None:
        """Learn from a member's report which slots it serves, and with which history."""
        for primary, slots in primaries:
            self.update(slots & self.placement.held, partial(Copy.reported_by, primary=primary))

    def compared(self, node_id: int, theirs: SlotCopies, slots: int) -> None:
        """Record that some slots are equal on this node and on a member with these copies."""
        placement = self.placement
        version, is_live = placement.view.version, node_id in placement.view.live
        followed = slots & self.unattached & placement.served_by(node_id)
        for other, some in theirs.among(slots & placement.held):

            def follow(copy: Copy, other: Copy = other) -> Copy:
                return copy if copy.is_attached else copy.following(other, version)

            def merge(copy: Copy, other: Copy = other) -> Copy:
                return copy if copy.replaces(other) else copy.merged(other)

            if other.role is Role.PRIMARY:
                self.update(some & followed, follow)
            elif other.is_attached and is_live:
                # It has just handed these slots over.
                self.update(some & self.pending.get(node_id, 0), follow)
            self.update(some & placement.owned, merge)

    def give_up_on(self, node_id: int) -> None:
        """Detach the slots whose old primary has restarted before it could hand them over."""
        self.update(self.pending.get(node_id, 0), Copy.detached)

    def not_awaited(self, theirs: SlotCopies, others: Sequence[SlotCopies], slots: int) -> int:
        """Return those of some slots that this node can serve without a member. ``others`` are the reachable copies."""
        found = without(slots, self.placement.owned)
        for own, own_slots in self.table.among(slots & self.placement.owned):
            for other, some in theirs.among(own_slots):
                for third, shared in ((own, some), *(each for table in others for each in table.among(some))):
                    found |= 0 if own.awaits(other, (third,)) else shared
        return found

"""Catch-up and handover for the ``quorum`` and ``async`` stores, by group of stores that share their primaries.

The sharded stores form one group. A store with a view of its own (`hypercache.ring.View.of`) is in a separate group, from the start
of the plan that unshards it until after the plan that shards it again. Stores with the same view, such as the numbered databases,
share that group. A group splits when the views of its stores differ, and joins another with the same view between handovers.
"""

from functools import partial, reduce
from operator import or_
from typing import TYPE_CHECKING, NamedTuple

from twisted.logger import Logger

from hypercache.cluster_state.sharding import is_numbered
from hypercache.listeners import Listeners
from hypercache.replication.sync.catch_up import CatchUp
from hypercache.replication.sync.handover import Handover
from hypercache.slots import SLOTS, without

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from twisted.internet.interfaces import IReactorTime

    from hypercache.replication.stream.replicator import Ring
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.replication.sync.failover import Failover
    from hypercache.ring import View

_log = Logger()


class StoreRing:
    """The ring as the store ``name`` sees it (`hypercache.replication.stream.replicator.Ring`).

    An empty name stands for the sharded stores.
    """

    def __init__(self, ring: Ring, name: str, before: View) -> None:
        self.changed: Listeners[[View, View]] = Listeners()
        self.view = before
        self._ring = ring
        self.name = name

    def update(self) -> None:
        """Follow a change of the ring."""
        old, self.view = self.view, self._ring.view.of(self.name)
        self.changed(old, self.view)


class Group(NamedTuple):
    """The synchronization of some stores. The one that ``ring`` names stands for all of them, and never leaves the group."""

    ring: StoreRing
    catch_up: CatchUp
    handover: Handover


class SyncGroups:
    """All groups of a node. ``has_failed`` is passed to `CatchUp`, as are ``unmet`` and ``unready`` with a store of the group.

    ``suspicion_seconds`` is passed to `Handover`.

    Attributes:
        sharded: the group of all stores that have none of their own.
        changed: callbacks, called when the result of `waiting_of` changes, unless a ring change notification is about to follow.
        waiting: an opaque object that is replaced before `changed` is called. The compiled core compares it.
        held_stores: stores of which all slots wait; set by `hypercache.cluster.control.old_fences`.
        caught_up: called when a group has no more slots to sync.
        handed_over: called with a group's handover and the arguments of `Handover.received`.
        stuck: called when `is_stuck` may have become true.
    """

    def __init__(
        self,
        ring: Ring,
        anti_entropy: AntiEntropy,
        failover: Failover,
        *,
        clock: IReactorTime,
        has_failed: Callable[[], bool] = bool,
        unmet: Callable[[str], int] = lambda store: 0,
        unready: Callable[[str, int], int] = lambda store, node_id: 0,
        suspicion_seconds: Callable[[int], float] = lambda node_id: 0.0,
    ) -> None:
        self._suspicion_seconds = suspicion_seconds
        self._logged_version = -1  # the ring version with which this node has last logged that it has caught up
        self.held_stores: frozenset[str] = frozenset()
        self.changed: Listeners[[]] = Listeners()
        self.waiting = object()
        self.caught_up: Listeners[[]] = Listeners()
        self.handed_over: Listeners[[Handover, int, int]] = Listeners()
        self.stuck: Listeners[[]] = Listeners()
        self._unmet = unmet
        self._unready = unready
        self._ring = ring
        self._anti_entropy = anti_entropy
        self._failover = failover
        self._has_failed = has_failed
        self._clock = clock
        self._view = ring.view  # the last one that all groups have applied
        self._started = False
        self._separate: dict[str, Group] = {}  # by the store that stands for the group
        self._group_of: dict[str, Group] = {}  # by each of its stores
        # Handover counters of the groups that have ended, and of the handovers that a failover has replaced.
        self._taken = self._given_up = 0
        # This runs before the sharded group sees a change, so that the group no longer includes the stores that leave it.
        ring.changed.subscribe(self._ring_changed)
        shared = StoreRing(ring, "", ring.view)
        ring.changed.subscribe(lambda old, new: self._end_ring_change(shared))
        self.sharded = self._new_group(shared)
        failover.finished.append(self._failed_over)

    def of(self, name: str) -> Group:
        """Return a store's group."""
        return self._group_of.get(name, self.sharded)

    @property
    def separate_stores(self) -> Collection[str]:
        """The stores that are not in the sharded group."""
        return self._group_of.keys()

    def start(self) -> None:
        """Start catching up."""
        self._started = True
        for group in self._all():
            group.catch_up.start()

    def stop(self) -> None:
        """Stop catching up."""
        self._started = False
        for group in self._all():
            group.catch_up.stop()

    @property
    def is_running(self) -> bool:
        """Whether this node catches up. Otherwise `progress` does not follow the ring."""
        return self._started

    # Handover

    @property
    def is_current(self) -> bool:
        """Whether all groups have applied the ring. Until then, a slot that has just moved here waits for no node."""
        return self._view is self._ring.view

    def waiting_of(self, name: str) -> bytearray | None:
        """Return the slots of a store that this node does not serve yet (`Handover.waiting`)."""
        if name in self.held_stores:
            return bytearray(b"\1" * SLOTS)
        group = self._group_of.get(name)
        if group is None:
            return self.sharded.handover.waiting
        if group.handover.waiting is None and group.ring.view.unsharded and is_numbered(name):
            # MOVE, or SELECT in a transaction, may reach the other numbered stores of this primary.
            for each in self._separate.values():
                is_waiting = each.handover.waiting is not None and each.ring.view.unsharded
                if is_waiting and any(map(is_numbered, self._members(each))):
                    return each.handover.waiting
        return group.handover.waiting

    def incomparable(self, name: str) -> int:
        """Return the slots of a store that members cannot catch up on here yet, as a bit set."""
        handover = self.of(name).handover
        return int.from_bytes(handover.waiting or b"") if handover.awaited or self.holding else 0

    def has_received(self, name: str, node_id: int, position: int) -> bool | None:
        """Like `Failover.has_received`. A member that steps down may still send its changes during the handover of a store."""
        has_them = self._failover.has_received(node_id, position)
        return None if has_them is False and self.waiting_of(name) is not None else has_them

    def succeeds(self, node_id: int) -> bool:
        """Return True if `Handover.succeeds` is true in any group."""
        return any(group.handover.succeeds(node_id) for group in self._all())

    def count_given_up(self, node_id: int) -> None:
        """Add the slots that wait for a member to `given_up`, because a failover replaces their handover."""
        self._given_up += sum(group.handover.by_source().get(node_id, 0).bit_count() for group in self._all())

    def unfinished(self, successor: int) -> set[int]:
        """Return `Handover.unfinished` of all groups."""
        return {source for group in self._all() for source in group.handover.unfinished(successor)}

    @property
    def taken(self) -> int:
        """Number of slots taken over from other nodes."""
        return self._taken + sum(group.handover.taken for group in self._all())

    @property
    def given_up(self) -> int:
        """Number of slots served without a response from the old primary."""
        return self._given_up + sum(group.handover.given_up for group in self._all())

    @property
    def is_stuck(self) -> bool:
        """Whether this node must step down (`Handover.is_stuck`)."""
        return any(group.handover.is_stuck for group in self._all())

    @property
    def holding(self) -> bool:
        """Whether all stores wait, between `hold` and `release`."""
        return self.sharded.handover.holding

    def hold(self) -> None:
        """Make commands on all stores wait (`Handover.hold`)."""
        for group in self._all():
            group.handover.hold()

    def release(self) -> None:
        """End `hold` (`Handover.release`)."""
        for group in self._all():
            group.handover.release()

    def restart_timers(self) -> None:
        """Call `Handover.restart_timers` for all stores."""
        for group in self._all():
            group.handover.restart_timers()

    # Catch-up

    def recheck(self) -> None:
        """Apply a change in the results of ``unmet`` or ``unready``."""
        for group in self._all():
            group.catch_up.recheck()

    @property
    def is_in_sync(self) -> bool:
        """Whether this boot has all data that the active ring assigns to it."""
        return all(group.catch_up.is_in_sync for group in self._all())

    @property
    def behind(self) -> int:
        """Number of slots in which some store is not yet in sync."""
        return reduce(or_, (group.catch_up.missing for group in self._all())).bit_count()

    def progress(self) -> tuple[int, int, int, int]:
        """Return the progress on a plan (`CatchUp.progress`). A slot counts once, and is in sync when it is in all stores."""
        found = [group.catch_up for group in self._all() if group.catch_up.planned] or [self.sharded.catch_up]
        planned = reduce(or_, (each.planned for each in found))
        missing = reduce(or_, (each.planned & each.missing for each in found))
        records, size = map(max, zip(*(each.progress()[2:] for each in found), strict=True))
        return without(planned, missing).bit_count(), planned.bit_count(), records, size

    # Internals

    def _all(self) -> list[Group]:
        return [self.sharded, *self._separate.values()]

    def _new_group(self, ring: StoreRing) -> Group:
        name = ring.name
        stores = partial(self._stores_of, name)
        catch_up = CatchUp(
            ring,
            self._anti_entropy,
            clock=self._clock,
            stores=stores,
            has_failed=self._has_failed,
            unmet=partial(self._unmet, name),
            unready=partial(self._unready, name),
        )
        catch_up.on_in_sync.subscribe(self._on_in_sync)
        catch_up.on_complete.subscribe(lambda: self.caught_up())
        handover = Handover(
            ring,
            self._anti_entropy,
            catch_up,
            self._failover,
            clock=self._clock,
            stores=stores,
            store=name,
            suspicion_seconds=self._suspicion_seconds,
        )
        handover.changed.subscribe(self.publish)
        handover.stuck.subscribe(self.stuck)
        handover.received.subscribe(partial(self.handed_over, handover))
        return Group(ring, catch_up, handover)

    def _stores_of(self, name: str) -> list[str]:
        """Return the stores of the group that a store stands for, or of the sharded group if ``name`` is empty."""
        group = self._separate.get(name) if name else self.sharded
        return [each for each in self._anti_entropy.store_names() if self.of(each) is group]

    def _members(self, group: Group) -> list[str]:
        return [name for name, each in self._group_of.items() if each is group]

    def _ring_changed(self, old: View, new: View) -> None:
        if old.pending is None and not self._failover.pending:
            self._merge_groups(old, new)
        added = self._split_groups(old, new)
        for group in self._separate.values():
            group.ring.update()
        for group in added if self._started else ():
            group.catch_up.start()
        for group in added if self.holding else ():
            group.handover.hold()

    def _end_ring_change(self, shared: StoreRing) -> None:
        shared.update()
        self._view = self._ring.view

    def _merge_groups(self, old: View, new: View) -> None:
        """End each group without a handover, if another such group has the same views, or if it is sharded again and in sync."""
        by_views = {(old, new): self.sharded}
        for name, group in list(self._separate.items()):
            if group.handover.waiting is not None:
                continue
            other = by_views.setdefault((old.of(name), new.of(name)), group)
            if other is group or (other is self.sharded and (group.catch_up.behind or old.own_id not in old.live)):
                continue
            if other is not self.sharded:
                other.catch_up.absorb(group.catch_up)
            for member in self._members(group):
                if other is self.sharded:
                    del self._group_of[member]
                else:
                    self._group_of[member] = other
            del self._separate[name]
            group.ring.changed.clear()
            group.catch_up.stop()
            group.handover.received.clear()
            self._taken += group.handover.taken
            self._given_up += group.handover.given_up

    def _split_groups(self, old: View, new: View) -> list[Group]:
        """Move the stores whose view now differs from that of their group into new groups, and return those."""
        added: dict[tuple[str, View], Group] = {}
        for name in sorted(new.stores.keys() | self._group_of.keys()):
            former = self.of(name)
            if new.of(name) is new.of(former.ring.name):
                continue
            key = former.ring.name, new.of(name)
            if key not in added:
                ring = StoreRing(self._ring, name, old if former is self.sharded else former.ring.view)
                added[key] = self._separate[name] = self._new_group(ring)
                added[key].handover.inherit(former.handover)
            self._group_of[name] = added[key]
        return list(added.values())

    def _failed_over(self, node_id: int, in_sync: bool) -> None:
        for group in self._all():
            group.handover.failed_over(node_id, in_sync=in_sync)

    def _on_in_sync(self) -> None:
        # The groups often finish together.
        if self.is_in_sync and self._logged_version != (version := self._ring.view.version):
            self._logged_version = version
            _log.info("this node has caught up on all its slots")

    def publish(self) -> None:
        """Make everything that caches which slots are served here, and how, look again."""
        self.waiting = object()
        self.changed()

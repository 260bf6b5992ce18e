"""Decides when the storage tier may get a node's changes: only when no failover can discard them any more."""

from enum import Enum, auto
from functools import partial
from typing import TYPE_CHECKING

from hypercache.changes.stamps import origin_of
from hypercache.listeners import Listeners
from hypercache.replication._replica_acks import ReplicaAcks
from hypercache.replication.commit_wait import await_commit
from hypercache.serving import Request, StoreKind
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.replication.ring_view import RingView
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.ring import View
    from hypercache.serving import Serving
    from hypercache.store import Store


class Standing(Enum):
    """Which of a node's changes may be sent."""

    IN_SYNC = auto()  # those that the replicas in sync have acknowledged. A node that has only stepped down counts as in sync
    CATCHING_UP = auto()  # those in the slots that it serves, which have no replica in sync
    UNCERTAIN = auto()  # none: it is marked down, or may be so without knowing


class ReplicaGate:
    """Follows this node's `Standing`, and the acknowledgements of its replicas.

    ``has_caught_up`` returns whether this boot is committed and has compared all slots that it has data in.

    Attributes:
        changed: called after `standing` or `may_merge` has changed.
        returned: called before that if this node is in sync again after a failure or a restart.
    """

    def __init__(self, ring: RingView, serving: Serving, anti_entropy: AntiEntropy, has_caught_up: Callable[[], bool]) -> None:
        self.changed: Listeners[[]] = Listeners()
        self.returned: Listeners[[]] = Listeners()
        self.may_merge = False  # whether another ring member is not in sync
        self._ring = ring
        self._serving = serving
        self._anti_entropy = anti_entropy
        self._has_caught_up = has_caught_up
        self._replicator = anti_entropy.replicator
        self._has_failed = not ring.is_in_sync  # or restarted since it was last in sync
        self.standing = self._current_standing()
        ring.changing.subscribe(self._ring_changed)
        serving.changed.subscribe(lambda _: self._update())

    def serves(self, store: Store, key: bytes) -> bool:
        """Return whether this node is a key's primary in the committed ring."""
        view = self._ring.view.of(store.name)
        return view.primaries_by(self._replicator.replicas_of(store))[slot_of(key)] == view.own_id

    def may_discard_flush(self, store: Store) -> bool:
        """Return whether a failover can discard a flush of a store."""
        return self._ring.view.of(store.name).unsharded

    def vouches_for_floor(self, store: Store) -> bool:
        """Return False if a failover could discard a store's floor without this node, which is not its origin and no replica."""
        is_replica = bool(self._ring.view.of(store.name).has(self._replicator.replicas_of(store)))
        return is_replica or origin_of(store.floor) in (0, self._ring.own_id) or not self.may_discard_flush(store)

    def maintain(self) -> None:
        """Keep the waits going, and notice when a node without slots has caught up. Call this periodically."""
        self._replicator.progress.check_soon()
        committed = self._ring.view
        # The cluster does not mark such a node as in sync.
        if self.standing is Standing.CATCHING_UP and not committed.slots_of(committed.table.length) and self._has_caught_up():
            self._return()
            self._update()

    def when_replicated(self, done: Callable[[bool], None]) -> None:
        """Call ``done`` with True once the replicas in sync have all changes so far, or with False if the node leaves `IN_SYNC`.

        It also gets False if writes that await their commit are given up. No command may be in progress. ``done`` may be called at
        once.
        """
        replicator = self._replicator
        if replicator.changes.script_suspended():
            replicator.progress.wait(lambda: not replicator.changes.script_suspended(), partial(self.when_replicated, done))
            return
        acks, eviction = ReplicaAcks(replicator), replicator.remote_eviction
        unrelieved = eviction.unrelieved.copy()

        def has_ended() -> bool:
            # A full replica is not awaited: it can evict more only after the tier has acknowledged the changes.
            awaited = [each for each in acks.missing() if eviction.unrelieved.get(each) == unrelieved.get(each)]
            return self.standing is not Standing.IN_SYNC or not awaited

        def after_commit(is_committed: bool) -> None:
            if is_committed:
                replicator.progress.wait(has_ended, lambda: done(self.standing is Standing.IN_SYNC))
            else:
                done(False)

        if not await_commit(self._anti_entropy.keyspace.stores.values(), after_commit):
            after_commit(is_committed=True)

    def _ring_changed(self, old: View, new: View) -> None:
        if new.own_id not in new.live:
            # In a version that this node has skipped, it may have been down.
            is_up = new.own_id in new.syncing and new.version <= old.version + 1 and not self._ring.is_provisional
            self._has_failed |= not is_up
        self._update()

    def _return(self) -> None:
        self._has_failed = False
        self.returned()

    def _update(self) -> None:
        if self._has_failed and self._ring.is_in_sync:
            self._return()
        committed, before = self._ring.view, (self.standing, self.may_merge)
        self.standing = self._current_standing()
        self.may_merge = not committed.live.issuperset(committed.other_nodes())
        if (self.standing, self.may_merge) != before:
            self._replicator.progress.check_soon()
            self.changed()

    def _current_standing(self) -> Standing:
        committed = self._ring.view
        if self._serving.holds(StoreKind.RING, Request.CONFIRMATION):
            return Standing.UNCERTAIN
        if not self._has_failed:
            return Standing.IN_SYNC
        return Standing.CATCHING_UP if committed.own_id in committed.syncing else Standing.UNCERTAIN

"""Discards the writes of a failed primary that no replica had received (consistency.md, rule 21).

Such a write is later than the version here, and has the failed node's stamp or comes from that node. Merging it would put one key
of an old transaction next to the keys of newer ones. Instead the slot's primary writes its own version again with a later stamp.
The other replicas refuse it until then.

A node knows of a failover because it took part in it, or from the cluster state (`hypercache.cluster_state.failovers`). That
also names the members that may still have stale writes after the failed node has caught up.

Writes are still merged if they cannot tear a transaction or the store asks for it: with a conflict resolver, at a standby, and for
the independent keys of a store that is not exclusive, if it has accepted them during a partition or has a storage tier.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from hypercache.changes.stamps import origin_of
from hypercache.replication._legacy.stale_floors import StaleFloors
from hypercache.replication.sync._screening import (
    IndependentKeys,
    discard,
    floors_in,
    has_unscreened,
    merges_all_writes,
    versions_by_store,
)
from hypercache.replication.sync.failover import Outcome
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.changes.units import Part
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication._legacy.recorded_failovers import RecordedFailovers
    from hypercache.replication.stream.inbound import InboundStreams
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.replication.sync.failover import FailedNode, Failover
    from hypercache.store import Keyspace, Store
    from hypercache.wire.messages import ReplicateData

_PAIR: Final = 2


class StaleWrites:
    """Screens the changes that arrive from members that are not in sync.

    Args:
        awaited: returns the slots of a store that this node does not serve yet, as a bit set.
        is_skewed: returns whether a stamp is too far in the future to be accepted.
        is_enabled: returns whether the cluster is still below feature level 6.
        given_up: returns the number of slots that this node has served without their handover.

    Attributes:
        merges_partitions: whether both sides of a partition may write (``on_partition = "serve"``).
        discarded: number of writes discarded.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        replicator: RingReplicator,
        failover: Failover,
        recorded: RecordedFailovers,
        inbound: InboundStreams,
        *,
        awaited: Callable[[str], int],
        is_skewed: Callable[[int], bool],
        merges_partitions: bool,
        is_enabled: Callable[[], bool] = lambda: True,
        given_up: Callable[[], int] = int,
    ) -> None:
        self._is_enabled = is_enabled
        self._given_up = given_up
        self._given_up_before: dict[tuple[int, int], int] = {}  # by the member and the ring version of a failover record
        self.merges_partitions = merges_partitions
        self.discarded = 0
        self._keyspace = keyspace
        self._replicator = replicator
        self._failover = failover
        self._recorded = recorded
        self._inbound = inbound
        self._stale_floors = StaleFloors(replicator)
        self._awaited = awaited
        self._is_skewed = is_skewed
        # By member, the link on which it has pulled slots with a ring no newer than this node's, and that version. Without that
        # proof, this node's ring may be outdated and the member's writes valid.
        self._pulling: dict[int, tuple[PeerLink, int]] = {}
        replicator.ring.changed.subscribe(lambda old, new: self._ring_changed())

    def _ring_changed(self) -> None:
        records = ((each.node_id, each.version) for each in self._recorded.records.values())
        self._given_up_before = {each: self._given_up_before.get(each, self._given_up()) for each in records}
        self.screen_all()

    def screen_all(self) -> None:
        """Determine again whose units the compiled core may apply."""
        for node_id in self._inbound.by_node if self._is_enabled() else ():
            self._screen(node_id)

    def _screen(self, node_id: int) -> bool:
        """Keep the compiled core from applying a member's units while they may be refused. Returns whether it counts as failed."""
        has_failed = node_id in self._failover.failed or node_id in self._recorded.records
        self._inbound.by_node[node_id].screened = has_failed or self._replicator.withholds(node_id)
        return has_failed

    def on_pull(self, link: PeerLink, version: int | None) -> None:
        """Note a member's SlotPull, which carries its ring version."""
        if version is not None and version <= self._replicator.ring.view.version:
            self._pulling[link.node_id] = link, version
        else:
            self._pulling.pop(link.node_id, None)

    def is_unannounced(self, link: PeerLink) -> bool:
        """Return True if this node cannot judge a member's writes yet.

        The member has restarted, but is still a primary in this node's ring; or its failover is running, and it may have the writes
        of a node that fails next; or this node has restarted since the failover; or it has minority writes, among which its
        clients would see parts of the member's transactions.
        """
        node_id = link.node_id
        if node_id in self._failover.pending or self._recorded.holds_back(node_id) or self._replicator.withholds(node_id):
            return True
        committed = self._replicator.ring.committed
        is_live = node_id in committed.live and committed.own_id in committed.live
        boot = self._failover.boot_of(node_id) if is_live else None
        return boot is not None and link.boot > boot

    def accepts_unit(self, link: PeerLink, parts: Iterable[Part]) -> bool:
        """Like `accepts`, for a unit. During its failover, a member's position here must not change at all."""
        has_failed = self._screen(link.node_id)
        if self.is_unannounced(link):
            return False
        return not has_failed or self._accepts_all(link, [(message, extension.stamp) for message, extension in parts])

    def accepts_single(self, link: PeerLink, message: ReplicateData, stamp: int) -> bool:
        """Like `accepts`, for a ReplicateData with a stamp."""
        return self._accepts_all(link, [(message, stamp)])

    def _accepts_all(self, link: PeerLink, changes: list[tuple[ReplicateData, int]]) -> bool:
        floors = [self._accepts_floor(link, name, floor) for name, floor in floors_in(changes).items()]
        if not all(floors):
            return False
        by_store = versions_by_store(changes, self._keyspace.stores.get).items()
        accepted = [self.accepts(link, name, versions) for name, versions in by_store if versions]
        return all(accepted)

    def _accepts_floor(self, link: PeerLink, name: str, floor: int) -> bool:
        """Return False for a failed node's flush of an exclusive store. The primary writes its records again, above that floor."""
        store, ring = self._keyspace.stores.get(name), self._replicator.ring
        view = ring.committed.of(name)
        if store is None or floor <= store.floor or link.node_id in view.live:
            return True
        if not view.exclusive or self._recorded.cache_nodes <= _PAIR or merges_all_writes(store):
            return True
        # Another member that is out of sync may pass the flush on.
        count, origin = self._replicator.replicas_of(store), origin_of(floor)
        recorded = self._recorded.outcomes(link.node_id, count).get(origin, Outcome.UNKNOWN)
        outcome = self._outcome_in(store, 0, origin, recorded)
        if outcome is Outcome.UNKNOWN or not self._has_replica_in_sync(store, 0):
            return True
        serves = ring.view is ring.committed and view.primaries_by(count)[0] == view.own_id and not self._awaited(name)
        if serves and outcome is Outcome.IN_SYNC and not self._is_skewed(floor) and self._stale_floors.overwrite(store, floor):
            self.discarded += 1
        return False

    def accepts(self, link: PeerLink, name: str, versions: Iterable[tuple[bytes, int]]) -> bool:
        """Supersede the stale writes among some (key, stamp) pairs. Returns False if any remain, so that none may be applied."""
        if self.is_unannounced(link):
            return False
        ring, store = self._replicator.ring, self._keyspace.by_name(name, create=True)
        if store is None or link.node_id in ring.committed.live:
            return True
        count = self._replicator.replicas_of(store)
        recorded = self._recorded.outcomes(link.node_id, count)
        if self._has_handed_over(link, count) and not self._awaited(name):
            recorded[link.node_id] = Outcome.IN_SYNC
        origins = recorded.keys() | self._failover.failed.keys()
        if not origins:
            return True
        versions = list(versions)
        later = {key: stamp for key, stamp in versions if store.is_later(key, stamp)}
        independent, stale, is_decided = IndependentKeys(store, later), {}, True
        for key, stamp in later.items():
            # The stamp of an expiry, or of a record from a source cluster, does not have the id of the node that made the change.
            origin = origin_of(stamp) if origin_of(stamp) in origins else link.node_id
            outcome = self._outcome_in(store, slot_of(key), origin, recorded.get(origin, Outcome.UNKNOWN))
            if outcome is Outcome.UNKNOWN:
                continue
            if outcome is not Outcome.IN_SYNC or self._is_skewed(stamp):
                is_decided = False
            elif self._is_stale(origin, link, store, key, independent):
                stale[key] = stamp

        def is_primary(key: bytes) -> bool:
            primaries = {view.of(name).primaries_by(count)[slot_of(key)] for view in (ring.view, ring.committed)}
            return primaries == {ring.view.own_id}

        may_supersede = self._is_catching_up(link) and not self._awaited(name)
        superseded = discard(self._replicator, store, stale, is_primary) if may_supersede else 0
        self.discarded += superseded
        return is_decided and superseded == len(stale) and not (stale and has_unscreened(store, versions, later))

    def _is_catching_up(self, link: PeerLink) -> bool:
        """Return True if a member pulls, and knows of its failure. Until then, its WAIT would count a discarded write."""
        pulled_on, version = self._pulling.get(link.node_id, (None, 0))
        failed, record = self._failover.failed.get(link.node_id), self._recorded.records.get(link.node_id)
        return (
            pulled_on is link
            and (failed is None or version > failed.view.version)
            and (record is None or version >= record.version)
        )

    def _has_handed_over(self, link: PeerLink, count: int) -> bool:
        """Return True if a member has stepped down and restarted, and this node has missed none of its writes before that."""
        record, committed = self._recorded.records.get(link.node_id), self._replicator.ring.committed
        if record is None or record.boot == link.boot or record.absent >= count or link.node_id in self._failover.failed:
            return False
        has_stayed_in_sync = committed.own_id in record.awaited and committed.own_id in committed.live
        return has_stayed_in_sync and self._given_up_before.get((record.node_id, record.version)) == self._given_up()

    def _outcome_in(self, store: Store, slot: int, origin: int, recorded: Outcome) -> Outcome:
        """Return the outcome of a node's failover in a slot. A node that was no replica of it must rely on the ``recorded`` one."""
        failed = self._failover.failed.get(origin)
        if failed is not None and (failed.outcome is not Outcome.IN_SYNC or self._was_replica(failed, store, slot)):
            return failed.outcome
        # Otherwise the sender may have the only copy.
        return recorded if self._has_replica_in_sync(store, slot) else Outcome.UNKNOWN

    def _was_replica(self, failed: FailedNode, store: Store, slot: int) -> bool:
        return failed.view.own_id in failed.view.of(store.name).holders(slot, self._replicator.replicas_of(store))

    def _has_replica_in_sync(self, store: Store, slot: int) -> bool:
        committed = self._replicator.ring.committed.of(store.name)
        return committed.primaries_by(self._replicator.replicas_of(store))[slot] in committed.live

    def _is_stale(self, origin: int, link: PeerLink, store: Store, key: bytes, independent: IndependentKeys) -> bool:
        """Return True if a later version of a key from a failed node must be discarded rather than merged."""
        count, slot = self._replicator.replicas_of(store), slot_of(key)
        committed = self._replicator.ring.committed.of(store.name)
        if merges_all_writes(store) or not self._has_replica_in_sync(store, slot):
            return False
        is_independent = not committed.exclusive and key in independent
        if is_independent and store.backing is not None:
            return False
        is_atomic = not (self.merges_partitions and is_independent)
        failed, record = self._failover.failed.get(origin), self._recorded.records.get(origin)
        if failed is not None and self._was_replica(failed, store, slot):
            view, boot = failed.view.of(store.name), failed.boot
            is_pair = len(view.other_nodes()) < _PAIR
        elif record is not None and record.covers(count):
            view, boot, is_pair = committed, record.boot, self._recorded.cache_nodes <= _PAIR
        else:
            # Without a past failover, the sender may have the only copy. Keys that are not atomic are merged even with one, because
            # they may be from a later partition.
            past = self._recorded.past.get(origin)
            is_covered = past is not None and past.covers(link.node_id, count)
            return is_atomic and (is_covered or (origin == link.node_id and self._has_handed_over(link, count)))
        if is_atomic or view.exclusive:
            return True
        if link.node_id != origin:
            # Both may have been on the same side of a partition.
            return not (self._has_same_boot(origin) and self._has_same_boot(link.node_id))
        # One of two nodes cannot tell whether it has missed a few writes or was cut off for hours before the other restarted.
        return link.boot != boot and not is_pair

    def _has_same_boot(self, node_id: int) -> bool:
        """Return True if a member has failed, and is not known to have restarted since."""
        failure = self._failover.failed.get(node_id) or self._recorded.records.get(node_id)
        link = self._replicator.link_to(node_id)
        return failure is not None and failure.boot == (self._failover.boot_of(node_id) if link is None else link.boot)

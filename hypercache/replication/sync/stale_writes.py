"""Discards the writes of a failed primary that no replica had received (consistency.md, rule 21).

Such a write is recognized by its stamp: the failed node issued it, and it is later than the version here. Merging it would put one
key of an old transaction next to the keys of newer ones. Instead the slot's primary writes its own version again with a later
stamp, which replaces the stale write in every memory and on every disk. The other replicas refuse it until then.

A node knows of a failover because it took part in it, or from the cluster state (`hypercache.cluster_state.failovers`). That
also names the members that may still have stale writes after the failed node has caught up.

Writes are still merged if they cannot tear a transaction or the store asks for it: with a conflict resolver, with a storage tier,
and, under ``on_partition = "serve"``, keys without a hash tag that a store has accepted during a partition, unless it is exclusive.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from hypercache.changes.record_codec import stamp_in
from hypercache.changes.stamps import origin_of
from hypercache.errors import MalformedMessageError
from hypercache.replication.sync.failover import Outcome
from hypercache.slots import has_hash_tag, slot_of
from hypercache.wire import Operation
from hypercache.wire.messages import SlotRecords

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.changes.units import Part
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.stream.inbound import InboundStreams
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.replication.sync.failover import FailedNode, Failover
    from hypercache.replication.sync.recorded_failovers import RecordedFailovers
    from hypercache.store import Keyspace, Store
    from hypercache.wire.messages import ReplicateData

_RECORDS: Final = int(Operation.RECORDS)
_PAIR: Final = 2


class StaleWrites:
    """Screens the changes that arrive from members that are not in sync.

    Args:
        awaited: returns the slots of a store that this node does not serve yet, as a bit set.
        is_skewed: returns whether a stamp is too far in the future to be accepted.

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
    ) -> None:
        self.merges_partitions = merges_partitions
        self.discarded = 0
        self._keyspace = keyspace
        self._replicator = replicator
        self._failover = failover
        self._recorded = recorded
        self._inbound = inbound
        self._awaited = awaited
        self._is_skewed = is_skewed
        # By member, the link on which it has pulled slots with a ring no newer than this node's. Without that proof, this node's
        # ring may be outdated and the member's writes valid.
        self._pulling: dict[int, PeerLink] = {}
        replicator.ring.changed.subscribe(lambda old, new: self.screen_all())

    def screen_all(self) -> None:
        """Determine again whose units the compiled core may apply."""
        for node_id in self._inbound.by_node:
            self._screen(node_id)

    def _screen(self, node_id: int) -> bool:
        """Keep the compiled core from applying a member's units while they may be refused. Returns whether it counts as failed."""
        has_failed = node_id in self._failover.failed or node_id in self._recorded.records
        self._inbound.by_node[node_id].screened = has_failed or self._replicator.withholds(node_id)
        return has_failed

    def on_pull(self, link: PeerLink, version: int | None) -> None:
        """Note a member's SlotPull, which carries its ring version."""
        if version is not None and version <= self._replicator.ring.view.version:
            self._pulling[link.node_id] = link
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
        accepted = [self.accepts_single(link, message, extension.stamp) for message, extension in parts] if has_failed else ()
        return all(accepted)

    def accepts_single(self, link: PeerLink, message: ReplicateData, stamp: int) -> bool:
        """Like `accepts`, for a ReplicateData with a stamp. A flush, which has no key, cannot be undone and is accepted."""
        if message.operation != _RECORDS:
            is_flush = message.operation == Operation.APPLY and not message.key
            return is_flush or self.accepts(link, message.store, [(message.key, stamp)])
        try:
            return self.accepts(link, message.store, _versions_in(message.value))
        except MalformedMessageError:
            # The applier refuses it.
            return True

    def accepts(self, link: PeerLink, name: str, versions: Iterable[tuple[bytes, int]]) -> bool:
        """Supersede the stale writes among some (key, stamp) pairs. Returns False if any remain, so that none may be applied."""
        if self.is_unannounced(link):
            return False
        ring, store = self._replicator.ring, self._keyspace.by_name(name, create=True)
        if store is None or link.node_id in ring.committed.live:
            return True
        count = self._replicator.replicas_of(store)
        recorded = self._recorded.outcomes(link.node_id, count)
        origins = recorded.keys() | self._failover.failed.keys()
        if not origins:
            return True
        accepted = True
        may_supersede = self._pulling.get(link.node_id) is link and not self._awaited(name)
        primaries = [view.of(name).primaries_by(count) for view in (ring.view, ring.committed)]
        for key, stamp in versions:
            origin = origin_of(stamp)
            if origin not in origins or not store.is_later(key, stamp):
                continue
            outcome = self._outcome_in(store, slot_of(key), origin, recorded.get(origin, Outcome.UNKNOWN))
            if outcome is Outcome.UNKNOWN:
                continue
            if outcome is not Outcome.IN_SYNC or self._is_skewed(stamp):
                accepted = False
            elif not self._is_stale(origin, link, store, key):
                continue
            elif may_supersede and all(each[slot_of(key)] == ring.view.own_id for each in primaries):
                store.supersede(key, stamp)
                self.discarded += 1
                self._replicator.poke()
            else:
                accepted = False
        return accepted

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

    def _is_stale(self, origin: int, link: PeerLink, store: Store, key: bytes) -> bool:
        """Return True if a later version of a key from a failed node must be discarded rather than merged."""
        count, slot = self._replicator.replicas_of(store), slot_of(key)
        committed = self._replicator.ring.committed.of(store.name)
        if merges_all_writes(store) or not self._has_replica_in_sync(store, slot):
            return False
        is_atomic = not self.merges_partitions or committed.exclusive or has_hash_tag(key)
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
            return is_atomic and past is not None and past.covers(link.node_id, count)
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


def merges_all_writes(store: Store) -> bool:
    """Return True if a store has a conflict resolver or a storage tier, so that none of its writes is stale."""
    return store.conflict_resolver is not None or store.backing is not None


def versions_of(message: SlotRecords) -> Iterable[tuple[bytes, int]]:
    """Return the (key, stamp) pairs of a batch, lazily."""
    return ((each.key, stamp_in(each)) for each in message.records)


def _versions_in(batch: bytes) -> Iterable[tuple[bytes, int]]:
    """Like `versions_of`, for an encoded batch. It is decoded only if the result is used."""
    yield from versions_of(SlotRecords.decode_payload(batch))

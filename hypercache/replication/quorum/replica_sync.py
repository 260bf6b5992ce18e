"""Brings a quorum store's replica in sync with the primary (docs/internals/quorum.md). Runs on the primary.

The primary sends the records that the replica lacks, and overwrites the records that only the replica has.
"""

from collections import OrderedDict
from typing import TYPE_CHECKING

from hypercache.replication.quorum.feed import SentChange
from hypercache.replication.quorum.model.takeover import SETTLED
from hypercache.replication.quorum.records import serve_pull, stamps_of
from hypercache.replication.sync.pulls import later
from hypercache.slots import SLOTS
from hypercache.wire.messages import LevelSlot, QuorumRecords

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.replication.quorum.model.takeover import Epoch
    from hypercache.replication.quorum.primary import QuorumPrimary
    from hypercache.wire.messages import QuorumLevel, QuorumPull


class ReplicaSyncer:
    """Serves replicas' pulls and tracks each response until the replica confirms it."""

    def __init__(self, primary: QuorumPrimary) -> None:
        self._primary = primary
        # By response number: what the replica will have once it has applied the response.
        self._rounds: OrderedDict[int, tuple[int, dict[int, Epoch], list[SentChange], frozenset[int]]] = OrderedDict()
        self._number = 0

    def lost(self, node_id: int) -> None:
        """Drop the tracked responses of a node that has restarted."""
        self._rounds = OrderedDict(
            (number, missing_keys) for number, missing_keys in self._rounds.items() if missing_keys[0] != node_id
        )

    def serve_pull(self, node_id: int, message: QuorumPull) -> QuorumRecords:
        """Send a replica the records it lacks, and supersede the ones it has that are unknown here."""
        primary = self._primary
        store = primary.store
        pending: list[SentChange] = []
        epochs: dict[int, Epoch] = {}

        def missing_keys(requested: LevelSlot, remote: Mapping[bytes, int]) -> list[bytes] | None:
            slot = requested.slot
            epoch = primary.epochs.get(slot)
            if epoch is None or epoch.phase not in SETTLED or node_id not in epoch.acting.nodes:
                return None
            epochs[slot] = epoch
            for key in later(remote, stamps_of(store, remote)):
                primary.supersede(slot, epoch, key, remote[key])
            local = stamps_of(store, store.slot_keys(slot))
            pending.extend(
                SentChange(slot, key, stamp, epoch) for key, stamp in local.items() if primary.pending.is_pending(slot, key)
            )
            return later(local, remote)

        answered, records = serve_pull(store, message, missing_keys)
        slots = [LevelSlot(each.slot, epochs[each.slot].acting.epoch) for each in answered]
        self._number += 1
        confirming = frozenset(slot for slot in epochs if primary.comparer.is_confirming(slot, node_id))
        self._rounds[self._number] = node_id, epochs, pending, confirming
        if len(self._rounds) > SLOTS:
            # Drop responses that were presumably lost. A replica that got none pulls again.
            self._rounds.popitem(last=False)
        return QuorumRecords(self._number, tuple(slots), records)

    def synced(self, node_id: int, message: QuorumLevel) -> None:
        """Handle a replica's confirmation that it has applied a response."""
        missing_keys = self._rounds.pop(message.number, None)
        if missing_keys is None or missing_keys[0] != node_id:
            return
        primary = self._primary
        _, epochs, pending, confirming = missing_keys
        for epoch, slots in primary.epoch_groups.group_current(epochs).items():
            primary.deliver(epoch, slots, lambda each: each.record_synced_epoch(node_id, each.acting.epoch))
            primary.comparer.confirmed(confirming.intersection(slots), node_id)
        primary.acknowledged(node_id, pending)

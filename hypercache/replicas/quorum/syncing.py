"""How a primary brings its replicas in sync: it sends what they lack, and writes above what it does not know (docs/quorum.md)."""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING

from hypercache.limits import QUORUM_PULL_BYTES
from hypercache.replicas.quorum.feed import Told
from hypercache.replicas.quorum.records import stamp_of, told
from hypercache.replication.records import RECORD_BYTES
from hypercache.replication.stamps import joined
from hypercache.replication.takeover import SETTLED
from hypercache.slots import SLOTS, slot_of
from hypercache.wire.messages import LevelSlot, QuorumRecords

if TYPE_CHECKING:
    from hypercache.replicas.quorum.primary import QuorumPrimary
    from hypercache.replication.takeover import Epoch
    from hypercache.wire.messages import QuorumLevel, QuorumPull


class Syncing:
    """The answers of a primary to replicas that pull, until they hold them."""

    def __init__(self, primary: QuorumPrimary) -> None:
        self._primary = primary
        # What a node must hold once it has taken an answer: by the answer's number.
        self._rounds: OrderedDict[int, tuple[int, dict[int, Epoch], list[Told], frozenset[int]]] = OrderedDict()
        self._number = 0

    def lost(self, node_id: int) -> None:
        """Forget what a node was sent that has started anew."""
        self._rounds = OrderedDict((number, owed) for number, owed in self._rounds.items() if owed[0] != node_id)

    def answer(self, node_id: int, message: QuorumPull) -> QuorumRecords:
        """Send a replica what it lacks, and write above what it holds that is not known here."""
        primary = self._primary
        store = primary.store
        theirs = {each.key: joined(each.hlc, each.origin) for each in message.records}
        by_slot: dict[int, list[bytes]] = {}
        for key in theirs:
            by_slot.setdefault(slot_of(key), []).append(key)
        slots, records, pending = [], [], []
        epochs: dict[int, Epoch] = {}
        size = 0
        for each in message.slots:
            epoch = primary.epochs.get(each.slot)
            if epoch is None or epoch.phase not in SETTLED or node_id not in epoch.acting.nodes:
                continue
            if size > QUORUM_PULL_BYTES:
                break
            for key in by_slot.get(each.slot, ()):
                if theirs[key] > stamp_of(store, key):
                    primary.supersede(each.slot, epoch, key, theirs[key])
            for key in store.slot_keys(each.slot):
                stamp = stamp_of(store, key)
                if theirs.get(key, 0) < stamp:
                    record = told(store, key)
                    size += len(key) + len(record.value) + RECORD_BYTES
                    records.append(record)
                if primary.pending.is_pending(each.slot, key):
                    pending.append(Told(each.slot, key, stamp, epoch))
            epochs[each.slot] = epoch
            slots.append(LevelSlot(each.slot, epoch.acting.epoch))
        self._number += 1
        confirming = frozenset(slot for slot in epochs if primary.comparing.is_confirming(slot, node_id))
        self._rounds[self._number] = node_id, epochs, pending, confirming
        if len(self._rounds) > SLOTS:
            # Answers that were lost; whoever got none asks again.
            self._rounds.popitem(last=False)
        return QuorumRecords(self._number, tuple(slots), tuple(records))

    def synced(self, node_id: int, message: QuorumLevel) -> None:
        """Take note that a replica holds all of an answer."""
        owed = self._rounds.pop(message.number, None)
        if owed is None or owed[0] != node_id:
            return
        primary = self._primary
        _, epochs, pending, confirming = owed
        for epoch, slots in primary.in_step.sorted_still(epochs).items():
            primary.heard(epoch, slots, lambda each: each.heard(node_id, each.acting.epoch))
            primary.comparing.confirmed(confirming.intersection(slots), node_id)
        primary.acknowledged(node_id, pending)

"""Compares slot digests between a quorum store's primary and its replicas. Runs on the primary.

Each replica reports how current it is (its synced epochs, `hypercache.replication.quorum.model.views`) and pulls the slots that
differ.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.replication.quorum._limits import QUORUM_COMPARE_COUNT, QUORUM_SWEEP_SLOTS_COUNT, TAKEOVER_RETRY_SECONDS
from hypercache.replication.quorum.model import takeover
from hypercache.replication.quorum.model.takeover import Phase
from hypercache.replication.quorum.records import digests_of
from hypercache.replication.quorum.slot_columns import digests_as_bytes, slots_as_bytes, slots_of_bytes
from hypercache.wire.messages import ComparedSlots, QuorumCompare, QuorumCompared

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.replication.quorum.model.takeover import Effect, Epoch, Probe
    from hypercache.replication.quorum.model.views import SlotViews
    from hypercache.replication.quorum.primary import QuorumPrimary
    from hypercache.wire import Message
    from hypercache.wire.messages import HeldSlots

REPAIR: Final = -1
"""Attempt number of a comparison that is not an epoch's probe."""

LEFT_OVER: Final = takeover.LEFT_OVER


class DigestComparer:
    """A primary's comparisons with its replicas, batched per replica and reactor iteration."""

    def __init__(self, primary: QuorumPrimary, synced: SlotViews) -> None:
        self._primary = primary
        self._synced = synced
        # Queued comparisons by node and slot: (attempt, epoch or 0 if not yet settled, whether the replica must pull).
        self._queued: dict[int, dict[int, tuple[int, int, bool]]] = {}
        # Comparisons in flight by node and slot: (view, attempt, epoch).
        self._in_flight: dict[int, dict[int, tuple[int, int, int]]] = {}
        # Pending confirmations that a node has all local data: (slot, node) to the time of the last request.
        self._confirming: dict[tuple[int, int], float] = {}
        # Responses by node for slots with an accepted loss. All reachable nodes must respond before anything is pulled.
        self._left_over: dict[int, dict[int, tuple[int, int, bool]]] = {}
        # Slots still to compare with each reconnected node.
        self._sweeps: dict[int, list[int]] = {}

    def probe(self, slots: Iterable[int], epoch: Epoch, effect: Probe) -> None:
        """Queue an epoch's probe unless the same one is in flight, so that requests to a slow replica do not pile up."""
        settled = epoch.acting.epoch if effect.settled else 0
        in_flight = self._in_flight.get(effect.node)
        if in_flight:
            mark = self._primary.view, effect.attempt, settled
            slots = [slot for slot in slots if in_flight.get(slot) != mark]
        self._add(effect.node, slots, effect.attempt, settled)

    def repair(self, slots: Iterable[int], epoch: Epoch, node_id: int) -> None:
        """Compare slots of one epoch with a replica, which pulls those that differ."""
        self._add(node_id, slots, REPAIR, epoch.acting.epoch, repair=True)

    def confirm(self, slots: Iterable[int], epoch: Epoch, node_id: int) -> None:
        """Keep comparing slots until the replica is confirmed to have all current local data."""
        self._confirming.update(dict.fromkeys([(slot, node_id) for slot in slots], self._primary.now()))
        self.repair(slots, epoch, node_id)

    def is_confirming(self, slot: int, node_id: int) -> bool:
        """Return True if a confirmation is pending for the slot and replica."""
        return (slot, node_id) in self._confirming

    def confirmed(self, slots: Iterable[int], node_id: int) -> None:
        """Record that a replica has all data of these slots."""
        primary = self._primary
        done = [slot for slot in slots if self._confirming.pop((slot, node_id), None) is not None]
        for epoch, some in primary.epoch_groups.sorted(done).items():
            primary.deliver(epoch, some, lambda each: each.confirmed(node_id))

    def sweep(self, node_id: int, slots: list[int]) -> None:
        """Compare slots with a reconnected node, in batches."""
        self._sweeps[node_id] = slots

    def lost(self, node_id: int) -> None:
        """Cancel the pending confirmations of a node that has restarted."""
        self._confirming = {pair: at for pair, at in self._confirming.items() if pair[1] != node_id}

    def forget(self, slots: Iterable[int]) -> None:
        """Cancel all comparisons of these slots."""
        removed = set(slots)
        self._confirming = {pair: at for pair, at in self._confirming.items() if pair[0] not in removed}
        for slot in removed.intersection(self._left_over):
            del self._left_over[slot]
        for requested in self._queued.values():
            for slot in removed.intersection(requested):
                del requested[slot]

    # Sending

    def tick(self, now: float) -> None:
        """Retry overdue confirmations and continue the sweeps."""
        for (slot, node_id), requested in self._confirming.items():
            if now - requested >= TAKEOVER_RETRY_SECONDS:
                self._confirming[slot, node_id] = now
                self.repair((slot,), self._primary.epochs[slot], node_id)
        for node_id in list(self._sweeps):
            self._sweep(node_id)

    def _sweep(self, node_id: int) -> None:
        """Compare the next batch of slots with a reconnected node."""
        primary, slots = self._primary, self._sweeps[node_id]
        batch, self._sweeps[node_id] = slots[:QUORUM_SWEEP_SLOTS_COUNT], slots[QUORUM_SWEEP_SLOTS_COUNT:]
        for epoch, some in primary.epoch_groups.sorted(batch).items():
            if epoch.serves and node_id in epoch.quorum.in_sync:
                self.repair(some, epoch, node_id)
        if not self._sweeps[node_id] or not primary.is_linked(node_id):
            del self._sweeps[node_id]

    def _add(self, node_id: int, slots: Iterable[int], attempt: int, epoch: int, *, repair: bool = False) -> None:
        requested = self._queued.setdefault(node_id, {})
        alone = attempt, epoch, repair
        for slot in slots:
            before = requested.get(slot)
            if before is None:
                requested[slot] = alone
            else:
                requested[slot] = before[0] if attempt == REPAIR else attempt, epoch, repair or before[2]
        self._primary.schedule_send()

    def send(self) -> None:
        """Send the comparisons queued in this reactor iteration."""
        compares, self._queued = self._queued, {}
        for node_id, slots in compares.items():
            items = list(slots.items())
            for at in range(0, len(items), QUORUM_COMPARE_COUNT):
                self._send(node_id, items[at : at + QUORUM_COMPARE_COUNT])

    def _send(self, node_id: int, items: list[tuple[int, tuple[int, int, bool]]]) -> None:
        primary = self._primary
        if not primary.is_linked(node_id):
            return
        store, epochs = primary.store, primary.epochs
        requested = {slot: (epochs[slot], attempt) for slot, (attempt, _, _) in items}
        # A request sent before a confirmation began must not count for it.
        confirming = frozenset([slot for slot in requested if (slot, node_id) in self._confirming] if self._confirming else ())
        groups: dict[tuple[int, int, bool], list[int]] = {}
        for slot, each in items:
            if each in groups:
                groups[each].append(slot)
            else:
                groups[each] = [slot]
        compared = []
        in_flight = self._in_flight.setdefault(node_id, {})
        for (attempt, epoch, repair), slots in groups.items():
            digests = digests_as_bytes(digests_of(store, slots))
            compared.append(ComparedSlots(epoch, repair, slots_as_bytes(slots), digests))
            in_flight.update(dict.fromkeys(slots, (primary.view, attempt, epoch)))
        message = QuorumCompare(primary.view, store.name, tuple(compared))
        if not primary.request(node_id, message, partial(self._on_response, node_id, primary.view, requested, confirming)):
            self._clear_in_flight(node_id, requested)

    # Responses

    def _on_response(
        self, node_id: int, view: int, requested: dict[int, tuple[Epoch, int]], confirming: frozenset[int], response: Message | None
    ) -> None:
        primary = self._primary
        self._clear_in_flight(node_id, requested)
        if not isinstance(response, QuorumCompared) or view != primary.view:
            return
        # Slots with the same epoch and the same response are processed together.
        for held in response.slots:
            slots = slots_of_bytes(held.slots)
            if held.equal and confirming:
                self.confirmed(confirming.intersection(slots), node_id)
            groups: dict[tuple[Epoch, int], list[int]] = {}
            for slot in slots:
                each = requested.get(slot)
                if each in groups:
                    groups[each].append(slot)
                elif each is not None:
                    groups[each] = [slot]
            for (epoch, attempt), some in groups.items():
                still = primary.epoch_groups.group_current(dict.fromkeys(some, epoch))
                for present, its_slots in still.items():
                    self._deliver(node_id, present, its_slots, attempt, held)

    def _deliver(self, node_id: int, epoch: Epoch, slots: list[int], attempt: int, held: HeldSlots) -> None:
        """Pass a replica's response to the epoch of these slots."""
        primary, synced_epoch, equal = self._primary, held.level, held.equal
        now = primary.now()
        if epoch.phase is Phase.GATHERING:
            synced, left_over = self._synced, self._left_over
            after_loss = {slot for slot in slots if slot in left_over or LEFT_OVER in (synced_epoch, synced.epoch_of(slot))}
            for slot in after_loss:
                left_over.setdefault(slot, {})[node_id] = attempt, synced_epoch, equal
                self._deliver_if_complete(slot, now)
            slots = [slot for slot in slots if slot not in after_loss]
        if slots:
            primary.deliver(epoch, slots, lambda each: each.on_probe_response(node_id, attempt, synced_epoch, now, equal=equal))

    def _clear_in_flight(self, node_id: int, slots: Iterable[int]) -> None:
        """Mark comparisons as no longer in flight."""
        in_flight = self._in_flight[node_id]
        for slot in slots:
            in_flight.pop(slot, None)

    def _deliver_if_complete(self, slot: int, now: float) -> None:
        """Once all reachable replicas have responded, pass their responses to the epoch, the most up-to-date first."""
        primary, responses = self._primary, self._left_over[slot]
        others = [
            node_id for node_id in primary.epochs[slot].acting.active if node_id != primary.own_id and primary.is_linked(node_id)
        ]
        if responses.keys() >= set(others):
            for node_id, (attempt, synced_epoch, equal) in sorted(responses.items(), key=lambda item: -item[1][1]):
                event = partial(_on_probe_response, node_id, attempt, synced_epoch, now, equal=equal)
                primary.deliver(primary.epochs[slot], (slot,), event)
            del self._left_over[slot]


def _on_probe_response(node_id: int, attempt: int, synced_epoch: int, now: float, epoch: Epoch, *, equal: bool) -> list[Effect]:
    return epoch.on_probe_response(node_id, attempt, synced_epoch, now, equal=equal)

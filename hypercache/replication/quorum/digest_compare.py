"""What a primary asks its replicas about what they hold: to tell their synced epochs, to pull where they differ."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.limits import QUORUM_COMPARE_COUNT, QUORUM_SWEEP_SLOTS_COUNT, TAKEOVER_RETRY_SECONDS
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
"""The attempt of a comparison that is none of an epoch's."""

LEFT_OVER: Final = 1
"""The synced epoch of what an operator has taken for all there is. No real one has it: the first ring is older than any store."""


class DigestComparer:
    """The comparisons of a primary with its replicas, one message a replica and a turn of the reactor."""

    def __init__(self, primary: QuorumPrimary, levels: SlotViews) -> None:
        self._primary = primary
        self._levels = levels
        # What each node is to be asked: by slot the attempt, the epoch (0 while it is not settled), whether it must pull.
        self._asked: dict[int, dict[int, tuple[int, int, bool]]] = {}
        # What each node was asked and has not answered: by slot the view, the attempt and the epoch.
        self._unanswered: dict[int, dict[int, tuple[int, int, int]]] = {}
        # Who must be found to hold all that is held here, and when that was last asked: (slot, node).
        self._confirming: dict[tuple[int, int], float] = {}
        # Slots of which a loss was accepted: what was answered, by node. All who can be asked have a say before anything is taken.
        self._left_over: dict[int, dict[int, tuple[int, int, bool]]] = {}
        # What is still to be compared with a node that was away.
        self._sweeps: dict[int, list[int]] = {}

    def probe(self, slots: Iterable[int], epoch: Epoch, effect: Probe) -> None:
        """Ask what an epoch wants to know, unless the answer is under way: who is slow must not be asked ever more."""
        settled = epoch.acting.epoch if effect.settled else 0
        unanswered = self._unanswered.get(effect.node)
        if unanswered:
            mark = self._primary.view, effect.attempt, settled
            slots = [slot for slot in slots if unanswered.get(slot) != mark]
        self._add(effect.node, slots, effect.attempt, settled)

    def repair(self, slots: Iterable[int], epoch: Epoch, node_id: int) -> None:
        """Compare slots that share an epoch with a replica, which pulls where it differs."""
        self._add(node_id, slots, REPAIR, epoch.acting.epoch, repair=True)

    def confirm(self, slots: Iterable[int], epoch: Epoch, node_id: int) -> None:
        """Find out when a replica holds all that is held here by now."""
        self._confirming.update(dict.fromkeys([(slot, node_id) for slot in slots], self._primary.now()))
        self.repair(slots, epoch, node_id)

    def is_confirming(self, slot: int, node_id: int) -> bool:
        """Say whether that is still to be found out of a replica."""
        return (slot, node_id) in self._confirming

    def confirmed(self, slots: Iterable[int], node_id: int) -> None:
        """Note that a replica holds it."""
        primary = self._primary
        done = [slot for slot in slots if self._confirming.pop((slot, node_id), None) is not None]
        for epoch, some in primary.epoch_groups.sorted(done).items():
            primary.heard(epoch, some, lambda each: each.confirmed(node_id))

    def sweep(self, node_id: int, slots: list[int]) -> None:
        """Compare slots with a node that was away, a few at a time."""
        self._sweeps[node_id] = slots

    def lost(self, node_id: int) -> None:
        """Confirm nothing more of a node that has started anew."""
        self._confirming = {place: at for place, at in self._confirming.items() if place[1] != node_id}

    def forget(self, slots: Iterable[int]) -> None:
        """Ask nothing more about slots."""
        gone = set(slots)
        self._confirming = {place: at for place, at in self._confirming.items() if place[0] not in gone}
        for slot in gone.intersection(self._left_over):
            del self._left_over[slot]
        for asked in self._asked.values():
            for slot in gone.intersection(asked):
                del asked[slot]

    # Sending

    def tick(self, now: float) -> None:
        """Ask again, and go on with who was away."""
        for (slot, node_id), asked in self._confirming.items():
            if now - asked >= TAKEOVER_RETRY_SECONDS:
                self._confirming[slot, node_id] = now
                self.repair((slot,), self._primary.epochs[slot], node_id)
        for node_id in list(self._sweeps):
            self._sweep(node_id)

    def _sweep(self, node_id: int) -> None:
        """Compare some more slots with a node that was away."""
        primary, slots = self._primary, self._sweeps[node_id]
        batch, self._sweeps[node_id] = slots[:QUORUM_SWEEP_SLOTS_COUNT], slots[QUORUM_SWEEP_SLOTS_COUNT:]
        for epoch, some in primary.epoch_groups.sorted(batch).items():
            if epoch.serves and node_id in epoch.quorum.level:
                self.repair(some, epoch, node_id)
        if not self._sweeps[node_id] or not primary.is_linked(node_id):
            del self._sweeps[node_id]

    def _add(self, node_id: int, slots: Iterable[int], attempt: int, epoch: int, *, repair: bool = False) -> None:
        asked = self._asked.setdefault(node_id, {})
        alone = attempt, epoch, repair
        for slot in slots:
            before = asked.get(slot)
            if before is None:
                asked[slot] = alone
            else:
                asked[slot] = before[0] if attempt == REPAIR else attempt, epoch, repair or before[2]
        self._primary.schedule_send()

    def send(self) -> None:
        """Send what was gathered in this turn of the reactor."""
        compares, self._asked = self._asked, {}
        for node_id, slots in compares.items():
            places = list(slots.items())
            for at in range(0, len(places), QUORUM_COMPARE_COUNT):
                self._send(node_id, places[at : at + QUORUM_COMPARE_COUNT])

    def _send(self, node_id: int, places: list[tuple[int, tuple[int, int, bool]]]) -> None:
        primary = self._primary
        if not primary.is_linked(node_id):
            return
        store, epochs = primary.store, primary.epochs
        asked = {slot: (epochs[slot], attempt) for slot, (attempt, _, _) in places}
        # What was asked before something was to be confirmed does not confirm it.
        confirming = frozenset([slot for slot in asked if (slot, node_id) in self._confirming] if self._confirming else ())
        alike: dict[tuple[int, int, bool], list[int]] = {}
        for slot, each in places:
            if each in alike:
                alike[each].append(slot)
            else:
                alike[each] = [slot]
        compared = []
        unanswered = self._unanswered.setdefault(node_id, {})
        for (attempt, epoch, repair), slots in alike.items():
            digests = digests_as_bytes(digests_of(store, slots))
            compared.append(ComparedSlots(epoch, repair, slots_as_bytes(slots), digests))
            unanswered.update(dict.fromkeys(slots, (primary.view, attempt, epoch)))
        message = QuorumCompare(primary.view, store.name, tuple(compared))
        if not primary.ask(node_id, message, partial(self._answered, node_id, primary.view, asked, confirming)):
            self._is_answered(node_id, asked)

    # Answers

    def _answered(
        self, node_id: int, view: int, asked: dict[int, tuple[Epoch, int]], confirming: frozenset[int], answer: Message | None
    ) -> None:
        primary = self._primary
        self._is_answered(node_id, asked)
        if not isinstance(answer, QuorumCompared) or view != primary.view:
            return
        # Of slots that share an epoch those that are answered alike are told it together.
        for held in answer.slots:
            slots = slots_of_bytes(held.slots)
            if held.equal and confirming:
                self.confirmed(confirming.intersection(slots), node_id)
            told: dict[tuple[Epoch, int], list[int]] = {}
            for slot in slots:
                each = asked.get(slot)
                if each in told:
                    told[each].append(slot)
                elif each is not None:
                    told[each] = [slot]
            for (epoch, attempt), some in told.items():
                still = primary.epoch_groups.group_current(dict.fromkeys(some, epoch))
                for present, its_slots in still.items():
                    self._told(node_id, present, its_slots, attempt, held)

    def _told(self, node_id: int, epoch: Epoch, slots: list[int], attempt: int, held: HeldSlots) -> None:
        """Give an epoch what a replica has answered about slots that have it."""
        primary, level, equal = self._primary, held.level, held.equal
        now = primary.now()
        if epoch.phase is Phase.GATHERING:
            levels, left_over = self._levels, self._left_over
            apart = {slot for slot in slots if slot in left_over or LEFT_OVER in (level, levels.level(slot))}
            for slot in apart:
                left_over.setdefault(slot, {})[node_id] = attempt, level, equal
                self._weigh(slot, now)
            slots = [slot for slot in slots if slot not in apart]
        if slots:
            primary.heard(epoch, slots, lambda each: each.answered(node_id, attempt, level, now, equal=equal))

    def _is_answered(self, node_id: int, slots: Iterable[int]) -> None:
        """Let a node be asked the same again."""
        unanswered = self._unanswered[node_id]
        for slot in slots:
            unanswered.pop(slot, None)

    def _weigh(self, slot: int, now: float) -> None:
        """Give an epoch the answers of those who could be asked, once all have said something: the most up-to-date first."""
        primary, answers = self._primary, self._left_over[slot]
        others = [
            node_id for node_id in primary.epochs[slot].acting.active if node_id != primary.own_id and primary.is_linked(node_id)
        ]
        if answers.keys() >= set(others):
            for node_id, (attempt, level, equal) in sorted(answers.items(), key=lambda item: -item[1][1]):
                hear = partial(_answer, node_id, attempt, level, now, equal=equal)
                primary.heard(primary.epochs[slot], (slot,), hear)
            del self._left_over[slot]


def _answer(node_id: int, attempt: int, level: int, now: float, epoch: Epoch, *, equal: bool) -> list[Effect]:
    return epoch.answered(node_id, attempt, level, now, equal=equal)

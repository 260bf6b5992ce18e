"""What a primary takes from replicas that hold what it lacks, before it serves (docs/quorum.md)."""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

from hypercache.limits import QUORUM_PULL_SLOTS_COUNT, QUORUM_PULLS_COUNT
from hypercache.replicas.quorum.records import known, rewrite, stamp_of, take
from hypercache.replication.records import stamp_in
from hypercache.replication.takeover import Phase
from hypercache.slots import slot_of
from hypercache.wire.messages import LevelSlot, QuorumPull, QuorumRecord, QuorumRecords

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.replicas.quorum.primary import QuorumPrimary
    from hypercache.replication.takeover import Take, Tenure
    from hypercache.wire import Message

_LATER: Final = 1
_WHOLE: Final = 2


class Taking:
    """The slots that a primary is taking from others."""

    def __init__(self, primary: QuorumPrimary) -> None:
        self._primary = primary
        self._takes: dict[int, Take] = {}
        # By node: what it is still to be asked for, and how many questions are under way.
        self._to_ask: dict[int, dict[int, Take]] = {}
        self._asking: dict[int, int] = {}

    def add(self, slots: Iterable[int], effect: Take) -> None:
        """Take slots from a replica (`hypercache.replication.takeover.Take`)."""
        takes = dict.fromkeys(slots, effect)
        self._takes.update(takes)
        self._to_ask.setdefault(effect.node, {}).update(takes)

    def forget(self, slots: Iterable[int]) -> None:
        """Take slots from nobody any more."""
        gone = set(slots)
        for takes in (self._takes, *self._to_ask.values()):
            for slot in gone.intersection(takes):
                del takes[slot]

    def send(self) -> None:
        """Ask for what is to be asked for now."""
        for node_id in list(self._to_ask):
            self._ask(node_id)

    def _ask(self, node_id: int) -> None:
        """Ask a replica for slots, of one kind a message."""
        primary, waiting = self._primary, self._to_ask[node_id]
        while waiting and self._asking.get(node_id, 0) < QUORUM_PULLS_COUNT:
            whole = next(iter(waiting.values())).whole
            chosen = list(islice((slot for slot, effect in waiting.items() if effect.whole == whole), QUORUM_PULL_SLOTS_COUNT))
            asked = {slot: waiting.pop(slot) for slot in chosen}
            slots = tuple([LevelSlot(slot, effect.level) for slot, effect in asked.items()])
            store = primary.store
            message = QuorumPull(primary.view, _WHOLE if whole else _LATER, store.name, slots, tuple(known(store, chosen)))
            tenures = {slot: primary.tenures[slot] for slot in chosen}
            self._asking[node_id] = self._asking.get(node_id, 0) + 1
            if not primary.ask(node_id, message, partial(self._taken, node_id, primary.view, asked, tenures)):
                self._asking[node_id] -= 1
                # The tenures ask others when they have waited for long enough.
                waiting.clear()
        if not waiting:
            del self._to_ask[node_id]

    def _taken(self, node_id: int, view: int, asked: dict[int, Take], tenures: dict[int, Tenure], answer: Message | None) -> None:
        primary = self._primary
        self._asking[node_id] -= 1
        if isinstance(answer, QuorumRecords) and view == primary.view:
            current = {
                each.slot
                for each in answer.slots
                if each.slot in asked
                and primary.in_step.is_in(each.slot, tenures[each.slot])
                and self._takes.get(each.slot) is asked[each.slot]
                and primary.tenures[each.slot].phase is Phase.TAKING
            }
            for record in answer.records:
                slot = slot_of(record.key)
                if slot in current:
                    self._adopt(record, whole=asked[slot].whole)
            for tenure, slots in primary.in_step.sorted(current).items():
                primary.heard(tenure, slots, lambda each: each.taken(node_id, primary.now()))
            answered = {each.slot for each in answer.slots}
            if answered:
                rest = {slot: effect for slot, effect in asked.items() if slot not in answered and slot in primary.tenures}
                self._to_ask.setdefault(node_id, {}).update(rest)
        primary.stir()

    def _adopt(self, record: QuorumRecord, *, whole: bool) -> None:
        """Take a record of a replica; ``whole``: what is held here yields to it."""
        store = self._primary.store
        held = stamp_of(store, record.key)
        stamp = stamp_in(record)
        if stamp > held:
            take(store, record)
        elif whole and stamp < held:
            rewrite(store, record.key, record, held)

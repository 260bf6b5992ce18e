"""What a primary takes from replicas that hold what it lacks, before it serves (docs/quorum.md)."""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.limits import QUORUM_PULL_SLOTS_COUNT, QUORUM_PULLS_COUNT
from hypercache.replicas.quorum.records import known, rewrite, stamp_of, take
from hypercache.replication.records import stamp_in
from hypercache.replication.stamps import halves
from hypercache.replication.takeover import Phase
from hypercache.slots import slot_of
from hypercache.wire.messages import KnownKey, LevelSlot, QuorumPull, QuorumRecord, QuorumRecords

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.replicas.quorum.primary import QuorumPrimary
    from hypercache.replication.takeover import Epoch, Take
    from hypercache.wire import Message

_LATER: Final = 1
_WHOLE: Final = 2


class _Rewritten(msgspec.Struct):
    """Keys of a slot that were written anew as a replica has them, with the stamps that they have there.

    The next replica may have a later change of the same epoch, which is yet earlier than the new stamp.
    """

    level: int  # the replica's
    stamps: dict[bytes, int]


class Taking:
    """The slots that a primary is taking from others."""

    def __init__(self, primary: QuorumPrimary) -> None:
        self._primary = primary
        self._takes: dict[int, Take] = {}
        # By node: what it is still to be asked for, and how many questions are under way.
        self._to_ask: dict[int, dict[int, Take]] = {}
        self._asking: dict[int, int] = {}
        self._rewritten: dict[int, _Rewritten] = {}

    def add(self, slots: Iterable[int], effect: Take) -> None:
        """Take slots from a replica (`hypercache.replication.takeover.Take`)."""
        takes = dict.fromkeys(slots, effect)
        self._takes.update(takes)
        self._to_ask.setdefault(effect.node, {}).update(takes)

    def forget(self, slots: Iterable[int]) -> None:
        """Take slots from nobody any more."""
        gone = set(slots)
        for slot in gone.intersection(self._rewritten):
            del self._rewritten[slot]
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
            message = QuorumPull(primary.view, _WHOLE if whole else _LATER, primary.store.name, slots, self._known(asked))
            epochs = {slot: primary.epochs[slot] for slot in chosen}
            self._asking[node_id] = self._asking.get(node_id, 0) + 1
            if not primary.ask(node_id, message, partial(self._taken, node_id, primary.view, asked, epochs)):
                self._asking[node_id] -= 1
                # The epochs ask others when they have waited for long enough.
                waiting.clear()
        if not waiting:
            del self._to_ask[node_id]

    def _taken(self, node_id: int, view: int, asked: dict[int, Take], epochs: dict[int, Epoch], answer: Message | None) -> None:
        primary = self._primary
        self._asking[node_id] -= 1
        if isinstance(answer, QuorumRecords) and view == primary.view:
            current = {
                each.slot
                for each in answer.slots
                if each.slot in asked
                and primary.in_step.is_in(each.slot, epochs[each.slot])
                and self._takes.get(each.slot) is asked[each.slot]
                and primary.epochs[each.slot].phase is Phase.TAKING
            }
            for record in answer.records:
                slot = slot_of(record.key)
                if slot in current:
                    self._adopt(record, slot, asked[slot])
            for epoch, slots in primary.in_step.sorted(current).items():
                primary.heard(epoch, slots, lambda each: each.taken(node_id, primary.now()))
            for slot in current.intersection(self._rewritten):
                if slot not in primary.epochs or primary.epochs[slot].phase is not Phase.TAKING:
                    del self._rewritten[slot]
            answered = {each.slot for each in answer.slots}
            if answered:
                rest = {slot: effect for slot, effect in asked.items() if slot not in answered and slot in primary.epochs}
                self._to_ask.setdefault(node_id, {}).update(rest)
        primary.stir()

    def _stamps_there(self, slot: int, effect: Take) -> dict[bytes, int]:
        """Return the stamps that count in the place of those held, when a slot is taken from a replica."""
        found = self._rewritten.get(slot)
        return found.stamps if found is not None and found.level == effect.level else {}

    def _known(self, asked: dict[int, Take]) -> tuple[KnownKey, ...]:
        """Return what a replica is told of what is held here."""
        held = known(self._primary.store, asked)
        there = {key: stamp for slot, effect in asked.items() for key, stamp in self._stamps_there(slot, effect).items()}
        return tuple([KnownKey(*halves(there[each.key]), each.key) if each.key in there else each for each in held])

    def _adopt(self, record: QuorumRecord, slot: int, effect: Take) -> None:
        """Take a record of a replica if it is the later one, or if what is held here yields to that replica's."""
        store, key, stamp = self._primary.store, record.key, stamp_in(record)
        held, there = stamp_of(store, key), self._stamps_there(slot, effect)
        if stamp > held:
            take(store, record)
            there.pop(key, None)
        elif stamp < held and (effect.whole or stamp > there.get(key, held)):
            rewrite(store, key, record, held)
            there[key] = stamp
            self._rewritten[slot] = _Rewritten(effect.level, there)

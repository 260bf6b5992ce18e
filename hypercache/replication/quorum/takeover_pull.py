"""What a primary takes from replicas that hold what it lacks, before it serves (docs/internals/quorum.md)."""

from __future__ import annotations

from collections import defaultdict
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from hypercache.changes.record_codec import stamp_in
from hypercache.changes.stamps import halves
from hypercache.limits import QUORUM_PULL_SLOTS_COUNT, QUORUM_PULLS_COUNT
from hypercache.replication.quorum.model.takeover import Phase
from hypercache.replication.quorum.records import LATER_PULL, WHOLE_PULL, known, rewrite, stamp_of, take
from hypercache.replication.sync.pulls import Pulls
from hypercache.slots import slot_of
from hypercache.wire.messages import KnownKey, LevelSlot, QuorumPull, QuorumRecord, QuorumRecords

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.replication.quorum.model.takeover import Epoch, Take
    from hypercache.replication.quorum.primary import QuorumPrimary
    from hypercache.wire import Message


class _Rewritten(msgspec.Struct):
    """Keys of a slot that were written anew as a replica has them, with the stamps that they have there.

    The next replica may have a later change of the same epoch, which is yet earlier than the new stamp.
    """

    level: int  # the replica's
    stamps: dict[bytes, int]


class TakeoverPuller:
    """The slots that a primary is taking from others."""

    def __init__(self, primary: QuorumPrimary) -> None:
        self._primary = primary
        self._takes: dict[int, Take] = {}
        # By node: what it is still to be asked for.
        self._pulls: defaultdict[int, Pulls[Take]] = defaultdict(partial(Pulls, QUORUM_PULLS_COUNT))
        self._rewritten: dict[int, _Rewritten] = {}

    def add(self, slots: Iterable[int], effect: Take) -> None:
        """Take slots from a replica (`hypercache.replication.quorum.model.takeover.Take`)."""
        takes = dict.fromkeys(slots, effect)
        self._takes.update(takes)
        self._pulls[effect.node].add(effect, takes)

    def forget(self, slots: Iterable[int]) -> None:
        """Take slots from nobody any more."""
        gone = set(slots)
        for slot in gone.intersection(self._rewritten):
            del self._rewritten[slot]
        for slot in gone.intersection(self._takes):
            del self._takes[slot]
        for pulls in self._pulls.values():
            pulls.discard(gone)

    def send(self) -> None:
        """Ask for what is to be asked for now."""
        for node_id, pulls in list(self._pulls.items()):
            while pulls.is_due:
                self._ask(node_id, pulls)

    def _ask(self, node_id: int, pulls: Pulls[Take]) -> None:
        """Ask a replica for slots that are taken in the same way."""
        primary = self._primary
        effect, due = pulls.begin(QUORUM_PULL_SLOTS_COUNT)
        # An epoch may have chosen another replica since, or another way.
        asked = {slot: self._takes[slot] for slot in due if self._takes.get(slot) == effect}
        if not asked:
            pulls.end()
            return
        slots = tuple([LevelSlot(slot, effect.level) for slot in asked])
        message = QuorumPull(
            primary.view, WHOLE_PULL if effect.whole else LATER_PULL, primary.store.name, slots, self._known(asked)
        )
        epochs = {slot: primary.epochs[slot] for slot in asked}
        if not primary.ask(node_id, message, partial(self._taken, effect, primary.view, asked, epochs)):
            pulls.end()
            # The epochs ask others when they have waited for long enough.
            pulls.clear()

    def _taken(self, effect: Take, view: int, asked: dict[int, Take], epochs: dict[int, Epoch], answer: Message | None) -> None:
        primary, node_id = self._primary, effect.node
        self._pulls[node_id].end()
        if isinstance(answer, QuorumRecords) and view == primary.view:
            current = {
                each.slot
                for each in answer.slots
                if each.slot in asked
                and primary.epoch_groups.is_in(each.slot, epochs[each.slot])
                and self._takes.get(each.slot) is asked[each.slot]
                and primary.epochs[each.slot].phase is Phase.TAKING
            }
            for record in answer.records:
                slot = slot_of(record.key)
                if slot in current:
                    self._adopt(record, slot, effect)
            for epoch, slots in primary.epoch_groups.sorted(current).items():
                primary.heard(epoch, slots, lambda each: each.taken(node_id, primary.now()))
            for slot in current.intersection(self._rewritten):
                if slot not in primary.epochs or primary.epochs[slot].phase is not Phase.TAKING:
                    del self._rewritten[slot]
            answered = {each.slot for each in answer.slots}
            if answered:
                self._pulls[node_id].add(effect, [slot for slot in asked if slot not in answered and slot in primary.epochs])
        primary.schedule_send()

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

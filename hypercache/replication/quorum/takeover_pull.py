"""Pulls the records that a new primary lacks from its replicas before it serves (docs/internals/quorum.md)."""

from collections import defaultdict
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from hypercache.changes.record_codec import stamp_in
from hypercache.changes.stamps import halves
from hypercache.replication.quorum._limits import QUORUM_PULL_SLOTS_COUNT, QUORUM_PULLS_COUNT
from hypercache.replication.quorum.model.takeover import Phase
from hypercache.replication.quorum.records import LATER_PULL, OVERWRITE_PULL, apply_if_newer, known_keys, rewrite
from hypercache.replication.sync.pulls import Pulls
from hypercache.slots import slot_of
from hypercache.wire.messages import KnownKey, LevelSlot, QuorumPull, QuorumRecord, QuorumRecords

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.replication.quorum.model.takeover import Epoch, Pull
    from hypercache.replication.quorum.primary import QuorumPrimary
    from hypercache.wire import Message


class _Rewritten(msgspec.Struct):
    """Keys of a slot that were rewritten to a replica's state, with their original stamps on that replica.

    The next replica may have a later change from the same epoch whose stamp is still below the rewritten one.
    """

    synced_epoch: int  # the replica's synced epoch
    stamps: dict[bytes, int]


class TakeoverPuller:
    """The slots that a primary is pulling during takeover."""

    def __init__(self, primary: QuorumPrimary) -> None:
        self._primary = primary
        self._planned_pulls: dict[int, Pull] = {}
        # The slots still to request from each node.
        self._pulls: defaultdict[int, Pulls[Pull]] = defaultdict(partial(Pulls, QUORUM_PULLS_COUNT))
        self._rewritten: dict[int, _Rewritten] = {}

    def add(self, slots: Iterable[int], effect: Pull) -> None:
        """Queue slots to pull from a replica (`hypercache.replication.quorum.model.takeover.Pull`)."""
        planned_pulls = dict.fromkeys(slots, effect)
        self._planned_pulls.update(planned_pulls)
        self._pulls[effect.node].add(effect, planned_pulls)

    def forget(self, slots: Iterable[int]) -> None:
        """Cancel the pulls of these slots."""
        removed = set(slots)
        for slot in removed.intersection(self._rewritten):
            del self._rewritten[slot]
        for slot in removed.intersection(self._planned_pulls):
            del self._planned_pulls[slot]
        for pulls in self._pulls.values():
            pulls.discard(removed)

    def send(self) -> None:
        """Send the pulls that are due."""
        for node_id, pulls in list(self._pulls.items()):
            while pulls.is_due:
                self._request(node_id, pulls)

    def _request(self, node_id: int, pulls: Pulls[Pull]) -> None:
        """Request a batch of slots that have the same `Pull` effect."""
        primary = self._primary
        effect, due = pulls.begin(QUORUM_PULL_SLOTS_COUNT)
        # An epoch may have chosen another replica or pull kind since.
        requested = {slot: self._planned_pulls[slot] for slot in due if self._planned_pulls.get(slot) == effect}
        if not requested:
            pulls.end()
            return
        slots = tuple([LevelSlot(slot, effect.synced_epoch) for slot in requested])
        message = QuorumPull(
            primary.view, OVERWRITE_PULL if effect.overwrite else LATER_PULL, primary.store.name, slots, self._known(requested)
        )
        epochs = {slot: primary.epochs[slot] for slot in requested}
        if not primary.request(node_id, message, partial(self._on_response, effect, primary.view, requested, epochs)):
            pulls.end()
            # The epochs try other replicas after their timeout.
            pulls.clear()

    def _on_response(
        self, effect: Pull, view: int, requested: dict[int, Pull], epochs: dict[int, Epoch], response: Message | None
    ) -> None:
        primary, node_id = self._primary, effect.node
        self._pulls[node_id].end()
        if isinstance(response, QuorumRecords) and view == primary.view:
            current = {
                each.slot
                for each in response.slots
                if each.slot in requested
                and primary.epoch_groups.is_in(each.slot, epochs[each.slot])
                and self._planned_pulls.get(each.slot) is requested[each.slot]
                and primary.epochs[each.slot].phase is Phase.PULLING
            }
            for record in response.records:
                slot = slot_of(record.key)
                if slot in current:
                    self._adopt(record, slot, effect)
            for epoch, slots in primary.epoch_groups.sorted(current).items():
                primary.deliver(epoch, slots, lambda each: each.pulled(node_id, primary.now()))
            for slot in current.intersection(self._rewritten):
                if slot not in primary.epochs or primary.epochs[slot].phase is not Phase.PULLING:
                    del self._rewritten[slot]
            answered = {each.slot for each in response.slots}
            if answered:
                self._pulls[node_id].add(effect, [slot for slot in requested if slot not in answered and slot in primary.epochs])
        primary.schedule_send()

    def _original_stamps(self, slot: int, effect: Pull) -> dict[bytes, int]:
        """Return the original stamps of rewritten keys, which replace the local stamps when comparing with a replica."""
        found = self._rewritten.get(slot)
        return found.stamps if found is not None and found.synced_epoch == effect.synced_epoch else {}

    def _known(self, requested: dict[int, Pull]) -> tuple[KnownKey, ...]:
        """Return the local keys and stamps to send with a pull."""
        held = known_keys(self._primary.store, requested)
        original = {key: stamp for slot, effect in requested.items() for key, stamp in self._original_stamps(slot, effect).items()}
        return tuple([KnownKey(*halves(original[each.key]), each.key) if each.key in original else each for each in held])

    def _adopt(self, record: QuorumRecord, slot: int, effect: Pull) -> None:
        """Apply a replica's record if it is later, or if the replica's data takes precedence over the local data."""
        store, key, stamp = self._primary.store, record.key, stamp_in(record)
        held, original = store.last_stamp(key), self._original_stamps(slot, effect)
        if stamp > held:
            apply_if_newer(store, record)
            original.pop(key, None)
        elif stamp < held and (effect.overwrite or stamp > original.get(key, held)):
            rewrite(store, key, record, held)
            original[key] = stamp
            self._rewritten[slot] = _Rewritten(effect.synced_epoch, original)

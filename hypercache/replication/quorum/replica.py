"""What a node does as a replica of the slots of one store of level `quorum` (docs/internals/quorum.md)."""

from __future__ import annotations

from collections import defaultdict
from functools import partial
from typing import TYPE_CHECKING

from hypercache.changes.record_batches import apply_newer_records
from hypercache.changes.record_codec import AMENDED, TOMBSTONE, latest_stamp_in, stamp_in
from hypercache.changes.stamps import halves, is_too_far_ahead
from hypercache.limits import (
    CLOCK_SKEW_MAX_SECONDS,
    QUORUM_PULL_KEYS_COUNT,
    QUORUM_PULL_SLOTS_COUNT,
    QUORUM_PULLS_COUNT,
)
from hypercache.replication.quorum.records import (
    LEVEL_PULL,
    WHOLE_PULL,
    amend,
    answer_pull,
    digests_of,
    known,
    stamp_of,
    stamps_of,
    take,
)
from hypercache.replication.quorum.slot_columns import digests_of_bytes, slots_as_bytes, slots_of_bytes
from hypercache.replication.sync.pulls import Pulls, later
from hypercache.slots import SLOTS
from hypercache.wire import ErrorCode, Status
from hypercache.wire.messages import (
    GenericError,
    HeldSlots,
    LaterRecord,
    LevelSlot,
    QuorumCompare,
    QuorumCompared,
    QuorumLevel,
    QuorumPull,
    QuorumRecords,
    QuorumWrite,
    QuorumWritten,
)

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.replication.quorum.contracts import QuorumNode
    from hypercache.replication.quorum.model.views import SlotViews
    from hypercache.store import Keyspace, Store
    from hypercache.wire import Message

_SKEW_MAX_MS = int(CLOCK_SKEW_MAX_SECONDS * 1000)
_SLACK_SHARE = 8
"""Of the bounds of memory, so much more is taken of primaries."""


class QuorumReplica:
    """A node's part as a replica: it holds what primaries write, tells its synced epochs, and pulls what it lacks.

    Who asks goes by the same ring version as this node does: `hypercache.replication.quorum.manager` sees to that.

    Attributes:
        skewed: changes that were refused since their stamps are too far ahead.
        caught_up: 1 for each slot that this start was found to hold as a primary does: what it brought along may lack what others
            have acknowledged since.
        in_takeover: 1 for each slot whose primary was still taking it over when it last compared.
        takeover_seen_at: when a slot was last added to these, in seconds.
    """

    def __init__(self, node: QuorumNode, keyspace: Keyspace, store: Store, levels: SlotViews) -> None:
        self.skewed = 0
        self.caught_up = bytearray(SLOTS)
        self.in_takeover = bytearray(SLOTS)
        self.takeover_seen_at = 0.0
        self._node = node
        self._keyspace = keyspace
        self._store = store
        self._levels = levels
        # The slots that each primary is to be asked for.
        self._pulls: defaultdict[int, Pulls[int]] = defaultdict(partial(Pulls, QUORUM_PULLS_COUNT))

    def compare(self, node_id: int, message: QuorumCompare) -> QuorumCompared | GenericError:
        """Say the synced epochs of slots, and whether they hold the same as the primary's."""
        levels, caught_up = self._levels, self.caught_up
        in_takeover = self.in_takeover
        lacking: list[int] = []
        held: dict[tuple[int, bool], list[int]] = {}
        for each in message.slots:
            slots, theirs, epoch = slots_of_bytes(each.slots), digests_of_bytes(each.digests), each.tenure
            if len(slots) != len(theirs) or max(slots, default=0) >= SLOTS:
                return GenericError(ErrorCode.MALFORMED_MESSAGE, 0, "there is no such slot, or not a digest for each")
            for slot, digest, other in zip(slots, digests_of(self._store, slots), theirs, strict=True):
                equal = digest == other
                if epoch:
                    in_takeover[slot] = 0
                elif not in_takeover[slot]:
                    in_takeover[slot], self.takeover_seen_at = 1, self._node.seconds()
                if equal and epoch:
                    levels.reach(slot, epoch)
                    caught_up[slot] = 1
                level = levels.level(slot)
                if (level, equal) in held:
                    held[level, equal].append(slot)
                else:
                    held[level, equal] = [slot]
                if epoch > level or (not equal and (each.repair or (epoch and not caught_up[slot]))):
                    lacking.append(slot)
        self._pulls[node_id].add(LEVEL_PULL, lacking)
        if self._pulls[node_id]:
            self._node.call_later(self._pull, node_id)
        return QuorumCompared(tuple([HeldSlots(level, equal, slots_as_bytes(slots)) for (level, equal), slots in held.items()]))

    def write(self, node_id: int, message: QuorumWrite) -> QuorumWritten:
        """Hold what the primary has written; say what is held under a later stamp, or is to be sent whole."""
        store, keyspace = self._store, self._keyspace
        bounded = bool(keyspace.maxmemory or store.maxmemory)
        ahead = []
        # What one command has changed is taken whole, or not at all.
        if is_too_far_ahead(latest_stamp_in(message.records), store.now_ms, _SKEW_MAX_MS):
            self.skewed += 1
            return QuorumWritten(Status.RETRY_LATER, ())
        if (
            bounded
            and any(record.kind != TOMBSTONE for record in message.records)
            and not (keyspace.make_room(store) or self._has_slack())
        ):
            return QuorumWritten(Status.RETRY_LATER, ())
        records = message.records
        first = 0 if bounded else apply_newer_records(store, records, store.now_ms + _SKEW_MAX_MS)
        for place, record in enumerate(records[first:], first):
            stamp = stamp_in(record)
            if bounded and record.kind != TOMBSTONE:
                keyspace.make_room(store)
            if record.kind == AMENDED:
                amend(store, record, self._node.replay)
            else:
                take(store, record)
            held = stamp_of(store, record.key)
            if held > stamp or (record.kind == AMENDED and held != stamp):
                ahead.append(LaterRecord(place, *halves(held)))
        return QuorumWritten(Status.SUCCESS, tuple(ahead))

    def _has_slack(self) -> bool:
        """Say whether little more is held than memory allows: so that a primary refuses writes before replicas hold them up."""
        return all(
            not whose.maxmemory or whose.used_bytes() <= whose.maxmemory + whose.maxmemory // _SLACK_SHARE
            for whose in (self._store, self._keyspace)
        )

    def copy(self, message: QuorumPull) -> QuorumRecords:
        """Give a primary that takes over what is held of slots whose synced epoch is as it says."""
        store = self._store

        def owed(asked: LevelSlot, theirs: Mapping[bytes, int]) -> list[bytes] | None:
            if self._levels.level(asked.slot) != asked.level:
                return None
            # Of what the other alone knows this one may have forgotten the deletion itself, and still know that there was one.
            ours = stamps_of(store, (*store.slot_keys(asked.slot), *theirs))
            return later(ours, theirs) + (later(theirs, ours) if message.kind == WHOLE_PULL else [])

        slots, records = answer_pull(store, message, owed)
        return QuorumRecords(0, tuple(slots), records)

    # Pulling

    def resume(self) -> None:
        """Ask again for what could not be had: another version of the ring is in force, or a link is back."""
        for node_id, pulls in self._pulls.items():
            if pulls and self._node.is_linked(node_id):
                self._node.call_later(self._pull, node_id)

    def _pull(self, node_id: int) -> None:
        """Ask a primary for what is lacking, a few slots at a time."""
        pulls = self._pulls[node_id]
        while pulls.is_due:
            _, slots = pulls.begin(QUORUM_PULL_SLOTS_COUNT, QUORUM_PULL_KEYS_COUNT, self._store.count_in_slot)
            view = self._node.version
            asked = tuple([LevelSlot(slot, 0) for slot in slots])
            message = QuorumPull(view, LEVEL_PULL, self._store.name, asked, tuple(known(self._store, slots)))
            if not self._node.ask(node_id, message, partial(self._pulled, node_id, view, slots)):
                pulls.end()
                # A primary does not ask again of a replica that is in sync with its epoch.
                pulls.add(LEVEL_PULL, slots)
                return

    def _pulled(self, node_id: int, view: int, asked: list[int], answer: Message | None) -> None:
        """Take what the primary has; all of it is here then."""
        pulls = self._pulls[node_id]
        pulls.end()
        if not isinstance(answer, QuorumRecords) or view != self._node.version:
            # Of two nodes one was ahead. Nobody else would ask for this: the primary counts who is in sync with its epoch.
            pulls.add(LEVEL_PULL, asked)
            if view == self._node.version:
                return
        else:
            for record in answer.records:
                take(self._store, record)
            for each in answer.slots:
                self._levels.reach(each.slot, each.level)
                self.caught_up[each.slot] = 1
            if answer.slots:
                self._tell_in_sync(node_id, QuorumLevel(view, answer.number, self._store.name))
                pulls.add(LEVEL_PULL, set(asked).difference([each.slot for each in answer.slots]))
        self._pull(node_id)

    def _tell_in_sync(self, node_id: int, message: QuorumLevel) -> None:
        """Tell a primary that all is held, once the disk has it; it asks again where that cannot be."""

        def done(durable: bool) -> None:
            if durable:
                self._node.tell(node_id, message)

        if not self._node.keeping.wait(done):
            done(True)

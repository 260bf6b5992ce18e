"""What is under way to bring one member in sync: comparing digests, and pulling the slots that differ, a few at a time."""

from __future__ import annotations

from collections import deque
from functools import partial
from itertools import compress
from typing import TYPE_CHECKING, Any, Final

from hypercache.backoff import Backoff
from hypercache.errors import HyperCacheError, LinkLostError, RequestError
from hypercache.limits import (
    ANTI_ENTROPY_DIFFERING_MAX_COUNT,
    ANTI_ENTROPY_DIGESTS_COUNT,
    ANTI_ENTROPY_DIGESTS_RECORDS_COUNT,
    ANTI_ENTROPY_PULL_RECORDS_COUNT,
    ANTI_ENTROPY_PULLS_COUNT,
    ANTI_ENTROPY_RETRY_FIRST_SECONDS,
    ANTI_ENTROPY_RETRY_MAX_SECONDS,
    ANTI_ENTROPY_SLOTS_COUNT,
    ANTI_ENTROPY_SLOTS_FIRST_COUNT,
    HANDOVER_RETRY_SECONDS,
)
from hypercache.replication.sync.diff import KNOWN_RECORD_BYTES, known_records
from hypercache.replication.sync.pulls import Pulls, batch
from hypercache.replication.sync.transfer import RecordTransfer
from hypercache.slots import flags_of, slots_in
from hypercache.wire import ErrorCode, Extension, More, Status
from hypercache.wire.messages import DigestRequest, DigestResponse, GenericError, PulledSlot, SlotDigest, SlotPull, SlotPullResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.wire import Message

_ASKING_MAX: Final = 4
_FIXED_BYTES: Final = 512
READS_PER_WRITE: Final = 4
"""So many records that are only looked at cost about as much as one that is written."""


class SyncJob:
    """Brings one member in sync with this node in some slots.

    Args:
        done: called once, with this, and whether all is in sync.

    Attributes:
        node_id: as given.
        slots: those that are compared, ascending.
        pulled: how many slots were found to differ, and are in sync now.
        over: it has ended.
    """

    def __init__(
        self,
        anti_entropy: AntiEntropy,
        node_id: int,
        done: Callable[[SyncJob, bool], None],
        *,
        urgent: bool = False,
    ) -> None:
        self.node_id = node_id
        self.slots: tuple[int, ...] = ()
        self.pulled = 0
        self.over = False
        self._anti_entropy = anti_entropy
        self._done = done
        self._urgent = urgent
        # (store, slots) to compare; no slots: first find out which ones the member has.
        self._chunks: deque[tuple[str, tuple[int, ...]]] = deque()
        # `slots` as a number (`hypercache.slots.slots_in`).
        self._among = 0
        self._pulls: Pulls[str] = Pulls(ANTI_ENTROPY_PULLS_COUNT)
        self._again: list[tuple[str, tuple[int, ...]]] = []
        self._again_chunks: list[tuple[str, tuple[int, ...]]] = []
        self._asking = 0
        # How many slots one pull asks for.
        self._at_once = ANTI_ENTROPY_SLOTS_FIRST_COUNT
        # How many records went to and fro; whether the next step waits for its turn.
        self._moved = 0
        self._queued = False
        first_delay = HANDOVER_RETRY_SECONDS if urgent else ANTI_ENTROPY_RETRY_FIRST_SECONDS
        self._backoff = Backoff(first_delay, ANTI_ENTROPY_RETRY_MAX_SECONDS)
        self._retries = 0
        self._timer: Any = None

    def compare(self, stores: Iterable[str], slots: Iterable[int]) -> None:
        """Compare these slots of these stores, and pull those that differ."""
        self.slots = tuple(sorted(slots))
        self._among = flags_of(self.slots)
        # First of each which slots the member has; the digests of those that both have follow.
        self._chunks.extend((name, ()) for name in stores)
        self._begin()

    def pull(self, places: Iterable[tuple[str, int]]) -> None:
        """Pull these slots: (store, slot) each."""
        for name, slot in places:
            self._pulls.add(name, (slot,))
        self._begin()

    def give_up(self) -> None:
        """End it: the member went away."""
        self._finish(in_sync=False)

    # Inside

    def _begin(self) -> None:
        self._anti_entropy.replicator.send_floors(self.node_id)
        # Not at once, so that who began it has it in hand before it ends.
        self._timer = self._anti_entropy.clock.callLater(0, self._go_on)

    def _go_on(self) -> None:
        """Have the next thing asked, where more may be under way; where nothing is left, it is over."""
        self._timer = None
        if self.over or self._queued:
            return
        if self._may_compare or self._pulls.is_due:
            self._queued = True
            self._anti_entropy.slices.add(self._step, urgent=self._urgent)
        elif self._asking or self._pulls.under_way:
            return
        elif self._again or self._again_chunks:
            self._call_later(self._backoff.delay(self._retries), self._retry)
            self._retries += 1
        else:
            self._finish(in_sync=True)

    @property
    def _may_compare(self) -> bool:
        return bool(self._chunks) and self._asking < _ASKING_MAX and len(self._pulls) < ANTI_ENTROPY_DIFFERING_MAX_COUNT

    def _step(self) -> int:
        """Ask for one thing; return about how many records were looked at."""
        self._queued = False
        if self.over:
            return 0
        try:
            looked = self._ask_digests() if self._may_compare else self._ask_slots()
        except HyperCacheError:
            # Nothing can be asked over the link: it is about to be lost, or has too much to do.
            self._finish(in_sync=False)
            return 0
        self._go_on()
        return looked // READS_PER_WRITE

    def _retry(self) -> None:
        again, self._again = self._again, []
        for name, slots in again:
            self._pulls.add(name, slots)
        chunks, self._again_chunks = self._again_chunks, []
        self._chunks.extend(chunks)
        self._go_on()

    def _call_later(self, seconds: float, function: Callable[[], None]) -> None:
        if self._timer is None or not self._timer.active():
            self._timer = self._anti_entropy.clock.callLater(seconds, function)

    def _finish(self, *, in_sync: bool) -> None:
        if self.over:
            return
        self.over = True
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._anti_entropy.forget(self)
        self._done(self, in_sync)

    def _ask(self, message: Message, sink: Callable[[int, Any], None]) -> None:
        """Send a request that says which ring this node goes by.

        Raises:
            RequestError: it cannot be sent.
            MessageTooLargeError: the member would not take it.
        """
        link = self._anti_entropy.replicator.link_to(self.node_id)
        if link is None:
            raise LinkLostError(f"node {self.node_id} is away")
        view = self._anti_entropy.replicator.ring.view.version
        link.ask(message, sink, timeout=link.factory.settings.bulk_timeout, extension=Extension(more=More(view=view)))

    # Digests

    def _ask_digests(self) -> int:
        """Have some slots compared; return how many records they have."""
        name, due = self._chunks.popleft()
        store = self._anti_entropy.keyspace.stores.get(name)
        count_in = store.count_in_slot if store is not None else None
        slots = tuple(batch(due, ANTI_ENTROPY_DIGESTS_COUNT, ANTI_ENTROPY_DIGESTS_RECORDS_COUNT, count_in))
        if len(slots) < len(due):
            self._chunks.appendleft((name, due[len(slots) :]))
        digest_of = self._anti_entropy.digest_of
        digests = tuple([SlotDigest(slot, digest_of(name, slot)) for slot in slots])
        self._asking += 1
        self._ask(DigestRequest(True, name, digests), partial(self._digests_told, name, slots))
        return sum(map(count_in, slots)) if count_in is not None else 0

    def _digests_told(self, name: str, slots: tuple[int, ...], number: int, answer: Message | RequestError) -> None:
        self._asking -= 1
        if self.over:
            return
        if isinstance(answer, DigestResponse):
            if slots:
                self._pulls.add(name, compress(slots, answer.slots))
            else:
                self._compare_with(name, answer.slots)
        elif isinstance(answer, LinkLostError):
            self._finish(in_sync=False)
            return
        elif isinstance(answer, GenericError) and answer.error_code == ErrorCode.MESSAGE_TOO_LARGE and not slots:
            # No frame that the member sends can tell of all slots.
            self._chunks.append((name, self.slots))
        else:
            self._again_chunks.append((name, slots))
        self._go_on()

    def _compare_with(self, name: str, theirs: bytes) -> None:
        """Have the slots compared that the member has too; those that one of both has differ."""
        own = self._anti_entropy.slots_of(name) & self._among
        told = int.from_bytes(theirs) & self._among
        if own != told:
            self._pulls.add(name, slots_in(own ^ told))
        if own & told:
            self._chunks.append((name, tuple(slots_in(own & told))))

    # Slots

    def _ask_slots(self) -> int:
        """Say what is held of some slots, and ask for the rest; return how many records are held."""
        name, due = self._pulls.begin(self._at_once)
        slots = tuple(due)
        anti_entropy = self._anti_entropy
        link = anti_entropy.replicator.link_to(self.node_id)
        records = known_records(anti_entropy.keyspace.stores.get(name), slots)
        told = link is None or len(records) * KNOWN_RECORD_BYTES + _FIXED_BYTES <= link.longest[SlotPull.TYPE]
        pull = SlotPull(name, tuple(map(PulledSlot, slots)), records if told else ())
        self._ask(pull, partial(self._slots_told, name, slots, told))
        return len(records)

    def _slots_told(self, name: str, slots: tuple[int, ...], told: bool, number: int, answer: Message | RequestError) -> None:
        if self.over:
            return
        if not isinstance(answer, SlotPullResponse) or answer.status != Status.SUCCESS:
            if isinstance(answer, LinkLostError):
                self._finish(in_sync=False)
                return
            self._slots_done(name, slots, in_sync=False)
            return
        # What did not fit into the question is sent whole: the member knows of none of it.
        everything = answer.everything or not told
        self._moved += answer.sent
        if everything or answer.wanted:
            wanted = None if everything else {each.key_hash for each in answer.wanted}
            self._anti_entropy.slices.add(partial(self._ship, name, slots, wanted), urgent=self._urgent)
        else:
            self._slots_done(name, slots, in_sync=True)

    def _ship(self, name: str, slots: tuple[int, ...], wanted: set[int] | None) -> int:
        """Send the member what it lacks of some slots: the keys with these hashes; None for all."""
        if self.over:
            return 0
        anti_entropy = self._anti_entropy
        keys = anti_entropy.keys_of(name, slots, wanted)

        def sent(count: int, complete: bool) -> None:
            anti_entropy.records += count
            self._moved += count
            self._slots_done(name, slots, in_sync=complete)

        if keys:
            RecordTransfer(anti_entropy, self.node_id, name, keys, sent, urgent=self._urgent)
        else:
            self._slots_done(name, slots, in_sync=True)
        return len(keys) // READS_PER_WRITE

    def _slots_done(self, name: str, slots: tuple[int, ...], *, in_sync: bool) -> None:
        if self.over:
            return
        self._pulls.end()
        if in_sync:
            self.pulled += len(slots)
            self._retries = 0
            self._measure()
        else:
            self._again.append((name, slots))
        self._go_on()

    def _measure(self) -> None:
        """Take more slots at once where they hold little, fewer where they hold much."""
        mean = max(1, self._moved // max(1, self.pulled))
        self._at_once = max(1, min(ANTI_ENTROPY_SLOTS_COUNT, ANTI_ENTROPY_PULL_RECORDS_COUNT // mean))

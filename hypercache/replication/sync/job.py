"""Anti-entropy job with one peer: compares slot digests, then pulls the slots that differ, a few at a time.

The stores that are empty on both nodes cost one request together, and the slots that are empty on both one request per store.
"""

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol

from hypercache.backoff import Backoff
from hypercache.changes.stamps import joined
from hypercache.errors import HyperCacheError, LinkLostError, RequestError
from hypercache.replication._limits import ANTI_ENTROPY_RETRY_FIRST_SECONDS
from hypercache.replication.sync._floors import AwaitedFloors
from hypercache.replication.sync._limits import (
    ANTI_ENTROPY_DIFFERING_MAX_COUNT,
    ANTI_ENTROPY_DIGESTS_COUNT,
    ANTI_ENTROPY_DIGESTS_RECORDS_COUNT,
    ANTI_ENTROPY_PULL_RECORDS_COUNT,
    ANTI_ENTROPY_PULLS_COUNT,
    ANTI_ENTROPY_RETRY_MAX_SECONDS,
    ANTI_ENTROPY_SLOTS_COUNT,
    ANTI_ENTROPY_SLOTS_FIRST_COUNT,
    HANDOVER_RETRY_SECONDS,
)
from hypercache.replication.sync._used_stores import USED_STORES_REQUEST, used_stores_in
from hypercache.replication.sync.diff import REMOVED_AT_PRIMARY, REMOVED_BEFORE_HANDOVER, listed_records, slot_pull
from hypercache.replication.sync.pulls import Pulls, batch
from hypercache.replication.sync.transfer import RecordTransfer, send_in_unit
from hypercache.slots import flags_of, slots_in, without
from hypercache.wire import ErrorCode, Extension, More, Status
from hypercache.wire.messages import DigestRequest, DigestResponse, GenericError, SlotDigest, SlotPullResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Sequence

    from hypercache.replication.sync._packed_pull import PackedPull
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.wire import Message

_DIGEST_REQUESTS_MAX: Final = 4
_CHUNK_SLOTS_COUNT: Final = 512
READS_PER_WRITE: Final = 4
"""Examining this many records costs about as much as writing one."""


class Replacer(Protocol):
    """Takes the place of sending records to a primary that replaces this node's copy (docs/internals/copies.md)."""

    @property
    def lacks_memory(self) -> bool:
        """Whether this node has refused records for lack of memory since it was last settled."""

    def replaced_slots(self, node_id: int, name: str) -> int:
        """Return the slots of a store in which a member is such a primary (`hypercache.slots.slots_in`)."""

    def not_awaited(self, node_id: int, name: str, slots: int) -> int:
        """Return those of a store's slots in which this node, their new primary, will replace a member's copy."""

    def replace(
        self,
        node_id: int,
        name: str,
        slots: Sequence[int],
        hashes: Collection[int] | None,
        done: Callable[[bool], None],
        *,
        at_once: bool,
    ) -> int:
        """Overwrite the keys with some hashes, or all for None, and return their number. ``done`` gets False for a retry.

        With ``at_once``, it drops them instead of waiting for the member's versions.
        """

    def check_floors(self, node_id: int) -> bool:
        """Send a member the floors of its unsharded stores, and return True while it has yet to decide on one."""


class SyncJob:
    """Syncs some slots between this node and one member.

    Args:
        done: called once, with the job and whether all slots are in sync.
        retries: whether it repeats what was refused. Otherwise it tries each slot once, and counts as failed.

    Attributes:
        stores: the stores to compare.
        slot_set: the slots to compare (`hypercache.slots.slots_in`).
        excused: by store, those that a handover has left out.
        pulled: number of slots that differed and are now in sync.
        has_skipped: whether the member has not got the records of some slot, because it did not hold it.
        is_out_of_memory: whether it has failed because nobody can make room for the member's records.
        over: whether the job has ended.
    """

    def __init__(
        self,
        anti_entropy: AntiEntropy,
        node_id: int,
        done: Callable[[SyncJob, bool], None],
        *,
        urgent: bool = False,
        retries: bool = True,
    ) -> None:
        self.node_id = node_id
        self.stores: tuple[str, ...] = ()
        self.slot_set = 0
        self.excused: dict[str, int] = {}
        self.pulled = 0
        self.has_skipped = self.is_out_of_memory = self.over = False
        self._anti_entropy = anti_entropy
        self._done = done
        self._urgent = urgent
        self._may_retry = retries
        self._is_repair = False
        self._floors = AwaitedFloors(anti_entropy, node_id)
        # (store, slots) to compare. Empty slots mean: first query which slots the member has.
        self._chunks: deque[tuple[str, tuple[int, ...]]] = deque()
        self._empty_stores: list[str] = []  # those that are empty here, until the member is asked which of them it has
        self._pulls: Pulls[str] = Pulls(ANTI_ENTROPY_PULLS_COUNT)
        # The (store, slot) pairs of which the member has got what it wanted. A node that is behind pulls them once more: the member
        # may have discarded those versions, and the ones that have expired here were not sent.
        self._offered: set[tuple[str, int]] = set()
        self._retry_pulls: list[tuple[str, tuple[int, ...]]] = []
        self._retry_chunks: list[tuple[str, tuple[int, ...]]] = []
        self._retry_empty_stores: list[str] = []
        self._digests_in_flight = 0
        # Slots per pull.
        self._slots_per_pull = ANTI_ENTROPY_SLOTS_FIRST_COUNT
        # Number of records transferred in both directions, and whether the next step is queued in the scheduler.
        self._moved = 0
        self._queued = False
        self._has_sent = False
        first_delay = HANDOVER_RETRY_SECONDS if urgent else ANTI_ENTROPY_RETRY_FIRST_SECONDS
        self._backoff = Backoff(first_delay, ANTI_ENTROPY_RETRY_MAX_SECONDS)
        self._retries = 0
        self._timer: Any = None

    @property
    def slots(self) -> tuple[int, ...]:
        """The slots to compare, in ascending order."""
        return tuple(slots_in(self.slot_set))

    def compare(self, stores: Iterable[str], slots: int) -> None:
        """Compare a slot set of these stores, and pull the slots that differ."""
        self.stores, self.slot_set = tuple(stores), slots
        # First query each store's nonempty slots, then compare digests of the slots that both nodes have.
        for name in self.stores:
            if len(self.stores) > 1 and self._anti_entropy.is_empty(name):
                self._empty_stores.append(name)
            else:
                self._chunks.append((name, ()))
        self._begin()

    def pull(self, pairs: Iterable[tuple[str, int]]) -> None:
        """Repair these (store, slot) pairs."""
        self._is_repair = True
        for name, slot in pairs:
            self._pulls.add(name, (slot,))
        self._begin()

    def pull_again(self, name: str, slots: int) -> None:
        """Pull those of a slot set that this job compares, because this node has dropped records of them."""
        if self._has_sent:
            self._pulls.add(name, slots_in(slots & self.slot_set))

    @property
    def is_pulling(self) -> bool:
        """Whether a pull is in flight."""
        return bool(self._pulls.in_flight)

    def abort(self) -> None:
        """Abort the job because the member has disconnected."""
        self._finish(in_sync=False)

    @property
    def has_retried(self) -> bool:
        """Whether the member has refused or failed a part of the job."""
        return self._retries > 0

    def retry_soon(self) -> None:
        """Restart the back-off, because the cause of the member's refusals may have ended."""
        if not self._retries:
            return
        self._retries = 1
        timer, delay = self._timer, self._backoff.first
        if timer is not None and timer.active() and timer.getTime() > self._anti_entropy.clock.seconds() + delay:
            timer.reset(delay)

    # Internals

    def _begin(self) -> None:
        self._floors.send()
        # Deferred, so that the caller has the job object before it can finish.
        self._timer = self._anti_entropy.clock.callLater(0, self._await_floors)

    def _await_floors(self) -> None:
        if self._floors.delay_start():
            self._timer = self._anti_entropy.clock.callLater(HANDOVER_RETRY_SECONDS, self._await_floors)
        else:
            self._advance()

    def _replaced(self, name: str, slots: Iterable[int]) -> list[int]:
        replacer = self._anti_entropy.replacer
        replaced = 0 if replacer is None else replacer.replaced_slots(self.node_id, name)
        return list(slots_in(replaced & flags_of(slots))) if replaced else []

    def _advance(self) -> None:
        """Schedule the next step if the windows allow, or finish if no work is left."""
        self._timer = None
        if self.over or self._queued:
            return
        if self._may_compare or self._pulls.is_due:
            self._queued = True
            self._anti_entropy.slices.add(self._step, urgent=self._urgent)
        elif self._digests_in_flight or self._pulls.in_flight:
            return
        elif not self._may_retry:
            self._finish(in_sync=False)
        elif self._retry_pulls or self._retry_chunks or self._retry_empty_stores or self._floors.delay_end(self.stores):
            self._call_later(self._backoff.delay(self._retries), self._retry)
            self._retries += 1
        else:
            self._finish(in_sync=True)

    @property
    def _may_compare(self) -> bool:
        return (
            bool(self._chunks or self._empty_stores)
            and self._digests_in_flight < _DIGEST_REQUESTS_MAX
            and len(self._pulls) < ANTI_ENTROPY_DIFFERING_MAX_COUNT
        )

    def _step(self) -> int:
        """Send one request. Returns the approximate cost in records."""
        self._queued = False
        if self.over:
            return 0
        try:
            checked = self._request_digests() if self._may_compare else self._request_slots()
        except HyperCacheError:
            # The link is closing or overloaded.
            self._finish(in_sync=False)
            return 0
        self._advance()
        self._has_sent = True
        return checked // READS_PER_WRITE

    def _retry(self) -> None:
        again, self._retry_pulls = self._retry_pulls, []
        replacer = self._anti_entropy.replacer if self._urgent else None
        for name, slots in again:
            # A handover covers several stores, and this node refuses the records of those in which it does not await the member.
            excused = 0 if replacer is None else replacer.not_awaited(self.node_id, name, flags_of(slots))
            self.excused[name] = self.excused.get(name, 0) | excused
            self._pulls.add(name, slots_in(flags_of(slots) ^ excused) if excused else slots)
        chunks, self._retry_chunks = self._retry_chunks, []
        self._chunks.extend(chunks)
        self._empty_stores, self._retry_empty_stores = self._retry_empty_stores, []
        self._advance()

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
        if in_sync:
            self._anti_entropy.completed(self)
        self._done(self, in_sync)

    def _request(self, message: Message, sink: Callable[[int, Any], None], stamp: int = 0) -> None:
        """Send a request that carries this node's ring version.

        Raises:
            RequestError: the request cannot be sent.
            MessageTooLargeError: it exceeds the member's limit.
        """
        link = self._anti_entropy.replicator.link_to(self.node_id)
        if link is None:
            raise LinkLostError(f"node {self.node_id} is away")
        view = self._anti_entropy.replicator.ring.view.version
        link.ask(message, sink, timeout=link.factory.settings.bulk_timeout, extension=Extension(stamp=stamp, more=More(view=view)))

    # Digests

    def _request_digests(self) -> int:
        """Send the digests of the next slots. Returns the cost in records."""
        if self._empty_stores:
            names, self._empty_stores = self._empty_stores, []
            self._digests_in_flight += 1
            self._request(USED_STORES_REQUEST, partial(self._on_used_stores, names))
            return 0
        name, due = self._chunks.popleft()
        store = self._anti_entropy.keyspace.stores.get(name)
        count_in = store.digest_cost if store is not None else None
        slots = tuple(batch(due, ANTI_ENTROPY_DIGESTS_COUNT, ANTI_ENTROPY_DIGESTS_RECORDS_COUNT, count_in))
        if len(slots) < len(due):
            self._chunks.appendleft((name, due[len(slots) :]))
        hashed = sum(map(count_in, slots)) if count_in is not None else 0
        digest_of = self._anti_entropy.digest_of
        digests = tuple([SlotDigest(slot, digest_of(name, slot)) for slot in slots])
        self._digests_in_flight += 1
        self._request(DigestRequest(True, name, digests), partial(self._on_digests, name, slots))
        return hashed + len(slots)

    def _on_used_stores(self, names: list[str], number: int, response: Message | RequestError) -> None:
        self._digests_in_flight -= 1
        if self.over:
            return
        if isinstance(response, LinkLostError):
            self._finish(in_sync=False)
            return
        if isinstance(response, GenericError) and response.error_code == ErrorCode.STALE_RING:
            self._retry_empty_stores = names
        else:
            used, is_empty = used_stores_in(response), self._anti_entropy.is_empty
            self._chunks.extend((name, ()) for name in names if used is None or name in used or not is_empty(name))
        self._advance()

    def _on_digests(self, name: str, slots: tuple[int, ...], number: int, response: Message | RequestError) -> None:
        self._digests_in_flight -= 1
        if self.over:
            return
        if isinstance(response, DigestResponse):
            if slots:
                # Digests leave tombstones out. The member reports the slots of its own, and may lack those of this node.
                store = self._anti_entropy.keyspace.stores.get(name)
                buried = frozenset(() if store is None else store.tombstone_slots())
                self._pulls.add(
                    name, [slot for slot, differs in zip(slots, response.slots, strict=False) if differs or slot in buried]
                )
            else:
                self._compare_with(name, response.slots)
        elif isinstance(response, LinkLostError):
            self._finish(in_sync=False)
            return
        elif isinstance(response, GenericError) and response.error_code == ErrorCode.MESSAGE_TOO_LARGE and not slots:
            # The member's frames are too small for the list of all slots.
            self._chunks.append((name, self.slots))
        else:
            self._retry_chunks.append((name, slots))
        self._advance()

    def _compare_with(self, name: str, remote_slots: bytes) -> None:
        """Queue a comparison of the slots that both nodes have, and a pull of those that only one has."""
        own = self._anti_entropy.slots_of(name) & self.slot_set
        remote = int.from_bytes(remote_slots) & self.slot_set
        if without(remote, own) and not self._urgent:
            # Other slots would get no changes here. A handover takes them all, for a store whose only replica is stopping.
            remote &= own | self._anti_entropy.kept_slots(name)
        if own != remote:
            self._pulls.add(name, slots_in(own ^ remote))
        slots = tuple(slots_in(own & remote))
        chunks = [(name, slots[i : i + _CHUNK_SLOTS_COUNT]) for i in range(0, len(slots), _CHUNK_SLOTS_COUNT)]
        # The member may be comparing the same slots. If the two begin at opposite ends, each lists only half of the keys.
        self._chunks.extend(chunks if self._anti_entropy.replicator.ring.view.own_id < self.node_id else reversed(chunks))

    # Slots

    def _request_slots(self) -> int:
        """Send the summary of the next slots to pull their missing records. Returns the size of the summary."""
        anti_entropy = self._anti_entropy
        store, leftovers = anti_entropy.keyspace.stores.get(self._pulls.next_kind), anti_entropy.leftovers
        count_in = None if store is None else store.count_in_slot
        name, due = self._pulls.begin(self._slots_per_pull, ANTI_ENTROPY_PULL_RECORDS_COUNT, count_in)
        slots = tuple(due)
        link = anti_entropy.replicator.link_to(self.node_id)
        if replaced := self._replaced(name, slots):
            anti_entropy.keyspace.stores[name].forget_slot_floors(replaced)
        records = listed_records(store, slots)
        pull = slot_pull(name, slots, records, link)
        fits, listed_until = pull.number == len(records), 0
        if fits and store is not None and leftovers is not None and leftovers.vouches(store, slots):
            listed_until = store.stamp
        self._request(pull, partial(self._on_pull_response, pull, anti_entropy.replicator.ring.view.version, fits), listed_until)
        return len(records)

    def _on_pull_response(
        self, pull: PackedPull, version: int, summary_fits: bool, number: int, response: Message | RequestError
    ) -> None:
        name, slots = pull.store, tuple([each.slot for each in pull.slots])
        if self.over:
            return
        if isinstance(response, LinkLostError):
            self._finish(in_sync=False)
            return
        if not isinstance(response, SlotPullResponse) or not self._drop_leftovers(pull, version, response):
            self._slots_done(name, slots, in_sync=False)
            return
        is_pulled = response.status == Status.SUCCESS
        if self._urgent and not is_pulled and self._anti_entropy.is_full_until_served(name):
            self.is_out_of_memory = True
            self._finish(in_sync=False)
            return
        # If the summary did not fit in the request, the member saw none of it, so send everything.
        everything = response.everything or (is_pulled and not summary_fits)
        self._moved += response.sent if is_pulled else 0
        if (everything or response.wanted) and not all((name, slot) in self._offered for slot in slots):
            wanted = None if everything else {each.key_hash for each in response.wanted}
            self._anti_entropy.slices.add(partial(self._resolve, name, slots, wanted, is_pulled), urgent=self._urgent)
        else:
            self._slots_done(name, slots, in_sync=is_pulled)

    def _drop_leftovers(self, pull: PackedPull, version: int, response: SlotPullResponse) -> bool:
        """Drop the keys that the member has removed. Return False if the pull, made in a ring version, must be repeated."""
        leftovers, replicator = self._anti_entropy.leftovers, self._anti_entropy.replicator
        is_removed = response.error_code & (REMOVED_BEFORE_HANDOVER if self._urgent else REMOVED_AT_PRIMARY)
        if leftovers is None or not (response.wanted and is_removed):
            return True
        if version != replicator.ring.view.version or replicator.changes.script_suspended():
            return False
        wanted, slots = {each.key_hash for each in response.wanted}, [each.slot for each in pull.slots]
        versions = {each.key_hash: joined(each.hlc, each.origin) for each in pull.records if each.key_hash in wanted}
        leftovers.drop(self.node_id, self._anti_entropy.keyspace.stores[pull.store], slots, versions, is_handover=self._urgent)
        return True

    def _resolve(self, name: str, slots: tuple[int, ...], wanted: set[int] | None, is_pulled: bool) -> int:
        """Deal with the records that the member lacks. After a failed pull, they are dropped if it needs their memory."""
        if self.over:
            return 0
        replacer, replaced = self._anti_entropy.replacer, self._replaced(name, slots)
        if replacer is None or not replaced or not (is_pulled or (replacer.lacks_memory and wanted is not None)):
            if is_pulled:
                return self._send_wanted(name, slots, wanted)
            self._slots_done(name, slots, in_sync=False)
            return 0

        def done(is_replaced: bool) -> None:
            if is_pulled and is_replaced and len(replaced) < len(slots):
                self._send_wanted(name, tuple(slot for slot in slots if slot not in replaced), wanted)
            else:
                self._slots_done(name, slots, in_sync=is_pulled and is_replaced)

        return replacer.replace(self.node_id, name, replaced, wanted, done, at_once=not is_pulled)

    def _send_wanted(self, name: str, slots: tuple[int, ...], wanted: set[int] | None) -> int:
        """Send the member the records with the ``wanted`` key hashes; None selects all keys.

        The ring may have changed since the job began. A member that no longer holds a slot could refuse its records for ever.
        """
        if self.over:
            return 0
        anti_entropy = self._anti_entropy
        held = anti_entropy.held_by(self.node_id, name, slots)
        self.has_skipped |= len(held) < len(slots)
        keys = anti_entropy.keys_of(name, held, wanted)

        def sent(count: int, complete: bool) -> None:
            anti_entropy.records += count
            self._moved += count
            if complete and not self.over and anti_entropy.is_behind():
                self._offered.update((name, slot) for slot in slots)
                self._pulls.add(name, slots)
            # An elected primary evicts nothing before it serves, so it cannot wait for a full member. That one compares again.
            ring = anti_entropy.replicator.ring.view
            self._slots_done(name, slots, in_sync=complete or (self._urgent and ring.own_id not in ring.live))

        if not keys:
            sent(0, True)
        elif not (self._is_repair and send_in_unit(anti_entropy, self.node_id, name, keys, sent)):
            RecordTransfer(anti_entropy, self.node_id, name, keys, sent, urgent=self._urgent)
        return len(keys) // READS_PER_WRITE

    def _slots_done(self, name: str, slots: tuple[int, ...], *, in_sync: bool) -> None:
        if self.over:
            return
        self._pulls.end()
        if in_sync:
            self.pulled += len(slots)
            self._retries = 0
            self._adapt_pull_size()
        else:
            self._retry_pulls.append((name, slots))
        self._advance()

    def _adapt_pull_size(self) -> None:
        """Adapt the slots per pull to the mean number of records per slot."""
        mean = max(1, self._moved // max(1, self.pulled))
        self._slots_per_pull = max(1, min(ANTI_ENTROPY_SLOTS_COUNT, ANTI_ENTROPY_PULL_RECORDS_COUNT // mean))

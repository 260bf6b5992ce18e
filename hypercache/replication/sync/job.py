"""Makes this node's copies of some slots equal to a member's: compares digests, then pulls the slots that differ, a few at a time.

The stores that are empty on both nodes cost one request together, and the slots that are empty on both one request per store.
"""

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from xxhash import xxh64_intdigest

from hypercache.backoff import Backoff
from hypercache.changes.stamps import joined, make_stamp, origin_of
from hypercache.errors import HyperCacheError, LinkLostError, RequestError
from hypercache.limits import TOMBSTONE_SETTLE_SECONDS
from hypercache.replication._requests import in_version
from hypercache.replication.sync._limits import (
    ANTI_ENTROPY_DIFFERING_MAX_COUNT,
    ANTI_ENTROPY_DIGESTS_COUNT,
    ANTI_ENTROPY_DIGESTS_RECORDS_COUNT,
    ANTI_ENTROPY_PULL_RECORDS_COUNT,
    ANTI_ENTROPY_PULLS_COUNT,
    ANTI_ENTROPY_RETRY_FIRST_SECONDS,
    ANTI_ENTROPY_RETRY_MAX_SECONDS,
    ANTI_ENTROPY_SLOTS_COUNT,
    ANTI_ENTROPY_SLOTS_FIRST_COUNT,
)
from hypercache.replication.sync._used_stores import USED_STORES_REQUEST, used_stores_in
from hypercache.replication.sync.diff import NO_OTHER_VERSION, keys_of, listed_records, slot_pull
from hypercache.replication.sync.pulls import Pulls, batch
from hypercache.slots import flags_of, slots_in, without
from hypercache.wire import ErrorCode, Status
from hypercache.wire.messages import DigestRequest, DigestResponse, GenericError, SlotDigest, SlotPullResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from hypercache.replication.sync._packed_pull import KnownRecords
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.wire import Message

_DIGEST_REQUESTS_MAX: Final = 4
_CHUNK_SLOTS_COUNT: Final = 512
_RETRIES: Final = Backoff(ANTI_ENTROPY_RETRY_FIRST_SECONDS, ANTI_ENTROPY_RETRY_MAX_SECONDS)
READS_PER_WRITE: Final = 4
"""Examining this many records costs about as much as writing one."""


class SyncJob:
    """One comparison, in one ring version. It sends the member no data.

    Args:
        missing: by store, the slots to compare (`hypercache.slots.slots_in`). The job removes those that have become equal.
        changing: called before the job drops keys.
        done: called once, with the job and whether all slots are equal. It fails if the member disconnects.
        merges: whether this node keeps the versions that the member lacks.
        last_deletions: the member's `Store.last_deletion`, for the stores in which slots may be equal with different tombstones.

    Attributes:
        has_tried_all: whether each slot has been pulled at least once, if it differs.
    """

    def __init__(
        self,
        anti_entropy: AntiEntropy,
        node_id: int,
        missing: dict[str, int],
        changing: Callable[[], None],
        done: Callable[[SyncJob, bool], None],
        *,
        merges: bool,
        last_deletions: Mapping[str, int] | None = None,
    ) -> None:
        self.node_id = node_id
        self.has_tried_all = False
        self._anti_entropy = anti_entropy
        self._stores = anti_entropy.keyspace.stores
        self._missing = missing
        self._changing = changing
        self._done = done
        self._merges = merges
        self._last_deletions = last_deletions or {}
        self._extension = in_version(anti_entropy.replicator.ring.view.version)
        names = [name for name, slots in missing.items() if slots]
        # The stores that are empty here, until the member is asked which of them it has.
        self._empty_stores = dict.fromkeys(filter(anti_entropy.is_empty, names if len(names) > 1 else ()))
        # (store, slots) to compare. Empty slots mean: first query which slots the member has.
        self._chunks = deque[tuple[str, tuple[int, ...]]]((name, ()) for name in names if name not in self._empty_stores)
        self._pulls: Pulls[str] = Pulls(ANTI_ENTROPY_PULLS_COUNT)
        self._failed: list[Callable[[], object]] = []  # each queues the work of a failed request again
        self._digests_in_flight = 0
        self._slots_per_pull = ANTI_ENTROPY_SLOTS_FIRST_COUNT
        self._pulled_slots = self._pulled_records = self._retries = 0
        self._is_queued = self._is_over = False
        # Deferred, so that the caller has the job before it can finish.
        self._timer: Any = anti_entropy.clock.callLater(0, self._advance)
        anti_entropy.jobs.add(self)

    def abort(self) -> None:
        """End the job as failed."""
        self._finish(has_succeeded=False)

    def _advance(self) -> None:
        """Schedule the next step if the windows allow, or finish if no work is left."""
        if self._is_over or self._is_queued:
            return
        if self._may_compare or self._pulls.is_due:
            self._is_queued = True
            self._anti_entropy.slices.add(self._step)
        elif self._digests_in_flight or self._pulls.in_flight:
            return
        elif self._failed:
            self.has_tried_all = True
            self._timer = self._anti_entropy.clock.callLater(_RETRIES.delay(self._retries), self._retry)
            self._retries += 1
        else:
            self._finish(has_succeeded=True)

    @property
    def _may_compare(self) -> bool:
        return (
            bool(self._chunks or self._empty_stores)
            and self._digests_in_flight < _DIGEST_REQUESTS_MAX
            and len(self._pulls) < ANTI_ENTROPY_DIFFERING_MAX_COUNT
        )

    def _step(self) -> int:
        """Send one request. Returns the approximate cost in records."""
        self._is_queued = False
        if self._is_over:
            return 0
        try:
            checked = self._request_digests() if self._may_compare else self._request_slots()
        except HyperCacheError:
            # The link is closing or overloaded.
            self.abort()
            return 0
        self._advance()
        return checked // READS_PER_WRITE

    def _retry(self) -> None:
        failed, self._failed = self._failed, []
        for queue_again in failed:
            queue_again()
        self._advance()

    def _finish(self, *, has_succeeded: bool) -> None:
        if self._is_over:
            return
        self._is_over = True
        if self._timer.active():
            self._timer.cancel()
        self._anti_entropy.jobs.remove(self)
        self._done(self, has_succeeded)

    def _request(self, message: Message, handle: Callable[[Message | RequestError], None]) -> None:
        """Send a request. Raises RequestError or MessageTooLargeError if that is impossible."""

        def on_response(number: int, response: Message | RequestError) -> None:
            if isinstance(response, LinkLostError):
                self.abort()
            elif not self._is_over:
                handle(response)
                self._advance()

        link = self._anti_entropy.replicator.link_to(self.node_id)
        if link is None:
            raise LinkLostError(f"node {self.node_id} is away")
        link.ask(message, on_response, timeout=link.factory.settings.bulk_timeout, extension=self._extension)

    def _are_equal(self, name: str, slots: int) -> None:
        self._missing[name] = without(self._missing[name], slots)

    # Digests

    def _request_digests(self) -> int:
        """Send the digests of the next slots. Returns the cost in records."""
        self._digests_in_flight += 1
        if self._empty_stores:
            names, self._empty_stores = list(self._empty_stores), {}
            self._request(USED_STORES_REQUEST, partial(self._on_used_stores, names))
            return 0
        name, due = self._chunks.popleft()
        store = self._stores.get(name)
        count_in = store.digest_cost if store is not None else None
        slots = tuple(batch(due, ANTI_ENTROPY_DIGESTS_COUNT, ANTI_ENTROPY_DIGESTS_RECORDS_COUNT, count_in))
        if len(slots) < len(due):
            self._chunks.appendleft((name, due[len(slots) :]))
        hashed = sum(map(count_in, slots)) if count_in is not None else 0
        digest_of = self._anti_entropy.digest_of
        digests = tuple([SlotDigest(slot, digest_of(name, slot)) for slot in slots])
        self._request(DigestRequest(name not in self._last_deletions, name, digests), partial(self._on_digests, name, slots))
        return hashed + len(slots)

    def _on_used_stores(self, names: list[str], response: Message | RequestError) -> None:
        self._digests_in_flight -= 1
        used = used_stores_in(response)
        for name in names:
            if used is None or name in used or not self._anti_entropy.is_empty(name):
                self._chunks.append((name, ()))
            else:
                self._missing[name] = 0

    def _on_digests(self, name: str, slots: tuple[int, ...], response: Message | RequestError) -> None:
        self._digests_in_flight -= 1
        if isinstance(response, DigestResponse) and not slots:
            self._compare_with(name, int.from_bytes(response.slots))
        elif isinstance(response, DigestResponse) and len(response.slots) == len(slots):
            equal = [slot for slot, differs in zip(slots, response.slots, strict=True) if not differs]
            equal = self._without_tombstones(name, equal)
            differing = sorted(set(slots).difference(equal))
            self._pulls.add(name, differing)
            self._are_equal(name, flags_of(equal))
        elif isinstance(response, GenericError) and response.error_code == ErrorCode.MESSAGE_TOO_LARGE and not slots:
            # The member's frames are too small for the list of all slots.
            self._chunks.append((name, tuple(slots_in(self._missing[name]))))
        else:
            self._failed.append(partial(self._chunks.append, (name, slots)))

    def _without_tombstones(self, name: str, slots: Sequence[int]) -> list[int]:
        """Return those of some slots with equal digests that need no pull for the tombstones of this node.

        A young one may be of a deletion that was never committed, and could keep out a primary's next write of its key. It is
        dropped, unless the member has made it during this comparison.
        """
        store, changes = self._stores.get(name), self._anti_entropy.replicator.changes
        if store is None or not store.tombstones:
            return list(slots)
        if name not in self._last_deletions or changes.script_suspended():
            return list(set(slots).difference(store.tombstone_slots()))
        aged = make_stamp(max(0, int((self._anti_entropy.wall() - TOMBSTONE_SETTLE_SECONDS) * 1000)), 0)
        last, young = self._last_deletions[name], store.tombstones_after(slots, aged)
        if keys := [key for key, stamp in young if stamp <= last or origin_of(stamp) != self.node_id]:
            changes.forget_keys(store, keys)
        return list(slots)

    def _compare_with(self, name: str, remote_slots: int) -> None:
        """Queue a comparison of the slots that both nodes have, and a pull of those that only one has."""
        own, remote = self._anti_entropy.slots_of(name) & self._missing[name], remote_slots & self._missing[name]
        self._missing[name] = own | remote
        self._pulls.add(name, slots_in(own ^ remote))
        slots = tuple(slots_in(own & remote))
        self._chunks.extend((name, slots[i : i + _CHUNK_SLOTS_COUNT]) for i in range(0, len(slots), _CHUNK_SLOTS_COUNT))

    # Slots

    def _request_slots(self) -> int:
        """List the keys of the next slots, to get the records that differ. Returns the length of the list."""
        store = self._stores.get(self._pulls.next_kind)
        count_in = None if store is None else store.count_in_slot
        name, slots = self._pulls.begin(self._slots_per_pull, ANTI_ENTROPY_PULL_RECORDS_COUNT, count_in)
        records = listed_records(store, slots)
        pull = slot_pull(name, slots, records, self._anti_entropy.replicator.link_to(self.node_id))
        self._request(pull, partial(self._on_pulled, name, slots, records, pull.number == len(records)))
        return len(records)

    def _on_pulled(
        self, name: str, slots: list[int], listed: KnownRecords, has_fitted: bool, response: Message | RequestError
    ) -> None:
        self._pulls.end()
        if not isinstance(response, SlotPullResponse) or self._anti_entropy.replicator.changes.script_suspended():
            self._failed.append(partial(self._pulls.add, name, slots))
            return
        is_complete = True
        if not self._merges and (response.wanted or response.everything or not has_fitted):
            # Also after a failure, because a full node needs the memory.
            is_listed = has_fitted and not response.everything
            self._drop(name, slots, listed, {each.key_hash for each in response.wanted} if is_listed else None)
            is_complete = is_listed and bool(response.error_code & NO_OTHER_VERSION)
        if response.status != Status.SUCCESS:
            self._failed.append(partial(self._pulls.add, name, slots))
        elif not is_complete:
            self._pulls.add(name, slots)
        else:
            self._are_equal(name, flags_of(slots))
            self._adapt_pull_size(len(slots), response.sent)

    def _drop(self, name: str, slots: list[int], listed: KnownRecords, hashes: set[int] | None) -> None:
        """Drop the listed versions with some key hashes, or all. A key that has changed since has the member's version."""
        store = self._stores.get(name)
        if store is None:
            return
        stamps = {each.key_hash: joined(each.hlc, each.origin) for each in listed if hashes is None or each.key_hash in hashes}
        keys = [key for key in keys_of(store, slots, stamps) if store.last_stamp(key) == stamps[xxh64_intdigest(key)]]
        if keys:
            self._changing()
            self._anti_entropy.replicator.changes.forget_keys(store, keys)

    def _adapt_pull_size(self, slots: int, records: int) -> None:
        """Adapt the slots per pull to the mean number of records per slot, after a pull has succeeded."""
        self._retries = 0
        self._pulled_slots += slots
        self._pulled_records += records
        mean = max(1, self._pulled_records // self._pulled_slots)
        self._slots_per_pull = max(1, min(ANTI_ENTROPY_SLOTS_COUNT, ANTI_ENTROPY_PULL_RECORDS_COUNT // mean))

"""Read-through: loads records from the storage tier, by key on a cache miss, or whole slots page by page."""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, DeferredList, ensureDeferred, fail, gatherResults
from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache.errors import BackendError, BackendUnavailableError, DeadlineError, RequestError
from hypercache.net.outage_log import Outage
from hypercache.resp.execution.local_run import MUST_WAIT
from hypercache.resp.table import Command, Needs
from hypercache.slots import slot_of
from hypercache.storage_tier._limits import (
    STORAGE_FETCH_MAX_COUNT,
    STORAGE_FETCHES_MAX_COUNT,
    STORAGE_LINK_POLL_SECONDS,
    STORAGE_WARM_UP_COUNT,
)
from hypercache.storage_tier.client import StorageClient, first_failure
from hypercache.storage_tier.loading.missing import missing_keys
from hypercache.storage_tier.records import StoredRecord, latest
from hypercache.storage_tier.server.reads import TOO_LARGE
from hypercache.storage_tier.write_behind.back_pressure import BackPressure

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.storage_tier.write_behind.service import WriteBehind
    from hypercache.store import Keyspace, Store
    from hypercache.store.replica import TierRecord

    Done = Callable[[str | None], None]

_log = Logger()
UNREADABLE: Final = "TRYAGAIN the storage tier cannot be read now"
"""Error reply for a miss if the storage tier cannot confirm whether it has the key."""


class _Fetch:
    """A batch of one store's keys that are fetched together, and its waiters."""

    __slots__ = ("asking", "keys", "store", "then", "waiters")

    def __init__(self, store: Store, asking: StorageClient) -> None:
        self.store = store
        self.asking = asking
        # Called after all waiters have been notified.
        self.then: Callable[[], None] | None = None
        self.keys: list[bytes] = []
        # Each waiter with all of its keys; some of them may be in other fetches.
        self.waiters: list[tuple[Done, list[bytes]]] = []


class _FetchGroup:
    """Waits for several fetches, then reports the first error among them."""

    __slots__ = ("_done", "_error", "_remaining")

    def __init__(self, count: int, done: Done) -> None:
        self._remaining = count
        self._error: str | None = None
        self._done = done

    def one(self, error: str | None) -> None:
        self._remaining -= 1
        self._error = self._error or error
        if not self._remaining:
            self._done(self._error)


class ReadThrough:
    """A `hypercache.resp.contracts.Source` that fills misses from the storage tier.

    All reachable storage nodes are queried and the latest stamp wins, because each may lag behind the write-behind queues. A
    storage node that is still being backfilled is not trusted while one that may know more is unreachable. All misses of one
    reactor iteration are batched.

    Args:
        is_complete: returns whether a storage node has a complete copy of a slot.
        is_settled: returns whether the storage nodes have all local records of a store, apart from queued changes.
        has_nodes: returns whether any storage node is a member of the cluster.
        is_linking: returns whether the first link to a storage node is due. A fetch that needs the link waits for it.
    """

    needs: Final = Needs.KEY

    def __init__(
        self,
        links: Callable[[], list[PeerLink]],
        queue: WriteBehind,
        keyspace: Keyspace,
        asking: StorageClient,
        patient: StorageClient,
        *,
        clock: IReactorTime,
        is_complete: Callable[[int, int], bool] = lambda node_id, slot: True,
        is_settled: Callable[[Store], bool] = lambda store: True,
        has_nodes: Callable[[], bool] = lambda: True,
        is_linking: Callable[[], bool] = lambda: False,
    ) -> None:
        self._links = links
        self._has_nodes = has_nodes
        self._is_linking = is_linking
        self._queue = queue
        self._keyspace = keyspace
        self._client = asking
        self._slow_client = patient
        self._clock = clock
        self._outage = Outage(_log, clock, "the storage tier cannot be read", "the storage tier can be read again")
        self.is_complete = is_complete
        self.is_settled = is_settled
        self.pressure = BackPressure(queue, keyspace, lambda store: self.is_settled(store))  # blocks writes while the tier lags
        # Scheduled and running fetches by store and key, so that concurrent misses share one.
        self._fetching: dict[tuple[str, bytes], _Fetch] = {}
        # By store, the batch being collected in this reactor iteration.
        self._buffered: dict[str, _Fetch] = {}
        # By storage node, the link on which floors were fetched, and for which stores.
        self._floors_fetched: dict[int, tuple[PeerLink, set[str]]] = {}
        self.fetched = self.found = 0  # keys requested, and keys found

    def prepare(self, store: Any, entries: Sequence[Command], requests: Sequence[list[bytes]], done: Done) -> bool:
        """Fetch the missing keys that the commands will read."""
        return self._fetch_missing(store, missing_keys(store, entries, requests, self.needs), done)

    def load(self, store: Store, keys: Sequence[bytes], done: Callable[[bool], None]) -> None:
        """Implement `hypercache.store.replica.Backing.load` for a store."""
        pinned = list(dict.fromkeys(keys))

        def on_done(error: str | None) -> None:
            try:
                done(error is None)
            finally:
                store.unpin(pinned)

        store.pin(pinned)
        if not self._fetch_missing(store, [key for key in pinned if store.peek(key) is None], on_done):
            self._queue.later(on_done, None)

    def _fetch_missing(self, store: Store, keys: list[bytes], done: Done) -> bool:
        """Fetch keys that are not in memory. Return False, without calling ``done``, if the tier need not be asked."""
        queue = self._queue
        # A key that is missing here but has a queued change was deleted.
        missing = [key for key in keys if not queue.has_newer(store.name, key)]
        if not missing:
            return False
        if (self._keyspace.maxmemory or store.maxmemory) and not self._keyspace.has_room(store):
            queue.later(done, MUST_WAIT)
            return True
        if len(self._fetching) + len(missing) > STORAGE_FETCHES_MAX_COUNT:
            queue.later(done, UNREADABLE)
            return True
        self._wait(store, missing, done)
        return True

    def fetch(self, store: Store, keys: Iterable[bytes]) -> Deferred[None]:
        """Load keys from the storage tier into a store.

        Fires when the records are in the store. Fails with BackendUnavailableError if no storage node could respond.
        """
        fetched: Deferred[None] = Deferred()
        self._fetch_until_done(store, list(keys), fetched)
        return fetched

    def _fetch_until_done(self, store: Store, keys: list[bytes], fetched: Deferred[None]) -> None:
        def on_done(error: str | None) -> None:
            if error is None:
                fetched.callback(None)
            elif error == MUST_WAIT:
                # Clients' keys took the free memory: try again.
                self._fetch_until_done(store, keys, fetched)
            else:
                fetched.errback(BackendUnavailableError(error))

        self._wait(store, keys, on_done)

    def scan(self, store: Store, places: Sequence[tuple[int, bytes]], count: int) -> Deferred[Any]:
        """Load a page of each slot into a store, from one storage node that has the complete slot.

        ``count`` is the maximum number of records per slot. Fires with the unfinished slots and their next cursors, and the number
        of records applied. Fails if no such storage node is reachable.
        """
        links = self._links()
        by_node: dict[int, list[tuple[int, bytes]]] = {}
        for slot, cursor in places:
            candidates = [link.node_id for link in links if self._is_authoritative({link.node_id}, slot)]
            if not candidates:
                return fail(BackendUnavailableError(f"no reachable storage node is known to have all of slot {slot}"))
            by_node.setdefault(candidates[slot % len(candidates)], []).append((slot, cursor))
        floors = [floor_request for each in links if (floor_request := self._floor_of(each, store)) is not None]
        waiting: Deferred[Any] = DeferredList(floors, fireOnOneErrback=True, consumeErrors=True)

        def request(_: object) -> Deferred[Any]:
            link_by_id = {link.node_id: link for link in links}
            requests = [self._slow_client.parts(link_by_id[node_id], store.name, some, count) for node_id, some in by_node.items()]
            return gatherResults(requests, consumeErrors=True)

        def apply_pages(told: list[list[tuple[bytes, list[StoredRecord]]]]) -> tuple[list[tuple[int, bytes]], int]:
            self._queue.catch_up()
            remaining, applied = [], 0
            for some, parts in zip(by_node.values(), told, strict=True):
                for (slot, _), (cursor, records) in zip(some, parts, strict=True):
                    applied += sum(self._put(store, each) for each in records if not self._queue.has_newer(store.name, each.key))
                    if cursor:
                        remaining.append((slot, cursor))
            return remaining, applied

        return waiting.addCallback(request).addCallbacks(apply_pages, first_failure)

    def read_slots(self, store: Store, slots: Sequence[int], done: Callable[[Sequence[TierRecord] | None], None]) -> None:
        """Implement `hypercache.store.replica.Backing.read_slots` for a store."""

        def on_failure(failure: Failure) -> None:
            if failure.check(BackendError, RequestError):
                self._outage.failed(failure.getErrorMessage())
            else:
                _log.failure("cannot process the storage tier's response", failure)

        reading = ensureDeferred(self._read_slots(store, slots)).addErrback(on_failure)
        reading.addCallback(done).addErrback(partial(_log.failure, "cannot refill slots from the storage tier"))

    async def _read_slots(self, store: Store, slots: Sequence[int]) -> list[TierRecord]:
        """Read slots from all reachable storage nodes, because each may lag behind the others."""
        if not self._has_nodes():
            return []
        links = self._links()
        if not links or not all(self._is_authoritative({link.node_id for link in links}, slot) for slot in slots):
            raise BackendUnavailableError("no reachable storage node is known to have complete data")
        found: list[StoredRecord] = []
        for link in links:
            if (floor_request := self._floor_of(link, store)) is not None:
                await floor_request
            cursors = [(slot, b"") for slot in slots]
            while cursors:
                pages = await self._slow_client.parts(link, store.name, cursors, STORAGE_WARM_UP_COUNT)
                found += [record for _, records in pages for record in records]
                cursors = [(slot, cursor) for (slot, _), (cursor, _) in zip(cursors, pages, strict=True) if cursor]
        self._outage.worked()
        return [(each.key, each.value, each.deadline, each.stamp) for each in latest(found)]

    # Fetching

    def _wait(self, store: Store, keys: list[bytes], done: Done) -> None:
        """Call ``done`` asynchronously once the keys are fetched. Each key has at most one request in flight."""
        name = store.name
        fetches: dict[int, _Fetch] = {}
        for key in keys:
            fetch = self._fetching.get((name, key))
            if fetch is None:
                fetch = self._fetching[name, key] = self._current_batch(store)
                fetch.keys.append(key)
            fetches[id(fetch)] = fetch
        if len(fetches) > 1:
            done = _FetchGroup(len(fetches), done).one
        for fetch in fetches.values():
            fetch.waiters.append((done, keys))

    def _current_batch(self, store: Store) -> _Fetch:
        """Return the store's batch for this reactor iteration, starting a new one if it is full."""
        fetch = self._buffered.get(store.name)
        if fetch is None or len(fetch.keys) >= STORAGE_FETCH_MAX_COUNT:
            fetch = self._buffered[store.name] = _Fetch(store, self._client)
            self._clock.callLater(0, self._begin, fetch)
        return fetch

    def _begin(self, fetch: _Fetch) -> None:
        name = fetch.store.name
        if self._buffered.get(name) is fetch:
            del self._buffered[name]
        self.fetched += len(fetch.keys)
        self._send(fetch)

    def _send(self, fetch: _Fetch) -> None:
        links = self._links()
        if self._is_linking() and not self._can_answer({link.node_id for link in links}, fetch):
            self._clock.callLater(STORAGE_LINK_POLL_SECONDS, self._send, fetch)
            return
        if not links:
            self._outage.failed("no storage node can be reached")
            self._end(fetch, UNREADABLE)
            return
        requests = [self._request_keys(link, fetch) for link in links]
        waiting: Deferred[Any] = DeferredList(requests, consumeErrors=True)
        waiting.addCallback(self._on_responses, fetch, [link.node_id for link in links])
        waiting.addErrback(self._on_internal_error, fetch)

    def _request_keys(self, link: PeerLink, fetch: _Fetch) -> Deferred[Any]:
        floor_request = self._floor_of(link, fetch.store)
        records_request = fetch.asking.records(link, fetch.store.name, fetch.keys)
        if floor_request is None:
            return records_request

        def failed(failure: Failure) -> Failure:
            # The result for the keys is discarded.
            records_request.addErrback(lambda _: None)
            return failure

        return floor_request.addCallbacks(lambda _: records_request, failed)

    def _floor_of(self, link: PeerLink, store: Store) -> Deferred[Any] | None:
        """Fetch and apply a storage node's floor of a store, once per link. Return None if that is already done."""
        over, floored = self._floors_fetched.get(link.node_id, (None, set()))
        if over is not link:
            floored = set()
            self._floors_fetched[link.node_id] = (link, floored)
        if store.name in floored:
            return None

        def on_done(floor: int) -> None:
            floored.add(store.name)
            store.apply_flush(floor)

        return self._client.floor(link, store.name).addCallback(on_done)

    def _on_responses(self, responses: list[tuple[bool, Any]], fetch: _Fetch, node_ids: list[int]) -> None:
        results = [response for success, response in responses if success]
        if not results and len(fetch.keys) > 1 and any(TOO_LARGE in str(failure.value) for _, failure in responses):
            self._split(fetch)
            return
        if (
            len(fetch.keys) == 1
            and fetch.asking is not self._slow_client
            and all(_is_timeout(response) for _, response in responses)
        ):
            # The value may be very large, so use the long timeout. The link detects a dead peer within seconds anyway.
            fetch.asking = self._slow_client
            self._send(fetch)
            return
        responders = {node_id for node_id, (success, _) in zip(node_ids, responses, strict=True) if success}
        if not self._can_answer(responders, fetch):
            reason = next(
                (response.getErrorMessage() for success, response in responses if not success),
                "the reachable storage nodes are being backfilled",
            )
            self._outage.failed(reason)
            self._end(fetch, UNREADABLE)
            return
        self._outage.worked()
        self._queue.catch_up()
        records = {key: _latest(versions) for key, *versions in zip(fetch.keys, *results, strict=True)}
        self._end(fetch, None, self._insert_records(fetch, records))

    def _insert_records(self, fetch: _Fetch, records: dict[bytes, StoredRecord | None]) -> set[int]:
        """Insert the fetched records, one waiter at a time, while there is memory.

        Returns the indexes of the waiters whose records did not fit. They must wait until the others have read theirs.
        """
        store, unserved = fetch.store, set()
        limited = bool(self._keyspace.maxmemory or store.maxmemory)
        for index, (_, keys) in enumerate(fetch.waiters):
            wanted = [key for key in keys if records.get(key) is not None]
            # The first waiter is always served, which guarantees progress.
            if index and wanted and limited and not self._keyspace.make_room(store):
                unserved.add(index)
                continue
            for key in wanted:
                record = records.pop(key)
                # Check the queue: a node without replicas keeps no tombstone for a key deleted meanwhile.
                if record is not None and not self._queue.has_newer(store.name, key):
                    self.found += 1
                    self._put(store, record)
        return unserved

    def _can_answer(self, node_ids: set[int], fetch: _Fetch) -> bool:
        return bool(node_ids) and all(self._is_authoritative(node_ids, slot) for slot in {slot_of(key) for key in fetch.keys})

    def _is_authoritative(self, responders: set[int], slot: int) -> bool:
        """Return whether the responses are authoritative: one node has the complete slot, or all nodes responded."""
        return any(self.is_complete(node_id, slot) for node_id in responders) or responders >= self._queue.senders.keys()

    def _split(self, fetch: _Fetch) -> None:
        """Split a fetch whose reply exceeded a frame, and fetch the halves one after the other."""
        half = len(fetch.keys) // 2
        first, second = _Fetch(fetch.store, self._client), _Fetch(fetch.store, self._client)
        first.keys, second.keys = fetch.keys[:half], fetch.keys[half:]
        parts = [(part, frozenset(part.keys)) for part in (first, second)]
        for done, keys in fetch.waiters:
            theirs = [part for part, own in parts if not own.isdisjoint(keys)]
            one = done if len(theirs) < 2 else _FetchGroup(len(theirs), done).one
            for part in theirs:
                part.waiters.append((one, keys))
        for key in fetch.keys:
            if self._fetching.get((fetch.store.name, key)) is fetch:
                self._fetching[fetch.store.name, key] = first if key in parts[0][1] else second
        first.then, second.then = partial(self._fetch_second_half, first, second), fetch.then
        self._send(first)

    def _fetch_second_half(self, first: _Fetch, second: _Fetch) -> None:
        """Fetch the second half. If memory is now full, do so only if a waiter already has keys from the first."""
        store = second.store
        if (self._keyspace.maxmemory or store.maxmemory) and not self._keyspace.make_room(store):
            begun = frozenset(first.keys)
            if all(begun.isdisjoint(keys) for _, keys in second.waiters):
                self._end(second, MUST_WAIT)
                return
        self._send(second)

    def _on_internal_error(self, failure: Failure, fetch: _Fetch) -> None:
        _log.failure("cannot process the storage tier's response", failure)
        self._end(fetch, UNREADABLE)

    def _end(self, fetch: _Fetch, error: str | None, unserved: Collection[int] = ()) -> None:
        """Notify all waiters with ``error``, or with `MUST_WAIT` if their index is in ``unserved``."""
        name = fetch.store.name
        for key in fetch.keys:
            if self._fetching.get((name, key)) is fetch:
                del self._fetching[name, key]
        waiters, fetch.waiters = fetch.waiters, []
        for index, (done, _) in enumerate(waiters):
            done(MUST_WAIT if index in unserved else error)
        if fetch.then is not None:
            fetch.then()

    def _put(self, store: Store, record: StoredRecord) -> bool:
        """Apply a fetched record. It never overrides a local record, tombstone or floor (rule 11)."""
        if record.value is None:
            return store.apply_delete(record.key, record.stamp)
        if self._keyspace.maxmemory or store.maxmemory:
            # The record must be in memory to be read, so insert it even if nothing can be evicted.
            self._keyspace.make_room(store)
        if not store.apply_reload(record.key, record.value, record.deadline, record.stamp):
            return False
        store.table.await_reader(record.key)
        existing = store.record(record.key)
        if existing is not None:
            self._queue.reloaded(store.name, record.key, existing.stamp)
        return True


def _is_timeout(response: Any) -> bool:
    return isinstance(response, Failure) and bool(response.check(DeadlineError))


def _latest(versions: Sequence[StoredRecord | None]) -> StoredRecord | None:
    """Return the version with the latest stamp, or None."""
    return max((version for version in versions if version is not None), key=lambda record: record.stamp, default=None)

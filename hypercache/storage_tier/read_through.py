"""From the storage tier into a node's stores: missing keys as they are asked for, and parts of slots."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, DeferredList, fail, gatherResults
from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache.errors import BackendUnavailableError, DeadlineError
from hypercache.levels import QUORUM
from hypercache.limits import STORAGE_FETCH_MAX_COUNT, STORAGE_FETCHES_MAX_COUNT
from hypercache.net.outage_log import Outage
from hypercache.resp.execution.local_run import MUST_WAIT
from hypercache.resp.table import Command, Needs
from hypercache.slots import slot_of
from hypercache.storage_tier.client import Asking, first_failure
from hypercache.storage_tier.loading.missing import missing_keys
from hypercache.storage_tier.server.reads import TOO_LARGE
from hypercache.storage_tier.write_behind.back_pressure import BackPressure

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Sequence

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.storage_tier.records import StoredRecord
    from hypercache.storage_tier.write_behind.service import WriteBehind
    from hypercache.store import Keyspace, Store

    Done = Callable[[str | None], None]

_log = Logger()
UNREADABLE: Final = "TRYAGAIN the storage tier cannot be read now"
"""The error line where a key is missing here and nobody can say whether the storage tier has it."""


class _Fetch:
    """Keys of one store that are asked for together, and who waits for any of them."""

    __slots__ = ("asking", "keys", "store", "then", "waiters")

    def __init__(self, store: Store, asking: Asking) -> None:
        self.store = store
        self.asking = asking
        # Called when all is told.
        self.then: Callable[[], None] | None = None
        self.keys: list[bytes] = []
        # Each with all keys that it waits for; some may be fetched elsewhere.
        self.waiters: list[tuple[Done, list[bytes]]] = []


class _Several:
    """Waits for several fetches, and tells the first fault of theirs."""

    __slots__ = ("_done", "_fault", "_left")

    def __init__(self, count: int, done: Done) -> None:
        self._left = count
        self._fault: str | None = None
        self._done = done

    def one(self, fault: str | None) -> None:
        self._left -= 1
        self._fault = self._fault or fault
        if not self._left:
            self._done(self._fault)


class ReadThrough:
    """Fetches what stores lack (`hypercache.resp.contracts.Source`).

    Every storage node that can be reached is asked, and the latest stamp counts: each may lack what a node could not bring it yet.
    One that is being filled is not believed where one that may know more is away. All that is missing in a turn of the reactor is
    asked for at once.
    """

    def __init__(
        self,
        links: Callable[[], list[PeerLink]],
        queue: WriteBehind,
        keyspace: Keyspace,
        asking: Asking,
        patient: Asking,
        *,
        clock: Any,
    ) -> None:
        self._links = links
        self._queue = queue
        self._keyspace = keyspace
        self._asking = asking
        self._patient = patient
        self._clock = clock
        self._outage = Outage(_log, clock, "the storage tier cannot be read", "the storage tier can be read again")
        # Says of a storage node and a slot whether it has all of it: ``is_whole(node_id, slot)``.
        self.is_whole: Callable[[int, int], bool] = lambda node_id, slot: True
        # Says of a store whether storage nodes have all that is here of it, but for the queue.
        self.is_settled: Callable[[Store], bool] = lambda store: True
        self.pressure = BackPressure(queue, keyspace, lambda store: self.is_settled(store))  # has writes wait for the storage tier
        # By store and key, under way or about to be: whoever needs the same key meanwhile waits for the same.
        self._fetching: dict[tuple[str, bytes], _Fetch] = {}
        # By store: what this turn has gathered.
        self._gathered: dict[str, _Fetch] = {}
        # By storage node, the link over which it has told its floors, and of which stores.
        self._floored: dict[int, tuple[PeerLink, set[str]]] = {}
        self.fetched = self.found = 0  # keys that were asked for, and those that were there

    def prepare(self, store: Any, entries: Sequence[Command], requests: Sequence[list[bytes]], done: Done) -> bool:
        """Fetch what commands are about to read and the store lacks; of level quorum it lacks nothing that there is."""
        if store.level == QUORUM:
            return False
        queue = self._queue
        missing = [
            key
            for key in missing_keys(store, entries, requests, Needs.KEY)
            # What is on its way to the storage tier is a deletion: it would be here otherwise.
            if not queue.knows_better(store.name, key)
        ]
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
        """Bring keys from the storage tier into a store.

        Fires when what is known of them is here; fails with a BackendUnavailableError where no storage node could say.
        """
        fetched: Deferred[None] = Deferred()
        wanted = list(keys)

        def told(fault: str | None) -> None:
            if fault is None:
                fetched.callback(None)
            elif fault == MUST_WAIT:
                # Clients came first, and there was no room behind them.
                self._wait(store, wanted, told)
            else:
                fetched.errback(BackendUnavailableError(fault))

        self._wait(store, wanted, told)
        return fetched

    def scan(self, store: Store, places: Sequence[tuple[int, bytes]], count: int) -> Deferred[Any]:
        """Bring parts of slots into a store, each from one storage node that has all of its slot.

        ``count``: how many records of each at most. Fires with the slots of which there is more, each with its next cursor, and how
        many records were taken; fails where nobody can say.
        """
        links = self._links()
        asked: dict[int, list[tuple[int, bytes]]] = {}
        for slot, cursor in places:
            able = [link.node_id for link in links if self._is_believed({link.node_id}, slot)]
            if not able:
                return fail(BackendUnavailableError(f"no storage node that can be reached is known to have all of slot {slot}"))
            asked.setdefault(able[slot % len(able)], []).append((slot, cursor))
        floors = [flooring for each in links if (flooring := self._floor_of(each, store)) is not None]
        waiting: Deferred[Any] = DeferredList(floors, fireOnOneErrback=True, consumeErrors=True)

        def ask(_: object) -> Deferred[Any]:
            there = {link.node_id: link for link in links}
            asking = [self._patient.parts(there[node_id], store.name, some, count) for node_id, some in asked.items()]
            return gatherResults(asking, consumeErrors=True)

        def take(told: list[list[tuple[bytes, list[StoredRecord]]]]) -> tuple[list[tuple[int, bytes]], int]:
            self._queue.catch_up()
            left, taken = [], 0
            for some, parts in zip(asked.values(), told, strict=True):
                for (slot, _), (cursor, records) in zip(some, parts, strict=True):
                    taken += sum(self._put(store, each) for each in records if not self._queue.knows_better(store.name, each.key))
                    if cursor:
                        left.append((slot, cursor))
            return left, taken

        return waiting.addCallback(ask).addCallbacks(take, first_failure)

    # Fetching

    def _wait(self, store: Store, keys: list[bytes], done: Done) -> None:
        """Have ``done`` told, later, when keys are fetched; one request is under way for a key at a time."""
        name = store.name
        fetches: dict[int, _Fetch] = {}
        for key in keys:
            fetch = self._fetching.get((name, key))
            if fetch is None:
                fetch = self._fetching[name, key] = self._open(store)
                fetch.keys.append(key)
            fetches[id(fetch)] = fetch
        if len(fetches) > 1:
            done = _Several(len(fetches), done).one
        for fetch in fetches.values():
            fetch.waiters.append((done, keys))

    def _open(self, store: Store) -> _Fetch:
        """Return what gathers the missing keys of a store in this turn, while there is room in it."""
        fetch = self._gathered.get(store.name)
        if fetch is None or len(fetch.keys) >= STORAGE_FETCH_MAX_COUNT:
            fetch = self._gathered[store.name] = _Fetch(store, self._asking)
            self._clock.callLater(0, self._begin, fetch)
        return fetch

    def _begin(self, fetch: _Fetch) -> None:
        name = fetch.store.name
        if self._gathered.get(name) is fetch:
            del self._gathered[name]
        self.fetched += len(fetch.keys)
        self._ask(fetch)

    def _ask(self, fetch: _Fetch) -> None:
        links = self._links()
        if not links:
            self._outage.failed("no storage node can be reached")
            self._end(fetch, UNREADABLE)
            return
        asked = [self._ask_keys(link, fetch) for link in links]
        waiting: Deferred[Any] = DeferredList(asked, consumeErrors=True)
        waiting.addCallback(self._answered, fetch, [link.node_id for link in links])
        waiting.addErrback(self._broken, fetch)

    def _ask_keys(self, link: PeerLink, fetch: _Fetch) -> Deferred[Any]:
        flooring = self._floor_of(link, fetch.store)
        asking = fetch.asking.records(link, fetch.store.name, fetch.keys)
        if flooring is None:
            return asking

        def failed(failure: Failure) -> Failure:
            # Whatever the keys' answer is, it is not used.
            asking.addErrback(lambda _: None)
            return failure

        return flooring.addCallbacks(lambda _: asking, failed)

    def _floor_of(self, link: PeerLink, store: Store) -> Deferred[Any] | None:
        """Take a storage node's floor of a store, once over each link: what is at or under it is gone. None where it is known."""
        over, floored = self._floored.get(link.node_id, (None, set()))
        if over is not link:
            floored = set()
            self._floored[link.node_id] = (link, floored)
        if store.name in floored:
            return None

        def told(floor: int) -> None:
            floored.add(store.name)
            store.apply_flush(floor)

        return self._asking.floor(link, store.name).addCallback(told)

    def _answered(self, answers: list[tuple[bool, Any]], fetch: _Fetch, asked: list[int]) -> None:
        told = [answer for success, answer in answers if success]
        if not told and len(fetch.keys) > 1 and any(TOO_LARGE in str(failure.value) for _, failure in answers):
            self._halve(fetch)
            return
        if len(fetch.keys) == 1 and fetch.asking is not self._patient and all(_is_late(answer) for _, answer in answers):
            # It may be very long. Links say within seconds whether who is asked is there at all.
            fetch.asking = self._patient
            self._ask(fetch)
            return
        told_by = {node_id for node_id, (success, _) in zip(asked, answers, strict=True) if success}
        if not told or not all(self._is_believed(told_by, slot) for slot in {slot_of(key) for key in fetch.keys}):
            reason = next((answer.getErrorMessage() for success, answer in answers if not success), "the others are being filled")
            self._outage.failed(reason)
            self._end(fetch, UNREADABLE)
            return
        self._outage.worked()
        self._queue.catch_up()
        records = {key: _latest(versions) for key, *versions in zip(fetch.keys, *told, strict=True)}
        self._end(fetch, None, self._take(fetch, records))

    def _take(self, fetch: _Fetch, records: dict[bytes, StoredRecord | None]) -> set[int]:
        """Put what was fetched into a store, for one who waits after the other as long as there is room.

        Returns the places of those for whom there was none: they must wait until the others have read theirs.
        """
        store, left = fetch.store, set()
        bounded = bool(self._keyspace.maxmemory or store.maxmemory)
        for place, (_, keys) in enumerate(fetch.waiters):
            wanted = [key for key in keys if records.get(key) is not None]
            # For the first there always is: it is alone, the next time.
            if place and wanted and bounded and not self._keyspace.make_room(store):
                left.add(place)
                continue
            for key in wanted:
                record = records.pop(key)
                # What was deleted meanwhile leaves no tombstone in a node that has been alone.
                if record is not None and not self._queue.knows_better(store.name, key):
                    self.found += 1
                    self._put(store, record)
        return left

    def _is_believed(self, told_by: set[int], slot: int) -> bool:
        """Say whether who has answered may know the latest: one that is whole, or everybody there is."""
        return any(self.is_whole(node_id, slot) for node_id in told_by) or told_by >= self._queue.senders.keys()

    def _halve(self, fetch: _Fetch) -> None:
        """Ask for half of the keys, then for the others: the answer fitted no frame."""
        half = len(fetch.keys) // 2
        first, second = _Fetch(fetch.store, self._asking), _Fetch(fetch.store, self._asking)
        first.keys, second.keys = fetch.keys[:half], fetch.keys[half:]
        parts = [(part, frozenset(part.keys)) for part in (first, second)]
        for done, keys in fetch.waiters:
            theirs = [part for part, own in parts if not own.isdisjoint(keys)]
            one = done if len(theirs) < 2 else _Several(len(theirs), done).one
            for part in theirs:
                part.waiters.append((one, keys))
        for key in fetch.keys:
            if self._fetching.get((fetch.store.name, key)) is fetch:
                self._fetching[fetch.store.name, key] = first if key in parts[0][1] else second
        first.then, second.then = partial(self._ask_rest, first, second), fetch.then
        self._ask(first)

    def _ask_rest(self, first: _Fetch, second: _Fetch) -> None:
        """Go on with the second half; where memory is full by now, for those alone who have got a part of theirs."""
        store = second.store
        if (self._keyspace.maxmemory or store.maxmemory) and not self._keyspace.make_room(store):
            begun = frozenset(first.keys)
            if all(begun.isdisjoint(keys) for _, keys in second.waiters):
                self._end(second, MUST_WAIT)
                return
        self._ask(second)

    def _broken(self, failure: Failure, fetch: _Fetch) -> None:
        _log.failure("what the storage tier has told could not be taken", failure)
        self._end(fetch, UNREADABLE)

    def _end(self, fetch: _Fetch, fault: str | None, left: Collection[int] = ()) -> None:
        """Tell all who wait: the fault, and those whose places are ``left`` that they must wait for room."""
        name = fetch.store.name
        for key in fetch.keys:
            if self._fetching.get((name, key)) is fetch:
                del self._fetching[name, key]
        waiters, fetch.waiters = fetch.waiters, []
        for place, (done, _) in enumerate(waiters):
            done(MUST_WAIT if place in left else fault)
        if fetch.then is not None:
            fetch.then()

    def _put(self, store: Store, record: StoredRecord) -> bool:
        """Take a record: it never beats a record, tombstone or floor that is here (rule 11)."""
        if store.level == QUORUM and not _is_news(store, record):
            return False
        if record.value is None:
            return store.apply_delete(record.key, record.stamp)
        if self._keyspace.maxmemory or store.maxmemory:
            # What is read must be held to be read, even where nothing may go for it now.
            self._keyspace.make_room(store)
        if not store.apply_reload(record.key, record.value, record.deadline, record.stamp):
            return False
        held = store.record(record.key)
        if held is not None:
            self._queue.reloaded(store.name, record.key, held.stamp)
        return True


def _is_late(answer: Any) -> bool:
    return isinstance(answer, Failure) and bool(answer.check(DeadlineError))


def _is_news(store: Store, record: StoredRecord) -> bool:
    """Say whether a store of level quorum knows nothing of a key, and this node may write it.

    What a majority holds counts, however late the storage tier's version is: a former primary may have brought it there and died
    before anybody else had it. So what is held is written anew above that.
    """
    key, stamp = record.key, record.stamp
    if store.owned is not None and not store.owned[slot_of(key)]:
        return False
    held = store.record(key)
    here = held.stamp if held is not None else store.tombstone(key)
    if here and stamp > here:
        store.observe(stamp)
        if held is not None:
            store.apply_put(key, held.value, held.deadline, store.next_stamp(), relay=True)
        else:
            store.apply_delete(key, store.next_stamp(), relay=True)
    return not here


def _latest(versions: Sequence[StoredRecord | None]) -> StoredRecord | None:
    """Return of the records that storage nodes tell of one key the one with the latest stamp."""
    return max((version for version in versions if version is not None), key=lambda record: record.stamp, default=None)

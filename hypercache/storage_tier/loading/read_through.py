"""Read-through from an origin: cache misses are loaded by a plug-in's `ILoader`, with one call for all waiting clients.

Only a slot's primary runs commands on its keys, so the whole cluster makes one call per missing key. Keys that the origin lacks are
cached negatively (`loading.negative_ttl`). A value lives for its TTL plus `loading.stale` seconds, during which it is served while
one call refreshes it (stale-while-revalidate). If the refresh fails, the stale value is served until it expires. A value near the
end of its TTL is refreshed early at random (`hypercache.store.freshness`).

A load holds the key's fill lease (`hypercache.store.fill_leases`), or shares that of a client. Writes during the load end the lease
and take precedence: a written value is not replaced, and after a deletion or a flush the load is repeated.
"""

from collections import OrderedDict, deque
from functools import partial
from numbers import Real
from typing import TYPE_CHECKING, Any, Final

import msgspec
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.logger import Logger, LogLevel

from hypercache.net.outage_log import Outage
from hypercache.resp.placement import key_positions
from hypercache.resp.table import Command, Needs
from hypercache.storage_tier._limits import (
    LOADING_ERROR_MAX_BYTES,
    LOADING_KNOWN_MAX_COUNT,
    LOADING_NEGATIVES_MAX_COUNT,
    LOADING_RETRY_SECONDS,
    LOADING_WAITING_MAX_COUNT,
)
from hypercache.storage_tier.loading.missing import missing_keys
from hypercache.storage_tier.loading.sources import SourceChain
from hypercache.store.fill_leases import FillLease
from hypercache.store.freshness import earliest_refresh, is_refresh_due

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterable, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.config import LoadingSettings
    from hypercache.store import Keyspace, Store

    Waiter = Callable[[str | None], None]
    Name = tuple[str, bytes]

_log = Logger()
_RELOADS_MAX_COUNT: Final = 2
_DEADLINE_MAX_MS: Final = 1 << 62  # leaves room for loading.stale


class Loaded(msgspec.Struct, frozen=True):
    """A loader's result with its own TTL."""

    value: bytes  # the string to store
    ttl: float | None = None  # seconds for which the value is fresh; 0 for no expiry; None for the configured TTL


class _Load(msgspec.Struct, eq=False):
    """A queued or running load of one key."""

    store: Store
    key: bytes
    waiters: list[Waiter]  # called when the load ends
    stamp: int = 0  # stamp of the record being refreshed; 0 for a miss
    lease: FillLease | None = None  # the key's lease when the origin was last called
    attempts: int = 0  # number of calls to the origin
    since: float = 0.0  # reactor time of the last call
    call: Deferred[Any] | None = None  # the pending call
    timer: Any = None  # the timeout
    finished: bool = False

    @property
    def is_current(self) -> bool:
        """Whether the lease still holds, so that nothing has invalidated the origin's response."""
        return self.lease is not None and self.store.leases.get(self.key) is self.lease


class _Freshness(msgspec.Struct, gc=False):
    """Refresh state of a loaded value: its stamp and load time, and its TTL and load duration in seconds."""

    stamp: int
    loaded_ms: int
    ttl: float
    delta: float
    refresh_from_ms: int  # earlier reads do not refresh it
    retry_at_ms: int = 0


class _LoadGroup:
    """Calls ``done`` when all loads of one batch have ended, with the first error if there was one."""

    __slots__ = ("_clock", "_done", "_error", "_missing", "_returned")

    def __init__(self, clock: IReactorTime, done: Waiter) -> None:
        self._clock = clock
        self._done = done
        self._error: str | None = None
        self._missing = 0
        self._returned = False

    def expect(self) -> Waiter:
        self._missing += 1
        return self._on_load_done

    def waits(self) -> bool:
        """Finish registering loads, and return whether the batch must wait. ``done`` is not called before this."""
        self._returned = True
        if self._missing:
            return True
        if self._error is not None:
            self._clock.callLater(0, self._done, self._error)
            return True
        return False

    def _on_load_done(self, error: str | None) -> None:
        self._missing -= 1
        self._error = self._error or error
        if self._returned and not self._missing:
            self._done(self._error)


class OriginSource:
    """A `hypercache.resp.contracts.Source` that fills misses in the configured stores from one loader."""

    needs: Final = Needs.VALUE

    def __init__(
        self,
        loader: Any,
        settings: LoadingSettings,
        *,
        keyspace: Keyspace,
        clock: IReactorTime,
        wall: Callable[[], float],
        rng: random.Random,
        changed: Callable[[], None],
    ) -> None:
        self._loader = loader
        self._settings = settings
        self._keyspace = keyspace
        self._clock = clock
        self._wall = wall
        self._random = rng.random
        self._changed = changed  # called after a write outside a client request
        self._outage = Outage(_log, clock, "the origin is failing", "the origin has recovered")
        self._loads: dict[Name, _Load] = {}
        self._queue: deque[_Load] = deque()
        self._running = 0
        self._starting = False
        # Negative cache: the expiry of each entry in Unix milliseconds, oldest first.
        self.absent_keys: OrderedDict[Name, int] = OrderedDict()
        self.freshness: OrderedDict[Name, _Freshness] = OrderedDict()
        # Counters.
        self.loads = self.failures = self.timeouts = self.absent = self.refreshes = self.refused = self.negative_hits = 0

    @property
    def origin(self) -> OriginSource:
        """The object whose state the compiled core checks before it runs a command without `prepare`."""
        return self

    def attach(self) -> None:
        """Register as the source of the configured stores, after any source that they already have."""
        for name in self._settings.stores:
            store = self._keyspace.by_name(name, create=True)
            if store is not None:
                store.source = self if store.source is None else SourceChain(store.source, self)

    def prepare(self, store: Store, entries: Sequence[Command], requests: Sequence[list[bytes]], done: Waiter) -> bool:
        """Load the missing keys that the commands will read. See `hypercache.resp.contracts.Source`."""
        if store.write_refusal:
            return False
        for entry, request in zip(entries, requests, strict=True):
            if entry.deletes:
                self._invalidate(store, [request[index] for index in key_positions(entry, request)])
        missing = missing_keys(store, entries, requests, self.needs)
        if self.freshness:
            self._refresh_due(store, entries, requests)
        if not missing:
            return False
        group = _LoadGroup(self._clock, done)
        for key in missing:
            if not self._is_absent(store, key):
                self._load(store, key, group.expect())
        return group.waits()

    def stop(self) -> None:
        """Fail all pending loads and close the loader."""
        for load in [*self._queue, *self._loads.values()]:
            if not load.finished:
                self._end(load, "LOADERR the node is shutting down")
        self._loader.close()

    def stats(self) -> dict[str, int]:
        """Return the counters for INFO and metrics."""
        return {
            "loading_loads": self.loads,
            "loading_failures": self.failures,
            "loading_timeouts": self.timeouts,
            "loading_absent": self.absent,
            "loading_negative_hits": self.negative_hits,
            "loading_refreshes": self.refreshes,
            "loading_refused": self.refused,
            "loading_running": self._running,
            "loading_waiting": len(self._queue),
        }

    # Cached state

    def _invalidate(self, store: Store, keys: Iterable[bytes]) -> None:
        """Invalidate the cached state and the running loads of keys that a client deletes."""
        for key in keys:
            name = (store.name, key)
            self.absent_keys.pop(name, None)
            self.freshness.pop(name, None)
            store.leases.discard(key)

    def _is_absent(self, store: Store, key: bytes) -> bool:
        until = self.absent_keys.get((store.name, key))
        if until is None:
            return False
        if until <= store.now_ms:
            del self.absent_keys[store.name, key]
            return False
        self.negative_hits += 1
        return True

    def _refresh_due(self, store: Store, entries: Sequence[Command], requests: Sequence[list[bytes]]) -> None:
        """Start background refreshes of the keys being read that are stale or nearly so."""
        for entry, request in zip(entries, requests, strict=True):
            if entry.needs_of(request) < Needs.VALUE:
                continue
            for index in key_positions(entry, request):
                freshness = self.freshness.get((store.name, request[index]))
                if freshness is not None:
                    self._refresh_one(store, request[index], freshness)

    def _refresh_one(self, store: Store, key: bytes, freshness: _Freshness) -> None:
        name = (store.name, key)
        record = store.record(key)
        if record is None or record.stamp != freshness.stamp:
            # The key is gone, or a client has overwritten it.
            del self.freshness[name]
            return
        if name in self._loads or freshness.retry_at_ms > store.now_ms or self._running >= self._settings.concurrency:
            return
        if store.leases.get(key) is not None:
            # A client is refreshing it.
            return
        age = (store.now_ms - freshness.loaded_ms) / 1000
        if is_refresh_due(age, freshness.ttl, freshness.delta, self._settings.beta, self._random()):
            self.refreshes += 1
            freshness.retry_at_ms = store.now_ms + int(LOADING_RETRY_SECONDS * 1000)
            self._begin(_Load(store, key, [], stamp=freshness.stamp))

    # Loading

    def _load(self, store: Store, key: bytes, waiter: Waiter) -> None:
        load = self._loads.get((store.name, key))
        if load is not None:
            load.waiters.append(waiter)
        elif len(self._queue) >= LOADING_WAITING_MAX_COUNT:
            self.refused += 1
            waiter("LOADERR too many keys are being loaded, try again later")
        else:
            self._begin(_Load(store, key, [waiter]))

    def _begin(self, load: _Load) -> None:
        self._loads[load.store.name, load.key] = load
        load.timer = self._clock.callLater(self._settings.timeout, self._on_timeout, load)
        self._queue.append(load)
        self._start_queued()

    def _start_queued(self) -> None:
        """Start queued loads, up to the concurrency limit."""
        if self._starting:
            # Re-entered after a synchronous result: the loop below continues with the next load.
            return
        self._starting = True
        try:
            while self._queue and self._running < self._settings.concurrency:
                load = self._queue.popleft()
                if load.timer.getTime() <= self._clock.seconds():
                    # The load times out in this reactor iteration anyway: spare the unresponsive origin the call.
                    load.timer.cancel()
                    self._on_timeout(load)
                elif not _may_store(load):
                    self._end(load, None)
                else:
                    self._running += 1
                    self._call_loader(load)
        finally:
            self._starting = False

    def _call_loader(self, load: _Load) -> None:
        self.loads += 1
        load.attempts += 1
        load.lease = load.store.leases.get(load.key) or load.store.leases.grant(load.key)
        load.since = self._clock.seconds()
        load.call = call = maybeDeferred(self._loader.load, load.store.name, load.key)
        call.addCallbacks(partial(self._on_result, load), partial(self._on_error, load))
        call.addErrback(self._on_internal_error, load)

    def _on_result(self, load: _Load, found: Any) -> None:
        if load.finished:
            self._finished()
        elif not _may_store(load):
            self._end(load, None)
            self._finished()
        elif not load.is_current and load.attempts < _RELOADS_MAX_COUNT and not _is_overwritten(load):
            self._call_loader(load)
        else:
            self._outage.worked()
            self._end(load, self._store_result(load, found))
            self._finished()

    def _on_error(self, load: _Load, failure: Any) -> None:
        if not load.finished:
            self.failures += 1
            reason = f"{failure.type.__name__}: {failure.getErrorMessage()}"
            self._outage.failed(f"for a key of {load.store.name}: {reason}", LogLevel.error)
            summary = " ".join(reason.split())[:LOADING_ERROR_MAX_BYTES]
            self._end(load, f"LOADERR the origin failed: {summary}")
        self._finished()

    def _on_internal_error(self, failure: Any, load: _Load) -> None:
        """Recover from an exception in this class or in a waiter."""
        _log.failure("cannot store a loaded key", failure)
        if not load.finished:
            self._end(load, "LOADERR the value could not be stored")
        self._finished()

    def _on_timeout(self, load: _Load) -> None:
        load.timer = None
        self.timeouts += 1
        late = f"within {self._settings.timeout:g} seconds"
        self._outage.failed(f"no response {late}", LogLevel.error)
        self._end(load, f"LOADERR the origin did not respond {late}")

    def _end(self, load: _Load, error: str | None) -> None:
        """Notify all waiters. A call that is still running is cancelled and its result discarded."""
        load.finished = True
        del self._loads[load.store.name, load.key]
        if load.lease is not None and load.lease.token is None and load.is_current:
            load.store.leases.discard(load.key)
        if load.timer is not None:
            load.timer.cancel()
            load.timer = None
        call = load.call
        if not load.attempts:
            if load in self._queue:
                self._queue.remove(load)
        elif call is not None and not call.called:
            # Triggers `_on_error`.
            call.cancel()
        waiters, load.waiters = load.waiters, []
        for waiter in waiters:
            waiter(error)

    def _finished(self) -> None:
        self._running -= 1
        self._start_queued()

    def _store_result(self, load: _Load, found: Any) -> str | None:
        """Store the loader's result. Return an error reply if that fails."""
        store, key, name = load.store, load.key, (load.store.name, load.key)
        now_ms = int(self._wall() * 1000)
        self._keyspace.advance(now_ms)
        if _is_overwritten(load):
            return None
        if found is None:
            self.absent += 1
            if store.record(key) is not None:
                store.delete(key)
                self._changed()
            _limit_size(self.absent_keys, LOADING_NEGATIVES_MAX_COUNT)[name] = now_ms + int(self._settings.negative_ttl * 1000)
            return None
        loaded = found if isinstance(found, Loaded) else Loaded(found)
        if problem := _problem_of(loaded, now_ms):
            self.failures += 1
            return f"LOADERR the loader returned {problem}"
        if not self._keyspace.make_room(store):
            return "LOADERR the value does not fit: used memory > 'maxmemory'"
        ttl = self._settings.ttl if loaded.ttl is None else loaded.ttl
        store.put(key, loaded.value, now_ms + int((ttl + self._settings.stale) * 1000) if ttl else 0)
        store.table.await_reader(key)
        self._changed()
        kept = store.record(key)
        if kept is not None and ttl:
            delta = self._clock.seconds() - load.since
            refresh_from_ms = now_ms + int(earliest_refresh(ttl, delta, self._settings.beta) * 1000)
            store.table.refresh_window_ms = max(store.table.refresh_window_ms, kept.deadline - refresh_from_ms)
            _limit_size(self.freshness, LOADING_KNOWN_MAX_COUNT)[name] = _Freshness(kept.stamp, now_ms, ttl, delta, refresh_from_ms)
        return None


def _problem_of(loaded: Loaded, now_ms: int) -> str:
    """Return what is wrong with a loader's result, or "" if it can be stored."""
    if not isinstance(loaded.value, bytes):
        return f"{type(loaded.value).__name__}, and must return bytes"
    # A negative TTL is allowed: the value is stale or has expired.
    ttl: Any = loaded.ttl
    if ttl is not None and not (isinstance(ttl, Real) and 0 < now_ms + float(ttl) * 1000 < _DEADLINE_MAX_MS):
        return "a TTL that is not a number of seconds, or is out of range"
    return ""


def _may_store(load: _Load) -> bool:
    """Return whether this node may write the key. If its slot has moved, the waiting commands go to the new primary."""
    store = load.store
    return not store.write_refusal and store.is_primary_of(load.key)


def _is_overwritten(load: _Load) -> bool:
    """Return whether the key has a value that was written during the load."""
    record = load.store.record(load.key)
    return record is not None and record.stamp != load.stamp


def _limit_size(mapping: OrderedDict[Name, Any], count: int) -> OrderedDict[Name, Any]:
    """Drop the oldest entry if the mapping has ``count`` entries, and return the mapping."""
    if len(mapping) >= count:
        mapping.popitem(last=False)
    return mapping

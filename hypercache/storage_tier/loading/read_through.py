"""Read-through from an origin: a key that is read and is not there is asked of a plug-in's `ILoader`, once for all who wait for it.

Only a slot's primary runs the commands on its keys, so there is one call a missing key in the whole cluster. What the origin does
not have either is remembered for a while (`loading.negative_ttl`). A value lives for its ttl and for `loading.stale` seconds more,
in which it is served while one call fetches it anew; if that fails, it goes on being served until it is gone. A value that is near
the end of its ttl is fetched by chance a little early (`hypercache.store.freshness`).

What a client writes or deletes while a call is under way counts: a value that was written is not replaced, and after a deletion the
origin is asked once more, since what it said may be from before.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.logger import Logger, LogLevel

from hypercache.levels import QUORUM
from hypercache.limits import (
    LOADING_ERROR_MAX_BYTES,
    LOADING_KNOWN_MAX_COUNT,
    LOADING_NEGATIVES_MAX_COUNT,
    LOADING_RETRY_SECONDS,
    LOADING_WAITING_MAX_COUNT,
)
from hypercache.net.outage_log import Outage
from hypercache.resp.placement import key_places
from hypercache.resp.table import Command, Needs
from hypercache.slots import slot_of
from hypercache.storage_tier.loading.missing import missing_keys
from hypercache.storage_tier.loading.sources import InTurn
from hypercache.store.freshness import is_refresh_due

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterable, Sequence

    from hypercache.config import LoadingSettings
    from hypercache.store import Keyspace, Store

    Waiter = Callable[[str | None], None]
    Name = tuple[str, bytes]

_log = Logger()
_RELOADS_MAX_COUNT: Final = 2


class Loaded(msgspec.Struct, frozen=True):
    """What a loader found, with a life of its own."""

    value: bytes
    ttl: float | None = None  # for how long it is fresh, in seconds; 0 for ever; None as the settings say


class _Load(msgspec.Struct, eq=False):
    """One key that is being asked for."""

    store: Store
    key: bytes
    waiters: list[Waiter]  # who is told when it is over
    stamp: int = 0  # of the record that is fetched anew; 0 where there was none
    spoiled: bool = False  # whether the key was deleted since the origin was asked
    asked: int = 0  # how often the origin was asked
    since: float = 0.0  # when it was asked last, by the reactor's clock
    call: Deferred[Any] | None = None  # its answer, while it is waited for
    timer: Any = None  # ends the waiting
    over: bool = False


class _Known(msgspec.Struct, gc=False):
    """What is known of a value that was loaded: its stamp, when it came, how long it is fresh and took to fetch, in seconds."""

    stamp: int
    loaded_ms: int
    ttl: float
    delta: float
    retry_at_ms: int = 0


class _Gathering:
    """Tells when all loads of one run are over; with the last fault, where there was one."""

    __slots__ = ("_clock", "_done", "_fault", "_missing", "_returned")

    def __init__(self, clock: Any, done: Waiter) -> None:
        self._clock = clock
        self._done = done
        self._fault: str | None = None
        self._missing = 0
        self._returned = False

    def expect(self) -> Waiter:
        self._missing += 1
        return self._one

    def waits(self) -> bool:
        """Say whether the run has to wait: until then nobody is told anything."""
        self._returned = True
        if self._missing:
            return True
        if self._fault is not None:
            self._clock.callLater(0, self._done, self._fault)
            return True
        return False

    def _one(self, fault: str | None) -> None:
        self._missing -= 1
        self._fault = self._fault or fault
        if self._returned and not self._missing:
            self._done(self._fault)


class Loading:
    """Fetches what is missing in some stores from one loader; a `hypercache.resp.contracts.Source`."""

    def __init__(
        self,
        loader: Any,
        settings: LoadingSettings,
        *,
        keyspace: Keyspace,
        clock: Any,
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
        self._changed = changed  # called when something was written outside of a client's turn
        self._outage = Outage(_log, clock, "the origin gives no answer", "the origin answers again")
        self._loads: dict[Name, _Load] = {}
        self._queue: deque[_Load] = deque()
        self._running = 0
        self._starting = False
        # Until when the origin is known to lack a key, Unix milliseconds; the oldest first.
        self._absent: OrderedDict[Name, int] = OrderedDict()
        self._known: OrderedDict[Name, _Known] = OrderedDict()
        # `loads`, `failures`, `timeouts`, `absent`, `refreshes`, `refused`, `negative_hits`: counters.
        self.loads = self.failures = self.timeouts = self.absent = self.refreshes = self.refused = self.negative_hits = 0

    def attach(self) -> None:
        """Be the source of the stores that the settings name, behind another one that they have already."""
        for name in self._settings.stores:
            store = self._keyspace.by_name(name, create=True)
            if store is not None:
                store.source = self if store.source is None else InTurn(store.source, self)

    def prepare(self, store: Store, entries: Sequence[Command], requests: Sequence[list[bytes]], done: Waiter) -> bool:
        """Load what commands are about to read and the store lacks; see `hypercache.resp.contracts.Source`."""
        if store.level == QUORUM and not all(
            _may_write(store, request[at])
            for entry, request in zip(entries, requests, strict=True)
            for at in key_places(entry, request)
        ):
            # They are another node's by now, and are sent there.
            return False
        for entry, request in zip(entries, requests, strict=True):
            if entry.deletes:
                self._forget(store, [request[at] for at in key_places(entry, request)])
        missing = missing_keys(store, entries, requests, Needs.VALUE)
        if self._known:
            self._refresh_due(store, entries, requests)
        if not missing:
            return False
        gathering = _Gathering(self._clock, done)
        for key in missing:
            if not self._is_absent(store, key):
                self._load(store, key, gathering.expect())
        return gathering.waits()

    def stop(self) -> None:
        """Give up what is under way, and close the loader."""
        for load in [*self._queue, *self._loads.values()]:
            if not load.over:
                self._end(load, "LOADERR the node is shutting down")
        self._loader.close()

    def figures(self) -> dict[str, int]:
        """Return what operators see."""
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

    # What is known

    def _forget(self, store: Store, keys: Iterable[bytes]) -> None:
        """Take note that a client deletes keys: what is known of them may be out of date."""
        for key in keys:
            name = (store.name, key)
            self._absent.pop(name, None)
            self._known.pop(name, None)
            load = self._loads.get(name)
            if load is not None:
                load.spoiled = True

    def _is_absent(self, store: Store, key: bytes) -> bool:
        until = self._absent.get((store.name, key))
        if until is None:
            return False
        if until <= store.now_ms:
            del self._absent[store.name, key]
            return False
        self.negative_hits += 1
        return True

    def _refresh_due(self, store: Store, entries: Sequence[Command], requests: Sequence[list[bytes]]) -> None:
        """Begin to fetch anew what is read, is stale or soon will be; nobody waits for that."""
        for entry, request in zip(entries, requests, strict=True):
            if entry.needs_of(request) < Needs.VALUE:
                continue
            for at in key_places(entry, request):
                known = self._known.get((store.name, request[at]))
                if known is not None:
                    self._refresh_one(store, request[at], known)

    def _refresh_one(self, store: Store, key: bytes, known: _Known) -> None:
        name = (store.name, key)
        record = store.record(key)
        if record is None or record.stamp != known.stamp:
            # It is gone, or a client has written it since.
            del self._known[name]
            return
        if name in self._loads or known.retry_at_ms > store.now_ms or self._running >= self._settings.concurrency:
            return
        age = (store.now_ms - known.loaded_ms) / 1000
        if is_refresh_due(age, known.ttl, known.delta, self._settings.beta, self._random()):
            self.refreshes += 1
            known.retry_at_ms = store.now_ms + int(LOADING_RETRY_SECONDS * 1000)
            self._begin(_Load(store, key, [], stamp=known.stamp))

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
        load.timer = self._clock.callLater(self._settings.timeout, self._too_late, load)
        self._queue.append(load)
        self._start_some()

    def _start_some(self) -> None:
        """Ask for those that wait, as many as may be asked for at the same time."""
        if self._starting:
            # An answer that is there at once: the loop below goes on with the next.
            return
        self._starting = True
        try:
            while self._queue and self._running < self._settings.concurrency:
                load = self._queue.popleft()
                if load.timer.getTime() <= self._clock.seconds():
                    # Its time is over in this very turn: an origin that does not answer is spared the call.
                    load.timer.cancel()
                    self._too_late(load)
                else:
                    self._running += 1
                    self._ask(load)
        finally:
            self._starting = False

    def _ask(self, load: _Load) -> None:
        self.loads += 1
        load.asked += 1
        load.spoiled = False
        load.since = self._clock.seconds()
        load.call = call = maybeDeferred(self._loader.load, load.store.name, load.key)
        call.addCallbacks(partial(self._came, load), partial(self._failed, load))
        call.addErrback(self._broke, load)

    def _came(self, load: _Load, found: Any) -> None:
        if load.over:
            self._finished()
        elif load.spoiled and load.asked < _RELOADS_MAX_COUNT:
            self._ask(load)
        else:
            self._outage.worked()
            self._end(load, self._keep(load, found))
            self._finished()

    def _failed(self, load: _Load, failure: Any) -> None:
        if not load.over:
            self.failures += 1
            reason = f"{failure.type.__name__}: {failure.getErrorMessage()}"
            self._outage.failed(f"for a key of {load.store.name}: {reason}", LogLevel.error)
            shown = " ".join(reason.split())[:LOADING_ERROR_MAX_BYTES]
            self._end(load, f"LOADERR the origin failed: {shown}")
        self._finished()

    def _broke(self, failure: Any, load: _Load) -> None:
        """Go on after a fault of our own, or of who waits."""
        _log.failure("a loaded key could not be kept", failure)
        if not load.over:
            self._end(load, "LOADERR the value could not be kept")
        self._finished()

    def _too_late(self, load: _Load) -> None:
        load.timer = None
        self.timeouts += 1
        late = f"within {self._settings.timeout:g} seconds"
        self._outage.failed(f"none came {late}", LogLevel.error)
        self._end(load, f"LOADERR the origin gave no answer {late}")

    def _end(self, load: _Load, fault: str | None) -> None:
        """Tell all who wait; a call that is still under way is given up, and what it brings is not kept."""
        load.over = True
        del self._loads[load.store.name, load.key]
        if load.timer is not None:
            load.timer.cancel()
            load.timer = None
        call = load.call
        if not load.asked:
            if load in self._queue:
                self._queue.remove(load)
        elif call is not None and not call.called:
            # `_failed` hears of it.
            call.cancel()
        waiters, load.waiters = load.waiters, []
        for waiter in waiters:
            waiter(fault)

    def _finished(self) -> None:
        self._running -= 1
        self._start_some()

    def _keep(self, load: _Load, found: Any) -> str | None:
        """Put what was found into the store; return the error line where that cannot be."""
        store, key, name = load.store, load.key, (load.store.name, load.key)
        if store.level == QUORUM and not _may_write(store, key):
            # Who waits for it is sent to the slot's new primary.
            return None
        now_ms = int(self._wall() * 1000)
        self._keyspace.advance(now_ms)
        record = store.record(key)
        if record is not None and record.stamp != load.stamp:
            return None
        if found is None:
            self.absent += 1
            if record is not None:
                store.delete(key)
                self._changed()
            _bound(self._absent, LOADING_NEGATIVES_MAX_COUNT)[name] = now_ms + int(self._settings.negative_ttl * 1000)
            return None
        loaded = found if isinstance(found, Loaded) else Loaded(found)
        if not isinstance(loaded.value, bytes):
            self.failures += 1
            return f"LOADERR the loader returned {type(loaded.value).__name__}, and must return bytes"
        if not self._keyspace.make_room(store):
            return "LOADERR the value does not fit: used memory > 'maxmemory'"
        ttl = self._settings.ttl if loaded.ttl is None else loaded.ttl
        store.put(key, loaded.value, now_ms + int((ttl + self._settings.stale) * 1000) if ttl else 0)
        self._changed()
        kept = store.record(key)
        if kept is not None and ttl:
            delta = self._clock.seconds() - load.since
            _bound(self._known, LOADING_KNOWN_MAX_COUNT)[name] = _Known(kept.stamp, now_ms, ttl, delta)
        return None


def _may_write(store: Store, key: bytes) -> bool:
    """Say whether this node is the primary of a key."""
    return store.owned is None or bool(store.owned[slot_of(key)])


def _bound(kept: OrderedDict[Name, Any], count: int) -> OrderedDict[Name, Any]:
    """Drop the oldest of so many at most."""
    if len(kept) >= count:
        kept.popitem(last=False)
    return kept

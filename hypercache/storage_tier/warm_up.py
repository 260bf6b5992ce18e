"""Rate-limited cache warm-up: loads newly assigned, empty slots from the storage tier."""

from functools import partial
from typing import TYPE_CHECKING, Final

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger, LogLevel

from hypercache.errors import BackendError, RequestError
from hypercache.limits import STORAGE_RETRY_SECONDS
from hypercache.net.outage_log import Outage
from hypercache.replication.sync.pulls import Pulls
from hypercache.storage_tier._limits import STORAGE_SCANS_COUNT, STORAGE_WARM_UP_COUNT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.storage_tier.read_through import ReadThrough
    from hypercache.store import Keyspace, Store

    _ScanResult = tuple[list[tuple[int, bytes]], int]

_log = Logger()
_FULL_SHARE: Final = 0.8
"""Fraction of maxmemory at which warm-up stops, to leave space for keys read on demand."""

_PAUSE_BYTES: Final = 256 * 1024


class WarmUp:
    """Loads the slots that this node serves, in the background.

    Clients never wait for it: misses are read through as usual.
    """

    def __init__(self, reading: ReadThrough, keyspace: Keyspace, *, rate: int, clock: IReactorTime) -> None:
        self._read_through = reading
        self._keyspace = keyspace
        self._rate = rate  # limit in bytes per second
        self._clock = clock
        self._outage = Outage(_log, clock, "warm-up cannot read from the storage tier", "warm-up has resumed")
        self._since_pause = 0
        self._queue: Pulls[str] = Pulls(1)
        self._stopped = False
        self.keys = 0
        self.running = False

    @property
    def slots(self) -> int:
        """The number of slots still to load, summed over all stores."""
        return len(self._queue)

    def add(self, slots: Mapping[str, Iterable[int]]) -> None:
        """Queue slots for loading, by store name."""
        for name, slot_batch in slots.items():
            self._queue.add(name, slot_batch)
        if slots and not self.running and not self._stopped:
            self.running = True
            ensureDeferred(self._fill()).addErrback(self._failed)

    def stop(self) -> None:
        """Stop loading."""
        self._stopped = True
        self.running = False

    def _failed(self, failure: Failure) -> None:
        # The next call to `add` restarts it.
        self.running = False
        _log.failure("warm-up failed", failure)

    async def _fill(self) -> None:
        before = self.keys
        while self._queue and not self._stopped and not self._is_full():
            name, slot_batch = self._queue.begin(STORAGE_SCANS_COUNT)
            store = self._keyspace.stores.get(name)
            try:
                if store is not None:
                    await self._fill_slots(store, [slot for slot in slot_batch if store.owned is None or store.owned[slot]])
            finally:
                self._queue.end()
        self._queue.clear()
        self.running = False
        if self.keys > before:
            _log.info("warm-up loaded {count} keys from the storage tier", count=self.keys - before)

    async def _fill_slots(self, store: Store, slots: list[int]) -> None:
        cursors = [(slot, b"") for slot in slots]
        while cursors and not self._stopped and not self._is_full():
            before = store.used_bytes()
            cursors, count = await self._with_retries(partial(self._read_through.scan, store, cursors, STORAGE_WARM_UP_COUNT))
            self.keys += count
            self._since_pause += max(0, store.used_bytes() - before)
            if self._since_pause >= _PAUSE_BYTES:
                pause, self._since_pause = self._since_pause / self._rate, 0
                await deferLater(self._clock, pause)

    async def _with_retries(self, request: Callable[[], Deferred[_ScanResult]]) -> _ScanResult:
        """Retry a request until it succeeds."""
        while True:
            try:
                result = await request()
            except (BackendError, RequestError) as error:
                # The traceback refers to the failed Deferred, which would be a reference cycle.
                error.__traceback__ = None
                if self._stopped:
                    return [], 0
                self._outage.failed(error, LogLevel.debug)
                await deferLater(self._clock, STORAGE_RETRY_SECONDS)
            else:
                self._outage.worked()
                return result

    def _is_full(self) -> bool:
        limit = self._keyspace.maxmemory
        return bool(limit) and self._keyspace.used_bytes() > limit * _FULL_SHARE

"""Slots that come to a node, and of which it has nothing, are filled from the storage tier, no faster than they may be."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger, LogLevel

from hypercache.errors import BackendError, RequestError
from hypercache.limits import STORAGE_RETRY_SECONDS, STORAGE_SCANS_COUNT, STORAGE_WARM_UP_COUNT
from hypercache.net.outage_log import Outage
from hypercache.replication.sync.pulls import Pulls

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from twisted.python.failure import Failure

    from hypercache.storage_tier.read_through import ReadThrough
    from hypercache.store import Keyspace, Store

    _Told = tuple[list[tuple[int, bytes]], int]

_log = Logger()
_FULL_SHARE: Final = 0.8
"""Of the bound of memory; what is asked for later must have room too."""

_PAUSE_BYTES: Final = 256 * 1024


class WarmUp:
    """Brings the slots whose commands run here.

    Keys that are asked for meanwhile are read through all the same: nobody waits for this.
    """

    def __init__(self, reading: ReadThrough, keyspace: Keyspace, *, rate: int, clock: Any) -> None:
        self._reading = reading
        self._keyspace = keyspace
        self._rate = rate  # bytes a second at most
        self._clock = clock
        self._outage = Outage(_log, clock, "slots cannot be brought from the storage tier", "slots are brought from there again")
        self._since_pause = 0
        self._wanted: Pulls[str] = Pulls(1)
        self._stopped = False
        self.keys = 0
        self.running = False

    @property
    def slots(self) -> int:
        """How many slots are to be brought still, those of all stores together."""
        return len(self._wanted)

    def add(self, slots: Mapping[str, Iterable[int]]) -> None:
        """Bring more slots of stores."""
        for name, some in slots.items():
            self._wanted.add(name, some)
        if slots and not self.running and not self._stopped:
            self.running = True
            ensureDeferred(self._fill()).addErrback(self._failed)

    def stop(self) -> None:
        """Bring nothing more."""
        self._stopped = True
        self.running = False

    def _failed(self, failure: Failure) -> None:
        # The next slots that come start it again.
        self.running = False
        _log.failure("the warm-up ended", failure)

    async def _fill(self) -> None:
        before = self.keys
        while self._wanted and not self._stopped and not self._is_full():
            name, some = self._wanted.begin(STORAGE_SCANS_COUNT)
            store = self._keyspace.stores.get(name)
            try:
                if store is not None:
                    await self._fill_slots(store, [slot for slot in some if store.owned is None or store.owned[slot]])
            finally:
                self._wanted.end()
        self._wanted.clear()
        self.running = False
        if self.keys > before:
            _log.info("{count} keys were brought from the storage tier", count=self.keys - before)

    async def _fill_slots(self, store: Store, slots: list[int]) -> None:
        places = [(slot, b"") for slot in slots]
        while places and not self._stopped and not self._is_full():
            before = store.used_bytes()
            places, count = await self._patiently(partial(self._reading.scan, store, places, STORAGE_WARM_UP_COUNT))
            self.keys += count
            self._since_pause += max(0, store.used_bytes() - before)
            if self._since_pause >= _PAUSE_BYTES:
                pause, self._since_pause = self._since_pause / self._rate, 0
                await deferLater(self._clock, pause)

    async def _patiently(self, ask: Callable[[], Deferred[_Told]]) -> _Told:
        """Ask until it is answered."""
        while True:
            try:
                told = await ask()
            except (BackendError, RequestError) as error:
                if self._stopped:
                    return [], 0
                self._outage.failed(error, LogLevel.debug)
                await deferLater(self._clock, STORAGE_RETRY_SECONDS)
            else:
                self._outage.worked()
                return told

    def _is_full(self) -> bool:
        bound = self._keyspace.maxmemory
        return bool(bound) and self._keyspace.used_bytes() > bound * _FULL_SHARE

"""Keeps the keys of an issuer current."""

import time
from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from hypercache._tasks import WorkQueue, scheduler_of
from hypercache.access._limits import (
    KEYS_FILE_SECONDS,
    KEYS_MISSING_SECONDS,
    KEYS_UNCHANGED_SECONDS,
    KEYS_URL_SECONDS,
    KEYS_WAIT_SECONDS,
    KEYS_WAITERS_MAX_COUNT,
)
from hypercache.net.outage_log import Outage

if TYPE_CHECKING:
    from jwt import PyJWK

    from hypercache.access._jwt_source import KeySet, KeySource
    from hypercache.access._saved_keys import SavedKeys
    from hypercache.net.reactor.interfaces import IReactor

_log = Logger()


class Keys:
    """The last good keys of a source, which must have been checked."""

    def __init__(self, source: KeySource, saved: SavedKeys, reactor: IReactor) -> None:
        self.source = source
        self._saved = saved
        self._reactor = reactor
        self._interval, self._min_interval = KEYS_URL_SECONDS if source.is_url else KEYS_FILE_SECONDS
        self._last = saved.load() if source.is_url else source.last
        self.created_at = time.time()
        self.is_starting = source.is_url  # until the first reading has ended
        self.failure = ""  # why the last reading has failed; empty if it has not
        self._outage = Outage(_log, reactor, "the keys for tokens cannot be read", f"{source.setting} can be read again")
        self._waiting: list[Deferred[None]] = []  # for the next reading that begins
        self._resuming = WorkQueue(scheduler_of(reactor), "authentication")  # each waiting token verifies a signature
        self._earliest = 0.0  # the time before which no token causes a reading
        self._unchanged_until = 0.0
        self._is_closed = False
        # The next reading; None while one is in progress.
        self._timer: Any = reactor.callLater(0 if source.is_url else self._interval, self._begin)

    @property
    def current(self) -> list[PyJWK]:
        """The keys that verify tokens."""
        return [] if self._last is None else self._last.keys

    @property
    def read_at(self) -> float | None:
        """When the source last gave these keys, in Unix seconds; None if it never has. That may be before the start."""
        return None if self._last is None else self._last.read_at

    def reread(self) -> Deferred[None]:
        """Fire when the keys have been read again or that takes too long, and at once if too many tokens wait for that in vain."""
        if self._reactor.seconds() < self._unchanged_until and len(self._waiting) >= KEYS_WAITERS_MAX_COUNT:
            return succeed(None)
        waiter: Deferred[None] = Deferred()
        self._waiting.append(waiter)
        if len(self._waiting) == 1 and self._timer is not None:
            self._timer.cancel()
            self._schedule()
        return waiter.addTimeout(KEYS_WAIT_SECONDS, self._reactor, lambda *_: None)

    def close(self) -> None:
        """Stop reading, and accept no further token."""
        self._is_closed, self._last = True, None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _schedule(self) -> None:
        delay = KEYS_MISSING_SECONDS if self._last is None else self._interval
        if self._waiting:
            delay = min(max(0.0, self._earliest - self._reactor.seconds()), self._min_interval)
        self._timer = self._reactor.callLater(delay, self._begin)

    def _begin(self) -> None:
        self._timer = None
        waiting, self._waiting = self._waiting, []

        def read() -> None:
            try:
                keys = self.source.read()
                self._saved.save(keys)
                result: KeySet | Exception = keys
            except Exception as error:  # noqa: BLE001 - the next reading must follow in any case
                result = error
            self._reactor.callFromThread(self._end, result, waiting)

        self._reactor.callInThread(read)

    def _end(self, result: KeySet | Exception, waiting: list[Deferred[None]]) -> None:
        if self._is_closed:
            return
        now, is_changed = self._reactor.seconds(), False
        if isinstance(result, Exception):
            self.failure = str(result)
            self._outage.failed(f"{result}; {'the last good keys stay in use' if self.current else 'no token is accepted yet'}")
        else:
            is_changed = self._last is None or self._last.text != result.text
            self._last, self.failure = result, ""
            self._outage.worked()
        if waiting:
            self._earliest = now + self._min_interval
        if is_changed:
            log = _log.info if self.current else _log.warn
            log("keys for tokens: {count} from {source}", count=len(self.current), source=self.source.name)
        if is_changed or self.is_starting:
            self.is_starting = False
            waiting, self._waiting = waiting + self._waiting, []
        elif waiting:
            self._unchanged_until = now + KEYS_UNCHANGED_SECONDS
        self._schedule()
        for waiter in waiting:
            self._resuming.add((), partial(waiter.callback, None))

"""Keeps one `hypercache.interfaces.IKeyObserver` in step with the keys of a store."""

from __future__ import annotations

from collections import deque
from inspect import isgenerator
from random import Random
from typing import TYPE_CHECKING, Any, Final

from hypercache.backoff import Backoff
from hypercache.core._compiled import Table
from hypercache.errors import CommandError
from hypercache.limits import CHANGED_KEY_BYTES, CHANGED_KEYS_MAX_BYTES
from hypercache.slots import SLOTS
from hypercache.store.table import NEVER
from hypercache.store_plugins._limits import (
    CHANGED_KEYS_BATCH_BYTES,
    CHANGED_KEYS_BATCH_COUNT,
    CHANGED_KEYS_STEP_MAX_SECONDS,
    PLUGIN_RESCAN_FIRST_SECONDS,
    PLUGIN_RESCAN_MAX_SECONDS,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable

    from hypercache.store_plugins.backlog import Backlog
    from hypercache.store_plugins.calls import PluginCalls
    from hypercache.store_plugins.feed import ChangeFeed

_RESCAN_BACKOFF: Final = Backoff(PLUGIN_RESCAN_FIRST_SECONDS, PLUGIN_RESCAN_MAX_SECONDS)
_SCAN_STEP_COUNT: Final = 512
"""Keys that one step of a scan examines, rounded up to whole slots."""


class Subscription:
    """A plug-in's subscription to the keys with certain prefixes. `StoreView.subscribe` returns it.

    The observer gets keys from three sources: the changes that the table has recorded, the scan after a reset, and the deadlines of
    the keys that it has got before. The last is needed because a store may keep an expired key or field for a while.
    """

    def __init__(
        self, feed: ChangeFeed, prefixes: tuple[bytes, ...], observer: Any, calls: PluginCalls, backlog: Backlog | None = None
    ) -> None:
        self.prefixes: Final = prefixes
        self.backlog: Final = backlog  # for the feed and the host; None if this subscription never slows down writers
        self._feed = feed
        self._observer = observer
        self._calls = calls
        self._is_cancelled = False
        self._needs_reset = False  # whether the observer must forget its keys before it gets more
        self._unused_count = 0  # results of `catch_up` that have not been started
        self._failures = 0  # exceptions since the last complete scan
        self._retry_at = 0.0  # after an exception, the observer is not called before this time of the timer
        # The changed keys, oldest first, and the same keys as a set.
        self._queue: deque[bytes] = deque()
        self._queued: set[bytes] = set()
        self._queued_bytes = 0
        # The scan: 1 for each slot that had records at its start, the next such slot (-1 at the end), and the keys found so far.
        self._slots = bytearray()
        self._slot = -1
        self._scanned: list[bytes] = []
        self._deadlines: Table | None = None  # when the value of a delivered key will change by expiry
        self._steps: Generator[Any, Any, Any] | None = None  # the unfinished call of `keys_changed`
        self._is_resuming = False  # whether that generator is executing
        self._start_scan()

    @property
    def progress(self) -> float:
        """The finished part of the scan of the existing keys, from 0.0 to 1.0."""
        self._feed.distribute()
        if self._needs_reset:
            return 0.0
        return 1.0 if not self._is_scanning else min(self._slot % SLOTS, SLOTS - 1) / SLOTS

    def cancel(self) -> None:
        """End the subscription. The observer is not called again."""
        self._is_cancelled = True
        self._feed.remove(self)
        self._forget()
        # An observer usually refers to its subscription. That cycle would keep its index in memory.
        self._observer = None

    def catch_up(self, seconds: float = 5.0) -> Generator[None]:
        """Deliver all changes, in steps. Use it with ``yield from`` in a command; the observer is then exact until the next yield.

        Raises:
            CommandError: ``TRYAGAIN`` after ``seconds``, if the observer has failed, or if the subscription has ended.
        """
        self._unused_count += 1
        return self._catch_up(seconds)

    def _catch_up(self, seconds: float) -> Generator[None]:
        self._unused_count = max(0, self._unused_count - 1)
        timer = self._feed.timer
        began = timer()
        while True:
            now = timer()
            # The longer this waits, the longer its steps get, so that writers cannot starve it.
            end = now + (0.0 if self._is_scanning else min((now - began) / 4, CHANGED_KEYS_STEP_MAX_SECONDS))
            self.collect()
            # In a transaction the host does not run, and neither does eviction. So an earlier pause does not count.
            may_pause = self._feed.paused_at > began
            while self.has_work and self.step(may_pause=may_pause) and timer() < end:
                pass
            if self._is_cancelled:
                raise CommandError(f"TRYAGAIN the plug-in '{self._calls.name}' no longer follows these keys")
            if self._retry_at > timer():
                raise CommandError(f"TRYAGAIN the plug-in '{self._calls.name}' failed to process a key, see the node's log")
            if self.is_current:
                return
            if timer() - began >= seconds:
                cause = f"{self.progress:.0%} scanned" if self.progress < 1 else "large or many keys have changed"
                raise CommandError(f"TRYAGAIN the plug-in '{self._calls.name}' is still indexing keys ({cause})")
            yield

    # For the feed and the host

    @property
    def is_current(self) -> bool:
        """Whether the observer has got all keys as of the last `collect`."""
        return not (self._steps or self._queue or self._needs_reset or self._is_scanning)

    @property
    def has_work(self) -> bool:
        """Whether `step` has something to do."""
        return not self.is_current and (not self._retry_at or self._retry_at <= self._feed.timer())

    @property
    def needs_reset(self) -> bool:
        """Whether the observer must forget its keys before it gets more."""
        return self._needs_reset

    @property
    def is_paused(self) -> bool:
        """Whether the only work is a scan that should wait for eviction."""
        return bool(self._feed.paused_at) and self._is_scanning and not (self._queue or self._steps)

    @property
    def backlog_count(self) -> int:
        """The number of changed keys that wait for the observer."""
        return len(self._queue)

    @property
    def used_bytes(self) -> int:
        """The approximate memory use of the deadlines. The queue is limited and short-lived, so it does not cause evictions."""
        return 0 if self._deadlines is None else self._deadlines.used_bytes

    def restart(self) -> None:
        """Reset the observer at the next step, because any key may have changed."""
        self._forget()
        self._needs_reset = True

    def enqueue(self, keys: Iterable[bytes]) -> None:
        """Queue those of the changed keys that belong to this subscription."""
        if self._needs_reset:
            return
        prefixes, queued = self.prefixes, self._queued
        added = [key for key in keys if key.startswith(prefixes) and key not in queued]
        queued.update(added)
        self._queue.extend(added)
        self._queued_bytes += _size_of(added)
        if self._queued_bytes > CHANGED_KEYS_MAX_BYTES:
            self.restart()

    def collect(self) -> None:
        """Queue the keys that have changed or expired since the last call."""
        if self._unused_count:
            self._unused_count = 0
            self._calls.complain("catch_up", "has no effect without yield from")
        self._feed.distribute()
        self._collect_expired()

    def step(self, *, may_pause: bool = False) -> bool:
        """Reset the observer, resume it, or give it some changed and scanned keys. Returns False if it has raised an exception.

        With ``may_pause``, the scan does not advance while eviction is behind.
        """
        if self._needs_reset:
            self._needs_reset = False
            self._start_scan()
            return self._call("reset")
        if self._steps is not None:
            if not self._measured(self._resume, self._steps):
                return False
        elif self._queue and not self._measured(self._deliver, self._take_changed()):
            return False
        if self._steps is None and not (may_pause and self._feed.paused_at):
            if not self._scanned:
                self._scan()
            if self._scanned and not self._deliver(self._take_batch(self._scanned, self._scanned.pop)):
                return False
        if not self._queue:
            self._collect_expired()
        if self.is_current:
            self._failures = 0
        return True

    # Internals

    @property
    def _is_scanning(self) -> bool:
        return self._slot >= 0 or bool(self._scanned)

    def _forget(self) -> None:
        self._queue, self._queued, self._queued_bytes = deque(), set(), 0
        self._slot, self._scanned, self._deadlines = -1, [], None
        self._needs_reset = False
        if self.backlog is not None:
            self.backlog.clear()
        steps, self._steps = self._steps, None
        if steps is not None and not self._is_resuming:
            self._calls.attempt("keys_changed", steps.close)

    def _start_scan(self) -> None:
        """Keys that appear in other slots from now on are recorded as changes."""
        self._slots = self._feed.store.table.slots(False)
        self._slot = self._slots.find(1)

    def _scan(self) -> None:
        table, examined = self._feed.store.table, 0
        while self._slot >= 0 and examined < _SCAN_STEP_COUNT:
            keys = table.keys(self._slot)
            examined += len(keys) + 1
            self._scanned += [key for key in keys if key.startswith(self.prefixes)]
            self._slot = self._slots.find(1, self._slot + 1)

    def _collect_expired(self) -> None:
        """Queue some of the expired keys. `step` calls this again whenever the queue is empty."""
        deadlines, now_ms = self._deadlines, self._feed.now_ms
        if deadlines is not None and deadlines.soonest <= now_ms:
            deadlines.now_ms = now_ms
            keys = deadlines.due(_SCAN_STEP_COUNT)
            for key in keys:
                deadlines.delete(key)
            self.enqueue(keys)

    def _take_changed(self) -> list[bytes]:
        keys = self._take_batch(self._queue, self._queue.popleft)
        self._queued.difference_update(keys)
        self._queued_bytes -= _size_of(keys)
        if self.backlog is not None:
            self.backlog.begin_call(keys)
        if not self._queue:
            # An emptied set keeps its memory.
            self._queued = set()
        return keys

    def _take_batch(self, waiting: deque[bytes] | list[bytes], take: Callable[[], bytes]) -> list[bytes]:
        keys: list[bytes] = []
        size_of, size = self._feed.store.table.size_of, 0
        while waiting and len(keys) < CHANGED_KEYS_BATCH_COUNT and size < CHANGED_KEYS_BATCH_BYTES:
            keys.append(take())
            size += size_of(keys[-1])
        return keys

    def _measured(self, work: Callable[[Any], bool], argument: Any) -> bool:
        """Call `_deliver` or `_resume`, and report its time to the backlog."""
        if self.backlog is None:
            return work(argument)
        began = self._feed.timer()
        succeeded = work(argument)
        self.backlog.spend(self._feed.timer() - began, has_ended=self._steps is None)
        return succeeded

    def _deliver(self, keys: list[bytes]) -> bool:
        self._watch_deadlines(keys)
        return self._call("keys_changed", keys)

    def _watch_deadlines(self, keys: list[bytes]) -> None:
        store, now_ms = self._feed.store, self._feed.now_ms
        if self._deadlines is None and store.soonest == NEVER:
            return
        for key in keys:
            until, deadline = store.unchanged_until(key), store.table.deadline(key)
            if until != NEVER and deadline is not None and not 0 < deadline <= now_ms:
                if self._deadlines is None:
                    self._deadlines = Table(0, Random(0))
                # An expired field that the primary has not removed yet hides the deadline of the next one.
                self._deadlines.put(key, b"", max(until, now_ms + 1), 0)
            elif self._deadlines is not None:
                self._deadlines.delete(key)

    def _call(self, method: str, *arguments: Any) -> bool:
        self._retry_at = 0.0
        succeeded, result = self._calls.attempt_method(self._observer, method, *arguments, may_yield=method == "keys_changed")
        if not succeeded:
            return self._fail()
        if isgenerator(result) and not (self._is_cancelled or self._needs_reset):
            self._steps = result
            return self._resume(result)
        return True

    def _resume(self, steps: Generator[Any, Any, Any]) -> bool:
        self._is_resuming = True
        succeeded, has_ended = self._calls.attempt("keys_changed", _advance, steps)
        self._is_resuming = False
        if has_ended:
            self._steps = None
        elif self._steps is None:
            # It has caused a cancellation or a reset, and could not be closed while it was executing.
            self._calls.attempt("keys_changed", steps.close)
        return succeeded or self._fail()

    def _fail(self) -> bool:
        if not self._is_cancelled:
            self.restart()
            self._retry_at = self._feed.timer() + _RESCAN_BACKOFF.delay(self._failures)
            self._failures += 1
        return False


def _advance(steps: Generator[Any, Any, Any]) -> bool:
    """Run one step, and return whether it was the last."""
    for value in steps:
        if value is not None:
            raise TypeError(f"keys_changed can use only a bare yield, but has yielded {value!r:.80}")
        return False
    return True


def _size_of(keys: list[bytes]) -> int:
    return sum(map(len, keys)) + len(keys) * CHANGED_KEY_BYTES

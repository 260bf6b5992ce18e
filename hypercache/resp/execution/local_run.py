"""Runs a connection's commands on a store of this node.

Missing keys are fetched first if the store has a storage tier or a loader. Replies are delayed until the writes are on disk,
if the store requires that.
"""

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.resp.execution.call import DeferredReplyError
from hypercache.resp.placement import key_positions
from hypercache.resp.replies import error

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.table import Command

    Call = Callable[[Command, list[bytes]], bytes]
    Done = Callable[[list[bytes]], None]

NOT_YET: Final = "NOTYET"
"""Node-to-node error for a command that timed out under backpressure (`Pressure`) without running. It must be resent."""

NOT_YET_REPLY: Final = error(NOT_YET)

MUST_WAIT: Final = "WAIT"
"""Reported by a source if a command's keys cannot be fetched until memory is free."""

_AHEAD_COUNT: Final = 128


def run_here(
    store: StoreLike, entries: Sequence[Command], requests: Sequence[list[bytes]], call: Call, done: Done, *, until: float = 0.0
) -> list[bytes] | None:
    """Run one connection's commands on a store, in order.

    Returns None if the replies are deferred; ``done`` then receives them. Commands still under backpressure at ``until`` (reactor
    clock, 0 for never) fail with `NOT_YET`.
    """
    if store.source is None and store.pressure is None:
        replies: list[bytes] = []
        try:
            for entry, request in zip(entries, requests, strict=True):
                replies.append(call(entry, request))
        except DeferredReplyError as late:
            _Pipeline(store, entries, requests, call, done, until, replies).wait_for(late)
            return None

        def released(failure: str | None) -> None:
            done(replies if failure is None else [error(failure)] * len(replies))

        guard = store.guard
        return None if guard is not None and guard.hold(entries, requests, released) else replies
    return _Pipeline(store, entries, requests, call, done, until).resume()


class _Pipeline:
    """A pipeline whose commands may need keys fetched or may have to wait for memory.

    A command's keys are pinned from their fetch until it runs. If a command has to wait, those before it have run and only its own
    keys stay pinned, so that waiting commands do not occupy the memory that they wait for.
    """

    __slots__ = (
        "_ahead",
        "_call",
        "_done",
        "_end",
        "_entries",
        "_failures",
        "_missing",
        "_pinned",
        "_ran",
        "_refusal",
        "_replies",
        "_requests",
        "_size",
        "_store",
        "_until",
        "_waiting_keys",
    )

    def __init__(
        self,
        store: StoreLike,
        entries: Sequence[Command],
        requests: Sequence[list[bytes]],
        call: Call,
        done: Done,
        until: float,
        replies: Sequence[bytes] = (),
    ) -> None:
        self._store = store
        self._entries = entries
        self._requests = requests
        self._call = call
        self._done = done
        self._until = until
        # For the processed commands: their replies, and the indexes of those that ran.
        self._replies = [*replies]
        self._ran = [*range(len(replies))]
        # For the remaining commands: fetch errors, the number of fetches in flight, and each command's pinned keys.
        self._failures: dict[int, str] = {}
        self._missing = 0
        self._pinned: deque[list[bytes]] = deque()
        # The prefetch window size, and the end of the current window.
        self._ahead = len(entries)
        self._end = 0
        # Upper limit on the size of the waiting commands, in bytes.
        self._size = 0
        # The pinned keys of the command that waits for memory.
        self._waiting_keys: list[bytes] = []
        # The error of a failed wait. Later commands fail with it without waiting.
        self._refusal: str | None = None

    def resume(self) -> list[bytes] | None:
        """Run commands until one has to wait. Return the replies if all are available."""
        while len(self._replies) < len(self._entries):
            if not (self._prepare() and self._run()):
                return None
        return self._guarded()

    def _prepare(self) -> bool:
        """Fetch the missing keys of the next window. Return False if fetches are in flight."""
        entries, requests, store = self._entries, self._requests, self._store
        first = len(self._replies)
        self._end = min(len(entries), first + self._ahead)
        source = store.source
        if source is None:
            return True
        indexes = range(first, self._end)
        for index in indexes:
            keys = self._keys_of(index)
            store.pin(keys)
            self._pinned.append(keys)
        store.unpin(self._waiting_keys)
        self._waiting_keys = []
        self._failures = {}
        self._missing = 1
        for index in indexes:
            self._missing += 1
            if not source.prepare(store, [entries[index]], [requests[index]], partial(self._prepared, index)):
                self._missing -= 1
        self._missing -= 1
        return not self._missing

    def _prepared(self, index: int, failure: str | None) -> None:
        if failure is not None:
            self._failures[index] = failure
        self._missing -= 1
        if not self._missing and self._run():
            self._deliver(self.resume())

    def _deliver(self, replies: list[bytes] | None) -> None:
        if replies is not None:
            self._done(replies)

    def _run(self) -> bool:
        """Run the prepared commands. Return False if one has to wait."""
        entries, requests, store, replies, failures = self._entries, self._requests, self._store, self._replies, self._failures
        pressure, pinned = store.pressure, self._pinned
        first = len(replies)
        try:
            for index in range(first, self._end):
                entry, failure = entries[index], failures.get(index)
                if failure == MUST_WAIT and index > first and self._refusal is None:
                    # The earlier commands have run and unpinned their keys, so there may be enough memory now.
                    self._ahead = 2 * (index - first)
                    return True
                if failure == MUST_WAIT or (failure is None and pressure is not None and not pressure.admits(store, entry)):
                    if self._refusal is None:
                        self._wait(index, fetches=failure is not None)
                        return False
                    failure = self._refusal
                if failure is None:
                    try:
                        replies.append(self._call(entry, requests[index]))
                    except DeferredReplyError as late:
                        self.wait_for(late)
                        return False
                    self._ran.append(index)
                else:
                    replies.append(error(failure))
                if pinned:
                    store.unpin(pinned.popleft())
        finally:
            self._unpin_all()
        self._ahead *= 2
        return True

    def _unpin_all(self) -> None:
        """Unpin the keys of the prepared commands."""
        while self._pinned:
            self._store.unpin(self._pinned.popleft())

    def wait_for(self, late: DeferredReplyError) -> None:
        """Resume when the next command's deferred reply arrives."""

        def on_reply(reply: bytes) -> None:
            self._ran.append(len(self._replies))
            self._replies.append(reply)
            self._deliver(self.resume())

        late.start(on_reply)

    def _keys_of(self, index: int) -> list[bytes]:
        request = self._requests[index]
        return [request[i] for i in key_positions(self._entries[index], request)]

    def _wait(self, index: int, *, fetches: bool) -> None:
        """Make a command, and all after it, wait for memory."""
        store, pressure = self._store, self._store.pressure
        assert pressure is not None, "only backpressure causes waiting"
        if store.source is not None:
            self._waiting_keys = self._keys_of(index)
            store.pin(self._waiting_keys)
            self._unpin_all()
        # Prefetching may be wasted from now on, so shrink the window.
        self._ahead = _AHEAD_COUNT
        self._size = self._size or sum(sum(map(len, each)) for each in self._requests[index:])
        pressure.wait(store, self._entries[index], self._size, self._until, self._released, fetches=fetches)

    def _released(self, failure: str | None) -> None:
        if failure != NOT_YET:
            self._refusal = failure
            self._deliver(self.resume())
            return
        self._store.unpin(self._waiting_keys)
        self._replies += [NOT_YET_REPLY] * (len(self._entries) - len(self._replies))
        self._deliver(self._guarded())

    def _guarded(self) -> list[bytes] | None:
        """Return the replies, or None if the store's guard delays them."""
        replies, ran, guard = self._replies, self._ran, self._store.guard
        if guard is None or not ran:
            return replies

        def released(failure: str | None) -> None:
            if failure is not None:
                for index in ran:
                    replies[index] = error(failure)
            self._done(replies)

        entries, requests = [self._entries[index] for index in ran], [self._requests[index] for index in ran]
        return None if guard.hold(entries, requests, released) else replies

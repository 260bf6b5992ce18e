"""Commands that run in this node's own store: what they need is fetched first, and their replies wait for what they promise."""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.resp.execution.call import ComesLaterError
from hypercache.resp.placement import key_places
from hypercache.resp.replies import error

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.table import Command

    Call = Callable[[Command, list[bytes]], bytes]
    Done = Callable[[list[bytes]], None]

NOT_YET: Final = "NOTYET"
"""Between nodes, the error in whose place a command was not run: it waited here (`Pressure`), and is to be sent again."""

MUST_WAIT: Final = "WAIT"
"""What a source says of a command whose keys cannot be fetched before there is room for them."""

_AHEAD_COUNT: Final = 128


def run_here(
    store: StoreLike, entries: Sequence[Command], requests: Sequence[list[bytes]], call: Call, done: Done, *, until: float = 0.0
) -> list[bytes] | None:
    """Run commands of one connection on a store, in their order.

    Returns None if the replies come later: then ``done`` gets them. Commands that still wait for room at ``until`` (the reactor's
    clock, 0 for never) are answered by `NOT_YET`.
    """
    if store.source is None and store.pressure is None:
        replies: list[bytes] = []
        try:
            for entry, request in zip(entries, requests, strict=True):
                replies.append(call(entry, request))
        except ComesLaterError as late:
            _Run(store, entries, requests, call, done, until, replies).wait_for(late)
            return None

        def released(fault: str | None) -> None:
            done(replies if fault is None else [error(fault)] * len(replies))

        guard = store.guard
        return None if guard is not None and guard.hold(entries, requests, released) else replies
    return _Run(store, entries, requests, call, done, until).go_on()


class _Run:
    """Commands some of whose keys have to be fetched, and some of which may have to wait for room.

    What a command is about to read is not evicted between its fetch and its turn. Where one has to wait, those before it have run,
    and only its own keys are held meanwhile: what waits must not take the room that it waits for.
    """

    __slots__ = (
        "_ahead",
        "_call",
        "_done",
        "_end",
        "_entries",
        "_faults",
        "_held",
        "_missing",
        "_pinned",
        "_ran",
        "_refusal",
        "_replies",
        "_requests",
        "_size",
        "_store",
        "_until",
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
        # Of those that have had their turn: the replies, and which of them ran.
        self._replies = [*replies]
        self._ran = [*range(len(replies))]
        # Of the others: what cannot be fetched, how many are being fetched, and the keys of each, which must stay until it has run.
        self._faults: dict[int, str] = {}
        self._missing = 0
        self._pinned: deque[list[bytes]] = deque()
        # How many commands are prepared at once, and up to where they are.
        self._ahead = len(entries)
        self._end = 0
        # How many bytes of commands wait, at most.
        self._size = 0
        # The keys of the one that waits for room.
        self._held: list[bytes] = []
        # What was answered to one that has waited in vain: the others need not.
        self._refusal: str | None = None

    def go_on(self) -> list[bytes] | None:
        """Run commands until one has to wait; return the replies where all are there."""
        while len(self._replies) < len(self._entries):
            if not (self._prepare() and self._run()):
                return None
        return self._guarded()

    def _prepare(self) -> bool:
        """Have fetched what the next commands lack; False where they wait for that."""
        entries, requests, store = self._entries, self._requests, self._store
        first = len(self._replies)
        self._end = min(len(entries), first + self._ahead)
        source = store.source
        if source is None:
            return True
        places = range(first, self._end)
        for place in places:
            keys = self._keys_of(place)
            store.pin(keys)
            self._pinned.append(keys)
        store.unpin(self._held)
        self._held = []
        self._faults = {}
        self._missing = 1
        for place in places:
            self._missing += 1
            if not source.prepare(store, [entries[place]], [requests[place]], partial(self._prepared, place)):
                self._missing -= 1
        self._missing -= 1
        return not self._missing

    def _prepared(self, place: int, fault: str | None) -> None:
        if fault is not None:
            self._faults[place] = fault
        self._missing -= 1
        if not self._missing and self._run():
            self._tell(self.go_on())

    def _tell(self, replies: list[bytes] | None) -> None:
        if replies is not None:
            self._done(replies)

    def _run(self) -> bool:
        """Run what is prepared; False where a command has to wait for room."""
        entries, requests, store, replies, faults = self._entries, self._requests, self._store, self._replies, self._faults
        pressure, pinned = store.pressure, self._pinned
        first = len(replies)
        try:
            for place in range(first, self._end):
                entry, fault = entries[place], faults.get(place)
                if fault == MUST_WAIT and place > first and self._refusal is None:
                    # Those before it have run, and hold nothing any more: what it needs may find room now.
                    self._ahead = 2 * (place - first)
                    return True
                if fault == MUST_WAIT or (fault is None and pressure is not None and not pressure.admits(store, entry)):
                    if self._refusal is None:
                        self._wait(place, fetches=fault is not None)
                        return False
                    fault = self._refusal
                if fault is None:
                    try:
                        replies.append(self._call(entry, requests[place]))
                    except ComesLaterError as late:
                        self.wait_for(late)
                        return False
                    self._ran.append(place)
                else:
                    replies.append(error(fault))
                if pinned:
                    store.unpin(pinned.popleft())
        finally:
            self._let_go()
        self._ahead *= 2
        return True

    def _let_go(self) -> None:
        """Hold no more the keys of those that were prepared."""
        while self._pinned:
            self._store.unpin(self._pinned.popleft())

    def wait_for(self, late: ComesLaterError) -> None:
        """Go on when the next command's reply is there."""

        def came(reply: bytes) -> None:
            self._ran.append(len(self._replies))
            self._replies.append(reply)
            self._tell(self.go_on())

        late.start(came)

    def _keys_of(self, place: int) -> list[bytes]:
        request = self._requests[place]
        return [request[at] for at in key_places(self._entries[place], request)]

    def _wait(self, place: int, *, fetches: bool) -> None:
        """Have a command wait for room, and those behind it with it."""
        store, pressure = self._store, self._store.pressure
        assert pressure is not None, "nothing else has anybody wait"
        if store.source is not None:
            self._held = self._keys_of(place)
            store.pin(self._held)
            self._let_go()
        # From now on what is prepared may be prepared in vain.
        self._ahead = _AHEAD_COUNT
        self._size = self._size or sum(sum(map(len, each)) for each in self._requests[place:])
        pressure.wait(store, self._entries[place], self._size, self._until, self._released, fetches=fetches)

    def _released(self, fault: str | None) -> None:
        if fault != NOT_YET:
            self._refusal = fault
            self._tell(self.go_on())
            return
        self._store.unpin(self._held)
        self._replies += [error(NOT_YET)] * (len(self._entries) - len(self._replies))
        self._tell(self._guarded())

    def _guarded(self) -> list[bytes] | None:
        """Return the replies, or have them wait for what they promise."""
        replies, ran, guard = self._replies, self._ran, self._store.guard
        if guard is None or not ran:
            return replies

        def released(fault: str | None) -> None:
            if fault is not None:
                for place in ran:
                    replies[place] = error(fault)
            self._done(replies)

        entries, requests = [self._entries[place] for place in ran], [self._requests[place] for place in ran]
        return None if guard.hold(entries, requests, released) else replies

"""WAIT: how many other nodes have what a client has written, by the word of every node that takes writes."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol

from hypercache.errors import CommandError
from hypercache.resp.arguments import parse_int
from hypercache.resp.replies import ZERO, integer
from hypercache.resp.session import Session
from hypercache.resp.table import command

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.context import ServerContext
    from hypercache.resp.contracts import StoreLike

_COPIED: Final = "hypercache.copied"

_ANSWER_SECONDS: Final = 0.25
"""A node answers after so long, whoever it waits for."""

_AGAIN_SECONDS: Final = 0.05


class Written(Protocol):
    """What a node knows of the copies of its own writes (`hypercache.replication.wait`)."""

    @property
    def lost_ms(self) -> int:
        """When a node was last lost, with what it alone had, Unix milliseconds; 0 for never."""

    def most(self, store: Any) -> int:
        """Return how many other nodes hold a key of a store."""

    def always(self, store: Any) -> int | None:
        """Return how many other nodes have each write that was answered; None where that must be asked."""

    def count(self, store: Any, wanted: int, seconds: float, done: Callable[[int], None]) -> None:
        """Count the other nodes that have all that was written here until now; with ``wanted`` it need not go on."""


class _Waiter:
    """A client that waits."""

    __slots__ = ("done", "reached", "since_ms", "timer", "wanted")

    def __init__(self, wanted: int, since_ms: int, done: Callable[[int], None]) -> None:
        self.wanted = wanted  # how many nodes must have what it wrote
        self.since_ms = since_ms  # when it asked before, or connected, Unix milliseconds
        self.reached = 0  # how many had it when that was last asked
        self.done: Callable[[int], None] | None = done  # called with how many have it; None once it was
        self.timer: Any = None  # ends it; None where it waits for ever

    def end(self) -> None:
        done, self.done = self.done, None
        if self.timer is not None and self.timer.active():
            self.timer.cancel()
        if done is not None:
            done(self.reached)


class Copies:
    """Asks all nodes at once, for all clients that have come since they were asked last."""

    def __init__(self, server: ServerContext, written: Written, clock: Any) -> None:
        self.written = written
        self._server = server
        self._clock = clock
        self._waiting: dict[StoreLike, list[_Waiter]] = {}
        self._asking: set[StoreLike] = set()

    def known(self, session: Session) -> int | None:
        """Return how many other nodes have a client's writes, where nobody needs to be asked; else None."""
        store, written = session.store, self.written
        sure = written.always(store)
        # Of what a lost node took nobody knows whether it told others.
        if sure is None and (not written.most(store) or written.lost_ms > session.copied_ms):
            session.copied_ms = store.now_ms
            return 0
        return sure

    def wait(self, session: Session, count: int, timeout_ms: int, done: Callable[[int], None]) -> None:
        """Wait until ``count`` other nodes have a client's writes; 0 ms is for ever. ``done`` is called once, with how many do."""
        store = session.store
        since_ms, session.copied_ms = session.copied_ms, store.now_ms
        waiter = _Waiter(min(count, self.written.most(store)), since_ms, done)
        if timeout_ms:
            waiter.timer = self._clock.callLater(timeout_ms / 1000, waiter.end)
        self._waiting.setdefault(store, []).append(waiter)
        self._ask(store)

    def _ask(self, store: StoreLike) -> None:
        """Ask for all who wait, unless that is under way."""
        if store in self._asking:
            return
        waiters = [waiter for waiter in self._waiting.pop(store, ()) if waiter.done is not None]
        if not waiters:
            return
        self._asking.add(store)
        router = self._server.router
        assert router is not None, "who has copies has a router"
        wanted = max(waiter.wanted for waiter in waiters)
        counts: list[int] = []

        def counted(least: int) -> None:
            counts.append(least)
            if len(counts) == 2:
                self._answered(store, waiters, min(counts))

        asking = Session(0, self._server.keyspace, self._server, store.now_ms)
        asking.trust()
        asking.store = store
        self.written.count(store, wanted, _ANSWER_SECONDS, counted)
        router.ask_others(asking, copied, [_COPIED.encode(), b"%d" % wanted], lambda replies: counted(_least(replies)))

    def _answered(self, store: StoreLike, waiters: list[_Waiter], reached: int) -> None:
        for waiter in waiters:
            lost = self.written.lost_ms > waiter.since_ms
            waiter.reached = 0 if lost else reached
            if lost or reached >= waiter.wanted:
                waiter.end()
        self._asking.discard(store)
        fresh = store in self._waiting
        if left := [waiter for waiter in waiters if waiter.done is not None]:
            self._waiting.setdefault(store, []).extend(left)
        if fresh:
            self._ask(store)
        elif left:
            self._clock.callLater(_AGAIN_SECONDS, self._ask, store)


def _least(replies: list[bytes]) -> int:
    """Return the least of some counts; of a node that does not answer nothing is known."""
    return min((int(reply[1:]) if reply.startswith(b":") else 0 for reply in replies), default=1 << 30)


_command = partial(command, group="generic")


@_command("wait", 3, "noscript", "Waits until writes have reached replicas.", since="3.0.0", belongs="connection")
def wait(session: Session, args: list[bytes]) -> bytes | None:
    """Wait for copies: ``WAIT numreplicas milliseconds``. Answers how many nodes have them, at once if none ever can."""
    count = parse_int(args[1])
    timeout_ms = parse_int(args[2], "timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandError("ERR timeout is negative")
    copies = session.server.copies
    if copies is None or session.asked is not args:
        # In a transaction nobody waits.
        return ZERO
    known = copies.known(session)
    if known is not None:
        return integer(known)
    session.later = lambda done: copies.wait(session, count, timeout_ms, lambda reached: done(integer(reached)))
    return None


@_command(
    _COPIED,
    2,
    "readonly stale",
    "Returns how many nodes have what this one has written, for another node.",
    group="server",
    between_nodes=True,
)
def copied(session: Session, args: list[bytes]) -> bytes | None:
    """Answer for this node: ``numreplicas``."""
    copies = session.server.copies
    if copies is None:
        return ZERO
    count = partial(copies.written.count, session.store, parse_int(args[1]), _ANSWER_SECONDS)
    session.later = lambda done: count(lambda reached: done(integer(reached)))
    return None

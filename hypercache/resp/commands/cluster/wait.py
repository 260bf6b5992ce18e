"""WAIT: counts the replicas that have a client's writes, by querying every node that accepts writes."""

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

_RESPONSE_SECONDS: Final = 0.25
"""A queried node responds after this time, even if it still waits for acks."""

_RETRY_SECONDS: Final = 0.05


class ReplicationProgress(Protocol):
    """Replication progress of a node's own writes (`hypercache.replication.wait`)."""

    def may_have_lost(self, store: Any, since_ms: int) -> bool:
        """Return whether a node and its unreplicated writes to a store were lost after a time, in Unix milliseconds."""

    def sole_writer(self, store: Any, since_ms: int) -> int:
        """Return the node that has run all writes to a store since a time, or 0 if several may have."""

    def most(self, store: Any) -> int:
        """Return the number of other nodes that replicate each key of a store."""

    def always(self, store: Any) -> int | None:
        """Return the number of other nodes guaranteed to have every acknowledged write, or None if they must be queried."""

    def count(self, store: Any, wanted: int, seconds: float, done: Callable[[int], None]) -> None:
        """Count the other nodes that have all local writes so far. May stop once ``wanted`` is reached."""


class _Waiter:
    """A client blocked in WAIT."""

    __slots__ = ("done", "reached", "since_ms", "timer", "wanted")

    def __init__(self, wanted: int, since_ms: int, done: Callable[[int], None]) -> None:
        self.wanted = wanted  # required number of replicas
        self.since_ms = since_ms  # time of the client's previous WAIT, or of its connect; Unix milliseconds
        self.reached = 0  # replica count from the last query
        self.done: Callable[[int], None] | None = done  # receives the replica count; None once called
        self.timer: Any = None  # the timeout call; None to wait forever

    def end(self) -> None:
        done, self.done = self.done, None
        if self.timer is not None and self.timer.active():
            self.timer.cancel()
        if done is not None:
            done(self.reached)


class WaitService:
    """Serves WAIT. One query covers all clients that arrived since the previous query.

    A query goes to all nodes, or only to the primary of an unsharded store, so that a failed replica does not delay it.
    """

    def __init__(self, server: ServerContext, written: ReplicationProgress, clock: Any) -> None:
        self.written = written
        self._server = server
        self._clock = clock
        # Both by store and by the node to query; 0 for all.
        self._waiting: dict[tuple[StoreLike, int], list[_Waiter]] = {}
        self._querying: set[tuple[StoreLike, int]] = set()

    def known(self, session: Session) -> int | None:
        """Return the replica count for a client's writes if it is known without a query, otherwise None."""
        store, written = session.store, self.written
        guaranteed = written.always(store)
        # It is unknown whether a lost node replicated the writes that it accepted.
        if guaranteed is None and (not written.most(store) or written.may_have_lost(store, session.copied_ms)):
            session.copied_ms = store.now_ms
            return 0
        return guaranteed

    def wait(self, session: Session, count: int, timeout_ms: int, done: Callable[[int], None]) -> None:
        """Wait until ``count`` other nodes have a client's writes (timeout 0: forever). Call ``done`` once with the count."""
        store = session.store
        since_ms, session.copied_ms = session.copied_ms, store.now_ms
        waiter = _Waiter(min(count, self.written.most(store)), since_ms, done)
        if timeout_ms:
            waiter.timer = self._clock.callLater(timeout_ms / 1000, waiter.end)
        self._enqueue(store, [waiter])

    def _enqueue(self, store: StoreLike, waiters: list[_Waiter]) -> None:
        writers = [self.written.sole_writer(store, waiter.since_ms) for waiter in waiters]
        for waiter, writer in zip(waiters, writers, strict=True):
            self._waiting.setdefault((store, writer), []).append(waiter)
        for writer in set(writers):
            self._query(store, writer)

    def _query(self, store: StoreLike, writer: int) -> None:
        """Start a query for all waiters, unless one is in flight."""
        if (store, writer) in self._querying:
            return
        waiters = [waiter for waiter in self._waiting.pop((store, writer), ()) if waiter.done is not None]
        if not waiters:
            return
        self._querying.add((store, writer))
        router = self._server.router
        assert router is not None, "a node with replicas has a router"
        wanted = max(waiter.wanted for waiter in waiters)
        counts: list[int] = []

        def on_count(replicas: int) -> None:
            counts.append(replicas)
            if len(counts) == 2:
                self._on_result(store, writer, waiters, min(counts))

        internal = Session(0, self._server.keyspace, self._server, store.now_ms)
        internal.trust()
        internal.store = store
        self.written.count(store, wanted, _RESPONSE_SECONDS, on_count)
        request = [_COPIED.encode(), b"%d" % wanted]
        router.run_on_others(internal, copied, request, lambda replies: on_count(_min_count(replies)), writer)

    def _on_result(self, store: StoreLike, writer: int, waiters: list[_Waiter], reached: int) -> None:
        for waiter in waiters:
            lost = self.written.may_have_lost(store, waiter.since_ms)
            waiter.reached = 0 if lost else reached
            if lost or reached >= waiter.wanted:
                waiter.end()
        self._querying.discard((store, writer))
        self._query(store, writer)
        if remaining := [waiter for waiter in waiters if waiter.done is not None]:
            self._clock.callLater(_RETRY_SECONDS, self._enqueue, store, remaining)


def _min_count(replies: list[bytes]) -> int:
    """Return the minimum count. A node that did not respond counts as 0."""
    return min((int(reply[1:]) if reply.startswith(b":") else 0 for reply in replies), default=1 << 30)


_command = partial(command, group="generic")


@_command(
    "wait",
    3,
    "noscript",
    "Waits until writes have reached replicas.",
    since="3.0.0",
    belongs="connection",
    syntax="#numreplicas #timeout",
    tips="request_policy:all_shards response_policy:agg_min",
    direct="quiet",
)
def wait(session: Session, args: list[bytes]) -> bytes | None:
    """Wait for replicas: ``WAIT numreplicas milliseconds``. Replies with their number, at once if there can be none."""
    count = parse_int(args[1])
    timeout_ms = parse_int(args[2], "timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandError("ERR timeout is negative")
    copies = session.server.copies
    if copies is None or session.current_request is not args:
        # WAIT does not block inside a transaction.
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
    "Counts the replicas that have this node's writes, for another node.",
    group="server",
    between_nodes=True,
)
def copied(session: Session, args: list[bytes]) -> bytes | None:
    """Reply with the replica count for this node's writes: ``numreplicas``."""
    copies = session.server.copies
    if copies is None:
        return ZERO
    count = partial(copies.written.count, session.store, parse_int(args[1]), _RESPONSE_SECONDS)
    session.later = lambda done: count(lambda reached: done(integer(reached)))
    return None

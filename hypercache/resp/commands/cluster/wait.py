"""WAIT and WAITAOF: count the copies of a client's writes, by querying every node that accepts writes.

For WAITAOF, each of these nodes syncs its own log, and then asks the replicas that have acknowledged its writes to sync theirs.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from hypercache.errors import CommandError
from hypercache.levels import RAFT
from hypercache.resp.arguments import parse_int
from hypercache.resp.metadata.traits import ALLOW_SCRIPT, WAITS
from hypercache.resp.replies import ONE, ZERO, array, integer
from hypercache.resp.reply_scanner import elements
from hypercache.resp.session import Session, internal_session
from hypercache.resp.table import Command, command

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.context import ServerContext
    from hypercache.resp.contracts import StoreLike

    Confirm = Callable[[set[int], Callable[[set[int]], None]], None]

_COPIED: Final = "hypercache.copied"
_DURABLE: Final = "hypercache.durable"
_FSYNC: Final = "hypercache.fsync"
_ALL: Final = 1 << 30

_RESPONSE_SECONDS: Final = 0.25
"""A queried node responds after this time, even if it still waits for acks."""

_RETRY_SECONDS: Final = 0.05


class ReplicationProgress(Protocol):
    """Replication progress of a node's own writes (`hypercache.replication.wait`)."""

    @property
    def lost_ms(self) -> int:
        """When a member last failed or restarted, in Unix milliseconds; 0 for never."""

    def may_have_lost(self, store: Any, since_ms: int) -> bool:
        """Return whether a node and its unreplicated writes to a store were lost after a time, in Unix milliseconds."""

    def sole_writer(self, store: Any, since_ms: int) -> int:
        """Return the node that has run all writes to a store since a time, or 0 if several may have."""

    def most(self, store: Any) -> int:
        """Return the number of other nodes that replicate each key of a store."""

    def always(self, store: Any) -> int | None:
        """Return the number of other nodes guaranteed to have every acknowledged write, or None if they must be queried."""

    def count(self, store: Any, wanted: int, seconds: float, done: Callable[[int], None], confirm: Confirm | None = None) -> None:
        """Count the other nodes that have all local writes so far, and that ``confirm`` accepts. May stop at ``wanted``."""


class Copies(NamedTuple):
    """Where writes are known to be."""

    local: int  # 1 if they are on the disks of the nodes that ran them; always 0 for WAIT
    replicas: int

    def encode(self) -> bytes:
        """Return the reply of WAITAOF."""
        return array([integer(self.local), integer(self.replicas)])


_NOWHERE: Final = Copies(0, 0)


class _Query(NamedTuple):
    """The parameters of a query. Waiters with equal parameters share one."""

    store: StoreLike
    durable: bool
    writer: int  # the node to query; 0 for all


class _Waiter:
    """A client blocked in WAIT or WAITAOF."""

    __slots__ = ("done", "reached", "session", "since_ms", "timer", "wanted")

    def __init__(self, session: Session, wanted: Copies, since_ms: int, done: Callable[[Copies], None]) -> None:
        self.session = session
        self.wanted = wanted
        self.since_ms = since_ms  # time of the client's previous such command, or of its connect; Unix milliseconds
        self.reached = _NOWHERE  # the result of the last query
        self.done: Callable[[Copies], None] | None = done  # None once called
        self.timer: Any = None  # the timeout call; None to wait forever

    def end(self) -> None:
        done, self.done = self.done, None
        if self.timer is not None and self.timer.active():
            self.timer.cancel()
        if done is not None:
            done(self.reached)


class WaitService:
    """Serves WAIT and WAITAOF. One query covers all clients that arrived since the previous query.

    A query goes to all nodes, or only to the primary of an unsharded store, so that a failed replica does not delay it.
    """

    def __init__(self, server: ServerContext, written: ReplicationProgress, clock: IReactorTime) -> None:
        self.written = written
        self._server = server
        self._clock = clock
        self._waiting: dict[_Query, list[_Waiter]] = {}
        self._querying: set[_Query] = set()

    def known(self, session: Session) -> int | None:
        """Return the replica count for a client's writes if it is known without a query, otherwise None."""
        store, written = session.store, self.written
        guaranteed = written.always(store)
        # It is unknown whether a lost node replicated the writes that it accepted.
        if guaranteed is None and (not written.most(store) or written.may_have_lost(store, session.copied_ms)):
            session.copied_ms = store.now_ms
            return 0
        return guaranteed

    def wait(self, session: Session, wanted: Copies, timeout_ms: int, done: Callable[[Copies], None], *, durable: bool) -> None:
        """Wait until a client's writes have the ``wanted`` copies (timeout 0: forever). Call ``done`` once with the result."""
        store = session.store
        if durable:
            since_ms, session.synced_ms = session.synced_ms, store.now_ms
        else:
            since_ms, session.copied_ms = session.copied_ms, store.now_ms
        waiter = _Waiter(session, Copies(wanted.local, min(wanted.replicas, self.written.most(store))), since_ms, done)
        if timeout_ms:
            waiter.timer = self._clock.callLater(timeout_ms / 1000, waiter.end)
        self._enqueue(store, durable, [waiter])

    def count_durable(self, store: StoreLike, wanted: int, done: Callable[[Copies], None]) -> None:
        """Make this node's writes durable, here and on the replicas that have them. Call ``done`` once with the result."""

        def confirm(nodes: set[int], confirmed: Callable[[set[int]], None]) -> None:
            pending, synced = set(nodes), set[int]()

            def on_reply(node: int, replies: list[bytes]) -> None:
                pending.remove(node)
                if replies == [ONE]:
                    synced.add(node)
                if not pending:
                    confirmed(synced)

            for node in nodes:
                self._send(store, fsync, [_FSYNC.encode()], partial(on_reply, node), node)
            if not nodes:
                confirmed(synced)

        def on_synced(is_synced: bool) -> None:
            # Any of the replicas may lack a log, so all of them are needed.
            needed = self.written.most(store) if wanted else 0
            self.written.count(store, needed, _RESPONSE_SECONDS, lambda count: done(Copies(int(is_synced), count)), confirm)

        _sync_log(self._server, on_synced)

    def _send(self, store: StoreLike, entry: Command, request: list[bytes], done: Callable[[list[bytes]], None], node: int) -> None:
        server = self._server
        assert server.router is not None, "a node with this service has a router"
        internal = internal_session(server, store, store.now_ms)
        server.router.run_on_others(internal, entry, request, done, node)

    def _enqueue(self, store: StoreLike, durable: bool, waiters: list[_Waiter]) -> None:
        queries = [_Query(store, durable, self.written.sole_writer(store, waiter.since_ms)) for waiter in waiters]
        for waiter, query in zip(waiters, queries, strict=True):
            self._waiting.setdefault(query, []).append(waiter)
        for query in set(queries):
            self._start(query)

    def _start(self, query: _Query) -> None:
        """Start a query for all its waiters, unless one is in flight."""
        if query in self._querying:
            return
        waiters = [waiter for waiter in self._waiting.pop(query, ()) if waiter.done is not None]
        if not waiters:
            return
        self._querying.add(query)
        store, wanted = query.store, max(waiter.wanted.replicas for waiter in waiters)
        results: list[Copies] = []

        def on_result(result: Copies) -> None:
            results.append(result)
            if len(results) == 2:
                self._finish(query, waiters, _least(results))

        if query.durable:
            self.count_durable(store, wanted, on_result)
        else:
            self.written.count(store, wanted, _RESPONSE_SECONDS, lambda count: on_result(Copies(0, count)))
        entry = durable_copies if query.durable else copied
        request = [entry.name.encode(), b"%d" % wanted]
        self._send(store, entry, request, lambda replies: on_result(_least(list(map(_decode, replies)))), query.writer)

    def _finish(self, query: _Query, waiters: list[_Waiter], reached: Copies) -> None:
        for waiter in waiters:
            lost = self.written.may_have_lost(query.store, waiter.since_ms)
            waiter.reached = _NOWHERE if lost else reached
            is_met = reached.local >= waiter.wanted.local and reached.replicas >= waiter.wanted.replicas
            if lost or is_met or waiter.session.closing:
                waiter.end()
        self._querying.discard(query)
        self._start(query)
        if remaining := [waiter for waiter in waiters if waiter.done is not None]:
            self._clock.callLater(_RETRY_SECONDS, self._enqueue, query.store, query.durable, remaining)


def _decode(reply: bytes) -> Copies:
    """Decode a node's response. An error, such as that of an older node or of one that did not respond, counts as no copy."""
    if reply.startswith(b"*"):
        return Copies(*(int(each[1:]) for each in elements(reply)))
    return Copies(0, int(reply[1:])) if reply.startswith(b":") else _NOWHERE


def _least(results: list[Copies]) -> Copies:
    return Copies(min((each.local for each in results), default=1), min((each.replicas for each in results), default=_ALL))


def _sync_log(server: ServerContext, done: Callable[[bool], None]) -> None:
    if server.local.saving is None or server.local.saving.mode != "log":
        done(False)
    else:
        server.local.saving.sync(done)


def _parse_timeout(argument: bytes) -> int:
    timeout_ms = parse_int(argument, "timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandError("ERR timeout is negative")
    return timeout_ms


def _may_block(session: Session, args: list[bytes]) -> bool:
    """Return False inside a transaction or script."""
    return session.current_request is args and not session.scripted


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
    complexity="O(N) messages for N nodes, shared by concurrent clients",
    traits={ALLOW_SCRIPT, WAITS},
)
def wait(session: Session, args: list[bytes]) -> bytes | None:
    """Wait for replicas: ``WAIT numreplicas milliseconds``. Replies with their number, at once if there can be none."""
    count = parse_int(args[1])
    timeout_ms = _parse_timeout(args[2])
    copies = session.server.cluster.copies
    if copies is None or not _may_block(session, args):
        return ZERO
    known = copies.known(session)
    if known is not None:
        return integer(known)
    session.later = lambda done: copies.wait(
        session, Copies(0, count), timeout_ms, lambda reached: done(integer(reached.replicas)), durable=False
    )
    return None


@_command(
    "waitaof",
    4,
    "blocking",
    "Waits until writes are on the disks of their primaries and replicas.",
    since="7.2.0",
    belongs="connection blocking",
    syntax="#numlocal #numreplicas #timeout",
    complexity="O(N^2) messages for N nodes, shared by concurrent clients",
    tips="request_policy:all_shards response_policy:agg_min",
    traits={WAITS},
)
def waitaof(session: Session, args: list[bytes]) -> bytes | None:
    """Wait for fsync: ``WAITAOF numlocal numreplicas milliseconds``. Replies with both counts."""
    local = parse_int(args[1])
    if local not in (0, 1):
        raise CommandError("ERR value is out of range, value must between 0 and 1")
    replicas = parse_int(args[2], "value is out of range, must be positive")
    if replicas < 0:
        raise CommandError("ERR value is out of range, must be positive")
    timeout_ms = _parse_timeout(args[3])
    server, store = session.server, session.store
    copies = server.cluster.copies
    if copies is not None and store.level == RAFT:
        # A majority has synced each write before its reply.
        return Copies(1, copies.written.always(store) or 0).encode()
    if local and (server.local.saving is None or server.local.saving.mode != "log"):
        raise CommandError("ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.")
    if copies is None or not _may_block(session, args):
        return _NOWHERE.encode()
    wanted = Copies(local, replicas)
    session.later = lambda done: copies.wait(session, wanted, timeout_ms, lambda reached: done(reached.encode()), durable=True)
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
    copies = session.server.cluster.copies
    if copies is None:
        return ZERO
    count = partial(copies.written.count, session.store, parse_int(args[1]), _RESPONSE_SECONDS)
    session.later = lambda done: count(lambda reached: done(integer(reached)))
    return None


_internal = partial(command, group="server", between_nodes=True)


@_internal(_DURABLE, 2, "readonly stale", "Makes this node's writes durable and counts their copies, for another node.")
def durable_copies(session: Session, args: list[bytes]) -> bytes | None:
    """Reply as WAITAOF does, for this node's writes: ``numreplicas``."""
    copies = session.server.cluster.copies
    if copies is None:
        return _NOWHERE.encode()
    count = partial(copies.count_durable, session.store, parse_int(args[1]))
    session.later = lambda done: count(lambda reached: done(reached.encode()))
    return None


@_internal(_FSYNC, 1, "readonly stale", "Syncs this node's log, for another node.")
def fsync(session: Session, args: list[bytes]) -> None:
    """Reply with 1 once all changes so far are durable, or with 0 if they cannot be."""
    session.later = lambda done: _sync_log(session.server, lambda is_synced: done(ONE if is_synced else ZERO))

"""WAIT and WAITAOF: count the copies of a client's writes, by querying the nodes that have run them.

For WAITAOF, every node that accepts writes syncs its own log, and then asks the replicas that have acknowledged its writes to sync
theirs. The compiled core has usually made the first query for WAIT before the command runs (`hypercache/core/engine/wait.pxi`).
"""

from __future__ import annotations

from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from hypercache.errors import CommandError
from hypercache.levels import RAFT
from hypercache.limits import WAIT_RESPONSE_SECONDS
from hypercache.resp.arguments import parse_int
from hypercache.resp.client_writes import HERE, OTHERS
from hypercache.resp.metadata.traits import ALLOW_SCRIPT, WAITS
from hypercache.resp.replies import ONE, ZERO, array, error, integer
from hypercache.resp.reply_scanner import elements
from hypercache.resp.session import Session, internal_session
from hypercache.resp.table import Command, command
from hypercache.waiters import round_end_scheduler

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from hypercache.resp.context import ServerContext
    from hypercache.resp.contracts import StoreLike

    Confirm = Callable[[set[int], Callable[[set[int]], None]], None]

_COPIED: Final = "hypercache.copied"
_DURABLE: Final = "hypercache.durable"
_FSYNC: Final = "hypercache.fsync"
_ALL: Final = 1 << 30

_REQUIRE_LOG: Final = b"REQUIRE-LOG"
_NO_LOG_ERROR: Final = "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled."
_DOUBTFUL_ERROR: Final = (
    "UNKNOWN a node failed before this connection's writes were confirmed, so they may be lost; send them again"
)

_RETRY_SECONDS: Final = 0.05
"""The pause before a query is repeated. It has ended without enough copies, so a replica is down or lags."""


class ReplicationProgress(Protocol):
    """Replication progress of a node's own writes (`hypercache.replication.wait`)."""

    own_id: int

    @property
    def lost_ms(self) -> int:
        """When a member last failed or restarted, in Unix milliseconds; 0 for never."""

    def has_changed(self, since_ms: int) -> bool:
        """Return whether the ring has changed or a member has restarted since a time, in Unix milliseconds."""

    def is_fenced(self, store: Any) -> bool:
        """Return whether this node may have missed a failover of a store."""

    def may_have_lost(self, store: Any, since_ms: int) -> bool:
        """Return whether a node and its unreplicated writes to a store were lost after a time, in Unix milliseconds."""

    def has_failed(self, node_id: int, since_ms: int) -> bool:
        """Return whether a node was lost or replaced at or after a time, in Unix milliseconds."""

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
_NO_LOG: Final = Copies(-1, 0)
"""A node's response if it has no log, and the query requires one. It is less than any other result."""


class _Query(NamedTuple):
    """The parameters of a query. Waiters with equal parameters share one."""

    store: StoreLike
    wanted: Copies
    durable: bool
    nodes: tuple[int, ...]  # the nodes to ask, as in `ClientWrites.copies`


class _Waiter:
    """A client blocked in WAIT or WAITAOF."""

    __slots__ = ("deadline", "done", "reached", "session", "since_ms", "timer")

    def __init__(self, session: Session, since_ms: int, deadline: float, done: Callable[[Copies], None]) -> None:
        self.session = session
        self.since_ms = since_ms  # time of the client's previous such command, or of its connect; Unix milliseconds
        self.deadline = deadline  # in reactor time
        self.reached = _NOWHERE  # the result of the last query
        self.done: Callable[[Copies], None] | None = done  # None once called
        self.timer: IDelayedCall | None = None  # set only if the first query has not ended the wait

    def end(self) -> None:
        done, self.done = self.done, None
        if self.timer is not None and self.timer.active():
            self.timer.cancel()
        self.timer = None  # one that has fired still refers to this waiter
        if done is not None:
            done(self.reached)


class WaitService:
    """Serves WAIT and WAITAOF. The clients that arrive in one round of the event loop share their queries.

    WAIT asks the nodes that have run the client's writes (`hypercache.resp.client_writes`), and only those that have not confirmed
    enough copies yet. It asks all nodes that accept writes if the client has not written since its last WAIT, or if slots may have
    moved since. Of an unsharded store that is only the primary, so that a failed replica does not delay the reply.

    The first command on a store after a failure replies 0. A client cannot tell that from a timeout, and may repeat only the WAIT.
    That is refused if the failed node has run unconfirmed writes of the client, because no count would include them.
    """

    def __init__(self, server: ServerContext, written: ReplicationProgress, clock: IReactorTime) -> None:
        self.written = written
        self._server = server
        self._clock = clock
        self._after_round = round_end_scheduler(clock)
        # The waiters of this round, and those that wait for a retry.
        self._waiting: dict[_Query, list[_Waiter]] = {}
        self._retries: list[tuple[_Query, _Waiter]] = []

    def known(self, session: Session, wanted: int = _ALL) -> int | None:
        """Return the replica count for a client's writes if it needs no query, otherwise None; `wait` must then follow.

        Raises CommandError if they may be lost.
        """
        store, written, writes = session.store, self.written, session.writes
        guaranteed = written.always(store)
        if guaranteed is not None:
            return guaranteed
        if writes.store != store.name:
            _change_store(session)
        since_ms = session.copied_ms
        most, has_changed = written.most(store), written.has_changed(since_ms)
        # It is unknown whether a lost node replicated the writes that it accepted.
        if not most or (has_changed and written.may_have_lost(store, since_ms)):
            self._note_failure(session, store, since_ms)
            writes.cover((HERE, OTHERS))
            count = 0
        elif store.name in writes.doubtful:
            raise CommandError(_DOUBTFUL_ERROR)
        else:
            needed = max(1, min(wanted, most))
            if has_changed or not writes.has_new or writes.copies.get(OTHERS, needed) < needed or written.is_fenced(store):
                writes.cover(self._writers(store, since_ms))
            count = min(writes.copies.values())
            if count < needed:
                return None
            writes.unconfirmed.pop(store.name, None)
        session.copied_ms, writes.queried_ms, writes.has_new = store.now_ms, 0, False
        return count

    def check_durable(self, session: Session) -> None:
        """Prepare for a WAITAOF. Raises CommandError if the client's writes may be lost, and an earlier one has replied so."""
        store = session.store
        if session.writes.store != store.name:
            _change_store(session)
        if store.name in session.writes.doubtful and not self.written.may_have_lost(store, session.synced_ms):
            raise CommandError(_DOUBTFUL_ERROR)

    def wait(self, session: Session, wanted: Copies, timeout_ms: int, done: Callable[[Copies], None], *, durable: bool) -> None:
        """Wait until a client's writes have the ``wanted`` copies (timeout 0: forever). Call ``done`` later with the result."""
        store, writes, queried_ms = session.store, session.writes, 0
        since_ms = session.synced_ms if durable else session.copied_ms
        _set_since(session, store.now_ms, durable=durable)
        if not durable:
            queried_ms, writes.queried_ms, writes.has_new = writes.queried_ms, 0, False
        waiter = _Waiter(session, since_ms, self._clock.seconds() + timeout_ms / 1000 if timeout_ms else inf, done)
        if queried_ms:
            waiter.deadline -= max(0, store.now_ms - queried_ms) / 1000
            waiter.reached = Copies(0, min(writes.copies.values()))
        if not self._waiting:
            self._after_round(self._start_all)
        self._enqueue(store, wanted, durable, waiter)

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
            self.written.count(store, needed, WAIT_RESPONSE_SECONDS, lambda count: done(Copies(int(is_synced), count)), confirm)

        router = self._server.router
        if router is not None and router.relays:
            done(Copies(1, self.written.most(store)))
        else:
            _sync_log(self._server, on_synced)

    def _send(self, store: StoreLike, entry: Command, request: list[bytes], done: Callable[[list[bytes]], None], node: int) -> None:
        server = self._server
        assert server.router is not None, "a node with this service has a router"
        internal = internal_session(server, store, store.now_ms)
        server.router.run_on_others(internal, entry, request, done, node)

    def _note_failure(self, session: Session, store: StoreLike, since_ms: int) -> None:
        """Record whether a failure since a time concerns a client's unconfirmed writes."""
        written = self.written
        if written.always(store) is None:
            session.writes.note_failure(
                store.name,
                lambda node, first_ms: written.has_failed(written.own_id if node == HERE else node, max(first_ms, since_ms)),
            )

    def _writers(self, store: StoreLike, since_ms: int) -> tuple[int, ...]:
        """Return the nodes that may have run any client's writes to a store since a time."""
        writer = self.written.sole_writer(store, since_ms)
        return (HERE,) if writer == self.written.own_id else (HERE, writer or OTHERS)

    def _enqueue(self, store: StoreLike, wanted: Copies, durable: bool, waiter: _Waiter) -> None:
        if durable:
            nodes = self._writers(store, waiter.since_ms)
        else:
            needed = wanted.replicas if wanted.replicas > 0 else 1
            nodes = tuple([node for node, count in waiter.session.writes.copies.items() if count < needed])
        self._waiting.setdefault(_Query(store, wanted, durable, nodes), []).append(waiter)

    def _start_all(self) -> None:
        waiting, self._waiting = self._waiting, {}
        for query, waiters in waiting.items():
            self._start(query, waiters)

    def _start(self, query: _Query, waiters: list[_Waiter]) -> None:
        wanted = min(query.wanted.replicas, self.written.most(query.store))
        results: dict[int, Copies] = {}
        timer: IDelayedCall | None = None

        def on_result(node: int, result: Copies) -> None:
            results[node] = result
            if len(results) == len(query.nodes):
                if timer is not None and timer.active():
                    timer.cancel()
                self._finish(query, waiters, wanted, results)

        for node in query.nodes:
            self._ask(query, wanted, node, partial(on_result, node))
        # One timer for all: most waits end with their first query.
        deadline = min([waiter.deadline for waiter in waiters])
        if deadline < inf and len(results) < len(query.nodes):
            timer = self._clock.callLater(max(0.0, deadline - self._clock.seconds()), self._set_timers, waiters)

    def _ask(self, query: _Query, wanted: int, node: int, done: Callable[[Copies], None]) -> None:
        """Have one of a query's nodes count its replicas."""
        store = query.store
        if node != HERE:
            entry = durable_copies if query.durable else copied
            request = [entry.name.encode(), b"%d" % wanted]
            if query.wanted.local and not _has_log(self._server):
                # A proxy does not know whether the nodes have logs.
                request.append(_REQUIRE_LOG)
            self._send(store, entry, request, lambda replies: done(_least(list(map(_decode, replies)))), node)
        elif query.durable:
            self.count_durable(store, wanted, done)
        else:
            self.written.count(store, wanted, WAIT_RESPONSE_SECONDS, lambda count: done(Copies(0, count)))

    def _finish(self, query: _Query, waiters: list[_Waiter], wanted: int, results: dict[int, Copies]) -> None:
        store, written = query.store, self.written
        if written.is_fenced(store):
            results = dict.fromkeys(results, _NOWHERE)
        counts = {node: each.replicas for node, each in results.items()}
        reached = _least(list(results.values()))
        may_have_lost = written.has_changed(min([waiter.since_ms for waiter in waiters]))
        remaining = []
        for waiter in waiters:
            if waiter.done is None:
                continue
            if not query.durable:
                copies = waiter.session.writes.copies
                copies.update(counts)
                reached = Copies(0, min(copies.values()))
            is_lost = may_have_lost and written.may_have_lost(store, waiter.since_ms)
            waiter.reached = _NOWHERE if is_lost else reached
            if is_lost:
                # This reply reports the loss, so the next command covers only later writes.
                _set_since(waiter.session, max(store.now_ms, written.lost_ms), durable=query.durable)
                self._note_failure(waiter.session, store, waiter.since_ms)
            elif reached.replicas:
                waiter.session.writes.unconfirmed.pop(store.name, None)
            is_met = reached.local >= query.wanted.local and reached.replicas >= wanted
            if is_lost or is_met or reached.local < 0 or waiter.session.closing:
                waiter.end()
            else:
                remaining.append(waiter)
        if remaining:
            self._set_timers(remaining)
            if not self._retries:
                self._clock.callLater(_RETRY_SECONDS, self._retry)
            self._retries += [(query, waiter) for waiter in remaining]

    def _set_timers(self, waiters: list[_Waiter]) -> None:
        for waiter in waiters:
            if waiter.done is not None and waiter.timer is None and waiter.deadline < inf:
                waiter.timer = self._clock.callLater(max(0.0, waiter.deadline - self._clock.seconds()), waiter.end)

    def _retry(self) -> None:
        retries, self._retries = self._retries, []
        for query, waiter in retries:
            if waiter.done is not None:
                if not query.durable and self.written.has_changed(waiter.since_ms):
                    waiter.session.writes.cover(self._writers(query.store, waiter.since_ms))
                self._enqueue(query.store, query.wanted, query.durable, waiter)
        self._start_all()


def _change_store(session: Session) -> None:
    """Make a session's record of its last WAIT and WAITAOF that of the selected store."""
    writes, name = session.writes, session.store.name
    if writes.store:
        writes.left[writes.store] = session.copied_ms, session.synced_ms
        session.copied_ms, session.synced_ms = writes.left.pop(name, (session.connected_ms, session.connected_ms))
        # The counts were those of the other store, and its WAIT may have dropped nodes that only this one uses.
        writes.cover((HERE, OTHERS))
    writes.store = name


def _set_since(session: Session, now_ms: int, *, durable: bool) -> None:
    """Set the time after which a failure concerns a client's next WAIT, or its next WAITAOF."""
    if durable:
        session.synced_ms = now_ms
    else:
        session.copied_ms = now_ms


def _decode(reply: bytes) -> Copies:
    """Decode a node's response. An error, such as that of an older node or of one that did not respond, counts as no copy."""
    if reply.startswith(b"*"):
        return Copies(*(int(each[1:]) for each in elements(reply)))
    return Copies(0, int(reply[1:])) if reply.startswith(b":") else _NOWHERE


def _least(results: list[Copies]) -> Copies:
    return Copies(min((each.local for each in results), default=1), min((each.replicas for each in results), default=_ALL))


def _has_log(server: ServerContext) -> bool:
    return server.local.saving is not None and server.local.saving.mode == "log"


def _sync_log(server: ServerContext, done: Callable[[bool], None]) -> None:
    if server.local.saving is not None and _has_log(server):
        server.local.saving.sync(done)
    else:
        done(False)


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
    complexity="O(N) messages for the N nodes that ran the writes, shared by concurrent clients",
    traits={ALLOW_SCRIPT, WAITS},
)
def wait(session: Session, args: list[bytes]) -> bytes | None:
    """Wait for replicas: ``WAIT numreplicas milliseconds``. Replies with their number, at once if there can be none."""
    count = parse_int(args[1])
    timeout_ms = _parse_timeout(args[2])
    copies = session.server.cluster.copies
    if copies is None or not _may_block(session, args):
        return ZERO
    known = copies.known(session, count)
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
    if local and not _has_log(server) and not (server.router is not None and server.router.relays):
        raise CommandError(_NO_LOG_ERROR)
    if copies is None or not _may_block(session, args):
        return _NOWHERE.encode()
    copies.check_durable(session)
    wanted = Copies(local, replicas)
    session.later = lambda done: copies.wait(
        session, wanted, timeout_ms, lambda reached: done(_durable_reply(reached)), durable=True
    )
    return None


def _durable_reply(reached: Copies) -> bytes:
    return error(_NO_LOG_ERROR) if reached.local < 0 else reached.encode()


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
    count = partial(copies.written.count, session.store, parse_int(args[1]), WAIT_RESPONSE_SECONDS)
    session.later = lambda done: count(lambda reached: done(integer(reached)))
    return None


_internal = partial(command, group="server", between_nodes=True)


@_internal(_DURABLE, -2, "readonly stale", "Makes this node's writes durable and counts their copies, for another node.")
def durable_copies(session: Session, args: list[bytes]) -> bytes | None:
    """Reply as WAITAOF does, for this node's writes: ``numreplicas [REQUIRE-LOG]``."""
    copies = session.server.cluster.copies
    if copies is None:
        return _NOWHERE.encode()
    if _REQUIRE_LOG in args[2:] and not _has_log(session.server):
        return _NO_LOG.encode()
    count = partial(copies.count_durable, session.store, parse_int(args[1]))
    session.later = lambda done: count(lambda reached: done(reached.encode()))
    return None


@_internal(_FSYNC, 1, "readonly stale", "Syncs this node's log, for another node.")
def fsync(session: Session, args: list[bytes]) -> None:
    """Reply with 1 once all changes so far are durable, or with 0 if they cannot be."""
    session.later = lambda done: _sync_log(session.server, lambda is_synced: done(ONE if is_synced else ZERO))

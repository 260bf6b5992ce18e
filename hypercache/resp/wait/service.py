"""Blocks clients in WAIT and WAITAOF, and decides which nodes to query.

The compiled core has usually made the first query for WAIT before the command runs (`hypercache/core/engine/wait.pxi`).
"""

from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.limits import WAIT_RESPONSE_SECONDS
from hypercache.resp._limits import WAIT_REPEATED_RESPONSE_SECONDS
from hypercache.resp.client_writes import HERE, OTHERS
from hypercache.resp.wait.progress import MAY_BE_LOST, NOWHERE, Copies
from hypercache.resp.wait.queries import ALL_REPLICAS, CountQuery, Queries, least
from hypercache.waiters import round_end_scheduler

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from hypercache.resp.context import ServerContext
    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session
    from hypercache.resp.wait.progress import ReplicationProgress

_RETRY_SECONDS: Final = 0.05
"""The pause before a query is repeated. It has ended without enough copies, so a replica is down or lags."""
_CLOSED_SECONDS: Final = 10.0
"""The longest wait of a client that has closed. It may still read, but it may also be gone."""


class _Round(NamedTuple):
    """One query to each of several nodes. Waiters with equal parameters share it."""

    store: StoreLike
    wanted: Copies
    durable: bool
    nodes: tuple[int, ...]  # the nodes to ask, as in `ClientWrites.copies`
    is_repeated: bool


class _Waiter:
    """A client blocked in WAIT or WAITAOF."""

    __slots__ = (
        "asked_ms",
        "began",
        "deadline",
        "done",
        "durable",
        "reached",
        "session",
        "since_ms",
        "store",
        "timer",
        "wanted",
    )

    def __init__(
        self, session: Session, wanted: Copies, now: float, timeout_ms: int, done: Callable[[Copies], None], *, durable: bool
    ) -> None:
        self.session = session
        self.store = session.store
        self.wanted = wanted
        self.durable = durable
        # The time of the client's previous such command, or of its connect.
        self.since_ms = session.synced_ms if durable else session.copied_ms
        self.began, self.deadline = now, now + timeout_ms / 1000 if timeout_ms else inf  # in reactor time
        self.asked_ms = 0  # when its last queries were sent
        self.reached = NOWHERE  # the result of the last query
        self.done: Callable[[Copies], None] | None = done  # None once called
        self.timer: IDelayedCall | None = None  # set only if the first query has not ended the wait

    def set_since(self, now_ms: int) -> None:
        """Set the time after which a failure concerns the client's next such command."""
        if self.durable:
            self.session.synced_ms = now_ms
        else:
            self.session.copied_ms = now_ms

    def is_abandoned(self, now: float) -> bool:
        return self.session.closing or (now - self.began > _CLOSED_SECONDS and self.session.is_disconnected())

    def end(self) -> None:
        done, self.done = self.done, None
        if self.timer is not None and self.timer.active():
            self.timer.cancel()
        self.timer = None  # one that has fired still refers to this waiter
        if done is not None:
            done(self.reached)


class WaitService:
    """Serves WAIT and WAITAOF. The clients that arrive in one round of the event loop share their queries."""

    def __init__(self, server: ServerContext, written: ReplicationProgress, clock: IReactorTime) -> None:
        self.written = written
        self._queries = Queries(server, written)
        self._clock = clock
        self._after_round = round_end_scheduler(clock)
        # The waiters of this round, and those that wait for a retry.
        self._waiting: dict[_Round, list[_Waiter]] = {}
        self._retries: list[_Waiter] = []

    def count_if_known(self, session: Session, wanted: int = ALL_REPLICAS) -> int | None:
        """Return the replica count for a client's WAIT if it needs no query, otherwise None; `wait` must then follow."""
        store, written, writes = session.store, self.written, session.writes
        guaranteed = written.guaranteed_replicas(store)
        if guaranteed is not None:
            return guaranteed
        self.prepare(session)
        since_ms = session.copied_ms
        max_replicas, has_changed = written.max_replicas(store), written.has_changed(since_ms)
        # It is unknown whether a lost node replicated the writes that it accepted.
        if not max_replicas or (has_changed and written.may_have_lost(store, since_ms)):
            self._report_failure(session, since_ms)
            count = 0
        elif store.name in writes.doubtful:
            return None
        else:
            needed = max(1, min(wanted, max_replicas))
            if has_changed or writes.copies.get(OTHERS, needed) < needed or written.holds_confirmations():
                writes.reset_counts(self._writers(store, since_ms))
            elif not writes.is_pipelined:
                counted_here = writes.copies.get(HERE, 0) if writes.queried_ms else 0
                writes.reset_counts(self._writers(store, since_ms))
                writes.copies[HERE] = counted_here
            count = min(writes.copies.values())
            if count < needed:
                return None
            writes.confirmed(store.name)
        session.copied_ms, writes.queried_ms, writes.is_pipelined = written.now_ms, 0, False
        return count

    def prepare(self, session: Session) -> None:
        """Bring a client's record of its writes up to date, for the selected store. It must precede `wait`."""
        writes, name = session.writes, session.store.name
        writes.follow_failures()
        if writes.is_running_here:
            writes.ended_here()
        if writes.store == name:
            return
        if writes.store:
            writes.other_stores[writes.store] = session.copied_ms, session.synced_ms
            session.copied_ms, session.synced_ms = writes.other_stores.pop(name, (writes.began_ms, writes.began_ms))
            # The counts were those of the other store, and its WAIT may have dropped nodes that only this one uses.
            writes.reset_counts((HERE, OTHERS))
        writes.store = name

    def wait(self, session: Session, wanted: Copies, timeout_ms: int, done: Callable[[Copies], None], *, durable: bool) -> None:
        """Wait until a client's writes have the ``wanted`` copies (timeout 0: forever). Call ``done`` later with the result."""
        store, writes, queried_ms = session.store, session.writes, 0
        waiter = _Waiter(session, wanted, self._clock.seconds(), timeout_ms, done, durable=durable)
        waiter.set_since(self.written.now_ms)
        if not durable:
            queried_ms, writes.queried_ms, writes.is_pipelined = writes.queried_ms, 0, False
        if store.name in writes.doubtful and not self.written.may_have_lost(store, waiter.since_ms):
            self._set_timers([waiter])
            self._clock.callLater(0, self._check_survival, waiter)
            return
        if queried_ms:
            waiter.deadline -= max(0, store.now_ms - queried_ms) / 1000
            waiter.reached = Copies(0, min(writes.copies.values()))
        self._enqueue(waiter, is_repeated=False)

    def count_durable(self, store: StoreLike, wanted: int, seconds: float, done: Callable[[Copies], None]) -> None:
        """Answer another node's query for WAITAOF (`Queries.count_durable`)."""
        self._queries.count_durable(store, wanted, seconds, done)

    def count_in_sync(self, store: StoreLike, done: Callable[[int], None]) -> None:
        """Call ``done`` later with the replicas in sync of a `quorum` store. Only its primaries know whom a commit has dropped."""
        written = self.written
        nodes = self._writers(store, written.now_ms)
        query = CountQuery(store, Copies(0, 1), durable=False, seconds=WAIT_REPEATED_RESPONSE_SECONDS)
        results: list[Copies] = []

        def on_result(result: Copies) -> None:
            results.append(result)
            if len(results) == len(nodes):
                # Even a primary that does not respond has committed each write on half of the holders.
                count = max(least(results).replicas, written.max_replicas(store) // 2)
                done(min(count, written.replicas_in_sync(store)))

        for node in nodes:
            self._after_round(partial(self._queries.count, query, node, on_result))

    # Writes on failed nodes

    def _report_failure(self, session: Session, since_ms: int) -> None:
        """Record that a client gets 0 because of the failures since a time.

        Without other writes to the store, it may be waiting for those that have reached it from another, as MOVE and scripts can.
        """
        writes, name = session.writes, session.store.name
        writes.follow_failures()
        if writes.interrupted and not writes.unconfirmed.get(name):
            failures = self.written.failures_since(since_ms)
            for other, interrupted in list(writes.interrupted.items()):
                store = session.keyspace.named(other)
                if other != name and store is not None and self.written.guaranteed_replicas(store) is None:
                    writes.add_interrupted(name, [each for each in interrupted if each.failure in failures])
        writes.failure_reported(name)

    def _check_survival(self, waiter: _Waiter) -> None:
        """Count the copies only if all the client's writes on failed nodes have survived: no count would include a lost one."""
        store, writes = waiter.store, waiter.session.writes
        interrupted = writes.interrupted.get(store.name)

        def on_result(have_survived: bool | None) -> None:
            if waiter.done is None:
                return
            if have_survived is None and not waiter.is_abandoned(self._clock.seconds()):
                self._clock.callLater(_RETRY_SECONDS, self._check_survival, waiter)
            elif have_survived:
                writes.survived(store.name)
                self._check_survival(waiter)
            else:
                waiter.reached = MAY_BE_LOST
                waiter.end()

        if waiter.done is None:
            return
        if interrupted:
            self._queries.have_survived(store, interrupted[-1], on_result)
        else:
            writes.reset_counts((HERE, OTHERS))
            self._enqueue(waiter, is_repeated=False)

    # Counting

    def _writers(self, store: StoreLike, since_ms: int) -> tuple[int, ...]:
        """Return the nodes that may have run any client's writes to a store since a time."""
        writer = self.written.sole_writer(store, since_ms)
        return (HERE,) if writer == self.written.own_id else (HERE, writer or OTHERS)

    def _enqueue(self, waiter: _Waiter, *, is_repeated: bool) -> None:
        wanted = min(waiter.wanted.replicas, self.written.max_replicas(waiter.store))
        if waiter.durable:
            nodes = self._writers(waiter.store, waiter.since_ms)
        else:
            nodes = tuple(node for node, count in waiter.session.writes.copies.items() if count < max(1, wanted)) or (HERE,)
        if not self._waiting:
            self._after_round(self._start_all)
        round_ = _Round(waiter.store, waiter.wanted, waiter.durable, nodes, is_repeated)
        self._waiting.setdefault(round_, []).append(waiter)

    def _start_all(self) -> None:
        waiting, self._waiting = self._waiting, {}
        for round_, waiters in waiting.items():
            self._start(round_, waiters)

    def _start(self, round_: _Round, waiters: list[_Waiter]) -> None:
        results: dict[int, Copies] = {}
        timer: IDelayedCall | None = None

        def on_result(node: int, result: Copies) -> None:
            results[node] = result
            if len(results) == len(round_.nodes):
                if timer is not None and timer.active():
                    timer.cancel()
                self._finish(round_, waiters, results)

        for waiter in waiters:
            waiter.asked_ms = self.written.now_ms
        seconds = WAIT_REPEATED_RESPONSE_SECONDS if round_.is_repeated else WAIT_RESPONSE_SECONDS
        wanted = Copies(round_.wanted.local, max(0, round_.wanted.replicas))
        query = CountQuery(round_.store, wanted, round_.durable, seconds)
        for node in round_.nodes:
            self._queries.count(query, node, partial(on_result, node))
        # One timer for all: most waits end with their first query.
        deadline = min([waiter.deadline for waiter in waiters])
        if deadline < inf and len(results) < len(round_.nodes):
            timer = self._clock.callLater(max(0.0, deadline - self._clock.seconds()), self._set_timers, waiters)

    def _finish(self, round_: _Round, waiters: list[_Waiter], results: dict[int, Copies]) -> None:
        store, written = round_.store, self.written
        if written.holds_confirmations():
            results = dict.fromkeys(results, NOWHERE)
        counts = {node: each.replicas for node, each in results.items()}
        reached, wanted = least(results.values()), min(round_.wanted.replicas, written.max_replicas(store))
        has_changed = written.has_changed(min([waiter.since_ms for waiter in waiters]))
        remaining = []
        for waiter in waiters:
            if waiter.done is None:
                continue
            writes = waiter.session.writes
            if not round_.durable:
                writes.copies.update(counts)
                reached = Copies(0, min(writes.copies.values()))
            is_lost = has_changed and written.may_have_lost(store, waiter.since_ms)
            waiter.reached = NOWHERE if is_lost else reached
            if is_lost:
                # This reply reports the loss, so the next command covers only later writes.
                waiter.set_since(written.now_ms)
                self._report_failure(waiter.session, waiter.since_ms)
            elif reached.replicas:
                writes.confirmed(store.name)
            is_met = reached.local >= round_.wanted.local and reached.replicas >= wanted
            if is_lost or is_met or reached.local < 0 or waiter.is_abandoned(self._clock.seconds()):
                waiter.end()
            else:
                remaining.append(waiter)
        if remaining:
            self._set_timers(remaining)
            if not self._retries:
                self._clock.callLater(_RETRY_SECONDS, self._retry)
            self._retries += remaining

    def _set_timers(self, waiters: list[_Waiter]) -> None:
        for waiter in waiters:
            if waiter.done is not None and waiter.timer is None and waiter.deadline < inf:
                waiter.timer = self._clock.callLater(max(0.0, waiter.deadline - self._clock.seconds()), waiter.end)

    def _retry(self) -> None:
        retries, self._retries = self._retries, []
        for waiter in retries:
            if waiter.done is None:
                continue
            if self.written.has_changed(waiter.asked_ms) and not waiter.durable:
                # Slots may have moved, and their writes with them.
                waiter.session.writes.reset_counts(self._writers(waiter.store, waiter.since_ms))
            self._enqueue(waiter, is_repeated=True)

"""Blocking commands: clients that wait for data in a key.

Such a command returns nil if there is no data yet. The node that the client is connected to retries it when one of its keys has a
value of the awaited type. Waiters are tried in FIFO order, until one gets nothing. Data is therefore never popped for a
disconnected client, whichever node owns the key. For a remote key, this node requests one notification from the owner for all of
its waiters (`hypercache.resp.execution.remote_blocking`).

Serving a blocked client can take a round trip to another node or to the Raft log. Meanwhile, commands that would remove the data
are deferred (`WaitQueues.run_after_waiters`), so that a push followed by a pop does not overtake the client. On an unsharded
store so are reads, scripts and transactions, and the clients of all nodes are served in the order in which they blocked.

HYPERCACHE.FETCH waits in the same queues for the end of a fill lease, after which its key has a value or can be leased again.
"""

from __future__ import annotations

from collections import OrderedDict
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from hypercache.limits import BLOCKED_PAUSE_SECONDS, BLOCKED_PRIORITY_SECONDS, BLOCKED_SLICE_COUNT, BLOCKED_SLICE_SECONDS
from hypercache.resp.execution.failover import NO_PRIMARY
from hypercache.resp.execution.internal_request import submit
from hypercache.resp.execution.remote_blocking import (
    FILL,
    NON_CONSUMING_TYPE,
    NOTHING,
    SUBSCRIPTION_SECONDS,
    RemoteSubscriptions,
    kind_of,
    satisfies,
)
from hypercache.resp.placement import key_positions
from hypercache.resp.replies import ONE, ZERO, error
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.context import ServerContext
    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

    Place = tuple[StoreLike, bytes]

_MIN_TIMEOUT_SECONDS: Final = 0.05
"""Minimum timeout. Redis' timer is similarly coarse, and programs rely on seeing the client blocked."""

_GRACE_SECONDS: Final = 0.05
"""Head start for another node's clients after that node is notified about a stream."""


class Waiter:
    """Base class of the entries in a key's wait queue."""

    __slots__ = ("_done", "kind", "needs_key", "since", "store_keys", "timer", "waiting")

    def __init__(
        self, waiting: WaitQueues, store_keys: list[Place], kind: str, done: Callable[[bytes], None], *, needs_key: bool
    ) -> None:
        self.waiting = waiting
        self.store_keys = store_keys
        self.kind = kind
        self.needs_key = needs_key  # whether it is also served when a key is deleted or changes type
        self.timer: Any = None  # the timeout call; None to wait forever
        self.since = 0.0  # the reactor time at which its first client blocked; the order of the queue
        self._done: Callable[[bytes], None] | None = done

    @property
    def trying(self) -> bool:
        """Whether it is being served."""
        return self in self.waiting.attempts

    @trying.setter
    def trying(self, trying: bool) -> None:
        if trying:
            self.waiting.attempts.add(self)
        else:
            self.waiting.attempts.discard(self)

    @property
    def awaits_deletion(self) -> bool:
        """Whether a missing key may end the wait."""
        return self.needs_key or self.kind == FILL

    @property
    def over(self) -> bool:
        """Whether the wait has ended or was cancelled."""
        return self._done is None

    def end(self, reply: bytes) -> None:
        """Stop waiting and deliver a reply."""
        done = self._done
        self.cancel()
        if done is not None:
            done(reply)

    def cancel(self) -> None:
        """Stop waiting without a reply."""
        self._done = None
        if self.timer is not None and self.timer.active():
            self.timer.cancel()
        self.timer = None  # one that has fired still refers to this waiter
        self.trying = False
        self.waiting.forget(self)


class BlockedClient(Waiter):
    """A blocked local client."""

    __slots__ = ("_pending_reply", "empty_replies", "entry", "missed", "request", "session", "shared", "timeout_reply")

    def __init__(
        self,
        waiting: WaitQueues,
        session: Session,
        entry: Command,
        request: list[bytes],
        otherwise: bytes,
        done: Callable[[bytes], None],
    ) -> None:
        blocks = entry.blocks
        assert blocks is not None, "only blocking commands wait"
        store_keys = [(session.store, key) for key in dict.fromkeys(request[i] for i in key_positions(entry, request))]
        super().__init__(waiting, store_keys, blocks.kind, done, needs_key=blocks.needs_key)
        self.session = session
        self.entry = entry
        self.request = request
        self.timeout_reply = otherwise  # the reply on timeout
        self.missed: dict[Place, str] = {}  # keys that became ready during the current attempt, with their types
        self.empty_replies = blocks.empty_replies
        self.shared = blocks.shared  # whether its command leaves the data for other waiters
        # The reply to send if the current attempt finds nothing, once the wait is due to end.
        self._pending_reply = b""

    def end(self, reply: bytes) -> None:
        """Stop waiting and deliver a reply. During an attempt this is postponed, because popped data would be lost."""
        if self.trying:
            self._pending_reply = reply
        else:
            super().end(reply)

    def tried(self, reply: bytes) -> None:
        """Handle the reply to an attempt."""
        self.trying = False
        if reply not in self.empty_replies:
            self.end(reply)
        elif self._pending_reply:
            self.end(self._pending_reply)

    def cancel(self) -> None:
        """Stop waiting, because the client has its reply or has disconnected."""
        if self.session.blocked is self:
            self.session.blocked = None
            self.waiting.blocked -= 1
        super().cancel()


class RemoteWaiter(Waiter):
    """The blocked clients of another node. It is `trying` from the notification until that node renews or releases the key."""

    __slots__ = ("origin_link",)

    def __init__(self, waiting: WaitQueues, requester: object, store_key: Place, kind: str, done: Callable[[bytes], None]) -> None:
        super().__init__(waiting, [store_key], kind, done, needs_key=kind == NON_CONSUMING_TYPE)
        self.origin_link = requester  # the link to that node


class WaitQueues:
    """The wait queues of a node."""

    def __init__(self, server: ServerContext, clock: IReactorTime) -> None:
        self.blocked = 0
        self.attempts: set[Waiter] = set()  # the waiters that are being served
        self._server = server
        self._clock = clock
        # FIFO queue of waiters per key.
        self._queues: dict[Place, dict[Waiter, None]] = {}
        self.awaited_keys = self._queues.keys()  # the keys that have waiters, each with its store
        # Per key, the number of waiters that must be notified of its deletion.
        self._deletion_waiters: dict[Place, int] = {}
        # Keys that may have data and are not yet served. For a remote key, the value is the reported type.
        self._ready: OrderedDict[Place, str] = OrderedDict()
        self._subscriptions = RemoteSubscriptions(server, clock, self.changed, self._waited_seconds)
        # Remote waiters by link, store name, key and type.
        self._watched: dict[tuple[object, str, bytes, str], RemoteWaiter] = {}
        # Commands deferred until a key's waiters have been served, in FIFO order, each with its timer.
        self._deferred: dict[Place, dict[Callable[[], None], Any]] = {}
        self._has_workers = False  # whether any client has sent a blocking command
        self._stopped = False
        self._serving = False
        self._serve_call: Any = None
        self._sweep: Any = None
        # The keys that the current sweep has not checked yet.
        self._unswept: Iterator[Place] = iter(())

    @property
    def key_counts(self) -> tuple[int, int]:
        """The number of keys with waiters, and of those whose deletion ends a wait."""
        return len(self._queues), len(self._deletion_waiters)

    @property
    def timed(self) -> int:
        """Number of blocked clients with a timeout."""
        clients = {waiter for queue in self._queues.values() for waiter in queue if isinstance(waiter, BlockedClient)}
        return sum(client.timer is not None for client in clients)

    # Waiters

    def stop(self) -> bool:
        """Close the plain clients that block, now or later, so that they get no more jobs. Return whether any may have got one."""
        self._stopped = True
        for waiter in {waiter for queue in self._queues.values() for waiter in queue}:
            if isinstance(waiter, BlockedClient) and not waiter.session.clustered:
                waiter.end(error(NO_PRIMARY))
        return self._has_workers

    def run(self, session: Session, entry: Command, request: list[bytes], done: Callable[[bytes], None]) -> None:
        """Run a command that may block. ``done`` is called with the reply, possibly before this returns."""
        if self._stopped and not session.clustered:
            done(error(NO_PRIMARY))
            return
        self._has_workers = True
        blocks = entry.blocks
        assert blocks is not None, "only such commands come here"
        question = blocks.settle(request) if blocks.settle is not None and blocks.seconds(request) is not None else None
        if question is not None:
            query, settle = question

            def settled(reply: bytes) -> None:
                if reply.startswith(b"-"):
                    done(reply)
                else:
                    self._run(session, entry, settle(reply), done)

            submit(session, query, settled)
        else:
            self._run(session, entry, request, done)

    def _run(self, session: Session, entry: Command, request: list[bytes], done: Callable[[bytes], None]) -> None:
        blocks = entry.blocks
        assert blocks is not None, "only such commands come here"

        def on_reply(reply: bytes) -> None:
            seconds = blocks.seconds(request) if reply in blocks.empty_replies and not session.closing else None
            if seconds is None or (self._stopped and not session.clustered):
                done(reply if seconds is None else error(NO_PRIMARY))
                return
            session.blocked = client = BlockedClient(self, session, entry, request, reply, done)
            if seconds:
                client.timer = self._clock.callLater(max(seconds, _MIN_TIMEOUT_SECONDS), client.end, reply)
            self.blocked += 1
            client.since = self._clock.seconds()
            self._add(client)
            for store_key in client.store_keys:
                # Data may have arrived since the first attempt.
                if self._is_local(store_key) and satisfies(kind_of(*store_key), client.kind):
                    self.changed(*store_key)

        submit(session, request, on_reply)

    def watch(
        self, requester: Any, store: StoreLike, key: bytes, kind: str, *, notified: bool = False, waited: float | None = None
    ) -> None:
        """Notify another node once when a key has a value of a type or, for a stream, when the key is deleted.

        ``notified`` means that the value already exists and the caller notifies the node. ``waited`` is for how many seconds
        that node's first client has been blocked; without it, the node goes to the end of the queue.
        """
        name = requester, store.name, key, kind
        self.release(requester, store, key)
        watcher = self._watched.get(name)
        if watcher is None:

            def end(reply: bytes) -> None:
                del self._watched[name]
                if reply != ZERO:
                    self._server.channels.remote.notify_node(requester, store.name, key, kind, kind_of(store, key))
                elif kind_of(store, key) != NOTHING:
                    self.changed(store, key)

            watcher = self._watched[name] = RemoteWaiter(self, requester, (store, key), kind, end)
            watcher.timer = self._clock.callLater(SUBSCRIPTION_SECONDS, watcher.end, ZERO)
            watcher.since = self._clock.seconds()
            self._add(watcher)
        if waited is not None:
            watcher.since = self._clock.seconds() - waited
            self._queues[store, key] = dict.fromkeys(sorted(self._queues[store, key], key=attrgetter("since")))
        watcher.trying = notified
        watcher.timer.reset(BLOCKED_PRIORITY_SECONDS if notified else SUBSCRIPTION_SECONDS)

    def release(self, requester: Any, store: StoreLike, key: bytes) -> None:
        """End the priority of another node's clients on a key."""
        for watcher in self._being_served((store, key)):
            if isinstance(watcher, RemoteWaiter) and watcher.origin_link is requester:
                watcher.end(ZERO)

    def _add(self, waiter: Waiter) -> None:
        for store_key in waiter.store_keys:
            self._queues.setdefault(store_key, {})[waiter] = None
            if waiter.awaits_deletion:
                self._deletion_waiters[store_key] = self._deletion_waiters.get(store_key, 0) + 1
            store_key[0].awaited = self
            if isinstance(waiter, BlockedClient) and self._concerns_others(store_key, waiter.kind):
                self._subscriptions.subscribe(*store_key, waiter.kind)
        if self._sweep is None:
            self._sweep = self._clock.callLater(BLOCKED_SLICE_SECONDS, self._start_sweep)

    def forget(self, waiter: Waiter) -> None:
        """Remove a waiter from its queues."""
        for store_key in waiter.store_keys:
            queue = self._queues.get(store_key)
            if queue is None or waiter not in queue:
                continue
            del queue[waiter]
            self._resume_soon(store_key)
            if not queue:
                del self._queues[store_key]
                self._subscriptions.forget(*store_key, waiter.kind)
            if waiter.awaits_deletion:
                self._deletion_waiters[store_key] -= 1
                if not self._deletion_waiters[store_key]:
                    del self._deletion_waiters[store_key]

    # Commands that compete with waiters

    def competes(self, session: Session, entry: Command, request: list[bytes]) -> bool:
        """Return True if a command may remove data from a key that has waiters, or on an unsharded store see their data."""
        if not (entry.sees_queues and self._queues) or entry.answers_later:
            return False
        if not entry.deletes:
            return self.claimed_key(session, [(entry, request)]) is not None
        return any((session.store, request[i]) in self._queues for i in key_positions(entry, request))

    @property
    def has_claims(self) -> bool:
        """Whether waiters may be about to get the data of some key."""
        return bool(self._ready or self.attempts)

    def claimed_key(self, session: Session, commands: Iterable[tuple[Command, list[bytes]]]) -> Place | None:
        """On the primary of an unsharded store, return a key of the commands whose data waiters are about to get; else None."""
        store, router = session.store, self._server.router
        if not self.has_claims or router is None or not router.is_unsharded(store) or router.owned(store) is not None:
            return None
        store_keys = ((store, request[i]) for entry, request in commands for i in key_positions(entry, request))
        return next((each for each in store_keys if each in self._queues and self._is_claimed(each)), None)

    def defer(self, claimed: Place, resume: Callable[[], None]) -> None:
        """Call back once a key's waiters have been served, or after `BLOCKED_PRIORITY_SECONDS`."""
        timer = self._clock.callLater(BLOCKED_PRIORITY_SECONDS, self._resume, claimed, resume)
        self._deferred.setdefault(claimed, {})[resume] = timer

    def run_after_waiters(self, session: Session, entry: Command, request: list[bytes], done: Callable[[bytes], None]) -> None:
        """Run a command that `competes` once the waiters have been served, or after `BLOCKED_PRIORITY_SECONDS`."""
        blocks = entry.blocks is not None
        store_keys = [(session.store, request[i]) for i in key_positions(entry, request)]
        claimed = next(
            (store_key for store_key in store_keys if self._is_claimed(store_key, session.origin_link if blocks else None)), None
        )

        def start() -> None:
            if blocks and not session.forwarded:
                self.run(session, entry, request, done)
            else:
                submit(session, request, done)

        def resume() -> None:
            # A blocking command must not pop data for a disconnected client.
            if not (blocks and session.closing):
                start()

        if claimed is None:
            start()
        else:
            self.defer(claimed, resume)

    def _is_claimed(self, store_key: Place, requester: object = None) -> bool:
        """Return True if waiters are about to get a key's data, unless they are those of the node ``origin_link``."""
        if not self._is_local(store_key):
            return store_key in self._ready or any(waiter.trying for waiter in islice(self._queues.get(store_key, ()), 1))
        if kind_of(*store_key) == NOTHING:
            return False
        served = self._being_served(store_key)
        if any(isinstance(waiter, RemoteWaiter) and waiter.origin_link is requester for waiter in served):
            return False
        return bool(served) or store_key in self._ready

    def _being_served(self, store_key: Place) -> list[Waiter]:
        return [waiter for waiter in self._queues.get(store_key, ()) if waiter.trying]

    def _resume_soon(self, store_key: Place) -> None:
        if store_key in self._deferred:
            self._clock.callLater(0, self._resume_all, store_key)

    def _resume_all(self, store_key: Place) -> None:
        while store_key in self._deferred and not self._is_claimed(store_key):
            self._resume(store_key, next(iter(self._deferred[store_key])))

    def _resume(self, store_key: Place, resume: Callable[[], None]) -> None:
        timer = self._deferred[store_key].pop(resume)
        if not self._deferred[store_key]:
            del self._deferred[store_key]
        if timer.active():
            timer.cancel()
        resume()

    # Key changes

    def awaits(self, store: StoreLike, key: bytes) -> bool:
        """Return True if a key has waiters."""
        return (store, key) in self._queues

    def changed(self, store: StoreLike, key: bytes, kind: str = "") -> None:
        """Mark a key as ready after a write or deletion. ``kind`` is its type if the key is remote."""
        if (store, key) not in self._queues:
            return
        self._ready[store, key] = kind
        if self._serve_call is None and not self._serving:
            self._serve_call = self._clock.callLater(0, self.serve)

    def recheck(self, *stores: StoreLike) -> None:
        """Recheck all awaited keys of stores whose content was replaced."""
        for store, key in list(self._queues):
            if store in stores:
                self.changed(store, key)

    def moved(self) -> None:
        """Recheck all awaited keys after slot ownership has changed."""
        if self._sweep is not None:
            self._sweep.cancel()
            self._sweep = self._clock.callLater(0, self._start_sweep)

    @property
    def pending(self) -> bool:
        """Whether ready keys are waiting to be served."""
        return bool(self._ready) and not self._serving

    def serve(self) -> None:
        """Retry the waiters of all ready keys."""
        if self._serve_call is not None:
            if self._serve_call.active():
                self._serve_call.cancel()
            self._serve_call = None
        if self._serving:
            return
        if self._server.scheduler.suspended:
            self._server.scheduler.after(self.serve)
            return
        self._serving = True
        try:
            while self._ready:
                store_key, kind = self._ready.popitem(last=False)
                self._try_next(store_key, kind)
                self._resume_soon(store_key)
        finally:
            self._serving = False

    def _try_next(self, store_key: Place, kind: str) -> None:
        """Retry the first waiter that awaits the key's type. The next one is tried after it succeeds."""
        local = self._is_local(store_key)
        kind = kind_of(*store_key) if local else kind
        if not kind:
            # The key has moved to another node.
            self._subscribe(store_key)
            return
        if kind == NOTHING and store_key not in self._deletion_waiters:
            # The key was drained. Skip the queue, which may have thousands of waiters.
            self._subscribe(store_key)
            return
        # With a guard, a waiter's command has run though its reply is still held: the next waiter need not wait for that.
        runs_now = local and store_key[0].guard is not None and store_key[0].source is None
        for waiter in self._waiters_of(store_key):
            if local and waiter.kind == FILL:
                # The previous waiter may have taken the lease.
                kind = kind_of(*store_key)
            if not satisfies(kind, waiter.kind) and not waiter.needs_key:
                continue
            if isinstance(waiter, RemoteWaiter):
                if not satisfies(kind, waiter.kind):
                    waiter.end(ONE)
                elif local:
                    self._notify(waiter, store_key)
                    # Notify all Raft members at once. If they took turns, each would wait for the other.
                    if store_key[0].log is None and waiter.kind != FILL:
                        return
            elif isinstance(waiter, BlockedClient):
                if waiter.trying:
                    # Recheck afterwards: the attempt may be for another key, or may have started too early.
                    waiter.missed[store_key] = kind
                elif waiter.over or waiter.session.is_disconnected():
                    # The connection is about to close, so popped data would be lost.
                    waiter.cancel()
                    continue
                else:
                    waiter.trying = True
                    if waiter.session.tracking is not None:
                        # The invalidations of earlier writes precede the reply.
                        self._server.trackers.settle()
                    submit(waiter.session, waiter.request, partial(self._tried, store_key, waiter))
                if not (waiter.shared or (runs_now and waiter.trying and kind_of(*store_key) == kind)):
                    return
        self._subscribe(store_key)

    def _notify(self, waiter: RemoteWaiter, store_key: Place) -> None:
        """Notify another node's clients. The next waiter is served when that node responds or times out."""
        if waiter.kind == FILL:
            waiter.end(ONE)
        elif waiter.kind == NON_CONSUMING_TYPE:
            # Readers leave a stream's entries for others.
            waiter.end(ONE)
            self._clock.callLater(_GRACE_SECONDS, self.changed, *store_key)
        elif not waiter.trying:
            waiter.trying = True
            waiter.timer.reset(BLOCKED_PRIORITY_SECONDS)
            self._server.channels.remote.notify_node(waiter.origin_link, store_key[0].name, store_key[1], waiter.kind, waiter.kind)

    def _waiters_of(self, store_key: Place) -> Iterator[Waiter]:
        """Yield a key's waiters in FIFO order. The queue is copied only if more than the first is needed."""
        first = next(iter(self._queues.get(store_key, ())), None)
        if first is not None:
            yield first
            yield from [waiter for waiter in self._queues.get(store_key, ()) if waiter is not first]

    def _tried(self, store_key: Place, client: BlockedClient, reply: bytes) -> None:
        client.tried(reply)
        missed, client.missed = client.missed, {}
        # On an unsharded store, the primary decides whose client is next.
        is_ordered = self._subscriptions.is_ordered(store_key[0], client.kind) and not self._is_local(store_key)
        if client.over and client.kind == FILL:
            # All waiters were tried at once, and those that still wait renew the subscription.
            missed.clear()
        elif reply not in client.empty_replies and not client.shared and not is_ordered:
            missed[store_key] = client.kind
        else:
            self._subscribe(store_key)
        for each, kind in missed.items():
            self.changed(*each, kind)
        for each in client.store_keys:
            self._resume_soon(each)

    # Key location

    def _is_local(self, store_key: Place) -> bool:
        """Return True if this node observes the key's changes directly."""
        store, key = store_key
        router = self._server.router
        if store.log is not None or router is None:
            return True
        owned = router.owned(store)
        return not router.relays and (owned is None or bool(owned[slot_of(key)]))

    def _concerns_others(self, store_key: Place, kind: str) -> bool:
        """Return True if other nodes must know of a client that waits here: the key's primary, or all members for a raft store."""
        if store_key[0].log is None:
            return not self._is_local(store_key)
        return kind != NON_CONSUMING_TYPE and self._server.router is not None

    def _waited_seconds(self, store: StoreLike, key: bytes, kind: str) -> float:
        """Return for how long the first local client that awaits a type in a key has been blocked; 0 if there is none."""
        now: float = self._clock.seconds()
        clients = (each for each in self._queues.get((store, key), ()) if isinstance(each, BlockedClient) and each.kind == kind)
        return next((now - client.since for client in clients), 0.0)

    def _kinds(self, store_key: Place) -> set[str]:
        return {waiter.kind for waiter in self._queues.get(store_key, ())}

    def _subscribe(self, store_key: Place, *, again: bool = False) -> None:
        """Request a notification from a key's primary for local clients. Other nodes request their own."""
        if store_key[0].log is None and self._is_local(store_key):
            return
        for kind in {waiter.kind for waiter in self._queues.get(store_key, ()) if isinstance(waiter, BlockedClient)}:
            if self._concerns_others(store_key, kind):
                self._subscriptions.subscribe(*store_key, kind, again=again)

    def _end_stranded(self, store_key: Place) -> None:
        """End the wait of clients whose store has no primary that this node can reach, so that they try another node."""
        router = self._server.router
        clients = [waiter for waiter in self._queues.get(store_key, ()) if isinstance(waiter, BlockedClient)]
        for client in clients:
            if router is not None and router.lacks_primary(client.session):
                client.end(error(NO_PRIMARY))

    def _start_sweep(self) -> None:
        """Start a sweep for keys that moved or were deleted unnoticed, and renew remote requests before they expire."""
        self._unswept = iter(list(self._queues))
        self._sweep_slice()

    def _sweep_slice(self) -> None:
        batch = list(islice(self._unswept, BLOCKED_SLICE_COUNT))
        for store_key in batch:
            self._end_stranded(store_key)
            self._subscribe(store_key, again=True)
            if not self._is_local(store_key):
                continue
            if store_key[0].log is None and [
                kind for kind in self._kinds(store_key) if self._subscriptions.forget(*store_key, kind)
            ]:
                # The key has moved to this node.
                self.changed(*store_key)
            elif store_key in self._deletion_waiters and kind_of(*store_key) not in self._kinds(store_key):
                # Compiled commands overwrite and delete keys without notifying waiters.
                self.changed(*store_key)
        self._sweep = None
        if len(batch) == BLOCKED_SLICE_COUNT:
            # Serve other clients before the next slice.
            self._sweep = self._clock.callLater(BLOCKED_PAUSE_SECONDS, self._sweep_slice)
        elif self._queues:
            self._sweep = self._clock.callLater(BLOCKED_SLICE_SECONDS, self._start_sweep)

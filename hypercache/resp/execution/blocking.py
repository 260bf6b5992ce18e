"""Blocking commands: clients that wait for data in a key.

Such a command returns nil if there is no data yet, and is retried when one of its keys has a value of the awaited type. Waiters
that compete for the same data are tried in FIFO order, until one gets nothing (`hypercache.resp.execution.wait_queue`).

A client always waits at its own node. For a remote key, the node subscribes at the primary, and forwards an attempt when it gets a
turn (`hypercache.resp.execution.remote_blocking`). So the primary never takes data for a node that has stopped responding. During a
turn or an attempt, the commands that would remove or see the data are deferred (`WaitQueues.run_after_waiters`).

HYPERCACHE.FETCH waits in the same queues for the end of a fill lease, after which its key has a value or can be leased again.
The commands of plug-ins wait in them for any change of a key (`hypercache.resp.blocking`).

In a ``raft`` store, a cache node serves its XREAD clients between the commands of the log that it applies. Its other waiters
propose their attempts, so those of different nodes are served in the order of the log. A lane of stream readers, HYPERCACHE.FETCH
or a plug-in's command on a remote key retries as many waiters at once as it has just served in a row.
"""

from collections import OrderedDict
from contextlib import contextmanager
from functools import partial
from itertools import count, islice
from typing import TYPE_CHECKING, Any, Final

from hypercache.listeners import Listeners
from hypercache.resp.execution._deferred_commands import DeferredCommands
from hypercache.resp.execution._limits import (
    BLOCKED_PAUSE_SECONDS,
    BLOCKED_PRIORITY_SECONDS,
    BLOCKED_SLICE_COUNT,
    BLOCKED_SLICE_SECONDS,
)
from hypercache.resp.execution._timed_lanes import TimedLanes
from hypercache.resp.execution._watched_writes import submit_watched
from hypercache.resp.execution.call import call
from hypercache.resp.execution.failover import NO_PRIMARY
from hypercache.resp.execution.internal_request import call_here, submit
from hypercache.resp.execution.read_only import writes_selected_store
from hypercache.resp.execution.refusing_log import RefusingLog
from hypercache.resp.execution.remote_blocking import (
    FILL,
    NON_CONSUMING_TYPE,
    NOTHING,
    SUBSCRIPTION_SECONDS,
    RemoteSubscriptions,
    kind_of,
    satisfies,
)
from hypercache.resp.execution.wait_queue import Lane, WaitQueue
from hypercache.resp.execution.waiters import BlockedClient, RemoteWaiter, Waiter
from hypercache.resp.placement import key_positions
from hypercache.resp.replies import ONE, ZERO, error
from hypercache.resp.table import ANY_CHANGE
from hypercache.slots import slot_of
from hypercache.waiters import round_end_scheduler

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.context import ServerContext
    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

    Place = tuple[StoreLike, bytes]
    KeyWatcher = Callable[[Any, bytes, Callable[[], None] | None], None]

__all__ = ["BlockedClient", "RemoteWaiter", "WaitQueues", "Waiter"]

_MIN_TIMEOUT_SECONDS: Final = 0.05
"""Minimum timeout. Redis' timer is similarly coarse, and programs rely on seeing the client blocked."""

_READ_ONLY: Final = b"-READONLY"


class WaitQueues:
    """The wait queues of a node.

    ``watch_key`` makes a store report every change of a key (`hypercache.store.changed_keys.watch_key`). Without it, the commands
    of plug-ins see only the changes that concern built-in ones.
    """

    def __init__(self, server: ServerContext, clock: IReactorTime, watch_key: KeyWatcher | None = None) -> None:
        self.blocked = 0  # the number of blocked clients
        self.timed = 0  # the number of those that have a timeout
        self.attempts: set[Waiter] = set()  # the waiters that are being served
        self.abandoned: set[Waiter] = set()  # the disconnected clients whose attempt or put-back is under way
        self.arrivals = count()  # numbers the waiters
        self.put_back_failed: Listeners[[str, str, bytes]] = Listeners()  # called with the command, the store and the reply
        self._server = server
        self._clock = clock
        self._watch_key: KeyWatcher = watch_key or (lambda *_: None)
        self._queues: dict[Place, WaitQueue] = {}
        self.awaited_keys = self._queues.keys()  # the keys that have waiters, each with its store
        # Per key, the number of waiters that must be notified of its deletion.
        self._deletion_waiters: dict[Place, int] = {}
        # The keys whose queues may have a lane to serve.
        self._ready: OrderedDict[Place, None] = OrderedDict()
        # The keys of stores that were read-only while they had waiters. Only the table reports their replicated changes.
        self._replicated: set[Place] = set()
        # The streams of raft stores that the command being applied has changed.
        self._applied: dict[Place, None] = {}
        self._change_count = 0  # the clock of `WaitQueue.changed_at`
        self._is_muted = False
        self._subscriptions = RemoteSubscriptions(server, clock, self.changed, self._waited_seconds)
        self._timed_lanes = TimedLanes(server, clock, self.is_local, self._wake)
        self._deferred = DeferredCommands(clock, self._is_claimed)
        self._subscriptions.renewed.subscribe(self._deferred.resume_soon)
        self._has_workers = False  # whether any client has sent a blocking command
        self._stopped = False
        self._serving = False
        self._after_round = round_end_scheduler(clock)
        self._is_serve_scheduled = False
        self._sweep: Any = None
        # The keys that the current sweep has not checked yet.
        self._unswept: Iterator[Place] = iter(())

    @property
    def key_counts(self) -> tuple[int, int]:
        """The number of keys with waiters, and of those whose deletion ends a wait."""
        return len(self._queues), len(self._deletion_waiters)

    @property
    def has_workers(self) -> bool:
        """Whether any client has sent a blocking command."""
        return self._has_workers

    # Waiters

    def stop(self) -> bool:
        """Close the plain clients that block, now or later, so that they get no more jobs. Return whether any may have got one."""
        self._stopped = True
        for client in {client for queue in self._queues.values() for client in queue.all_clients()}:
            if not client.session.clustered:
                client.end(error(NO_PRIMARY))
        return self._has_workers

    def run(self, session: Session, entry: Command, request: list[bytes], done: Callable[[bytes], None]) -> None:
        """Run a command that may block. ``done`` is called with the reply, possibly before this returns."""
        if self._stopped and not session.clustered:
            done(error(NO_PRIMARY))
            return
        self._has_workers = True
        assert entry.blocks is not None, "only such commands come here"
        if entry.blocks.seconds(request) is None:
            submit_watched(session, entry, request, done)
            return
        client = BlockedClient(self, session, entry, request, done)
        if session.has_left and entry.may_write:
            client.end(client.empty_reply)
            return
        client.since = self._clock.seconds()
        client.trying = True
        on_reply = partial(self._tried_first, client, self._change_count)
        question = None if client.blocks.settle is None else client.blocks.settle(client.request)
        if question is None:
            submit_watched(session, entry, request, on_reply)
            return
        query, settle = question

        def settled(reply: bytes) -> None:
            if reply.startswith(b"-"):
                client.tried(reply)
            else:
                client.request = settle(reply)
                submit_watched(session, entry, client.request, on_reply)

        submit(session, query, settled)

    def _tried_first(self, client: BlockedClient, started_at: int, reply: bytes) -> None:
        if reply in client.empty_replies:
            client.found_nothing(reply)
        client.tried(reply)
        if not client.over:
            self._continue(client, started_at)

    def _continue(self, client: BlockedClient, started_at: int) -> None:
        """Let a client wait that has got nothing."""
        session = client.session
        if self._stopped and not (session.clustered or session.closing):
            client.end(error(NO_PRIMARY))
        elif session.closing or session.is_finishing:
            # The command has had no effect, and the close takes the place of its reply.
            client.end(b"")
        elif session.store.write_refusal and writes_selected_store(client.entry):
            client.end(error(session.store.write_refusal))
        elif session.is_disconnected():
            session.has_left = True
            client.end(b"")
        else:
            self._join(client, started_at)
            client.block()

    def now(self) -> float:
        """Return the reactor time."""
        return self._clock.seconds()

    def call_soon(self, function: Callable[[], None]) -> None:
        """Call a function in the next iteration, when no command is running."""
        self._clock.callLater(0, function)

    def call_at_timeout(self, seconds: float, function: Callable[[bytes], None], reply: bytes) -> Any:
        """Schedule the timeout of a client, and return the delayed call."""
        return self._clock.callLater(max(seconds, _MIN_TIMEOUT_SECONDS), function, reply)

    # Joining and leaving

    def _join(self, client: BlockedClient, started_at: int) -> None:
        """Add a client to its queues. ``started_at`` is the count of changes before its first attempt."""
        client.choose_lane()
        ranks = {} if client.blocks.ranks is None else client.blocks.ranks(client.request)
        for store_key in client.store_keys:
            queue = self._add(store_key, client, ranks.get(store_key[1], 0))
            is_first = len(queue.clients[client.kind]) == 1
            if is_first:
                # Changes of the key were not tracked for this type until now.
                self._note_change(queue)
            # Data may have arrived since the first attempt. A remote key's primary reports a type on every request, but a
            # change only once, and a stream only to a new subscription.
            is_local = self.is_local(store_key)
            is_unreported = is_local or client.kind == ANY_CHANGE or (client.kind == NON_CONSUMING_TYPE and not is_first)
            lane = queue.lane_of(client)
            self._timed_lanes.add(store_key, lane, client)
            if queue.changed_at > started_at and is_unreported and (not is_local or self._may_serve(store_key, lane)):
                queue.wake(lane)
            if queue.has_due_lanes:
                self._schedule(store_key)
            elif not is_local or store_key[0].log is not None:
                self._subscribe(store_key, queue)

    def watch(
        self, requester: Any, store: StoreLike, key: bytes, kind: str, *, notified: bool = False, waited: float = 0.0
    ) -> None:
        """Notify another node once when a key has a value of a type or, for a stream, when the key is deleted.

        ``notified`` means that the value already exists and the caller notifies the node. ``waited`` is for how many seconds
        that node's first client has been blocked; without it, the node goes to the end of the queue.
        """
        store_key = store, key
        if kind not in (ANY_CHANGE, NON_CONSUMING_TYPE):
            # For those two, the lane shows whether the key has changed during the node's turn.
            self.release(requester, store, key)
        queue = self._queues.get(store_key)
        watcher = None if queue is None else queue.watchers.get((requester, kind))
        is_new = watcher is None
        if queue is None or watcher is None:
            watcher = RemoteWaiter(self, requester, store_key, kind, partial(self._watch_ended, requester, store_key, kind))
            watcher.since = self._clock.seconds() - waited
            queue = self._add(store_key, watcher, 0)
        watcher.since = self._clock.seconds() - waited
        self._set_turn(watcher, notified)
        if is_new and kind == ANY_CHANGE:
            # The key may have changed since that node's last attempt.
            queue.wake(queue.lane_of(watcher))
        queue.offer(queue.lane_of(watcher))
        if queue.has_due_lanes or queue.has_changed:
            self._schedule(store_key)
        self._deferred.resume_soon(store_key)

    def renew(self, requester: Any, store: StoreLike, key: bytes) -> bool:
        """Extend another node's subscription to a stream. Return False if it has none, or has been notified."""
        queue = self._queues.get((store, key))
        watcher = None if queue is None else queue.watchers.get((requester, NON_CONSUMING_TYPE))
        if watcher is None or watcher.trying:
            return False
        self._set_turn(watcher, False)
        return True

    def _set_turn(self, watcher: RemoteWaiter, has_turn: bool) -> None:
        """Start or end the priority of another node's clients, and restart the timer of its subscription."""
        watcher.trying = has_turn
        if watcher.timer is not None:
            # To bring a timer forward with `reset`, the reactor searches all timers.
            watcher.timer.cancel()
        watcher.timer = self._clock.callLater(BLOCKED_PRIORITY_SECONDS if has_turn else SUBSCRIPTION_SECONDS, watcher.end, ZERO)

    def _watch_ended(self, requester: Any, store_key: Place, kind: str, reply: bytes) -> None:
        store, key = store_key
        if reply != ZERO:
            self._server.channels.remote.notify_node(requester, store.name, key, kind, kind_of(store, key))
        elif kind not in (ANY_CHANGE, NON_CONSUMING_TYPE) and kind_of(store, key) != NOTHING:
            self.changed(store, key)

    def release(self, requester: Any, store: StoreLike, key: bytes) -> None:
        """End the priority of another node's clients on a key."""
        queue = self._queues.get((store, key))
        for watcher in [] if queue is None else list(queue.watchers.values()):
            if watcher.trying and watcher.origin_link is requester:
                watcher.end(ZERO)

    def _add(self, store_key: Place, waiter: Waiter, rank: Any) -> WaitQueue:
        store, key = store_key
        queue = self._queues.get(store_key)
        if queue is None:
            queue = self._queues[store_key] = WaitQueue()
            store.awaited = self
        queue.add(waiter, rank)
        if waiter.awaits_deletion:
            self._deletion_waiters[store_key] = self._deletion_waiters.get(store_key, 0) + 1
        if waiter.watches_table:
            self._watch_key(store, key, partial(self._written, store_key))
        if store.write_refusal:
            self._watch_replication(store_key)
        if self._sweep is None:
            self._sweep = self._clock.callLater(BLOCKED_SLICE_SECONDS, self._start_sweep)
        return queue

    def forget(self, waiter: Waiter) -> None:
        """Remove a waiter from its queues."""
        if not self._queues:
            return
        if isinstance(waiter, BlockedClient):
            # Also if it disconnects during an attempt: data may be left for the next waiter.
            self._end_attempt(waiter, is_served=True)
        for store_key in waiter.store_keys:
            queue = self._queues.get(store_key)
            if queue is None or waiter not in queue:
                continue
            was_first = next(iter(queue.clients.get(waiter.kind, ())), None) is waiter
            queue.remove(waiter)
            if self._deferred.by_key:
                self._deferred.resume_soon(store_key)
            if waiter.kind not in queue.clients:
                self._subscriptions.forget(*store_key, waiter.kind)
            elif was_first:
                self._subscriptions.reposition(*store_key, waiter.kind)
            if store_key in self._replicated:
                if not queue:
                    self._replicated.remove(store_key)
                    self._watch_key(*store_key, None)
            elif waiter.watches_table and not queue.replica_lanes and ANY_CHANGE not in queue.kinds:
                self._watch_key(*store_key, None)
            if not queue:
                del self._queues[store_key]
            elif queue.has_due_lanes:
                self._schedule(store_key)
            if waiter.awaits_deletion:
                self._deletion_waiters[store_key] -= 1
                if not self._deletion_waiters[store_key]:
                    del self._deletion_waiters[store_key]

    # Commands that compete with waiters

    def competes(self, session: Session, entry: Command, request: list[bytes]) -> bool:
        """Return True if a command may remove data from a key that has waiters, or see their data."""
        if not (entry.sees_queues and self._queues) or entry.answers_later:
            return False
        if not entry.takes_data:
            return self.claimed_key(session, [(entry, request)]) is not None
        return any((session.store, request[i]) in self._queues for i in key_positions(entry, request))

    @property
    def has_claims(self) -> bool:
        """Whether waiters may be about to get the data of some key."""
        return bool(self._ready or self.attempts)

    def claimed_key(self, session: Session, commands: Iterable[tuple[Command, list[bytes]]]) -> Place | None:
        """Return a key of the commands that this node is the primary of, and that waiters are about to pop from; else None."""
        store = session.store
        if not self.has_claims or self._server.router is None or store.log is not None:
            return None
        for entry, request in commands:
            for store_key in ((store, request[i]) for i in key_positions(entry, request)):
                if self._is_claimed(store_key) and self.is_local(store_key) and kind_of(*store_key) != NON_CONSUMING_TYPE:
                    return store_key
        return None

    def defer(self, claimed: Place, resume: Callable[[], None], requester: object = None) -> None:
        """Call back once a key's waiters have been served, or after `BLOCKED_PRIORITY_SECONDS`.

        ``requester`` is the link of a forwarded blocking command.
        """
        self._deferred.add(claimed, resume, requester)

    def run_after_waiters(self, session: Session, entry: Command, request: list[bytes], done: Callable[[bytes], None]) -> None:
        """Run a command that `competes` once the waiters have been served, or after `BLOCKED_PRIORITY_SECONDS`."""
        blocks = entry.blocks is not None
        requester = session.origin_link if blocks else None
        store_keys = [(session.store, request[i]) for i in key_positions(entry, request)]
        claimed = next((store_key for store_key in store_keys if self._is_claimed(store_key, requester)), None)

        def start() -> None:
            if blocks and not session.forwarded:
                self.run(session, entry, request, done)
            else:
                submit(session, request, done)

        def resume() -> None:
            # A blocking command must not pop data for a disconnected client.
            if blocks and session.is_disconnected():
                session.has_left = True
            if not (blocks and session.closing):
                start()

        if claimed is None:
            start()
        else:
            self.defer(claimed, resume, requester)

    def _is_claimed(self, store_key: Place, requester: object = None) -> bool:
        """Return True if waiters are about to get a key's data, unless they are those of the node ``requester``."""
        queue = self._queues.get(store_key)
        if queue is None:
            return False
        if store_key in self._subscriptions.renewing:
            # The primary cannot tell a new client's command from the attempt of this node's next waiter.
            return True
        notified = [watcher.origin_link for watcher in queue.watchers.values() if watcher.trying]
        if not (notified or queue.attempts or store_key in self._ready) or any(link is requester for link in notified):
            return False
        return not self.is_local(store_key) or kind_of(*store_key) != NOTHING or ANY_CHANGE in queue.kinds

    # Key changes

    def awaits(self, store: StoreLike, key: bytes) -> bool:
        """Return True if a key has waiters."""
        return (store, key) in self._queues

    def changed(self, store: StoreLike, key: bytes, kind: str = "") -> None:
        """Mark a key as ready after a write or deletion. ``kind`` is its type if the key is remote."""
        store_key = store, key
        queue = self._queues.get(store_key)
        if queue is None:
            return
        if kind and not self.is_local(store_key):
            self._note_change(queue)
            queue.wake_all(kind)
            self._schedule(store_key)
        elif not self._is_muted:
            self._written(store_key)

    @contextmanager
    def muted(self) -> Iterator[None]:
        """Return a context for writes that cannot end the wait of a built-in command, such as XACK."""
        self._is_muted = True
        try:
            yield
        finally:
            self._is_muted = False

    def _written(self, store_key: Place) -> None:
        """Handle a change of this node's copy of a key. The table may be in the middle of it, and must not be read."""
        queue = self._queues[store_key]
        queue.has_changed = True
        if store_key[0].log is not None and NON_CONSUMING_TYPE in queue.clients:
            self._applied[store_key] = None
        for lane in queue.replica_lanes:
            # The primary's notification may have arrived before the data.
            queue.wake(lane)
        self._note_change(queue)
        self._schedule(store_key)

    def _note_change(self, queue: WaitQueue) -> None:
        queue.changed_at = self._change_count = self._change_count + 1

    def _wake(self, store_key: Place, lane: Lane) -> None:
        self._queues[store_key].wake(lane)
        self._schedule(store_key)

    def _schedule(self, store_key: Place) -> None:
        self._ready[store_key] = None
        if not (self._is_serve_scheduled or self._serving):
            # Usually the command that has changed the key serves first. A timer would end the iteration of the compiled loop.
            self._is_serve_scheduled = True
            self._after_round(self._serve_scheduled)

    def _serve_scheduled(self) -> None:
        self._is_serve_scheduled = False
        if self._ready:
            self.serve()

    def recheck(self, *stores: StoreLike) -> None:
        """Recheck all awaited keys of stores that were dropped, or whose content was replaced."""
        for store, key in list(self._queues):
            if store in stores:
                self.changed(store, key)

    def moved(self) -> None:
        """Recheck all awaited keys after slot ownership has changed."""
        self._subscriptions.moved()
        if self._sweep is not None:
            if self._sweep.active():
                self._sweep.cancel()
            self._sweep = self._clock.callLater(0, self._start_sweep)

    @property
    def pending(self) -> bool:
        """Whether ready keys are waiting to be served."""
        return bool(self._ready) and not self._serving

    def serve(self) -> None:
        """Retry the waiters of all ready keys."""
        if self._serving:
            return
        if self._server.scheduler.suspended:
            self._server.scheduler.after(self.serve)
            return
        self._serving = True
        try:
            while self._ready:
                store_key = next(iter(self._ready))
                try:
                    while self._take_turn(store_key):
                        pass
                finally:
                    del self._ready[store_key]
                self._deferred.resume_soon(store_key)
        finally:
            self._serving = False

    def command_applied(self) -> None:
        """Serve the XREAD clients of a raft store before the next command of its log, which may delete their entries.

        They need no further read barrier: their first attempt has passed one, and the store has only advanced since.
        """
        while self._applied:
            store_key, _ = self._applied.popitem()
            queue = None if self._server.scheduler.suspended else self._queues.get(store_key)
            for lane in [] if queue is None else queue.lanes():
                while lane.waiting and self._read_now(lane.first):
                    pass

    def _read_now(self, client: Waiter) -> bool:
        """Take a reader out of its queues if the store has entries for it. Its reply follows after the log has been applied."""
        if not isinstance(client, BlockedClient) or client.kind != NON_CONSUMING_TYPE or client.entry.may_write or client.trying:
            return False
        reply = call(client.session, client.entry, client.request)
        if reply is None or reply in client.empty_replies:
            return False
        client.trying = True
        self.forget(client)
        self._clock.callLater(0, client.tried, reply)
        return True

    def _take_turn(self, store_key: Place) -> bool:
        """Give the first due lane of a key its turn. Return False if there is none, or it has to wait."""
        queue = self._queues.get(store_key)
        if queue is None:
            return False
        store, is_local = store_key[0], self.is_local(store_key)
        if isinstance(store.log, RefusingLog):
            self._end_stranded(store, queue)
            return False
        found = kind_of(*store_key) if is_local and (queue.has_changed or queue.has_due_lanes) else ""
        if is_local and queue.has_changed:
            queue.has_changed = False
            queue.wake_all(found)
        lane = queue.first_due()
        if lane is None:
            if not is_local or store.log is not None:
                self._subscribe(store_key, queue)
            return False
        first = lane.first
        if is_local and self._replies_at_once(store, queue, first):
            return self._serve_first(store_key, queue, lane, found)
        # With a guard, a waiter's command has run though its reply is still held: the key shows what is left for the next one.
        runs_now = is_local and store.guard is not None and store.source is None and first.is_predictable
        if (lane.serving and not runs_now) or (isinstance(first, RemoteWaiter) and first.trying):
            queue.pass_over()
        elif not is_local and isinstance(first, RemoteWaiter):
            # The change still counts if this node serves the key again.
            queue.has_changed = True
            queue.make_idle(lane)
        elif is_local and not self._may_serve(store_key, lane, found):
            lane.streak = 0
            queue.make_idle(lane)
        elif is_local and self._is_reserved(store, queue, first, found):
            return False
        elif isinstance(first, RemoteWaiter):
            queue.make_idle(lane)
            self._notify(first, store_key, found)
        else:
            queue.make_idle(lane)
            self._try_lane(store_key, queue, lane, runs_now=runs_now)
        return True

    def _replies_at_once(self, store: StoreLike, queue: WaitQueue, waiter: Waiter) -> bool:
        """Return whether the attempt of a local key's first waiter needs no routing, and nothing can delay it or its reply."""
        if store.guard is not None or store.source is not None or store.pressure is not None or store.log is not None:
            return False
        if not isinstance(waiter, BlockedClient):
            return False
        if queue.attempts or queue.watchers or queue.replica_lanes or waiter.trying or not waiter.entry.built_in:
            return False
        server = self._server
        has_all_keys = waiter.has_one_key or server.router is None or server.router.owned(store) is None
        return has_all_keys and waiter.session.tracking is None and not (server.halts or server.admission.write_watch.is_on)

    def _serve_first(self, store_key: Place, queue: WaitQueue, lane: Lane, found: str) -> bool:
        """Do the work of `_take_turn` if `_replies_at_once`. Without the state of attempts in flight, it takes half the time."""
        client: Any = lane.first
        if self._may_serve(store_key, lane, found):
            if client.session.is_disconnected():
                client.abandon()
                return True
            reply = call_here(client.session, client.entry, client.request, may_defer=False)
            if reply not in client.empty_replies:
                client.tried(reply)
                return True
            client.session.dependencies.forget_deferred()
        lane.streak = 0
        queue.make_idle(lane)
        return queue.has_due_lanes or queue.has_changed

    def _may_serve(self, store_key: Place, lane: Lane, found: str = "") -> bool:
        """Return False if this node's copy of a key shows that a lane's first waiter would get nothing."""
        found = found or kind_of(*store_key)
        if not lane.matches(found):
            return False
        first = lane.first
        if found == lane.kind and isinstance(first, BlockedClient) and first.blocks.is_ready is not None:
            is_ready = first.blocks.is_ready(store_key[0].peek(store_key[1]), first.group, lane.rank)
            return is_ready or self._timed_lanes.is_due(store_key, first)
        return True

    def _is_reserved(self, store: StoreLike, queue: WaitQueue, waiter: Waiter, found: str) -> bool:
        """Return True if earlier waiters of other lanes are about to take a local key's data."""
        if found in queue.attempts and found != NON_CONSUMING_TYPE and (store.guard is None or store.source is not None):
            return True
        # All Raft members are notified at once. If they took turns, each would wait for the other.
        if store.log is not None or not queue.watchers:
            return False
        return any(
            each.trying and each.kind in (found, ANY_CHANGE) and each.order < waiter.order for each in queue.watchers.values()
        )

    def _try_lane(self, store_key: Place, queue: WaitQueue, lane: Lane, *, runs_now: bool) -> None:
        """Retry the first waiters of a lane.

        If replies take a round trip and the data may serve many waiters, it retries as many as have just been served in a row.
        So 1,000 waiters take 11 round trips, and the attempts that get nothing never outnumber the others by more than one.
        """
        for _ in range(1 if runs_now else max(1, lane.streak)):
            client = lane.first
            assert isinstance(client, BlockedClient), "another node has a lane of its own"
            queue.start_attempt(lane)
            if client.trying:
                # Recheck afterwards: the attempt is for another key, and may have started too early.
                client.missed[store_key] = client.kind
            elif client.session.is_disconnected():
                client.missed[store_key] = client.kind
                client.abandon()
            else:
                client.trying = True
                if client.session.tracking is not None:
                    # The invalidations of earlier writes precede the reply.
                    self._server.trackers.settle()
                submit_watched(client.session, client.entry, client.request, partial(self._tried, client))
            if client not in lane.serving or not lane.waiting:
                return
            if runs_now:
                queue.wake(lane)
            if not client.shared:
                return

    def _notify(self, watcher: RemoteWaiter, store_key: Place, found: str) -> None:
        """Notify another node's clients, and give them a turn if the key has data for them."""
        if watcher.kind == FILL or not satisfies(found, watcher.kind):
            watcher.end(ONE)
        else:
            self._set_turn(watcher, True)
            self._server.channels.remote.notify_node(
                watcher.origin_link, store_key[0].name, store_key[1], watcher.kind, watcher.kind
            )
            if watcher.kind == ANY_CHANGE:
                self._deferred.resume_from(store_key, watcher.origin_link)

    def try_again(self, client: BlockedClient) -> None:
        """Make an attempt whose empty reply replaces that of the client's first attempt."""

        def on_reply(reply: bytes) -> None:
            if reply in client.empty_replies:
                client.found_nothing(reply)
            self._tried(client, reply)

        client.trying = True
        submit_watched(client.session, client.entry, client.request, on_reply)

    def _tried(self, client: BlockedClient, reply: bytes) -> None:
        if reply in client.empty_replies:
            self._end_attempt(client, is_served=False)
        elif reply.startswith(_READ_ONLY):
            self._end_attempt(client, is_served=True, is_refused=True)
        client.tried(reply)

    def _end_attempt(self, client: BlockedClient, *, is_served: bool, is_refused: bool = False) -> None:
        """Resume the lanes that wait for the outcome of a client's attempt. After a refusal, the next client needs no turn."""
        for store_key in client.store_keys:
            queue = self._queues.get(store_key)
            if queue is None or not queue.attempts or client not in queue or client not in (lane := queue.lane_of(client)).serving:
                continue
            # The primary decides whose client is next.
            is_ordered = not (client.shared or is_refused) and self._subscriptions.is_ordered(store_key[0], client.kind)
            queue.end_attempt(client, is_served=is_served, continues=not is_ordered or self.is_local(store_key))
            if client.missed.pop(store_key, None):
                queue.wake(lane)
            self._schedule(store_key)

    # Read-only stores

    def refuse_writers(self, stores: Collection[StoreLike]) -> None:
        """End the wait of the clients that would write to stores which have just become read-only, in the next iteration."""
        store_keys = [each for each in self._queues if each[0] in stores]
        for store_key in store_keys:
            self._watch_replication(store_key)

        def refuse() -> None:
            for store_key in store_keys:
                self._refuse_writers(store_key, spared=())

        self._clock.callLater(0, refuse)

    def _watch_replication(self, store_key: Place) -> None:
        """Let replicated changes serve the readers of a key, until it has no waiters."""
        self._replicated.add(store_key)
        self._watch_key(*store_key, partial(self._written, store_key))

    def _refuse_writers(self, store_key: Place, spared: Collection[str]) -> None:
        """If a key's store is read-only, give its writers the error, and have other nodes retry theirs.

        A subscription does not show whether its clients write. Those for the ``spared`` kinds stay as they are.
        """
        (store, key), queue = store_key, self._queues.get(store_key)
        if queue is None or not store.write_refusal:
            return
        refusal = error(store.write_refusal)
        for client in [each for each in queue.all_clients() if writes_selected_store(each.entry)]:
            client.end(refusal)
        for watcher in [each for each in queue.watchers.values() if each.kind not in spared]:
            watcher.cancel()
            self._server.channels.remote.notify_node(watcher.origin_link, store.name, key, watcher.kind, watcher.kind)

    # Key location

    def is_local(self, store_key: Place) -> bool:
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
            return not self.is_local(store_key)
        return kind not in (NON_CONSUMING_TYPE, ANY_CHANGE) and self._server.router is not None

    def _waited_seconds(self, store: StoreLike, key: bytes, kind: str) -> float:
        """Return for how long the first local client that awaits a type in a key has been blocked; 0 if there is none."""
        queue = self._queues.get((store, key))
        if queue is None or kind not in queue.clients:
            return 0.0
        now: float = self._clock.seconds()
        return now - next(iter(queue.clients[kind])).since

    def _subscribe(self, store_key: Place, queue: WaitQueue, *, again: bool = False) -> None:
        """Request a notification from a key's primary for local clients. Other nodes request their own."""
        for kind in queue.clients:
            # A subscription ends this node's priority, so it waits for the attempts in flight.
            if (again or kind not in queue.attempts) and self._concerns_others(store_key, kind):
                self._subscriptions.subscribe(*store_key, kind, again=again)

    def _end_stranded(self, store: StoreLike, queue: WaitQueue) -> None:
        """End the wait of clients whose store was dropped, or has no primary that this node can reach."""
        router = self._server.router
        if isinstance(log := store.log, RefusingLog):
            for client in queue.all_clients():
                client.end(error(log.refuses(client.entry, client.request)))
        elif router is not None and (router.is_unsharded(store) or router.is_cut_off) and not router.primaries(store)[0]:
            for client in queue.all_clients():
                if router.lacks_primary(client.session):
                    client.end(error(NO_PRIMARY))

    def _start_sweep(self) -> None:
        """Start a sweep for keys that moved or were deleted unnoticed, and renew remote requests before they expire."""
        self._unswept = iter(list(self._queues))
        self._sweep_slice()

    def _sweep_slice(self) -> None:
        batch = list(islice(self._unswept, BLOCKED_SLICE_COUNT))
        for store_key in batch:
            if (queue := self._queues.get(store_key)) is not None:
                self._check(store_key, queue)
        if self._sweep.active():
            # A client that has resumed has caused `moved`.
            return
        self._sweep = None
        if len(batch) == BLOCKED_SLICE_COUNT:
            # Serve other clients before the next slice.
            self._sweep = self._clock.callLater(BLOCKED_PAUSE_SECONDS, self._sweep_slice)
        elif self._queues:
            self._sweep = self._clock.callLater(BLOCKED_SLICE_SECONDS, self._start_sweep)

    def _check(self, store_key: Place, queue: WaitQueue) -> None:
        self._end_stranded(store_key[0], queue)
        # Another node's subscription may have arrived late. One for the spared kinds has retried its clients on arrival.
        self._refuse_writers(store_key, spared=(NON_CONSUMING_TYPE, ANY_CHANGE))
        self._subscribe(store_key, queue, again=True)
        if not self.is_local(store_key):
            return
        kinds = queue.kinds
        was_remote = store_key[0].log is None and [kind for kind in kinds if self._subscriptions.forget(*store_key, kind)]
        if was_remote or queue.has_changed:
            # The key has moved to this node.
            self.changed(*store_key)
        elif store_key in self._deletion_waiters and kind_of(*store_key) not in kinds:
            # Compiled commands overwrite and delete keys without notifying waiters.
            self.changed(*store_key)

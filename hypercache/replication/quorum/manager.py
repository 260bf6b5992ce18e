"""Manages a node's `quorum` stores: ring changes, the lease and peer requests (docs/internals/quorum.md)."""

from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.logger import Logger

from hypercache._tasks import WorkQueue, scheduler_of
from hypercache.changes._encoding_steps import encoding_steps
from hypercache.changes.dispatcher import Sink
from hypercache.cluster_state.state import Level
from hypercache.core import _compiled
from hypercache.errors import HyperCacheError, RequestError
from hypercache.levels import QUORUM
from hypercache.limits import (
    FORWARD_TIMEOUT_SECONDS,
    LEASE_SECONDS,
    QUORUM_FRAME_SPARE_BYTES,
    QUORUM_UNCHECKED_VALUE_BYTES,
    REPLICATION_OUTBOX_MAX_COUNT,
    REQUEST_TIMEOUT_SECONDS,
    TRANSFER_MAX_BYTES,
)
from hypercache.listeners import Listeners
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.replication._limits import MARK_DOWN_SUSPICIONS_COUNT
from hypercache.replication.quorum._limits import (
    QUORUM_HELD_MAX_COUNT,
    QUORUM_HELD_SECONDS,
    QUORUM_PLAN_SECONDS,
    QUORUM_TICK_SECONDS,
)
from hypercache.replication.quorum._tombstones import TombstoneRetention
from hypercache.replication.quorum.contracts import NoPersistence
from hypercache.replication.quorum.guard import QuorumGuard
from hypercache.replication.quorum.model.leases import Durations, Lease
from hypercache.replication.quorum.model.pending_writes import is_majority
from hypercache.replication.quorum.model.takeover import SETTLED
from hypercache.replication.quorum.pause import HandoverPause
from hypercache.replication.quorum.plans import replica_sets
from hypercache.replication.quorum.records import WRITTEN, completed, deletion_of, note_deadlines
from hypercache.replication.quorum.store import QuorumStore
from hypercache.store._frozen_record import FrozenRecord, frozen_among
from hypercache.wire import ErrorCode
from hypercache.wire.messages import GenericError, QuorumPull, QuorumRecords

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.dispatcher import Changes
    from hypercache.changes.outbox import Change
    from hypercache.cluster_state.state import ControlState, StoreDefinition
    from hypercache.core._compiled import PeerConnection
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.quorum.contracts import QuorumPersistence
    from hypercache.replication.quorum.primary import QuorumPrimary
    from hypercache.replication.ring_view import RingView
    from hypercache.store import Keyspace, Store
    from hypercache.store.replica import Replay
    from hypercache.wire import Message


_log = Logger()
_TIMEOUT_FRACTION: Final = 0.8
"""A held reply times out after this fraction of the forwarding timeout, so before the forwarding node gives up."""


class QuorumStores(Sink):
    """All stores of level `quorum` of a node.

    Args:
        boot: this node's boot number.
        link_to: returns the link to a member, or None while it is unreachable.
        clock: the reactor. Its time keeps running while the machine is suspended.
        lease: the duration of this node's lease, in seconds.
        timeout: how long a client may wait for a majority, in seconds.
        outbox_max: maximum number of queued keys per replica and store.
        value_max: maximum value size in bytes. A record must fit in one message.
        failover_after: this node's ``cluster.failover_after``, in seconds.

    Attributes:
        own_id: this node's id.
        version: the ring version that it has applied.
        registered: whether this boot is committed in the cluster state. The node takes no part before that.
        lease: this node's lease.
        stores: the stores by name.
        pause: holds back commands around a planned change of primaries.
        has_majorities: whether a majority of every slot's replicas was reachable at the last check.
        persistence: persists the stores' state across restarts.
        replay: runs a delta on a large value. If None, this node is sent full values.
        lease_durations: the longest lease of each node.
        renew_lease: called on every tick and after each ring change, while there are stores.
        leases_ended: called when takeovers have stopped waiting for earlier leases.
        opened: called when the set of stores changes.
    """

    def __init__(
        self,
        boot: int,
        keyspace: Keyspace,
        changes: Changes,
        ring: RingView,
        *,
        link_to: Callable[[int], PeerLink | None],
        clock: IReactorTime,
        lease: float = LEASE_SECONDS,
        timeout: float = FORWARD_TIMEOUT_SECONDS,
        outbox_max: int = REPLICATION_OUTBOX_MAX_COUNT,
        value_max: int = TRANSFER_MAX_BYTES - QUORUM_FRAME_SPARE_BYTES,
        persistence: QuorumPersistence | None = None,
        replay: Replay | None = None,
        failover_after: float = 0.0,
    ) -> None:
        self.own_id = ring.own_id
        self.version = 0
        self.registered = False
        self.lease = Lease(lease)
        self.lease_durations = Durations(max(lease, LEASE_SECONDS))
        self.leases_ended: Listeners[[]] = Listeners()
        self.stores: dict[str, QuorumStore] = {}
        self.value_max = value_max
        self.has_majorities = False
        self.persistence = NoPersistence() if persistence is None else persistence
        self.replay = replay
        self.renew_lease: Listeners[[]] = Listeners()
        self.opened: Listeners[[]] = Listeners()
        self._boot = boot
        self._keyspace = keyspace
        self._changes = changes
        self._ring = ring
        self._link_to = link_to
        self._clock = clock
        self._lease_seconds = lease
        self._mark_down_seconds = max(lease, MARK_DOWN_SUSPICIONS_COUNT * failover_after)
        self._timeout = timeout
        self._outbox_max = outbox_max
        self._guards: dict[str, QuorumGuard] = {}
        # The latest known boot of each node, and the last link seen to each.
        self._boots: dict[int, int] = {}
        self._links: dict[int, PeerLink] = {}
        self._deferred: list[tuple[float, Any, int, Any, Deferred[Any]]] = []
        # Since when this node has been cut off from the majority of one of its slots; None if it is not.
        self._cut_off_since: float | None = None
        self._tombstones = TombstoneRetention(2 * self._mark_down_seconds)
        self._encoder = WorkQueue(scheduler_of(clock), "replication")
        self._send_scheduled = False
        self._watching = False
        self._ticking = PeriodicTask(self._tick, clock)
        self.pause = HandoverPause(
            self.own_id, version=lambda: self.version, is_drained=self._is_drained, link_to=link_to, clock=clock
        )

    def stop(self) -> None:
        """Stop the periodic tick."""
        self._ticking.stop()

    # Cluster state

    def applied(self, before: ControlState, state: ControlState) -> None:
        """Handle a new cluster state from an entry or snapshot. The ring and the keyspace have already applied it."""
        if before.members is not state.members or not self.version:
            recorded = {(each.node_id, each.boot): each.lease_ms / 1000 for each in state.members.values() if each.may_vote}
            self.lease_durations.update(recorded, self.seconds())
        if state.ring_version == self.version:
            return
        self._withdraw_plans()
        view = self._ring.view
        seen = state.ring_version == self.version + 1
        was_registered = self.registered
        own = state.members.get(self.own_id)
        self.registered = own is not None and own.boot == self._boot
        self.version = state.ring_version
        restarted = frozenset(
            node_id
            for node_id, member in state.members.items()
            if node_id in before.members and before.members[node_id].boot != member.boot
        )
        opened = dict(self.stores)
        wanted = {name: each for name, each in state.stores.items() if each.level is Level.QUORUM}
        # Slots of a recreated store that this node had not served yet. A former primary's lease may still be valid for them.
        unsettled: dict[str, frozenset[int]] = {}
        closed: list[QuorumPrimary] = []
        for name in [
            name for name, each in self.stores.items() if name not in wanted or wanted[name].created_index != each.created
        ]:
            store = self.stores.pop(name)
            closed.append(store.primary)
            epochs = store.primary.epochs.items()
            unsettled[name] = frozenset([slot for slot, epoch in epochs if epoch.phase not in SETTLED])
        created = set()
        for name, definition in wanted.items():
            if name not in self.stores and self._open(name, definition, state):
                created.add(name)
        for name, store in self.stores.items():
            # A store created before this boot was registered may have been written to by an earlier boot.
            former = before.stores.get(name)
            new = name in created and seen and was_registered and (former is None or former.created_index != store.created)
            if new:
                store.mark_created(view)
            if wanted[name].accepted_index != store.accepted:
                store.accept_loss(view, wanted[name].accepted_index, registered=self.registered and seen)
            store.adopt_ring(
                view,
                registered=self.registered,
                first=not was_registered,
                seen=(seen and was_registered) or new,
                restarted=restarted,
                is_new=new,
                unsettled=unsettled.get(name),
            )
        for node_id, member in state.members.items():
            is_admitted = node_id not in before.members or before.members[node_id].since_index != member.since_index
            self._record_boot(node_id, member.boot, is_admitted=is_admitted)
        if self.stores != opened:
            timeout = self._timeout * _TIMEOUT_FRACTION
            self._guards = {name: QuorumGuard(self, store.primary, timeout) for name, store in self.stores.items()}
            self._keyspace.refresh_guards()
            self.opened()
        for primary in closed:
            # This comes last, because a client that gets its reply may send another command at once.
            primary.close()
        self._process_deferred()
        self.pause.ring_changed()
        self.schedule_send()
        if self.stores:
            self.call_later(self.renew_lease)

    def end_lease_wait(self, view: int) -> None:
        """Let the takeovers up to a ring version proceed, because no lease for an older version is valid."""
        for store in list(self.stores.values()):
            store.primary.end_lease_wait(view)
        self.leases_ended()

    def hand_over(self, propose: Callable[[], Deferred[bytes]]) -> Deferred[bytes]:
        """Call ``propose``, whose entry may change primaries, at a moment when no write is pending; return its result."""
        return self.pause.around(sorted(self._ring.view.live), propose) if self.stores else propose()

    def _is_drained(self) -> bool:
        """Return whether waiting longer would save no reply, and no outbound feed."""
        primaries = (store.primary for store in self.stores.values())
        waits = self._changes.script_suspended() or any(
            each.pending.waiting or (each.pending.count and each.has_outbound_feeds) for each in primaries
        )
        return not (waits and self.has_majorities)

    def _open(self, name: str, definition: StoreDefinition, state: ControlState) -> bool:
        store = self._keyspace.by_name(name)
        if store is None or store.created != definition.created_index:
            return False
        if not self._watching:
            self._watching = True
            self._changes.add(self, received=False)
            self._keyspace.guard_stores(self._guard_of)
            self._ticking.start(QUORUM_TICK_SECONDS, now=False)
        quorum_store = self.stores[name] = QuorumStore(
            self,
            self._keyspace,
            store,
            created=definition.created_index,
            accepted=definition.accepted_index,
            replicas=state.replicas_of(name),
            lease=self._lease_seconds,
            outbox_max=self._outbox_max,
        )
        quorum_store.primary.released.subscribe(self.pause.drained.check_soon)
        for slot, synced_epoch in self.persistence.epochs_of(name, definition.created_index).items():
            quorum_store.synced.reach(slot, synced_epoch)
        self.persistence.keep(name, quorum_store.synced)
        return True

    def _guard_of(self, store: Store) -> QuorumGuard | None:
        return self._guards.get(store.name) if store.level == QUORUM else None

    def of(self, store: Any) -> QuorumStore | None:
        """Return the `QuorumStore` of a store, or None if it has another level."""
        return self.stores.get(store.name) if store.level == QUORUM else None

    def primaries(self, store: QuorumStore) -> tuple[int, ...]:
        """Return the committed primary of each slot of a store."""
        return self._ring.view.primaries_by(store.replicas)

    def unserved(self, store: QuorumStore) -> bytearray:
        """Return 1 for each of this node's primary slots that it may not serve right now."""
        if self.holds_lease() and not self.pause.requests:
            return store.primary.unserved
        return self._ring.view.owned_by(store.replicas)

    def serves_all(self, store: Any) -> bool:
        """Return True if commands on any of this node's slots of the store may run right now without further checks."""
        if self.value_max < QUORUM_UNCHECKED_VALUE_BYTES or self.pause.requests:
            return False
        quorum_store = self.of(store)
        return (
            quorum_store is not None
            and self.holds_lease()
            and not quorum_store.primary.pending.is_full
            and 1 not in quorum_store.primary.unserved
        )

    def is_settled(self, store: Any) -> bool:
        """Return True if a majority has all changes of a quorum store, and this node has its lease. Call it after reading."""
        quorum_store = self.of(store)
        return quorum_store is not None and not (store.dirty or quorum_store.primary.pending.count) and self.holds_lease()

    # Implementation of `hypercache.replication.quorum.contracts.QuorumNode`

    def seconds(self) -> float:
        """Return the time on a clock that keeps running while the machine is suspended."""
        return float(self._clock.seconds())

    def longest_lease(self) -> float:
        """Return the longest lease that any node may hold, in seconds."""
        return self.lease_durations.longest

    def holds_lease(self) -> bool:
        """Return True if this node may serve reads right now."""
        return self.lease.is_valid(self._clock.seconds())

    def is_linked(self, node_id: int) -> bool:
        """Return True if the node's latest known boot is reachable."""
        link = self._link_to(node_id)
        return link is not None and link.usable and link.boot >= self._boots.get(node_id, 0)

    def request(self, node_id: int, message: Message, sink: Callable[[Any], None]) -> bool:
        """Send a request. ``sink`` gets the response, or None on failure. Returns False if the node is unreachable."""
        if not self.registered or not self.is_linked(node_id):
            return False
        link = self._link_to(node_id)
        assert link is not None
        boot = link.boot

        def on_response(number: int, response: Message | RequestError) -> None:
            # A response from an earlier boot of the node no longer proves anything.
            valid = not isinstance(response, RequestError) and boot >= self._boots.get(node_id, 0)
            sink(response if valid else None)

        try:
            link.ask(message, on_response, timeout=REQUEST_TIMEOUT_SECONDS)
        except HyperCacheError as error:
            _log.warn("cannot send a request to node {id}: {reason}", id=node_id, reason=error)
            return False
        return True

    def encode(self, records: Iterable[FrozenRecord], done: Callable[[], object]) -> None:
        """Encode frozen records in steps, and then call ``done``."""
        self._encoder.add(encoding_steps(records), done)

    def notify(self, node_id: int, message: Message) -> None:
        """Send a one-way message, best effort."""
        link = self._link_to(node_id)
        if link is not None and self.is_linked(node_id):
            link.send(message)

    def schedule_send(self) -> None:
        """Send the queued messages at the end of this reactor iteration."""
        if not self._send_scheduled:
            self._send_scheduled = True
            self._clock.callLater(0, self._send)

    def drain(self) -> None:
        """Dispatch the stores' journaled changes now."""
        self._changes.drain()
        self._changes.dispatch_if_changed()

    def when_leased(self, done: Callable[[bool], None], deadline: float) -> None:
        """Call ``done`` with True as soon as this node holds a lease, or with False at a deadline in `seconds`."""
        is_leased = self.holds_lease()
        if is_leased or self.seconds() >= deadline:
            done(is_leased)
        else:
            self._clock.callLater(QUORUM_TICK_SECONDS, self.when_leased, done, deadline)

    def call_later(self, function: Callable[..., None], *arguments: Any) -> None:
        """Call a function after the current call has returned to the reactor."""
        self._clock.callLater(0, function, *arguments)

    def _send(self) -> None:
        self._send_scheduled = False
        for store in list(self.stores.values()):
            store.primary.send()

    # Local changes

    def wants_changes(self, store: Store) -> bool:
        """Return True for quorum stores (`Sink`)."""
        return store.level == QUORUM

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Queue the changes for the replicas (`Sink`)."""
        quorum_store = self.of(store)
        if quorum_store is not None:
            quorum_store.primary.changed(whole)
            if deadlines:
                note_deadlines(store, deadlines)
                quorum_store.primary.changed(deadlines)

    def on_iteration_end(self) -> None:
        """Send this iteration's changes immediately (`Sink`)."""
        if self._send_scheduled:
            self._send()
        # A script may have ended, or a tick may have found that a majority is unreachable.
        self.pause.drained.check_soon()
        self._make_plans()

    # Peer requests

    def advance(self, now_ms: int) -> None:
        """Set the current time, in Unix milliseconds."""
        if self._keyspace.now_ms != now_ms:
            self._keyspace.advance(now_ms)

    def store_for(self, name: str, view: int, size: int, now_ms: int) -> Store | None:
        """Return the store if ``size`` bytes of its records may be applied and acknowledged at once; None if they need `handle`."""
        self.advance(now_ms)
        part = self.stores.get(name)
        if part is None or view != self.version or not self.registered or self.persistence.waits:
            return None
        return part.store if self._keyspace.fits_without_eviction(part.store, 2 * size) else None

    def handle(self, name: str, node_id: int, message: Any) -> Any:
        """Handle a peer's message under the ring version that it names, deferring it until this node has applied that version.

        Args:
            name: the request name, a key of `_HANDLERS`.
            node_id: the sender.
            message: has the fields ``view`` and ``store``.
        """
        if self._is_early(message):
            if len(self._deferred) >= QUORUM_HELD_MAX_COUNT:
                return _stale("too many requests are waiting for a later ring version")
            response: Deferred[Any] = Deferred()
            self._deferred.append((self.seconds() + QUORUM_HELD_SECONDS, name, node_id, message, response))
            return response
        if message.view < self.version:
            return _stale(f"ring version {message.view} is outdated")
        store = self.stores.get(message.store)
        if store is None:
            return _stale(f"there is no store {message.store} of level quorum")
        answer = _HANDLERS[name](store, node_id, message)
        if name == "pull":
            return self._encoded(answer)
        return self._durable(answer) if name in _NEED_DURABILITY else answer

    def _encoded(self, response: QuorumRecords) -> Any:
        """Delay a response until its large values are encoded."""
        frozen = frozen_among(each.value for each in response.records)
        if not frozen:
            return response
        later: Deferred[None] = Deferred()
        self.encode(frozen, lambda: later.callback(None))
        return later.addCallback(lambda _: replace(response, records=tuple(map(completed, response.records))))

    def _durable(self, response: Any) -> Any:
        """Delay a response until the data that it reports is on disk, if this node waits for the disk."""
        later: Deferred[Any] = Deferred()

        def done(durable: bool) -> None:
            later.callback(response if durable else _FULL)

        return later if self.persistence.wait(done) else response

    def _is_early(self, message: Any) -> bool:
        """Return True if a message must wait until this node has applied more of the log."""
        return not self.registered or message.view > self.version

    def _process_deferred(self) -> None:
        deferred, self._deferred = self._deferred, []
        now = self.seconds()
        for until, name, node_id, message, response in deferred:
            if now > until:
                response.callback(_stale("this node has not applied that ring version"))
            elif self._is_early(message):
                self._deferred.append((until, name, node_id, message, response))
            else:
                maybeDeferred(self.handle, name, node_id, message).chainDeferred(response)

    # Periodic work

    def _tick(self) -> None:
        if not self.stores:
            self._cut_off_since = None
            return
        now = self.seconds()
        self._check_links()
        self._tombstones.update([each.store for each in self.stores.values()], self._ring.view, now)
        has_majorities, cut_off = self._reach()
        if has_majorities != self.has_majorities:
            self.has_majorities = has_majorities
            self._withdraw_plans()
        if not cut_off:
            self._cut_off_since = None
        elif self._cut_off_since is None:
            self._cut_off_since = now
        if self._deferred:
            self._process_deferred()
        self.renew_lease()
        for store in list(self.stores.values()):
            if not (self.pause.requests and store.primary.has_outbound_feeds):
                store.primary.expire()
            store.primary.tick(now)
            store.replica.resume()
        self._changes.schedule_dispatch()
        self._send()

    def _make_plans(self) -> None:
        """Give the compiled core a plan for each store that has none and is served. Python serves those that wait for the disk."""
        for store in self.stores.values():
            primary = store.primary
            if primary.groups.plan is not None:
                continue
            if self.seconds() >= store.plan_at and self.registered and not self.persistence.waits and 1 not in primary.unserved:
                store.plan_at = self.seconds() + QUORUM_PLAN_SECONDS
                sets, timeout = replica_sets(primary, self._connection_to), self._timeout * _TIMEOUT_FRACTION
                primary.groups.set_plan(
                    _compiled.QuorumPlan(self, primary, self._changes, sets, deletion_of, WRITTEN, self._clock.seconds, timeout)
                )

    def _withdraw_plans(self) -> None:
        for store in self.stores.values():
            store.primary.groups.set_plan(None)

    def _connection_to(self, node_id: int) -> PeerConnection | None:
        """Return the connection on which the compiled core may send to a node's latest known boot."""
        link = self._link_to(node_id)
        return None if link is None or not self.is_linked(node_id) or link.factory.settings.batch.delay else link.conn

    def _reach(self) -> tuple[bool, bool]:
        """Return whether this node reaches every slot's majority, and whether others could serve a slot where it does not."""
        view = self._ring.view
        up = view.live | view.syncing
        reached = {node_id for node_id in up if node_id == self.own_id or self.is_linked(node_id)}
        if reached.issuperset(view.other_nodes()):
            return True, False
        counts = {store.replicas for store in self.stores.values()}
        lacking = [
            nodes for nodes in {order[:count] for order in view.table.orders for count in counts} if not is_majority(reached, nodes)
        ]
        return not lacking, any(self.own_id in nodes and is_majority(up - {self.own_id}, nodes) for nodes in lacking)

    def _check_links(self) -> None:
        for node_id in self._ring.view.other_nodes():
            link = self._link_to(node_id)
            before = self._links.get(node_id)
            if link is before:
                continue
            self._withdraw_plans()
            if link is None:
                del self._links[node_id]
                continue
            self._links[node_id] = link
            self._record_boot(node_id, link.boot)
            for store in self.stores.values():
                store.primary.on_reconnect(node_id)

    def _record_boot(self, node_id: int, boot: int, *, is_admitted: bool = False) -> None:
        """Record another node's boot number, and handle a restart. A node that is admitted again may reuse any boot number."""
        before = self._boots.get(node_id, 0)
        if boot > before or is_admitted:
            self._boots[node_id] = boot
            if before and node_id != self.own_id:
                for store in self.stores.values():
                    store.primary.lost(node_id)

    # Status

    def can_reach_majority(self) -> bool:
        """Return False if this node has lacked a slot's majority for longer than it takes to mark a failed member down."""
        return self._cut_off_since is None or self.seconds() - self._cut_off_since < self._mark_down_seconds

    def is_in_sync(self) -> bool:
        """Return True if this boot has caught up on all its slots that other nodes serve."""
        return not self.missing_slots()

    def missing_slots(self) -> int:
        """Return how many slots this node has yet to receive, summed over the stores."""
        view = self._ring.view
        return sum(store.missing_slots(view) for store in self.stores.values())

    def unready(self, plan: int) -> int:
        """Return how many slots block the pending plan, as far as this node knows. ``plan`` is the index of its entry."""
        view = self._ring.view
        return sum(store.unready(view, plan) for store in self.stores.values())

    def stats(self) -> dict[str, Any]:
        """Return the statistics for INFO and the admin port."""
        names = ("slots", "serving", "lost", "refilling", "pending", "waiting", "takeovers")
        totals = {"stores": len(self.stores), **dict.fromkeys(names, 0)}
        for store in self.stores.values():
            for name, value in store.stats().items():
                totals[name] += value
        remaining = max(0.0, self.lease.until - self.seconds())
        return {f"quorum_{name}": value for name, value in totals.items()} | {"quorum_lease_ms": int(remaining * 1000)}


def _pull(store: QuorumStore, node_id: int, message: QuorumPull) -> QuorumRecords:
    return store.primary.syncing.serve_pull(node_id, message) if not message.kind else store.replica.copy(message)


_HANDLERS: Final[dict[str, Callable[[QuorumStore, int, Any], Any]]] = {
    "compare": lambda store, node_id, message: store.replica.compare(node_id, message),
    "write": lambda store, node_id, message: store.replica.write(node_id, message),
    "packed": lambda store, node_id, message: store.replica.write_packed(node_id, message),
    "pull": _pull,
    "level": lambda store, node_id, message: store.primary.syncing.synced(node_id, message),
}

_NEED_DURABILITY: Final = frozenset(("compare", "write", "packed"))
"""Requests whose responses vouch for local data, which must therefore be durable first."""

_FULL: Final = GenericError(ErrorCode.RATE_LIMITED, 0, "the disk is full")


def _stale(text: str) -> GenericError:
    return GenericError(ErrorCode.STALE_RING, 0, text)

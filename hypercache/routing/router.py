"""Command router: runs a command locally, forwards it, or splits it across nodes and merges the replies.

A read at a replica requires that the replica is in sync, because only then does it have whole transactions.
"""

from binascii import crc32
from collections import deque
from functools import partial
from itertools import compress
from math import inf
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import LinkLostError
from hypercache.limits import FORWARD_TIMEOUT_SECONDS, FORWARD_WAIT_SHARE
from hypercache.resp.execution.dependencies import depend_on_stores
from hypercache.resp.execution.failover import DISCONNECTED, NO_PRIMARY, may_block, must_reroute
from hypercache.resp.execution.local_run import run_here
from hypercache.resp.execution.refusing_log import RefusingLog
from hypercache.resp.metadata.traits import NEEDS_PRIMARY
from hypercache.resp.placement import (
    CROSS_SLOT,
    cross_slot_error,
    has_complete_key_groups,
    join,
    key_positions,
    may_split,
    only_slot,
    split,
)
from hypercache.resp.replies import error
from hypercache.resp.session import REPLY_ON
from hypercache.resp.topology import reached_host
from hypercache.ring import NO_NODE
from hypercache.routing._limits import (
    FORWARD_ABANDON_SECONDS,
    FORWARD_RETRY_FIRST_SECONDS,
    OUTDATED_STATE_SECONDS,
    REDIRECT_DELAY_SECONDS,
    RING_VERSIONS_KEPT_COUNT,
)
from hypercache.routing._outcome_queries import OutcomeQueries
from hypercache.routing._resending import are_repeatable, pick_replies
from hypercache.routing._write_order import count_in_order, followed_by
from hypercache.routing.bundles import Bundles
from hypercache.routing.forwarding import (
    CommandTask,
    Forwarding,
    lost_request_of,
    next_attempt,
    refuse,
    run_unless_large,
    run_unless_survived,
    without_given_up,
)
from hypercache.routing.paused import extend_if_paused, hold_if_paused
from hypercache.routing.pending_batch import PendingBatch, collect_replies
from hypercache.routing.retry_queue import RetryQueue
from hypercache.routing.scatter_gather import FlushOptions, ScatterGather
from hypercache.slots import SLOTS, slot_of, without
from hypercache.wire.messages import CommandReply

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Protocol

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.tracing import Tracer
    from hypercache.replication.takeover.waiting_slots import WaitingSlots
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command, Shares
    from hypercache.ring import View
    from hypercache.routing.pending_batch import Call, Done
    from hypercache.store import Store
    from hypercache.wire._lost_requests import LostRequest

    class Ring(Protocol):
        """Provides the slot assignment. Implemented by `hypercache.replication.ring_view.RingView`."""

        is_provisional: bool  # whether `view` differs from the other nodes' view of the same version
        suspects: frozenset[int]  # empty unless this node is cut off from the majority

        @property
        def view(self) -> View:
            """The current ring."""
            ...


_VERSION_BITS: Final = 31
_NOWHERE: Final = (NO_NODE,) * SLOTS
_NONE_OWNED: Final = bytes(SLOTS)
_WAITING: Final = (
    "CLUSTERDOWN slot {slot} waits for {nodes}, which may have acknowledged writes; start it, or give those writes up with "
    "HYPERCACHE.STORE RECOVER {store} ACCEPT-LOSS"
)
DOWN: Final = "CLUSTERDOWN Hash slot {slot} is not served: none of its replicas is alive"
_UNREACHABLE: Final = "CLUSTERDOWN the node that serves this key cannot be reached, or is not known yet; try again"


class Router:
    """Routes commands to the nodes that serve their keys (docs/internals/routing.md).

    Args:
        ring: provides the slot assignment.
        replicas: the replica count for stores that do not set their own.
        link_to: returns the link to a member; None if it is unreachable.
        client_address: returns a node's client host and port; None if unknown.
        timeout: the timeout of a forwarded command, in seconds.
        waiting_slots: the slots that this node has yet to take over; None if there are never any.
        grace_period: returns for how many seconds beyond their deadline commands are retried, because a node has been busy.
        may_run_again: as `hypercache.replication.takeover.lost_writes.LostWrites.may_run_again`.
        replies_to: as `hypercache.replication.takeover.lost_writes.LostWrites.replies_to`.

    Attributes:
        relays: this node holds no keys, so data commands never run locally.
        forwarding: sends commands to other nodes and tracks them.
        forward_queue: the compiled queue that bundles commands of many clients.
        halted: the error for all data commands once this node has stopped serving; otherwise empty.
        may_run_again: see the arguments.
        out_of_sync_count: how often this node has ceased to be in sync.
    """

    relays = False

    def __init__(
        self,
        ring: Ring,
        *,
        replicas: int,
        link_to: Callable[[int], PeerLink | None],
        clock: IReactorTime,
        client_address: Callable[[int], tuple[str, int] | None],
        timeout: float = FORWARD_TIMEOUT_SECONDS,
        tracer: Tracer | None = None,
        waiting_slots: WaitingSlots | None = None,
        flush: FlushOptions | None = None,
        may_be_outdated: Callable[[], bool] = bool,
        grace_period: Callable[[], float] = float,
        may_run_again: Callable[[int, LostRequest], bool | None] = lambda sender, lost: False,
        replies_to: Callable[[LostRequest], bytes] = lambda lost: b"",
    ) -> None:
        self._ring = ring
        self.may_run_again = may_run_again
        self._replies_to = replies_to
        self.out_of_sync_count = 0
        self.grace_period = grace_period
        self._link_to = link_to
        self.halted = ""
        # Returns whether the ring is from before this node's restart, and a current one is likely to arrive.
        self._may_be_outdated = may_be_outdated
        # Returns whether the local copy of a primary's slots has only complete transactions.
        self._waiting_slots = waiting_slots
        self._seen_waiting: object = None
        self._replicas = replicas
        self._clock = clock
        # The last ring that this router has noticed, and the reactor time at which it did.
        self._last_view = ring.view
        self._changed_at = self._woken_at = -inf
        # The latest ring versions, each with that time.
        self._versions = deque([(-inf, ring.view.version)], maxlen=RING_VERSIONS_KEPT_COUNT)
        self._client_address = client_address
        self._timeout = timeout
        self.forwarding = Forwarding(
            link_to,
            self._retry_later,
            timeout=timeout,
            tracer=tracer,
            is_replica=replicas != 1,
            clock=clock,
            version_at=self._version_at,
            outcomes=OutcomeQueries(link_to, self._is_down, clock),
        )
        self._bundles = Bundles(self.forwarding, clock, timeout)
        self.forward_queue = self._bundles.queue
        self.scatter_gather = ScatterGather(self, link_to, clock, flush or FlushOptions())
        self.run_on_others = self.scatter_gather.run_on_others
        self._seen: View | None = None
        # The results of `_short_of_replicas` in one ring, by a store's view and replica count.
        self._short_view: View | None = None
        self._short: dict[tuple[View, int], int] = {}
        self._owned: dict[tuple[str, int], bytearray | None] = {}
        # The results of `_consistent_slots` by store and replica count, and the values of their inputs.
        self._replica_slots: dict[tuple[str, int], bytes | None] = {}
        self._replica_inputs: object = None
        self._retries = RetryQueue(clock)

    @property
    def view(self) -> View:
        """The current ring."""
        return self._ring.view

    @property
    def version(self) -> int:
        """The version of this node's current ring."""
        return self._ring.view.version

    def assignment_fingerprint(self, store: Store) -> int:
        """Return a fingerprint of a store's slot assignment. It is equal on nodes with the same ring."""
        view, count = self._ring.view.of(store.name), self.count_of(store)
        if not self._ring.is_provisional:
            return view.version
        return view.version + (crc32(repr(view.acting(count)).encode()) << _VERSION_BITS)

    def count_of(self, store: Store) -> int:
        """Return a store's replica count."""
        return store.replicas or self._replicas

    def is_unsharded(self, store: Store) -> bool:
        """Return whether all slots of a store have the same primary by design, so that commands may span slots."""
        return self._ring.view.of(store.name).unsharded

    def waiting_of(self, store: Store) -> bytearray | None:
        """Return a slot map with 1 for the slots that await their takeover here, replicas or a holder; None for none."""
        if self._waiting_slots is None:
            return None
        waiting, short = self._waiting_slots.waiting_of(store.name), self._short_of_replicas(store)
        short |= self._awaiting_holders(store)
        return bytearray((int.from_bytes(waiting or b"") | short).to_bytes(SLOTS)) if short else waiting

    def _awaiting_holders(self, store: Store) -> int:
        """Return this primary's slots of a store that wait for a holder (`hypercache.slots.slots_in`)."""
        ring = self._ring.view
        awaiting = ring.awaiting_slots(store.name) if ring.waits else 0
        return awaiting and awaiting & ring.of(store.name).served_by((ring.own_id,), self.count_of(store))

    def maintained(self, store: Store) -> bytearray | None:
        """Return a slot map with 1 for the store's slots in which this node expires and evicts keys; None if it does in all.

        Unlike `owned`, it has those that lack replicas, because a full replica can catch up only if the primary evicts.
        """
        owned = self.owned(store)
        if owned is None or self._waiting_slots is None or not (self._short_of_replicas(store) or self._awaiting_holders(store)):
            return owned
        excluded = int.from_bytes(self._waiting_slots.waiting_of(store.name) or b"") | self._awaiting_holders(store)
        assigned = self._ring.view.of(store.name).led(self.count_of(store))
        return bytearray(without(assigned, excluded).to_bytes(SLOTS))

    def _refuse_stalled(self, session: Session, tasks: Sequence[CommandTask]) -> Sequence[CommandTask]:
        """Refuse the tasks with a slot that waits for holders that are down, and return the others."""
        store: Any = session.store
        if store.name not in self._ring.view.waits:
            return tasks
        others = []
        for task in tasks:
            slots = [slot_of(task.request[position]) for position in key_positions(task.entry, task.request)]
            if not slots and self._uses_one_primary(session) and not _is_for_this_node(task.entry):
                slots = [0]
            if refusal := next(filter(None, (self.refusal(store, slot) for slot in slots)), ""):
                task.refuse(refusal)
            else:
                others.append(task)
        return others

    def _short_of_replicas(self, store: Store) -> int:
        """Return this primary's slots of a store that have too few replicas in sync (`hypercache.slots.slots_in`)."""
        ring = self._ring.view
        if ring is not self._short_view:
            self._short_view, self._short = ring, {}
        key = view, count = ring.of(store.name), self.count_of(store)
        if key not in self._short:
            self._short[key] = view.short_of_replicas(count) & view.served_by((ring.own_id,), count)
        return self._short[key]

    def refusal(self, store: Store, slot: int) -> str:
        """Return the error for a slot that waits for holders that are down; empty for any other."""
        nodes = self._ring.view.missing_holders(store.name, slot)
        return _WAITING.format(slot=slot, nodes=" and ".join(nodes), store=store.name) if nodes else ""

    def owned(self, store: Store) -> bytearray | None:
        """Return a slot map with 1 for the store's slots whose commands run locally; None if all do."""
        view, token = self._ring.view, None if self._waiting_slots is None else self._waiting_slots.waiting
        if view is not self._seen or token is not self._seen_waiting:
            self._seen, self._seen_waiting = view, token
            self._owned = {}
        count = store.replicas or self._replicas
        try:
            return self._owned[store.name, count]
        except KeyError:
            owned, waiting = view.of(store.name).owned_by(count), self.waiting_of(store)
            if waiting is not None:
                owned = bytearray((int.from_bytes(owned) & ~int.from_bytes(waiting)).to_bytes(SLOTS))
            found = self._owned[store.name, count] = owned if 0 in owned else None
            return found

    @property
    def ownership_inputs(self) -> tuple[Ring, WaitingSlots | None]:
        """The inputs of `owned`. Its result is unchanged while their ``view`` and ``waiting`` are."""
        return self._ring, self._waiting_slots

    def replica_slots(self, store: Store) -> bytes | None:
        """Return a slot map with 1 for the store's slots that the compiled core may read here for a READONLY client, or None.

        It is unchanged while the ring and `halted` are.
        """
        is_serving = not self.relays and not self.halted and self._ring.view.live
        return self._consistent_slots(store) if is_serving else None

    def _consistent_slots(self, store: Store) -> bytes | None:
        """Return a slot map with 1 for the slots of which this node is a replica with only whole transactions; None for none."""
        ring = self._ring
        if ring.suspects or ring.view.own_id not in ring.view.live:
            return None
        if ring.view is not self._replica_inputs:
            self._replica_inputs, self._replica_slots = ring.view, {}
        key = store.name, self.count_of(store)
        if key not in self._replica_slots:
            view = ring.view.of(store.name)
            # Of its own slots, it may not serve those that it has yet to take over.
            primaries = set(view.acting(view.table.length)) - {view.own_id}
            slots = view.has(self.count_of(store)) & without(view.served_by(primaries), ring.view.awaiting_slots(store.name))
            self._replica_slots[key] = slots.to_bytes(SLOTS) if slots else None
        return self._replica_slots[key]

    def run(
        self, session: Session, entries: Sequence[Command], requests: Sequence[list[bytes]], call: Call, done: Done
    ) -> list[bytes] | None:
        """Run commands on the nodes that serve their keys (`hypercache.resp.contracts.Router`)."""
        store: Any = session.store
        owned = self.owned(store)
        if owned is None and store.source is None and not session.clustered:
            return run_here(store, entries, requests, call, done, until=self._until(session))
        pending = PendingBatch(len(entries), call, done, self._clock.seconds() + self._timeout)
        return self._spread_out(session, entries, requests, pending, alone=owned is None)

    def _spread_out(
        self,
        session: Session,
        entries: Sequence[Command],
        requests: Sequence[list[bytes]],
        pending: PendingBatch,
        *,
        alone: bool = False,
    ) -> list[bytes] | None:
        """Route commands to the nodes that serve their keys. ``alone`` means that this node serves all slots."""
        if not alone and entries[0].everywhere and (entries[0].flushes == "all" or not self._uses_one_primary(session)):
            self.scatter_gather.run(session, CommandTask(entries[0], requests[0], pending, 0))
        else:
            pairs = enumerate(zip(entries, requests, strict=True))
            self._dispatch(session, [CommandTask(entry, request, pending, index) for index, (entry, request) in pairs])
        return pending.settle()

    def _uses_one_primary(self, session: Session) -> bool:
        """Return whether all of a client's data commands go whole to one primary. Redis Cluster clients are routed by slot."""
        store: Any = session.store
        return not session.clustered and self.is_unsharded(store)

    def flush_all(self, session: Session, request: list[bytes], call: Call, done: Callable[[bytes], None]) -> None:
        """Run FLUSHALL on all nodes, although this one serves the whole selected store. Other stores have other primaries."""
        pending = collect_replies(1, lambda replies: done(replies[0]), self._clock.seconds() + self._timeout, call)
        self.scatter_gather.run(session, CommandTask(session.server.table.commands["flushall"], request, pending, 0))

    def run_on_primaries(self, session: Session, entry: Command, shares: Shares, call: Call, done: Callable[[bytes], None]) -> None:
        """Run the scatter-gather steps of a command on the primaries of the selected store, even if it has only one."""
        pending = collect_replies(1, lambda replies: done(replies[0]), self._clock.seconds() + self._timeout, call)
        self.scatter_gather.run_round(session, CommandTask(entry, [], pending, 0), shares, self._timeout)

    @property
    def has_peers(self) -> bool:
        """Whether other nodes hold data."""
        return bool(self._ring.view.other_nodes())

    @property
    def suspects(self) -> frozenset[int]:
        """The members that this node cannot reach, if it is cut off."""
        return self._ring.suspects

    @property
    def is_cut_off(self) -> bool:
        """Whether this node is cut off from the majority. It then knows no primary."""
        return bool(self._ring.suspects)

    @property
    def holds_all(self) -> bool:
        """Whether this node is a replica of every slot of the stores with the default replica count."""
        return self._ring.view.is_uniform(self._replicas)

    def lacks_primary(self, session: Session) -> bool:
        """Return whether this node knows no primary of any slot of a client's store."""
        store: Any = session.store
        return (self._uses_one_primary(session) or self.is_cut_off) and not self.primaries(store)[0]

    def screen_bundles(self) -> None:
        """Keep the commands of clients that have just given up from being sent with their bundles."""
        self._bundles.screen()

    def fast_path_primaries(self, session: Session) -> tuple[int, ...]:
        """Return the primary of each slot if the compiled core may forward the client's commands; otherwise ``()``."""
        store: Any = session.store
        if store.guard is not None:
            return ()
        if session.clustered or session.import_source or self.waiting_of(store) is not None:
            return ()
        if self.halted or session.forwarded or session.trace is not None or session.reply_mode != REPLY_ON:
            return ()
        return () if session.server.scheduler.suspended or session.tracking is not None else self.primaries(store)

    def guarded_fast_path_primaries(self, session: Session) -> tuple[int, ...]:
        """Like `fast_path_primaries` for a store with a reply barrier, valid only now. All are 0 if bundling is unsafe."""
        store: Any = session.store
        if self.halted or session.tracking is not None:
            return ()
        if store.pressure is not None and not store.pressure.admits(store, session.server.table.commands["set"]):
            return ()
        if self.waiting_of(store) is not None:
            return ()
        return _NOWHERE if session.forwarded or session.clustered else self.primaries(store)

    def _until(self, session: Session) -> float:
        """Return until when commands may wait here for memory; 0 for no limit. A forwarding node needs its response in time."""
        return self._clock.seconds() + self._timeout * FORWARD_WAIT_SHARE if session.forwarded else 0.0

    def _checked(self, session: Session, store: Store, call: Call, entries: Sequence[Command]) -> Call:
        """Wrap ``call`` so that it replies MOVED if the command's slot has moved by the time it runs.

        The command may have waited for its keys, for memory or for a script.
        """
        may_wait = store.source is not None or store.pressure is not None
        if not may_wait and not any(entry.runs_script for entry in entries):
            return call

        # Slots with a redirected command. Later commands are redirected too, to keep their order if the slots return. For a client
        # that follows redirects, that applies only to the same slots.
        passed: set[int] = set()

        def checked(entry: Command, request: list[bytes]) -> bytes:
            is_given_up = session.forwarded and session.interruption()
            owned = _NONE_OWNED if is_given_up else self.owned(store)
            if owned is not None or passed:
                slots = [slot_of(request[pos]) for pos in key_positions(entry, request)]
                if not slots and self._uses_one_primary(session) and not _is_for_this_node(entry):
                    slots = [0]
                if passed and not session.clustered:
                    passed.update(slots)
                for slot in slots:
                    if slot in passed or (
                        owned is not None
                        and not owned[slot]
                        and not (session.readonly and self._may_read_here(store, entry, request, slot))
                    ):
                        passed.update(slots)
                        return error(self._moved(session, slot, self.primaries(store)[slot]))
            return call(entry, request)

        return checked

    def primaries(self, store: Store) -> tuple[int, ...]:
        """Return the primary of each slot of a store; 0 for a slot without one."""
        if self._ring.suspects:
            return _NOWHERE
        return self._ring.view.of(store.name).primaries_by(store.replicas or self._replicas)

    def primary_nodes(self, store: Store) -> set[int]:
        """Return the distinct `primaries`, without a pass over all slots."""
        if self.is_cut_off:
            return {NO_NODE}
        view = self._ring.view.of(store.name)
        return set(compress(view.acting(self.count_of(store)), view.table.sizes))

    def run_on_any(self, session: Session, entry: Command, request: list[bytes], done: Callable[[bytes], None]) -> None:
        """Raise AssertionError. Only a proxy delegates such commands; a node runs them itself."""
        raise AssertionError(f"{entry.name} is for nodes")

    # Dispatch

    def _dispatch(self, session: Session, tasks: Sequence[CommandTask]) -> None:
        """Send each task to its node, preserving the order per node."""
        if self.halted:
            refuse(tasks, self.halted)
            return
        store: Any = session.store
        primaries = self.primaries(store)
        if not primaries[0] and not self._ring.view.version:
            # This node has not received the ring yet.
            self._retry_later(session, list(tasks))
            return
        if not (tasks := self._refuse_stalled(session, tasks)):
            return
        if self._may_be_outdated() and self._ring_age() < OUTDATED_STATE_SECONDS and any(map(_spans_slots, tasks)):
            # The store may be unsharded by now, and the command must then be neither split nor refused.
            self._retry_later(session, list(tasks))
            return
        if self._uses_one_primary(session) or (self.is_cut_off and not primaries[0]):
            self._dispatch_unsharded(session, tasks, primaries[0])
            return
        if len(tasks) > 1 and not session.forwarded and (count := count_in_order(tasks, primaries)) < len(tasks):
            tasks = followed_by(tasks[:count], partial(self._dispatch_soon, session, list(tasks[count:])))
        here: list[CommandTask] = []
        remote: dict[int, list[CommandTask]] = {}
        own = self._ring.view.own_id
        waiting = self.waiting_of(store)
        deferred: list[CommandTask] = []
        returned = ""  # the error that has returned a forwarded command. The later ones must not overtake it
        redirects = session.clustered
        for task in tasks:
            entry, request = task.entry, task.request
            slot = only_slot(entry, request)
            if returned:
                task.refuse(returned)
                continue
            if deferred and any(primaries[slot_of(request[pos])] == own for pos in key_positions(entry, request)):
                deferred.append(task)
                continue
            unserved_slot = -1 if waiting is None else _first_marked_slot(waiting, entry, request)
            if unserved_slot >= 0 and not (session.readonly and "readonly" in entry.flags):
                if slot < 0:
                    # Later commands on its other keys must wait for it.
                    waiting = _mark_slots(waiting, entry, request)
                if session.forwarded:
                    task.refuse(returned := self._moved(session, unserved_slot, own))
                else:
                    deferred.append(task)
            elif slot >= 0:
                node = primaries[slot]
                if node == own or (session.readonly and self._may_read_here(store, entry, request, slot)):
                    here.append(task)
                elif not node:
                    task.refuse(DOWN.format(slot=slot))
                elif session.forwarded:
                    task.refuse(returned := self._moved(session, slot, node))
                elif redirects and self._ring_has_propagated() and self._client_address(node):
                    task.refuse(self._moved(session, slot, node))
                else:
                    remote.setdefault(node, []).append(task)
            elif not key_positions(entry, request) or (not redirects and self.owned(store) is None):
                here.append(task)
            elif session.forwarded and not may_split(entry, request):
                # The sender already, or still, sees the store as unsharded. It retries until both nodes agree.
                task.refuse(returned := self._moved(session, 0, primaries[0]))
            elif redirects or not may_split(entry, request):
                task.refuse(cross_slot_error(session))
            else:
                returned = self._spread(session, task, primaries, here, remote)
        for node, node_tasks in remote.items():
            self.forwarding.send(node, session, node_tasks)
        if here:
            self._run_here(session, here)
        if deferred:
            self._retry_later(session, deferred)

    def _dispatch_soon(self, session: Session, tasks: list[CommandTask]) -> None:
        """Route tasks that have waited for earlier writes. That time does not count towards their timeout."""
        tasks[0].sink.deadline = self._clock.seconds() + self._timeout
        self._retries.add(0, partial(self._retry, session, tasks))

    def _dispatch_unsharded(self, session: Session, tasks: Sequence[CommandTask], primary: int) -> None:
        """Run the tasks of an unsharded store at its primary, whatever their keys. Without a primary, refuse them."""
        store: Any = session.store
        is_own = primary == self._ring.view.own_id
        is_served = is_own and self.waiting_of(store) is None
        here: list[CommandTask] = []
        remote: list[CommandTask] = []
        for task in tasks:
            entry = task.entry
            if is_served or _is_for_this_node(entry) or (session.readonly and self._may_read_unsharded(store, entry, task.request)):
                here.append(task)
            elif session.forwarded:
                task.refuse(self._moved(session, 0, primary))
            elif session.clustered and (moved := self.elsewhere(session, entry, task.request)).startswith("MOVED"):
                task.refuse(moved)
            else:
                remote.append(task)
        if remote and not primary:
            refuse(remote, NO_PRIMARY)
        elif remote and is_own:
            self._retry_later(session, remote)
        elif remote:
            self.forwarding.send(primary, session, remote)
        if here:
            self._run_here(session, here)

    def _may_read_unsharded(self, store: Store, entry: Command, request: list[bytes]) -> bool:
        """Like `_may_read_here` for an unsharded store. A command that may read keys which it does not name needs the primary."""
        names_its_keys = entry.has_keys and not entry.runs_script and entry.reaches is None
        return names_its_keys and not entry.between_nodes and self._may_read_here(store, entry, request, 0)

    def elsewhere(self, session: Session, entry: Command, request: list[bytes]) -> str:
        """Return the MOVED or CROSSSLOT error for a Redis Cluster client; empty if the command is not redirected."""
        if not key_positions(entry, request):
            return ""
        slot = only_slot(entry, request)
        if slot < 0:
            return CROSS_SLOT
        store: Any = session.store
        node = self.primaries(store)[slot]
        if node in (NO_NODE, self._ring.view.own_id) or (session.readonly and self._may_read_here(store, entry, request, slot)):
            return ""
        return self._moved(session, slot, node) if self._ring_has_propagated() and self._client_address(node) else ""

    def on_ring_changed(self) -> None:
        """If the ring has changed, note the time and retry the commands that wait for a new primary."""
        old, new = self._last_view, self._ring.view
        if new is old:
            return
        self._last_view, self._changed_at = new, self._clock.seconds()
        self._versions.append((self._changed_at, new.version))
        self.out_of_sync_count += old.own_id in old.live - new.live
        self.wake()
        for node in (old.live | old.syncing) - (new.live | new.syncing):
            for delay in (0, FORWARD_ABANDON_SECONDS):
                self._clock.callLater(delay, self._abandon, node)

    def _version_at(self, time: float) -> int:
        """Return the ring version just before a reactor time; 0 if it is forgotten."""
        return next((version for since, version in reversed(self._versions) if since < time), 0)

    def _is_down(self, node: int) -> bool:
        """Return whether the ring excludes a node. A ring without any node that is up says nothing about it."""
        up = self._ring.view.live | self._ring.view.syncing
        return bool(up) and node not in up

    def _abandon(self, node: int) -> None:
        """Stop waiting for the replies of a node that is down and silent. A node that shuts down in order still sends them."""
        view, link = self._ring.view, self._link_to(node)
        if link is None or node in view.live | view.syncing:
            return
        if self._clock.seconds() - link.last_received >= FORWARD_ABANDON_SECONDS:
            link.exchanges.refuse_all(CommandReply.TYPE, LinkLostError("it is down"))

    def _ring_age(self) -> float:
        """Return the seconds since this node's ring last changed."""
        self.on_ring_changed()
        now: float = self._clock.seconds()
        return now - self._changed_at

    def _ring_has_propagated(self) -> bool:
        """Return whether the other nodes have had time to receive this ring. Before that, they would redirect a client back."""
        return self._ring_age() >= REDIRECT_DELAY_SECONDS

    def _moved(self, session: Session, slot: int, node: int) -> str:
        host, port = self._client_address(node) or ("", 0)
        return f"MOVED {slot} {reached_host(session, host)}:{port}"

    def _may_read_here(self, store: Store, entry: Command, request: list[bytes], slot: int) -> bool:
        """Return whether a READONLY client may run this command on the local replica."""
        if "readonly" not in entry.flags or NEEDS_PRIMARY in entry.traits:
            return False
        origin = getattr(store.source, "origin", None)
        may_load = origin is not None and entry.needs_of(request) >= origin.needs
        if may_load and any(store.peek(request[pos]) is None for pos in key_positions(entry, request)):
            # Only the primary may load a key, because a replica does not see the deletions that invalidate a load.
            return False
        slots = self._consistent_slots(store)
        return slots is not None and bool(slots[slot])

    def _spread(
        self,
        session: Session,
        task: CommandTask,
        primaries: Sequence[int],
        here: list[CommandTask],
        remote: dict[int, list[CommandTask]],
    ) -> str:
        """Split a multi-key command across the nodes that serve its keys. If an argument is missing, no part is sent.

        Returns:
            The error with which it has returned a forwarded command to its sender; otherwise empty.
        """
        if not has_complete_key_groups(task.entry, len(task.request)):
            task.refuse(f"ERR wrong number of arguments for '{task.entry.name}' command")
            return ""
        parts = split(task.entry, task.request, primaries)
        own = self._ring.view.own_id
        if 0 in parts:
            slot = next(
                slot for pos in key_positions(task.entry, task.request) if not primaries[slot := slot_of(task.request[pos])]
            )
            task.refuse(DOWN.format(slot=slot))
            return ""
        if session.forwarded and set(parts) != {own}:
            slot = next(
                slot for pos in key_positions(task.entry, task.request) if primaries[slot := slot_of(task.request[pos])] != own
            )
            task.refuse(moved := self._moved(session, slot, primaries[slot]))
            return moved
        # A part that is retried keeps its sink. With a merger for each attempt, its reply would exceed the recursion limit.
        sink, first = task.sink, task.index
        if len(parts) > 1 or not task.is_part:
            merge = partial(task.reply_merged, session.server, join, task.entry, list(parts.values()))
            sink, first = collect_replies(len(parts), merge, task.sink.deadline, task.sink.call), 0
        # The original reply is that of all parts together.
        lost = task.lost if task.lost is None or len(parts) == 1 else task.lost._replace(indexes=())
        for index, (node, part) in enumerate(parts.items(), first):
            subtask = CommandTask(task.entry, part.request, sink, index, is_part=True, lost=lost, is_suspect=task.is_suspect)
            if node == own:
                here.append(subtask)
            else:
                remote.setdefault(node, []).append(subtask)
        return ""

    def _run_here(self, session: Session, tasks: list[CommandTask]) -> None:
        store: Any = session.store
        entries = [task.entry for task in tasks]
        requests = [task.request for task in tasks]
        call = tasks[0].sink.call
        may_run: Callable[[], bool | None] = bool
        if (lost := lost_request_of(tasks)) is not None:
            if are_repeatable(session.server, store, requests):
                if original := self.original_replies(lost):
                    self._answer_here(session, tasks, original)
                    return
                may_run = partial(self.may_run_again, self._ring.view.own_id, lost)
            call = run_unless_survived(call, lost, may_run)
        if lost is not None or any(task.is_suspect for task in tasks):
            call = run_unless_large(call, session, lost)
        session.writes.may_have_written()

        def done(replies: list[bytes]) -> None:
            moved = []
            for task, reply in zip(tasks, replies, strict=True):
                if must_reroute(reply) and not (session.forwarded or session.clustered):
                    moved.append(task)
                elif task.lost is not None and reply[:1] == b"-" and not may_run():
                    # A failed fetch or wait refuses a command without `call`.
                    task.refuse(reply[1:].decode(errors="replace").rstrip())
                else:
                    task.reply(reply)
            if moved:
                self._retry_later(session, moved)

        replies = run_here(store, entries, requests, self._checked(session, store, call, entries), done, until=self._until(session))
        if replies is not None:
            done(replies)

    def original_replies(self, lost: LostRequest) -> list[bytes]:
        """Return the replies to the leading resent commands, if their writes have survived; otherwise empty."""
        return pick_replies(self._replies_to(lost), lost.indexes)

    def _answer_here(self, session: Session, tasks: list[CommandTask], replies: list[bytes]) -> None:
        """Give the leading tasks their original replies, which wait until all replicas have the writes. Run the others."""
        session.writes.may_have_written()
        depend_on_stores(session, session.store, writes=True)
        for task, reply in zip(tasks, replies, strict=False):
            task.reply(reply)
        if reads := tasks[len(replies) :]:
            self._run_here(session, reads)

    # Retries

    def wake(self) -> None:
        """Retry the waiting commands immediately, because their slots may have a primary now."""
        self._woken_at = self._clock.seconds()
        self._retries.wake()

    def _retry_later(self, session: Session, tasks: list[CommandTask]) -> None:
        """Schedule a retry, or fail the tasks if their deadline would pass first.

        After a ring change they get a second timeout: detecting a failure may have used up the first, and a takeover follows.
        """
        extend_if_paused(session, tasks, self._clock.seconds() + self._timeout)
        extension = self._timeout if self._ring_age() < self._timeout else 0.0
        wait = next_attempt(tasks, self._clock.seconds() - extension - self.grace_period())
        if wait is None:
            session.note_delay()
            refuse(tasks, NO_PRIMARY if self._uses_one_primary(session) else _UNREACHABLE)
        else:
            # After a `wake`, the new primary is about to serve, so the back-off starts again.
            wait = min(wait, max(FORWARD_RETRY_FIRST_SECONDS, (self._clock.seconds() - self._woken_at) / 4))
            self._retries.add(wait, partial(self._retry, session, tasks))

    def _retry(self, session: Session, tasks: list[CommandTask]) -> None:
        # A command that waited ahead of these may have stalled this node (`hypercache.cluster.serving.view_monitor`).
        session.keyspace.before_advance()
        if (session.closing or session.is_finishing) and session.keyspace.is_replaced(session.store):
            # The client may have selected the store by a number, and its connection was too late to follow the mapping.
            refuse(tasks, DISCONNECTED)
            return
        tasks = without_given_up(session, tasks, self._clock.seconds() + self._timeout)
        if hold_if_paused(session, tasks, self._retry_later):
            return
        if tasks and isinstance(log := session.store.log, RefusingLog):
            # The store was dropped, so no node will run them.
            refuse(tasks, log.refuses(tasks[0].entry, tasks[0].request))
            return
        if unwanted := [task for task in tasks if _is_unwanted(session, task)]:
            refused = set(map(id, unwanted))
            tasks = [task for task in tasks if id(task) not in refused]
            refuse(unwanted, DISCONNECTED)
        if tasks:
            self._dispatch(session, tasks)


def _is_unwanted(session: Session, task: CommandTask) -> bool:
    """Return whether a command must not be retried, because its connection has ended."""
    if session.closing:
        # This node has closed it. A popped job would be lost, and the client may repeat a lost write itself.
        return task.entry.blocks is not None or task.lost is not None
    return may_block(task.entry, task.request) and session.is_disconnected()


def _is_for_this_node(entry: Command) -> bool:
    """Return whether a command is an internal query that its sender has addressed to this particular node."""
    return entry.between_nodes and not entry.has_keys


def _spans_slots(task: CommandTask) -> bool:
    return only_slot(task.entry, task.request) < 0 and bool(key_positions(task.entry, task.request))


def _first_marked_slot(slots: Sequence[int], entry: Command, request: list[bytes]) -> int:
    """Return the first of a command's slots that is set in ``slots``, or -1."""
    return next((slot for pos in key_positions(entry, request) if slots[slot := slot_of(request[pos])]), -1)


def _mark_slots(slots: Sequence[int] | None, entry: Command, request: list[bytes]) -> bytearray:
    """Return a copy of the slot map with the command's slots set to 1."""
    found = bytearray(slots or b"")
    for pos in key_positions(entry, request):
        found[slot_of(request[pos])] = 1
    return found

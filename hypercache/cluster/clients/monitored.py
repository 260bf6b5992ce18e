"""The cluster as this node reports it to Sentinel clients (`hypercache.resp.sentinel.Monitored`)."""

from functools import partial
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred, ensureDeferred

from hypercache.cluster.clients._limits import SENTINEL_REFERRAL_WAIT_SECONDS
from hypercache.cluster_state.commands import SetAnchor, decode_outcome, proposal
from hypercache.cluster_state.sharding import anchor_slot, is_ring_store, sharding_of
from hypercache.limits import SHARDING_SWITCH_SECONDS
from hypercache.raft_stores.gateway import UNKNOWN, refusal_line
from hypercache.raft_stores.state_waiters import StateWaiters
from hypercache.resp.commands.cluster.referral import referral
from hypercache.resp.commands.cluster.sentinel import NO_REPLICA
from hypercache.resp.replies import OK, error
from hypercache.resp.sentinel import Instance, Quorum
from hypercache.ring import NO_NODE

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.clients.barrier import ClusterBarrier
    from hypercache.cluster.clients.topology import ClusterTopology
    from hypercache.cluster.control.control_plane import ControlPlane
    from hypercache.replication.ring_view import RingView
    from hypercache.resp.session import Session
    from hypercache.ring import View


class MonitoredCluster:
    """A store's primary is that of its anchor slot, whether or not the store is sharded."""

    def __init__(
        self,
        control: ControlPlane,
        ring: RingView,
        topology: ClusterTopology,
        barrier: ClusterBarrier,
        *,
        clock: IReactorTime,
        silence: float,
        changed: Callable[[], None],
    ) -> None:
        self.own_id = ring.own_id
        self._control = control
        self._ring = ring
        self._topology = topology
        self._barrier = barrier
        self._clock = clock
        # Seconds after which a silent node is reported as down. It precedes the failover, so clients have moved by then.
        self._silence = silence
        self._changed = changed  # called when a primary may have changed
        self._waiters = StateWaiters(lambda: control.state, clock)
        self._checked: tuple[object, ...] = ()
        # The ring changes before the rest of the cluster state is applied.
        ring.changed.subscribe(lambda old, new: clock.callLater(0, self.check))

    def check(self) -> None:
        """Report a change of the ring, the cluster state or the reachable nodes. Call it often."""
        state = self._control.state
        inputs = self._ring.view, state.version, [*map(self._reaches, state.members)]
        if inputs != self._checked:
            self._checked = inputs
            self._changed()
            self._waiters.applied(state)

    @property
    def epoch(self) -> int:
        """The ring version."""
        return self._ring.view.version

    def stores(self) -> Collection[str]:
        """Return the names of the named stores."""
        return self._control.state.stores

    def primary(self, store: str) -> Instance | None:
        """Return the node that a store's clients should connect to, or None if this node is cut off from the majority.

        While a failover is pending, that is the successor: its clients wait for the failover instead of failing to connect.
        """
        quorum = self.quorum()
        if quorum.reachable < quorum.majority:
            return None
        view = self._view(store)
        first = view.primaries_by(self._control.state.replicas_of(store))[self._ring.anchor_of(store)]
        if first == NO_NODE:
            return None
        candidates = self._instances([first, *(node for node in self._holders(store) if node in view.live)])
        return next((each for each in candidates if each.is_up), None)

    def holders(self, store: str) -> list[Instance]:
        """Return the nodes that hold a store's anchor slot."""
        return self._instances(self._holders(store))

    def nodes(self) -> list[Instance]:
        """Return the cache nodes."""
        return self._instances(self._cache_nodes())

    def quorum(self) -> Quorum:
        """Count the voters. A node that is about to found a cluster is the only one."""
        voters = self._control.state.voters or (self.own_id,)
        return Quorum(len(voters), sum(map(self._reaches, voters)))

    def refer(self, session: Session, host: str, store: str, done: Callable[[], None]) -> None:
        """Record a referral on the other nodes."""

        def recorded(replies: list[bytes]) -> None:
            if timeout.active():
                timeout.cancel()
                done()

        router = session.server.router
        assert router is not None
        timeout = self._clock.callLater(SENTINEL_REFERRAL_WAIT_SECONDS, done)
        router.run_on_others(session, referral, [referral.name.encode(), host.encode(), store.encode()], recorded)

    def fail_over(self, store: str, done: Callable[[bytes], None]) -> None:
        """Make another node a store's primary. ``done`` is called later with the reply."""
        reply = ensureDeferred(self._fail_over(store))
        reply.addErrback(lambda failure: error(refusal_line(failure, UNKNOWN)))
        reply.addCallback(partial(self._clock.callLater, 0, done))

    async def _fail_over(self, store: str) -> bytes:
        """Give the store another anchor slot. The plan that follows hands it over like any other, without losing writes."""
        state = self._control.state
        if not is_ring_store(state, store):
            return error(f"ERR a store of level raft has no primary to move; any node serves '{store}'")
        if self.primary(store) is None:
            return error("NOQUORUM this node does not reach a majority of the voters")
        if sharding_of(state, store).anchor not in (None, self._ring.anchor_of(store)):
            return error("INPROG Failover already in progress")
        slot = self._next_anchor(store)
        if slot is None:
            return error(NO_REPLICA)
        outcome = decode_outcome(await self._control.propose(proposal(SetAnchor(store, slot))))
        if not outcome.ok:
            return error(f"ERR {outcome.text}")
        # As in Sentinel, OK means only that the failover has begun. But only one that copies data outlasts this wait.
        known: Deferred[None] = Deferred()
        self._waiters.when(
            lambda state: anchor_slot(state.layout, store) == slot,
            lambda: self._barrier.wait(partial(known.callback, None), index=self._control.control_index),
            SHARDING_SWITCH_SECONDS,
        )
        await known
        return OK

    def _next_anchor(self, store: str) -> int | None:
        """Return a slot whose primary is another in-sync replica of a store, or None if there is none.

        It prefers slots with the same replicas, so that no data moves, and then those where the present primary comes second.
        redis-py sends SENTINEL FAILOVER to all three nodes in turn, and a rotation would end where it began.
        """
        view, count = self._ring.view, self._control.state.replicas_of(store)
        holders, primary = self._holders(store), self.primary(store)
        successors = {each.node_id for each in self.holders(store) if each.is_up and each != primary and each.node_id in view.live}
        orders = [order for order in view.table.orders if order and order[0] in successors]
        if primary is None or not orders:
            return None
        best = max(orders, key=lambda order: (len(set(order[:count]).intersection(holders)), order[1:2] == (primary.node_id,)))
        return view.table.list_index.index(view.table.orders.index(best))

    def _reaches(self, node: int) -> bool:
        received = self._control.last_received(node)
        return node == self.own_id or (received is not None and self._clock.seconds() - received <= self._silence)

    def _view(self, store: str) -> View:
        return self._ring.view.of(store) if is_ring_store(self._control.state, store) else self._ring.view

    def _holders(self, store: str) -> Collection[int]:
        return self._view(store).holders(self._ring.anchor_of(store), self._control.state.replicas_of(store))

    def _cache_nodes(self) -> list[int]:
        return sorted(node for node, member in self._control.state.members.items() if member.may_vote)

    def _instances(self, nodes: Collection[int]) -> list[Instance]:
        """Describe the nodes that have a TCP port for clients."""
        members = self._control.state.members
        return [
            Instance(node, *address, is_up=self._reaches(node) and (node not in members or members[node].is_alive))
            for node, address in self._topology.plain_addresses(nodes).items()
        ]

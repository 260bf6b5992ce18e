"""Delays shutdown while this node has the only complete copy of some slots, so that other replicas can catch up."""

from typing import TYPE_CHECKING

from twisted.internet.task import deferLater
from twisted.logger import Logger

from hypercache.roles.process._limits import LAST_COPY_ABSENT_SECONDS, LAST_COPY_POLL_SECONDS

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.control.control_plane import ControlPlane
    from hypercache.cluster_state.state import ControlState, Member
    from hypercache.config import Settings
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.ring_view import RingView
    from hypercache.store import Keyspace

_log = Logger()


class LastCopy:
    """Delays a stop until each slot has another replica that is in sync.

    Create it when the stop begins. It does not wait for nodes that have begun their own stop since, so stopping all nodes of a
    healthy cluster at once is not delayed. All waits together last at most ``replication.last_copy_wait``.
    """

    def __init__(
        self,
        settings: Settings,
        control: ControlPlane,
        ring: RingView,
        keyspace: Keyspace,
        *,
        link_to: Callable[[int], PeerLink | None],
        clock: IReactorTime,
    ) -> None:
        self._control = control
        self._ring = ring
        self._keyspace = keyspace
        self._link_to = link_to
        self._clock = clock
        self.deadline: float = clock.seconds() + settings.replication.last_copy_wait  # in reactor time
        # A replica that is restarting has no link yet. Waiting for it is pointless if the keys survive on disk.
        self._absent_seconds = LAST_COPY_ABSENT_SECONDS if settings.persistence.mode == "none" else 0.0
        state = control.state
        self._waits = control.is_marked_in_sync  # False if this node's own copy is not complete, or it has given up
        self._were_in_sync = {node: state.members[node].boot for node in self._in_sync(state)}

    async def around(self, step_down: Callable[[], Awaitable[object]]) -> None:
        """Wait, step down, and return when this node may stop."""
        await self._wait()
        await step_down()
        # The nodes with the other copies may be stopping too. The log orders the step-downs, and the last one waits.
        await self._wait(self._control.stepped_back_in)

    async def _wait(self, earlier: ControlState | None = None) -> None:
        """Wait for other replicas, if necessary. The nodes that are in sync in the ``earlier`` state count as in sync."""
        trusted = self._in_sync(earlier) if earlier is not None else set()
        slots, awaited = self._at_risk(trusted)
        if not awaited:
            return
        clock, control = self._clock, self._control
        _log.warn(
            "this node holds the last complete copy of {slots} slots: waiting up to {seconds:.0f} s for {nodes} to catch up",
            slots=slots,
            seconds=max(0.0, self.deadline - clock.seconds()),
            nodes=control.state.format_nodes(*sorted(awaited)),
        )
        linked: set[int] = set()
        active_at = clock.seconds()
        while awaited:
            now = clock.seconds()
            before, linked = linked, {node for node in awaited if self._link_to(node) is not None}
            # Without a leader no node can be marked as in sync.
            if linked - before or (linked and control.leader):
                active_at = now
            if now >= self.deadline or now - active_at > (LAST_COPY_ABSENT_SECONDS if linked else self._absent_seconds):
                why = "replication.last_copy_wait is over" if now >= self.deadline else "no other node is catching up"
                _log.warn("stopping with the last complete copy of {slots} slots: {why}", slots=slots, why=why)
                self._waits = False
                return
            await deferLater(clock, LAST_COPY_POLL_SECONDS)
            slots, awaited = self._at_risk(trusted)
        _log.info("other nodes have caught up; the stop continues")

    def _in_sync(self, state: ControlState) -> set[int]:
        """Return the other nodes that are in sync and have not stopped or restarted since."""
        links = {node: self._link_to(node) for node, member in state.members.items() if member.may_be_primary}
        return {node for node, link in links.items() if link is not None and link.boot == state.members[node].boot}

    def _is_stopping(self, member: Member) -> bool:
        """Return whether a node has stepped down since this stop began, and has not started again."""
        link = self._link_to(member.node_id)
        boot = member.boot if link is None else link.boot
        return not member.is_in_sync and self._were_in_sync.get(member.node_id) == boot

    def _at_risk(self, trusted: set[int]) -> tuple[int, set[int]]:
        """Return how many slots have no complete copy elsewhere, and the nodes that could change that."""
        state, own = self._control.state, self._ring.own_id
        in_sync = trusted | self._in_sync(state)
        others = (each for node, each in state.members.items() if node != own and (each.wants_slots or state.in_ring(node)))
        behind = {each.node_id for each in others if self._waits and not self._is_stopping(each)} - in_sync
        slots = 0
        # A node outside the ring is about to be given slots.
        nodes = {node for node in behind if not state.in_ring(node)}
        for store in self._keyspace.all_stores():
            if store.log is not None:
                continue
            table = self._ring.view.of(store.name).table
            lists = [order[: state.replicas_of(store.name)] for order in table.orders]
            short = [own in each and in_sync.isdisjoint(each) for each in lists]
            found = int.from_bytes(table.paint(bytes(short))) & store.nonempty_slots()
            if found:
                slots |= found
                nodes.update(*(each for each, is_short in zip(lists, short, strict=True) if is_short))
        return slots.bit_count(), nodes & behind if slots else set()

"""Model of the control plane: the committed log, its leader, and their delivery to the nodes.

The log is what a real Raft group would have committed. A leader may be deposed without knowing it: it keeps its old log, and
completes the confirmation rounds that it started earlier.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from hypercache.cluster_state.state import ControlState, Level, Member, MemberState, StoreDefinition
from hypercache.errors import NotLeaderError
from hypercache.limits import LEASE_SECONDS
from hypercache.replication.quorum.lease_service import LeaseService
from hypercache.replication.quorum.model.views import Acting
from hypercache.ring import RingMember, SlotTable, View
from hypercache.slots import SLOTS
from hypercache.wire.messages import LeaseRequest

if TYPE_CHECKING:
    from hypercache.testing.quorum.world import Envelope, World

CONTROL: Final = 1 << 16
"""The control plane's pseudo node id."""

STORE: Final = "simulated"
START_SECONDS: Final = 1000.0
EPOCH_MS: Final = 1_700_000_000_000
"""Initial readings of the monotonic clock and, approximately, of the nodes' wall clocks."""

_PUSH_SECONDS: Final = 0.4
_SILENCE_SECONDS: Final = 0.8
_DOWN_CHANCE: Final = 0.6
_ROUND_SECONDS: Final = (0.002, 0.03)


class Register(msgspec.Struct, frozen=True, gc=False):
    """A node has started."""

    boot: int


class Synced(msgspec.Struct, frozen=True, gc=False):
    """A node reports that it is in sync, or asks not to be made primary (`hypercache.cluster_state.commands.MemberLevel`)."""

    boot: int
    level: bool


class ReadyFor(msgspec.Struct, frozen=True, gc=False):
    """A node is ready for a plan, as of a ring version."""

    plan: int
    version: int


class Entries(msgspec.Struct, frozen=True, gc=False):
    """Delivers the log up to an index."""

    upto: int


class ExplicitTable(SlotTable):
    """A slot table with explicit replica lists instead of a ring. Slots without keys have none."""

    __slots__ = ()

    def __init__(self, lists: Mapping[int, tuple[int, ...]]) -> None:
        places = [0] * SLOTS
        for place, slot in enumerate(lists, 1):
            places[slot] = place
        members = tuple([RingMember(node, 1) for node in sorted({node for nodes in lists.values() for node in nodes})])
        sizes = (SLOTS - len(lists), *(1 for _ in lists))
        super().__init__(members, max(map(len, lists.values()), default=1), 0, ((), *lists.values()), sizes, tuple(places))

    # Tables with the same members may differ here, so compare by identity.
    __eq__ = object.__eq__
    __hash__ = object.__hash__


class Committed(msgspec.Struct, frozen=True):
    """The control plane as of one entry."""

    state: ControlState  # the state that nodes see; each entry is a new ring version
    table: ExplicitTable  # the replicas of each slot
    pending: ExplicitTable | None  # the target table of the running plan
    plan: int  # the entry that began the plan; 0 for none
    acting: Mapping[int, Acting]  # each slot's primary, replicas and epoch
    when_ms: int  # commit time in Unix milliseconds

    def __str__(self) -> str:
        members = {node: (str(member.state), member.boot, member.is_in_sync) for node, member in self.members.items()}
        acting = {slot: (each.primary, each.active, each.planned, each.epoch) for slot, each in self.acting.items()}
        return f"entry {self.index}: {members}, slots {acting}, plan {self.plan}"

    @property
    def index(self) -> int:
        """The entry's index."""
        return self.state.ring_version

    @property
    def members(self) -> Mapping[int, Member]:
        """The members, by id."""
        return self.state.members

    @property
    def made(self) -> int:
        """The index at which the store was last recreated."""
        return self.state.stores[STORE].created_index

    def view(self, own_id: int, before: View | None) -> View:
        """Return a node's `View` of this state, given its previous view."""
        live = {node for node, member in self.members.items() if member.may_be_primary}
        there = {node for node, member in self.members.items() if member.is_alive}
        return View(self.table, own_id, live, syncing=there - live, pending=self.pending, version=self.index, before=before)


class Leader:
    """A current or deposed leader that grants leases (`hypercache.replication.quorum.lease_service.Log`)."""

    leads = True
    leader = CONTROL

    def __init__(self, control: Control, world: World) -> None:
        self._control = control
        self._world = world
        self.upto: int | None = None  # the last entry that it has; None for all
        self.replaced: float | None = None  # when it was deposed, in seconds; None while it leads
        self.service = LeaseService(self, seconds=LEASE_SECONDS, clock=world.clock)

    @property
    def state(self) -> ControlState:
        """The latest state that it knows."""
        return self._control.log[-1 if self.upto is None else self.upto].state

    @property
    def applied(self) -> int:
        """The last entry of its log."""
        return self.state.ring_version

    last_control_index = applied

    def read(self) -> Deferred[None]:
        """Confirm its leadership with a round that starts now."""
        read: Deferred[None] = Deferred()
        world = self._world
        world.clock.schedule(world.random.uniform(*_ROUND_SECONDS), self._end_round, read, world.clock.seconds())
        return read

    def _end_round(self, read: Deferred[None], begun: float) -> None:
        if self.replaced is None or begun < self.replaced:
            read.callback(None)
        else:
            read.errback(NotLeaderError(0))


class Control:
    """The control plane's log and leader."""

    def __init__(self, world: World, lists: Mapping[int, tuple[int, ...]], nodes: tuple[int, ...]) -> None:
        self._world = world
        self.log = [Committed(ControlState(replicas=max(map(len, lists.values()))), ExplicitTable(lists), None, 0, {}, EPOCH_MS)]
        self.misled: frozenset[int] = frozenset()  # nodes that still follow a deposed leader
        self._leader = self._former = Leader(self, world)
        self._ready: dict[int, ReadyFor] = {}
        self._silent: dict[int, float] = {}
        self._commit(*[Member(node, "", state=MemberState.UP, boot=1, synced_boot=1) for node in nodes])
        self._commit(anew=True)

    @property
    def state(self) -> Committed:
        """Return the last committed entry."""
        return self.log[-1]

    def start(self) -> None:
        """Start the periodic check of the nodes."""
        self._world.clock.schedule(_PUSH_SECONDS, self._look)

    def depose(self, misled: frozenset[int]) -> None:
        """Replace the leader. The ``misled`` nodes keep following the old one."""
        self._former = self._leader
        self._former.upto = len(self.log) - 1
        self._former.replaced = self._world.clock.seconds()
        self._leader = Leader(self, self._world)
        self.misled = misled

    def end_deposed_leader(self) -> None:
        """Make all nodes follow the current leader."""
        self.misled = frozenset()

    # Messages from nodes

    def receive(self, node: int, envelope: Envelope) -> None:
        """Handle a node's message."""
        leader = self._former if node in self.misled else self._leader
        message = envelope.message
        if isinstance(message, LeaseRequest):
            given = leader.service.request(message.node_id, message.boot, message.applied)
            assert isinstance(given, Deferred), "a leader grants leases"
            given.addCallback(self._world.answer_to, CONTROL, node, envelope)
            return
        member = self.state.members[node]
        if leader.replaced is not None:
            return
        if isinstance(message, Register):
            if message.boot > member.boot:
                self._commit(replace(member, boot=message.boot, state=MemberState.UP))
        elif isinstance(message, Synced):
            others = any(each.may_be_primary for each in self.state.members.values() if each is not member)
            if member.boot == message.boot and member.is_in_sync is not message.level and (message.level or others):
                self._commit(replace(member, synced_boot=message.boot if message.level else 0))
        elif isinstance(message, ReadyFor):
            self._ready[node] = message
            self._end_plan()

    def mark_down(self, node: int) -> None:
        """Mark a node as down, even if it is not. It is marked up again once it is heard from."""
        member = self.state.members[node]
        if member.is_alive:
            self._commit(replace(member, state=MemberState.DOWN))

    def empty(self) -> None:
        """Recreate the store, empty."""
        self._commit(anew=True)

    # Plans

    def propose(self, lists: Mapping[int, tuple[int, ...]]) -> None:
        """Start a plan with new replica lists for some slots."""
        state = self.state
        if not state.plan:
            self._commit(planned=ExplicitTable({slot: acting.active for slot, acting in state.acting.items()} | dict(lists)))

    def abort(self) -> None:
        """Abort the running plan, if any."""
        if self.state.plan:
            self._commit(given_up=True)

    def _end_plan(self) -> None:
        """Complete the plan once all live nodes are ready for it. Reports for another ring version do not count."""
        state = self.state
        ready = ReadyFor(state.plan, state.index)
        living = [node for node, member in state.members.items() if member.is_alive]
        served = all(acting.primary for acting in state.acting.values())
        if state.plan and served and all(self._ready.get(node) == ready for node in living):
            self._commit(active=True)

    # The log

    def _commit(
        self,
        *changed: Member,
        planned: ExplicitTable | None = None,
        active: bool = False,
        given_up: bool = False,
        anew: bool = False,
    ) -> None:
        before = self.state
        index = before.index + 1
        members = {**before.members, **{member.node_id: member for member in changed}}
        died = any(
            member.node_id in before.members and before.members[member.node_id].is_alive > member.is_alive for member in changed
        )
        table, pending, plan = before.table, before.pending, before.plan
        if planned is not None:
            pending, plan = planned, index
        elif active and pending is not None:
            table, pending, plan = pending, None, 0
        elif given_up or died:
            # A death ends the plan (rule 12).
            pending, plan = None, 0
        stores = {STORE: StoreDefinition(STORE, Level.QUORUM, created_index=index)} if anew else before.state.stores
        state = replace(before.state, ring_version=index, members=members, stores=stores)
        when_ms = EPOCH_MS + int((self._world.clock.seconds() - START_SECONDS) * 1000)
        committed = Committed(state, table, pending, plan, {}, when_ms)
        view = committed.view(0, None)
        acting: dict[int, Acting] = {}
        for slot, place in enumerate(table.list_index):
            if place:
                old, primary = before.acting.get(slot), view.primary(slot)
                stays = old is not None and not anew and primary == old.primary and primary not in _restarted(before, changed)
                epoch = old.epoch if stays and old is not None else index
                acting[slot] = Acting(index, epoch, primary, table.lists[slot], pending.lists[slot] if pending else ())
        self.log.append(replace(committed, acting=acting))
        self._world.trace(f"committed {self.state}")
        for node in self._world.nodes:
            self._push(node)

    def _push(self, node: int) -> None:
        if node in self._world.lagging:
            return
        former = node in self.misled and self._former.upto is not None
        upto = self._former.upto if former else len(self.log) - 1
        if upto is not None and self._world.nodes[node].applied < upto:
            self._world.send(CONTROL, node, Entries(upto))

    def _look(self) -> None:
        """Detect failed and recovered nodes, and send the log to lagging ones."""
        world = self._world
        now = world.clock.seconds()
        for number, node in world.nodes.items():
            if world.hears_control(number) and number not in self.misled:
                self._silent.pop(number, None)
                member = self.state.members[number]
                if not member.is_alive and number not in world.marked_down and node.boot == member.boot:
                    self._commit(replace(member, state=MemberState.UP))
            elif now - self._silent.setdefault(number, now) > _SILENCE_SECONDS and world.random.random() < _DOWN_CHANCE:
                self.mark_down(number)
            self._push(number)
        world.clock.schedule(_PUSH_SECONDS, self._look)


def _restarted(before: Committed, changed: tuple[Member, ...]) -> set[int]:
    known: Mapping[int, Any] = before.members
    return {member.node_id for member in changed if member.node_id in known and known[member.node_id].boot != member.boot}

"""What a node does for the cluster beside its part in Raft: it tells the leader what it sees, and as leader it sees to the others.

It tells whom it does not hear, and how far it is with what it should hold; a leader looks after members, group and ring. All this
is on a clock. Everything that a leader decides is decided by pure functions (`hypercache.cluster_state.leader_actions`), and
becomes true by an
entry of the log alone.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol

from twisted.logger import Logger

from hypercache.cluster.failure_detector import Detector
from hypercache.cluster.plan_reports import PlanReports
from hypercache.cluster_state.commands import (
    AddMember,
    BeginPlan,
    Command,
    EndPlan,
    FoundCluster,
    MemberLevel,
    RemoveMember,
    SetMemberState,
    SetWeight,
    UpdateMember,
    decode_outcome,
    proposal,
)
from hypercache.cluster_state.leader_actions import ChangeGroup, GroupView, Policy, next_duty
from hypercache.cluster_state.state import ControlState, Member, MemberState, NodeKind, shown_node
from hypercache.errors import HyperCacheError
from hypercache.limits import HEARTBEAT_INTERVAL_SECONDS, LEAVE_DRAIN_SECONDS, SUSPICION_REPORT_SECONDS
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.raft import ProgressState, Raft, State
from hypercache.wire import Capability
from hypercache.wire.messages import SuspectedNode, Suspicion

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.defer import Deferred
    from twisted.python.failure import Failure

    from hypercache.wire.schema import Message

    HandOver = Callable[[Callable[[], Deferred[bytes]]], Deferred[bytes]]

_log = Logger()
_SETTLING_LOOKS: Final = 10
"""How often a leader looks, in one interval, whether it has applied what was agreed on before it led."""


class Group(Protocol):
    """What the reconciler needs of `hypercache.raft_driver.driver.Consensus`."""

    @property
    def raft(self) -> Raft:
        """The core."""

    def propose(self, data: bytes) -> Deferred[bytes]:
        """Propose an entry; fires with its answer."""

    def change_members(self, voters: Iterable[int], learners: Iterable[int]) -> None:
        """Begin to change who takes part. Raises RaftError or BusyError if that is not possible now."""


class Reconciler:
    """Looks after the members."""

    def __init__(
        self,
        group: Group,
        state: Callable[[], ControlState],
        own: Callable[[], FoundCluster],
        *,
        accounts: Callable[[], Iterable[AddMember]] = tuple,
        clock: Any,
        heard_at: Callable[[int], float | None],
        tell: Callable[[int, Message], None],
        policy: Policy | None = None,
        detector: Detector | None = None,
        interval: float = HEARTBEAT_INTERVAL_SECONDS,
    ) -> None:
        self.suspects: frozenset[int] = frozenset()
        # How far nodes are with the plan that is under way.
        self.plans = PlanReports(group.raft.node_id, state, clock=clock, tell=tell, interval=interval)
        # Returns whether this start of the node holds all that the active ring gives it (consistency.md, rule 6).
        self.is_in_sync: Callable[[], bool] = holds_nothing
        # Returns whether the node may serve what others could serve: not where it is about to stop, or is cut off from them.
        self.is_fit: Callable[[], bool] = holds_nothing
        # Returns whether this node, which leaves the cluster, has closed its clients.
        self.is_drained: Callable[[], bool] = holds_nothing
        # Calls a function that proposes a planned change of primaries, at a suitable moment, and returns its result.
        self.hand_over: HandOver = at_once
        # Called with the suspects where they are not as they were.
        self.suspects_changed: Callable[[frozenset[int]], None] = suspects_nobody
        self._group = group
        self._state = state
        self._own = own  # returns how this node joins, or founds, the cluster it belongs to: id, address, boot
        self._accounts = accounts  # returns what the members that are linked say of themselves
        self._clock = clock
        self._heard_at = heard_at  # returns when a member was last heard, by the clock, in seconds; None where it is not linked
        self._tell = tell  # sends a message to a member, or loses it
        self._policy = policy or Policy()
        self._detector = detector or Detector(interval=interval)
        self._interval = interval  # seconds between two looks; a heartbeat's
        self._looked = 0.0
        self._told: tuple[int, frozenset[int]] = (0, frozenset())
        # As leader: what others suspect, with when they said so; and since when each member has been down.
        self._term = 0
        self._reports: dict[int, tuple[float, frozenset[int]]] = {}
        self._down_since: dict[int, float] = {}
        self._draining_since: dict[int, float] = {}
        self._busy = False
        self._complaint = ""
        self._poked: Any = None
        self._looking = PeriodicTask(self._look, clock)

    def start(self) -> None:
        """Begin."""
        self._looked = self._clock.seconds()
        self._looking.start(self._interval)

    def stop(self) -> None:
        """End; what was proposed may happen still."""
        self._looking.stop()
        if self._poked is not None and self._poked.active():
            self._poked.cancel()

    def poke(self) -> None:
        """See to the members soon: the control plane has changed, or who leads."""
        if not self._looking.running:
            return
        if not self._leads:
            if self._told[0] != self._group.raft.leader:
                # A failover waits for this report.
                self._tell_leader()
        elif self._poked is None:
            self._poked = self._clock.callLater(0, self._tend_now)

    def speak(self) -> None:
        """Say at once what this node has to say of itself."""
        word = self._own_word(self._state())
        if word is not None and self._group.raft.leader and not self._busy:
            self._propose(word)

    def suspected(self, sender: int, message: Suspicion) -> None:
        """Take what a member suspects; it counts while this node leads, and for as long as the sender repeats it."""
        members = self._state().members
        if sender in members:
            suspects = frozenset(node.node_id for node in message.nodes if node.node_id in members)
            self._reports[sender] = (self._clock.seconds(), suspects)
            if suspects & self.suspects:
                self.poke()

    def phi(self, node_id: int) -> float:
        """Return how suspicious a member's silence is."""
        return self._detector.phi(node_id, self._clock.seconds())

    def doubts(self) -> dict[int, frozenset[int]]:
        """Return who is suspected, and by whom, as far as this node was told."""
        now = self._clock.seconds()
        members = self._state().members
        doubters: dict[int, set[int]] = {}
        # A report lives through the loss of one or two.
        life = max(SUSPICION_REPORT_SECONDS, 3 * self._interval)
        reports = {sender: nodes for sender, (at, nodes) in self._reports.items() if now - at <= life}
        for sender, nodes in {**reports, self._group.raft.node_id: self.suspects}.items():
            for node in nodes & members.keys():
                doubters.setdefault(node, set()).add(sender)
        return {node: frozenset(senders) for node, senders in doubters.items()}

    def view(self) -> GroupView:
        """Return what this node sees of its group; of what only a leader sees it has nothing where it does not lead."""
        state = self._state()
        now = self._clock.seconds()
        raft = self._group.raft
        log = raft.log
        configuration = raft.configuration
        return GroupView(
            node_id=raft.node_id,
            voters=configuration.voters,
            learners=configuration.learners,
            changing=configuration.joint or log.configuration_index > log.applied,
            configured=log.configuration_index,
            commit=raft.commit,
            match={
                node: 0 if progress.state is ProgressState.SNAPSHOT else progress.match for node, progress in raft.progress.items()
            },
            heard={node for node in state.members if node not in self.suspects and self._is_linked(node)},
            suspects=self.doubts(),
            down_seconds={node: now - since for node, since in self._down_since.items()},
            progress=self.plans.progress(),
            draining={node for node, since in self._draining_since.items() if now - since < LEAVE_DRAIN_SECONDS},
        )

    # What every node does

    @property
    def _leads(self) -> bool:
        return self._group.raft.state is State.LEADER

    def _look(self) -> None:
        now = self._clock.seconds()
        late = now - self._looked - self._interval
        self._looked = now
        if late > self._interval:
            # This node itself was stopped, and heard nobody: that says nothing of the others.
            self._detector.forgive(late)
        own = self._group.raft.node_id
        watched = [node_id for node_id in self._state().members if node_id != own]
        self._detector.watch(watched, now)
        for node_id in watched:
            heard = self._heard_at(node_id)
            if heard is not None:
                self._detector.heard(node_id, heard)
        before, self.suspects = self.suspects, self._detector.suspects(now)
        if self.suspects != before:
            self.suspects_changed(self.suspects)
        if self._leads:
            self._told = (0, frozenset())
            self._tend()
        else:
            self._tell_leader()
            self.plans.send(self._group.raft.leader)
            self.speak()

    def _tell_leader(self) -> None:
        leader = self._group.raft.leader
        suspects = self.suspects - {leader}
        if leader and (suspects or (self._told[0] == leader and self._told[1])):
            self._tell(leader, Suspicion(tuple(SuspectedNode(node) for node in sorted(suspects))))
        self._told = (leader, suspects)

    def _own_word(self, state: ControlState) -> UpdateMember | SetWeight | MemberLevel | SetMemberState | None:
        """Return what this node alone can say of itself, where that is news: no greeting tells it.

        That is where clients of Redis Cluster reach it, before it has slots; the weight in its settings; that it is in sync; and,
        if it leaves, that it has closed its clients.
        """
        own = self._own().founder
        known = state.members.get(own.node_id)
        if known is None or known.boot != own.boot or not known.may_vote or known.state is MemberState.REJOINING:
            return None
        if own.cluster_client_address not in (None, known.cluster_client_address):
            return UpdateMember(own.node_id, cluster_client_address=own.cluster_client_address)
        if known.said_vnodes != own.vnodes:
            return SetWeight(own.node_id, own.vnodes, said=True)
        if _is_draining(state, known) and self.is_drained():
            return SetMemberState(own.node_id, MemberState.LEAVING, "it has closed its clients", MemberState.LEAVING, gone=True)
        if not state.in_ring(own.node_id):
            return None
        if not self.is_fit():
            others = any(each.may_be_primary for each in state.members.values() if each is not known)
            return MemberLevel(own.node_id, own.boot, level=False) if known.is_in_sync and others else None
        return MemberLevel(own.node_id, own.boot) if not known.is_in_sync and self.is_in_sync() else None

    # What the leader does

    def _tend_now(self) -> None:
        self._poked = None
        if self._leads:
            self._tend()

    def _tend(self) -> None:
        raft = self._group.raft
        term = raft.term
        state = self._state()
        now = self._clock.seconds()
        if state.cluster_id and raft.log.term_of(raft.log.applied) != term:
            # What this node has applied is older than its leadership: others may have agreed on more. Founding counts once anyhow.
            if self._poked is None:
                self._poked = self._clock.callLater(self._interval / _SETTLING_LOOKS, self._tend_now)
            return
        if term != self._term:
            # What another leader saw is not known here: a member is out only after this one has seen it down for as long.
            self._term = term
            self._down_since.clear()
        down = {node_id for node_id, member in state.members.items() if not member.lives}
        self._down_since = {node_id: self._down_since.get(node_id, now) for node_id in down}
        draining = (node_id for node_id, member in state.members.items() if _is_draining(state, member))
        self._draining_since = {node_id: self._draining_since.get(node_id, now) for node_id in draining}
        self._reports = {sender: report for sender, report in self._reports.items() if sender in state.members}
        if self._busy:
            return
        word = self._account(state) or self._own_word(state)
        if word is not None:
            self._propose(word)
            return
        duty = next_duty(state, self.view(), self._policy)
        if isinstance(duty, ChangeGroup):
            self._change(duty)
        elif duty is not None:
            self._propose(duty)

    def _account(self, state: ControlState) -> FoundCluster | AddMember | None:
        """Return what a member says of itself and the cluster does not know: its leader first, whom nobody else could tell of."""
        own = self._own()
        if not state.cluster_id:
            return own
        return next((each for each in (own.founder, *self._accounts()) if _is_news(state.members.get(each.node_id), each)), None)

    def _is_linked(self, node_id: int) -> bool:
        return node_id == self._group.raft.node_id or self._heard_at(node_id) is not None

    def _change(self, duty: ChangeGroup) -> None:
        try:
            self._group.change_members(duty.voters, duty.learners)
        except HyperCacheError as error:
            self._complain(f"cannot change the group to {duty}: {error}")
        else:
            shown = self._state().shown
            voters, learners = shown(*duty.voters), shown(*duty.learners) or "none"
            _log.info("the group becomes voters {voters}; learners {learners}", voters=voters, learners=learners)

    def _propose(self, command: Command) -> None:
        self._busy = True
        propose = partial(self._group.propose, proposal(command))
        answer = self.hand_over(propose) if _may_move_primaries(command) else propose()
        answer.addCallback(self._answered, command)
        answer.addErrback(self._failed, command)

    def _answered(self, answer: bytes, command: Command) -> None:
        self._busy = False
        outcome = decode_outcome(answer)
        if outcome.ok:
            self._complaint = ""
            _log.info("agreed: {what}", what=_in_words(command, self._state()))
        else:
            self._complain(f"not agreed that {_in_words(command, self._state())}: {outcome.text}")

    def _failed(self, failure: Failure, command: Command) -> None:
        """Leave it to the next look, which sees whether it happened."""
        self._busy = False
        failure.trap(HyperCacheError)
        self._complain(f"not agreed that {_in_words(command, self._state())}: {failure.getErrorMessage()}")

    def _complain(self, complaint: str) -> None:
        """Tell the operator, where that is news."""
        if complaint != self._complaint:
            self._complaint = complaint
            _log.warn("{complaint}", complaint=complaint)


def _is_news(known: Member | None, account: AddMember) -> bool:
    """Whether a member says of itself what the cluster does not know; of who is no member nothing is taken."""
    if known is None or account.boot < known.boot:
        return False
    said = (account.address, account.client_address, account.name, account.capabilities, account.boot)
    return said != (known.address, known.client_address, known.name, known.capabilities, known.boot)


def _is_draining(state: ControlState, member: Member) -> bool:
    """Whether a member that leaves has given up its slots, and may still have clients."""
    has_clients = member.node_type != NodeKind.STORAGE and bool(member.capabilities & Capability.DRAINING)
    return member.state is MemberState.LEAVING and has_clients and not member.gone and not state.in_ring(member.node_id)


def _may_move_primaries(command: Command) -> bool:
    """Whether a command can take slots from a primary that is working."""
    if isinstance(command, SetMemberState):
        return command.was is MemberState.DOWN and command.state is MemberState.UP
    return isinstance(command, MemberLevel) or (isinstance(command, EndPlan) and command.done)


def at_once(propose: Callable[[], Deferred[bytes]]) -> Deferred[bytes]:
    """Propose without preparation."""
    return propose()


def suspects_nobody(suspects: frozenset[int]) -> None:
    """Nobody wants to know whom a node suspects."""


def holds_nothing() -> bool:
    """Say that a node is in sync: it holds no data, and so lacks none."""
    return True


def _in_words(command: Command, state: ControlState) -> str:
    """Return what a command makes true, for people."""
    if isinstance(command, FoundCluster):
        return f"node {shown_node(command.founder.node_id, command.founder.name)} founds cluster {command.cluster_id}"
    if isinstance(command, AddMember):
        return (
            f"node {shown_node(command.node_id, command.name)} is at {command.address or 'no address'}, in its start {command.boot}"
        )
    if isinstance(command, SetMemberState):
        return f"node {state.shown(command.node_id)} is {command.state} ({command.reason})"
    if isinstance(command, RemoveMember):
        return f"node {state.shown(command.node_id)} is no member any more"
    if isinstance(command, MemberLevel):
        return f"node {state.shown(command.node_id)} {'is in sync' if command.level else 'steps down'} in its start {command.boot}"
    if isinstance(command, UpdateMember):
        where = command.cluster_client_address or "its port for all"
        return f"clients of Redis Cluster reach node {state.shown(command.node_id)} at {where}"
    if isinstance(command, SetWeight):
        return f"node {state.shown(command.node_id)} has {command.vnodes} virtual nodes"
    if isinstance(command, BeginPlan):
        return f"the ring is to change: {command.reason}"
    if isinstance(command, EndPlan):
        return f"plan {command.index} is {'carried out' if command.done else 'given up'}"
    return str(command)

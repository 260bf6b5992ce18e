"""Idealized model of the cluster's Raft group: an always-consistent log and its leader.

Entries are applied by the real state machine, and real nodes decide what to propose. Consensus itself is tested by
`hypercache.testing.raft.simulation`.
"""

from typing import TYPE_CHECKING, Any, Final

import msgspec
from twisted.internet.defer import Deferred

from hypercache.cluster_state.commands import (
    AddMember,
    BeginPlan,
    Command,
    EndPlan,
    FoundCluster,
    SetDefaultSharding,
    SetMemberState,
    encode_command,
)
from hypercache.cluster_state.entries import EntryKind, split_entry
from hypercache.cluster_state.machine import ControlMachine
from hypercache.cluster_state.plans import PlanData, encode_plan
from hypercache.cluster_state.sharding import desired_layout
from hypercache.cluster_state.state import ControlState, MemberState, RingMember, Sharding
from hypercache.config import Settings
from hypercache.errors import NotLeaderError, OutcomeUnknownError
from hypercache.listeners import Listeners
from hypercache.raft import Configuration, ProgressState, State
from hypercache.releases import FEATURE_LEVEL
from hypercache.serving import Verdict

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Collection, Iterable, Sequence

    from hypercache.testing.sim.clock import HeapClock

CLUSTER_ID: Final = 1
EPOCH_SECONDS: Final = 1_800_000_000.0
_POLL_INTERVAL_SECONDS: Final = 0.25
ELECTION_SECONDS: Final = (0.75, 2.0)
_LATENCY_SECONDS: Final = (0.001, 0.01)
_TIMEOUT_SECONDS: Final = 3.0
_SNAPSHOT_LAG_COUNT: Final = 8


class Progress(msgspec.Struct, frozen=True):
    """A member's position in the log."""

    match: int
    state: ProgressState = ProgressState.REPLICATE


class GroupMember:
    """One run of a node in the group. Stands in for its `Consensus`, Raft core and log."""

    stopped = disk_full = False

    def __init__(self, log: SimulatedLog, node_id: int) -> None:
        self.node_id = node_id
        self.applied = 0  # the last entry applied in this run
        self.apply: Callable[[ControlState], None] = lambda _: None  # called with the state after each entry
        self.prepare: Callable[[bytes], bytes] = bytes  # completes a proposal for the stores while this node leads
        self.changed: Listeners[[]] = Listeners()  # called after entries were applied
        self.is_in_batch = False  # whether it is applying several entries
        self.batch_applied: Listeners[[]] = Listeners()
        self.advanced: Listeners[[]] = Listeners()
        self.results: dict[int, tuple[Deferred[bytes], bytes]] = {}  # of its committed proposals that it has yet to apply, by index
        self.reads: list[tuple[int, Deferred[None]]] = []  # each waits until an entry is applied
        self._log = log
        self.raft = self.log = self.applying = self

    # Raft core interface

    @property
    def leader(self) -> int:
        """The leader, as far as this node knows."""
        leader = self.node_id if self.leads else self._log.leader
        return leader if leader and self._log.reaches(leader, self.node_id) else 0

    @property
    def leads(self) -> bool:
        """Whether this node believes that it is the leader."""
        return self.node_id == self._log.leader

    @property
    def state(self) -> State:
        """This node's role."""
        return State.LEADER if self.leads else State.FOLLOWER

    @property
    def term(self) -> int:
        """The current term."""
        return self._log.term

    @property
    def commit(self) -> int:
        """The index of the last entry."""
        return self._log.last

    @property
    def configuration(self) -> Configuration:
        """The group's members."""
        return self._log.configuration

    @property
    def configuration_index(self) -> int:
        """The index of the configuration entry."""
        return self._log.configuration_index

    @property
    def progress(self) -> dict[int, Progress]:
        """Each member's position in the log."""
        members = self._log.members
        return {node: Progress(members[node].applied if node in members else 0) for node in self.configuration.members()}

    def term_of(self, index: int) -> int:
        """Return the term of an entry."""
        return self._log.terms[index]

    def busy(self, node_id: int) -> None:
        """Do nothing: a busy leader is replaced like a paused one."""

    # Driver interface

    def campaign(self) -> None:
        """Do nothing: `SimulatedLog` elects the leader."""

    def campaign_if_vacant(self, term: int) -> None:
        """Do nothing, as for `campaign`."""

    def propose(self, data: bytes, admit: Callable[[], Verdict] | None = None) -> Deferred[bytes]:
        """Propose an entry, once ``admit`` allows it. Fires with its result when this node has applied it."""
        return self._log.propose(self, data, admit)

    def proposals_after(self, index: int, max_count: int) -> list[tuple[int, bytes]] | None:
        """Return the index and data of the stores' entries after an index; None if more than ``max_count`` entries follow it."""
        if self._log.last - index > max_count:
            return None
        return [(each, data) for each, (_, data) in self._log.store_entries.items() if each > index]

    def transfer(self, target: int) -> None:
        """Make another voter the leader."""
        self._log.transfer(self, target)

    def change_members(self, voters: Iterable[int], learners: Iterable[int]) -> None:
        """Change the group's members."""
        self._log.change_members(tuple(voters), tuple(learners))

    def read(self) -> Deferred[None]:
        """Fire when a linearizable read may be served."""
        return self._log.read(self)

    def turn(self) -> None:
        """Do nothing: there is no pending work."""

    def save_commit(self) -> None:
        """Do nothing: there is no disk."""

    def send_commits(self) -> None:
        """Do nothing: entries reach the other members after a random delay."""

    def start(self) -> None:
        """Do nothing: it is already started."""

    def stop(self) -> None:
        """Leave the group."""
        self._log.leave_group(self)

    def lost(self, node_id: int) -> None:
        """Do nothing: `SimulatedLog` checks reachability itself."""

    def hung_up(self, node_id: int) -> None:
        """Do nothing, as for `lost`."""


class SimulatedLog:
    """The cluster's single, shared log."""

    def __init__(
        self,
        clock: HeapClock,
        random: random.Random,
        delivers: Callable[[int, int], bool],
        link_latency: Callable[[int, int], float] = lambda *_: 0.0,
    ) -> None:
        self.machine = ControlMachine()  # the state machine after the last entry
        self.terms = [0]  # the term of each entry
        self.times_ms = [0]  # the commit time of each entry, in Unix milliseconds
        self.store_entries: dict[int, tuple[int, bytes]] = {}  # the proposer and data of the entries for raft stores, by index
        self.ahead = 0.0  # the offset of those times from the true time, in seconds
        self.term = 1  # the current term
        self.leader = 0  # 0 for none
        self.election_seconds = ELECTION_SECONDS  # the range of the time that an election takes
        self.reads_wait = False  # whether a follower's read waits for missing entries, as in Raft, instead of failing
        self.control_delay = 0.0  # the seconds that are added to each proposal of the control plane
        self.configuration = Configuration()  # the members, as of ``configuration_index``
        self.configuration_index = 0
        self.members: dict[int, GroupMember] = {}  # the running members, by node id
        self.lagging: set[int] = set()  # nodes that receive no entries
        self.blocked: set[int] = set()  # nodes that cannot write their log, so that they neither vote nor acknowledge
        self._delivers = delivers  # returns whether two nodes are running, and the first one's messages reach the second
        self._link_latency = link_latency  # returns the seconds that a slow link adds between two nodes
        self._states = [self.machine.state]
        self._clock = clock
        self._random = random  # source of delays
        self._vacant_since: float | None = None
        self._timeout = 0.0

    @property
    def is_changing_voters(self) -> bool:
        """Whether the latest voters are not the committed ones."""
        return set(self.configuration.voters) != set(self.state.voters)

    @property
    def state(self) -> ControlState:
        """The latest committed state."""
        return self.machine.state

    @property
    def last(self) -> int:
        """The index of the last entry."""
        return len(self.terms) - 1

    def state_at(self, index: int) -> ControlState:
        """Return the state after an entry."""
        return self._states[index]

    def reaches(self, one: int, other: int) -> bool:
        """Return whether two nodes are running and connected in both directions."""
        return self._delivers(one, other) and self._delivers(other, one)

    def found(self, members: Sequence[AddMember], settings: Settings, cluster_id: int = CLUSTER_ID) -> None:
        """Bootstrap the cluster with members that are up, in sync and have their share of slots."""
        ids = tuple(member.node_id for member in members)
        level, mode = settings.cluster.max_feature_level or FEATURE_LEVEL, Sharding(settings.cluster.sharding)
        replicas, databases = settings.replication.replicas, settings.resp.databases
        self.append(FoundCluster(cluster_id, members[0], replicas, feature_level=level, sharding=mode, databases=databases))
        for member in members[1:]:
            self.append(member)
        for member in members:
            self.append(SetMemberState(member.node_id, MemberState.UP, "it was there from the beginning"))
            self.append(SetDefaultSharding(member.node_id, mode))
        ring = tuple(RingMember(each.node_id, each.vnodes) for each in members)
        self.append(BeginPlan("the beginning", encode_plan(PlanData(ring, desired_layout(self.state, ring, databases)))))
        self.append(EndPlan(self.last, done=True, level=tuple((member.node_id, member.boot) for member in members)))
        self._configure(Configuration(ids))
        self.leader = ids[0]

    def start(self) -> None:
        """Start the periodic election and catch-up check."""
        self._clock.schedule(_POLL_INTERVAL_SECONDS, self._poll)

    def join_group(self, member: GroupMember, since: int) -> None:
        """Add a started node. ``since`` is the last entry on its disk; 0 for none."""
        self.members[member.node_id] = member
        if since:
            member.applied = since
            member.apply(self._states[since])

    def leave_group(self, member: GroupMember) -> None:
        """Remove a stopped node."""
        if self.members.get(member.node_id) is member:
            del self.members[member.node_id]
            if self.leader == member.node_id:
                self.leader = 0

    def depose(self) -> None:
        """Depose the leader; a new one is elected soon."""
        self.leader = 0

    # Requests from members

    def propose(self, member: GroupMember, data: bytes, admit: Callable[[], Verdict] | None = None) -> Deferred[bytes]:
        """Deliver a proposal to the leader after a delay."""
        result: Deferred[bytes] = Deferred()
        self._send(member, data, result, admit)
        return result

    def _send(self, member: GroupMember, data: bytes, result: Deferred[bytes], admit: Callable[[], Verdict] | None) -> None:
        if self.members.get(member.node_id, member) is not member:
            return
        verdict = Verdict.SERVE if admit is None else admit()
        if verdict is Verdict.SERVE:
            delay = self.control_delay if self.control_delay and split_entry(data)[2] != EntryKind.STORES else 0.0
            self._clock.schedule(self._latency() + self._commit_latency(member) + delay, self._decide, member, data, result)
        elif verdict is Verdict.REFUSE:
            self._clock.schedule(self._latency(), _reject, member, self, result, NotLeaderError(0))
        elif member.node_id in self.members:
            self._clock.schedule(_POLL_INTERVAL_SECONDS, self._send, member, data, result, admit)

    def change_members(self, voters: tuple[int, ...], learners: tuple[int, ...]) -> None:
        """Change the members after a delay."""
        self._clock.schedule(self._latency(), self._change, Configuration(voters, learners=learners))

    def transfer(self, member: GroupMember, target: int) -> None:
        """Replace the leader after a delay."""
        self._clock.schedule(self._latency(), self._transfer, member.node_id, target)

    def read(self, member: GroupMember) -> Deferred[None]:
        """Confirm that a node reaches the leader and has applied all entries."""
        read: Deferred[None] = Deferred()
        self._clock.schedule(self._latency() + self._commit_latency(member), self._confirm, member, read)
        return read

    def _decide(self, member: GroupMember, data: bytes, result: Deferred[bytes]) -> None:
        if not (self.leader and self.reaches(member.node_id, self.leader) and self._has_majority(self.leader)):
            self._clock.schedule(self._latency(), _reject, member, self, result, NotLeaderError(0))
            return
        if not self.machine.knows(member.node_id):
            # Members propose on behalf of joining nodes. Proposals of removed nodes are ignored.
            self._clock.schedule(_TIMEOUT_SECONDS, _reject, member, self, result, OutcomeUnknownError("no answer"))
            return
        if not self._has_writing_majority(self.leader):
            self._clock.schedule(_TIMEOUT_SECONDS, _reject, member, self, result, OutcomeUnknownError("no answer"))
            return
        _, _, kind, payload = split_entry(data)
        if kind == EntryKind.STORES:
            # Each member applies it to its own stores. The proposer gets the result then.
            self.store_entries[self.last + 1] = member.node_id, self.members[self.leader].prepare(data)
            self._record_entry()
            reply = b""
        else:
            reply = self._append_encoded(payload)
        member.results[self.last] = result, reply
        self._clock.schedule(_TIMEOUT_SECONDS, _reject, member, self, result, OutcomeUnknownError("no answer"))

    def _transfer(self, leader: int, target: int) -> None:
        if leader == self.leader and self.reaches(leader, target) and self._can_win(target):
            self._begin_term(target)

    def _change(self, configuration: Configuration) -> None:
        if self.leader and self._has_writing_majority(self.leader):
            self._configure(configuration)

    def _confirm(self, member: GroupMember, read: Deferred[None]) -> None:
        if self.members.get(member.node_id) is not member:
            return
        if not (0 != member.leader == self.leader and self._has_majority(member.leader)):
            read.errback(NotLeaderError(0))
            return
        if (self.store_entries or self.reads_wait) and member.applied < self.last:
            # Clients of raft stores expect a read to wait. The control plane must also cope with one that fails.
            member.reads.append((self.last, read))
            self._clock.schedule(_TIMEOUT_SECONDS, _reject, member, self, read, NotLeaderError(0))
        elif member.leads or member.applied == self.last:
            read.callback(None)
        else:
            read.errback(NotLeaderError(0))

    # The log

    def append(self, command: Command) -> None:
        """Commit a command at once, whether or not there is a leader."""
        self._append_encoded(encode_command(command))

    def _append_encoded(self, command: bytes) -> bytes:
        reply = self.machine.apply(self.last + 1, self._now_ms(), command)
        self.machine.take_forgotten()
        self._record_entry()
        return reply

    def _configure(self, configuration: Configuration) -> None:
        self.configuration = configuration
        self.machine.membership_changed(configuration.voters, configuration.learners)
        self._record_entry()
        self.configuration_index = self.last
        if self.leader not in configuration.voters:
            self.leader = 0

    def _now_ms(self) -> int:
        return max(self.times_ms[-1], int((EPOCH_SECONDS + self._clock.seconds() + self.ahead) * 1000))

    def _record_entry(self, *, has_time: bool = True) -> None:
        self.terms.append(self.term)
        self.times_ms.append(self._now_ms() if has_time else self.times_ms[-1])
        self._states.append(self.state)
        for node in list(self.members):
            self._push(node)

    def _push(self, node: int) -> None:
        """Send a member its missing entries."""
        member = self.members[node]
        if member.applied == self.last or node in self.lagging or not (self.leader and self._delivers(self.leader, node)):
            return
        if self.state.in_group(node):
            delay = self._latency() + self._link_latency(self.leader, node) if node != self.leader else 0.0
            self._clock.schedule(delay, self._arrive, member, self.last)

    def _arrive(self, member: GroupMember, upto: int) -> None:
        if self.members.get(member.node_id) is not member or not self.reaches(member.node_id, member.node_id):
            return
        if upto - member.applied > _SNAPSHOT_LAG_COUNT and self._random.random() < 0.5:
            # Simulate a snapshot by skipping to the last entry.
            member.applied = upto - 1
        member.is_in_batch = upto - member.applied > 1
        while member.applied < upto and self.members.get(member.node_id) is member:
            member.applied += 1
            member.apply(self._states[member.applied])
        member.is_in_batch = False
        member.batch_applied()
        member.advanced()
        member.changed()
        for index in [each for each in member.results if each <= member.applied]:
            _resolve(member, self, *member.results.pop(index))
        while member.reads and member.reads[0][0] <= member.applied:
            _resolve(member, self, member.reads.pop(0)[1], None)

    # Elections

    def _poll(self) -> None:
        if self.leader and not self._has_majority(self.leader):
            self.leader = 0
        if self.leader:
            self._vacant_since = None
            for node in list(self.members):
                self._push(node)
        else:
            self._elect()
        self._clock.schedule(_POLL_INTERVAL_SECONDS, self._poll)

    def _elect(self) -> None:
        now = self._clock.seconds()
        if self._vacant_since is None:
            self._vacant_since, self._timeout = now, self._random.uniform(*self.election_seconds)
        able = [node for node in self.configuration.voters if self._can_win(node)]
        if able and now - self._vacant_since >= self._timeout:
            self._begin_term(self._random.choice(able))

    def _begin_term(self, leader: int) -> None:
        self.leader = leader
        self.term += 1
        # The new leader's no-op entry, which expires no key.
        self._record_entry(has_time=False)

    def _can_win(self, node: int) -> bool:
        return node not in self.blocked and self._has_writing_majority(node)

    def _has_writing_majority(self, node: int) -> bool:
        return self._has_majority(node, self.blocked)

    def _has_majority(self, node: int, without: Collection[int] = ()) -> bool:
        voters = self.configuration.voters
        reached = sum(voter in self.members and voter not in without and self.reaches(node, voter) for voter in voters)
        return node in self.members and node in voters and reached > len(voters) // 2

    def _latency(self) -> float:
        return self._random.uniform(*_LATENCY_SECONDS)

    def _commit_latency(self, member: GroupMember) -> float:
        """Return what slow links add to a request: its way to the leader, and the leader's round trip to a majority."""
        latencies = sorted(self._link_latency(self.leader, voter) for voter in self.configuration.voters)
        return self._link_latency(member.node_id, self.leader) + 2 * latencies[len(latencies) // 2]


def _resolve(member: GroupMember, log: SimulatedLog, result: Deferred[Any], reply: bytes | None) -> None:
    if log.members.get(member.node_id) is member and not result.called:
        result.callback(reply)


def _reject(member: GroupMember, log: SimulatedLog, result: Deferred[Any], reason: Exception) -> None:
    if log.members.get(member.node_id) is member and not result.called:
        result.errback(reason)

"""The reconciler with the real Raft driver and core: founding, joining, suspicion, replacement and leaving."""

import random
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.logger import LogLevel, globalLogPublisher
from twisted.python.failure import Failure

from hypercache.cluster.control.reconciler import Reconciler
from hypercache.cluster_state.commands import (
    AddMember,
    Code,
    Command,
    FoundCluster,
    MemberLevel,
    RemoveMember,
    SetMemberState,
    UpdateMember,
    decode_command,
)
from hypercache.cluster_state.entries import split_entry
from hypercache.cluster_state.state import ControlState, Member, MemberState, Sharding
from hypercache.errors import OutcomeUnknownError
from hypercache.limits import VNODES_COUNT
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.raft import Configuration, Options, ProgressState, Raft, SnapshotMeta, State
from hypercache.wire.messages import SuspectedNode, Suspicion
from tests.cluster.reconcilers import BEAT_SECONDS, CLUSTER, OUT_SECONDS, Net, Node

UP, DOWN = MemberState.UP, MemberState.DOWN


def three(**policy: Any) -> Net:
    """Return a cluster of three, all of which vote."""
    return cluster(3, **policy)


def cluster(count: int, **policy: Any) -> Net:
    net = Net(**policy)
    net.found()
    for node_id in range(2, count + 1):
        net.join(node_id)
    wanted = min(count - 1 + count % 2, net.policy.voters)
    net.until(lambda: set(net.states().values()) == {UP})
    # During joint consensus the founder alone is the old majority.
    net.until(lambda: all(len(node.state.voters) == wanted for node in net.nodes.values()))
    return net


# Founding and joining


def test_a_founder_founds_its_cluster_and_is_up() -> None:
    net = Net()
    one = net.found()
    net.until(lambda: net.states() == {1: UP})
    assert one.state.cluster_id == CLUSTER
    assert (one.state.members[1].address, one.state.members[1].boot) == ("10.0.0.1:7379", 1)
    log = one.driver.raft.log.last_index
    net.run(5)
    assert one.driver.raft.log.last_index == log


@pytest.mark.medium
def test_joining_nodes_become_learners_and_then_voters() -> None:
    net = Net()
    net.found()
    net.join(2)
    net.until(lambda: net.voters() == (1, 2))
    net.join(3)
    net.until(lambda: net.voters() == (1, 2, 3))
    net.join(4)
    net.until(lambda: net.learners() == (4,) and set(net.states().values()) == {UP})
    net.run(3)
    assert net.voters() == (1, 2, 3)
    net.join(5)
    net.until(lambda: net.voters() == (1, 2, 3, 4, 5))
    for node in net.nodes.values():
        net.until(lambda node=node: node.state.voters == (1, 2, 3, 4, 5))  # type: ignore[misc]
        assert node.state == net.leader.state
        assert node.failures == []


def test_cluster_client_address_is_known_before_the_node_has_slots() -> None:
    net = Net()
    one = net.found()
    two = net.nodes[2] = Node(net, 2, ())
    two.cluster_client_address = "10.0.0.2:9379"
    net.join(2, vnodes=0)
    net.until(lambda: 2 in one.state.members and one.state.members[2].configured_vnodes)
    assert one.state.members[2].cluster_client_address == "10.0.0.2:9379"
    one.cluster_client_address = "10.0.0.1:9379"
    net.until(lambda: two.state.members[1].cluster_client_address == "10.0.0.1:9379")
    net.run(3)
    log = one.driver.raft.log.last_index
    net.run(5)
    assert one.driver.raft.log.last_index == log


def test_reachable_base_peer_is_up_and_never_a_learner() -> None:
    net = Net()
    one = net.found()
    assert one.propose(AddMember(9, "10.0.0.9:1", extended=False)).ok
    net.run(3)
    assert net.states()[9] is MemberState.JOINING
    net.nodes[9] = peer = Node(net, 9, ())
    peer.alive, peer.last_received = True, {}
    net.until(lambda: net.states()[9] is UP)
    assert net.learners() == ()


@pytest.mark.parametrize("host", ["10.0.0.1", "10.1.1.1"])
def test_restarted_leader_records_its_own_boot(host: str) -> None:
    net = Net()
    one = net.found()
    net.until(lambda: net.states() == {1: UP})
    one.kill()
    one.host = host
    one.start()
    proposed = one.driver.raft.log.last_index
    net.until(lambda: 1 in one.state.members and one.state.members[1].boot == 2)
    assert one.state.members[1].address == f"{host}:7379"
    # Three entries: the term's no-op, the new boot, and "in sync". None results from state that was not yet applied.
    net.run(3)
    assert one.state.members[1].is_in_sync
    assert one.driver.raft.log.last_index == proposed + 3


def test_leader_corrects_its_own_member_record() -> None:
    net = three()
    leader = net.leader
    assert leader.propose(UpdateMember(leader.node_id, address="nowhere:1")).ok
    net.until(lambda: leader.state.members[leader.node_id].address == f"{leader.host}:7379")


# Suspicion


def test_a_node_that_dies_is_down_within_seconds_and_up_when_it_is_back() -> None:
    net = three()
    net.nodes[3].kill()
    net.until(lambda: net.states()[3] is DOWN, 5)
    assert net.leader.state.members[3].reason == "suspected by 1, 2"
    assert net.voters() == (1, 2, 3)
    net.nodes[3].start()
    net.until(lambda: net.states()[3] is UP, 5)


def test_stopped_node_is_down_although_its_links_are_up() -> None:
    net = three()
    net.mute.add(3)
    net.until(lambda: 3 in net.leader.reconciler.suspects)
    assert set(net.leader.reconciler.view().reachable) == {1, 2}
    net.until(lambda: net.states()[3] is DOWN, 3)
    net.mute.clear()
    net.until(lambda: net.states()[3] is UP)


def test_next_leader_marks_the_dead_leader_down() -> None:
    net = three()
    assert net.leader.node_id == 1
    net.nodes[1].kill()
    net.until(lambda: net.leader.node_id != 1 and net.states()[1] is DOWN, 15)


def test_isolated_node_cannot_mark_others_down() -> None:
    net = three()
    net.cut.add(3)
    net.run(5)
    assert net.states() == {1: UP, 2: UP, 3: DOWN}
    assert net.nodes[3].reconciler.suspects == {1, 2}
    net.cut.clear()
    net.until(lambda: net.states() == {1: UP, 2: UP, 3: UP})
    net.until(lambda: net.nodes[3].reconciler.suspects == set())


def test_suspects_callback_fires_only_on_change() -> None:
    net = three()
    reports: list[frozenset[int]] = []
    net.nodes[2].reconciler.suspects_changed = reports.append
    net.run(3)
    assert reports == []
    net.nodes[3].kill()
    net.until(lambda: net.states()[3] is DOWN)
    net.run(3)
    assert reports == [frozenset({3})]
    net.nodes[3].start()
    net.until(lambda: reports[-1] == frozenset())
    assert reports == [frozenset({3}), frozenset()]


def test_one_suspecting_voter_cannot_mark_a_node_down() -> None:
    net = three()
    follower = net.nodes[2]
    for _ in range(20):
        net.leader.reconciler.suspected(2, Suspicion((SuspectedNode(3),)))
        net.run(BEAT_SECONDS)
    assert net.states()[3] is UP
    assert net.leader.reconciler.suspicions() == {3: {2}}
    assert follower.reconciler.suspicions() == {}


def test_suspicions_are_repeated_and_then_cleared_once() -> None:
    net = three()
    net.run(5)
    assert all(node.sent == [] for node in net.nodes.values())
    net.nodes[3].kill()
    net.until(lambda: net.nodes[2].sent)
    net.run(5)
    reports = net.nodes[2].sent
    assert set(reports) == {(1, Suspicion((SuspectedNode(3),)))}
    assert len(reports) >= 9
    net.nodes[3].start()
    net.until(lambda: reports[-1] == (1, Suspicion(())))
    count = len(reports)
    net.run(5)
    assert len(reports) == count
    assert net.leader.reconciler.suspicions() == {}


def test_a_suspicion_is_withdrawn_as_soon_as_traffic_resumes() -> None:
    net = three()
    node = net.nodes[2]
    net.mute.add(3)
    net.until(lambda: node.sent)
    node.reconciler.traffic_resumed(3)
    assert (node.reconciler.suspects, node.sent[-2:]) == (set(), [(1, Suspicion((SuspectedNode(3),))), (1, Suspicion(()))])


def test_suspicion_expires_unless_repeated() -> None:
    net = three()
    net.leader.reconciler.suspected(2, Suspicion((SuspectedNode(3),)))
    net.run(2.5)
    assert net.leader.reconciler.suspicions() == {3: {2}}
    net.run(1)
    assert net.leader.reconciler.suspicions() == {}


def test_suspicions_from_or_about_non_members_are_ignored() -> None:
    net = three()
    net.leader.reconciler.suspected(9, Suspicion((SuspectedNode(3),)))
    net.leader.reconciler.suspected(2, Suspicion((SuspectedNode(9), SuspectedNode(3))))
    assert net.leader.reconciler.suspicions() == {3: {2}}


def test_resumed_node_suspects_no_peers() -> None:
    net = three()
    follower = net.nodes[2]
    follower.reconciler.stop()
    net.clock.advance(60.0)
    follower.reconciler._periodic.start(BEAT_SECONDS)
    assert follower.reconciler.suspects == set()


# Replacement, leaving and rejoining


def test_a_voter_that_is_down_for_long_is_replaced_and_comes_back_as_a_learner() -> None:
    net = cluster(4)
    dead = net.nodes[3]
    assert net.voters() == (1, 2, 3)
    dead.kill()
    net.until(lambda: net.states()[3] is DOWN)
    net.run(OUT_SECONDS - 2)
    assert net.voters() == (1, 2, 3)
    net.until(lambda: net.voters() == (1, 2, 4), 5)
    assert net.learners() == (3,)
    dead.start()
    net.until(lambda: net.states()[3] is UP)
    net.run(3)
    assert (net.voters(), net.learners()) == ((1, 2, 4), (3,))


def test_each_leader_restarts_the_downtime_count() -> None:
    net = cluster(4)
    assert net.leader.node_id == 1
    net.nodes[3].kill()
    net.until(lambda: net.states()[3] is DOWN)
    net.leader.driver.transfer(2)
    net.until(lambda: net.leader.node_id == 2)
    net.run(OUT_SECONDS - 3)
    net.nodes[3].start()
    net.until(lambda: net.states()[3] is UP)
    net.nodes[3].kill()
    net.until(lambda: net.states()[3] is DOWN)
    net.leader.driver.transfer(1)
    net.until(lambda: net.leader.node_id == 1)
    # Downtime that this leader saw in its first term no longer counts.
    net.run(OUT_SECONDS - 3)
    assert net.voters() == (1, 2, 3)
    net.until(lambda: net.voters() == (1, 2, 4), 5)


def test_follower_receiving_a_snapshot_is_not_caught_up() -> None:
    net = three()
    raft = net.leader.driver.raft
    assert net.leader.reconciler.view().match[3] > 0
    raft.progress[3].state = ProgressState.SNAPSHOT
    assert net.leader.reconciler.view().match[3] == 0


def test_pending_membership_change_logs_no_warnings() -> None:
    events: list[Any] = []
    observe: Any = events.append
    globalLogPublisher.addObserver(observe)
    try:
        net = cluster(5)
        net.nodes[5].kill()
        net.until(lambda: net.states()[5] is DOWN)
        assert net.leader.propose(RemoveMember(5)).ok
        net.until(lambda: len(net.voters()) == 3)
    finally:
        globalLogPublisher.removeObserver(observe)
    own = [each for each in events if each["log_namespace"].startswith("hypercache.cluster.control.")]
    assert own
    assert [each for each in own if each["log_level"] is not LogLevel.info] == []


def test_a_dead_node_is_removed_and_leaves_nothing_behind() -> None:
    net = three()
    net.nodes[3].kill()
    net.until(lambda: net.states()[3] is DOWN)
    assert net.leader.propose(RemoveMember(3)).ok
    net.until(lambda: net.voters() == (1, 2))
    state = net.leader.state
    assert (list(state.members), state.removed, state.learners) == ([1, 2], (3,), ())
    assert net.leader.reconciler.suspicions() == {}
    net.run(3)
    assert net.leader.reconciler.phi(3) == 0.0


@pytest.mark.parametrize("leaves", [1, 3])
def test_leaving_node_gives_up_its_vote_and_is_removed(leaves: int) -> None:
    net = cluster(4)
    assert net.leader.propose(SetMemberState(leaves, MemberState.LEAVING)).ok
    net.until(lambda: leaves not in net.leader.state.members and leaves not in net.voters())
    assert net.leader.state.removed == (leaves,)
    assert len(net.voters()) == 3
    assert all(not node.failures for node in net.nodes.values())


def test_node_that_lost_its_disk_leaves_the_group_and_rejoins() -> None:
    net = three()
    node = net.nodes[3]
    node.kill()
    node.wipe()
    node.boot = 0
    back = AddMember(3, f"{node.host}:7379", boot=1, fresh=True)
    assert net.leader.propose(back).code is Code.REJOIN
    assert net.states()[3] is MemberState.REJOINING
    net.until(lambda: net.voters() == (1, 2))
    net.join(3)
    net.until(lambda: net.voters() == (1, 2, 3) and net.states()[3] is UP)
    assert net.leader.state.members[3].boot == 1
    # Its proposals are applied although its sequence numbers restart.
    assert node.propose(UpdateMember(3, name="back")).ok


def test_lowering_the_voter_limit_demotes_voters() -> None:
    net = three()
    for node in net.nodes.values():
        node.reconciler._policy = type(net.policy)(voters=1)
    net.until(lambda: len(net.voters()) == 1)
    assert len(net.learners()) == 2


# Reconciler unit tests


class LoneGroup:
    """Single-voter leader whose proposals the test answers, so that it can inspect each one."""

    def __init__(self) -> None:
        self.raft = Raft(1, Options(), random.Random(1), snapshot=SnapshotMeta(configuration=Configuration((1,))))
        self.raft.campaign()
        while self.raft.state is not State.LEADER:
            self.raft.advance(self.raft.ready())
        self.proposed: list[Deferred[bytes]] = []
        self.commands: list[Command] = []
        self.fails = True

    def settle(self) -> None:
        """Apply the first entry of the leader's term."""
        while self.raft.log.applied < self.raft.log.last_index:
            self.raft.advance(self.raft.ready())

    def propose(self, data: bytes) -> Deferred[bytes]:
        self.proposed.append(Deferred())
        self.commands.append(decode_command(split_entry(data)[3]))
        if self.fails:
            self.proposed[-1].errback(OutcomeUnknownError("lost"))
        return self.proposed[-1]

    def change_members(self, voters: Any, learners: Any) -> None:
        raise AssertionError("there is nobody else")


def lone_reconciler(group: LoneGroup, clock: Clock, *, linked_members: tuple[AddMember, ...] = (), **others: Member) -> Reconciler:
    members = {
        1: Member(1, "a:1", boot=1, configured_vnodes=VNODES_COUNT),
        **{member.node_id: member for member in others.values()},
    }
    state = ControlState(cluster_id=CLUSTER, members=members, voters=(1,), default_sharding=Sharding.OFF)
    return Reconciler(
        group,
        lambda: state,
        lambda: FoundCluster(CLUSTER, AddMember(1, "a:1", boot=1)),
        clock=clock,
        last_received=lambda node_id: None,
        send=lambda node_id, message: None,
        linked_members=lambda: linked_members,
        interval=BEAT_SECONDS,
    )


def test_leader_waits_until_earlier_terms_are_applied() -> None:
    clock, group = Clock(), LoneGroup()
    reconciler = lone_reconciler(group, clock)
    reconciler.start()
    clock.advance(10)
    assert group.commands == []
    group.settle()
    clock.advance(BEAT_SECONDS / 10)
    assert group.commands == [SetMemberState(1, UP, "it is reachable", MemberState.JOINING)]
    reconciler.stop()


@pytest.mark.parametrize(
    ("boot", "address", "is_proposed"), [(2, "b:1", False), (3, "b:1", True), (2, "c:1", True), (1, "c:1", False)]
)
def test_member_details_are_proposed_only_if_new(boot: int, address: str, is_proposed: bool) -> None:
    clock, group = Clock(), LoneGroup()
    group.settle()
    account = AddMember(2, address, boot=boot, vnodes=0)
    non_member = AddMember(3, "d:1", boot=1, vnodes=0)
    reconciler = lone_reconciler(group, clock, linked_members=(non_member, account), two=Member(2, "b:1", boot=2, state=UP))
    reconciler.start()
    assert (group.commands == [account]) is is_proposed
    reconciler.stop()


def test_one_proposal_is_in_flight_at_a_time() -> None:
    clock, group = Clock(), LoneGroup()
    group.settle()
    group.fails = False
    reconciler = lone_reconciler(group, clock)
    reconciler.start()
    for _ in range(10):
        clock.advance(BEAT_SECONDS)
        reconciler.schedule_check()
    assert len(group.proposed) == 1
    group.proposed[0].callback(b"what no machine answers")
    clock.advance(BEAT_SECONDS)
    assert len(group.proposed) == 2
    reconciler.stop()


@pytest.mark.parametrize("result", [b"what no machine answers", Failure(OutcomeUnknownError("lost"))], ids=["answered", "failed"])
@pytest.mark.parametrize("is_skipped", [False, True])
def test_check_that_a_proposal_delayed_runs_when_the_proposal_ends(result: Any, is_skipped: bool) -> None:
    clock, group = Clock(), LoneGroup()
    group.settle()
    group.fails = False
    reconciler = lone_reconciler(group, clock)
    reconciler.start()
    if is_skipped:
        reconciler.schedule_check()
        clock.advance(0)
    group.proposed[0].callback(result)
    clock.advance(0)
    assert len(group.proposed) == 1 + is_skipped
    reconciler.stop()


def test_failed_proposal_is_retried_at_the_next_check() -> None:
    clock, group = Clock(), LoneGroup()
    group.settle()
    reconciler = lone_reconciler(group, clock)
    reconciler.start()
    assert len(group.proposed) == 1
    clock.advance(BEAT_SECONDS - 0.01)
    assert len(group.proposed) == 1
    clock.advance(0.01)
    assert len(group.proposed) == 2
    reconciler.schedule_check()
    reconciler.schedule_check()
    clock.advance(0)
    assert len(group.proposed) == 3
    reconciler.schedule_check()
    reconciler.stop()
    clock.advance(10)
    assert len(group.proposed) == 3
    reconciler.schedule_check()
    assert not clock.getDelayedCalls()


def test_suspicions_from_non_members_are_ignored() -> None:
    received: list[tuple[object, Suspicion]] = []
    handler: Any = OneWayHandler(Suspicion, lambda link, message: received.append((link, message)))
    message = Suspicion((SuspectedNode(3),))

    class Context:
        """Stub of the handler context."""

        link = "link"

        def __init__(self, member: bool) -> None:
            self.member = member

    assert handler.handle(Context(member=False), message) is None
    assert received == []
    assert handler.handle(Context(member=True), message) is None
    assert received == [("link", message)]
    assert (handler.message_type, handler.requires_auth) == (Suspicion.TYPE, True)


def test_unfit_node_is_not_a_primary_unless_it_is_the_last() -> None:
    net = three()

    def able() -> set[int]:
        return {node_id for node_id, member in net.leader.state.members.items() if member.may_be_primary}

    net.until(lambda: able() == {1, 2, 3})
    net.nodes[2].reconciler.is_fit = lambda: False
    net.until(lambda: able() == {1, 3})
    for node in net.nodes.values():
        node.reconciler.is_fit = lambda: False
    net.until(lambda: len(able()) == 1)
    net.run(10 * BEAT_SECONDS)
    assert len(able()) == 1
    for node in net.nodes.values():
        node.reconciler.is_fit = lambda: True
    net.until(lambda: able() == {1, 2, 3})


@pytest.mark.parametrize("end", ["indexed", "failure", "timeout"])
def test_returning_node_waits_for_its_indexes_while_the_others_are_well(end: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("hypercache.cluster.control.reconciler.INDEXING_WAIT_MAX_SECONDS", 20 if end == "timeout" else 1000)
    net = three()
    leader = net.leader
    returning, other = (each for each in net.nodes.values() if each is not leader)
    net.until(lambda: all(each.may_be_primary for each in leader.state.members.values()))
    returning.reconciler.is_indexing = lambda: True
    assert leader.propose(MemberLevel(returning.node_id, returning.boot, level=False)).ok
    net.run(10)
    assert not leader.state.members[returning.node_id].is_in_sync
    if end == "indexed":
        returning.reconciler.is_indexing = lambda: False
    elif end == "failure":
        other.kill()
    net.run(15)
    assert leader.state.members[returning.node_id].is_in_sync


def test_a_late_check_reads_the_sockets_before_it_suspects() -> None:
    net = three()
    node, changes = net.nodes[2], []
    node.reconciler.suspects_changed = changes.append
    net.run(5)
    net.mute.add(3)
    net.until(lambda: node.reconciler.phi(3) > 6)
    # The node stalls until after the deadline, and its timers run before it reads what has arrived.
    net.clock.advance(0.2)
    assert node.reconciler.phi(3) > 8
    node.last_received[3] = net.clock.seconds()
    net.run(0.3)
    assert changes == []

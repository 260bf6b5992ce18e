"""Ongaro, Consensus: Bridging Theory and Practice, beyond its figures: chapter 4, membership changes."""

import pytest

from hypercache.errors import BusyError, ConfigurationChangeError, RaftError
from hypercache.raft import Configuration, Options, State
from hypercache.wire.messages import AppendEntries, VoteRequest, VoteResponse
from tests.raft.group import PLAIN, Group, Node

THREE = Configuration((1, 2, 3))


def grown(group: Group, *node_ids: int) -> None:
    """Start nodes with empty logs and no configuration."""
    for node_id in node_ids:
        group.nodes[node_id] = Node(node_id, Configuration(), group.raft(1).options)


def test_4_1_the_latest_configuration_in_the_log_is_used_at_once() -> None:
    """Section 4.1: "a server always uses the latest configuration in its log, regardless of whether the entry is committed"."""
    group = Group.of(3)
    leader = group.elect(1)
    group.cut(1)
    leader.raft.propose_configuration([1, 2, 3, 4])
    assert leader.raft.configuration == Configuration((1, 2, 3, 4), (1, 2, 3), auto_leave=True)
    group.settle()
    assert leader.raft.commit == 1


def test_4_1_truncated_configuration_reverts_to_the_previous_one() -> None:
    """Section 4.1: "if it was removed from the log, the server must fall back to the previous configuration"."""
    group = Group.of(3)
    group.elect(1)
    group.cut(1)
    group.raft(1).propose_configuration([1])
    group.settle()
    group.elect(2)
    group.heal()
    group.tick(2, 2)
    assert group.raft(1).configuration == THREE


def test_4_1_one_change_at_a_time() -> None:
    """Section 4.1: "any number of changes ... one at a time": the next waits until the last is committed."""
    group = Group.of(3)
    raft = group.elect(1).raft
    raft.propose_configuration([1, 2, 3], [4])
    with pytest.raises(ConfigurationChangeError):
        raft.propose_configuration([1, 2, 3], [4, 5])
    group.settle()
    raft.propose_configuration([1, 2, 3], [4, 5])
    group.settle()
    assert raft.configuration == Configuration((1, 2, 3), learners=(4, 5))


def test_4_1_a_leader_changes_members_only_after_it_has_committed_in_its_term() -> None:
    """Ongaro, raft-dev, 2015 (the error in section 4.1's single-server changes): first an entry of the leader's own term."""
    node = Node(1, THREE)
    node.raft.campaign()
    node.work()
    node.raft.step(2, VoteResponse(1, True))
    with pytest.raises(BusyError):
        node.raft.propose_configuration([1, 2])


def test_4_2_1_a_learner_is_sent_the_log_and_does_not_vote() -> None:
    """Section 4.2.1: "new servers are initially added as non-voting members"."""
    group = Group.of(2, PLAIN, learners=[3])
    leader = group.elect(1)
    group.cut(2)
    leader.raft.propose(b"x")
    group.settle()
    assert leader.raft.commit == 1
    assert group.raft(3).log.last_index == 2
    assert not group.raft(3).promotable
    with pytest.raises(RaftError):
        group.raft(3).campaign()
    for _ in range(50):
        group.raft(3).tick()
    assert group.raft(3).term == 1


def test_4_2_1_a_learner_is_promoted() -> None:
    group = Group.of(2, PLAIN, learners=[3])
    leader = group.elect(1)
    leader.raft.propose_configuration([1, 2, 3])
    group.settle()
    assert {group.raft(node).configuration for node in (1, 2, 3)} == {THREE}
    assert group.raft(3).promotable


def test_4_2_2_removed_leader_steps_down_once_the_change_is_committed() -> None:
    """Section 4.2.2: it manages a change that it is no part of, does not count itself, and steps down when it is committed."""
    group = Group.of(3, Options())
    leader = group.elect(1)
    leader.raft.propose_configuration([2, 3])
    group.settle()
    assert leader.raft.state is State.FOLLOWER
    assert not leader.raft.promotable
    group.tick(1)
    (next_leader,) = [node.raft for node in group.nodes.values() if node.raft.state is State.LEADER]
    assert next_leader.configuration == Configuration((2, 3)), "the leader that goes lets the most level voter campaign at once"


def test_4_2_2_node_outside_its_latest_configuration_still_campaigns() -> None:
    """Section 4.2.2: "... as it might still be needed until the C_new entry is committed (as in Figure 4.6)"."""
    group = Group.of(3)
    leader = group.elect(1)
    leader.raft.propose_configuration([3], auto_leave=False)
    group.settle()
    leader.raft.leave_joint()
    leader.raft.ready()
    group.raft(2).step(1, AppendEntries(1, 1, 2, 1, 2, tuple(leader.raft.log.entries(3, 3))))
    group.cut(1)
    group.raft(3).campaign()
    group.settle()
    assert group.raft(3).state is not State.LEADER, "the log of 2 is longer"
    assert not group.raft(2).configuration.votes(2)
    group.raft(2).campaign()
    group.settle()
    assert group.raft(3).configuration == Configuration((3,))
    assert group.raft(3).state is State.LEADER, "2 goes once it has committed the change that removes it"
    with pytest.raises(RaftError):
        group.raft(2).campaign()


def test_4_2_2_a_leader_that_leaves_does_not_count_itself() -> None:
    """Section 4.2.2: "it does not count itself in majorities"."""
    group = Group.of(3)
    leader = group.elect(1)
    leader.raft.propose_configuration([2, 3])
    group.cut(2, 3)
    group.lost = lambda sender, outbound: outbound.to == 3 or sender == 3
    group.settle()
    assert leader.raft.commit == 1, "1 and 2 are a majority of the old, but not of the new configuration"


def test_4_2_3_a_removed_server_cannot_disrupt() -> None:
    """Section 4.2.3: "if a server receives a RequestVote request within the minimum election timeout of hearing from a current
    leader, it does not update its term or grant its vote"."""
    group = Group.of(3, Options(pre_vote=False))
    group.elect(1)
    group.tick(1, 1)
    group.raft(2).step(3, VoteRequest(9, 3, 99, 8), 4)
    group.raft(1).step(3, VoteRequest(9, 3, 99, 8), 5)
    assert group[2].messages() == [VoteResponse(1, False)]
    assert group.raft(1).state is State.LEADER
    group.raft(2).step(3, VoteRequest(9, 3, 99, 8, transfer=True))
    assert group.raft(2).term == 9


def test_4_3_joint_consensus_needs_both_majorities() -> None:
    """Section 4.3: "agreement ... requires majorities from both the old and new configurations"."""
    group = Group.of(3)
    leader = group.elect(1)
    grown(group, 4, 5)
    group.lost = lambda sender, outbound: outbound.to in {4, 5}
    leader.raft.propose_configuration([1, 4, 5])
    group.settle()
    assert leader.raft.configuration.joint
    assert leader.raft.commit == 1, "all of the old configuration, but not a majority of the new one"
    group.heal()
    group.tick(3, 1)
    assert leader.raft.configuration == Configuration((1, 4, 5))
    assert group.raft(5).configuration == Configuration((1, 4, 5))


def test_4_3_an_election_in_joint_consensus_needs_both_majorities() -> None:
    joint = Configuration((1, 4, 5), (1, 2, 3))
    node = Node(1, joint)
    node.raft.campaign()
    node.work()
    for voter in (2, 3):
        node.raft.step(voter, VoteResponse(1, True))
    assert node.state is State.CANDIDATE
    node.raft.step(4, VoteResponse(1, True))
    assert node.state is State.LEADER  # type: ignore[comparison-overlap]


def test_4_3_the_leader_leaves_the_joint_configuration_by_itself_or_on_demand() -> None:
    """Section 4.3: "once C_old,new has been committed ... the leader creates C_new"."""
    group = Group.of(3)
    leader = group.elect(1)
    leader.raft.propose_configuration([1, 2], auto_leave=False)
    with pytest.raises(ConfigurationChangeError):
        leader.raft.leave_joint()
    group.settle()
    assert leader.raft.configuration.joint
    with pytest.raises(ConfigurationChangeError):
        leader.raft.propose_configuration([1])
    leader.raft.leave_joint()
    group.settle()
    assert leader.raft.configuration == Configuration((1, 2))
    with pytest.raises(ConfigurationChangeError):
        leader.raft.leave_joint()


def test_4_3_a_new_leader_ends_the_joint_configuration_of_the_old_one() -> None:
    group = Group.of(3, learners=[4])
    leader = group.elect(1)
    leader.raft.propose_configuration([1, 2, 3, 4])
    leader.raft.ready()
    group.raft(2).step(1, AppendEntries(1, 1, 1, 1, 1, tuple(leader.raft.log.entries(2, 2))))
    group.cut(1)
    group.elect(2)
    group.tick(2, 2)
    assert group.raft(2).configuration == Configuration((1, 2, 3, 4))


def test_4_3_a_voter_that_becomes_a_learner_does_so_at_the_end_of_the_joint_configuration() -> None:
    """As etcd's learners_next: until then it still votes in the old configuration."""
    group = Group.of(3)
    leader = group.elect(1)
    leader.raft.propose_configuration([1, 2], [3], auto_leave=False)
    assert leader.raft.configuration == Configuration((1, 2), (1, 2, 3), learners_next=(3,))
    group.settle()
    leader.raft.leave_joint()
    group.settle()
    assert leader.raft.configuration == Configuration((1, 2), learners=(3,))


def test_4_4_a_new_server_is_caught_up_before_it_is_waited_for() -> None:
    """Section 4.2.1 and 4.4: a lagging learner gets the log in batches of limited size."""
    group = Group.of(1, Options(append_max_bytes=100))
    leader = group.elect(1)
    for number in range(50):
        leader.raft.propose(b"%d" % number)
    group.settle()
    grown(group, 2)
    leader.raft.propose_configuration([1], [2])
    group.tick(2, 1)
    assert group[2].data == leader.data
    pieces = [each.message for each in leader.sent if isinstance(each.message, AppendEntries) and each.message.entries]
    assert max(sum(len(entry.data) + 13 for entry in piece.entries) for piece in pieces) <= 100


@pytest.mark.parametrize(("voters", "learners"), [([], []), ([1, 2], [2]), ([0, 1], []), (range(1, 9), []), ([1], range(2, 2000))])
def test_invalid_configuration_is_refused(voters: list[int], learners: list[int]) -> None:
    """control-plane.md, "Leader actions": at most 7 voters."""
    with pytest.raises(ConfigurationChangeError):
        THREE.change(voters, learners)


def test_a_learner_forgets_a_silent_leader_until_it_hears_from_it_again() -> None:
    group = Group.of(2, PLAIN, learners=[3])
    leader, learner = group.elect(1), group.raft(3)
    for _ in range(PLAIN.election_ticks - 1):
        learner.tick()
    assert learner.leader == 1
    for _ in range(learner.ticks_left):
        learner.tick()
    assert learner.leader == 0
    leader.raft.propose(b"x")
    group.settle()
    learner.tick()
    assert (learner.leader, learner.term) == (1, 1)

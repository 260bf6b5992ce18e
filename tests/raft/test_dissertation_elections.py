"""Ongaro, Consensus: Bridging Theory and Practice, beyond its figures: sections 6.2 and 9.6, check-quorum and pre-vote."""

import pytest

from hypercache.raft import Configuration, Options, State
from hypercache.wire.messages import PreVoteRequest, PreVoteResponse
from tests.raft.group import Group, Node

THREE = Configuration((1, 2, 3))


def test_6_2_leader_without_a_quorum_steps_down() -> None:
    """Section 6.2: "a leader steps down if an election timeout elapses without a successful round of heartbeats to a majority"."""
    group = Group.of(3, Options())
    leader = group.elect(1)
    group.cut(1)
    group.tick(10, 1)
    assert leader.raft.state is State.LEADER, "the first interval saw the votes"
    group.tick(10, 1)
    assert leader.raft.state is not State.LEADER


def test_6_2_a_minority_of_silent_followers_is_no_reason_to_step_down() -> None:
    group = Group.of(3, Options())
    leader = group.elect(1)
    group.cut(3)
    group.tick(40, 1)
    assert leader.raft.state is State.LEADER


def test_9_6_campaign_begins_with_a_pre_vote_without_raising_the_term() -> None:
    """Section 9.6: "a candidate would only increment its term if it first learns ... that they would be willing"."""
    node = Node(1, THREE, Options(), terms=[1, 2])
    node.raft.campaign()
    assert node.messages() == [PreVoteRequest(3, 1, 2, 2)] * 2
    assert (node.raft.state, node.raft.term) == (State.PRE_CANDIDATE, 2)
    assert not node.persisted, "nothing is promised by asking"
    node.raft.step(2, PreVoteResponse(3, True))
    assert (node.raft.state, node.raft.term) == (State.CANDIDATE, 3)


def test_9_6_pre_vote_request_does_not_change_the_receiver() -> None:
    node = Node(2, THREE, Options(), terms=[1, 2])
    node.raft.step(1, PreVoteRequest(9, 1, 2, 2))
    node.raft.step(3, PreVoteRequest(9, 3, 2, 2))
    assert node.messages() == [PreVoteResponse(9, True)] * 2
    assert (node.raft.term, node.raft.vote) == (2, 0)


@pytest.mark.parametrize(
    ("term", "last", "last_term", "granted"), [(3, 2, 2, True), (2, 2, 2, False), (3, 1, 2, False), (3, 5, 1, False)]
)
def test_9_6_a_pre_vote_is_granted_as_a_vote_would_be(term: int, last: int, last_term: int, granted: bool) -> None:
    node = Node(2, THREE, Options(), terms=[1, 2])
    node.raft.step(1, PreVoteRequest(term, 1, last, last_term))
    assert node.messages() == [PreVoteResponse(3 if granted else 2, granted)]


def test_9_6_node_with_a_live_leader_grants_no_pre_vote() -> None:
    """Section 9.6: "... that their logs are up-to-date and they have not received heartbeats from a valid leader"."""
    group = Group.of(3, Options())
    group.elect(1)
    group.tick(1, 1)
    group.raft(2).step(3, PreVoteRequest(2, 3, 9, 1))
    assert group[2].messages() == [PreVoteResponse(1, False)]


def test_9_6_node_returning_from_a_partition_does_not_disrupt() -> None:
    """Section 9.6: it could not raise its term, so the leader does not have to step down."""
    group = Group.of(3, Options())
    group.elect(1)
    group.cut(3)
    group.tick(100)
    assert group.raft(3).term == 1
    group.heal()
    group.tick(3)
    assert (group.raft(1).state, group.raft(1).term, group.raft(3).leader) == (State.LEADER, 1, 1)


def test_9_6_pre_candidate_adopts_the_higher_term_of_a_rejection() -> None:
    """A pre-candidate with an old term could never win, so it adopts the term, as from any response (figure 2)."""
    node = Node(1, THREE, Options(), terms=[1])
    node.raft.campaign()
    node.raft.step(2, PreVoteResponse(5, False))
    assert (node.raft.state, node.raft.term) == (State.FOLLOWER, 5)

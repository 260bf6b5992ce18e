"""Ongaro, Consensus: Bridging Theory and Practice, beyond its figures: chapter 3, the basic algorithm."""

import pytest

from hypercache.errors import BusyError, NotLeaderError, RaftError
from hypercache.raft import Configuration, Options, State
from hypercache.wire.messages import AppendEntries, AppendResponse, TimeoutNow, VoteRequest
from tests.raft.group import PLAIN, Group, Node

THREE = Configuration((1, 2, 3))


def test_3_5_back_off_takes_one_round_for_each_conflicting_term() -> None:
    """Section 3.5: "one AppendEntries RPC will be required for each term with conflicting entries"."""
    leader_terms = [1, 1, 1, 4, 4, 5, 5, 6, 6, 6]
    follower_terms = [1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3]
    group = Group(Node(1, THREE, terms=leader_terms, term=7), Node(2, THREE, terms=follower_terms, term=7), Node(3, THREE, term=7))
    group.elect(1)
    refused = [each for each in group[2].sent if isinstance(each.message, AppendResponse) and not each.message.success]
    assert len(refused) <= 2
    assert group[2].terms == [*leader_terms, 8]


def test_3_6_1_a_stale_log_cannot_win() -> None:
    """Section 3.6.1: "the voter denies its vote if its own log is more up-to-date than that of the candidate"."""
    group = Group(Node(1, THREE, terms=[1]), Node(2, THREE, terms=[1, 1]), Node(3, THREE, terms=[1, 1]))
    group.raft(1).campaign()
    group.settle()
    assert group.raft(1).state is State.FOLLOWER


def test_3_6_2_figure_8_cannot_lose_what_is_committed() -> None:
    """Section 3.6.2, figure 3.7: the entry of term 2 is on a majority and still not committed by its successor in term 4."""
    five = Configuration((1, 2, 3, 4, 5))
    group = Group(*(Node(node, five, terms=terms, term=3) for node, terms in enumerate([[1, 2], [1, 2], [1], [1], [1, 3]], 1)))
    group.cut(4, 5)
    group.raft(1).campaign()
    group.collect()
    group.queue = [item for item in group.queue if not isinstance(item[1].message, AppendEntries)]
    group.settle()
    assert group.raft(1).state is State.LEADER
    assert group.raft(1).commit == 3, "the no-op of term 4 commits the entry of term 2 with it"


def test_3_8_a_restart_forgets_the_leader_and_what_is_not_persistent() -> None:
    """Section 3.8: "commit index ... can safely be reinitialized to zero on a restart"; here the persisted hint serves."""
    node = Node(1, THREE, terms=[1, 1], vote=1)
    assert (node.raft.leader, node.raft.state, node.raft.commit) == (0, State.FOLLOWER, 0)


def test_3_10_transfer_catches_the_target_up_and_lets_it_campaign_at_once() -> None:
    """Section 3.10: stop proposals, catch the target up and send TimeoutNow. The target then wins without waiting."""
    group = Group.of(3, Options())
    leader = group.elect(1)
    group.cut(3)
    leader.raft.propose(b"x")
    group.settle()
    group.heal()
    leader.raft.transfer_leadership(3)
    with pytest.raises(BusyError):
        leader.raft.propose(b"y")
    group.tick(1, 1)
    assert group.raft(3).state is State.LEADER
    assert group.raft(3).term == 2
    requests = [each.message for each in group[3].sent if isinstance(each.message, VoteRequest)]
    assert [request.transfer for request in requests] == [True, True]
    assert group.raft(1).leader == 3


def test_3_10_a_transfer_that_fails_is_given_up_after_an_election_timeout() -> None:
    """Section 3.10: "If leadership transfer does not complete after about an election timeout, the prior leader aborts"."""
    group = Group.of(3, Options(check_quorum=False))
    leader = group.elect(1)
    group.cut(3)
    leader.raft.transfer_leadership(3)
    group.tick(9, 1)
    with pytest.raises(BusyError):
        leader.raft.propose(b"y")
    with pytest.raises(BusyError):
        leader.raft.transfer_leadership(2)
    group.tick(1, 1)
    assert leader.raft.propose(b"y") == 2


def test_3_10_only_a_voter_can_be_handed_the_leadership() -> None:
    group = Group.of(2, PLAIN, learners=[3])
    leader = group.elect(1)
    with pytest.raises(RaftError):
        leader.raft.transfer_leadership(3)
    with pytest.raises(NotLeaderError) as refused:
        group.raft(2).transfer_leadership(1)
    assert refused.value.leader == 1
    leader.raft.transfer_leadership(1)
    assert leader.raft.propose(b"x") == 2


def test_3_10_timeout_now_is_accepted_only_from_the_current_leader() -> None:
    node = Node(2, THREE)
    node.raft.step(1, AppendEntries(3, 1, 0, 0, 0, ()))
    node.raft.step(3, TimeoutNow(3, 3))
    node.raft.step(1, TimeoutNow(2, 1))
    assert node.state is State.FOLLOWER
    node.raft.step(1, TimeoutNow(3, 1))
    assert (node.raft.state, node.raft.term) == (State.CANDIDATE, 4)

"""Ongaro, Consensus: Bridging Theory and Practice, beyond its figures: section 6.4, linearizable reads."""

import pytest

from hypercache.errors import BusyError, NotLeaderError
from hypercache.raft import Configuration, Options, ReadState
from hypercache.wire.messages import AppendResponse, VoteRequest, VoteResponse
from tests.raft.group import Group, Node

THREE = Configuration((1, 2, 3))


def test_6_4_a_read_waits_for_a_round_of_a_majority() -> None:
    """Section 6.4, step 3: "the leader needs to make sure it has not been superseded by a newer leader of which it is unaware"."""
    group = Group.of(3)
    leader = group.elect(1)
    group.cut(1)
    leader.raft.read_index(7)
    group.settle()
    assert leader.reads == []
    group.heal()
    group.tick(1, 1)
    assert leader.reads == [ReadState(7, 1)]


def test_6_4_an_answer_to_an_older_request_confirms_nothing() -> None:
    """Section 6.4, step 3: a new round of heartbeats, begun after the read came."""
    group = Group.of(3)
    raft = group.elect(1).raft
    raft.tick()
    old = raft.ready().messages
    raft.read_index(7)
    for outbound in old:
        raft.step(outbound.to, AppendResponse(1, True, 1, 1), outbound.exchange)
    assert not raft.ready().reads


def test_6_4_a_leader_that_has_committed_nothing_in_its_term_waits() -> None:
    """Section 6.4, step 1: "If the leader has not yet marked an entry from its current term committed, it waits"."""
    node = Node(1, THREE, terms=[1, 1])
    node.raft.campaign()
    node.work()
    node.raft.step(2, VoteResponse(2, True))
    sent = {outbound.to: outbound.exchange for outbound in node.work()}
    node.raft.read_index(7)
    node.raft.step(2, AppendResponse(2, False, 1, 0), sent[2])
    node.work()
    assert node.reads == []
    node.raft.step(2, AppendResponse(2, True, 3, 2))
    round_two = {outbound.to: outbound.exchange for outbound in node.work()}
    node.raft.step(2, AppendResponse(2, True, 3, 2), round_two[2])
    node.work()
    assert node.reads == [ReadState(7, 3)], "the read index covers all that older leaders committed"


def test_6_4_many_reads_share_a_round() -> None:
    """Section 6.4: "amortize ... a single round of heartbeats for any number of read-only queries"."""
    group = Group.of(3)
    leader = group.elect(1)
    leader.sent.clear()
    for context in range(1, 101):
        leader.raft.read_index(context)
    group.settle()
    assert [read.context for read in leader.reads] == list(range(1, 101))
    assert len(leader.sent) == 2


def test_6_4_a_follower_asks_the_leader_for_the_index() -> None:
    """Section 6.4: "followers can help offload ... the follower would issue a request to the leader that just asked for a current
    readIndex"."""
    group = Group.of(3)
    group.elect(1)
    group.raft(2).read_index(9)
    group.settle()
    assert group[2].reads == [ReadState(9, 1)]
    with pytest.raises(NotLeaderError):
        Node(2, THREE).raft.read_index(1)


def test_6_4_a_leader_that_steps_down_refuses_its_reads() -> None:
    group = Group.of(3)
    leader = group.elect(1)
    group.cut(1)
    leader.raft.read_index(7)
    leader.raft.step(2, AppendResponse(5, False, 0, 0))
    leader.work()
    assert leader.reads == [ReadState(7, 0)]


def test_6_4_reads_are_bounded() -> None:
    group = Group.of(3, Options(reads_max_count=2))
    leader = group.elect(1)
    leader.raft.read_index(1)
    leader.raft.read_index(2)
    with pytest.raises(BusyError):
        leader.raft.read_index(3)


def test_6_4_a_group_of_one_reads_at_once() -> None:
    group = Group.of(1)
    leader = group.elect(1)
    leader.raft.read_index(1)
    leader.work()
    assert leader.reads == [ReadState(1, 1)]


def test_6_4_1_a_lease_answers_without_a_round_until_it_ends() -> None:
    """Section 6.4.1: "if the leader's heartbeats were acknowledged by a majority, it extends its lease", from when it sent them."""
    group = Group.of(3, Options(lease_ticks=5))
    leader = group.elect(1)
    group.tick(1, 1)
    group.cut(1)
    for _ in range(4):
        leader.raft.tick()
    leader.raft.read_index(1)
    assert leader.raft.ready().reads == (ReadState(1, 1),)
    leader.raft.tick()
    leader.raft.read_index(2)
    assert not leader.raft.ready().reads


def test_6_4_1_a_transfer_ends_the_lease() -> None:
    """Section 6.4.1: "Leadership transfer ... the prior leader needs to expire its lease before"."""
    group = Group.of(3, Options(lease_ticks=5))
    leader = group.elect(1)
    group.tick(1, 1)
    group.cut(1)
    leader.raft.transfer_leadership(2)
    leader.raft.read_index(1)
    assert not leader.raft.ready().reads


def test_6_4_1_restarted_voter_grants_no_vote_until_a_lease_could_have_expired() -> None:
    """Section 6.4.1 relies on 4.2.3, whose state is lost in a restart."""
    node = Node(2, THREE, Options(lease_ticks=5), term=3)
    node.raft.step(3, VoteRequest(4, 3, 9, 3))
    assert node.messages() == [VoteResponse(3, False)]
    for _ in range(10):
        node.raft.tick()
    node.work()
    node.raft.step(3, VoteRequest(4, 3, 9, 3))
    assert VoteResponse(4, True) in node.messages()

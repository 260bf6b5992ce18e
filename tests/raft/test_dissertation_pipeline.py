"""Ongaro, Consensus: Bridging Theory and Practice, beyond its figures: section 10.2.1, pipelining and its limits."""

import random

import pytest

from hypercache.errors import BusyError, NotLeaderError, RaftError
from hypercache.raft import Configuration, EntryType, HardState, Options, ProgressState, Raft, SnapshotMeta, State
from hypercache.raft.sessions import proposal_of
from hypercache.wire.messages import AppendEntries, AppendResponse, LogEntry, Propose, ProposeResponse
from tests.raft.group import Group, Node

THREE = Configuration((1, 2, 3))


def test_10_2_1_appends_are_pipelined_within_the_window() -> None:
    """Section 10.2.1: "the leader can send ... before it receives an answer"; bounded in number and in bytes."""
    group = Group.of(2, Options(inflight_max_count=3, append_max_bytes=1))
    leader = group.elect(1)
    group.tick(1, 1)
    assert leader.raft.progress[2].state is ProgressState.REPLICATE
    for number in range(10):
        leader.raft.propose(b"%d" % number)
    first = leader.work()
    assert [outbound.message.prev_log_index for outbound in first if isinstance(outbound.message, AppendEntries)] == [1, 2, 3]
    leader.raft.step(2, AppendResponse(1, True, 2, 1), first[0].exchange)
    assert len([each for each in leader.work() if isinstance(each.message, AppendEntries) and each.message.entries]) == 1


def test_10_2_1_the_window_is_bounded_in_bytes_too() -> None:
    group = Group.of(2, Options(inflight_max_bytes=100, append_max_bytes=60))
    leader = group.elect(1)
    group.tick(1, 1)
    for _ in range(10):
        leader.raft.propose(bytes(20))
    assert len([each for each in leader.work() if isinstance(each.message, AppendEntries)]) == 2


def test_a_lost_append_is_found_by_the_next_heartbeat() -> None:
    """Section 10.2.1: "a follower that lost one rejects the next": the leader goes back and probes."""
    group = Group.of(2, Options())
    leader = group.elect(1)
    group.tick(1, 1)
    leader.raft.propose(b"lost")
    leader.work()
    group.tick(3, 1)
    assert group.raft(2).log.last_index == 2
    assert leader.raft.commit == 2


def test_proposals_are_refused_once_too_much_is_uncommitted() -> None:
    """Back-pressure: the uncommitted tail of a leader is bounded in bytes; a single proposal always passes."""
    group = Group.of(3, Options(uncommitted_max_bytes=200))
    leader = group.elect(1)
    group.cut(1)
    leader.raft.propose(bytes(1000))
    with pytest.raises(BusyError):
        leader.raft.propose(b"x")
    group.raft(2).propose(b"x")
    group.heal()
    group.settle()
    assert [answer.status for answer in group[2].answers] == [2]
    group.tick(2, 1)
    assert leader.raft.propose(b"x")


def test_6_3_a_proposal_is_forwarded_with_its_identity() -> None:
    """Section 6.3: the entry carries the client id and sequence, so retries are detected. Section 6.2: a follower forwards."""
    group = Group.of(3)
    leader = group.elect(1)
    group.raft(3).propose(b"x", client_id=3, sequence=8, lowest_unanswered=5)
    group.settle()
    assert group[3].answers == [ProposeResponse(0, 0, 3, 8, 1, 2, 1)]
    proposal = proposal_of(leader.applied[-1][1].data)
    assert (proposal.client_id, proposal.sequence, proposal.lowest_unanswered, proposal.data) == (3, 8, 5, b"x")
    group.raft(2).step(3, Propose(3, 9, 5, b"y"), 4)
    assert group[2].messages() == [ProposeResponse(1, 2, 3, 9, 1, 0, 1)]
    with pytest.raises(NotLeaderError):
        Node(2, THREE).raft.propose(b"x")


def test_readies_are_advanced_in_order_each_once() -> None:
    """The order of persisting and sending is enforced: a later ready cannot become durable first."""
    raft = Node(2, THREE).raft
    raft.step(1, AppendEntries(1, 1, 0, 0, 0, (LogEntry(1, EntryType.DATA, b"a"),)), 1)
    first = raft.ready()
    raft.step(1, AppendEntries(1, 1, 1, 1, 0, (LogEntry(1, EntryType.DATA, b"b"),)), 2)
    second = raft.ready()
    assert (first.first_index, second.first_index) == (1, 2)
    with pytest.raises(RaftError):
        raft.advance(second)
    raft.advance(first)
    assert [each.exchange for each in raft.ready().messages] == [1]
    with pytest.raises(RaftError):
        raft.advance(first)
    raft.advance(second)
    assert [each.exchange for each in raft.ready().messages] == [2]


def test_a_batch_that_was_truncated_while_it_was_written_is_not_durable() -> None:
    """Persistent state: an fsync begun before a conflict does not cover the entries that replaced the truncated ones."""
    raft = Node(2, THREE).raft
    raft.step(1, AppendEntries(1, 1, 0, 0, 0, (LogEntry(1, 1, b"a"), LogEntry(1, 1, b"b"))), 1)
    first = raft.ready()
    raft.step(3, AppendEntries(2, 3, 1, 1, 0, (LogEntry(2, 1, b"c"),)), 2)
    raft.advance(first)
    assert raft.log.durable == 1
    raft.advance(raft.ready())
    assert raft.log.durable == 2


def test_heartbeats_are_answered_while_the_disk_is_slow() -> None:
    """Entries that are already durable are acknowledged at once, so a slow disk does not look like a dead node."""
    raft = Node(2, THREE).raft
    raft.step(1, AppendEntries(1, 1, 0, 0, 0, (LogEntry(1, 1, b"a"),)), 1)
    raft.advance(raft.ready())
    raft.ready()
    raft.step(1, AppendEntries(1, 1, 1, 1, 0, (LogEntry(1, 1, b"b"),)), 2)
    raft.ready()
    raft.step(1, AppendEntries(1, 1, 1, 1, 0, ()), 3)
    assert [each.exchange for each in raft.ready().messages] == [3]


def test_non_raft_message_is_refused() -> None:
    with pytest.raises(RaftError):
        Node(2, THREE).raft.step(1, LogEntry(1, 1, b""))


def test_a_node_without_a_configuration_follows_and_never_campaigns() -> None:
    """Consistency rule 13 and 14: a joining node learns the membership from the log."""
    raft = Raft(4, Options(), random.Random(1), hard_state=HardState(), snapshot=SnapshotMeta())
    for _ in range(100):
        raft.tick()
    assert (raft.state, raft.term) == (State.FOLLOWER, 0)

"""The Raft driver: durability ordering, retries and fatal errors."""

import pytest

from hypercache.errors import BusyError, DiskFullError, MalformedMessageError, NotLeaderError, OutcomeUnknownError, StorageError
from hypercache.raft import Options, State
from hypercache.wire.messages import AppendEntries, AppendResponse, LogEntry, Propose, ReadIndex, VoteResponse
from tests.raft_driver.drivers import TICK_SECONDS, Group, outcome


def test_proposal_is_applied_everywhere_and_answered_at_the_proposer() -> None:
    group = Group(3)
    group.elect(1)
    at_leader, at_follower = group[1].driver.propose(b"a"), group[2].driver.propose(b"b")
    group.run(0.3)
    assert sorted((outcome(at_leader), outcome(at_follower))) == [b"1", b"2"]
    assert all(sorted(member.machine.notes) == [b"a", b"b"] for member in group.members.values())
    assert group[1].machine.prepared == 2
    assert not group[2].machine.prepared


def test_entries_are_not_acknowledged_before_they_are_durable() -> None:
    group = Group(3)
    group.elect(1)
    follower = group[2]
    follower.journal.held = True
    follower.sent.clear()
    group.cut.add(3)
    answer = group[1].driver.propose(b"a")
    group.run(0.05)
    assert not [out for out in follower.sent if isinstance(out.message, AppendResponse) and out.message.conflict_index > 1]
    assert not answer.called
    follower.journal.release()
    group.run(0.05)
    assert outcome(answer) == b"1"


def test_vote_is_not_sent_before_it_is_durable() -> None:
    group = Group(3)
    group.cut.add(3)
    group[2].journal.held = True
    group[1].driver.campaign()
    group.run(0.05)
    assert not [out for out in group[2].sent if isinstance(out.message, VoteResponse)]
    assert group[1].driver.raft.state is State.CANDIDATE
    group[2].journal.release()
    group.until(lambda: group[1].driver.leads, 0.05)


def test_proposals_during_a_disk_write_share_the_next_write() -> None:
    group = Group(3)
    leader = group.elect(1)
    leader.journal.held = True
    leader.driver.propose(b"0")
    group.run(0.01)
    answers = [leader.driver.propose(b"%d" % number) for number in range(1, 50)]
    group.run(0.01)
    before = leader.disk.writes
    leader.journal.release()
    leader.journal.release()
    group.run(0.05)
    assert leader.disk.writes - before <= 2
    assert all(answer.called for answer in answers)


def test_a_proposal_is_sent_to_the_next_leader_and_applied_once() -> None:
    group = Group(3)
    group.elect(1)
    # Node 1 receives the proposal but cannot respond.
    answer = group[3].driver.propose(b"once")
    group.run(0.0015)
    group.cut.add(1)
    group.until(lambda: answer.called)
    assert outcome(answer) == b"1"
    group.cut.clear()
    group.run(2)
    assert [member.machine.notes for member in group.members.values()] == [[b"once"]] * 3


@pytest.mark.parametrize("proposer", [1, 2, 3])
def test_a_proposal_during_a_leader_transfer_goes_to_the_next_leader(proposer: int) -> None:
    group = Group(3)
    group.elect(1)
    group[1].driver.transfer(2)
    answer = group[proposer].driver.propose(b"once")
    group.until(lambda: answer.called)
    assert outcome(answer) == b"1"
    assert group.leader.node_id == 2


def test_proposal_survives_a_failed_leader_transfer() -> None:
    group = Group(3)
    group.elect(1)
    group.cut.add(2)
    group[1].driver.transfer(2)
    answers = [group[proposer].driver.propose(b"once") for proposer in (1, 3)]
    group.until(lambda: all(answer.called for answer in answers))
    assert sorted(map(outcome, answers)) == [b"1", b"2"]


def test_duplicate_log_entry_is_applied_once_with_the_same_result() -> None:
    group = Group(3)
    leader = group.elect(1)
    answer = group[2].driver.propose(b"once")
    group.run(0.05)
    sequence = leader.driver.raft.log.entries(2, 2)[0].data[8:16]
    copy = Propose(2, int.from_bytes(sequence, "big"), int.from_bytes(sequence, "big"), b"once")
    leader.driver.step(2, copy, 99)
    group.run(0.05)
    assert leader.driver.raft.commit == 3
    assert outcome(answer) == b"1"
    assert [member.machine.notes for member in group.members.values()] == [[b"once"]] * 3


def test_proposal_of_a_removed_client_is_not_applied() -> None:
    group = Group(3)
    group.elect(1)
    for member in group.members.values():
        member.machine.strangers.add(2)
    answer = group[2].driver.propose(b"late")
    group.run(6)
    assert isinstance(outcome(answer), OutcomeUnknownError)
    assert not group[1].machine.notes


def test_session_of_a_removed_member_is_dropped_everywhere() -> None:
    group = Group(3)
    group.elect(1)
    group[2].driver.propose(b"a")
    group.run(0.2)
    assert [len(member.driver.applying.sessions) for member in group.members.values()] == [1, 1, 1]
    for member in group.members.values():
        member.machine.forgotten = (2,)
    group[1].driver.propose(b"b")
    group.run(0.2)
    assert [len(member.driver.applying.sessions) for member in group.members.values()] == [1, 1, 1]
    assert group[1].driver.applying.sessions.encode().count(b"2") == 1, "of node 1 alone, which was told 2"


def test_proposal_without_a_leader_fails_definitely() -> None:
    group = Group(3)
    answer = group[1].driver.propose(b"a")
    group.cut |= {2, 3}
    group.run(6)
    assert isinstance(outcome(answer), NotLeaderError)


def test_proposal_at_an_isolated_leader_has_an_unknown_outcome() -> None:
    group = Group(3)
    group.elect(1)
    group.cut.add(1)
    answer = group[1].driver.propose(b"a")
    group.run(6)
    assert isinstance(outcome(answer), OutcomeUnknownError)


def test_pending_proposals_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("hypercache.raft_driver.proposals.RAFT_PROPOSALS_MAX_COUNT", 10)
    group = Group(3)
    answers = [group[1].driver.propose(b"a") for _ in range(11)]
    assert isinstance(outcome(answers[10]), BusyError)
    assert not answers[9].called


def test_read_waits_for_a_majority_and_for_earlier_writes() -> None:
    group = Group(3)
    group.elect(1)
    group[1].driver.propose(b"a")
    group.run(0.0025)
    seen: list[list[bytes]] = []
    read = group[3].driver.read()
    read.addCallback(lambda _: seen.append(list(group[3].machine.notes)))
    group.run(0.3)
    assert seen == [[b"a"]]


def test_a_leader_that_is_cut_off_serves_no_read() -> None:
    group = Group(3)
    group.elect(1)
    group.cut.add(1)
    read = group[1].driver.read()
    group.run(6)
    assert isinstance(outcome(read), NotLeaderError)


def test_reads_of_one_iteration_share_a_heartbeat_round() -> None:
    group = Group(3)
    leader = group.elect(1)
    group.run(0.05)
    leader.sent.clear()
    reads = [leader.driver.read() for _ in range(100)]
    group.run(0.01)
    assert all(read.called for read in reads)
    assert len(leader.sent) <= 4


def test_a_pause_ends_the_lease_before_a_read_is_served() -> None:
    group = Group(3, options=Options(lease_ticks=5))
    group.elect(1)
    group.run(0.5)
    read = group[1].driver.read()
    group.run(0.002)
    assert outcome(read) is None, "within its lease a leader asks nobody"
    group.cut.add(1)
    # The process was paused: its clock is far ahead of its ticks.
    group[1].driver._next_tick -= 20 * TICK_SECONDS
    late = group[1].driver.read()
    group.run(0.002)
    assert not late.called


def test_a_leader_with_a_full_disk_commits_and_applies_through_its_followers() -> None:
    group = Group(3)
    leader = group.elect(1)
    group.run(0.05)
    leader.disk.error = DiskFullError("no space")
    answer = leader.driver.propose(b"a")
    group.run(0.01)
    assert leader.driver.disk_full
    assert outcome(answer) == b"1"
    term = leader.driver.raft.term
    group.run(3)
    assert [member.machine.notes for member in group.members.values()] == [[b"a"]] * 3
    assert not leader.failures
    leader.disk.error = None
    group.until(lambda: leader.disk.entries == group[2].disk.entries)
    assert not leader.driver.disk_full
    assert leader.driver.raft.term == term


def test_a_follower_with_a_hung_disk_follows_a_new_leader_beyond_the_window_and_acknowledges_nothing() -> None:
    group = Group(5, options=Options(inflight_max_count=2))
    group.elect(1)
    group.run(0.05)
    sick, durable = group[5], group[5].driver.raft.log.durable
    sick.journal.held = True
    group[1].driver.transfer(2)
    group.run(0.5)
    for _ in range(8):
        group[2].driver.propose(b"a")
        group.run(0.06)
    group.until(lambda: len(sick.machine.notes) == 8, 1)
    assert group[2].driver.raft.progress[5].match == durable


def test_a_node_with_a_full_disk_stays_out_of_elections() -> None:
    group = Group(3)
    group.elect(1)
    group[2].disk.error = DiskFullError("no space")
    group[1].driver.propose(b"a")
    group.run(0.05)
    term = group[1].driver.raft.term
    group[1].driver.transfer(2)
    group.run(0.05)
    group.cut.add(1)
    group.run(4.5)
    assert [(group[each].driver.raft.term, group[each].driver.raft.leader) for each in (2, 3)] == [(term, 0)] * 2


def test_a_snapshot_of_entries_that_were_applied_from_memory_waits_for_the_log() -> None:
    group = Group(3, snapshot_after=100)
    group.elect(1)
    group.run(0.05)
    group[3].journal.held = True
    group[1].driver.propose(b"a" * 200)
    group.run(0.5)
    assert (len(group[3].machine.notes), group[3].disk.snapshot.index) == (1, 0)
    group[3].journal.held = False
    group[3].journal.release()
    group.until(lambda: group[3].disk.snapshot.index, 0.05)


def test_a_follower_that_restarts_with_an_older_log_is_sent_the_entries_again() -> None:
    group = Group(3)
    group.elect(1)
    group[1].driver.propose(b"a")
    group.run(0.05)
    group[3].kill()
    del group[3].disk.entries[-1]
    group[3].start()
    group[1].driver.lost(3)
    group.until(lambda: group[3].machine.notes == [b"a"], 0.5)


def test_exception_in_tick_stops_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    group = Group(3)
    group.elect(1)
    error = RuntimeError("a bug")

    def broken() -> None:
        raise error

    monkeypatch.setattr(group[2].driver.raft, "tick", broken)
    group.run(0.5)
    assert group[2].failures == [error]
    assert group[2].driver.stopped


@pytest.mark.parametrize("error", [StorageError("fsync failed"), OSError(5, "i/o error")])
def test_disk_error_stops_the_node_without_acknowledging_pending_entries(error: Exception) -> None:
    group = Group(3)
    group.elect(1)
    follower = group[2]
    group.run(0.05)
    follower.disk.error = error
    follower.sent.clear()
    group[1].driver.propose(b"a")
    group.run(0.5)
    assert follower.failures == [error]
    assert follower.driver.stopped
    assert not [out for out in follower.sent if isinstance(out.message, AppendResponse) and out.message.conflict_index > 1]


def test_log_is_compacted_and_a_lagging_node_gets_the_snapshot() -> None:
    group = Group(3, options=Options(catch_up_max_bytes=1), snapshot_after=500)
    leader = group.elect(1)
    group[3].kill()
    group.cut.add(3)
    for number in range(60):
        leader.driver.propose(b"%d" % number)
        group.run(0.01)
    assert leader.disk.snapshot.index > 30
    assert leader.disk.first > 30
    group.cut.clear()
    group[3].start()
    group.until(lambda: b"".join(group[3].machine.notes) == b"".join(leader.machine.notes))
    answer = group[3].driver.propose(b"more")
    group.until(lambda: answer.called)
    assert group[3].driver.raft.log.snapshot.index > 30


def test_a_due_snapshot_waits_until_the_state_machine_is_prepared() -> None:
    group = Group(1, snapshot_after=300)
    leader = group.elect(1)
    for may_freeze in (False, True):
        leader.may_freeze = may_freeze
        for number in range(40):
            leader.driver.propose(b"%d;" % number)
            group.run(0.01)
        assert bool(leader.disk.snapshot.index) == may_freeze


def test_shrinkable_bytes_are_those_that_the_next_snapshot_frees() -> None:
    group = Group(1, snapshot_after=1_000_000)
    leader = group.elect(1)
    for _ in range(10):
        leader.driver.propose(b"a" * 1000)
    group.run(0.1)
    assert leader.driver.shrinkable_bytes(20_000) == 0
    assert 10_000 < leader.driver.shrinkable_bytes(4000) < 20_000
    leader.driver.shrink_log(4000)
    group.until(lambda: leader.disk.snapshot.index)
    group.run(0.1)
    assert leader.driver.shrinkable_bytes(4000) == 0


def test_restart_restores_state_and_sessions() -> None:
    group = Group(3, snapshot_after=300)
    leader = group.elect(1)
    for number in range(40):
        leader.driver.propose(b"%d;" % number)
        group.run(0.01)
    group.run(1)
    before = b"".join(leader.machine.notes)
    for member in group.members.values():
        member.kill()
    for member in group.members.values():
        member.start()
    group.elect(2)
    group.until(lambda: all(b"".join(member.machine.notes) == before for member in group.members.values()))
    assert all(len(member.driver.applying.sessions) for member in group.members.values())


def test_malformed_message_is_refused_and_the_node_continues() -> None:
    group = Group(3)
    group.elect(1)
    damaged = LogEntry(1, 2, b"\xc1")
    with pytest.raises(MalformedMessageError):
        group[2].driver.step(1, AppendEntries(1, 1, 1, 1, 1, (damaged,)), 5)
    answer = group[1].driver.propose(b"a")
    group.run(0.5)
    assert outcome(answer) == b"1"
    assert not group[2].failures


def test_refused_read_is_retried_after_a_tick() -> None:
    group = Group(3)
    group.elect(1)
    stale = group[3]
    # Node 1 has stepped down, and node 3 does not know yet.
    group[1].driver.raft.become_follower(2, 0)
    stale.sent.clear()
    read = stale.driver.read()
    group.run(TICK_SECONDS / 2)
    assert not read.called
    assert len([out for out in stale.sent if isinstance(out.message, ReadIndex)]) <= 2
    group.until(lambda: read.called)
    assert outcome(read) is None


@pytest.mark.parametrize("seconds", [1.5, 2.5, 30.0])
def test_a_stall_of_all_members_causes_no_election(seconds: float) -> None:
    group = Group(3)
    leader = group.elect(1)
    group.run(0.5)
    term = leader.driver.raft.term
    group.clock.advance(seconds)
    for _ in range(100):
        assert [member.driver.raft.leader for member in group.members.values()] == [1, 1, 1]
        group.run(0.02)
    assert leader.driver.raft.term == term

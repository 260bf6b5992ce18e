"""`has_ready` stays false after quiet events, which change nothing, and is true after all others."""

from hypercache.raft import Configuration, Options, Raft
from hypercache.wire.messages import AppendEntries, AppendResponse, TimeoutNow
from tests.raft.group import PLAIN, Group, Node

LATE_COMMITS = Options(pre_vote=False, check_quorum=False, prompt_commits=False)


def leading(options: Options = PLAIN) -> Raft:
    """Return the idle leader of three in-sync nodes."""
    group = Group.of(3, options)
    group.elect(1)
    group.settle()
    return group.raft(1)


def sent(raft: Raft) -> dict[int, int]:
    """Process the next ready with an instant disk. Return the exchange numbers of its appends, by follower."""
    ready = raft.ready()
    raft.advance(ready)
    return {each.to: each.exchange for each in ready.messages if isinstance(each.message, AppendEntries)}


def acknowledge(raft: Raft, follower: int, exchange: int) -> None:
    raft.step(follower, AppendResponse(raft.term, True, 0, 0), exchange)


def test_ack_after_the_committing_one_is_quiet() -> None:
    raft = leading(LATE_COMMITS)
    raft.propose(b"one")
    exchanges = sent(raft)
    acknowledge(raft, 2, exchanges[2])
    assert raft.has_ready
    assert raft.ready().committed
    acknowledge(raft, 3, exchanges[3])
    assert not raft.has_ready


def test_disk_write_that_commits_nothing_is_quiet() -> None:
    raft = leading(LATE_COMMITS)
    raft.propose(b"one")
    ready = raft.ready()
    raft.advance(ready)
    assert not raft.has_ready


def test_disk_write_that_commits_is_not_quiet() -> None:
    raft = leading(LATE_COMMITS)
    raft.propose(b"one")
    ready = raft.ready()
    acknowledge(raft, 2, next(each.exchange for each in ready.messages if each.to == 2))
    assert not raft.has_ready
    raft.advance(ready)
    assert raft.has_ready
    assert raft.ready().committed


def test_disk_write_that_allows_applying_is_not_quiet() -> None:
    raft = leading(LATE_COMMITS)
    raft.propose(b"one")
    ready = raft.ready()
    for each in ready.messages:
        acknowledge(raft, each.to, each.exchange)
    assert not raft.ready().committed
    raft.advance(ready)
    assert raft.has_ready
    assert raft.ready().committed


def test_quiet_ack_does_not_hide_earlier_events() -> None:
    raft = leading(LATE_COMMITS)
    raft.propose(b"one")
    exchanges = sent(raft)
    acknowledge(raft, 2, exchanges[2])
    raft.ready()
    raft.tick()
    acknowledge(raft, 3, exchanges[3])
    assert raft.has_ready
    assert set(sent(raft)) == {2, 3}, "heartbeats"


def test_ack_that_opens_the_window_is_not_quiet() -> None:
    raft = leading(Options(pre_vote=False, check_quorum=False, prompt_commits=False, inflight_max_count=1))
    raft.propose(b"one")
    exchanges = sent(raft)
    acknowledge(raft, 2, exchanges[2])
    raft.ready()
    raft.propose(b"two")
    assert set(sent(raft)) == {2}
    acknowledge(raft, 3, exchanges[3])
    assert raft.has_ready
    assert set(sent(raft)) == {3}


def test_ack_that_confirms_a_read_is_not_quiet() -> None:
    raft = leading()
    raft.read_index(7)
    exchanges = sent(raft)
    acknowledge(raft, 2, exchanges[2])
    assert raft.has_ready
    assert [each.context for each in raft.ready().reads] == [7]


def test_a_refusal_is_not_quiet() -> None:
    raft = leading()
    raft.propose(b"lost")
    sent(raft)
    raft.propose(b"arrived")
    exchanges = sent(raft)
    raft.step(2, AppendResponse(raft.term, False, 1, 0), exchanges[2])
    assert raft.has_ready
    assert set(sent(raft)) == {2}


def test_ack_that_ends_a_probe_is_not_quiet() -> None:
    raft = leading()
    raft.lost(2)
    exchanges = sent(raft)
    acknowledge(raft, 2, exchanges[2])
    assert raft.has_ready


def test_ack_from_the_transfer_target_is_not_quiet() -> None:
    raft = leading(LATE_COMMITS)
    raft.propose(b"one")
    exchanges = sent(raft)
    acknowledge(raft, 2, exchanges[2])
    raft.transfer_leadership(3)
    raft.ready()
    acknowledge(raft, 3, exchanges[3])
    assert raft.has_ready
    assert [each.to for each in raft.ready().messages if isinstance(each.message, TimeoutNow)] == [3]


def test_disk_write_that_elects_a_single_voter_is_not_quiet() -> None:
    raft = Node(1, Configuration((1,))).raft
    raft.campaign()
    raft.advance(raft.ready())
    assert raft.has_ready
    assert raft.ready().entries


def test_leader_sends_a_new_commit_at_the_next_tick_and_otherwise_only_heartbeats() -> None:
    raft = leading(Options(pre_vote=False, check_quorum=False, prompt_commits=False, heartbeat_ticks=3))
    raft.propose(b"one")
    for follower, exchange in sent(raft).items():
        acknowledge(raft, follower, exchange)
    heard = []
    for _ in range(7):
        raft.tick()
        heard.append(len(sent(raft)))
    first = heard.index(2)
    # The first tick sends the commit index to all followers. After that there are only heartbeats.
    assert first == 0
    assert heard[1:].count(2) == 2
    assert heard.count(0) == 4

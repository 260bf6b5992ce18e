"""Raft on idle nodes: fewer heartbeats, unchanged timeouts."""

import pytest

from hypercache.limits import REST_TICK_SECONDS
from hypercache.raft import Options
from hypercache.raft_driver._limits import RAFT_SPARED_SECONDS
from hypercache.wire.messages import PreVoteRequest
from tests.raft_driver.drivers import LATENCY_SECONDS, TICK_SECONDS, Group, outcome


def resting(options: Options | None = None) -> Group:
    group = Group(3, options=options)
    group.elect(1)
    group.clock.rest.is_on = True
    group.run(1.0)
    for member in group.members.values():
        member.sent.clear()
    return group


def test_idle_leader_sends_one_heartbeat_per_idle_tick_and_stays_leader() -> None:
    group = resting()
    term = group[1].driver.raft.term
    group.run(10.0)
    assert len([each for each in group[1].sent if each.to == 2]) == pytest.approx(10 / REST_TICK_SECONDS, abs=1)
    assert all(each.reply for each in group[2].sent + group[3].sent)
    assert group[1].driver.leads
    assert group[1].driver.raft.term == term


def test_short_election_timeout_disables_idle_mode() -> None:
    group = resting(Options(election_ticks=5))
    group.run(2.0)
    assert len([each for each in group[1].sent if each.to == 2]) == pytest.approx(2 / TICK_SECONDS, abs=1)


def test_idle_follower_detects_a_silent_leader_just_as_fast() -> None:
    waited = []
    for rests in (True, False):
        group = resting()
        group.clock.rest.is_on = rests
        group.run(1.0)
        group[2].sent.clear()
        group.until(lambda: group[2].sent)  # noqa: B023
        heard = group.clock.seconds()
        group.cut.add(2)
        group.until(lambda: any(isinstance(each.message, PreVoteRequest) for each in group[2].sent))  # noqa: B023
        waited.append(group.clock.seconds() - heard)
    assert waited[0] == pytest.approx(waited[1], abs=TICK_SECONDS + 2 * LATENCY_SECONDS)


def test_ticks_accumulated_before_a_message_do_not_count_as_silence() -> None:
    """A follower that counted them could help elect a new leader during the current leader's lease."""
    group = resting(Options(lease_ticks=7))
    group[2].sent.clear()
    group.until(lambda: group[2].sent)
    group.run(REST_TICK_SECONDS - TICK_SECONDS / 2)
    group[1].driver.propose(b"a")
    group.run(10 * LATENCY_SECONDS)
    group.cut.add(2)
    group.run(8 * TICK_SECONDS)
    assert group[2].driver.raft.has_live_leader


def test_heartbeats_return_to_every_tick_after_idling() -> None:
    group = resting()
    group.until(lambda: group[1].sent)
    group[1].sent.clear()
    group.clock.rest.poll()
    group.run(3 * TICK_SECONDS + LATENCY_SECONDS)
    assert len([each for each in group[1].sent if each.to == 2]) >= 3


def test_write_reaches_the_spared_follower_if_the_chosen_one_is_silent() -> None:
    group = Group(3, options=Options(prompt_commits=False, spared_max_bytes=1000))
    group.elect(1)
    group.run(TICK_SECONDS)
    group[1].sent.clear()
    group.until(lambda: group[1].sent)
    group[1].driver.propose(b"for all")
    group.run(3 * RAFT_SPARED_SECONDS)
    group.cut.add(2)
    answer = group[1].driver.propose(b"a")
    group.run(RAFT_SPARED_SECONDS - LATENCY_SECONDS)
    assert not answer.called
    group.run(10 * LATENCY_SECONDS)
    assert outcome(answer) == b"2"

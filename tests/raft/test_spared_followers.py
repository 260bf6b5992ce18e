"""Followers that the quorum does not need get entries later, in batches (`Options.spared_max_bytes`)."""

import pytest

from hypercache.raft import Options, Raft
from hypercache.wire.messages import AppendEntries, AppendResponse
from tests.raft.group import Group

SPARING = Options(pre_vote=False, check_quorum=False, prompt_commits=False, heartbeat_ticks=3, spared_max_bytes=1000)


def leading(size: int = 3, learners: tuple[int, ...] = ()) -> Raft:
    group = Group.of(size, SPARING, learners)
    group.elect(1)
    group.settle()
    raft = group.raft(1)
    race(raft, *range(size, 1, -1))
    return raft


def race(raft: Raft, *order: int) -> None:
    """Send all voters an entry after a tick, and acknowledge it in the given order."""
    raft.tick()
    raft.propose(b"race")
    ready = raft.ready()
    raft.advance(ready)
    exchanges = {each.to: each.exchange for each in ready.messages}
    for node in order:
        raft.step(node, AppendResponse(raft.term, True, 0, 0), exchanges[node])


def sent(raft: Raft, *, answering: bool = True) -> dict[int, int]:
    """Process the next ready, acknowledging it if `answering`. Return the number of entries sent to each follower."""
    ready = raft.ready()
    raft.advance(ready)
    appends = [each for each in ready.messages if isinstance(each.message, AppendEntries) and each.message.entries]
    for each in appends if answering else ():
        raft.step(each.to, AppendResponse(raft.term, True, 0, 0), each.exchange)
    return {each.to: len(each.message.entries) for each in appends}


def test_bare_majority_commits_and_the_spared_follower_gets_one_batch() -> None:
    raft = leading()
    for _ in range(3):
        index = raft.propose(b"one")
        assert sent(raft) == {3: 1}
        assert raft.commit == index
    assert raft.withholds
    raft.send_withheld()
    assert sent(raft) == {2: 3}
    assert not raft.withholds


def test_of_five_voters_two_are_sent_entries_at_once_and_no_learner() -> None:
    raft = leading(5, learners=(6,))
    index = raft.propose(b"one")
    assert sent(raft) == {4: 1, 5: 1}
    assert raft.commit == index


def test_nothing_is_withheld_beyond_a_tick() -> None:
    raft = leading()
    for _ in range(SPARING.heartbeat_ticks):
        race(raft, 3, 2)
        raft.propose(b"one")
        sent(raft)
        raft.tick()
        assert sent(raft) == {2: 1}


def test_a_follower_that_stalls_is_replaced() -> None:
    raft = leading()
    raft.propose(b"one")
    assert sent(raft, answering=False) == {3: 1}
    raft.send_withheld()
    assert sent(raft) == {2: 1}
    index = raft.propose(b"two")
    assert sent(raft) == {2: 1}
    assert raft.commit == index


def test_a_follower_whose_link_dropped_is_not_counted_on() -> None:
    raft = leading()
    raft.lost(3)
    raft.propose(b"one")
    assert 2 in sent(raft)


def test_a_follower_that_waits_for_an_entry_is_sent_it_at_once() -> None:
    raft = leading()
    raft.propose(b"one", client_id=2, sequence=1)
    assert sent(raft) == {2: 1, 3: 1}


def test_withheld_bytes_are_limited() -> None:
    raft = leading()
    raft.propose(bytes(600))
    assert sent(raft) == {3: 1}
    raft.propose(bytes(600))
    assert sent(raft) == {2: 2, 3: 1}


def test_fastest_follower_after_a_tick_is_chosen() -> None:
    raft = leading()
    race(raft, 2, 3)
    raft.propose(b"one")
    assert sent(raft) == {2: 1}
    raft.send_withheld()
    assert sent(raft) == {3: 1}
    raft.propose(b"two")
    assert sent(raft) == {2: 1}


def test_entries_that_are_withheld_outlast_a_compaction() -> None:
    raft = leading()
    index = raft.propose(b"one")
    sent(raft)
    sent(raft)
    raft.compact(index)
    raft.send_withheld()
    assert sent(raft) == {2: 1}


def asked(raft: Raft, *answering: int) -> set[int]:
    """Process the next ready, and let some followers respond in the given order. Return those that were sent a message."""
    ready = raft.ready()
    raft.advance(ready)
    exchanges = {each.to: each.exchange for each in ready.messages}
    for node in answering:
        raft.step(node, AppendResponse(raft.term, True, 0, 0), exchanges[node])
    return set(exchanges)


def confirmed(raft: Raft) -> list[int]:
    ready = raft.ready()
    raft.advance(ready)
    return [each.context for each in ready.reads]


@pytest.mark.parametrize(("order", "fastest"), [((2, 3), {2}), ((3, 2), {3}), ((5, 2, 4, 3), {2, 5})])
def test_reads_ask_only_the_followers_that_confirmed_the_last_one(order: tuple[int, ...], fastest: set[int]) -> None:
    raft = leading(len(order) + 1)
    raft.read_index(1)
    assert asked(raft, *order) == set(order)
    assert confirmed(raft) == [1]
    for context in (2, 3):
        raft.read_index(context)
        assert asked(raft, *fastest) == fastest
        assert confirmed(raft) == [context]
    assert not raft.withholds
    raft.tick()
    raft.read_index(4)
    assert asked(raft) == set(order)


@pytest.mark.parametrize("event", [Raft.send_withheld, Raft.tick])
def test_a_read_asks_the_other_followers_if_the_fastest_stalls(event) -> None:
    raft = leading()
    raft.read_index(1)
    asked(raft, 2, 3)
    confirmed(raft)
    raft.read_index(2)
    assert asked(raft) == {2}
    assert (confirmed(raft), raft.withholds) == ([], True)
    event(raft)
    asked(raft, 3)
    assert confirmed(raft) == [2]
    raft.read_index(3)
    assert asked(raft) == {3}

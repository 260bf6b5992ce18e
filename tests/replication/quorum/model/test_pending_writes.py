"""Replies that wait for a majority, and when they are released (consistency.md, rules 1 and 12)."""

import pytest

from hypercache.replication.quorum.model.pending_writes import Overdue, PendingWrites, SlotQuorum, is_majority

ME, A, B, C, D = 1, 2, 3, 4, 5
SLOT = 7


def pending_of(active: tuple[int, ...], planned: tuple[int, ...] = (), level: tuple[int, ...] = ()) -> PendingWrites:
    pending = PendingWrites(ME)
    quorum = SlotQuorum(active, planned)
    quorum.in_sync.update(level or (*active, *planned))
    pending.open(SLOT, quorum)
    return pending


def test_reply_waits_until_a_majority_has_the_change() -> None:
    pending = pending_of((ME, A, B, C, D))
    pending.write(SLOT, b"k", 100)
    assert pending.hold([(SLOT, b"k")], "w", 5.0, wrote=True)
    assert pending.acknowledged(SLOT, b"k", A, 100) == []
    assert pending.acknowledged(SLOT, b"k", A, 100) == []
    assert pending.is_pending(SLOT, b"k")
    assert pending.acknowledged(SLOT, b"k", C, 100) == ["w"]
    assert not pending.is_pending(SLOT, b"k")
    assert pending.count == 0


def test_single_node_does_not_wait() -> None:
    pending = pending_of((ME,))
    assert pending.write(SLOT, b"k", 100) == []
    assert not pending.hold([(SLOT, b"k")], "w", 5.0, wrote=True)


def test_primary_counts_only_once_its_own_write_is_durable() -> None:
    pending = pending_of((ME, A, B))
    assert pending.write(SLOT, b"k", 100, is_durable=False) == []
    pending.hold([(SLOT, b"k")], "w", 5.0, wrote=True)
    assert pending.acknowledged(SLOT, b"k", A, 100) == []
    assert pending.acknowledged(SLOT, b"k", ME, 100) == ["w"]
    pending.write(SLOT, b"k", 200, is_durable=False)
    pending.hold([(SLOT, b"k")], "x", 5.0, wrote=True)
    pending.acknowledged(SLOT, b"k", A, 200)
    assert pending.acknowledged(SLOT, b"k", B, 200) == ["x"]


def test_replica_counts_only_once_it_is_in_sync() -> None:
    pending = PendingWrites(ME)
    quorum = SlotQuorum((ME, A, B))
    quorum.in_sync.add(ME)
    pending.open(SLOT, quorum)
    pending.write(SLOT, b"k", 100)
    pending.hold([(SLOT, b"k")], "w", 5.0, wrote=True)
    assert pending.acknowledged(SLOT, b"k", A, 100) == []
    quorum.in_sync.add(A)
    assert pending.recount(SLOT) == ["w"]


def test_ack_from_a_non_replica_does_not_count() -> None:
    pending = pending_of((ME, A, B), level=(ME, A, B, C))
    pending.write(SLOT, b"k", 100)
    pending.hold([(SLOT, b"k")], "w", 5.0, wrote=True)
    assert pending.acknowledged(SLOT, b"k", C, 100) == []


def test_planned_replica_set_needs_a_majority_too() -> None:
    pending = pending_of((ME, A, B), (B, C, D))
    pending.write(SLOT, b"k", 100)
    pending.hold([(SLOT, b"k")], "w", 5.0, wrote=True)
    assert pending.acknowledged(SLOT, b"k", A, 100) == []
    assert pending.acknowledged(SLOT, b"k", C, 100) == []
    assert pending.acknowledged(SLOT, b"k", B, 100) == ["w"]


def test_ack_of_an_earlier_change_does_not_cover_a_later_one() -> None:
    pending = pending_of((ME, A, B))
    pending.write(SLOT, b"k", 100)
    pending.hold([(SLOT, b"k")], "first", 5.0, wrote=True)
    pending.write(SLOT, b"k", 200)
    pending.hold([(SLOT, b"k")], "second", 5.0, wrote=True)
    assert pending.acknowledged(SLOT, b"k", A, 100) == ["first"]
    assert pending.is_pending(SLOT, b"k")
    assert pending.acknowledged(SLOT, b"k", B, 200) == ["second"]


def test_restamped_record_keeps_its_waiters() -> None:
    pending = pending_of((ME, A, B))
    pending.write(SLOT, b"k", 100)
    pending.hold([(SLOT, b"k")], "w", 5.0, wrote=True)
    pending.write(SLOT, b"k", 900)
    assert pending.acknowledged(SLOT, b"k", A, 900) == ["w"]


def test_only_reads_of_a_pending_key_wait() -> None:
    pending = pending_of((ME, A, B))
    pending.write(SLOT, b"k", 100)
    assert pending.hold([(SLOT, b"k")], "r", 5.0, wrote=False)
    assert not pending.hold([(SLOT, b"other")], "free", 5.0, wrote=False)
    assert pending.acknowledged(SLOT, b"k", A, 100) == ["r"]


def test_multi_key_reply_waits_for_all_keys() -> None:
    pending = pending_of((ME, A, B))
    pending.write(SLOT, b"k", 100)
    pending.write(SLOT, b"l", 101)
    assert pending.hold([(SLOT, b"k"), (SLOT, b"l")], "both", 5.0, wrote=True)
    assert pending.acknowledged(SLOT, b"l", A, 101) == []
    assert pending.acknowledged(SLOT, b"k", B, 100) == ["both"]


def test_waiters_are_released_in_arrival_order() -> None:
    pending = PendingWrites(ME)
    quorum = SlotQuorum((ME, A, B))
    quorum.in_sync.add(ME)
    pending.open(SLOT, quorum)
    for number in range(5):
        pending.write(SLOT, b"%d" % (number % 3), 100 + number)
        pending.hold([(SLOT, b"%d" % (number % 3))], number, 5.0, wrote=True)
    for number in range(5):
        pending.acknowledged(SLOT, b"%d" % (number % 3), A, 100 + number)
    quorum.in_sync.add(A)
    assert pending.recount(SLOT) == [0, 1, 2, 3, 4]


def test_waiter_times_out_but_the_key_stays_pending() -> None:
    pending = pending_of((ME, A, B))
    pending.write(SLOT, b"k", 100)
    pending.hold([(SLOT, b"k")], "w", 5.0, wrote=True)
    pending.hold([(SLOT, b"k")], "r", 6.0, wrote=False)
    assert pending.overdue(4.9) == []
    assert pending.overdue(5.0) == [Overdue("w", True)]
    assert pending.overdue(6.0) == [Overdue("r", False)]
    assert pending.is_pending(SLOT, b"k")
    assert pending.hold([(SLOT, b"k")], "later", 9.0, wrote=False)
    assert pending.acknowledged(SLOT, b"k", A, 100) == ["later"]


def test_timed_out_waiters_do_not_accumulate() -> None:
    pending = pending_of((ME, A, B))
    pending.write(SLOT, b"k", 100)
    for number in range(1000):
        pending.hold([(SLOT, b"k")], number, float(number), wrote=False)
        pending.overdue(float(number))
    assert len(pending._slots[SLOT][b"k"].waiting) <= 1


def test_closing_a_slot_fails_each_waiter_once() -> None:
    pending = pending_of((ME, A, B))
    pending.open(SLOT + 1, SlotQuorum((ME, A, B)))
    pending.write(SLOT, b"k", 100)
    pending.write(SLOT + 1, b"l", 100)
    pending.hold([(SLOT, b"k"), (SLOT + 1, b"l")], "both", 5.0, wrote=True)
    pending.hold([(SLOT, b"k")], "r", 5.0, wrote=False)
    assert pending.close(SLOT) == [Overdue("both", True), Overdue("r", False)]
    assert pending.close(SLOT + 1) == []
    assert pending.overdue(9.0) == []
    assert pending.acknowledged(SLOT, b"k", A, 100) == []
    assert pending.count == 0


def test_is_full_at_the_key_or_waiter_limit() -> None:
    pending = PendingWrites(ME, keys_max=2, waiters_max=2)
    pending.open(SLOT, SlotQuorum((ME, A, B)))
    pending.write(SLOT, b"k", 100)
    assert not pending.is_full
    pending.write(SLOT, b"l", 101)
    assert pending.is_full
    waiting = PendingWrites(ME, waiters_max=1)
    waiting.open(SLOT, SlotQuorum((ME, A, B)))
    waiting.write(SLOT, b"k", 100)
    waiting.hold([(SLOT, b"k")], "w", 5.0, wrote=True)
    assert waiting.is_full


@pytest.mark.parametrize(("nodes", "enough"), [((ME,), False), ((ME, A), True), ((ME, D), False), ((A, B), True), ((), False)])
def test_more_than_half_is_a_majority(nodes: tuple[int, ...], enough: bool) -> None:
    assert is_majority(nodes, (ME, A, B)) is enough


def test_exactly_half_is_not_a_majority() -> None:
    assert not is_majority((ME, A), (ME, A, B, C))
    quorum = SlotQuorum((ME, A, B, C))
    quorum.in_sync.update((ME, A, B, C))
    assert quorum.reached({ME: 100, A: 100}) == 0
    assert quorum.reached({ME: 100, A: 100, B: 90}) == 90

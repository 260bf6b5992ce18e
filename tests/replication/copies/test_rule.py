"""The rule for which copy of a slot wins, and its sets of epochs (docs/internals/copies.md)."""

from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import msgpack

from hypercache.errors import MalformedMessageError
from hypercache.replication._copies.epochs import RANGES_MAX_COUNT, Epochs
from hypercache.replication._copies.rule import NO_COPY, UNKNOWN_EPOCH, Copy, Role, Verdict, judge
from hypercache.replication._copies.table import EncodedCopies, SlotCopies, encode
from hypercache.slots import ALL_SLOTS, SLOTS, flags_of
from tests.replication.copies import model
from tests.replication.copies.model import Budget, ViolationError, explore

FOLLOWER = Copy(Epochs.of(1, 4), role=Role.FOLLOWER)
FAILED = FOLLOWER.promoted(4).detached()
SUCCESSOR = FOLLOWER.advanced(Epochs.of(5)).agreed(4).promoted(5)


def epochs(numbers):
    result = Epochs()
    for each in numbers:
        result |= Epochs.of(each)
    return result


def members(some):
    return {each for each in range(300) if each in some}


@pytest.mark.medium
@given(st.sets(st.integers(0, 200)), st.sets(st.integers(0, 200)), st.integers(0, 200))
def test_epochs_behave_like_sets(one, other, limit):
    assert epochs(one) | epochs(other) == epochs(one | other)
    assert members(epochs(one)) == one
    assert epochs(one).includes(epochs(other)) == (one >= other)
    assert members(epochs(one).until(limit)) == {each for each in one if each <= limit}
    assert members(epochs(one).after(limit)) == {each for each in one if each > limit}


def test_a_long_history_loses_closed_epochs_and_gains_open_ones():
    many = epochs(range(1, 200, 2))
    assert many.includes(many.trimmed())
    assert many.padded().includes(many)
    assert len(many.trimmed().ranges) == len(many.padded().ranges) == RANGES_MAX_COUNT


@pytest.mark.parametrize(
    ("primary", "verdict"),
    [
        (SUCCESSOR, Verdict.DISCARD),
        (SUCCESSOR.loaded().elected(8), Verdict.DISCARD),
        (NO_COPY.elected(8), Verdict.MERGE),
        (FOLLOWER.loaded().elected(8), Verdict.MERGE),
    ],
    ids=["failover", "restart from the log", "empty restart", "restart from older files"],
)
def test_a_primary_replaces_only_a_copy_whose_epochs_it_has(primary, verdict):
    assert judge(primary, FAILED, is_primary=True, is_own_write=False) is verdict


def test_data_without_a_history_is_merged():
    assert judge(SUCCESSOR, FAILED.written_in(UNKNOWN_EPOCH), is_primary=True, is_own_write=False) is Verdict.MERGE


@pytest.mark.parametrize(
    ("replica", "sender", "verdict"),
    [
        (FOLLOWER, FAILED, Verdict.ACCEPT),
        (FOLLOWER.agreed(4), FAILED, Verdict.REFUSE),
        (FOLLOWER, FAILED.loaded(), Verdict.REFUSE),
    ],
    ids=["stepped down", "failed over", "restarted"],
)
def test_a_replica_takes_the_stream_of_a_former_primary_until_its_failover(replica, sender, verdict):
    assert judge(replica, sender, is_primary=False, is_own_write=True) is verdict


def test_an_election_leaves_out_a_copy_that_a_third_one_replaces():
    verdicts = [judge(NO_COPY, FAILED, is_primary=True, is_own_write=False, known=known) for known in ([], [SUCCESSOR.loaded()])]
    assert verdicts == [Verdict.ACCEPT, Verdict.REFUSE]


# The exhaustive check


@pytest.mark.medium
@pytest.mark.parametrize(
    "budget",
    [
        Budget(writes=1, faults=1),
        pytest.param(Budget(writes=2, faults=1, flushes=1), marks=pytest.mark.slow),
        pytest.param(Budget(writes=1, faults=2), marks=pytest.mark.long),
    ],
    ids=str,
)
def test_no_order_of_events_drops_a_promised_write_or_merges_without_an_election(budget):
    assert explore(budget) > 1000


PLANTED = {
    "the primary always wins": (Copy, "replaces", lambda self, other: self.role is Role.PRIMARY),
    "copies are always merged": (Copy, "replaces", lambda self, other: False),
    "an election closes the open epochs": (
        Copy,
        "elected",
        lambda self, epoch: Copy(Epochs.of(epoch), self.history, Role.PRIMARY, epoch),
    ),
    "a failover closes nothing": (Copy, "agreed", lambda self, epoch: self),
}


@pytest.mark.slow
@pytest.mark.parametrize("fault", PLANTED)
def test_the_model_finds_a_planted_fault(fault):
    with patch.object(*PLANTED[fault]), pytest.raises(ViolationError):
        explore(Budget(writes=1, faults=2))


@pytest.mark.long
def test_the_model_finds_a_copy_that_follows_before_its_writes_are_replicated():
    with patch.object(model, "relayed_to", lambda state: ()), pytest.raises(ViolationError):
        explore(Budget(writes=1, faults=2))


# Tables


def test_slots_with_equal_histories_share_an_entry():
    some, others = flags_of([0, 7]), flags_of([7, SLOTS - 1])
    table = SlotCopies().updated(some, lambda _: FOLLOWER).updated(others, lambda _: FOLLOWER)
    assert table.entries == {FOLLOWER: some | others, NO_COPY: ALL_SLOTS ^ (some | others)}
    assert table.updated(some, lambda _: FOLLOWER) is table
    assert [table.at(slot) for slot in (0, 1)] == [FOLLOWER, NO_COPY]


def test_a_store_without_a_table_has_that_of_the_others():
    shared, own = SlotCopies().updated(flags_of([1, SLOTS - 1]), lambda _: SUCCESSOR), SlotCopies([(FAILED, ALL_SLOTS)])
    decoded = EncodedCopies(encode({"": shared, "jobs": own}))
    assert [decoded.of(name).entries for name in ("db3", "jobs")] == [shared.entries, own.entries]


def test_a_branch_of_the_previous_release_is_read_as_a_detached_copy():
    ((stores, ((_, slots),)),) = msgpack.decode(encode({"": SlotCopies()}))
    branch = [Epochs.of(1, 4), Epochs(), Role.BRANCH, 4, True]
    assert EncodedCopies(msgpack.encode([(stores, [(branch, slots)])])).of("default").entries == {Copy(Epochs.of(1, 4)): ALL_SLOTS}


@pytest.mark.parametrize("data", [b"", b"\x01", encode({"": SlotCopies()})[:-8] + bytes(8)])
def test_a_damaged_table_is_refused(data):
    with pytest.raises(MalformedMessageError):
        EncodedCopies(data).stores()

"""Shared sync helpers: record selection, slot batching and the request window."""

from hypercache.replication.sync.pulls import Pulls, batch, later


def test_record_is_sent_if_the_peer_lacks_it_or_has_an_older_one():
    local = {"lacking": 5, "earlier": 5, "same": 5, "later": 5}
    assert later(local, {"earlier": 4, "same": 5, "later": 6, "remote": 1}) == ["lacking", "earlier"]


def test_records_at_or_below_the_floor_are_not_sent():
    assert later({"under": 4, "at": 5, "above": 6}, {}, floor=5) == ["above"]


def test_a_batch_ends_at_its_count_of_slots():
    assert batch(range(10), 3) == [0, 1, 2]


def test_a_batch_ends_with_the_slot_that_fills_it():
    assert batch(range(10), 8, 6, lambda slot: slot) == [0, 1, 2, 3]
    assert batch(range(10), 8, 6, lambda slot: 1000) == [0]


def test_slots_are_requested_once_in_order_with_one_kind_per_request():
    pulls = Pulls(8)
    pulls.add("a", [3, 1])
    pulls.add("b", [1])
    pulls.add("a", [3, 2])
    assert len(pulls) == 4
    assert [pulls.begin(2) for _ in range(3)] == [("a", [3, 1]), ("a", [2]), ("b", [1])]
    assert not pulls.is_due


def test_no_request_is_due_while_the_window_is_full():
    pulls = Pulls(2)
    pulls.add("a", range(3))
    pulls.begin(1)
    assert pulls.is_due
    pulls.begin(1)
    assert not pulls.is_due
    pulls.end()
    assert pulls.is_due


def test_empty_request_is_never_due():
    pulls = Pulls(2)
    pulls.add("none", [])
    pulls.add("gone", [1])
    pulls.add("left", [1, 2])
    pulls.discard([1])
    assert pulls.begin(8) == ("left", [2])
    assert not pulls.is_due

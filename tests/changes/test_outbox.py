from time import process_time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hypercache.changes.outbox import Change, Outbox, merged

WHOLE = Change(0, 100, 0)


def drain(outbox: Outbox) -> list[tuple[str, bytes, Change]]:
    return list(iter(outbox.pop, None))


def test_keys_are_popped_once_in_change_order() -> None:
    outbox = Outbox(10)
    outbox.add("a", {b"1": WHOLE, b"2": WHOLE})
    outbox.add("a", {b"3": WHOLE, b"1": WHOLE})
    assert len(outbox) == 3
    assert [key for _, key, _ in drain(outbox)] == [b"1", b"2", b"3"]
    assert len(outbox) == 0
    assert not outbox


def test_key_changed_while_its_generation_drains_is_popped_once() -> None:
    outbox = Outbox(10)
    outbox.add("a", {b"1": WHOLE, b"2": WHOLE})
    assert outbox.pop() == ("a", b"1", WHOLE)
    later = Change(0, 200, 0)
    outbox.add("a", {b"2": later, b"1": later})
    assert drain(outbox) == [("a", b"2", later), ("a", b"1", later)]
    assert len(outbox) == 0


def test_busy_store_does_not_starve_others() -> None:
    outbox = Outbox(100)
    outbox.add("busy", {b"0": WHOLE})
    outbox.add("quiet", {b"k": WHOLE})
    stores = []
    for number in range(4):
        outbox.add("busy", {b"%d" % number: WHOLE})
        taken = outbox.pop()
        assert taken is not None
        stores.append(taken[0])
    assert "quiet" in stores


def test_overflow_clears_the_outbox_and_is_reported() -> None:
    outbox = Outbox(3)
    assert outbox.add("a", {b"1": WHOLE, b"2": WHOLE, b"3": WHOLE})
    outbox.pop()
    assert outbox.add("a", {b"4": WHOLE})
    assert not outbox.add("b", {b"5": WHOLE})
    assert (len(outbox), outbox.overflows, outbox.pop()) == (0, 1, None)


def test_flushed_store_is_removed_while_draining() -> None:
    outbox = Outbox(10)
    outbox.add("a", {b"1": WHOLE, b"2": WHOLE})
    outbox.add("b", {b"1": WHOLE})
    outbox.pop()
    outbox.add("a", {b"3": WHOLE})
    outbox.forget("a")
    assert len(outbox) == 1
    assert drain(outbox) == [("b", b"1", WHOLE)]


def test_deadline_changes_merge_only_if_consecutive() -> None:
    assert merged(Change(10, 20, 0), Change(20, 30, 0)) == Change(10, 30, 0)
    # A remote value with stamp 25 arrived in between, and the peer may not have it.
    assert merged(Change(10, 20, 0), Change(25, 30, 0)) == Change(0, 30, 0)
    assert merged(Change(0, 20, 0), Change(20, 30, 0)) == Change(0, 30, 0)
    assert merged(Change(10, 20, 0), Change(0, 30, 0)) == Change(0, 30, 0)


@pytest.mark.trial
def test_draining_a_large_outbox_takes_linear_time() -> None:
    def seconds(count: int) -> float:
        outbox = Outbox(count)
        outbox.add("a", {b"%d" % number: WHOLE for number in range(count)})
        start = process_time()
        drain(outbox)
        return process_time() - start

    assert min(seconds(64_000) for _ in range(3)) < 64 * max(min(seconds(4_000) for _ in range(3)), 1e-4)


names = st.sampled_from(["a", "b"])
keys = st.sampled_from([b"1", b"2", b"3", b"4"])


@pytest.mark.medium
@given(st.lists(st.one_of(st.tuples(names, st.dictionaries(keys, st.just(WHOLE))), st.none(), names)))
def test_outbox_contains_the_keys_added_and_not_yet_popped(steps: list[tuple[str, dict[bytes, Change]] | str | None]) -> None:
    outbox = Outbox(100)
    expected: set[tuple[str, bytes]] = set()
    for step in steps:
        if step is None:
            taken = outbox.pop()
            assert (taken is None) == (not expected)
            if taken is not None:
                expected.remove(taken[:2])
        elif isinstance(step, str):
            outbox.forget(step)
            expected = {each for each in expected if each[0] != step}
        else:
            outbox.add(*step)
            expected |= {(step[0], key) for key in step[1]}
        # A key may be counted twice while its generation drains, so the limit is conservative.
        assert len(expected) <= len(outbox) <= 2 * len(expected)
    assert {taken[:2] for taken in drain(outbox)} == expected
    assert len(outbox) == 0

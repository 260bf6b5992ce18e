"""The table of the forwarded requests that a node has begun."""

from types import SimpleNamespace
from typing import Any

from hypercache.replication.stream._begun_requests import BegunRequests, may_have_begun
from hypercache.replication.stream._limits import BEGUN_FORGET_SECONDS, BEGUN_MEMBERS_MAX_COUNT


def link(node_id: int, boot: int = 1, now: float = 0.0) -> Any:
    return SimpleNamespace(node_id=node_id, boot=boot, last_received=now, ended=False)


def covered(begun: BegunRequests, node_id: int, *numbers: int) -> list[bool]:
    return [may_have_begun(bytes(begun.table), node_id, number) for number in numbers]


def test_request_that_was_overtaken_does_not_lower_the_number() -> None:
    begun = BegunRequests()
    begun.record(link(7), 10)
    begun.record(link(7), 8)
    assert covered(begun, 7, 8, 10, 11) + covered(begun, 8, 1) == [True, True, False, False]


def test_numbers_wrap_around() -> None:
    begun = BegunRequests()
    for number in (1 << 31, 0xFFFF_FFFF, 2):
        begun.record(link(7), number)
    assert covered(begun, 7, 0xFFFF_FFFF, 2, 3) == [True, True, False]


def test_member_counts_from_the_start_after_its_restart() -> None:
    begun = BegunRequests()
    begun.record(link(7), 1000)
    begun.record(link(7, boot=2), 5)
    assert covered(begun, 7, 5, 6) == [True, False]


def test_full_or_missing_table_proves_nothing_about_other_members() -> None:
    begun = BegunRequests()
    for node_id in range(1, BEGUN_MEMBERS_MAX_COUNT + 2):
        begun.record(link(node_id), 1)
    assert covered(begun, 1, 2) + covered(begun, BEGUN_MEMBERS_MAX_COUNT + 1, 1) == [False, True]
    assert may_have_begun(b"", 1, 1)


def test_entry_of_a_member_that_has_long_been_gone_is_reused() -> None:
    begun, gone = BegunRequests(), link(7)
    offset = begun.offset_of(gone)
    gone.ended = True
    assert begun.offset_of(link(8, now=1.0)) != offset
    assert begun.offset_of(link(9, now=BEGUN_FORGET_SECONDS + 1)) == offset


def test_entry_is_kept_if_the_last_request_came_over_a_link_that_was_replaced():
    begun, old, new = BegunRequests(), link(1), link(1)
    offset = begun.offset_of(new)
    begun.record(old, 5)
    old.ended = True
    assert begun.offset_of(link(2, now=BEGUN_FORGET_SECONDS + 1)) != offset

"""The table of the forwarded requests that a node has begun, and the replies that travel with it."""

from types import SimpleNamespace
from typing import Any

import pytest

from hypercache.core._compiled import RecentReplies
from hypercache.core._limits import RECENT_REPLIES_MAX_BYTES, RECENT_REPLIES_SECONDS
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


TABLE = b"\1"
OK = b"+OK\r\n"


def received(begun: bytes, *numbers: int) -> list[bytes]:
    replica = RecentReplies()
    assert replica.receive(begun) == TABLE
    return [replica.find(7, number) for number in numbers]


def test_a_unit_has_the_replies_since_the_previous_one_that_fit() -> None:
    replies = RecentReplies()
    replies.record(7, 1, OK)
    start = replies.end
    replies.record(7, 2, b":2\r\n")
    replies.record(7, 3, b":3\r\n")
    assert received(replies.encode(TABLE, start, 1000), 1, 2, 3) == [b"", b":2\r\n", b":3\r\n"]
    assert received(replies.encode(TABLE, 0, 30), 1, 2, 3) == [b"", b"", b":3\r\n"]
    assert all(len(replies.encode(TABLE, 0, limit)) <= limit for limit in range(1, 100))
    assert replies.encode(TABLE, replies.end, 1000) == TABLE


def test_replies_belong_to_their_link_and_the_latest_count() -> None:
    replies = RecentReplies()
    replies.record(7, 1, OK)
    replies.record(7, 1, OK * 2)
    assert (replies.find(7, 1), replies.find(8, 1)) == (OK * 2, b"")


def test_the_oldest_replies_are_dropped_at_the_size_limit() -> None:
    replies, count = RecentReplies(), RECENT_REPLIES_MAX_BYTES // 100
    for number in range(count):
        replies.record(7, number, b"x" * 1000)
    begun = replies.encode(TABLE, 0, 10 * RECENT_REPLIES_MAX_BYTES)
    assert RECENT_REPLIES_MAX_BYTES // 2 <= len(begun) <= RECENT_REPLIES_MAX_BYTES
    assert received(begun, 0, count - 1) == [b"", b"x" * 1000]


def test_replies_last_for_at_least_their_time() -> None:
    replies = RecentReplies()
    replies.record(7, 1, OK)
    replies.expire(0.0)
    replies.expire(RECENT_REPLIES_SECONDS - 1)
    assert replies.find(7, 1) == OK
    replies.record(7, 2, OK)
    replies.expire(RECENT_REPLIES_SECONDS)
    assert (replies.find(7, 1), replies.find(7, 2)) == (b"", OK)


@pytest.mark.parametrize("size", range(1, 14))
def test_a_member_of_the_previous_release_learns_nothing_from_a_table_with_replies(size: int) -> None:
    replies = RecentReplies()
    replies.record(7, 1, b"x" * size)
    assert may_have_begun(replies.encode(TABLE, 0, 1000), 9, 1)


def test_truncated_replies_are_ignored() -> None:
    replies = RecentReplies()
    replies.record(7, 1, OK)
    begun = replies.encode(TABLE, 0, 1000)
    for size in range(0, len(begun), 2):
        replica = RecentReplies()
        assert (replica.receive(begun[:size]), replica.end) == (TABLE if size > 4 else b"", 0)

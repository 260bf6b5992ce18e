"""The table of the outcomes of a link's forwarded writes."""

import pytest

from hypercache.net.peers import _kept_replies
from hypercache.net.peers._kept_replies import DID_NOT_RUN, KeptReplies, Outcome


def outcomes(table: KeptReplies, *numbers: int) -> list[Outcome]:
    found: list[Outcome] = []
    for number in numbers:
        table.find(number, found.append)
    return found


def test_query_for_a_running_request_waits_for_its_end() -> None:
    table = KeptReplies()
    table.begin(7)
    found = outcomes(table, 7, 8, 7)
    assert found == [DID_NOT_RUN]
    table.keep(7, b":1\r\n")
    assert found == [DID_NOT_RUN, b":1\r\n", b":1\r\n"]


def test_release_keeps_the_awaited_and_the_later_replies_when_numbers_wrap_around() -> None:
    table, numbers = KeptReplies(), (0xFFFFFFFE, 0xFFFFFFFF, 1, 2, 3)
    for number in numbers:
        table.keep(number, b"reply")
    table.release(2, {0xFFFFFFFF})
    assert outcomes(table, *numbers) == [DID_NOT_RUN, b"reply", DID_NOT_RUN, b"reply", b"reply"]
    table.release(4, ())
    assert table.size == 0


def test_reply_beyond_the_size_limit_is_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_kept_replies, "KEPT_REPLIES_MAX_BYTES", 1000)
    table = KeptReplies()
    for number, outcome in enumerate((bytes(2000), b"small", DID_NOT_RUN)):
        table.keep(number, outcome)
    assert outcomes(table, 0, 1, 2, 3) == [bytes(2000), None, DID_NOT_RUN, DID_NOT_RUN]


def test_full_table_cannot_prove_that_a_request_has_not_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_kept_replies, "KEPT_REPLIES_MAX_COUNT", 1)
    table = KeptReplies()
    table.keep(1, b"first")
    table.keep(2, b"second")
    assert outcomes(table, 1, 2) == [b"first", None]


def test_discarded_reply_is_unknown() -> None:
    table = KeptReplies()
    table.keep(1, b"reply")
    table.keep(2, DID_NOT_RUN)
    table.discard_replies()
    assert outcomes(table, 1, 2) == [None, DID_NOT_RUN]

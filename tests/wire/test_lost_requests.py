"""The head of resent commands."""

import pytest

from hypercache.errors import MalformedMessageError
from hypercache.wire._lost_requests import LostRequest, split_lost_request

COMMANDS = b"*1\r\n$4\r\nPING\r\n"


def test_head_without_indexes_is_that_of_the_previous_release() -> None:
    head = LostRequest(1, 2, 3, link_id=4).encode()
    assert head == (1).to_bytes(8) + (2).to_bytes(4) + (3).to_bytes(8)
    assert split_lost_request(head + COMMANDS) == (LostRequest(1, 2, 3), COMMANDS)


def test_head_carries_the_indexes() -> None:
    lost = LostRequest(1, 2, 3, 4, (5, 7))
    assert split_lost_request(lost.encode() + COMMANDS) == (lost, COMMANDS)


@pytest.mark.parametrize("size", [0, 19, 21, 33, 40])
def test_truncated_head_is_malformed(size: int) -> None:
    with pytest.raises(MalformedMessageError):
        split_lost_request(LostRequest(1, 2, 3, 4, (5, 7)).encode()[:size])

"""Batching of writes into proposals, and its delays."""

from typing import TYPE_CHECKING

import pytest

from hypercache.errors import OutcomeUnknownError
from hypercache.raft_stores._limits import RAFT_GATHER_AGAIN_SECONDS, RAFT_GATHER_BYTES, RAFT_GATHER_SECONDS
from hypercache.raft_stores.gateway import UNKNOWN
from tests.raft_stores.raft_log import RaftNode

if TYPE_CHECKING:
    from collections.abc import Sequence


class Writers:
    """Sends writes to the gateway as connections would, and records the replies."""

    def __init__(self) -> None:
        self.node = RaftNode()
        self.node.create()
        self.log = self.node.store().log
        self.told: list[Sequence[bytes] | str] = []

    def write(self, count: int, size: int = 1) -> None:
        for _ in range(count):
            self.log.write(2, [[b"SET", b"key", b"v" * size]], self.told.append)
        self.node.clock.advance(0)

    @property
    def proposed(self) -> int:
        return len(self.node.log.waiting)


@pytest.fixture
def writers() -> Writers:
    return Writers()


def test_writes_wait_until_they_are_half_of_those_in_flight(writers: Writers) -> None:
    writers.write(10)
    writers.write(4)
    assert writers.proposed == 1
    writers.write(1)
    assert writers.proposed == 2
    writers.node.log.deliver()
    assert len(writers.told) == 15


def test_single_write_in_flight_delays_no_other(writers: Writers) -> None:
    writers.write(1)
    writers.write(1)
    assert writers.proposed == 2


def test_pending_writes_are_proposed_after_the_timeout(writers: Writers) -> None:
    writers.write(10)
    writers.write(1)
    writers.node.clock.advance(RAFT_GATHER_SECONDS * 0.9)
    assert writers.proposed == 1
    writers.node.clock.advance(RAFT_GATHER_SECONDS * 0.2)
    assert writers.proposed == 2


def test_pending_writes_are_proposed_soon_after_the_previous_batch_completes(writers: Writers) -> None:
    writers.write(10)
    writers.write(1)
    writers.node.log.deliver()
    assert writers.proposed == 0
    writers.node.clock.advance(RAFT_GATHER_AGAIN_SECONDS)
    assert writers.proposed == 1


def test_follow_up_writes_share_a_proposal_with_pending_ones(writers: Writers) -> None:
    writers.write(10)
    writers.write(1)
    writers.node.log.deliver()
    writers.write(10)
    assert writers.proposed == 1
    writers.node.log.deliver()
    assert len(writers.told) == 21
    writers.node.clock.advance(RAFT_GATHER_SECONDS)
    assert writers.proposed == 0


def test_failed_writes_no_longer_count_as_in_flight(writers: Writers) -> None:
    writers.write(10)
    writers.node.log.fail(OutcomeUnknownError("no majority"))
    assert writers.told == [UNKNOWN] * 10
    writers.write(1)
    assert writers.proposed == 1


def test_large_writes_do_not_wait(writers: Writers) -> None:
    writers.write(10)
    writers.write(1, RAFT_GATHER_BYTES)
    assert writers.proposed == 2


def test_reads_do_not_wait_for_batched_writes(writers: Writers) -> None:
    writers.write(10)
    writers.write(1)
    writers.log.read(lambda _: None)
    writers.node.clock.advance(0)
    assert writers.node.log.reads == 1
    assert writers.proposed == 2

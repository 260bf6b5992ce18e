"""Granting of leases (consistency.md, rule 4)."""

from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from hypercache.cluster_state.entries import EntryKind, with_blank_header
from hypercache.cluster_state.state import ControlState, Member
from hypercache.errors import NotLeaderError
from hypercache.raft import EntryType, RaftLog, SnapshotMeta
from hypercache.replication.quorum.lease_service import LeaseService, last_control_index
from hypercache.wire import ErrorCode, Status
from hypercache.wire.messages import LeaseResponse, LogEntry, Propose

SECONDS = 2.0


class Log:
    """Fake Raft log whose read rounds the test completes explicitly."""

    def __init__(self) -> None:
        self.leads = True
        self.leader = 1
        self.applied = 9
        self.last_control_index = 7
        self.state = ControlState(ring_version=5, members={2: Member(2, "", boot=3)})
        self.rounds: list[Deferred[None]] = []

    def read(self, *, needs_majority: bool = False) -> Deferred[None]:
        self.rounds.append(Deferred())
        return self.rounds[-1]


class FakeLeaseService:
    def __init__(self) -> None:
        self.clock = Clock()
        self.log = Log()
        self.service = LeaseService(self.log, seconds=SECONDS, clock=self.clock)
        self.answers: list[LeaseResponse] = []

    def ask(self, *, boot: int = 3, applied: int = 7) -> None:
        answer: Any = self.service.request(2, boot, applied)
        if isinstance(answer, Deferred):
            answer.addCallback(self.answers.append)
        else:
            self.answers.append(answer)

    def end_round(self) -> None:
        self.log.rounds.pop(0).callback(None)


@pytest.fixture
def service() -> FakeLeaseService:
    return FakeLeaseService()


def test_lease_is_granted_after_a_round_that_began_after_the_request(service: FakeLeaseService) -> None:
    service.ask()
    assert service.log.rounds == []
    service.clock.advance(0)
    service.ask()
    service.end_round()
    assert [answer.lease_ms for answer in service.answers] == [2000]
    # The request that arrived mid-round waits for the next round.
    service.clock.advance(0)
    service.end_round()
    assert [answer.status for answer in service.answers] == [Status.SUCCESS] * 2


def test_node_that_has_not_applied_the_whole_log_gets_no_lease(service: FakeLeaseService) -> None:
    service.ask(applied=7)
    service.clock.advance(0)
    # An entry, committed or not, is appended during the round.
    service.log.last_control_index = 8
    service.end_round()
    assert [(answer.status, answer.lease_ms) for answer in service.answers] == [(Status.RETRY_LATER, 0)]


def test_earlier_boot_gets_no_lease(service: FakeLeaseService) -> None:
    service.ask(boot=2)
    service.clock.advance(0)
    service.end_round()
    assert [answer.lease_ms for answer in service.answers] == [0]


@pytest.mark.parametrize("when", ["before", "meanwhile", "failed"])
def test_non_leader_grants_no_lease(service: FakeLeaseService, when: str) -> None:
    service.log.leads = when != "before"
    service.ask()
    service.clock.advance(0)
    if when == "meanwhile":
        service.log.leads = False
        service.end_round()
    elif when == "failed":
        service.log.rounds.pop().errback(NotLeaderError(0))
    assert [(answer.status, answer.error_code) for answer in service.answers] == [(Status.ERROR, ErrorCode.NOT_LEADER & 0xFF)]


def entry(kind: int, *, of: int = EntryType.DATA) -> LogEntry:
    return LogEntry(1, of, Propose(1, 1, 1, with_blank_header(EntryKind(kind), b"x")).encode_payload())


def test_the_last_entry_of_the_control_plane_counts_though_it_is_not_committed() -> None:
    log = RaftLog(SnapshotMeta())
    log.append([entry(1), entry(2), entry(1), entry(2), LogEntry(1, EntryType.NO_OP, b"")])
    assert last_control_index(log, 0, 0) == 3
    assert last_control_index(log, 3, 3) == 3
    assert last_control_index(log, 4, 3) == 3
    log.append([entry(1)])
    assert last_control_index(log, 5, 3) == 6
    # An undecodable entry could be a control entry.
    log.append([LogEntry(1, EntryType.DATA, b"?")])
    assert last_control_index(log, 6, 6) == 7

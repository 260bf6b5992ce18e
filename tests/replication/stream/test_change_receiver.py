"""Receiving replicated records: the compiled fast path behaves like the Python path."""

import random
import struct
from typing import Any

import pytest
from twisted.internet.task import Clock

from hypercache.changes.apply import Applier
from hypercache.changes.record_batches import PROMPT
from hypercache.changes.record_codec import EVICTED, RECORD, TOMBSTONE, entry
from hypercache.changes.stamps import make_stamp
from hypercache.changes.units import UNIT, UnitHead
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.replication.stream._limits import JOINT_ANSWERS_SECONDS
from hypercache.replication.stream.batched_acks import BatchedAcks, handle_batched_acks
from hypercache.replication.stream.handler import ReplicateHandler
from hypercache.replication.stream.inbound import InboundStreams
from hypercache.store import Keyspace
from hypercache.wire import Extension, Operation, Status
from hypercache.wire.extension import encode_extended
from hypercache.wire.messages import RecordsTaken, ReplicateData, ReplicateResponse, SlotRecords
from tests.cluster.local_writes import set_locally
from tests.core.handing_over import receive_frames_in_python
from tests.net.peers.stubs import extend, linked, peer_factory

TOGETHER = "taken with others"
NOW_MS = 1_800_000_000_000


@pytest.fixture(params=["python", "compiled"])
def replica(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Replica:
    """Member that receives frames on the Python path or the compiled path."""
    if request.param == "python":
        receive_frames_in_python(monkeypatch)
    return Replica()


class Replica:
    def __init__(self) -> None:
        self.clock = Clock()
        self.keyspace = Keyspace(origin=1, rng=random.Random(1))
        self.keyspace.advance(NOW_MS)
        self.store: Any = self.keyspace.by_name("default")
        handler: Any = ReplicateHandler(
            Applier(self.keyspace), set_locally(self.keyspace), None, BatchedAcks(self.clock), InboundStreams()
        )
        self.factory = peer_factory(handler, OneWayHandler(RecordsTaken, handle_batched_acks), clock=self.clock)
        self.factory.wall = lambda: NOW_MS / 1000
        self.looks = 0
        self.factory.after_read = self.poll
        self.link, self.wire = linked(self.factory)
        extend(self.link)
        self.link.member = True
        self.position = 0
        # The compiled core applies only units that build on an earlier one.
        assert self.read(self.unit(1000)) == {1000: TOGETHER}

    def unit(self, number: int, *records: Any) -> bytes:
        """Return the next unit."""
        head = UnitHead(self.position + 1, self.position, 0, 0)
        self.position += 1
        batch = SlotRecords("default", records).encode_payload() if records else b""
        return encode_extended(ReplicateData(UNIT, NOW_MS, "default", head.encode(), batch), Extension(number))

    def poll(self) -> None:
        self.looks += 1

    def read(self, data: bytes) -> dict[int, ReplicateResponse | str]:
        """Feed ``data`` to the link and return the responses by request number."""
        self.link.dataReceived(data)
        self.clock.advance(0.001)
        self.clock.advance(2 * JOINT_ANSWERS_SECONDS)
        self.clock.advance(0.001)
        answers: dict[int, ReplicateResponse | str] = {}
        for event in self.wire.events():
            if event.message.TYPE == RecordsTaken.TYPE:
                answers |= dict.fromkeys(struct.unpack(f">{len(event.message.numbers) // 4}I", event.message.numbers), TOGETHER)
            else:
                answers[event.extension.exchange] = event.message
        return answers


def run(number: int, *records: Any, store: str = "default") -> bytes:
    told = SlotRecords(store, records).encode_payload() if records else PROMPT
    return encode_extended(ReplicateData(int(Operation.RECORDS), 0, store, b"", told), Extension(number))


def record(key: bytes, at: int, value: bytes = b"v") -> Any:
    return entry(RECORD, key, make_stamp(NOW_MS, 2, at), 0, value)


def test_records_are_stored_and_acked_in_one_batch(replica: Replica) -> None:
    gone = entry(TOMBSTONE, b"a", make_stamp(NOW_MS, 2, 5))
    answers = replica.read(
        replica.unit(7, record(b"a", 1), record(b"b", 2))
        + replica.unit(9, gone, record(b"c", 6))
        + replica.unit(11, record(b"b", 1, b"old"))
    )
    assert {key: replica.store.get(key) for key in (b"a", b"b", b"c")} == {b"a": None, b"b": b"v", b"c": b"v"}
    assert replica.store.tombstone(b"a") == make_stamp(NOW_MS, 2, 5)
    assert answers == dict.fromkeys((7, 9, 11), TOGETHER)
    assert replica.factory.metrics.meter(ReplicateData.TYPE).received == 4


def test_uncommon_records_are_handled_correctly(replica: Replica) -> None:
    evicted = entry(EVICTED, b"a", make_stamp(NOW_MS, 2, 5))
    ahead = entry(RECORD, b"ahead", make_stamp(NOW_MS + 3_600_000, 2), 0, b"v")
    answers = replica.read(
        run(1, record(b"a", 1), evicted, record(b"b", 2))
        + run(2, record(b"c", 3), ahead)
        + run(3, record(b"d", 4), store="db1")
        + encode_extended(ReplicateData(int(Operation.SET), 0, "", b"single", b"v"), Extension(4, stamp=make_stamp(NOW_MS, 2, 7)))
        + run(5)
    )
    assert replica.store.is_evicted(b"a")
    assert {key: replica.store.get(key) for key in (b"b", b"c", b"ahead", b"single")} == {
        b"b": b"v",
        b"c": b"v",
        b"ahead": b"v",
        b"single": b"v",
    }
    other: Any = replica.keyspace.by_name("db1")
    assert other.get(b"d") == b"v"
    assert [answers[number] for number in (1, 2, 3)] == [TOGETHER] * 3
    assert {number: answers[number].status for number in (4, 5)} == {4: Status.SUCCESS, 5: Status.SUCCESS}


def test_received_records_are_journaled_and_reported(replica: Replica) -> None:
    replica.keyspace.start_journals(lambda store: None, received=True)
    replica.looks = 0
    replica.read(replica.unit(1, record(b"a", 1)))
    assert replica.store.received == {b"a": 0}
    assert replica.looks


def test_truncated_batch_is_rejected(replica: Replica) -> None:
    told = SlotRecords("default", (record(b"a", 1), record(b"b", 2))).encode_payload()
    message = ReplicateData(int(Operation.RECORDS), 0, "default", b"", told[:-1])
    answers = replica.read(encode_extended(message, Extension(1)))
    assert answers[1].status == Status.ERROR
    assert replica.store.get(b"a") is None


def test_acks_reach_their_pending_requests(replica: Replica) -> None:
    heard: list[Any] = []
    for number in (5, 6, 9):
        replica.link.exchanges.expect(number, ReplicateResponse.TYPE, lambda number, answer: heard.append((number, answer)), 9.0)
    good, bad = ReplicateResponse(0, 0), ReplicateResponse(Status.RETRY_LATER, 6)
    taken = RecordsTaken(struct.pack(">3I", 5, 9, 11))
    replica.read(encode_extended(taken, Extension()) + encode_extended(bad, Extension(6, True)))
    assert heard == [(5, good), (9, good), (6, bad)]


@pytest.mark.parametrize("change", ["aside", "arbiter", "bound", "node's bound", "replaced"])
def test_store_state_is_rechecked_for_each_batch(replica: Replica, change: str) -> None:
    assert replica.read(replica.unit(1, record(b"a", 1))) == {1: TOGETHER}
    if change == "aside":
        replica.keyspace.undefined["default"] = replica.store
    elif change == "arbiter":
        replica.store.conflict_resolver = object()
    elif change == "replaced":
        del replica.keyspace.stores["default"]
    else:
        (replica.store if change == "bound" else replica.keyspace).maxmemory = 1
    answer: Any = replica.read(replica.unit(2, record(b"b", 2)))[2]
    assert answer == TOGETHER if change == "replaced" else answer.status == Status.RETRY_LATER
    assert replica.store.peek(b"b") is None

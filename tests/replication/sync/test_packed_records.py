"""The records of a sync are compared and applied without being decoded."""

import pytest

from hypercache.changes.apply import REFUSED, RETRY_LATER
from hypercache.changes.record_codec import RECORD, TOMBSTONE, entry
from hypercache.replication.sync._packed_pull import KnownRecords, PackedPull
from hypercache.replication.sync.diff import slot_pull
from hypercache.replication.sync.record_packer import PackedRecords
from hypercache.wire import ErrorCode
from hypercache.wire.messages import KnownRecord, PulledSlot, SlotPull, SlotRecords
from tests.replication.holders import Holders
from tests.replication.test_ring import ReplicaRing


def packed(*kinds):
    records = tuple(entry(kind, b"key", 5, 0, b"") for kind in kinds)
    return records, PackedRecords.decode_payload(SlotRecords("books", records).encode_payload())


def test_packed_records_are_the_same_on_the_wire():
    records, message = packed(TOMBSTONE, RECORD)
    assert (message.store, message.records) == ("books", records)
    assert message.encode_frame() == SlotRecords("books", records).encode_frame()


def test_a_node_that_catches_up_decodes_no_record(monkeypatch):
    cluster = Holders("replication.outbox=1")
    cluster.fill()
    cluster.kill(cluster.third)
    monkeypatch.setattr(SlotRecords, "decode_payload", None)
    cluster.start(cluster.third)
    cluster.await_marks()
    assert cluster.copy(cluster.third) == cluster.copy(cluster.first)


@pytest.mark.parametrize("kind", [RECORD, TOMBSTONE])
@pytest.mark.parametrize("is_pulling", [True, False])
def test_truncated_records_and_those_outside_a_pull_are_refused(monkeypatch, kind, is_pulling):
    cluster, responses = Holders(), []
    expected, data = cluster.copy(cluster.third), packed(kind, kind)[1].data
    if is_pulling:
        monkeypatch.setattr(cluster.replication(cluster.third).catch_up, "takes_records", lambda *_: True)
    link = cluster.replication(cluster.first).replicator.link_to(cluster.third)
    link.ask(PackedRecords(2, "default", data[:-1] if is_pulling else data), lambda number, response: responses.append(response))
    assert (cluster.wait_reply(responses), cluster.copy(cluster.third)) == (REFUSED if is_pulling else RETRY_LATER, expected)


def test_packed_pull_is_the_same_on_the_wire():
    pull = SlotPull("books", (PulledSlot(3), PulledSlot(9)), (KnownRecord(1, 2, 3), KnownRecord((1 << 64) - 1, 5, 6)))
    assert slot_pull("books", (3, 9), KnownRecords.of(pull.records), None).encode_frame() == pull.encode_frame()
    assert tuple(PackedPull.decode_payload(pull.encode_payload() + b"later").records) == pull.records


def test_truncated_pull_is_refused(net):
    sender, receiver = ReplicaRing(net, 2, 2).nodes
    responses = []
    link = sender.replicator.link_to(receiver.identity.node_id)
    link.ask(PackedPull(2, "default", (PulledSlot(0),), bytes(24)), lambda number, response: responses.append(response))
    net.until(lambda: responses)
    assert responses[0].error_code == ErrorCode.MALFORMED_MESSAGE

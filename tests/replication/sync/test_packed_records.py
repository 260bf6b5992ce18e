"""The records of a sync are compared and applied without being decoded."""

import pytest

from hypercache.changes.apply import REFUSED
from hypercache.changes.record_codec import RECORD, TOMBSTONE, entry
from hypercache.replication.sync._packed_pull import KnownRecords, PackedPull
from hypercache.replication.sync.diff import slot_pull
from hypercache.replication.sync.record_packer import PackedRecords
from hypercache.wire import ErrorCode
from hypercache.wire.messages import KnownRecord, PulledSlot, SlotPull, SlotRecords
from tests.cluster.nodes import GivenRing
from tests.replication.test_ring import KEYS, ReplicaRing


def packed(*kinds):
    records = tuple(entry(kind, b"key", 5, 0, b"") for kind in kinds)
    return records, PackedRecords.decode_payload(SlotRecords("books", records).encode_payload())


def test_packed_records_are_the_same_on_the_wire():
    records, message = packed(TOMBSTONE, RECORD)
    assert (message.store, message.records) == ("books", records)
    assert message.encode_frame() == SlotRecords("books", records).encode_frame()


@pytest.mark.parametrize("kinds", [(TOMBSTONE, TOMBSTONE), (TOMBSTONE, RECORD), (RECORD, TOMBSTONE)])
def test_has_only_tombstones(kinds):
    assert packed(*kinds)[1].has_only_tombstones() == (RECORD not in kinds)


def test_a_node_that_catches_up_decodes_no_record(net, monkeypatch):
    ring = GivenRing(2)
    old = net.replica(1, ring=ring)
    new = net.replica(2, join=(old,), ring=ring)
    net.until(lambda: old.linked() and new.linked())
    ring.become([old])
    for key in KEYS:
        old.store().put(key, b"v")
    net.until(old.is_in_sync)
    monkeypatch.setattr(SlotRecords, "decode_payload", None)
    ring.become([old, new], live=[old], syncing=[new])
    net.until(lambda: new.store().count == len(KEYS), 60)


@pytest.mark.parametrize("kind", [RECORD, TOMBSTONE])
def test_truncated_records_are_refused(net, kind):
    sender, receiver = ReplicaRing(net, 2, 2).nodes
    data, responses = packed(kind, kind)[1].data, []
    link = sender.replicator.link_to(receiver.identity.node_id)
    link.ask(PackedRecords(2, "default", data[:-1]), lambda number, response: responses.append(response))
    net.until(lambda: responses)
    assert (responses, receiver.store().count) == ([REFUSED], 0)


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

"""Background repair overwrites the keys in which a replica differs from its primary."""

from unittest.mock import patch

import pytest

from hypercache.errors import MessageTooLargeError
from hypercache.replication.sync.diff import slot_diff
from hypercache.slots import SLOTS, slot_of
from hypercache.wire.messages import DigestRequest, GenericError, SlotDiffRequest
from tests.harness.simulated import SimulatedCluster
from tests.store.stores import make

pytestmark = pytest.mark.few_slots

KEYS = [b"{t}%d" % number for number in range(8)]


class Pair(SimulatedCluster):
    """A primary and a replica with `KEYS`, which share a slot."""

    def __init__(self, *settings: str) -> None:
        super().__init__(2, "replication.repair_interval=1", *settings, sharded=False)
        assert self.ask(1, "MSET", *[word for key in KEYS for word in (key, "v")]) == b"OK"
        self.first, self.second = self.primary(), 3 - self.primary()
        self.own, self.copy = (self.node(each).keyspace.stores["default"] for each in (self.first, self.second))
        self.replication = self.node(self.first).sharding.replication

    def requests(self, message):
        """Count the requests of a type that the primary sends."""
        link, sent = type(self.replication.replicator.link_to(self.second)), []
        ask = link.ask

        def counting(each, request, *arguments, **options):
            sent.extend([request] if isinstance(request, message) and request.store else [])
            return ask(each, request, *arguments, **options)

        return patch.object(link, "ask", counting), sent


def versions(store):
    return {key: (store.get(key), store.last_stamp(key)) for key in store.keys()}  # noqa: SIM118


def test_exactly_the_keys_that_differ_are_overwritten():
    pair = Pair()
    copy, expected, replicator = pair.copy, versions(pair.own), pair.replication.replicator
    copy.forget_keys(KEYS[:2], copy.next_stamp())
    copy.apply_put(KEYS[1], b"older", 0, 1)
    copy.apply_put(KEYS[2], b"later", 0, copy.next_stamp())
    copy.apply_delete(KEYS[3], copy.next_stamp())
    copy.apply_put(b"{t}extra", b"v", 0, copy.next_stamp())
    with patch.object(replicator, "overwrite", wraps=replicator.overwrite) as overwrite:
        pair.run(5.0)
    overwrite.assert_called_once_with("default", [*KEYS[:4], b"{t}extra"])
    assert versions(copy) == versions(pair.own) == expected
    assert (pair.replication.repair.repaired, pair.state.members[pair.second].is_in_sync) == (1, True)


def test_a_key_is_dropped_from_a_store_that_the_primary_does_not_use():
    pair = Pair()
    store = pair.node(pair.second).keyspace.by_index(1)
    store.apply_put(b"extra", b"v", 0, store.next_stamp())
    pair.wait(lambda: not store.count, 5.0, step=0.1)


def test_more_keys_than_one_response_names_are_repaired_in_several_rounds(monkeypatch):
    monkeypatch.setattr("hypercache.replication.sync.diff.REPAIR_RECORDS_COUNT", 3)
    pair = Pair()
    pair.copy.drop_slot(slot_of(b"t"))
    pair.wait(lambda: versions(pair.copy) == versions(pair.own), step=0.1)


def test_a_key_that_was_written_after_the_first_mismatch_is_left_to_its_unit():
    pair = Pair()
    pair.copy.apply_delete(KEYS[0], pair.copy.next_stamp())
    pair.wait(lambda: pair.replication.repair._suspects)
    assert pair.ask(pair.first, "SET", KEYS[1], "new") == b"OK"
    pair.copy.forget_keys(KEYS[1:2], pair.copy.next_stamp())
    with patch.object(pair.replication.replicator, "overwrite") as overwrite:
        pair.wait(lambda: overwrite.called)
    assert overwrite.call_args_list[0].args == ("default", KEYS[:1])


def test_equal_slots_cost_only_joint_digests_under_writes():
    pair = Pair()
    counting, sent = pair.requests(DigestRequest)
    client, rounds = pair.client(pair.first), pair.replication.repair.rounds
    with counting:
        for number in range(60):
            client.send("SET", number, "v")
            pair.run(0.05)
    assert (sent, pair.replication.repair.rounds >= rounds + 2) == ([], True)


def test_slots_with_too_many_changes_for_a_joint_digest_are_compared_singly(monkeypatch):
    monkeypatch.setattr("hypercache.store.Store.joint_digest", lambda *_: None)
    pair = Pair()
    pair.copy.drop_slot(slot_of(b"t"))
    pair.wait(lambda: versions(pair.copy) == versions(pair.own), step=0.1)


def test_a_busy_member_gets_no_further_requests(monkeypatch):
    monkeypatch.setattr("hypercache.store.Store.joint_digest", lambda *_: None)
    pair = Pair()
    with patch.object(pair.node(pair.second).sharding.replication.anti_entropy.slices, "add") as add:
        pair.run(3.0)
    assert 0 < add.call_count < 5


def test_a_replica_catches_up_if_a_slot_is_too_large_to_list():
    pair = Pair()
    link = type(pair.replication.replicator.link_to(pair.second))
    ask = link.ask

    def refusing(each, request, *arguments, **options):
        if isinstance(request, SlotDiffRequest):
            raise MessageTooLargeError("too large")
        return ask(each, request, *arguments, **options)

    pair.copy.drop_slot(slot_of(b"t"))
    with patch.object(link, "ask", refusing):
        pair.wait(lambda: versions(pair.copy) == versions(pair.own), step=0.1)


def test_nothing_is_compared_below_feature_level_8():
    pair = Pair("cluster.max_feature_level=7")
    pair.run(2.0)
    assert (pair.state.feature_level, pair.replication.repair.rounds) == (7, 0)


@pytest.mark.parametrize(("slot", "records"), [(SLOTS, b""), (0, b"short")])
def test_a_malformed_request_is_refused(slot, records):
    assert isinstance(slot_diff(make(), SlotDiffRequest(slot, "default", records)), GenericError)

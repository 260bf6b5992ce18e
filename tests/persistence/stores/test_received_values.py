"""A large value from another node is logged as it has arrived, and without delaying the changes that follow it."""

import pytest

from hypercache.changes._large_values import LargeValues
from hypercache.persistence.stores import log, records
from hypercache.resp.replies import bulks
from hypercache.store import replica
from hypercache.testing.sim.disk import SimulatedDisk
from hypercache.values import encoded
from hypercache.values.lists import List
from tests.changes.pipes import replay
from tests.persistence.stores.nodes import StoreNode, copied

DATA = bytes(encoded(List([b"%1000d" % number for number in range(300)])))


@pytest.fixture(params=["everysec", "always"])
def node(request, monkeypatch):
    monkeypatch.setattr(records, "PERSIST_BATCH_BYTES", 50_000)
    started = StoreNode(SimulatedDisk(), "mode=log", f"fsync={request.param}", "segment=1mb")
    started.settle()
    return started


def receive(node, key=b"k", *, is_string=False):
    values = LargeValues(node.keyspace.free_later)
    value = DATA if is_string else values.add(DATA)
    list(values.steps() or ())
    assert node.store.apply_put(key, value, node.now_ms + 10**6, node.store.next_stamp())


def assert_recovered(node):
    node.settle()
    assert node.again("mode=log", "segment=1mb", disk=copied(node.disk)).held() == node.held()


@pytest.mark.parametrize("part_bytes", [100_000, len(DATA), len(DATA) - 1])
@pytest.mark.parametrize("change", ["none", "string", "delta"])
def test_it_is_not_serialized_again(node, monkeypatch, part_bytes, change):
    monkeypatch.setattr(records, "PERSIST_PART_BYTES", part_bytes)
    store = node.store
    store.put(b"before", b"v")
    receive(node, is_string=change == "string")
    if change == "delta":
        record = store.record(b"k")
        assert store.apply_commands(b"k", bulks([b"RPUSH", b"k", b"x"]), record.deadline, store.next_stamp(), record.stamp, replay)
    store.apply_put(b"after", b"v", 0, store.next_stamp())
    with monkeypatch.context() as patch:
        patch.setattr(replica, "encoded", lambda _: pytest.fail("it was serialized again"))
        node.turn()
        node.work()
    assert_recovered(node)


@pytest.mark.parametrize("change", [lambda store: store.delete(b"k"), lambda store: store.put(b"k", b"v" * 10_000)])
def test_it_is_not_logged_if_it_was_replaced(node, change):
    receive(node)
    change(node.store)
    assert_recovered(node)
    assert node.kept._segments.size < len(DATA)


def test_only_a_limited_size_waits_in_its_serialized_form(node, monkeypatch):
    monkeypatch.setattr(log, "PERSIST_ARRIVALS_MAX_BYTES", len(DATA))
    for key in (b"a", b"b"):
        receive(node, key)
    assert list(node.kept._log._pending["default"].arrivals) == [b"a"]
    assert_recovered(node)


@pytest.mark.parametrize("fsync", ["no", "everysec"])
@pytest.mark.parametrize("is_string", [False, True])
def test_a_kill_loses_no_change_of_an_earlier_iteration(fsync, is_string):
    node = StoreNode(SimulatedDisk(), "mode=log", f"fsync={fsync}", "segment=16mb")
    node.settle()
    receive(node, is_string=is_string)
    node.turn()
    node.store.put(b"acknowledged", b"v")
    node.turn()
    assert node.again("mode=log", "segment=1mb", disk=copied(node.disk)).held() == node.held()


def test_it_is_written_without_a_copy(monkeypatch):
    monkeypatch.setattr(records, "PERSIST_BATCH_BYTES", 50_000)
    batch = records.Batch()
    batch.put(b"default", b"before", b"v", 0, 1)
    batch.put_received(b"default", b"k", DATA, 0, 2)
    batch.put(b"default", b"after", b"v", 0, 3)
    assert [each is DATA for each in batch.take_buffers().buffers] == [False, True, False]


def test_stop_waits_for_it(node):
    receive(node)
    node.turn()
    held = node.held()
    node.stop()
    assert node.again("mode=log", "segment=1mb").held() == held

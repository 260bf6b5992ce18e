"""The files of a store that was dropped do not fill a later store of its name."""

from hypercache.testing.sim.disk import SimulatedDisk
from tests.persistence.stores.nodes import StoreNode, copied

ALWAYS = ("mode=log", "fsync=always", "segment=65536")
NAME = "sure"


def defined(node, created):
    assert node.keyspace.define(NAME, maxmemory=0, policy=node.keyspace.policy, ttl_ms=0, level="quorum", created=created)
    return node.keyspace.stores[NAME]


def test_store_keeps_its_data_when_an_earlier_definition_is_replayed():
    node = StoreNode(SimulatedDisk(), *ALWAYS)
    defined(node, 3).put(b"old", b"1")
    node.settle()
    node.keyspace.drop(NAME, None, created=3)
    defined(node, 7).put(b"new", b"2")
    node.settle()
    for boot in (2, 3):
        node = node.again(*ALWAYS, boot=boot, disk=copied(node.disk))
        assert defined(node, 3).get(b"old") is None
        node.keyspace.drop(NAME, None, created=3)
        store = defined(node, 7)
        assert (store.get(b"old"), store.get(b"new")) == (None, b"2")
        node.settle()


def test_store_recreated_while_the_node_was_down_starts_empty():
    node = StoreNode(SimulatedDisk(), *ALWAYS)
    defined(node, 3).put(b"old", b"1")
    node.settle()
    again = node.again(*ALWAYS, disk=copied(node.disk))
    assert defined(again, 7).get(b"old") is None

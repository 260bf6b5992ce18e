"""SWAPDB: its effect on connected, watching and blocked clients, and after a restart."""

import pytest
from twisted.internet.task import Clock

from hypercache.resp.execution.blocking import WaitQueues
from hypercache.resp.replies import NIL2, OK, bulk, null_array
from hypercache.testing.sim.disk import SimulatedDisk
from tests.persistence.stores.nodes import StoreNode, client_of
from tests.resp.client_port import Door
from tests.resp.exchange import NOW_MS, EngineClient
from tests.routing.routes import RouterNet

REFUSED = b"-ERR SWAPDB is not allowed in cluster mode"


def test_clients_find_the_other_stores_keys_with_their_deadlines() -> None:
    door = Door(2)
    one, other = door.clients
    other.run("SELECT", 1)
    one.run("SET", "k", "first", "PXAT", NOW_MS + 5000)
    other.run("RPUSH", "l", "a")
    assert one.run("SWAPDB", 0, 1) == OK
    assert (one.run("GET", "k"), one.run("LLEN", "l")) == (NIL2, b":1\r\n")
    assert (other.run("GET", "k"), other.run("PEXPIRETIME", "k")) == (bulk(b"first"), b":%d\r\n" % (NOW_MS + 5000))
    assert one.run("SWAPDB", 1, 1) == OK
    assert one.run("DBSIZE") == b":1\r\n"


@pytest.mark.parametrize("held_in", [0, 1])
def test_swapdb_invalidates_a_watched_key_present_in_either_store(held_in: int) -> None:
    client = EngineClient()
    for number in {held_in, 0}:
        client.run("SELECT", number)
        if number == held_in:
            client.run("SET", "k", 1)
    client.run("SELECT", 0)
    for key, reply in (("k", null_array(2)), ("neither", b"*1\r\n+PONG\r\n")):
        for command in (("WATCH", key), ("SWAPDB", 0, 1), ("MULTI",), ("PING",)):
            client.run(*command)
        assert client.run("EXEC") == reply


def test_swapdb_wakes_a_blocked_client() -> None:
    door = Door(2)
    waiter, other = door.clients
    clock = Clock()
    door.first.server.waiting = WaitQueues(door.first.server, clock)
    assert waiter.run("BLPOP", "l", 0) == b""
    other.run("SELECT", 1)
    other.run("RPUSH", "l", "a")
    other.run("SWAPDB", 0, 1)
    clock.advance(0)
    assert waiter.session.blocked is None
    assert other.run("EXISTS", "l") == b":0\r\n"


def test_invalid_db_index_is_refused() -> None:
    client = EngineClient()
    assert client.run("SWAPDB", "a", 1) == b"-ERR invalid first DB index\r\n"
    assert client.run("SWAPDB", 1, "") == b"-ERR invalid second DB index\r\n"
    assert client.run("SWAPDB", 0, 16) == b"-ERR DB index is out of range\r\n"


def test_swapdb_is_refused_in_a_cluster() -> None:
    assert RouterNet(2).nodes[1].client().run("SWAPDB", 0, 1).startswith(REFUSED)


@pytest.mark.medium
def test_swapdb_survives_a_restart() -> None:
    node = StoreNode(SimulatedDisk(), "mode=log", "fsync=always")
    client = client_of(node)
    for command in (("MSET", "both", "a", "first", 1), ("SELECT", 1), ("MSET", "both", "b", "second", 1)):
        client.run(*command)
        node.settle()
    client.run("SWAPDB", 0, 1)
    node.settle()
    again = StoreNode(node.disk, "mode=log", "fsync=always", boot=2)
    again.settle()
    stores = [again.keyspace.by_index(number) for number in (0, 1)]
    held = [{key: store.get(key) for key in list(store.keys())} for store in stores if store is not None]
    assert held == [{b"both": b"b", b"second": b"1"}, {b"both": b"a", b"first": b"1"}]

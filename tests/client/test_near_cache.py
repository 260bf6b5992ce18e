"""The client's near cache: never older than a received invalidation or the client's own write."""

import pytest

from hypercache.resp.replies import OK, bulk, error
from tests.client.world import outcome


@pytest.fixture
def client(world, make):
    world.value = b"old"
    world.a.replies |= {b"GET": lambda _: bulk(world.value), b"SET": lambda _: OK, b"FLUSHALL": lambda _: OK}
    return make("a", near_cache=2)


def read(world, client, key="x"):
    asked = client.get(key)
    world.turn()
    return outcome(asked)


def test_a_value_is_read_once_until_it_changes(world, client):
    assert [read(world, client) for _ in range(3)] == [b"old"] * 3
    assert world.a.names() == [b"GET"]
    world.value = b"new"
    [wire] = world.a.wires
    wire.connection.dataReceived(b">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nx\r\n")
    assert read(world, client) == b"new"


@pytest.mark.parametrize("command", ["SET x new", "DEL x", "FLUSHALL", "EVAL return 1 x"])
def test_client_reads_its_own_writes(world, client, command):
    read(world, client)
    # The reply to an earlier read arrives together with the write's reply.
    client.get("x")
    name, *rest = command.split()
    rest = ["return", 1, "x"] if name == "EVAL" else rest
    seen = []
    client.execute(name, *rest).addCallback(lambda _: client.get("x").addCallback(seen.append))
    world.value = b"new"
    world.turn()
    assert seen == [b"new"]


def test_reply_older_than_an_invalidation_is_not_cached(world, client):
    read(world, client, "other")
    world.a.replies[b"GET"] = lambda _: None
    asked = client.get("x")
    world.turn()
    [wire] = world.a.wires
    wire.connection.dataReceived(b">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nx\r\n$3\r\nold\r\n")
    assert outcome(asked) == b"old"
    wire.is_silent = False
    world.a.replies[b"GET"] = lambda _: bulk(b"new")
    assert read(world, client) == b"new"


def test_lost_connection_clears_the_cache(world, client):
    read(world, client)
    world.value = b"new"
    [wire] = world.a.wires
    wire.end()
    assert read(world, client) == b"new"


def test_least_recently_read_keys_are_evicted(world, client):
    for key in ("x", "y", "x", "z", "x"):
        read(world, client, key)
    assert [request[1] for request in world.a.asked if request[0] == b"GET"] == [b"x", b"y", b"z"]
    read(world, client, "y")
    assert world.a.names() == [b"GET"] * 4


def test_read_during_a_write_retry_is_not_cached(world, client):
    read(world, client, "other")
    replies = iter([error("TRYAGAIN x"), OK])
    world.a.replies[b"SET"] = lambda _: next(replies)
    written = client.set("x", "new")
    assert read(world, client) == b"old"
    world.value = b"new"
    world.turn(1)
    assert outcome(written) is True
    assert read(world, client) == b"new"

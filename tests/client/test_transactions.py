"""Client transactions."""

import pytest
from twisted.internet.defer import Deferred

from hypercache.errors import CommandError, ConflictError, HyperCacheError, LinkLostError
from hypercache.resp.replies import OK, array, error, integer, simple
from tests.client.world import outcome


@pytest.fixture
def client(world, make):
    for server in world.servers.values():
        server.replies |= dict.fromkeys([b"SET", b"INCR", b"GET"], lambda _: simple(b"QUEUED"))
        server.replies |= dict.fromkeys([b"MULTI", b"WATCH", b"UNWATCH"], lambda _: OK)
    return make()


def run(world, coroutine):
    done = Deferred.fromCoroutine(coroutine)
    world.turn()
    return outcome(done)


async def transact(client, *watched):
    async with client.transaction(*watched) as transaction:
        was_set = transaction.set("x", 1)
        number = transaction.execute("INCR", "x")
    return await was_set, await number


def test_transaction_is_sent_at_once_and_each_command_gets_its_reply(world, client):
    client.get("x")
    world.turn()
    world.a.replies[b"EXEC"] = lambda _: array([OK, integer(2)])
    assert run(world, transact(client)) == (True, 2)
    assert world.a.names() == [b"GET", b"MULTI", b"SET", b"INCR", b"EXEC"]
    assert len(world.a.wires) == 1


def test_a_command_that_fails_is_raised_when_the_block_ends(world, client):
    world.a.replies[b"EXEC"] = lambda _: array([OK, error("ERR no integer")])
    assert str(run(world, transact(client))) == "ERR no integer"


def test_aborted_transaction_raises_the_cause_instead_of_execabort(world, client):
    world.a.replies[b"INCR"] = lambda _: error("NOPERM of old")
    world.a.replies[b"EXEC"] = lambda _: error("EXECABORT because of previous errors")
    refusal = run(world, transact(client))
    assert isinstance(refusal, CommandError)
    assert refusal.line == "NOPERM of old"


def test_transaction_follows_moved(world, client):
    world.a.replies[b"SET"] = lambda _: error("MOVED 1 b:6379")
    world.a.replies[b"EXEC"] = lambda _: error("EXECABORT because of previous errors")
    world.b.replies[b"EXEC"] = lambda _: array([OK, integer(2)])
    world.divide((0, 16383, "b"))
    assert run(world, transact(client)) == (True, 2)


def test_outcome_is_unknown_if_the_connection_is_lost(world, client):
    world.a.replies[b"EXEC"] = lambda _: None
    done = Deferred.fromCoroutine(transact(client))
    world.turn()
    world.a.die()
    world.turn()
    assert isinstance(outcome(done), LinkLostError)
    assert b"EXEC" not in world.b.names()


def test_keys_are_watched_on_a_connection_of_its_own(world, client):
    async def raise_(seen):
        async with client.transaction("x") as transaction:
            seen.append(await transaction.read("GET", "x"))
            transaction.set("x", 2)

    world.a.replies[b"EXEC"] = lambda _: array([OK])
    seen = []
    assert run(world, raise_(seen)) is None
    assert seen == [b"QUEUED"]
    assert world.a.names()[-5:] == [b"WATCH", b"GET", b"MULTI", b"SET", b"EXEC"]
    world.a.replies[b"EXEC"] = lambda _: b"_\r\n"
    assert isinstance(run(world, raise_(seen)), ConflictError)
    assert len(world.a.wires) == 2


def test_a_block_that_fails_sends_nothing(world, client):
    async def fail():
        async with client.transaction("x") as transaction:
            transaction.set("x", 1)
            raise ValueError("mine")

    assert isinstance(run(world, fail()), ValueError)
    assert b"SET" not in world.a.names()
    assert [wire.ended for wire in world.a.wires] == [False, True]


def test_awaiting_a_reply_inside_the_block_raises_instead_of_hanging(world, client):
    async def wait():
        async with client.transaction() as transaction:
            await transaction.execute("INCR", "x")

    assert "when its block ends" in str(run(world, wait()))


def test_reading_needs_a_watch(world, client):
    async def read():
        async with client.transaction() as transaction:
            await transaction.read("GET", "x")

    assert isinstance(run(world, read()), HyperCacheError)

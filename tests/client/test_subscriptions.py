"""Client subscriptions, including reconnects."""

import pytest

from hypercache.errors import CommandError, UnreachableError
from hypercache.resp.replies import bulk, error, integer, push
from tests.client.world import outcome


@pytest.fixture
def listening(world, make):
    for server in world.servers.values():
        for verb in (b"SUBSCRIBE", b"PSUBSCRIBE", b"UNSUBSCRIBE"):
            server.replies[verb] = lambda request: b"".join(
                push(3, [bulk(request[0].lower()), bulk(channel), integer(1)]) for channel in request[1:]
            )
    return make()


def publish(server, channel=b"news", data=b"1", pattern=None):
    parts = [b"message", channel, data] if pattern is None else [b"pmessage", pattern, channel, data]
    server.wires[-1].connection.dataReceived(push(3, [*map(bulk, parts)]))


def test_each_message_reaches_all_handlers(world, listening):
    received = []
    done = [
        listening.subscribe("news", lambda *message: received.append(message)),
        listening.subscribe("news", lambda *message: received.append(message)),
        listening.psubscribe("n*", lambda *message: received.append(message)),
    ]
    world.turn()
    assert all(each.called for each in done)
    publish(world.a)
    publish(world.a, b"nuts", b"2", b"n*")
    assert received == [("news", b"1"), ("news", b"1"), ("nuts", b"2")]


def test_client_resubscribes_after_a_lost_connection(world, listening):
    received = []
    listening.subscribe("news", lambda _, data: received.append(data))
    world.turn()
    world.a.die()
    world.turn(1)
    publish(world.b)
    assert received == [b"1"]


def test_failing_handler_does_not_affect_others(world, listening, log_lines):
    received = []

    async def fail(_, __):
        raise ValueError("mine")

    listening.subscribe("news", fail)
    listening.subscribe("news", lambda *_: 1 / 0)
    listening.subscribe("news", lambda _, data: received.append(data))
    world.turn()
    publish(world.a)
    assert received == [b"1"]
    assert len([line for line in log_lines if "a handler of" in line]) == 2


def test_no_messages_after_unsubscribe(world, listening):
    received = []
    listening.subscribe("news", lambda *message: received.append(message))
    world.turn()
    listening.unsubscribe("news")
    world.turn()
    publish(world.a)
    assert received == []
    assert world.a.asked[-2] == [b"UNSUBSCRIBE", b"news"]


def test_refused_subscription_fails_and_others_continue(world, listening):
    received = []
    listening.subscribe("news", lambda *message: received.append(message))
    world.turn()
    agreed = world.a.replies[b"SUBSCRIBE"]
    world.a.replies[b"SUBSCRIBE"] = lambda request: error("NOPERM x") if b"secret" in request else agreed(request)
    refused = listening.subscribe("secret", print)
    world.turn()
    assert isinstance(outcome(refused), CommandError)
    world.turn(1)
    publish(world.a)
    assert received == [("news", b"1")]


def test_subscribe_times_out_without_a_server(world, make):
    world.a.is_up = False
    client = make("a", timeout=1)
    subscribed = client.subscribe("news", print)
    world.turn(1)
    assert isinstance(outcome(subscribed), UnreachableError)

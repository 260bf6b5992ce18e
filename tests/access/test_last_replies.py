"""If the node closes a healthy connection, a command either gets its reply or has no effect."""

import pytest

from tests.access.scripted import Guarded

pytestmark = [pytest.mark.few_slots, pytest.mark.medium]

ROUND_TRIP_SECONDS = 0.2


def received(client):
    return [each for each in client.replies if str(each) != "the connection is closed"]


def cluster_with(level="async"):
    cluster = Guarded(3)
    assert cluster.admin.ask("ACL", "SETUSER", "billing", "~*") == b"OK"
    assert cluster.admin.ask("HYPERCACHE.STORE", "CREATE", "jobs", "LEVEL", level) == b"OK"
    assert cluster.admin.ask("SELECT", "jobs") == b"OK"
    cluster.run(1)
    return cluster


def expiring(cluster, seconds, number=1):
    client = cluster.logged_in("token", number=number)
    assert client.ask("SELECT", "jobs") == b"OK"
    assert client.ask("AUTH", cluster.token_for(seconds, number)) == b"OK"
    return client


@pytest.mark.parametrize("level", ["async", "quorum", "raft"])
@pytest.mark.parametrize("place", ["node", "proxy"])
def test_expiry_at_any_moment_loses_no_reply(level, place):
    cluster = cluster_with(level)
    number, key = cluster.add_proxy() if place == "proxy" else 1, cluster.key_of(2)
    cluster.slow_down(ROUND_TRIP_SECONDS)
    for step in range(12):
        counter, queue = b"{%b}n%d" % (key, step), b"{%b}q%d" % (key, step)
        client = expiring(cluster, 0.05 + step * 0.15, number)
        client.send_all(("INCR", counter), ("BLPOP", queue, 0), ("INCR", counter))
        cluster.run(0.6)
        assert cluster.admin.ask("RPUSH", queue, "job") == 1
        cluster.wait(lambda: client.is_closed, 3)  # noqa: B023
        replies = received(client)
        state = cluster.admin.ask("GET", counter), cluster.admin.ask("LLEN", queue)
        assert (replies, state) in [([1], (b"1", 1)), ([1, [queue, b"job"]], (b"1", 0)), ([1, [queue, b"job"], 2], (b"2", 0))]


@pytest.mark.parametrize("command", ["CLIENT KILL USER billing", "ACL DELUSER billing", "ACL SETUSER billing resetchannels"])
def test_forwarded_write_gets_its_reply_and_no_later_command_runs(command):
    cluster = cluster_with()
    client, key = expiring(cluster, 60), cluster.key_of(2)
    number = client.ask("HELLO", 3)[b"id"]
    client.ask("SUBSCRIBE", "news")
    cluster.slow_down(1, [1], [2])
    client.send_all(("INCR", key), ("ACL", "WHOAMI"), ("INCR", key))
    cluster.run(0.01)
    other = cluster.logged_in("admin", "secret")
    other.send(*command.split())
    cluster.wait(lambda: not cluster.admin.ask("CLIENT", "LIST", "ID", number), 0.5)
    other.send("PUBLISH", "news", "x")
    cluster.wait(lambda: client.is_closed, 2)
    assert (received(client), cluster.admin.ask("GET", key)) == ([1], b"1")


def test_blocked_client_does_not_delay_its_close():
    cluster = Guarded()
    client = cluster.logged_in("token")
    number = client.ask("CLIENT", "ID")
    client.send("BLPOP", "invoice:1", 0)
    cluster.run(0.1)
    cluster.node(1).server.clients.get(number).finish()
    cluster.wait(lambda: client.is_closed, 0.1)
    assert received(client) == []


def test_write_before_an_unsatisfied_wait_gets_its_reply():
    cluster = cluster_with()
    client = expiring(cluster, 0.1)
    cluster.pause(3)
    client.send_all(("INCR", cluster.key_of(1)), ("WAIT", 2, 0))
    cluster.wait(lambda: client.is_closed, 10.2)
    assert client.replies[0] == 1

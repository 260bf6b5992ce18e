"""What a connection has begun ends when its user no longer may begin it."""

import pytest

from tests.access.scripted import Guarded

pytestmark = pytest.mark.few_slots

CASES = [
    ("SUBSCRIBE secret", "resetchannels"),
    ("SUBSCRIBE secret", "-subscribe"),
    ("PSUBSCRIBE s*", "resetchannels &secret"),
    ("PSUBSCRIBE s*", "-psubscribe"),
    ("SSUBSCRIBE secret", "resetchannels"),
    ("SSUBSCRIBE secret", "-@pubsub"),
    ("MONITOR", "-monitor"),
    ("CLIENT TRACKING ON BCAST", "-client|tracking"),
]


def listening(cluster, command, number=1):
    assert cluster.admin.ask("ACL", "SETUSER", "billing", ">password", "+@all") == b"OK"
    assert cluster.admin.ask("ACL", "SETUSER", "first", "on", "nopass", "~*", "&*", "+@all") == b"OK"
    cluster.run(0.1)
    client = cluster.client(number)
    client.send_all(("HELLO", 3, "AUTH", "first", ""), command.split())
    cluster.wait(lambda: len(client.replies) == 2)
    assert not isinstance(client.replies[1], Exception)
    client.replies.clear()
    return client


@pytest.mark.parametrize(("command", "rules"), [*CASES, ("CLIENT IMPORT-SOURCE ON", "-client")])
def test_connection_closes_if_its_user_loses_the_right(command, rules):
    cluster = Guarded()
    assert cluster.admin.ask("CONFIG", "SET", "import-mode", "yes") == b"OK"
    client = listening(cluster, command)
    assert cluster.admin.ask("ACL", "SETUSER", "first", "-flushall") == b"OK"
    assert not client.is_closed
    assert cluster.admin.ask("ACL", "SETUSER", "first", *rules.split()) == b"OK"
    cluster.wait(lambda: client.is_closed, 0.1)


@pytest.mark.parametrize(("command", "rules"), CASES)
@pytest.mark.parametrize(
    ("login", "place"),
    [
        ("AUTH token", "node"),
        ("AUTH billing password", "node"),
        pytest.param("HELLO 3 AUTH default token", "proxy", marks=pytest.mark.medium),
    ],
)
def test_login_without_the_right_gets_its_reply_and_closes(command, rules, login, place):
    cluster = Guarded()
    client = listening(cluster, command, cluster.add_proxy() if place == "proxy" else 1)
    assert cluster.admin.ask("ACL", "SETUSER", "billing", *rules.split()) == b"OK"
    client.send(*login.split())
    cluster.wait(lambda: client.is_closed, 0.1)
    assert client.replies[-1] == b"OK" or client.replies[-1][b"proto"] == 3


@pytest.mark.parametrize("command", dict(CASES))
def test_login_with_the_right_keeps_listening(command):
    cluster = Guarded()
    client = listening(cluster, command)
    assert [client.ask("AUTH", "token") for _ in range(2)] == [b"OK"] * 2
    for name in ("PUBLISH", "SPUBLISH", "SET"):
        cluster.admin.ask(name, "secret", "x")
    cluster.wait(lambda: "secret" in str(client.replies), 1)
    assert not client.is_closed


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.medium)])
@pytest.mark.parametrize("step", [1, -1])
def test_login_in_a_transaction_leaves_no_forbidden_subscription(size, step):
    cluster = Guarded(size)
    client = listening(cluster, "PING")
    assert cluster.admin.ask("ACL", "SETUSER", "billing", "resetchannels") == b"OK"
    queued = [("SUBSCRIBE", "secret"), ("AUTH", "billing", "password")][::step]
    client.send_all(["MULTI"], ("INCR", cluster.key_of(size)), *queued, ["EXEC"])
    cluster.run(1)
    assert cluster.admin.ask("PUBLISH", "secret", "x") == 0

"""AUTH and HELLO with authenticators: their order, their failures, their limits, and the expiry of a login."""

import random

import pytest
from twisted.logger import capturedLogs, eventAsText, formatEvent

from hypercache.access import Login
from hypercache.access._limits import ATTEMPT_SECONDS, ATTEMPTS_MAX_COUNT, CREDENTIALS_MAX_BYTES
from hypercache.errors import AuthenticationError
from tests.access.scripted import WRONGPASS, Guarded

pytestmark = pytest.mark.few_slots


@pytest.fixture
def cluster():
    return Guarded()


@pytest.mark.parametrize("login", [("AUTH", "token"), ("AUTH", "anyone", "token"), ("HELLO", 3, "AUTH", "default", "token")])
@pytest.mark.parametrize("place", ["node", "cluster port", "proxy"])
def test_commands_behind_a_login_run_with_its_user(cluster, login, place):
    number = cluster.add_proxy() if place == "proxy" else 1
    client = cluster.client(number, clustered=place == "cluster port")
    replies = client.send_all(login, ("SET", "invoice:1", "x" * 20_000), ("GET", "other"), ("ACL", "WHOAMI"))
    cluster.wait(lambda: len(replies) == 4)
    assert [replies[1], str(replies[2])[:6], replies[3]] == [b"OK", "NOPERM", b"billing"]
    replies.clear()
    assert client.ask("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[0] == b"10.0.0.1"


def test_hello_changes_the_connection_only_if_the_login_succeeds(cluster):
    client = cluster.logged_in("admin", "secret")
    assert str(client.ask("HELLO", 3, "AUTH", "default", "refused", "SETNAME", "app")) == WRONGPASS
    assert (client.ask("CLIENT", "GETNAME"), client.ask("HGETALL", "other")) == (None, [])
    assert client.ask("HELLO", 3, "AUTH", "default", "token", "SETNAME", "app")[b"proto"] == 3
    assert (client.ask("CLIENT", "GETNAME"), client.ask("HGETALL", "invoice:1")) == (b"app", {})
    assert str(client.ask("GET", "other")).startswith("NOPERM")


def test_local_password_reaches_no_authenticator(cluster):
    cluster.logged_in("admin", "secret")
    assert cluster.first.calls == []


def test_invalid_token_does_not_become_the_open_default_user(cluster):
    assert cluster.admin.ask("ACL", "SETUSER", "default", "on") == b"OK"
    assert cluster.logged_in("default", "token").ask("ACL", "WHOAMI") == b"billing"
    assert {str(cluster.ask(1, "AUTH", *each)) for each in (["refused"], ["default", "refused"])} == {WRONGPASS}


FAILURES = [ZeroDivisionError(), "billing", True, Login(b"billing"), Login("billing", float("nan")), Login("billing", "never")]


@pytest.mark.parametrize("result", [None, *FAILURES])
def test_next_authenticator_decides_if_one_declines_or_fails(cluster, result):
    cluster.first.results[b"odd"] = result
    with capturedLogs() as logs:
        assert str(cluster.ask(1, "AUTH", "odd")) == WRONGPASS
        cluster.second.results[b"odd"] = Login("admin", float("inf"))
        assert cluster.logged_in("odd").ask("ACL", "WHOAMI") == b"admin"
    assert ("the authenticator first has failed" in map(formatEvent, logs)) == (result is not None)


@pytest.mark.parametrize(
    ("result", "reason"),
    [
        (None, "first: it is revoked"),
        (Login("missing"), "first: the user 'missing' does not exist or is disabled"),
        (Login("default"), "first: the user 'default' does not exist or is disabled"),
        (Login("billing", 1), "first: the credentials have expired"),
    ],
)
def test_refusal_is_final_and_only_the_logs_have_its_reason(cluster, result, reason):
    cluster.first.results[b"refused"] = result or cluster.first.results[b"refused"]
    client = cluster.client(1)
    with capturedLogs() as logs:
        assert str(client.ask("AUTH", "refused")) == WRONGPASS
    assert str(client.ask("GET", "invoice:1")).startswith("NOAUTH")
    assert (cluster.second.calls, cluster.events[0].reason) == ([], reason)
    assert any(formatEvent(each).endswith(reason) for each in logs)
    assert b"auth" in cluster.admin.ask("ACL", "LOG")[0]


def test_oversized_credentials_and_those_of_a_transaction_reach_no_authenticator(cluster):
    assert str(cluster.admin.ask("AUTH", "x" * (CREDENTIALS_MAX_BYTES + 1))) == WRONGPASS
    *_, (reply,) = (cluster.admin.ask(*each) for each in (["MULTI"], ["AUTH", "anyone", "token"], ["EXEC"]))
    assert (str(reply), cluster.first.calls) == (WRONGPASS, [])


def test_hung_authenticator_gets_limited_calls_and_delays_no_other(cluster):
    clients = [cluster.client(1) for _ in range(ATTEMPTS_MAX_COUNT + 5)]
    for client in clients:
        client.send("AUTH", "later")
    cluster.run(0.1)
    clients.pop(0).close()
    cluster.run(0.1)
    assert len(cluster.first.pending) == ATTEMPTS_MAX_COUNT
    assert cluster.logged_in("admin", "secret").ask("PING") == b"PONG"
    cluster.first.pending[1].callback(Login("billing"))
    cluster.run(0.1)
    assert (clients.pop(0).replies, len(cluster.first.pending)) == ([b"OK"], ATTEMPTS_MAX_COUNT + 1)
    cluster.run(ATTEMPT_SECONDS)
    # The attempts now hang at the second authenticator.
    assert all(each.called for each in cluster.first.pending)
    assert cluster.logged_in("token").ask("PING") == b"PONG"
    cluster.run(ATTEMPT_SECONDS)
    assert {str(each.replies.pop()) for each in clients} == {WRONGPASS}
    assert cluster.events[-1].reason == "second: no answer within 5 s"


@pytest.mark.parametrize("command", [("PING",), ("BLPOP", "invoice:queue", 0), ("SUBSCRIBE", "news")])
def test_connection_is_closed_at_the_expiry(cluster, command):
    client = cluster.logged_in(cluster.token_for(2))
    client.send(*command)
    cluster.run(1.8)
    assert not client.is_closed
    cluster.run(0.3)
    assert client.is_closed
    assert [(each.event, each.user, each.subject) for each in cluster.events] == [
        (event, "billing", "alice") for event in ("login", "expired")
    ]


def test_deleting_the_user_closes_its_connections(cluster):
    client = cluster.logged_in("token")
    assert cluster.admin.ask("ACL", "DELUSER", "billing") == 1
    cluster.run(0.1)
    assert client.is_closed


def test_stop_cancels_the_attempts_and_closes_the_authenticators(cluster):
    cluster.client(1).send("AUTH", "later")
    cluster.run(0.1)
    cluster.stop(1)
    assert (cluster.first.pending[0].called, cluster.first.closed, cluster.second.closed) == (True, 1, 1)


@pytest.mark.parametrize("seed", range(3))
def test_connection_has_the_user_and_the_expiry_of_its_last_accepted_login(cluster, seed):
    rng, wall = random.Random(seed), cluster.world.machines[1].wall
    client, user, expires = cluster.client(1), None, None
    for _ in range(60):
        if expires is not None and expires - wall() < 0.2:
            cluster.run(0.3)
            assert client.is_closed
            client, user, expires = cluster.client(1), None, None
        action = rng.choice(["token", "token", "password", "refused", "unknown", "reset", "wait", "wait"])
        if action == "token":
            seconds = rng.uniform(0.3, 1)
            user, expires = b"billing", wall() + seconds
            assert client.ask("AUTH", cluster.token_for(seconds)) == b"OK"
        elif action == "password":
            assert client.ask("AUTH", "admin", "secret") == b"OK"
            user, expires = b"admin", None
        elif action == "reset":
            assert client.ask("RESET") == b"RESET"
            user, expires = None, None
        elif action == "wait":
            cluster.run(0.5 if expires is None else min(0.5, expires - wall() - 0.1))
        else:
            assert str(client.ask("AUTH", action)) == WRONGPASS
        reply = client.ask("ACL", "WHOAMI")
        assert reply == user or (user is None and str(reply).startswith("NOAUTH"))
        assert (client.ask("GET", "other") is None) == (user == b"admin")


TOKEN = "eyJhbGciOiJFUzI1NiJ9.eyJzdWIiOiJhZGEifQ.c2lnbmF0dXJl"


@pytest.mark.parametrize(
    "name", [TOKEN, f"Bearer {TOKEN}", "ewogImFsZyI6ICJFUzI1NiIKfQ.ewogInN1YiI6ICJhIgp9.c2lnbmF0dXJl", "secret"]
)
@pytest.mark.parametrize("kind", [None, AuthenticationError, ValueError])
def test_token_or_password_that_is_sent_as_the_name_is_in_no_log(cluster, name, kind):
    cluster.first.results[b"x"] = kind and kind(f"cn={name} is unknown")
    client = cluster.client(1)
    with capturedLogs() as logs:
        client.ask("AUTH", name, "x")
        client.ask("HELLO", 3, "AUTH", name, "x")
    entries = str(cluster.admin.ask("ACL", "LOG"))
    assert "(redacted)" in entries
    assert name[-6:] not in entries + str(cluster.events) + "".join(map(eventAsText, logs))


def test_acl_log_has_an_ordinary_name(cluster):
    cluster.client(1).ask("AUTH", "eyal.ewing", "x")
    assert "eyal.ewing" in str(cluster.admin.ask("ACL", "LOG"))

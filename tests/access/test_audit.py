"""The events of the audit log."""

from __future__ import annotations

import pytest

from hypercache.resp.acl._audit import is_audited
from tests.access.scripted import Guarded
from tests.access.tokens import key

pytestmark = pytest.mark.few_slots


@pytest.fixture
def cluster():
    return Guarded()


def commands(cluster):
    return [(each.command, *each.arguments) for each in cluster.events if each.event == "command"]


def test_logins_failures_and_denials_name_the_user_and_the_subject(cluster):
    client = cluster.client(1)
    for command in ("GET a", "AUTH admin wrong", "AUTH token", "GET invoice:1", "GET other", "CONFIG GET dir", "AUTH admin secret"):
        client.ask(*command.split())
    assert [(each.event, each.user, each.subject, each.authenticator or each.object) for each in cluster.events] == [
        ("denied", "", "", "get"),
        ("login-failed", "admin", "", ""),
        ("login", "billing", "alice", "first"),
        ("denied", "billing", "alice", "other"),
        ("denied", "billing", "alice", "config|get"),
        ("login", "admin", "", "password"),
    ]
    assert all(each.node and each.address and each.client and each.time.endswith("+00:00") for each in cluster.events)


@pytest.mark.parametrize("place", ["node", "proxy", "raft store", "transaction", "pause"])
def test_each_command_is_reported_once_by_the_member_of_its_client(place):
    cluster = Guarded(3, "cluster.sharding=off")
    number = cluster.add_proxy() if place == "proxy" else 3
    client = cluster.logged_in("admin", "secret", number=number)
    if place == "raft store":
        assert client.ask("HYPERCACHE.STORE", "CREATE", "locks", "LEVEL", "raft") == b"OK"
        assert client.ask("SELECT", "locks") == b"OK"
    if place == "pause":
        assert client.ask("CLIENT", "PAUSE", 200, "WRITE") == b"OK"
    node, cluster.events[:] = cluster.events[-1].node, []
    sent = [("SET", "a", 1), ("flushdb",), ("GET", "a"), ("flushall", "SYNC"), ("swapdb", "0", "1"), ("slowlog", "reset")]
    sent = [("MULTI",), *sent, ("EXEC",)] if place == "transaction" else sent
    replies = client.send_all(*sent)
    cluster.wait(lambda: len(replies) == len(sent))
    assert commands(cluster) == [("flushdb",), ("flushall", "SYNC"), ("swapdb", "0", "1"), ("slowlog|reset",)]
    assert {(each.node, each.user, each.context) for each in cluster.events} == {
        (node, "admin", "multi" * (place == "transaction"))
    }


def test_no_administrative_command_passes_the_compiled_engine_unseen(cluster):
    table = cluster.world.machines[1].node.clients.table
    entries = [each for entry in table.commands.values() for each in entry.subcommands.values() or [entry] if is_audited(each)]
    assert {"shutdown", "migrate", "function|load", "script|flush", "hypercache.node|remove"} <= {each.name for each in entries}
    for entry in entries:
        words = entry.name.split("|")
        request = [*words, *["1"] * (entry.min_arguments - len(words))]
        # Only a command that the compiled engine may call has to run.
        for each in [request] if entry.direct else [["MULTI"], request, ["DISCARD"]]:
            cluster.admin.ask(*each)
    assert [each[0] for each in commands(cluster)] == [each.name for each in entries]


def test_internal_command_of_a_client_is_reported():
    cluster = Guarded(1, "cluster.sharding=off")
    cluster.admin.ask("HYPERCACHE.BATCH", 0, 0, 1, "FLUSHDB")
    assert commands(cluster) == [("hypercache.batch",)]


def test_flush_in_a_script_is_reported():
    # Scripts must return to the greenlet that has built the cluster, which rules the fixture out.
    cluster = Guarded()
    for _ in range(3):
        assert cluster.admin.ask("EVAL", "redis.call('set', 'a', 1) return redis.call('flushdb')", 0) == b"OK"
    assert [(each.command, each.user, each.store, each.context) for each in cluster.events] == [
        ("flushdb", "admin", "default", "lua")
    ] * 3


def test_no_event_has_a_password_a_token_or_a_value():
    cluster, token = Guarded(), key("a").token()
    for command in (
        ("AUTH", "hidden"),
        ("AUTH", token, "hidden"),
        ("ACL", "SETUSER", "billing", ">hidden"),
        ("AUTH", "hidden", "billing"),
        ("HELLO", 2, "AUTH", "admin", "hidden"),
        ("ACL", "SETUSER", "app", "on", ">hidden", "<hidden", "#hidden", "hidden", "(~a >hidden)", "~app:*", "+get"),
        ("ACL", "SETUSER", ">hidden"),
        ("ACL", "SETUSER", "app on >hidden", "(>hidden ~a)", "~* <hidden"),
        ("CONFIG", "SET", "requirepass hidden", ""),
        ("REPLICAOF", "redis://app:hidden@10.0.0.1", "x"),
        ("HYPERCACHE.BATCH", 0, 0, 1, "hidden"),
        ("ACL", "DRYRUN", "admin", "SET", "a", "hidden"),
        ("CONFIG", "SET", "requirepass", "hidden", "masterauth", "hidden"),
        ("CONFIG", "SET", "maxmemory", "requirepass", "hidden"),
        ("FUNCTION", "LOAD", "hidden"),
        ("FUNCTION", "RESTORE", "hidden"),
        ("MIGRATE", "127.0.0.1", 1, "missing", 0, 1, "AUTH", "hidden"),
        ("HYPERCACHE.METADATA", "SET", "plugin", "name", "hidden", "hidden"),
    ):
        before = len(cluster.events)
        cluster.admin.ask(*command)
        assert len(cluster.events) == before + 1, command
    cluster.logged_in("token").ask("SET", "other", "hidden")
    assert "hidden" not in repr(cluster.events)
    assert token[:20] not in repr(cluster.events)
    assert commands(cluster)[1] == ("acl|setuser", "app", "on", *["(redacted)"] * 5, "~app:*", "+get")
    assert ("config|set", "requirepass", "masterauth") in commands(cluster)


def test_name_stays_text_of_a_limited_length(cluster):
    for name in (b'Zo\xc3\xab\n{"event":"login"}\xff', b"x" * 10_000):
        cluster.ask(1, "AUTH", name, "wrong")
    assert [each.user for each in cluster.events] == ['Zoë\n{"event":"login"}\\xff', "x" * 256 + "…"]

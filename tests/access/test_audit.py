"""The events of the audit log."""

import pytest

from hypercache.persistence.stores.fsync_guard import MISCONF
from hypercache.persistence.stores.log import NOT_KEPT
from hypercache.raft_stores.gateway import NO_LEADER, UNKNOWN
from hypercache.resp.acl._audit import is_audited, outcome_of
from hypercache.resp.execution.call import INTERNAL_ERROR_LINE
from hypercache.resp.replies import error
from hypercache.routing.flush import _INCOMPLETE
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


def outcomes(cluster):
    return [(each.command, each.outcome, each.error) for each in cluster.events if each.event == "command"]


def member_without_keys(place):
    """Return a cluster, and the number of a member that forwards the commands of its clients."""
    cluster = Guarded(1 if place == "alone" else 2, "cluster.sharding=off")
    return cluster, 1 if place == "alone" else cluster.add_proxy() if place == "proxy" else 3 - cluster.primary()


OUTCOMES = {
    "FLUSHALL": [("flushall", "ok", "")],
    "FLUSHDB WRONG": [("flushdb", "failed", "ERR")],
    "CONFIG SET maxmemory much": [("config|set", "failed", "ERR")],
    "ACL SETUSER app +nothing; ACL SETUSER app +get": [("acl|setuser", "failed", "ERR"), ("acl|setuser", "ok", "")],
    "SCRIPT KILL; FUNCTION KILL": [("script|kill", "failed", "NOTBUSY"), ("function|kill", "failed", "NOTBUSY")],
    "MULTI; FLUSHALL; DISCARD": [("flushall", "discarded", "")],
    "MULTI; FLUSHALL; DISCARD; MULTI; PING; EXEC": [("flushall", "discarded", "")],
    "MULTI; FLUSHALL; RESET": [("flushall", "discarded", "")],
    "MULTI; FLUSHALL; QUIT": [("flushall", "discarded", "")],
    "MULTI; FLUSHDB; GET; FLUSHALL; EXEC": [("flushdb", "discarded", ""), ("flushall", "discarded", "")],
    "MULTI; FLUSHDB; EXEC NOW": [("flushdb", "discarded", "EXECABORT")],
    "WATCH a; SET a 1; MULTI; FLUSHDB; EXEC": [("flushdb", "discarded", "")],
    "HELLO 3; WATCH a; SET a 2; MULTI; FLUSHDB; EXEC": [("flushdb", "discarded", "")],
    "MULTI; SAVE; EXEC": [("save", "failed", "ERR")],
    "MULTI; SET a x; INCR a; CONFIG SET maxmemory much; FLUSHDB; INCR a; EXEC": [
        ("config|set", "failed", "ERR"),
        ("flushdb", "ok", ""),
    ],
    "CLIENT REPLY OFF; FLUSHDB WRONG; FLUSHDB": [("flushdb", "failed", "ERR"), ("flushdb", "ok", "")],
}


@pytest.mark.parametrize("place", ["alone", "node", "proxy"])
def test_command_has_its_outcome_and_its_user(place):
    cluster, number = member_without_keys(place)
    for sent, expected in OUTCOMES.items():
        client = cluster.logged_in("admin", "secret", number=number)
        cluster.events.clear()
        client.send_all(*map(str.split, sent.split(";")))
        cluster.run(0.3)
        assert (outcomes(cluster), {each.user for each in cluster.events}) == (expected, {"admin"}), sent


def test_error_after_which_the_command_may_have_run_is_no_failure():
    lines = (UNKNOWN, NOT_KEPT, _INCOMPLETE, INTERNAL_ERROR_LINE, NO_LEADER, MISCONF)
    assert [outcome_of(error(each))["outcome"] for each in lines] == [*["unknown"] * 4, "failed", "failed"]


def test_commands_of_a_closed_connection_that_have_not_begun_are_discarded(cluster):
    queuing, paused = (cluster.logged_in("admin", "secret") for _ in range(2))
    queuing.send_all(("MULTI",), ("FLUSHDB",))
    cluster.run(5)
    cluster.admin.ask("CLIENT", "PAUSE", 5000, "WRITE")
    paused.send("FLUSHALL")
    cluster.run(0.1)
    for client in (queuing, paused):
        client.close()
        cluster.run(0.1)
    assert outcomes(cluster) == [("client|pause", "ok", ""), ("flushdb", "discarded", ""), ("flushall", "discarded", "")]


def test_command_that_takes_long_is_reported_before_its_outcome():
    cluster, number = member_without_keys("proxy")
    client = cluster.logged_in("admin", "secret", number=number)
    cluster.pause(1, 2)
    client.send("FLUSHDB")
    cluster.run(1.5)
    assert outcomes(cluster) == [("flushdb", "pending", "")]
    client.close()
    cluster.run(0.1)
    assert outcomes(cluster)[1:] == [("flushdb", "unknown", "")]
    assert cluster.events[-1].time == cluster.events[-2].time


@pytest.mark.parametrize(
    "rules",
    [
        [*(f"~app:{each}" for each in range(40)), "+@all"],
        [*(f"~app:{each}" for each in range(3000)), "+@all"],
        [f"({'~app:key ' * 100}+@all)"],
        ["(", "~app", "allcommands)"],
    ],
)
def test_all_rules_of_a_user_are_shown(cluster, rules):
    cluster.admin.ask("ACL", "SETUSER", "app", *rules)
    assert commands(cluster) == [("acl|setuser", "app", *rules)]


def test_rules_beyond_the_limit_are_counted_and_the_last_ones_are_shown(cluster):
    rules = [*["~" + "k" * 1000] * 1000, f"({'~app:key ' * 2000}+@all)"]
    cluster.admin.ask("ACL", "SETUSER", "app", *rules)
    (event,) = cluster.events
    assert (event.arguments[0], event.arguments[-1][-6:], len(event.arguments) + event.omitted) == ("app", "+@all)", 1002)
    assert sum(map(len, event.arguments)) < 256 * 1024


def test_all_parameters_and_deleted_users_are_shown(cluster):
    names = [f"name{each}" for each in range(50)]
    cluster.admin.ask("ACL", "DELUSER", *names)
    cluster.admin.ask("CONFIG", "SET", *(word for name in names for word in (name, "hidden")))
    assert commands(cluster) == [("acl|deluser", *names), ("config|set", *names)]


def test_command_in_a_script_has_its_outcome():
    cluster = Guarded()
    cluster.admin.ask("EVAL", "redis.pcall('flushdb', 'wrong') return redis.call('flushdb')", 0)
    cluster.admin.ask("EVAL_RO", "return redis.call('flushall')", 0)
    assert outcomes(cluster) == [("flushdb", "failed", "ERR"), ("flushdb", "ok", ""), ("flushall", "failed", "ERR")]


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


def test_opaque_token_as_the_name_is_hidden_and_a_long_name_is_not(cluster):
    tokens = ["hvs.CAESIJ5x8mQz3LkP0aVb7RtYw2Nc", "9f86d081884c7d659a2feaa0c55ad015", "550e8400-e29b-41d4-a716-446655440000"]
    names = ["firstname.lastname2024@example.org", "billing-service-production-2"]
    for name in (*tokens, *names):
        cluster.ask(1, "AUTH", name, "refused")
    assert [each.user for each in cluster.events] == [*["(redacted)"] * 3, *names]


def test_name_stays_text_of_a_limited_length(cluster):
    for name in (b'Zo\xc3\xab\n{"event":"login"}\xff', b"x" * 10_000):
        cluster.ask(1, "AUTH", name, "wrong")
    assert [each.user for each in cluster.events] == ['Zoë\n{"event":"login"}\\xff', "x" * 256 + "…"]

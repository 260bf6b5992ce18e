"""A forwarded command keeps its client, in the audit log and in the command logs."""

from itertools import count

import pytest

from hypercache.access import Login
from hypercache.slots import slot_of
from tests.access.scripted import Guarded
from tests.plugins.async_plugin import COMMANDS

pytestmark = pytest.mark.few_slots

FLUSH = "redis.call('flushdb')"


class Forwarded(Guarded):
    """Has a member that forwards commands to `target`."""

    def __init__(self, place, *settings):
        super().__init__(2, *settings, commands=COMMANDS)
        self.target = self.primary()
        self.source = self.add_proxy() if place == "proxy" else 3 - self.target

    def person(self, subject, user="admin", store=None):
        """Return a client of `source`, and its identity as the audit log has it at the login."""
        self.first.results[subject.encode()] = Login(user, subject=subject)
        client = self.logged_in(subject, number=self.source)
        login = self.events[-1]
        assert client.ask("CLIENT", "SETNAME", subject) == b"OK"
        assert store is None or client.ask("SELECT", store) == b"OK"
        return client, (user, subject, login.address, login.client, login.node)

    def from_scripts(self):
        self.run(0.1)
        return [(each.user, each.subject, each.address, each.client, each.via) for each in self.events if each.context == "lua"]

    def create(self, level):
        assert self.admin.ask("HYPERCACHE.STORE", "CREATE", level, "LEVEL", level) == b"OK"
        self.run(1)


@pytest.mark.parametrize("place", ["node", "proxy"])
def test_script_of_an_unrestricted_user_has_its_client(place):
    cluster = Forwarded(place, "cluster.sharding=off")
    client, identity = cluster.person("alice")
    cluster.admin.ask("FUNCTION", "LOAD", f"#!lua name=own\nredis.register_function('own', function() {FLUSH} end)")
    for _ in range(2):
        client.send_all(("EVAL", FLUSH, 1, "key"), ("FCALL", "own", 1, "key"), ("MULTI",), ("EVAL", FLUSH, 1, "key"), ("EXEC",))
        cluster.run(0.2)
    assert cluster.from_scripts() == [identity] * 6


@pytest.mark.parametrize(("place", "level"), [("node", "async"), ("proxy", "async"), ("proxy", "quorum"), ("proxy", "raft")])
def test_denial_and_command_in_a_script_of_a_restricted_user_have_the_client(place, level):
    cluster = Forwarded(place, "cluster.sharding=off")
    cluster.create(level)
    client, identity = cluster.person("alice", "billing", level)
    client.ask("EVAL", "redis.pcall('get', 'other') redis.pcall('flushdb', 'wrong')", 1, "invoice:1")
    assert [each[:4] for each in cluster.from_scripts()] == [identity[:4]] * 2


@pytest.mark.parametrize("user", ["admin", "billing"])
def test_calls_of_a_forwarded_plug_in_command_have_the_client_even_on_a_third_member(user):
    cluster = Forwarded("proxy", "cluster.sharding=on")
    client, identity = cluster.person("alice", user)
    primaries = cluster.node(1).sharding.ring.view.primaries
    here, there = (next(key for each in count() if primaries[slot_of(key := b"invoice:%d" % each)] == node) for node in (1, 2))
    cluster.events.clear()
    client.ask("T.KEYCALL", here, "FLUSHDB")
    client.ask("T.KEYCALL", here, "EVAL", "redis.pcall('flushdb')", 1, there)
    cluster.run(0.1)
    assert [(each.user, each.subject, each.address, each.client, each.via) for each in cluster.events] == [identity] * 2


def test_script_in_a_raft_store_has_the_client_of_its_own_node():
    cluster = Forwarded("node", "cluster.sharding=off")
    cluster.create("raft")
    client, identity = cluster.person("alice", store="raft")
    client.ask("EVAL", "redis.pcall('flushdb')", 0)
    assert cluster.from_scripts() == [(*identity[:4], "")]


def test_client_that_has_disconnected_or_timed_out_is_still_found():
    cluster = Forwarded("proxy", "cluster.sharding=off", "cluster.forward_timeout=0.2")
    for seconds in (0.0, 0.8):
        client, identity = cluster.person("alice")
        cluster.slow_down(seconds or 0.02, [cluster.source], [cluster.target])
        cluster.events.clear()
        client.send("EVAL", "redis.call('flushdb')", 1, "key")
        cluster.run(0.005)
        client.close()
        cluster.run(2)
        assert cluster.from_scripts() == [identity]


def test_event_is_reported_without_a_client_if_its_member_dies():
    cluster = Forwarded("proxy", "cluster.sharding=off")
    client, _ = cluster.person("alice")
    cluster.slow_down(0.2, [cluster.source], [cluster.target])
    client.send("EVAL", "redis.call('flushdb')", 1, "key")
    cluster.run(0.15)
    cluster.kill(cluster.source)
    cluster.run(10)
    assert cluster.from_scripts() == [("", "", "", 0, "")]


STEPS = "SET a ?; SET b ?; SADD c ?; GET ?", "MULTI; SET a ?; EXEC", "MSET a ? b ?", "EVAL return 1 a ?", "SET d *"
# The writes that a Raft log applies are not timed, and its scripts are not measured.
RAFT_STEPS = {"slow": ("GET ?", "EVAL return 1 a ?"), "large-request": ("SET a ?; GET ?", "MSET a ? b ?")}


def logged(cluster, kind):
    cluster.run(0.1)
    nodes = [cluster.logged_in("admin", "secret", number=number) for number in (1, 2)]
    entries = [each for node in nodes for each in node.ask("COMMANDLOG", "GET", -1, kind)]
    return {(words[-1], address.decode(), name.decode()) for *_, words, address, name in entries if words[-1].startswith(b"of ")}


@pytest.mark.parametrize("place", ["node", "proxy"])
@pytest.mark.parametrize(
    ("kind", "parameter", "level", "sharding"),
    [
        ("slow", "slowlog-log-slower-than", "async", "off"),
        ("slow", "slowlog-log-slower-than", "quorum", "on"),
        ("slow", "slowlog-log-slower-than", "raft", "off"),
        ("large-request", "commandlog-request-larger-than", "async", "off"),
        ("large-request", "commandlog-request-larger-than", "async", "on"),
        ("large-request", "commandlog-request-larger-than", "quorum", "on"),
        ("large-request", "commandlog-request-larger-than", "raft", "off"),
    ],
)
def test_command_logs_have_the_address_and_the_name_of_each_client(place, kind, parameter, level, sharding):
    cluster = Forwarded(place, f"cluster.sharding={sharding}")
    cluster.create(level)
    people = [cluster.person(f"person{each}", store=level) for each in range(3)]
    for number in (1, 2):
        cluster.logged_in("admin", "secret", number=number).ask("CONFIG", "SET", parameter, 0)
    expected = set()
    for step in RAFT_STEPS[kind] if level == "raft" else STEPS:
        for client, (_, subject, address, *_) in people:
            own = f"of {subject} in {step}".encode()
            words = {"?": own, "*": own + b"." * 100_000}
            client.send_all(*([words.get(word, word) for word in each.split()] for each in step.split(";")))
            expected.add((own, address, subject))
        cluster.run(0.2)
    found = {(text.partition(b".")[0], *client) for text, *client in logged(cluster, kind)}
    assert found == expected


@pytest.mark.parametrize("place", ["node", "proxy"])
@pytest.mark.parametrize("level", ["async", "quorum"])
@pytest.mark.parametrize(
    ("kind", "parameter"), [("slow", "slowlog-log-slower-than"), ("large-reply", "commandlog-reply-larger-than")]
)
def test_command_logs_have_each_client_that_waits_at_the_primary(place, level, kind, parameter):
    cluster = Forwarded(place, "cluster.sharding=off")
    cluster.create(level)
    # The store's name determines its primary.
    cluster.target = cluster.node(1).sharding.ring.primary_of(level)
    cluster.source = cluster.source if place == "proxy" else 3 - cluster.target
    people = [cluster.person(f"person{each}", store=level) for each in range(3)]
    admin = cluster.logged_in("admin", "secret", number=cluster.target)
    admin.ask("CONFIG", "SET", parameter, 0)
    admin.ask("SELECT", level)
    for client, _ in people:
        client.send_all(("BLPOP", "jobs", 0), ("BRPOP", "jobs", 0))
    cluster.run(0.2)
    admin.ask("RPUSH", "jobs", *range(6))
    cluster.run(0.2)
    entries = admin.ask("COMMANDLOG", "GET", -1, kind)
    expected = {(address.encode(), subject.encode()) for _, (_, subject, address, *_) in people}
    for command in (b"BLPOP", b"BRPOP"):
        assert {(address, name) for *_, words, address, name in entries if words[0] == command} == expected

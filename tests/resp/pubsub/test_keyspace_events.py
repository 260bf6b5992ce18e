"""Keyspace notifications."""

from unittest.mock import Mock

import pytest
from twisted.internet.task import Clock

from hypercache.cluster.clients.pubsub import ClusterPubSub
from hypercache.raft_stores.applier import Applier, logged_commands
from hypercache.resp.pubsub.channels import CHANNEL, PATTERN
from hypercache.resp.session import Session
from hypercache.wire.messages import Interest, Interests
from tests.resp.data_commands import COMMANDS, STATES
from tests.resp.exchange import NOW_MS, EngineClient


class Listener(EngineClient):
    """Client that runs commands and records the published keyspace events."""

    def __init__(self, classes):
        super().__init__()
        self.seen = []
        subscriber = Session(2, self.keyspace, self.server, NOW_MS)
        subscriber.push = lambda message: self.seen.append(tuple(message.decode().split("\r\n")[6::2]))
        self.server.channels.listen(subscriber, (PATTERN, b"*"))
        self.server.config.events.classes = classes


@pytest.mark.parametrize(
    ("commands", "events"),
    [
        ("set a 1 ex 9", "set a expire a"),
        ("set a 1; getset a 2; setnx b 1; setnx b 2", "set a set a set b"),
        ("mset a 1 b 2; del a c; unlink b", "set a set b del a del b"),
        (
            "set a 1; incr a; decrby a 4; incrbyfloat a 1.5; append a 1; setrange a 0 x",
            "set a incrby a incrby a incrbyfloat a append a setrange a",
        ),
        ("setbit a 7 1; setbit a 7 1; bitfield b set u8 0 1; bitop not c a; bitop not c none", "setbit a setbit b set c del c"),
        ("set a 1; rename a b; copy b c; move c 1", "set a rename_from a rename_to b copy_to c move_from c move_to c"),
        ("setex a 9 1; persist a; persist a; expire a 5; expire a -1", "set a expire a persist a expire a del a"),
        ("set a 1; getex a ex 5; getex a persist; getdel a; getdel a", "set a expire a persist a del a"),
        ("hset a f 1; hdel a f", "hset a hdel a del a"),
        ("rpush a 1 2; lpop a; rpop a", "rpush a lpop a rpop a del a"),
        ("rpush a 1; lmove a a left right; rpoplpush a a", "rpush a rpush a lpop a lpush a rpop a"),
        ("zadd a 1 m; zadd a 1 m; zrem a m", "zadd a zrem a del a"),
    ],
)
def test_each_change_is_published_once(commands, events):
    listener = Listener("AE")
    for request in commands.split(";"):
        listener.run(*request.split())
    told = events.split()
    assert [(channel.partition("__:")[2], key) for channel, key in listener.seen] == list(zip(told[::2], told[1::2], strict=True))


def test_channels_name_the_database_and_the_key():
    listener = Listener("KE$")
    listener.run("select", 3)
    listener.run("set", "a", 1)
    assert listener.seen == [("__keyspace@3__:a", "set"), ("__keyevent@3__:set", "a")]


def test_lazy_and_active_expiry_both_publish_an_event():
    listener = Listener("Ex")
    for key in "abc":
        listener.run("set", key, 1, "px", 5)
    listener.now_ms += 10
    listener.run("get", "a")
    listener.session.store.maintain(lambda: False)
    assert sorted(key for _, key in listener.seen) == ["a", "b", "c"]


def test_new_key_and_key_miss_events_are_published_if_enabled():
    listener = Listener("Enm")
    for key in "aab":
        listener.run("set", key, 1)
    listener.run("get", "c")
    assert listener.seen == [("__keyevent@0__:new", "a"), ("__keyevent@0__:new", "b"), ("__keyevent@0__:keymiss", "c")]


@pytest.mark.parametrize(
    ("given", "shown"), [("KEA", "AKE"), ("EKx$g", "g$xKE"), ("", ""), ("mnAE", "AnEm"), ("g$lshzxetdK", "AK")]
)
def test_classes_are_shown_as_redis_shows_them(given, shown):
    listener = Listener(given)
    assert listener.server.config.events.classes == shown


def test_an_unknown_class_changes_nothing():
    listener = Listener("Ex")
    with pytest.raises(ValueError, match="Invalid event class"):
        listener.server.config.events.classes = "Exy"
    assert listener.server.config.events.classes == "xE"


def test_nothing_is_published_without_the_k_or_e_class():
    listener = Listener("A")
    listener.run("set", "a", 1)
    assert not listener.seen
    assert listener.session.store.table.direct


@pytest.mark.parametrize(("store", "label"), [("jobs", "jobs"), ("db5", "5")])
@pytest.mark.parametrize("subscriber_node", [1, 2])
def test_mapped_store_has_the_channels_of_its_number_and_its_name(store, label, subscriber_node):
    publisher = EngineClient()
    subscriber = publisher if subscriber_node == 1 else EngineClient()
    heard = []
    if subscriber is not publisher:
        remote = ClusterPubSub(publisher.server.channels, Clock(), on_prefix_interest=print, on_tracked_keys=print)
        link = Mock(send=lambda sent: subscriber.server.channels.publish_local(sent.kind, sent.channel, sent.message))
        link.extended, link.conn = False, None
        remote.link_up(link)
        subscriber.server.channels.remote.count_changed = lambda name, count: remote._on_interests(
            link, Interests((Interest(name[0], count, name[1]),))
        )
    for each in (publisher, subscriber):
        each.keyspace.map_databases({3: store}, lambda _: None)
    publisher.server.config.events.classes = "KE$"
    session = Session(2, subscriber.keyspace, subscriber.server, NOW_MS)
    session.push = heard.append

    def hear(*names):
        subscriber.server.channels.leave_all(session)
        for name in names:
            subscriber.server.channels.listen(session, (PATTERN if "*" in name else CHANNEL, name.encode()))
        heard.clear()
        publisher.server.config.events.happened(publisher.keyspace.by_index(3), "$", "set", b"k")
        subscriber.server.channels.flush(session)
        return b"".join(heard).split(b"message\r\n")[1:]

    assert hear() == []
    for name in (f"__keyspace@{label}__:k", f"__keyspace@{label}__:k", f"__keyevent@{label}__:*", "__keyspace@3__:k"):
        (message,) = hear(name)
        assert name.removesuffix("*").encode() in message.split(b"\r\n")[-4]
    (message,) = hear("__keyspace@*__:k")
    assert b"__keyspace@3__:k" in message
    assert len(hear(f"__keyspace@{label}__:k", "__keyspace@3__:k")) == 2


@pytest.mark.parametrize(
    "command",
    ["zunionstore a 1 none", "zdiffstore a 2 z z", "zrangestore a z 5 9", "geosearchstore a z fromlonlat 9 9 byradius 1 m"],
)
def test_empty_result_publishes_the_expiry_of_its_destination(command):
    listener = Listener("Ex")
    listener.run("set", "a", 1, "px", 5)
    listener.run("zadd", "z", 1, "m")
    listener.now_ms += 10
    assert listener.run(*command.split()) == b":0\r\n"
    assert listener.seen == [("__keyevent@0__:expired", "a")]


@pytest.mark.parametrize(
    ("commands", "events"),
    [
        ("set a 1; set b 2; rename a b", "new b rename_from a rename_to b"),
        ("set a 1; set b 2; copy a b replace", "new b copy_to b"),
        ("set a 1; select 1; set a 2; copy a a db 0 replace", "new a copy_to a"),
        ("set a 1; bitfield a overflow fail incrby u2 100 9", ""),
        ("bitfield a overflow fail set u2 0 9", "new a"),
        ("bitfield a overflow fail set u2 0 9 set u2 0 0", "new a setbit a"),
        ("setrange a 20000 x; bitfield a overflow fail set u2 800000 9", ""),
        ("rpush a 1; lmove a b left right", "new b rpush b lpop a del a"),
        ("rpush a 1 2; rpush b 1; rpoplpush a b", "lpush b rpop a"),
        ("hsetex a px 0 fields 1 f 1", "new a hset a hdel a del a"),
        ("set a 1; set a 2 pxat 1", "del a"),
        ("set a 2 pxat 1", ""),
    ],
)
def test_last_command_publishes_what_redis_does(commands, events):
    listener = Listener("AEn")
    for request in commands.split(";"):
        listener.seen.clear()
        listener.run(*request.split())
    listener.session.store.maintain(lambda: False)
    assert " ".join(f"{channel.partition('__:')[2]} {key}" for channel, key in listener.seen) == events


def test_restore_onto_an_existing_key_publishes_new():
    listener = Listener("Egn")
    listener.run("set", "a", 1)
    dump = listener.run("dump", "a").partition(b"\r\n")[2][:-2]
    listener.seen.clear()
    listener.run("restore", "a", 0, dump, "replace")
    assert listener.seen == [("__keyevent@0__:new", "a"), ("__keyevent@0__:restore", "a")]


@pytest.mark.parametrize("command", ["set a 2", "mset a 2", "rename b a", "copy b a replace"])
def test_overwriting_an_expired_key_publishes_expired_and_new(command):
    listener = Listener("Exn")
    listener.run("set", "a", 1, "px", 5)
    listener.run("set", "b", 1)
    listener.now_ms += 10
    listener.seen.clear()
    listener.run(*command.split())
    assert listener.seen == [("__keyevent@0__:expired", "a"), ("__keyevent@0__:new", "a")]


@pytest.mark.parametrize("command", ["hset a f 1", "lpop a", "sadd a 1", "zrem a m", "xadd a * f 1", "pfadd a 1", "blpop a 1"])
def test_write_to_a_missing_key_publishes_no_keymiss(command):
    listener = Listener("Em")
    listener.run(*command.split())
    assert listener.seen == []


@pytest.mark.parametrize("command", ["xack a g 1-1", "xackdel a g ids 1 1-1", "delex a ifeq 1", "getdel a"])
def test_write_that_redis_treats_as_a_read_publishes_keymiss(command):
    listener = Listener("Em")
    listener.run(*command.split())
    assert listener.seen == [("__keyevent@0__:keymiss", "a")]


@pytest.mark.medium
@pytest.mark.parametrize("state", ["missing", "with a neighbour"])
def test_command_in_a_raft_log_publishes_the_same_events(state):
    direct, logged, applier = Listener("AEn"), Listener("AEn"), Applier(Mock())
    for command in COMMANDS:
        entry = logged_commands().resolve(command)
        # A large offset creates a string of 512 MiB.
        if entry is None or not entry.logged or "write" not in entry.flags or b"536870911" in command:
            continue
        for listener in (direct, logged):
            for request in ([b"flushall"], *STATES[state]):
                listener.run(*request)
            listener.seen.clear()
        applier.begin(0, has_current_rules=True)
        if applier.run(logged.session.store, 2, [command]) == [direct.run(*command)]:
            assert logged.seen == direct.seen, command

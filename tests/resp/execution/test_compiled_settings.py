"""Settings do not switch the core off: with each, it runs the commands itself, and does what the Python engine does."""

import random
import sys
from typing import TYPE_CHECKING, Final

import pytest
from twisted.internet.task import Clock

from hypercache.changes.dispatcher import Changes
from hypercache.cluster.clients.tracking_sink import TrackingSink
from hypercache.resp import Session
from hypercache.resp.pubsub.channels import CHANNEL, PATTERN
from hypercache.store.eviction import built_in_policies
from tests.conftest import seeds
from tests.resp.exchange import EngineClient, request
from tests.resp.execution import test_compiled_edits as edits
from tests.resp.execution import test_engine_parity as parity
from tests.resp.execution.test_engine_parity import PythonClient, everything_of, exchange, prepared

if TYPE_CHECKING:
    from collections.abc import Callable


FORMS: Final = {
    "strings": None,
    "collections": parity.COLLECTION_FORMS,
    "several": parity.SEVERAL_FORMS,
    "keys": parity.KEY_FORMS,
    "families": parity.FAMILY_FORMS,
}
WRITES: Final = (
    "set a 1; set a 1 ex 9; incr a; pexpire a 5000; persist a; rename a b; copy b c; mset a 1 b 2; getdel c; del a b; hset h f v; "
    "hdel h f; rpush l 1 2 3; lmove l m left right; lmpop 1 l left; blpop l 0; sadd s 1 2; smove s t 1; sunionstore u s t; "
    "zadd z 1 a 2 b; zadd z incr 1 a; zpopmin z; xadd x * f v; xadd x maxlen 1 * f v; pfadd p 1; setbit bits 7 1"
)
# Blocking commands of a tracking client may have to hold back its invalidations.
TRACKED_WRITES: Final = WRITES.replace("blpop l 0", "lpop l")
PYTHON_COMMANDS: Final = ("client caching yes", "client caching no", "bitcount bits")
READS: Final = "get a; mget a b; hget h f; llen l; sunion s t; zscore z a; zunion 1 z; xlen x; ttl a"
SUBSCRIBED_NAMES: Final = ("a", "a b a", "?", "", "x" * 300)
USERS: Final = (
    "~a* ~{a}* ~[hlsxz] ~[hlsz]2 &a +@all",
    "%R~* ~?? %W~a allchannels +@all -hset",
    "~a ~s* ~x ~z +@all (~l* +@list &*)",
    "~* resetchannels +@all -@write +set",
)


def subscribe(client: EngineClient, *names: tuple[int, bytes]) -> list[bytes]:
    """Add a subscriber to a client's node, and return the list that gets its messages."""
    subscriber, messages = Session(99, client.keyspace, client.server, client.now_ms), []
    subscriber.push = messages.append
    for name in names or [(PATTERN, b"__key*")]:
        client.server.channels.listen(subscriber, name)
    return messages


def requests(commands: str) -> bytes:
    return b"".join(request(*each.split()) for each in commands.split(";"))


def python_calls(client: EngineClient, commands: str) -> list[str]:
    """Run a pipeline, and return the qualified names of the Python functions that it has called."""
    called, data = [], requests(commands)
    sys.setprofile(lambda frame, event, _: event == "call" and called.append(frame.f_code))
    try:
        replies = client.engine.feed(data, client.now_ms)
    finally:
        sys.setprofile(None)
    assert b"\n-" not in b"\n" + replies
    return [f"{code.co_filename.rpartition('hypercache/')[2]}:{code.co_qualname}" for code in called]


def python_commands(client: EngineClient, commands: str) -> list[str]:
    """Like `python_calls`, for the commands and their executor. The functions that find keys do not count."""
    called = python_calls(client, commands)
    called = [each for each in called if "counted_keys" not in each and "_target_and_sources" not in each]
    return [each for each in called if each.startswith(("resp/commands", "resp/execution/executor"))]


def compare(seed: int, forms: str, configure: Callable[[EngineClient], object], check: Callable[[], None] = lambda: None) -> None:
    """Send both engines the same random pipelines, each on a connection that ``configure`` has prepared."""
    clients = [prepared(kind, random.Random(seed)) for kind in (PythonClient, EngineClient)]
    rng, configured = random.Random(seed), None
    for _ in range(parity.PIPELINES_COUNT):
        if configured is not clients[0].session:
            configured = clients[0].session
            for client in clients:
                configure(client)
        exchange(*clients, rng, FORMS[forms])
        check()


def compare_pushes(seed: int, forms: str, configure: Callable[[EngineClient], list[bytes]]) -> None:
    """Like `compare`. The lists that ``configure`` returns must get the same messages."""
    pushed: dict[type, list[bytes]] = {}

    def check() -> None:
        assert pushed[EngineClient] == pushed[PythonClient]

    compare(seed, forms, lambda client: pushed.update({type(client): configure(client)}), check)


@pytest.mark.parametrize("forms", FORMS)
@pytest.mark.parametrize("seed", seeds(6, 60))
def test_both_engines_publish_the_same_events_in_the_same_order(seed: int, forms: str) -> None:
    def configure(client: EngineClient) -> list[bytes]:
        client.server.config.events.classes = ("KEAn", "EAnm", "Egx", "KEA", "K$lztx", "En")[seed % 6]
        client.session.store.ttl_ms = 500 if seed % 4 == 3 else 0
        return subscribe(client)

    compare_pushes(seed, forms, configure)


@pytest.mark.parametrize("family", edits.FORMS)
@pytest.mark.parametrize("seed", seeds(2, 20))
def test_both_engines_publish_the_same_events_and_set_the_same_deadlines_for_large_values(seed: int, family: str) -> None:
    rng, clients = random.Random(seed), (PythonClient(), EngineClient())
    pushed = [subscribe(client) for client in clients]
    for client in clients:
        client.server.config.events.classes = "EAn"
        client.session.store.ttl_ms = seed % 2 * 60_000
        client.keyspace.start_journals(lambda _: None)
    for _ in range(edits.COMMANDS_COUNT // 2):
        words, pause_ms = edits.next_command(rng, family), rng.choice([0, 0, 0, 1, 10])
        for client in clients:
            client.run(*words)
            client.now_ms += pause_ms
        deadlines = [[client.session.store.table.deadline(key) for key in (b"a", b"b", b"c")] for client in clients]
        assert (pushed[1], deadlines[1]) == (pushed[0], deadlines[0]), words
    assert pushed[1]


def test_command_that_changes_nothing_publishes_nothing() -> None:
    client = EngineClient()
    client.raw(requests("zadd z 1 a; sadd s a; hset h f v; setbit b 0 1"))
    client.server.config.events.classes = "EA"
    messages = subscribe(client)
    assert python_commands(client, "zincrby z 0 a; zadd z 1 a; sadd s a; hsetnx h f w; setbit b 0 1; persist h; del none") == []
    assert messages == []


@pytest.mark.parametrize("forms", FORMS)
@pytest.mark.parametrize("seed", seeds(4, 60))
def test_both_engines_apply_the_same_default_ttl(seed: int, forms: str) -> None:
    compare(seed, forms, lambda client: setattr(client.session.store, "ttl_ms", (700, 60_000)[seed % 2]))


@pytest.mark.parametrize("forms", FORMS)
@pytest.mark.parametrize("seed", seeds(4, 40))
def test_both_engines_allow_a_user_the_same_commands(seed: int, forms: str) -> None:
    def configure(client: EngineClient) -> None:
        client.session.trust()
        assert client.run("acl", "setuser", "u", "reset", "on", "nopass", *USERS[seed % len(USERS)].split()) == b"+OK\r\n"
        assert client.run("auth", "u", "any") == b"+OK\r\n"

    compare(seed, forms, configure)


def track(client: EngineClient, *options: str) -> list[bytes]:
    """Turn on tracking for a client, and return the list that gets the invalidations that do not follow its replies."""
    pushed: list[bytes] = []
    TrackingSink(client.server.trackers, Changes(client.keyspace, Clock()))
    client.session.push = pushed.append
    client.run("hello", 3)
    assert client.run("client", "tracking", "on", *options) == b"+OK\r\n"
    return pushed


@pytest.mark.parametrize("options", [(), ("optin",), ("optout",)], ids=str)
@pytest.mark.parametrize("seed", seeds(2, 20))
def test_both_engines_track_the_same_keys(seed: int, options: tuple[str, ...]) -> None:
    rng, clients = random.Random(seed), (PythonClient(), EngineClient())
    pushed = [track(client, *options) for client in clients]
    commands = [*TRACKED_WRITES.split(";"), *READS.split(";") * 3, "select 1", "select 0", "ping"]
    for _ in range(100):
        # Python sends invalidations after each part of a pipeline that it runs, so its commands are sent alone.
        chosen = rng.choices(commands, k=rng.choice([1, 3, 20])) if rng.random() < 0.8 else [rng.choice(PYTHON_COMMANDS)]
        python, compiled = (client.raw(requests(";".join(chosen))) for client in clients)
        assert compiled == python
        assert len({tuple(client.server.trackers.stats().values()) for client in clients}) == 1
    assert pushed[0] == pushed[1]
    assert everything_of(clients[0]) == everything_of(clients[1])


def test_invalidation_of_a_clients_own_write_follows_the_reply() -> None:
    client = EngineClient()
    track(client)
    assert client.raw(requests("get a; set a 1")) == b"_\r\n+OK\r\n>2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\na\r\n"


def log_in(client: EngineClient) -> None:
    client.run("acl", "setuser", "u", "on", ">secret", "~?", "~b*s", "%R~report:*", "&news.*", "+@all")
    client.run("auth", "u", "secret")


def set_classes(classes: str, *, subscribed: bool) -> Callable[[EngineClient], object]:
    return lambda client: (setattr(client.server.config.events, "classes", classes), subscribed and subscribe(client))


SETTINGS: Final[dict[str, Callable[[EngineClient], object]]] = {
    "Ex": set_classes("Ex", subscribed=True),
    "Egx": set_classes("Egx", subscribed=True),
    "KEA": set_classes("KEAn", subscribed=True),
    "KEAm without subscribers": set_classes("KEAm", subscribed=False),
    "default TTL": lambda client: setattr(client.session.store, "ttl_ms", 60_000),
    "store limit": lambda client: setattr(client.session.store, "maxmemory", 1 << 30),
    "slow log": lambda client: setattr(client.server.monitor.slow, "threshold", 999),
    "tracking": track,
    "ACL": log_in,
}


@pytest.mark.parametrize("setting", SETTINGS)
def test_commands_stay_in_the_core(setting: str) -> None:
    client = EngineClient()
    SETTINGS[setting](client)
    writes = TRACKED_WRITES if setting == "tracking" else WRITES
    assert python_commands(client, f"{writes}; {READS}") == []
    assert not [each for each in python_calls(client, "set a 1") if "make_room" in each or "happened" in each]


def test_restricted_user_reads_publishes_and_runs_transactions_in_the_core() -> None:
    client = EngineClient()
    log_in(client)
    assert python_commands(client, "get report:1; publish news.1 m; multi; set a 1; exec; select 1") == []
    for command in ("set report:1 x", "publish other m", "rename a other", "zunion 2 a other", "xread streams other streams a 0"):
        assert client.run(*command.split()).startswith(b"-NOPERM"), command


def test_connection_commands_need_no_python_engine_on_any_store() -> None:
    client = EngineClient(password=b"secret")
    client.session.store.log = object()
    commands = "hello 3 auth default secret; auth secret; client setinfo lib-name x; client setname y; ping; select 0; readonly"
    assert not [each for each in python_calls(client, commands) if "Executor" in each]
    assert (client.session.resp, client.session.name, client.session.authenticated) == (3, b"y", True)


@pytest.mark.parametrize("seed", seeds(3, 30))
def test_both_engines_give_the_same_subscription_replies(seed: int) -> None:
    rng, clients = random.Random(seed), (PythonClient(), EngineClient())
    commands = [
        f"{kind}{verb} {names}" for kind in ("", "p") for verb in ("subscribe", "unsubscribe") for names in SUBSCRIBED_NAMES
    ]
    commands += [
        "ssubscribe a",
        "sunsubscribe",
        "publish a m",
        "set a 1",
        "ping",
        "hello 3",
        "hello 2",
        "reset",
        "multi",
        "exec",
    ] * 2
    commands += ["client reply skip", "pubsub numsub a", "unsubscribe", "punsubscribe"]
    for _ in range(150):
        data = requests(";".join(rng.choices(commands, k=rng.choice([1, 2, 10]))))
        assert clients[1].raw(data) == clients[0].raw(data)
    assert everything_of(clients[0]) == everything_of(clients[1])


def test_subscriptions_need_no_python_command() -> None:
    called = python_calls(EngineClient(), "subscribe a b; psubscribe c*; unsubscribe a b none; punsubscribe c*; get a")
    assert not [each for each in called if "commands.py" in each or "Executor" in each]


def test_auth_in_the_core_applies_the_new_users_rules_at_once() -> None:
    client = EngineClient()
    log_in(client)
    replies = client.raw(requests("auth default x; set other 1; auth u secret; get other; auth u wrong; get other"))
    assert [line[:7] for line in replies.splitlines()] == [b"+OK", b"+OK", b"+OK", b"-NOPERM", b"-WRONGP", b"-NOPERM"]


def test_slow_log_with_a_low_threshold_has_compiled_commands() -> None:
    client = EngineClient()
    client.run("rpush", "l", *range(20_000))
    client.server.monitor.slow.threshold = 10
    assert python_commands(client, "lrange l 0 -1") == []
    assert b"lrange" in client.run("slowlog", "get", 1)


@pytest.mark.medium
def test_slow_log_with_a_high_threshold_has_long_compiled_commands() -> None:
    client = EngineClient()
    client.run("zadd", "z", *range(200_000))
    client.server.monitor.slow.threshold = 1000
    assert python_commands(client, "zunionstore u 20 " + "z " * 19 + "z") == []
    assert b"zunionstore" in client.run("slowlog", "get", 1)


def test_events_reach_a_subscribed_writer_after_its_reply() -> None:
    replies = []
    for client in (PythonClient(), EngineClient()):
        client.server.config.events.classes = "E$"
        client.raw(requests("hello 3; subscribe __keyevent@0__:set"))
        replies.append(client.raw(requests("set a 1; multi; set b 1; exec")))
    assert replies[0] == replies[1]
    event = b">3\r\n$7\r\nmessage\r\n$18\r\n__keyevent@0__:set\r\n$1\r\n%b\r\n"
    assert replies[0] == b"+OK\r\n" + event % b"a" + b"+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n" + event % b"b"


def test_events_follow_subscriptions_and_the_mapping_of_databases() -> None:
    client = EngineClient()
    client.server.config.events.classes = "KE$"
    client.raw(requests("select 5; set a 1"))
    messages = subscribe(client, (PATTERN, b"*:set"), (CHANNEL, b"__keyspace@5__:a"))
    client.run("set", "a", 1)
    client.keyspace.map_databases({3: "db5"}, lambda _: None)
    client.server.channels.forget()
    client.run("set", "a", 1)
    channels = [message.split(b"\r\n")[-4] for message in messages]
    assert channels == [b"__keyspace@5__:a", b"__keyevent@5__:set", b"__keyspace@5__:a", b"__keyevent@3__:set"]


def test_scripts_publish_the_events_of_their_commands() -> None:
    script = "redis.call('set', KEYS[1], 1, 'px', 9) redis.call('rpush', 'l', 1) redis.call('lpop', 'l') return 1"
    pushed = []
    for client in (PythonClient(), EngineClient()):
        client.server.config.events.classes = "EA"
        pushed.append(subscribe(client))
        assert client.raw(request("eval", script, 1, "a") * 2) == b":1\r\n" * 2
    assert pushed[0] == pushed[1]
    assert len(pushed[0]) == 10


@pytest.mark.parametrize("owner", ["node", "store"])
@pytest.mark.parametrize("journal", [False, True])
def test_core_publishes_each_key_that_it_evicts_or_finds_expired(owner: str, journal: bool) -> None:
    client = EngineClient()
    store = client.session.store
    if journal:
        client.keyspace.start_journals(lambda _: None)
    client.keyspace.policy = built_in_policies()["lru"]
    client.server.config.events.classes = "Exe"
    messages = subscribe(client)
    limited = client.keyspace if owner == "node" else store
    limited.maxmemory = limited.used_bytes() + 300_000
    client.raw(b"".join(request("set", f"old{number}", "x" * 1000, "px", 5) for number in range(50)))
    client.now_ms += 10
    called = python_calls(client, ";".join(f"set {number} {'x' * 1000}" for number in range(1000)))
    assert len([each for each in called if "make_room" in each]) < 50
    assert limited.used_bytes() < limited.maxmemory + 20_000
    events = [tuple(message.split(b"\r\n")[6::2]) for message in messages]
    names = [b"%b%d" % (prefix, number) for prefix, count in ((b"old", 50), (b"", 1000)) for number in range(count)]
    gone = [name for name in names if store.table.deadline(name) is None]
    assert sorted(events) == sorted((b"__keyevent@0__:" + (b"expired" if b"old" in key else b"evicted"), key) for key in gone)
    assert (store.expired > 10, store.evicted > 500) == (True, True)


def test_publish_to_new_channels_matches_patterns_without_python() -> None:
    client = EngineClient()
    client.server.channels.may_have_remote_subscribers = False
    messages = subscribe(client, *[(PATTERN, b"news.%d.?*" % number) for number in range(200)])
    called = python_calls(client, ";".join(f"publish news.{number}.a m" for number in range(100, 300)))
    assert len(messages) == 100
    assert len(called) < 20

"""A plug-in or a setting takes only the commands that it acts on off the compiled path. The tests record what Python runs."""

import random
from types import SimpleNamespace

import pytest

from hypercache.config import LoadingSettings, TracingSettings
from hypercache.net.tracing import Tracer
from hypercache.resp.execution.engine import Engine
from hypercache.resp.replies import NIL2, OK, bulk, integer
from hypercache.resp.stats.tracing import Sampler
from hypercache.resp.table import Needs
from hypercache.storage_tier.loading.read_through import OriginSource
from hypercache.store import built_in_policies
from tests.proxy.test_near_cache import cached, settle
from tests.resp.exchange import request
from tests.routing.routes import RouterNet
from tests.routing.test_bundles import ServedNode
from tests.storage_tier.loading.test_loading import Origin


@pytest.fixture
def in_python(monkeypatch):
    """Record the names of the commands that the compiled engine passes to the Python engine."""
    names, run = [], Engine.run

    def recording(self, requests, now_ms, size):
        names.extend(each[0].decode() for each in requests)
        return run(self, requests, now_ms, size)

    monkeypatch.setattr(Engine, "run", recording)
    return names


def with_loader(net, **settings):
    """Give every node a loader. Return their common origin."""
    origin = Origin()
    for node in net.nodes.values():
        given = LoadingSettings(**{"ttl": 10.0, **settings})
        OriginSource(
            origin, given, keyspace=node.keyspace, clock=net.clock, wall=net.wall, rng=random.Random(1), changed=lambda: None
        ).attach()
    return origin


def pipeline(*lines):
    return b"".join(request(*line.split()) for line in lines)


@pytest.mark.parametrize(
    "line",
    [
        *("SET new v", "SET new v EX 10 NX", "SET a 2 GET", "MSET x 1 y 2", "SETEX x 5 v", "DEL a missing", "EXISTS missing"),
        *("GET a", "GET loaded", "MGET a loaded", "INCR a", "TTL missing", "EXPIRE missing 5", "HSET h f w", "PING"),
        *("SINTERCARD 1 s", "OBJECT ENCODING a"),
    ],
)
def test_command_that_needs_no_load_stays_compiled(in_python, line):
    net = RouterNet(1)
    origin, client = with_loader(net), net.nodes[1].client()
    origin.answer = {b"loaded": b"value"}.get
    client.raw(pipeline("SET a 1", "HSET h f v", "SADD s m", "GET loaded"))
    in_python.clear()
    origin.calls.clear()
    assert not client.run(*line.split()).startswith(b"-")
    assert (in_python, origin.calls) == ([], [])


@pytest.mark.parametrize(
    "lines",
    [
        *(["GET k"], ["MGET a k"], ["INCR k"], ["SET k 1 get"], ["APPEND k x"], ["COPY k b"], ["SINTERCARD 1 k"], ["SORT k"]),
        *(["MULTI", "SET a 2", "GET k", "EXEC"], ["EVAL return(redis.call('GET',KEYS[1])) 1 k"], ["SET k 1 PXAT 1", "GET k"]),
    ],
    ids=" ".join,
)
def test_command_that_reads_a_missing_key_loads_it(lines):
    net = RouterNet(1)
    origin, client = with_loader(net), net.nodes[1].client()
    origin.answer = lambda key: b"7"
    client.run("SET", "a", 1)
    for line in lines:
        client.run(*line.split())
    assert b"k" in origin.keys


def test_transaction_and_script_on_present_keys_stay_compiled_but_undeclared_keys_are_refused(in_python):
    net = RouterNet(1)
    with_loader(net)
    client, script = net.nodes[1].client(), "return redis.call('GET', ARGV[1])"
    client.raw(pipeline("SET a 1", "SET b 1"))
    client.run("EVAL", script, 1, "a", "a")
    in_python.clear()
    assert client.raw(pipeline("MULTI", "INCR a", "SET c 1", "EXEC")).endswith(b"*2\r\n:2\r\n+OK\r\n")
    assert client.run("EVAL", script, 1, "a", "a") == bulk(b"2")
    assert in_python == []
    assert b"undeclared key" in client.run("EVAL", script, 1, "a", "b")


def test_hit_goes_to_python_only_when_a_refresh_may_be_due(in_python):
    net = RouterNet(1)
    origin, client = with_loader(net, stale=30.0), net.nodes[1].client()
    origin.answer = lambda key: b"%d" % len(origin.calls)
    client.raw(pipeline("GET k", "SET own v EX 20"))
    in_python.clear()
    net.clock.advance(9)
    assert client.raw(pipeline("GET k", "GET own")) == bulk(b"1") + bulk(b"v")
    assert in_python == []
    net.clock.advance(2)
    client.run("GET", "k")
    assert client.run("GET", "k") == bulk(b"2")
    assert in_python == ["GET"]


def test_deletion_invalidates_a_cached_absence_and_a_running_load():
    net = RouterNet(1)
    origin, client, other = with_loader(net), net.nodes[1].client(), net.nodes[1].client()
    client.send(request("GET", "k"))
    other.run("DEL", "k")
    origin.open[b"k"].callback(b"old")
    origin.open[b"k"].callback(None)
    assert client.raw(b"") == NIL2
    other.run("DEL", "k")
    origin.answer = lambda key: b"new"
    assert client.run("GET", "k") == bulk(b"new")


def test_compiled_eviction_spares_the_keys_of_a_waiting_command(in_python):
    net = RouterNet(1)
    node = net.nodes[1]
    origin, client, other = with_loader(net), node.client(), node.client()
    node.keyspace.policy = built_in_policies()["random"]
    client.run("SET", "a", 1)
    node.keyspace.maxmemory = node.keyspace.used_bytes() + 5000
    client.send(request("MGET", "a", "k"))
    other.raw(b"".join(request("SET", number, bytes(100)) for number in range(2000)))
    origin.open[b"k"].callback(b"2")
    assert client.raw(b"") == b"*2\r\n" + bulk(b"1") + bulk(b"2")
    assert in_python == ["MGET"]
    assert node.store.evicted > 1000


@pytest.mark.medium
@pytest.mark.parametrize("count", [1, 2])
def test_key_is_never_read_as_missing_because_its_pipeline_evicted_it(count):
    net = RouterNet(count)
    node, rng = net.nodes[1], random.Random(1)
    origin, client = with_loader(net), node.client()
    origin.answer = lambda key: b"100"
    node.keyspace.policy = built_in_policies()["random"]
    node.keyspace.maxmemory = node.keyspace.used_bytes() + 3000
    keys, first = [net.key_of(1, number) for number in range(3)], request("SET", net.key_of(count, 9), 1)
    for number in range(100):
        crowd = request("SET", b"{%b}%d" % (keys[0], number), bytes(600))
        replies = client.raw(first + crowd * 2 + request("INCR", rng.choice(keys)) + crowd + request("GET", rng.choice(keys)))
        assert integer(1) not in replies
        assert NIL2 not in replies
    assert node.store.evicted > 100


def test_forwarded_miss_does_not_delay_other_clients(in_python):
    served = ServedNode(2)
    origin, net = with_loader(served.net), served.net
    hit, miss, written = (net.key_of(2, number) for number in range(3))
    for node in net.nodes.values():
        node.store.put(hit, b"v")
    callers = [served.call() for _ in range(4)]
    for caller, words in zip(callers, [("GET", miss), ("GET", hit), ("GET", hit), ("SET", written, 1)], strict=True):
        caller.send(request(*words))
    served.turn()
    assert [caller.received() for caller in callers] == [b"", bulk(b"v"), bulk(b"v"), OK]
    assert (len(served.frames()), in_python) == (3, ["GET"])
    origin.open[miss].callback(b"late")
    served.turn()
    assert callers[0].received() == bulk(b"late")
    served.close()


def test_storage_tier_sees_only_misses_and_writes_that_must_wait(in_python):
    net = RouterNet(2)
    state = SimpleNamespace(held=0, admits=True)

    def hold(entries, requests, done):
        state.held += len(entries)
        return False

    for node in net.nodes.values():
        node.store.backing = SimpleNamespace(solo=True, keeps=lambda slot, key: True)
        node.store.guard = SimpleNamespace(hold=hold)
        node.store.pressure = SimpleNamespace(admits=lambda store, entry: state.admits, wait=lambda *args, fetches: None)
        node.store.source = SimpleNamespace(needs=Needs.KEY, prepare=lambda *args: False)
    client, own, remote = net.nodes[1].client(), net.key_of(1), net.key_of(2)
    replies = client.raw(request("SET", own, 1) + request("SET", remote, 2))
    assert replies + client.raw(request("GET", own) + request("GET", remote)) == OK + OK + bulk(b"1") + bulk(b"2")
    assert (in_python, state.held) == ([], 4)
    client.run("EXISTS", net.key_of(1, 1))
    # Records that the tier lacks are not evicted.
    net.nodes[1].keyspace.policy = built_in_policies()["random"]
    net.nodes[1].keyspace.maxmemory = net.nodes[1].keyspace.used_bytes() + 500
    client.raw(b"".join(request("SET", b"{%b}%d" % (own, number), bytes(200)) for number in range(30)))
    assert net.nodes[1].store.evicted == 0
    state.admits = False
    client.send(request("SET", own, 3))
    assert in_python == ["EXISTS", "SET"]


@pytest.mark.medium
@pytest.mark.parametrize(("name", "value"), [("ttl_ms", 5000), ("conflict_resolver", SimpleNamespace())])
def test_reads_and_forwarding_stay_compiled_whatever_writes_need(in_python, name, value):
    net = RouterNet(2)
    for node in net.nodes.values():
        node.store.dirty = {}
        setattr(node.store, name, value)
    client, own, remote = net.nodes[1].client(), net.key_of(1), net.key_of(2)
    assert client.raw(request("SET", remote, 2) + request("SET", own, 1)) == OK + OK
    assert client.raw(request("GET", own) + request("GET", remote)) == bulk(b"1") + bulk(b"2")
    assert in_python == ([] if name == "ttl_ms" else ["SET"])
    assert client.run("PTTL", own) == (
        integer(-1) if name != "ttl_ms" else integer(net.nodes[1].store.deadline(own) - net.now_ms())
    )


@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize("depth", [1, 7, 300])
def test_only_sampled_commands_leave_the_compiled_path(in_python, monkeypatch, count, depth):
    monkeypatch.setattr(Sampler, "_draw", lambda self: 49)
    net = RouterNet(count)
    node = net.nodes[1]
    node.server.process.tracer = Tracer(TracingSettings(sample=0.02), rng=random.Random(1), wall=net.wall, node_id=1)
    client, commands = node.client(), [request("SET", number, 1) for number in range(600)]
    replies = b"".join(client.raw(b"".join(commands[at : at + depth])) for at in range(0, 600, depth))
    assert (replies, len(in_python)) == (OK * 600, 12)


@pytest.mark.parametrize("rule", ["~* +@all", "~key:* +@read +@write", "~other:* ~key:* +get +set"])
def test_commands_of_an_acl_user_are_forwarded_by_the_core(in_python, rule):
    net = RouterNet(2)
    client, key = net.nodes[1].client(), net.key_of(2)
    assert client.raw(pipeline(f"ACL SETUSER app on >secret {rule}", "AUTH app secret")) == OK + OK
    in_python.clear()
    assert client.raw(request("SET", key, 1) + request("GET", key)) == OK + bulk(b"1")
    assert in_python == []


def test_proxy_with_a_near_cache_forwards_all_but_get_in_the_core(in_python):
    net, proxy, key = cached()
    client = proxy.client()
    for value in (b"1", b"2"):
        in_python.clear()
        assert client.raw(request("SET", key, value) + request("STRLEN", key)) == OK + integer(1)
        assert in_python == []
        assert client.run("GET", key) == bulk(value)
        settle(net)
        client.run("GET", key)
        proxy.sent()
        assert (client.run("GET", key), proxy.sent()) == (bulk(value), 0)

"""The compiled core runs the reads of a READONLY client at the local replica, whenever Python would.

These nodes do not replicate, and each has other values. So a reply shows which node has run the read.
"""

import random
from itertools import product

import pytest

from hypercache.levels import ASYNC, QUORUM
from hypercache.resp import RequestParser, Session
from hypercache.resp.execution.engine import Engine
from hypercache.resp.replies import OK, bulk
from hypercache.routing.router import Router
from hypercache.slots import SLOTS, slot_of
from tests.resp.exchange import NOW_MS, request
from tests.routing.routes import RouterNet
from tests.routing.test_bundles import ServedNode
from tests.routing.test_compiled_commands import pipeline, with_loader
from tests.routing.test_reply_barrier import Guard

# ``@`` stands for a hash tag, and ``#`` for a node's id.
DATA = (
    *("SET @a #", "SET @b ##", "SET @short # PX 300", "HSET @h f # g #", "HPEXPIRE @h 200 FIELDS 1 g", "SADD @s # x"),
    *("SADD @t # y", "RPUSH @l # x", "ZADD @z # m", "XADD @x 1-# f v", "PFADD @p #", "GEOADD @g # # m"),
)
READS = (
    *("GET @a", "GET @short", "STRLEN @b", "GETRANGE @a 0 1", "TYPE @h", "EXISTS @a @short", "MGET @a @b", "TOUCH @a"),
    *("HGETALL @h", "HGET @h g", "HLEN @h", "SISMEMBER @s 1", "SINTER @s @t", "SINTERCARD 2 @s @t", "LRANGE @l 0 -1"),
    *("ZSCORE @z m", "ZRANGE @z 0 -1 WITHSCORES", "ZUNION 1 @z WITHSCORES", "XRANGE @x - +", "XREAD STREAMS @x 0", "PFCOUNT @p"),
    *("GEOPOS @g m", "BITCOUNT @a", "LCS @a @b", "DUMP @a", "OBJECT ENCODING @a", "EXPIRETIME @a"),
)
# ``%`` stands for a second hash tag.
OTHERS = (
    *("MGET @a %a", "EXISTS @a %b", "SINTER @s %t", "XREAD STREAMS @x %x 0 0", "SORT_RO @l ALPHA", "GET @missing", "GET @h"),
    *("GET", "HGET @h", "PING", "DBSIZE", "EVAL_RO return(redis.call('GET',KEYS[1])) 1 @a", "XREAD BLOCK 5 STREAMS @x 0"),
    *("INCR @a", "APPEND @b x", "HSET @h f w", "MSET @a 7 @b 8", "RPUSH @l y", "EVAL return(redis.call('INCR',KEYS[1])) 1 @a"),
    *("MULTI;GET @a;EXEC", "MULTI;INCR @a;GET @a;EXEC", "INCR @a;GET @a", "INCR @a;PING;GET @a"),
    *("READWRITE;GET @a;READONLY", "READONLY", "SELECT 1;GET @a;SELECT 0"),
)
TAGS = tuple(f"{{{number * 37}}}" for number in range(16))


class Replica:
    """Node 1 of a network, with the state that decides whether it may serve reads."""

    def __init__(self, net: RouterNet) -> None:
        self.net, self.node = net, net.nodes[1]
        for number, node in net.nodes.items():
            session = Session(0, node.keyspace, node.server, NOW_MS)
            for line in (each.replace("@", tag).replace("#", str(number)) for each in DATA for tag in TAGS):
                words = line.encode().split()
                assert not node.server.table.resolve(words).function(session, words).startswith(b"-")

    def client(self, *, in_python=False, clustered=False):
        """Return a client that has sent READONLY."""
        client = self.node.client()
        client.session.clustered = clustered
        if in_python:
            client._engine = Engine(client.session, self.node.server.table, RequestParser(), client._ready)
        assert client.run("READONLY") == OK
        return client

    def tag(self, *, is_held=True):
        """Return a hash tag of another primary, of which this node has a replica or not."""
        view = self.node.ring.view.of("default")
        slots = {tag: slot_of(tag.encode()) for tag in TAGS}
        return next(tag for tag, slot in slots.items() if view.primaries[slot] != 1 and view.holds(slot, 3) == is_held)

    def change(self, rng: random.Random) -> None:
        """Change one input of the decision. Most changes restore the normal state."""
        is_fault, other = rng.random() < 0.3, rng.choice(list(self.node.wires))
        match rng.randrange(6):
            case 0 | 1 | 2:
                self.net.change(gone=[1] * is_fault, version=self.node.ring.view.version + 1)
            case 3:
                self.node.router.halted = "CLUSTERDOWN halted" if is_fault and other == 2 else ""
            case 4:
                self.net.change(gone=[other] * is_fault, version=self.node.ring.view.version + 1)
            case 5:
                self.net.clock.advance(0.1)


def _with_guard(net):
    Guard(net.nodes[1].store).holds = False


def _with_loader(net):
    with_loader(net).answer = lambda key: b"loaded"


def _read_only(net):
    for node in net.nodes.values():
        node.store.refuse_writes("READONLY a standby")


STORES = {"plain": lambda net: None, "reply barrier": _with_guard, "loader": _with_loader, "read-only": _read_only}


@pytest.fixture
def routed(monkeypatch):
    """Record the commands that reach the Python router."""
    requests, run = [], Router.run

    def recording(self, session, entries, batch, call, done):
        requests.extend(batch)
        return run(self, session, entries, batch, call, done)

    monkeypatch.setattr(Router, "run", recording)
    return requests


QUICK = {("plain", "plain", 0), ("reply barrier", "tracking", 2), ("loader", "Redis Cluster", 0)}


@pytest.mark.parametrize(
    ("store", "mode", "primary"),
    [
        pytest.param(*each, marks=() if each in QUICK else pytest.mark.deterministic)
        for each in product(STORES, ("plain", "Redis Cluster", "tracking"), (0, 2))
    ],
)
def test_core_and_python_reply_alike_while_the_state_changes(store, mode, primary):
    seed = f"{store} {mode} {primary}"
    replicas = [Replica(RouterNet(4, replicas=3, primary=primary)) for _ in range(2)]
    clients = [each.client(in_python=each is replicas[1], clustered=mode == "Redis Cluster") for each in replicas]
    for replica, client in zip(replicas, clients, strict=True):
        STORES[store](replica.net)
        if mode == "tracking":
            client.raw(pipeline("HELLO 3", "CLIENT TRACKING ON"))
    rng = random.Random(seed)
    for step in range(120):
        for replica in replicas:
            replica.change(random.Random(f"{seed} {step}"))
        if replicas[0].node.router.halted:
            # A real node that is halted has no slots of its own.
            primaries = replicas[0].node.ring.view.of("default").primaries
            lines = [rng.choice(READS).replace("@", tag) for tag in TAGS if primaries[slot_of(tag.encode())] != 1]
        else:
            chosen = [rng.choice(READS if rng.random() < 0.7 else OTHERS) for _ in range(rng.choice((1, 1, 3, 8)))]
            lines = ";".join(each.replace("@", rng.choice(TAGS)).replace("%", rng.choice(TAGS)) for each in chosen).split(";")
        began = replicas[0].net.clock.seconds()
        compiled, python = (client.raw(pipeline(*lines)) for client in clients)
        assert compiled == python, (step, lines)
        for replica in replicas:
            # The two may have needed different numbers of round trips.
            replica.net.clock.advance(0.05 - (replica.net.clock.seconds() - began) % 0.05)
    assert not any(node.failures for replica in replicas for node in replica.net.nodes.values())


@pytest.mark.parametrize("mode", ["plain", "Redis Cluster", "tracking"])
@pytest.mark.parametrize("primary", [0, 2], ids=["sharded", "unsharded"])
def test_reads_are_neither_routed_by_python_nor_forwarded(routed, mode, primary):
    replica = Replica(RouterNet(3, replicas=3, primary=primary))
    client, tag = replica.client(clustered=mode == "Redis Cluster"), replica.tag()
    if mode == "tracking":
        client.raw(pipeline("HELLO 3", "CLIENT TRACKING ON"))
    # At a primary too, Python runs the blocking commands of a tracked client.
    lines = [each.replace("@", tag) for each in READS if not (mode == "tracking" and each.startswith("XREAD"))]
    assert b"".join(client.raw(pipeline(each)) for each in lines) == client.raw(pipeline(*lines))
    assert client.run("GET", f"{tag}a") == bulk(b"1")
    assert (routed, replica.node.router.forwarding.sent) == ([], 0)


@pytest.mark.parametrize("store", STORES)
def test_pipeline_of_local_reads_and_forwarded_commands_stays_compiled(routed, store):
    replica = Replica(RouterNet(4, replicas=3))
    STORES[store](replica.net)
    client, held, other = replica.client(), replica.tag(), replica.tag(is_held=False)
    primary = replica.node.ring.view.primaries[slot_of(other.encode())]
    assert client.raw(pipeline(f"GET {held}a", f"GET {other}a", f"GET {held}b")) == bulk(b"1") + bulk(b"%d" % primary) + bulk(b"11")
    assert (routed, replica.node.router.forwarding.sent) == ([], 1)


def test_write_is_forwarded_by_the_core_and_the_next_read_is_local(routed):
    replica = Replica(RouterNet(3, replicas=3, primary=2))
    assert replica.client().raw(pipeline("SET {0}a new", "GET {0}a")) == OK + bulk(b"1")
    assert (routed, replica.net.nodes[2].store.peek(b"{0}a")) == ([], b"new")


def test_keys_of_several_slots_are_read_locally_only_in_an_unsharded_store(routed):
    replica = Replica(RouterNet(3, replicas=3, primary=2))
    assert replica.client().run("MGET", *(f"{tag}a" for tag in TAGS)).count(bulk(b"1")) == len(TAGS)
    assert routed == []
    assert replica.client(clustered=True).run("MGET", f"{TAGS[0]}a", f"{TAGS[1]}a").startswith(b"-CROSSSLOT")
    assert bulk(b"2") in Replica(RouterNet(3, replicas=3)).client().run("MGET", *(f"{tag}a" for tag in TAGS))


@pytest.mark.parametrize("level", [ASYNC, QUORUM])
def test_both_levels_have_slots_to_read_at_a_replica(level):
    node = Replica(RouterNet(3, replicas=3, primary=2)).node
    node.store.level = level
    assert node.router.replica_slots(node.store) == b"\1" * SLOTS


def test_event_loop_notices_each_change_between_two_reads(routed):
    """Unlike `feed`, the event loop does not reload the connection's state for each read."""
    served = ServedNode(2)
    replica, caller = Replica(served.net), served.call()
    key = f"{replica.tag()}a"

    def ask(*words):
        caller.send(request(*words))
        served.turn()
        return caller.received()

    try:
        assert [ask("GET", key), ask("READONLY"), ask("GET", key)] == [bulk(b"2"), OK, bulk(b"1")]
        for gone, value in (([1], b"2"), ([], b"1")):
            served.net.change(gone=gone, version=replica.node.ring.view.version + 1)
            assert ask("GET", key) == bulk(value)
        assert [ask("READWRITE"), ask("GET", key), ask("READONLY"), ask("GET", key)] == [OK, bulk(b"2"), OK, bulk(b"1")]
        assert routed == []
        replica.node.router.halted = "CLUSTERDOWN halted"
        assert ask("GET", key) == b"-CLUSTERDOWN halted\r\n"
        replica.node.router.halted = ""
        assert ask("GET", key) == bulk(b"1")
    finally:
        served.close()


@pytest.mark.parametrize("in_python", [False, True])
@pytest.mark.parametrize("primary", [0, 2], ids=["sharded", "unsharded"])
def test_only_the_primary_calls_the_loader(primary, in_python):
    replica = Replica(RouterNet(3, replicas=3, primary=primary))
    _with_loader(replica.net)
    key = f"{replica.tag()}missing".encode()
    assert replica.client(in_python=in_python).run("GET", key) == bulk(b"loaded")
    assert replica.node.store.peek(key) is None

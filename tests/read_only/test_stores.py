"""A read-only store issues no stamps, and still accepts the changes of other nodes."""

from hypercache.slots import SLOTS
from hypercache.store.eviction import NO_EVICTION
from hypercache.wire import Operation
from tests.changes.test_apply import DONE, Target, stamp
from tests.read_only.stores import REFUSAL, only
from tests.resp.exchange import request
from tests.routing.routes import RouterNet
from tests.routing.test_compiled_commands import with_loader
from tests.store.stores import POLICIES, make_keyspace, stamp_at, stamp_of, store_of


def test_later_stores_are_read_only_too():
    keyspace = make_keyspace()
    keyspace.refuse_writes(lambda name: REFUSAL)
    keyspace.begin_loading(object())
    loaded = keyspace.fill("saved")
    keyspace.end_loading()
    for level in ("async", "quorum"):
        keyspace.define(level, maxmemory=0, policy=NO_EVICTION, ttl_ms=0, level=level)
    stores = loaded, store_of(keyspace, 3), keyspace.named("async"), keyspace.named("quorum")
    assert [store.write_refusal for store in stores] == [REFUSAL] * 4


def test_dropped_store_does_not_prevent_a_flush():
    keyspace = make_keyspace()
    keyspace.define("named", maxmemory=0, policy=NO_EVICTION, ttl_ms=0)
    keyspace.refuse_writes(only("named"))
    assert keyspace.flush_refusal() == REFUSAL
    keyspace.drop("named", object())
    assert keyspace.flush_refusal() == ""


def test_nothing_is_evicted_until_the_store_is_writable():
    keyspace = make_keyspace()
    store = store_of(keyspace, 0)
    for number in range(100):
        store.put(b"%d" % number, bytes(1000))
    keyspace.refuse_writes(only("default"))
    keyspace.policy = POLICIES["lru"]
    store.maxmemory = keyspace.maxmemory = store.used_bytes() // 2
    keyspace.maintain(bool)
    # A replica takes what its primary has taken, but a primary has no room for more.
    assert keyspace.evict_for_replica(store)
    assert not keyspace.reserve_for_replica(store, 10, 10)
    assert not store.evict_among(b"\1" * SLOTS, 5)
    assert (len(store), store.policy.name) == (100, "lru")
    keyspace.refuse_writes(None)
    keyspace.maintain(bool)
    assert store.evicted


def test_changes_of_other_nodes_are_applied():
    keyspace = make_keyspace()
    keyspace.refuse_writes(only("default"))
    store = store_of(keyspace, 0)
    assert store.apply_put(b"a", b"1", 0, stamp_at(1))
    assert store.apply_put(b"b", b"1", 0, stamp_at(2))
    assert store.apply_commands(b"a", request("APPEND", "a", "2"), 0, stamp_at(3), stamp_at(1), lambda key, value, _: value + b"2")
    assert store.apply_delete(b"b", stamp_at(4))
    assert (store.peek(b"a"), store.peek(b"b")) == (b"12", None)
    store.supersede(b"a", stamp_at(5))
    assert stamp_of(store, b"a") > stamp_at(5)
    store.apply_flush(stamp_at(100))
    assert store.peek(b"a") is None


def test_changes_of_members_are_applied():
    target = Target()
    target.keyspace.refuse_writes(only("default"))
    assert target.apply(Operation.SET, value=b"v", stamp=stamp()) == DONE
    assert target.store.peek(b"k") == b"v"


def test_loader_is_not_called_and_its_late_results_are_discarded():
    net = RouterNet(1)
    node, origin = net.nodes[1], with_loader(net, concurrency=1)
    running, queued, later = node.client(), node.client(), node.client()
    running.send(request("GET", "running"))
    queued.send(request("GET", "queued"))
    node.server.admission.read_only.update(only("default"))
    assert later.run("GET", "later") == b"$-1\r\n"
    origin.open[b"running"].callback(b"v")
    assert running.raw(b"") == queued.raw(b"") == b"$-1\r\n"
    assert (origin.keys, len(node.store)) == ([b"running"], 0)

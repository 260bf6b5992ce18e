"""An observer sees every change of its keys, whatever causes it."""

import random
from typing import Any

import hiredis
import pytest

from hypercache.errors import CommandError
from hypercache.limits import CHANGED_KEY_BYTES
from hypercache.resp.execution.refusing_log import RefusingLog
from hypercache.slots import SLOTS, slot_of
from hypercache.store import STAMP_STEP, built_in_policies
from hypercache.store.changed_keys import new_changed_keys
from hypercache.store_plugins import feed, subscription
from hypercache.store_plugins._limits import CHANGED_KEYS_BATCH_COUNT, INDEXING_BACKLOG_COUNT
from tests.resp import sequences
from tests.store_plugins.mirror import Mirror, MirrorFactory, PluginNode


def call(node: PluginNode, *args: Any) -> Any:
    reader = hiredis.Reader()
    reader.feed(node.run(*args))
    return reader.gets()


def as_clients_see_it(node: PluginNode, prefix: bytes) -> dict[bytes, Any]:
    found = {}
    for key in call(node, "KEYS", prefix + b"*"):
        kind = call(node, "TYPE", key).decode()
        if kind == "hash":
            flat = call(node, "HGETALL", key)
            found[key] = dict(zip(flat[::2], flat[1::2], strict=True))
        else:
            found[key] = call(node, "GET", key) if kind == "string" else kind
    return {key: value for key, value in found.items() if value != {}}


@pytest.fixture
def node() -> PluginNode:
    created = PluginNode(mirror=MirrorFactory(b"a:"))
    created.state()
    return created


@pytest.mark.parametrize("seed", range(3))
def test_observer_equals_the_store_after_commands_of_all_families(node, seed):
    rng = random.Random(seed)
    for _ in range(150):
        node.raw(sequences.encoded(sequences.pipeline(rng, rng.choice((b"a:", b"a:", b"b:")))))
        seen = dict(node.state().current())
        assert seen == as_clients_see_it(node, b"a:")
    assert "reset" not in node.state().calls


STEPS = [
    "SET K v", "SET K w", "SET K v PX 30", "APPEND K x", "DEL K", "RENAME K L", "COPY K L REPLACE", "PERSIST K",
    "PEXPIRE K 20", "HSET K f 1 g 2", "HSET K f 3", "HDEL K f", "HPEXPIRE K 10 FIELDS 1 f", "HPEXPIRE K 40 FIELDS 1 g", "MOVE K 1",
    "HSET K " + " ".join(f"f{i} v" for i in range(200)), "HINCRBY K n 1", "SETRANGE K 70000 x",
]  # fmt: skip


@pytest.mark.parametrize("seed", range(4))
def test_observer_equals_the_store_through_expiry_flushes_and_swaps(node, seed):
    rng = random.Random(seed)
    keys = ["a:1", "a:2", "a:3", "b:1"]
    for _ in range(600):
        step = rng.choice(STEPS) if rng.random() < 0.97 else rng.choice(("FLUSHDB", "SWAPDB 0 1"))
        node.run(*(rng.choice(keys) if word in ("K", "L") else word for word in step.split()))
        node.wait(rng.choice((0, 0, 7)))
        if rng.random() < 0.2:
            node.keyspace.maintain(bool)
        if rng.random() < 0.2:
            node.host.maintain()
        if rng.random() < 0.5:
            seen = dict(node.state().current())
            assert seen == as_clients_see_it(node, b"a:")


def test_changes_are_coalesced_and_arrive_in_the_background(node):
    for value in range(3):
        node.run("MSET", "a:1", value, "b:1", value, "a", value)
    assert node.state().calls == []
    node.host.maintain()
    assert (node.state().calls, node.state().values) == ([[b"a:1"]], {b"a:1": b"2"})


def test_nothing_is_delivered_while_a_script_is_suspended(node):
    node.run("SET", "a:1", "partial")
    node.is_suspended = True
    node.host.maintain()
    node.clock.advance(1)
    assert node.state().calls == []


@pytest.mark.medium
def test_recorder_matches_exactly_the_prefixes():
    rng = random.Random(1)
    words = [bytes(rng.choices(b"\0ab\xff", k=rng.randrange(5))) for _ in range(120)]
    for _ in range(60):
        node, prefixes = PluginNode(), rng.sample(words, rng.randrange(1, 6))
        node.session.store.table.changed_keys = recorder = new_changed_keys(prefixes)
        for key in words:
            node.run("SET", key, "v")
        assert set(recorder.take()) == {key for key in words if key.startswith(tuple(prefixes))}


def test_subscriptions_have_their_own_keys_and_scans(node):
    node.run("MSET", "a:1", 1, "ab", 2)
    first = node.state()
    assert first.current() == {b"a:1": b"1"}
    first.calls.clear()
    second = Mirror(first.store, [b"a"])
    assert second.current() == {b"a:1": b"1", b"ab": b"2"}
    assert (first.current(), first.calls) == ({b"a:1": b"1"}, [])


def test_table_records_nothing_after_the_last_subscription(node):
    mirror = node.state()
    node.run("SET", "a:1", 1)
    mirror.subscription.cancel()
    node.host.maintain()
    assert (node.session.store.table.changed_keys, mirror.calls) == (None, [])
    with pytest.raises(CommandError, match="no longer follows"):
        mirror.current()


@pytest.mark.parametrize("prefixes", [b"a:", "a:", ["a:"]])
def test_prefixes_must_be_a_list_of_bytes(node, prefixes):
    with pytest.raises(TypeError, match="list of bytes"):
        Mirror(node.state().store, prefixes)


def test_replicated_writes_deletions_flushes_and_dropped_slots_are_seen(node):
    store, mirror = node.session.store, node.state()
    stamp = store.stamp + 1000 * STAMP_STEP
    for number in range(4):
        store.apply_put(b"a:%d" % number, b"v", 0, stamp + number * STAMP_STEP)
    assert len(mirror.current()) == 4
    store.apply_delete(b"a:3", stamp + 9 * STAMP_STEP)
    store.drop_slot(slot_of(b"a:2"))
    assert (set(mirror.current()), "reset" in mirror.calls) == ({b"a:0", b"a:1"}, False)
    store.apply_flush(stamp)
    assert set(mirror.current()) == {b"a:1"}


def test_replaced_content_is_scanned(node):
    node.run("SET", "a:old", 1)
    assert node.state().current()
    other = node.session.store.blank(0)
    other.put(b"a:new", b"2")
    node.session.store.become(other)
    assert node.state().current() == {b"a:new": b"2"}


def test_expired_keys_and_fields_disappear_on_a_replica_that_still_holds_them(node):
    node.run("SET", "a:1", "v", "PX", 10)
    node.run("HSET", "a:2", "f", 1, "g", 2, "h", 3)
    node.run("HPEXPIRE", "a:2", 10, "FIELDS", 1, "f")
    node.run("HPEXPIRE", "a:2", 20, "FIELDS", 1, "g")
    store, mirror = node.session.store, node.state()
    store.keeps_expired, store.owned = True, bytes(SLOTS)
    assert len(mirror.current()) == 2
    node.wait(10)
    assert mirror.current() == {b"a:2": {b"g": b"2", b"h": b"3"}}
    node.wait(10)
    assert mirror.current() == {b"a:2": {b"h": b"3"}}
    assert mirror.store.read_hash(b"a:2", [b"g", b"h", b"x"]) == {b"h": b"3"}
    assert store.count == 2


def test_catch_up_removes_more_expired_keys_than_one_step_takes(node):
    for number in range(1500):
        node.run("SET", f"a:{number}", "v", "PX", 10)
    assert len(node.state().current()) == 1500
    node.wait(10)
    assert node.state().current() == {}


def test_reading_counts_no_access(node):
    node.run("SET", "a:1", "v")
    node.wait(5000)
    assert node.state().current()
    assert node.session.store.hits == 0
    assert call(node, "OBJECT", "IDLETIME", "a:1") >= 4


@pytest.mark.parametrize("where", ["table", "subscription"])
def test_overflow_causes_a_reset(where, monkeypatch):
    limit = 10 * CHANGED_KEY_BYTES
    if where == "table":
        monkeypatch.setattr(feed, "new_changed_keys", lambda prefixes: new_changed_keys(prefixes, limit))
    else:
        monkeypatch.setattr(subscription, "CHANGED_KEYS_MAX_BYTES", limit)
    node = PluginNode(mirror=MirrorFactory(b"a:"))
    mirror = node.state()
    for number in range(20):
        node.run("SET", f"a:{number}", "v")
    assert (len(mirror.current()), mirror.calls[0]) == (20, "reset")


def test_scan_runs_in_steps_and_a_search_gives_up_after_its_timeout():
    node = PluginNode(mirror=MirrorFactory(b"a:"))
    for number in range(3000):
        node.run("SET", f"a:{number}", "v")
    node.tick = 0.01
    node.host.maintain()
    mirror = node.state()
    assert len(mirror.values) == CHANGED_KEYS_BATCH_COUNT
    assert 0 < mirror.subscription.progress < 0.5
    with pytest.raises(CommandError, match=r"TRYAGAIN the plug-in 'mirror' is still indexing keys \(\d+% scanned\)"):
        list(mirror.subscription.catch_up(0.1))
    node.run("DEL", *mirror.values)
    removed = len(mirror.values)
    node.clock.pump([0.01] * 300)
    assert (len(mirror.values), mirror.subscription.progress) == (3000 - removed, 1.0)


def test_catch_up_ends_although_every_pause_adds_many_writes(node):
    node.tick, written = 0.0001, 0
    steps = node.state().subscription.catch_up()
    while not written or next(steps, "end") != "end":
        node.run("MSET", *(word for number in range(written, written + 200) for word in (f"a:{number}", "v")))
        written += 200
    assert len(node.state().values) == written


def test_large_values_arrive_in_small_batches(node):
    for number in range(3):
        node.run("SET", f"a:{number}", bytes(300_000))
    node.host.maintain()
    assert [len(keys) for keys in node.state().calls] == [1, 1, 1]


def test_plugins_are_attached_after_loading_and_again_to_a_new_store_of_the_same_name(node):
    keyspace, policy = node.keyspace, built_in_policies()["none"]
    keyspace.define("s", maxmemory=0, policy=policy, ttl_ms=0, created=1)
    first = node.host.state_of("s", "mirror")
    keyspace.drop("s", RefusingLog("ERR dropped"), created=1)
    with pytest.raises(CommandError, match="not available"):
        node.host.state_of("s", "mirror")
    keyspace.define("s", maxmemory=0, policy=policy, ttl_ms=0, created=2)
    keyspace.stores["s"].put(b"a:1", b"v")
    assert (node.host.state_of("s", "mirror").current(), first.values) == ({b"a:1": b"v"}, {})
    keyspace.begin_loading(RefusingLog("LOADING"))
    with pytest.raises(CommandError, match="not available"):
        node.state()


def test_node_counts_as_indexing_during_a_scan_and_with_a_long_queue():
    node = PluginNode(mirror=MirrorFactory(b"a:"))
    node.run("SET", "a:0", "v")
    assert node.host.is_indexing()
    node.host.maintain()
    node.run("SET", "a:1", "v")
    assert not node.host.is_indexing()
    node.run("MSET", *(word for number in range(INDEXING_BACKLOG_COUNT + 1) for word in (f"a:{number}", "v")))
    assert node.host.is_indexing()

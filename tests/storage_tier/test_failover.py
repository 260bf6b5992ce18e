"""The storage tier gets no write that a failover can discard."""

import random
from typing import Any

import pytest

from hypercache.changes.journal import drain_journal
from hypercache.cluster_state.commands import MemberLevel
from hypercache.slots import slot_of
from hypercache.storage_tier.read_through import UNREADABLE
from tests.harness.simulated import STEP_SECONDS
from tests.storage_tier.simulated import TierCluster

ACCOUNTS = (b"{bank}a", b"{bank}b", b"{bank}c")

both_levels = pytest.mark.parametrize("level", ["quorum", "async"])


def primary_of(cluster: TierCluster, key: bytes, asked: int = 1, store: str = "default") -> int:
    return cluster.node(asked).sharding.ring.view.of(store).primaries[slot_of(key)]


def cut_off(cluster: TierCluster, number: int) -> list[int]:
    """Separate a node from the other cache nodes, but not from the tier. Return those."""
    others = [each for each in cluster.world.hosts if each != number]
    cluster.partition([number], others)
    return others


def wait_until_down(cluster: TierCluster, number: int) -> None:
    cluster.wait(lambda: not cluster.state.members[number].is_alive)
    cluster.run(1.0)


def recover(cluster: TierCluster) -> None:
    cluster.heal()
    cluster.wait(cluster.world.is_healthy, 60.0)
    cluster.run(2.0)
    cluster.drain()


def write_alone(cluster: TierCluster, number: int, *pipelines: list[list[Any]], replies: list[Any]) -> list[int]:
    """`cut_off` a primary that has a lease, and let it run some pipelines, one after the other.

    ``replies`` has the last reply to each in an `async` store. In a `quorum` store, their outcomes are unknown.
    """
    cluster.renew_leases()
    others, store = cut_off(cluster, number), cluster.node(number).keyspace.stores["default"]
    received = []
    for commands in pipelines:
        stamp = store.stamp
        received.append(cluster.client(number).send_all(*commands))
        cluster.run(STEP_SECONDS)
        assert store.stamp > stamp
    cluster.wait(lambda: list(map(len, received)) == list(map(len, pipelines)))
    if store.level == "async":
        assert [each[-1] for each in received] == replies
    else:
        assert {str(each[-1]).split()[0] for each in received} == {"UNKNOWN"}
    return others


def transfer(source: bytes, target: bytes, amount: int) -> list[list[Any]]:
    return [["MULTI"], ["DECRBY", source, amount], ["INCRBY", target, amount], ["EXEC"]]


def last_reply(cluster: TierCluster, number: int, commands: list[list[Any]]) -> Any:
    replies = cluster.client(number).send_all(*commands)
    cluster.wait(lambda: len(replies) == len(commands))
    return replies[-1]


def with_confirmed(key: bytes, *settings: str, level: str = "") -> tuple[TierCluster, int]:
    """Return three nodes whose tier has a key, and its primary."""
    cluster = TierCluster(3, *settings, level=level)
    assert cluster.ask(1, "SET", key, "old") == b"OK"
    cluster.drain()
    return cluster, primary_of(cluster, key)


@pytest.mark.medium
@pytest.mark.parametrize("sharding", ["off", "on"])
@pytest.mark.parametrize("restarts", [False, True])
@both_levels
def test_a_discarded_transfer_never_reaches_the_tier(sharding: str, restarts: bool, level: str) -> None:
    cluster = TierCluster(3, level=level)
    cluster.set_sharding(sharding)
    cluster.run(2.0)
    a, b, c = ACCOUNTS
    assert cluster.ask(1, "MSET", a, 100, b, 100, c, 100) == b"OK"
    cluster.drain()
    old = primary_of(cluster, a)
    others = write_alone(cluster, old, transfer(a, b, 30), replies=[[70, 130]])
    wait_until_down(cluster, old)
    assert last_reply(cluster, others[0], transfer(a, c, 5)) == [95, 105]
    if restarts:
        cluster.kill(old, durable=True)
        cluster.start(old)
    recover(cluster)
    assert b"130" not in cluster.ever_stored(b)
    assert [cluster.stored(key) for key in ACCOUNTS] == [b"95", b"100", b"105"]
    assert cluster.ask(old, "MGET", *ACCOUNTS) == [b"95", b"100", b"105"]


@pytest.mark.medium
@pytest.mark.parametrize(("sharding", "flushes"), [("on", False), ("off", False), ("off", True)])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_primary_that_was_taken_out_does_not_send_its_discarded_writes(sharding: str, flushes: bool, restarts: bool) -> None:
    cluster = TierCluster(3, "raft.out_after=3")
    cluster.set_sharding(sharding)
    cluster.run(2.0)
    a, b, c = ACCOUNTS
    assert cluster.ask(1, "MSET", a, 100, b, 100, c, 100) == b"OK"
    cluster.drain()
    old = primary_of(cluster, a)
    others = write_alone(cluster, old, [["FLUSHDB"]] if flushes else transfer(a, b, 30), replies=[])
    cluster.wait(lambda: not cluster.state.in_ring(old))
    assert last_reply(cluster, others[0], transfer(a, c, 5)) == [95, 105]
    # If it joined at once, it would replace its copies before it sends anything.
    assert cluster.ask(others[0], "HYPERCACHE.NODE", "DRAIN", old) == b"OK"
    if restarts:
        cluster.kill(old, durable=True)
        cluster.start(old)
    cluster.heal()
    cluster.drain(old)
    assert cluster.ask(others[0], "HYPERCACHE.NODE", "WEIGHT", old, 64) == b"OK"
    recover(cluster)
    assert b"130" not in cluster.ever_stored(b)
    assert [cluster.stored(key) for key in ACCOUNTS] == cluster.ask(old, "MGET", *ACCOUNTS) == [b"95", b"100", b"105"]
    assert not cluster.state.members[old].is_superseded


@pytest.mark.medium
def test_a_node_stays_in_the_ring_while_only_its_queue_has_a_write_on_disk() -> None:
    cluster, old = with_confirmed(b"k", "raft.out_after=3")
    cluster.kill(cluster.storage.number)
    assert cluster.ask(old, "SET", "k", "new") == b"OK"
    cluster.kill(old, durable=True)
    cluster.run(8.0)
    assert cluster.state.in_ring(old)
    others = {1, 2, 3} - {old}
    cluster.kill(*others, durable=True)
    cluster.start(old, *others, cluster.storage.number)
    recover(cluster)
    assert cluster.stored(b"k") == b"new"


@pytest.mark.medium
@pytest.mark.parametrize("dead", [(0, 1), (1, 2)])
def test_two_dead_holders_of_a_slot_are_replaced(dead: tuple[int, int]) -> None:
    cluster = TierCluster(5, "raft.out_after=3")
    holders = cluster.node(1).sharding.ring.view.of("default").holders(slot_of(b"k"), 3)
    survivor = holders[3 - sum(dead)]
    assert cluster.ask(survivor, "SET", "k", "old") == b"OK"
    cluster.kill(*(holders[each] for each in dead))
    cluster.send(survivor, "SET", "k", "unknown")
    cluster.wait(lambda: len(cluster.state.ring) == 3, 30.0)
    cluster.run(2.0)
    assert cluster.ask(survivor, "SET", "k", "new") == b"OK"


@pytest.mark.medium
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("is_replicated", [False, True])
@both_levels
def test_a_flush_reaches_the_tier_only_with_its_transaction(restarts: bool, is_replicated: bool, level: str) -> None:
    cluster = TierCluster(3, level=level)
    cluster.set_sharding("off")
    cluster.run(2.0)
    a, b, c = ACCOUNTS
    assert cluster.ask(1, "MSET", a, 100, b, 100, c, 100) == b"OK"
    cluster.drain()
    old = primary_of(cluster, a)
    commands: list[list[Any]] = [["INCR", b], ["MULTI"], ["FLUSHDB"], ["SET", a, 300], ["EXEC"]]
    if is_replicated:
        assert last_reply(cluster, old, commands) == [b"OK", b"OK"]
        cut_off(cluster, old)
    else:
        write_alone(cluster, old, commands, replies=[[b"OK", b"OK"]])
    wait_until_down(cluster, old)
    if restarts:
        cluster.kill(old, durable=True)
        cluster.start(old)
    recover(cluster)
    expected = [b"300", None, None] if is_replicated else [b"100"] * 3
    assert [cluster.stored(key) for key in ACCOUNTS] == cluster.ask(old, "MGET", *ACCOUNTS) == expected


def with_stale_flush(values: dict[bytes, bytes], *settings: str) -> tuple[TierCluster, int, list[int]]:
    """Return a cluster whose tier has some values, a primary that has flushed them alone and is down, and the other nodes."""
    cluster = TierCluster(3, *settings)
    cluster.set_sharding("off")
    cluster.run(2.0)
    for key, value in values.items():
        assert cluster.ask(1, "SET", key, value) == b"OK"
    cluster.drain()
    old = cluster.primary()
    others = cut_off(cluster, old)
    cluster.client(old).send("FLUSHDB")
    wait_until_down(cluster, old)
    assert not cluster.node(old).keyspace.stores["default"].count
    return cluster, old, others


@pytest.mark.medium
def test_a_discarded_flush_keeps_the_keys_that_only_the_tier_has() -> None:
    values = {b"k%d" % each: b"%d" % each * 2000 for each in range(400)}
    cluster, old, others = with_stale_flush(values, "memory.maxmemory=1000000", "memory.policy=allkeys-lru")
    assert cluster.node(others[0]).keyspace.stores["default"].count < len(values) / 2
    recover(cluster)
    assert {key: cluster.stored(key) for key in values} == values
    assert {key: cluster.ask(old, "GET", key) for key in values} == values


def test_a_silent_replica_holds_the_queue_until_it_is_out_of_sync() -> None:
    cluster = TierCluster(3)
    key = cluster.key_of(1)
    cluster.pause(3)
    replies = cluster.send(1, "SET", key, "v")
    cluster.run(0.7)
    assert (replies, cluster.stored(key), cluster.tier(1).stats()["storage_keys_held"]) == ([], None, 1)
    assert cluster.wait_reply(replies) == b"OK"
    assert not cluster.state.members[3].may_be_primary
    cluster.run(1.0)
    assert (cluster.stored(key), cluster.tier(1).stats()["storage_keys_held"]) == (b"v", 0)


def test_a_member_that_shares_no_slot_does_not_hold_the_queue() -> None:
    cluster = TierCluster(3, "replication.replicas=1")
    key = cluster.key_of(1)
    cluster.pause(3)
    assert cluster.ask(1, "SET", key, "v") == b"OK"
    cluster.run(0.2)
    assert (cluster.stored(key), cluster.state.members[3].may_be_primary) == (b"v", True)


@pytest.mark.medium
def test_a_key_that_is_written_faster_than_the_replicas_acknowledge_still_reaches_the_tier() -> None:
    cluster = TierCluster(3)
    cluster.slow_down(0.1, [1], [2, 3])
    key, client = cluster.key_of(1), cluster.client(1)
    for _ in range(100):
        client.ask("INCR", key)
    assert int(cluster.stored(key) or 0) > 50


@pytest.mark.medium
def test_a_cut_off_node_does_not_fetch_the_majoritys_versions_by_backfill() -> None:
    key = b"{t}k"
    cluster, primary = with_confirmed(key)
    other = primary % 3 + 1
    cut_off(cluster, other)
    assert cluster.ask(primary, "SET", key, "new") == b"OK"
    cluster.partition([other], [cluster.storage.number])
    wait_until_down(cluster, other)
    cluster.world.wires.heal_pairs([(other, cluster.storage.number), (cluster.storage.number, other)])
    cluster.run(15.0)
    assert (cluster.stored(key), cluster.node(other).keyspace.stores["default"].peek(key)) == (b"new", b"old")


@pytest.mark.medium
@both_levels
def test_a_discarded_write_that_has_expired_does_not_delete_the_key_in_the_tier(level: str) -> None:
    key = b"{t}k"
    cluster, old = with_confirmed(key, level=level)
    write_alone(cluster, old, [["SET", key, "stale", "PX", 300]], replies=[b"OK"])
    wait_until_down(cluster, old)
    recover(cluster)
    assert (cluster.stored(key), cluster.ask(old, "GET", key)) == (b"old", b"old")


@pytest.mark.medium
@both_levels
def test_discarded_deletions_beyond_the_tombstone_limit_do_not_reach_the_tier(level: str) -> None:
    keys = [b"{t}%d" % number for number in range(10)]
    cluster, old = with_confirmed(keys[0], "replication.tombstones_max=2", "replication.outbox=2", level=level)
    assert cluster.ask(old, "MSET", *[word for key in keys for word in (key, "old")]) == b"OK"
    cluster.drain()
    write_alone(cluster, old, *([["DEL", key]] for key in keys), replies=[1] * 10)
    wait_until_down(cluster, old)
    cluster.world.wires.reject([pair for each in cluster.world.hosts if each != old for pair in ((old, each), (each, old))])
    recover(cluster)
    assert [cluster.stored(key) for key in keys] == cluster.ask(old, "MGET", *keys) == [b"old"] * 10


@pytest.mark.medium
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("is_evicted", [False, True])
@pytest.mark.parametrize("value", [None, b"new"])
@both_levels
def test_expire_at_a_cut_off_node_does_not_bring_an_old_value_back(value, is_evicted, restarts, level) -> None:
    cluster, old = with_confirmed(b"k", level=level)
    others = write_alone(cluster, old, [["EXPIRE", "k", 1000]], replies=[1])
    wait_until_down(cluster, old)
    assert cluster.ask(others[0], *(("SET", "k", value) if value else ("DEL", "k")))
    cluster.run(3.0)
    for number in others if is_evicted else ():
        store = cluster.node(number).keyspace.stores["default"]
        store.forget_keys([b"k"], store.stamp)
    if restarts:
        cluster.kill(old, durable=True)
        cluster.start(old)
    recover(cluster)
    assert (cluster.stored(b"k"), cluster.ask(old, "GET", "k")) == (value, value)


@pytest.mark.medium
@pytest.mark.parametrize("limit", ["memory.maxmemory=64mb", "replication.tombstones_max=2"])
@both_levels
def test_a_queued_write_does_not_replace_a_later_one_that_only_the_absent_tier_has(limit: str, level: str) -> None:
    cluster, old = with_confirmed(b"k", limit, "replication.outbox=2", level=level)
    others = write_alone(cluster, old, [["SET", "k", "earlier"]], replies=[b"OK"])
    wait_until_down(cluster, old)
    assert cluster.ask(others[0], "SET", "k", "later") == b"OK"
    for number in range(8):
        assert (cluster.ask(others[0], "SET", number, 1), cluster.ask(others[0], "DEL", number)) == (b"OK", 1)
        cluster.run(1.0)
    assert cluster.stored(b"k") == b"later"
    stores = [cluster.node(number).keyspace.stores["default"] for number in others]
    for store in stores:
        # As after an eviction whose marker was dropped.
        store.table.delete(b"k")
    cluster.heal()
    cluster.partition(list(cluster.world.hosts), [cluster.storage.number])
    cluster.run(10.0)
    assert not any(store.contains(b"k") for store in stores)
    recover(cluster)
    assert cluster.stored(b"k") == cluster.ask(old, "GET", "k") == b"later"


@pytest.mark.medium
def test_a_forwarded_write_that_may_have_run_is_not_refused_for_the_absent_tier() -> None:
    cluster = TierCluster(3)
    key = cluster.key_of(2)
    replies = cluster.client(1).send("RPUSH", key, "job")
    cluster.world.wires.separate([2], [1], one_way=True)
    cluster.wait(lambda: cluster.node(2).keyspace.stores["default"].contains(key))
    cluster.partition([1], [2, 3, cluster.storage.number])
    cluster.wait(lambda: replies)
    assert (cluster.ask(2, "LLEN", key), str(replies[0]).split()[0]) == (1, "UNKNOWN")


@pytest.mark.medium
def test_a_returning_node_drops_the_keys_that_the_primary_has_evicted() -> None:
    key = b"{t}k"
    cluster, old = with_confirmed(key)
    others = cut_off(cluster, old)
    wait_until_down(cluster, old)
    cluster.run(3.0)
    stores = {number: cluster.node(number).keyspace.stores["default"] for number in cluster.world.hosts}
    for number in others:
        # As after an eviction whose marker was dropped.
        stores[number].table.delete(key)
    cluster.heal()
    cluster.wait(lambda: not stores[old].contains(key), step=0.001)
    recover(cluster)
    assert cluster.ask(old, "GET", key) == b"old"


@pytest.mark.medium
def test_an_eviction_whose_stamp_is_forgotten_does_not_hide_the_key_at_a_successor() -> None:
    cluster, primary = with_confirmed(b"k")
    store = cluster.node(primary).keyspace.stores["default"]
    # As after an eviction whose marker was dropped while its change was queued.
    store.table.delete(b"k")
    store.dirty[b"k"] = 0
    cluster.node(primary).sharding.replication.replicator.changed(store, *drain_journal(store))
    others = sorted({1, 2, 3} - {primary})
    cluster.wait(lambda: not any(cluster.node(each).keyspace.stores["default"].contains(b"k") for each in others))
    cluster.kill(primary)
    wait_until_down(cluster, primary)
    assert cluster.ask(others[0], "GET", "k") == b"old"


@pytest.mark.medium
def test_a_flush_that_only_a_node_without_the_store_has_received_does_not_reach_the_tier() -> None:
    cluster = TierCluster(5)
    cluster.set_sharding("off")
    cluster.run(2.0)
    assert cluster.ask(1, "SET", "k", "old") == b"OK"
    cluster.drain()
    old, *replicas = cluster.node(1).sharding.ring.view.of("default").holders(0, 3)
    cluster.partition([old], replicas)
    cluster.client(old).send_all(["MULTI"], ["FLUSHDB"], ["SET", "k", "new"], ["EXEC"])
    cluster.run(0.1)
    cut_off(cluster, old)
    wait_until_down(cluster, old)
    recover(cluster)
    assert cluster.stored(b"k") == cluster.ask(old, "GET", "k") == b"old"


def test_an_expired_write_of_the_only_replica_replaces_the_earlier_value_in_the_tier() -> None:
    cluster, only = with_confirmed(b"k", "replication.replicas=1")
    cluster.partition([only], [cluster.storage.number])
    cut_off(cluster, only)
    assert cluster.ask(only, "SET", "k", "new", "PX", 3000) == b"OK"
    wait_until_down(cluster, only)
    cluster.run(4.0)
    cluster.world.wires.heal()
    cluster.partition([only], [cluster.storage.number])
    cluster.wait(cluster.world.is_healthy)
    recover(cluster)
    assert cluster.ask(only, "GET", "k") is None


@pytest.mark.medium
@both_levels
def test_discarded_changes_of_a_large_value_leave_the_queue(level: str) -> None:
    key = b"{t}k"
    cluster, old = with_confirmed(key, level=level)
    cluster.ask(old, "APPEND", key, b"x" * 20_000)
    cluster.drain()
    write_alone(cluster, old, *[[["APPEND", key, "!"]]] * 5, replies=list(range(20_004, 20_009)))
    wait_until_down(cluster, old)
    recover(cluster)
    assert not any(b"!" in (value or b"") for value in cluster.ever_stored(key))
    assert not cluster.world.hosts[old].queue_file.entries


@pytest.mark.medium
@both_levels
def test_a_node_that_cannot_catch_up_drains_the_slots_that_it_serves_and_parks_the_others(
    level: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = TierCluster(3, "storage.queue=2", level=level)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "single", "REPLICAS", 1) == b"OK"
    cluster.run(1.0)
    plain = cluster.key_of(3)
    tagged = b"{%s}x" % plain
    write_alone(cluster, 3, [["MSET", tagged, "stale", tagged + b"y", "stale"]], replies=[b"OK"])
    wait_until_down(cluster, 3)
    monkeypatch.setattr(cluster.node(3).sharding, "is_in_sync", lambda: False)
    cluster.heal()
    cluster.run(10.0)
    assert not cluster.state.members[3].is_in_sync
    client = cluster.client(3, "single")
    for each in range(5):
        assert client.ask("SET", tagged + b"%d" % each, "v") == b"OK"
    cluster.run(1.0)
    assert cluster.stored(tagged + b"4", "single") == b"v"
    monkeypatch.undo()
    recover(cluster)
    assert b"stale" not in cluster.ever_stored(tagged)


@pytest.mark.medium
def test_parked_changes_are_sent_after_a_restart_of_all_nodes() -> None:
    cluster = TierCluster(3)
    cluster.kill(cluster.storage.number)
    cluster.fill()
    cluster.kill(1, 2, 3, durable=True)
    cluster.start(cluster.storage.number, 1, 2, 3)
    recover(cluster)
    assert all(cluster.stored(key) == key for key in (b"key:%d" % each for each in range(24)))


@pytest.mark.medium
@pytest.mark.parametrize("is_removed", [False, True])
def test_a_node_drains_its_queue_before_it_stops(is_removed: bool) -> None:
    cluster = TierCluster(4)
    cluster.storage.backend.seconds = 0.4
    host, key = cluster.world.hosts[3], cluster.key_of(3)
    client = cluster.client(3)
    assert client.ask("INCR", key) == 1
    if is_removed:
        cluster.send(1, "HYPERCACHE.NODE", "REMOVE", 3)
    else:
        host.stop()

    def write_until_moved() -> bool:
        client.send("INCR", key)
        return primary_of(cluster, key) != 3

    cluster.wait(write_until_moved)
    entries = host.queue_file.entries
    cluster.wait(lambda: not host.alive, 60.0)
    assert cluster.stored(key) is not None
    assert not entries


@pytest.mark.medium
def test_a_node_without_slots_drains_its_queue_after_a_restart() -> None:
    cluster = TierCluster(4)
    cluster.partition([3], [cluster.storage.number])
    assert cluster.ask(3, "SET", cluster.key_of(3), "v") == b"OK"
    assert cluster.ask(1, "HYPERCACHE.NODE", "DRAIN", 3) == b"OK"
    cluster.wait(lambda: not cluster.state.in_ring(3) and cluster.state.plan is None)
    cluster.kill(3, durable=True)
    cluster.heal()
    cluster.start(3)
    cluster.drain(3)


def test_a_full_replica_does_not_block_the_queue_that_would_allow_evictions() -> None:
    cluster = TierCluster(3, "memory.maxmemory=2000000", "memory.policy=allkeys-lru")
    cluster.node(2).keyspace.maxmemory = 600_000
    tag, client = cluster.key_of(1), cluster.client(1)
    keys = [b"{%s}%d" % (tag, each) for each in range(30)]
    assert client.ask("MSET", *[word for key in keys for word in (key, b"x" * 50_000)]) == b"OK"
    cluster.drain()
    assert all(cluster.stored(key) for key in keys)


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(3))
def test_a_partition_under_load_loses_no_write_that_wait_has_confirmed(seed: int) -> None:
    rng, cluster = random.Random(seed), TierCluster(3)
    keys = [b"{t%d}log" % each for each in range(12)]
    victim = rng.randint(1, 3)
    sent: list[tuple[bytes, bytes, list[Any]]] = []
    for step in range(300):
        if step == 40:
            cut_off(cluster, victim)
        elif step == 240:
            cluster.heal()
        key, value = rng.choice(keys), b"%d" % step
        sent.append((key, value, cluster.client(rng.randint(1, 3)).send_all(["RPUSH", key, value], ["WAIT", 1, 1000])))
        cluster.run(0.05)
    recover(cluster)
    confirmed = [
        (key, value) for key, value, replies in sent if len(replies) == 2 and all(type(each) is int and each for each in replies)
    ]
    lists = {key: cluster.ask(1, "LRANGE", key, 0, -1) for key in keys}
    assert len(confirmed) > 100
    assert [(key, value) for key, value in confirmed if value not in lists[key]] == []


def test_a_key_that_a_replica_drops_stays_in_the_tier() -> None:
    cluster, primary = with_confirmed(b"k")
    replica = cluster.node(primary % 3 + 1)
    replica.sharding.replication.changes.forget_keys(replica.keyspace.stores["default"], [b"k"])
    cluster.run(1.0)
    assert cluster.ever_stored(b"k") == [b"old"]


@pytest.mark.medium
@pytest.mark.parametrize("sharding", ["off", "on"])
@pytest.mark.parametrize("is_received", [False, True])
def test_a_flush_reaches_the_tier_only_when_it_is_committed(sharding: str, is_received: bool) -> None:
    cluster, _ = with_confirmed(b"k", "cluster.failover_after=10")
    cluster.set_sharding(sharding)
    cluster.run(2.0)
    old = primary_of(cluster, b"k")
    others = [each for each in (1, 2, 3) if each != old]
    if is_received:
        cluster.partition([old, others[0]], others[1:])
    else:
        cut_off(cluster, old)
    node = cluster.node(old)
    store = node.keyspace.stores["default"]
    store.apply_flush(store.next_stamp())
    node.sharding.replication.changes.schedule_dispatch()
    cluster.run(0.5)
    assert bool(cluster.node(others[0]).keyspace.stores["default"].floor) == is_received
    assert cluster.stored(b"k") == b"old"
    recover(cluster)
    assert cluster.stored(b"k") is None


@pytest.mark.medium
@pytest.mark.parametrize("command", [["FLUSHDB"], ["DEL", "k"]])
@pytest.mark.parametrize("keeps_queue", [False, True])
def test_the_successor_sends_a_committed_removal_that_the_tier_lacks(command: list[str], keeps_queue: bool) -> None:
    cluster, _ = with_confirmed(b"k", "cluster.sharding=off")
    old = primary_of(cluster, b"k")
    cluster.partition([old], [cluster.storage.number])
    assert cluster.ask(old, *command) in (b"OK", 1)
    cluster.kill(old, durable=keeps_queue)
    wait_until_down(cluster, old)
    if keeps_queue:
        cluster.start(old)
        recover(cluster)
    cluster.drain()
    assert cluster.stored(b"k") is None


@pytest.mark.medium
def test_replicas_drop_a_tombstone_that_the_tier_has(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("hypercache.replication.sync.retention.TOMBSTONE_SETTLE_SECONDS", 1)
    cluster, _ = with_confirmed(b"k", "cluster.sharding=off", "replication.repair_interval=2")
    assert cluster.ask(1, "DEL", "k") == 1
    cluster.wait(lambda: not any(cluster.node(each).keyspace.stores["default"].tombstones for each in (1, 2, 3)))


@pytest.mark.medium
@both_levels
def test_deletions_beyond_the_tombstone_limit_survive_a_failover_before_the_tier_has_them(level: str) -> None:
    keys = [b"{t}%d" % number for number in range(10)]
    cluster, old = with_confirmed(keys[0], "replication.tombstones_max=2", level=level)
    assert cluster.ask(old, "MSET", *[word for key in keys for word in (key, "old")]) == b"OK"
    cluster.drain()
    cluster.partition([old], [cluster.storage.number])
    assert cluster.ask(old, "DEL", *keys) == 10
    cluster.run(1.0)
    cluster.kill(old)
    wait_until_down(cluster, old)
    assert cluster.ask(cluster.running()[0], "MGET", *keys) == [None] * 10
    cluster.drain()
    assert [cluster.stored(key) for key in keys] == [None] * 10


@pytest.mark.medium
def test_the_tombstone_limit_applies_soon_after_the_tier_has_the_deletions() -> None:
    cluster = TierCluster(3, "replication.tombstones_max=2")
    for keys in ([b"%d" % number for number in range(20)], [b"last"]):
        for key in keys:
            assert (cluster.ask(1, "SET", key, "v"), cluster.ask(1, "DEL", key)) == (b"OK", 1)
        cluster.run(1.0)
    assert [cluster.node(each).keyspace.stores["default"].tombstones for each in (1, 2, 3)] == [2, 2, 2]


@pytest.mark.medium
@pytest.mark.parametrize("is_reachable", [True, False])
def test_a_miss_waits_briefly_for_the_first_link_to_a_storage_node(is_reachable: bool) -> None:
    cluster = TierCluster(3)
    cluster.set_sharding("on")
    new = cluster.world.add(0.0).number
    cluster.partition([new], [cluster.storage.number])
    cluster.wait(lambda: new in cluster.serving())
    key = next(key for key in (b"%d" % number for number in range(1000)) if primary_of(cluster, key, new) == new)
    replies = cluster.client(new).send_all(["EXISTS", key])
    cluster.run(0.1)
    assert replies == []
    if is_reachable:
        cluster.heal()
    cluster.wait(lambda: replies, 2.5)
    assert str(replies[0]) == ("0" if is_reachable else UNREADABLE)


@pytest.mark.medium
def test_a_successor_keeps_the_tombstones_of_slots_that_it_does_not_serve_yet(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("hypercache.replication.sync.retention.TOMBSTONE_SETTLE_SECONDS", 1)
    monkeypatch.setattr("hypercache.replication.takeover.successor.LEASE_MARGIN", 20)
    cluster, old = with_confirmed(b"k", "cluster.sharding=off")
    cluster.partition([old], [cluster.storage.number])
    assert cluster.ask(old, "DEL", "k") == 1
    cluster.run(3.0)
    cluster.kill(old)
    wait_until_down(cluster, old)
    assert cluster.serving() == []
    cluster.wait(cluster.serving)
    cluster.drain()
    assert cluster.stored(b"k") is None


@pytest.mark.medium
@pytest.mark.parametrize("late", [2, 3])
def test_queued_writes_survive_an_outage_of_all_nodes_if_one_returns_late(late: int) -> None:
    cluster = TierCluster(3)
    keys = [cluster.key_of(each) for each in (1, 2)]
    cluster.kill(cluster.storage.number)
    for key in keys:
        assert cluster.ask(1, "SET", key, "v") == b"OK"
    cluster.kill(1, 2, 3, durable=True)
    cluster.start(*{1, 2, 3} - {late})
    cluster.run(8.0)
    cluster.start(late)
    cluster.run(8.0)
    cluster.start(cluster.storage.number)
    recover(cluster)
    assert [cluster.stored(key) for key in keys] == [cluster.ask(1, "GET", key) for key in keys] == [b"v"] * 2


@pytest.mark.medium
def test_queued_writes_survive_an_election_against_an_outdated_copy() -> None:
    cluster, old = with_confirmed(b"k")
    outdated = old % 3 + 1
    others = cut_off(cluster, outdated)
    wait_until_down(cluster, outdated)
    cluster.kill(cluster.storage.number)
    assert cluster.ask(old, "SET", "k", "new") == b"OK"
    cluster.kill(*others, durable=True)
    cluster.heal()
    cluster.start(*others)
    cluster.run(8.0)
    cluster.start(cluster.storage.number)
    recover(cluster)
    assert cluster.stored(b"k") == cluster.ask(old, "GET", "k") == b"new"


@pytest.mark.medium
@pytest.mark.parametrize(("sharding", "flushes"), [("on", False), ("off", False), ("off", True)])
@pytest.mark.parametrize("restarts", [False, True])
def test_an_election_does_not_merge_a_discarded_transaction(sharding: str, flushes: bool, restarts: bool) -> None:
    cluster = TierCluster(3)
    cluster.set_sharding(sharding)
    cluster.run(2.0)
    a, b, c = ACCOUNTS
    assert cluster.ask(1, "MSET", a, 100, b, 100, c, 100) == b"OK"
    cluster.drain()
    old = primary_of(cluster, a)
    others = write_alone(cluster, old, [["FLUSHDB"]] if flushes else transfer(a, b, 30), replies=[])
    wait_until_down(cluster, old)
    assert last_reply(cluster, others[0], transfer(a, c, 5)) == [95, 105]
    restarted = [*others, old] if restarts else others
    cluster.kill(*restarted, durable=True)
    cluster.heal()
    cluster.start(*restarted)
    recover(cluster)
    assert [cluster.stored(key) for key in ACCOUNTS] == cluster.ask(old, "MGET", *ACCOUNTS) == [b"95", b"100", b"105"]


@pytest.mark.medium
def test_an_election_merges_the_queue_of_an_earlier_primary_if_the_tier_lacks_it() -> None:
    cluster, old = with_confirmed(b"k")
    cluster.kill(cluster.storage.number)
    assert cluster.ask(old, "SET", "k", "new") == b"OK"
    cluster.kill(old, durable=True)
    wait_until_down(cluster, old)
    others = {1, 2, 3} - {old}
    cluster.kill(*others, durable=True)
    cluster.start(old, *others)
    cluster.run(8.0)
    cluster.start(cluster.storage.number)
    recover(cluster)
    assert cluster.stored(b"k") == cluster.ask(old, "GET", "k") == b"new"


@pytest.mark.medium
def test_a_queued_write_waits_for_the_election_of_its_slot() -> None:
    cluster, old = with_confirmed(b"k")
    restarted, intact = write_alone(cluster, old, [["SET", "k", "stale"]], replies=[b"OK"])
    wait_until_down(cluster, old)
    cluster.kill(old, restarted, durable=True)
    cluster.heal()
    cut_off(cluster, intact)
    cluster.start(old, restarted)
    cluster.run(10.0)
    assert cluster.node(old).sharding.ring.view.stalled_slots("default")
    recover(cluster)
    assert (cluster.ever_stored(b"k"), cluster.ask(old, "GET", "k")) == ([b"old"], b"old")


@pytest.mark.medium
def test_a_write_that_is_given_up_by_a_node_that_stays_up_does_not_reach_the_tier() -> None:
    cluster = TierCluster(3, "cluster.failover_after=10")
    key, log = cluster.key_of(3), cluster.world.log
    cluster.world.wires.separate([3], [1, 2], one_way=True)
    cluster.send(3, "SET", key, "stale")
    cluster.run(0.1)
    log.append(MemberLevel(3, 1, level=False))
    cluster.run(0.1)
    for number in (1, 2):
        cluster.node(number).sharding.replication.epochs.close(3, cluster.state.ring_version)
    recover(cluster)
    assert (cluster.ever_stored(key), cluster.ask(3, "GET", key)) == ([], None)


@pytest.mark.parametrize("drops_all", [False, True])
def test_a_dropped_key_whose_change_is_released_does_not_count_as_deleted(drops_all: bool) -> None:
    cluster, primary = with_confirmed(b"k")
    cluster.partition([primary], [cluster.storage.number])
    assert cluster.ask(primary, "SET", "k", "new") == b"OK"
    node, queue = cluster.node(primary), cluster.tier(primary).queue
    cluster.wait(lambda: not queue.held)
    changes, store = node.sharding.replication.changes, node.keyspace.stores["default"]
    if drops_all:
        changes.reset(store, 0)
    else:
        changes.forget_keys(store, [b"k"])
    assert (queue.is_pending("default", b"k"), queue.has_newer("default", b"k")) == (True, False)


@pytest.mark.parametrize(("command", "expected"), [(("GET", "k"), b"old"), (("SET", "k", "new"), b"OK")])
def test_a_node_that_is_full_of_copies_waits_for_their_eviction(command: tuple[str, ...], expected: bytes) -> None:
    cluster, primary = with_confirmed(b"k", "memory.maxmemory=100mb", "memory.policy=lru")
    other = primary % 3 + 1
    for number in range(50):
        assert cluster.ask(other, "SET", b"{%s}%d" % (cluster.key_of(other), number), "x" * 10_000) == b"OK"
    cluster.run(3.0)
    keyspace = cluster.node(primary).keyspace
    keyspace.maxmemory = keyspace.used_bytes() * 9 // 10
    keyspace.make_room(keyspace.stores["default"])
    assert cluster.ask(primary, *command) == expected


def test_a_store_at_its_own_limit_does_not_wait_for_evictions_in_other_stores() -> None:
    cluster, primary = with_confirmed(b"k", "memory.maxmemory=100mb", "memory.policy=volatile-lru")
    other = primary % 3 + 1
    cluster.client(other).send_all(["SELECT", 1], ["SET", cluster.key_of(other), "v", "EX", 9999])
    cluster.run(4.0)
    cluster.node(primary).keyspace.stores["default"].maxmemory = 1
    assert "command not allowed" in str(cluster.ask(primary, "SET", "k", "new"))

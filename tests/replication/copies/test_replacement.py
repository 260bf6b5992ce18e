"""A node that returns takes its primaries' records, and gives them only the independent keys that its clients have written."""

from unittest.mock import patch

import pytest

from hypercache.changes.apply import RETRY_LATER, Applier
from hypercache.changes.dispatcher import Sink
from hypercache.replication._copies.copies import Copies
from hypercache.slots import slot_of
from hypercache.store import Store
from tests.harness.simulated import KEYS, SimulatedCluster
from tests.replication.copies.test_clusters import cut_off, settle, stat
from tests.replication.sync.bank import Bank, await_balances, await_in_sync, restart
from tests.search.nodes import apply, keys, simulated

pytestmark = pytest.mark.medium


def sharded(*settings):
    cluster = SimulatedCluster(3, "cluster.sharding=on", *settings)
    cluster.fill()
    cluster.run(0.5)
    return cluster


def fail_over(cluster, number):
    cut_off(cluster, number)
    cluster.wait(lambda: not cluster.state.members[number].is_alive)
    cluster.run(0.5)


def values(cluster, names=KEYS, store="default"):
    """Return the values that any node has for some keys."""
    return {cluster.node(number).keyspace.stores[store].peek(key.encode()) for number in cluster.running() for key in names}


def for_each_key(client, command, *arguments):
    return {client.ask(command, key, *arguments) for key in KEYS}


def lose_tombstones(cluster, *numbers):
    for number in numbers:
        while cluster.node(number).keyspace.stores["default"]._tombstones.drop_some():
            pass


def test_a_node_that_has_restarted_empty_overwrites_no_key():
    cluster = sharded()
    assert for_each_key(cluster.client(1), "SET", 1000) == {b"OK"}
    cluster.run(0.1)
    fail_over(cluster, 3)
    cluster.kill(3)
    cluster.start(3)
    cluster.run(8.0)
    assert (for_each_key(cluster.client(3), "INCR"), cluster.ask(3, "SET", "new", "key")) == ({1}, b"OK")
    settle(cluster)
    assert (values(cluster), stat(cluster, "hypercache_stale_writes") >= len(KEYS)) == ({b"1000"}, True)
    assert values(cluster, ["new"]) == {b"key"}


@pytest.mark.parametrize("outbox", [100_000, 1], ids=["hints", "overflow"])
@pytest.mark.parametrize(
    ("majority", "minority", "expected"),
    [
        (("SET", "a"), ("SET", "b"), b"b"),
        (("SET", "a"), ("SET", "b" * 100_000), b"b" * 100_000),
        (("DEL",), ("SET", "b"), b"b"),
        (("SET", "a"), ("DEL",), None),
        (("SET", "a"), ("SET", "b", "PX", 100), None),
        (("SET", "a"), ("PEXPIRE", 100), None),
        (("DEL",), ("EXPIRE", 1000), None),
        (("DEL",), ("GETEX", "EX", 1000), None),
        (("SET", "a"), ("EXPIRE", 1000), b"a"),
        (("PEXPIRE", 100), ("GET",), None),
    ],
    ids=lambda each: str(each)[:24],
)
def test_the_writes_of_both_sides_to_a_plain_key_have_the_result_of_their_order(majority, minority, expected, outbox):
    cluster = sharded(f"replication.outbox={outbox}")
    fail_over(cluster, 3)
    for_each_key(cluster.client(1), *majority)
    for_each_key(cluster.client(3), *minority)
    cluster.run(0.5)
    settle(cluster)
    assert values(cluster) == {expected}
    assert (min(for_each_key(cluster.client(1), "TTL")) > 0) == (expected == b"a")


def test_a_discarded_write_does_not_weaken_the_offer_of_another_database():
    cluster = sharded()
    cluster.fill(1)
    cluster.run(0.5)
    fail_over(cluster, 3)
    for key in KEYS:
        cluster.ask(3, "SET", f"{{{key}}}", "stale")
    for_each_key(cluster.client(3, 1), "SET", "later")
    settle(cluster)
    assert values(cluster, store="db1") == {b"later"}


@pytest.mark.parametrize("fault", ["pause", "partition", "restart"])
def test_a_key_stays_deleted_without_its_tombstone(fault):
    cluster = sharded("replication.outbox=1")
    {"pause": cluster.pause, "partition": lambda n: cut_off(cluster, n), "restart": lambda n: cluster.kill(n, durable=True)}[fault](
        3
    )
    cluster.run(5.0)
    assert for_each_key(cluster.client(1), "DEL") == {1}
    cluster.run(0.1)
    lose_tombstones(cluster, 1, 2)
    with patch.object(Store, "supersede", side_effect=AssertionError("the primary must write nothing")):
        {"pause": cluster.resume, "partition": bool, "restart": cluster.start}[fault](3)
        settle(cluster)
    assert values(cluster) == {None}


@pytest.mark.parametrize(("policy", "expected"), [("allkeys-lru", None), ("volatile-lru", b"old"), ("noeviction", b"old")])
def test_a_store_that_evicts_takes_no_write_that_may_have_been_deleted_since(policy, expected):
    cluster = sharded("replication.outbox=1")
    assert cluster.ask(1, "CONFIG", "SET", "maxmemory-policy", policy) == b"OK"
    fail_over(cluster, 3)
    cluster.ask(3, "SET", "key", "old")
    for_each_key(cluster.client(1), "DEL")
    cluster.run(0.1)
    lose_tombstones(cluster, 1, 2)
    settle(cluster)
    assert values(cluster, ["key"]) == {expected}


def test_the_old_keys_of_a_full_node_displace_no_recent_ones():
    cluster = SimulatedCluster(3, "cluster.sharding=on", "memory.maxmemory=4mb", "replication.outbox=100")
    assert cluster.ask(1, "CONFIG", "SET", "maxmemory-policy", "allkeys-lru") == b"OK"

    def write(prefix):
        client = cluster.client(1)
        for batch in range(60):
            client.ask("MSET", *[word for i in range(20) for word in (f"{prefix}{batch}:{i}", "v" * 4000)])
        cluster.run(2.0)
        return set(cluster.node(1).keyspace.stores["default"].keys())

    write("old")
    cluster.pause(3)
    cluster.run(15.0)
    recent = write("new")
    lose_tombstones(cluster, 1, 2)
    cluster.resume(3)
    settle(cluster)
    for number in cluster.running():
        kept = set(cluster.node(number).keyspace.stores["default"].keys())
        assert (kept <= recent, len(kept) > 0.85 * len(recent)) == (True, True), (len(kept & recent), len(kept), len(recent))


@pytest.mark.parametrize("flush", [[("FLUSHALL",)], [("MULTI",), ("FLUSHALL",), ("EXEC",)]], ids=["command", "transaction"])
def test_a_node_that_is_cut_off_refuses_to_flush_an_exclusive_store(flush):
    bank = Bank("off", "cluster.sharding=on")
    bank.set_sharding("on", "db1")
    client = bank.client(bank.third, 1)
    fail_over(bank, bank.third)
    assert "CLUSTERDOWN" in str([client.ask(*each) for each in flush][-1])
    bank.heal()
    await_balances(bank, [100, 100, 100])


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("size", "replicas"), [(3, 3), (4, 3), (3, 2)])
def test_a_flush_is_discarded_with_its_transaction(size, replicas, restarts):
    bank = Bank("off", f"replication.replicas={replicas}", size=size)
    client = bank.client(bank.first)
    bank.partition([bank.first], set(bank.running()) - {bank.first})
    replies = client.send_all(("MULTI",), ("FLUSHDB",), ("SET", "a", 300), ("EXEC",))
    bank.run(5.0)
    assert replies[-1] == [b"OK", b"OK"]
    if restarts:
        bank.kill(bank.first, durable=True)
        bank.start(bank.first)
    bank.heal()
    await_balances(bank, [100, 100, 100])
    assert bank.balances(bank.first) == [100, 100, 100]


def test_a_discarded_swap_changes_nothing_at_the_primary():
    bank = Bank("off")
    bank.set_sharding("off", "db1")
    stamps = [bank.node(bank.second).keyspace.stores["default"].last_stamp(b"a")] * 3
    bank.stall(bank.second, bank.third)
    bank.send(bank.first, "SWAPDB", 0, 1)
    bank.run(0.1)
    assert bank.balances(bank.first) == [0, 0, 0]
    bank.kill(bank.first, durable=True)
    bank.successor()
    bank.start(bank.first)
    await_in_sync(bank, 1, 2, 3)
    assert [bank.node(each).keyspace.stores["default"].last_stamp(b"a") for each in bank.running()] == stamps
    assert bank.counts("db1") == [0, 0, 0]


def test_an_index_follows_the_keys_and_the_flush_that_its_node_drops():
    cluster = simulated(3)
    cluster.set_sharding("off")
    primary = cluster.primary()
    apply(cluster.client(primary), [["FT.CREATE", "idx", "SCHEMA", "t", "TAG"], ["HSET", "kept", "t", "old"]])
    for first in (("HSET", "kept", "t", "stale"), ("FLUSHDB",)):
        cluster.run(0.5)
        client = cluster.client(primary)
        cluster.partition([primary], {1, 2, 3} - {primary})
        client.send_all(("MULTI",), first, ("HSET", "added", "t", "stale"), ("EXEC",))
        cluster.run(10.0)
        settle(cluster)
        assert (cluster.primary(), *(keys(cluster.client(primary), f"@t:{{{tag}}}") for tag in ("old", "stale"))) == (
            primary,
            "kept",
            "",
        )


@pytest.mark.parametrize("cut", [1, 3])
def test_a_failover_during_a_handover_discards_the_writes_of_the_old_primary(cut):
    cluster = sharded()
    cluster.kill(2, durable=True)
    cluster.run(3.0)
    with patch.object(Copies, "is_complete", lambda _: False):
        cluster.start(2)
        cluster.run(3.0)
        assert not cluster.state.members[2].may_be_primary
        cluster.partition([cut], {1, 2, 3} - {cut})
    cluster.run(8.0)
    tagged = [f"{{{key}}}" for key in KEYS]
    for number, value in ((2, "confirmed"), (cut, "stale")):
        client = cluster.client(number)
        assert ({client.ask("SET", key, value) for key in tagged}, client.ask("WAIT", 1, 100)) == ({b"OK"}, int(number == 2))
    settle(cluster)
    assert values(cluster, tagged) == {b"confirmed"}


@pytest.mark.parametrize("is_killed", [False, True])
def test_branches_of_one_store_do_not_tear_another(is_killed):
    bank = Bank("off")
    bank.set_sharding("on", "db1")
    for number in bank.replicas:
        bank.partition([number], {1, 2, 3} - {number})
    bank.transfer(bank.first, 0, 1, 30)
    bank.kill(*[bank.first] * is_killed, durable=True)
    bank.run(4.0)
    for number in (bank.second, bank.third):
        assert for_each_key(bank.client(number, 1), "SET", number) == {b"OK"}
    bank.world.wires.heal_pairs([(bank.second, bank.third), (bank.third, bank.second)])
    bank.run(3.0)
    bank.transfer(bank.successor(), 1, 2, 5)
    bank.start(*[bank.first] * is_killed)
    bank.heal()
    await_balances(bank, [100, 95, 105])


def test_a_confirmed_write_that_only_a_branch_has_survives_the_failover():
    bank = Bank("on")
    bank.stall(bank.second)
    bank.transfer(bank.first, 0, 1, 30)
    bank.run(0.1)
    bank.kill(bank.first)
    cut_off(bank, bank.third)
    assert bank.ask(bank.third, "SET", "{bank}other", 1) == b"OK"
    settle(bank)
    assert [bank.balances(number) for number in bank.running()] == [[70, 130, 100]] * 2


def test_a_node_without_a_copy_does_not_pass_a_discarded_flush_on():
    bank = Bank("off", size=5)
    minority = {bank.first, min(set(bank.running()) - set(bank.replicas))}
    client = bank.client(bank.first)
    bank.partition(minority, set(bank.running()) - minority)
    client.send_all(("MULTI",), ("FLUSHDB",), ("SET", "a", 300), ("EXEC",))
    bank.run(8.0)
    assert all(bank.node(number).keyspace.stores["default"].floor for number in minority)
    bank.heal()
    await_balances(bank, [100, 100, 100])
    bank.set_sharding("on")
    await_in_sync(bank, *bank.running())
    bank.run(5.0)
    assert bank.ask(1, "MGET", *bank.accounts) == [b"100"] * 3


@pytest.mark.parametrize("listed", [65_536, 1], ids=["listed", "too many to list"])
@pytest.mark.parametrize("size", [10, 100_000])
def test_a_copy_keeps_each_record_until_that_of_the_primary_has_arrived(monkeypatch, listed, size):
    monkeypatch.setattr("hypercache.replication.sync.diff.ANTI_ENTROPY_WANTED_MAX_COUNT", listed)
    cluster, tagged = sharded(), ["{t}a", "{t}b", "{t}untouched"]
    for key in tagged:
        cluster.ask(1, "SET", key, "v" * size)
    fail_over(cluster, 3)
    cluster.ask(3, "MSET", "{t}a", "stale", "{t}b", "stale", "{t}new", "stale")
    cluster.heal()
    cluster.wait(lambda: None in values(cluster, tagged) or cluster.state.members[3].may_be_primary, step=0.0005)
    assert (values(cluster, tagged), values(cluster, ["{t}new"])) == ({b"v" * size}, {None})


def test_an_offered_deadline_loses_to_a_later_write_that_is_offered_after_it():
    cluster = sharded()
    for number in (2, 3):
        cut_off(cluster, number)
    cluster.run(3.0)
    for_each_key(cluster.client(2), "EXPIRE", 1000)
    for_each_key(cluster.client(3), "SET", "later")
    cluster.world.wires.heal_pairs([(1, 2), (2, 1)])
    cluster.run(5.0)
    settle(cluster)
    assert values(cluster) == {b"later"}


def test_a_broadcast_client_is_told_of_a_discarded_write():
    cluster = sharded()
    fail_over(cluster, 3)
    cluster.ask(3, "SET", "{t}", "stale")
    client = cluster.client(3)
    client.ask("HELLO", 3)
    assert client.ask("CLIENT", "TRACKING", "ON", "BCAST") == b"OK"
    settle(cluster)
    assert client.replies == [[b"invalidate", [b"{t}"]]]


@pytest.mark.parametrize(("is_deleted", "expected"), [(True, None), (False, b"own")])
def test_a_new_deadline_does_not_make_an_unreplicated_value_later(is_deleted, expected):
    cluster = sharded()
    fail_over(cluster, 3)
    for_each_key(cluster.client(3), "SET", "own", "EX", 100)
    for_each_key(cluster.client(1), "DEL" if is_deleted else "GET")
    for seconds in (200, 300):
        for_each_key(cluster.client(3), "EXPIRE", seconds)
    settle(cluster)
    assert values(cluster) == {expected}


@pytest.mark.parametrize("is_queued", [False, True], ids=["sent at once", "queued"])
@pytest.mark.parametrize(
    ("commands", "expected"),
    [
        ([("EXPIRE", 100)], None),
        ([("EXPIRE", 100), ("PERSIST",)], None),
        ([("EXPIRE", 100), ("SET", "own")], b"own"),
        ([("EXPIRE", 100), ("SET", "own"), ("EXPIRE", 200)], b"own"),
    ],
)
def test_a_deadline_is_told_from_a_value_before_a_partition_is_noticed(is_queued, commands, expected):
    cluster = sharded("replication.outbox=1")
    key = cluster.key_of(3).decode()
    client = cluster.client(3)
    client.ask("SET", key, "old")
    cluster.run(0.5)
    if is_queued:
        cluster.node(3).sharding.replication.replicator.changes.add(Sink())
    cluster.partition([3], [1, 2])
    for name, *arguments in commands:
        assert client.ask(name, key, *arguments) in (1, b"OK")
        cluster.run(0.01)
    fail_over(cluster, 3)
    cluster.run(5.0)
    if expected is None:
        assert cluster.ask(1, "DEL", key) == 1
    for_each_key(cluster.client(1), "DEL")
    cluster.run(0.1)
    lose_tombstones(cluster, 1, 2)
    settle(cluster)
    assert values(cluster, [key]) == {expected}


def test_a_node_that_has_lost_its_slots_returns_as_not_in_sync():
    bank = Bank("on", "raft.out_after=3")
    fail_over(bank, bank.first)
    bank.transfer(bank.second, 1, 2, 5)
    bank.transfer(bank.first, 0, 1, 30)
    bank.wait(lambda: not bank.state.in_ring(bank.first))
    bank.heal()
    bank.wait(lambda: bank.state.members[bank.first].is_alive, step=0.0005)
    assert not bank.state.members[bank.first].may_be_primary
    await_balances(bank, [100, 95, 105])


def test_a_copy_is_incomplete_if_it_refuses_the_record_for_which_it_has_dropped_a_key():
    cluster = sharded()
    cluster.ask(1, "SET", "{t}", "kept")
    fail_over(cluster, 3)
    cluster.ask(3, "SET", "{t}", "stale")
    with patch.object(Applier, "apply_synced", lambda *_: RETRY_LATER):
        cluster.heal()
        cluster.wait(lambda: None in values(cluster, ["{t}"]))
        cluster.run(0.1)
        assert cluster.node(3).sharding.replication.copies.of("default").table.at(slot_of(b"t")).is_incomplete
    settle(cluster)
    assert values(cluster, ["{t}"]) == {b"kept"}


@pytest.mark.parametrize("outbox", [100_000, 1], ids=["hints", "overflow"])
def test_a_stale_transaction_with_more_new_keys_than_there_are_tombstones_is_discarded(outbox):
    bank, added = Bank("off", "replication.tombstones_max=2", f"replication.outbox={outbox}"), [f"{{t}}{each}" for each in range(8)]
    client = bank.client(bank.first)
    bank.partition([bank.first], [bank.second, bank.third])
    for some in (added[:4], added[4:]):
        assert client.ask("MSET", *[word for key in some for word in (key, "stale")]) == b"OK"
    bank.run(5.0)
    settle(bank)
    assert values(bank, added) == {None}
    assert (bank.ask(bank.first, "SET", "a", 1), bank.ask(bank.first, "WAIT", 2, 1000)) == (b"OK", 2)


@pytest.mark.parametrize(("out_after", "is_recorded"), [(600, False), (3, False), (600, True)])
def test_the_writes_of_an_empty_node_overwrite_no_key_after_its_next_restart(out_after, is_recorded):
    cluster = sharded(f"raft.out_after={out_after}")
    for_each_key(cluster.client(1), "SET", 1000)
    cluster.run(0.1)
    fail_over(cluster, 3)
    restart(cluster, 3, durable=False)
    cluster.run(8.0)
    assert for_each_key(cluster.client(3), "INCR") == {1}
    if is_recorded:
        # It has a history for the slots of one primary, and none for the others.
        copies = cluster.node(3).sharding.replication.copies
        cluster.heal()
        cluster.pause(2)
        cluster.wait(lambda: copies.stores and copies.of("default").table.where(lambda copy: bool(copy.history)), step=0.0001)
        assert copies.of("default").table.where(lambda copy: not copy.history)
        cluster.resume(2)
    restart(cluster, 3, durable=True)
    settle(cluster)
    assert values(cluster) == {b"1000"}


def test_the_hints_for_dropped_keys_do_not_block_the_feed_of_a_node_that_catches_up():
    cluster = sharded()
    fail_over(cluster, 3)
    for key in KEYS:
        cluster.ask(3, "SET", f"{{{key}}}", "stale")
    replication = cluster.node(3).sharding.replication
    feed = replication.replicator.feeds[1]
    window, feed.window.max_count = feed.window.max_count, 0
    # A node also keeps its hints if it learns of its failure during a script.
    with patch.object(Copies, "is_complete", lambda _: False), patch.object(replication.replicator, "forget_queued"):
        cluster.heal()
        cluster.wait(lambda: not replication.copies.is_unattached())
        assert feed.outbox.count
        feed.window.max_count = window
        replication.replicator.poke()
        # A refusal would queue them again.
        cluster.run(0.01)
        assert not feed.outbox.count
        cluster.wait(lambda: feed.is_in_sync, 2)


def test_a_node_gets_in_sync_only_after_its_flush_is_judged():
    bank = Bank("off")
    client = bank.client(bank.first)
    bank.partition([bank.first], [bank.second, bank.third])
    replies = client.send_all(("FLUSHDB",))
    bank.run(5.0)
    assert replies == [b"OK"]
    windows = [feed.window for feed in bank.node(bank.first).sharding.replication.replicator.feeds.values()]
    limit = windows[0].max_count
    bank.stall(bank.second, bank.third)
    bank.heal()
    bank.run(3.0)
    for window in windows:
        window.max_count = limit
    bank.node(bank.first).sharding.replication.replicator.poke()
    await_balances(bank, [100, 100, 100])

"""A node that returns takes its primaries' records, and gives them none of its own."""

from types import SimpleNamespace
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from hypercache.changes.apply import RETRY_LATER, Applier
from hypercache.replication._copies.copies import Copies
from hypercache.replication._copies.epochs import Epochs
from hypercache.slots import ALL_SLOTS, slot_of
from hypercache.store import Store
from hypercache.wire.messages import ReplaceRequest, ReplaceResponse
from tests.harness.simulated import KEYS, SimulatedCluster
from tests.replication.copies.test_clusters import cut_off, separate, settle, stat
from tests.replication.sync.bank import Bank, await_balances, await_in_sync
from tests.search.nodes import apply, keys, simulated

pytestmark = pytest.mark.medium


def sharded(*settings):
    cluster = SimulatedCluster(3, "cluster.sharding=on", *settings, level="async")
    cluster.fill()
    cluster.run(0.5)
    return cluster


def fail_over(cluster, number, *stale):
    """Cut a node off until it is replaced. It runs the commands ``stale`` before it notices."""
    separate(cluster, number)
    for command in stale:
        assert not isinstance(cluster.ask(number, *command), Exception)
    cluster.wait(lambda: not cluster.state.members[number].is_alive)
    cluster.run(0.5)


def tag_of(cluster, primary):
    return f"{{{cluster.key_of(primary).decode()}}}"


def values(cluster, names=KEYS, store="default"):
    """Return the values that any node has for some keys."""
    return {cluster.node(number).keyspace.stores[store].peek(key.encode()) for number in cluster.running() for key in names}


def for_each_key(client, command, *arguments):
    return {client.ask(command, key, *arguments) for key in KEYS}


def lose_tombstones(cluster, *numbers):
    for number in numbers:
        while cluster.node(number).keyspace.stores["default"]._tombstones.drop_some():
            pass


@pytest.mark.parametrize("outbox", [100_000, 1], ids=["hints", "overflow"])
@pytest.mark.parametrize(
    "stale", [("SET", "b"), ("SET", "b" * 100_000), ("DEL",), ("PEXPIRE", 100)], ids=lambda each: str(each)[:16]
)
def test_a_failover_discards_an_unreplicated_write_to_a_key_without_a_hash_tag(stale, outbox):
    cluster = sharded(f"replication.outbox={outbox}")
    key = cluster.key_of(3).decode()
    assert cluster.ask(3, "SET", key, "a") == b"OK"
    cluster.run(0.1)
    fail_over(cluster, 3, (stale[0], key, *stale[1:]))
    settle(cluster)
    assert values(cluster, [key]) == {b"a"}


def test_the_primary_takes_none_of_the_writes_that_the_previous_release_offers():
    offer = b"\7\0" + (1).to_bytes(4) + (2).to_bytes(4) + b"default" + (1).to_bytes(4) + bytes(33) + b"k"
    cluster, request = sharded(), ReplaceRequest.decode_payload(offer)
    replication, link = cluster.node(1).sharding.replication, cluster.node(1).sharding.links.link_to(3)
    response = replication._replace_handler.handle(SimpleNamespace(link=link, node_id=3), request)
    assert (response, stat(cluster, "hypercache_stale_writes")) == (ReplaceResponse(bytes(16)), 3)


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
def test_a_node_that_is_cut_off_refuses_to_flush(flush):
    bank = Bank("off", "cluster.sharding=on")
    bank.set_sharding("on", "db1")
    client = bank.client(bank.third, 1)
    fail_over(bank, bank.third)
    assert isinstance([client.ask(*each) for each in flush][-1], Exception)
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
        separate(cluster, cut)
    tagged = [tag_of(cluster, cut)]
    assert cluster.ask(cut, "SET", tagged[0], "stale") == b"OK"
    cluster.run(8.0)
    client = cluster.client(2)
    assert (client.ask("SET", tagged[0], "confirmed"), client.ask("WAIT", 1, 100)) == (b"OK", 1)
    settle(cluster)
    assert values(cluster, tagged) == {b"confirmed"}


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
    cluster = sharded()
    *tagged, new = (tag_of(cluster, 3) + each for each in ("a", "b", "untouched", "new"))
    for key in tagged:
        cluster.ask(1, "SET", key, "v" * size)
    cluster.run(0.5)
    fail_over(cluster, 3, ("MSET", tagged[0], "stale", tagged[1], "stale", new, "stale"))
    cluster.heal()
    cluster.wait(lambda: None in values(cluster, tagged) or cluster.state.members[3].may_be_primary, step=0.0005)
    assert (values(cluster, tagged), values(cluster, [new])) == ({b"v" * size}, {None})


def test_a_broadcast_client_is_told_of_a_discarded_write():
    cluster = sharded()
    key = tag_of(cluster, 3)
    fail_over(cluster, 3, ("SET", key, "stale"))
    client = cluster.client(3)
    client.ask("HELLO", 3)
    assert client.ask("CLIENT", "TRACKING", "ON", "BCAST") == b"OK"
    settle(cluster)
    assert client.replies == [[b"invalidate", [key.encode()]]]


def test_a_node_that_has_lost_its_slots_returns_as_not_in_sync():
    bank = Bank("on", "raft.out_after=3")
    separate(bank, bank.first)
    bank.transfer(bank.first, 0, 1, 30)
    fail_over(bank, bank.first)
    bank.transfer(bank.second, 1, 2, 5)
    bank.wait(lambda: not bank.state.in_ring(bank.first))
    bank.heal()
    bank.wait(lambda: bank.state.members[bank.first].is_alive, step=0.0005)
    assert not bank.state.members[bank.first].may_be_primary
    await_balances(bank, [100, 95, 105])


def test_a_copy_is_incomplete_if_it_refuses_the_record_for_which_it_has_dropped_a_key():
    cluster = sharded()
    key = tag_of(cluster, 3)
    cluster.ask(1, "SET", key, "kept")
    cluster.run(0.1)
    fail_over(cluster, 3, ("SET", key, "stale"))
    copies = cluster.node(3).sharding.replication.copies.of("default")
    copies.update(ALL_SLOTS, lambda copy: replace(copy, closed=Epochs.of(1)))
    with patch.object(Applier, "apply_synced", lambda *_: RETRY_LATER):
        cluster.heal()
        cluster.wait(lambda: None in values(cluster, [key]))
        cluster.run(0.1)
        assert not copies.table.at(slot_of(key.encode())).closed
    settle(cluster)
    assert values(cluster, [key]) == {b"kept"}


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


def test_the_hints_for_dropped_keys_do_not_block_the_feed_of_a_node_that_catches_up():
    cluster = sharded()
    replication = cluster.node(3).sharding.replication
    feed = replication.replicator.feeds[1]
    separate(cluster, 3)
    window, feed.window.max_count = feed.window.max_count, 0
    assert cluster.ask(3, "MSET", *[word for key in KEYS for word in (tag_of(cluster, 3) + key, "stale")]) == b"OK"
    fail_over(cluster, 3)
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

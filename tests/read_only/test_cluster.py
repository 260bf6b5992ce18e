"""Read-only stores in a cluster of three nodes with a proxy, and writes that are under way when a store becomes read-only."""

import pytest

from hypercache.resp.execution._limits import BLOCKED_SLICE_SECONDS
from hypercache.store import Store
from hypercache.store_plugins.subscription import Subscription
from hypercache.values import Encoded, encoded
from tests.cluster.incidents.episodes import long_script
from tests.harness.simulated import KEYS
from tests.read_only.stores import ABORTED, REFUSAL, copies, set_read_only
from tests.search.nodes import keys, simulated

with_each_sharding = pytest.mark.parametrize("sharding", ["on", "off"])


def start(sharding):
    """Return a filled cluster. It is no fixture, because scripts must run in the greenlet that created their node."""
    cluster = simulated(3)
    cluster.entrances = (1, 2, 3, cluster.add_proxy())
    cluster.set_sharding(sharding)
    cluster.fill()
    return cluster


@pytest.mark.medium
@with_each_sharding
def test_no_node_or_proxy_accepts_a_write(sharding):
    cluster = start(sharding)
    before = copies(cluster)
    set_read_only(cluster, "default")
    writes = [*(("SET", key, "w") for key in KEYS), ("DEL", *KEYS), ("FLUSHDB",), ("HYPERCACHE.TAG", "INVALIDATE", "t")]
    for number in cluster.entrances:
        replies = cluster.client(number).send_all(*writes, ("GET", KEYS[0]))
        cluster.wait(lambda replies=replies: len(replies) > len(writes))
        assert {str(each) for each in replies[:-1]} == {REFUSAL}
        assert cluster.is_filled(number)
        assert str(cluster.ask(number, "EVAL", "return redis.call('DEL', KEYS[1])", 1, KEYS[0])).startswith(REFUSAL)
        assert cluster.ask(number, "EVAL", "return redis.call('GET', KEYS[1])", 1, KEYS[0]) == KEYS[0].encode()
        other = cluster.client(number, 1)
        assert other.ask("SET", "k", "v") == b"OK"
        assert str(other.ask("FLUSHALL")) == REFUSAL
        assert other.ask("GET", "k") == b"v"
    assert copies(cluster) == before


@pytest.mark.medium
@with_each_sharding
def test_forwarded_transaction_is_refused_as_a_whole(sharding):
    cluster = start(sharding)
    before, writers, readers = copies(cluster), [*map(cluster.client, cluster.entrances)], [*map(cluster.client, cluster.entrances)]
    for writer, reader in zip(writers, readers, strict=True):
        writer.send_all(("MULTI",), ("GET", KEYS[0]), ("SET", KEYS[0], "w"))
        reader.send_all(("MULTI",), ("GET", KEYS[0]))
    cluster.run(0.1)
    set_read_only(cluster, "default")
    for client in (*writers, *readers):
        client.replies.clear()
    assert {str(each.ask("EXEC")) for each in writers} == {ABORTED}
    assert [each.ask("EXEC") for each in readers] == [[KEYS[0].encode()]] * 4
    assert copies(cluster) == before


@pytest.mark.medium
@with_each_sharding
def test_one_read_only_node_stops_a_flush_everywhere(sharding):
    cluster = start(sharding)
    before = copies(cluster)
    set_read_only(cluster, "default", numbers=[3])
    for number in cluster.entrances:
        assert str(cluster.client(number, 1).ask("FLUSHALL")) == REFUSAL
    assert copies(cluster) == before


@with_each_sharding
def test_cluster_client_cannot_flush(sharding):
    cluster = start(sharding)
    before = copies(cluster)
    set_read_only(cluster, "default")
    assert {str(cluster.client(2, clustered=True).ask(name)) for name in ("FLUSHDB", "FLUSHALL")} == {REFUSAL}
    assert copies(cluster) == before


def test_flush_of_a_cluster_client_stops_between_two_batches(monkeypatch):
    monkeypatch.setattr("hypercache.routing.flush.EMPTYING_SLICE_COUNT", 2)
    cluster = start("on")
    node, remove = cluster.node(1), Store.delete

    def delete(self, key):
        node.server.admission.read_only.update(lambda name: REFUSAL)
        return remove(self, key)

    monkeypatch.setattr(Store, "delete", delete)
    assert str(cluster.client(1, clustered=True).ask("FLUSHDB")).startswith("UNKNOWN the store became read-only")
    assert cluster.ask(1, "DBSIZE") == len(KEYS) - 2


@with_each_sharding
def test_replicas_follow_a_primary_that_is_still_writable(sharding):
    cluster = start(sharding)
    key = cluster.key_of(1) if len(cluster.serving()) > 1 else b"k"
    primary = cluster.serving()[0]
    set_read_only(cluster, "default", numbers={1, 2, 3} - {primary})
    assert cluster.ask(primary, "RPUSH", key, *range(5000)) == 5000
    cluster.run(0.1)
    assert cluster.ask(primary, "LPOP", key) == b"0"
    first, *others = copies(cluster)
    assert others == [first, first]


@pytest.mark.medium
@with_each_sharding
def test_blocked_writers_get_the_error_and_readers_keep_waiting(sharding):
    cluster = start(sharding)
    assert cluster.ask(1, "XGROUP", "CREATE", "s", "g", "$", "MKSTREAM") == b"OK"
    assert cluster.ask(1, "HYPERCACHE.FETCH", "leased", 60_000)[2]
    requests = [
        *[("BLPOP", "list", 0)] * 3,
        ("BZPOPMIN", "zset", 0),
        ("XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", "s", ">"),
        ("HYPERCACHE.FETCH", "leased", 60_000, "BLOCK", 0),
    ]
    writers = [cluster.send(number, *each) for number in cluster.entrances for each in requests]
    readers = [cluster.send(number, "XREAD", "BLOCK", 0, "STREAMS", "s", "$") for number in cluster.entrances]
    elsewhere = cluster.client(2, 1).send("BLPOP", "list", 0)
    cluster.run(0.2)
    assert not any(writers)
    set_read_only(cluster, "default")
    cluster.run(0.2)
    assert [[*map(str, each)] for each in writers] == [[REFUSAL]] * len(writers)
    cluster.run(2 * BLOCKED_SLICE_SECONDS)
    assert not any([*readers, elsewhere])
    set_read_only(cluster)
    cluster.ask(1, "XADD", "s", "1-1", "f", "v")
    cluster.run(0.2)
    assert readers == [[[[b"s", [[b"1-1", [b"f", b"v"]]]]]]] * len(readers)


@pytest.mark.medium
@with_each_sharding
@pytest.mark.parametrize("blocks_first", [True, False])
def test_blocked_reader_gets_replicated_entries(sharding, blocks_first):
    cluster = start(sharding)
    for key in ("s", "longer"):
        cluster.ask(1, "XADD", key, "1-1", "f", "v")
    cluster.ask(1, "XADD", "longer", "2-1", "f", "w")
    stores = [cluster.node(number).keyspace.named("default") for number in (1, 2, 3)]
    set_read_only(cluster, *([] if blocks_first else ["default"]))
    readers = [cluster.send(number, "XREAD", "BLOCK", 0, "STREAMS", "s", "$") for number in cluster.entrances]
    cluster.run(0.2)
    set_read_only(cluster, "default")
    cluster.run(0.2)
    assert not any(readers)
    value, stamp = encoded(stores[0].peek(b"longer")), stores[0].next_stamp()
    for number, store in enumerate(stores, 1):
        cluster.world.machines[number].call_soon(store.apply_put, b"s", Encoded(value), 0, stamp)
    cluster.run(0.2)
    assert readers == [[[[b"s", [[b"2-1", [b"f", b"w"]]]]]]] * len(readers)
    cluster.run(3 * BLOCKED_SLICE_SECONDS)
    assert not any(store.table.changed_keys and store.table.changed_keys.watched for store in stores)


@pytest.mark.parametrize("others", [1, 300])
def test_index_hides_expired_fields_and_does_not_read_them_again(monkeypatch, others):
    cluster, delivered, deliver = simulated(1), [], Subscription._deliver
    client = cluster.client(1)
    client.ask("FT.CREATE", "idx", "SCHEMA", "a", "TAG", "b", "TAG")
    client.ask("HSET", "h", "b", "x", "kept", "x")
    client.ask("HSETEX", "h", "EX", 1, "FIELDS", others + 1, "a", "x", *[word for each in range(others) for word in (each, "x")])
    client.ask("HEXPIRE", "h", 3, "FIELDS", 1, "b")
    before = copies(cluster)
    set_read_only(cluster, "default")
    monkeypatch.setattr(Subscription, "_deliver", lambda self, changed: delivered.extend(changed) or deliver(self, changed))
    for expected in ("h", ""):
        cluster.run(2)
        assert (keys(client, "@a:{x}"), keys(client, "@b:{x}")) == ("", expected)
    assert delivered
    delivered.clear()
    cluster.run(2)
    assert not delivered
    assert copies(cluster) == before


@pytest.mark.parametrize("place", ["node", "proxy"])
def test_writer_that_is_about_to_block_gets_the_error(place):
    cluster = simulated(3)
    entrance = cluster.add_proxy() if place == "proxy" else 2
    cluster.renew_leases()
    cluster.slow_down(0.2)
    replies = cluster.send(entrance, "BLPOP", cluster.key_of(1), 0)
    cluster.run(0.15)
    set_read_only(cluster, "default")
    # The reply travels 0.1 s, plus the latency of an unslowed link.
    cluster.run(0.11 if place == "node" else 2 * BLOCKED_SLICE_SECONDS)
    assert [*map(str, replies)] == [REFUSAL]


def test_update_waits_for_a_script_but_not_for_the_next_one():
    cluster, names = simulated(1), [b"a", b"b", b"c"]
    server = cluster.node(1).server
    assert cluster.ask(1, *long_script(names, b"0", 0.001)) == 1
    replies = cluster.client(1).send_all(long_script(names, b"1", 0.5), long_script(names, b"2", 0.5))
    cluster.wait(lambda: server.scheduler.suspended)
    set_read_only(cluster, "default")
    assert not server.admission.read_only.is_applied
    cluster.wait(lambda: len(replies) == 2)
    assert server.admission.read_only.is_applied
    assert replies[0] == 1
    assert str(replies[1]).startswith(REFUSAL)
    assert cluster.ask(1, "MGET", *names) == [b"1"] * 3


@pytest.mark.medium
def test_index_creation_that_began_earlier_is_refused():
    cluster = simulated(3)
    cluster.slow_down(0.2)
    replies = cluster.send(
        1, "FT.CREATE", "i", "SCHEMA", "v", "VECTOR", "FLAT", 6, "TYPE", "FLOAT32", "DIM", 2, "DISTANCE_METRIC", "L2"
    )
    cluster.run(0.05)
    set_read_only(cluster, "default")
    assert str(cluster.wait_reply(replies)) == REFUSAL
    assert cluster.ask(1, "FT._LIST") == []


@pytest.mark.medium
def test_store_cannot_be_dropped_and_keeps_its_metadata():
    cluster = simulated(1)
    proxy = cluster.add_proxy()
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "named") == b"OK"
    set_read_only(cluster, "named")
    for number in (1, proxy):
        assert str(cluster.ask(number, "HYPERCACHE.METADATA", "SET", "named", "search", "n", "v")) == REFUSAL
        assert str(cluster.ask(number, "HYPERCACHE.METADATA", "DEL", "named", "search", "n")) == REFUSAL
        assert str(cluster.ask(number, "HYPERCACHE.STORE", "DROP", "named")) == REFUSAL

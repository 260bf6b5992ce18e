"""A standby of a full cache, and one that is out of memory."""

from itertools import count

import pytest

from hypercache import limits
from hypercache.changes.dispatcher import Sink
from hypercache.remote import _limits
from hypercache.remote.source import copied_store
from tests.remote.pairs import ask, catch_up, in_store, pair, remote, states, status, wait_for

VALUE = b"x" * 20_000
LIMIT = 1_000_000


def fill(cluster, prefix, count=50):
    for number in range(count):
        assert ask(cluster, "SET", f"{prefix}{number}", VALUE) == b"OK"


def limit_memory(cluster, room):
    keyspace = cluster.node(cluster.first).keyspace
    keyspace.maxmemory = keyspace.used_bytes() + room


@pytest.mark.medium
def test_standby_with_room_for_the_source_but_not_for_both_key_sets_catches_up() -> None:
    source, standby = pair(1, 1, "replication.outbox=16")
    fill(source, "old")
    catch_up(source)
    limit_memory(standby, 300_000)
    source.link.is_down = True
    source.run(16.0)
    ask(source, "DEL", *[f"old{number}" for number in range(50)])
    fill(source, "new")
    source.run(1.0)
    source.link.heal()
    catch_up(source)
    assert ask(standby, "MGET", "old0", "new0") == [None, VALUE]


@pytest.mark.medium
def test_backlog_for_a_full_standby_is_not_sent_again_and_again(monkeypatch) -> None:
    monkeypatch.setattr(_limits, "REMOTE_FULL_BYTES_PER_SECOND", len(VALUE))
    source, standby = pair()
    limit_memory(standby, 1000)
    fill(source, "key", 10)
    source.run(10.0)
    before = status(source)["default"]["sent-bytes"]
    source.run(12.0)
    row = status(source)["default"]
    assert (row["state"], row["sent-bytes"] - before < 30 * len(VALUE)) == ("full", True)
    limit_memory(standby, 10_000_000)
    catch_up(source)


def equal_pair(size, policy, *settings):
    return pair(size, size, f"memory.maxmemory={LIMIT}", f"memory.policy={policy}", "cluster.sharding=on", *settings)


def keyspaces(cluster):
    return [cluster.node(number).keyspace for number in cluster.running()]


def write(cluster, size, total, tag=""):
    """Write about ``total`` bytes of new keys, or until that is refused. Return the states of the remote meanwhile."""
    client, seen, per_round = cluster.client(cluster.first), set(), max(1, LIMIT // 50 // (size + 100))
    numbers = count(int(cluster.world.clock.seconds() * 1000) % 100_000 * 1000)  # later calls write other keys
    for _ in range(total // (per_round * (size + 100))):
        replies = client.send_all(*[("SET", f"{tag}{next(numbers):08}", bytes(size), "EX", 9999) for _ in range(per_round)])
        cluster.wait(lambda replies=replies: len(replies) == per_round)
        cluster.run(0.05)
        seen |= states(cluster)
        if replies[-1] != b"OK":
            break
        replies.clear()
    return seen


@pytest.mark.parametrize(
    ("nodes", "policy", "size"),
    [(1, "lru", 1000), (1, "s3fifo", 8), (1, "none", 8), (1, "none", 300_000), (3, "ttl", 1000), (3, "none", 1000)],
)
@pytest.mark.medium
def test_standby_with_the_settings_of_a_full_source_stays_in_sync_in_both_directions(nodes, policy, size) -> None:
    source, standby = equal_pair(nodes, policy)
    for _ in range(2):
        assert "full" not in write(source, size, 2 * LIMIT)
        catch_up(source)
        full = keyspaces(source)[0]
        assert full.used_bytes() > 0.85 * LIMIT if policy == "none" else full.stores["default"].evicted
        assert ask(standby, "DBSIZE") == ask(source, "DBSIZE")
        assert remote(standby, "PROMOTE", "dr") == b"OK"
        source, standby = standby, source
        catch_up(source)


@pytest.mark.medium
def test_first_copy_of_a_full_store_of_small_keys_fits_in_one_unit() -> None:
    source, standby = equal_pair(1, "none", "cluster.sharding=off")
    assert remote(source, "REMOVE", "dr") == b"OK"
    write(source, 1, 3 * LIMIT, tag="{one}")
    assert str(ask(source, "SET", "more", 1)).startswith("OOM")
    assert remote(source, "ADD", "dr", *standby.addresses) == b"OK"
    catch_up(source)
    ask(source, "DEL", *[ask(source, "RANDOMKEY") for _ in range(20)])
    catch_up(source)
    assert ask(source, "SET", "more", 1) == b"OK"
    catch_up(source)


@pytest.mark.parametrize(("nodes", "size"), [(1, 100), (1, 100_000), (3, 1000)])
@pytest.mark.medium
def test_standby_with_half_the_memory_becomes_full_near_its_limit(nodes, size) -> None:
    source, standby = equal_pair(nodes, "lru")
    for each in keyspaces(standby):
        each.maxmemory = LIMIT // 2
    write(source, size, 2 * LIMIT)
    wait_for(source, "full")
    assert max(each.stores["default"].table.used_bytes for each in keyspaces(standby)) < 1.3 * LIMIT / 2 + size


@pytest.mark.medium
def test_standby_of_one_node_keeps_no_tombstones_but_journals_their_stamps() -> None:
    source, standby = pair()
    changes, store = {}, keyspaces(standby)[0].stores["default"]
    sink = Sink()
    sink.changed = lambda _, whole, deadlines: changes.update(whole)
    standby.node(standby.first).sharding.replication.changes.add(sink)
    ask(source, "SET", "key", 1)
    catch_up(source)
    store.observe(later := store.stamp + (1000 << 80))
    ask(source, "DEL", "key")
    catch_up(source)
    assert (store.overhead_bytes(), 0 < changes[b"key"].stamp < later) == (0, True)


@pytest.mark.all_slots
@pytest.mark.medium
def test_standby_drops_tombstones_before_it_refuses_records() -> None:
    source, standby = pair(1, 3, f"memory.maxmemory={LIMIT}")
    keys = [f"{number:0200}" for number in range(100)]
    ask(source, "MSET", *[word for key in keys for word in (key, 1)])
    catch_up(source)
    ask(source, "DEL", *keys)
    catch_up(source)
    assert LIMIT / 16 < keyspaces(standby)[0].stores["default"].overhead_bytes() < LIMIT / 4
    assert "full" not in write(source, 1000, 2 * LIMIT)
    catch_up(source)
    assert keyspaces(standby)[0].stores["default"].tombstones < len(keys)


@pytest.mark.all_slots
@pytest.mark.parametrize("outbox", [16, 100_000], ids=["comparison", "backlog"])
@pytest.mark.medium
def test_large_slot_is_sent_after_the_evictions_that_made_room_for_it(monkeypatch, outbox) -> None:
    for module in (limits, copied_store):
        monkeypatch.setattr(module, "REMOTE_ATOMIC_BYTES", LIMIT // 8)
    monkeypatch.setattr(_limits, "REMOTE_QUERIES_MAX_COUNT", 1)
    monkeypatch.setattr("hypercache.remote.source.slots.REMOTE_STEP_SUMMARIES_COUNT", 16)
    source, _ = equal_pair(1, "lru", f"replication.outbox={outbox}")
    write(source, 2000, LIMIT)
    write(source, 2000, LIMIT // 10, tag="{b}")
    catch_up(source)
    source.link.is_down = True
    source.run(16.0)
    write(source, 2000, LIMIT // 2, tag="{b}")
    source.link.heal()
    catch_up(source)


@pytest.mark.all_slots
@pytest.mark.medium
def test_store_whose_copy_does_not_fit_waits_for_the_evictions_in_another(monkeypatch) -> None:
    for module in (limits, copied_store):
        monkeypatch.setattr(module, "REMOTE_ATOMIC_BYTES", LIMIT // 8)
    monkeypatch.setattr(_limits, "REMOTE_WINDOW_BYTES", LIMIT // 8)
    source, _ = equal_pair(1, "lru", "replication.outbox=16")
    for number in range(45):
        assert in_store(source, 1, "SET", number, VALUE) == b"OK"
    catch_up(source)
    source.link.is_down = True
    source.run(16.0)
    fill(source, "new")
    source.link.heal()
    catch_up(source)

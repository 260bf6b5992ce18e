"""Each sender encodes a large value in steps, as it was when its message was due. Commands run between the steps."""

import random
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import msgspec
import pytest

from hypercache._tasks import WorkQueue
from hypercache.remote._buffers import Buffers
from hypercache.remote.messages import LargeRecord, Query, Section, Unit
from hypercache.remote.source.sender import Sender
from hypercache.replication.stream.unit_feed import UnitFeed
from hypercache.slots import slot_of
from hypercache.store import _frozen_record
from hypercache.values import decoded, encoded
from tests.core.test_deltas import drawn
from tests.external_replicas.simulated import FAR, assert_equal, following
from tests.harness.frozen import STEP_SECONDS, Encodings
from tests.harness.regions import LISTEN, regions
from tests.harness.simulated import SimulatedCluster
from tests.remote.pairs import ask, catch_up, pair
from tests.storage_tier.simulated import TierCluster
from tests.store.test_large_snapshots import VALUES

if TYPE_CHECKING:
    from hypercache.store import Store

PAIRS = [b"%d" % number for number in range(4000)]
COUNT = len(PAIRS) // 2
OLD, NEW, COUNTER = b"{k}old", b"{k}new", b"{k}counter"


@pytest.fixture(autouse=True)
def encodings(monkeypatch: pytest.MonkeyPatch) -> Encodings:
    return Encodings(monkeypatch)


def store_of(cluster: SimulatedCluster, number: int, name: str = "default") -> Store:
    return cluster.node(number).keyspace.stores[name]


def records(store: Store) -> dict[bytes, tuple[bytes, int, int]]:
    return {key: (encoded(found[0]), *found[1:]) for key in store.keys() if (found := store.table.record(key))}  # noqa: SIM118


def are_equal(cluster: SimulatedCluster, name: str = "default") -> bool:
    first, *others = (records(store_of(cluster, number, name)) for number in cluster.running())
    return all(each == first for each in others)


def wait_for_steps(cluster: SimulatedCluster, encodings: Encodings) -> None:
    steps = encodings.steps
    cluster.wait(lambda: encodings.steps >= steps + 2, step=STEP_SECONDS)


def transaction(serial: int, key: bytes = NEW) -> list[tuple[Any, ...]]:
    """Return commands after which the sorted set has `COUNTER` more members than at first."""
    return [("MULTI",), ("ZADD", key, serial, f"member {serial}"), ("INCR", COUNTER), ("EXEC",)]


def rename_and_write(cluster: SimulatedCluster, client: Any, *copies: Any) -> None:
    """Rename the sorted set, and keep writing to it. No copy may have half a command or transaction at any time."""
    replies = client.send("RENAME", OLD, NEW)
    for serial in range(60):
        client.send_all(*transaction(serial))
        cluster.run(STEP_SECONDS)
        for peek in copies:
            (value,) = (each for each in map(peek, (OLD, NEW)) if each is not None)
            assert len(value) - COUNT == int(peek(COUNTER) or 0)
    assert cluster.wait_reply(replies) == b"OK"
    cluster.wait(lambda: all(peek(COUNTER) == b"60" and len(peek(NEW)) == COUNT + 60 for peek in copies))


# Members


@pytest.mark.medium
@pytest.mark.parametrize("is_written", [False, True])
def test_a_restarted_member_gets_large_values(encodings: Encodings, is_written: bool) -> None:
    cluster = SimulatedCluster(3, "cluster.sharding=off")
    primary = cluster.primary()
    other = primary % 3 + 1
    for command in (("SET", "{k}a", "v"), ("ZADD", "{k}", *PAIRS), ("SET", "{k}b", "v"), ("HSET", "{k}h", *PAIRS)):
        cluster.ask(primary, *command)
    cluster.wait(lambda: cluster.counts() == [4, 4, 4])
    cluster.kill(other)
    cluster.start(other)
    wait_for_steps(cluster, encodings)
    if is_written:
        cluster.client(primary).send_all(("ZADD", "{k}", 1, "new"), ("HDEL", "{k}h", PAIRS[-2]))
    cluster.wait(lambda: cluster.is_ready(other) and cluster.counts() == [4, 4, 4] and are_equal(cluster))
    assert encodings.at_once == []


@pytest.mark.medium
def test_a_unit_with_a_large_value_stays_atomic(encodings: Encodings, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(UnitFeed, "takes_relocations", False)
    cluster = SimulatedCluster(3, "cluster.sharding=off")
    client = cluster.client(cluster.primary())
    client.ask("ZADD", OLD, *PAIRS)
    assert client.ask("WAIT", 2, 5000) == 2
    rename_and_write(cluster, client, *(store_of(cluster, number).peek for number in (1, 2, 3)))
    assert (encodings.at_once, encodings.begun) == ([], 2)


@pytest.mark.medium
def test_compiled_units_do_not_overtake_one_that_waits_for_its_encoding(encodings: Encodings) -> None:
    cluster = SimulatedCluster(3, "cluster.sharding=off")
    writer, *waiters = (cluster.client(cluster.primary()) for _ in range(41))
    writer.send("ZADD", NEW, *PAIRS)
    for serial in range(300):
        for each in waiters[serial : serial + 1]:
            each.send_all(("SET", serial, 1), ("WAIT", 2, 5000))
        writer.send("SET", COUNTER, serial)
        cluster.run(0.002)
    cluster.wait(lambda: cluster.counts() == [42, 42, 42])
    assert encodings.begun == 1


@pytest.mark.medium
def test_a_unit_is_sent_again_if_its_link_is_lost_between_two_steps(encodings: Encodings) -> None:
    cluster = SimulatedCluster(3, "cluster.sharding=off")
    primary = cluster.primary()
    cluster.ask(primary, "SET", COUNTER, 0)
    cluster.send(primary, "ZADD", OLD, *PAIRS)
    wait_for_steps(cluster, encodings)
    cluster.kill(other := primary % 3 + 1, durable=True)
    cluster.start(other)
    cluster.wait(lambda: cluster.is_ready(other) and cluster.counts() == [2, 2, 2] and are_equal(cluster))
    cluster.wait(lambda: not store_of(cluster, primary).table.copies)
    assert encodings.at_once == []


@pytest.mark.medium
def test_single_changes_do_not_overtake_a_large_value(encodings: Encodings, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(UnitFeed, "supported", property(lambda _: False, lambda *_: None), raising=False)
    cluster = SimulatedCluster(3, "cluster.sharding=off")
    client = cluster.client(cluster.primary())
    client.send("ZADD", OLD, *PAIRS)
    wait_for_steps(cluster, encodings)
    client.ask("ZADD", OLD, 1, "member")
    cluster.wait(lambda: cluster.counts() == [1, 1, 1] and are_equal(cluster))
    assert (encodings.at_once, encodings.begun) == ([], 1)


# Quorum stores


def quorum_cluster() -> tuple[SimulatedCluster, int]:
    """Return a cluster whose store ``safe`` has the sorted set, and the primary of that key."""
    cluster = SimulatedCluster(3)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "safe", "LEVEL", "quorum") == b"OK"
    assert cluster.client(1, "safe").ask("ZADD", OLD, *PAIRS) == COUNT
    cluster.wait(lambda: cluster.counts("safe") == [1, 1, 1])
    return cluster, next(each for each in (1, 2, 3) if store_of(cluster, each, "safe").owned[slot_of(OLD)])


@pytest.mark.medium
@pytest.mark.parametrize("name", ["default", "safe"])
def test_a_value_whose_encoding_has_failed_is_sent_again(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    failures, buffer, step = [MemoryError()], _frozen_record.BytesIO, WorkQueue._run_slice

    def allocate(data: bytes) -> Any:
        if failures:
            raise failures.pop()
        return buffer(data)

    def logged_step(queue: WorkQueue) -> None:
        with suppress(MemoryError, _frozen_record.EncodingError):
            step(queue)

    monkeypatch.setattr(WorkQueue, "_run_slice", logged_step)
    cluster, _ = quorum_cluster()
    monkeypatch.setattr(_frozen_record, "BytesIO", allocate)
    assert cluster.client(1, name).ask("ZADD", NEW, *PAIRS) == COUNT
    holders = lambda: sum(store_of(cluster, each, name).peek(NEW) is not None for each in (1, 2, 3))  # noqa: E731
    assert name == "default" or holders() >= 2
    cluster.wait(lambda: holders() == 3, 3.0)
    assert not failures


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_a_quorum_store_keeps_acknowledged_writes_to_a_value_that_is_renamed_during_faults(seed: int) -> None:
    (cluster, _), rng, acknowledged = quorum_cluster(), random.Random(seed), []
    script = (
        "local old, new = KEYS[1], KEYS[2] if redis.call('EXISTS', old) == 0 then old, new = new, old end "
        "if ARGV[2] == '0' then redis.call('RENAME', old, new) old = new end "
        "redis.call('ZADD', old, 1, ARGV[1]) return redis.call('INCR', KEYS[3])"
    )
    for fault in range(4):
        victim = rng.randint(1, 3)
        clients = [cluster.client(victim % 3 + 1, "safe") for _ in range(20)]
        fails_at, is_killed = rng.randrange(20), rng.random() < 0.5
        for serial, client in enumerate(clients):
            member = b"member %d %d" % (fault, serial)
            acknowledged.append((member, client.send("EVAL", script, 3, OLD, NEW, COUNTER, member, rng.randrange(4))))
            cluster.run(rng.uniform(0, 0.05))
            if serial == fails_at:
                cluster.kill(victim) if is_killed else cluster.partition([victim], {1, 2, 3} - {victim})
        cluster.run(rng.choice((0.5, 8.0)))
        cluster.start(victim) if is_killed else cluster.heal()
        cluster.run(15.0)
        cluster.wait(lambda: are_equal(cluster, "safe"))
    peek = store_of(cluster, 1, "safe").peek
    (value,) = (each for each in map(peek, (OLD, NEW)) if each is not None)
    members = [member for member, replies in acknowledged if replies and isinstance(replies[0], int)]
    assert len(members) > 20
    assert all(member in value for member in members)
    assert len(value) - COUNT == int(peek(COUNTER))


# Standbys


@pytest.mark.slow
@pytest.mark.parametrize("sharding", ["off", "on"])
def test_a_new_standby_gets_large_values_that_change(encodings: Encodings, sharding: str) -> None:
    source, standby = regions(1, 1, settings=(LISTEN, f"cluster.sharding={sharding}"))
    for command in (("MSET", *PAIRS[:200]), ("ZADD", "z", *PAIRS), ("HSET", "h", *PAIRS)):
        ask(source, *command)
    source.send(source.first, "HYPERCACHE.REMOTE", "ADD", "dr", *standby.addresses)
    wait_for_steps(source, encodings)
    source.client(source.first).send_all(("ZADD", "z", 1, "new"), ("HSET", "h", "new", 1))
    catch_up(source)
    assert standby.counts() == [102]
    for command in (("ZRANGE", "z", 0, -1, "WITHSCORES"), ("HGETALL", "h")):
        assert ask(standby, *command) == ask(source, *command)
    assert encodings.at_once == []


@pytest.mark.slow
def test_a_change_set_with_a_large_value_stays_atomic(encodings: Encodings) -> None:
    source, standby = pair(1, 1, "cluster.sharding=off")
    ask(source, "ZADD", OLD, *PAIRS)
    catch_up(source)
    rename_and_write(source, source.client(source.first), store_of(standby, standby.first).peek)
    assert (encodings.at_once, encodings.begun) == ([], 2)


@pytest.mark.slow
def test_a_change_set_counts_as_lag_between_two_steps_and_survives_the_end_of_its_session(
    encodings: Encodings, monkeypatch: pytest.MonkeyPatch
) -> None:
    senders, cut = [], Sender._cut
    monkeypatch.setattr(Sender, "_cut", lambda sender, now: senders.append(sender) or cut(sender, now))
    source, standby = pair(1, 1, "cluster.sharding=off")
    source.send(source.first, "ZADD", OLD, *PAIRS)
    wait_for_steps(source, encodings)
    assert senders[-1].summary().stores["default"].lag_ms > 0
    senders[-1]._end_session()
    catch_up(source)
    assert (ask(standby, "ZCARD", OLD), encodings.at_once) == (COUNT, [])


# Redis replicas


@pytest.mark.medium
def test_a_transaction_for_a_redis_replica_stays_atomic(encodings: Encodings) -> None:
    cluster = SimulatedCluster(1)
    cluster.ask(1, "ZADD", OLD, *PAIRS)
    replica = following(cluster)
    rename_and_write(cluster, cluster.client(1), replica.get)
    assert (encodings.at_once, [each[0] for each in replica.commands].count(b"RESTORE")) == ([], 1)


@pytest.mark.medium
@pytest.mark.parametrize("kind", [each for each in VALUES if each != "blob"])
def test_a_redis_replica_gets_each_type_after_rename(encodings: Encodings, kind: str) -> None:
    cluster, rng = SimulatedCluster(1), random.Random(1)
    replica, client = following(cluster), cluster.client(1)
    created = [each.replace(" k ", " old ").split() for each in VALUES[kind][0].split("|")]
    client.send_all(("MULTI",), *created, ("PEXPIREAT", "old", FAR), ("EXEC",))
    assert_equal(cluster, replica)
    client.send("RENAME", "old", "k")
    wait_for_steps(cluster, encodings)
    client.send_all(*(drawn(rng, VALUES[kind][1].split("|")[0]) for _ in range(10)))
    assert_equal(cluster, replica)
    assert (encodings.at_once, replica.full_copies) == ([], 1)


# The storage tier


@pytest.mark.medium
def test_the_reply_waits_until_the_queue_for_the_storage_tier_has_the_value(encodings: Encodings) -> None:
    cluster = TierCluster(1)
    cluster.ask(1, "ZADD", OLD, *PAIRS)
    cluster.drain()
    renamed = cluster.send(1, "RENAME", OLD, NEW)
    wait_for_steps(cluster, encodings)
    cluster.partition([1], [cluster.storage.number])
    added = cluster.send(1, "ZADD", NEW, 1, "member")
    assert renamed == []
    assert (cluster.wait_reply(renamed), cluster.wait_reply(added)) == (b"OK", 1)
    cluster.kill(1, durable=True)
    cluster.heal()
    cluster.start(1)
    cluster.drain()
    assert (cluster.stored(OLD), len(decoded(cluster.stored(NEW))), encodings.at_once) == (None, COUNT + 1, [])


@pytest.mark.parametrize("size", [1, 7, 1000])
def test_slices_of_buffers_decode_as_the_message(size: int) -> None:
    def unit(wrap: type) -> Unit:
        large = [LargeRecord(b"k", b"stamp", 5, wrap(data), True) for data in (bytes(range(200)), b"")]
        return Unit(1, 2, 3, 4, 5, 6, 7, [Section("s", batches=[b"batch"], large=large, query=Query(digests={1: 2}))], True)

    buffers = Buffers(unit(memoryview))
    data = b"".join(buffers[start : start + size] for start in range(0, len(buffers), size))
    assert msgspec.msgpack.decode(data, type=Unit) == unit(bytes)

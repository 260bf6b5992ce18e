"""After a failover, each replica in sync has the successor's version of the writes that were not committed."""

from unittest.mock import patch

import pytest

from hypercache.changes.apply import REFUSED, Applier
from hypercache.changes.unit_applier import apply_unit
from hypercache.changes.units import Part
from hypercache.plugin_loader import Plugins
from hypercache.replication.stream.unit_feed import UnitFeed
from hypercache.slots import ALL_SLOTS, slot_of
from tests.changes.test_conflicts import Union
from tests.replication.holders import Holders

FIELDS = [word for each in range(2000) for word in (each, "v" * 100)]
WRITES = {
    "value": [("SET", "{k}", "new")],
    "deletion": [("DEL", "{k}")],
    "new key": [("SET", "{k}new", 1)],
    "deadline": [("EXPIRE", "{k}", 1000)],
    "rename": [("RENAME", "{k}hash", "{k}renamed")],
    "delta": [("HSET", "{k}hash", "field", 1)],
    "unused database": [("SELECT", 1), ("SET", "{k}", "new")],
}
who_is_ahead = pytest.mark.parametrize("ahead", ["second", "third"])


def fail_over(cluster: Holders, ahead: str, *commands: tuple[object, ...], store: object = None) -> object:
    """Kill the primary after a write that only one replica has. Return the copy of the successor."""
    replies = cluster.write_only_to([getattr(cluster, ahead)], *commands, store=store)
    assert len(replies) < len(commands)
    expected = cluster.copy(cluster.second)
    assert expected != cluster.copy(cluster.third)
    cluster.crash(cluster.first)
    cluster.await_takeover(cluster.second)
    return expected


@who_is_ahead
@pytest.mark.parametrize("write", WRITES)
def test_a_replica_gets_the_version_of_the_successor(write: str, ahead: str) -> None:
    cluster = Holders()
    assert cluster.ask(cluster.first, "HSET", "{k}hash", *FIELDS) == 2000
    expected = fail_over(cluster, ahead, *WRITES[write])
    cluster.ask(cluster.second, "GET", "{k}")
    assert cluster.copy(cluster.second) == cluster.copy(cluster.third) == expected
    assert not cluster.replication(cluster.third).anti_entropy.records
    # The next delta finds its base.
    assert cluster.ask(cluster.second, "HSET", "{k}hash", "next", 1) == 1
    assert cluster.copy(cluster.second) == cluster.copy(cluster.third)


@who_is_ahead
def test_each_successor_overwrites_only_its_own_slots(ahead: str) -> None:
    cluster = Holders(sharded=True)
    view = cluster.node(1).sharding.ring.view
    keys = [b"%d" % each for each in range(60)]
    keys = [key for key in keys if view.primary(slot_of(key)) == cluster.first]
    fail_over(cluster, ahead, *[("SET", key, 1) for key in keys])
    cluster.run(0.5)
    kept = {key for key in keys if view.holders(slot_of(key), 3)[1] == getattr(cluster, ahead)}
    assert 0 < len(kept) < len(keys)
    assert cluster.copy(cluster.second) == cluster.copy(cluster.third)
    assert {key for _, key in cluster.copy(cluster.second)} == {b"{k}", *kept}


@who_is_ahead
def test_a_resolver_does_not_merge_the_tail(ahead: str) -> None:
    cluster = Holders(plugins=Plugins(resolvers={"union": Union()}))
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "shared", "CONFLICT", "version-vector", "RESOLVER", "union") == b"OK"
    cluster.run(1.0)
    cluster.find_holders("shared")
    assert cluster.client(1, "shared").ask("MSET", "changed", "old", "deleted", "old") == b"OK"
    expected = fail_over(cluster, ahead, ("MSET", "changed", "newer", "created", 1), ("DEL", "deleted"), store="shared")
    client = cluster.client(cluster.second, "shared")
    client.ask("GET", "changed")
    assert cluster.copy(cluster.second) == cluster.copy(cluster.third) == expected
    assert client.ask("MSET", "changed", "last", "created", 2, "deleted", 3) == b"OK"
    assert cluster.copy(cluster.second) == cluster.copy(cluster.third)


@who_is_ahead
@pytest.mark.parametrize("command", [("FLUSHDB",), ("SWAPDB", 0, 1)], ids=["flush", "swap"])
def test_a_flush_or_a_swap_in_a_tail_makes_the_replica_catch_up(command: tuple[object, ...], ahead: str) -> None:
    cluster = Holders()
    cluster.fill(1)
    expected = fail_over(cluster, ahead, command)
    assert cluster.in_sync() == {cluster.second}
    cluster.await_marks()
    assert cluster.copy(cluster.second) == cluster.copy(cluster.third) == expected


def test_a_committed_flush_takes_no_replica_out_of_sync() -> None:
    cluster = Holders()
    assert cluster.ask(cluster.first, "FLUSHDB") == b"OK"
    fail_over(cluster, "third", ("SET", "{k}", "new"))
    assert cluster.in_sync() == {cluster.second, cluster.third}


def test_no_read_is_answered_before_the_tails_are_overwritten() -> None:
    cluster = Holders()
    may_begin = UnitFeed._may_begin
    with patch.object(UnitFeed, "_may_begin", lambda self, now_ms: not self._overwritten and may_begin(self, now_ms)):
        fail_over(cluster, "second", ("SET", "{k}", "new"))
        cluster.extend_leases(cluster.second)
        replies = cluster.send(cluster.second, "GET", "{k}")
        cluster.run(0.1)
        assert not replies
    cluster.replication(cluster.second).replicator.poke()
    assert (cluster.wait_reply(replies), cluster.values()) == (b"new", {b"new"})


@pytest.mark.parametrize("has_write", [2, 3], ids=["next successor", "other replica"])
@pytest.mark.parametrize("gets_unit", [2, 3, None], ids=["next successor", "other replica", "none"])
def test_the_tails_outlast_a_successor_that_fails_before_its_commit(has_write: int, gets_unit: int | None) -> None:
    cluster = Holders("replication.replicas=5", size=5)
    holders, successor = cluster.holders, cluster.replication(cluster.second)
    cluster.write_only_to([holders[has_write]], ("SET", "{k}", "new"))
    cluster.crash(cluster.first)
    overwrite = successor.replicator.overwrite

    def cut_and_overwrite(name: str, keys: list[bytes]) -> None:
        cluster.partition([cluster.second], [holders[each] for each in (2, 3, 4) if each != gets_unit], one_way=True)
        overwrite(name, keys)

    with patch.object(successor.replicator, "overwrite", cut_and_overwrite):
        cluster.wait(lambda: successor.successor.overwritten_keys)
    cluster.run(0.02)
    cluster.crash(cluster.second)
    expected = b"new" if has_write == 2 != gets_unit else b"old"
    cluster.await_takeover(cluster.third)
    assert (cluster.ask(cluster.third, "GET", "{k}"), cluster.values()) == (expected, {expected})
    assert cluster.in_sync() == set(holders[2:])


@pytest.mark.parametrize("torn", ["second", "third"])
def test_a_node_with_a_part_of_a_unit_catches_up_from_the_other(torn: str) -> None:
    cluster = Holders()
    number = getattr(cluster, torn)
    (other,) = {cluster.second, cluster.third} - {number}
    expected = cluster.copy(other)

    def apply_first_part(applier: Applier, parts: list[Part], now_ms: int) -> object:
        response = apply_unit(applier, parts[:1], now_ms)
        return REFUSED if len(parts) > 1 else response

    with patch("hypercache.replication.stream.handler.apply_unit", apply_first_part):
        cluster.write_only_to([number], ("MULTI",), ("SET", "a", 1), ("SELECT", 1), ("SET", "b", 1), ("EXEC",))
        assert cluster.copy(number) != expected
        cluster.crash(cluster.first)
    cluster.await_takeover(other)
    assert (cluster.in_sync(), cluster.replication(number).slots.taken) == ({other}, 0)
    cluster.await_marks()
    assert cluster.copy(number) == cluster.copy(other) == expected


@pytest.mark.parametrize("is_repeated", [False, True])
def test_a_copy_is_not_whole_until_the_primary_has_repeated_a_unit_that_failed(is_repeated: bool) -> None:
    cluster = Holders()

    def is_whole() -> bool:
        return all(rank.is_whole for rank, _ in cluster.replication(cluster.second).standings.of("default", ALL_SLOTS))

    with patch("hypercache.replication.stream.handler.apply_unit", return_value=REFUSED):
        replies = cluster.write_only_to([cluster.second], ("MULTI",), ("SET", "a", 1), ("SELECT", 1), ("SET", "b", 1), ("EXEC",))
        assert not is_whole()
    if is_repeated:
        cluster.heal()
        cluster.wait(lambda: len(replies) == 5)
    else:
        cluster.crash(cluster.first)
        cluster.crash(cluster.third)
        cluster.start(cluster.third)
        cluster.wait(lambda: cluster.first not in cluster.replication(cluster.second).replicator.ring.view.live)
    assert is_whole() == is_repeated


@pytest.mark.parametrize("overflowed", ["second", "third"])
def test_a_replica_in_sync_gets_no_write_after_those_that_an_overflow_has_dropped(overflowed: str) -> None:
    cluster = Holders("replication.outbox=10", "cluster.failover_after=8")
    number = getattr(cluster, overflowed)
    # The primary dies before it has taken the replica out of sync.
    cluster.replication(cluster.first).committer.drop = lambda node_id, reason: None
    with cluster.stalling(number):
        for each in range(15):
            cluster.send(cluster.first, "SET", each, 1)
            cluster.run(0.005)
    assert cluster.replication(cluster.first).replicator.feeds[number].overflowed
    cluster.run(0.02)
    cluster.crash(cluster.first)
    cluster.await_takeover(cluster.second)
    cluster.ask(cluster.second, "GET", "{k}")
    assert cluster.copy(cluster.second) == cluster.copy(cluster.third)

"""Stores with the same placement sync as one group, and empty stores cost no requests of their own."""

from collections import Counter
from typing import Any

import pytest

from hypercache.replication._copies.store_copies import StoreCopies
from hypercache.replication.sync.job import SyncJob
from hypercache.replication.sync.repair import Repair
from hypercache.slots import ALL_SLOTS, SLOTS
from hypercache.wire.messages import DigestResponse
from tests.harness.simulated import SimulatedCluster


def unsharded(databases: int, *settings: str) -> SimulatedCluster:
    cluster = SimulatedCluster(3, "cluster.sharding=off", f"resp.databases={databases}", *settings)
    cluster.fill()
    cluster.run(0.1)
    return cluster


def replication(cluster: SimulatedCluster, number: int) -> Any:
    return cluster.node(number).sharding.replication


def replica(cluster: SimulatedCluster) -> int:
    return max(number for number in cluster.running() if number != cluster.primary())


def restart(cluster: SimulatedCluster, number: int, *, durable: bool = False) -> None:
    cluster.kill(number, durable=durable)
    cluster.run(2.0)
    cluster.start(number)
    cluster.wait_ready(number)
    cluster.run(1.0)


def count_calls(monkeypatch: pytest.MonkeyPatch, calls: Counter[str], owner: type, name: str) -> None:
    method = getattr(owner, name)

    def counted(*arguments: Any, **options: Any) -> Any:
        calls[f"{owner.__name__}.{name}"] += 1
        return method(*arguments, **options)

    monkeypatch.setattr(owner, name, counted)


def requested_stores(monkeypatch: pytest.MonkeyPatch, owner: type, position: int) -> list[str]:
    """Return a list that gets the store of each request. ``position`` is that of the message in the arguments of `_request`."""
    stores: list[str] = []
    request = owner._request

    def record(self: Any, *arguments: Any) -> None:
        stores.append(arguments[position].store)
        request(self, *arguments)

    monkeypatch.setattr(owner, "_request", record)
    return stores


def test_the_work_of_a_failover_a_catch_up_and_a_handover_does_not_grow_with_unused_databases(monkeypatch) -> None:
    calls: Counter[str] = Counter()
    for owner, name in ((SyncJob, "compare"), (SyncJob, "_request"), (StoreCopies, "ring_changed"), (StoreCopies, "compared")):
        count_calls(monkeypatch, calls, owner, name)
    found = []
    for databases in (3, 256):
        cluster = unsharded(databases)
        calls.clear()
        primary = cluster.primary()
        restart(cluster, primary)
        assert cluster.serving() == cluster.serving("db2") == [primary]
        assert cluster.is_filled(primary)
        found.append(calls.copy())
    few, many = found
    assert len(few) == 4
    assert all(many[name] <= 1.25 * count for name, count in few.items()), (few, many)


def test_a_slot_is_behind_only_once_however_many_stores_lack_it() -> None:
    cluster = unsharded(16)
    number, seen = replica(cluster), set()
    cluster.kill(number)
    cluster.run(2.0)
    cluster.start(number)
    cluster.wait(lambda: seen.add(replication(cluster, number).groups.behind) or cluster.is_ready(number), step=0.001)
    assert max(seen) == SLOTS
    assert replication(cluster, number).groups.behind == 0


@pytest.mark.parametrize("lists_stores", [True, False], ids=["this release", "0.7.0"])
def test_a_catch_up_finds_the_stores_that_only_one_node_has(monkeypatch, lists_stores: bool) -> None:
    cluster = unsharded(8)
    number, primary = replica(cluster), cluster.primary()
    if not lists_stores:
        monkeypatch.setattr("hypercache.replication.sync.anti_entropy.used_stores_response", lambda names: DigestResponse(b""))
    cluster.fill(5)
    cluster.run(0.1)
    stores = requested_stores(monkeypatch, SyncJob, 0)
    restart(cluster, number)
    assert cluster.counts("db5") == cluster.counts() == [len(cluster.node(primary).keyspace.stores["default"])] * 3
    assert ("db3" in stores) is not lists_stores


def test_repair_skips_an_empty_store_unless_a_replica_has_keys_in_it(monkeypatch) -> None:
    cluster = unsharded(4, "replication.repair_interval=1")
    for name in ("db1", "db2"):
        assert cluster.serving(name) == [cluster.primary()]
    stores = requested_stores(monkeypatch, Repair, 1)
    cluster.run(3.0)
    assert set(stores) == {"", "default"}
    cluster.node(replica(cluster)).keyspace.stores["db2"].put(b"stray", b"1")
    cluster.run(3.0)
    assert set(stores) == {"", "default", "db2"}


@pytest.mark.parametrize("leaving", ["default", "db1", "db3"])
def test_a_store_leaves_its_group_while_its_placement_differs(leaving: str) -> None:
    cluster, names = unsharded(4), ["default", "db1", "db2", "db3"]
    for index in range(1, 4):
        cluster.fill(index)

    def group_counts() -> set[int]:
        return {len({replication(cluster, number).groups.of(name) for name in names}) for number in cluster.running()}

    assert group_counts() == {1}
    cluster.set_sharding("on", leaving)
    assert group_counts() == {2}
    assert [len(cluster.serving(name)) for name in names] == [3 if name == leaving else 1 for name in names]
    cluster.set_sharding("off", leaving)
    restart(cluster, cluster.primary())
    assert group_counts() == {1}
    assert all(cluster.is_filled(number, index) for number in cluster.running() for index in range(4))


def test_a_change_to_the_copies_of_one_store_does_not_reach_the_stores_that_share_them() -> None:
    cluster = unsharded(4)
    copies = replication(cluster, replica(cluster)).copies
    assert copies.of("db1") is copies.of("db2") is copies.of("default")
    copies.update("db1", ALL_SLOTS, lambda copy: copy.detached())
    assert [copies.of(name).table.at(0).is_attached for name in ("db1", "db2", "default")] == [False, True, True]
    assert copies.of("db2") is copies.of("default")


def test_a_group_that_absorbs_another_catches_up_on_the_stores_of_both() -> None:
    cluster = unsharded(3)
    cluster.set_sharding("on", "db1")
    cluster.set_sharding("off", "db1")
    for index in (1, 2):
        cluster.fill(index)
    number = replica(cluster)
    restart(cluster, number)
    groups = replication(cluster, number).groups
    assert groups.of("db1") is groups.of("db2")
    assert cluster.counts("db1") == cluster.counts("db2") == cluster.counts() == [max(cluster.counts())] * 3

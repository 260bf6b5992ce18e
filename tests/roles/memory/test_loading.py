"""Eviction while a node loads its stores."""

from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest

from hypercache.cluster_state.state import ControlState, StoreLimits
from hypercache.errors import ConfigurationError
from hypercache.raft_stores._local_limits import LocalLimits
from hypercache.roles._memory.levels import levels_for
from hypercache.roles._memory.loading import LoadLimiter
from hypercache.store.eviction import built_in_policies
from hypercache.testing.sim.disk import SimulatedDisk
from tests.persistence.stores.nodes import StoreNode, copied
from tests.store.stores import make_keyspace

if TYPE_CHECKING:
    from hypercache.store import Keyspace

POLICIES = built_in_policies()
LIMIT = 2_000_000
DEADLINE = 1 << 45


def limiter(keyspace: Keyspace, state: ControlState | None = None, *, fits: bool = True) -> LoadLimiter:
    budget = SimpleNamespace(limit=1 << 20, levels=levels_for(0, 0), fits=lambda size: fits)
    limits = LocalLimits(keyspace, POLICIES, state, bool)
    return LoadLimiter(keyspace, limits.recovered_policy, SimpleNamespace(budget=budget, poll=tuple))


def loaded(policy: str, *names: str) -> Keyspace:
    """Return a keyspace that is loading. Each store has 400 keys, and half of them have a deadline."""
    keyspace = make_keyspace()
    keyspace.policy, keyspace.maxmemory = POLICIES[policy], LIMIT
    keyspace.begin_loading(object())
    for name in names:
        store = keyspace.fill(name)
        for number in range(400):
            store.apply_put(b"%d" % number, bytes(10_000), number % 2 * DEADLINE, 1 << 80)
    return keyspace


def counts(keyspace: Keyspace) -> dict[str, int]:
    return {store.name: store.count for store in keyspace.kept() if store.count}


def test_a_cache_evicts_down_to_what_a_replica_may_hold() -> None:
    keyspace = loaded("lru", "default")
    assert limiter(keyspace).make_room(0) == 400 - counts(keyspace)["default"]
    assert LIMIT < keyspace.used_bytes() < 1.2 * LIMIT


def test_a_volatile_policy_keeps_the_keys_without_a_deadline() -> None:
    keyspace = loaded("volatile-lru", "default", "db1")
    limiter(keyspace).make_room(0)
    assert counts(keyspace) == {"default": 200, "db1": 200}


def test_each_store_follows_its_policy_in_the_recovered_state() -> None:
    stores = {
        name: SimpleNamespace(maxmemory=0, eviction=policy, ttl_ms=0) for name, policy in [("cache", "lru"), ("kept", "none")]
    }
    state = ControlState(stores=stores, database_limits={"db1": StoreLimits("db1", eviction="none")})
    keyspace = loaded("lru", "default", "cache", "kept", "db1", "unknown")
    limiter(keyspace, state).make_room(0)
    assert counts(keyspace) == {"kept": 400, "db1": 400, "unknown": 400}


def test_flushed_keys_are_freed_before_any_is_evicted() -> None:
    keyspace = loaded("lru", "default")
    store = keyspace.fill("default")
    store.apply_flush(1 << 81)
    for number in range(100):
        store.apply_put(b"new %d" % number, bytes(10_000), 0, 1 << 82)
    assert limiter(keyspace).make_room(0) == 0
    assert keyspace.used_bytes() < 1.2 * LIMIT


def test_expired_keys_are_evicted_first() -> None:
    keyspace = loaded("lru", "default")
    keyspace.now_ms, keyspace.maxmemory = DEADLINE + 1, 3_300_000
    assert limiter(keyspace).make_room(0) > 50
    assert all(keyspace.fill("default").table.stamp_of(b"%d" % number) for number in range(0, 400, 2))


@pytest.mark.parametrize(("budget", "late_ms", "left"), [(LIMIT - 1, 61_000, 200), (LIMIT - 1, 59_000, 400), (0, 61_000, 400)])
def test_without_a_policy_only_the_budget_drops_keys_that_expired_long_before(budget: int, late_ms: int, left: int) -> None:
    keyspace = loaded("none", "default")
    keyspace.limit_by_budget(budget)
    limiter(keyspace).make_room(DEADLINE + late_ms)
    assert counts(keyspace) == {"default": left}


def test_keys_that_cannot_be_evicted_stop_the_start_only_at_the_limit_of_the_process() -> None:
    assert limiter(loaded("none", "default")).make_room(0) == 0
    with pytest.raises(ConfigurationError, match="do not fit into the memory limit of 1 MiB"):
        limiter(loaded("none", "default"), fits=False).make_room(0)


def test_a_key_that_loading_has_evicted_is_off_the_disk_before_the_start_ends() -> None:
    settings = ("mode=log", "fsync=always")
    first = StoreNode(SimulatedDisk(), *settings)
    first.store.put(b"evicted", b"1")
    first.store.put(b"kept", b"1")
    first.settle()
    node = StoreNode(first.disk, *settings, boot=2, start=False)

    def evict(_: int) -> int:
        before = node.store.count
        node.store.table.delete(b"evicted")
        return before - node.store.count

    node.kept.limit_loading(evict)
    node.begin()
    node.turn()
    assert not node.loaded
    node.settle()
    assert node.loaded == [None]
    assert node.again(*settings, disk=copied(node.disk)).store.count == 1

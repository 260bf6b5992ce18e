"""The limits of local stores while a node replays its log."""

import random

from hypercache.cluster_state.state import ControlState, StoreLimits
from hypercache.raft_stores._local_limits import LocalLimits
from hypercache.store import Keyspace, built_in_policies


def state(version: int, maxmemory: int) -> ControlState:
    return ControlState(version=version, database_limits={"default": StoreLimits("default", maxmemory, "lru")})


def test_past_limits_do_not_apply_during_the_replay() -> None:
    keyspace = Keyspace(origin=1, rng=random.Random(0))
    store = keyspace.stores["default"]
    limits = LocalLimits(keyspace, built_in_policies(), state(2, 9000), lambda each: each.version > 2)
    limits.start()
    assert store.maxmemory == 9000
    limits.changed(ControlState(), state(1, 1000))
    assert store.maxmemory == 9000
    # The last entry of the log was never committed.
    limits.changed(state(1, 1000), ControlState(version=3))
    assert (store.maxmemory, store.policy.name) == (0, "none")

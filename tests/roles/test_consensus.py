"""Order in which a node applies the parts of a cluster state change."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING

from twisted.internet.testing import MemoryReactorClock

from hypercache.cluster_state.state import ControlState, Level, StoreDefinition
from hypercache.config import load_settings
from hypercache.persistence.identity import Identity
from hypercache.roles.wiring.consensus import ConsensusWiring
from hypercache.store import Keyspace, built_in_policies

if TYPE_CHECKING:
    from pathlib import Path


def test_stores_exist_before_ring_listeners_are_notified(tmp_path: Path) -> None:
    rng = random.Random(1)
    identity = Identity(tmp_path, rng)
    keyspace = Keyspace(origin=identity.node_id, rng=rng)
    consensus = ConsensusWiring(
        load_settings(overrides=[f"node.data_dir={tmp_path}"]),
        identity,
        keyspace,
        built_in_policies(),
        {},
        reactor=MemoryReactorClock(),
        rng=rng,
        report_failure=lambda _, failure: None,
        failed=lambda error: None,
    )
    found: list[bool] = []
    consensus.applied = lambda state: found.append("books" in keyspace.stores)
    # A snapshot changes both at once.
    consensus._state_changed(ControlState(), ControlState(stores={"books": StoreDefinition("books", Level.ASYNC)}))
    consensus.stop()
    identity.close()
    assert found == [True]

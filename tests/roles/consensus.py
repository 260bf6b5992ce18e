"""A node's consensus wiring without ports."""

from __future__ import annotations

import random
import time
from typing import TYPE_CHECKING

from twisted.internet.defer import succeed
from twisted.internet.testing import MemoryReactorClock

from hypercache.config import load_settings
from hypercache.net.tracing import Tracer
from hypercache.persistence.identity import Identity
from hypercache.roles.wiring.consensus import ConsensusWiring
from hypercache.roles.wiring.sharding import ShardingWiring
from hypercache.store import Keyspace, built_in_policies

if TYPE_CHECKING:
    from pathlib import Path


class Started:
    """A started node's consensus wiring."""

    def __init__(self, directory: Path, *overrides: str) -> None:
        rng, reactor = random.Random(1), MemoryReactorClock()
        settings = load_settings(overrides=[f"node.data_dir={directory}", *overrides])
        self.identity = identity = Identity(directory, rng)
        self.keyspace = Keyspace(origin=identity.node_id, rng=rng)
        tracer = Tracer(settings.tracing, rng=rng, wall=time.time, node_id=identity.node_id)
        self.sharding = ShardingWiring(settings, identity, self.keyspace, reactor=reactor, tracer=tracer, alone=False)
        try:
            self.consensus = ConsensusWiring(
                settings,
                identity,
                self.keyspace,
                self.sharding,
                built_in_policies(),
                {},
                reactor=reactor,
                rng=rng,
                failed=lambda error: None,
                drain_clients=lambda: succeed(None),
                left=lambda: None,
                observed=lambda before, after: None,
            )
        except Exception:
            identity.close()
            raise

    def stop(self) -> None:
        self.consensus.stop()
        self.identity.close()

"""Construction of a node's keyspace."""

from typing import TYPE_CHECKING

import msgspec

from hypercache.store import EvictionPolicy, Keyspace, policy_named
from hypercache.values.encoding_limits import Packing

if TYPE_CHECKING:
    import random
    from collections.abc import Mapping

    from hypercache.config import Settings


def packing_of(settings: Settings) -> Packing:
    """Return the configured limits of the compact encodings."""
    return msgspec.convert(settings.encoding, Packing, from_attributes=True)


def make_keyspace(
    settings: Settings, node_id: int, policies: Mapping[str, EvictionPolicy], rng: random.Random, now_ms: int
) -> Keyspace:
    """Return an empty keyspace. Raises ConfigurationError for an unknown eviction policy."""
    memory, replication = settings.memory, settings.replication
    keyspace = Keyspace(
        origin=node_id,
        rng=rng,
        maxmemory=memory.maxmemory,
        policy=policy_named(memory.policy, policies, "memory.policy"),
        samples=memory.samples,
        databases=settings.resp.databases,
        tombstones_max=replication.tombstones_max,
        tombstone_ttl_ms=int(replication.tombstone_ttl * 1000),
        packing=packing_of(settings),
    )
    keyspace.advance(now_ms)
    return keyspace

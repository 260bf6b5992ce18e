"""Compares the records and definitions of two simulated clusters, on every replica."""

from hashlib import sha256
from typing import TYPE_CHECKING, Any

import msgspec

from hypercache.cluster_state.state import Level
from hypercache.slots import slot_of
from hypercache.values.registry import decoded, encoded_for_digest

if TYPE_CHECKING:
    from hypercache.store import Store
    from hypercache.testing.cluster.node import SimulatedNode
    from hypercache.testing.cluster.world import World


class Copy(msgspec.Struct, frozen=True):
    """One node's record of a key."""

    stamp: int
    deadline: int  # Unix milliseconds; 0 for none
    value: str  # its beginning, and a hash


def difference(source: World, standby: World) -> str:
    """Describe a definition or a record that differs between two clusters, or return an empty string."""
    wanted, found = _definitions(source), _definitions(standby)
    if wanted != found:
        return f"the definitions differ: {wanted} at the source, {found} at the standby"
    nodes = [node for world in (source, standby) for node in running_nodes(world)]
    now_ms = max(node.now_ms() for node in nodes)
    names = {name for node in nodes for name in node.keyspace.stores} - _not_copied(source) - _not_copied(standby)
    for name in sorted(names):
        stores = {node.env.identity.node_id: node.keyspace.stores.get(name) for node in nodes}
        for key in sorted({key for store in stores.values() if store is not None for key in store.keys()}):  # noqa: SIM118 - not a dict
            copies = {
                number: copy_of(stores.get(number), key, now_ms)
                for each in (source, standby)
                for number in _holders(each, name, key)
            }
            if len(set(copies.values())) > 1:
                return f"{key!r} in {name} differs: {copies}"
    return ""


def running_nodes(world: World) -> list[SimulatedNode]:
    """Return the nodes of a cluster that are up and have not left it."""
    return [host.node for host in world.hosts.values() if host.node is not None and not host.left]


def count_copies(world: World, store: str, key: bytes) -> int:
    """Return how many nodes of a cluster have a key."""
    return sum(store in node.keyspace.stores and node.keyspace.stores[store].contains(key) for node in running_nodes(world))


def _holders(world: World, store: str, key: bytes) -> tuple[int, ...]:
    state = world.log.state
    count = state.stores[store].replicas if store in state.stores else 0
    return tuple(running_nodes(world)[0].sharding.ring.view.of(store).holders(slot_of(key), count or state.replicas))


def copy_of(store: Store | None, key: bytes, now_ms: int) -> Copy | None:
    """Return a node's record; None if it has none, or if the record has expired by the fastest clock."""
    record = None if store is None else store.record(key)
    if record is None or 0 < record.deadline <= now_ms:
        return None
    value = bytes(encoded_for_digest(decoded(record.value)))
    return Copy(record.stamp, record.deadline, f"{value[:24]!r} {sha256(value).hexdigest()[:12]}")


def _not_copied(world: World) -> set[str]:
    return {name for name, store in world.log.state.stores.items() if store.level is Level.RAFT}


def _definitions(world: World) -> dict[str, Any]:
    state = world.log.state
    stores = {name: store for name, store in state.stores.items() if name not in _not_copied(world)}
    return {
        "stores": {name: (store.maxmemory, store.eviction, store.ttl_ms) for name, store in stores.items()},
        "databases": {number: name for number, name in state.databases.items() if name in stores},
        "libraries": {name: library.code for name, library in state.libraries.items()},
        "indexes": {names: each.entries for names, each in state.metadata.items()},
    }

"""Tracks the key versions seen on each simulated node, to determine which writes must survive the simulation.

A failover may lose unreplicated writes. But a version held by a node that never died must survive or be superseded, because that
node hands it over with its slots.
"""

from typing import TYPE_CHECKING

import msgspec

from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.store import Store
    from hypercache.testing.cluster.host import Host
    from hypercache.testing.cluster.world import World

STORE = "default"


class Version(msgspec.Struct, frozen=True, gc=False):
    """A node's version of a key."""

    stamp: int  # of the record or the tombstone
    value: bytes | None = None  # None if deleted
    deadline: int = 0  # Unix milliseconds; 0 for none


NOTHING = Version(0)


class ObservedData:
    """The observed versions of some keys, per node and run."""

    def __init__(self, world: World, keys: Iterable[bytes]) -> None:
        self._world = world
        self._keys = [(key, slot_of(key)) for key in keys]
        self._seen: dict[tuple[int, int], dict[bytes, Version]] = {}
        # By key, the latest write that all replicas had, and those replicas.
        self._replicated: dict[bytes, tuple[int, frozenset[tuple[int, int]]]] = {}

    @property
    def slots(self) -> set[int]:
        """The slots of the keys."""
        return {slot for _, slot in self._keys}

    def keys_of(self, slot: int) -> list[bytes]:
        """Return the keys of a slot."""
        return [key for key, of in self._keys if of == slot]

    def observe(self) -> None:
        """Record what the nodes hold now."""
        for host in self._world.hosts.values():
            if host.alive:
                self._observe_host(host)
        self._note_replicated()

    def replicated(self, key: bytes) -> int:
        """Return the number of a write that all replicas of a key had, or 0 if none of them is still a live replica."""
        number, witnesses = self._replicated.get(key, (0, frozenset()))
        world = self._world
        # Former replicas do not count: their data is now the responsibility of others, which may die.
        holders = world.table().replicas(slot_of(key), world.settings.replication.replicas)
        hosts = [(world.hosts[node], start) for node, start in witnesses if node in holders]
        return number if any(host.alive and host.starts == start for host, start in hosts) else 0

    def expected_versions(self) -> dict[bytes, Version]:
        """Return the latest version of each key observed on a node that has not died since."""
        found: dict[bytes, Version] = {}
        for host in self._world.hosts.values():
            if host.alive:
                _merge_later(found, self._seen.get((host.number, host.starts), {}))
        return found

    def version_at(self, host: Host, key: bytes) -> Version:
        """Return a node's version of a key."""
        store = store_of(host)
        if store is None:
            return NOTHING
        record = store.record(key)
        if record is not None:
            return Version(record.stamp, record.value, record.deadline)
        return Version(max(store.tombstone(key), store.slot_floor(slot_of(key))))

    def _observe_host(self, host: Host) -> None:
        seen = self._seen.setdefault((host.number, host.starts), {})
        version = {key: self.version_at(host, key) for key, _ in self._keys}
        replicas_of = self._world.table().replicas
        for key, slot in self._keys:
            if not version[key].stamp and host.number not in replicas_of(slot, self._world.settings.replication.replicas):
                # It has given up the slot: its data is now the responsibility of others, which may die.
                seen.pop(key, None)
        _merge_later(seen, version)

    def _note_replicated(self) -> None:
        hosts, count = self._world.hosts, self._world.settings.replication.replicas
        table = self._world.table()
        for key, slot in self._keys:
            holders = [hosts[node] for node in table.replicas(slot, count) if node in hosts and hosts[node].alive]
            version = [self._seen[host.number, host.starts].get(key, NOTHING) for host in holders]
            if version and all(each.value is not None for each in version):
                lives = frozenset((host.number, host.starts) for host in holders)
                self._replicated[key] = min(int(each.value or 0) for each in version), lives


def store_of(host: Host) -> Store | None:
    """Return the store of a node that clients write to."""
    return host.node.keyspace.by_name(STORE) if host.node is not None else None


def _merge_later(known: dict[bytes, Version], others: dict[bytes, Version]) -> None:
    for key, version in others.items():
        if version.stamp > known.get(key, NOTHING).stamp:
            known[key] = version

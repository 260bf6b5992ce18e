"""Conflict resolution after a partition in stores with version vectors."""

import random
from typing import TYPE_CHECKING

import pytest

from hypercache.changes.version_vectors import Version
from hypercache.replication.resolvers import ConflictResolvers
from hypercache.slots import slot_of
from hypercache.store.eviction import NO_EVICTION
from tests.cluster.nodes import GivenRing

if TYPE_CHECKING:
    from collections.abc import Collection

    from tests.cluster.network import Network
    from tests.cluster.nodes import Replica

KEYS = [b"key:%d" % number for number in range(50)]


class Union:
    """Resolver that returns the union of both values."""

    name = "union"

    def resolve(self, store: str, key: bytes, earlier: Version, later: Version) -> Version:
        parts = {part for each in (earlier, later) for part in (each.value or b"").split(b",") if part}
        return Version(b",".join(sorted(parts)))


class ConflictingReplicas:
    """Three fully replicated nodes with a store that uses version vectors."""

    def __init__(self, net: Network, lacking: Collection[int] = (), **options: int) -> None:
        self.net = net
        self.ring = GivenRing(3)
        first = net.replica(1, ring=self.ring, **options)
        self.nodes = [first, *(net.replica(number, join=(first,), ring=self.ring, **options) for number in (2, 3))]
        net.until(lambda: all(len(node.linked()) == 2 for node in self.nodes))
        self.ring.become(self.nodes)
        for node in self.nodes:
            arbiters = ConflictResolvers({} if node.number in lacking else {"union": Union()}, node.clock)
            node.keyspace.define(
                "shared", maxmemory=0, policy=NO_EVICTION, ttl_ms=0, conflict_resolver=arbiters.of("shared", "union")
            )
        net.run(0.3)

    def add(self, nodes: list[Replica], word: bytes, keys: Collection[bytes] = tuple(KEYS)) -> None:
        """Do a read-modify-write of each key on its primary among ``nodes``."""
        for key in keys:
            primary = nodes[0].replicator.ring.view.primary(slot_of(key))
            (node,) = (each for each in nodes if each.identity.node_id == primary)
            store = node.store("shared")
            held = store.get(key)
            store.put(key, b",".join([held, word]) if held else word)

    def part(self) -> tuple[list[Replica], list[Replica]]:
        """Partition the last node. Each side suspects the other and serves all keys (`on_partition = "serve"`)."""
        majority, rest = self.nodes[:2], self.nodes[2:]
        for one in majority:
            for other in rest:
                self.net.cut(one, other)
                self.net.reset(one, other)
        for side in (majority, rest):
            self.ring.become(self.nodes, live=side, only=side)
        return majority, rest

    def heal(self) -> None:
        self.net.heal()
        self.net.until(lambda: all(len(node.linked()) == 2 for node in self.nodes))
        self.ring.become(self.nodes)
        self.net.until(lambda: all(node.is_in_sync() for node in self.nodes))

    def values(self) -> list[dict[bytes, bytes]]:
        return [{key: value for key, (value, _) in node.contents("shared").items()} for node in self.nodes]


@pytest.mark.parametrize("lacking", [(), (3,)])
def test_writes_from_both_sides_of_a_partition_are_merged(net: Network, lacking: tuple[int, ...]) -> None:
    cluster = ConflictingReplicas(net, lacking)
    cluster.add(cluster.nodes, b"0")
    net.until(lambda: all(node.is_in_sync() for node in cluster.nodes))
    majority, rest = cluster.part()
    for number in range(3):
        cluster.add(majority, b"1.%d" % number)
        cluster.add(rest, b"2.%d" % number)
        net.run(0.1)
    cluster.heal()
    assert cluster.values() == [dict.fromkeys(KEYS, b"0,1.0,1.1,1.2,2.0,2.1,2.2")] * 3
    stores = [node.store("shared") for node in cluster.nodes]
    assert sum(store.conflict_resolver.conflicts for store in stores if not store.conflict_resolver.lacks_resolver) >= len(KEYS)
    for slot in stores[0].slots_in_use():
        assert len({store.slot_digest(slot) for store in stores}) == 1, "nothing is left for the comparison in the background"


def test_values_that_exceed_a_frame_are_merged_like_others(net: Network) -> None:
    cluster = ConflictingReplicas(net, max_frame=2048)
    majority, rest = cluster.part()
    long = {word: word * 5000 for word in (b"1", b"2", b"3")}
    cluster.add(majority, long[b"1"], KEYS[:2])
    cluster.add(rest, long[b"2"], KEYS[:2])
    cluster.heal()
    cluster.add(cluster.nodes, long[b"3"], KEYS[:2])
    net.until(lambda: cluster.values() == [dict.fromkeys(KEYS[:2], b",".join(long.values()))] * 3)


def test_writes_after_healing_cause_no_conflicts(net: Network) -> None:
    cluster = ConflictingReplicas(net)
    majority, rest = cluster.part()
    cluster.add(majority, b"1")
    cluster.add(rest, b"2")
    cluster.heal()
    conflicts = [node.store("shared").conflict_resolver.conflicts for node in cluster.nodes]
    for word in (b"3", b"4"):
        cluster.add(cluster.nodes, word)
        net.until(lambda: all(node.is_in_sync() for node in cluster.nodes))
    assert cluster.values() == [dict.fromkeys(KEYS, b"1,2,3,4")] * 3
    assert [node.store("shared").conflict_resolver.conflicts for node in cluster.nodes] == conflicts


def test_anti_entropy_merges_conflicts_after_hints_overflow(net: Network) -> None:
    cluster = ConflictingReplicas(net)
    majority, rest = cluster.part()
    cluster.add(majority, b"1")
    cluster.add(rest, b"2")
    for node in cluster.nodes:
        node.replicator.poke()
    net.run(0.1)
    for node in cluster.nodes:
        for feed in node.replicator.feeds.values():
            if not feed.is_in_sync:
                # Simulate an outbox overflow.
                feed.outbox.clear()
                feed.overflowed = True
    cluster.heal()
    net.until(lambda: cluster.values() == [dict.fromkeys(KEYS, b"1,2")] * 3)


@pytest.mark.parametrize("seed", range(6))
def test_no_write_is_lost_under_random_partitions(net: Network, seed: int) -> None:
    rng = random.Random(seed)
    cluster = ConflictingReplicas(net, outbox=rng.choice([8, 1000]), repair=rng.choice([5, 3600]))
    written: dict[bytes, set[bytes]] = {}
    for cut in range(rng.randint(2, 4)):
        sides = cluster.part() if rng.random() < 0.8 else (cluster.nodes,)
        for number in range(rng.randint(1, 6)):
            word, keys = b"%d.%d" % (cut, number), rng.sample(KEYS, rng.randint(1, 30))
            cluster.add(rng.choice(sides), word, keys)
            for key in keys:
                written.setdefault(key, set()).add(word)
            net.run(rng.choice([0, 0.05, 0.3, 1]))
        # The next partition starts without waiting for sync.
        net.heal()
        net.until(lambda: all(len(node.linked()) == 2 for node in cluster.nodes))
        cluster.ring.become(cluster.nodes)
    net.until(
        lambda: all({key: set(value.split(b",")) for key, value in values.items()} == written for values in cluster.values()),
        60,
    )

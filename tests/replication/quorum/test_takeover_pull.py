"""A lagging new primary pulls a slot from several replicas with a later synced epoch."""

import random
from types import SimpleNamespace
from typing import Any

import pytest

from hypercache.changes.stamps import make_stamp
from hypercache.replication.quorum.contracts import NoPersistence
from hypercache.replication.quorum.model.takeover import Phase
from hypercache.replication.quorum.model.views import Acting, SlotViews
from hypercache.replication.quorum.primary import QuorumPrimary
from hypercache.replication.quorum.replica import QuorumReplica
from hypercache.slots import slot_of
from hypercache.store import Keyspace
from hypercache.wire.messages import QuorumCompare

KEY = b"{a}key"
SLOT = slot_of(KEY)
VIEW = 7
Held = tuple[bytes, int] | None


def holding(origin: int, level: int, held: Held) -> tuple[Keyspace, SlotViews]:
    keyspace, synced = Keyspace(origin=origin, rng=random.Random(1)), SlotViews()
    store = keyspace.stores["default"]
    store.dirty, store.expires_alone = {}, False
    if held is not None:
        store.apply_put(KEY, held[0], 0, make_stamp(held[1], 9))
    synced.reach(SLOT, level)
    return keyspace, synced


def value_after_takeover(own: Held, first: Held, second: Held) -> bytes | None:
    """Return the key's value after a primary of five replicas has pulled the slot from two that are ahead of it."""
    requests: list[tuple[int, Any, Any]] = []
    node: Any = SimpleNamespace(
        own_id=1, version=VIEW, persistence=NoPersistence(), seconds=lambda: 0.0, schedule_send=lambda: None
    )
    node.is_linked = lambda node_id: node_id in replicas
    node.request = lambda *question: not requests.append(question)
    replicas = {}
    for node_id, held in ((2, first), (3, second)):
        keyspace, synced = holding(node_id, 5, held)
        replicas[node_id] = QuorumReplica(node, keyspace, keyspace.stores["default"], synced)
    keyspace, synced = holding(1, 2, own)
    primary = QuorumPrimary(node, keyspace.stores["default"], synced, outbox_max=10)
    primary.begin([SLOT], Acting(VIEW, VIEW, 1, (1, 2, 3, 4, 5)), until=9.0, former=None)
    primary.send()
    while requests:
        node_id, message, sink = requests.pop(0)
        replica = replicas[node_id]
        sink(replica.compare(1, message) if isinstance(message, QuorumCompare) else replica.copy(message))
        primary.send()
    assert primary.epochs[SLOT].phase is Phase.WAITING
    return primary.store.peek(KEY)


@pytest.mark.parametrize("own", [None, (b"own", 5), (b"own", 15), (b"own", 25)])
@pytest.mark.parametrize("other", [None, (b"older", 10)])
def test_latest_replica_change_wins_regardless_of_the_primary_copy(own: Held, other: Held) -> None:
    latest = b"acknowledged", 20
    assert value_after_takeover(own, other, latest) == value_after_takeover(own, latest, other) == b"acknowledged"


def test_record_only_on_the_lagging_primary_is_dropped() -> None:
    assert value_after_takeover((b"own", 25), None, None) is None

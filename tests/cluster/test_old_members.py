"""Feature level 7, with nodes that announce 0.7.0. `tests.process.test_rolling_upgrade` runs the real release."""

import zlib
from typing import TYPE_CHECKING

import msgspec
import pytest

from hypercache.cluster_state.state import LossKind
from hypercache.slots import ALL_SLOTS, from_bitmap, slot_of
from tests.cluster.loaded import ALWAYS, ask, key_of, wait_ready
from tests.cluster.test_consensus import cluster
from tests.cluster.test_old_data import PREVIOUS

if TYPE_CHECKING:
    from tests.cluster.network import Network
    from tests.cluster.nodes import Node

pytestmark = pytest.mark.medium


def old_cluster(net: Network, settings: tuple[str, ...] = ALWAYS) -> list[Node]:
    nodes = cluster(net, 3, overrides=settings, announces=PREVIOUS)
    wait_ready(nodes)
    return nodes


def holders_of(key: bytes, nodes: list[Node]) -> list[Node]:
    by_id = {node.identity.node_id: node for node in nodes}
    return [by_id[each] for each in nodes[0].replication.replicator.ring.view.holders(slot_of(key), 3)]


@pytest.mark.parametrize("lagging", [1, 2], ids=["successor", "replica"])
def test_a_failover_gives_all_replicas_the_longest_history(net: Network, lagging: int) -> None:
    nodes = old_cluster(net)
    key = key_of(nodes[2])
    failed, *others = holders = holders_of(key, nodes)
    deleted = b"{%s}deleted" % key
    assert ask(failed, "default", "MSET", key, 1, deleted, 1) == b"OK"
    net.run(0.2)
    net.cut(failed, holders[lagging])
    failed.store().put(key, b"2")
    failed.store().delete(deleted)
    failed.replication.replicator.request_acks()
    net.run(0.02)
    assert [each.store().get(key) for each in others].count(b"2") == 1
    failed.kill()
    net.run(5)
    assert [(each.store().get(key), each.store().get(deleted)) for each in others] == [(b"2", None)] * 2


def test_a_successor_merges_the_copy_of_a_primary_that_has_not_sent_all(net: Network) -> None:
    nodes = old_cluster(net)
    key = key_of(nodes[2])
    primary, successor, _ = holders_of(key, nodes)
    replicator, feed = primary.replication.replicator, primary.replication.replicator.feeds[successor.identity.node_id]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(type(feed), "changed", lambda *arguments: None)
        primary.store().put(key, b"1")
        replicator.queue_changes()
    primary.replication.resignation.ended.subscribe(lambda: setattr(primary.replication.resignation, "has_sent_all", False))
    primary.replication.catch_up.stop()
    primary.control.step_back()
    net.run(1)
    assert ask(successor, "default", "GET", key) == b"1"


def test_a_member_that_has_missed_writes_after_its_comparison_compares_again(net: Network) -> None:
    primary, _, returning = nodes = old_cluster(net)
    key = key_of(primary)
    returning.kill()
    net.run(3)
    nodes[2] = returning = net.node(3, overrides=ALWAYS, announces=PREVIOUS)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(returning.replication, "join", lambda: False)
        net.until(lambda: returning.replication.catch_up.is_complete)
        primary.store().put(key, b"1")
        primary.replication.replicator.restart_feeds([returning.identity.node_id])
        net.run(0.2)
        assert returning.store().get(key) is None
    net.run(3)
    wait_ready(nodes)
    assert returning.store().get(key) == b"1"


@pytest.mark.parametrize(("settings", "kinds"), [(ALWAYS, set()), (("persistence.mode=none",), {LossKind.TOTAL})])
def test_an_outage_records_a_loss_if_all_copies_are_gone(net: Network, settings: tuple[str, ...], kinds: set[LossKind]) -> None:
    nodes = old_cluster(net, settings)
    assert ask(nodes[0], "default", "SET", "key", 1) == b"OK"
    net.run(1)
    for node in nodes:
        node.kill()
    nodes = [net.node(number, overrides=settings, announces=PREVIOUS) for number in (1, 2, 3)]
    wait_ready(nodes)
    state = nodes[0].cluster_state
    assert ({each.kind for each in state.losses}, state.data_losses) == (kinds, len(kinds))


def test_one_holder_in_sync_serves_a_slot(net: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = old_cluster(net)
    nodes[2].kill()
    net.run(3)
    returning = net.node(3, overrides=ALWAYS, announces=PREVIOUS)
    monkeypatch.setattr(returning.replication, "join", lambda: False)
    net.run(3)
    nodes[1].kill()
    net.run(5)
    assert nodes[0].replication.replicator.ring.view.live == {nodes[0].identity.node_id}
    assert ask(nodes[0], "default", "SET", "key", 1) == b"OK"


def test_the_files_have_a_history_for_a_rollback(net: Network) -> None:
    node, *_ = old_cluster(net)
    version, lineage = node.cluster_state.ring_version, node.cluster_state.lineage_id.to_bytes(8)
    node.kill()
    saved = net.node(1, overrides=ALWAYS, announces=PREVIOUS).replication.standings.files.saved_standings()
    assert saved.startswith(lineage)
    ((names, ((copy, slots),)),) = msgspec.msgpack.decode(saved.removeprefix(lineage))
    assert (names, copy) == ([""], [[[[version, version]]], [[[0, version - 1]]], 1, 0])
    assert from_bitmap(zlib.decompress(slots)) == ALL_SLOTS


def test_a_primary_deletes_its_expired_keys_before_a_ring_change(net: Network) -> None:
    node, *_ = old_cluster(net)
    assert ask(node, "default", "SET", key_of(node), 1, "PX", 500) == b"OK"
    node.keyspace.advance(node.now_ms() + 1000)
    ring = node.parts.data.sharding.ring
    ring.changing(ring.view, ring.view)
    assert node.store().tombstone(key_of(node))

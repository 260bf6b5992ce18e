"""The upgrade of a cluster with a quorum store of 0.7.0: the full stop, and the merge of its copies."""

from contextlib import contextmanager
from typing import TYPE_CHECKING

import pytest

from hypercache.cluster_state.commands import CreateStore, DropStore, EmptyStore, proposal
from hypercache.cluster_state.state import NodeKind
from hypercache.releases import FEATURE_LEVEL, LOWEST_LEVEL, QUORUM_UPGRADE_PATH
from tests.cluster.loaded import ALWAYS, ask, key_of, not_ready, wait_ready
from tests.cluster.test_consensus import cluster, leader_of
from tests.cluster.test_old_data import PREVIOUS, start

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.cluster_state.commands import Command
    from tests.cluster.network import Network
    from tests.cluster.nodes import Node

pytestmark = pytest.mark.medium
DAY_SECONDS = 24 * 3600


@contextmanager
def previous_release() -> Iterator[None]:
    """Let nodes run with an old quorum store. As in 0.7.0, its copies have no history of their own."""
    with pytest.MonkeyPatch.context() as patch:
        for module in ("cluster.control.level_raise", "roles.wiring.consensus"):
            patch.setattr(f"hypercache.{module}.lowest_level", lambda state: LOWEST_LEVEL)
        yield


def commit(net: Network, nodes: list[Node], command: Command) -> None:
    leader_of(net, nodes).control.propose(proposal(command))
    net.run(0.5)


def old_cluster(net: Network, size: int = 3) -> list[Node]:
    nodes = cluster(net, size, overrides=ALWAYS, announces=PREVIOUS)
    wait_ready(nodes)
    commit(net, nodes, CreateStore("old", "quorum"))
    return nodes


def kill(*nodes: Node) -> None:
    for node in nodes:
        node.kill()


def assert_raised(nodes: list[Node], values: dict[str, bytes | None]) -> None:
    """Each copy has the values, once the store is merged."""
    wait_ready(nodes)
    assert {key: ask(nodes[-1], "old", "GET", key) for key in values} == values
    nodes[0].net.until(lambda: not any(node.cluster_state.unmerged_stores for node in nodes))
    for node in nodes:
        assert (node.identity.feature_level, node.cluster_state.data_losses) == (FEATURE_LEVEL, 0)
        assert {key: node.keyspace.stores["old"].get(key.encode()) for key in values} == values


def test_the_copy_of_a_failed_node_is_merged_with_its_tombstones(net: Network) -> None:
    with previous_release():
        *others, failed = nodes = old_cluster(net)
        changed, deleted, added, removed = (f"{{{key_of(failed).decode()}}}{number}" for number in range(4))
        for store in ("old", "default"):
            assert ask(failed, store, "MSET", changed, 1, deleted, 1, removed, 1) == b"OK"
        for node in others:
            net.cut(failed, node)
        net.until(lambda: not others[0].cluster_state.members[failed.identity.node_id].is_alive)
        net.run(2)
        assert (ask(others[0], "old", "SET", changed, 2), ask(others[0], "old", "DEL", deleted)) == (b"OK", 1)
        for name in ("old", "default"):
            failed.keyspace.stores[name].put(added.encode(), b"3")
            failed.keyspace.stores[name].delete(removed.encode())
        failed.replication.changes.drain()
        net.run(1)
        kill(*nodes)
    net.heal()
    # The tombstones are past their TTL.
    net.clock.advance(2 * DAY_SECONDS)
    nodes = start(net, 1, 2, 3)
    assert_raised(nodes, {changed: b"2", deleted: None, added: b"3", removed: None})
    # In the other stores, the failover has discarded its writes.
    assert ask(nodes[2], "default", "MGET", added, removed) == [None, b"1"]
    assert not any(node.keyspace.stores["old"]._tombstones.is_pinned for node in nodes)


def test_a_flush_that_a_node_has_missed_keeps_only_the_later_keys(net: Network) -> None:
    with previous_release():
        *others, failed = old_cluster(net)
        assert ask(failed, "old", "SET", "flushed", 1) == b"OK"
        failed.kill()
        net.run(3)
        commit(net, others, EmptyStore("old"))
        assert ask(others[0], "old", "SET", "later", 2) == b"OK"
        kill(*others)
    assert_raised(start(net, 1, 2, 3), {"flushed": None, "later": b"2"})


def test_a_new_node_runs_only_after_a_full_stop_without_a_hold(net: Network, log_lines: list[str]) -> None:
    with previous_release():
        first, *others = old_cluster(net)
        assert ask(first, "old", "SET", "key", 1) == b"OK"
        first.kill()
    with pytest.MonkeyPatch.context() as patch:
        for node in others:
            patch.setattr(node.control._level_raise, "follow", lambda state: None)
        (new,) = start(net, 1)
        net.run(3)
        assert new.linked() == set()
        assert "LOADING" in str(ask(new, "default", "GET", "key"))
        assert any(line.startswith("node n2 (") and line.endswith(QUORUM_UPGRADE_PATH) for line in log_lines)
        kill(*others)
    second, held = *start(net, 2), *start(net, 3, announces={"max_feature_level": LOWEST_LEVEL})
    net.run(5)
    assert "to start without cluster.max_feature_level" in not_ready(new)
    held.kill()
    assert_raised([new, second, *start(net, 3)], {"key": b"1"})


def test_the_full_stop_works_if_the_log_of_a_node_lacks_the_store(net: Network) -> None:
    with previous_release():
        *others, failed = cluster(net, 3, overrides=ALWAYS, announces=PREVIOUS)
        wait_ready([*others, failed])
        failed.kill()
        net.run(3)
        commit(net, others, CreateStore("old", "quorum"))
        assert ask(others[0], "old", "SET", "key", 1) == b"OK"
        kill(*others)
    nodes = start(net, 1, 3)
    net.run(5)
    assert "waits for node n2 (" in not_ready(nodes[0])
    assert not_ready(nodes[1])
    assert_raised([*nodes, *start(net, 2)], {"key": b"1"})


def test_a_single_node_raises_itself(net: Network) -> None:
    with previous_release():
        (node,) = old_cluster(net, 1)
        assert ask(node, "old", "SET", "key", 1) == b"OK"
        node.kill()
    assert_raised(start(net, 1), {"key": b"1"})


def test_a_dropped_store_allows_a_rolling_upgrade_and_a_new_one_ends_it(net: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    with previous_release():
        *others, last = nodes = old_cluster(net)
        commit(net, nodes, DropStore("old"))
        last.kill()
    for node in others:
        monkeypatch.setattr(node.control._level_raise, "follow", lambda state: None)
    (new,) = start(net, 3)
    wait_ready([*others, new])
    commit(net, others, CreateStore("old", "quorum"))
    assert new.linked() == set()
    assert "LOADING" in str(ask(new, "default", "GET", "key"))
    net.run(3)
    assert ask(others[0], "old", "SET", "key", 1) == b"OK"
    kill(*others)
    assert_raised([*start(net, 1, 2), new], {"key": b"1"})


@pytest.mark.parametrize("kind", [NodeKind.CACHE, NodeKind.PROXY])
def test_a_new_member_does_not_follow_such_a_cluster(net: Network, log_lines: list[str], kind: int) -> None:
    with previous_release():
        (old,) = old_cluster(net, 1)
        new = net.node(2, join=(old,)) if kind == NodeKind.CACHE else net.replica(2, join=(old,), follows=kind)
        net.run(3)
    assert new.cluster_state.version == 0
    assert any(line.startswith("node n1 (") and line.endswith(QUORUM_UPGRADE_PATH) for line in log_lines)

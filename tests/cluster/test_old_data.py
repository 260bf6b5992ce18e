"""A cluster whose data directories are below the lowest feature level raises itself before it serves."""

import shutil
from contextlib import contextmanager
from itertools import combinations, product
from typing import TYPE_CHECKING, Any

import pytest
from msgspec.structs import replace

from hypercache.cluster.nodes.members import TYPES_BIT
from hypercache.cluster_state.apply import apply
from hypercache.cluster_state.commands import SetWeight, proposal
from hypercache.cluster_state.feature_level import Announcement, raise_of_old_data
from hypercache.cluster_state.old_logs.reported_losses import failed_over
from hypercache.cluster_state.state import Absence, ControlState, FailoverRecord, Member, NodeKind, RingMember
from hypercache.errors import NotLeaderError
from hypercache.releases import FEATURE_LEVEL, LOWEST_LEVEL, UPGRADE_PATH
from tests.cluster.loaded import ALWAYS, ask, key_of, not_ready, send, wait_ready
from tests.cluster.test_consensus import cluster, leader_of, outcome_of
from tests.cluster.test_feature_level import held_by

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.cluster.network import Network
    from tests.cluster.nodes import Node

LEVELS = ("async", "raft")  # `test_old_quorum` has the third
OLD_LEVEL = LOWEST_LEVEL - 1
OLD = {"feature_level": OLD_LEVEL}
PREVIOUS = {"feature_level": LOWEST_LEVEL}


@contextmanager
def older_release() -> Iterator[None]:
    """Let nodes run at `OLD_LEVEL`."""
    with pytest.MonkeyPatch.context() as patch:
        for module in ("persistence.identity", "cluster.nodes.membership", "cluster_state.feature_level"):
            patch.setattr(f"hypercache.{module}.LOWEST_LEVEL", OLD_LEVEL)
        yield


def stopped_cluster(net: Network) -> list[bytes]:
    """Leave the directories of three nodes. Return a key of each, which is 1 in a store of each level."""
    with older_release():
        nodes = cluster(net, 3, overrides=ALWAYS, announces=OLD)
        wait_ready(nodes)
        keys = [key_of(node) for node in nodes]
        for level in LEVELS:
            assert ask(nodes[0], "default", "HYPERCACHE.STORE", "CREATE", level, "LEVEL", level) == b"OK"
            assert all(ask(nodes[0], level, "SET", key, 1) == b"OK" for key in keys)
        net.run(1)
        for node in nodes:
            node.kill()
    return keys


def start(net: Network, *numbers: int, **options: Any) -> list[Node]:
    return [net.node(number, overrides=ALWAYS, **options) for number in numbers]


def assert_whole(node: Node, keys: list[bytes]) -> None:
    assert [ask(node, level, "GET", key) for level in LEVELS for key in keys] == [b"1"] * len(LEVELS) * len(keys)


@pytest.mark.medium
def test_no_node_serves_or_changes_the_cluster_state_until_the_last_one_has_started(net: Network, log_lines: list[str]) -> None:
    keys = stopped_cluster(net)
    nodes = start(net, 1, 2)
    leader = leader_of(net, nodes)
    version = leader.cluster_state.version
    net.run(10)
    assert any(line.startswith("the raise of the feature level waits for node n3 (") for line in log_lines)
    for node in nodes:
        assert "waits for node n3 (" in not_ready(node)
        assert "start this node on that release again" in not_ready(node).partition("hypercache node remove")[0]
        assert "hypercache node remove" in not_ready(node)
        assert held_by(node) == [f"feature level {OLD_LEVEL}, held back because", "  n3 is down or runs an older release"]
        for level in LEVELS:
            for command in (("GET", keys[0]), ("SET", keys[1], 2), ("DBSIZE",)):
                assert "LOADING" in str(ask(node, level, *command))
    assert outcome_of(leader.control.propose(proposal(SetWeight(leader.identity.node_id, 1))))[0].check(NotLeaderError)
    assert (leader.cluster_state.version, leader.identity.feature_level) == (version, OLD_LEVEL)

    nodes += start(net, 3)
    wait_ready(nodes)
    assert_whole(nodes[2], keys)
    assert [each.identity.feature_level for each in nodes] == [FEATURE_LEVEL] * 3


@pytest.mark.medium
@pytest.mark.parametrize("options", [("SHARDING", "on"), ("SHARDING", "off"), ("CONFLICT", "later-stamp")], ids="-".join)
def test_differing_copies_are_merged_although_the_nodes_start_one_by_one(net: Network, options: tuple[str, str]) -> None:
    with older_release():
        nodes = cluster(net, 3, overrides=ALWAYS, announces=OLD)
        wait_ready(nodes)
        tags = [key_of(node) for node in nodes]
        assert ask(nodes[0], "default", "HYPERCACHE.STORE", "CREATE", "old", "LEVEL", "async", *options) == b"OK"
        net.run(1)
        expected: dict[bytes, bytes | None] = {}
        for tag in tags:
            assert all(ask(nodes[0], "old", "SET", b"{%s}%d" % (tag, number), 1) == b"OK" for number in range(6))
        net.run(1)
        for one, other in combinations(nodes, 2):
            net.cut(one, other)
        for tag, (number, node) in product(tags, enumerate(nodes)):
            store = node.keyspace.stores["old"]
            changed, deleted, added = (b"{%s}%d" % (tag, number + offset) for offset in (0, 3, 6))
            store.put(changed, b"2")
            store.delete(deleted)
            store.put(added, b"3")
            node.replication.changes.drain()
            expected |= {changed: b"2", deleted: None, added: b"3"}
        net.run(0.1)
        for node in nodes:
            node.kill()
    net.heal()
    nodes = []
    for number in (3, 1, 2):
        nodes += start(net, number)
        net.run(3)
    wait_ready(nodes)
    for node in nodes:
        assert {key: node.keyspace.stores["old"].get(key) for key in expected} == expected
        assert node.cluster_state.data_losses == 0


@pytest.mark.medium
@pytest.mark.parametrize(
    ("options", "survivors", "do_writes_return"),
    [
        ("SHARDING on", "keep their logs", False),
        ("SHARDING off", "keep their logs", False),
        ("SHARDING on", "lose their logs", True),
        ("SHARDING off", "lose their logs", True),
        ("CONFLICT version-vector", "keep their logs", True),
    ],
)
def test_the_writes_that_a_failover_has_discarded(net: Network, options: str, survivors: str, do_writes_return: bool) -> None:
    with older_release():
        nodes = cluster(net, 3, overrides=ALWAYS, announces=OLD)
        wait_ready(nodes)
        tags = [key_of(node) for node in nodes]
        assert ask(nodes[0], "default", "HYPERCACHE.STORE", "CREATE", "old", "LEVEL", "async", *options.split()) == b"OK"
        net.run(1)
        expected: dict[bytes, bytes | None] = {b"{%s}%d" % (tag, number): b"1" for tag in tags for number in range(2)}
        assert all(ask(nodes[0], "old", "SET", key, 1) == b"OK" for key in expected)
        net.run(1)
        *others, failed = nodes
        for other in others:
            net.cut(failed, other)
        store, discarded = failed.keyspace.stores["old"], dict[bytes, bytes | None]()
        for tag in tags:
            changed, deleted, added = (b"{%s}%d" % (tag, number) for number in range(3))
            store.put(changed, b"2")
            store.delete(deleted)
            store.put(added, b"3")
            expected[added] = None
            discarded |= {changed: b"2", deleted: None, added: b"3"}
        failed.replication.changes.drain()
        net.run(0.1)
        failed.kill()
        net.until(lambda: all(failed.identity.node_id in each.cluster_state.absences for each in others), 30)
        net.run(1)
        for node in others:
            node.kill()
    if survivors == "lose their logs":
        for node in others:
            shutil.rmtree(net.directory / f"node{node.number}" / "stores")
            (net.directory / f"node{node.number}" / "stores.json").unlink()
    net.heal()
    nodes = start(net, 3, 1, 2)
    wait_ready(nodes)
    for node in nodes:
        found = {key: node.keyspace.stores["old"].get(key) for key in expected}
        assert found == (discarded if do_writes_return else expected)


@pytest.mark.parametrize(("size", "expected"), [(2, set()), (3, {1})])
def test_each_of_two_nodes_may_have_served_alone(size: int, expected: set[int]) -> None:
    absences = {1: Absence(1, 1, index=5, left_index=5), 2: Absence(2, 1, index=9)}
    ring = tuple(RingMember(number, 1) for number in range(1, size + 1))
    assert failed_over(ControlState(ring=ring, absences=absences)) == expected


@pytest.mark.medium
def test_the_removal_of_an_absent_node_ends_the_wait(net: Network) -> None:
    keys = stopped_cluster(net)
    nodes = start(net, 1, 2)
    leader_of(net, nodes)
    net.run(1)
    absent = not_ready(nodes[0]).partition("hypercache node remove ")[2].split()[0]
    replies = send(nodes[0], "default", "HYPERCACHE.NODE", "REMOVE", absent)
    net.until(lambda: replies, 60)
    assert replies == [b"OK"]
    wait_ready(nodes)
    assert_whole(nodes[1], keys)


@pytest.mark.medium
@pytest.mark.parametrize("kind", [NodeKind.PROXY, NodeKind.STORAGE])
def test_an_absent_proxy_or_storage_node_holds_only_the_last_step(net: Network, kind: int) -> None:
    with older_release():
        (node,) = cluster(net, 1, announces=OLD)
        other = net.replica(8, follows=kind, join=(node,), announces=OLD)
        net.until(lambda: other.cluster_state.version)
        node.kill()
        other.kill()
    node = net.node(1)
    wait_ready([node])
    assert node.identity.feature_level == LOWEST_LEVEL
    other = net.replica(8, follows=kind, join=(node,))
    net.until(lambda: node.identity.feature_level == other.identity.feature_level == FEATURE_LEVEL)


@pytest.mark.medium
@pytest.mark.parametrize("announces", [OLD, PREVIOUS], ids=["older release", "previous release"])
def test_an_old_directory_is_not_linked_with_another_release(net: Network, log_lines: list[str], announces: dict[str, int]) -> None:
    stopped_cluster(net)
    (node,) = start(net, 1)
    others = start(net, 2, 3, announces=announces)
    net.run(5)
    assert node.linked() == set()
    assert [each.identity.feature_level for each in (node, *others)] == [OLD_LEVEL] * 3
    assert any(line.startswith("node n2 (") and line.endswith(UPGRADE_PATH) for line in log_lines)


@pytest.mark.parametrize("announces", [OLD, PREVIOUS | {"max_feature_level": OLD_LEVEL}], ids=["older release", "held"])
@pytest.mark.parametrize("kind", [NodeKind.CACHE, NodeKind.PROXY, NodeKind.STORAGE])
def test_a_new_node_does_not_join_an_old_cluster(net: Network, log_lines: list[str], announces: dict[str, int], kind: int) -> None:
    (old,) = cluster(net, 1, announces=announces)
    new = net.node(2, join=(old,)) if kind == NodeKind.CACHE else net.replica(2, join=(old,), follows=kind)
    net.run(5)
    assert (len(old.cluster_state.members), new.identity.cluster_id) == (1, 0)
    assert any(line.startswith("node n1 (") and line.endswith(UPGRADE_PATH) for line in log_lines)


@pytest.mark.medium
@pytest.mark.parametrize("kind", [NodeKind.CACHE, NodeKind.PROXY])
def test_a_new_node_follows_no_cluster_that_another_member_holds_too_low(net: Network, log_lines: list[str], kind: int) -> None:
    (old,) = cluster(net, 1, announces=OLD)
    old.membership.facts = replace(old.membership.facts, **PREVIOUS)
    # As if another member were down.
    old.control._reconciler._announced = dict
    new = net.node(2, join=(old,)) if kind == NodeKind.CACHE else net.replica(2, join=(old,), follows=kind)
    net.run(5)
    assert (new.linked(), new.cluster_state.version) == (set(), 0)
    assert any(line.startswith("node n1 (") and line.endswith(UPGRADE_PATH) for line in log_lines)


def test_a_storage_node_that_holds_only_strings_is_refused(net: Network, log_lines: list[str]) -> None:
    (node,) = cluster(net, 1)
    storage = net.replica(2, join=(node,), follows=NodeKind.STORAGE)
    facts = storage.membership.facts
    storage.membership.facts = replace(facts, capabilities=facts.capabilities & ~TYPES_BIT)
    net.run(5)
    assert (node.linked(), len(node.cluster_state.members)) == (set(), 1)
    assert any(line.endswith("holds only strings; upgrade the backend plug-in") for line in log_lines)


@pytest.mark.parametrize("level", [0, 4, 5, 6])
def test_the_raise_applies_in_spite_of_a_failover_record(level: int) -> None:
    members, ring = {1: Member(1, "", boot=1), 2: Member(2, "", boot=1)}, (RingMember(1, 1), RingMember(2, 1))
    state = ControlState(members=members, ring=ring, feature_level=level, failovers={2: FailoverRecord(2, 1, 1, (1,))})
    announced = dict.fromkeys(members, Announcement(2, 0, FEATURE_LEVEL))
    while command := raise_of_old_data(state, announced):
        applied = apply(state, command, 1, 0)
        assert applied.outcome.ok
        state = applied.state
    assert (state.feature_level, state.failovers) == (LOWEST_LEVEL, {})

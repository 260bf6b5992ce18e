"""The cluster's feature level: when it rises, what holds it back, and whom it refuses."""

import json
import random
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import ensureDeferred

from hypercache.cli.status import feature_level_lines
from hypercache.cluster.clients.member_commands import MemberCommands
from hypercache.cluster.control import features
from hypercache.cluster.control.features import FEATURES, Feature, FeatureGate
from hypercache.cluster.nodes.members import CAPABILITIES
from hypercache.cluster_state.apply import apply
from hypercache.cluster_state.commands import AddMember, Code, RaiseFeatureLevel
from hypercache.cluster_state.state import (
    ControlState,
    FailoverRecord,
    Member,
    MemberState,
    NodeKind,
    RingMember,
    decode_state,
    encode_state,
)
from hypercache.config import load_settings
from hypercache.errors import ConfigurationError
from hypercache.persistence.identity import Identity, check_directory
from hypercache.releases import FEATURE_LEVEL, LOWEST_LEVEL, describe_level
from hypercache.resp import Session, built_in_commands
from hypercache.resp.replies import OK
from hypercache.resp.table import command
from hypercache.wire import Capability, NodeType, Status
from hypercache.wire.messages import NodeJoinRequest, NodeJoinResponse
from tests.cluster.network import connect_raw
from tests.cluster.test_consensus import cluster, leader_of, settle
from tests.cluster.test_member_commands import reply_to
from tests.resp.exchange import EngineClient

if TYPE_CHECKING:
    from pathlib import Path

    from tests.cluster.network import Network
    from tests.cluster.nodes import Node

NEXT = FEATURE_LEVEL + 1
OLD = {"feature_level": LOWEST_LEVEL}
HELD = {"max_feature_level": LOWEST_LEVEL}
HELD_BACK = f"feature level {LOWEST_LEVEL}, held back because"
REFUSAL = f"the cluster requires {describe_level(FEATURE_LEVEL)}, but the node has {describe_level(LOWEST_LEVEL)}"


def restarted(net: Network, node: Node, seed: Node, announces: dict[str, int] | None = None, **options: Any) -> Node:
    node.kill()
    node = type(node)(net, node.number, join=(seed,), announces=announces, **options)
    net.run(5)
    return node


def held_by(node: Node) -> list[str]:
    return feature_level_lines(node.control.status())


def raise_level(net: Network, node: Node) -> bytes:
    return reply_to(net, MemberCommands(node.control, node.clock).raise_feature_level)


def assert_open_to_the_previous_release(*nodes: Node) -> None:
    for node in nodes:
        assert node.cluster_state.feature_level == node.identity.feature_level == LOWEST_LEVEL


def test_a_new_cluster_has_the_level_of_its_founder(net: Network) -> None:
    nodes = cluster(net, 2)
    assert [each.identity.feature_level for each in nodes] == [FEATURE_LEVEL] * 2
    assert held_by(nodes[1]) == [f"feature level {FEATURE_LEVEL}"]
    assert decode_state(encode_state(nodes[0].cluster_state)).feature_level == FEATURE_LEVEL
    assert raise_level(net, nodes[1]) == b":%d\r\n" % FEATURE_LEVEL


@pytest.mark.medium
def test_the_level_rises_when_the_last_member_is_upgraded(net: Network) -> None:
    one, two, three = cluster(net, 3, announces=OLD)
    one = restarted(net, one, two)
    two = restarted(net, two, one)
    assert_open_to_the_previous_release(one, two, three)
    reason = f"has {describe_level(LOWEST_LEVEL)}"
    assert held_by(one) == [HELD_BACK, f"  n3 {reason}"]
    assert raise_level(net, one).endswith(f"cannot be raised: member n3 ({three.identity.node_id}) {reason}\r\n".encode())
    three = restarted(net, three, one)
    assert [each.identity.feature_level for each in (one, two, three)] == [FEATURE_LEVEL] * 3


@pytest.mark.medium
def test_a_member_that_is_down_holds_the_level_whatever_it_announced_before(net: Network) -> None:
    one, two, three = cluster(net, 3, announces=OLD)
    one, three = restarted(net, one, two), restarted(net, three, two)
    three.kill()
    two = restarted(net, two, one)
    net.until(lambda: one.cluster_state.members[three.identity.node_id].state is MemberState.DOWN)
    net.run(2)
    assert_open_to_the_previous_release(one, two)
    assert held_by(one)[1:] == ["  n3 is down or restarting, so its release is unknown"]
    assert raise_level(net, one).startswith(b"-ERR the feature level cannot be raised: member n3")
    one.control.admission.leave(three.identity.node_id)
    net.until(lambda: one.cluster_state.feature_level == FEATURE_LEVEL, 30)


@pytest.mark.parametrize("kind", [NodeKind.PROXY, NodeKind.STORAGE])
def test_proxies_and_storage_nodes_count_and_base_peers_do_not(net: Network, kind: int) -> None:
    (node,) = cluster(net, 1, announces=HELD)
    other = net.replica(8, follows=kind, join=(node,), announces=OLD)
    base = connect_raw(net, node)
    base.send(NodeJoinRequest(77, 7379, NodeType.CACHE, 0, "10.9.9.9"))
    net.until(lambda: len(node.cluster_state.members) == 3 and other.cluster_state.version)
    node = restarted(net, node, other)
    assert_open_to_the_previous_release(node, other)
    other = restarted(net, other, node, follows=kind)
    assert node.identity.feature_level == other.identity.feature_level == FEATURE_LEVEL
    base = connect_raw(net, node, "10.9.9.8:5000")
    base.send(NodeJoinRequest(78, 7379, NodeType.CACHE, 0, "10.9.9.8"))
    net.until(lambda: base.of(NodeJoinResponse))
    assert base.of(NodeJoinResponse)[0].status == Status.SUCCESS


@pytest.mark.medium
def test_one_member_holds_the_level_until_an_operator_raises_it(net: Network) -> None:
    one, two = cluster(net, 2, announces=OLD)
    two = restarted(net, two, one, HELD)
    one = restarted(net, one, two)
    assert_open_to_the_previous_release(one, two)
    assert held_by(one) == [HELD_BACK, f"  n2 has cluster.max_feature_level = {LOWEST_LEVEL}"]
    follower = one if leader_of(net, [one, two]) is two else two
    assert raise_level(net, follower) == b":%d\r\n" % FEATURE_LEVEL
    # The setting that remains neither lowers the level nor keeps the node out.
    two = restarted(net, two, one, HELD)
    settle(net, [one, two])
    assert held_by(two) == [f"feature level {FEATURE_LEVEL}"]


@pytest.mark.parametrize("kind", [NodeKind.CACHE, NodeKind.PROXY, NodeKind.STORAGE])
def test_an_older_node_is_refused_and_both_sides_log_both_versions(net: Network, log_lines: list[str], kind: int) -> None:
    (node,) = cluster(net, 1)
    role: dict[str, Any] = {} if kind == NodeKind.CACHE else {"follows": kind}
    old = (net.replica if role else net.node)(2, join=(node,), announces=OLD, **role)
    net.run(10)
    assert (len(node.cluster_state.members), old.identity.cluster_id) == (1, 0)
    own, theirs = (line for line in log_lines if REFUSAL in line and not line.startswith("closing the link"))
    assert own.startswith(f"node n2 ({old.identity.node_id}) at ")
    assert theirs.startswith(f"cannot connect to {node.address}")


def test_a_downgraded_member_gets_no_link_and_is_not_told_that_it_was_removed(net: Network, log_lines: list[str]) -> None:
    (node,) = cluster(net, 1)
    proxy = net.replica(8, follows=NodeKind.PROXY, join=(node,))
    net.until(lambda: proxy.cluster_state.version)
    proxy = restarted(net, proxy, node, OLD, follows=NodeKind.PROXY)
    assert (node.linked(), proxy.linked(), proxy.left) == (set(), set(), False)
    assert any(REFUSAL in line for line in log_lines)


def test_a_link_to_an_older_node_is_closed_when_the_level_rises(net: Network) -> None:
    (node,) = cluster(net, 1, announces=HELD)
    proxy = net.replica(8, follows=NodeKind.PROXY, join=(node,), announces=OLD)
    net.until(lambda: proxy.cluster_state.version)
    members = tuple((each.node_id, each.boot, each.capabilities) for each in node.cluster_state.members.values())
    assert node.propose(RaiseFeatureLevel(FEATURE_LEVEL, members)).ok
    net.run(2)
    assert node.linked() == set()


def test_a_client_that_only_sends_hello_keeps_its_link(net: Network) -> None:
    (node,) = cluster(net, 1)
    client = net.node(9, announces={"feature_level": 0, "capabilities": int(Capability.MULTIPLEXING)}, join=("10.0.0.99:1",))
    opening = ensureDeferred(client.dialer.open(node.address, 0, base_peer=False))
    links: list[Any] = []
    opening.addBoth(links.append)
    net.run(2)
    assert links[0].usable


def test_this_release_is_refused_by_a_later_cluster(net: Network, log_lines: list[str]) -> None:
    (later,) = cluster(net, 1, announces={"feature_level": NEXT})
    net.node(2, join=(later,))
    net.run(5)
    expected = f"requires {describe_level(NEXT)}, but the node has {describe_level(FEATURE_LEVEL)}; upgrade the node"
    assert any(line.startswith("cannot connect") and expected in line for line in log_lines)


def test_a_node_ends_if_its_log_commits_a_level_above_its_own(net: Network) -> None:
    (node,) = cluster(net, 1)
    node.propose(RaiseFeatureLevel(NEXT, ((node.identity.node_id, node.identity.boot, int(CAPABILITIES)),)))
    assert f"the cluster requires {describe_level(NEXT)}" in str(node.failures.pop())


def test_a_directory_of_a_later_level_is_refused_unchanged(tmp_path: Path) -> None:
    identity = Identity(tmp_path, random.Random(1))
    identity.record_feature_level(NEXT)
    identity.close()
    path = tmp_path / "identity.json"
    path.write_text(content := json.dumps({"added_later": 1} | json.loads(path.read_text())))
    for opened in (lambda: Identity(tmp_path, random.Random(1)), lambda: check_directory(tmp_path)):
        with pytest.raises(ConfigurationError) as refusal:
            opened()
        assert f"requires {describe_level(NEXT)}, but this is {describe_level(FEATURE_LEVEL)}" in str(refusal.value)
    assert path.read_text() == content


def test_the_level_survives_a_restart_before_the_log_is_replayed(net: Network) -> None:
    one, two = cluster(net, 2)
    one.kill()
    two.kill()
    assert net.node(2).identity.feature_level == FEATURE_LEVEL


def test_a_raise_is_refused_after_a_join_or_restart_and_never_lowers_the_level() -> None:
    state = ControlState(members={1: Member(1, "", boot=2), 2: Member(2, "", boot=1)})
    for stale in (((1, 2, 0),), ((1, 1, 0), (2, 1, 0))):
        assert apply(state, RaiseFeatureLevel(5, stale), 1, 0).outcome.code is Code.STALE
    current = ((1, 2, 0), (2, 1, 0))
    state = apply(state, RaiseFeatureLevel(5, current), 1, 0).state
    assert apply(state, RaiseFeatureLevel(4, current), 2, 0).state.feature_level == 5
    # A join that another member proposed before it applied the raise.
    assert apply(state, AddMember(3, "", feature_level=4), 2, 0).outcome.code is Code.UNSUPPORTED
    assert apply(state, AddMember(3, "", feature_level=5), 2, 0).outcome.ok


@pytest.mark.parametrize(("level", "code"), [(7, Code.STALE), (6, Code.OK)])
def test_a_raise_past_level_6_is_refused_after_a_failure_but_the_entries_of_earlier_releases_apply_as_before(level, code):
    members, ring = {1: Member(1, "", boot=1), 2: Member(2, "", boot=1)}, (RingMember(1, 1), RingMember(2, 1))
    state = ControlState(members=members, ring=ring, feature_level=5, failovers={2: FailoverRecord(2, 1, 1, (1,))})
    assert apply(state, RaiseFeatureLevel(level, ((1, 1, 0), (2, 1, 0))), 1, 0).outcome.code is code


@pytest.mark.medium
def test_one_row_gates_a_new_feature_until_the_cluster_has_its_level(net: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(features, "FEATURES", {**FEATURES, "WIDGETS": Feature("widgets", level=NEXT)})

    @command("test.widget", 1, "write", group="test", wants=lambda _: "WIDGETS")
    def widget(session: Session, args: list[bytes]) -> bytes:
        return OK

    def reply(node: Node) -> bytes:
        client, gate = EngineClient(table=built_in_commands().extended([widget])), FeatureGate(0)
        gate.update(node.cluster_state)
        client.server.set_unsupported(gate.unsupported)
        return client.run("test.widget")

    one, two = cluster(net, 2)
    one = restarted(net, one, two, {"feature_level": NEXT})
    assert reply(one).startswith(b"-ERR widgets require feature level %d" % NEXT)
    restarted(net, two, one, {"feature_level": NEXT})
    assert reply(one) == OK
    # Until the log is replayed, the level of the data directory decides.
    assert "WIDGETS" in FeatureGate(FEATURE_LEVEL).unsupported
    assert "WIDGETS" not in FeatureGate(NEXT).unsupported


@pytest.mark.parametrize("value", ["-1", "1", str(LOWEST_LEVEL - 1), "256", "0.4.0"])
def test_an_invalid_hold_gets_one_line(value: str) -> None:
    with pytest.raises(ConfigurationError, match=r"\A[^\n]*cluster\.max_feature_level[^\n]*\Z"):
        load_settings(overrides=[f"cluster.max_feature_level={value}"])

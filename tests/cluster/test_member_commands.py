"""HYPERCACHE.NODE: listing, removing and weighting members, and leadership transfer."""

from typing import TYPE_CHECKING, Any

import pytest

from hypercache.cluster.clients.member_commands import MemberCommands
from hypercache.resp.definitions import MemberFacts
from hypercache.wire import NodeType
from hypercache.wire.messages import NodeJoinRequest, NodeJoinResponse
from tests.cluster.network import connect_raw
from tests.cluster.test_consensus import cluster, leader_of, settle
from tests.resp.exchange import EngineClient

if TYPE_CHECKING:
    from tests.cluster.network import Network
    from tests.cluster.nodes import Node


def members_of(node: Node) -> MemberCommands:
    return MemberCommands(node.control, node.clock)


def reply_to(net: Network, start: Any, *arguments: Any) -> bytes:
    replies: list[bytes] = []
    start(*arguments, replies.append)
    assert not replies, "never before the call has returned"
    net.until(lambda: replies, 20)
    return replies[0]


def test_members_are_listed_with_their_roles(net: Network) -> None:
    nodes = cluster(net, 2)
    base = connect_raw(net, nodes[0])
    base.send(NodeJoinRequest(77, 7379, NodeType.CACHE, 0, "10.9.9.9"))
    net.until(lambda: base.of(NodeJoinResponse) and 77 in nodes[1].cluster_state.members)
    leader = leader_of(net, nodes)
    listed = {facts.node_id: facts for facts in members_of(nodes[1]).all()}
    assert {node_id: facts.role for node_id, facts in listed.items()} == {
        **{node.identity.node_id: "leader" if node is leader else "voter" for node in nodes},
        77: "base peer",
    }
    assert [facts.node_id for facts in listed.values() if facts.is_self] == [nodes[1].identity.node_id]
    assert listed[nodes[0].identity.node_id].address == nodes[0].address


@pytest.mark.medium
def test_remove_replies_after_the_member_is_gone(net: Network) -> None:
    nodes = cluster(net, 3)
    gone = nodes[2].identity.node_id
    assert reply_to(net, members_of(nodes[0]).remove, gone) == b"+OK\r\n"
    assert gone not in nodes[0].cluster_state.members
    net.until(lambda: nodes[2].left)
    assert reply_to(net, members_of(nodes[0]).remove, gone) == b"+OK\r\n"
    assert reply_to(net, members_of(nodes[0]).remove, 12345).startswith(b"-ERR node 12345 is not a member")


@pytest.mark.medium
def test_node_removes_itself(net: Network) -> None:
    nodes = cluster(net, 3)
    leaving = leader_of(net, nodes)
    members_of(leaving).remove(0, lambda reply: None)
    net.until(lambda: leaving.left, 20)
    settle(net, [node for node in nodes if node is not leaving])


def test_remove_fails_without_a_majority(net: Network) -> None:
    nodes = cluster(net, 3)
    for node in nodes[1:]:
        node.kill()
    assert reply_to(net, members_of(nodes[0]).remove, nodes[1].identity.node_id).startswith(b"-CLUSTERDOWN")


def test_only_the_leader_can_transfer_leadership(net: Network) -> None:
    nodes = cluster(net, 3)
    leader = leader_of(net, nodes)
    heir, other = [node for node in nodes if node is not leader]
    assert reply_to(net, members_of(other).transfer, heir.identity.node_id).startswith(b"-ERR")
    assert reply_to(net, members_of(leader).transfer, 12345).startswith(b"-ERR")
    assert reply_to(net, members_of(leader).transfer, heir.identity.node_id) == b"+OK\r\n"
    net.until(lambda: heir.leads, 1)


def test_members_are_weighted_drained_and_listed_with_slot_counts(net: Network) -> None:
    nodes = cluster(net, 2)
    first, second = (node.identity.node_id for node in nodes)
    net.until(lambda: all(node.cluster_state.in_ring(second) for node in nodes), 20)
    nodes[0].control.data.slot_counts = lambda: {first: 16384, second: 16384}

    def listed() -> dict[int, tuple[int, int, bool]]:
        return {facts.node_id: (facts.vnodes, facts.slots, facts.is_in_sync) for facts in members_of(nodes[0]).all()}

    assert listed() == {first: (128, 16384, True), second: (128, 16384, True)}
    assert reply_to(net, members_of(nodes[1]).weigh, second, 64) == b"+OK\r\n"
    net.until(lambda: listed()[second][0] == 64)
    assert reply_to(net, members_of(nodes[1]).weigh, second, 0) == b"+OK\r\n"
    net.until(lambda: not nodes[0].cluster_state.in_ring(second))
    assert nodes[0].cluster_state.members[second].vnodes == 0
    refused = reply_to(net, members_of(nodes[0]).weigh, first, 0)
    assert refused.startswith(b"-ERR node") and b"the last one that can hold data" in refused
    assert reply_to(net, members_of(nodes[0]).weigh, 12345, 1) == b"-ERR node 12345 is not a member\r\n"


def test_weight_and_drain_commands_set_vnodes() -> None:
    requests: list[tuple[int, int]] = []

    class Members:
        def all(self) -> list[MemberFacts]:
            facts = MemberFacts(7, "n7", "up", "voter", "a:1", "c:1", is_self=True, vnodes=64, slots=9000, is_in_sync=True)
            return [facts]

        def remove(self, node_id: int, done: Any) -> None:
            raise AssertionError("nobody was to be removed")

        def transfer(self, node_id: int, done: Any) -> None:
            raise AssertionError("nothing was to be handed over")

        def weigh(self, node_id: int, vnodes: int, done: Any) -> None:
            requests.append((node_id, vnodes))

    client = EngineClient()
    client.server.cluster.members = Members()
    reply = client.run("HYPERCACHE.NODE", "LIST")
    assert b"vnodes\r\n:64\r\n" in reply and b"slots\r\n:9000\r\n" in reply and b"level\r\n:1\r\n" in reply
    client.run("HYPERCACHE.NODE", "WEIGHT", "7", "4096")
    assert requests == [(7, 4096)]
    other = EngineClient()
    other.server.cluster.members = Members()
    other.run("HYPERCACHE.NODE", "DRAIN", "7")
    assert requests == [(7, 4096), (7, 0)]


@pytest.mark.parametrize("word", ["", "0", "-1", "x", "1.5", str(1 << 64), "9" * 100])
def test_invalid_node_id_is_rejected(word: str) -> None:
    class Members:
        def all(self) -> list[Any]:
            return []

        def remove(self, node_id: int, done: Any) -> None:
            raise AssertionError("nothing was to be asked")

        def transfer(self, node_id: int, done: Any) -> None:
            raise AssertionError("nothing was to be asked")

        def weigh(self, node_id: int, vnodes: int, done: Any) -> None:
            raise AssertionError("nothing was to be asked")

    client = EngineClient()
    client.server.cluster.members = Members()
    assert client.run("HYPERCACHE.NODE", "REMOVE", word).startswith(b"-ERR a node's id is a number")
    assert client.run("HYPERCACHE.NODE", "DRAIN", word).startswith(b"-ERR a node's id is a number")
    assert client.run("HYPERCACHE.NODE", "WEIGHT", word, "1").startswith(b"-ERR a node's id is a number")
    assert client.run("HYPERCACHE.NODE", "WEIGHT", "1", "4097").startswith(b"-ERR a weight is a number")
    assert client.run("HYPERCACHE.NODE", "WEIGHT", "1", "-1").startswith(b"-ERR a weight is a number")
    assert client.run("HYPERCACHE.NODE", "WEIGHT", "1", "x").startswith(b"-ERR value is not an integer")
    assert client.run("HYPERCACHE.NODE", "LIST") == b"*0\r\n"
    assert client.run("HYPERCACHE.NODE").startswith(b"-ERR wrong number of arguments")


def test_node_without_a_raft_group_returns_an_error() -> None:
    assert EngineClient().run("HYPERCACHE.NODE", "LIST").startswith(b"-ERR this node is not")

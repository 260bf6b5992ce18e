"""Processes that have the boot number of an earlier one, because their data directory was restored or emptied."""

import shutil
from typing import TYPE_CHECKING

import pytest

from hypercache.cluster_state.commands import CreateStore, decode_outcome, proposal
from hypercache.wire import NodeType
from tests.cluster.loaded import ask, send, start, wait_ready

if TYPE_CHECKING:
    from tests.cluster.network import Network
    from tests.cluster.nodes import Node

pytestmark = pytest.mark.medium


def restart_last(nodes: list[Node], *settings: str, directory: str = "") -> Node:
    nodes[-1].kill()
    nodes[-1] = nodes[0].net.node(len(nodes), join=nodes[:-1], directory=directory, overrides=settings)
    return nodes[-1]


def copy_and_restart(nodes: list[Node], *settings: str) -> None:
    """Copy the last node's directory, and let the next boot make some proposals."""
    net = nodes[0].net
    shutil.copytree(net.directory / f"node{len(nodes)}", net.directory / "copy")
    node = restart_last(nodes, *settings)
    net.run(0.5)
    wait_ready(nodes)
    assert [ask(node, "raft", "INCR", "theirs") for _ in range(10)] == list(range(1, 11))


def test_a_write_does_not_get_the_reply_to_an_earlier_process(net: Network) -> None:
    nodes, _ = start(net, levels=("raft",))
    copy_and_restart(nodes)
    node = restart_last(nodes, directory="copy")
    for other in nodes[:2]:
        net.cut(node, other)
    net.run(0.1)
    replies = []
    for number in range(8):
        replies.append(send(node, "raft", "SET", number, 1))
        net.run(0.02)
    net.heal()
    net.until(lambda: all(replies))
    for number, (reply,) in enumerate(replies):
        assert str(reply).startswith("UNKNOWN") or (reply, ask(nodes[0], "raft", "GET", number)) == (b"OK", b"1")
    assert "Start the node again" in str(node.failures[0])


def test_an_emptied_node_does_not_take_results_from_the_log_that_it_replays(net: Network) -> None:
    nodes, _ = start(net, levels=())
    node = restart_last(nodes, directory="empty")
    net.until(lambda: node.control.consensus)
    results: list[bytes] = []
    node.control.propose(proposal(CreateStore("default", "async"))).addCallback(results.append)
    net.until(lambda: results)
    assert "built-in store" in decode_outcome(results[0]).text


def test_a_reused_boot_is_found_in_a_snapshot_in_which_it_has_stepped_down(net: Network) -> None:
    settings = ("raft.snapshot_after=64kb", "raft.keep=0")
    nodes, _ = start(net, 3, *settings, levels=("raft",))
    copy_and_restart(nodes, *settings)
    nodes[2].control.step_back()
    net.until(lambda: not nodes[2].control.is_marked_in_sync)
    nodes[2].kill()
    net.run(3)
    applied = nodes[0].control.applied
    while nodes[0].control.consensus.raft.log.snapshot.index <= applied:
        assert ask(nodes[0], "raft", "SET", "filler", b"x" * 50_000) == b"OK"
    node = restart_last(nodes, *settings, directory="copy")
    net.until(lambda: node.failures)
    node = restart_last(nodes, *settings, directory="copy")
    wait_ready(nodes)
    assert ask(node, "raft", "INCR", "theirs") == 11


def test_a_single_node_with_an_older_identity_takes_a_new_boot_number(net: Network) -> None:
    nodes, _ = start(net, 1, levels=("raft",))
    copy_and_restart(nodes)
    shutil.copy(net.directory / "copy" / "identity.json", net.directory / "node1")
    node = restart_last(nodes)
    net.until(lambda: node.failures)
    node = restart_last(nodes)
    wait_ready(nodes)
    assert ask(node, "raft", "INCR", "theirs") == 11


@pytest.mark.parametrize("has_seed", [True, False])
def test_the_lower_boot_number_of_a_proxy_is_recorded(net: Network, has_seed: bool) -> None:
    nodes, _ = start(net, levels=())
    for boot in (1, 2, 3):
        proxy = net.replica(4, join=nodes[:1], follows=NodeType.PROXY)
        net.run(1)
        proxy.kill()
        if boot == 1:
            shutil.copytree(net.directory / "node4", net.directory / "copy")
    proxy = net.replica(4, join=nodes[:has_seed], follows=NodeType.PROXY, directory="copy")
    net.until(lambda: nodes[0].cluster_state.members[proxy.identity.node_id].boot == 2)
    net.until(lambda: len(proxy.linked()) == 3)

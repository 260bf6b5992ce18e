"""Two processes on copies of one data directory: one stays a member, and the other detects that it is a duplicate."""

import shutil
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.limits import LINK_SILENCE_SECONDS
from tests.cluster.test_consensus import cluster

if TYPE_CHECKING:
    from tests.cluster.network import Network
    from tests.cluster.nodes import Node


def copied(net: Network, node: Node, **options: Any) -> Node:
    """Start another node on a copy of a node's data directory, as if on another machine."""
    kept = net.directory / "copy9"
    shutil.copytree(net.directory / f"node{node.number}", kept)
    (kept / "lock").unlink()
    return net.node(9, directory="copy9", **options)


@pytest.mark.medium
def test_duplicate_detects_the_original_and_disturbs_no_links(net: Network, log_lines: list[str]) -> None:
    one, two, three = cluster(net, 3)
    links = [other.membership.link_to(two.identity.node_id) for other in (one, three)]
    copy = copied(net, two, join=(one,))
    net.until(lambda: copy.identity.duplicate, 1)
    net.run(3)
    assert not two.identity.duplicate
    assert copy.linked() == set()
    assert [other.membership.link_to(two.identity.node_id) for other in (one, three)] == links
    assert len([line for line in log_lines if f"another process runs as node {two.identity.node_id}" in line]) == 1


@pytest.mark.medium
def test_duplicate_in_a_two_node_cluster_does_not_break_the_majority(net: Network) -> None:
    one, two = cluster(net, 2)
    copy = copied(net, two, join=(one,))
    net.until(lambda: copy.identity.duplicate, 1)
    net.run(3)
    assert (one.linked(), two.linked()) == ({two.identity.node_id}, {one.identity.node_id})
    assert one.control.leader == two.control.leader != 0


def test_without_other_members_the_later_boot_is_the_duplicate(net: Network) -> None:
    one = net.node(1)
    net.until(lambda: one.cluster_state.members)
    one.kill()
    # Each has the other as its join address.
    one = net.node(1, join=("10.0.0.9:7379",))
    copy = copied(net, one, join=(one,))
    net.until(lambda: copy.identity.duplicate, 3)
    net.run(3)
    assert not one.identity.duplicate


@pytest.mark.medium
def test_node_restarted_at_another_address_is_not_a_duplicate(net: Network) -> None:
    one, two, three = cluster(net, 3)
    two.kill()
    net.run(0.1)
    moved = net.node(9, directory="node2", join=(one,))
    net.until(lambda: len(moved.linked()) == 2, 1)
    net.run(3)
    assert not any(node.identity.duplicate for node in (one, moved, three))


@pytest.mark.medium
def test_unresponsive_process_is_replaced(net: Network) -> None:
    one, two, three = cluster(net, 3)
    for other in (one, three):
        net.cut(two, other)
    moved = copied(net, two, join=(one,))
    net.until(lambda: len(moved.linked()) == 2, LINK_SILENCE_SECONDS)
    assert not moved.identity.duplicate

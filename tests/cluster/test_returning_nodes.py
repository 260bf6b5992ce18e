"""Nodes with damaged or older files, replaced nodes and dead links: each wait ends, or the cluster says what to type."""

import re
import shutil
from typing import TYPE_CHECKING

import pytest

from hypercache.errors import LogDamagedError
from tests.cluster.loaded import ALWAYS, LEVELS, ask, assert_serve, findings, not_ready, send, start, wait_ready, write_for

if TYPE_CHECKING:
    from pathlib import Path

    from tests.cluster.network import Network
    from tests.cluster.nodes import Node

pytestmark = pytest.mark.medium


def restart_last(nodes: list[Node]) -> Node:
    nodes[-1].kill()
    nodes[-1] = nodes[0].net.node(len(nodes), join=(nodes[0],), overrides=ALWAYS)
    return nodes[-1]


def write_ones(node: Node, keys: list[bytes]) -> None:
    assert {ask(node, level, "SET", key, 1) for level in LEVELS for key in keys} == {b"OK"}
    node.net.run(0.1)


def assert_has_returned(nodes: list[Node], keys: list[bytes]) -> None:
    nodes[0].net.run(0.5)
    wait_ready(nodes)
    assert {ask(node, level, "GET", key) for node in nodes for level in LEVELS for key in keys} == {b"1"}
    assert_serve(nodes, keys)
    assert not nodes[-1].failures


def flip_a_byte(path: Path) -> None:
    with path.open("r+b") as file:
        file.seek(min(200, path.stat().st_size - 1))
        byte = file.read(1)[0]
        file.seek(-1, 1)
        file.write(bytes([byte ^ 0x55]))


@pytest.mark.parametrize("down_seconds", [0, 5])
@pytest.mark.parametrize(("restored", "boots"), [("", 0), ("", 1), ("", 3), ("raft", 1), ("identity.json", 1)])
def test_a_node_with_older_files_returns_without_them(net: Network, restored: str, boots: int, down_seconds: int) -> None:
    nodes, keys = start(net, 3, *ALWAYS)
    directory, copy = net.directory / "node3", net.directory / "copy"
    shutil.copytree(directory, copy)
    for _ in range(boots):
        restart_last(nodes)
        net.run(0.5)
        wait_ready(nodes)
    write_ones(nodes[0], keys)
    nodes[2].kill()
    net.run(down_seconds)
    if (copy / restored).is_dir():
        shutil.rmtree(directory / restored)
    shutil.move(copy / restored, directory / restored)
    node = restart_last(nodes)
    if boots and restored != "raft":
        reads = [send(nodes[0], level, "GET", keys[2]) for level in LEVELS]
        net.until(lambda: node.failures, 20)
        assert "Start the node again" in str(node.failures[0])
        assert not node.parts.data.sharding.replication.is_current()
        assert [b"0"] not in reads
        restart_last(nodes)
    assert_has_returned(nodes, keys)


@pytest.mark.parametrize("boots", [0, 2])
@pytest.mark.parametrize("kept", ["nothing", "all but the Raft log"])
def test_a_node_that_rejoins_with_a_used_boot_number_catches_up_and_replicates(net: Network, kept: str, boots: int) -> None:
    nodes, keys = start(net, 3, *ALWAYS)
    assert ask(nodes[0], "default", "HYPERCACHE.STORE", "SET", "default", "SHARDING", "off") == b"OK"
    directory, copy = net.directory / "node3", net.directory / "copy"
    shutil.copytree(directory, copy, ignore=shutil.ignore_patterns("*" if kept == "nothing" else "raft*"))
    for _ in range(boots):
        restart_last(nodes)
        net.run(0.5)
        wait_ready(nodes)
    for _ in range(2):
        write_for(2, nodes[2], keys)
        write_ones(nodes[0], keys)
        nodes[2].kill()
        net.run(3)
        shutil.rmtree(directory)
        shutil.copytree(copy, directory)
        restart_last(nodes)
        assert_has_returned(nodes, keys)
    for level in LEVELS:
        assert {ask(nodes[2], level, "SET", key, 2) for key in keys} == {b"OK"}
    net.run(0.05)
    nodes.pop().kill()
    net.run(3)
    assert {ask(nodes[0], level, "GET", key) for level in LEVELS for key in keys} == {b"2"}


def test_a_node_that_was_emptied_and_kept_its_id_does_not_take_its_former_boots_for_its_own(net: Network) -> None:
    nodes, keys = start(net, 3, *ALWAYS)
    for _ in range(2):
        restart_last(nodes)
        net.run(0.5)
        wait_ready(nodes)
    write_ones(nodes[0], keys)
    nodes[2].kill()
    shutil.rmtree(net.directory / "node3")
    for _ in range(2):
        restart_last(nodes)
        assert_has_returned(nodes, keys)
        write_ones(nodes[0], keys)


@pytest.mark.parametrize("pattern", ["raft/log-*", "stores/log-*", "stores.json"])
def test_the_advice_for_a_damaged_file_of_a_member_is_safe_and_works(net: Network, pattern: str) -> None:
    nodes, keys = start(net, 3, *ALWAYS)
    write_ones(nodes[0], keys)
    nodes[2].kill()
    directory = net.directory / "node3"
    flip_a_byte(min(directory.glob(pattern)))
    with pytest.raises(LogDamagedError) as refused:
        restart_last(nodes)
    assert "restore" not in refused.value.reason
    advice = re.search(r"move (\S+) and (\S+) out of the data directory", refused.value.reason)
    assert advice is not None
    for name in advice.groups():
        if (directory / name).exists():
            shutil.move(directory / name, net.directory / name)
    restart_last(nodes)
    assert_has_returned(nodes, keys)


def test_a_single_node_with_a_damaged_raft_log_is_not_sent_to_other_members(net: Network) -> None:
    (node,), _ = start(net, 1, levels=("raft",))
    node.kill()
    flip_a_byte(min((net.directory / "node1").glob("raft/log-*")))
    with pytest.raises(LogDamagedError, match="restore the data directory from a backup, or move raft"):
        net.node(1)
    shutil.rmtree(net.directory / "node1" / "raft")
    node = net.node(1)
    net.until(lambda: node.leads)


def test_the_replacement_of_a_dead_node_says_what_it_waits_for_and_what_ends_the_wait(net: Network) -> None:
    nodes, keys = start(net)
    dead = nodes.pop()
    dead.kill()
    nodes.append(net.node(4, join=(nodes[0],)))
    net.run(5)
    node_id = dead.identity.node_id
    assert f"waits for node n3 ({node_id})" in not_ready(nodes[2])
    assert any(f"hypercache node remove {node_id}" in each for each in findings(nodes))
    send(nodes[0], "default", "HYPERCACHE.NODE", "REMOVE", node_id)
    net.until(lambda: not not_ready(nodes[2]), 10)
    assert_serve(nodes, keys)


def test_a_killed_node_is_replaced_long_before_its_timeout(net: Network) -> None:
    nodes, keys = start(net, 3, "cluster.failover_after=20", "cluster.sharding=off", levels=("async",))
    nodes.pop().kill()
    net.run(3)
    assert_serve(nodes, keys, ("async",))


def test_a_node_that_joins_a_cluster_without_a_leader_is_not_advised_to_found_one(net: Network, log_lines: list[str]) -> None:
    nodes, _ = start(net, levels=())
    for node in nodes[1:]:
        node.kill()
    net.node(4, join=(nodes[0],))
    net.run(30)
    assert any("it has no leader, so start the voters that are down" in each for each in log_lines)
    assert not any("without --join" in each for each in log_lines)


def test_a_takeover_across_a_dead_link_drops_the_replica_and_says_why_slots_are_not_served(net: Network) -> None:
    nodes, keys = start(net, 5, levels=("async",))
    ids = [node.identity.node_id for node in nodes]
    order = next(each for each in nodes[0].parts.data.sharding.ring.view.table.orders if ids[0] not in each)
    failed, successor, replica = (nodes[ids.index(each)] for each in order)
    net.cut(successor, replica)
    net.reset(successor, replica)
    net.run(1)
    (finding,) = findings(nodes)
    assert "is dead, and no node relays it; repair the network" in finding
    failed.kill()
    nodes.remove(failed)
    net.run(8)
    # Each of the two takes over slots that the other holds.
    (dropped,) = successor.parts.data.sharding.ring.view.syncing
    assert dropped in (successor.identity.node_id, replica.identity.node_id)
    refusals = {each.identity.node_id: each.parts.data.sharding.no_quorum_reason(has_leader=True) for each in nodes}
    assert "has no link to the primary" in refusals.pop(dropped)
    assert not any(refusals.values())
    assert findings(nodes)[0].startswith("critical: slots of default, async are not served")
    assert any("is dead, and no node relays it; repair the network" in each for each in findings(nodes))
    replica.kill()
    nodes.remove(replica)
    net.run(5)
    assert findings(nodes)[0].startswith("critical: slots of default, async are not served")
    for node in (failed, replica):
        send(nodes[0], "default", "HYPERCACHE.NODE", "REMOVE", node.identity.node_id)
    net.until(lambda: not findings(nodes), 10)
    assert {ask(node, "async", "GET", key) for node in nodes for key in keys} == {b"0"}
    assert_serve(nodes, keys, ("async",))

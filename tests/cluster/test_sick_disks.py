"""A node whose disk is full, hung or slow, with real Raft and real files (docs/internals/disk-faults.md)."""

from typing import TYPE_CHECKING

import pytest

from hypercache.raft._limits import RAFT_INFLIGHT_MAX_BYTES
from tests.cluster.loaded import (
    ALWAYS,
    LEVELS,
    ask,
    assert_serve,
    findings,
    not_ready,
    primaries,
    send,
    start,
    wait_ready,
    write_for,
)

if TYPE_CHECKING:
    from tests.cluster.network import Network
    from tests.cluster.nodes import Node

pytestmark = pytest.mark.medium
FAULTS = ("full", "hung", "slow")


def break_disk(node: Node, fault: str, logs: str = "raft stores") -> None:
    for log in logs.split():
        getattr(node.env, f"{log}_disk").fault = fault


@pytest.mark.parametrize("fault", FAULTS)
def test_quorum_stores_serve_without_a_pause_while_the_leader_cannot_sync(net: Network, fault: str) -> None:
    nodes, keys = start(net)
    break_disk(nodes[0], fault)
    send(nodes[1], "default", "ACL", "SETUSER", "someone")
    for _ in range(5):
        assert_serve(nodes[1:], keys, ("quorum", "raft"))
    assert not nodes[0].leads


@pytest.mark.parametrize("logs", ["raft", "stores", "raft stores"])
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("position", [0, 1], ids=["leader", "follower"])
def test_a_sick_node_gives_up_its_work_says_why_and_returns(
    net: Network, log_lines: list[str], position: int, fault: str, logs: str
) -> None:
    nodes, keys = start(net, 3, *ALWAYS)
    sick, healthy = nodes[position], nodes[2]
    assert ask(healthy, "async", "SET", keys[position] + b"{" + keys[position] + b"}", "kept") == b"OK"
    break_disk(sick, fault, logs)
    write_for(7, healthy, keys)
    assert sick.identity.node_id not in primaries(healthy)
    assert not sick.leads
    assert_serve(nodes, keys)
    directory = f"{sick.env.settings.node.data_dir}/{logs.split()[0]}"
    assert directory in not_ready(sick)
    assert any(directory in line for line in log_lines)
    (finding,) = findings(nodes)
    assert directory in finding
    version = healthy.cluster_state.ring_version
    net.run(10)
    assert healthy.cluster_state.ring_version == version, "without writes it does not take the disk for repaired"
    break_disk(sick, "", logs)
    wait_ready(nodes)
    assert_serve(nodes, keys)
    assert ask(sick, "async", "GET", keys[position] + b"{" + keys[position] + b"}") == b"kept"
    assert not findings(nodes)
    assert not sick.failures


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("logs", ["stores", "raft stores"])
def test_if_all_disks_are_sick_the_cluster_serves_reads_and_moves_nothing(net: Network, fault: str, logs: str) -> None:
    nodes, keys = start(net, 3, *ALWAYS)
    net.run(5)
    before = nodes[0].cluster_state.ring_version, nodes[0].control.term
    for node in nodes:
        break_disk(node, fault, logs)
    # Only one disk is found sick by a write of a client.
    for _ in range(20):
        send(nodes[0], "async", "SET", keys[0], 0)
        net.run(0.5)
    write_for(2, nodes[0], keys, ("async", "raft"))
    net.run(6)
    for node in nodes:
        assert {ask(node, level, "GET", key) for level in LEVELS for key in keys} == {b"0"}
        assert not not_ready(node)
    assert sum("no other node has working disks" in each for each in findings(nodes)) == 3
    for node in nodes:
        break_disk(node, "", logs)
    net.run(8)
    assert not findings(nodes)
    assert_serve(nodes, keys)
    assert (nodes[0].cluster_state.ring_version, nodes[0].control.term) == before


def test_of_two_sick_nodes_one_stays_in_sync_so_that_reads_are_served(net: Network) -> None:
    nodes, keys = start(net, 3, *ALWAYS, levels=("async",))
    for node in nodes[:2]:
        break_disk(node, "full", "stores")
    write_for(4, nodes[2], keys, ("async",))
    view = nodes[2].parts.data.sharding.ring.view
    assert (len(view.live), view.own_id in view.live) == (2, True)
    assert {ask(node, "async", "GET", key) for node in nodes for key in keys} == {b"0"}


def test_a_sick_node_gets_in_sync_again_when_another_one_fails(net: Network) -> None:
    nodes, keys = start(net, 3, *ALWAYS, "persistence.fsync=everysec", levels=("async",))
    break_disk(nodes[1], "full", "stores")
    write_for(4, nodes[0], keys, ("async",))
    ring = nodes[0].parts.data.sharding.ring
    assert nodes[1].identity.node_id not in ring.view.live
    nodes[2].kill()
    net.until(lambda: nodes[1].identity.node_id in ring.view.live, 30)


@pytest.mark.parametrize("fault", ["full", "hung"])
@pytest.mark.parametrize("victim", [0, 1], ids=["the leader", "a follower"])
def test_a_failover_does_not_wait_for_a_replica_that_cannot_write_its_raft_log(net: Network, fault: str, victim: int) -> None:
    nodes, keys = start(net, 5, levels=("async",))
    ids = [node.identity.node_id for node in nodes]
    orders = nodes[0].parts.data.sharding.ring.view.table.orders
    sick = nodes[next(ids.index(each[2]) for each in orders if each[0] == ids[victim] and each[2] != ids[0])]
    break_disk(sick, fault, "raft")
    nodes.pop(victim).kill()
    net.run(6)
    assert_serve(nodes, keys, ("async",))
    assert all(ask(node, "async", "DBSIZE") == len(keys) for node in nodes)


@pytest.mark.parametrize("fault", ["full", "hung"])
def test_a_failover_that_needs_the_vote_of_a_sick_node_says_so(net: Network, fault: str) -> None:
    nodes, keys = start(net)
    sick = nodes[1]
    break_disk(sick, fault, "raft")
    nodes.pop().kill()
    net.run(10)
    assert findings(nodes)[0].startswith(
        f"critical: raft stores, failovers and other changes of the cluster wait for the disk of node n2 ({sick.identity.node_id})"
    )
    assert "wait for the disk of node n2" in str(ask(nodes[0], "raft", "SET", "key", 1))
    break_disk(sick, "", "raft")
    net.run(10)
    assert_serve(nodes, keys)


@pytest.mark.parametrize("fault", ["full", "hung"])
@pytest.mark.parametrize("absence", ["kill", "cut"])
def test_a_voter_that_returns_restores_the_majority_while_a_node_is_sick(net: Network, fault: str, absence: str) -> None:
    nodes, keys = start(net)
    assert ask(nodes[0], "default", "HYPERCACHE.STORE", "SET", "async", "SHARDING", "off") == b"OK"
    break_disk(nodes[1], fault, "raft")
    write_for(4, nodes[0], keys)
    if absence == "kill":
        nodes[2].kill()
    for other in nodes[:2] if absence == "cut" else ():
        net.cut(nodes[2], other)
    write_for(10, nodes[0], keys)
    if absence == "kill":
        nodes[2] = net.node(3, join=(nodes[0],))
    net.heal()
    net.until(lambda: not not_ready(nodes[2]), 20)
    net.run(5)
    assert_serve(nodes, keys, ("async", "raft"))


def test_one_long_fsync_on_all_voters_fails_no_write(net: Network) -> None:
    (node,), _ = start(net, 1, levels=("raft",))
    break_disk(node, "hung", "raft")
    replies = []
    for _ in range(8):
        replies.append(send(node, "raft", "SET", "key", 1))
        net.run(0.5)
    break_disk(node, "", "raft")
    net.run(0.5)
    assert replies == [[b"OK"]] * 8


def test_a_change_that_cannot_be_committed_does_not_end_the_reads_of_quorum_stores(net: Network) -> None:
    nodes, keys = start(net)
    for node in nodes:
        break_disk(node, "full", "raft")
    send(nodes[1], "default", "ACL", "SETUSER", "someone")
    net.run(8)
    assert {ask(node, level, "GET", key) for node in nodes for level in LEVELS for key in keys} == {b"0"}


def test_a_node_that_cannot_follow_the_log_stops_serving_before_its_successor_begins(net: Network) -> None:
    nodes, _ = start(net, 3, "cluster.sharding=off", levels=("raft",))
    (primary,) = (node for node in nodes if node.identity.node_id == node.parts.data.sharding.ring.primary_of("default"))
    other = next(node for node in reversed(nodes) if node is not primary)
    if primary.leads:
        primary.control.transfer(other.identity.node_id)
        net.run(1)
    break_disk(primary, "hung", "raft")
    for _ in range(2 * RAFT_INFLIGHT_MAX_BYTES // len(value := b"x" * 500_000)):
        assert ask(other, "raft", "SET", "key", value) == b"OK"

    def serving() -> list[Node]:
        owned = {node: node.keyspace.by_name("default", create=True).owned for node in nodes}
        found = [node for node, slots in owned.items() if slots is None or any(slots)]
        assert len(found) <= 1
        return found

    net.until(lambda: serving() not in ([], [primary]))
    assert primary.control.is_marked_in_sync, "it has not learned of its step-down"
    assert ask(other, "default", "SET", "key", 1) == b"OK"
    break_disk(primary, "", "raft")
    net.until(lambda: serving() == [primary], 20)
    assert ask(primary, "default", "GET", "key") == b"1"


def test_replies_that_wait_for_a_hung_disk_end_when_the_node_is_replaced(net: Network) -> None:
    nodes, keys = start(net, 3, *ALWAYS, levels=("async",))
    break_disk(nodes[1], "hung", "stores")
    replies = send(nodes[1], "async", "SET", keys[1], 1)
    net.until(lambda: replies, 5)
    assert "may not be durable" in str(replies[0])


def test_with_fsync_every_second_a_full_disk_is_a_failure_too(net: Network) -> None:
    nodes, keys = start(net, 3, "persistence.mode=log", levels=("async",))
    break_disk(nodes[1], "full", "stores")
    write_for(2, nodes[0], keys, ("async",))
    assert nodes[1].identity.node_id not in primaries(nodes[0])
    break_disk(nodes[1], "", "stores")
    wait_ready(nodes)
    # The log has the empty batches that tested the disk.
    for node in nodes:
        node.kill()
    again = net.node(2, overrides=["persistence.mode=log"])
    assert again.parts.data.persistence.stats()["rdb_last_load_keys_loaded"] >= len(keys)

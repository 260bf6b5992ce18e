"""``HYPERCACHE.NODE RECOVER`` on a running node, with real Raft and real files in virtual time."""

import json
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.cluster._limits import RECOVERY_WATCH_SECONDS
from tests.cluster.loaded import ALWAYS, LEVELS, ask, assert_serve, findings, not_ready, send, start, wait_ready
from tests.cluster.test_pairs import stop

if TYPE_CHECKING:
    from tests.cluster.network import Network
    from tests.cluster.nodes import Node

pytestmark = [pytest.mark.medium, pytest.mark.few_slots]
IN_MEMORY = ("persistence.mode=none",)
RECOVER = ("HYPERCACHE.NODE", "RECOVER")


def recover(node: Node, mode: str = "ACCEPT-LOSS") -> Any:
    """Return the report, or the text of the error."""
    reply = ask(node, "default", *RECOVER, mode)
    return str(reply) if isinstance(reply, Exception) else json.loads(reply)


def lose(*nodes: Node) -> None:
    for node in nodes:
        node.kill()
    nodes[0].net.run(3)


def assert_has_keys(node: Node, keys: list[bytes]) -> None:
    node.net.until(lambda: not not_ready(node))
    assert {(level, ask(node, level, "GET", key)) for level in LEVELS for key in keys} == {(level, b"0") for level in LEVELS}
    assert not node.failures


@pytest.mark.parametrize("sharding", ["on", "off"])
@pytest.mark.parametrize(("size", "position"), [(2, 0), (2, 1), (3, 1)])
def test_the_survivor_keeps_its_memory_and_new_nodes_join(net: Network, size: int, position: int, sharding: str) -> None:
    nodes, keys = start(net, size, *IN_MEMORY)
    assert ask(nodes[0], "default", "HYPERCACHE.STORE", "SET", "async", "SHARDING", sharding) == b"OK"
    assert ask(nodes[0], "default", "ACL", "SETUSER", "someone") == b"OK"
    net.run(2)
    survivor = nodes.pop(position)
    before = survivor.cluster_state
    lose(*nodes)
    report = recover(survivor)
    assert (report["raft_keys"], len(report["removes"])) == ({"raft": size}, size - 1)
    assert "not persisted" not in str(report["may_be_lost"])
    assert_has_keys(survivor, keys)
    assert_serve([survivor], keys)
    after = survivor.cluster_state
    assert (after.history != before.history, after.data_losses > before.data_losses, after.users) == (True, True, before.users)
    new = net.node(4, join=(survivor,), overrides=IN_MEMORY)
    net.until(lambda: len(new.cluster_state.voters) == 2 and not not_ready(new), 30)
    assert_has_keys(new, keys)
    assert_serve([survivor, new], keys)


def test_the_survivor_serves_the_slots_of_which_it_was_no_replica(net: Network) -> None:
    (survivor, *lost), keys = start(net, 3, *IN_MEMORY, "replication.replicas=2")
    lose(*lost)
    assert "was not a replica" in recover(survivor)["may_be_lost"][-1]
    assert_has_keys(survivor, keys[:1])
    assert_serve([survivor], keys)


@pytest.mark.parametrize("has_restarted", [False, True])
def test_a_node_without_a_vote_can_be_recovered(net: Network, has_restarted: bool) -> None:
    (survivor, voter), keys = start(net, 2, *ALWAYS)
    if has_restarted:
        stop(survivor)
        voter.kill()
        survivor = net.node(1, overrides=ALWAYS)
    else:
        survivor.control.data.is_fit = lambda: bool(not voter.clock.alive)
        net.until(lambda: len(survivor.cluster_state.voters) == 1)
        voter.kill()
    net.run(6)
    assert "since this node was last in sync" in str(recover(survivor)["may_be_lost"])
    assert_has_keys(survivor, keys)
    assert_serve([survivor], keys)


def test_former_members_stay_out_and_cannot_be_recovered_too(net: Network) -> None:
    (survivor, *former), keys = start(net, 3, *ALWAYS)
    for node in former:
        net.cut(survivor, node)
    net.run(4)
    assert ask(former[0], "raft", "SET", keys[0], "stale") == ask(former[0], "async", "SET", keys[0], "stale") == b"OK"
    recover(survivor)
    net.heal()
    net.run(12)
    assert survivor.linked() == set()
    assert_has_keys(survivor, keys)
    lose(former[1])
    assert "n1 has been recovered" in recover(former[0])


def test_another_survivor_is_disconnected_and_told_to_join(net: Network) -> None:
    (survivor, other, *lost), _ = start(net, 5, *IN_MEMORY, levels=())
    lose(*lost)
    recover(survivor)
    net.until(lambda: "join n1" in str(findings([other])))
    assert survivor.linked() == set()


def test_a_node_with_a_majority_refuses(net: Network) -> None:
    (survivor, other), _ = start(net, 2, *ALWAYS, levels=())
    history = survivor.cluster_state.history
    assert "needs no recovery" in recover(survivor, "DRY-RUN")
    assert "needs no recovery" in recover(other)
    lose(other)
    replies = send(survivor, "default", *RECOVER, "ACCEPT-LOSS")
    net.run(1)
    assert "in progress" in recover(survivor)
    other = net.node(2, overrides=ALWAYS)
    wait_ready([survivor, other])
    assert "needs no recovery" in str(replies)
    assert survivor.cluster_state.history == history


def test_a_node_that_reaches_only_the_leader_refuses(net: Network) -> None:
    (_, node, *others), _ = start(net, 5, *IN_MEMORY, levels=())
    for other in others:
        net.cut(node, other)
    net.run(3)
    assert "has a leader" in recover(node)


def test_only_a_confirmed_recovery_by_an_admin_changes_anything_and_only_once(net: Network) -> None:
    (survivor, other), _ = start(net, 2, *IN_MEMORY, levels=())
    assert ask(survivor, "default", "ACL", "SETUSER", "app", "on", "nopass", "~*", "+@all", "-@admin") == b"OK"
    other.kill()
    net.until(lambda: not survivor.linked())
    assert recover(survivor, "DRY-RUN")["removes"] == [{"id": str(other.identity.node_id), "name": "n2"}]
    assert "confirm with ACCEPT-LOSS" in recover(survivor, "yes")
    assert b"no permissions" in ask(survivor, "default", "ACL", "DRYRUN", "app", *RECOVER, "ACCEPT-LOSS")
    assert len(survivor.cluster_state.members) == 2
    recover(survivor)
    recovered = survivor.cluster_state
    assert "needs no recovery" in recover(survivor)
    assert (survivor.cluster_state.history, survivor.cluster_state.data_losses) == (recovered.history, recovered.data_losses)


def test_entries_that_are_not_known_to_be_committed_are_kept(net: Network) -> None:
    (survivor, other), keys = start(net, 2, *IN_MEMORY)
    net.cut(survivor, other)
    send(survivor, "raft", "INCR", keys[0])
    lose(other)
    recover(survivor)
    assert ask(survivor, "raft", "GET", keys[0]) == b"1"


@pytest.mark.parametrize("step", ["watching", "writing", "adopting", "serving"])
def test_a_kill_leaves_the_old_or_the_new_cluster(net: Network, step: str) -> None:
    (survivor, other), keys = start(net, 2, *ALWAYS)
    history = survivor.cluster_state.history
    lose(other)
    if step == "writing":
        survivor.env.raft_disk.fault = "hung"
    if step == "adopting":
        survivor.control.consensus.applying.adopt = lambda *_: survivor.kill()
    send(survivor, "default", *RECOVER, "ACCEPT-LOSS")
    net.run(1 if step == "watching" else RECOVERY_WATCH_SECONDS + 1)
    assert (survivor.cluster_state.history != history) is (step == "serving")
    survivor.kill()
    survivor = net.node(1, overrides=ALWAYS)
    net.run(6)
    assert ("needs no recovery" in recover(survivor)) is (step in ("adopting", "serving"))
    assert survivor.cluster_state.data_losses
    assert_has_keys(survivor, keys)

"""Real nodes through a second fault: two of three serve, the probes tell the truth, and discarded writes stay discarded."""

import pytest
import redis

from tests.conftest import PATIENCE_SECONDS, wait_until
from tests.harness.processes import Member, ProcessCluster
from tests.process.test_planned_events import form_with_keys

pytestmark = [pytest.mark.process, pytest.mark.trial]
KEYS = [f"key:{number}" for number in range(30)]


def start_three(cluster: ProcessCluster, *settings: str) -> list[Member]:
    nodes = form_with_keys(cluster, *settings, keys=len(KEYS))
    wait_until(lambda: all(node.is_ready() and len(node.page("/status")["ring"]) == 3 for node in nodes), what="three ready nodes")
    with nodes[0].client() as client:
        client.mset(dict.fromkeys(KEYS, "v"))
        assert client.wait(2, int(PATIENCE_SECONDS * 1000)) == 2
    return nodes


def kill_until_down(node: Member, observer: Member) -> None:
    node.kill()
    wait_until(lambda: any(each["state"] == "down" for each in observer.page("/status")["members"]), what="a node that is down")


def restart(node: Member, *, graceful: bool = False) -> None:
    if graceful:
        node.process.terminate()
        node.process.wait(PATIENCE_SECONDS)
    node.kill()
    node.start()
    wait_until(node.is_ready, what="a restarted node that is ready")


def has_quorum(node: Member) -> bool:
    with node.client() as client:
        try:
            return bool(client.execute_command("SENTINEL", "CKQUORUM", "mymaster"))
        except redis.ResponseError as error:
            if not str(error).startswith("NOQUORUM"):
                raise
            return False


def test_two_nodes_serve_through_restarts_while_the_only_seed_is_down(cluster: ProcessCluster) -> None:
    # The second node's --join names only the first.
    first, second, third = start_three(cluster)
    kill_until_down(first, third)
    for graceful in (False, True, False):
        restart(second, graceful=graceful)
        for node in (second, third):
            wait_until(lambda node=node: has_quorum(node), what="a quorum")  # type: ignore[misc]
            with node.client() as client:
                assert client.exists(*KEYS) == len(KEYS)


def test_the_last_node_of_an_unsharded_store_and_its_proxy_pass_no_probe(cluster: ProcessCluster) -> None:
    last, *others = start_three(cluster)
    proxy = cluster.add(role="proxy")
    with last.client() as client:
        client.execute_command("HYPERCACHE.STORE", "SET", "default", "SHARDING", "off")
    wait_until(lambda: proxy.is_ready() and has_quorum(proxy), what="a proxy that is ready")
    for node in others:
        node.kill()
    wait_until(lambda: not any(each.is_ready() or has_quorum(each) for each in (last, proxy)), what="probes that fail")
    assert "majority" in last.page("/health/ready")["reason"]
    others[0].start()
    wait_until(lambda: all(each.is_ready() and has_quorum(each) for each in (last, proxy)), what="probes that pass")


@pytest.mark.parametrize("restarted", ["the new primary", "both successors"])
def test_a_discarded_write_stays_discarded_after_a_restart(cluster: ProcessCluster, restarted: str) -> None:
    # With `always`, a write behind a full send window would not be acknowledged.
    lease = "cluster.failover_after=8"  # The lease of 2 s outlasts the writes while the replicas are frozen.
    nodes = start_three(cluster, "persistence.mode=log", "persistence.fsync=no", "replication.window=1", lease)

    def primary_at(node: Member) -> Member:
        with node.client() as client:
            port = int(client.execute_command("SENTINEL", "get-master-addr-by-name", "mymaster")[1])
        return next(each for each in nodes if each.resp_at == port)

    with nodes[0].client() as client:
        client.execute_command("HYPERCACHE.STORE", "SET", "default", "SHARDING", "off")
        client.execute_command("HYPERCACHE.STORE", "SET", "default", "LEVEL", "async")
    old = primary_at(nodes[0])
    others = [node for node in nodes if node is not old]
    with old.client() as client:
        client.set("counter", 300)
        assert client.wait(2, int(PATIENCE_SECONDS * 1000)) == 2
        for node in others:
            node.pause()
        # These fill the send window, so that the next write stays on this node.
        for key in KEYS[:3]:
            client.set(key, "w")
            assert client.wait(1, 30) == 0
        size = client.info("persistence")["aof_current_size"]
        assert client.decrby("counter", 30) == 270
        wait_until(lambda: client.info("persistence")["aof_current_size"] > size, what="the write in the log")
    old.kill()
    for node in others:
        node.resume()
    wait_until(lambda: primary_at(others[0]) is not old, what="the failover")
    new = primary_at(others[0])
    with new.client() as client:
        assert client.get("counter") == b"300"
        # Both logs have the end of the failover before this write.
        client.set("after", 1)
        client.wait(1, 1)
        wait_until(lambda: client.waitaof(1, 1, 1000) == [1, 1], what="the write in both logs")
    if restarted == "the new primary":
        restart(new)
    else:
        for node in others:
            node.kill()
        for node in others:
            node.start()
    old.start()
    cluster.wait_ready(1, 2, 3)
    for node in nodes:
        with node.client() as client:
            assert client.get("counter") == b"300"

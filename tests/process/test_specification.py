"""Base peers, Replicate Data and conflict resolution, on three real nodes and a proxy with default settings."""

import os
import time
from contextlib import ExitStack, closing

import pytest

from hypercache.changes.stamps import hlc_of, make_stamp
from hypercache.wire import NodeType, Operation, Status
from hypercache.wire.messages import (
    DONE,
    Heartbeat,
    HeartbeatResponse,
    NodeJoinRequest,
    ReplicateData,
)
from tests.harness.outside_peer import Peer
from tests.harness.processes import ProcessCluster
from tests.plugins.conftest import EXAMPLE

pytestmark = pytest.mark.process

NODES = (1, 2, 3)
PROXY = 4
LEFT, RIGHT = 101, 102  # the ids of two writers


def set_(key, value, store=""):
    return ReplicateData(Operation.SET, 0, store, key, value)


def delete(key, store=""):
    return ReplicateData(Operation.DELETE, 0, store, key, b"")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with (
        pytest.MonkeyPatch.context() as patch,
        ProcessCluster(tmp_path_factory.mktemp("cluster"), relayed=True, sharded=False) as cluster,
    ):
        # The example plug-in has the resolver `all-lines`.
        patch.setenv("PYTHONPATH", str(EXAMPLE / "src"), prepend=os.pathsep)
        cluster.form()
        cluster.add(role="proxy")
        assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "carts", "CONFLICT", "version-vector", "RESOLVER", "all-lines") == b"OK"
        yield cluster


@pytest.fixture
def connect(cluster):
    """Wait until all nodes are in sync. Return a function that connects a `Peer` to a member."""

    def is_in_sync(number):
        status = cluster.node(number).page("/status")
        in_sync = {each["id"] for each in status["members"] if each["state"] == "up" and each["level"]}
        return status["plan"] is None and sum(each["id"] in in_sync for each in status["ring"]) == len(NODES)

    cluster.wait(lambda: all(map(is_in_sync, NODES)))
    cluster.wait_ready(*NODES, PROXY)
    with ExitStack() as stack:
        yield lambda number: stack.enter_context(closing(Peer(cluster.node(number).cluster_at)))


def copies(cluster, key, store="default"):
    """Return each node's own copy of a key."""
    values = []
    for number in NODES:
        with closing(cluster.client(number)) as client:
            assert client.ask("SELECT", store) == client.ask("READONLY") == b"OK"
            values.append(client.ask("GET", key))
    return values


def stamp(seconds_ago, writer):
    return make_stamp(int((time.time() - seconds_ago) * 1000), writer)


@pytest.mark.parametrize("number", [*NODES, PROXY])
def test_any_member_takes_replicate_data_and_all_replicas_have_it_at_success(cluster, connect, number):
    peer, key = connect(number), b"via:%d" % number
    assert peer.ask(set_(key, b"v")) == [DONE]
    assert copies(cluster, key) == [b"v"] * 3
    assert peer.ask(ReplicateData(Operation.EXPIRE, 100 * 10**9, "default", key, b"")) == [DONE]
    assert 0 < cluster.ask(1, "TTL", key) <= 100
    assert peer.ask(delete(key)) == [DONE]
    assert copies(cluster, key) == [None] * 3


@pytest.mark.parametrize("number", NODES)
def test_responses_and_the_writes_to_a_key_keep_their_order(cluster, connect, number):
    writes = [set_(b"ordered", b"%d:%d" % (number, count)) for count in range(3000)]
    responses = connect(number).ask(*writes[:1500], Heartbeat(LEFT, 7, 0), *writes[1500:])
    assert responses == [DONE] * 1500 + [HeartbeatResponse(7, Status.SUCCESS)] + [DONE] * 1500
    assert copies(cluster, b"ordered") == [writes[-1].value] * 3


def test_the_later_timestamp_wins_in_any_order_of_arrival(cluster, connect):
    one, two, three = (connect(number).say_hello() for number in NODES)
    first, second, third, fourth = (stamp(-ahead / 1000, LEFT) for ahead in (0, 10, 20, 30))
    assert one.write(set_(b"timed", b"second"), second) == DONE
    assert two.write(set_(b"timed", b"first"), first) == DONE
    assert copies(cluster, b"timed") == [b"second"] * 3
    assert three.write(delete(b"timed"), fourth) == DONE
    assert one.write(set_(b"timed", b"third"), third) == DONE
    assert copies(cluster, b"timed") == [None] * 3


def test_version_vectors_decide_and_the_resolver_merges_concurrent_writes(cluster, connect):
    one, two, three = (connect(number).say_hello() for number in NODES)
    base, left, right, late = stamp(0, LEFT), stamp(-0.1, LEFT), stamp(-0.2, RIGHT), stamp(-0.3, RIGHT)

    def write(peer, value, own, seen):
        assert peer.write(set_(b"cart", value, "carts"), own, {writer: hlc_of(each) for writer, each in seen.items()}) == DONE
        return copies(cluster, b"cart", "carts")

    assert write(one, b"bread", base, {LEFT: base}) == [b"bread"] * 3
    assert write(two, b"milk", left, {LEFT: left}) == [b"milk"] * 3, "it dominates"
    assert write(three, b"bread", base, {LEFT: base}) == [b"milk"] * 3, "it is dominated"
    assert write(one, b"tea", right, {LEFT: base, RIGHT: right}) == [b"milk\ntea"] * 3, "it is concurrent"
    assert write(two, b"rice", late, {LEFT: left, RIGHT: late}) == [b"rice"] * 3, "it dominates the merged value"


@pytest.mark.parametrize("number", NODES)
def test_a_node_that_is_cut_off_never_answers_success(cluster, connect, number):
    peer, others = connect(number), [each for each in NODES if each != number]
    cluster.partition([number], [*others, PROXY])
    try:
        # The first write arrives before the node has noticed the partition, and the second one afterwards.
        for _ in range(2):
            assert [each.status for each in peer.ask(set_(b"cut", b"minority"))] == [Status.RETRY_LATER]
        majority = connect(others[0])
        cluster.wait(lambda: majority.ask(set_(b"cut", b"majority")) == [DONE])
    finally:
        cluster.heal()
    cluster.wait(lambda: copies(cluster, b"cut") == [b"majority"] * 3)


def test_a_base_peer_joins_gets_a_full_copy_and_live_changes_and_writes(cluster, connect):
    assert cluster.ask(1, "SET", "before", "1") == b"OK"
    # Each node sends the keys of which it is the primary.
    peers = [connect(number) for number in NODES]
    for peer in peers:
        cluster.wait(lambda peer=peer: peer.ask(NodeJoinRequest(LEFT, 0, NodeType.CACHE, 0, ""))[0].status == Status.SUCCESS)

    def replicated():
        return {key: value for peer in peers for key, value in peer.poll().items()}

    cluster.wait(lambda: replicated().get(b"before") == b"1")
    assert cluster.ask(2, "SET", "live", "2") == b"OK"
    assert cluster.ask(3, "DEL", "before") == 1
    cluster.wait(lambda: (replicated().get(b"before"), replicated().get(b"live")) == (None, b"2"))
    for number, peer in enumerate(peers):
        assert peer.ask(set_(b"own", b"%d" % number)) == [DONE]
        assert copies(cluster, b"own") == [b"%d" % number] * 3

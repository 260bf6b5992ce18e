"""The changes of one iteration are replicated as a group, and singly as soon as anything is unusual."""

from typing import TYPE_CHECKING, Any

import pytest

from hypercache.limits import QUORUM_WINDOW_COUNT
from hypercache.replication.quorum.primary import QuorumPrimary
from hypercache.replication.quorum.records import PackedWrite, current_record, packed_write
from hypercache.replication.quorum.replica import QuorumReplica
from hypercache.resp.replies import OK, bulk
from hypercache.wire import Status
from hypercache.wire.messages import QuorumWrite
from tests.replication.quorum.quorums import STORE, QuorumGroup, QuorumNode

if TYPE_CHECKING:
    from tests.cluster.network import Network


@pytest.fixture
def cluster(net: Network) -> QuorumGroup:
    cluster = QuorumGroup(net)
    cluster.make()
    return cluster


def withhold(primary: QuorumNode, *replicas: QuorumNode) -> list[Any]:
    """Keep the primary's writes from some replicas. Return the list that receives the requests' arguments."""
    withheld: list[Any] = []
    # The compiled core would bypass `request`. `test_plans` covers it.
    primary.quorum._make_plans = lambda: None
    primary.part.primary.groups.set_plan(None)
    ask, ids = primary.part.primary.request, [node.id for node in replicas]

    def filtered(node_id: int, message: Any, sink: Any) -> bool:
        if node_id in ids and isinstance(message, (PackedWrite, QuorumWrite)):
            withheld.append((node_id, message, sink))
            return True
        return ask(node_id, message, sink)

    primary.part.primary.request = filtered  # type: ignore[method-assign]
    return withheld


def test_plain_writes_are_neither_tracked_nor_decoded_singly(cluster: QuorumGroup, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(QuorumPrimary, "track_singly")
    monkeypatch.delattr(QuorumReplica, "write")
    client = cluster.primary_of(b"k").client()
    for line in ("mset k 1 {k}2 2", "hset {k}h f v", "expire k 99", "del {k}2"):
        assert not client.run(*line.split()).startswith(b"-")
    cluster.net.until(lambda: all((node.stored(b"k"), node.stored(b"{k}2")) == (b"1", None) for node in cluster.nodes))


@pytest.mark.medium
def test_a_packed_write_is_a_quorum_write_on_the_wire(cluster: QuorumGroup) -> None:
    primary = cluster.primary_of(b"k")
    for line in ("set {k}gone 1", "del {k}gone", "set k 1 ex 99", "sadd {k}s a"):
        primary.client().run(*line.split())
    keys, store = [b"{k}gone", b"k", b"{k}s"], primary.part.store
    message = packed_write(7, store, keys)
    assert message is not None
    assert message.encode_frame() == QuorumWrite(7, STORE, tuple(current_record(store, key) for key in keys)).encode_frame()


def test_a_read_waits_for_the_group_of_its_key_only(cluster: QuorumGroup) -> None:
    primary = cluster.primary_of(b"k")
    writer, reader, other = (primary.client() for _ in range(3))
    withheld = withhold(primary, *cluster.others(primary))
    writer.send("set", "k", 1)
    reader.send("get", "k")
    assert other.run("get", "{k}other") == b"$-1\r\n"
    cluster.net.until(lambda: bool(withheld))
    assert (writer.waits, reader.waits) == (True, True)
    primary.quorum.request(*withheld[0])
    cluster.net.until(lambda: not reader.waits)
    assert (writer.replies(), reader.replies()) == (OK, bulk(b"1"))


@pytest.mark.medium
def test_a_write_completes_if_the_replica_that_got_the_group_stalls(cluster: QuorumGroup) -> None:
    primary = cluster.primary_of(b"k")
    lagging, stalling = cluster.others(primary)
    client = primary.client()
    window = withhold(primary, lagging)
    for number in range(QUORUM_WINDOW_COUNT):
        assert client.run("set", "k", number) == OK
    withhold(primary, stalling)
    client.send("set", "k", "last")
    cluster.net.until(lambda: any(group.quorums for group in primary.part.primary.pending.groups))
    while client.waits:
        assert window or primary.part.primary.pending.count
        while window:
            primary.quorum.request(*window.pop(0))
        cluster.net.run(0.05)
    assert (client.replies(), lagging.stored(b"k")) == (OK, b"last")


@pytest.mark.medium
def test_a_group_with_a_stamp_from_the_future_is_not_applied_in_part(cluster: QuorumGroup) -> None:
    primary = cluster.primary_of(b"k")
    store, replica = primary.part.store, cluster.others(primary)[0]
    store.put(b"k", b"1")
    store.observe(store.stamp + (10**10 << 80))
    store.put(b"{k}2", b"2")
    message = packed_write(primary.quorum.version, store, [b"k", b"{k}2"])
    assert message is not None
    assert replica.part.replica.write_packed(primary.id, message).status == Status.RETRY_LATER
    assert replica.stored(b"k") is None


def test_flush_fails_the_writes_of_a_group_and_leaves_no_tombstone(cluster: QuorumGroup) -> None:
    primary = cluster.primary_of(b"k")
    client, part = primary.client(), primary.part
    withhold(primary, *cluster.others(primary))
    client.send("set", "k", 1)
    part.store.discard_all()
    part.primary.close()
    assert client.replies() != OK
    assert not client.waits
    assert not part.store.tombstone(b"k")

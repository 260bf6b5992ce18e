"""Delta replication of large values in quorum stores."""

import random
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.limits import MIB
from hypercache.replication.quorum.feed import QuorumFeed
from hypercache.replication.quorum.replica import QuorumReplica
from hypercache.resp.replies import OK, bulk
from hypercache.values.expiring_hashes import expire_at
from hypercache.wire.messages import QuorumCompare, QuorumWrite
from tests.raft_stores.test_large_values import SMALL_CHANGES, fill, peak_bytes
from tests.replication.quorum.quorums import TIMEOUT_SECONDS, QuorumGroup
from tests.resp.exchange import EngineClient

if TYPE_CHECKING:
    from tests.cluster.network import Network

LENGTH = 1_000_000


@pytest.fixture
def cluster(net: Network) -> QuorumGroup:
    cluster = QuorumGroup(net)
    cluster.make()
    return cluster


def is_everywhere(cluster: QuorumGroup, key: bytes, value: bytes) -> bool:
    return all(node.stored(key) == value for node in cluster.nodes if node.clock.alive)


def test_small_change_to_a_large_value_is_replicated_as_a_delta(cluster: QuorumGroup) -> None:
    client = cluster.primary_of(b"k").client()
    assert client.run("set", "k", bytes(LENGTH)) == OK
    before = sum(transport.written for transport in cluster.net.transports)
    expected = bytearray(LENGTH)
    for place in range(20):
        assert client.run("setrange", "k", place * 1000, b"new") == b":%d\r\n" % LENGTH
        expected[place * 1000 : place * 1000 + 3] = b"new"
    assert client.run("pexpire", "k", 100_000) == b":1\r\n"
    cluster.net.until(lambda: is_everywhere(cluster, b"k", bytes(expected)))
    assert sum(transport.written for transport in cluster.net.transports) - before < LENGTH
    deadlines = {node.part.store.record(b"k").deadline for node in cluster.nodes}  # type: ignore[union-attr]
    assert len(deadlines) == 1
    assert deadlines != {0}


MORE_CHANGES = {
    "string": "expire k 999",
    "list": "lmove k k left right|linsert k before m3 x|lpop k|ltrim k 0 -2|expire k 999",
    "set": "sadd k y|smove k {k}other y|expire k 999",
    "zset": "zincrby k 1 m7|geoadd k 1 1 y|zremrangebyrank k 0 0|expire k 999",
    "stream": "xadd k maxlen ~ 99999 * f v|xclaim k g d 0 30-0|xgroup createconsumer k g e|xgroup delconsumer k g e|expire k 999",
    "hash": "hincrbyfloat k m2 1.5|hexpire k 99 fields 1 m5|hpersist k fields 1 m5|hsetex k ex 99 fields 1 y 1"
    "|hgetdel k fields 1 y",
    "expiring": "hgetex k ex 99 fields 1 m5|hsetex k px 1 fields 1 y 1|hincrby k m3 1|expire k 999",
}


@pytest.mark.medium
def test_a_small_change_encodes_and_copies_no_large_value(cluster: QuorumGroup, monkeypatch: pytest.MonkeyPatch) -> None:
    client = cluster.primary_of(b"k").client()
    peaks: list[int] = []

    def measured(function: Any) -> Any:
        def run(*arguments: Any) -> Any:
            results = []
            peaks.append(peak_bytes(lambda: results.append(function(*arguments))))
            return results[0]

        return run

    monkeypatch.setattr(QuorumFeed, "_send_next", measured(QuorumFeed._send_next))
    monkeypatch.setattr(QuorumReplica, "write", measured(QuorumReplica.write))

    def cost(line: str) -> int:
        """Return the most memory that a node needs to run, send or apply a command, in bytes."""
        peaks.clear()
        measured(client.send)(*line.split())
        stamps = [node.part.store.table.stamp_of for node in cluster.nodes]
        cluster.net.until(lambda: not client.waits and len({stamp_of(b"k") for stamp_of in stamps}) == 1)
        assert not client.replies().startswith(b"-"), line
        return max(peaks)

    costly = []
    for kind, lines in SMALL_CHANGES.items():
        client.run("del", "k")
        reference = EngineClient()
        fill(reference.run, kind, 8000 if kind == "string" else 3000)
        value = reference.session.store.peek(b"k")
        if kind == "expiring":
            for field in list(value.deadlines):
                expire_at(value, field, 1 << 45)
        cluster.primary_of(b"k").part.store.put(b"k", value)
        cost("exists k")
        requests = f"{lines}|{MORE_CHANGES[kind]}".split("|")
        # The first round may convert a value once.
        rounds = [[cost(line.replace("99 x", f"99 {number}")) for line in requests] for number in range(2)]
        costly += [(line, size) for line, size in zip(requests, rounds[1], strict=True) if size > 20_000]
    assert not costly


def test_a_new_deadline_does_not_resend_a_large_value(cluster: QuorumGroup) -> None:
    client = cluster.primary_of(b"k").client()
    assert client.run("set", "k", bytes(LENGTH)) == OK
    cluster.net.until(lambda: is_everywhere(cluster, b"k", bytes(LENGTH)))
    before = sum(transport.written for transport in cluster.net.transports)
    assert [client.run("expire", "k", 99), client.run("persist", "k")] == [b":1\r\n"] * 2
    assert sum(transport.written for transport in cluster.net.transports) - before < LENGTH


@pytest.mark.medium
@pytest.mark.parametrize("command", ["set", "rename"])
def test_large_value_gets_a_longer_quorum_timeout(cluster: QuorumGroup, command: str) -> None:
    primary = cluster.primary_of(b"k")
    assert primary.client().run("set", "l{k}", bytes(3 * MIB)) == OK
    clients = [primary.client() for _ in range(2)]
    for node in cluster.others(primary):
        # Block both replication and background sync to the replicas.
        for message_type in (QuorumWrite.TYPE, QuorumCompare.TYPE):
            handler: Any = node.peers.router.handler_for(message_type)
            handler.handle = handler.write_packed = handler.store_for = lambda *_: None
    clients[1].send(command, "l{k}", bytes(3 * MIB) if command == "set" else "m{k}")
    cluster.net.run(0.01)
    clients[0].send("set", "k", "short")
    cluster.net.until(lambda: not clients[0].waits, TIMEOUT_SECONDS)
    assert clients[0].replies().startswith(b"-UNKNOWN ")
    cluster.net.run(2)
    assert clients[1].waits
    assert primary.part.primary.large_writes == 1
    cluster.net.until(lambda: not clients[1].waits, 2)
    assert primary.part.primary.large_writes == 0
    assert clients[1].replies().startswith(b"-UNKNOWN ")


@pytest.mark.medium
def test_replica_that_cannot_apply_a_delta_gets_the_full_value(cluster: QuorumGroup) -> None:
    primary = cluster.primary_of(b"k")
    client = primary.client()
    assert client.run("set", "k", bytes(LENGTH)) == OK
    cluster.net.until(lambda: is_everywhere(cluster, b"k", bytes(LENGTH)))
    for node in cluster.others(primary):
        node.quorum.replay = None
    assert client.run("append", "k", b"x") == b":%d\r\n" % (LENGTH + 1)
    cluster.net.until(lambda: is_everywhere(cluster, b"k", bytes(LENGTH) + b"x"))
    assert not any(node.failures for node in cluster.nodes)


@pytest.mark.medium
def test_large_values_converge_despite_link_resets(cluster: QuorumGroup) -> None:
    rng = random.Random(1)
    keys = [b"k%d" % number for number in range(4)]
    client = cluster.nodes[0].client()
    model = {key: bytearray(10_000) for key in keys}
    for key in keys:
        assert client.run("set", key, bytes(10_000)) == OK
    for turn in range(120):
        key = rng.choice(keys)
        value = model[key]
        if rng.random() < 0.1:
            value[:] = rng.randbytes(10_000)
            assert client.run("set", key, bytes(value)) == OK
        elif rng.random() < 0.5:
            at, piece = rng.randrange(9000), rng.randbytes(5)
            client.run("setrange", key, at, piece)
            value[at : at + 5] = piece
        else:
            piece = rng.randbytes(3)
            client.run("append", key, piece)
            value += piece
        if turn in (40, 80):
            cluster.net.reset(cluster.nodes[1], cluster.nodes[2])
            cluster.net.reset(cluster.nodes[0], cluster.nodes[2])
    for key in keys:
        cluster.net.until(lambda key=key: is_everywhere(cluster, key, bytes(model[key])), 20)  # type: ignore[misc]
        assert client.run("get", key) == bulk(bytes(model[key]))

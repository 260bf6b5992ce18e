"""While nothing changes, the compiled core sends a quorum store's writes and counts their acks. Python handles everything else."""

from typing import TYPE_CHECKING

import pytest
from twisted.internet.defer import Deferred

from hypercache.limits import QUORUM_WINDOW_COUNT
from hypercache.replication.quorum._limits import QUORUM_TICK_SECONDS
from hypercache.replication.quorum.group_writer import GroupWriter
from hypercache.replication.quorum.guard import QuorumGuard
from hypercache.replication.quorum.manager import QuorumStores
from hypercache.replication.quorum.model.leases import Lease
from hypercache.replication.quorum.primary import QuorumPrimary
from hypercache.resp.replies import OK, bulk
from hypercache.slots import slot_of
from hypercache.wire.messages import QuorumCompare
from tests.replication.quorum.quorums import LEASE_SECONDS, Client, QuorumGroup, QuorumNode
from tests.resp.exchange import request

if TYPE_CHECKING:
    from tests.cluster.network import Network, Transport


BRIEFLY = QUORUM_TICK_SECONDS / 2


def planned(net: Network, size: int = 3, replicas: int = 0, keeps: tuple[str, ...] = ()) -> QuorumGroup:
    cluster = QuorumGroup(net, size, keeps=keeps)
    net.until(lambda: all(len(node.linked()) == size - 1 for node in cluster.nodes))
    cluster.make(replicas)
    # The first comparisons with the replicas would dissolve the groups. They begin at the first tick.
    net.run(QUORUM_TICK_SECONDS)
    net.until(lambda: not any(node.part.primary.comparer._sweeps for node in cluster.nodes))
    net.run(3 * QUORUM_TICK_SECONDS)
    assert cluster.primary_of(b"k").part.primary.groups.plan.covers([b"k"])
    return cluster


@pytest.fixture
def cluster(net: Network) -> QuorumGroup:
    return planned(net)


def write(client: Client, *commands: str) -> None:
    """Send commands as the event loop does, which schedules no dispatch for a store with a plan."""
    data = b"".join(request(*each.split()) for each in commands)
    client._replies.append(client._engine.feed(data, client._node.now_ms()))


class Delay:
    """Holds back all data from one node to some others."""

    def __init__(self, net: Network, source: QuorumNode, *targets: QuorumNode) -> None:
        self._source, self._targets = source.address, {each.address for each in targets}
        self._held: list[tuple[Transport, bytes]] = []
        net.change = self._filter

    def _filter(self, transport: Transport, data: bytes) -> list[bytes]:
        if transport.peer == self._source and transport.host in self._targets:
            self._held.append((transport, data))
            return []
        return [data]

    def end(self, target: QuorumNode) -> None:
        self._targets.remove(target.address)
        held, self._held = self._held, []
        for transport, data in held:
            transport.deliver(data)


def test_plain_writes_need_no_python_per_key_or_reply(cluster: QuorumGroup, monkeypatch: pytest.MonkeyPatch) -> None:
    primary = cluster.primary_of(b"k")
    for owner, name in ((QuorumPrimary, "changed"), (QuorumGuard, "hold"), (QuorumStores, "handle")):
        monkeypatch.delattr(owner, name)
    client = primary.client()
    write(client, "set k 1", "set {k}2 2", "hset {k}h f v", "expire k 99", "del {k}2")
    assert client.waits
    cluster.net.until(lambda: not client.waits)
    assert client.replies() == OK * 2 + b":1\r\n" * 3
    cluster.net.run(BRIEFLY)
    for node in cluster.nodes:
        assert (node.stored(b"k"), node.stored(b"{k}2")) == (b"1", None)
        assert node.part.store.slot_digest(slot_of(b"k")) == primary.part.store.slot_digest(slot_of(b"k"))
    assert not primary.part.primary.pending.count


@pytest.mark.medium
def test_with_a_log_the_core_sends_the_group_and_the_log_gets_the_keys(net: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = planned(net, keeps=("mode=log",))
    monkeypatch.delattr(GroupWriter, "_send")
    client = cluster.primary_of(b"k").client()
    write(client, "set k in-the-log")
    net.until(lambda: not client.waits)
    net.run(BRIEFLY)
    assert client.replies() == OK
    assert sum(b"in-the-log" in path.read_bytes() for path in net.directory.rglob("*") if path.is_file()) == len(cluster.nodes)


@pytest.mark.medium
@pytest.mark.parametrize(("size", "needed"), [(3, 1), (4, 2), (5, 2)])
def test_a_write_waits_for_a_majority(net: Network, size: int, needed: int) -> None:
    cluster = planned(net, size, size)
    primary = cluster.primary_of(b"k")
    client, replicas = primary.client(), cluster.others(primary)
    delay = Delay(net, primary, *replicas)
    write(client, "set k 1")
    for replica in replicas[:needed]:
        net.run(BRIEFLY / 2)
        assert client.waits
        assert primary.part.primary.pending.groups
        delay.end(replica)
    net.run(BRIEFLY / 2)
    assert client.replies() == OK


@pytest.mark.medium
def test_keys_with_different_replicas_each_need_their_own_majority(net: Network) -> None:
    cluster = planned(net, 4, 2)
    primary = cluster.primary_of(b"k")
    epochs = primary.part.primary.epochs
    keys = {epochs[slot_of(key)].acting.active[1]: key for key in (b"%d" % i for i in range(300)) if slot_of(key) in epochs}
    first, second = [node for node in cluster.nodes if node.id in keys][:2]
    client, delay = primary.client(), Delay(net, primary, second)
    write(client, *(f"set {keys[node.id].decode()} 1" for node in (first, second)))
    net.run(BRIEFLY)
    assert client.waits
    delay.end(second)
    net.run(BRIEFLY / 2)
    assert client.replies() == OK * 2
    assert [[node.stored(keys[each.id]) for each in (first, second)] for node in (first, second)] == [[b"1", None], [None, b"1"]]


@pytest.mark.medium
@pytest.mark.parametrize("seconds", [BRIEFLY, 4 * QUORUM_TICK_SECONDS], ids=["in a group", "dissolved"])
def test_a_read_waits_for_its_own_key_only(cluster: QuorumGroup, seconds: float) -> None:
    primary = cluster.primary_of(b"k")
    writer, reader, other = (primary.client() for _ in range(3))
    delay = Delay(cluster.net, primary, *cluster.others(primary))
    write(writer, "set k 1")
    cluster.net.run(seconds)
    write(reader, "get k")
    write(other, "get {k}other")
    assert (writer.waits, reader.waits, other.replies()) == (True, True, b"$-1\r\n")
    delay.end(cluster.others(primary)[0])
    cluster.net.until(lambda: not reader.waits)
    assert (writer.replies(), reader.replies()) == (OK, bulk(b"1"))


@pytest.mark.medium
def test_a_lagging_replica_gets_a_limited_number_of_messages_and_then_catches_up(cluster: QuorumGroup) -> None:
    primary = cluster.primary_of(b"k")
    client, lagging = primary.client(), cluster.others(primary)[0]
    delay = Delay(cluster.net, primary, lagging)
    for number in range(2 * QUORUM_WINDOW_COUNT):
        write(client, f"set {{k}}{number} 1")
        cluster.net.until(lambda: not client.waits)
    assert len(primary.part.primary.feed_to(lagging.id).window) == QUORUM_WINDOW_COUNT
    delay.end(lagging)
    cluster.net.run(3 * QUORUM_TICK_SECONDS)
    assert lagging.part.store.count_in_slot(slot_of(b"k")) == 2 * QUORUM_WINDOW_COUNT


@pytest.mark.medium
def test_a_refusal_is_no_ack_and_the_keys_are_sent_again(cluster: QuorumGroup) -> None:
    primary = cluster.primary_of(b"k")
    client, replicas = primary.client(), cluster.others(primary)
    for node in replicas:
        node.quorum.version += 1
    write(client, "set k 1")
    cluster.net.run(BRIEFLY)
    assert client.waits
    assert [node.stored(b"k") for node in replicas] == [None, None]
    for node in replicas:
        node.quorum.version -= 1
    cluster.net.until(lambda: not client.waits and all(node.stored(b"k") for node in replicas))
    assert client.replies() == OK


@pytest.mark.medium
def test_a_replica_that_refuses_after_the_majority_gets_the_keys_again(cluster: QuorumGroup) -> None:
    primary = cluster.primary_of(b"k")
    client, late = primary.client(), cluster.others(primary)[0]
    delay = Delay(cluster.net, primary, late)
    write(client, "set k 1")
    cluster.net.until(lambda: not client.waits)
    late.quorum.version += 1
    delay.end(late)
    late.quorum.version -= 1
    assert late.stored(b"k") is None
    cluster.net.run(3 * QUORUM_TICK_SECONDS)
    assert late.stored(b"k") == b"1"


@pytest.mark.medium
@pytest.mark.parametrize("obstacle", ["none", "no lease", "pause", "halted", "full"])
def test_each_command_is_admitted_anew(cluster: QuorumGroup, obstacle: str, monkeypatch: pytest.MonkeyPatch) -> None:
    primary = cluster.primary_of(b"k")
    # The primary keeps the state of forwarded commands between messages, as the event loop does for a client.
    client = cluster.others(primary)[0].client()
    # The first message on a link has a flag, and goes to Python.
    assert [client.run("set", "k", 1) for _ in range(2)] == [OK, OK]
    if obstacle == "none":
        primary.quorum.serves_all = None
    elif obstacle == "no lease":
        primary.quorum.lease.until -= 2 * LEASE_SECONDS
        monkeypatch.setattr(Lease, "granted", lambda *_: None)
    elif obstacle == "pause":
        primary.quorum.pause.pause(99)
    elif obstacle == "halted":
        primary.router.halted = "CLUSTERDOWN halted"
    else:
        pending = primary.part.primary.pending
        pending.count = pending._keys_max
    write(client, "set k 2")
    cluster.net.run(BRIEFLY)
    assert primary.stored(b"k") == (b"2" if obstacle == "none" else b"1")


def test_a_change_of_an_epoch_withdraws_the_plan_and_earlier_acks_do_not_count(cluster: QuorumGroup) -> None:
    primary = cluster.primary_of(b"k")
    client, (restarted, other) = primary.client(), cluster.others(primary)
    delay = Delay(cluster.net, primary, restarted, other)
    write(client, "set k 1")
    primary.part.primary.lost(restarted.id)
    assert primary.part.store.table.quorum_plan is None
    handler = restarted.peers.router.handler_for(QuorumCompare.TYPE)
    handler.handle = lambda *_: Deferred()
    delay.end(restarted)
    write(primary.client(), "set {k}2 1")
    cluster.net.run(3 * QUORUM_TICK_SECONDS)
    assert restarted.stored(b"k") == b"1"
    assert client.waits
    assert not primary.part.primary.groups.plan.covers([b"k"])
    delay.end(other)
    cluster.net.until(lambda: not client.waits)
    assert client.replies() == OK

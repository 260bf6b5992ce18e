"""Quorum stores on full nodes with an in-memory network and clock (consistency.md, rules 1 to 4, 9, 12)."""

from typing import TYPE_CHECKING, Any
from unittest.mock import patch

import pytest

from hypercache.changes.apply import NOT_A_MEMBER
from hypercache.cluster_state.commands import CreateStore, DropStore, SetMemberState, SetWeight
from hypercache.cluster_state.state import MemberState
from hypercache.replication.quorum.records import PackedWrite
from hypercache.slots import SLOTS, slot_of
from hypercache.wire import ErrorCode, Extension
from hypercache.wire.messages import ComparedSlots, GenericError, QuorumCompare, QuorumCompared, QuorumWrite, ReplicateData
from tests.cluster.network import Network
from tests.replication.quorum.quorums import LEASE_SECONDS, STORE, TIMEOUT_SECONDS, QuorumGroup, QuorumNode

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture
def cluster(net: Network) -> QuorumGroup:
    cluster = QuorumGroup(net)
    cluster.make()
    return cluster


@pytest.fixture(scope="module")
def whole(tmp_path_factory: pytest.TempPathFactory) -> Iterator[QuorumGroup]:
    """Cluster shared by the tests that inject no faults."""
    network = Network(tmp_path_factory.mktemp("whole"))
    cluster = QuorumGroup(network)
    cluster.make()
    yield cluster
    network.close()


def persisted_by(cluster: QuorumGroup, key: bytes, value: bytes) -> int:
    """Return how many nodes hold a value."""
    return sum(node.clock.alive and node.stored(key) == value for node in cluster.nodes)


def test_new_store_serves_every_key_through_every_node(whole: QuorumGroup) -> None:
    clients = [node.client() for node in whole.nodes]
    for number in range(30):
        assert clients[number % 3].run("set", f"key:{number}", number) == b"+OK\r\n"
    for number in range(30):
        shown = str(number)
        assert clients[(number + 1) % 3].run("get", f"key:{number}") == f"${len(shown)}\r\n{shown}\r\n".encode()
    assert clients[0].run("mget", "key:1", "key:2", "none") == b"*3\r\n$1\r\n1\r\n$1\r\n2\r\n$-1\r\n"
    assert clients[0].run("dbsize") == b":30\r\n"
    assert clients[1].run("flushdb") == b"+OK\r\n"
    assert clients[2].run("dbsize") == b":0\r\n"
    assert clients[0].run("get", "key:3") == b"$-1\r\n"
    assert clients[0].run("set", "key:3", "new") == b"+OK\r\n"
    assert clients[2].run("keys", "*") == b"*1\r\n$5\r\nkey:3\r\n"
    assert not any(node.failures for node in whole.nodes)


@pytest.mark.medium
def test_a_write_is_answered_when_a_majority_has_it(cluster: QuorumGroup) -> None:
    primary = cluster.primary_of(b"k")
    one, other = cluster.others(primary)
    cluster.net.cut(primary, other)
    assert primary.client().run("set", "k", "v") == b"+OK\r\n"
    assert (one.stored(b"k"), other.stored(b"k")) == (b"v", None)


def test_write_without_a_majority_blocks_its_reply_and_reads_of_its_key(cluster: QuorumGroup) -> None:
    primary = cluster.primary_of(b"k")
    assert primary.client().run("set", "k", "old") == b"+OK\r\n"
    cluster.cut(primary)
    writer, reader, other = primary.client(), primary.client(), primary.client()
    writer.send("set", "k", "new")
    reader.send("get", "k")
    cluster.net.run(0.5)
    # The reader sees neither the unreplicated value nor the older one.
    assert (writer.replies(), reader.replies()) == (b"", b"")
    # A key with no pending write is served while the lease is valid.
    assert other.run("get", "{k}other", seconds=0.1) == b"$-1\r\n"


@pytest.mark.medium
def test_timed_out_write_gets_unknown_and_read_gets_tryagain(cluster: QuorumGroup) -> None:
    primary = cluster.primary_of(b"k")
    cluster.cut(primary)
    writer, reader = primary.client(), primary.client()
    writer.send("set", "k", "new")
    reader.send("get", "k")
    cluster.net.run(TIMEOUT_SECONDS)
    assert writer.replies().startswith(b"-UNKNOWN ")
    assert reader.replies().startswith(b"-TRYAGAIN")
    assert primary.stored(b"k") == b"new"
    cluster.net.heal()
    cluster.settle()
    cluster.served()
    # The write may or may not have survived. The first read decides.
    assert cluster.primary_of(b"k").client().run("get", "k") in (b"$3\r\nnew\r\n", b"$-1\r\n")


def test_pending_write_succeeds_if_the_partition_heals_in_time(cluster: QuorumGroup) -> None:
    primary = cluster.primary_of(b"k")
    cluster.cut(primary)
    writer = primary.client()
    writer.send("set", "k", "new")
    cluster.net.run(0.3)
    cluster.net.heal()
    for other in cluster.others(primary):
        cluster.net.reset(primary, other)
    cluster.net.until(lambda: not writer.waits, TIMEOUT_SECONDS)
    assert writer.replies() == b"+OK\r\n"
    assert persisted_by(cluster, b"k", b"new") >= 2


@pytest.mark.medium
def test_partitioned_primary_serves_no_stale_read_after_failover(cluster: QuorumGroup) -> None:
    primary = cluster.primary_of(b"k")
    assert primary.client().run("set", "k", "old") == b"+OK\r\n"
    old = primary.client()
    cluster.cut(primary)
    seen: list[bytes] = []
    written = False
    while not written:
        # A write with an unknown outcome closes the connection.
        writer = cluster.others(primary)[0].client()
        writer.send("set", "k", "new")
        while writer.waits:
            reader = primary.client()
            reader.send("get", "k")
            cluster.net.run(0.05)
            seen.append(reader.replies())
        written = writer.replies() == b"+OK\r\n"
        assert len(seen) < 1000
    assert b"$3\r\nold\r\n" in seen
    # Once the majority side has written, the old primary serves no reads.
    assert b"old" not in old.replies()
    old.send("get", "k")
    cluster.net.run(TIMEOUT_SECONDS + 1)
    assert b"old" not in old.replies()


@pytest.mark.medium
def test_successor_waits_for_the_former_primary_lease_to_expire(cluster: QuorumGroup) -> None:
    leader = next(node for node in cluster.nodes if node.leads)
    primary = cluster.others(leader)[0]
    key = next(b"k%d" % number for number in range(100) if cluster.primary_of(b"k%d" % number) is primary)
    slot = slot_of(key)
    cluster.net.run(1)
    cluster.cut(primary)
    # The primary is marked down while its lease is valid, and does not learn of it.
    assert leader.propose(SetMemberState(primary.id, MemberState.DOWN)).ok
    assert primary.quorum.holds_lease()
    others = cluster.others(primary)
    cluster.net.until(lambda: any(node.part.primary.owned[slot] for node in others), 20)
    # It waits for the rest of that lease and the margin, and not for a whole lease from now.
    assert 0.1 * LEASE_SECONDS <= cluster.net.clock.seconds() - primary.quorum.lease.until < 0.1 * LEASE_SECONDS + 0.15


@pytest.mark.medium
def test_successor_skips_the_lease_wait_after_a_step_down(cluster: QuorumGroup) -> None:
    primary = next(node for node in cluster.nodes if not node.leads)
    slot = next(slot for slot in range(SLOTS) if primary.part.primary.owned[slot])
    primary.control.step_back()
    cluster.net.until(lambda: any(node.part.primary.owned[slot] for node in cluster.others(primary)), LEASE_SECONDS / 2)
    assert not primary.part.primary.owned[slot]


@pytest.mark.medium
def test_replica_that_skips_a_ring_version_syncs_with_unchanged_primaries(cluster: QuorumGroup) -> None:
    leader = next(node for node in cluster.nodes if node.leads)
    replica = cluster.others(leader)[0]
    cluster.net.until(lambda: all(replica.part.synced.proven), 10)
    version = replica.quorum.version
    # The replica never sees this version, as if a snapshot had covered it.
    with patch.object(replica.quorum, "applied"):
        assert leader.propose(CreateStore("skipped", "quorum", 0)).ok
        cluster.net.until(lambda: replica.cluster_state.ring_version > version, 10)
    assert leader.propose(CreateStore("seen", "quorum", 0)).ok
    cluster.net.until(lambda: replica.quorum.version > version, 10)
    assert not all(replica.part.synced.proven)
    cluster.net.until(lambda: all(replica.part.synced.proven) and replica.quorum.is_in_sync(), 10)


@pytest.mark.medium
def test_acknowledged_writes_survive_the_loss_of_their_primary(cluster: QuorumGroup) -> None:
    client = cluster.nodes[0].client()
    for number in range(60):
        assert client.run("set", f"key:{number}", number) == b"+OK\r\n"
    assert client.run("del", "key:7") == b":1\r\n"
    victim = next(node for node in cluster.nodes[1:])
    victim.kill()
    cluster.served(30)
    for node in cluster.others(victim):
        client = node.client()
        for number in range(60):
            shown = str(number)
            expected = b"$-1\r\n" if number == 7 else f"${len(shown)}\r\n{shown}\r\n".encode()
            assert client.run("get", f"key:{number}") == expected


@pytest.mark.medium
def test_restarted_replica_counts_only_after_it_has_caught_up(cluster: QuorumGroup) -> None:
    client = cluster.nodes[0].client()
    for number in range(60):
        assert client.run("set", f"key:{number}", number) == b"+OK\r\n"
    victim = cluster.nodes[2]
    victim.kill()
    cluster.net.run(0.2)
    again = cluster.add(3)
    keys = [b"key:%d" % number for number in range(60)]
    cluster.net.until(lambda: STORE in again.quorum.stores, 20)
    part = again.part
    assert not any(part.synced.epoch_of(slot) for slot in map(slot_of, keys))
    while not all(part.synced.epoch_of(slot) for slot in map(slot_of, keys)):
        cluster.net.run(0.01)
        for number, key in enumerate(keys):
            # A slot is in sync only once it has all its records.
            assert not part.synced.epoch_of(slot_of(key)) or again.stored(key) == b"%d" % number
    cluster.settle()
    cluster.served()
    assert all(part.synced.epoch_of(slot) for slot in range(SLOTS))
    assert [again.stored(b"key:%d" % number) for number in range(60)] == [b"%d" % number for number in range(60)]


@pytest.mark.medium
def test_slot_lost_by_a_majority_is_served_only_by_its_surviving_primary(cluster: QuorumGroup) -> None:
    client = cluster.nodes[0].client()
    mine = next(b"m%d" % number for number in range(100) if cluster.primary_of(b"m%d" % number) is cluster.nodes[0])
    remote = next(b"t%d" % number for number in range(100) if cluster.primary_of(b"t%d" % number) is cluster.nodes[1])
    for key in (mine, remote):
        assert client.run("set", key, "v") == b"+OK\r\n"
    served = sum(cluster.nodes[0].part.primary.owned)
    for number in (2, 3):
        cluster.nodes[number - 1].kill()
    cluster.net.run(0.1)
    for number in (2, 3):
        cluster.add(number)
    # Only one of three nodes kept its data. It knows all writes to its own slots, but not those the other two acknowledged.
    cluster.net.run(20)
    assert cluster.serving() == served
    assert cluster.nodes[1].client().run("get", mine) == b"$1\r\nv\r\n"
    assert sum(node.quorum.stats()["quorum_lost"] for node in cluster.nodes) == SLOTS - served
    for node in cluster.nodes:
        # Every node's error names the recovery command.
        refused = node.client().run("get", remote)
        assert refused.startswith(b"-CLUSTERDOWN 2 of the 3 replicas of hash slot %d have started again" % slot_of(remote))
        assert refused.endswith(b"HYPERCACHE.STORE RECOVER sure ACCEPT-LOSS\r\n")


@pytest.mark.medium
def test_accept_loss_serves_the_remaining_data(cluster: QuorumGroup) -> None:
    client = cluster.nodes[0].client()
    for number in range(30):
        assert client.run("set", f"key:{number}", number) == b"+OK\r\n"
    for number in (2, 3):
        cluster.nodes[number - 1].kill()
    cluster.net.run(0.1)
    for number in (2, 3):
        cluster.add(number)
    cluster.net.run(10)
    assert cluster.serving() < SLOTS
    refused = cluster.nodes[0].client().run("hypercache.store", "recover", STORE, "please")
    assert refused.startswith(b"-ERR acknowledged writes may be lost")
    assert cluster.nodes[0].client().run("hypercache.store", "recover", STORE, "accept-loss") == b"+OK\r\n"
    cluster.served()
    for number in range(30):
        # The node that was not restarted had a copy of every key.
        shown = str(number)
        assert cluster.nodes[1].client().run("get", f"key:{number}") == f"${len(shown)}\r\n{shown}\r\n".encode()
    assert cluster.nodes[0].client().run("hypercache.store", "recover", "none", "accept-loss").startswith(b"-ERR no such store")


def test_value_larger_than_a_frame_is_rejected_before_the_write(whole: QuorumGroup) -> None:
    for node in whole.nodes:
        node.quorum.value_max = 1000
    client = whole.nodes[0].client()
    assert client.run("set", "k", "x" * 1001).startswith(b"-ERR a value of a store of level quorum has at most 1000 bytes")
    assert client.run("set", "k", "x" * 900) == b"+OK\r\n"
    assert client.run("append", "k", "x" * 200).startswith(b"-ERR")
    assert client.run("setrange", "k", 2000, "x").startswith(b"-ERR")
    assert client.run("strlen", "k") == b":900\r\n"
    for node in whole.nodes:
        node.quorum.value_max = 1 << 20


def test_value_size_limit_applies_to_compiled_commands(whole: QuorumGroup) -> None:
    for node in whole.nodes:
        node.quorum.value_max = 2_000_000
    client = whole.nodes[0].client()
    assert client.run("set", "k", "x" * 2_000_001).startswith(b"-ERR a value of a store of level quorum has at most 2000000 bytes")
    assert client.run("set", "k", "x" * 1_999_900) == b"+OK\r\n"
    assert client.run("append", "k", "x" * 200).startswith(b"-ERR")
    assert client.run("setrange", "k", 3_000_000, "x").startswith(b"-ERR")
    assert client.run("strlen", "k") == b":1999900\r\n"
    for node in whole.nodes:
        node.quorum.value_max = 1 << 30


def test_expiry_is_a_write_of_the_primary(cluster: QuorumGroup) -> None:
    primary = cluster.primary_of(b"k")
    assert primary.client().run("set", "k", "v", "px", 500) == b"+OK\r\n"
    cluster.net.until(lambda: persisted_by(cluster, b"k", b"v") == 3)
    cluster.cut(primary)
    cluster.net.run(0.7)
    reader = primary.client()
    reader.send("get", "k")
    cluster.net.run(0.2)
    # No reader sees the key gone before the deletion is replicated, and no replica drops it independently.
    assert reader.replies() == b""
    assert [other.stored(b"k") for other in cluster.others(primary)] == [b"v", b"v"]


def test_keys_expire_on_all_nodes_without_being_read(whole: QuorumGroup) -> None:
    client = whole.nodes[0].client()
    for number in range(20):
        assert client.run("set", f"key:{number}", number, "px", 300) == b"+OK\r\n"
    whole.net.until(lambda: not any(node.stored(b"key:%d" % number) for node in whole.nodes for number in range(20)))
    assert client.run("get", "key:3") == b"$-1\r\n"


@pytest.mark.medium
def test_joining_node_has_all_data_before_it_enters_the_ring(cluster: QuorumGroup) -> None:
    client = cluster.nodes[0].client()
    for number in range(60):
        assert client.run("set", f"key:{number}", number) == b"+OK\r\n"
    newcomer = cluster.add()
    written = 60
    state = cluster.nodes[0].cluster_state
    while newcomer.id not in {each.node_id for each in state.ring}:
        assert client.run("set", f"key:{written}", written) == b"+OK\r\n"
        written += 1
        cluster.net.run(0.05)
        state = cluster.nodes[0].cluster_state
        assert written < 1000
    cluster.settle()
    cluster.served()
    for number in range(written):
        key = b"key:%d" % number
        # Each key is already present on its primary.
        assert cluster.primary_of(key).stored(key) == b"%d" % number
        assert persisted_by(cluster, key, b"%d" % number) >= 2
    assert 0 < sum(newcomer.part.primary.owned) < SLOTS


@pytest.mark.medium
def test_draining_a_node_loses_no_data(net: Network) -> None:
    cluster = QuorumGroup(net, 4)
    cluster.make()
    client = cluster.nodes[0].client()
    for number in range(60):
        assert client.run("set", f"key:{number}", number) == b"+OK\r\n"
    drained = cluster.nodes[3]
    leader = next(node for node in cluster.nodes if node.leads)
    assert leader.propose(SetWeight(drained.id, 0)).ok
    net.until(lambda: drained.id not in {each.node_id for each in leader.cluster_state.ring}, 30)
    net.until(lambda: cluster.serving() == SLOTS, 20)
    drained.kill()
    net.run(0.5)
    for number in range(60):
        shown = str(number)
        assert client.run("get", f"key:{number}") == f"${len(shown)}\r\n{shown}\r\n".encode()


@pytest.mark.medium
def test_plan_waits_until_every_primary_is_ready(net: Network) -> None:
    cluster = QuorumGroup(net)
    cluster.make(replicas=1)
    leader, one, other = cluster.nodes
    client = leader.client()
    for number in range(60):
        assert client.run("set", f"key:{number}", number) == b"+OK\r\n"
    newcomer = cluster.add()
    # One primary cannot reach the new node, so it cannot sync it.
    cluster.net.cut(one, newcomer)
    cluster.net.run(12)
    assert leader.cluster_state.plan is not None
    assert (one.quorum.unready(0) > 0, other.quorum.unready(0)) == (True, 0)
    cluster.net.heal()
    cluster.net.until(lambda: newcomer.id in {each.node_id for each in leader.cluster_state.ring}, 20)


def test_recreated_store_is_empty(whole: QuorumGroup) -> None:
    assert whole.nodes[0].client().run("set", "k", "v") == b"+OK\r\n"
    leader = next(node for node in whole.nodes if node.leads)
    assert leader.propose(DropStore(STORE)).ok
    whole.net.until(lambda: not any(node.quorum.stores for node in whole.nodes))
    whole.make()
    assert whole.nodes[1].client().run("get", "k") == b"$-1\r\n"
    assert whole.nodes[1].client().run("set", "k", "w") == b"+OK\r\n"


@pytest.mark.medium
def test_node_that_missed_a_flush_resurrects_no_keys(cluster: QuorumGroup) -> None:
    leader = next(node for node in cluster.nodes if node.leads)
    away, door = cluster.others(leader)
    client = door.client()
    for number in range(20):
        assert client.run("set", f"key:{number}", number) == b"+OK\r\n"
    cluster.net.until(lambda: persisted_by(cluster, b"key:3", b"3") == 3)
    stale, writer = away.client(), away.client()
    cluster.cut(away)
    others = (leader, door)
    cluster.net.until(lambda: sum(sum(node.part.primary.owned) for node in others) == SLOTS, 30)
    assert client.run("flushall") == b"+OK\r\n"
    stale.send("get", "key:3")
    writer.send("set", "key:4", "lost")
    # After the loss of its link, the write waits for another timeout.
    cluster.net.until(lambda: not stale.waits and not writer.waits, 2 * TIMEOUT_SECONDS)
    assert stale.replies().startswith(b"-CLUSTERDOWN")
    assert writer.replies().startswith(b"-UNKNOWN")
    assert client.run("set", "key:5", "new") == b"+OK\r\n"
    cluster.net.heal()
    cluster.settle()
    cluster.served()
    assert away.client().run("keys", "*") == b"*1\r\n$5\r\nkey:5\r\n"
    assert not any(node.stored(b"key:3") for node in cluster.nodes)


def test_replicated_write_without_a_view_is_rejected(whole: QuorumGroup) -> None:
    one: QuorumNode = whole.nodes[0]
    applier = one.parts.data.sharding.applier
    message = ReplicateData(1, 0, STORE, b"other", b"v")
    stamp = one.part.store.next_stamp()
    assert applier.apply(message, Extension(stamp=stamp), one.now_ms()) == NOT_A_MEMBER
    assert one.stored(b"other") is None


@pytest.mark.parametrize(("slots", "digests"), [(b"\0\1\0\2", 1), (b"\0\1", 2), (b"\x40\0", 1), (b"\xff\xff", 1)])
def test_invalid_slots_and_mismatched_digest_counts_are_rejected(whole: QuorumGroup, slots: bytes, digests: int) -> None:
    one, other = whole.nodes[:2]
    message = QuorumCompare(one.quorum.version, STORE, (ComparedSlots(0, False, slots, bytes(8 * digests)),))
    refused = one.quorum.handle("compare", other.id, message)
    assert isinstance(refused, GenericError)
    assert refused.error_code == ErrorCode.MALFORMED_MESSAGE


@pytest.mark.medium
def test_a_lease_is_renewed_in_time_and_ends_without_the_leader(cluster: QuorumGroup) -> None:
    for _ in range(50):
        cluster.net.run(0.2)
        assert cluster.leased()
    follower = next(node for node in cluster.nodes if not node.leads)
    cluster.cut(follower)
    cluster.net.run(LEASE_SECONDS + 0.1)
    assert not follower.quorum.holds_lease()


def test_request_is_answered_only_under_the_sender_ring_version(whole: QuorumGroup) -> None:
    one, other = whole.nodes[:2]
    version = one.quorum.version

    def asked(view: int) -> Any:
        return one.quorum.handle("compare", other.id, QuorumCompare(view, STORE, (ComparedSlots(0, False, b"\0\1", bytes(8)),)))

    assert isinstance(asked(version), QuorumCompared)
    refused = asked(version - 1)
    assert isinstance(refused, GenericError)
    assert refused.error_code == ErrorCode.STALE_RING
    # A request for a future version waits until that version is applied.
    answers: list[Any] = []
    asked(version + 1).addCallback(answers.append)
    whole.net.run(0.2)
    assert answers == []
    leader = next(node for node in whole.nodes if node.leads)
    assert leader.propose(CreateStore("more", "quorum")).ok
    whole.net.until(lambda: answers)
    assert isinstance(answers[0], QuorumCompared)
    # The request fails if that version never arrives.
    late = asked(version + 9)
    late.addCallback(answers.append)
    whole.net.run(3)
    assert isinstance(answers[1], GenericError)


@pytest.mark.medium
def test_multi_key_command_is_replicated_atomically(cluster: QuorumGroup) -> None:
    home = cluster.primary_of(b"{t}")
    told: list[tuple[int, dict[bytes, bytes]]] = []
    ask = home.part.primary.request

    def asked(node_id: int, message: Any, sink: Any) -> bool:
        write = message.unpacked() if isinstance(message, PackedWrite) else message
        if isinstance(write, QuorumWrite):
            told.append((node_id, {record.key: record.value for record in write.records}))
        return bool(ask(node_id, message, sink))

    home.part.primary.request = asked
    writers = [home.client() for _ in range(20)]
    names = [b"{t}%d" % number for number in range(700)]
    for number, writer in enumerate(writers):
        # Exceed the batch limits by count and by bytes, while other keys are also written.
        writer.send("mset", *[part for name in names for part in (name, b"%d" % number * 300)])
        writer.send("set", b"other%d" % number, "v")
    cluster.net.until(lambda: not any(writer.waits for writer in writers))
    held: dict[int, dict[bytes, bytes]] = {}
    for node_id, records in told:
        held.setdefault(node_id, {}).update(records)
        assert len({held[node_id].get(name) for name in names}) == 1
    assert len(held) == 2


@pytest.mark.medium
def test_forwarded_commands_are_not_batched_while_a_slot_may_lack_a_majority(net: Network) -> None:
    cluster = QuorumGroup(net)
    cluster.make(replicas=2)
    node = cluster.nodes[0]
    session = node.client().session
    net.until(lambda: any(node.router.guarded_fast_path_primaries(session)), 1)
    net.cut(node, cluster.nodes[2])
    net.reset(node, cluster.nodes[2])
    net.until(lambda: not any(node.router.guarded_fast_path_primaries(session)), 0.5)
    assert node.quorum.holds_lease()

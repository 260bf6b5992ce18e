"""Partitions that heal before the majority has marked the other side down (consistency.md, rule 21)."""

from itertools import count

import pytest

from hypercache.slots import slot_of
from hypercache.testing.cluster.episodes import long_script
from hypercache.testing.cluster.raft_log import ELECTION_SECONDS
from tests.harness.simulated import SimulatedCluster

pytestmark = [pytest.mark.deterministic]

MAJORITY = [b"majority", b"majority", None]
MERGED = [b"majority", b"minority", b"minority"]


def started(size=3, *settings):
    cluster = SimulatedCluster(size, "resp.databases=1", "cluster.sharding=on", *settings)
    cluster.world.log.election_seconds = 4.0, 4.1
    cluster.run(2.0)
    return cluster


def holders_of(cluster, key):
    return cluster.node(1).sharding.ring.committed.holders(slot_of(key), 3)


def keys_of(cluster, *holders):
    """Return three keys of a slot whose replica list begins with these nodes."""
    tag = next(tag for each in count() if holders_of(cluster, tag := b"%d" % each)[: len(holders)] == holders)
    return [b"{%b}%d" % (tag, number) for number in range(3)]


def is_cut_off(cluster, number):
    return bool(cluster.node(number).sharding.ring.suspects)


def cut_off(cluster, *minority):
    """Separate some nodes from the others. They include the leader, so that the others have to wait for an election."""
    cluster.partition(minority, [each for each in cluster.world.hosts if each not in minority])
    cluster.wait(lambda: all(is_cut_off(cluster, each) for each in minority))


def write_on_both_sides(cluster, keys, majority):
    assert cluster.ask(majority, "MSET", keys[0], "majority", keys[1], "majority") == b"OK"
    cluster.run(0.01)
    assert cluster.ask(1, "MSET", keys[1], "minority", keys[2], "minority") == b"OK"


def heal_in_time(cluster):
    assert all(member.may_be_primary for member in cluster.state.members.values())
    cluster.heal()


def copies(cluster, keys):
    """Let the cluster settle, and return what each replica of the keys has."""
    cluster.run(10.0)
    assert all(member.may_be_primary for member in cluster.state.members.values())
    assert all(cluster.node(each).sharding.serving.texts() == {} for each in cluster.running())
    assert not any(peer.is_withheld for each in cluster.running() for peer in peers_of(cluster, each).values())
    records = [map(cluster.node(each).keyspace.stores["default"].record, keys) for each in holders_of(cluster, keys[0])]
    return [[record and record.value for record in each] for each in records]


def peers_of(cluster, number):
    return cluster.node(number).sharding.replication.replicator.peers


def failovers(cluster):
    """Return a list that gets the id of each node that fails over from now on."""
    failed = []
    cluster.node(3).sharding.replication.failover.finished.append(lambda node_id, in_sync: failed.append(node_id))
    return failed


@pytest.mark.parametrize("links", ["stay", "are reset"])
@pytest.mark.parametrize("outbox", [100_000, 1], ids=["hints", "overflow"])
def test_the_transaction_of_the_majority_wins(links, outbox):
    cluster = started(3, f"replication.outbox={outbox}")
    keys, plain, failed = keys_of(cluster, 2), cluster.key_of(2), failovers(cluster)
    cut_off(cluster, 1)
    write_on_both_sides(cluster, keys, 2)
    assert cluster.ask(1, "SET", plain, "merged") == b"OK"
    for other in (2, 3) if links == "are reset" else ():
        cluster.world.wires.reset(1, other)
    heal_in_time(cluster)
    assert copies(cluster, keys) == [MAJORITY] * 3
    assert cluster.ask(3, "GET", plain) == b"merged"
    assert not failed


def test_a_node_shows_none_of_its_successors_writes_among_its_own():
    cluster = started()
    keys = keys_of(cluster, 1)
    cut_off(cluster, 1)
    cluster.wait(lambda: not cluster.state.members[1].is_alive)
    cluster.run(0.5)
    write_on_both_sides(cluster, keys, 2)
    cluster.heal()
    cluster.world.log.lagging.add(1)
    cluster.wait(lambda: peers_of(cluster, 1)[2].link and not is_cut_off(cluster, 1))
    cluster.run(1.0)
    assert cluster.ask(1, "MGET", *keys) == [None, b"minority", b"minority"]
    cluster.world.log.lagging.clear()
    assert copies(cluster, keys) == [MAJORITY] * 3


def test_no_reader_sees_parts_of_both_transactions():
    cluster = started()
    keys = keys_of(cluster, 2)
    cut_off(cluster, 1)
    write_on_both_sides(cluster, keys, 2)
    heal_in_time(cluster)
    clients = [cluster.client(number) for number in (1, 2, 3, 1, 2, 3)]
    for client in clients[3:]:
        assert client.ask("READONLY") == b"OK"
    for _ in range(250):
        for client in clients:
            client.send("MGET", *keys)
        cluster.run(0.02)
    seen = [{tuple(each) for each in client.replies} for client in clients]
    assert seen == [{tuple(MAJORITY), (None, b"minority", b"minority")}, {tuple(MAJORITY)}, {tuple(MAJORITY)}] * 2


def test_a_write_after_the_partition_is_kept():
    cluster = started(3, "cluster.forward_timeout=20")
    keys, own = keys_of(cluster, 2), keys_of(cluster, 1)
    cut_off(cluster, 1)
    write_on_both_sides(cluster, keys, 2)
    heal_in_time(cluster)
    cluster.wait(lambda: not is_cut_off(cluster, 1))
    assert "minority writes" not in cluster.node(1).sharding.serving.texts()
    assert cluster.ask(1, "MSET", own[0], "later", own[1], "later") == b"OK"
    assert copies(cluster, own) == [[b"later", b"later", None]] * 3


@pytest.mark.parametrize("links", ["stay", "are reset"])
@pytest.mark.parametrize("seconds", [0.05, 0.2])
def test_the_writes_that_the_majority_forwards_right_after_the_partition_are_kept(links, seconds):
    cluster = started(3, "cluster.forward_timeout=20")
    keys, own = keys_of(cluster, 2), keys_of(cluster, 1)
    cut_off(cluster, 1)
    write_on_both_sides(cluster, keys, 2)
    for other in (2, 3) if links == "are reset" else ():
        cluster.world.wires.reset(1, other)
    cluster.run(seconds)
    heal_in_time(cluster)
    replies = []
    for _ in range(50):
        replies.append(cluster.send(2, "INCR", own[0]))
        cluster.run(0.02)
    (value,) = copies(cluster, own[:1])[0]
    counts = [reply for (reply,) in replies if isinstance(reply, int)]
    assert sorted(counts) == list(range(1, int(value) + 1))


def test_two_nodes_of_five_replicate_to_each_other_and_both_lose():
    cluster = started(5)
    keys, failed = keys_of(cluster, 3, 1, 2), failovers(cluster)
    cut_off(cluster, 1, 2)
    write_on_both_sides(cluster, keys, 3)
    cluster.run(0.3)
    assert cluster.node(2).keyspace.stores["default"].record(keys[2]).value == b"minority"
    heal_in_time(cluster)
    assert copies(cluster, keys) == [MAJORITY] * 3
    assert not failed


def test_a_node_that_is_not_in_sync_gets_no_minority_writes():
    cluster = started(5)
    keys = keys_of(cluster, 3, 1, 2)
    cluster.kill(2, durable=True)
    cluster.wait(lambda: not cluster.state.members[2].is_alive)
    cluster.run(0.5)
    cluster.partition([1, 2], [3, 4, 5])
    cluster.world.log.election_seconds = 8.0, 8.1
    cluster.start(2)
    cut_off(cluster, 1, 2)
    write_on_both_sides(cluster, keys, 3)
    cluster.run(1.0)
    assert cluster.node(2).keyspace.stores["default"].record(keys[2]) is None
    cluster.heal()
    assert copies(cluster, keys) == [MAJORITY] * 3


def test_a_script_that_outlasts_the_partition_loses_too():
    cluster = started()
    keys = keys_of(cluster, 2)
    cut_off(cluster, 1)
    assert cluster.ask(2, "MSET", keys[0], "majority", keys[1], "majority") == b"OK"
    replies = cluster.send(1, *long_script(keys[1:], b"minority", 0.9))
    cluster.run(0.05)
    heal_in_time(cluster)
    cluster.wait(lambda: not is_cut_off(cluster, 1))
    assert not replies
    assert copies(cluster, keys) == [MAJORITY] * 3


def test_one_member_that_has_had_a_majority_outweighs_one_that_has_stalled():
    cluster = started()
    keys = keys_of(cluster, 2)
    cut_off(cluster, 1)
    write_on_both_sides(cluster, keys, 2)
    heal_in_time(cluster)
    cluster.pause(3)
    cluster.run(1.2)
    cluster.resume(3)
    assert copies(cluster, keys) == [MAJORITY] * 3


def test_a_node_that_reaches_both_sides_gets_no_minority_writes():
    cluster = started(5, "cluster.relay=false")
    keys = keys_of(cluster, 3, 1, 2)
    cluster.partition([1], [3, 4, 5])
    cluster.wait(lambda: is_cut_off(cluster, 1))
    write_on_both_sides(cluster, keys, 3)
    cluster.run(0.3)
    heal_in_time(cluster)
    assert copies(cluster, keys) == [MAJORITY] * 3


def test_a_minority_that_writes_only_plain_keys_is_not_failed_over():
    cluster = started(5)
    key, failed = next(key for each in count() if 1 in holders_of(cluster, key := b"key%d" % each)[1:]), failovers(cluster)
    cluster.partition([1], [2])
    cut_off(cluster, 1, 2)
    cluster.world.wires.heal_pairs([(1, 2), (2, 1)])
    assert cluster.ask(1, "SET", key, "kept") == b"OK"
    cluster.run(0.5)
    heal_in_time(cluster)
    assert (copies(cluster, [key]), failed) == ([[b"kept"]] * 3, [])


@pytest.mark.parametrize("written", ["own slot", "no hash tag", "resolver"])
def test_other_writes_are_merged_without_a_failover(written):
    cluster = started()
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "carts", "CONFLICT", "version-vector", "SHARDING", "on") == b"OK"
    cluster.run(1.0)
    key = {"own slot": keys_of(cluster, 1)[0], "no hash tag": cluster.key_of(2), "resolver": keys_of(cluster, 2)[0]}[written]
    store, failed = "carts" if written == "resolver" else None, failovers(cluster)
    cut_off(cluster, 1)
    assert cluster.client(1, store).ask("SET", key, "kept") == b"OK"
    heal_in_time(cluster)
    cluster.run(10.0)
    assert (cluster.client(3, store).ask("GET", key), failed) == (b"kept", [])


@pytest.mark.parametrize("others", ["frozen", "restarted", "cut off"])
def test_a_partition_without_a_majority(others):
    cluster = started()
    keys = keys_of(cluster, 2)
    assert cluster.ask(2, "MSET", keys[0], "majority", keys[1], "majority") == b"OK"
    cluster.run(0.1)
    if others == "frozen":
        cluster.pause(2, 3)
    elif others == "restarted":
        cluster.kill(2, 3, durable=True)
    else:
        cluster.partition([2], [3])
        cut_off(cluster, 1)
    cluster.wait(lambda: is_cut_off(cluster, 1))
    assert cluster.ask(1, "MSET", keys[1], "minority", keys[2], "minority") == b"OK"
    cluster.run(1.0)
    {"frozen": cluster.resume, "restarted": cluster.start, "cut off": lambda *_: cluster.heal()}[others](2, 3)
    # The primary's copy wins, unless the branch is the last one in sync.
    assert copies(cluster, keys) == [MERGED if others == "restarted" else MAJORITY] * 3


@pytest.mark.parametrize("seconds", [1.0, 1.3, 1.7, 2.2, 2.6, 3.0])
def test_a_quick_election_after_an_outage_of_the_whole_network_keeps_the_writes_of_each_primary(seconds):
    cluster = started()
    cluster.world.log.election_seconds = ELECTION_SECONDS
    keys, own, failed = keys_of(cluster, 2), keys_of(cluster, 1), failovers(cluster)
    cluster.partition([2], [3])
    cut_off(cluster, 1)
    assert cluster.ask(1, "MSET", keys[0], "branch", own[0], "kept") == b"OK"
    cluster.run(seconds)
    heal_in_time(cluster)
    assert (copies(cluster, [keys[0], own[0]]), failed) == ([[None, b"kept"]] * 3, [])


@pytest.mark.parametrize("seconds", [0.3, 8.0], ids=["before the failover", "after it"])
def test_keys_without_a_hash_tag_are_merged_whichever_node_of_the_minority_delivers_them(seconds):
    cluster = started(5)
    tagged = keys_of(cluster, 3, 1, 2)[0]
    cut_off(cluster, 1, 2)
    assert cluster.ask(1, "SET", tagged, "discarded") == b"OK"
    replies = {f"plain{number}": cluster.send(1 + number % 2, "SET", f"plain{number}", "kept") for number in range(100)}
    cluster.run(seconds)
    written = [key for key, reply in replies.items() if reply == [b"OK"]]
    assert len(written) > 50
    cluster.heal()
    assert copies(cluster, [tagged]) == [[None]] * 3
    assert cluster.ask(5, "MGET", *written) == [b"kept"] * len(written)


def test_a_write_that_a_failover_has_lost_does_not_return_from_the_disk_of_a_replica():
    cluster = started(5)
    key = next(key for each in count() if holders_of(cluster, key := b"key%d" % each)[:2] == (1, 2))
    cut_off(cluster, 1, 2)
    assert cluster.ask(1, "SET", key, "lost") == b"OK"
    cluster.run(8.0)
    assert cluster.node(2).keyspace.stores["default"].record(key)
    # Only the replica keeps the key.
    cluster.kill(1)
    cluster.kill(2, durable=True)
    cluster.start(2)
    cluster.heal()
    cluster.run(5.0)
    cluster.start(1)
    assert copies(cluster, [key]) == [[None]] * 3

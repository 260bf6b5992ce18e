"""A slot is not served while a holder that may have its committed writes is absent."""

import pytest

from hypercache.cluster.control._loss_monitor import LossMonitor
from hypercache.cluster_state.commands import MemberLevel
from hypercache.limits import HEARTBEAT_INTERVAL_SECONDS
from hypercache.replication._requests import NOT_YET
from hypercache.replication.sync.catch_up import CatchUp
from hypercache.slots import ALL_SLOTS, SLOTS
from hypercache.wire.messages import AwaitReplica
from tests.cluster import loaded
from tests.cluster.test_live_recovery import lose, recover
from tests.cluster.test_lost_slots import key_held_by, losses, report_of
from tests.harness.simulated import SimulatedCluster

pytestmark = pytest.mark.few_slots
CACHE = ("memory.maxmemory=100mb", "memory.policy=lru")
ACCEPT = ("HYPERCACHE.STORE", "RECOVER", "default", "ACCEPT-LOSS")
LOG = ("persistence.mode=log", "persistence.segment=1mb", "raft.segment=1mb")
both_layouts = pytest.mark.parametrize("sharded", [False, True])


def write(cluster, *command):
    client = cluster.client(cluster.running()[0])
    client.ask(*command)
    client.ask("WAIT", 2, 100)
    cluster.run(0.3)


def wait_in_sync(cluster, *numbers):
    def is_in_sync(number):
        member = cluster.state.members[number]
        return member.may_be_primary and member.boot == cluster.world.hosts[number].identity.boot

    cluster.wait(lambda: all(map(is_in_sync, numbers)))
    cluster.run(0.1)


def assert_waits(cluster, number, holder, *command):
    reply = str(cluster.ask(number, *command))
    assert reply.startswith("CLUSTERDOWN") and f"waits for n{holder}," in reply and " ".join(ACCEPT) in reply, reply


def frozen_and_empty(*settings, sharded=False):
    """Return a cluster with a counter at 1,000, whose node 3 has frozen while the others have restarted empty."""
    cluster = SimulatedCluster(3, *settings, sharded=sharded)
    write(cluster, "MSET", "counter", 1000, "other", "old")
    cluster.pause(3)
    cluster.kill(1, 2)
    cluster.start(1, 2)
    wait_in_sync(cluster, 1, 2)
    return cluster


def resume(cluster):
    cluster.resume(3)
    wait_in_sync(cluster, 1, 2, 3)


@both_layouts
def test_two_empty_nodes_wait_for_a_frozen_one(sharded):
    cluster = frozen_and_empty(sharded=sharded)
    for number in (1, 2, cluster.add_proxy()):
        for command in [("INCR", "counter"), ("GET", "counter"), ("MGET", "counter", "other")]:
            assert_waits(cluster, number, 3, *command)
    assert_waits(cluster, 1, 3, "DBSIZE")
    reader = cluster.client(2)
    assert (reader.ask("READONLY"), str(reader.ask("GET", "counter"))[:11]) == (b"OK", "CLUSTERDOWN")
    health = report_of(cluster, 1)["health"]
    assert (health["verdict"], "n3 may have acknowledged writes" in health["reasons"][0]["text"]) == ("unavailable", True)
    resume(cluster)
    assert [cluster.ask(each, "INCR", "counter") for each in (1, 2, 3)] == [1001, 1002, 1003]
    assert (losses(cluster), cluster.state.data_losses) == ({}, 0)


@both_layouts
def test_a_survivor_serves_without_loss_once_one_node_has_returned_empty(sharded):
    cluster = SimulatedCluster(3, sharded=sharded)
    cluster.fill()
    cluster.run(0.3)
    cluster.kill(1, 2)
    cluster.run(3)
    cluster.start(2)
    wait_in_sync(cluster, 2)
    assert (cluster.is_filled(2), cluster.state.data_losses) == (True, 0)


@both_layouts
def test_an_older_copy_waits_and_brings_no_deleted_key_back(sharded):
    cluster = SimulatedCluster(3, sharded=sharded)
    write(cluster, "MSET", "deleted", 1, "changed", 1)
    cluster.kill(1, durable=True)
    cluster.wait(lambda: not cluster.state.members[1].is_alive)
    write(cluster, "DEL", "deleted")
    write(cluster, "SET", "changed", 2)
    cluster.kill(2)
    cluster.kill(3, durable=True)
    cluster.start(1, 2)
    wait_in_sync(cluster, 1, 2)
    assert_waits(cluster, 1, 3, "GET", "deleted")
    cluster.start(3)
    wait_in_sync(cluster, 3)
    assert (cluster.ask(1, "MGET", "deleted", "changed"), cluster.counts()) == ([None, b"2"], [1, 1, 1])


@both_layouts
def test_after_an_accepted_loss_the_copy_of_the_holder_is_replaced(sharded):
    cluster = frozen_and_empty(sharded=sharded)
    assert cluster.ask(1, *ACCEPT) == b"OK"
    # The node whose copy has lost must join again.
    wait_in_sync(cluster, 1, 2)
    assert cluster.client(1, 1).ask("SET", "unused", "database") == b"OK"
    assert (cluster.ask(2, "INCR", "counter"), losses(cluster)) == (1, {"default": (SLOTS, 0, 0)})
    resume(cluster)
    assert (cluster.ask(3, "MGET", "counter", "other"), cluster.counts()) == ([b"1", None], [1, 1, 1])


def test_an_accepted_loss_leaves_the_copy_of_another_store_alone():
    cluster = SimulatedCluster(3)
    cluster.fill(1)
    cluster.fill()
    cluster.run(0.3)
    cluster.pause(3)
    cluster.kill(1, 2)
    cluster.start(1, 2)
    wait_in_sync(cluster, 1, 2)
    assert cluster.ask(1, *ACCEPT) == b"OK"
    resume(cluster)
    assert (cluster.is_filled(1, 1), cluster.counts()) == (True, [0, 0, 0])


@both_layouts
def test_a_cache_starts_empty_and_no_old_value_returns(sharded):
    cluster = SimulatedCluster(3, *CACHE, sharded=sharded)
    write(cluster, "SET", "key", "oldest")
    cluster.kill(1, durable=True)
    cluster.wait(lambda: not cluster.state.members[1].is_alive)
    write(cluster, "MSET", "key", "old", "other", "old")
    cluster.pause(3)
    cluster.kill(2)
    cluster.start(1, 2)
    wait_in_sync(cluster, 1, 2)
    cluster.wait(lambda: not any(cluster.node(each).sharding.ring.view.waits for each in (1, 2)))
    assert (cluster.ask(1, "MGET", "key", "other"), cluster.ask(2, "SET", "new", 1)) == ([None, None], b"OK")
    resume(cluster)
    assert (cluster.ask(3, "MGET", "key", "other", "new"), cluster.counts()) == ([None, None, b"1"], [1, 1, 1])


def test_a_cache_starts_empty_only_when_its_last_primary_has_stopped_serving(monkeypatch):
    cluster = SimulatedCluster(3, "replication.replicas=2", *CACHE, sharded=False)
    write(cluster, "SET", "key", "old")
    primary = cluster.primary()
    (replica,) = set(cluster.world.table("default").replicas(0, 2)) - {primary}
    with monkeypatch.context() as patch:
        patch.setattr(cluster.node(replica).sharding.replication, "join", lambda: False)
        cluster.world.log.append(MemberLevel(replica, 1, level=False))
        cluster.run(1)
    # A firewall that rejects packets gets the primary marked down at once. It has no replica in sync, and so needs no lease.
    cluster.world.wires.reject(cluster.world.wires.separate([primary], {1, 2, 3} - {primary}))
    cluster.wait(lambda: not cluster.state.members[primary].is_alive)
    wait_in_sync(cluster, replica)
    # An idle node runs its maintenance only once per second.
    sharding = cluster.node(replica).sharding
    cluster.wait(lambda: sharding.candidacy.maintain() or not sharding.ring.view.waits)
    assert cluster.ask(replica, "SET", "key", "new") == b"OK"
    assert cluster.ask(primary, "GET", "key") != b"old"


@pytest.mark.parametrize("settings", [CACHE[:1], CACHE[1:], (CACHE[0], "memory.policy=volatile-lru")])
def test_a_store_that_keeps_some_keys_is_no_cache(settings):
    cluster = frozen_and_empty(*settings)
    cluster.run(1)
    assert_waits(cluster, 1, 3, "GET", "counter")


def test_an_awaited_holder_stays_in_the_ring():
    cluster = frozen_and_empty("raft.out_after=1")
    cluster.run(4)
    assert len(cluster.state.ring) == 3
    resume(cluster)
    assert cluster.ask(1, "GET", "counter") == b"1000"


@pytest.mark.parametrize("is_cache", [False, True])
def test_the_only_holder_of_a_slot_loses_it_only_in_a_cache(is_cache):
    cluster = SimulatedCluster(3, "replication.replicas=1", "raft.out_after=1", *(CACHE if is_cache else ()))
    key = cluster.key_of(3)
    write(cluster, "SET", key, "old")
    cluster.kill(3, durable=True)
    cluster.run(4)
    if is_cache:
        assert cluster.ask(1, "GET", key) is None
    else:
        assert_waits(cluster, 1, 3, "GET", key)
    cluster.start(3)
    cluster.wait(cluster.world.is_healthy)
    assert cluster.ask(1, "GET", key) == (None if is_cache else b"old")


def test_of_five_nodes_only_the_slots_of_the_three_that_failed_wait():
    cluster = SimulatedCluster(5)
    waiting, served = key_held_by(cluster, 3, 4, 5), key_held_by(cluster, 1, 4, 5)
    write(cluster, "MSET", waiting, 1, served, 1)
    cluster.pause(3)
    cluster.kill(4, 5)
    cluster.start(4, 5)
    wait_in_sync(cluster, 4, 5)
    assert_waits(cluster, 1, 3, "GET", waiting)
    assert cluster.ask(2, "GET", served) == b"1"
    resume(cluster)
    assert cluster.ask(2, "GET", waiting) == b"1"


def test_a_half_replaced_node_is_not_intact():
    cluster = SimulatedCluster(3)
    write(cluster, "SET", "key", 1)
    cluster.kill(1)
    cluster.wait(lambda: not cluster.state.members[1].is_alive)
    cluster.node(2).sharding.replication.standings.spoil("default", ALL_SLOTS)
    cluster.kill(2, 3, durable=True)
    cluster.start(1, 2)
    wait_in_sync(cluster, 1, 2)
    assert_waits(cluster, 1, 3, "GET", "key")


def test_a_primary_that_serves_nothing_evicts_for_a_full_replica():
    cluster = SimulatedCluster(3, *CACHE, sharded=False)
    write(cluster, "MSET", *(word for each in range(200) for word in (each, bytes(1000))))
    cluster.kill(2, 3)
    cluster.start(2)
    cluster.node(2).keyspace.maxmemory = cluster.node(1).keyspace.used_bytes() - 100_000
    wait_in_sync(cluster, 2)
    assert 0 < cluster.ask(1, "DBSIZE") < 200


def test_an_awaited_holder_does_not_wait_for_its_indexes():
    cluster = frozen_and_empty()
    cluster.node(3).control.is_indexing = lambda: True
    cluster.resume(3)
    cluster.wait(lambda: cluster.state.members[3].may_be_primary, 3)


def test_a_restarted_node_that_is_still_marked_as_in_sync_lets_no_replica_join():
    cluster = SimulatedCluster(3)
    cluster.kill(1, 2, 3)
    cluster.start(1)
    cluster.run(0.5)
    sharding, responses = cluster.node(1).sharding, []
    assert cluster.state.members[1].is_in_sync
    sharding.replication._joining.respond(2, AwaitReplica(0, False), sharding.ring.view.version).addCallback(responses.append)
    assert responses == [NOT_YET]


def test_the_first_write_to_a_database_is_not_lost_before_the_cluster_state_knows_of_it(monkeypatch):
    monkeypatch.setattr(LossMonitor, "keys_report", lambda self: None)
    cluster = SimulatedCluster(3)
    cluster.fill(1)
    cluster.pause(3)
    cluster.kill(1, 2)
    cluster.start(1, 2)
    wait_in_sync(cluster, 1, 2)
    resume(cluster)
    assert cluster.is_filled(1, 1)


def test_holders_that_were_only_marked_down_return_without_a_loss():
    cluster = SimulatedCluster(5, "replication.replicas=2")
    key = key_held_by(cluster, 4, 5)
    write(cluster, "SET", key, 1)
    cluster.pause(4, 5)
    cluster.wait(lambda: cluster.state.awaited_copies)
    cluster.resume(4, 5)
    cluster.wait(lambda: cluster.world.is_healthy() and not cluster.state.awaited_copies)
    assert (cluster.ask(1, "GET", key), cluster.state.data_losses) == (b"1", 0)


def test_the_files_of_an_earlier_release_are_no_loss_even_without_keys():
    cluster = SimulatedCluster(1)
    cluster.world.hosts[1].disk.save_standings(b"histories")
    cluster.kill(1, durable=True)
    cluster.start(1)
    wait_in_sync(cluster, 1)
    assert cluster.state.data_losses == 0


@pytest.mark.medium
def test_a_recovered_survivor_serves_the_waiting_slots_at_once(net):
    (survivor, *lost), keys = loaded.start(net, 3, "replication.replicas=1", levels=())
    assert all(loaded.ask(survivor, "default", "SET", key, 0) == b"OK" for key in keys)
    lose(lost[1])
    assert "waits for n3" in str(loaded.ask(survivor, "default", "GET", keys[2]))
    lose(lost[0])
    recover(survivor)
    loaded.assert_serve([survivor], keys, ("default",))
    assert survivor.parts.data.sharding.losses.stats()["default"]["outdated_slots"]


@pytest.mark.medium
@pytest.mark.parametrize("loses_power", [False, True])
def test_after_a_crash_of_all_nodes_two_logs_suffice_unless_the_machines_have_rebooted(net, loses_power):
    nodes, keys = loaded.start(net, 3, *LOG, levels=("async",))
    for node in nodes:
        node.kill()
    net.power_losses += loses_power
    nodes = [net.node(number, overrides=LOG) for number in (1, 2)]
    net.until(lambda: all(node.parts.data.sharding.ring.view.live == {each.identity.node_id for each in nodes} for node in nodes))
    if loses_power:
        assert "waits for n3" in str(loaded.ask(nodes[0], "async", "GET", keys[2]))
        nodes.append(net.node(3, overrides=LOG))
        loaded.wait_ready(nodes)
    assert [loaded.ask(nodes[0], "async", "GET", key) for key in keys] == [b"0"] * 3
    assert nodes[0].cluster_state.data_losses == loses_power


@pytest.mark.medium
@pytest.mark.parametrize("order", [(1, 2), (2, 1)])
@pytest.mark.parametrize("newer", [1, 2])
def test_the_newer_snapshot_wins_whichever_node_starts_last(net, newer, order):
    settings = ("persistence.mode=snapshot", "raft.segment=1mb")
    nodes, [key, *_] = loaded.start(net, 2, *settings, levels=("async",))
    for value, savers in (("older", nodes), ("newer", [nodes[newer - 1]])):
        loaded.ask(nodes[0], "async", "SET", key, value)
        net.run(1)
        assert [loaded.ask(each, "async", "SAVE") for each in savers] == [b"OK"] * len(savers)
    for node in nodes:
        node.kill()
    for number in order:
        net.run(1)
        nodes[number - 1] = net.node(number, overrides=settings)
    loaded.wait_ready(nodes)
    assert loaded.ask(nodes[0], "async", "GET", key) == b"newer"


@pytest.mark.parametrize("puller", [1, 2])
def test_if_all_copies_are_lost_the_keys_that_a_node_has_pulled_again_stay(puller, monkeypatch):
    cluster = SimulatedCluster(2)
    write(cluster, "SET", "key", 1)
    with monkeypatch.context() as patch:
        patch.setattr(CatchUp, "join", lambda _: False)
        cluster.kill(puller)
        cluster.start(puller)
        cluster.wait(lambda: cluster.counts() == [1, 1])
        cluster.kill(3 - puller)
    cluster.run(1)
    cluster.start(3 - puller)
    wait_in_sync(cluster, 1, 2)
    assert (cluster.ask(1, "GET", "key"), cluster.state.data_losses) == (b"1", 1)


@pytest.mark.medium
def test_replicas_that_were_killed_during_a_script_wait_for_the_log_of_the_primary(net):
    nodes, keys = loaded.start(net, 3, *LOG, levels=("quorum",))
    for node in nodes[1:]:
        node.parts.server.clients.server.scheduler._set_suspended(suspended=True)
    assert loaded.ask(nodes[0], "quorum", "INCR", keys[0]) == 1
    for node in nodes:
        node.kill()
    nodes = [net.node(number, overrides=LOG) for number in (2, 3)]
    net.until(lambda: all(node.parts.data.sharding.ring.view.live == {each.identity.node_id for each in nodes} for node in nodes))
    assert "waits for n1" in str(loaded.ask(nodes[0], "quorum", "GET", keys[0]))
    nodes.append(net.node(1, overrides=LOG))
    loaded.wait_ready(nodes)
    assert loaded.ask(nodes[0], "quorum", "GET", keys[0]) == b"1"


@pytest.mark.medium
@pytest.mark.parametrize("is_late", [False, True])
def test_no_step_of_an_election_waits_for_a_heartbeat(net, is_late, monkeypatch):
    nodes, _ = loaded.start(net, 3, *LOG, levels=())
    for node in nodes:
        node.kill()
    net.power_losses += is_late
    nodes = [net.node(number, overrides=LOG) for number in range(1, 4 - is_late)]
    if is_late:
        net.until(lambda: nodes[0].cluster_state.awaited_copies)
        net.run(2 * HEARTBEAT_INTERVAL_SECONDS)
        nodes.append(net.node(3, overrides=LOG))
    monkeypatch.setattr("tests.cluster.network.STEP_SECONDS", 0.001)
    net.until(lambda: [each.boot for each in nodes[0].cluster_state.members.values() if each.is_alive] == [2, 2, 2])
    began = net.clock.seconds()
    loaded.wait_ready(nodes)
    assert net.clock.seconds() - began < HEARTBEAT_INTERVAL_SECONDS / 4


@pytest.mark.medium
def test_the_old_keys_of_a_cache_that_has_started_empty_return_from_no_log(net):
    settings = (*LOG, *CACHE)
    nodes, keys = loaded.start(net, 3, *settings, levels=())
    assert all(loaded.ask(nodes[0], "default", "SET", key, "old") == b"OK" for key in keys)
    net.run(1.5)
    for numbers, loses_power in [((1, 2), True), ((1, 2), False), ((1, 2, 3), False)]:
        for node in nodes:
            node.kill()
        net.power_losses += loses_power
        nodes = [net.node(number, overrides=settings) for number in numbers]
        loaded.wait_ready(nodes)
        net.until(lambda nodes=nodes: not any(node.replication.replicator.ring.view.waits for node in nodes))
        net.run(1)
        assert loaded.ask(nodes[0], "default", "MGET", *keys) == [None] * 3
        assert [node.contents() for node in nodes] == [{}] * len(nodes)

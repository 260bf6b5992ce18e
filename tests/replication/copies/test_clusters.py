"""Stale writes, merges and WAIT in simulated clusters."""

from itertools import count
from unittest.mock import patch

import pytest
from twisted.internet.task import Clock

from hypercache.changes.units import UnitHead
from hypercache.cluster.control.plan_reports import PlanReports
from hypercache.cluster_state.commands import MemberLevel, SetWeight
from hypercache.replication._copies.copies import Copies
from hypercache.replication.resolvers import ConflictResolvers
from hypercache.replication.stream._ring_member import RingMember
from hypercache.replication.sync.anti_entropy import AntiEntropy
from hypercache.replication.sync.handover import Handover
from hypercache.replication.sync.transfer import RecordTransfer
from hypercache.slots import ALL_SLOTS, slot_of, slots_in
from tests.harness.simulated import KEYS, SimulatedCluster
from tests.replication.sync.bank import Bank, await_agreement, await_balances, await_in_sync, both, fail_with_a_stale_write, restart


def separate(cluster, number):
    """Block all links of a node. It acknowledges `async` writes until its lease ends, and a failover discards them."""
    cluster.renew_leases()
    cluster.partition([number], [each for each in cluster.world.hosts if each != number])


def cut_off(cluster, number):
    separate(cluster, number)
    cluster.wait(lambda: cluster.node(number).sharding.ring.suspects)


def tag_of(cluster, primary):
    return cluster.key_of(primary).decode()


def settle(cluster):
    cluster.heal()
    await_in_sync(cluster, *cluster.running())
    cluster.run(2.0)


def stat(cluster, name):
    return sum(cluster.node(each).sharding.replication.stats()[name] for each in cluster.running())


def unclean_slots(cluster):
    """Return a set that gets the slots of the default store for which a running node logs an election or a merge."""
    found = set()
    for number in cluster.running():
        copies = cluster.node(number).sharding.replication.copies
        copies.unclean.subscribe(lambda store, slots: found.add(slots) if store == "default" else None)
    return found


@pytest.mark.medium
@pytest.mark.parametrize("events", ["Ex", ""])
@pytest.mark.parametrize("expires", ["before the partition heals", "during the catch-up"])
def test_the_expiry_of_a_discarded_write_deletes_nothing(events, expires):
    bank = Bank("on", f"resp.notify_keyspace_events={events}")
    separate(bank, bank.first)
    deadline = bank.world.clock.seconds() + 6.0
    assert bank.ask(bank.first, "PEXPIRE", bank.accounts[1], 6300) == 1
    bank.wait(lambda: not bank.state.members[bank.first].is_alive)
    bank.transfer(bank.successor(), 1, 2, 5)
    bank.wait(lambda: bank.world.clock.seconds() >= deadline)
    if expires == "during the catch-up":
        bank.node(bank.first).sharding.replication.groups.stop()
        replicator = bank.node(bank.first).sharding.replication.replicator
        with (
            patch.object(replicator.feeds[bank.second].window, "max_count", 0),
            patch.object(replicator.feeds[bank.third].window, "max_count", 0),
        ):
            bank.heal()
            bank.run(2.0)
        replicator.poke()
        bank.node(bank.first).sharding.replication.groups.start()
    bank.run(0.5)
    bank.heal()
    await_balances(bank, [100, 95, 105])


def test_wait_does_not_count_a_replica_that_is_catching_up():
    bank = Bank("on")
    bank.node(bank.third).sharding.is_in_sync = bool
    bank.world.log.append(MemberLevel(bank.third, 1, level=False))
    bank.run(1.0)
    client = bank.client(bank.first)
    assert [client.ask("SET", bank.accounts[0], 1), client.ask("WAIT", 2, 300)] == [b"OK", 1]


@pytest.mark.medium
@both
def test_a_single_failure_logs_no_merge(sharding):
    bank = Bank(sharding)
    merged = unclean_slots(bank)
    fail_with_a_stale_write(bank)
    bank.transfer(bank.successor(), 1, 2, 5)
    bank.start(bank.first)
    await_balances(bank, [100, 95, 105])
    assert (merged, stat(bank, "hypercache_merged_writes"), stat(bank, "hypercache_stale_writes")) == (set(), 0, 1)


def lose_the_successors(bank):
    fail_with_a_stale_write(bank)
    await_agreement(bank, bank.first)
    restart(bank, bank.second, bank.third, durable=False)
    await_in_sync(bank, bank.second, bank.third)


@pytest.mark.medium
@both
def test_a_merge_is_logged_and_counted(sharding):
    bank = Bank(sharding)
    lose_the_successors(bank)
    merged = unclean_slots(bank)
    bank.start(bank.first)
    await_balances(bank, [70, 130, 100])
    assert {slot for each in merged for slot in slots_in(each)} == {slot_of(each.encode()) for each in bank.accounts}
    assert stat(bank, "hypercache_merged_writes") == 3


@pytest.mark.medium
def test_a_merged_copy_is_not_in_sync_before_the_other_replicas_have_its_writes():
    bank = Bank("on")
    lose_the_successors(bank)
    feed = bank.node(bank.second).sharding.replication.replicator.feeds[bank.third]
    with patch.object(feed.window, "max_count", 0):
        bank.start(bank.first)
        bank.wait(lambda: bank.balances(bank.second) == [70, 130, 100])
        bank.run(2.0)
        assert not bank.state.members[bank.first].may_be_primary
    bank.node(bank.second).sharding.replication.replicator.poke()
    await_balances(bank, [70, 130, 100])


@pytest.mark.medium
def test_the_replica_that_was_last_in_sync_is_elected():
    bank = Bank("on", size=7)
    for number in bank.replicas:
        bank.kill(number, durable=True)
        bank.wait(lambda number=number: not bank.state.members[number].is_alive)
        bank.run(0.5)
    with patch("hypercache.roles.wiring.sharding.ShardingWiring.is_in_sync", lambda self: False):
        bank.start(bank.first, bank.third)
        bank.wait(lambda: all(bank.state.members[each].is_alive for each in (bank.first, bank.third)))
        bank.run(0.5)
        view = bank.node(bank.first).sharding.ring.view
        assert view.primaries[slot_of(bank.accounts[0].encode())] == bank.third


def test_a_report_of_being_in_sync_counts_only_in_its_ring_version():
    cluster = SimulatedCluster(3)
    version, log = cluster.state.ring_version, cluster.world.log
    log.append(MemberLevel(3, 1, level=False))
    assert log.machine.state.ring_version == version + 1
    log.append(MemberLevel(3, 1, version=version))
    assert not cluster.state.members[3].is_in_sync
    log.append(MemberLevel(3, 1, version=version + 1))
    assert cluster.state.members[3].is_in_sync


@pytest.mark.medium
def test_the_history_of_another_cluster_does_not_count():
    bank = Bank("on")
    fail_with_a_stale_write(bank)
    await_agreement(bank, bank.first)
    with patch("hypercache.replication._copies.saved._lineage", lambda state: bytes(8)):
        bank.start(bank.first)
        await_balances(bank, [70, 130, 100])


@pytest.mark.medium
def test_a_report_may_exceed_a_frame():
    cluster = SimulatedCluster(3, "cluster.max_frame=1024")
    for number in range(12):
        name = f"{number}".rjust(60, "s")
        assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", name, "REPLICAS", 1 + number % 2) == b"OK"
    cluster.kill(3)
    cluster.start(3)
    await_in_sync(cluster, 3)
    assert len(cluster.node(1).sharding.replication.copies._encode()) > 1024


@pytest.mark.medium
def test_stores_with_equal_copies_add_only_their_names_to_a_report():
    cluster, sizes = SimulatedCluster(4), []
    for number in range(5):
        cluster.ask(1, "HYPERCACHE.STORE", "CREATE", f"s{number}", "REPLICAS", 2)
        cluster.run(0.5)
        sizes.append(len(cluster.node(1).sharding.replication.copies._encode()))
    assert sizes[-1] - sizes[0] == 4 * len(" s1")


@pytest.mark.medium
def test_a_dropped_store_needs_no_sync():
    cluster = SimulatedCluster(4)
    cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "s")
    cluster.run(0.5)
    cluster.set_sharding("off", "s")
    sync, syncs = AntiEntropy.sync, count()

    def counted(*arguments, **named):
        # An empty sync ends at once, so repeating it would stop the clock.
        return sync(*arguments, **named) if next(syncs) < 100 else None

    with patch.object(AntiEntropy, "sync", counted):
        assert cluster.ask(1, "HYPERCACHE.STORE", "DROP", "s") == b"OK"
        cluster.run(1.0)
    assert next(syncs) < 100
    cluster.wait(lambda: cluster.state.plan is None)
    assert all(cluster.node(each).sharding.replication.copies.is_settled for each in cluster.running())


@pytest.mark.medium
def test_a_restart_copies_no_slot_that_would_go_stale():
    cluster = SimulatedCluster(3)
    cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "s", "REPLICAS", 1)
    cluster.run(0.5)
    client, keys = cluster.client(1), range(300)
    client.ask("SELECT", "s")
    for number, value in ((3, "old"), (2, "new")):
        client.ask("MSET", *(each for key in keys for each in (key, value)))
        cluster.stop(number)
        cluster.start(number)
        await_in_sync(cluster, number)
        cluster.run(2.0)
    assert b"old" not in client.ask("MGET", *keys)


def test_a_node_that_stops_while_it_reports_being_in_sync_steps_down():
    cluster = SimulatedCluster(3)
    number = next(each for each in cluster.running() if each != cluster.world.log.leader)
    cluster.kill(number)
    cluster.start(number)
    control = cluster.node(number).control
    cluster.wait(lambda: control._is_reporting_in_sync(), step=0.0001)
    results = []
    control.step_back().addCallback(results.append)
    cluster.wait(lambda: results)
    assert (results, cluster.state.members[number].is_in_sync) == ([True], False)


def test_the_changes_of_a_node_that_catches_up_do_not_tear_its_next_failover():
    cluster = SimulatedCluster(3, "cluster.sharding=on")
    cluster.node(3).sharding.is_in_sync = bool
    cluster.world.log.append(MemberLevel(3, 1, level=False))
    cluster.run(1.0)
    merged = unclean_slots(cluster)
    cluster.kill(3)
    for number in (1, 2):
        cluster.node(number).sharding.replication.inbound.by_node[3].torn = True
    cluster.world.log.append(MemberLevel(3, 1, level=True))
    cluster.wait(lambda: not cluster.state.members[3].is_alive)
    cluster.run(1.0)
    assert not merged


@pytest.mark.medium
@pytest.mark.parametrize("meanwhile", ["nothing", "single changes", "single changes and a unit"])
def test_a_failover_just_after_a_return_needs_no_step_down(meanwhile, log_lines):
    cluster = SimulatedCluster(5, "cluster.sharding=on")
    # Each unit goes to two of the others, so their positions differ. A renewal of the lease would go to all.
    cluster.extend_leases(3)
    for number in range(20):
        assert cluster.ask_and_run(3, "SET", b"key:%d" % number, "1") == b"OK"
    streams = [cluster.node(number).sharding.replication.inbound.by_node[3] for number in (1, 2, 4, 5)]
    assert len({each.position for each in streams}) > 1
    merged = unclean_slots(cluster)
    for _ in range(2):
        cut_off(cluster, 3)
        cluster.wait(lambda: not cluster.state.members[3].is_alive)
        cluster.run(1.0)
        for each in streams:
            each.torn = meanwhile != "nothing"
            if meanwhile.endswith("unit"):
                each.applied_parts(UnitHead(each.position, 0, 0, 0), each.boot, [])
        cluster.heal()
        cluster.wait(lambda: cluster.state.members[3].may_be_primary, step=0.0002)
    assert ([line for line in log_lines if "lacks changes" in line], merged) == ([], set())


@pytest.mark.parametrize("sharding", ["on", "off"])
def test_a_node_that_cannot_complete_a_handover_steps_down(sharding):
    cluster = SimulatedCluster(3, f"cluster.sharding={sharding}")
    number = cluster.node(1).sharding.ring.view.of("default").primaries[slot_of(b"k")]
    other, node = number % 3 + 1, cluster.node(number)
    assert cluster.ask(other, "SET", "k", "old") == b"OK"
    node.sharding.is_in_sync = bool
    cluster.world.log.append(MemberLevel(number, 1, level=False))
    cluster.run(1.0)
    merged = unclean_slots(cluster)
    node.sharding.keyspace.maxmemory = 1
    assert cluster.ask(other, "SET", "k", "confirmed" * 100) == b"OK"
    assert cluster.ask(other, "WAIT", 1, 1000) == 1
    cluster.world.log.append(MemberLevel(number, 1, level=True))
    cluster.run(8.0)
    assert not cluster.state.members[number].may_be_primary
    assert cluster.ask(other, "GET", "k") == b"confirmed" * 100
    assert not merged


@pytest.mark.medium
@pytest.mark.parametrize("is_torn", [False, True])
def test_no_node_takes_over_from_a_silent_primary_that_is_in_sync(monkeypatch, is_torn):
    cluster = SimulatedCluster(3, "cluster.sharding=off", "cluster.relay=false")
    first = cluster.primary()
    cluster.stop(first, durable=True)
    second = cluster.primary()
    respond = Handover._on_response
    monkeypatch.setattr(Handover, "_on_response", lambda *args: None if args[1] == second else respond(*args))
    cluster.start(first)
    cluster.wait(lambda: cluster.primary() == first)
    cluster.partition([second], [first], one_way=True)
    cluster.run(0.1)
    cluster.node(first).sharding.replication.inbound.by_node[second].torn = is_torn
    cluster.run(4)
    assert (cluster.serving(), cluster.node(first).sharding.is_fit()) == ([], False)
    # The silent node is the leader, so the step-down is not committed.
    cluster.run(4)
    assert cluster.serving() == []
    cluster.heal()
    cluster.wait(lambda: cluster.serving() == [second], 8)


def test_an_elected_primary_does_not_wait_for_a_copy_that_it_replaces():
    bank = Bank("on")
    separate(bank, bank.first)
    bank.transfer(bank.first, 0, 1, 30)
    bank.wait(lambda: not bank.state.members[bank.first].is_alive)
    bank.run(3.0)
    with patch.object(Copies, "is_complete", lambda _: False):
        bank.kill(bank.second, bank.third, durable=True)
        bank.start(bank.second, bank.third)
        bank.run(10.0)
        groups = bank.node(bank.first).sharding.replication.groups
        groups.stop()
        bank.heal()
        bank.wait(lambda: bank.state.members[bank.first].is_alive)
        groups.start()
        bank.run(8.0)
    await_balances(bank, [100, 100, 100])
    assert stat(bank, "hypercache_slots_taken_unheard") == 0


@pytest.mark.medium
def test_a_plan_copies_the_slots_again_that_were_dropped_after_an_abandoned_one():
    cluster = SimulatedCluster(3, "cluster.sharding=on", "replication.replicas=2")
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "wide", "REPLICAS", 3) == b"OK"
    cluster.run(3.0)
    cluster.fill()
    cluster.run(0.5)
    counts = cluster.counts()
    with patch.object(PlanReports, "progress", lambda _: {}):
        for mode in ("off", "on"):
            cluster.send(1, "HYPERCACHE.STORE", "SET", "default", "SHARDING", mode)
            cluster.run(1.0)
        cluster.wait(lambda: cluster.counts() == counts)
    cluster.set_sharding("off")
    assert cluster.counts()[1:] == [len(KEYS)] * 2


@pytest.mark.medium
def test_no_plan_ends_with_a_node_that_is_stopping():
    cluster = SimulatedCluster(3, "raft.out_after=3")
    cluster.fill()
    cut_off(cluster, 3)
    # A graceful stop begins with this, and can take seconds.
    cluster.node(3).sharding.replication.groups.stop()
    cluster.wait(lambda: not cluster.state.in_ring(3))
    cluster.heal()
    cluster.wait(lambda: cluster.state.members[3].is_alive)
    cluster.run(2.0)
    assert (cluster.state.plan is not None, cluster.state.in_ring(3)) == (True, False)


@pytest.mark.medium
def test_a_plan_waits_for_the_new_copies_of_a_store_with_fewer_replicas():
    cluster = SimulatedCluster(3, "cluster.sharding=on", "replication.replicas=2", "raft.out_after=6")
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "wide", "REPLICAS", 3) == b"OK"
    cluster.run(3.0)
    cluster.fill()
    cluster.run(0.5)
    keys_count = sum(cluster.counts()) // 2
    cluster.kill(1)
    cluster.run(3.0)
    with patch.object(AntiEntropy, "_is_awaited", return_value=True):
        cluster.run(8.0)
        assert cluster.state.plan is not None
    cluster.wait(lambda: cluster.state.plan is None, step=0.001)
    assert cluster.counts() == [keys_count] * 2


@pytest.mark.medium
def test_a_replica_that_copies_other_slots_for_a_plan_is_promoted_without_an_election():
    cluster = SimulatedCluster(4, "cluster.sharding=on")
    cluster.ask(2, "MSET", *(each for number in range(1500) for each in (number, 1)))
    cluster.run(0.5)
    unclean, source = unclean_slots(cluster), cluster.node(2).sharding.replication
    cluster.world.log.append(SetWeight(4, 0))
    # The comparisons do not end, and no unit follows their records.
    with patch.object(RecordTransfer, "_finish"), patch.object(source.replicator, "confirm_in_sync"):
        cluster.wait(lambda: all(cluster.node(each).sharding.replication.inbound.is_torn(2) for each in (1, 3)), step=0.001)
        _, key = next(iter(cluster.node(1).sharding.replication.inbound.by_node[2].copied))
        # A write that no unit has reaches node 1 with the copy.
        stamp = cluster.node(2).keyspace.stores["default"].next_stamp()
        cluster.node(2).keyspace.stores["default"].apply_put(key, b"stale", 0, stamp)
        RecordTransfer(source.anti_entropy, 1, "default", [key], print)
        cluster.wait(lambda: cluster.node(1).keyspace.stores["default"].peek(key) == b"stale", step=0.001)
        cluster.kill(2)
        cluster.run(3.0)
    assert (unclean, cluster.node(1).sharding.ring.view.live) == (set(), {1, 3, 4})
    assert cluster.node(1).keyspace.stores["default"].peek(key) != b"stale"


def test_the_backlog_of_a_replica_that_was_torn_covers_the_idle_replicas():
    bank = Bank("on")
    source, stream = (
        bank.node(bank.first).sharding.replication,
        bank.node(bank.second).sharding.replication.inbound.by_node[bank.first],
    )
    source.replicator.feeds[bank.second].resend("default", [bank.accounts[0].encode()])
    for _ in range(3):
        source.replicator.next_round()
    stream.torn = True
    source.replicator.confirm_in_sync(bank.second)
    bank.run(0.1)
    assert stream.backlog.covers(bank.node(bank.third).sharding.replication.inbound.by_node[bank.first].position)


@pytest.mark.parametrize("round_trip", [0.002, 0.2])
def test_that_backlog_also_covers_a_replica_that_had_yet_to_acknowledge_a_change(round_trip):
    bank = Bank("on")
    replicator = bank.node(bank.first).sharding.replication.replicator
    torn, other = (bank.node(each).sharding.replication.inbound.by_node[bank.first] for each in (bank.second, bank.third))
    bank.slow_down(round_trip, [bank.first], [bank.third])
    bank.send(bank.first, "INCR", bank.accounts[0])
    bank.run(0.003)
    replicator.next_round()
    torn.torn = True
    replicator.confirm_in_sync(bank.second)
    bank.run(round_trip + 0.005)
    assert torn.backlog.covers(other.position)


def test_a_primary_that_cannot_send_to_a_torn_replica_does_not_keep_requesting_acks(monkeypatch):
    bank = Bank("on")
    replicator = bank.node(bank.first).sharding.replication.replicator
    for each in (bank.second, bank.third):
        monkeypatch.setattr(replicator.feeds[each].window, "max_bytes", 0)
    bank.send(bank.first, "INCR", bank.accounts[0])
    bank.run(0.003)
    replicator.confirm_in_sync(bank.second)
    position = replicator.position.last
    bank.run(0.01)
    assert replicator.feeds[bank.second].may_be_torn and replicator.position.last - position < 10


@pytest.mark.parametrize("is_copying", [False, True])
def test_copied_records_tear_a_copy_that_has_begun_to_follow_another_member(is_copying) -> None:
    cluster = SimulatedCluster(3)
    assert cluster.ask(2, "SET", cluster.key_of(2), "v") == b"OK"
    cluster.run(0.5)
    inbound = cluster.node(1).sharding.replication.inbound
    stream = inbound.by_node[2]
    stream.applied_records(stream.boot, 1, {("default", b"k"): 1})
    inbound.copies_attached(3, lambda store: ALL_SLOTS if is_copying else 0)
    assert stream.is_intact == is_copying


def test_a_primary_replicates_what_it_merges_into_a_store_with_a_resolver() -> None:
    cluster = SimulatedCluster(3, "cluster.sharding=on", "replication.repair_interval=1000")
    stores = [cluster.node(number).keyspace.stores["default"] for number in (1, 2, 3)]
    for store in stores:
        store.conflict_resolver = ConflictResolvers({}, Clock()).of("default", "later-stamp")
    key = cluster.key_of(1)
    cut_off(cluster, 3)
    cluster.run(5.0)
    stores[2].put(key, b"merged")
    # No outbox has the write, as after a restart.
    stores[2].dirty.clear()
    settle(cluster)
    assert [store.peek(key) for store in stores] == [b"merged"] * 3


def test_a_change_of_the_ring_ends_the_back_off_after_refusals() -> None:
    """A failover waits only 1 s for the units behind the refused changes."""
    cluster = SimulatedCluster(3, "cluster.sharding=on")
    key, feed = cluster.key_of(1), cluster.node(1).sharding.replication.replicator.feeds[2]
    with patch.object(cluster.node(2).sharding.replication.gate, "is_unannounced", lambda link: link.node_id == 1):
        cluster.node(2).sharding.replication.inbound.by_node[1].screened = True
        assert cluster.ask(1, "SET", key, "v") == b"OK"
        cluster.wait(lambda: feed.retry_at_ms > 1000 * (cluster.world.hosts[1].wall() + 3))
    cluster.kill(3)
    cluster.wait(lambda: not cluster.state.members[3].is_alive)
    cluster.run(0.1)
    assert cluster.node(2).keyspace.stores["default"].peek(key) == b"v"


@pytest.mark.parametrize("command", [("SWAPDB", 0, 1), ("MSET", *KEYS)], ids=["swap", "write"])
def test_a_failed_node_does_not_send_its_backlog_again(command) -> None:
    """Each attempt would stall it, in proportion to the keys."""
    cluster = SimulatedCluster(3, level="async")
    for store in ("default", "db1"):
        cluster.set_sharding("off", store)
    cluster.fill()
    cluster.run(1.0)
    old = cluster.primary()
    cluster.renew_leases()
    cluster.partition([old], {1, 2, 3} - {old})
    assert cluster.ask(old, *command) == b"OK"
    cluster.run(8.0)
    with patch.object(RingMember, "needs_key", autospec=True, side_effect=RingMember.needs_key) as needs_key:
        settle(cluster)
    assert (needs_key.call_count, cluster.counts()) == (0, [len(KEYS)] * 3)

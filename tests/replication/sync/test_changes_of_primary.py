"""A store gets a new primary while a replica lacks writes of the old one, or while the old one still serves."""

from unittest.mock import patch

import pytest

from hypercache.cluster.control._disk_monitor import DiskMonitor
from hypercache.cluster_state.commands import MemberLevel, SetMemberState, SetWeight
from hypercache.cluster_state.state import MemberState
from hypercache.replication._copies.gate import CopyGate
from hypercache.replication.stream.unit_feed import UnitFeed
from hypercache.replication.sync.failover import Failover, Outcome
from hypercache.slots import flags_of, slot_of
from hypercache.testing.cluster._device import DiskFault
from tests.replication.sync.bank import Bank, await_balances, await_in_sync, both, restart

pytestmark = [pytest.mark.deterministic, pytest.mark.few_slots, pytest.mark.medium]


def replication(bank, number):
    return bank.node(number).sharding.replication


def lead_from(bank, number):
    log = bank.world.log
    if log.leader != number:
        log.transfer(log.members[log.leader], number)
        bank.run(1.0)


def step_down(bank, number):
    """Make a node hand its slots over, and keep it from getting in sync again."""
    replication(bank, number).groups.stop()
    bank.world.log.append(MemberLevel(number, 1, level=False))


def take_over_with_a_lease(bank):
    """Wait until the second node has all slots of the first. Each step of the handover ends its lease."""
    assert bank.successor() == bank.second
    bank.wait(lambda: not replication(bank, bank.second).groups.succeeds(bank.first), step=0.002)
    bank.extend_leases(bank.second)


def reads_locally(bank, number):
    node = bank.node(number)
    slots = node.routing.router.replica_slots(node.keyspace.stores["default"])
    return bool(slots and slots[slot_of(bank.accounts[0].encode())])


def assert_reads_are_whole(bank, number):
    for _ in range(100):
        assert not reads_locally(bank, number) or sum(bank.balances(number)) == 300
        bank.run(0.001)


@both
@pytest.mark.parametrize("lags_in_the_log", [False, True])
@pytest.mark.parametrize("has_backlog", [True, False])
def test_a_replica_gets_the_last_writes_of_the_old_primary_from_the_new_one(sharding, lags_in_the_log, has_backlog):
    bank = Bank(sharding, "replication.repair_interval=60")
    lead_from(bank, bank.second)
    if not has_backlog:
        replication(bank, bank.second).inbound.backlog_bytes = 0
    if lags_in_the_log:
        bank.world.log.lagging.add(bank.third)
    bank.stall(bank.third)
    bank.transfer(bank.first, 0, 1, 30)
    step_down(bank, bank.first)
    take_over_with_a_lease(bank)
    bank.transfer(bank.second, 1, 2, 5)
    assert_reads_are_whole(bank, bank.third)
    assert replication(bank, bank.second).stats()["hypercache_unit_fallbacks"] == (not has_backlog)
    bank.world.log.lagging.clear()
    # The replica refuses comparisons of the slots that it is taking over from the stalled node, which would block the others.
    bank.kill(bank.first)
    bank.wait(lambda: bank.balances(bank.third) == [70, 125, 105], seconds=2)


@both
def test_a_replica_that_the_old_primary_has_torn_reads_nothing_locally_after_a_handover(sharding):
    bank = Bank(sharding)
    step_down(bank, bank.first)
    bank.successor()
    bank.run(0.1)
    assert reads_locally(bank, bank.third)
    replication(bank, bank.third).inbound.by_node[bank.first].torn = True
    assert not reads_locally(bank, bank.third)


@both
def test_a_replica_that_is_behind_in_a_failover_reads_nothing_locally(sharding):
    bank = Bank(sharding)
    lead_from(bank, bank.second)
    client = bank.client(bank.third)
    assert client.ask("READONLY") == b"OK"
    replication(bank, bank.second).inbound.backlog_bytes = 0
    bank.stall(bank.third)
    bank.transfer(bank.first, 0, 1, 30)
    bank.run(0.1)
    # Its step-down takes a commit of the log, which can be late.
    with patch.object(Failover, "is_behind", False):
        bank.kill(bank.first)
        bank.transfer(bank.successor(), 1, 2, 5)
        bank.run(0.1)
        assert client.ask("MGET", *bank.accounts) == [b"70", b"125", b"105"]
    assert replication(bank, bank.third).failover.failed[bank.first].outcome is Outcome.BEHIND
    assert bank.balances(bank.third) == [100, 125, 105]


@both
def test_a_replica_reads_locally_again_when_its_failover_has_ended(sharding):
    bank = Bank(sharding)
    bank.kill(bank.first)
    third = replication(bank, bank.third)
    bank.wait(lambda: third.failover.pending, step=0.0005)
    assert not reads_locally(bank, bank.third)
    bank.wait(lambda: not third.failover.pending, step=0.0005)
    assert reads_locally(bank, bank.third)


def test_the_successor_of_a_node_that_never_took_over_waits_for_the_lease_of_the_old_primary():
    bank = Bank("off", "replication.replicas=5", size=5)
    lead_from(bank, bank.third)
    log = bank.world.log
    commits = replication(bank, bank.first).committer.commits
    commits.position_for_all()
    bank.wait(lambda: commits.lease_until > bank.node(bank.first).env.reactor.seconds())
    # The second replica is promoted and steps down again, and the old primary learns of neither change.
    bank.partition([bank.first], set(bank.running()) - {bank.first})
    log.append(MemberLevel(bank.first, 1, level=False))
    log.append(SetMemberState(bank.first, MemberState.DOWN))
    step_down(bank, bank.second)
    while bank.node(bank.first).env.reactor.seconds() < commits.lease_until:
        assert bank.serving() == [bank.first]
        bank.run(0.01)
    bank.wait(lambda: bank.serving() == [bank.third])


def primary_at(bank, number):
    return bank.node(number).sharding.ring.view.of("default").primaries[slot_of(bank.accounts[0].encode())]


def stop_gracefully(bank, number):
    bank.world.machines[number].stop()


def drain(bank, number):
    bank.world.log.append(SetWeight(number, 0))


@both
@pytest.mark.parametrize(
    ("first_move", "second_move", "delay"),
    [
        (step_down, stop_gracefully, "both replicas"),
        (step_down, stop_gracefully, "last replica"),
        (step_down, stop_gracefully, "slow links"),
        (drain, stop_gracefully, "both replicas"),
        # A plan does not end before then, because the second node refuses its comparisons.
        (drain, drain, "both replicas"),
    ],
)
def test_a_new_primary_waits_for_a_handover_that_its_predecessor_has_not_finished(sharding, first_move, second_move, delay):
    # Half of the replicas must stay in sync.
    size = 5 if first_move is step_down else 3
    bank = Bank(sharding, "replication.repair_interval=60", f"replication.replicas={size}", size=size)
    lead_from(bank, bank.third)
    old = replication(bank, bank.first).replicator
    window = old.feeds[bank.third].window.max_count
    if first_move is drain:
        drain(bank, bank.first)
        bank.wait(lambda: old.ring.view.pending, step=0.0005)
    # The old primary learns of the change late, and accepts one more transfer.
    bank.world.log.lagging.add(bank.first)
    if first_move is step_down:
        step_down(bank, bank.first)
    bank.wait(lambda: primary_at(bank, bank.third) == bank.second)
    if delay == "slow links":
        bank.slow_down(0.3, [bank.first], [bank.second, bank.third])
    else:
        bank.stall(*bank.replicas[1 if delay == "both replicas" else 2 :])
    bank.transfer(bank.first, 0, 1, 30)
    second_move(bank, bank.second)
    bank.run(0.05)
    read, write = bank.send(bank.third, "GET", bank.accounts[0]), bank.send(bank.third, "INCR", bank.accounts[1])
    bank.run(0.1)
    bank.world.log.lagging.clear()
    bank.run(0.1)
    for feed in old.feeds.values():
        feed.window.max_count = window
    old.poke()
    assert [bank.wait_reply(read), bank.wait_reply(write)] == [b"70", 131]
    bank.wait(lambda: primary_at(bank, bank.third) == bank.third)
    bank.wait(lambda: second_move is drain or bank.second not in bank.running())
    assert bank.ask(bank.third, "MGET", *bank.accounts) == [b"70", b"131", b"100"]
    assert replication(bank, bank.third).groups.given_up == 0


@both
@pytest.mark.parametrize("has_taken_over", [True, False])
def test_an_earlier_primary_gets_a_request_only_if_its_handover_is_unfinished_and_is_not_compared(sharding, has_taken_over):
    bank = Bank(sharding)
    lead_from(bank, bank.third)
    log, third = bank.world.log, replication(bank, bank.third)
    handover = third.groups.of("default").handover
    if not has_taken_over:
        log.lagging.add(bank.first)
    step_down(bank, bank.first)
    bank.run(0.5)
    slot = flags_of([slot_of(bank.accounts[0].encode())])
    log.lagging.add(bank.first)
    step_down(bank, bank.second)
    bank.run(0.5)
    assert bool(handover.by_source().get(bank.first, 0) & slot) != has_taken_over
    with patch.object(third.anti_entropy, "sync", wraps=third.anti_entropy.sync) as sync:
        log.lagging.clear()
        bank.wait(lambda: not handover.waiting, seconds=1)
    assert not any(slot & call.args[1] for call in sync.call_args_list)


def merged_slots(bank):
    """Return a list that collects the slots which any node serves without an agreed history, or merges."""
    found = []
    for number in bank.running():
        replication(bank, number).copies.unclean.subscribe(lambda store, slots: found.append(slots))
    return found


def return_unnoticed(bank):
    """Make the first replica the primary again. The second one lags in the log, and still accepts writes."""
    lead_from(bank, bank.third)
    step_down(bank, bank.first)
    assert bank.successor() == bank.second
    bank.run(0.5)
    bank.world.log.lagging.add(bank.second)
    replication(bank, bank.first).groups.start()
    bank.wait(lambda: primary_at(bank, bank.first) == bank.first, step=0.0002)
    bank.extend_leases(bank.second)


def return_to_first(bank):
    """Make the first replica the primary again. The second one has a transfer that it gets only with the handover."""
    return_unnoticed(bank)
    feed = replication(bank, bank.second).replicator.feeds[bank.first]
    window, feed.window.max_count = feed.window.max_count, 0
    replication(bank, bank.second).replicator.poke()
    bank.transfer(bank.second, 0, 1, 30)
    bank.partition([bank.first], [bank.second, bank.third])
    bank.world.log.lagging.clear()
    feed.window.max_count = window
    replication(bank, bank.second).replicator.poke()


@both
def test_a_new_primary_that_is_cut_off_for_long_still_waits_for_the_old_one(sharding):
    bank = Bank(sharding, "cluster.failover_after=10", "replication.repair_interval=60")
    merged = merged_slots(bank)
    return_to_first(bank)
    bank.run(7.0)
    bank.heal()
    bank.wait(lambda: bank.is_ready(bank.first))
    bank.transfer(bank.first, 1, 2, 5)
    assert (bank.balances(bank.first), merged) == ([70, 125, 105], [])


@both
def test_a_handover_does_not_time_out_while_no_node_has_a_majority(sharding):
    bank = Bank(sharding, "replication.repair_interval=60")
    merged = merged_slots(bank)
    return_to_first(bank)
    bank.partition([bank.second], [bank.third])
    bank.run(8.0)
    bank.heal()
    bank.wait(lambda: bank.is_ready(bank.first))
    bank.transfer(bank.first, 1, 2, 5)
    assert (bank.balances(bank.first), merged) == ([70, 125, 105], [])


@both
@pytest.mark.parametrize("fault", ["dies", "restarts", "restarts empty", "is cut off", "misses the change"])
def test_a_node_that_fails_during_its_handover_gets_a_failover(sharding, fault):
    bank = Bank(sharding, "replication.repair_interval=60")
    lead_from(bank, bank.third)
    merged, log = merged_slots(bank), bank.world.log
    log.lagging.add(bank.first)
    step_down(bank, bank.first)
    # Only the last replica gets the first transfer, and none the second.
    bank.stall(bank.second)
    bank.transfer(bank.first, 0, 1, 30)
    bank.run(0.1)
    bank.stall(bank.third)
    bank.transfer(bank.first, 0, 2, 1)
    if fault == "is cut off":
        bank.partition([bank.first], [bank.second, bank.third])
    elif fault == "dies":
        bank.kill(bank.first, durable=True)
    elif fault.startswith("restarts"):
        log.lagging.clear()
        restart(bank, bank.first, durable=fault == "restarts")
    bank.transfer(bank.successor(), 1, 2, 5)
    assert bank.balances(bank.second) == [70, 125, 105]
    if fault in ("is cut off", "misses the change"):
        for feed in replication(bank, bank.first).replicator.feeds.values():
            feed.window.max_count = 200
        replication(bank, bank.first).groups.start()
        bank.heal()
        bank.run(1.0)
    log.lagging.clear()
    if fault == "dies":
        bank.start(bank.first)
    await_balances(bank, [70, 125, 105])
    assert not merged


@both
def test_a_late_unit_of_the_old_primary_has_whole_transactions_of_the_new_one(sharding):
    bank = Bank(sharding, "replication.repair_interval=60")
    lead_from(bank, bank.second)
    old, new = (replication(bank, number).replicator for number in (bank.first, bank.second))
    bank.stall(bank.third)
    new.feeds[bank.third].window.max_count = 0
    new.poke()
    bank.transfer(bank.first, 0, 1, 30)
    step_down(bank, bank.first)
    take_over_with_a_lease(bank)
    bank.transfer(bank.second, 1, 2, 5)
    bank.wait(lambda: bank.balances(bank.first) == [70, 125, 105])
    old.feeds[bank.third].window.max_count = 200
    old.poke()
    bank.wait(lambda: bank.balances(bank.third)[0] == 70, step=0.001)
    assert bank.balances(bank.third) == [70, 125, 105]


def test_only_a_node_that_returns_starts_comparisons():
    bank = Bank("on")
    bank.kill(3)
    bank.wait(lambda: not bank.state.members[3].is_alive)
    bank.run(0.1)
    anti_entropy = replication(bank, 1).anti_entropy
    with patch.object(anti_entropy, "sync", wraps=anti_entropy.sync) as sync:
        bank.start(3)
        await_in_sync(bank, 3)
    assert not sync.called


@pytest.mark.parametrize("is_planned", [False, True])
def test_wait_counts_a_replica_whose_outbox_has_once_overflowed(is_planned):
    bank = Bank("on", "replication.outbox=10", "replication.repair_interval=60")
    lead_from(bank, bank.second)
    second, tag = replication(bank, bank.second), bank.key_of(bank.second)
    if is_planned:
        stop_gracefully(bank, bank.first)
        bank.wait(lambda: bank.first not in bank.running())
    else:
        bank.kill(bank.first)
        bank.wait(lambda: not bank.state.members[bank.first].is_alive)
    for number in range(20):
        assert bank.ask(bank.second, "SET", b"{%b}%d" % (tag, number), 1) == b"OK"
    assert second.replicator.feeds[bank.first].overflowed
    bank.start(bank.first)
    await_in_sync(bank, bank.first)
    assert not second.anti_entropy.lacks_changes(bank.first)
    client = bank.client(bank.second)
    assert (client.ask("SET", tag, 1), client.ask("WAIT", 2, 3000)) == (b"OK", 2)
    assert bank.node(bank.first).keyspace.stores["default"].peek(tag) == b"1"


@pytest.mark.parametrize("has_planted_fault", [False, True])
def test_a_sick_node_that_misses_its_step_down_stops_serving_before_its_successor_begins(monkeypatch, has_planted_fault):
    if has_planted_fault:
        monkeypatch.setattr(DiskMonitor, "_check_view", lambda self: None)
    bank = Bank("on")
    lead_from(bank, bank.third)
    bank.world.hosts[bank.first].set_disk_faults(raft=DiskFault.FULL)
    bank.world.log.append(SetWeight(bank.second, bank.state.members[bank.second].vnodes))
    bank.run(0.1)
    bank.world.log.lagging.add(bank.first)
    bank.successor()
    owned = bank.node(bank.first).keyspace.stores["default"].owned
    assert bool(owned[slot_of(bank.accounts[0].encode())]) == has_planted_fault


def test_no_replica_serves_and_no_write_is_lost_if_all_are_cut_off_during_a_handover():
    bank = Bank("on", "replication.repair_interval=60")
    return_to_first(bank)
    bank.wait(lambda: primary_at(bank, bank.second) == bank.first, step=0.0002)
    bank.partition([bank.second], [bank.third])
    bank.run(3.0)
    for number in bank.replicas:
        assert str(bank.ask(number, "INCR", bank.accounts[2])).startswith("CLUSTERDOWN ")
    bank.heal()
    bank.run(3.0)
    await_balances(bank, [70, 130, 100])


def hand_over_in_a_plan(bank):
    """Drain the primary, which does not see the end of the plan yet."""
    lead_from(bank, bank.third)
    drain(bank, bank.first)
    bank.wait(lambda: replication(bank, bank.first).replicator.ring.view.pending, step=0.0005)
    bank.world.log.lagging.add(bank.first)
    bank.wait(lambda: primary_at(bank, bank.second) == bank.second)


@both
def test_a_node_that_a_plan_has_drained_gets_a_failover_if_it_dies_during_its_handover(sharding):
    bank = Bank(sharding, "replication.repair_interval=60")
    merged = merged_slots(bank)
    hand_over_in_a_plan(bank)
    bank.stall(bank.second)
    bank.transfer(bank.first, 0, 1, 30)
    bank.run(0.1)
    bank.kill(bank.first)
    bank.transfer(bank.successor(), 1, 2, 5)
    assert (bank.balances(bank.second), merged) == ([70, 125, 105], [])


@both
def test_a_node_that_was_refused_for_long_catches_up_soon_after_the_ring_changes(sharding):
    bank = Bank(sharding, "replication.repair_interval=60")
    lead_from(bank, bank.first)
    with patch.object(CopyGate, "_is_early", return_value=True):
        restart(bank, bank.third, durable=False)
        bank.run(7.0)
        bank.kill(bank.second)
        bank.wait(lambda: not bank.state.members[bank.second].is_alive)
        assert bank.balances(bank.third) == [0, 0, 0]
    bank.run(0.5)
    assert bank.balances(bank.third) == [100, 100, 100]


@both
def test_a_failover_waits_for_the_writes_that_the_failed_node_had_yet_to_pass_on(sharding):
    bank = Bank(sharding, "replication.repair_interval=60")
    return_unnoticed(bank)
    acting, third = replication(bank, bank.second).replicator, replication(bank, bank.third)
    acting.feeds[bank.third].window.max_count = 0
    acting.poke()
    bank.transfer(bank.second, 0, 1, 30)
    with patch.object(Failover, "pass_on"):
        bank.world.log.lagging.clear()
        bank.wait(lambda: not replication(bank, bank.first).groups.succeeds(bank.second))
    bank.kill(bank.first)
    bank.wait(lambda: third.failover.pending, step=0.0005)
    # Longer than the wait for the lease.
    bank.run(0.5)
    assert third.failover.pending
    acting.feeds[bank.third].window.max_count = 200
    acting.poke()
    bank.wait(lambda: not third.failover.pending, step=0.0005)
    assert bank.balances(bank.third) == [70, 130, 100]


@both
def test_a_new_primary_gets_a_failover_although_no_replica_has_a_unit_of_it(sharding):
    bank = Bank(sharding)
    lead_from(bank, bank.third)
    step_down(bank, bank.first)
    bank.run(1.0)
    bank.stall(bank.second, bank.third)
    for number in (bank.second, bank.third):
        del replication(bank, number).inbound.by_node[bank.first]
    merged = merged_slots(bank)
    replication(bank, bank.first).groups.start()
    await_in_sync(bank, bank.first)
    bank.extend_leases(bank.first)
    bank.transfer(bank.first, 0, 1, 30)
    bank.kill(bank.first, durable=True)
    bank.transfer(bank.successor(), 1, 2, 5)
    bank.start(bank.first)
    await_balances(bank, [100, 95, 105])
    assert not merged


@pytest.mark.parametrize("gets_a_unit", [True, False])
def test_a_node_that_its_catch_up_has_torn_waits_for_a_unit_before_it_is_in_sync(gets_a_unit):
    bank = Bank("off")
    bank.kill(bank.third, durable=True)
    bank.run(3.0)
    bank.transfer(bank.first, 0, 1, 30)
    member = replication(bank, bank.first).replicator.feeds[bank.third]
    may_begin = UnitFeed._may_begin
    with patch.object(UnitFeed, "_may_begin", lambda feed, now_ms: feed is not member and may_begin(feed, now_ms)):
        bank.start(bank.third)
        bank.wait(lambda: bank.balances(bank.third) == [70, 130, 100] and replication(bank, bank.third).groups.is_in_sync)
        bank.run(1.0)
        assert replication(bank, bank.third).inbound.is_torn(bank.first)
        assert not bank.state.members[bank.third].is_in_sync
        if not gets_a_unit:
            bank.run(2.0)
            assert not bank.state.members[bank.third].is_in_sync
            return
    replication(bank, bank.first).replicator.poke()
    bank.wait(lambda: bank.state.members[bank.third].is_in_sync, seconds=0.7)
    assert not replication(bank, bank.third).inbound.is_torn(bank.first)

"""Slots that have lost their copies are reported by store, and stop only the copies of that store."""

import copy

import pytest
from twisted.logger import LogLevel, capturedLogs, formatEvent

from hypercache.admin.health import assess
from hypercache.cli.status import health_lines
from hypercache.cluster_state.losses import lineage_of
from hypercache.limits import LOSS_REPORT_SECONDS, LOSS_WARNING_SECONDS
from hypercache.slots import SLOTS, slot_of
from tests.admin.test_cluster_report import HEALTHY
from tests.external_replicas.simulated import SimulatedReplica
from tests.harness.regions import LISTEN, regions
from tests.harness.simulated import SimulatedCluster
from tests.remote.pairs import ask, catch_up, remote, status, wait_for

FIGURES = ("lost_slots", "outdated_slots", "awaiting_slots")


def with_store(cluster, name="single", replicas=1):
    assert ask(cluster, "HYPERCACHE.STORE", "CREATE", name, "REPLICAS", replicas, "SHARDING", "on") == b"OK"
    cluster.fill(name)
    cluster.run(0.5)
    return cluster


def restart(cluster, *numbers, durable=False):
    cluster.kill(*numbers, durable=durable)
    cluster.start(*numbers)
    cluster.wait(cluster.world.is_healthy)
    cluster.run(0.2)


def losses(cluster, number=None):
    """Return the figures of the stores that have any."""
    rows = cluster.node(number or cluster.running()[0]).sharding.losses.stats()
    figures = {name: tuple(row[each] for each in FIGURES) for name, row in rows.items()}
    return {name: each for name, each in figures.items() if any(each)}


def held_only_by(cluster, replicas, *numbers):
    table = cluster.node(cluster.running()[0]).sharding.ring.view.table
    return sum(set(order[:replicas]) <= set(numbers) for order in table.lists)


def report_of(cluster, number, age=0):
    report = copy.deepcopy(HEALTHY)
    rows = cluster.node(number).sharding.losses.stats()
    clock_ms = (max(row["lost_at"] for row in rows.values()) + age) * 1000
    report["members"][0]["report"] |= {"losses": rows, "clock_ms": clock_ms, "expiry": {}}
    return report | {"health": assess(report)}


# The report


@pytest.mark.medium
def test_the_restart_of_the_only_replica_is_logged_and_shown_with_its_store_and_slots():
    cluster = with_store(SimulatedCluster(3))
    cluster.fill()
    count = held_only_by(cluster, 1, 3)
    with capturedLogs() as events:
        restart(cluster, 3)
    text = f"store single: all copies of {count:,} slots were lost"
    assert any(each["log_level"] is LogLevel.warn and formatEvent(each).startswith(text) for each in events)
    assert losses(cluster, 3) == {"single": (count, 0, 0)}
    verdict, reason, advice = map(str, health_lines(report_of(cluster, 3)))
    assert (verdict, text in reason, "restore a backup" in advice) == ("health: degraded", True, True)
    assert "ACCEPT-LOSS" in advice


@pytest.mark.medium
@pytest.mark.parametrize("numbers", [(3,), (1, 2, 3)])
def test_a_restart_with_the_data_is_no_loss(numbers):
    cluster = with_store(SimulatedCluster(3))
    restart(cluster, *numbers, durable=True)
    assert ([losses(cluster, each) for each in (1, 2, 3)], cluster.state.data_losses) == ([{}] * 3, 0)


@pytest.mark.medium
def test_every_node_shows_a_loss_also_after_its_restart():
    cluster = with_store(SimulatedCluster(3))
    restart(cluster, 3)
    restart(cluster, 1, durable=True)
    assert losses(cluster, 1) == losses(cluster, 2) == losses(cluster, 3) != {}


@pytest.mark.parametrize("size", [1, 3])
def test_only_the_stores_that_had_held_a_key_are_shown(size):
    cluster = SimulatedCluster(size)
    cluster.fill()
    cluster.run(0.2)
    restart(cluster, *cluster.running())
    cluster.fill(1)
    cluster.run(0.2)
    assert (losses(cluster), cluster.state.data_losses) == ({"default": (SLOTS, 0, 0)}, 1)


@pytest.mark.parametrize(("size", "severity"), [(1, "notice"), pytest.param(3, "warning", marks=pytest.mark.medium)])
def test_a_restart_without_persistence_is_a_notice_only_on_a_single_node(size, severity):
    cluster = SimulatedCluster(size)
    for _ in range(2):
        cluster.fill()
        cluster.run(0.2)
        restart(cluster, *cluster.running())
        reasons = [each for number in cluster.running() for each in report_of(cluster, number)["health"]["reasons"]]
        assert {each["severity"] for each in reasons} == {severity}


def test_a_loss_is_total_only_once_the_last_holder_has_returned_empty():
    cluster = SimulatedCluster(3)
    cluster.fill()
    cluster.run(0.2)
    cluster.kill(1, 2, 3)
    cluster.start(1, 2)
    cluster.wait(lambda: losses(cluster) and all(cluster.state.members[each].may_be_primary for each in (1, 2)))
    assert losses(cluster)["default"] == (0, 0, SLOTS)
    cluster.start(3)
    cluster.wait(lambda: all(cluster.node(1).control.state.members[each].may_be_primary for each in (1, 2, 3)))
    assert (losses(cluster), cluster.state.data_losses) == ({"default": (SLOTS, 0, 0)}, 1)


@pytest.mark.medium
def test_a_plan_ends_without_the_only_holder_once_the_loss_is_accepted():
    cluster = with_store(SimulatedCluster(3, "raft.out_after=2"))
    count = held_only_by(cluster, 1, 3)
    cluster.kill(3)
    cluster.wait(lambda: losses(cluster))
    assert losses(cluster) == {"single": (0, 0, count)}
    assert ask(cluster, "HYPERCACHE.STORE", "RECOVER", "single", "ACCEPT-LOSS") == b"OK"
    cluster.wait(lambda: len(cluster.state.ring) == 2)
    cluster.run(0.2)
    assert losses(cluster) == {"single": (0, count, 0)}


@pytest.mark.medium
def test_a_store_that_was_created_during_an_absence_has_lost_nothing():
    cluster = SimulatedCluster(3)
    cluster.kill(3)
    cluster.wait(lambda: not cluster.state.members[3].is_alive)
    assert ask(cluster, "HYPERCACHE.STORE", "CREATE", "single", "REPLICAS", 1) == b"OK"
    cluster.start(3)
    cluster.wait(cluster.world.is_healthy)
    assert cluster.state.data_losses == 0


def test_a_loss_becomes_a_notice_and_then_ends():
    cluster = with_store(SimulatedCluster(1))
    restart(cluster, 1)
    health = report_of(cluster, 1, LOSS_WARNING_SECONDS)["health"]
    assert (health["verdict"], [each["severity"] for each in health["reasons"]]) == ("healthy", ["notice"])
    cluster.step_clocks(LOSS_REPORT_SECONDS)
    assert losses(cluster) == {}


@pytest.mark.parametrize("commands", [[("RECOVER", "single", "ACCEPT-LOSS")], [("DROP", "single"), ("CREATE", "single")]])
def test_accepting_a_loss_or_dropping_the_store_ends_the_report(commands):
    cluster = with_store(SimulatedCluster(1))
    restart(cluster, 1)
    assert [ask(cluster, "HYPERCACHE.STORE", *each) for each in commands] == [b"OK"] * len(commands)
    assert (losses(cluster), cluster.state.data_losses) == ({}, 1)


# Standbys


def paired(source_size, standby_size, *stores, settings=()):
    source, standby = regions(source_size, standby_size, settings=(LISTEN, *settings))
    with_store(source).fill()
    assert remote(source, "ADD", "dr", *standby.addresses, "STORES", *stores) == b"OK"
    catch_up(source)
    return source, standby


@pytest.mark.medium
def test_a_loss_in_another_store_does_not_stop_a_standby():
    source, standby = paired(3, 1, "default")
    restart(source, 3)
    ask(source, "SET", "key", "1")
    catch_up(source)
    assert (source.state.data_losses, ask(standby, "GET", "key")) == (1, b"1")
    assert remote(standby, "PROMOTE", "dr") == b"OK"
    assert remote(source, "PROMOTE", "dr") == b"OK"
    catch_up(source)


@pytest.mark.medium
def test_a_loss_in_a_copied_store_holds_the_standby_also_after_it_is_accepted():
    source, standby = paired(3, 1, "single")
    restart(source, 3)
    assert ask(source, "HYPERCACHE.STORE", "RECOVER", "single", "ACCEPT-LOSS") == b"OK"
    source.run(2.0)
    assert (status(source)["single"]["state"], standby.is_filled(standby.first, "single")) == ("held", True)


@pytest.mark.medium
@pytest.mark.parametrize(("store", "durable", "compared"), [("default", False, set()), ("single", True, {"single"})])
def test_a_restart_at_the_standby_compares_only_the_stores_without_another_copy(store, durable, compared, monkeypatch):
    source, standby = paired(1, 3, "default", store)
    if store == "default":
        with_store(standby, "own")
    reset = set()
    monkeypatch.setattr("hypercache.remote.source.copied_store.CopiedStore.reset", lambda self: reset.add(self.name))
    restart(standby, standby.running()[-1], durable=durable)
    catch_up(source)
    assert reset == compared


def serve_an_older_copy(cluster, write):
    """Let node 5 outlive node 4 as a holder of some slots, and bring only node 4 back."""
    cluster.kill(4, durable=True)
    cluster.wait(lambda: not cluster.state.members[4].is_alive)
    write()
    cluster.kill(5, durable=True)
    cluster.wait(lambda: not cluster.state.members[5].is_alive)
    cluster.start(4)
    cluster.wait(lambda: cluster.state.members[4].may_be_primary)
    cluster.run(2.0)


def key_held_by(cluster, *numbers):
    lists = cluster.node(1).sharding.ring.view.table.lists
    return next(key for each in range(999) if set(lists[slot_of(key := b"key%d" % each)]) == set(numbers))


@pytest.mark.medium
@pytest.mark.parametrize("returns", ["with data", "empty", "never"])
def test_an_older_copy_does_not_overwrite_a_standby(returns):
    source, standby = paired(5, 1, "default", settings=("replication.replicas=2", "raft.out_after=20"))
    key, count = key_held_by(source, 4, 5), held_only_by(source, 2, 4, 5)

    def write():
        ask(source, "SET", key, "later")
        source.wait(lambda: ask(standby, "GET", key))

    serve_an_older_copy(source, write)
    assert (losses(source)["default"], status(source)["default"]["state"]) == ((0, 0, count), "held")
    assert (str(ask(source, "GET", key))[:11], ask(standby, "GET", key)) == ("CLUSTERDOWN", b"later")
    if returns == "empty":
        source.start(5)
        source.kill(5)
    if returns == "never":
        assert {ask(source, "HYPERCACHE.STORE", "RECOVER", each, "ACCEPT-LOSS") for each in ("default", "single")} == {b"OK"}
        source.wait(lambda: len(source.state.ring) == 4, 40)
    else:
        source.start(5)
        source.wait(source.world.is_healthy)
    source.run(3.0)
    wait_for(source, "in-sync" if returns == "with data" else "held")
    assert losses(source).get("default") == (None if returns == "with data" else (0, count, 0))
    assert ask(standby, "GET", key) == b"later"


@pytest.mark.medium
def test_a_node_that_is_late_after_a_restart_of_the_cluster_does_not_stop_a_standby():
    source, standby = paired(3, 1, "default")
    source.kill(1, 2, 3, durable=True)
    source.start(1, 2)
    source.wait(lambda: not source.state.members[3].is_alive)
    source.wait_ready(1, 2)
    ask(source, "SET", "key", "1")
    source.wait(lambda: ask(standby, "GET", "key"))
    assert losses(source) == {"single": (0, 0, held_only_by(source, 1, 3))}


# External replicas


@pytest.mark.medium
@pytest.mark.parametrize("is_mapped", [False, True])
def test_a_loss_changes_the_replication_id_only_if_a_database_number_selects_the_store(is_mapped):
    cluster = with_store(SimulatedCluster(3))
    if is_mapped:
        assert ask(cluster, "HYPERCACHE.STORE", "MAP", 1, "single") == b"OK"
    before = lineage_of(cluster.state)
    restart(cluster, 3)
    assert (lineage_of(cluster.state) != before) is is_mapped


@pytest.mark.medium
def test_an_older_copy_does_not_overwrite_an_external_replica():
    cluster = SimulatedCluster(5, "replication.replicas=2")
    key, replica = key_held_by(cluster, 4, 5), SimulatedReplica(cluster)

    def write():
        ask(cluster, "SET", key, "later")
        cluster.wait(lambda: replica.is_online and replica.get(key))

    serve_an_older_copy(cluster, write)
    assert (replica.is_online, replica.get(key)) == (False, b"later")
    cluster.start(5)
    cluster.wait(lambda: replica.is_online)
    assert replica.get(key) == b"later"

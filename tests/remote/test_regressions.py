"""Sequences of events in which the simulator has found faults, each in its shortest form."""

from __future__ import annotations

from tests.harness.regions import regions
from tests.remote.pairs import catch_up, fields, pair, remote, status


def ask(cluster, *command):
    return cluster.ask(cluster.running()[0], *command)


def now_ms(cluster):
    return cluster.node(cluster.running()[0]).now_ms()


def forced_time(standby):
    return fields(remote(standby, "PROMOTE", "dr", "FORCE"))["complete-ms"]


def test_replicas_of_an_unsharded_store_send_none_of_its_changes() -> None:
    source, standby = regions(2, 1)
    assert ask(source, "HYPERCACHE.STORE", "SET", "default", "SHARDING", "off") == b"OK"
    source.run(1.0)
    assert remote(source, "ADD", "dr", *standby.addresses) == b"OK"
    catch_up(source)
    ask(source, "SET", "key", b"v" * 1000)
    catch_up(source)
    assert 1000 < status(source)["default"]["sent-bytes"] < 2000


def test_time_after_a_planned_promotion_is_by_the_clock_of_the_new_source() -> None:
    old, new = pair()
    new.step_clocks(-20.0)
    assert remote(new, "PROMOTE", "dr") == b"OK"
    new.link.is_down = True
    assert 0 < forced_time(old) < now_ms(new)


def test_recorded_time_follows_clocks_that_step_back() -> None:
    source, standby = pair()
    source.run(2.0)
    for each in (source, standby):
        each.step_clocks(-100.0)
    source.run(2.0)
    assert 0 < forced_time(standby) < now_ms(source)


def test_lag_at_an_offline_standby_grows_although_its_clock_is_behind() -> None:
    source, standby = pair()
    standby.step_clocks(-30.0)
    source.run(2.0)
    source.link.is_down = True
    source.run(10.0)
    assert status(standby)["default"]["lag-ms"] >= 10_000

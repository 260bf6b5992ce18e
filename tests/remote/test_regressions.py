"""Sequences of events in which the simulator or the trials have found faults, each in its shortest form."""

import pytest
from msgspec.structs import replace

from hypercache.remote.exchange import Exchanger
from hypercache.remote.messages import Poll
from tests.harness.regions import regions
from tests.remote.pairs import catch_up, fields, pair, remote, status, wait_for


def ask(cluster, *command):
    return cluster.ask(cluster.running()[0], *command)


def now_ms(cluster):
    return cluster.node(cluster.running()[0]).now_ms()


def keys_at(cluster):
    return set(cluster.node(cluster.first).keyspace.stores["default"].keys())


def forced_time(standby):
    return fields(remote(standby, "PROMOTE", "dr", "FORCE"))["complete-ms"]


@pytest.mark.medium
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


@pytest.mark.medium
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


@pytest.mark.medium
@pytest.mark.parametrize("command", [("RENAME", "{job}:waiting", "{job}:running"), ("DEL", "{job}:waiting")])
def test_discarded_deletion_is_undone_together_with_the_other_differences(command) -> None:
    source, standby = pair(2, 1)
    ask(source, "SET", "{job}:waiting", "1")
    catch_up(source)
    source.link.is_down = True
    forced_time(standby)
    ask(source, *command)
    ask(standby, "SET", "{job}:owner", "1")
    source.link.heal()
    wait_for(source, "held")
    before = keys_at(source)
    assert remote(source, "RESUME", "dr") == b"OK"
    source.wait(lambda: keys_at(source) != before, 10.0, 0.01)
    assert keys_at(source) == {b"{job}:waiting", b"{job}:owner"}


@pytest.mark.medium
def test_store_that_is_unsharded_while_it_streams_has_no_half_transaction() -> None:
    source, standby = pair(2, 1)
    assert ask(source, "HYPERCACHE.STORE", "SET", "default", "SHARDING", "off") == b"OK"
    ask(source, "MSET", *(word for number in range(50) for word in (f"key{number}", "1")))
    source.wait(lambda: keys_at(standby), 10.0, 0.01)
    assert len(keys_at(standby)) == 50


def test_flush_reaches_the_standby_after_the_clocks_of_both_clusters_have_stepped_back() -> None:
    source, standby = pair()
    for seconds in (-100.0, 0.0):
        ask(source, "SET", "key", "1")
        catch_up(source)
        ask(source, "FLUSHALL")
        catch_up(source)
        assert keys_at(standby) == set()
        for each in (source, standby):
            each.step_clocks(seconds)
        source.run(2.0)


def test_standby_gets_its_stamps_again_after_its_clock_has_stepped_back() -> None:
    source, standby = pair()
    ask(source, "SET", "key", "1")
    catch_up(source)
    standby.step_clocks(-100.0)
    wait_for(source, "held")
    source.run(1.0)
    standby.step_clocks(100.0)
    catch_up(source)
    assert len({each.node(each.first).keyspace.stores["default"].record(b"key").stamp for each in (source, standby)}) == 1


@pytest.mark.parametrize("side", [0, 1], ids=["source", "standby"])
def test_clusters_agree_on_keys_that_have_expired_while_one_clock_was_ahead(side) -> None:
    source, standby = clusters = pair()
    ask(source, "SET", "key", "v", "EX", 800)
    catch_up(source)
    clusters[side].step_clocks(900.0)
    wait_for(source, "held")
    assert ask(clusters[side], "GET", "key") is None
    clusters[side].step_clocks(-900.0)
    if clusters[side] is source:
        assert remote(source, "RESUME", "dr") == b"OK"
    catch_up(source)
    assert ask(standby, "GET", "key") == ask(source, "GET", "key") == (None, b"v")[side]


def test_unsent_write_that_is_later_than_a_flush_of_the_new_source_is_discarded() -> None:
    old, new = pair()
    old.link.is_down = True
    forced_time(new)
    ask(new, "FLUSHALL")
    old.run(1.0)
    ask(old, "SET", "unsent", "1")
    old.link.heal()
    wait_for(old, "held")
    assert remote(old, "RESUME", "dr", "FORCE") == b"OK"
    catch_up(new)
    assert ask(old, "GET", "unsent") is None


def test_metrics_keep_the_newer_lag_when_an_older_summary_arrives() -> None:
    source, _ = pair()
    older = {}
    for number in source.running():
        service = source.node(number).clients.server.cluster.remotes
        older[service] = service._member.latest(service._cluster.remote("dr"))
    source.link.is_down = True
    ask(source, "SET", "unsent", "1")
    source.run(3.0)
    for service, summary in older.items():
        assert [each.lag_keys for each in service.reports() if each.store == "default"] == [1]
        service._member.answer(Poll("dr", summary))
        assert [each.lag_keys for each in service.reports() if each.store == "default"] == [1]


def test_metrics_follow_the_lag_after_a_restart_of_the_whole_source() -> None:
    source, standby = pair()
    source.run(20.0)
    source.kill(source.first, durable=True)
    source.start(source.first)
    source.wait_ready(source.first)
    catch_up(source)
    source.run(3.0)
    for cluster in (source, standby):
        for number in cluster.running():
            rows = cluster.node(number).clients.server.cluster.remotes.reports()
            assert [each.state for each in rows if each.store == "default"] == ["in-sync"]
            assert all(each.complete_ms > now_ms(source) - 3000 for each in rows if each.store == "default")


def test_status_reports_its_own_poll_although_an_older_summary_arrives_before_the_reply(monkeypatch) -> None:
    source, _ = pair()
    source.link.is_down = True
    ask(source, "SET", "unsent", "1")
    gather = Exchanger.gather

    async def gather_and_receive_older_poll(self, polled):
        older = self._member.latest(polled)
        gathered = await gather(self, polled)
        self._member.answer(Poll(polled.name, replace(older, number=gathered[0].number)))
        return gathered

    monkeypatch.setattr(Exchanger, "gather", gather_and_receive_older_poll)
    assert status(source)["default"]["lag-keys"] == 1

"""A planned promotion loses no acknowledged write, and leaves exactly one cluster writable."""

import pytest

from hypercache.cluster_state.state import Role
from tests.harness.regions import regions
from tests.harness.simulated import KEYS
from tests.remote.pairs import LIBRARY, ask, in_store, pair, remote, status, wait_for

PROMOTE = "HYPERCACHE.REMOTE", "PROMOTE"


def with_two_standbys():
    source, one, other = regions(1, 1, 1)
    for name, standby in (("one", one), ("other", other)):
        assert remote(source, "ADD", name, *standby.addresses) == b"OK"
    source.run(2.0)
    return source, one, other


def is_writable(cluster):
    return ask(cluster, "SET", "probe", "1") == b"OK"


def is_stopped(source):
    return any(each.stop_token for each in source.state.remotes.values())


@pytest.mark.medium
def test_only_one_of_two_standbys_that_are_promoted_at_once_becomes_writable() -> None:
    source, one, other = with_two_standbys()
    replies = [one.send(one.first, *PROMOTE, "one"), other.send(other.first, *PROMOTE, "other")]
    source.wait(lambda: all(replies) or all(each.stop_token for each in source.state.remotes.values()), step=0.001)
    assert not is_stopped(source), "two promotions that have both stopped the writes could both succeed"
    assert sorted(each[0] == b"OK" for each in replies) == [False, True]
    assert [is_writable(each) for each in (source, one, other)].count(True) == 1


@pytest.mark.medium
def test_standby_of_two_clusters_is_not_promoted() -> None:
    source, one, other = with_two_standbys()
    assert remote(one, "PROMOTE", "one") == b"OK"
    remote(other, "PROMOTE", "other", "FORCE")
    source.wait(lambda: source.state.remotes["other"].role is Role.STANDBY)
    for options in ((), ("FORCE",)):
        assert "also the standby of remote 'other'" in str(remote(source, "PROMOTE", "one", *options))
    assert is_writable(one)
    assert "change it at the source" in str(ask(source, "FUNCTION", "LOAD", LIBRARY))


@pytest.mark.medium
def test_other_standby_is_held_until_the_source_is_promoted_back() -> None:
    source, one, other = with_two_standbys()
    assert remote(one, "PROMOTE", "one") == b"OK"
    ask(one, "SET", "key", "1")
    wait_for(other, "held")
    assert remote(source, "PROMOTE", "one") == b"OK"
    source.wait(lambda: ask(other, "GET", "key") == b"1")


def test_numbered_store_with_keys_keeps_its_row_after_a_promotion() -> None:
    source, standby = pair()
    in_store(source, 1, "SET", "key", "1")
    assert remote(standby, "PROMOTE", "dr") == b"OK"
    assert list(status(standby)) == ["default", "db1"]


@pytest.mark.medium
def test_own_store_of_a_promoted_standby_counts_as_not_copied_yet() -> None:
    source, standby = regions(1, 1)
    ask(standby, "HYPERCACHE.STORE", "CREATE", "own")
    in_store(standby, "own", "SET", "key", "1")
    assert remote(source, "ADD", "dr", *standby.addresses) == b"OK"
    assert remote(standby, "PROMOTE", "dr") == b"OK"
    assert status(standby)["own"]["lag-keys"] == 1
    assert remote(source, "PROMOTE", "dr") == b"OK"
    assert in_store(source, "own", "GET", "key") == b"1"


@pytest.mark.slow
def test_promotion_is_refused_while_a_node_of_the_source_is_down() -> None:
    source, standby = pair(3, 1)
    source.partition([3], [1, 2])
    source.wait(lambda: not source.state.members[3].is_alive)
    source.run(3.0)
    assert source.ask(1, "MSET", *[word for key in KEYS for word in (key, key)]) == b"OK"
    assert "3 of the source is down" in str(remote(standby, "PROMOTE", "dr"))
    source.heal()
    source.wait(source.world.is_healthy)
    assert remote(standby, "PROMOTE", "dr") == b"OK"
    assert standby.is_filled(standby.first)


@pytest.mark.slow
def test_promotion_succeeds_once_a_dead_node_is_removed() -> None:
    source, standby = pair(3, 1)
    source.kill(3)
    source.wait(lambda: not source.state.members[3].is_alive)
    assert ask(source, "HYPERCACHE.NODE", "REMOVE", 3) == b"OK"
    assert remote(standby, "PROMOTE", "dr") == b"OK"


def test_definitions_do_not_change_while_the_writes_are_stopped() -> None:
    source, standby = pair()
    replies = standby.send(standby.first, *PROMOTE, "dr")
    source.wait(lambda: is_stopped(source), step=0.001)
    assert "handing its writes over" in str(ask(source, "FUNCTION", "LOAD", LIBRARY))
    assert standby.wait_reply(replies) == b"OK"


def test_proxy_waits_for_a_slow_promotion() -> None:
    source, standby = pair(1, 1, "cluster.forward_timeout=0.3")
    assert standby.ask(standby.add_proxy(), *PROMOTE, "dr") == b"OK"
    assert not is_writable(source)


def test_flush_that_only_some_nodes_have_run_does_not_claim_to_be_refused() -> None:
    (source,) = regions(2)
    source.fill()
    source.run(0.1)
    source.slow_down(0.1)
    replies = source.send(1, "FLUSHALL")
    source.wait(lambda: not source.node(1).keyspace.by_name("default").count)
    source.node(2).server.admission.read_only.update(lambda _: "READONLY stopped")
    assert str(source.wait_reply(replies)).startswith("UNKNOWN the store became read-only")

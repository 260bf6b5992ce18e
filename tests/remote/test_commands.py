"""HYPERCACHE.REMOTE between two small simulated clusters."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from hypercache.errors import TransferError
from hypercache.framework.link_context import LinkContext
from hypercache.remote._limits import REMOTE_SILENCE_SECONDS
from hypercache.transfer.loader import check_fatal
from tests.harness.regions import LISTEN, Region, regions
from tests.remote.pairs import LIBRARY, ask, catch_up, fields, in_store, pair, remote, status, wait_for


def test_standby_gets_earlier_and_later_writes_and_refuses_its_own() -> None:
    source, standby = regions(1, 1)
    ask(source, "SET", "early", "1", "EX", 100)
    ask(source, "SET", "gone", "1")
    assert remote(source, "ADD", "dr", *standby.addresses) == b"OK"
    catch_up(source)
    in_store(source, 1, "HSET", "late", "field", "2")
    ask(source, "DEL", "gone")
    assert status(source)["default"]["lag-keys"] == 1
    catch_up(source)
    assert ask(standby, "MGET", "early", "gone") == [b"1", None]
    assert ask(standby, "PEXPIRETIME", "early") == ask(source, "PEXPIRETIME", "early")
    assert in_store(standby, 1, "HGET", "late", "field") == b"2"
    assert str(ask(standby, "SET", "early", "3")).startswith("READONLY this cluster is the standby of remote 'dr'")
    wait_for(standby, "in-sync")
    assert {row["role"] for row in status(standby).values()} == {"standby"}


@pytest.mark.slow
def test_clusters_of_different_sizes_agree() -> None:
    source, standby = pair(3, 4)
    keys = [f"key{number}" for number in range(200)]
    for key in keys:
        ask(source, "SET", key, key)
    catch_up(source)
    assert [ask(standby, "GET", key) for key in keys] == [key.encode() for key in keys]
    assert sum(standby.counts()) == 3 * len(keys)
    ask(source, "FLUSHALL")
    catch_up(source)
    assert standby.counts() == [0] * 4


def test_small_change_to_a_large_value_is_sent_as_a_delta() -> None:
    source, standby = pair()
    ask(source, "RPUSH", "queue", *[b"x" * 1000] * 300)
    catch_up(source)
    before = status(source)["default"]["sent-bytes"]
    for command in (("RPUSH", "queue", "last"), ("EXPIRE", "queue", 100)):
        ask(source, *command)
        catch_up(source)
    assert before > 300_000
    assert status(source)["default"]["sent-bytes"] - before < 100
    assert (ask(standby, "LINDEX", "queue", -1), ask(standby, "TTL", "queue") > 0) == (b"last", True)


@pytest.mark.medium
def test_definitions_follow_the_source() -> None:
    source, standby = pair()
    ask(source, "HYPERCACHE.STORE", "CREATE", "carts", "MAXMEMORY", "1mb")
    ask(source, "HYPERCACHE.STORE", "CREATE", "locks", "LEVEL", "raft")
    ask(source, "FUNCTION", "LOAD", LIBRARY)
    in_store(source, "carts", "SET", "key", "1")
    catch_up(source)
    assert (in_store(standby, "carts", "GET", "key"), ask(standby, "FCALL_RO", "one", 0)) == (b"1", 1)
    assert "level raft" in status(source)["locks"]["reason"]
    assert "change it at the source" in str(ask(standby, "HYPERCACHE.STORE", "MAP", 1, "carts"))
    ask(source, "HYPERCACHE.STORE", "DROP", "carts")
    ask(source, "FUNCTION", "FLUSH")
    source.wait(lambda: not standby.state.stores and not standby.state.libraries)


def test_store_of_the_standby_is_not_replaced_by_a_later_one_of_the_source() -> None:
    source, standby = regions(1, 1)
    ask(standby, "HYPERCACHE.STORE", "CREATE", "own")
    assert remote(source, "ADD", "dr", *standby.addresses) == b"OK"
    assert in_store(standby, "own", "SET", "key", "1") == b"OK"
    ask(source, "HYPERCACHE.STORE", "CREATE", "own")
    wait_for(source, "held")
    assert "has a store 'own' of its own" in status(source)["own"]["reason"]
    assert in_store(standby, "own", "GET", "key") == b"1"


def test_only_the_chosen_stores_are_copied() -> None:
    source, standby = regions(1, 1)
    ask(standby, "SET", "own", "1")
    assert remote(source, "ADD", "dr", *standby.addresses, "STORES", "1") == b"OK"
    ask(source, "SET", "key", "0")
    in_store(source, 1, "SET", "key", "1")
    catch_up(source)
    assert {store: row["state"] for store, row in status(source).items()} == {"db1": "in-sync", "default": "not-copied"}
    assert (ask(standby, "INCR", "own"), ask(standby, "GET", "key"), in_store(standby, 1, "GET", "key")) == (2, None, b"1")


@pytest.mark.parametrize(
    ("at_source", "at_standby", "arguments", "error"),
    [
        ((), ("SET", "key", "1"), (), "store 'default' has keys at the standby"),
        (("FUNCTION", "LOAD", LIBRARY), ("FUNCTION", "LOAD", LIBRARY + " "), (), "another function library 'lib'"),
        (("HYPERCACHE.STORE", "CREATE", "q", "LEVEL", "raft"), (), ("STORES", "q"), "store 'q' has the level raft"),
        (("HYPERCACHE.STORE", "CREATE", "v", "CONFLICT", "version-vector"), (), ("STORES", "v"), "version vectors"),
        ((), (), ("STORES", "missing"), "no such store: 'missing'"),
        ((), (), ("STORES",), "syntax error"),
        ((), (), ("no-port",), "no-port"),
    ],
)
def test_refused_add_changes_nothing(at_source, at_standby, arguments, error) -> None:
    source, standby = regions(1, 1)
    for cluster, command in ((source, at_source), (standby, at_standby)):
        if command:
            ask(cluster, *command)
    assert error in str(remote(source, "ADD", "dr", *standby.addresses, *arguments))
    assert (source.state.remotes, standby.state.remotes) == ({}, {})


@pytest.mark.medium
def test_add_names_what_is_wrong_with_the_other_cluster() -> None:
    source, standby = pair()
    third = Region(1, LISTEN, "resp.databases=3", neighbour=standby)
    third.run(1.0)
    assert "resp.databases is 2 at the source and 3" in str(remote(source, "ADD", "b", *third.addresses))
    assert "a node with the id 1;" in str(remote(source, "ADD", "b", *source.addresses))
    assert "a standby has one source" in str(remote(source, "ADD", "b", *standby.addresses))
    assert "a standby has one source" in str(remote(standby, "ADD", "b", *third.addresses))
    assert "cannot connect to nowhere:1" in str(remote(source, "ADD", "b", "nowhere:1"))


def test_add_recognizes_a_cluster_port(monkeypatch) -> None:
    source, standby = regions(1, 1)
    hello = LinkContext.hello
    monkeypatch.setattr(LinkContext, "hello", lambda *arguments: replace(hello(*arguments), cluster_address="host:7379"))
    assert "it is a cluster port" in str(remote(source, "ADD", "dr", *standby.addresses))


def test_clusters_of_an_older_release_are_refused_in_both_directions(monkeypatch) -> None:
    older, newer = regions(1, 1)
    hello = LinkContext.hello

    def older_hello(*arguments):
        greeting = hello(*arguments)
        return replace(greeting, clock=greeting.clock >> 16 << 16 | 6 << 8) if greeting.node_id == older.first else greeting

    monkeypatch.setattr(LinkContext, "hello", older_hello)
    for source, standby in ((older, newer), (newer, older)):
        assert "upgrade the cluster that has feature level 6" in str(remote(source, "ADD", "dr", *standby.addresses))
        assert not source.state.remotes and not standby.state.remotes


def test_restore_into_a_standby_does_not_advise_a_flush() -> None:
    _, standby = pair()
    with pytest.raises(TransferError, match=r"write to the other cluster$"):
        check_fatal(SimpleNamespace(name="standby"), ask(standby, "SET", "key", "1"))


@pytest.mark.medium
def test_planned_promotion_swaps_the_roles_without_a_loss() -> None:
    source, standby = pair()
    assert "is the source of remote 'dr' already" in str(remote(source, "PROMOTE", "dr"))
    for count in range(1, 4):
        assert ask(source, "INCR", "count") == count
        assert remote(standby, "PROMOTE", "dr") == b"OK"
        assert str(ask(source, "INCR", "count")).startswith("READONLY")
        source, standby = standby, source
        assert status(source)["default"]["epoch"] == count + 1


def test_planned_promotion_without_the_source_changes_nothing() -> None:
    source, standby = pair()
    source.link.is_down = True
    assert "nothing has changed" in str(remote(standby, "PROMOTE", "dr"))
    assert ask(source, "SET", "key", "1") == b"OK"
    wait_for(source, "offline")
    wait_for(standby, "offline")
    source.link.heal()
    catch_up(source)
    assert ask(standby, "GET", "key") == b"1"


@pytest.mark.medium
def test_former_source_is_held_until_resume_discards_its_unsent_writes() -> None:
    source, standby = pair()
    ask(source, "MSET", "sent", "1", "changed", "1")
    sent_ms = source.node(1).env.wall() * 1000
    source.run(2.0)
    source.link.is_down = True
    ask(source, "MSET", "unsent", "1", "changed", "2")
    unsent_ms = source.node(1).env.wall() * 1000
    result = fields(remote(standby, "PROMOTE", "dr", "FORCE"))
    assert sent_ms < result["complete-ms"] < unsent_ms
    assert result["syncing-slots"] == 0
    assert ask(standby, "SET", "new", "1") == b"OK"
    source.link.heal()
    wait_for(source, "held")
    wait_for(standby, "held")
    assert str(ask(source, "SET", "key", "1")).startswith("READONLY")
    assert ask(source, "MGET", "unsent", "new") == [b"1", None]
    assert remote(source, "RESUME", "dr") == b"OK"
    catch_up(standby)
    assert ask(source, "MGET", "sent", "changed", "unsent", "new") == [b"1", b"1", None, b"1"]


@pytest.mark.medium
def test_source_that_has_lost_its_data_is_held() -> None:
    source, standby = pair()
    ask(source, "SET", "key", "1")
    catch_up(source)
    source.kill(1)
    source.start(1)
    source.wait_ready(1)
    wait_for(standby, "held")
    source.run(2.0)
    assert (ask(source, "GET", "key"), ask(standby, "GET", "key")) == (None, b"1")
    assert "use FORCE" in str(remote(standby, "PROMOTE", "dr"))
    assert remote(standby, "RESUME", "dr") == b"OK"
    catch_up(source)
    assert ask(standby, "GET", "key") is None


@pytest.mark.medium
def test_standby_that_was_flushed_before_add_gets_older_records() -> None:
    source, standby = regions(1, 2)
    ask(source, "SET", "old", "1")
    source.run(0.1)
    ask(standby, "FLUSHALL")
    assert remote(source, "ADD", "dr", *standby.addresses) == b"OK"
    catch_up(source)
    assert ask(standby, "GET", "old") == b"1"


def test_remove_leaves_both_copies_writable() -> None:
    source, standby = pair()
    ask(source, "SET", "key", "1")
    catch_up(source)
    assert remote(standby, "REMOVE", "dr") == b"OK"
    assert (ask(source, "INCR", "key"), ask(standby, "INCRBY", "key", 5), remote(source, "STATUS")) == (2, 6, [])
    assert "no such remote" in str(remote(source, "STATUS", "dr"))
    assert source.node(1).keyspace.by_name("default").table.feed_keys is None


def test_remote_that_was_removed_on_one_side_only_is_held_on_the_other() -> None:
    source, standby = pair()
    source.link.is_down = True
    assert remote(source, "REMOVE", "dr") == b"OK"
    source.link.heal()
    wait_for(standby, "held")
    assert "REMOVE it here too" in status(standby)["default"]["reason"]


def test_add_changes_the_addresses_of_a_remote() -> None:
    source, standby = pair(1, 2)
    assert "cannot connect" in str(remote(source, "ADD", "dr", "nowhere:1"))
    assert remote(source, "ADD", "dr", standby.addresses[1]) == b"OK"
    assert source.state.remotes["dr"].addresses == (standby.addresses[1],)


@pytest.mark.medium
def test_proxy_runs_the_commands_and_refuses_writes_itself() -> None:
    source, standby = pair()
    proxy = standby.add_proxy()
    client = standby.client(proxy)
    assert client.ask("MULTI") == b"OK"
    assert str(client.ask("SET", "key", "1")).startswith("READONLY")
    assert standby.ask(proxy, "HYPERCACHE.REMOTE", "PROMOTE", "dr") == b"OK"
    assert standby.ask(proxy, "SET", "key", "1") == b"OK"
    catch_up(standby)
    assert ask(source, "GET", "key") == b"1"


@pytest.mark.medium
def test_slot_is_syncing_until_the_standby_has_acknowledged_its_copy() -> None:
    source, standby = regions(1, 1)
    ask(source, "SET", "key", "1")
    assert remote(source, "ADD", "dr", *standby.addresses) == b"OK"
    source.wait(lambda: status(source)["default"]["sent-bytes"], 30.0, 0.01)
    source.link.is_down = True
    assert (status(source)["default"]["state"], ask(standby, "GET", "key")) == ("syncing", None)
    source.run(REMOTE_SILENCE_SECONDS + 1)
    assert status(source)["default"]["syncing-slots"] == 1
    source.link.heal()
    wait_for(source, "in-sync")
    assert ask(standby, "GET", "key") == b"1"

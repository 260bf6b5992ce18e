"""The definitions that a standby copies change only at the source, and a source changes no others."""

import pytest

from hypercache.cluster_state.commands import CopyFromRemote
from hypercache.cluster_state.remotes import copy_definitions
from hypercache.cluster_state.state import (
    ControlState,
    Definitions,
    Level,
    PluginMetadata,
    Remote,
    Role,
    Sharding,
    StoreDefinition,
    StoreSharding,
)
from tests.harness.regions import regions
from tests.remote.pairs import LIBRARY, ask, catch_up, fields, pair, remote, wait_for

OTHER_LIBRARY = LIBRARY.replace("lib", "own").replace("'one'", "'two'")


def test_standby_refuses_definitions_that_belong_to_the_source() -> None:
    source, standby = pair()
    ask(source, "FUNCTION", "LOAD", LIBRARY)
    source.wait(lambda: standby.state.libraries)
    for command in (
        ("HYPERCACHE.STORE", "CREATE", "carts"),
        ("FUNCTION", "LOAD", OTHER_LIBRARY),
        ("FUNCTION", "LOAD", "REPLACE", LIBRARY + " "),
        ("FUNCTION", "DELETE", "lib"),
        ("FUNCTION", "FLUSH"),
        ("FUNCTION", "RESTORE", ask(source, "FUNCTION", "DUMP"), "REPLACE"),
    ):
        assert "change it at the source" in str(ask(standby, *command)), command
    assert ask(standby, "HYPERCACHE.STORE", "CREATE", "locks", "LEVEL", "raft") == b"OK"


@pytest.mark.medium
def test_standby_copies_changed_limits_and_enforces_them_after_its_promotion() -> None:
    source, standby = pair()
    assert ask(source, "HYPERCACHE.STORE", "CREATE", "carts", "MAXMEMORY", "1mb") == b"OK"
    source.wait(lambda: "carts" in standby.state.stores)
    for name in ("carts", "db1"):
        assert ask(source, "HYPERCACHE.STORE", "SET", name, "MAXMEMORY", "2mb", "EVICTION", "lfu", "TTL", 9000) == b"OK"
        source.wait(lambda name=name: standby.state.limits_of(name) == source.state.limits_of(name))
        assert "change it at the source" in str(ask(standby, "HYPERCACHE.STORE", "SET", name, "TTL", 1))
    stores = [standby.node(number).keyspace.stores[name] for number in standby.running() for name in ("carts", "db1")]
    assert {(each.maxmemory, each.policy.name, each.ttl_ms) for each in stores} == {(0, "lfu", 9000)}
    catch_up(source)
    assert remote(standby, "PROMOTE", "dr") == b"OK"
    assert {each.maxmemory for each in stores} == {2 << 20}


@pytest.mark.medium
def test_standby_of_some_stores_has_definitions_of_its_own_and_keeps_them() -> None:
    source, standby = regions(2, 1)
    assert remote(source, "ADD", "dr", *standby.addresses, "STORES", "1") == b"OK"
    assert ask(standby, "HYPERCACHE.STORE", "CREATE", "carts") == b"OK"
    assert ask(standby, "FUNCTION", "LOAD", LIBRARY) == b"lib"
    ask(source, "FUNCTION", "LOAD", LIBRARY + " ")
    wait_for(source, "held")
    for node in source.running():
        (row,) = map(fields, source.ask(node, "HYPERCACHE.REMOTE", "STATUS"))
        assert "another function library 'lib'" in row["reason"]
    assert ask(standby, "FUNCTION", "DELETE", "lib") == b"OK"
    catch_up(source)
    assert standby.state.libraries == source.state.libraries


def store(cluster, *arguments):
    assert ask(cluster, "HYPERCACHE.STORE", *arguments) == b"OK"


@pytest.mark.medium
def test_a_mapping_outlives_its_store_at_the_standby_until_the_source_removes_it() -> None:
    source, standby = pair()
    store(source, "CREATE", "carts")
    store(source, "MAP", 1, "carts")
    source.wait(lambda: standby.state.databases)
    store(source, "DROP", "carts")
    source.wait(lambda: "carts" not in standby.state.stores)
    assert standby.state.databases == {1: "carts"}
    assert "change it at the source" in str(ask(standby, "HYPERCACHE.STORE", "UNMAP", 1))
    assert remote(standby, "PROMOTE", "dr") == b"OK"
    store(standby, "UNMAP", 1)
    source.wait(lambda: not source.state.databases)


@pytest.mark.medium
def test_a_standby_keeps_its_own_mappings() -> None:
    source, standby = pair()
    for cluster in (source, standby):
        store(cluster, "CREATE", "locks", "LEVEL", "raft")
        store(cluster, "MAP", 1, "locks")
    store(source, "DROP", "locks")
    store(source, "CREATE", "carts")
    source.wait(lambda: "carts" in standby.state.stores)
    store(source, "MAP", 1, "carts")
    wait_for(source, "held")
    assert standby.state.databases == {1: "locks"}
    store(standby, "UNMAP", 1)
    source.wait(lambda: standby.state.databases == {1: "carts"})


@pytest.mark.parametrize(
    "definitions",
    [
        Definitions(stores=(StoreDefinition("other", Level.ASYNC, copy_of=1),)),
        Definitions(stores=(StoreDefinition("carts", Level.RAFT, copy_of=1),)),
        Definitions(stores=(StoreDefinition("carts", Level.ASYNC),)),
        Definitions(stores=(StoreDefinition("db1", Level.ASYNC, copy_of=1),)),
        Definitions(sharding=(StoreSharding("default", Sharding.OFF),)),
        Definitions(databases=((0, "other"),)),
        Definitions(metadata=(PluginMetadata("default", "search", {}),)),
    ],
)
def test_source_cannot_define_what_is_outside_the_pair(definitions) -> None:
    state = ControlState(remotes={"dr": Remote("dr", 1, Role.STANDBY, (), ("carts", "db1"))})
    effect = copy_definitions(state, CopyFromRemote("dr", 1, definitions), 1)
    assert effect.state is state
    assert "does not belong to remote 'dr'" in effect.text

"""The cluster metadata of store plug-ins, on nodes with a real Raft log."""

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import CancelledError
from zope.interface import implementer
from zope.interface.verify import verifyObject

from hypercache.cluster.control.recovery import open_survivor
from hypercache.cluster_state._limits import METADATA_VALUE_MAX_BYTES
from hypercache.errors import CommandError
from hypercache.interfaces import IClusterMetadata, IMetadataObserver, IStorePluginFactory
from hypercache.plugin_loader import Plugins
from hypercache.raft_stores._limits import METADATA_REPORT_SECONDS
from hypercache.store_plugins import state_of
from hypercache.testing.cluster.connection import Connection
from hypercache.wire import NodeType
from tests.harness.cluster import encoded

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.store_plugins import StoreView
    from tests.cluster.network import Network
    from tests.cluster.nodes import Node

ENTRY = {b"n": b"v"}


@implementer(IMetadataObserver)
class State:
    def __init__(self, view: StoreView) -> None:
        self.metadata = view.metadata
        self.seen: list[dict[bytes, bytes]] = []

    def metadata_changed(self, entries: Mapping[bytes, bytes]) -> None:
        self.seen.append(dict(entries))
        if b"fail" in entries:
            raise RuntimeError("a bug in the plug-in")


@implementer(IStorePluginFactory)
class Factory:
    def __init__(self, name: str) -> None:
        self.name = name
        self.metadata_survives_flush = name == "kept"

    def attach(self, store: StoreView) -> State:
        return State(store)


def start(net: Network, number: int, *settings: str, plugins: tuple[str, ...] = ("p", "kept"), **options: Any) -> Node:
    net.plugins = Plugins(store_plugins={name: Factory(name) for name in plugins})
    return net.node(number, overrides=["resp.databases=2", *settings], **options)


def cluster(net: Network, size: int, *settings: str) -> list[Node]:
    first = start(net, 1, *settings)
    nodes = [first, *(start(net, number, *settings, join=[first]) for number in range(2, size + 1))]
    net.until(lambda: all(len(each.cluster_state.ring) == len(each.cluster_state.voters) == size for each in nodes), 30)
    return nodes


class Client:
    def __init__(self, node: Node, store: object = 0, *, clustered: bool = False) -> None:
        self._net, self._replies = node.net, list[Any]()
        host: Any = SimpleNamespace(clients=node.parts.server.clients, env=node.env, has_ended=False)
        self._connection = Connection(host, node.clock, self._replies.append, clustered=clustered, store=None)  # type: ignore[arg-type]
        self.session = self._connection.session
        assert store == 0 or self.ask("SELECT", store) == b"OK"

    def ask(self, *command: object) -> Any:
        self._connection.ask(*encoded(command))
        self._net.until(lambda: self._replies, 20)
        return self._replies.pop()


def state(node: Node, store: str = "default", plugin: str = "p") -> State:
    session: Any = SimpleNamespace(server=node.parts.server.clients.server, store=SimpleNamespace(name=store))
    node.keyspace.by_index(1)
    found: State = state_of(session, plugin)
    return found


def change(node: Node, expected: bytes | None, value: bytes | None, name: bytes = b"n", **owner: str) -> Any:
    """Return the result of a compare-and-set, or its error line."""
    results: list[Any] = []
    state(node, **owner).metadata.compare_and_set(name, expected, value).addBoth(results.append)
    node.net.until(lambda: results, 20)
    return results[0] if isinstance(results[0], bool) else results[0].value.line


def entries(nodes: list[Node], store: str = "default", plugin: str = "p") -> list[dict[bytes, bytes]]:
    return [dict(state(each, store, plugin).metadata.entries) for each in nodes]


@pytest.mark.medium
def test_every_node_has_called_the_observer_when_the_change_ends(net: Network) -> None:
    nodes, seen = cluster(net, 3), list[Any]()
    metadata = state(nodes[1]).metadata
    verifyObject(IClusterMetadata, metadata)
    states = [state(each) for each in nodes]
    metadata.compare_and_set(b"n", None, b"v").addCallback(lambda _: seen.extend(list(each.seen) for each in states))
    net.until(lambda: seen)
    assert seen == [[ENTRY]] * 3
    assert entries(nodes, "db1") == entries(nodes, plugin="kept") == [{}] * 3
    assert change(nodes[2], b"v", None) is True
    assert [each.seen for each in states] == [[ENTRY, {}]] * 3


@pytest.mark.medium
def test_one_of_several_concurrent_changes_wins(net: Network) -> None:
    nodes, results = cluster(net, 3), dict[bytes, bool]()
    for node in nodes:
        value = b"%d" % node.number
        state(node).metadata.compare_and_set(b"n", None, value).addCallback(lambda won, value=value: results.update({value: won}))
    net.until(lambda: len(results) == 3)
    (winner,) = (value for value, won in results.items() if won)
    assert entries(nodes) == [{b"n": winner}] * 3


@pytest.mark.medium
@pytest.mark.parametrize("steps", range(1, 5))
def test_a_change_that_is_retried_after_the_leader_fails_succeeds_once(net: Network, steps: int) -> None:
    (leader, *others), results = cluster(net, 3), list[Any]()
    state(others[0]).metadata.compare_and_set(b"n", None, b"v").addBoth(results.append)
    net.run(steps / 100)
    leader.kill()
    net.until(lambda: results)
    assert (results, state(others[0]).seen) == ([True], [ENTRY])


def test_a_new_node_accepts_a_change_at_once(net: Network) -> None:
    assert change(start(net, 1), None, b"v") is True


def test_mistakes_of_a_plugin_harm_only_itself(net: Network, log_lines: list[str]) -> None:
    (node,) = cluster(net, 1)
    metadata = state(node).metadata
    with pytest.raises(TypeError, match="bytes"):
        metadata.compare_and_set("text", None, b"v")
    assert "at most 262144 bytes" in change(node, None, bytes(METADATA_VALUE_MAX_BYTES + 1))
    cancelled = metadata.compare_and_set(b"cancelled", None, b"v").addErrback(lambda failure: failure.trap(CancelledError))
    cancelled.cancel()
    assert change(node, None, b"v", b"fail") is True
    with pytest.raises(TypeError):
        metadata.entries[b"n"] = b"v"
    assert (dict(metadata.entries), node.failures) == ({b"fail": b"v"}, [])
    with pytest.raises(CommandError, match="failed to process an entry"):
        state(node)
    assert any("metadata_changed of the plug-in p failed" in line for line in log_lines)


@pytest.mark.medium
def test_a_node_without_the_plugin_may_join_but_allows_only_deletions(net: Network, log_lines: list[str]) -> None:
    (first,) = cluster(net, 1)
    assert change(first, None, b"v") is change(first, None, b"v", b"other") is True
    second = start(net, 2, join=[first], plugins=("kept",))
    net.until(lambda: len(first.cluster_state.ring) == 2)
    assert "the cluster has metadata of plug-in p, which this node lacks; install it" in log_lines
    assert change(first, b"v", b"w") == f"ERR plug-in 'p' is missing on cluster member n2 ({second.identity.node_id}); install it"
    net.run(METADATA_REPORT_SECONDS)
    began = net.clock.seconds()
    assert "missing" in change(first, b"v", b"w")
    assert net.clock.seconds() - began < 0.1, "a refusal waits for reports only after a membership change"
    assert change(first, b"v", None) is True
    assert [Client(second).ask("HYPERCACHE.METADATA", "DEL", 0, "p", "other") for _ in range(2)] == [1, 0]
    second.kill()
    second = start(net, 2, join=[first])
    net.until(lambda: "p" in first.cluster_state.members[second.identity.node_id].plugins)
    assert change(first, None, b"v") is True


def test_proxies_need_no_plugin_and_get_no_entries(net: Network) -> None:
    (node,) = cluster(net, 1)
    proxy = net.replica(2, join=[node], follows=NodeType.PROXY)
    net.until(lambda: len(proxy.cluster_state.members) == 2)
    assert change(node, None, b"v") is True
    net.until(lambda: proxy.cluster_state.version == node.cluster_state.version)
    assert not proxy.cluster_state.metadata


@pytest.mark.medium
@pytest.mark.parametrize("size", [1, 3])
def test_a_restarted_node_shows_only_the_last_entries(net: Network, size: int) -> None:
    nodes, before = cluster(net, size), None
    for value in (b"1", None, b"2", b"v"):
        assert change(nodes[0], before, value) is True
        before = value
    for each in nodes:
        each.kill()
    node = start(net, 1)
    assert state(node).seen == [ENTRY]
    for number in range(2, size + 1):
        start(net, number)
    net.until(lambda: node.control.are_boots_committed())
    assert change(node, b"v", b"w") is True
    assert state(node).seen == [ENTRY, {b"n": b"w"}]


def test_a_flush_right_after_a_restart_deletes_the_entries(net: Network) -> None:
    (node,) = cluster(net, 1)
    change(node, None, b"v")
    node.kill()
    node = start(net, 1)
    assert Client(node).ask("FLUSHALL") == b"OK"
    assert entries([node]) == [{}]


@pytest.mark.medium
def test_entries_survive_disaster_recovery_and_reach_new_nodes_in_a_snapshot(net: Network) -> None:
    nodes = cluster(net, 3)
    change(nodes[0], None, b"v")
    for each in nodes:
        each.kill()
    with open_survivor(net.directory / "node2") as (_, recover):
        recover()
    node = start(net, 2)
    assert state(node).seen == [ENTRY]
    joined = start(net, 4, join=[node])
    net.until(lambda: state(joined).seen)
    assert state(joined).seen == [ENTRY]


def with_entries(net: Network, size: int, options: str) -> list[Node]:
    """Return a cluster whose store ``s`` is database 1. Both plug-ins have an entry in it, and one in the default store."""
    nodes = cluster(net, size)
    client = Client(nodes[0])
    assert client.ask("HYPERCACHE.STORE", "CREATE", "s", *options.split()) == client.ask("HYPERCACHE.STORE", "MAP", 1, "s") == b"OK"
    for store, plugin in ((1, "p"), ("s", "kept"), (0, "p")):
        assert client.ask("HYPERCACHE.METADATA", "SET", store, plugin, "n", "v") == b"OK"
    assert entries(nodes, "s") == [ENTRY] * size
    return nodes


def flush(client: Client, form: str) -> bool:
    """Return whether the flush succeeds."""
    if form == "script":
        return bool(client.ask("EVAL", "return redis.call('FLUSHDB')", 0) == b"OK")
    if form == "transaction":
        return [client.ask(each) for each in ("MULTI", "FLUSHDB", "EXEC")] == [b"OK", b"QUEUED", [b"OK"]]
    return bool(client.ask(form) == b"OK")


@pytest.mark.medium
@pytest.mark.parametrize(
    ("size", "options", "forms"),
    [
        (1, "", "FLUSHDB transaction script FLUSHALL"),
        (3, "SHARDING on", "FLUSHDB clustered FLUSHALL"),
        (3, "SHARDING off", "FLUSHDB transaction script clustered FLUSHALL"),
        (1, "LEVEL quorum", "FLUSHDB"),
        (3, "LEVEL quorum", "FLUSHDB clustered"),
        (3, "LEVEL raft", "FLUSHDB transaction"),
    ],
)
def test_a_flush_deletes_the_entries_before_its_reply(net: Network, size: int, options: str, forms: str) -> None:
    nodes = with_entries(net, size, options)
    for form in forms.split():
        for node in nodes:
            assert Client(node).ask("HYPERCACHE.METADATA", "SET", "s", "p", "n", "v") == b"OK"
            assert flush(Client(node, 1, clustered=form == "clustered"), "FLUSHDB" if form == "clustered" else form), form
            for other in nodes if "raft" in options else ():
                # Each read of a raft store first applies the log.
                assert Client(other, 1).ask("DBSIZE") == 0
            assert entries(nodes, "s") == [{}] * size, (form, node.number)
            assert entries(nodes, "s", "kept") == [ENTRY] * size
            assert entries(nodes) == [{} if form == "FLUSHALL" else ENTRY] * size
    assert not any(each.failures for each in nodes)


def test_flushall_spares_the_entries_of_stores_that_it_does_not_flush(net: Network) -> None:
    nodes = with_entries(net, 1, "LEVEL raft")
    assert flush(Client(nodes[0]), "FLUSHALL")
    assert (entries(nodes), entries(nodes, "s")) == ([{}], [ENTRY])


@pytest.mark.parametrize("level", ["async", "raft"])
def test_a_new_store_has_no_entries_of_a_dropped_one(net: Network, level: str) -> None:
    nodes = with_entries(net, 1, f"LEVEL {level}")
    client = Client(nodes[0])
    assert client.ask("HYPERCACHE.STORE", "DROP", "s") == b"OK"
    client = Client(nodes[0])
    assert client.ask("HYPERCACHE.STORE", "CREATE", "s", "LEVEL", level) == b"OK"
    assert state(nodes[0], "s").seen == state(nodes[0], "s", "kept").seen == []
    assert client.ask("HYPERCACHE.METADATA", "LIST") == [[b"default", b"p", b"n", b"v"]]


def test_swapdb_leaves_the_entries_with_the_database_number(net: Network) -> None:
    nodes = cluster(net, 1)
    change(nodes[0], None, b"v")
    assert Client(nodes[0]).ask("SWAPDB", 0, 1) == b"OK"
    assert (entries(nodes), entries(nodes, "db1")) == ([ENTRY], [{}])


def test_the_flush_of_a_raft_store_still_counts_after_a_restart(net: Network) -> None:
    (node,) = with_entries(net, 1, "LEVEL raft")
    assert flush(Client(node, 1), "FLUSHDB")
    assert change(node, None, b"new", store="s") is True
    node.kill()
    node = start(net, 1)
    assert Client(node, "s").ask("DBSIZE") == 0
    assert state(node, "s").seen[-1] == {b"n": b"new"}

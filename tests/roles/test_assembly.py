"""The order in which a node starts, applies a change of the cluster state, and stops."""

import json
from functools import wraps
from pkgutil import resolve_name

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from hypercache import Node
from hypercache.cluster.control.features import FEATURES, Feature
from hypercache.cluster_state.state import ControlState
from hypercache.errors import CommandError
from hypercache.releases import FEATURE_LEVEL
from tests.roles.opened_node import OpenedNode


@pytest.fixture
def record(monkeypatch):
    """Return a function that records the calls of some methods in a list, each with its text arguments."""
    calls = []

    def watch(path):
        owner, name = path.rsplit(".", 1)
        owner = resolve_name(f"hypercache.{owner}")
        method = getattr(owner, name)

        @wraps(method)
        def recorded(self, *arguments, **named):
            calls.append(" ".join([path, *(each for each in arguments[:1] if isinstance(each, str))]))
            return method(self, *arguments, **named)

        monkeypatch.setattr(owner, name, recorded)

    def watch_all(expected):
        for path in {each.split()[0] for each in expected}:
            watch(path)
        return calls

    return watch_all


@pytest.mark.medium
def test_components_apply_a_change_in_the_order_of_their_dependencies(tmp_path, record):
    expected = [
        "cluster.control.features:FeatureGate.update",
        "raft_stores.named_stores:ClusterStores.changed",
        "resp.databases:DatabaseMap.update",
        "raft_stores.libraries:ClusterLibraries.changed",
        "raft_stores.users:ClusterUsers.changed",
        "replication.ring_view:RingView.applied",
        "cluster.control.control_plane:ControlPlane.state_changed",
        "raft_stores.named_stores:StateWaiters.applied",
    ]
    calls = record(expected)
    node = OpenedNode(tmp_path)
    calls.clear()
    # A snapshot changes everything at once.
    node.parts.data.sharding.control_machine.adopt(ControlState(members={}, stores={}, feature_level=FEATURE_LEVEL))
    node.stop()
    assert calls == expected


@pytest_twisted.ensureDeferred
async def test_a_node_loads_before_it_joins_and_drains_before_it_leaves(tmp_path, record):
    expected = [
        "roles.wiring.ports:Ports.listen admin",
        "roles.wiring.ports:Ports.listen resp",
        "roles.wiring.ports:Ports.listen resp_cluster",
        "roles.wiring.persistence:LocalPersistence.start",
        "roles.wiring.ports:Ports.listen cluster",
        "roles.wiring.cluster_port:ClusterPort.join",
        "raft_stores.maintenance:RaftMaintenance.start",
        "cluster.control.control_plane:ControlPlane.step_back",
        "roles.wiring.ports:Ports.close resp",
        "net.resp_server.factory:ClientFactory.drain",
        "replication.stream.replicator:RingReplicator.flush",
        "cluster.control.control_plane:ControlPlane.resign",
        "cluster.serving.view_monitor:ViewMonitor.stop",
        "cluster.control.control_plane:ControlPlane.stop",
        "roles.wiring.cluster_port:ClusterPort.leave",
        "roles.wiring.ports:Ports.close cluster",
        "net.tracing:Tracer.stop",
        "roles.wiring.persistence:LocalPersistence.stop",
        "roles.wiring.ports:Ports.close admin",
        "persistence.identity:Identity.close",
    ]
    calls = record(expected)
    node = Node({"node.data_dir": str(tmp_path), "persistence.mode": "log"})
    await node.start()
    await node.stop()
    assert calls == expected


@pytest.mark.medium
@pytest.mark.parametrize("mode", ["log", "snapshot"])
@pytest_twisted.ensureDeferred
async def test_a_stop_while_the_stores_load_changes_no_file(tmp_path, monkeypatch, mode):
    def files():
        return {path: path.read_bytes() for path in (*tmp_path.glob("stores/*"), *tmp_path.glob("stores.json"))}

    node = Node({"node.data_dir": str(tmp_path), "persistence.mode": mode})
    await node.start()
    for number in range(40):
        await node.execute("SET", number, bytes(200_000))
        if mode == "log":
            await node.execute("WAITAOF", 1, 0, 0)
    await node.stop()
    before = files()

    monkeypatch.setattr("hypercache.roles.wiring.persistence.PERSIST_LOAD_SLICE_SECONDS", 0)
    started = node.start()
    persistence = node._running.parts.data.persistence
    await node.stop()
    await started
    await deferLater(reactor, 0)
    assert files() == before
    assert persistence.loading

    await node.start()
    count, is_complete = await node.execute("DBSIZE"), node._running.parts.data.persistence.complete
    recorded = json.loads((tmp_path / "identity.json").read_text())["boot"]
    await node.stop()
    assert (count, recorded) == (40, 2)
    assert is_complete or mode == "snapshot"


@pytest.mark.parametrize("command", ["SET key value", "GET key", "SAVE", "BGSAVE", "BGREWRITEAOF"])
@pytest_twisted.ensureDeferred
async def test_clients_get_loading_as_soon_as_their_port_is_open(tmp_path, monkeypatch, command):
    # Opening the second client port can wait for another node to release it.
    released = Deferred()
    monkeypatch.setattr("hypercache.roles.wiring.ports.Ports.listen_for_cluster_clients", lambda *_: released)
    node = Node({"node.data_dir": str(tmp_path), "persistence.mode": "log"})
    started = node.start()
    try:
        with pytest.raises(CommandError, match="LOADING"):
            await node.execute(*command.split())
    finally:
        released.callback(None)
        await started
        await node.stop()


@pytest_twisted.ensureDeferred
async def test_a_second_stop_waits_until_the_first_has_saved_the_stores(tmp_path):
    node = Node({"node.data_dir": str(tmp_path), "persistence.mode": "snapshot"})
    await node.start()
    await node.execute("SET", "key", "value")
    persistence = node._running.parts.data.persistence
    first = node.stop()
    await node.stop()
    saves = persistence.stats()["rdb_saves"]
    await first
    assert saves == 1


@pytest.mark.parametrize(
    ("setting", "is_gated"),
    [("node.name=founder", False), (f"cluster.max_feature_level={FEATURE_LEVEL - 1}", True), ("cluster.join=127.0.0.1:1", True)],
)
def test_only_a_founder_has_all_features_before_its_first_commit(tmp_path, monkeypatch, setting, is_gated):
    monkeypatch.setitem(FEATURES, "WIDGETS", Feature("widgets", FEATURE_LEVEL))
    node = OpenedNode(tmp_path, setting)
    node.stop()
    assert ("WIDGETS" in node.parts.server.clients.server.unsupported) is is_gated

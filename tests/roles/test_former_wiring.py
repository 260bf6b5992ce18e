"""Components that a program connects by hand, as earlier releases did, still work together."""

from __future__ import annotations

import inspect
from pkgutil import resolve_name
from types import SimpleNamespace

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.defer import ensureDeferred, succeed
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.task import Clock

from hypercache.changes.dispatcher import Changes
from hypercache.client.connection import Connection
from hypercache.cluster.clients.barrier import ClusterBarrier
from hypercache.config import read_settings
from hypercache.former_names.callbacks import CALLBACKS
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.replication.full_mesh import FullMesh
from hypercache.replication.stream.replicator import RingReplicator
from hypercache.replication.sync.anti_entropy import AntiEntropy
from hypercache.replication.sync.groups import SyncGroups
from hypercache.roles.base import RoleContext
from hypercache.roles.role import PORT_SECTIONS, Role
from hypercache.roles.wiring.client_port import close_clients_gracefully, connect_scripts, make_client_factory, make_server
from hypercache.roles.wiring.cluster_port import ClusterPort
from hypercache.roles.wiring.compiled_paths import CompiledPaths
from hypercache.roles.wiring.consensus import ConsensusWiring
from hypercache.roles.wiring.keyspace import make_keyspace
from hypercache.roles.wiring.notifications import connect_notifications
from hypercache.roles.wiring.routing import RoutingWiring
from hypercache.roles.wiring.sharding import ShardingWiring
from hypercache.roles.wiring.stats import ProcessStats
from hypercache.slots import flags_of
from tests.resp.exchange import EngineClient


class HandWiredNode(Role):
    """A cache node that uses only the arguments and hooks of the release before `assemble_node`."""

    def __init__(self, settings):
        context = RoleContext("node", settings, PORT_SECTIONS, reactor)
        super().__init__(context)
        clock, identity, tracer = context.reactor, context.identity, context.tracer
        self.states = []
        keyspace = make_keyspace(settings, identity.node_id, context.policies, context.rng, 0)
        self.sharding = sharding = ShardingWiring(settings, identity, keyspace, reactor=clock, tracer=tracer, alone=True)
        self.consensus = consensus = ConsensusWiring(
            settings,
            identity,
            keyspace,
            sharding,
            context.policies,
            {},
            reactor=clock,
            rng=context.rng,
            failed=pytest.fail,
            drain_clients=lambda: succeed(None),
            left=self._request_stop,
            observed=lambda _, after: self.states.append(after),
        )
        control, replication = consensus.control, sharding.replication
        self.cluster_port = port = context.cluster_port(
            keyspace, control=control, replication=replication, applier=sharding.applier
        )
        sharding.attach(control, port)
        self.routing = routing = RoutingWiring(
            settings, keyspace, sharding, control, consensus.stores, port, consensus.barrier, reactor=clock, tracer=tracer
        )
        self.clients = make_client_factory(context, after_feed=replication.changes.dispatch_if_changed)
        server = make_server(context, self.clients, keyspace, ProcessStats(keyspace, self.clients), {}, **routing.services)
        connect_scripts(server, replication.changes, clock)
        consensus.serve(server)
        routing.serve(server)
        self.paths = CompiledPaths(self.ports, port.peers)
        self.admin = SimpleNamespace(
            draining=False, not_ready_reason=lambda: sharding.not_ready_reason(has_leader=bool(control.leader))
        )
        self.maintenance = PeriodicTask(routing.maintain, clock)

    async def _start(self):
        await self.ports.listen("resp", self.clients)
        await self.ports.listen("cluster", self.cluster_port.port_factory)
        self.cluster_port.join(self.ports.host_of("cluster"), self.ports.client_address())
        self.consensus.start()
        self.maintenance.start(0.05)

    def stopService(self):
        return ensureDeferred(self._stop())

    async def _stop(self):
        await close_clients_gracefully(self.clients, self._reactor)
        for part in (self.maintenance, self.sharding.replication.groups, self.sharding.quorum, self.routing.fence, self.consensus):
            part.stop()
        await self.cluster_port.leave()
        await self.ports.close("resp", "cluster")
        self.identity.close()
        await super().stopService()


@pytest_twisted.ensureDeferred
async def test_hand_wired_node_serves_stores_of_each_level(tmp_path):
    given = [f"node.data_dir={tmp_path}", *(f"{section}.listen=127.0.0.1:0" for section in PORT_SECTIONS)]
    node = HandWiredNode(read_settings(None, given, environment={}, options=[]).settings)
    node.startService()
    try:
        await node.started
        await node.ready
        client = await connectProtocol(TCP4ClientEndpoint(reactor, "127.0.0.1", node.ports.port_of("resp")), Connection())
        for level in ("async", "quorum", "raft"):
            await client.request("HYPERCACHE.STORE", "CREATE", level, "LEVEL", level)
            assert level in node.states[-1].stores
            await client.request("SELECT", level)
            assert await client.request("INCR", "count") == 1
        node.cluster_port.link_to = {7: "link"}.get
        assert node.sharding.links.link_to(7) == "link"
    finally:
        await node.stopService()
        node.release()
    assert not node.running


def test_connect_notifications_gives_its_clock_to_the_server():
    server, clock = EngineClient().server, Clock()
    port = SimpleNamespace(watch_links=lambda *_: None, add_handler=lambda *_: None)
    connect_notifications(server, port, ClusterBarrier(clock, 1.0), clock)
    assert server.channels.clock is server.trackers.clock is clock


def test_link_methods_of_the_cluster_port_can_be_overridden():
    assert {"links", "link_to", "watch_links"} <= vars(ClusterPort).keys()


@pytest.mark.parametrize(("given", "awaited"), [({}, 1), ({"awaited": lambda store: 2}, 2)])
def test_sync_groups_on_a_custom_ring_report_awaited_slots_by_default(given, awaited):
    keyspace, clock, view = EngineClient().keyspace, Clock(), FullMesh(1).view
    ring = SimpleNamespace(changed=[print], view=view, committed=view)
    replicator = RingReplicator(keyspace, Changes(keyspace, clock=clock), ring, clock=clock, wall=clock.seconds, make_feed=print)
    anti_entropy = AntiEntropy(keyspace, replicator, clock=clock, wall=clock.seconds, rate=1, **given)
    groups = SyncGroups(ring, anti_entropy, SimpleNamespace(finished=[]), clock=clock)
    groups.sharded.handover.waiting = b"\1"
    assert anti_entropy.awaited("0") == awaited
    assert ring.changed[0] is print


def test_sync_accepts_the_former_keywords_and_listed_slots():
    keyspace, clock, ring = EngineClient().keyspace, Clock(), FullMesh(1)
    replicator = RingReplicator(keyspace, Changes(keyspace, clock=clock), ring, clock=clock, wall=clock.seconds, make_feed=print)
    anti_entropy = AntiEntropy(keyspace, replicator, clock=clock, wall=clock.seconds, rate=1, relays_merges=bool)
    SyncGroups(ring, anti_entropy, SimpleNamespace(finished=[]), clock=clock, requests_lag=bool)
    assert anti_entropy.sync(2, [3, 7], lambda job, in_sync: None).slot_set == flags_of([3, 7])


@pytest.mark.parametrize("as_list", [False, True])
def test_assigned_callback_is_kept_when_a_component_subscribes(as_list):
    for module, classes in CALLBACKS.items():
        for class_name, names in classes.items():
            owner = resolve_name(f"hypercache.{module}:{class_name}")
            for name in names:
                assert name in inspect.unwrap(owner.__init__).__code__.co_names
                instance, calls = owner.__new__(owner), []
                setattr(instance, name, [calls.append] if as_list else calls.append)
                getattr(instance, name).subscribe(calls.append)
                getattr(instance, name)(name)
                assert calls == [name, name]

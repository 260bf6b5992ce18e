"""The environment of a simulated cluster: clock, machines, network and shared log."""

import random
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from msgspec.structs import replace
from twisted.python.failure import Failure

from hypercache.cluster.nodes.members import CAPABILITIES
from hypercache.cluster_state.commands import AddMember, SetLevel
from hypercache.cluster_state.sharding import anchor_slot, numbered_stores
from hypercache.cluster_state.state import MemberState, NodeKind
from hypercache.config import Settings, load_settings
from hypercache.listeners import Listeners
from hypercache.plugin_loader import Plugins
from hypercache.ring import SlotTable
from hypercache.store import DEFAULT_STORE
from hypercache.testing.cluster.host import Host, ProxyHost
from hypercache.testing.cluster.machine import IDS_PER_CLUSTER, Machine
from hypercache.testing.cluster.raft_log import CLUSTER_ID, SimulatedLog
from hypercache.testing.cluster.standby.link import RegionLink
from hypercache.testing.cluster.wires import Wires
from hypercache.testing.sim.clock import HeapClock
from hypercache.wire import Capability

FIRST_PROXY: Final = 101
"""The node id of the first proxy."""

SHARDED: Final = "cluster.sharding=on"
"""The setting that spreads the slots of each store over all nodes. A later setting overrides it."""


class World:
    """A cluster in virtual time.

    ``weights`` has each founder's number of virtual nodes, and ``ahead`` its clock offset in seconds. ``overrides`` are settings
    for all nodes, each ``section.key=value``. A cluster with a ``neighbour`` shares its clock, and has other node ids.
    ``node_ids`` replaces the ids 1, 2, ... of the first nodes, and the nodes take turns in ``zones``.
    """

    _host_class: type[Host] = Host

    def __init__(
        self,
        seed: int,
        weights: Sequence[int],
        ahead: Sequence[float],
        overrides: Iterable[str] = (),
        plugins: Plugins | None = None,
        neighbour: World | None = None,
        node_ids: Sequence[int] = (),
        zones: Sequence[str] = (),
    ) -> None:
        self.plugins = plugins or Plugins()
        self.seed = seed
        self.random: random.Random = neighbour.random if neighbour else random.Random(seed)
        self.clock: HeapClock = neighbour.clock if neighbour else HeapClock(1000.0)  # the true time
        self.link: RegionLink = neighbour.link if neighbour else RegionLink(self.clock, self.random)  # leads to the other clusters
        self._id_offset = len(self.link.worlds) * IDS_PER_CLUSTER
        self.cluster_id = CLUSTER_ID + len(self.link.worlds)
        self.link.worlds.append(self)
        # The simulated network has no strangers, so logins need no node authentication.
        # A host's disk models the files of the stores, unless a whole node asks for a mode.
        self._overrides = ("security.insecure=true", "persistence.mode=none", *overrides)
        self.settings = load_settings(overrides=self._overrides)
        self.wires = Wires(self.clock, self.random)
        self.log = SimulatedLog(self.clock, self.random, self._delivers, self.wires.latency)
        self.leaving: set[int] = set()
        self.tracer: Callable[[str], None] | None = None  # called with a description of each event, if set
        self.started: Listeners[[Host]] = Listeners()  # called when a node has been assembled, before it starts
        self._node_ids, self._zones = node_ids, zones
        # The machines of the nodes and of the proxies, by their node ids.
        self.hosts: dict[int, Host] = {}
        for each in ahead:
            self._add_host(each, member=True)
        self.proxies: dict[int, ProxyHost] = {}
        self.storage_nodes: dict[int, Machine[Any]] = {}  # see `_storage.add_storage_node`
        self._tables: dict[tuple[object, ...], SlotTable] = {}
        self._found(weights)

    def _found(self, weights: Sequence[int]) -> None:
        """Write the first entries of the log, in which all nodes are members."""
        self.founders = {
            host.number: _founder(host, vnodes, self.settings) for host, vnodes in zip(self.hosts.values(), weights, strict=False)
        }
        self.log.found(list(self.founders.values()), self.settings, self.cluster_id)
        self.founded = self.log.last  # the last entry before the nodes first start

    def set_level(self, level: str) -> None:
        """Give all numbered databases a consistency level. Call it before `start`."""
        for name in numbered_stores(self.settings.resp.databases):
            self.log.append(SetLevel(name, level))
            assert self.log.state.level_of(name) == level
        self.founded = self.log.last

    @property
    def machines(self) -> dict[int, Machine[Any]]:
        """The machines of the nodes, the proxies and the storage nodes together."""
        return {**self.hosts, **self.proxies, **self.storage_nodes}

    def start(self) -> None:
        """Start all founders."""
        for host in self.hosts.values():
            host.applied = self.log.last
            host.start()
        self.log.start()

    def add(self, ahead: float) -> Host:
        """Start a new node that joins the others."""
        host = self._add_host(self.log.ahead + ahead, member=False)
        host.start()
        return host

    def _add_host(self, ahead: float, *, member: bool) -> Host:
        index = len(self.hosts)
        host = self._host_class(self, self._id_offset + index + 1, ahead, member=member)
        if index < len(self._node_ids):
            # Its name and address still follow from its position.
            host.number = host.identity.node_id = self._node_ids[index]
        if self._zones:
            host.zone = self._zones[index % len(self._zones)]
        self.hosts[host.number] = host
        return host

    def add_proxy(self, *overrides: str, ahead: float = 0.0) -> ProxyHost:
        """Start a new proxy that joins the nodes. ``overrides`` are its own settings."""
        number = self._id_offset + FIRST_PROXY + len(self.proxies)
        host = self.proxies[number] = ProxyHost(self, number, ahead, overrides)
        host.start()
        return host

    def host_at(self, address: str) -> Machine[Any] | None:
        """Return the machine with an address."""
        return next((host for host in self.machines.values() if host.address.startswith(f"{address}:")), None)

    def settings_of(self, host: Machine[Any]) -> Settings:
        """Return the settings of a node or a proxy. One that joins gets the addresses of the nodes."""
        settings = load_settings(overrides=(*self._overrides, *host.overrides)) if host.overrides else self.settings
        cluster = settings.cluster
        if host.is_upgraded:
            cluster = replace(cluster, max_feature_level=0)
        if host.number not in self.founders:
            cluster = replace(
                cluster, join=tuple(each.address for each in self.hosts.values() if each is not host and not each.left)
            )
        return replace(settings, cluster=cluster, node=replace(settings.node, zone=host.zone or settings.node.zone))

    def table(self, store: str = DEFAULT_STORE) -> SlotTable:
        """Return the slot table of a store in the latest committed state."""
        state = self.log.state
        anchor = anchor_slot(state.layout, store) if store in state.layout.unsharded else None
        key = state.ring, state.longest_list(), state.replicas_of(store), anchor
        if key not in self._tables:
            table = SlotTable.of(state.ring, state.longest_list(), state.placement)
            self._tables[key] = table if anchor is None else table.anchored_at(anchor, state.replicas_of(store))
        return self._tables[key]

    def shut_down_removed(self, host: Machine[Any]) -> None:
        """Shut down a removed node or proxy gracefully."""
        self.trace(f"node {host.number} has left")
        host.left = True
        host.stop(durable=False)

    def is_healthy(self) -> bool:
        """Return whether all nodes run, reach each other, and are marked as up and in sync."""
        members = self.log.state.members
        return all(
            number in members
            and members[number].may_be_primary
            and not host.is_stopping
            and members[number].boot == host.identity.boot
            and all(self.log.reaches(number, other) for other in self.hosts)
            for number, host in self.hosts.items()
        )

    def unsettled_reason(self) -> str:
        """Describe what is unsettled in the membership or the ring, or return an empty string."""
        state = self.log.state
        if state.plan is not None:
            return f"a plan is under way: {state.plan.reason}"
        for node_id, member in state.members.items():
            if member.state is not MemberState.UP or not (member.is_in_sync or not state.in_ring(node_id)):
                return f"node {node_id} is {member.state}, {'' if member.is_in_sync else 'not '}in sync"
            if bool(member.vnodes) is not state.in_ring(node_id):
                return f"node {node_id} weighs {member.vnodes}, and {'has' if state.in_ring(node_id) else 'lacks'} slots"
        for host in self.hosts.values():
            if not host.left and (host.is_stopping or not host.alive):
                return f"node {host.number} is restarting"
            if host.node is not None and host.node.control.applied != self.log.last:
                return f"node {host.number} has not applied the whole log"
        return ""

    def step_clocks(self, seconds: float, within: float = 0.0) -> None:
        """Move all wall clocks forward, or back if ``seconds`` is negative. Each steps at a random time ``within`` seconds."""

        def step(machine: Machine[Any]) -> None:
            machine.ahead += seconds

        self.trace(f"all clocks step by {seconds:+g} s within {within:g} s")
        self.log.ahead += seconds
        for machine in self.machines.values():
            if within:
                self.clock.schedule(self.random.uniform(0.0, within), step, machine)
            else:
                step(machine)

    def fail(self, failure: Failure) -> None:
        """End the run with an error that a Deferred would swallow."""
        self.clock.schedule(0.0, failure.raiseException)

    def command_failed(self, command: str, failure: Exception) -> None:
        """End the run because a command raised an exception."""
        raise AssertionError(f"{command} failed") from failure

    def trace(self, text: str) -> None:
        """Trace an event."""
        if self.tracer is not None:
            self.tracer(text)

    def _delivers(self, one: int, other: int) -> bool:
        """Return whether two nodes are running, and the first one's messages reach the second."""
        hosts, wires = self.hosts, self.wires
        return hosts[one].is_running and hosts[other].is_running and not wires.is_cut(one, other)


def _founder(host: Host, vnodes: int, settings: Settings) -> AddMember:
    capabilities = int(CAPABILITIES | Capability.CUCKOO_FILTERS) | (int(Capability.RELAY) if settings.cluster.relay else 0)
    return AddMember(
        host.number, host.address, NodeKind.CACHE, capabilities, f"n{host.number}", host.address, boot=1, vnodes=vnodes
    )

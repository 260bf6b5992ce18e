"""Construction of the cluster port: link layers, membership and message handlers."""

import platform
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace
from twisted.internet.defer import Deferred, DeferredList, ensureDeferred

from hypercache.changes._large_values import prepare
from hypercache.cluster.control.control_plane import ControlPlane
from hypercache.cluster.control.old_fences import grants_promise
from hypercache.cluster.links.busy_connections import BusyConnections
from hypercache.cluster.links.heartbeats import Heartbeats
from hypercache.cluster.links.peer_links import PeerLinks
from hypercache.cluster.links.relay import Relays
from hypercache.cluster.nodes._site import Site
from hypercache.cluster.nodes.bootstrap import Bootstrap
from hypercache.cluster.nodes.handlers import membership_handlers
from hypercache.cluster.nodes.members import CAPABILITIES, NodeFacts
from hypercache.cluster.nodes.membership import Membership
from hypercache.framework._host import PluginHost, has_program
from hypercache.limits import CREDENTIALS_CHECK_SECONDS
from hypercache.listeners import Listeners
from hypercache.net.addresses import ANYWHERE, advertised_address, format_address
from hypercache.net.auth.gate import Gate
from hypercache.net.auth.hmac import SharedKeyProvider
from hypercache.net.auth.permissions import Permissions
from hypercache.net.auth.providers import provider_named
from hypercache.net.dialer import Dialer
from hypercache.net.heartbeat_handler import HeartbeatHandler
from hypercache.net.layers.built_in import built_in_layers
from hypercache.net.link_settings import configured_capabilities, link_settings
from hypercache.net.metrics import MessageMetrics
from hypercache.net.peers.factory import PeerFactory, ReceiveBudget
from hypercache.net.peers.handler_registry import Router
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.net.peers.retry import Retrying
from hypercache.net.peers.shutdown import SHUTTING_DOWN
from hypercache.net.reactor.direct_send import socket_under
from hypercache.net.reactor.epoll import EpollReactor
from hypercache.net.resolver import resolve_all
from hypercache.net.schema_handler import SchemaHandler
from hypercache.net.services import Services
from hypercache.net.tls.port import port_tls
from hypercache.plugin_loader import Plugins
from hypercache.roles._limits import LINK_OVERDUE_SECONDS
from hypercache.roles.wiring.plugin_clients import PluginClients
from hypercache.wire import Capability, Message, NodeType
from hypercache.wire.messages import BranchEnded, Relay

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterable

    from hypercache.changes.apply import Applier
    from hypercache.cluster.control.observer import ClusterObserver
    from hypercache.cluster.nodes.members import LinkWatcher, Member
    from hypercache.cluster_state.state import ControlState
    from hypercache.config import Settings
    from hypercache.net.auth.handshake import CertificateIdentity
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.net.tracing import Tracer
    from hypercache.persistence._site_file import SiteFile
    from hypercache.persistence.identity import Identity
    from hypercache.replication.service import Replication
    from hypercache.replication.stream.handler import OutsideHandler
    from hypercache.store import Keyspace


class ClusterPort:
    """A node's cluster port and its links to peers.

    ``control`` is None in a cluster of base peers, which has no consensus. ``replication``, ``applier`` and ``outside`` are None
    unless this is a cache node. ``endpoint_for`` returns the endpoint for a host and port; the default is TCP. Raises
    ConfigurationError for unusable keys, certificates or rate limit costs.
    """

    def __init__(
        self,
        settings: Settings,
        identity: Identity,
        name: str,
        plugins: Plugins,
        *,
        keyspace: Keyspace,
        reactor: IReactor,
        rng: random.Random,
        wall: Callable[[], float],
        tracer: Tracer,
        links: PeerLinks | None = None,
        control: ControlPlane | ClusterObserver | None = None,
        replication: Replication | None = None,
        applier: Applier | None = None,
        outside: OutsideHandler | None = None,
        after_read: Callable[[], None] | None = None,  # for a role without `replication`; see `PeerFactory`
        on_peer_clock: Callable[[int, int], None] = lambda *_: None,  # gets a member's id and clock (Unix ms) from each heartbeat
        node_type: int = NodeType.CACHE,
        capabilities: int = 0,  # role-specific, in addition to the common ones
        endpoint_for: Callable[[str, int], Any] | None = None,
        default_zone: Callable[[], str] = platform.node,
        has_busy_connections: bool = False,  # they need real sockets and a thread
        site_file: SiteFile | None = None,  # None if the data directory cannot be copied
    ) -> None:
        self.site = Site(identity, site_file, settings.cluster.join)
        self._has_site_file = site_file is not None
        self._zone = settings.node.zone or default_zone()
        self._settings = settings
        self._identity = identity
        self._name = name
        self._plugins = plugins
        self._replication = replication
        self._reactor = reactor
        self._rng = rng
        self._wall = wall
        self._control = control
        self._node_type = node_type
        self._tracer = tracer
        self._links = links = links or PeerLinks()
        if replication is not None:
            links.watch(replication.replicator)
        self._role_capabilities = capabilities
        self._endpoint_for = endpoint_for
        self.metrics = MessageMetrics(plugins.schema)
        self._router = Router(plugins.schema, [HeartbeatHandler(on_peer_clock, self._promise), SchemaHandler(plugins.schema)])
        if replication is not None and applier is not None and outside is not None:
            self.add_handler(*replication.handlers(applier, outside))
        self.busy = BusyConnections(
            clock=reactor, timeout=settings.cluster.busy_timeout, links=self.links, interval=settings.cluster.busy_seconds
        )
        self._has_busy_connections = has_busy_connections
        self.add_handler(self.busy, OneWayHandler(BranchEnded, lambda link, message: None))
        self.watch_links(self.busy)
        self._provider = provider_named(settings, identity.node_id, wall, plugins.auth_providers.values())
        self.tls = port_tls(settings.cluster_tls, "cluster_tls", clock=reactor, dials=True)
        built_in = built_in_layers(settings, schema=plugins.schema, count_limited=self._count_limited)
        # State shared by all links. It is also the port's factory, unless TLS wraps it.
        self.peers = PeerFactory(
            self._router,
            self.metrics,
            link_settings(settings.cluster),
            clock=reactor,
            wall=wall,
            budget=ReceiveBudget(settings.cluster.receive_budget),
            layers=[*built_in, *plugins.layers],
            tracer=tracer,
            before_responses=None if control is None else control.turn,
            after_read=after_read if replication is None else replication.changes.dispatch_if_changed,
            prepare=None if replication is None else partial(prepare, keyspace),
        )
        asks_certificates = self.tls is not None and settings.cluster_tls.clients != "none"
        self.peers.gate = Gate(self._provider, self._own_identity, asks_certificates=asks_certificates)
        # Peers cannot be authenticated until `join` sets the handshake policy.
        self.peers.accepting = False
        self.peers.permissions = Permissions(settings.security.programs)
        self.plugin_clients = PluginClients(reactor)
        self.plugin_host = PluginHost(plugins.classes, self.peers, self._services, is_strict=settings.plugins.strict)
        self.port_factory = self.peers if self.tls is None else self.tls.server(self.peers)  # the factory to listen with
        self.membership: Membership | None = None  # None until `join`
        self.state_applied: Listeners[[ControlState]] = Listeners()  # as in `Membership`
        self._heartbeats: Heartbeats | None = None
        self._may_relay = settings.cluster.relay and control is not None and node_type == NodeType.CACHE
        self._relays: Relays | None = None
        self._bootstrap: Bootstrap | None = None

    def watch_links(self, *watchers: LinkWatcher) -> None:
        """Register observers of the links (`PeerLinks.watch`). Call before `join`."""
        self._links.watch(*watchers)

    def add_handler(self, *handlers: object) -> None:
        """Register message handlers. Call before `join`."""
        for handler in handlers:
            self._router.add(handler)

    def join(self, host: Any, client_address: str, cluster_client_address: str = "") -> None:
        """Join or bootstrap a cluster.

        ``host`` is the cluster port's listening address, or None if it is off. ``client_address`` is advertised to clients, and
        ``cluster_client_address`` to Redis Cluster clients (empty if it is the same). Raises ConfigurationError for a bad address,
        and PluginError if a required plug-in fails to create its handlers.
        """
        cluster, control = self._settings.cluster, self._control
        dialer = self._make_dialer()
        bootstraps = bool(cluster.bootstrap_expect and cluster.join) and self._node_type == NodeType.CACHE
        facts = self._facts(host, client_address, cluster_client_address)
        self._start_site(facts)
        self.peers.terms = self.membership = membership = self._make_membership(facts, () if bootstraps else cluster.join, dialer)
        self._links.joined(membership)
        membership.state_applied.subscribe(self.state_applied)
        self._add_member_handlers(membership)
        if self._may_relay:
            self._relays = Relays(membership, self.port_factory, clock=self._reactor, rng=self._rng, heartbeat=cluster.heartbeat)
            self.add_handler(OneWayHandler(Relay, self._relays.received))
            self._relays.start()
        self._heartbeats = Heartbeats(
            membership, clock=self._reactor, wall=self._wall, interval=cluster.heartbeat, silence=cluster.silence
        )
        if self.tls is not None:
            self.tls.start()
        if control is not None:
            control.attach(membership)
        if bootstraps and isinstance(control, ControlPlane):
            self._start_bootstrap(membership, dialer, control)
        if control is not None:
            self.busy.start(dialer if self._has_busy_connections else None, reports=self._node_type == NodeType.CACHE)
        self.peers.accepting = True
        membership.start()
        self._heartbeats.start()
        if self._replication is not None:
            self._replication.start()

    def _own_identity(self) -> CertificateIdentity | None:
        return None if self.tls is None else self.tls.identity

    def _promise(self, node_id: int, voter_epoch: int) -> bool:
        return not isinstance(self._control, ControlPlane) or grants_promise(self._control, node_id, voter_epoch)

    def _start_site(self, facts: NodeFacts) -> None:
        site, control = self.site, self._control
        site.start(facts, control.last_addresses if isinstance(control, ControlPlane) else dict)
        if self._has_site_file:
            self._identity.exclude_copies(site.number)
            site.changed.subscribe(lambda: self._identity.exclude_copies(site.number))

    def _make_dialer(self) -> Dialer:
        cluster = self._settings.cluster
        return Dialer(
            self.peers,
            self._reactor,
            self._rng,
            first_seconds=cluster.reconnect_first,
            max_seconds=cluster.reconnect_max,
            connect_timeout=cluster.connect_timeout,
            endpoint_for=self._endpoint_for,
            secure=None if self.tls is None else self.tls.client,
        )

    def _facts(self, host: Any, client_address: str, cluster_client_address: str) -> NodeFacts:
        return NodeFacts(
            name=self._name,
            client_address=client_address,
            cluster_address=self._advertised(host),
            max_frame=self._settings.cluster.max_frame,
            schema_hash=self._plugins.schema.hash(),
            capabilities=self._capabilities(),
            node_type=self._node_type,
            cluster_client_address=cluster_client_address,
            zone=self._zone,
            max_feature_level=self._settings.cluster.max_feature_level,
        )

    def _make_membership(self, facts: NodeFacts, seeds: Iterable[str], dialer: Dialer) -> Membership:
        return Membership(
            self._identity,
            facts,
            seeds,
            dialer=dialer,
            clock=self._reactor,
            rng=self._rng,
            wall=self._wall,
            provider=self._provider,
            watcher=self,
            expects_members=self._expect_members,
            failure_delay=self._settings.security.failure_delay,
            max_nodes=self._settings.cluster.max_nodes,
            founds=self._control is None,
            site=self.site,
        )

    def _add_member_handlers(self, membership: Membership) -> None:
        self.add_handler(*membership_handlers(membership), *(() if self._control is None else self._control.handlers()))
        self.plugin_host.add_factories(self._plugins.handler_factories)

    def _expect_members(self) -> None:
        if self._replication is not None:
            self._replication.replicator.activate()

    def _start_bootstrap(self, membership: Membership, dialer: Dialer, control: ControlPlane) -> None:
        self._expect_members()
        self._bootstrap = Bootstrap(
            self._settings.cluster,
            membership,
            Path(self._settings.node.data_dir),
            dialer=dialer,
            resolve=partial(resolve_all, self._reactor),
            found=control.found,
            clock=self._reactor,
        )
        self._bootstrap.start()

    def withdraw_cluster_client_address(self) -> None:
        """Have the cluster direct Redis Cluster clients to this node's main client port."""
        if self.membership is not None:
            self.membership.facts = replace(self.membership.facts, cluster_client_address="")

    def links(self) -> list[PeerLink]:
        """Return the links to the reachable members."""
        return self.membership.links() if self.membership is not None else []

    def members(self) -> list[Member]:
        """Return the other members, whether they are reachable or not."""
        return self.membership.members if self.membership is not None else []

    def member(self, node_id: int) -> Member | None:
        """Return another member, or None."""
        return self.membership.member(node_id) if self.membership is not None else None

    def link_to(self, node_id: int) -> PeerLink | None:
        """Return the link to a member, or None if it is unreachable."""
        return self.membership.link_to(node_id) if self.membership is not None else None

    def dead_links(self) -> list[tuple[int, int, int]]:
        """Return both ends and the relay of each relayed link in which this node takes part."""
        return self._relays.dead_links() if self._relays is not None else []

    def expiry_dates(self) -> dict[str, float]:
        """Return when the certificates and keys of the cluster port expire, in Unix seconds, by the name of their setting."""
        dates = {} if self.tls is None else self.tls.expiry_dates()
        if isinstance(self._provider, SharedKeyProvider):
            dates["security.key_file"] = self._provider.usable_until()
        return dates

    def reread(self) -> None:
        """Reload certificates and keys if they have changed."""
        if self.tls is not None:
            self.tls.reread()
        # Requesting a key triggers a check of the key file, at most once per second.
        self._reactor.callLater(CREDENTIALS_CHECK_SECONDS, self._provider.key_id)

    def leave(self) -> Deferred[Any]:
        """Close all links gracefully. The Deferred fires when the last one is closed."""
        for component in (self._replication, self._bootstrap, self._heartbeats, self._relays, self.tls, self.busy):
            if component is not None:
                component.stop()
        programs = self.peers.retire(filter(has_program, self.peers.links), SHUTTING_DOWN)
        return programs if self.membership is None else DeferredList([self.membership.stop(), programs])

    def link_up(self, link: PeerLink) -> None:
        """Notify the observers of a new link (`LinkWatcher`)."""
        self._read_urgently(link)
        for watcher in (self._links, self._control, self.plugin_host):
            if watcher is not None:
                watcher.link_up(link)

    def link_down(self, link: PeerLink) -> None:
        """Notify the observers of a lost link."""
        for watcher in (self._links, self._relays, self._control):
            if watcher is not None:
                watcher.link_down(link)

    async def stop_plugins(self) -> None:
        """Stop the plug-ins, and close their clients."""
        await self.plugin_host.stop()
        await self.plugin_clients.close()

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Notify the observers of a replaced link."""
        self._read_urgently(new)
        self._links.link_moved(old, new)
        self.plugin_host.link_up(new)

    def _read_urgently(self, link: PeerLink) -> None:
        """Keep a burst of client requests from delaying a member's heartbeats for so long that this node suspects it."""
        socket = socket_under(link.transport)
        if socket is not None and isinstance(socket.reactor, EpollReactor):
            socket.reactor.read_urgently(socket, lambda: link.silence(self._reactor.seconds()) > LINK_OVERDUE_SECONDS)

    def _services(self) -> Services:
        cluster = self._settings.cluster
        retrying = Retrying(self._reactor, self._rng, attempts=cluster.request_attempts, timeout=cluster.request_timeout)

        def request(node_id: int, message: Message) -> Deferred[Any]:
            return ensureDeferred(retrying.request(message, lambda: self.link_to(node_id)))

        return Services(
            settings=self._settings,
            node_id=self._identity.node_id,
            client=self.plugin_clients.client,
            metrics=self.metrics,
            clock=self._reactor,
            wall=self._wall,
            links=self.links,
            request=request,
            tracer=self._tracer,
        )

    def _capabilities(self) -> int:
        capabilities = configured_capabilities(int(CAPABILITIES), self._settings)
        if self._may_relay:
            capabilities |= int(Capability.RELAY)
        return capabilities | self._role_capabilities | self._plugins.capabilities

    def _advertised(self, host: Any) -> str:
        """Return the address that is advertised to other nodes; empty if there is none."""
        if self._settings.node.advertise:
            return advertised_address(self._settings.node.advertise, getattr(host, "port", 0), "node.advertise")
        if not hasattr(host, "port"):
            return ""
        if host.host in ANYWHERE:
            return format_address(platform.node(), host.port)
        return format_address(host.host, host.port)

    def _count_limited(self, count: int) -> None:
        self.metrics.rate_limited += count

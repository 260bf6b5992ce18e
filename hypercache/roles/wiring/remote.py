"""Construction of a node's remote port, and of its replication to and from other clusters."""

import platform
from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import DeferredList

from hypercache.cluster.nodes.members import announcement_of
from hypercache.errors import RemoteError
from hypercache.external_replicas.outbound.placement import Placement
from hypercache.framework.link_context import LinkContext
from hypercache.net.addresses import ANYWHERE, advertised_address, format_address, parse_address
from hypercache.net.auth.gate import RemoteGate
from hypercache.net.auth.hmac import SharedKeyProvider
from hypercache.net.tls.names import certified_host
from hypercache.releases import LOWEST_LEVEL, describe_level
from hypercache.remote._limits import REMOTE_REQUEST_MAX_BYTES
from hypercache.remote._source_access import SourceAccess
from hypercache.remote.channel import Responder
from hypercache.remote.connection import Connection
from hypercache.remote.local_cluster import LocalCluster
from hypercache.remote.member import RemoteMember
from hypercache.remote.messages import ExternalRequest, InternalRequest, Poll
from hypercache.remote.service import RemoteService
from hypercache.remote.standby.receiver import Receiver
from hypercache.replication.sync.handlers import SyncHandler
from hypercache.replication.sync.rate_limit import RateLimit
from hypercache.roles.settings.remote_port import has_remote_port, remote_link_settings
from hypercache.wire.messages import SCHEMA, RemoteRequest

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp import ServerContext
    from hypercache.roles.environment import NodeEnvironment
    from hypercache.roles.wiring.cluster_port import ClusterPort
    from hypercache.roles.wiring.consensus import RaftWiring
    from hypercache.roles.wiring.sharding import ShardingWiring


class RemotePort:
    """The port for other clusters, and the links to theirs. Raises ConfigurationError for unusable keys or certificates."""

    def __init__(
        self,
        env: NodeEnvironment,
        serve: Callable[[PeerLink, ExternalRequest], Any],
        limit: Callable[[], int] = lambda: REMOTE_REQUEST_MAX_BYTES,
    ) -> None:
        self._env = env
        self.responder = Responder(ExternalRequest, serve, limit)
        self._context = LinkContext(
            remote_link_settings(env.settings),
            SCHEMA,
            {RemoteRequest: self.responder.handle},
            reactor=env.reactor,
            rng=env.rng,
            wall=env.wall,
            node_id=env.identity.node_id,
            tls_section="remote_tls",
        )
        self._dialer = self._context.dialer(env.endpoint_for)
        self.peers, self.tls = self._context.peers, self._context.tls
        asks_certificates = self._context.tls is not None and env.settings.remote_tls.clients != "none"
        self.peers.gate = RemoteGate(self._context.provider, asks_certificates=asks_certificates)

    async def open(self) -> None:
        """Listen. Raises ConfigurationError."""
        self._context.start()
        await self._env.ports.listen("remote", self._context.port_factory)

    async def close(self) -> None:
        """Stop listening, and close all links."""
        self._context.peers.accepting = False
        await self._env.ports.close("remote")
        links = list(self._context.peers.links)
        lost = [link.when_lost() for link in links]
        for link in links:
            link.cut("the node stops")
        await DeferredList(lost)
        self._context.stop()

    async def dial(self, address: str) -> PeerLink:
        """Open a link to another cluster."""
        # Without the shared key, only its host name identifies the other cluster.
        name = "" if self._env.settings.remote.key_file else parse_address(address)[0]
        link = await self._dialer.open(address, 0, base_peer=False, server_name=name)
        if link.greeting is not None and link.greeting.cluster_address:
            link.cut("it is a cluster port")
            raise RemoteError("it is a cluster port; use the address in remote.listen")
        if not link.is_trusted:
            link.cut("it has a program's credential")
            raise RemoteError("remote.key_file has a program's key; make one without --program")
        if refusal := _release_refusal(link):
            link.cut(refusal)
            raise RemoteError(refusal)
        return link

    def address(self) -> str:
        """Return the address at which the other cluster reaches this node; empty if there is none."""
        settings, host = self._env.settings, self._env.ports.host_of("remote")
        if settings.remote.advertise:
            return advertised_address(settings.remote.advertise, getattr(host, "port", 0), "remote.advertise")
        if not hasattr(host, "port"):
            return ""
        if host.host not in ANYWHERE:
            return format_address(host.host, host.port)
        own = settings.node.advertise and parse_address(advertised_address(settings.node.advertise, 1, "node.advertise"))[0]
        machine = platform.node()
        own = own or machine
        if self.tls is not None and (certificate := self.tls.certificates.own) is not None:
            own = certified_host(certificate, own, machine, is_alone=False) or own
        return format_address(own, host.port)

    def expiry_dates(self) -> dict[str, float]:
        """Return when its certificates and keys expire, in Unix seconds, by the name of their setting."""
        tls, provider = self._context.tls, self._context.provider
        dates = {} if tls is None else tls.expiry_dates()
        return dates | ({"remote.key_file": provider.usable_until()} if isinstance(provider, SharedKeyProvider) else {})

    def reread(self) -> None:
        """Reload the certificates if they have changed. Keys are reloaded at each handshake."""
        if self._context.tls is not None:
            self._context.tls.reread()


class RemoteWiring:
    """Serves HYPERCACHE.REMOTE, and RemoteRequest on both ports. ``port`` is None if ``remote.listen`` is off."""

    def __init__(
        self,
        env: NodeEnvironment,
        sharding: ShardingWiring,
        consensus: RaftWiring,
        cluster_port: ClusterPort,
        server: ServerContext,
    ) -> None:
        settings, self._clock = env.settings, env.reactor
        self.port = RemotePort(env, self._serve_remote, lambda: self.service.request_limit()) if has_remote_port(settings) else None
        self._site, self._remote_site = cluster_port.site, settings.remote.site
        self._identity = env.identity
        self._first = env.identity.node_id
        self._is_member = lambda node_id: node_id in sharding.control_machine.state.members
        replication, replicas = sharding.replication, settings.replication.replicas
        cluster = LocalCluster(
            Placement(sharding.keyspace, sharding.ring, replication, replicas),
            consensus.log,
            state=lambda: sharding.control_machine.state,
            link_to=sharding.links.link_to,
            serve=self._serve_member,
            clock=env.reactor,
            wall=env.wall,
        )
        self._receiver = Receiver(
            cluster,
            replication,
            sharding.applier,
            server.scheduler,
            skew_max_seconds=settings.replication.clock_skew_max,
            fits=lambda size: cluster_port.peers.memory.fits(size),
        )
        pace = RateLimit(settings.remote.rate, env.reactor.seconds())
        new_access = partial(SourceAccess, env.endpoint_for, env.reactor, server.sentinel.announce)
        self._member = RemoteMember(
            cluster,
            server,
            self._receiver,
            settings.replication,
            connect=None if self.port is None else lambda: Connection(self._dial, self._is_member, env.reactor, self._first, pace),
            address=str if self.port is None else self.port.address,
            boot=env.identity.boot,
            recovered=consensus.recovered,
            new_access=new_access if settings.resp.sentinel_master == "auto" else None,
        )
        self.service = server.cluster.remotes = RemoteService(
            cluster,
            self._member,
            connect=self._connect,
            leads=lambda: consensus.control.leads,
            rng=env.rng,
            has_tier=settings.persistence.mode == "storage",
        )
        server.sentinel.source_primary = self._member.source_primary
        server.sentinel.source_access = self._member.source_access
        consensus.observers.subscribe(self._member.state_changed)
        responder = Responder(InternalRequest, lambda _, request: self._serve_member(request))
        cluster_port.add_handler(SyncHandler(RemoteRequest, responder.handle))

    def _serve_remote(self, link: PeerLink, request: ExternalRequest) -> Any:
        self._check_site()
        self._check_level()
        if refusal := _release_refusal(link):
            raise RemoteError(refusal)
        return self.service.serve(link, request)

    def _check_level(self) -> None:
        if self._identity.needs_raise:
            raise RemoteError("a node has data of an older release, and its cluster has yet to raise its feature level")

    def _check_site(self) -> None:
        """Keep a copy of the cluster away from the remotes of the original. Raises RemoteError."""
        if (site := self._site.number) != self._remote_site:
            raise RemoteError(
                f"a node is at site {site}, but has remote.site = {self._remote_site}. If its cluster is a copy, "
                f"turn remote.listen off; if the original has moved, set remote.site = {site}"
            )

    def _serve_member(self, request: InternalRequest) -> Any:
        return self._member.answer(request) if isinstance(request, Poll) else self._receiver.receive(request)

    def _connect(self) -> Connection:
        self._first += 1
        return Connection(self._dial, self._is_member, self._clock, self._first)

    async def _dial(self, address: str) -> PeerLink:
        if self.port is None:
            raise RemoteError("this node has no remote.listen")
        self._check_site()
        self._check_level()
        return await self.port.dial(address)


def _release_refusal(link: PeerLink) -> str:
    """Return why a node of another cluster is too old; empty if it is not."""
    level = 0 if link.greeting is None else announcement_of(link.greeting).level
    if level >= LOWEST_LEVEL:
        return ""
    return f"a source and its standby need {describe_level(LOWEST_LEVEL)}; upgrade the cluster that has {describe_level(level)}"

"""Links between peers that form no cluster: those of `hypercache.listen` and `hypercache.connect`, and of the remote port."""

import random
import secrets
from functools import reduce
from operator import or_
from typing import TYPE_CHECKING, Any, Final

from hypercache.limits import TRANSFER_MAX_BYTES
from hypercache.net.auth.permissions import Permissions
from hypercache.net.auth.providers import provider_named
from hypercache.net.dialer import Dialer
from hypercache.net.layers.built_in import built_in_layers
from hypercache.net.link_settings import configured_capabilities, link_settings
from hypercache.net.metrics import MessageMetrics
from hypercache.net.peers.factory import PeerFactory
from hypercache.net.peers.function_handler import handler_of
from hypercache.net.peers.handler_registry import Router
from hypercache.net.peers.handshake import supports_our_version
from hypercache.net.tls.port import port_tls
from hypercache.releases import FEATURE_LEVEL
from hypercache.wire import Capability, Message, NodeType, Status
from hypercache.wire.header import BASE_VERSION, HIGHEST_VERSION
from hypercache.wire.messages import NONCE_BYTES, Heartbeat, HeartbeatResponse, Hello, HelloReply

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from hypercache.config import Settings
    from hypercache.net.peers.context import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.net.tracing._link_tracer import LinkTracer
    from hypercache.wire.schema import Schema

    Handle = Callable[[PeerContext, Any], Any]

_CAPABILITIES: Final = Capability.MULTIPLEXING | Capability.TRACING | Capability.SIGNING | Capability.SEALS


class LinkContext:
    """State shared by the links of one port, or of one outgoing link. Any peer with the keys may connect.

    ``settings`` are read like those of the cluster port, and errors name ``cluster_tls`` as ``tls_section``. ``auth_providers`` and
    ``layers`` are the factories of plug-ins. ``dials`` and ``listens`` decide which TLS files are required. Raises
    ConfigurationError for bad keys or certificates.
    """

    def __init__(
        self,
        settings: Settings,
        schema: Schema,
        handlers: Mapping[type[Message], Handle],
        *,
        reactor: IReactor,
        rng: random.Random,
        wall: Callable[[], float],
        node_id: int,
        tls_section: str = "cluster_tls",
        dials: bool = True,
        listens: bool = True,
        auth_providers: Iterable[Any] = (),
        layers: Sequence[Any] = (),
        tracer: LinkTracer | None = None,
    ) -> None:
        self.reactor = reactor
        self.settings = settings
        self.rng = rng
        self.wall = wall
        self.failure_delay = settings.security.failure_delay
        self._node_id = node_id
        self._schema = schema
        self.provider: Any = provider_named(settings, node_id, wall, auth_providers)
        self.tls = port_tls(settings.cluster_tls, tls_section, clock=reactor, dials=dials, listens=listens)
        handlers = {Heartbeat: lambda _, heartbeat: HeartbeatResponse(heartbeat.timestamp, Status.SUCCESS), **handlers}
        router = Router(self._schema, [handler_of(cls, handle, reactor) for cls, handle in handlers.items()])
        self._capabilities = reduce(or_, (each.capability for each in layers), int(_CAPABILITIES))
        layers = [*built_in_layers(self.settings, schema=self._schema, count_limited=lambda _: None), *layers]
        metrics = MessageMetrics(self._schema)
        self.peers = PeerFactory(
            router, metrics, link_settings(settings.cluster), clock=reactor, wall=wall, layers=layers, tracer=tracer
        )
        self.peers.terms = self
        self.peers.permissions = Permissions(settings.security.programs if tls_section == "cluster_tls" else ())
        self.peers.non_member_message_bytes = min(self.settings.cluster.max_frame, TRANSFER_MAX_BYTES)
        self.port_factory = self.peers if self.tls is None else self.tls.server(self.peers)

    def dialer(self, endpoint_for: Callable[[str, int], Any] | None = None) -> Dialer:
        """Return a dialer for such links."""
        cluster = self.settings.cluster
        return Dialer(
            self.peers,
            self.reactor,
            self.rng,
            first_seconds=cluster.reconnect_first,
            max_seconds=cluster.reconnect_max,
            connect_timeout=cluster.connect_timeout,
            endpoint_for=endpoint_for,
            secure=None if self.tls is None else self.tls.client,
        )

    def start(self) -> None:
        """Start watching the certificates."""
        if self.tls is not None:
            self.tls.start()

    def stop(self) -> None:
        """Stop watching the certificates."""
        if self.tls is not None:
            self.tls.stop()

    # HandshakePolicy (`hypercache.net.peers.handshake`)

    def hello(self, cls: type[Hello | HelloReply], key_id: str) -> Hello | HelloReply:
        """Return this side's greeting."""
        return cls(
            lowest_version=BASE_VERSION,
            highest_version=HIGHEST_VERSION,
            capabilities=configured_capabilities(self._capabilities, self.settings),
            node_id=self._node_id,
            boot=1,
            cluster_id=self.settings.cluster.id,
            node_type=NodeType.CACHE,
            clock=int(self.wall() * 1000) << 16 | FEATURE_LEVEL << 8,
            nonce=secrets.token_bytes(NONCE_BYTES),
            max_frame=self.settings.cluster.max_frame,
            schema_hash=self._schema.hash(),
            key_id=key_id,
            name=self.settings.node.name,
            client_address="",
            cluster_address="",
        )

    def judge(self, link: PeerLink, greeting: Hello | HelloReply) -> str | None:
        """Return the reason to refuse the link, or None to accept it."""
        if not supports_our_version(greeting):
            return f"it speaks versions {greeting.lowest_version} to {greeting.highest_version}, not {HIGHEST_VERSION}"
        link.node_id = greeting.node_id
        link.max_message = min(greeting.max_frame, self.peers.non_member_message_bytes) if greeting.accepts_custom_fragments else 0
        link.reads_when_backlogged = link.dialled
        return None

    def renew(self, link: PeerLink) -> None:
        """Do nothing: the link closes gracefully when the credentials expire, and the dialling side reconnects."""

    def settle(self, link: PeerLink) -> str | None:
        """Accept every link, including duplicates."""
        return None

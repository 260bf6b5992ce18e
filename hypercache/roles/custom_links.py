"""The cluster protocol as a library: links that carry an application's own messages, without a cache."""

from __future__ import annotations

import random
import secrets
import time
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace
from twisted.internet.defer import Deferred, ensureDeferred, maybeDeferred

from hypercache.cluster.links.dialer import Dialer
from hypercache.cluster.links.reconnecting_link import Connector, ReconnectingLink
from hypercache.config import given_settings
from hypercache.errors import ConfigurationError
from hypercache.limits import TRANSFER_MAX_BYTES
from hypercache.net.addresses import format_address
from hypercache.net.auth.providers import provider_named
from hypercache.net.endpoints import make_endpoint
from hypercache.net.layers.built_in import built_in_layers
from hypercache.net.metrics import MessageMetrics
from hypercache.net.peers.factory import PeerFactory
from hypercache.net.peers.function_handler import FunctionHandler
from hypercache.net.peers.handler_registry import Router
from hypercache.net.peers.handshake import supports_our_version
from hypercache.net.reactor.interfaces import installed_reactor
from hypercache.net.tls.port import port_tls
from hypercache.releases import FEATURE_LEVEL
from hypercache.roles.settings.capabilities import configured_capabilities
from hypercache.roles.settings.exposure import enforce_exposure
from hypercache.roles.wiring.cluster_port import link_settings
from hypercache.wire import Capability, Message, NodeType, Status
from hypercache.wire.header import BASE_VERSION, HIGHEST_VERSION
from hypercache.wire.messages import NONCE_BYTES, SCHEMA, Heartbeat, HeartbeatResponse, Hello, HelloReply

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from hypercache.net.peers.context import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.reactor.interfaces import IReactor

    Handle = Callable[[PeerContext, Any], Any]

_CAPABILITIES: Final = Capability.MULTIPLEXING | Capability.TRACING | Capability.SIGNING | Capability.SEALS


class Listening:
    """A listening port that accepts links.

    Attributes:
        address: the listening address, HOST:PORT.
    """

    def __init__(self, context: _LinkContext, port: Any) -> None:
        self._context = context
        self._port = port
        host = port.getHost()
        self.address: str = format_address(host.host, host.port) if hasattr(host, "port") else str(host)

    @property
    def links(self) -> list[PeerLink]:
        """The open links, oldest first."""
        return list(self._context.peers.links)

    def stop(self) -> Deferred[None]:
        """Stop accepting links, and close the open ones after their pending requests are answered."""
        return ensureDeferred(self._stop())

    async def _stop(self) -> None:
        self._context.peers.accepting = False
        await maybeDeferred(self._port.stopListening)
        for link in self.links:
            lost = link.when_lost()
            link.retire("the service stops")
            await lost
        self._context.stop()


def listen(
    address: str,
    messages: Iterable[type[Message]],
    handlers: Mapping[type[Message], Handle],
    settings: Mapping[str, Any] | None = None,
    reactor: IReactor | None = None,
) -> Deferred[Listening]:
    """Accept links from other programs.

    Args:
        address: a port, HOST:PORT or an endpoint string, as in ``cluster.listen``.
        messages: the request and response classes. Types 0x80 to 0xEF are available.
        handlers: a function per request class. It is called with the `hypercache.net.peers.context.PeerContext` and the
            message, and returns the response, a Deferred or coroutine of the response, or None. A `hypercache.errors.HandlerError`
            that it raises reaches the caller.
        settings: link settings by name: ``cluster.*``, ``cluster_tls.*``, ``security.*`` and ``compression.*``. A certificate
            that names a node also requires ``node.id``.
        reactor: the reactor to use; None for the installed one.

    Returns:
        A Deferred of the port. It fails with `hypercache.errors.ConfigurationError` if the port cannot be opened.
    """
    return ensureDeferred(
        _listen(address, _LinkContext(messages, handlers, {**(settings or {}), "cluster.listen": address}, reactor))
    )


async def _listen(address: str, context: _LinkContext) -> Listening:
    enforce_exposure(context.settings, ["cluster"])
    endpoint = make_endpoint(address, "address", context.reactor)
    if endpoint is None:
        raise ConfigurationError(f"address: {address!r} is not a valid listen address")
    context.start()
    try:
        return Listening(context, await endpoint.listen(context.port_factory))
    except Exception as error:
        context.stop()
        raise ConfigurationError(f"cannot listen on {address}: {error}") from error


def connect(
    address: str,
    messages: Iterable[type[Message]],
    handlers: Mapping[type[Message], Handle] | None = None,
    settings: Mapping[str, Any] | None = None,
    reactor: IReactor | None = None,
    *,
    wait: float = 0,
    reconnect: bool = True,
) -> Deferred[ReconnectingLink]:
    """Open a link to a listening program.

    Args:
        address: HOST:PORT.
        messages: as for `listen`.
        handlers: as for `listen`, for requests from the peer.
        settings: as for `listen`. Both sides need the same keys.
        reactor: the reactor to use; None for the installed one.
        wait: the seconds for which the first connection is retried.
        reconnect: whether to replace a lost connection. If False, the loss closes the link.

    Returns:
        A Deferred of the link. ``request`` sends a message and returns a Deferred of the response, ``send`` is one-way,
        ``open_stream`` and ``send_on`` transfer data without blocking other messages, and ``retire`` closes the link gracefully.
        If there is no first connection, the Deferred fails with a `hypercache.errors.HyperCacheError` or with the error of
        Twisted's endpoint.
    """

    def with_program_link(handle: Handle) -> Handle:
        def handle_message(context: PeerContext, message: Message) -> Any:
            # The handler sees the object that `connect` returned, so that it can tell the program's links apart.
            return handle(replace(context, link=connector.owner() or context.link), message)

        return handle_message

    handlers = {cls: with_program_link(handle) for cls, handle in (handlers or {}).items()}
    context = _LinkContext(messages, handlers, settings or {}, reactor)
    dialer = context.dialer()
    connector = Connector(partial(_open, address, context, dialer), dialer, context.settings.cluster, reconnects=reconnect)
    link = ReconnectingLink(connector)
    return ensureDeferred(connector.start(wait)).addCallback(lambda _: link)


async def _open(address: str, context: _LinkContext, dialer: Dialer) -> PeerLink:
    context.start()
    try:
        link = await dialer.open(address, 0, base_peer=False)
    except BaseException:
        context.stop()
        raise
    link.when_lost().addCallback(lambda _: context.stop())
    return link


class _LinkContext:
    """State shared by the links of one port, or of one outgoing link. Any peer with the keys may connect.

    Raises ConfigurationError for bad settings, keys or certificates, and SchemaError for a bad or conflicting message.
    """

    def __init__(
        self,
        messages: Iterable[type[Message]],
        handlers: Mapping[type[Message], Handle],
        settings: Mapping[str, Any],
        reactor: IReactor | None,
    ) -> None:
        if reactor is None:
            reactor = installed_reactor()
        self.reactor = reactor
        reading = given_settings(settings)
        if reading.faults:
            raise ConfigurationError("\n".join(reading.faults))
        self.settings = reading.settings
        self.rng = random.Random(secrets.randbits(128))
        self.wall = time.time
        self.failure_delay = self.settings.security.failure_delay
        self._node_id = self.settings.node.id or secrets.randbits(63) + 1
        self._schema = SCHEMA.extended(messages)
        self.provider: Any = provider_named(self.settings, self._node_id, time.time, ())
        self.tls = port_tls(self.settings.cluster_tls, "cluster_tls", clock=self.reactor, dials=True)
        handlers = {Heartbeat: lambda _, heartbeat: HeartbeatResponse(heartbeat.timestamp, Status.SUCCESS), **handlers}
        router = Router(self._schema, [FunctionHandler(cls.TYPE, handle) for cls, handle in handlers.items()])
        layers = built_in_layers(self.settings, schema=self._schema, count_limited=lambda _: None)
        metrics = MessageMetrics(self._schema)
        self.peers = PeerFactory(router, metrics, link_settings(self.settings.cluster), clock=self.reactor, layers=layers)
        self.peers.terms = self
        self.peers.non_member_message_bytes = min(self.settings.cluster.max_frame, TRANSFER_MAX_BYTES)
        self.port_factory = self.peers if self.tls is None else self.tls.server(self.peers)

    def dialer(self) -> Dialer:
        cluster = self.settings.cluster
        return Dialer(
            self.peers,
            self.reactor,
            self.rng,
            first_seconds=cluster.reconnect_first,
            max_seconds=cluster.reconnect_max,
            connect_timeout=cluster.connect_timeout,
            secure=None if self.tls is None else self.tls.client,
        )

    def start(self) -> None:
        if self.tls is not None:
            self.tls.start()

    def stop(self) -> None:
        if self.tls is not None:
            self.tls.stop()

    # HandshakePolicy (`hypercache.net.peers.handshake`)

    def hello(self, cls: type[Hello | HelloReply], key_id: str) -> Hello | HelloReply:
        return cls(
            lowest_version=BASE_VERSION,
            highest_version=HIGHEST_VERSION,
            capabilities=configured_capabilities(_CAPABILITIES, self.settings),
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

"""The cluster protocol as a library: links that carry an application's own messages, without a cache."""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.endpoints import clientFromString
from twisted.internet.error import ConnectError

from hypercache.errors import ConfigurationError, RequestError
from hypercache.framework._program import Program, program_settings
from hypercache.framework.application import LinkFactory, Listening, open_port
from hypercache.framework.reconnecting_link import Connector, ReconnectingLink
from hypercache.net.addresses import parse_address
from hypercache.net.endpoints import split_endpoint
from hypercache.net.reactor.asyncio_reactor import current_reactor, for_program

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from twisted.internet.interfaces import IStreamClientEndpoint, IStreamServerEndpoint

    from hypercache.net.dialer import Dialer
    from hypercache.net.peers.context import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.wire import Message

    Handle = Callable[[Any, Any], Any]


def listen(
    address: str | IStreamServerEndpoint,
    messages: Iterable[type[Message]] = (),
    handlers: Mapping[type[Message], Handle] | None = None,
    settings: Mapping[str, Any] | None = None,
    reactor: IReactor | None = None,
    *,
    plugins: Iterable[Any] = (),
) -> Deferred[Listening]:
    """Accept links from other programs.

    Args:
        address: a port, HOST:PORT or an endpoint string, as in ``cluster.listen``, or any Twisted server endpoint.
        messages: the classes of messages, other than those of ``handlers`` and ``plugins``. Their responses are added.
        handlers: a function per class, like the methods under `hypercache.handles`.
        settings: settings by name: ``cluster.*``, ``cluster_tls.*``, ``security.*``, ``compression.*``, ``tracing.*``,
            ``log.frames`` and ``plugins.*``. A certificate that names a node also requires ``node.id``.
            ``cluster_tls.certificate`` and ``key`` enable TLS. With ``ca``, clients need a certificate too.
        reactor: the reactor to use; None for the installed one, or for the running loop under asyncio.
        plugins: subclasses of `hypercache.Plugin`, and factories of message handlers, auth providers and frame layers. Installed
            auth providers and frame layers are added.

    Returns:
        A Deferred of the port. It fails with `hypercache.errors.ConfigurationError` if the port cannot be opened, and with
        `hypercache.errors.PluginError` if a plug-in fails to start.
    """
    factory = LinkFactory(plugins, settings, messages=messages, handlers=handlers, reactor=reactor)
    return for_program(factory.reactor, ensureDeferred(open_port(address, factory)))


def connect(
    address: str | int | IStreamClientEndpoint | list[str],
    messages: Iterable[type[Message]] = (),
    handlers: Mapping[type[Message], Handle] | None = None,
    settings: Mapping[str, Any] | None = None,
    reactor: IReactor | None = None,
    *,
    wait: float = 0,
    reconnect: bool = True,
    server_name: str = "",
    plugins: Iterable[Any] = (),
) -> Deferred[ReconnectingLink]:
    """Open a link to a listening program or to a node.

    A message can be as large as the lower ``cluster.max_frame`` of the two sides, including a header of a few bytes. To a node, the
    limit is 16 MiB. A larger message raises MessageTooLargeError, and a larger response gives the caller RefusedError. The link
    stays up. Requests and one-way messages arrive in order, so send a large message on a stream if later ones must not wait for it.
    Responses can overtake them.

    With an auth provider that exchanges no proofs, such as ``mtls``, a client that the listener refuses learns so only at its first
    request.

    Args:
        address: a port, HOST:PORT, an endpoint string such as ``unix:/run/service``, or any Twisted client endpoint. With a
            list of addresses, each connection goes to the next one that accepts it.
        messages: as for `listen`.
        handlers: as for `listen`, for requests from the peer.
        settings: as for `listen`. Both sides need the same keys. ``cluster_tls.ca`` enables TLS; add ``certificate`` and ``key``
            if the server requires a client certificate.
        reactor: the reactor to use; None for the installed one, or for the running loop under asyncio.
        wait: the seconds for which the first connection is retried.
        reconnect: whether to replace a lost connection. If False, the loss closes the link.
        server_name: the name or IP address that the server's certificate must have. The default is the host of the address, or
            ``localhost`` for a Unix socket. With TLS, an endpoint object requires it.
        plugins: as for `listen`. They run until the link is closed.

    Returns:
        A Deferred of the link. ``request`` sends a message and returns a Deferred of the response, ``send`` is one-way, ``stream``
        opens a stream, and ``retire`` closes the link gracefully. If there is no first connection, the Deferred fails with a
        `hypercache.errors.HyperCacheError` or with the error of Twisted's endpoint.
    """

    def with_program_link(handle: Handle) -> Handle:
        def handle_message(context: PeerContext, message: Message) -> Any:
            # The handler sees the object that `connect` returned, so that it can distinguish the program's links.
            return handle(replace(context, link=connector.owner() or context.link), message)

        return handle_message

    async def start(link: ReconnectingLink) -> ReconnectingLink:
        await program.start_plugins()
        try:
            await connector.start(wait)
        except BaseException:
            await program.close()
            raise
        connector.closed.addCallback(lambda _: ensureDeferred(program.close()))
        return link

    handlers = {cls: handle if cls.OPENS_STREAM else with_program_link(handle) for cls, handle in (handlers or {}).items()}
    program = Program(
        program_settings(settings), list(plugins), list(messages), handlers, reactor or current_reactor(), listens=False
    )
    dialer = program.dialer()
    addresses = deque(address if isinstance(address, list | tuple) else [address])
    if not addresses:
        raise ConfigurationError("connect needs an address")
    open_link = partial(_open_next, addresses, server_name, program, dialer)
    connector = Connector(open_link, dialer, program.settings.cluster, reconnects=reconnect)
    return for_program(program.reactor, ensureDeferred(start(ReconnectingLink(connector))))


async def _open_next(addresses: deque[Any], server_name: str, program: Program, dialer: Dialer) -> PeerLink:
    """Try each address once, and the one of the last connection last. Raises the error of the last attempt."""
    for _ in range(len(addresses) - 1):
        addresses.rotate(-1)
        with suppress(RequestError, ConnectError):
            return await _open(addresses[-1], server_name, program, dialer)
    addresses.rotate(-1)
    return await _open(addresses[-1], server_name, program, dialer)


async def _open(address: Any, server_name: str, program: Program, dialer: Dialer) -> PeerLink:
    address = f"127.0.0.1:{address}" if str(address).isdecimal() else address
    endpoint, host = _client_endpoint(address, program.reactor) if isinstance(address, str) else (address, "")
    if program.tls is None and server_name:
        raise ConfigurationError("server_name requires TLS: set cluster_tls.ca")
    if program.tls is not None and not (server_name or host):
        raise ConfigurationError("the endpoint names no host: pass server_name, the name in the server's certificate")
    program.start()
    try:
        link = await dialer.open(
            address if endpoint is None else "", 0, base_peer=False, endpoint=endpoint, server_name=server_name or host
        )
    except BaseException:
        program.stop()
        raise
    link.when_lost().addCallback(lambda _: program.stop())
    return link


def _client_endpoint(address: str, reactor: IReactor) -> tuple[Any, str]:
    """Return the endpoint for an endpoint string (None for HOST:PORT), and the host that the address names (empty for none)."""
    try:
        return None, parse_address(address)[0]
    except ConfigurationError as error:
        try:
            endpoint = clientFromString(reactor, address)
        except Exception:  # noqa: BLE001 - each parser raises its own
            raise error from None
    kind, arguments, options = split_endpoint(address)
    if kind == "ssl" and "hostname" not in options:
        raise ConfigurationError("an ssl: endpoint without hostname= accepts any server; write HOST:PORT, and set cluster_tls.ca")
    if kind in ("tcp", "ssl", "tls"):
        return endpoint, options.get("host") or next(iter(arguments), "")
    return endpoint, "localhost" if kind == "unix" else ""

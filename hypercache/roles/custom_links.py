"""The cluster protocol as a library: links that carry an application's own messages, without a cache."""

from __future__ import annotations

import random
import secrets
import sys
import time
from contextlib import suppress
from functools import cache, partial
from importlib import metadata
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace
from twisted.internet.defer import Deferred, ensureDeferred, maybeDeferred

from hypercache.cluster.links.dialer import Dialer
from hypercache.cluster.links.reconnecting_link import Connector, ReconnectingLink
from hypercache.config import given_settings
from hypercache.errors import ConfigurationError
from hypercache.net.addresses import format_address
from hypercache.net.auth.providers import built_in_factories
from hypercache.net.endpoints import make_endpoint
from hypercache.net.reactor.interfaces import installed_reactor
from hypercache.plugin_loader import load_plugins, log_plugins
from hypercache.roles.link_context import LinkContext
from hypercache.roles.settings.exposure import enforce_exposure
from hypercache.wire import Message
from hypercache.wire.messages import SCHEMA

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from hypercache.config import Settings
    from hypercache.net.peers.context import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.reactor.interfaces import IReactor

    Handle = Callable[[PeerContext, Any], Any]


class Listening:
    """A listening port that accepts links.

    Attributes:
        address: the listening address, HOST:PORT.
    """

    def __init__(self, context: LinkContext, port: Any) -> None:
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
            message, and returns the response, a Deferred or coroutine of the response, or None for a one-way message. A
            `hypercache.errors.HandlerError` that it raises reaches the caller.
        settings: link settings by name: ``cluster.*``, ``cluster_tls.*``, ``security.*`` and ``compression.*``. A certificate
            that names a node also requires ``node.id``.
        reactor: the reactor to use; None for the installed one.

    Returns:
        A Deferred of the port. It fails with `hypercache.errors.ConfigurationError` if the port cannot be opened.
    """
    return ensureDeferred(
        _listen(address, _new_context(messages, handlers, {**(settings or {}), "cluster.listen": address}, reactor))
    )


async def _listen(address: str, context: LinkContext) -> Listening:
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
    context = _new_context(messages, handlers, settings or {}, reactor)
    dialer = context.dialer()
    connector = Connector(partial(_open, address, context, dialer), dialer, context.settings.cluster, reconnects=reconnect)
    link = ReconnectingLink(connector)
    return ensureDeferred(connector.start(wait)).addCallback(lambda _: link)


async def _open(address: str, context: LinkContext, dialer: Dialer) -> PeerLink:
    context.start()
    try:
        link = await dialer.open(address, 0, base_peer=False)
    except BaseException:
        context.stop()
        raise
    link.when_lost().addCallback(lambda _: context.stop())
    return link


def _new_context(
    messages: Iterable[type[Message]],
    handlers: Mapping[type[Message], Handle],
    settings: Mapping[str, Any],
    reactor: IReactor | None,
) -> LinkContext:
    """Raises ConfigurationError for bad settings, keys or certificates, and SchemaError for a bad or conflicting message."""
    reading = given_settings(settings)
    if reading.faults:
        raise ConfigurationError("\n".join(reading.faults))
    messages = list(messages)
    return LinkContext(
        reading.settings,
        SCHEMA.extended(messages, _owner(messages[0].__module__) if messages else ""),
        handlers,
        reactor=installed_reactor() if reactor is None else reactor,
        rng=random.Random(secrets.randbits(128)),
        wall=time.time,
        node_id=reading.settings.node.id or secrets.randbits(63) + 1,
        auth_providers=_installed_providers(reading.settings),
    )


@cache
def _owner(module: str) -> str:
    """Return the name and version of a module's top-level package, for errors about its messages."""
    package = module.partition(".")[0]
    version = getattr(sys.modules.get(package), "__version__", "(no version)")
    with suppress(metadata.PackageNotFoundError):
        version = metadata.version(package)
    return f"{package} {version}"


def _installed_providers(settings: Settings) -> list[Any]:
    """Return the auth provider factories of plug-ins. They are loaded only if the settings name no built-in provider."""
    if any(settings.security.auth.strip().casefold() == factory.name for factory in built_in_factories()):
        return []
    plugins = load_plugins(settings.plugins)
    log_plugins(plugins)
    return list(plugins.auth_providers.values())

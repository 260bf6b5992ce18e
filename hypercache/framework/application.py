"""`LinkFactory` and `LinkService`: message services as parts of a Twisted application."""

from __future__ import annotations

import os
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace
from twisted.application.service import Service
from twisted.internet.address import UNIXAddress
from twisted.internet.defer import Deferred, DeferredLock, ensureDeferred, maybeDeferred, succeed
from twisted.internet.endpoints import serverFromString
from twisted.internet.protocol import Factory
from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache.errors import ConfigurationError
from hypercache.framework._metrics import forwarding_registry
from hypercache.framework._program import Program, program_settings
from hypercache.net.addresses import format_address
from hypercache.net.endpoints import make_endpoint, with_private_mode
from hypercache.net.exposure import check_exposure, is_other_machine
from hypercache.net.reactor.asyncio_reactor import current_reactor, for_program

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from twisted.internet.interfaces import IAddress, IStreamServerEndpoint

    from hypercache.config import Settings
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.wire import Message

_log = Logger()


class LinkFactory(Factory):
    """A protocol factory for any server endpoint. Its plug-ins run while it has a port.

    The arguments are as for `hypercache.listen`. ``config`` is a TOML file, which ``settings`` override. Raises ConfigurationError,
    SchemaError or PluginError if one of them is invalid.

    Attributes:
        registry: the metrics of the plug-ins, for ``prometheus_client.twisted.MetricsResource``.
    """

    noisy = False

    def __init__(
        self,
        plugins: Iterable[Any] = (),
        settings: Mapping[str, Any] | None = None,
        *,
        config: str | os.PathLike[str] | None = None,
        messages: Iterable[type[Message]] = (),
        handlers: Mapping[type[Message], Callable[[Any, Any], Any]] | None = None,
        reactor: IReactor | None = None,
    ) -> None:
        self.settings = program_settings(settings, config)
        self.reactor = reactor or current_reactor()
        self._new_program = partial(
            Program, self.settings, list(plugins), list(messages), dict(handlers or {}), self.reactor, listens=True
        )
        self._program = self._new_program()
        self.registry = forwarding_registry(lambda: self._program.host.metrics.registry)
        self._is_started = False
        self._turn = DeferredLock()  # starts and stops run one after the other

    @property
    def links(self) -> list[PeerLink]:
        """The open links, oldest first."""
        return list(self._program.peers.links)

    @property
    def plugins(self) -> Mapping[str, Any]:
        """The running instances of `hypercache.Plugin`, by name."""
        return self._program.host.running

    def start(self) -> Deferred[None]:
        """Start the plug-ins, unless they run. The first port does this too, but only logs the PluginError."""
        return self._turn.run(self._start)

    def stop(self) -> Deferred[None]:
        """Close the links after their pending requests are answered, and stop the plug-ins. The last port does this too."""
        self._program.peers.accepting = False
        return self._turn.run(self._stop)

    async def _start(self) -> None:
        if not self._is_started:
            if self._program.is_closed:
                self._program = self._new_program()
            await self._program.start_plugins()
            self._program.start()
            self._is_started = True

    async def _stop(self) -> None:
        if self._is_started:
            self._is_started = False
            await self._program.close()

    def startFactory(self) -> None:
        """Start the plug-ins. Connections are refused until they run."""
        self.start().addErrback(lambda failure: _log.failure("{error}", failure, error=failure.value))

    def stopFactory(self) -> None:
        """Stop the plug-ins."""
        self.stop()

    def buildProtocol(self, addr: IAddress | None) -> Any:
        """Return the protocol of a connection; None for one from another machine if the port has no protection."""
        try:
            if is_other_machine(addr):
                check_exposure(_listening_on(self.settings, "*:0"), ["cluster"])
        except ConfigurationError:
            text = (
                "a connection from {address} is refused: set security.auth, or security.insecure = true if the network is trusted"
            )
            self._program.peers.reports.error(text, address=_as_text(addr))
            return None
        return self._program.port_factory.buildProtocol(addr)


class Listening:
    """A listening port that accepts links.

    Attributes:
        address: the listening address: HOST:PORT, or unix:PATH.
        factory: the port's `LinkFactory`.
    """

    def __init__(self, context: LinkFactory, port: Any) -> None:
        self.factory = context
        self._port = port
        self.address: str = _as_text(port.getHost())

    @property
    def links(self) -> list[PeerLink]:
        """The open links, oldest first."""
        return self.factory.links

    def stop(self) -> Deferred[None]:
        """Stop accepting links, close the open ones after their pending requests are answered, and stop the plug-ins."""
        return for_program(self.factory.reactor, ensureDeferred(self._stop()))

    async def _stop(self) -> None:
        await maybeDeferred(self._port.stopListening)
        await _stop_unused(self.factory)


class LinkService(Service):
    """A service that listens with a `LinkFactory`, and stops gracefully. ``endpoint`` is as the address of `hypercache.listen`.

    Attributes:
        factory: the factory that it listens with.
        listening: the open port; None while there is none.
    """

    def __init__(self, endpoint: str | IStreamServerEndpoint, factory: LinkFactory) -> None:
        self.endpoint = endpoint
        self.factory = factory
        self.listening: Listening | None = None
        self._opening: Deferred[Any] = succeed(None)
        self._turn = DeferredLock()

    def startService(self) -> Deferred[None]:
        """Start the plug-ins and listen. An error is raised if it is known at once, so that ``twistd`` exits."""
        super().startService()
        starting = self._turn.run(self._start)
        if isinstance(getattr(starting, "result", None), Failure):
            failures: list[Failure] = []
            starting.addErrback(failures.append)
            failures[0].raiseException()
        return starting.addErrback(self._report)

    def stopService(self) -> Deferred[None]:
        """Do as `Listening.stop` does, or cancel the start."""
        super().stopService()
        self._opening.cancel()
        return self._turn.run(self._stop)

    async def _start(self) -> None:
        self._opening = ensureDeferred(open_port(self.endpoint, self.factory))
        self.listening = await self._opening

    def _stop(self) -> Deferred[None]:
        listening, self.listening = self.listening, None
        return succeed(None) if listening is None else listening.stop()

    def _report(self, failure: Failure) -> Any:
        if not self.running:
            return None
        # twistd ignores the Deferred.
        _log.critical("the service at {endpoint} did not start: {error}", endpoint=self.endpoint, error=failure.value)
        return failure


async def open_port(address: Any, factory: LinkFactory) -> Listening:
    """Start a factory's plug-ins, and listen. Raises PluginError or ConfigurationError."""
    endpoint, is_checked = _server_endpoint(str(address), factory) if isinstance(address, str | int) else (address, False)
    await factory.start()
    try:
        port = await endpoint.listen(factory)
    except Exception as error:
        await _stop_unused(factory)
        raise ConfigurationError(f"cannot listen on {address}: {error}") from error
    listening = Listening(factory, port)
    try:
        if not is_checked and is_other_machine(port.getHost()):
            check_exposure(_listening_on(factory.settings, listening.address), ["cluster"])
    except ConfigurationError:
        await listening.stop()
        raise
    return listening


def _stop_unused(factory: LinkFactory) -> Deferred[None]:
    return succeed(None) if factory.numPorts else factory.stop()


def _server_endpoint(address: str, factory: LinkFactory) -> tuple[Any, bool]:
    """Return the endpoint for an address, and whether its protection is checked. Raises ConfigurationError."""
    try:
        endpoint = make_endpoint(address, "address", factory.reactor)
    except ConfigurationError as error:
        try:
            # A kind of endpoint that a Twisted plug-in adds, such as haproxy.
            return serverFromString(factory.reactor, with_private_mode(address)), False
        except Exception:  # noqa: BLE001 - each parser raises its own
            raise error from None
    if endpoint is None:
        raise ConfigurationError(f"address: {address!r} is not a valid listen address")
    check_exposure(_listening_on(factory.settings, address), ["cluster"])
    return endpoint, True


def _listening_on(settings: Settings, address: str) -> Settings:
    return replace(settings, cluster=replace(settings.cluster, listen=address))


def _as_text(address: Any) -> str:
    if isinstance(address, UNIXAddress):
        return f"unix:{os.fsdecode(address.name or '')}"
    return format_address(address.host, address.port) if hasattr(address, "port") else str(address)

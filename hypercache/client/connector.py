"""Connection setup: TCP, optional TLS, and the HELLO handshake."""

import asyncio
import socket
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec
from twisted.internet.abstract import isIPAddress, isIPv6Address
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.endpoints import HostnameEndpoint, TCP4ClientEndpoint, TCP6ClientEndpoint, UNIXClientEndpoint, wrapClientTLS
from twisted.internet.error import ConnectError
from twisted.internet.protocol import Factory

from hypercache.client.connection import Connection
from hypercache.client.servers import Address, display_address
from hypercache.errors import CommandError, LinkLostError, UnreachableError
from hypercache.masking import masked_repr
from hypercache.net.reactor.direct_send import direct

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.client._renewal import Renewal
    from hypercache.client.tls import ClientTLS
    from hypercache.net.reactor.interfaces import IReactor

_KEEP_ALIVE: Final = {socket.TCP_KEEPIDLE: 15, socket.TCP_KEEPINTVL: 5, socket.TCP_KEEPCNT: 3}


class Handshake(msgspec.Struct, frozen=True):
    """Parameters of the handshake that starts each connection."""

    user: str = ""  # empty for the default user
    password: str = ""  # empty for none
    database: int | str = 0  # database number or store name
    name: str = ""  # client name for CLIENT LIST; empty for none

    def __repr__(self) -> str:
        return masked_repr(self, ("password",))

    def requests(self, *, tracks: bool) -> list[tuple[str | int, ...]]:
        """Return the handshake commands. ``tracks`` enables CLIENT TRACKING."""
        hello: tuple[str | int, ...] = ("HELLO", 3)
        if self.password or self.user:
            hello += ("AUTH", self.user or "default", self.password)
        if self.name:
            hello += ("SETNAME", self.name)
        requests = [hello]
        if self.database != 0:
            requests.append(("SELECT", self.database))
        if tracks:
            requests.append(("CLIENT", "TRACKING", "ON"))
        return requests


class Connector:
    """Opens connections. ``timeout`` limits connecting plus the handshake, in seconds. ``tls`` is None for plain TCP.

    With ``renewal``, its token takes the place of the password.
    """

    def __init__(
        self, reactor: IReactor, greeting: Handshake, tls: ClientTLS | None, timeout: float, renewal: Renewal | None = None
    ) -> None:
        self._renewal = renewal
        self._reactor = direct(reactor)
        self._greeting = greeting
        self._tls = tls
        self._timeout = timeout

    def open(self, address: Address, *, tracks: bool = False) -> Deferred[Connection]:
        """Open a connection.

        ``tracks`` enables CLIENT TRACKING. The Deferred fails with `CommandError` if the server rejects the handshake (a wrong
        password, for example), and with `UnreachableError` if the server cannot be reached.
        """
        return Deferred.fromCoroutine(self._log_in(address, tracks=tracks))

    def open_first(self, addresses: Iterable[Address], *, tracks: bool = False) -> Deferred[Connection]:
        """Connect to the first server that accepts. Arguments and errors are as for `open`."""
        return Deferred.fromCoroutine(self._open_first(addresses, tracks=tracks))

    async def _open_first(self, addresses: Iterable[Address], *, tracks: bool) -> Connection:
        refusal: CommandError | None = None
        errors = []
        for address in addresses:
            try:
                return await self.open(address, tracks=tracks)
            except CommandError as error:
                refusal = error
            except UnreachableError as error:
                errors.append(str(error))
        raise refusal or UnreachableError("; ".join(dict.fromkeys(errors)))

    async def _log_in(self, address: Address, *, tracks: bool) -> Connection:
        greeting = self._greeting
        if self._renewal is not None:
            greeting = msgspec.structs.replace(greeting, password=await self._renewal.token())
        opening = Deferred.fromCoroutine(self._open(address, greeting, tracks=tracks))
        connection: Connection = await opening.addTimeout(self._timeout, self._reactor, partial(_on_timeout, address))
        if self._renewal is not None:
            self._renewal.add(connection, greeting.password)
        return connection

    async def _open(self, address: Address, greeting: Handshake, *, tracks: bool) -> Connection:
        explain = None if self._tls is None else self._tls.explain
        connection = Connection(call_soon=partial(self._reactor.callLater, 0), explain=explain)
        connection.address = address
        last_error: Exception | None = None
        try:
            for endpoint in await self._endpoints(*address):
                try:
                    await endpoint.connect(Factory.forProtocol(lambda: connection))
                    break
                except ConnectError as error:
                    last_error = error
            else:
                raise UnreachableError(f"{display_address(address)}: {last_error}")
        except OSError as error:
            raise UnreachableError(f"{display_address(address)}: {error}") from None
        _configure_keepalive(connection.transport)
        try:
            await all_of(connection.request(*each) for each in greeting.requests(tracks=tracks))
        except LinkLostError as error:
            raise UnreachableError(f"{display_address(address)}: {error}") from None
        except BaseException:
            connection.close()
            raise
        return connection

    async def _endpoints(self, host: str, port: int) -> list[Any]:
        """Return the endpoints to try. There are several only under asyncio, for a host name with several addresses."""
        if not port:
            return [UNIXClientEndpoint(self._reactor, host, timeout=self._timeout)]
        hosts = [host]
        if not isIPAddress(host) and not isIPv6Address(host) and (loop := _running_loop()) is not None:
            # A reactor driven by asyncio has no resolver threads unless they were started explicitly.
            looked_up = asyncio.ensure_future(loop.getaddrinfo(host, port, type=socket.SOCK_STREAM))
            hosts = [str(found[0]) for *_, found in await Deferred.fromFuture(looked_up)]
        endpoints = []
        for each in hosts:
            kind = TCP4ClientEndpoint if isIPAddress(each) else TCP6ClientEndpoint if isIPv6Address(each) else HostnameEndpoint
            endpoint = kind(self._reactor, each, port, timeout=self._timeout)
            endpoints.append(endpoint if self._tls is None else wrapClientTLS(self._tls.for_host(host), endpoint))
        return endpoints


async def all_of(requests: Iterable[Deferred[Any]]) -> list[Any]:
    """Wait for all Deferreds, then return their results or raise the first error."""
    outcomes = await DeferredList(list(requests), consumeErrors=True)
    for succeeded, outcome in outcomes:
        if not succeeded:
            outcome.raiseException()
    return [outcome for _, outcome in outcomes]


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def _configure_keepalive(transport: Any) -> None:
    """Enable TCP keepalive, so that the kernel detects a dead server on an idle connection."""
    handle = getattr(transport, "transport", transport).getHandle()
    if handle.family != socket.AF_UNIX:
        for option, value in _KEEP_ALIVE.items():
            handle.setsockopt(socket.IPPROTO_TCP, option, value)


def _on_timeout(address: Address, _: object, timeout: float) -> Any:
    raise UnreachableError(f"{display_address(address)}: no reply within {timeout:g} s")

"""The listening ports of a process: endpoints, TLS wrappers and advertised addresses."""

import errno
import os
import platform
import shlex
from functools import cache, partial
from operator import methodcaller
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import maybeDeferred
from twisted.internet.error import CannotListenError
from twisted.logger import Logger

from hypercache.errors import ConfigurationError
from hypercache.net.addresses import ANYWHERE, advertised_address, format_address, is_local, names_port, parse_address
from hypercache.net.endpoints import endpoint_string, has_own_tls, make_endpoint, requested_port
from hypercache.net.optional_port import offer_port, request_port
from hypercache.net.tls.names import certified_host, is_for_host
from hypercache.net.tls.plaintext_port import PlainPort
from hypercache.net.tls.port import port_tls
from hypercache.roles._limits import CLUSTER_CLIENTS_PORT_STEP

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from cryptography.x509 import Certificate
    from twisted.internet.defer import Deferred

    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.net.tls.port import PortTLS


_log = Logger()

CLUSTER_CLIENTS: Final = "resp_cluster"
"""Settings section of the port for Redis Cluster clients. It uses the TLS settings of ``resp``, and by default its interface."""


class Ports:
    """The ports of one role.

    Each has a settings section with ``listen``. `ClusterPort` and `RemotePort` set up their own TLS. Raises ConfigurationError for
    a bad endpoint or unusable certificates.
    """

    def __init__(self, settings: Settings, sections: Iterable[str], reactor: IReactor) -> None:
        self._settings = settings
        self._reactor = reactor
        # The values as configured.
        self._listens = {section: getattr(settings, section).listen for section in sections}
        self._endpoints = {
            section: make_endpoint(listen, f"{section}.listen", reactor)
            for section, listen in self._listens.items()
            if section != CLUSTER_CLIENTS or listen.strip()
        }
        self._tls = {
            section: port_tls(getattr(settings, f"{_secured_as(section)}_tls"), f"{_secured_as(section)}_tls", clock=reactor)
            for section in self._listens
            if section not in ("cluster", "remote")
        }
        self._open: dict[str, Any] = {}
        self._host_of = cache(methodcaller("getHost"))  # INFO needs the addresses four times, and each takes a system call
        # Clients ask often, and a renewal must not change the address that the members know.
        self._host_for_clients = cache(self._choose_host)
        self._offer: Any = None  # listens for requests to release the default port for Redis Cluster clients

    def use_endpoint(self, section: str, endpoint: Any) -> None:
        """Make `listen` use an endpoint in place of the configured one."""
        self._endpoints[section] = endpoint

    async def listen(self, section: str, factory: Any, *, is_optional: bool = False) -> None:
        """Open a port unless it is off. Raises ConfigurationError on failure."""
        endpoint = self._endpoints[section]
        if endpoint is None:
            return
        tls = self._tls.get(section)
        if tls is not None:
            tls.start()
            factory = tls.server(factory)
        elif section in self._tls:
            factory = PlainPort(factory, _secured_as(section), self._reactor)
        try:
            self._open[section] = await self._bind(endpoint, factory, is_optional=is_optional)
        except Exception as error:
            raise ConfigurationError(f"{section}.listen: cannot listen on {self._listens[section]}: {error}") from error

    async def _bind(self, endpoint: Any, factory: Any, *, is_optional: bool) -> Any:
        try:
            return await endpoint.listen(factory)
        except CannotListenError as error:
            if is_optional or not isinstance(error.port, int) or getattr(error.socketError, "errno", 0) != errno.EADDRINUSE:
                raise
            await request_port(self._reactor, error.interface, error.port)
        return await endpoint.listen(factory)

    async def listen_for_cluster_clients(self, factory: Any, released: Callable[[], None] | None = None) -> None:
        """Open the port for Redis Cluster clients. Call this after opening the main client port, from which the default is derived.

        There is no default if the client endpoint has its own TLS, because the default port would serve the same keys without it.
        If ``released`` is given, the default port is closed when another node is configured to use it, and ``released`` is called.
        Raises ConfigurationError if an explicitly configured port cannot be opened.
        """
        if CLUSTER_CLIENTS in self._endpoints:
            await self.listen(CLUSTER_CLIENTS, factory)
        elif self.port_of("resp") and not has_own_tls(self._listens["resp"]):
            try:
                self._listens[CLUSTER_CLIENTS] = default = self._default_cluster_client_address()
                self._endpoints[CLUSTER_CLIENTS] = make_endpoint(default, f"{CLUSTER_CLIENTS}.listen", self._reactor)
                port = requested_port(endpoint_string(default, CLUSTER_CLIENTS) or "")
                if released is not None and port:
                    # First, so that a node that finds the port in use always finds the offer.
                    self._offer = offer_port(self._reactor, self.host_of("resp").host, port, partial(self._release, released))
                await self.listen(CLUSTER_CLIENTS, factory, is_optional=True)
            except ConfigurationError as error:
                await self.close(CLUSTER_CLIENTS)
                _log.warn(
                    "cannot open the port for Redis Cluster clients ({reason}): they cannot start at this node. "
                    "Set resp_cluster.listen to a free port, or to off",
                    reason=error,
                )

    async def _release(self, released: Callable[[], None]) -> None:
        if CLUSTER_CLIENTS not in self._open:
            return
        _log.warn(
            "closing the port for Redis Cluster clients, {address}: another node on this machine is configured to use it. Set "
            "resp_cluster.listen to a free port, or to off",
            address=self.address_of(CLUSTER_CLIENTS),
        )
        await self.close(CLUSTER_CLIENTS)
        released()

    def _default_cluster_client_address(self) -> str:
        """Return the default address for Redis Cluster clients. Raises ConfigurationError if another section uses that port."""
        configured = {
            section: requested_port(endpoint_string(listen, section) or "") for section, listen in self._listens.items() if listen
        }
        port = self.port_of("resp") + CLUSTER_CLIENTS_PORT_STEP if configured["resp"] else 0
        if port and port in configured.values():
            raise ConfigurationError(f"port {port} is configured as another port of this node")
        return format_address(self.host_of("resp").host, port)

    def secured(self) -> list[PortTLS]:
        """Return the TLS state of the ports that have any."""
        return [tls for tls in self._tls.values() if tls is not None]

    def expiry_dates(self) -> dict[str, float]:
        """Return when the certificates of the ports expire, in Unix seconds, by the name of their setting."""
        return {name: date for tls in self.secured() for name, date in tls.expiry_dates().items()}

    def reread(self) -> None:
        """Reload certificates if they have changed."""
        for section, tls in self._tls.items():
            if tls is not None and section in self._open:
                tls.reread()

    async def close(self, *sections: str) -> None:
        """Close the given ports if they are open."""
        for section in sections:
            if section in self._open:
                closing: Deferred[Any] | None = self._open.pop(section).stopListening()
                if closing is not None:
                    await closing
            if section == CLUSTER_CLIENTS and self._offer is not None:
                offer, self._offer = self._offer, None
                await maybeDeferred(offer.stopListening)
            tls = self._tls.get(section)
            if tls is not None:
                tls.stop()

    def listening(self, section: str) -> Any:
        """Return a section's listening port, or None if it is off."""
        return self._open.get(section)

    def host_of(self, section: str) -> Any:
        """Return a port's listening address, or None if it is off."""
        port = self._open.get(section)
        return None if port is None else self._host_of(port)

    def port_of(self, section: str) -> int:
        """Return a port's number, or 0 if it is off or has no number."""
        return getattr(self.host_of(section), "port", 0)

    def advertised_addresses(self) -> tuple[str, str]:
        """Return `client_address` and `cluster_client_address`."""
        return self.client_address(), self.cluster_client_address()

    def client_address(self) -> str:
        """Return the address that is advertised to clients, or ``off``."""
        setting = self._settings.resp.advertise
        if setting and self.host_of("resp") is not None:
            return advertised_address(setting, self.port_of("resp"), "resp.advertise")
        return self._default_address("resp")

    def cluster_client_address(self) -> str:
        """Return the address that is advertised to Redis Cluster clients; empty if it is the main client port."""
        own, shared = self._settings.resp_cluster.advertise, self._settings.resp.advertise
        port = self.port_of(CLUSTER_CLIENTS)
        if not port or (not own and names_port(shared)):
            # Only the main client port's external number is known.
            return ""
        if own or shared:
            return advertised_address(own or shared, port, f"{CLUSTER_CLIENTS if own else 'resp'}.advertise")
        return self._default_address(CLUSTER_CLIENTS)

    def proxy_address(self) -> tuple[str, int] | None:
        """Return what a proxy advertises; None for the address to which a client has connected."""
        if not self._settings.resp.advertise and (self._client_certificate() is None or not self.port_of("resp")):
            return None
        return parse_address(self.client_address())

    def uncertified_host(self, *, is_proxy: bool) -> str:
        """Return a host to which clients are sent although the certificate is not for it; empty if there is none."""
        certificate = self._client_certificate()
        if certificate is None or not self.port_of("resp"):
            return ""
        for address in filter(None, self.advertised_addresses()):
            host = parse_address(address)[0]
            if host in ANYWHERE:
                host = "" if is_proxy else self._host_for_members()
            if host and not is_for_host(certificate, host):
                return host
        return ""

    def _default_address(self, section: str) -> str:
        """Return what a client port advertises without a setting. `ClusterTopology` replaces a wildcard host."""
        if not (port := self.port_of(section)):
            return self.address_of(section)
        return format_address(self._host_for_clients(self.host_of(section).host, self._host_for_members()), port)

    def _choose_host(self, listening: str, for_members: str) -> str:
        host = for_members if listening in ANYWHERE else listening
        if (certificate := self._client_certificate()) is not None:
            machine, is_alone = platform.node(), not for_members
            if name := certified_host(certificate, host or machine, machine, is_alone=is_alone):
                return name
        # Behind Docker's published ports, node.advertise may be a loopback address on purpose.
        return host if is_local(host) else listening

    def _host_for_members(self) -> str:
        """Return the host that the cluster port advertises; empty if other machines cannot reach that port."""
        if setting := self._settings.node.advertise:
            return parse_address(advertised_address(setting, 1, "node.advertise"))[0]
        host = getattr(self.host_of("cluster"), "host", "")
        if host in ANYWHERE:
            return platform.node()
        return "" if is_local(host) else host

    def _client_certificate(self) -> Certificate | None:
        tls = self._tls.get("resp")
        return None if tls is None else tls.certificates.own

    def hint(self) -> str:
        """Return the end of the ready line: the address for Redis Cluster clients, and a redis-cli command to try."""
        host = self.host_of("resp")
        if host is None:
            return ""
        cluster = f"; for clients of Redis Cluster {self.address_of(CLUSTER_CLIENTS)}" if self.port_of(CLUSTER_CLIENTS) else ""
        if hasattr(host, "port"):
            # A wildcard includes redis-cli's default host.
            target = ["-h", host.host] if host.host not in ("127.0.0.1", *ANYWHERE) else []
            target += ["-p", str(host.port)]
        else:
            target = ["-s", os.fsdecode(host.name)]
        tls = self._tls.get("resp")
        secured = tls.client_options() if tls is not None else []
        password = ["--askpass"] if self._settings.resp.password else []
        return f"{cluster}; try: " + shlex.join(["redis-cli", *target, *secured, *password, "ping"])

    def address_of(self, section: str) -> str:
        """Return a port's listening address as text, or ``off``."""
        host = self.host_of(section)
        if host is None:
            return "off"
        return format_address(host.host, host.port) if hasattr(host, "port") else str(host)


def _secured_as(section: str) -> str:
    """Return the section whose TLS settings a port uses."""
    return "resp" if section == CLUSTER_CLIENTS else section

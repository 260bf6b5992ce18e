"""Wrapper for a plaintext port that logs a clear error when a client tries TLS."""

from typing import TYPE_CHECKING, Any

from twisted.internet.interfaces import ISSLTransport
from twisted.internet.protocol import Factory
from twisted.logger import Logger

from hypercache.net.addresses import format_address
from hypercache.net.log_limiter import LogLimiter
from hypercache.net.tls.errors import looks_like_tls

if TYPE_CHECKING:
    from twisted.internet.interfaces import IAddress, IReactorTime

_log = Logger()


class PlainPort(Factory):
    """Inspects the first read of each connection, then removes itself, so that later reads have no overhead.

    Args:
        section: the port's name in the log, such as ``resp``.

    Attributes:
        refused: the number of connections that tried TLS.
    """

    noisy = False

    def __init__(self, wrapped: Any, section: str, clock: IReactorTime) -> None:
        self._wrapped = wrapped
        self._section = section
        self.refused = 0
        self._reports = LogLimiter(_log, clock, f"connections with TLS to the plain port {section}")

    def logPrefix(self) -> str:
        """Return the port's name for log lines."""
        return self._section

    def doStart(self) -> None:
        """Start the wrapped factory."""
        self._wrapped.doStart()
        super().doStart()

    def doStop(self) -> None:
        """Stop the wrapped factory."""
        self._wrapped.doStop()
        super().doStop()

    def buildProtocol(self, addr: IAddress | None) -> Any:
        """Return the wrapped factory's protocol, with a hook on its first read."""
        protocol: Any = self._wrapped.buildProtocol(addr)
        if protocol is not None:
            # Instance attributes shadow the class' methods until the hooks delete themselves.
            protocol.makeConnection = lambda transport: self._hook_first_read(protocol, transport)
        return protocol

    def _hook_first_read(self, protocol: Any, transport: Any) -> None:
        del protocol.makeConnection
        protocol.dataReceived = lambda data: self._check_first_read(protocol, transport, data)
        protocol.makeConnection(transport)

    def _check_first_read(self, protocol: Any, transport: Any, data: bytes) -> None:
        del protocol.dataReceived
        if not looks_like_tls(data) or ISSLTransport.providedBy(transport):
            protocol.dataReceived(data)
            return
        self.refused += 1
        self._reports.error(
            "{section}: {address} speaks TLS, and this port does not: {section}_tls.certificate is not set",
            section=self._section,
            address=shown(transport.getPeer()),
        )
        transport.abortConnection()


def shown(address: Any) -> str:
    """Format an address for a log line."""
    host = getattr(address, "host", None)
    if host is None:
        return str(getattr(address, "name", None) or address)
    return format_address(host, address.port)

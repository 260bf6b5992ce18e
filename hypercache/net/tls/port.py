"""TLS for one port: wraps its factories, and reloads its certificates when the files change."""

import stat
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from OpenSSL import SSL
from twisted.internet.interfaces import IOpenSSLClientConnectionCreator, IOpenSSLServerConnectionCreator
from twisted.logger import Logger
from zope.interface import implementer

from hypercache.errors import ConfigurationError
from hypercache.limits import HANDSHAKES_MAX_COUNT
from hypercache.net.auth.certificates import identity_in
from hypercache.net.log_limiter import LogLimiter
from hypercache.net.reactor.file_watch import FileWatch
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.net.tls._limits import (
    TLS_CHECK_SECONDS,
    TLS_EXPIRY_CHECK_SECONDS,
    TLS_EXPIRY_WARNING_SECONDS,
    TLS_HANDSHAKE_SECONDS,
)
from hypercache.net.tls.context import Certificates, check_settings, date_error, format_time, make_contexts, read_certificates
from hypercache.net.tls.errors import explain, looks_like_http, looks_like_tls
from hypercache.net.tls.names import name_indication
from hypercache.net.tls.plaintext_port import shown
from hypercache.net.tls.transport import Handshakes, TLSFactory

if TYPE_CHECKING:
    from collections.abc import Callable

    from cryptography.x509 import Certificate
    from twisted.internet.interfaces import IReactorTime

    from hypercache.config import TLSSettings
    from hypercache.net.auth.handshake import CertificateIdentity

__all__ = [
    "PortTLS",
    "channel_binding",
    "explain",
    "looks_like_http",
    "looks_like_tls",
    "peer_certificate",
    "peer_identity",
    "port_tls",
]

_BINDING_LABEL: Final = b"EXPORTER-Channel-Binding"
_BINDING_BYTES: Final = 32

_log = Logger()


class PortTLS:
    """The TLS state of one port.

    Args:
        section: the name of the settings section, such as ``cluster_tls``.
        dials: whether this side also makes outgoing connections, which always requires a CA.
        listens: whether this side accepts connections, which requires a certificate.
        handshakes_max: the maximum number of concurrent handshakes. Above it, the oldest is aborted.
        handshake_timeout: the handshake timeout, in seconds.

    Attributes:
        identity: the node named by the port's own certificate; None if it names none.
        failures: the number of connections that TLS errors ended, excluding cluster links, which have their own counter.
        handshakes: the handshakes in progress, excluding those of cluster links.
        reloads: the number of successful certificate reloads.

    Raises:
        ConfigurationError: the settings or files are invalid. The message says how to fix them.
    """

    def __init__(
        self,
        settings: TLSSettings,
        section: str,
        *,
        clock: IReactorTime,
        wall: Callable[[], float] = time.time,
        dials: bool = False,
        listens: bool = True,
        handshakes_max: int = HANDSHAKES_MAX_COUNT,
        handshake_timeout: float = TLS_HANDSHAKE_SECONDS,
    ) -> None:
        check_settings(settings, section, dials=dials, listens=listens)
        self._settings = settings
        self._section = section
        self._clock = clock
        self._wall = wall
        self._dials = dials
        self.failures = 0
        self.reloads = 0
        self.handshakes = Handshakes(clock, handshakes_max, handshake_timeout)
        self._reports = LogLimiter(_log, clock, f"TLS failures at {section}")
        self._reported = ""
        self._expiry = PeriodicTask(self._warn_if_expiring, clock)
        self.identity: CertificateIdentity | None = None
        self._certificates: Certificates | None = None
        # Start from the state before the files are read, so that a concurrent change is not missed.
        paths = [path for path in (settings.certificate, settings.key, settings.ca) if path]
        self._watch = FileWatch(paths, clock=clock, interval=TLS_CHECK_SECONDS, changed=self._reload)
        self._load()

    def start(self) -> None:
        """Start checking for changed files and for certificate expiry."""
        self._watch.start()
        self._expiry.start(TLS_EXPIRY_CHECK_SECONDS)

    def expiry_dates(self) -> dict[str, float]:
        """Return when the certificate and the last trusted authority expire, in Unix seconds, by the name of their setting."""
        dates = {"certificate": None if self._own is None else self._own.not_valid_after_utc, "ca": self._authorities_not_after}
        return {f"{self._section}.{name}": date.timestamp() for name, date in dates.items() if date is not None}

    def reread(self) -> None:
        """Reload the files now if they have changed. A failure is logged even if it was logged before."""
        self._reported = ""
        self._watch.poll()

    def stop(self) -> None:
        """Stop the checks. Open connections are unaffected."""
        self._watch.stop()
        self._expiry.stop()

    def client_options(self) -> list[str]:
        """Return the redis-cli options for connecting to this port with the local files."""
        settings = self._settings
        try:
            certificates = read_certificates(settings, self._section)
        except ConfigurationError:
            # The files are being replaced.
            return ["--tls", "--insecure"]
        issued = any(certificates.chain[-1].issuer == authority.subject for authority in certificates.authorities)
        options = ["--tls", *(["--cacert", settings.ca] if issued else ["--insecure"])]
        # If clients need a certificate, the port's own is sufficient.
        return options + (["--cert", settings.certificate, "--key", settings.key] if settings.clients == "require" else [])

    def server(self, factory: Any) -> TLSFactory:
        """Wrap a factory in server-side TLS."""
        return self._wrap(_ServerConnectionCreator(self), factory, dialled=False)

    def client(self, factory: Any, host: str) -> TLSFactory:
        """Wrap a factory in client-side TLS.

        The server's certificate must be signed by one of the CAs. `hypercache.net.dialer.Dialer.open` checks whom it names.
        ``host`` is sent as SNI.

        Raises:
            ConfigurationError: the port was created without ``dials``.
        """
        if not self._dials:
            raise ConfigurationError(f"{self._section}: is for a port that only listens")
        return self._wrap(_ClientConnectionCreator(self, name_indication(host)), factory, dialled=True)

    def server_context(self) -> SSL.Context:
        """Return the context for a new incoming connection."""
        return self.accepting.current(self._wall())

    def _wrap(self, creator: Any, factory: Any, *, dialled: bool) -> TLSFactory:
        return TLSFactory(creator, factory, dialled=dialled, clock=self._clock, handshakes=self.handshakes, report=self._report)

    # Certificates

    def _load(self) -> None:
        """Load the current files.

        Raises:
            ConfigurationError: they are invalid, or out of date while the previous ones are not. The previous ones stay in use.
        """
        settings, section = self._settings, self._section
        own, accepting, opening = make_contexts(settings, section, dials=self._dials)
        certificates, now = accepting.certificates, self._wall()
        fault = date_error(certificates, section, now)
        if fault is not None and self._certificates is not None and date_error(self._certificates, section, now) is None:
            raise ConfigurationError(fault)
        identity = None if own is None else identity_in(own)
        if self.identity is not None and identity != self.identity:
            named = f"node {identity.node_id} of cluster {identity.cluster_id}" if identity is not None else "no node"
            raise ConfigurationError(
                f"{section}.certificate: {settings.certificate} names {named}, and this is node {self.identity.node_id} of cluster "
                f"{self.identity.cluster_id}; give the node a certificate of its own"
            )
        self.accepting, self.opening, self.identity, self._certificates = accepting, opening, identity, certificates
        self._own = own
        self._authorities_not_after = max((each.not_valid_after_utc for each in certificates.authorities), default=None)
        if settings.key and Path(settings.key).stat().st_mode & stat.S_IROTH:
            _log.warn("{section}.key: every user of this machine can read {file}", section=section, file=settings.key)

    def _warn_if_expiring(self) -> None:
        if (own := self._own) is None:
            return
        remaining = own.not_valid_after_utc.timestamp() - self._wall()
        if remaining < TLS_EXPIRY_WARNING_SECONDS:
            _log.warn(
                "{section}.certificate: {subject} {ends} at {end}; replace it",
                section=self._section,
                subject=own.subject.rfc4514_string(),
                ends="ends" if remaining > 0 else "has ended",
                end=format_time(own.not_valid_after_utc),
            )

    def _reload(self) -> bool:
        try:
            self._load()
        except ConfigurationError as error:
            # Log each error once, although every poll retries the reload.
            if str(error) != self._reported:
                self._reported = str(error)
                _log.error("cannot load the new certificates, keeping the old ones: {reason}", reason=str(error))
            return False
        self._reported = ""
        self.reloads += 1
        loaded = self._settings.ca
        if (own := self._own) is not None:
            loaded = f"{own.subject.rfc4514_string()}, until {format_time(own.not_valid_after_utc)}"
        _log.info(
            "{section}: loaded new certificates: {loaded}; open connections are not affected", section=self._section, loaded=loaded
        )
        return True

    def _report(self, address: Any, text: str) -> None:
        """Count a TLS failure and log it, subject to the rate limit."""
        self.failures += 1
        self._reports.error(
            "{section}: TLS with {address} failed: {reason}", section=self._section, address=shown(address), reason=text
        )


@implementer(IOpenSSLServerConnectionCreator)
class _ServerConnectionCreator:
    """Creates server-side connections with the current certificates."""

    def __init__(self, port: PortTLS) -> None:
        self._port = port

    def serverConnectionForTLS(self, tlsProtocol: Any) -> SSL.Connection:  # noqa: N803 - Twisted's name
        return SSL.Connection(self._port.server_context(), None)


@implementer(IOpenSSLClientConnectionCreator)
class _ClientConnectionCreator:
    """Creates client-side connections with the current certificates."""

    def __init__(self, port: PortTLS, server_name: bytes | None) -> None:
        self._port = port
        self._server_name = server_name

    def clientConnectionForTLS(self, tlsProtocol: Any) -> SSL.Connection:  # noqa: N803 - Twisted's name
        assert self._port.opening is not None
        connection = SSL.Connection(self._port.opening, None)
        if self._server_name is not None:
            connection.set_tlsext_host_name(self._server_name)
        return connection


def port_tls(
    settings: TLSSettings, section: str, *, clock: IReactorTime, dials: bool = False, listens: bool = True
) -> PortTLS | None:
    """Return the `PortTLS` for a port, or None if its settings name no file. The arguments are as for `PortTLS`.

    Raises:
        ConfigurationError: the settings or files are invalid. The message says how to fix them.
    """
    is_on = settings.certificate or settings.key or settings.ca
    return PortTLS(settings, section, clock=clock, dials=dials, listens=listens) if is_on else None


def peer_certificate(transport: Any) -> Certificate | None:
    """Return the peer's certificate; None without TLS or if the peer presented none.

    The certificate has been verified once any data has been read, because a failure closes the connection.
    """
    connection = _connection_of(transport)
    return connection.get_peer_certificate(as_cryptography=True) if connection is not None else None


def peer_identity(transport: Any) -> CertificateIdentity | None:
    """Return the node named by the peer's certificate; None if there is no certificate or it names no node."""
    certificate = peer_certificate(transport)
    return identity_in(certificate) if certificate is not None else None


def channel_binding(transport: Any) -> bytes:
    """Return the 32-byte channel binding (RFC 9266), which is unique to this connection and known only to its two ends.

    The TLS handshake must be complete. Without TLS the result is empty.
    """
    connection = _connection_of(transport)
    return connection.export_keying_material(_BINDING_LABEL, _BINDING_BYTES, b"") if connection is not None else b""


def _connection_of(transport: Any) -> SSL.Connection | None:
    handle = transport.getHandle() if hasattr(transport, "getHandle") else None
    return handle if isinstance(handle, SSL.Connection) else None

"""TLS of one port: its certificates, read again when they change, and the connections made with them."""

from __future__ import annotations

import ipaddress
import stat
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from OpenSSL import SSL
from twisted.internet.interfaces import IOpenSSLClientConnectionCreator, IOpenSSLServerConnectionCreator
from twisted.logger import Logger
from zope.interface import implementer

from hypercache.errors import ConfigurationError
from hypercache.limits import (
    HANDSHAKES_MAX_COUNT,
    TLS_CHECK_SECONDS,
    TLS_EXPIRY_CHECK_SECONDS,
    TLS_EXPIRY_WARNING_SECONDS,
    TLS_HANDSHAKE_SECONDS,
)
from hypercache.net.auth.certificates import identity_in
from hypercache.net.log_limiter import FloodGate
from hypercache.net.reactor.file_watch import FileWatch
from hypercache.net.reactor.periodic import Duty
from hypercache.net.tls.context import check_settings, make_contexts, read_certificates
from hypercache.net.tls.errors import explain, looks_like_http, looks_like_tls
from hypercache.net.tls.plaintext_port import shown
from hypercache.net.tls.transport import Handshakes, TLSFactory

if TYPE_CHECKING:
    from collections.abc import Callable
    from datetime import datetime

    from cryptography.x509 import Certificate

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
    """The TLS of one port.

    Args:
        section: their name, ``cluster_tls``.
        dials: whether this side also opens connections: then a CA is needed in any case.
        handshakes_max: of so many unfinished handshakes the oldest ends when another begins.
        handshake_timeout: seconds that one may take.

    Attributes:
        identity: the node that the port's own certificate names; None where it names none.
        failures: how many connections ended because of TLS, those of the cluster's links apart, which count themselves.
        handshakes: those that are not finished, those of the cluster's links apart.
        reloads: how often new certificates were taken.

    Raises:
        ConfigurationError: the settings or the files will not do; the text says what to do.
    """

    def __init__(
        self,
        settings: TLSSettings,
        section: str,
        *,
        clock: Any,
        wall: Callable[[], float] = time.time,
        dials: bool = False,
        handshakes_max: int = HANDSHAKES_MAX_COUNT,
        handshake_timeout: float = TLS_HANDSHAKE_SECONDS,
    ) -> None:
        check_settings(settings, section, dials=dials)
        self._settings = settings
        self._section = section
        self._clock = clock
        self._wall = wall
        self._dials = dials
        self.failures = 0
        self.reloads = 0
        self.handshakes = Handshakes(clock, handshakes_max, handshake_timeout)
        self._reports = FloodGate(_log, clock, f"TLS failures at {section}")
        self._reported = ""
        self._expiry = Duty(self._warn_of_end, clock)
        self.identity: CertificateIdentity | None = None
        # Before the files are read: a change in between is noticed.
        paths = [settings.certificate, settings.key, *([settings.ca] if settings.ca else [])]
        self._watch = FileWatch(paths, clock=clock, interval=TLS_CHECK_SECONDS, changed=self._reload)
        self._load()

    def start(self) -> None:
        """Begin to look whether the files change, and whether the certificate ends soon."""
        self._watch.start()
        self._expiry.start(TLS_EXPIRY_CHECK_SECONDS)

    def reread(self) -> None:
        """Take the files now, where they have changed, and say again why not where they cannot be taken."""
        self._reported = ""
        self._watch.look()

    def stop(self) -> None:
        """Look no more; connections stay."""
        self._watch.stop()
        self._expiry.stop()

    def client_options(self) -> list[str]:
        """Return what redis-cli needs to connect, as far as the files on this machine have it."""
        settings = self._settings
        try:
            certificates = read_certificates(settings, self._section)
        except ConfigurationError:
            # They are being replaced.
            return ["--tls", "--insecure"]
        issued = any(certificates.chain[-1].issuer == authority.subject for authority in certificates.authorities)
        options = ["--tls", *(["--cacert", settings.ca] if issued else ["--insecure"])]
        # Where clients must show a certificate, this one's own does.
        return options + (["--cert", settings.certificate, "--key", settings.key] if settings.clients == "require" else [])

    def server(self, factory: Any) -> TLSFactory:
        """Return a factory that speaks TLS as a listener and hands what it decrypts to the protocols of another."""
        return self._wrap(_Accepting(self), factory, dialled=False)

    def client(self, factory: Any, host: str) -> TLSFactory:
        """Return a factory that speaks TLS as a dialler.

        The listener's certificate must be signed by one of the CAs. Which node it names is for the link to check; its host names
        mean nothing.

        ``host`` is for whoever routes the connection by it on the way.

        Raises:
            ConfigurationError: this port was not made to dial.
        """
        if not self._dials:
            raise ConfigurationError(f"{self._section}: is for a port that only listens")
        return self._wrap(_Opening(self, _server_name(host)), factory, dialled=True)

    def _wrap(self, creator: Any, factory: Any, *, dialled: bool) -> TLSFactory:
        return TLSFactory(creator, factory, dialled=dialled, clock=self._clock, handshakes=self.handshakes, report=self._report)

    # Certificates

    def _load(self) -> None:
        """Take the files as they are.

        Raises:
            ConfigurationError: they will not do; nothing has changed.
        """
        settings, section = self._settings, self._section
        own, accepting, opening = make_contexts(settings, section, dials=self._dials)
        identity = identity_in(own)
        if self.identity is not None and identity != self.identity:
            named = f"node {identity.node_id} of cluster {identity.cluster_id}" if identity is not None else "no node"
            raise ConfigurationError(
                f"{section}.certificate: {settings.certificate} names {named}, and this is node {self.identity.node_id} of cluster "
                f"{self.identity.cluster_id}; give the node a certificate of its own"
            )
        self.accepting, self.opening, self.identity = accepting, opening, identity
        self._subject = own.subject.rfc4514_string()
        self._end = own.not_valid_after_utc
        if Path(settings.key).stat().st_mode & stat.S_IROTH:
            _log.warn("{section}.key: every user of this machine can read {file}", section=section, file=settings.key)

    def _warn_of_end(self) -> None:
        left = self._end.timestamp() - self._wall()
        if left < TLS_EXPIRY_WARNING_SECONDS:
            _log.warn(
                "{section}.certificate: {subject} {ends} at {end}; put a new one in its place",
                section=self._section,
                subject=self._subject,
                ends="ends" if left > 0 else "has ended",
                end=_shown_time(self._end),
            )

    def _reload(self) -> bool:
        try:
            self._load()
        except ConfigurationError as error:
            # Once a fault; it is tried again at each look.
            if str(error) != self._reported:
                self._reported = str(error)
                _log.error("new certificates are not taken, the old ones stay in use: {reason}", reason=str(error))
            return False
        self._reported = ""
        self.reloads += 1
        _log.info(
            "{section}: took new certificates: {subject}, until {end}; connections that are open stay as they are",
            section=self._section,
            subject=self._subject,
            end=_shown_time(self._end),
        )
        return True

    def _report(self, address: Any, text: str) -> None:
        """Log why the TLS of a connection failed; of a flood only the beginning."""
        self.failures += 1
        self._reports.error(
            "{section}: TLS with {address} failed: {reason}", section=self._section, address=shown(address), reason=text
        )


@implementer(IOpenSSLServerConnectionCreator)
class _Accepting:
    """Makes the listener's side of connections, with the certificates of the moment."""

    def __init__(self, port: PortTLS) -> None:
        self._port = port

    def serverConnectionForTLS(self, tlsProtocol: Any) -> SSL.Connection:  # noqa: N803 - Twisted's name
        return SSL.Connection(self._port.accepting, None)


@implementer(IOpenSSLClientConnectionCreator)
class _Opening:
    """Makes the dialler's side of connections, with the certificates of the moment."""

    def __init__(self, port: PortTLS, server_name: bytes | None) -> None:
        self._port = port
        self._server_name = server_name

    def clientConnectionForTLS(self, tlsProtocol: Any) -> SSL.Connection:  # noqa: N803 - Twisted's name
        assert self._port.opening is not None
        connection = SSL.Connection(self._port.opening, None)
        if self._server_name is not None:
            connection.set_tlsext_host_name(self._server_name)
        return connection


def port_tls(settings: TLSSettings, section: str, *, clock: Any, dials: bool = False) -> PortTLS | None:
    """Return the TLS of a port; None where it has no certificate.

    ``section`` names its settings; one that ``dials`` opens connections, too.

    Raises:
        ConfigurationError: the settings or the files will not do; the text says what to do.
    """
    check_settings(settings, section, dials=dials)
    return PortTLS(settings, section, clock=clock, dials=dials) if settings.certificate else None


def peer_certificate(transport: Any) -> Certificate | None:
    """Return the peer's certificate; None without TLS, or where it has shown none.

    TLS has verified it by the time that anything was read, or the connection would have ended.
    """
    connection = _connection_of(transport)
    return connection.get_peer_certificate(as_cryptography=True) if connection is not None else None


def peer_identity(transport: Any) -> CertificateIdentity | None:
    """Return the node that the peer's certificate names; None without TLS, without a certificate, or where it names no node."""
    certificate = peer_certificate(transport)
    return identity_in(certificate) if certificate is not None else None


def channel_binding(transport: Any) -> bytes:
    """Return 32 bytes that both ends of a TLS connection know, and nobody else, of no other connection (RFC 9266).

    Without TLS there are no bytes; with it, it must have shaken hands.
    """
    connection = _connection_of(transport)
    return connection.export_keying_material(_BINDING_LABEL, _BINDING_BYTES, b"") if connection is not None else b""


def _connection_of(transport: Any) -> SSL.Connection | None:
    handle = transport.getHandle() if hasattr(transport, "getHandle") else None
    return handle if isinstance(handle, SSL.Connection) else None


def _server_name(host: str) -> bytes | None:
    """Return a host's name as TLS carries it; addresses are not sent (RFC 6066, 3)."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        pass
    else:
        return None
    try:
        return host.encode("idna") or None
    except UnicodeError:
        return None


def _shown_time(moment: datetime) -> str:
    """Return a moment for a log line."""
    return f"{moment:%Y-%m-%d %H:%M:%S} UTC"

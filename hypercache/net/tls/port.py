"""TLS for one port: wraps its factories, and reloads its certificates when the files change."""

import stat
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from OpenSSL import SSL
from twisted.internet.defer import ensureDeferred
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
from hypercache.net.tls.context import Certificates, ServerContext, check_settings, client_context, format_time, read_certificates
from hypercache.net.tls.errors import NOT_ACCEPTED, explain, looks_like_http, looks_like_tls
from hypercache.net.tls.names import is_for_host, list_hosts, name_indication
from hypercache.net.tls.pem import Bundle
from hypercache.net.tls.plaintext_port import shown
from hypercache.net.tls.renewal import member_objection, offer, regressions, trusts
from hypercache.net.tls.transport import Handshakes, TLSFactory

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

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
        certificates: those in use.
        identity: the node named by the port's own certificate; None if it names none.
        refusal: why the port does not use the files as they are now; empty if it does.
        cluster_ca: for a port for clients, returns the CAs that the node's cluster port uses.
        query_members: for a cluster port, passes its keyword arguments to `judge` of the linked members. Returns their answers
            by name, with None for a member that does not respond.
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
        self.section = section
        self._clock = clock
        self._wall = wall
        self._dials = dials
        self._listens = listens
        self.failures = 0
        self.reloads = 0
        self.handshakes = Handshakes(clock, handshakes_max, handshake_timeout)
        self._reports = LogLimiter(_log, clock, f"TLS failures at {section}")
        self._reported = ""
        self._expiry = PeriodicTask(self._warn_if_expiring, clock)
        self.refusal = ""
        self.cluster_ca: Callable[[], Bundle] = Bundle
        self.query_members: Callable[..., Awaitable[dict[str, Any]]] | None = None
        self._waiting: Certificates | None = None  # new files that have passed the local checks
        self._agreed: Certificates | None = None  # new files to which no member has objected
        self._is_querying = False
        # Start from the state before the files are read, so that a concurrent change is not missed.
        paths = [path for path in (settings.certificate, settings.key, settings.ca) if path]
        self._watch = FileWatch(paths, clock=clock, interval=TLS_CHECK_SECONDS, changed=self._reload)
        self._use(read_certificates(settings, section))
        self.identity = _identity_of(self.certificates)

    def start(self) -> None:
        """Start checking for changed files and for certificate expiry."""
        self._watch.start()
        self._expiry.start(TLS_EXPIRY_CHECK_SECONDS)

    def expiry_dates(self) -> dict[str, float]:
        """Return when the certificate and the last trusted authority expire, in Unix seconds, by the name of their setting."""
        files = {"certificate": self.certificates.chain[:1], "ca": self.certificates.authorities.certificates}
        return {
            f"{self.section}.{name}": max(each.not_valid_after_utc for each in found).timestamp()
            for name, found in files.items()
            if found
        }

    def reread(self) -> None:
        """Reload the files now if they have changed. A failure is logged even if it was logged before."""
        self._reported = ""
        self._watch.poll()

    def stop(self) -> None:
        """Stop the checks. Open connections are unaffected."""
        self.refusal = ""
        self._watch.stop()
        self._expiry.stop()

    def client_options(self) -> list[str]:
        """Return the redis-cli options for connecting to this port with the local files."""
        settings, certificates = self._settings, self.certificates
        issued = any(certificates.chain[-1].issuer == authority.subject for authority in certificates.authorities.certificates)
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
            raise ConfigurationError(f"{self.section}: is for a port that only listens")
        return self._wrap(_ClientConnectionCreator(self, name_indication(host)), factory, dialled=True)

    def server_context(self) -> SSL.Context:
        """Return the context for a new incoming connection."""
        return self.accepting.current(self._wall())

    def _wrap(self, creator: Any, factory: Any, *, dialled: bool) -> TLSFactory:
        return TLSFactory(creator, factory, dialled=dialled, clock=self._clock, handshakes=self.handshakes, report=self._report)

    # Certificates

    def judge(self, old: list[bytes], new: list[bytes]) -> list[dict[str, Any]]:
        """Answer a member that wants to change its certificates: for the files in use, and then for any that are waiting."""
        now = self._wall()
        return [
            {
                "chain": offer(each),
                "trusts_old": trusts(each, old, now),
                "trusts_new": trusts(each, new, now),
                "is_agreed": each in (self.certificates, self._agreed),
            }
            for each in (self.certificates, self._waiting)
            if each is not None
        ]

    def _use(self, certificates: Certificates) -> None:
        """Use certificates for new connections. Raises ConfigurationError if OpenSSL rejects them."""
        settings, section = self._settings, self.section
        accepting = ServerContext(certificates, settings, section)
        self.opening = client_context(certificates, settings, section) if self._dials else None
        self.accepting, self.certificates = accepting, certificates
        if settings.key and Path(settings.key).stat().st_mode & stat.S_IROTH:
            _log.warn("{section}.key: every user of this machine can read {file}", section=section, file=settings.key)

    def _warn_if_expiring(self) -> None:
        if (own := self.certificates.own) is None:
            return
        remaining = own.not_valid_after_utc.timestamp() - self._wall()
        if remaining < TLS_EXPIRY_WARNING_SECONDS:
            _log.warn(
                "{section}.certificate: {subject} {ends} at {end}; replace it",
                section=self.section,
                subject=own.subject.rfc4514_string(),
                ends="ends" if remaining > 0 else "has ended",
                end=format_time(own.not_valid_after_utc),
            )

    def _reload(self) -> bool:
        """Switch to the files if they can do the job of those in use. Return whether they are in use now."""
        self._waiting = None
        try:
            new = read_certificates(self._settings, self.section)
            if new == self.certificates:
                self.refusal = self._reported = ""
                return True
            self._check(new)
        except ConfigurationError as error:
            self._refuse(str(error))
            return False
        self._waiting = new
        if not self._is_querying:
            ensureDeferred(self._switch(new))
        return new == self.certificates

    def _check(self, new: Certificates) -> None:
        """Raise ConfigurationError if the new files cannot do the job of those in use."""
        settings, section = self._settings, self.section
        if self._dials and (identity := _identity_of(new)) != self.identity:
            raise ConfigurationError(
                f"{section}.certificate: {settings.certificate} names {_named(identity)}, and the certificate in use names "
                f"{_named(self.identity)}; have it issued for the same"
            )
        # Peers are taken to request certificates if this port does.
        is_client = self._dials and (settings.clients != "none" or not self._listens)
        faults = regressions(
            self.certificates,
            new,
            section,
            self._wall(),
            is_server=self._listens,
            is_client=is_client,
            cluster_ca=self.cluster_ca(),
        )
        if fault := next(faults, None):
            raise ConfigurationError(fault)

    def _check_members(self, new: Certificates, answers: dict[str, Any]) -> None:
        for name, answer in answers.items():
            if fault := member_objection(self.certificates, new, answer, self._wall()) if answer else "does not respond":
                raise ConfigurationError(f"{self.section}: {name} {fault}")

    async def _switch(self, new: Certificates) -> None:
        """Use the new files, unless a member objects."""
        self._is_querying = True
        try:
            answers = {} if self.query_members is None else await self.query_members(old=offer(self.certificates), new=offer(new))
            if new != self._waiting:
                return
            self._agreed = None
            self._check_members(new, answers)
            self._agreed = new
            # The files for which a member waits may be held up by a third member, to which this one has no link.
            self._check_members(new, {name: [each for each in answer if each["is_agreed"]] for name, answer in answers.items()})
            self._use(new)
        except ConfigurationError as error:
            self._refuse(str(error))
            return
        finally:
            self._is_querying = False
        self._waiting = self._agreed = None
        self.refusal = self._reported = ""
        self.reloads += 1
        loaded = [f"CAs: {len(new.authorities.certificates)}"] if self._settings.ca else []
        if (own := new.own) is not None:
            loaded.insert(0, f"{own.subject.rfc4514_string()}, until {format_time(own.not_valid_after_utc)}")
        _log.info(
            "{section}: loaded new certificates: {loaded}; open connections are not affected",
            section=self.section,
            loaded="; ".join(loaded),
        )

    def _refuse(self, reason: str) -> None:
        self.refusal = reason
        # Log each reason once, although every poll retries the reload.
        if reason != self._reported:
            self._reported = reason
            _log.error("cannot load the new certificates, keeping the old ones: {reason}", reason=reason)

    def _report(self, address: Any, text: str, server_name: bytes | None) -> None:
        """Count a TLS failure and log it, subject to the rate limit."""
        if text == NOT_ACCEPTED and (own := self.certificates.own) is not None:
            host = repr(server_name or b"")[2:-1]
            if host and not is_for_host(own, host):
                text = f"it has requested {host}, and this side's certificate names {list_hosts(own)}"
            elif not host:
                text += f"; it may have used an IP address, and the certificate names {list_hosts(own)}"
        self.failures += 1
        self._reports.error(
            "{section}: TLS with {address} failed: {reason}", section=self.section, address=shown(address), reason=text
        )


def _identity_of(certificates: Certificates) -> CertificateIdentity | None:
    return None if certificates.own is None else identity_in(certificates.own)


def _named(identity: CertificateIdentity | None) -> str:
    return "no node" if identity is None else f"node {identity.node_id} of cluster {identity.cluster_id}"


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

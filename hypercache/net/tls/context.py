"""Builds OpenSSL contexts from a port's certificate files, with a clear error for each misconfiguration."""

from datetime import UTC, datetime
from functools import partial
from math import inf
from operator import attrgetter
from typing import TYPE_CHECKING, Final

import msgspec
from cryptography.x509 import Certificate
from OpenSSL import SSL, crypto

from hypercache.errors import ConfigurationError
from hypercache.net.tls._callbacks import has_callbacks
from hypercache.net.tls._limits import TLS_SESSION_SECONDS
from hypercache.net.tls.errors import TLSRefusedError, verdict
from hypercache.net.tls.pem import Bundle, as_file, read_bundle, read_key

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.config import TLSSettings

CIPHERS: Final = b"ECDHE+AESGCM:ECDHE+CHACHA20"
"""TLS 1.2 cipher suites: only those with forward secrecy and AEAD. All TLS 1.3 suites have both."""

_OPTIONS: Final = SSL.OP_NO_COMPRESSION | SSL.OP_NO_RENEGOTIATION
_MIN_VERSIONS: Final = {"1.2": SSL.TLS1_2_VERSION, "1.3": SSL.TLS1_3_VERSION}
_VERIFY_MODES: Final = {
    "none": SSL.VERIFY_NONE,
    "optional": SSL.VERIFY_PEER,
    "require": SSL.VERIFY_PEER | SSL.VERIFY_FAIL_IF_NO_PEER_CERT,
}


class Certificates(msgspec.Struct, frozen=True):
    """The contents of a port's certificate files.

    Attributes:
        chain: the port's own certificate, followed by its intermediate CAs. Empty for a client without one.
        key: the private key in PEM; empty without a certificate.
        authorities: the CAs that are trusted to sign peer certificates.
    """

    chain: tuple[Certificate, ...]
    key: bytes
    authorities: Bundle

    @property
    def own(self) -> Certificate | None:
        """The port's own certificate."""
        return self.chain[0] if self.chain else None


def check_settings(settings: TLSSettings, section: str, *, dials: bool, listens: bool = True) -> None:
    """Check that the TLS settings are consistent.

    ``section`` names them in errors. ``dials`` and ``listens`` say whether they are for outgoing and for incoming connections.

    Raises:
        ConfigurationError: they are inconsistent. The message says how to fix them.
    """
    if not settings.certificate:
        # A client needs only the CA.
        given = [name for name in (("key", "ca") if listens else ("key",)) if getattr(settings, name)]
        if given:
            raise ConfigurationError(
                f"{section}.certificate: is missing, while {section}.{given[0]} is set; name the certificate, or leave both out"
            )
        return
    if not settings.key:
        raise ConfigurationError(f"{section}.key: is missing; name the file with the key of {section}.certificate")
    if not settings.ca and listens and settings.clients != "none":
        raise ConfigurationError(
            f"{section}.ca: is missing, and {section}.clients is {settings.clients!r}; name the file with the CAs that sign the "
            f"certificates of who connects, or set {section}.clients = 'none'"
        )
    if not settings.ca and dials:
        raise ConfigurationError(f"{section}.ca: is missing; name the file with the CAs that sign the nodes' certificates")


def read_certificates(settings: TLSSettings, section: str) -> Certificates:
    """Read a port's certificate chain, key and CAs.

    Raises:
        ConfigurationError: a file is unreadable or invalid, or the key does not match the certificate.
    """
    chain: tuple[Certificate, ...] = ()
    key = b""
    if settings.certificate:
        chain = read_bundle(f"{section}.certificate", settings.certificate).certificates
        key = read_key(f"{section}.key", settings.key, chain[0], settings.certificate)
    return Certificates(chain, key, read_bundle(f"{section}.ca", settings.ca) if settings.ca else Bundle())


def date_error(certificates: Certificates, section: str, now: float) -> str | None:
    """Return why the dates of the certificates make connections fail at ``now``, in Unix seconds; None if they do not.

    One valid issuer and one valid authority are enough, because chains and bundles often keep expired alternatives.
    """
    own, intermediates, authorities = certificates.chain[:1], certificates.chain[1:], certificates.authorities.certificates
    issuers = [each for each in (*intermediates, *authorities) if own and each.subject == own[0].issuer]
    for setting, alternatives in (("certificate", own), ("ca", authorities), ("certificate", issuers)):
        if alternatives and not any(
            each.not_valid_before_utc.timestamp() <= now <= each.not_valid_after_utc.timestamp() for each in alternatives
        ):
            last = max(alternatives, key=attrgetter("not_valid_after_utc"))
            start, end = last.not_valid_before_utc, last.not_valid_after_utc
            fault = f"expired at {format_time(end)}" if now > end.timestamp() else f"is not valid before {format_time(start)}"
            return f"{section}.{setting}: {last.subject.rfc4514_string()} {fault}"
    return None


def format_time(moment: datetime) -> str:
    """Format a time for a log line."""
    return f"{moment:%Y-%m-%d %H:%M:%S} UTC"


class ServerContext:
    """The context for incoming connections, which is replaced whenever its sessions must no longer be resumed.

    Clients resume sessions with tickets, which only the context that issued them can decrypt. OpenSSL does not verify the
    certificates of a resumed session again. So a context ends when the first certificate that it has verified expires, and at the
    latest after `TLS_SESSION_SECONDS`, which also limits how much traffic one ticket key protects.

    Raises:
        ConfigurationError: OpenSSL rejects the certificates.
    """

    def __init__(self, certificates: Certificates, settings: TLSSettings, section: str) -> None:
        self._build = partial(_context, certificates, settings, section, _VERIFY_MODES[settings.clients], self._on_verified)
        self._context = self._build()
        # In Unix seconds; infinite until the first connection.
        self._first_used = self._expires = inf

    def current(self, now: float) -> SSL.Context:
        """Return the context for a connection that starts at ``now``, in Unix seconds."""
        if self._first_used == inf:
            self._first_used = now
        elif not self._first_used <= now < min(self._expires, self._first_used + TLS_SESSION_SECONDS):
            self._context, self._first_used, self._expires = self._build(), now, inf
        return self._context

    def _on_verified(self, certificate: crypto.X509) -> None:
        # Not through `to_cryptography`, which rejects some certificates that OpenSSL accepts.
        expires = datetime.strptime((certificate.get_notAfter() or b"")[:14].decode(), "%Y%m%d%H%M%S").replace(tzinfo=UTC)
        self._expires = min(self._expires, expires.timestamp())


def client_context(certificates: Certificates, settings: TLSSettings, section: str) -> SSL.Context:
    """Return the context for outgoing connections, which always verifies the server's chain.

    Raises:
        ConfigurationError: OpenSSL rejects the certificates.
    """
    return _context(certificates, settings, section, SSL.VERIFY_PEER, lambda certificate: None)


def use_certificates(context: SSL.Context, certificates: Certificates) -> None:
    """Give a context its certificate, key and CAs. Raises `SSL.Error` if OpenSSL rejects them."""
    if certificates.chain:
        leaf, *intermediates = certificates.chain
        context.use_certificate(leaf)
        for each in intermediates:
            context.add_extra_chain_cert(each)
        with as_file(certificates.key) as path:
            context.use_privatekey_file(path)
        context.check_privatekey()
    if certificates.authorities.pem:
        with as_file(certificates.authorities.pem) as path:
            context.load_verify_locations(path)


def _context(
    certificates: Certificates, settings: TLSSettings, section: str, mode: int, on_verified: Callable[[crypto.X509], None]
) -> SSL.Context:
    context = SSL.Context(SSL.TLS_METHOD)
    context.set_min_proto_version(_MIN_VERSIONS[settings.minimum])
    context.set_cipher_list(CIPHERS)
    context.set_options(_OPTIONS)
    context.set_mode(SSL.MODE_RELEASE_BUFFERS)
    # Tickets keep the sessions at the clients, so they take no memory here.
    context.set_session_cache_mode(SSL.SESS_CACHE_OFF)
    context.set_timeout(TLS_SESSION_SECONDS)
    context.set_session_id(section.encode())
    try:
        use_certificates(context, certificates)
    except SSL.Error as error:
        raise ConfigurationError(f"{section}.certificate: OpenSSL refuses {settings.certificate or settings.ca}: {error}") from None

    def verify(connection: SSL.Connection, certificate: crypto.X509, code: int, depth: int, is_valid: int) -> bool:
        if not is_valid:
            raise TLSRefusedError(verdict(certificate.to_cryptography(), code, depth, f"{section}.ca"))
        on_verified(certificate)
        return True

    if has_callbacks():
        context.set_verify(mode, verify)
    else:
        # OpenSSL verifies the chain all the same. But its expiry is unknown here, so no session that has one may be resumed.
        context.set_verify(mode)
        if mode != SSL.VERIFY_NONE:
            context.set_options(SSL.OP_NO_TICKET)
    return context

"""Client-side TLS: trusted CAs and the client certificate."""

from typing import TYPE_CHECKING

from service_identity import CertificateError, VerificationError
from twisted.internet._sslverify import IOpenSSLTrustRoot
from twisted.internet.ssl import optionsForClientTLS
from zope.interface import implementer

from hypercache.errors import ConfigurationError
from hypercache.net.tls._callbacks import NO_CALLBACKS, has_callbacks
from hypercache.net.tls.context import Certificates, use_certificates
from hypercache.net.tls.errors import explain
from hypercache.net.tls.pem import Bundle, read_bundle, read_key

if TYPE_CHECKING:
    from OpenSSL import SSL
    from twisted.internet.interfaces import IOpenSSLClientConnectionCreator
    from twisted.python.failure import Failure


class ClientTLS:
    """TLS options for client connections. The server's certificate must match the host name.

    ``ca`` is a file of CA certificates; the default is the system's trust store. ``certificate`` is the client certificate file,
    and ``key`` its private key file, unless both are in one file. Raises ConfigurationError if a file is unusable, or if
    the process is denied writable and executable memory.
    """

    def __init__(self, ca: str = "", certificate: str = "", key: str = "") -> None:
        if key and not certificate:
            raise ConfigurationError(f"key = {key!r}: a key requires a certificate")
        if not has_callbacks():
            raise ConfigurationError(f"TLS in Twisted's client {NO_CALLBACKS}")
        authorities = read_bundle("ca", ca) if ca else Bundle()
        chain = read_bundle("certificate", certificate).certificates if certificate else ()
        private_key = read_key("key", key or certificate, chain[0], certificate) if chain else b""
        self._trust_root = _TrustRoot(Certificates(chain, private_key, authorities))
        self._by_host: dict[str, IOpenSSLClientConnectionCreator] = {}

    @staticmethod
    def explain(reason: Failure) -> str:
        """Return a readable reason for a lost connection."""
        if reason.check(VerificationError, CertificateError):
            return "its certificate is not for this host name or address"
        return explain(reason) or reason.getErrorMessage()

    def for_host(self, host: str) -> IOpenSSLClientConnectionCreator:
        """Return the TLS connection creator for a host."""
        if host not in self._by_host:
            self._by_host[host] = optionsForClientTLS(host, self._trust_root)
        return self._by_host[host]


@implementer(IOpenSSLTrustRoot)
class _TrustRoot:
    """Loads the files into Twisted's context, whose own options lose RSA-PSS keys and the uses of a CA."""

    def __init__(self, certificates: Certificates) -> None:
        self._certificates = certificates

    def _addCACertsToContext(self, context: SSL.Context) -> None:
        use_certificates(context, self._certificates)
        if not self._certificates.authorities.pem:
            context.set_default_verify_paths()

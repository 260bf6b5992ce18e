"""Client-side TLS: trusted CAs and the client certificate."""

from typing import TYPE_CHECKING, Any

from OpenSSL import crypto
from service_identity import CertificateError, VerificationError
from twisted.internet.ssl import Certificate, optionsForClientTLS, trustRootFromCertificates

from hypercache.errors import ConfigurationError
from hypercache.net.tls._callbacks import NO_CALLBACKS, has_callbacks
from hypercache.net.tls.context import read_chain, read_key
from hypercache.net.tls.errors import explain

if TYPE_CHECKING:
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
        self._trust_root: Any = None
        if ca:
            self._trust_root = trustRootFromCertificates(
                [Certificate(crypto.X509.from_cryptography(each)) for each in read_chain("ca", ca)]
            )
        self._by_host: dict[str, IOpenSSLClientConnectionCreator] = {}
        self._identity: dict[str, Any] = {}
        if certificate:
            leaf, *others = read_chain("certificate", certificate)
            private_key = read_key("key", key or certificate)
            if private_key.public_key() != leaf.public_key():
                raise ConfigurationError(f"key: {key or certificate} is not the key of the first certificate in {certificate}")
            self._identity = {"privateKey": private_key, "certificate": leaf, "extraCertChain": others}

    @staticmethod
    def explain(reason: Failure) -> str:
        """Return a readable reason for a lost connection."""
        if reason.check(VerificationError, CertificateError):
            return "its certificate is not for this host name or address"
        return explain(reason) or reason.getErrorMessage()

    def for_host(self, host: str) -> IOpenSSLClientConnectionCreator:
        """Return the TLS connection creator for a host."""
        if host not in self._by_host:
            self._by_host[host] = optionsForClientTLS(host, self._trust_root, extraCertificateOptions=dict(self._identity))
        return self._by_host[host]

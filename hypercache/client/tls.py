"""TLS of a client: whom it trusts, and who it says that it is."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from OpenSSL import crypto
from twisted.internet.ssl import Certificate, optionsForClientTLS, trustRootFromCertificates

from hypercache.errors import ConfigurationError
from hypercache.net.tls.context import read_chain, read_key
from hypercache.net.tls.errors import explain

if TYPE_CHECKING:
    from twisted.internet.interfaces import IOpenSSLClientConnectionCreator
    from twisted.python.failure import Failure


class ClientTLS:
    """Wraps connections in TLS. The server's certificate must be for the host that is dialled.

    ``ca`` is a file of authorities; by default the system's are trusted. ``certificate`` is a file with the client's own
    certificate, and ``key`` one with its key, unless both are in one file. Raises ConfigurationError for unusable files; the text
    says what to do.
    """

    def __init__(self, ca: str = "", certificate: str = "", key: str = "") -> None:
        if key and not certificate:
            raise ConfigurationError(f"key = {key!r}: it is of no certificate; name that, too")
        self._trusted: Any = None
        if ca:
            self._trusted = trustRootFromCertificates(
                [Certificate(crypto.X509.from_cryptography(each)) for each in read_chain("ca", ca)]
            )
        self._by_host: dict[str, IOpenSSLClientConnectionCreator] = {}
        self._own: dict[str, Any] = {}
        if certificate:
            leaf, *others = read_chain("certificate", certificate)
            secret = read_key("key", key or certificate)
            if secret.public_key() != leaf.public_key():
                raise ConfigurationError(f"key: {key or certificate} is not the key of the first certificate in {certificate}")
            self._own = {"privateKey": secret, "certificate": leaf, "extraCertChain": others}

    @staticmethod
    def explain(reason: Failure) -> str:
        """Return why a connection has ended, in words."""
        return explain(reason) or reason.getErrorMessage()

    def for_host(self, host: str) -> IOpenSSLClientConnectionCreator:
        """Return what makes the connections to a host TLS ones."""
        if host not in self._by_host:
            self._by_host[host] = optionsForClientTLS(host, self._trusted, extraCertificateOptions=dict(self._own))
        return self._by_host[host]

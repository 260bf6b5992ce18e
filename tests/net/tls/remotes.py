"""TLS test endpoints, built with `PortTLS` or with a custom OpenSSL context."""

from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from OpenSSL import SSL, crypto
from twisted.internet.interfaces import IHandshakeListener, IOpenSSLClientConnectionCreator
from twisted.internet.protocol import Factory, Protocol
from twisted.logger import capturedLogs, formatEvent
from twisted.protocols.tls import TLSMemoryBIOFactory
from zope.interface import implementer

from tests.net.sockets import Remote

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.net.tls.port import PortTLS
    from tests.certificates import Files
    from tests.net.sockets import Sockets

ENDPOINT = "tcp:0:interface=127.0.0.1"
OLDER_CIPHERS = b"DEFAULT@SECLEVEL=0"
VERSIONS = {"1.1": SSL.TLS1_1_VERSION, "1.2": SSL.TLS1_2_VERSION, "1.3": SSL.TLS1_3_VERSION}


class Near(Protocol):
    """Server-side echo protocol."""

    transport: Any

    def __init__(self) -> None:
        self.reads: list[bytes] = []
        self.reason: Any = None

    def dataReceived(self, data: bytes) -> None:
        self.reads.append(data)
        self.transport.write(data)

    def connectionLost(self, reason: Any = None) -> None:
        self.reason = reason


class Nears(Factory):
    """Factory that records the `Near` protocols it builds."""

    noisy = False

    def __init__(self) -> None:
        self.made: list[Near] = []

    def buildProtocol(self, addr: Any) -> Near:
        near = Near()
        self.made.append(near)
        return near


@implementer(IHandshakeListener)
class TLSRemote(Remote):
    """Remote that records handshake completion and the close reason."""

    def __init__(self) -> None:
        super().__init__()
        self.secured = False
        self.reason: Any = None

    def handshakeCompleted(self) -> None:
        self.secured = True

    def connectionLost(self, reason: Any = None) -> None:
        self.reason = reason
        super().connectionLost(reason)


class One(Factory):
    """Factory that returns one given protocol instance."""

    noisy = False

    def __init__(self, protocol: Protocol) -> None:
        self._protocol = protocol

    def buildProtocol(self, addr: Any) -> Protocol:
        return self._protocol


@implementer(IOpenSSLClientConnectionCreator)
class _Creator:
    def __init__(self, context: SSL.Context) -> None:
        self._context = context

    def clientConnectionForTLS(self, tlsProtocol: Any) -> SSL.Connection:  # noqa: N803 - Twisted's name
        return SSL.Connection(self._context, None)


def context(trusted: Files, shown: Files | None = None, *, version: str = "1.3", ciphers: bytes | None = None) -> SSL.Context:
    """Return a client context for one TLS version that trusts the CA of `trusted` and presents `shown`, if given."""
    made = SSL.Context(SSL.TLS_METHOD)
    if ciphers is not None:
        made.set_cipher_list(ciphers)
    made.set_min_proto_version(VERSIONS[version])
    made.set_max_proto_version(VERSIONS[version])
    store = made.get_cert_store()
    assert store is not None
    store.add_cert(crypto.X509.from_cryptography(x509.load_pem_x509_certificate(trusted.ca.read_bytes())))
    made.set_verify(SSL.VERIFY_PEER, lambda connection, certificate, code, depth, is_good: bool(is_good))
    if shown is not None:
        made.use_certificate(x509.load_pem_x509_certificate(shown.certificate.read_bytes()))
        key: Any = load_pem_private_key(shown.key.read_bytes(), None)
        made.use_privatekey(key)
    return made


async def connect(sockets: Sockets, port: Any, factory: Any, remote: Any) -> Any:
    """Connect to a port over TLS; the handshake may still fail."""
    await sockets.connect(f"tcp:host=127.0.0.1:port={port.getHost().port}", factory.buildProtocol(None))
    return remote


async def dial(sockets: Sockets, port: Any, tls: PortTLS, remote: Any = None) -> Any:
    """Connect to a port as a node would."""
    made = remote or TLSRemote()
    return await connect(sockets, port, tls.client(One(made), "127.0.0.1"), made)


async def dial_with(sockets: Sockets, port: Any, made: SSL.Context, remote: Any = None) -> Any:
    """Connect to a port with a custom OpenSSL context."""
    far = remote or TLSRemote()
    return await connect(sockets, port, TLSMemoryBIOFactory(_Creator(made), True, One(far)), far)


@contextmanager
def logged(word: str = "") -> Iterator[list[str]]:
    """Collect the log lines that contain `word`. The list is filled when the block exits."""
    lines: list[str] = []
    with capturedLogs() as events:
        yield lines
    shown = [formatEvent(event) for event in events]
    lines += [line for line in shown if word in line and not line.startswith(("Starting", "Stopping"))]

"""Real certificates for tests: an authority of their own, and what it issues, as files."""

import ssl
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID

from hypercache.config import TLSSettings
from hypercache.net.auth.handshake import CertificateIdentity
from hypercache.net.auth.issuing import Authority, Issued, _key_usage, make_authority

CLUSTER = 77
DAY_SECONDS = 24 * 3600.0
SERVER, CLIENT = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH


class Files(msgspec.Struct, frozen=True):
    """A certificate, its key, and the authority that signed it, as files."""

    certificate: Path
    key: Path
    ca: Path

    def settings(self, *, clients: str = "require", minimum: str = "1.2") -> TLSSettings:
        """Return a port's settings with these files."""
        return TLSSettings(str(self.certificate), str(self.key), str(self.ca), clients, minimum)

    def client_context(self, *, own: bool = True) -> ssl.SSLContext:
        """Return a context of the standard library that trusts the authority, and shows this certificate unless told not to."""
        context = ssl.create_default_context(cafile=str(self.ca))
        context.check_hostname = False
        if own:
            context.load_cert_chain(self.certificate, self.key)
        return context


class TestAuthority:
    """An authority whose files go to a directory.

    Args:
        directory: for the files.
        name: of the authority, and in the files' names.
        cluster: of the nodes.
    """

    __test__ = False

    def __init__(self, directory: Path, name: str = "ca", cluster: int = CLUSTER) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._directory = directory
        self._name = name
        self._cluster = cluster
        issued = make_authority(name, time.time())
        self._authority = Authority(issued)
        self.ca = directory / f"{name}.pem"
        self.ca.write_bytes(issued.certificate)

    def node(
        self, node_id: int, *, start_days: float = 0.0, days: float = 30.0, cluster: int | None = None, name: str = ""
    ) -> Files:
        """Return a node's certificate.

        Args:
            node_id: the node.
            start_days: when it begins, in days from now.
            days: how long it lasts; with ``start_days`` it may have ended already.
            cluster: where it is not the authority's.
            name: of the files, where it is not made from the node; those that there are, are replaced.
        """
        identity = CertificateIdentity(self._cluster if cluster is None else cluster, node_id)
        return self.write(name or f"{self._name}-node-{node_id}", self.issue(identity, start_days, days))

    def issue(self, identity: CertificateIdentity, start_days: float = 0.0, days: float = 30.0) -> Issued:
        """Return a node's certificate without writing it."""
        return self._authority.issue_node(identity, time.time() + start_days * DAY_SECONDS, days=days)

    def server(self, *hosts: str) -> Files:
        """Return a server's certificate for some hosts, which names no node."""
        return self.write(f"{self._name}-server", self._authority.issue_remote("server", time.time(), hosts=hosts))

    def client(self, name: str = "client") -> Files:
        """Return a client's certificate, which names no node."""
        return self.write(f"{self._name}-{name}", self._authority.issue_client(name, time.time()))

    def remote(self, name: str) -> Files:
        """Return a certificate for a remote port."""
        return self.write(f"{self._name}-{name}", self._authority.issue_remote(name, time.time()))

    def write(self, name: str, issued: Issued) -> Files:
        """Write a certificate and its key."""
        files = Files(self._directory / f"{name}.pem", self._directory / f"{name}.key", self.ca)
        files.certificate.write_bytes(issued.certificate)
        files.key.write_bytes(issued.key)
        files.key.chmod(0o600)
        return files


class Foreign:
    """A certificate that ``hypercache certs`` would not issue: a CA without ``hosts``, and self-signed without ``issuer``."""

    def __init__(
        self,
        name: str,
        issuer: Foreign | None = None,
        *hosts: str,
        uses: tuple[x509.ObjectIdentifier, ...] = (SERVER, CLIENT),
        days: tuple[int, int] = (-1, 30),
        key: Any = None,
    ) -> None:
        self.private = key or ec.generate_private_key(ec.SECP256R1())
        self.name = x509.Name.from_rfc4514_string(f"CN={name}")
        signer, public = issuer or self, self.private.public_key()
        start, end = (datetime.now(UTC) + timedelta(each) for each in days)
        builder = x509.CertificateBuilder(signer.name, self.name, public, x509.random_serial_number(), start, end)
        extensions: list[x509.ExtensionType] = [
            x509.BasicConstraints(ca=not hosts, path_length=None),
            x509.SubjectKeyIdentifier.from_public_key(public),
            x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.private.public_key()),
        ]
        if hosts:
            names = [x509.UniformResourceIdentifier(each) if "://" in each else x509.DNSName(each) for each in hosts]
            extensions += [x509.SubjectAlternativeName(names), x509.ExtendedKeyUsage(uses)]
        else:
            extensions.append(_key_usage(signs_certificates=True))
        for each in extensions:
            builder = builder.add_extension(each, critical=isinstance(each, x509.BasicConstraints))
        self.certificate = builder.sign(signer.private, SHA256())
        self.pem = self.certificate.public_bytes(Encoding.PEM)
        self.key = self.private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())

    def write(self, files: Files, *chain: Foreign) -> None:
        """Replace a certificate and its key."""
        files.certificate.write_bytes(b"".join(each.pem for each in (self, *chain)))
        files.key.write_bytes(self.key)
        files.key.chmod(0o600)

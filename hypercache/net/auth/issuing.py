"""Certificate authority for one cluster, which issues node and client certificates.

No I/O: keys and certificates are PEM bytes that the caller stores, and the time is an argument.
"""

import ipaddress
import re
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Final

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from hypercache.errors import ConfigurationError
from hypercache.limits import AUTHORITY_LIFE_DAYS, CERTIFICATE_LIFE_DAYS
from hypercache.net._limits import CERTIFICATE_BACKDATE_SECONDS
from hypercache.net.auth.certificates import common_name, node_uri

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.net.auth.handshake import CertificateIdentity

LOCAL_HOSTS: Final = ("localhost", "127.0.0.1", "::1")
"""The default host names in a node certificate."""

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9 ._@-]{0,63}")
_HOST: Final = re.compile(
    r"(?:\*\.)?(?:[A-Za-z0-9_](?:[A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?\.)*[A-Za-z0-9_](?:[A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?"
)


class Issued(msgspec.Struct, frozen=True):
    """A certificate and its private key."""

    certificate: bytes  # PEM
    key: bytes  # PEM, PKCS #8, not encrypted

    @property
    def valid_to(self) -> float:
        """The expiry time, in Unix seconds."""
        return x509.load_pem_x509_certificate(self.certificate).not_valid_after_utc.timestamp()


def make_authority(name: str, now: float, *, days: float = AUTHORITY_LIFE_DAYS) -> Issued:
    """Create a self-signed CA that is valid for ``days`` from ``now``. Raises ConfigurationError for an invalid name."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = _subject(name)
    usage = _key_usage(signs_certificates=True)
    builder = (
        _builder(subject, subject, key, *_validity(now, days))
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key()), critical=False)
    )
    return _issued(builder, key, key)


class Authority:
    """A CA that issues certificates. Raises ConfigurationError if ``issued`` is corrupt, mismatched or not a CA."""

    def __init__(self, issued: Issued) -> None:
        try:
            certificates = x509.load_pem_x509_certificates(issued.certificate)
            key = load_pem_private_key(issued.key, None)
        except (ValueError, TypeError) as error:
            raise ConfigurationError(f"the authority's certificate or key is damaged or encrypted: {error}") from None
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise ConfigurationError("the CA's key is not an elliptic-curve key; only those are supported")
        # During a change of the CA, the file has both.
        matching = [each for each in certificates if each.public_key() == key.public_key()]
        if not matching:
            raise ConfigurationError("the authority's certificate and key do not belong together")
        self._certificate, self._key = matching[0], key
        try:
            constraints = self._certificate.extensions.get_extension_for_class(x509.BasicConstraints).value
            key_id = self._certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
        except x509.ExtensionNotFound:
            constraints = None
        if constraints is None or not constraints.ca:
            raise ConfigurationError("the certificate is not a CA certificate")
        self._key_id = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(key_id)

    def issue_node(
        self, identity: CertificateIdentity, now: float, *, hosts: Iterable[str] = LOCAL_HOSTS, days: float = CERTIFICATE_LIFE_DAYS
    ) -> Issued:
        """Issue a node certificate for all its ports, valid both as a server and as a client of other nodes.

        ``hosts`` are the names and addresses that clients connect to. The certificate is valid for ``days`` from ``now`` (Unix
        seconds), but no longer than the CA. Raises ConfigurationError for an invalid host or an expired CA.
        """
        names: list[x509.GeneralName] = [x509.UniformResourceIdentifier(node_uri(identity)), *map(_host, hosts)]
        uses = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)
        return self._issue(f"node {identity.node_id}", names, uses, now, days)

    def issue_client(
        self, name: str, now: float, *, days: float = CERTIFICATE_LIFE_DAYS, identity: CertificateIdentity | None = None
    ) -> Issued:
        """Issue a client certificate, which is not valid for a server, and so is no member's credential.

        ``identity`` gives a program on the cluster port an id that auth providers can check.
        It is valid for ``days`` from ``now`` (Unix seconds), but no longer than the CA. Raises ConfigurationError for an invalid
        name or an expired CA.
        """
        # Some verifiers reject a certificate without a subject alternative name.
        names: list[x509.GeneralName] = [x509.DirectoryName(_subject(name))]
        if identity is not None:
            names.append(x509.UniformResourceIdentifier(node_uri(identity)))
        return self._issue(name, names, (ExtendedKeyUsageOID.CLIENT_AUTH,), now, days)

    def issue_remote(
        self, name: str, now: float, *, hosts: Iterable[str] = LOCAL_HOSTS, days: float = CERTIFICATE_LIFE_DAYS
    ) -> Issued:
        """Like `issue_client`, but for a remote port, which is both a server and a client of the other cluster.

        ``hosts`` are as for `issue_node`.
        """
        uses = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)
        return self._issue(name, [x509.DirectoryName(_subject(name)), *map(_host, hosts)], uses, now, days)

    def renew(self, certificate: bytes, now: float, *, hosts: Iterable[str] = (), days: float = CERTIFICATE_LIFE_DAYS) -> Issued:
        """Issue a certificate with a new key, and with the names and uses of one in PEM. ``hosts`` are added to those of a server.

        Raises ConfigurationError as `issue_node` does, and for a certificate that no method of this class could have issued.
        """
        try:
            old = x509.load_pem_x509_certificate(certificate)
            names = list(old.extensions.get_extension_for_class(x509.SubjectAlternativeName).value)
            uses = old.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
        except ValueError, x509.ExtensionNotFound:
            raise ConfigurationError("it is not the certificate of a node, a client or a remote port") from None
        if ExtendedKeyUsageOID.SERVER_AUTH in uses:
            names += map(_host, hosts)
        return self._issue(common_name(old), list(dict.fromkeys(names)), uses, now, days)

    def _issue(
        self, name: str, names: list[x509.GeneralName], uses: Iterable[x509.ObjectIdentifier], now: float, days: float
    ) -> Issued:
        start, end = _validity(now, days)
        end = min(end, self._certificate.not_valid_after_utc)
        if end.timestamp() <= now:
            raise ConfigurationError(f"the authority's certificate expired at {end:%Y-%m-%d}; make a new authority")
        key = ec.generate_private_key(ec.SECP256R1())
        builder = (
            _builder(_subject(name), self._certificate.subject, key, start, end)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_key_usage(signs_certificates=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
            .add_extension(self._key_id, critical=False)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
        )
        return _issued(builder, key, self._key)


def _subject(name: str) -> x509.Name:
    if not _NAME.fullmatch(name):
        raise ConfigurationError(
            f"{name!r} is not a valid certificate name; use up to 64 letters, digits, spaces and . _ @ -, a letter or digit first"
        )
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _host(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host.strip("[]")))
    except ValueError:
        if not _HOST.fullmatch(host) or len(host) > 253:
            raise ConfigurationError(f"{host!r} is neither a host name nor an IP address") from None
        return x509.DNSName(host)


def _validity(now: float, days: float) -> tuple[datetime, datetime]:
    moment = datetime.fromtimestamp(int(now), UTC)
    # Backdated for machines whose clocks are slow.
    return moment - timedelta(seconds=CERTIFICATE_BACKDATE_SECONDS), moment + timedelta(days=days)


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, start: datetime, end: datetime
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(start)
        .not_valid_after(end)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _issued(builder: x509.CertificateBuilder, key: ec.EllipticCurvePrivateKey, signer: ec.EllipticCurvePrivateKey) -> Issued:
    certificate = builder.sign(signer, hashes.SHA256())
    return Issued(certificate.public_bytes(Encoding.PEM), key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))

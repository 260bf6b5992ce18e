"""The name of a TLS server: what a client sends as SNI, and what it requires of the certificate."""

from typing import TYPE_CHECKING, Final

from cryptography import x509

from hypercache.errors import AuthenticationError
from hypercache.net.addresses import is_ip_address

if TYPE_CHECKING:
    from cryptography.x509 import Certificate

_NAMES_MAX_CHARACTERS: Final = 200


def name_indication(host: str) -> bytes | None:
    """Encode a host name for SNI; None for an IP address, which must not be sent (RFC 6066, 3)."""
    try:
        return None if is_ip_address(host) else host.removesuffix(".").encode("idna") or None
    except UnicodeError:
        return None


def check_name(certificate: Certificate | None, host: str) -> None:
    """Raise AuthenticationError unless a server's certificate is for a host name or an IP address (RFC 9525)."""
    # Imported late: most nodes never need it.
    from service_identity import CertificateError, VerificationError
    from service_identity.cryptography import verify_certificate_hostname, verify_certificate_ip_address

    if certificate is None:
        raise AuthenticationError(f"{host} has shown no certificate")
    try:
        if is_ip_address(host):
            # A certificate has no place for the zone of an IPv6 address.
            verify_certificate_ip_address(certificate, host.partition("%")[0])
        else:
            verify_certificate_hostname(certificate, host.removesuffix("."))
    except CertificateError, VerificationError, ValueError:
        raise AuthenticationError(f"the server's certificate is not for {host}: it names {_hosts_in(certificate)}") from None


def _hosts_in(certificate: Certificate) -> str:
    """List the hosts of a certificate. They come from an untrusted peer, and are therefore escaped and truncated."""
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound, ValueError:
        return "no host"
    hosts = [*names.get_values_for_type(x509.DNSName), *map(str, names.get_values_for_type(x509.IPAddress))]
    return ascii(", ".join(hosts))[1:-1][:_NAMES_MAX_CHARACTERS] or "no host"

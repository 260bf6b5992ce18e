"""The name of a TLS server: what it advertises, what a client sends as SNI, and what the client requires of the certificate."""

from typing import TYPE_CHECKING, Final

from cryptography import x509

from hypercache.errors import AuthenticationError
from hypercache.net.addresses import is_ip_address, is_local
from hypercache.net.auth.certificates import identity_in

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
    """Raise AuthenticationError unless a server's certificate is for a host name or an IP address."""
    if certificate is None:
        raise AuthenticationError(f"{host} has shown no certificate")
    if not is_for_host(certificate, host):
        raise AuthenticationError(f"the server's certificate is not for {host}: it names {list_hosts(certificate)}")


def is_for_host(certificate: Certificate, host: str) -> bool:
    """Return whether a certificate is for a host name or an IP address (RFC 9525)."""
    # Imported late: most nodes never need it.
    from service_identity import CertificateError, VerificationError
    from service_identity.cryptography import verify_certificate_hostname, verify_certificate_ip_address

    try:
        if is_ip_address(host):
            # A certificate has no place for the zone of an IPv6 address.
            verify_certificate_ip_address(certificate, host.partition("%")[0])
        else:
            verify_certificate_hostname(certificate, host.removesuffix("."))
    except CertificateError, VerificationError, ValueError:
        return False
    return True


def hosts_in(certificate: Certificate) -> list[str]:
    """Return the host names of a certificate, and then its IP addresses."""
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType, ValueError:
        return []
    return [*names.get_values_for_type(x509.DNSName), *map(str, names.get_values_for_type(x509.IPAddress))]


def list_hosts(certificate: Certificate) -> str:
    """List the hosts of a certificate. They may come from an untrusted peer, and are therefore escaped and truncated."""
    return ascii(", ".join(hosts_in(certificate)))[1:-1][:_NAMES_MAX_CHARACTERS] or "no host"


def certified_host(certificate: Certificate, host: str, machine: str, *, is_alone: bool) -> str:
    """Return the host to advertise, so that clients accept the certificate; empty if none is known to lead to this node.

    ``host`` is what the node would advertise without TLS, and ``machine`` the machine's host name. ``is_alone`` says that no other
    machine has a node, so that each name in the certificate leads here.
    """
    if is_for_host(certificate, host):
        return host
    hosts = [each for each in hosts_in(certificate) if "*" not in each and is_local(each) == is_local(host)]
    label = machine.partition(".")[0].lower()
    for each in hosts:
        if each.partition(".")[0].lower() == label:
            return each
    # Any other name may be that of a load balancer or of another node.
    is_own = is_alone or is_local(host) or (len(hosts) == 1 and identity_in(certificate) is not None)
    return hosts[0] if hosts and is_own else ""

"""Identities in certificates: a user name, or a node as ``hypercache://<cluster id>/<node id>`` (wire-protocol.md, section 4)."""

import re
from typing import TYPE_CHECKING, Final

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from hypercache.net.auth.handshake import CertificateIdentity

if TYPE_CHECKING:
    from cryptography.x509 import Certificate

_SCHEME: Final = "hypercache:"
_NODE_URI: Final = re.compile(r"hypercache://([1-9][0-9]{0,19})/([1-9][0-9]{0,19})")
_ID_MAX: Final = (1 << 64) - 1


def node_uri(identity: CertificateIdentity) -> str:
    """Return the URI that identifies a node in a certificate."""
    return f"{_SCHEME}//{identity.cluster_id}/{identity.node_id}"


def user_in(certificate: Certificate, *, by: str) -> str:
    """Return the user named by a client certificate; empty if it names none or several, or belongs to a port of a node.

    ``by`` is ``common-name`` or ``alternative-name``. The latter accepts an e-mail address, a host name or a URI.
    """
    try:
        if identity_in(certificate) is not None or _is_for_remote_port(certificate):
            return ""
        if by == "common-name":
            return common_name(certificate)
        found = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        kinds = (x509.RFC822Name, x509.DNSName, x509.UniformResourceIdentifier)
        names = [name for kind in kinds for name in found.get_values_for_type(kind)]
    except x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType, ValueError:
        return ""
    return names[0] if len(names) == 1 else ""


def common_name(certificate: Certificate) -> str:
    """Return the common name of a certificate's subject; empty if it has none or several."""
    names = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(names[0].value) if len(names) == 1 else ""


def _is_for_remote_port(certificate: Certificate) -> bool:
    """Return whether a certificate is like those of ``hypercache certs remote``: a server's, with a directory name."""
    values = [each.value for each in certificate.extensions]
    is_server = any(isinstance(each, x509.ExtendedKeyUsage) and ExtendedKeyUsageOID.SERVER_AUTH in each for each in values)
    names = (name for each in values if isinstance(each, x509.SubjectAlternativeName) for name in each)
    return is_server and any(isinstance(name, x509.DirectoryName) for name in names)


def is_client_only(certificate: Certificate) -> bool:
    """Return whether a certificate is not valid for a server. No node has such a certificate, because nodes accept connections."""
    return not allows(certificate, ExtendedKeyUsageOID.SERVER_AUTH)


def allows(certificate: Certificate, use: x509.ObjectIdentifier) -> bool:
    """Return whether a certificate's extended key usage allows a use."""
    try:
        return use in certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return True
    except x509.DuplicateExtension, x509.UnsupportedGeneralNameType, ValueError:
        return False


def identity_in(certificate: Certificate) -> CertificateIdentity | None:
    """Return the node named by a certificate; None if it names none, several, or an invalid one."""
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        uris = [uri for uri in names.get_values_for_type(x509.UniformResourceIdentifier) if uri.lower().startswith(_SCHEME)]
    except x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType, ValueError:
        return None
    # A certificate with two node URIs could act as either node.
    match = _NODE_URI.fullmatch(uris[0]) if len(uris) == 1 else None
    if match is None:
        return None
    cluster_id, node_id = int(match[1]), int(match[2])
    return CertificateIdentity(cluster_id, node_id) if max(cluster_id, node_id) <= _ID_MAX else None

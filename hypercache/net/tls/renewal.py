"""Decides whether new certificate files can do the job of those in use (docs/reference/security.md, "Reloading").

A node does not know all that its peers require. So each rule refuses only what the files in use get right.
"""

import ssl
from contextlib import suppress
from datetime import UTC, datetime
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID
from OpenSSL import SSL, crypto

from hypercache.net.auth.certificates import allows, common_name
from hypercache.net.tls.context import Certificates, date_error, use_certificates
from hypercache.net.tls.errors import verdict
from hypercache.net.tls.names import hosts_in, is_for_host
from hypercache.net.tls.pem import Bundle, as_file

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from cryptography.x509 import Certificate

_AS_CLIENT: Final = 1  # OpenSSL's X509_PURPOSE_SSL_CLIENT
_AS_SERVER: Final = 2  # X509_PURPOSE_SSL_SERVER
_USES: Final = {
    _AS_SERVER: ("serverAuth", ExtendedKeyUsageOID.SERVER_AUTH),
    _AS_CLIENT: ("clientAuth", ExtendedKeyUsageOID.CLIENT_AUTH),
}
_STORES_MAX_COUNT: Final = 16
_HANDSHAKE_FLIGHTS_COUNT: Final = 4
_FLIGHT_MAX_BYTES: Final = 1 << 20


def regressions(
    old: Certificates, new: Certificates, section: str, now: float, *, is_server: bool, is_client: bool, cluster_ca: Bundle
) -> Iterator[str]:
    """Yield why connections that work with the ``old`` files would fail with the ``new`` ones at ``now``, in Unix seconds.

    ``is_server`` and ``is_client`` say in which roles peers verify the certificate. ``cluster_ca`` has the CAs of the node's
    cluster port, if this is another port.
    """
    if date_error(old, section, now) is not None:
        return
    if fault := date_error(new, section, now):
        yield fault
    if not (old.chain and new.chain):
        return
    before, after, setting = old.chain[0], new.chain[0], f"{section}.certificate"
    purposes = [purpose for purpose, applies in ((_AS_SERVER, is_server), (_AS_CLIENT, is_client)) if applies]
    for name, use in map(_USES.__getitem__, purposes):
        if allows(before, use) and not allows(after, use):
            yield f"{setting}: its extended key usage lacks {name}; have it issued with {name}"
    lost = [host for host in hosts_in(before) if host not in hosts_in(after) and not is_for_host(after, host)]
    if is_server and lost:
        yield f"{setting}: it is no longer for {', '.join(lost)}; have it issued for all names, as hypercache certs renew does"
    if not is_server and common_name(after) != common_name(before):
        yield f"{setting}: its common name is no longer {common_name(before)!r}, on which permissions may depend"
    for purpose in purposes:
        if fault := _lost_trust(old, new, section, purpose, now, cluster_ca):
            yield f"{setting}: {fault}"
    if _shakes_hands(old) and not _shakes_hands(new):
        yield f"{setting}: TLS does not work with its key or its signature; use RSA, P-256, P-384 or Ed25519, and SHA-2"


def _lost_trust(old: Certificates, new: Certificates, section: str, purpose: int, now: float, cluster_ca: Bundle) -> str | None:
    """Verify the new certificate as peers do. Their CAs are taken to be the first ones that accept the old certificate."""
    candidates = (
        (f"{section}.ca", old.authorities.pem, new.authorities.pem),
        ("cluster_tls.ca", cluster_ca.pem, cluster_ca.pem),
        ("the system's trust store", None, None),
    )
    for name, before, after in candidates:
        if _rejection(_presented(old), before, purpose, now) is None:
            error = _rejection(_presented(new), after, purpose, now)
            if error is None:
                return None
            fault = verdict(error.certificate.to_cryptography(), error.errors[0], error.errors[1], name)
            return f"peers would reject this side, because {fault}; check its intermediate CAs, and {name}"
    # The peers' CAs are unknown.
    issuers = [each for each in old.chain[1:] if each.subject != each.issuer]
    if issuers and not any(_has_issued(each, new.chain[0]) for each in _presented(new)):
        return f"the file lacks the certificate of its issuer ({new.chain[0].issuer.rfc4514_string()}); give the full chain"
    return None


def _presented(certificates: Certificates) -> tuple[Certificate, ...]:
    """Return what a peer receives. OpenSSL completes a single certificate with the intermediate CAs that it trusts."""
    if len(certificates.chain) > 1:
        return certificates.chain
    return (*certificates.chain, *(each for each in certificates.authorities.certificates if each.subject != each.issuer))


def _has_issued(issuer: Certificate, certificate: Certificate) -> bool:
    # Not by the signature, which `cryptography` cannot verify for all keys.
    try:
        wanted = certificate.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier
        is_other_key = wanted not in (None, issuer.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value.digest)
    except x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType, ValueError:
        is_other_key = False
    return issuer.subject == certificate.issuer and not is_other_key


def _rejection(chain: Sequence[Certificate], ca: bytes | None, purpose: int, now: float) -> crypto.X509StoreContextError | None:
    """Return why the CAs in a PEM text, or the system's for None, reject a chain; None if they accept it."""
    store = _store(ssl.get_default_verify_paths() if ca is None else ca, purpose)
    store.set_time(datetime.fromtimestamp(now, UTC))
    leaf, *intermediates = map(crypto.X509.from_cryptography, chain)
    try:
        crypto.X509StoreContext(store, leaf, intermediates).verify_certificate()
    except crypto.X509StoreContextError as error:
        return error
    return None


@lru_cache(_STORES_MAX_COUNT)
def _store(ca: bytes | ssl.DefaultVerifyPaths, purpose: int) -> crypto.X509Store:
    """Return a trust store. Refused files are checked every second, and a large bundle takes 30 ms to load."""
    store = crypto.X509Store()
    if not isinstance(ca, bytes):
        # The system may have no CAs.
        with suppress(crypto.Error):
            store.load_locations(ca.cafile, ca.capath)
    elif ca:
        with as_file(ca) as path:
            store.load_locations(path)
    # pyOpenSSL has no method for it.
    module: Any = crypto
    module._lib.X509_STORE_set_purpose(store._store, purpose)
    return store


def _shakes_hands(certificates: Certificates) -> bool:
    """Return whether a client that verifies nothing can connect to a server with this certificate."""
    context = SSL.Context(SSL.TLS_METHOD)
    try:
        use_certificates(context, Certificates(certificates.chain, certificates.key, Bundle()))
        sender, receiver = SSL.Connection(SSL.Context(SSL.TLS_METHOD)), SSL.Connection(context)
        sender.set_connect_state()
        receiver.set_accept_state()
        for _ in range(_HANDSHAKE_FLIGHTS_COUNT):
            with suppress(SSL.WantReadError):
                sender.do_handshake()
            with suppress(SSL.WantReadError):
                receiver.bio_write(sender.bio_read(_FLIGHT_MAX_BYTES))
            sender, receiver = receiver, sender
    except SSL.Error:
        return False
    return True


# Between members


def offer(certificates: Certificates) -> list[bytes]:
    """Return the chain that a member sends to the others, in DER."""
    return [each.public_bytes(Encoding.DER) for each in _presented(certificates)]


def trusts(certificates: Certificates, offered: list[bytes], now: float) -> bool:
    """Return whether a member with these files accepts the `offer` of another."""
    chain = [x509.load_der_x509_certificate(each) for each in offered]
    return _rejection(chain, certificates.authorities.pem, _AS_SERVER, now) is None


def member_objection(old: Certificates, new: Certificates, answer: list[dict[str, Any]], now: float) -> str | None:
    """Return why a member that can link with the ``old`` files could not link with the ``new`` ones; None if it could.

    ``answer`` is from its `PortTLS.judge`. It is enough that the files fit those for which that member waits itself. Otherwise
    members whose certificates and CA are all replaced at once would wait for each other.
    """
    in_use = answer[0]
    has_worked = in_use["trusts_old"] and trusts(old, in_use["chain"], now)
    if not has_worked or any(each["trusts_new"] and trusts(new, each["chain"], now) for each in answer):
        return None
    if in_use["trusts_new"]:
        return "has a certificate that the new ca file rejects; renew that certificate, or keep its CA in the file"
    return "would reject the new certificate; add its CA to that member's ca file"

"""Peer certificate checks: `mtls` authenticates by certificate, other providers require it to match the Hello."""

from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from zope.interface.verify import verifyObject

from hypercache.errors import AuthenticationError
from hypercache.interfaces import IAuthentication, IAuthProvider
from hypercache.net.auth.certificates import user_in
from hypercache.net.auth.handshake import CertificateIdentity
from hypercache.net.auth.hmac import SharedKeyProvider
from hypercache.net.auth.identity import mismatch
from hypercache.net.auth.mtls import MutualTLSProvider
from hypercache.net.auth.none import NoAuthProvider
from tests.net.auth.handshakes import CLUSTER, DIALLER_ID, handshakes, key, provider

RIGHT = CertificateIdentity(CLUSTER, DIALLER_ID)
HMAC = provider([key()])
PROVIDERS: list[Any] = [NoAuthProvider(), MutualTLSProvider(), HMAC]


def refusal(judge: Any, certificate: CertificateIdentity | None = RIGHT, **changes: Any) -> str:
    with pytest.raises(AuthenticationError) as caught:
        judge.authenticate(handshakes(certificate=certificate, **({"secure": True} | changes))[1])
    return str(caught.value)


@pytest.mark.parametrize("made", [NoAuthProvider(), MutualTLSProvider()])
def test_proofless_providers_implement_their_interfaces(made: Any) -> None:
    assert verifyObject(IAuthProvider, made)
    outcome = made.authenticate(handshakes(secure=True, certificate=RIGHT)[1])
    assert verifyObject(IAuthentication, outcome)
    assert (outcome.proof, outcome.keys, outcome.expires) == (b"", None, float("inf"))
    assert not outcome.verify(b"")
    assert made.key_id() == ""
    assert not made.proves


def test_only_provider_none_admits_base_peers() -> None:
    assert [(each.name, each.required) for each in PROVIDERS] == [("none", False), ("mtls", True), ("hmac", True)]


@pytest.mark.parametrize("judge", PROVIDERS, ids=lambda each: each.name)
class TestUnderEveryProvider:
    def test_matching_certificate_is_accepted(self, judge: Any) -> None:
        judge.authenticate(handshakes(secure=True, certificate=RIGHT)[1])

    def test_a_certificate_of_another_node_is_refused(self, judge: Any) -> None:
        assert refusal(judge, CertificateIdentity(CLUSTER, 6)) == "its certificate names node 6, but it claims to be node 5"

    def test_a_certificate_of_another_cluster_is_refused(self, judge: Any) -> None:
        assert refusal(judge, CertificateIdentity(78, DIALLER_ID)) == "its certificate is for cluster 78, not 77"

    def test_listener_certificate_is_checked_against_its_hello_reply(self, judge: Any) -> None:
        dialler, _ = handshakes(secure=True)
        with pytest.raises(AuthenticationError, match=r"^its certificate names node 5, but it claims to be node 9$"):
            judge.authenticate(msgspec.structs.replace(dialler, certificate=RIGHT))


@pytest.mark.parametrize("judge", [NoAuthProvider(), HMAC], ids=lambda each: each.name)
@pytest.mark.parametrize("secure", [False, True])
def test_certificate_is_optional_without_mtls(judge: Any, secure: bool) -> None:
    judge.authenticate(handshakes(secure=secure)[1])


def test_under_mtls_a_peer_needs_tls_and_a_certificate_that_names_a_node() -> None:
    assert refusal(MutualTLSProvider(), secure=False) == "it connected without TLS, but security.auth = mtls requires a certificate"
    assert refusal(MutualTLSProvider(), None) == "it has no certificate that names a node (URI hypercache://CLUSTER/NODE)"


@pytest.mark.parametrize(
    ("peers", "own", "set_up_for", "certificates", "right"),
    [
        (77, 77, 0, 77, True),
        (77, 77, 77, 77, True),
        (0, 77, 0, 77, True),
        (0, 77, 0, 78, False),
        (77, 0, 0, 77, True),
        (77, 0, 0, 78, False),
        (77, 0, 78, 77, False),
        (0, 0, 77, 77, True),
        (0, 0, 78, 77, False),
        # Neither node belongs to a cluster.
        (0, 0, 0, 77, True),
        # A certificate for cluster 0 is not a wildcard.
        (77, 77, 0, 0, False),
    ],
)
def test_certificate_cluster_must_match_every_known_cluster_id(
    peers: int, own: int, set_up_for: int, certificates: int, right: bool
) -> None:
    _, listener = handshakes(
        secure=True,
        hello={"cluster_id": peers},
        reply={"cluster_id": own},
        certificate=CertificateIdentity(certificates, DIALLER_ID),
    )
    assert (mismatch(listener, set_up_for) is None) is right
    for judge in (
        NoAuthProvider(set_up_for),
        MutualTLSProvider(set_up_for),
        SharedKeyProvider(HMAC._keys, 9, HMAC._wall, skew=1, cluster_id=set_up_for),
    ):
        if right:
            judge.authenticate(listener)
        else:
            with pytest.raises(AuthenticationError, match=f"^its certificate is for cluster {certificates}, not 7[78]$"):
                judge.authenticate(listener)


@pytest.mark.parametrize(
    ("names", "user"),
    [
        ([], ""),
        ([x509.RFC822Name("billing@example.com")], "billing@example.com"),
        ([x509.DNSName("billing")], "billing"),
        ([x509.UniformResourceIdentifier("spiffe://example.com/billing")], "spiffe://example.com/billing"),
        ([x509.DNSName("billing"), x509.DNSName("admin")], ""),
    ],
)
def test_user_certificate_must_have_exactly_one_alternative_name(names: list[x509.GeneralName], user: str) -> None:
    private = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "common")])
    start = datetime(2026, 1, 1, tzinfo=UTC)
    builder = x509.CertificateBuilder(name, name, private.public_key(), 1, start, start + timedelta(1))
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    certificate = builder.sign(private, hashes.SHA256())
    assert user_in(certificate, by="alternative-name") == user
    assert user_in(certificate, by="common-name") == "common"

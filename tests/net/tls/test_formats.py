"""The files that OpenSSL's tools write: TRUSTED CERTIFICATE blocks and RSA-PSS keys."""

import subprocess
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import pytest
from OpenSSL import SSL
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.protocols.tls import TLSMemoryBIOFactory

from hypercache.client.tls import ClientTLS
from hypercache.net.tls.pem import read_bundle
from hypercache.net.tls.port import PortTLS
from tests.certificates import Files, Foreign
from tests.conftest import program

if TYPE_CHECKING:
    from pathlib import Path

ROOT = Foreign("root")


def openssl(arguments: str, given: bytes = b"") -> bytes:
    return subprocess.run([program("openssl", "openssl"), *arguments.split()], input=given, capture_output=True, check=True).stdout


@pytest.fixture
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Files:
    monkeypatch.chdir(tmp_path)
    files = Files(tmp_path / "tls.crt", tmp_path / "tls.key", tmp_path / "ca.crt")
    Foreign("cache", ROOT, "localhost").write(files)
    return files


def port(files: Files) -> PortTLS:
    return PortTLS(files.settings(), "cluster_tls", clock=Clock(), dials=True)


def connects(files: Files, dialler: str) -> bool:
    """Return whether a node or the client library completes a handshake with a node. Both sides have the same files."""
    tls = port(files)
    sender: Any = SSL.Connection(tls.opening)
    if dialler == "client":
        creator = ClientTLS(str(files.ca), str(files.certificate), str(files.key)).for_host("localhost")
        sender = creator.clientConnectionForTLS(
            TLSMemoryBIOFactory(creator, True, Factory.forProtocol(Protocol)).buildProtocol(None)
        )
    receiver = server = SSL.Connection(tls.server_context())
    sender.set_connect_state()
    receiver.set_accept_state()
    try:
        for _ in range(4):
            with suppress(SSL.WantReadError):
                sender.do_handshake()
            receiver.bio_write(sender.bio_read(1 << 16))
            sender, receiver = receiver, sender
    except SSL.Error:
        return False
    return server.get_peer_certificate() is not None


@pytest.mark.parametrize("dialler", ["node", "client"])
@pytest.mark.parametrize(
    ("uses", "is_trusted"),
    [
        ("-trustout", True),
        ("-addtrust serverAuth -addtrust clientAuth -setalias ours", True),
        ("-addtrust serverAuth", False),
        ("-addreject serverAuth", False),
        ("-addtrust emailProtection", False),
    ],
)
def test_trusted_certificate_in_a_bundle_counts_for_its_uses(files: Files, dialler: str, uses: str, is_trusted: bool) -> None:
    files.ca.write_bytes(Foreign("other").pem + openssl(f"x509 {uses}", ROOT.pem))
    assert len(read_bundle("ca", str(files.ca)).certificates) == 2
    assert connects(files, dialler) is is_trusted


def test_own_certificate_may_be_a_trusted_certificate_and_is_checked_at_a_reload(files: Files) -> None:
    files.certificate.write_bytes(openssl("x509 -addtrust serverAuth", files.certificate.read_bytes()))
    files.ca.write_bytes(openssl("x509 -addtrust serverAuth -addtrust clientAuth", ROOT.pem))
    assert connects(files, "node")
    tls = port(files)
    Foreign("cache", Foreign("other"), "localhost").write(files)
    tls.reread()
    assert "is none of those in cluster_tls.ca" in tls.refusal


def test_ca_in_a_comment_is_not_trusted(files: Files) -> None:
    files.ca.write_bytes(Foreign("other").pem + b"".join(b"# " + line for line in ROOT.pem.splitlines(keepends=True)))
    assert not connects(files, "node")


@pytest.mark.parametrize("dialler", ["node", "client"])
@pytest.mark.parametrize("limits", ["", "-pkeyopt rsa_pss_keygen_md:sha256 -pkeyopt rsa_pss_keygen_mgf1_md:sha256"])
def test_rsa_pss_key_serves_and_dials(files: Files, dialler: str, limits: str) -> None:
    openssl(
        f"req -x509 -newkey rsa-pss {limits} -nodes -keyout tls.key -out tls.crt -subj /CN=a -addext subjectAltName=DNS:localhost"
    )
    files.ca.write_bytes(files.certificate.read_bytes())
    assert connects(files, dialler)

"""Session resumption works, but never outlives a certificate, a reload or the session limit."""

import ssl
import time
from contextlib import suppress
from typing import TYPE_CHECKING

import pytest
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from hypercache.net.auth.handshake import CertificateIdentity
from hypercache.net.tls._limits import TLS_SESSION_SECONDS
from hypercache.net.tls.port import PortTLS, peer_identity
from tests.certificates import CLUSTER, DAY_SECONDS, TestAuthority
from tests.net.tls.remotes import Near, One

if TYPE_CHECKING:
    from pathlib import Path

CERTIFICATE_SECONDS = 600


class Sessions:
    """A port that requires certificates, and a client that always offers its last session."""

    def __init__(self, directory: Path, version: ssl.TLSVersion, client_days: float = 30.0) -> None:
        self.now = time.time()
        self.authority = TestAuthority(directory)
        self.tls = PortTLS(self.authority.node(1).settings(), "resp_tls", clock=Clock(), wall=lambda: self.now)
        self._context = self.authority.node(2, days=client_days).client_context()
        self._context.maximum_version = version
        self._session: ssl.SSLSession | None = None

    def resumes(self) -> bool:
        """Connect, check the client's identity and an echo, and return whether the session was resumed."""
        near, wire, incoming, outgoing = Near(), StringTransport(), ssl.MemoryBIO(), ssl.MemoryBIO()
        server = self.tls.server(One(near)).buildProtocol(None)
        server.makeConnection(wire)
        client = self._context.wrap_bio(incoming, outgoing, session=self._session)
        while not near.reads:
            with suppress(ssl.SSLWantReadError):
                client.write(b"x")
            server.dataReceived(outgoing.read())
            incoming.write(wire.value())
            wire.clear()
        assert client.read() == b"x"
        assert peer_identity(near.transport) == CertificateIdentity(CLUSTER, 2)
        self._session = client.session
        return client.session_reused is True


pytestmark = pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=["1.2", "1.3"])


def test_session_is_resumed_with_its_identity_until_the_limit(tmp_path: Path, version: ssl.TLSVersion) -> None:
    sessions = Sessions(tmp_path, version)
    assert [sessions.resumes(), sessions.resumes()] == [False, True]
    sessions.now += TLS_SESSION_SECONDS - 1
    assert sessions.resumes()
    sessions.now += 2
    assert [sessions.resumes(), sessions.resumes()] == [False, True]


def test_session_is_not_resumed_after_its_certificate_expires(tmp_path: Path, version: ssl.TLSVersion) -> None:
    sessions = Sessions(tmp_path, version, CERTIFICATE_SECONDS / DAY_SECONDS)
    assert [sessions.resumes(), sessions.resumes()] == [False, True]
    sessions.now += CERTIFICATE_SECONDS + 60
    assert not sessions.resumes()


def test_session_is_not_resumed_after_the_authorities_change(tmp_path: Path, version: ssl.TLSVersion) -> None:
    sessions = Sessions(tmp_path, version)
    assert [sessions.resumes(), sessions.resumes()] == [False, True]
    sessions.authority.ca.write_bytes(sessions.authority.ca.read_bytes() + TestAuthority(tmp_path, "other").ca.read_bytes())
    sessions.tls.reread()
    assert sessions.tls.reloads == 1
    assert not sessions.resumes()

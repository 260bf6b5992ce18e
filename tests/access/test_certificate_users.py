"""The certificates that log in no user."""

import time

import pytest
from cryptography import x509

from hypercache.net.auth.certificates import user_in
from hypercache.net.auth.handshake import CertificateIdentity
from hypercache.net.auth.issuing import Authority, make_authority
from tests.resp.exchange import EngineClient


@pytest.mark.parametrize("by", ["common-name", "alternative-name"])
def test_certificate_of_a_node_or_a_remote_port_names_no_user(by):
    authority = Authority(make_authority("CA", now := time.time()))
    for issued in (authority.issue_remote("admin", now), authority.issue_node(CertificateIdentity(1, 2), now, hosts=())):
        assert user_in(x509.load_pem_x509_certificate(issued.certificate), by=by) == ""


def test_certificate_does_not_replace_the_password_of_the_default_user():
    session = EngineClient().session
    session.server.users.password, session.authenticated = b"secret", False
    session.server.users.login_by_certificate(session, "default")
    assert not session.authenticated

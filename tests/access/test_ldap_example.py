"""The settings of examples/hypercache-ldap. test_processes.py runs it against OpenLDAP."""

import runpy
import socket

import pytest

from hypercache.access import Credentials
from hypercache.errors import ConfigurationError
from tests.plugins.conftest import ROOT

# ldap3 uses names that pyasn1 has deprecated.
pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")


@pytest.fixture
def create(monkeypatch):
    factory = runpy.run_path(str(ROOT / "examples/hypercache-ldap/src/hypercache/plugins/hypercache_ldap.py"))["ldap"]

    def create(**changes):
        given = {"LDAP_URL": "ldaps://127.0.0.1", "LDAP_USER_DN": "cn={user}", "LDAP_USERS": "alice = reader,"} | changes
        for name, value in given.items():
            monkeypatch.setenv(name, value)
        return factory.authenticator(None, None)

    return create


@pytest.mark.parametrize(
    "url", ["", "ldap.example.org", "ldap.example.org:636", "ldap://ldap.example.org", "ldap://localhost.example.org", "https://x"]
)
def test_url_that_would_send_passwords_in_clear_text_is_refused(create, url):
    with pytest.raises(ConfigurationError, match="must begin with ldaps://"):
        create(LDAP_URL=url)


@pytest.mark.parametrize("users", ["", "alice", "alice=", "alice=a bob=b"])
def test_mapping_is_required(create, users):
    with pytest.raises(ConfigurationError, match="LDAP_USERS"):
        create(LDAP_USERS=users)


def test_name_without_a_mapping_never_reaches_the_directory(create):
    with socket.create_server(("127.0.0.1", 0)) as server:
        directory = create(LDAP_URL=f"ldaps://127.0.0.1:{server.getsockname()[1]}")
        result = directory.authenticate(Credentials("admin", b"secret"))
        directory.close()
    assert result is None

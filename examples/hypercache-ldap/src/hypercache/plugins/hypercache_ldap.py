"""Logs a person in as the ACL user that LDAP_USERS names, if the directory accepts the password."""

from __future__ import annotations

import os
import re
import ssl
from typing import Any

from ldap3 import NONE, Connection, Server, Tls
from ldap3.utils.dn import escape_rdn
from twisted.internet.defer import Deferred, DeferredSemaphore
from twisted.internet.threads import deferToThreadPool
from twisted.plugin import IPlugin
from twisted.python.threadpool import ThreadPool
from zope.interface import implementer

from hypercache.auth import Credentials, Login
from hypercache.config import Settings
from hypercache.errors import AuthenticationError, ConfigurationError
from hypercache.interfaces import IClientAuthenticator, IClientAuthenticatorFactory

THREADS = 4
TIMEOUT_SECONDS = 2
# ldap3 sends passwords in clear text to any other URL, also to one without a scheme.
SAFE_URL = re.compile(r"ldap[si]://.+|ldap://(localhost|127\.0\.0\.1|\[::1\])(:\d+)?/?", re.IGNORECASE)


@implementer(IClientAuthenticator)
class Directory:
    """Binds with the client's credentials. ldap3 blocks, so it runs in threads."""

    def __init__(self, url: str, dn: str, users: dict[str, str], ca: str | None, reactor: Any) -> None:
        self._url, self._dn, self._users, self._ca, self._reactor = url, dn, users, ca, reactor
        self._pool = ThreadPool(0, THREADS, "ldap")
        # An attempt that is cancelled while it waits here never reaches the directory.
        self._places = DeferredSemaphore(THREADS)

    def authenticate(self, credentials: Credentials) -> Deferred[Login] | None:
        """Check a name and a password."""
        # A bind without a password is anonymous, and succeeds (RFC 4513, section 5.1.2).
        if credentials.user not in self._users or not credentials.password:
            return None
        if not self._pool.started:
            self._pool.start()
        return self._places.run(deferToThreadPool, self._reactor, self._pool, self._bind, credentials)

    def close(self) -> None:
        """End the threads."""
        self._pool.stop()

    def _bind(self, credentials: Credentials) -> Login:
        dn = self._dn.replace("{user}", escape_rdn(credentials.user))
        tls = Tls(validate=ssl.CERT_REQUIRED, ca_certs_file=self._ca)
        server = Server(self._url, tls=tls, get_info=NONE, connect_timeout=TIMEOUT_SECONDS)
        connection = Connection(server, dn, credentials.password, auto_referrals=False, receive_timeout=TIMEOUT_SECONDS)
        try:
            if not connection.bind():
                raise AuthenticationError(f"the directory refuses {dn}: {connection.result['description']}")
        finally:
            connection.unbind()
        return Login(self._users[credentials.user], subject=dn)


@implementer(IPlugin, IClientAuthenticatorFactory)
class DirectoryFactory:
    """Reads LDAP_URL, LDAP_USER_DN, LDAP_USERS and LDAP_CA from the environment."""

    name = "ldap"

    def authenticator(self, settings: Settings, reactor: Any) -> Directory:
        """Return the authenticator of one process."""
        url, dn, mapping = (os.environ.get(name, "").strip() for name in ("LDAP_URL", "LDAP_USER_DN", "LDAP_USERS"))
        if not SAFE_URL.fullmatch(url):
            raise ConfigurationError("LDAP_URL must begin with ldaps://, so that passwords are encrypted")
        if "{user}" not in dn:
            raise ConfigurationError("LDAP_USER_DN must contain {user}, as in uid={user},dc=example,dc=org")
        entries = [[part.strip() for part in each.split("=")] for each in mapping.split(",") if each.strip()]
        if not entries or not all(len(each) == 2 and all(each) for each in entries):
            raise ConfigurationError("LDAP_USERS must map names in the directory to ACL users, as in alice=admin,bob=reader")
        return Directory(url, dn, dict(entries), os.environ.get("LDAP_CA"), reactor)


ldap = DirectoryFactory()

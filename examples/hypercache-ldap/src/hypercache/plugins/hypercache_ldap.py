"""Logs a client in as the ACL user of the same name, if the directory accepts its password."""

from __future__ import annotations

import os
import ssl
from typing import Any

from ldap3 import NONE, Connection, Server, Tls
from ldap3.utils.dn import escape_rdn
from twisted.internet.defer import Deferred, DeferredSemaphore
from twisted.internet.threads import deferToThreadPool
from twisted.plugin import IPlugin
from twisted.python.threadpool import ThreadPool
from zope.interface import implementer

from hypercache.access import Credentials, Login
from hypercache.config import Settings
from hypercache.errors import AuthenticationError, ConfigurationError
from hypercache.interfaces import IClientAuthenticator, IClientAuthenticatorFactory

THREADS = 4
TIMEOUT_SECONDS = 2


@implementer(IClientAuthenticator)
class Directory:
    """Binds with the client's credentials. ldap3 blocks, so it runs in threads."""

    def __init__(self, url: str, dn: str, ca: str | None, reactor: Any) -> None:
        self._url, self._dn, self._ca, self._reactor = url, dn, ca, reactor
        self._pool = ThreadPool(0, THREADS, "ldap")
        # An attempt that is cancelled while it waits here never reaches the directory.
        self._places = DeferredSemaphore(THREADS)

    def authenticate(self, credentials: Credentials) -> Deferred[Login] | None:
        """Check a name and a password."""
        # A bind without a password is anonymous, and succeeds (RFC 4513, section 5.1.2).
        if credentials.user in ("", "default") or not credentials.password:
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
        return Login(credentials.user, subject=dn)


@implementer(IPlugin, IClientAuthenticatorFactory)
class DirectoryFactory:
    """Reads LDAP_URL, LDAP_USER_DN and LDAP_CA from the environment."""

    name = "ldap"

    def authenticator(self, settings: Settings, reactor: Any) -> Directory:
        """Return the authenticator of one process."""
        url, dn = os.environ.get("LDAP_URL", ""), os.environ.get("LDAP_USER_DN", "")
        if not url or "{user}" not in dn:
            raise ConfigurationError("the authenticator ldap needs LDAP_URL, and LDAP_USER_DN such as uid={user},dc=example,dc=org")
        return Directory(url, dn, os.environ.get("LDAP_CA"), reactor)


ldap = DirectoryFactory()

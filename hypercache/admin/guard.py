"""The login that the admin port requires of other machines."""

from base64 import b64decode
from typing import TYPE_CHECKING, Final

from hypercache.admin.dashboard.access import ApiError, is_local, peer_address
from hypercache.admin.responses import json_body
from hypercache.errors import CommandError
from hypercache.net.tls.port import peer_certificate
from hypercache.resp import Session

if TYPE_CHECKING:
    from twisted.web.server import Request

    from hypercache.admin.dashboard.access import Logins
    from hypercache.resp import ServerContext

_LOGIN_PATHS: Final = ("/", "/api/access", "/api/login", "/api/logout")


class Guard:
    """Admits requests from this machine, and those with a client certificate, a user's password or a login of the dashboard.

    ``server`` and ``logins`` are None for a role without users.
    """

    def __init__(self, server: ServerContext | None, logins: Logins | None, *, is_protected: bool) -> None:
        self._server = server
        self._logins = logins
        self._is_protected = is_protected

    def admits(self, request: Request) -> bool:
        """Return whether the sender of a request may read the reports."""
        if not self._is_protected or is_local(request) or peer_certificate(request.transport) is not None:
            return True
        scheme, _, credentials = (request.getHeader(b"authorization") or b"").partition(b" ")
        if scheme.lower() == b"basic":
            return self._has_password(request, credentials)
        try:
            return self._logins is not None and bool(self._logins.user_of(request))
        except ApiError:
            return False

    def refuse(self, request: Request) -> bytes:
        """Ask for a login."""
        request.setResponseCode(401)
        # The dashboard has its own form, so the browser must not show one.
        scheme = "Bearer" if request.requestHeaders.hasHeader("x-requested-with") else "Basic"
        request.setHeader("www-authenticate", f'{scheme} realm="HyperCache"')
        proof = "a client certificate" if self._server is None else "the name and the password of a user, or a client certificate"
        return json_body(request, {"error": f"other machines must log in with {proof}"}, indent=None)

    def _has_password(self, request: Request, credentials: bytes) -> bool:
        try:
            name, _, password = b64decode(credentials.strip(), validate=True).partition(b":")
        except ValueError:
            return False
        if (server := self._server) is None:
            return False
        name = name or server.users.default.name.encode()
        session = Session(0, server.keyspace, server, server.keyspace.now_ms)
        session.address = peer_address(request)
        account = server.users.get(name)
        if account is not None and account.user.nopass:
            server.users.refuse(session, name, "the user has no password")
            return False
        try:
            server.users.authenticate(session, name, password)
        except CommandError:
            return False
        return True


def is_public(path: str) -> bool:
    """Return whether a path serves the dashboard's login form."""
    return path in _LOGIN_PATHS or path.startswith("/static/")

"""Access control of the dashboard's API: the origin of a request, and logins of ACL users.

A login is a bearer token that the page sends in a header. Browsers attach no such header on their own, so another site cannot use
the login (CSRF).
"""

import secrets
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.admin.dashboard._limits import DASHBOARD_LOGIN_SECONDS, DASHBOARD_LOGINS_MAX_COUNT
from hypercache.errors import CommandError, HyperCacheError
from hypercache.net.addresses import format_address
from hypercache.net.exposure import is_other_machine
from hypercache.resp import Session
from hypercache.resp.acl.rules import User, hashed

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.web.server import Request

    from hypercache.cluster_state.state import ControlState
    from hypercache.resp import ServerContext
    from hypercache.resp.acl.account import Account

_PROXY_HEADERS: Final = ("forwarded", "x-forwarded-for", "x-real-ip")


class ApiError(HyperCacheError):
    """A request that the API refuses, with its HTTP status."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class AccessPolicy(msgspec.Struct, frozen=True):
    """Access rules of the API. The client port's protection by network address or certificate applies to the dashboard too."""

    refusal: str = ""  # why logins are disabled; empty if they are enabled
    trusts_local: bool = False  # a user without a password may log in from this machine
    trusts_remote: bool = False  # likewise from other machines

    def check_origin(self, request: Request) -> None:
        """Raise ApiError unless a request comes from the dashboard's own page, or from a program other than a browser."""
        host, origin = (request.getHeader(name) for name in (b"host", b"origin"))
        if origin is not None and origin.lower().partition(b"://")[2] != (host or b"").lower():
            raise ApiError(403, "cross-origin requests are not allowed")
        # An HTML form cannot send this type, and a script of another origin needs a CORS preflight, which fails.
        if (request.getHeader(b"content-type") or b"").partition(b";")[0].strip().lower() != b"application/json":
            raise ApiError(415, "the content type must be application/json")

    def trusts(self, request: Request) -> bool:
        """Return whether the sender of a request may log in without a password."""
        return self.trusts_local if is_local(request) else self.trusts_remote


def is_local(request: Request) -> bool:
    """Return whether a request comes from this machine, and not through a reverse proxy."""
    return not is_other_machine(request.getClientAddress()) and not any(map(request.requestHeaders.hasHeader, _PROXY_HEADERS))


class _Login(msgspec.Struct, frozen=True):
    user: str
    password_hash: bytes | None  # None if the user had no password
    expires: float

    def holds_for(self, user: User) -> bool:
        return user.enabled and (user.nopass if self.password_hash is None else self.password_hash in user.passwords)


class Logins:
    """The logins on this member. One ends for good when its user is disabled, deleted or killed, or loses that password."""

    def __init__(self, server: ServerContext, policy: AccessPolicy, seconds: Callable[[], float]) -> None:
        self._server = server
        self._policy = policy
        self._seconds = seconds
        self._logins: dict[str, _Login] = {}  # by token, oldest first
        server.users.on_update.subscribe(self._review)
        server.users.on_disconnect.subscribe(self._end_all_of)

    def state_changed(self, before: ControlState, after: ControlState) -> None:
        """End all logins if this member has skipped a cluster state, in which their users may have been disabled."""
        if after.version > before.version + 1:
            self._logins.clear()

    def _review(self, account: Account) -> None:
        self._logins = {
            token: each for token, each in self._logins.items() if each.user != account.name or each.holds_for(account.user)
        }

    def _end_all_of(self, account: Account) -> None:
        self._logins = {token: each for token, each in self._logins.items() if each.user != account.name}

    def log_in(self, request: Request, user: str, password: str) -> str:
        """Return a new token. Raises ApiError if the login is refused."""
        server = self._server
        if self._policy.refusal:
            raise ApiError(403, self._policy.refusal)
        if not server.users.settled:
            raise ApiError(503, "the users are not loaded yet")
        session = self._session(request)
        account = server.users.get(user.encode())
        is_open = account is not None and account.user.enabled and account.user.nopass
        if is_open and not self._policy.trusts(request):
            refusal = "a user without a password may log in only from where the client port can be reached"
            server.users.refuse(session, user.encode(), refusal)
            raise ApiError(403, refusal)
        try:
            server.users.authenticate(session, user.encode(), password.encode())
        except CommandError:
            raise ApiError(401, "wrong user name or password, or the user is disabled") from None
        if len(self._logins) >= DASHBOARD_LOGINS_MAX_COUNT:
            del self._logins[next(iter(self._logins))]
        token = secrets.token_urlsafe(32)
        password_hash = None if is_open else hashed(password.encode())
        self._logins[token] = _Login(session.account.name, password_hash, self._seconds() + DASHBOARD_LOGIN_SECONDS)
        return token

    def audit(self, request: Request, kind: str, arguments: tuple[str, ...] = (), **texts: str) -> None:
        """Report a request to the audit log."""
        audit = self._server.users.audit
        if audit.on_event:
            audit.report(self._session(request), audit.event(kind, arguments=arguments), None, context="dashboard", **texts)

    def _session(self, request: Request) -> Session:
        server = self._server
        session = Session(0, server.keyspace, server, server.keyspace.now_ms)
        session.address = peer_address(request)
        return session

    def open_user(self, request: Request) -> str | None:
        """Return the user that the sender of a request may log in as without a password, if any."""
        users = self._server.users
        is_allowed = users.settled and users.is_open and not self._policy.refusal and self._policy.trusts(request)
        return users.default.name if is_allowed else None

    def log_out(self, request: Request) -> None:
        """End the login of a request, if it has one."""
        self._logins.pop(_token(request), None)

    def user_of(self, request: Request) -> str:
        """Return the name of a request's user. Raises ApiError if it has no valid login."""
        login = self._logins.get(_token(request))
        if login is not None and self._seconds() < login.expires:
            return login.user
        self.log_out(request)
        raise ApiError(401, "log in first")


def peer_address(request: Request) -> str:
    """Return the sender of a request, for the ACL log."""
    address = request.getClientAddress()
    return format_address(getattr(address, "host", "unix"), getattr(address, "port", 0))


def _token(request: Request) -> str:
    return (request.getHeader(b"authorization") or b"").decode("latin-1").removeprefix("Bearer ")

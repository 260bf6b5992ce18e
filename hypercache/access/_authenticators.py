"""Passes the credentials that match no local password to the authenticators, and closes connections whose login has expired.

An attempt goes from one authenticator to the next until one accepts or refuses it. Each has a queue of its own, so a slow one
delays only the attempts that reach it. All work runs in short steps, so that many logins at once delay no other client.
"""

from collections import deque
from functools import partial
from math import isnan
from typing import TYPE_CHECKING, Any, Final

import msgspec
from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache._tasks import Task, scheduler_of
from hypercache.access._limits import ATTEMPT_SECONDS, ATTEMPTS_MAX_COUNT, CREDENTIALS_MAX_BYTES, LOGIN_MAX_SECONDS
from hypercache.access._login import Credentials, Login, RefusedLoginError
from hypercache.errors import AuthenticationError
from hypercache.masking import has_token
from hypercache.net.log_limiter import LogLimiter
from hypercache.net.tls.port import peer_certificate
from hypercache.resp.acl._audit import EXPIRED, shown
from hypercache.resp.acl.account import DEFAULT

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.resp_server.factory import ClientFactory
    from hypercache.resp.session import Session

_log = Logger()
_UNKNOWN_OWNER: Final = Login("")


class _Attempt(msgspec.Struct, eq=False):
    """One AUTH or HELLO."""

    session: Session
    name: bytes
    password: bytes
    done: Callable[[bool], None]
    position: int = 0  # of the current authenticator
    reason: str = "no password matches, and no authenticator accepts the credentials"
    deadline: float = 0.0  # for the current authenticator, in reactor seconds

    def has_secret_name(self) -> bool:
        """Return whether the client has sent a token or a password as the name."""
        return self.session.server.users.is_secret(self.name)


class _Lane(msgspec.Struct):
    """An authenticator and its attempts. Their deadlines ascend through `running` and then `waiting`."""

    name: str
    authenticator: Any
    waiting: dict[_Attempt, None] = {}
    running: dict[_Attempt, Deferred[Any]] = {}
    timer: Any = None  # due at the earliest deadline, or before


class Authenticators:
    """The `hypercache.interfaces.IClientAuthenticator` objects of a process, by name, in the order in which they are tried.

    ``wall`` returns Unix seconds, and ``timer`` monotonic seconds.
    """

    def __init__(
        self,
        authenticators: Mapping[str, Any],
        clients: ClientFactory,
        *,
        clock: IReactorTime,
        wall: Callable[[], float],
        timer: Callable[[], float],
    ) -> None:
        self._lanes = [_Lane(name, each) for name, each in authenticators.items()]
        self._clients = clients
        self._clock = clock
        self._wall = wall
        self._due: deque[Callable[[], None]] = deque()  # results and expiries, which go before further calls
        self._task = Task(scheduler_of(clock, timer), "authentication", self._run_slice)
        self._refusals = LogLimiter(_log, clock, "refused logins")
        self._failures = LogLimiter(_log, clock, "failures of authenticators")

    def begin(self, session: Session, name: bytes, password: bytes, done: Callable[[bool], None]) -> None:
        """Begin an attempt. ``done`` learns whether the session is logged in, unless its connection has closed."""
        attempt = _Attempt(session, name, password, done)
        if max(len(name), len(password)) > CREDENTIALS_MAX_BYTES:
            self._refuse(attempt, f"the credentials are longer than {CREDENTIALS_MAX_BYTES} bytes")
        else:
            self._queue(attempt)

    def close(self) -> None:
        """Cancel all attempts and close the authenticators. The clients must have been disconnected."""
        lanes, self._lanes = self._lanes, []
        for lane in lanes:
            if lane.timer is not None:
                lane.timer.cancel()
            for attempt in [*lane.waiting, *lane.running]:
                self._withdraw(lane, attempt)
            maybeDeferred(lane.authenticator.close).addErrback(partial(self._report, lane))
        self._due.clear()
        self._task.cancel()

    def _queue(self, attempt: _Attempt) -> None:
        if attempt.position >= len(self._lanes):
            self._refuse(attempt, attempt.reason)
            return
        lane = self._lanes[attempt.position]
        lane.waiting[attempt] = None
        attempt.deadline = self._clock.seconds() + ATTEMPT_SECONDS
        if lane.timer is None:
            lane.timer = self._clock.callLater(ATTEMPT_SECONDS, self._time_out, lane)
        self._schedule()

    def _withdraw(self, lane: _Lane, attempt: _Attempt) -> None:
        lane.waiting.pop(attempt, None)
        if (call := lane.running.pop(attempt, None)) is not None:
            maybeDeferred(call.cancel).addErrback(partial(self._report, lane))

    def _time_out(self, lane: _Lane) -> None:
        lane.timer, now = None, self._clock.seconds()
        while (attempt := next(iter(lane.running or lane.waiting), None)) is not None:
            if attempt.deadline > now:
                lane.timer = self._clock.callLater(attempt.deadline - now, self._time_out, lane)
                return
            self._withdraw(lane, attempt)
            attempt.reason = f"{lane.name}: no answer within {ATTEMPT_SECONDS:g} s"
            self._schedule(partial(self._conclude, lane, attempt, None))

    # Steps

    def _schedule(self, *work: Callable[[], None]) -> None:
        self._due.extend(work)
        self._task.schedule()

    def _run_slice(self) -> None:
        try:
            while not self._task.is_slice_over():
                if self._due:
                    self._due.popleft()()
                elif ready := self._ready_lanes():
                    for lane in ready:
                        self._call(lane, next(iter(lane.waiting)))
                else:
                    break
        finally:
            if self._due or self._ready_lanes():
                self._task.schedule()

    def _ready_lanes(self) -> list[_Lane]:
        return [lane for lane in self._lanes if lane.waiting and len(lane.running) < ATTEMPTS_MAX_COUNT]

    def _call(self, lane: _Lane, attempt: _Attempt) -> None:
        del lane.waiting[attempt]
        session = attempt.session
        client = self._clients.clients.get(session.client_id)
        if session.closing:
            return
        certificate = None if client is None else peer_certificate(client.transport)
        credentials = Credentials(attempt.name.decode(errors="replace"), attempt.password, session.address, certificate)
        # The attempt keeps its place even if the client disconnects. Otherwise reconnecting would evade the limit.
        call = lane.running[attempt] = maybeDeferred(lane.authenticator.authenticate, credentials)
        call.addBoth(self._on_result, lane, attempt)

    def _on_result(self, result: object, lane: _Lane, attempt: _Attempt) -> None:
        if lane.running.pop(attempt, None) is not None:
            self._schedule(partial(self._conclude, lane, attempt, result))

    # Results

    def _conclude(self, lane: _Lane, attempt: _Attempt, result: object) -> None:
        if isinstance(result, Login) and _is_well_formed(result):
            self._accept(lane, attempt, result)
            return
        if isinstance(result, Failure) and isinstance(result.value, AuthenticationError):
            owner = result.value.login if isinstance(result.value, RefusedLoginError) else _UNKNOWN_OWNER
            self._refuse(attempt, f"{lane.name}: {result.value}", owner)
            return
        if result is not None:
            wrong = TypeError(f"the result is a {type(result).__name__}, and not a valid Login or None")
            failure = result if isinstance(result, Failure) else Failure(wrong)
            if attempt.has_secret_name():
                failure = Failure(RuntimeError(f"{type(failure.value).__name__}, for a user name that is a token or a password"))
            self._report(lane, failure)
            attempt.reason = f"{lane.name}: it has failed"
        attempt.position += 1
        self._queue(attempt)

    def _accept(self, lane: _Lane, attempt: _Attempt, login: Login) -> None:
        session, users = attempt.session, attempt.session.server.users
        account = users.get(login.user.encode(errors="backslashreplace"))
        seconds = None if login.expires is None else min(login.expires, self._wall() + LOGIN_MAX_SECONDS) - self._wall()
        if account is None or not account.user.enabled:
            self._refuse(attempt, f"{lane.name}: the user {shown(login.user)!r} does not exist or is disabled", login)
        elif seconds is not None and seconds <= 0:
            self._refuse(attempt, f"{lane.name}: the credentials have expired", login)
        elif not session.closing:
            users.admit(session, account, lane.name, login.subject)
            if seconds is not None:
                self._expire_after(session, seconds)
            attempt.done(True)

    def _refuse(self, attempt: _Attempt, reason: str, owner: Login | None = None) -> None:
        """Refuse an attempt. ``owner`` is None if no authenticator has recognized the credentials."""
        session, subject = attempt.session, "" if owner is None else owner.subject
        if owner is None and has_token(attempt.password[:CREDENTIALS_MAX_BYTES]):
            owner = _UNKNOWN_OWNER
        # Clients send a token with the name "default", which is then not the user.
        user = owner.user if owner is not None and attempt.name == DEFAULT.encode() else None
        if attempt.has_secret_name():
            # A plug-in may have put the name, in any form, into these texts.
            reason, subject = "the user name is a token or a password; send that as the password", ""
        reason = shown(reason)
        self._refusals.warn("login from {address} refused: {reason}", address=session.address, reason=ascii(reason)[1:-1])
        session.server.users.refuse(session, attempt.name, reason, subject, user)
        if not session.closing:
            attempt.done(False)

    def _report(self, lane: _Lane, failure: Failure) -> None:
        if not isinstance(failure.value, CancelledError):
            self._failures.error("the authenticator {name} has failed", name=lane.name, log_failure=failure)

    def _expire_after(self, session: Session, seconds: float) -> None:
        def expire() -> None:
            client = self._clients.get(session.client_id)
            if client is not None and session.cancel_expiry is cancel:
                session.server.users.audit.record(session, EXPIRED)
                client.kill()

        def cancel() -> None:
            if timer.active():
                timer.cancel()

        timer = self._clock.callLater(seconds, self._schedule, expire)
        session.cancel_expiry = cancel


def _is_well_formed(login: Login) -> bool:
    expires = login.expires
    has_time = expires is None or isinstance(expires, int) or (isinstance(expires, float) and not isnan(expires))
    return has_time and isinstance(login.user, str) and isinstance(login.subject, str)

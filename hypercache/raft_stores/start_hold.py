"""Holds the commands of a starting member's clients until it knows the current users.

A new member knows no users. At a restarted node, a login may have been revoked while it was down, and it forwards commands as soon
as it has a link.
"""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from hypercache.limits import CLOSED_CLIENT_SECONDS, FORWARD_TIMEOUT_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp import ServerContext
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

_RESTART_SECONDS: Final = 2.0
"""After this time a restarted node serves with the users in its log."""

_JOIN_SECONDS: Final = FORWARD_TIMEOUT_SECONDS
"""After this time a new member refuses its clients. A command waits as long for its primary."""

_STATUS_GROUPS: Final = ("connection", "server", "cluster")
_HELD_FLAGS: Final = frozenset(("admin", "write", "readonly"))


class StartHold:
    """Lasts from `begin` until the users are settled. At a restarted node, logins, PING, INFO and the like pass."""

    def __init__(self, server: ServerContext, clock: IReactorTime) -> None:
        self._server = server
        self._clock = clock
        self._held: list[tuple[Session, float, Callable[[None], None]]] = []  # one per connection, with the start of its wait
        self._timer: Any = None
        server.users.on_change.subscribe(self._check)

    def begin(self) -> None:
        """Hold the commands from now on."""
        self._timer = self._clock.callLater(_RESTART_SECONDS if self._server.users.are_known else _JOIN_SECONDS, self.end)
        self._server.admission.start_delay = self._delay
        self._server.choose_engine()

    def end(self) -> None:
        """Let the commands run. The connections whose logins were revoked are closed by now."""
        timer, self._timer = self._timer, None
        if timer is not None and timer.active():
            timer.cancel()
        self._server.admission.start_delay = None
        self._server.choose_engine()
        held, self._held = self._held, []
        for session, since, resume in held:
            if self._clock.seconds() - since >= CLOSED_CLIENT_SECONDS:
                session.note_delay()
            resume(None)

    def _check(self) -> None:
        if self._timer is not None and self._server.users.settled:
            # The cluster state is still being applied.
            self._timer.reset(0)

    def _delay(self, session: Session, entry: Command) -> Callable[[Callable[[None], None]], None] | None:
        is_status = self._server.users.are_known and entry.group in _STATUS_GROUPS and entry.flags.isdisjoint(_HELD_FLAGS)
        return None if is_status or session.forwarded or not session.client_id else partial(self._hold, session)

    def _hold(self, session: Session, resume: Callable[[None], None]) -> None:
        self._held.append((session, self._clock.seconds(), resume))

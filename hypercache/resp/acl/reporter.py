"""Commits what a member's users file and configured passwords change."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError
from hypercache.resp.replies import OK, error

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.acl.users import Users

_RETRY_SECONDS: Final = 1.0


class SourceReporter:
    """Proposes `Users.pending_change` until there is none. ``warn`` gets the reason for a failure, unless that repeats."""

    def __init__(self, users: Users, call_later: Callable[..., Any], warn: Callable[[str], None]) -> None:
        self._users = users
        self._call_later = call_later
        self._warn = warn
        self._timer: Any = None
        self._is_busy = self._is_stopped = False
        self._last_reply = OK
        users.on_change.subscribe(self._schedule)

    def stop(self) -> None:
        """Propose nothing more."""
        self._is_stopped = True
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def _schedule(self, seconds: float = 0) -> None:
        if not (self._is_busy or self._is_stopped) and self._users.has_pending_change:
            self._is_busy, self._timer = True, self._call_later(seconds, self._propose)

    def _propose(self) -> None:
        users = self._users
        assert users.committer is not None
        if not users.has_pending_change:
            self._is_busy = False
            return
        try:
            users.committer.change(users.pending_change(), users.pending_change, self._answered)
        except CommandError as refusal:
            self._answered(error(refusal.line))

    def _answered(self, reply: bytes) -> None:
        if reply not in (OK, self._last_reply) and not self._is_stopped:
            self._warn(reply[1:].strip().decode(errors="replace"))
        self._is_busy, self._last_reply = False, reply
        self._schedule(0 if reply == OK else _RETRY_SECONDS)

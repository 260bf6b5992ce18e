"""What a connection beyond ``maxclients`` may do.

The command decides as well as the user, because a client that leaks connections often has all permissions.
"""

from typing import TYPE_CHECKING, Final, Protocol

if TYPE_CHECKING:
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

TOO_MANY_CLIENTS: Final = "ERR max number of clients reached"
_FLAGS_WITHOUT_DATA: Final = ("admin", "loading", "allow_busy")
_APPLICATION_CATEGORIES: Final = ("pubsub", "transaction")
_PROOFS: Final = ([b"client", b"list"], [b"client", b"kill", b"id", b"1"])


class Reservation(Protocol):
    """A connection's place in the reserve (`Session.reservation`)."""

    def admits(self, entry: Command) -> bool:
        """Return whether the connection may run a command."""

    def refuse(self) -> None:
        """Give the place up, because the connection gets `TOO_MANY_CLIENTS` and closes."""


def is_administrator(session: Session) -> bool:
    """Return whether a session's user may run CLIENT LIST or CLIENT KILL."""
    permissions, table = session.account.permissions, session.server.table
    if permissions is None:
        return True
    return any((entry := table.resolve(each)) is not None and permissions.denial(entry, each) is None for each in _PROOFS)


def may_use_reserve(session: Session, entry: Command) -> bool:
    """Return whether a command is a login, or an administrator's command that uses no data."""
    if entry.before_auth:
        return True
    if not is_administrator(session) or any(each in entry.categories for each in _APPLICATION_CATEGORIES):
        return False
    # Without a login, PING is taken for the check of an application, which must fail as in Redis.
    has_logged_in = session.account is not session.server.users.default or not session.account.user.nopass
    return any(each in entry.flags for each in _FLAGS_WITHOUT_DATA) or (has_logged_in and "connection" in entry.categories)
